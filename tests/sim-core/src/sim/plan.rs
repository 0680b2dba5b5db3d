//! The faults of a run. They are drawn from the seed before the run begins, so that one can be left out
//! without changing the others.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// A fault, or the end of one. The nodes that it affects are chosen when it happens, by `Fault::pick`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Crash,
    /// The process dies after this many more steps of its tasks, so possibly between two parts of one action.
    CrashWithin(u32),
    /// The node crashes and restarts at once, so that an election for which it gave a promise is still under
    /// way. This shows whether it has forgotten the promise.
    CrashAndBack,
    Start,
    Isolate,
    CutOneWay,
    /// Cuts one link in both directions. Both nodes still reach all others.
    CutLink,
    /// Cuts some nodes off from all others, in both directions or in one.
    Partition {
        both: bool,
    },
    /// The leader loses its links to a minority, and after this delay its links to all others. So an election
    /// begins while part of its lease is left.
    Forsaken {
        millis: u64,
        /// Whether the nodes that are cut off last restart at once.
        restart: bool,
    },
    SlowLink,
    /// Restores all links. From then on, one message in this many is lost.
    Links {
        lose_one_in: u32,
    },
    Pause {
        millis: u64,
    },
    Suspend {
        millis: u64,
    },
    Stall {
        millis: u64,
    },
    WriteError,
    FullDisk {
        millis: u64,
    },
    ReadErrors,
    Rot,
    /// Damages a record on every member, each time another one, and restarts all of them.
    RotEverywhere,
    /// Damages the snapshot of a node.
    RotSnapshot {
        /// Whether the node restarts at once. Otherwise it may replace the snapshot before that.
        restart: bool,
    },
    /// Restarts a node whose stored vote cannot be read any more.
    RotVote,
    /// The store of a node reports that it has lost what it had acknowledged.
    SetBack {
        /// Whether the node restarts with a shorter log. Otherwise another of its groups has found the loss.
        restart: bool,
    },
    Wipe,
    WipeIdle,
    Change,
    Transfer,
    Snapshot,
    Elect,
    RollingRestart,
    /// An operator repairs what does not recover by itself.
    Operator,
}

/// A fault and its time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    /// Its number in the run.
    pub(super) number: u64,
    /// The time since the fault before it.
    pub(super) after: Duration,
    pub(super) kind: Kind,
    /// Chooses among the nodes that the fault could affect.
    pub(super) pick: u64,
}

/// Draws a fault of one kind.
type Draw = fn(&mut SmallRng) -> Kind;

/// How frequent each kind is, relative to the others.
const WEIGHTS: &[(u32, Draw)] = &[
    (8, |_| Kind::Crash),
    (10, |rng| Kind::CrashWithin(rng.random_range(0..60))),
    (8, |_| Kind::CrashAndBack),
    (20, |_| Kind::Start),
    (10, |_| Kind::Isolate),
    (10, |_| Kind::CutOneWay),
    (6, |_| Kind::CutLink),
    (6, |rng| Kind::Partition { both: rng.random_bool(0.6) }),
    (5, |rng| Kind::Forsaken { millis: rng.random_range(0..600), restart: rng.random_bool(0.5) }),
    (5, |_| Kind::SlowLink),
    (14, |rng| Kind::Links { lose_one_in: rng.random_range(4..60) }),
    (8, |rng| Kind::Pause { millis: rng.random_range(10..2_000) }),
    (3, |rng| Kind::Suspend { millis: rng.random_range(300..3_000) }),
    (5, |rng| Kind::Stall { millis: rng.random_range(500..6_000) }),
    (3, |_| Kind::WriteError),
    (3, |rng| Kind::FullDisk { millis: rng.random_range(200..4_000) }),
    (3, |_| Kind::ReadErrors),
    (4, |_| Kind::Rot),
    (3, |_| Kind::RotEverywhere),
    (4, |rng| Kind::RotSnapshot { restart: rng.random_bool(0.7) }),
    (2, |_| Kind::RotVote),
    (2, |rng| Kind::SetBack { restart: rng.random_bool(0.7) }),
    (3, |_| Kind::Wipe),
    (7, |_| Kind::WipeIdle),
    (22, |_| Kind::Change),
    (9, |_| Kind::Transfer),
    (7, |_| Kind::Snapshot),
    (3, |_| Kind::Elect),
    (1, |_| Kind::RollingRestart),
    (12, |_| Kind::Operator),
];

/// An endless sequence of faults.
pub(super) struct Plan {
    rng: SmallRng,
    next: u64,
    /// The weights of this run. Some kinds have none, because a fault may hide the effects of another one.
    weights: Vec<u32>,
    /// Whether the faults follow each other quickly.
    dense: bool,
}

/// The faults of a plan that are carried out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Chosen {
    /// All of them.
    #[default]
    All,
    /// Only these.
    Only(BTreeSet<u64>),
}

impl Chosen {
    /// Whether the fault of this number is carried out.
    pub fn has(&self, number: u64) -> bool {
        match self {
            Chosen::All => true,
            Chosen::Only(made) => made.contains(&number),
        }
    }
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x5eed_fa01_7000_0000);
        let all = rng.random_bool(0.4);
        let weights = WEIGHTS.iter().map(|(weight, _)| if all || rng.random_bool(0.7) { *weight } else { 0 });
        let mut weights: Vec<u32> = weights.collect();
        // Every run restarts nodes, restores links and has an operator.
        for (place, (weight, kind)) in WEIGHTS.iter().enumerate() {
            let mends = matches!(kind(&mut rng), Kind::Start | Kind::Links { .. } | Kind::Operator);
            if mends {
                weights[place] = *weight;
            }
        }
        let dense = rng.random_bool(0.5);
        Self { rng, next: 0, weights, dense }
    }
}

impl Iterator for Plan {
    type Item = Fault;

    fn next(&mut self) -> Option<Fault> {
        // Some faults follow the last one closely, so that for example a crash interrupts an election.
        let close = self.rng.random_ratio(1, 3);
        let (from, to) = match (close, self.dense) {
            (true, _) => (500, 20_000),
            (false, true) => (20_000, 500_000),
            (false, false) => (20_000, 1_500_000),
        };
        let after = Duration::from_micros(self.rng.random_range(from..to));
        let mut left = self.rng.random_range(0..self.weights.iter().sum());
        let mut place = 0;
        while left >= self.weights[place] {
            left -= self.weights[place];
            place += 1;
        }
        let kind = WEIGHTS[place].1(&mut self.rng);
        let fault = Fault { number: self.next, after, kind, pick: self.rng.random() };
        self.next += 1;
        Some(fault)
    }
}
