//! The scopes that are searched, in three sizes.

use super::scope::Cost::{
    Beat, Crash, Delay, Doubt, Duplicate, GiveUp, Read, Reorder, Retry, Sleep, Snapshot, Timeout, Transfer,
    Write,
};
use super::scope::{NOTHING, Scope, at_most};
use crate::world::Goal;

/// How large the scopes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// All of them together take about two minutes.
    Ci,
    /// All of them together take about five minutes on two cores.
    Full,
    /// The largest: each scope combines what the smaller ones cover only separately. All of them take up to
    /// an hour on two cores.
    Long,
}

/// The scopes of this size.
pub fn scopes(size: Size) -> &'static [Scope] {
    match size {
        Size::Ci => CI,
        Size::Full => FULL,
        Size::Long => LONG,
    }
}

const ELECTION: Scope = Scope {
    name: "election",
    about: "three nodes elect a leader, and again",
    begin: &["cluster 1 2 3 bare"],
    symmetric: true,
    goals: &[Goal::Elected],
    ..NOTHING
};

const WRITES: Scope = Scope {
    name: "writes",
    about: "two writes over two terms on three nodes",
    begin: &["cluster 1 2 3 bare", "elect 1"],
    goals: &[Goal::Elected, Goal::Committed],
    ..NOTHING
};

const MEMBERSHIP: Scope = Scope {
    name: "membership",
    about: "the voters change from 1 2 3 to 3 4 5; the leader, 1, and 2 leave",
    begin: &[
        "cluster 1 2 3 bare",
        "node 4 empty",
        "node 5 empty",
        "elect 1",
        "member 1 add 4 5",
        "stabilise",
        "member 1 voters 3 4 5 and remove 1 2",
    ],
    goals: &[Goal::Changed],
    ..NOTHING
};

const SNAPSHOT: Scope = Scope {
    name: "snapshot",
    about: "a leader compacts its log, and a learner that lacks what is gone gets the snapshot",
    begin: &[
        "cluster 1 bare pin=0",
        "node 2 empty",
        "elect 1",
        "propose 1 a",
        "flush all",
        "member 1 add 2",
        "flush all",
    ],
    free_machines: true,
    goals: &[Goal::Committed, Goal::Installed],
    ..NOTHING
};

const TRANSFER: Scope = Scope {
    name: "transfer",
    about: "a leader of three hands over to the best of the others",
    begin: &["cluster 1 2 3 bare", "elect 1"],
    goals: &[Goal::Transferred, Goal::Elected],
    ..NOTHING
};

const RESUME: Scope = Scope {
    name: "resume",
    about: "a leader of three gives up messages, and sends again after a pause",
    begin: &["cluster 1 2 3 bare", "elect 1"],
    goals: &[Goal::Committed],
    ..NOTHING
};

const READ_OVERLAP: Scope = Scope {
    name: "read-overlap",
    about: "reads that do not wait for one another's heartbeats, while the leader of three is deposed",
    begin: &["cluster 1 2 3 bare heartbeats=2", "elect 1", "read 1 early"],
    goals: &[Goal::Read, Goal::Elected],
    ..NOTHING
};

const READ: Scope = Scope {
    name: "read",
    about: "reads by ReadIndex on every node, while the leader of three is deposed",
    begin: &["cluster 1 2 3 bare", "elect 1"],
    goals: &[Goal::Read, Goal::Elected],
    ..NOTHING
};

const REST: Scope = Scope {
    name: "rest",
    about: "an idle leader of three asks the others to rest, writes, and is deposed",
    begin: &["cluster 1 2 3 bare rest=on", "elect 1", "stabilise"],
    goals: &[Goal::Committed, Goal::Elected],
    ..NOTHING
};

const CI: &[Scope] = &[
    Scope { budgets: at_most(&[(Timeout, 2), (Crash, 1)]), under_way_max: 5, ..ELECTION },
    Scope { budgets: at_most(&[(Write, 2), (Timeout, 1)]), ..WRITES },
    Scope {
        name: "writes-crash",
        budgets: at_most(&[(Write, 2), (Timeout, 1), (Crash, 1)]),
        under_way_max: 3,
        ..WRITES
    },
    Scope { budgets: at_most(&[]), ..MEMBERSHIP },
    Scope {
        budgets: at_most(&[(Write, 1), (Snapshot, 2), (Crash, 1), (Timeout, 1), (GiveUp, 1), (Retry, 1)]),
        ..SNAPSHOT
    },
    Scope { budgets: at_most(&[(Transfer, 1), (Timeout, 1)]), ..TRANSFER },
    Scope {
        name: "transfer-late",
        budgets: at_most(&[(Transfer, 1), (Write, 1), (Sleep, 1)]),
        goals: &[Goal::Transferred, Goal::Elected, Goal::Committed],
        ..TRANSFER
    },
    Scope { budgets: at_most(&[(Read, 1), (Timeout, 1)]), ..READ },
    Scope { budgets: at_most(&[(Read, 1), (Timeout, 1)]), ..READ_OVERLAP },
    Scope { budgets: at_most(&[(Write, 2), (Beat, 1), (GiveUp, 1), (Retry, 1)]), under_way_max: 4, ..RESUME },
    Scope { budgets: at_most(&[(Beat, 1), (Write, 1), (Timeout, 1)]), ..REST },
];

const FULL: &[Scope] = &[
    Scope { budgets: at_most(&[(Timeout, 2), (Crash, 1)]), ..ELECTION },
    Scope {
        name: "election-network",
        budgets: at_most(&[(Timeout, 2), (Duplicate, 1), (Reorder, 1)]),
        under_way_max: 5,
        ..ELECTION
    },
    Scope { name: "election-disk", budgets: at_most(&[(Timeout, 1), (Crash, 2), (Delay, 2)]), ..ELECTION },
    Scope { budgets: at_most(&[(Write, 2), (Timeout, 1), (Crash, 1)]), ..WRITES },
    Scope { budgets: at_most(&[(Crash, 1)]), ..MEMBERSHIP },
    Scope {
        name: "membership-timeout",
        budgets: at_most(&[(Timeout, 1)]),
        under_way_max: 5,
        goals: &[Goal::Changed, Goal::Elected],
        ..MEMBERSHIP
    },
    Scope {
        budgets: at_most(&[(Write, 2), (Snapshot, 2), (Crash, 1), (GiveUp, 1), (Retry, 1)]),
        under_way_max: 5,
        ..SNAPSHOT
    },
    Scope {
        name: "snapshot-timeout",
        budgets: at_most(&[(Write, 1), (Snapshot, 2), (Crash, 1), (Timeout, 1), (GiveUp, 1), (Retry, 1)]),
        under_way_max: 4,
        ..SNAPSHOT
    },
    Scope {
        budgets: at_most(&[(Transfer, 1), (Write, 1), (Sleep, 1), (Timeout, 1)]),
        under_way_max: 5,
        goals: &[Goal::Transferred, Goal::Elected, Goal::Committed],
        ..TRANSFER
    },
    Scope { budgets: at_most(&[(Read, 2), (Timeout, 1)]), under_way_max: 5, ..READ },
    Scope {
        name: "read-write",
        budgets: at_most(&[(Read, 1), (Write, 1), (Timeout, 1)]),
        under_way_max: 5,
        goals: &[Goal::Read, Goal::Elected, Goal::Committed],
        ..READ
    },
    Scope {
        name: "read-network",
        budgets: at_most(&[(Read, 1), (Timeout, 1), (Duplicate, 1), (Reorder, 1)]),
        under_way_max: 5,
        ..READ
    },
    Scope {
        budgets: at_most(&[(Read, 1), (Timeout, 1), (GiveUp, 1), (Retry, 1)]),
        under_way_max: 6,
        ..READ_OVERLAP
    },
    Scope {
        budgets: at_most(&[(Write, 1), (Beat, 1), (GiveUp, 1), (Retry, 1), (Timeout, 1)]),
        under_way_max: 4,
        goals: &[Goal::Committed, Goal::Elected],
        ..RESUME
    },
    Scope { budgets: at_most(&[(Beat, 1), (Write, 1), (Timeout, 1), (Crash, 1)]), under_way_max: 4, ..REST },
    Scope {
        name: "rest-transfer",
        budgets: at_most(&[(Beat, 1), (Write, 1), (Transfer, 1), (Doubt, 1)]),
        under_way_max: 5,
        goals: &[Goal::Transferred, Goal::Committed],
        ..REST
    },
    Scope {
        name: "rest-link",
        budgets: at_most(&[(Beat, 1), (Write, 1), (GiveUp, 1), (Doubt, 1), (Timeout, 1)]),
        under_way_max: 4,
        ..REST
    },
    Scope {
        name: "rest-doubt",
        budgets: at_most(&[(Beat, 2), (Write, 1), (Doubt, 1), (Timeout, 1)]),
        under_way_max: 4,
        ..REST
    },
];

/// The largest first, so that the threads end at about the same time.
const LONG: &[Scope] = &[
    Scope {
        name: "rest-timeouts",
        budgets: at_most(&[(Beat, 1), (Write, 1), (Timeout, 2), (Crash, 1)]),
        under_way_max: 4,
        ..REST
    },
    Scope { budgets: at_most(&[(Beat, 2), (Write, 1), (Timeout, 1), (Crash, 1)]), under_way_max: 4, ..REST },
    Scope {
        budgets: at_most(&[(Read, 2), (Write, 1), (Timeout, 1)]),
        under_way_max: 4,
        goals: &[Goal::Read, Goal::Elected, Goal::Committed],
        ..READ
    },
    Scope {
        budgets: at_most(&[(Write, 2), (Snapshot, 2), (Crash, 1), (Timeout, 1), (GiveUp, 1), (Retry, 1)]),
        under_way_max: 4,
        ..SNAPSHOT
    },
];
