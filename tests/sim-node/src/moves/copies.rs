//! Counts the copies of each key's rows in the replicas' tables, independently of what the library says about them.
//!
//! No replica may delete the rows of a key before enough nodes have applied them in one other group. What a node has applied
//! is durable on it, which `promises` checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft_adapters::system::thread;
use openraft_node::tables::View;
use openraft_node::{LogId, SLOTS, SlotSet, StateError, slot_of};
use parking_lot::Mutex;

use super::State;
use crate::workload::{SUMMARIES, Summary};

/// How many writes each key has. A key has one history, so this also says which.
pub(super) type Counts = BTreeMap<String, usize>;

/// Where a write was executed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Execution {
    pub(super) name: u64,
    pub(super) group: u64,
    pub(super) log_id: LogId<u64>,
}

/// A step of a move, as the replicas that apply it see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The target gets some rows, while the source still serves them.
    EarlyPiece,
    /// The source stops serving the slots.
    Freeze,
    /// The target gets some of the rows.
    Piece,
    /// The target begins to serve.
    LastPiece,
    /// The plan changes. After the last piece, it names the target.
    Record,
    /// The source deletes the rows.
    Deletion,
}

/// Makes every replica of a group wait after one step of a move.
#[derive(Debug)]
pub(super) struct Hold {
    /// Tells it from later holds.
    pub(super) number: u64,
    step: Step,
    duration: Duration,
    /// The group that is sending rows, if it is known.
    source: Option<u64>,
    /// The first group that takes the step.
    group: Option<u64>,
    /// By node: how often it lets the step pass. It is removed when it begins to wait.
    passes: BTreeMap<u64, u64>,
    has_begun: bool,
}

impl Hold {
    pub(super) fn new(
        number: u64,
        step: Step,
        duration: Duration,
        nodes: BTreeSet<u64>,
        passes: u64,
    ) -> Self {
        let passes = nodes.into_iter().map(|id| (id, passes)).collect();
        Self { number, step, duration, source: None, group: None, passes, has_begun: false }
    }

    /// `None` until a replica waits.
    pub(super) fn held_group(&self) -> Option<u64> {
        self.group.filter(|_| self.has_begun)
    }
}

#[derive(Debug, Default)]
pub(super) struct Census {
    /// By key, then by group and node: the most writes that the replica has ever applied. One that replays its log after a
    /// crash still has them on its disk.
    most: BTreeMap<String, BTreeMap<(u64, u64), usize>>,
    /// By node and group.
    running: BTreeMap<(u64, u64), Weak<Mutex<Tally>>>,
    /// By key, then by the number of earlier writes.
    pub(super) executions: BTreeMap<String, BTreeMap<usize, Execution>>,
    /// The key, group and count of each deletion that was checked. Other replicas repeat it later.
    pub(super) deletions: BTreeSet<(String, u64, usize)>,
    /// The deletions that the observer has not seen yet.
    pub(super) judged_deletions: Vec<JudgedDeletion>,
    /// How many copies the rule requires now.
    pub(super) needed: usize,
    /// A recovery has given keys a second history, so counts can no longer be compared.
    pub(super) has_ended: bool,
    /// The voters that a group had until the operator discarded all of its replicas. A move that had frozen its slots by then
    /// may still show up in the plan, and is judged by these.
    pub(super) voters_before_discard: BTreeMap<u64, Vec<u64>>,
    pub(super) hold: Option<Hold>,
    pub(super) violation: Option<String>,
}

/// What the census knew when a group first deleted the rows of a key.
#[derive(Debug)]
pub(super) struct JudgedDeletion {
    pub(super) copies: usize,
    /// Another group had deleted the same rows before.
    pub(super) may_count_stale_copies: bool,
}

impl Census {
    /// What the running replicas of node `id` have, by group.
    pub(super) fn on(&self, id: u64) -> BTreeMap<u64, Counts> {
        let replicas = self.running.range((id, 0)..(id + 1, 0));
        replicas
            .filter_map(|((_, group), tally)| Some((*group, tally.upgrade()?.lock().counts.clone())))
            .collect()
    }

    /// The names of all writes that some replica has executed.
    pub(super) fn executed(&self) -> BTreeSet<u64> {
        self.executions.values().flatten().map(|(_, write)| write.name).collect()
    }

    /// The most nodes that have had `count` writes of `key` in any one group other than `group`.
    pub(super) fn copies_elsewhere(&self, key: &str, group: u64, count: usize) -> usize {
        let mut copies = BTreeMap::<u64, usize>::new();
        for ((other, _), most) in self.most.get(key).into_iter().flatten() {
            *copies.entry(*other).or_default() += usize::from(*other != group && *most >= count);
        }
        copies.into_values().max().unwrap_or(0)
    }

    fn compare(&mut self, (node, group): (u64, u64), before: &Counts, now: &Counts) {
        for (key, count) in now.iter().filter(|(key, count)| before.get(*key) != Some(count)) {
            let most = self.most.entry(key.clone()).or_default().entry((group, node)).or_default();
            *most = (*count).max(*most);
        }
        for (key, &had) in before.iter().filter(|(key, had)| now.get(*key) < Some(had)) {
            let (copies, needed) = (self.copies_elsewhere(key, group, had), self.needed);
            if !self.deletions.insert((key.clone(), group, had)) {
                continue;
            }
            let may_count_stale_copies = self.deletions.iter().any(|(other_key, other_group, count)| {
                other_key == key && *other_group != group && *count >= had
            });
            self.judged_deletions.push(JudgedDeletion { copies, may_count_stale_copies });
            if copies < needed {
                self.violation.get_or_insert(format!(
                    "node {node} deletes {key} in group {group}, which leaves {copies} of {needed} copies"
                ));
            }
        }
    }

    fn wait_after(&mut self, step: Step, (node, group): (u64, u64)) -> Option<Duration> {
        let hold = self.hold.as_mut()?;
        match step {
            Step::Freeze => hold.source = Some(group),
            Step::LastPiece => hold.source = None,
            // Other entries look like pieces too.
            Step::Piece if hold.group.is_none() && hold.source.is_none_or(|source| source == group) => {
                return None;
            }
            _ => {}
        }
        if hold.step != step || *hold.group.get_or_insert(group) != group {
            return None;
        }
        let left = hold.passes.remove(&node)?.checked_sub(1);
        hold.passes.extend(left.map(|left| (node, left)));
        hold.has_begun |= left.is_none();
        left.is_none().then_some(hold.duration)
    }
}

#[derive(Debug, Default)]
struct Tally {
    /// After the last batch.
    counts: Counts,
    served: Option<SlotSet>,
    is_staging: bool,
    /// Whether the current batch has a client's write. The steps of a move have none.
    has_write: bool,
}

impl Tally {
    /// The step that a replica of `group` has taken with the batch that led to `next`.
    fn step_to(&self, next: &Self, group: u64) -> Option<Step> {
        if group == 0 {
            return Some(Step::Record);
        }
        let (before, now) = self.served.as_ref().zip(next.served.as_ref())?;
        if !(before - now).is_empty() {
            Some(Step::Freeze)
        } else if before != now {
            Some(Step::LastPiece)
        } else if self.counts.keys().any(|key| !next.counts.contains_key(key)) {
            Some(Step::Deletion)
        } else {
            (!self.has_write).then_some(if next.is_staging { Step::EarlyPiece } else { Step::Piece })
        }
    }
}

/// One replica's part in the [`Census`].
#[derive(Debug)]
pub(super) struct Counter {
    census: Arc<Mutex<Census>>,
    node: u64,
    group: u64,
    tally: Arc<Mutex<Tally>>,
}

impl Counter {
    pub(super) fn new(census: Arc<Mutex<Census>>, node: u64, group: u64) -> Self {
        Self { census, node, group, tally: Arc::default() }
    }

    /// Notes that the write `name` follows `place` earlier writes of `key`.
    pub(super) fn note(&self, key: &str, place: usize, name: u64, log_id: LogId<u64>) {
        self.tally.lock().has_write = true;
        let execution = Execution { name, group: self.group, log_id };
        self.census.lock().executions.entry(key.to_owned()).or_default().insert(place, execution);
    }

    /// Call this after each batch.
    pub(super) fn count(&self, tables: &View) -> Result<(), StateError> {
        if self.census.lock().has_ended {
            return Ok(());
        }
        let (replica, mut counts) = ((self.node, self.group), Counts::new());
        // An early copy may have a summary without its rows, and may be cancelled. So it is not a copy until it is served.
        let staged = State::staged_slots(tables)?;
        tables.list_slots(SUMMARIES, &[], SLOTS - 1, |key, _, summary| {
            if !staged.contains(slot_of(key)) {
                counts.insert(String::from_utf8_lossy(key).into_owned(), Summary::decode(summary).commands);
            }
            true
        })?;
        let served = State::served_slots(tables)?;
        let wait = {
            let (mut census, mut tally) = (self.census.lock(), self.tally.lock());
            census.running.insert(replica, Arc::downgrade(&self.tally));
            census.compare(replica, &tally.counts, &counts);
            let next = Tally { counts, served, is_staging: !staged.is_empty(), has_write: false };
            let step = tally.step_to(&next, self.group);
            *tally = next;
            step.and_then(|step| census.wait_after(step, replica))
        };
        wait.into_iter().for_each(thread::sleep);
        Ok(())
    }
}
