//! Runs a model test once for each seed, and checks that the seeds reached the situations that matter.
//!
//! `SEEDS=FIRST..END` runs other seeds. Use it to search further, or to replay one failure.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

/// Counts how often a test has reached each situation. Clones share their counts.
#[derive(Clone, Debug, Default)]
pub struct Situations(Arc<Mutex<BTreeMap<String, u64>>>);

impl Situations {
    /// Notes that the test has reached `situation`.
    pub fn reach(&self, situation: impl Into<String>) {
        *self.0.lock().entry(situation.into()).or_default() += 1;
    }

    /// Panics unless all `required` situations were reached.
    pub fn require(&self, required: &[&str]) {
        let counts = self.0.lock();
        println!("{counts:#?}");
        let missing: Vec<_> = required.iter().filter(|situation| !counts.contains_key(**situation)).collect();
        assert!(missing.is_empty(), "the test never reached these situations: {missing:#?}");
    }
}

/// Calls `test` for each seed. The `usual` seeds must reach all `required` situations. Seeds from `SEEDS` need not,
/// because there may be only one.
pub fn for_each_seed(usual: Range<u64>, required: &[&str], test: impl Fn(u64, &Situations)) {
    let chosen = chosen_seeds();
    let situations = Situations::default();
    for seed in chosen.clone().unwrap_or(usual) {
        let _reporter = FailureReporter { seed };
        test(seed, &situations);
    }
    if chosen.is_none() {
        situations.require(required);
    }
}

fn chosen_seeds() -> Option<Range<u64>> {
    let text = std::env::var("SEEDS").ok()?;
    let (first, end) = text.split_once("..").expect("SEEDS must be FIRST..END");
    let first: u64 = first.parse().expect("FIRST must be a number");
    let end: u64 = end.parse().expect("END must be a number");
    assert!(first < end, "SEEDS={text} has no seed: END is left out, so it must be above FIRST");
    Some(first..end)
}

/// Prints the seed after any panic, including one in the code under test.
struct FailureReporter {
    seed: u64,
}

impl Drop for FailureReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {0} failed: replay it with SEEDS={0}..{1}", self.seed, self.seed + 1);
        }
    }
}
