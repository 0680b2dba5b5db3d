//! The simulation is reproducible, covers its cases, passes on correct code, and finds planted defects.

use std::collections::BTreeSet;

use maplit::btreeset;
use openraft_tests::sim::kv::run;
use openraft_tests::sim::seeds::parse_range;
use openraft_tests::sim::{Chosen, Coverage, Options, Reached, from_ranges, ranges};

/// Few enough for every test run; `.ci/run` makes many more.
const STEPS: u64 = 4_000;

#[test]
fn a_range_without_a_seed_is_refused() {
    assert_eq!(parse_range("5..6"), Ok(5..6));
    for (text, words) in [("5..2", "has no seed"), ("5..5", "has no seed"), ("5", "is no range")] {
        assert!(parse_range(text).is_err_and(|said| said.contains(words)), "{text}");
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_and_another_seed_another() {
    for seed in 0..4 {
        let options = Options::new(seed, STEPS);
        let first = run(&options).unwrap();
        assert_eq!(first, run(&options).unwrap(), "seed {seed} did not repeat itself");
        assert_ne!(first.digest, run(&Options::new(seed + 1_000, STEPS)).unwrap().digest);
    }
}

#[test]
fn safety_holds_and_healed_clusters_serve_whatever_happens_to_them() {
    let mut sum = Coverage::default();
    for seed in 100..116 {
        match run(&Options::new(seed, STEPS)) {
            Ok(report) => sum += &report.coverage,
            Err(failure) => panic!("seed {seed}: {} at step {}", failure.what, failure.step),
        }
    }
    // A simulation that reaches nothing proves nothing.
    for reached in
        [Reached::Election, Reached::WriteAcknowledged, Reached::ReadIndexRead, Reached::HealedQuorum]
    {
        assert!(sum.of(reached) >= 16, "{reached}: {sum}");
    }
}

#[test]
fn a_fault_that_is_left_out_is_not_made_and_those_before_it_are() {
    let all = run(&Options::new(7, STEPS)).unwrap();
    let none = Options { faults: Chosen::Only([].into()), ..Options::new(7, STEPS) };
    assert_eq!(run(&none).unwrap().faults, 0);
    let without = Options { faults: Chosen::Only((3..10_000).collect()), ..Options::new(7, STEPS) };
    assert_ne!(run(&without).unwrap().digest, all.digest);
}

#[test]
fn what_a_failure_prints_can_be_read_again() {
    for (numbers, words) in [(btreeset! {3, 7, 8, 9}, "3,7-9"), (BTreeSet::new(), "none")] {
        assert_eq!(ranges(&numbers), words);
        assert_eq!(from_ranges(words), Ok(numbers));
    }
    assert_eq!(
        from_ranges(" 3"),
        Err("\" 3\" is no number and no range; write for example 3,7-9".to_owned())
    );
}
