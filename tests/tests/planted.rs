//! Checks that every planted defect still applies, and that each bug of other libraries in `docs/protocol.md` is
//! planted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use openraft_tests::planted::check::{CHECKS, Verdict};
use openraft_tests::planted::defect::{self, Defect};
use openraft_tests::planted::report::{PAGE, Results, row};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn defects() -> Vec<Defect> {
    let kinds = defect::load(&root()).expect("tests/planted");
    kinds.into_iter().flat_map(|kind| kind.defects).collect()
}

/// If you edit a line in which a defect is planted, update the defect: see `openraft_tests::planted`.
#[test]
fn every_planted_change_still_applies() {
    let broken: Vec<String> =
        defects().iter().filter_map(|defect| defect.changed_files(&root()).err()).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n\n"));
}

#[test]
fn every_known_bug_of_others_is_planted() {
    let page = std::fs::read_to_string(root().join("docs/protocol.md")).expect("docs/protocol.md");
    let (_, table) = page.split_once("\n## Known bugs of others\n").expect("the table");
    let rows = table.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" |"));
    let known: BTreeSet<&str> = rows.map(|(bug, _)| bug).filter(|bug| *bug != "bug").collect();
    let defects = defects();
    let planted: BTreeSet<&str> = defects.iter().filter_map(|defect| defect.bug.as_deref()).collect();
    assert_eq!(known, planted);
}

/// A new or changed defect needs a result. `--checks` makes that run short.
#[test]
fn every_defect_is_counted_on_the_page_and_something_notices_each() {
    let page = std::fs::read_to_string(root().join(PAGE)).expect("the page");
    for kind in defect::load(&root()).expect("tests/planted") {
        let row = row(&kind);
        assert!(page.contains(&row), "{PAGE} has no row {row:?}: write it again with `bin/planted --page`");
    }
    let results = Results::open(&root()).expect("the results");
    for defect in defects() {
        let mut known = CHECKS.iter().filter_map(|check| results.get(Some(&defect), check.name));
        let name = &defect.name;
        assert!(
            known.any(Verdict::is_caught),
            "no test is known to notice it: run `planted --only {name} --write`"
        );
    }
}
