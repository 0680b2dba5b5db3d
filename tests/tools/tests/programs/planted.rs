//! Checks that every planted defect still applies and has a result, and that each known bug of other
//! implementations is planted. The titles of the scenarios name those bugs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use openraft_tests::may_leave_out;
use openraft_tests::planted::check::Verdict;
use openraft_tests::planted::defect::{self, Defect};
use openraft_tests::planted::origin::{Commit, Tests};
use openraft_tests::planted::report::{KEPT, Results, seeds_of};

/// The known bugs that a scenario cannot show, because they lie outside the engine. Each has its tests.
const BUGS_WITHOUT_A_SCENARIO: [(&str, &[&str]); 1] = [(
    "Entries of a newer leader sent under an old vote",
    &[
        "entries_of_a_newer_leader_from_a_slow_log_store_are_never_sent_under_the_old_vote",
        "an_entry_before_the_message_that_a_newer_leader_wrote_ends_the_task_too",
    ],
)];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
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
    let mut known: BTreeSet<String> = BTreeSet::new();
    for entry in std::fs::read_dir(root().join("tests/engine-scenarios")).expect("the scenarios' directory") {
        let path = entry.expect("a readable directory").path();
        let text = std::fs::read_to_string(path).expect("a readable scenario");
        let bug = text.lines().next().and_then(|title| title.strip_prefix("Known bug: "));
        known.extend(bug.map(str::to_owned));
    }
    let tests = Tests::of(&root()).expect("the names of the tests");
    for (bug, names) in BUGS_WITHOUT_A_SCENARIO {
        for name in names {
            let verdict = Verdict::Noticed { seconds: 0.0, by: (*name).to_owned() };
            assert!(tests.have(&verdict), "{bug}: there is no test {name}");
        }
        known.insert(bug.to_owned());
    }
    let planted: BTreeSet<String> = defects().into_iter().filter_map(|defect| defect.bug).collect();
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
fn the_report_has_a_row_for_every_area_and_every_defect_that_a_seed_must_find() {
    let kinds = defect::load(&root()).expect("tests/planted");
    let report = Results::open(&root()).expect("the results").report(&kinds);
    let has_row = |name: &str| report.contains(&format!("\n| {name} |"));
    for kind in &kinds {
        assert!(has_row(&kind.title), "no row for {}", kind.title);
        for defect in kind.defects.iter().filter(|defect| seeds_of(defect).is_some()) {
            assert!(has_row(&defect.name), "no row for {}", defect.name);
        }
    }
}
