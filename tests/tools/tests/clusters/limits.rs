//! Checks that the page on settings and limits lists all of `Config` with its current defaults.

use openraft_core::Config;
use openraft_test_support::settings::{PAGE, column, fields};

#[test]
fn the_page_on_limits_states_the_defaults_in_force() {
    // `openraft-network-http` and the programs check the rest.
    let (page, _) =
        PAGE.split_once("## Snapshots between nodes").expect("the section behind those of `Config`");
    assert_eq!(column(page, 1), fields(&Config::default()));
}
