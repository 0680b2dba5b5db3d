//! A scope: how a search begins, what may happen and how often, and which goals it must reach.

use std::fmt;

use crate::world::Goal;

/// What a scope limits. Each of these happens at most as often as the scope's budget says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cost {
    /// The election timeout of a follower or candidate expires.
    Timeout,
    /// A leader's heartbeat is due.
    Beat,
    /// A leader sleeps so long that it has not heard from its quorum, or that the deadline of a transfer
    /// passes.
    Sleep,
    /// A leader gives up the messages that are under way to a follower.
    GiveUp,
    /// The leader's pause after giving up messages ends, and it sends again.
    Retry,
    /// A node crashes, at any time or before its disk has completed the writes of a step. It may restart at
    /// any time.
    Crash,
    /// A message arrives twice.
    Duplicate,
    /// A message arrives after one that was sent later on the same link.
    Reorder,
    /// A disk does not complete the writes of a step at once. It may complete any part of them later, or the
    /// node may crash.
    Delay,
    /// A client writes to a leader.
    Write,
    /// A client asks a node for a linearizable read.
    Read,
    /// A leader is asked for the membership change of the scope.
    Change,
    /// A leader is asked to hand over, to the node that the scope names.
    Transfer,
    /// A node is asked to build a snapshot.
    Snapshot,
    /// A follower at rest is told that its leader may have failed, rightly or not.
    Doubt,
}

/// The number of kinds of [`Cost`].
pub(super) const COSTS: usize = ALL.len();

/// All kinds, in their order.
const ALL: [Cost; 15] = [
    Cost::Timeout,
    Cost::Beat,
    Cost::Sleep,
    Cost::GiveUp,
    Cost::Retry,
    Cost::Crash,
    Cost::Duplicate,
    Cost::Reorder,
    Cost::Delay,
    Cost::Write,
    Cost::Read,
    Cost::Change,
    Cost::Transfer,
    Cost::Snapshot,
    Cost::Doubt,
];

/// The budgets for these kinds. All others are 0.
pub(super) const fn at_most(budgets: &[(Cost, u8)]) -> [u8; COSTS] {
    let mut all = [0; COSTS];
    let mut i = 0;
    while i < budgets.len() {
        all[budgets[i].0 as usize] = budgets[i].1;
        i += 1;
    }
    all
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cost::Timeout => "timeouts",
            Cost::Beat => "beats",
            Cost::Sleep => "sleeps",
            Cost::GiveUp => "give-ups",
            Cost::Retry => "retries",
            Cost::Crash => "crashes",
            Cost::Duplicate => "duplicates",
            Cost::Reorder => "messages overtaken",
            Cost::Delay => "delayed flushes",
            Cost::Write => "writes",
            Cost::Read => "reads",
            Cost::Change => "changes",
            Cost::Transfer => "transfers",
            Cost::Snapshot => "snapshots",
            Cost::Doubt => "doubts",
        })
    }
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    /// The name, one word.
    pub name: &'static str,
    /// What the search is about.
    pub about: &'static str,
    /// The commands of a script that come before the search.
    pub begin: &'static [&'static str],
    /// Whether all nodes begin in the same state, but for their ids. Then the first timeout is that of the
    /// first node.
    pub symmetric: bool,
    /// How often each kind of [`Cost`] may happen, in the order of their numbers.
    pub budgets: [u8; COSTS],
    /// Whether disks may complete any number of their oldest writes at any time. Otherwise a disk completes
    /// the writes of a step at once, but for [`Cost::Delay`].
    pub free_disks: bool,
    /// Whether messages may arrive in any order. Otherwise the messages of a link arrive in the order in
    /// which they were sent, but for [`Cost::Reorder`]. Any of them may be lost.
    pub free_links: bool,
    /// Whether state machines may work at any time. Otherwise they work at once.
    pub free_machines: bool,
    /// The largest number of messages that may be under way, without spent ones. The search makes no move
    /// that exceeds it.
    pub under_way_max: usize,
    /// The change for [`Cost::Change`], as in a script.
    pub change: &'static str,
    /// The node to which [`Cost::Transfer`] hands over. `None`: the leader chooses.
    pub transfer_to: Option<u64>,
    /// The goals that the search must reach.
    pub goals: &'static [Goal],
}

impl Scope {
    /// Returns the scope with other budgets, which are given by name.
    ///
    /// # Errors
    /// If there is no budget of that name.
    pub fn with(&self, budgets: &[(String, u8)]) -> Result<Self, String> {
        let mut scope = *self;
        for (name, times) in budgets {
            if name == UNDER_WAY {
                scope.under_way_max = usize::from(*times);
                continue;
            }
            let named = ALL.iter().find(|cost| cost.to_string() == *name);
            let cost = named.ok_or_else(|| format!("there is no budget {name:?}; --list names some"))?;
            scope.budgets[*cost as usize] = *times;
        }
        Ok(scope)
    }

    /// The budgets as text.
    pub fn budgets_in_words(&self) -> String {
        let budgets =
            ALL.iter().map(|cost| (cost, self.budgets[*cost as usize])).filter(|(_, times)| *times > 0);
        let counted = budgets.map(|(cost, times)| format!("{times} {cost}"));
        let free = [
            self.free_disks.then(|| "any delay of disks".to_owned()),
            self.free_links.then(|| "any order of messages".to_owned()),
            self.free_machines.then(|| "any delay of state machines".to_owned()),
            (self.under_way_max < usize::MAX).then(|| format!("{} {UNDER_WAY}", self.under_way_max)),
        ];
        counted.chain(free.into_iter().flatten()).collect::<Vec<_>>().join(", ")
    }
}

/// The name of [`Scope::under_way_max`].
const UNDER_WAY: &str = "messages under way";

/// A scope in which nothing may happen. The others are based on it.
pub(super) const NOTHING: Scope = Scope {
    name: "nothing",
    about: "nothing happens",
    begin: &[],
    symmetric: false,
    budgets: [0; COSTS],
    free_disks: false,
    free_links: false,
    free_machines: false,
    under_way_max: usize::MAX,
    change: "",
    transfer_to: None,
    goals: &[],
};
