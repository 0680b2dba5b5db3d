//! Checks that every planted defect still applies and has a result, and that each bug of other libraries in
//! `docs/internals/protocol.md` is planted.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use openraft_tests::may_leave_out;
use openraft_tests::planted::check::Verdict;
use openraft_tests::planted::defect::{self, Defect};
use openraft_tests::planted::origin::Commit;
use openraft_tests::planted::report::{KEPT, PAGE, Results, seeds_of};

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
    let page = std::fs::read_to_string(root().join("docs/internals/protocol.md"))
        .expect("docs/internals/protocol.md");
    let (_, table) = page.split_once("\n## Known bugs of others\n").expect("the table");
    let rows = table.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" |"));
    let known: BTreeSet<&str> = rows.map(|(bug, _)| bug).filter(|bug| *bug != "bug").collect();
    let defects = defects();
    let planted: BTreeSet<&str> = defects.iter().filter_map(|defect| defect.bug.as_deref()).collect();
    assert_eq!(known, planted);
}

#[test]
fn every_defect_was_noticed_by_a_test_that_is_still_there() {
    let results = Results::open(&root()).expect("the results");
    let unnoticed = defects().into_iter().filter(|defect| results.last_noticed(defect).is_none());
    let names: Vec<String> = unnoticed.map(|defect| defect.name).collect();
    assert!(
        names.is_empty(),
        "no test is known to notice these defects, because they are new or changed, or their test is gone: {}. Commit, and run \
         `cargo run -p openraft-tests --bin planted -- --missing --first --write`",
        names.join(", ")
    );
}

#[test]
fn a_seed_has_found_every_defect_that_one_must_find() {
    let results = Results::open(&root()).expect("the results");
    let is_missed = |defect: &Defect| {
        seeds_of(defect)
            .is_some_and(|check| !results.get(Some(defect), check.name).is_some_and(Verdict::is_caught))
    };
    let names: Vec<String> = defects().into_iter().filter(is_missed).map(|defect| defect.name).collect();
    assert!(names.is_empty(), "commit, and run `planted --seeds --write --only {}`", names.join(","));
}

#[test]
fn every_result_names_a_commit_of_this_history() {
    let history = match Commit::history(&root()) {
        Ok(history) => history,
        Err(reason) => return may_leave_out(&format!("the commits of the results ({reason})")).unwrap(),
    };
    let results = Results::open(&root()).expect("the results");
    let named: BTreeSet<&str> = results.commits().map(|commit| commit.hash.as_str()).collect();
    let is_known = |hash: &str| hash.len() >= 7 && history.iter().any(|known| known.starts_with(hash));
    let unknown: Vec<&str> = named.into_iter().filter(|hash| !is_known(hash)).collect();
    assert!(
        unknown.is_empty(),
        "{KEPT} names commits that are not in this history: {unknown:?}. Run these defects again"
    );
}

#[test]
fn the_page_says_what_the_results_say() {
    let page = std::fs::read_to_string(root().join(PAGE)).expect("the page");
    let kinds = defect::load(&root()).expect("tests/planted");
    let wanted = Results::open(&root()).expect("the results").page(&kinds);
    assert!(
        page == wanted,
        "{PAGE} is out of date: run `cargo run -p openraft-tests --bin planted -- --page`"
    );
}
