//! What a node knows about the free space on its own disk and on its peers' disks. There is no I/O here.
//!
//! Nodes report their free space every few seconds, and writes can use up more than the reserve in that time. So a leader
//! subtracts the cost of every command that a report may not reflect, across all its groups, and asks again when that
//! leaves too little. A report reflects only the writes that had ended before it was requested.
//!
//! A node without a report is assumed to have enough space.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_adapters::ClientSession;
use openraft_engine::Timestamp;

use crate::budget::disk::{Purpose, Space};

/// A report of this age is dropped when any other is recorded. Its node is then assumed to have space, like a node on a
/// release that does not report any.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);

/// The disk space that a command needs on each voter of its group.
#[derive(Clone, Copy)]
pub(super) struct Need {
    pub(super) purpose: Purpose,
    pub(super) group: u64,
    pub(super) bytes: u64,
}

/// Whether there is space for a command, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Headroom {
    /// The reported space is too small.
    Lacking,
    /// The reported space would be enough, but other admitted commands, or unflushed changes, may use it up.
    Promised,
    Enough,
}

/// The total cost of the writes that had ended when a node was asked for its free space.
#[derive(Clone, Copy)]
pub(crate) struct Watermark {
    finished_bytes: u64,
}

/// The free space that one node has reported.
struct SpaceReport {
    received_at: Timestamp,
    space: Space,
    /// The writes that `space` is assumed to reflect.
    watermark: Watermark,
}

impl SpaceReport {
    fn allowance(&self, need: Need) -> u64 {
        self.space.allowance(need.purpose, Some(need.group))
    }
}

/// The nodes' reports, and the commands that this node has admitted against them.
#[derive(Default)]
pub(crate) struct SpaceLedger {
    /// By node id.
    reports: BTreeMap<u64, SpaceReport>,
    /// The last reports of the nodes that are still asked, but no longer answer. `received_at` is the time of the last attempt.
    of_silent_nodes: BTreeMap<u64, SpaceReport>,
    /// When each node was last asked, whether or not it answered. These expire like reports.
    asked_at: BTreeMap<u64, Timestamp>,
    /// False with a custom transport, where this node may be unable to dial the others.
    can_ask_peers: bool,
    /// The groups in which a write has requested a poll since the last one.
    written_groups: BTreeSet<u64>,
    /// The total cost of all commands admitted since this node started.
    admitted_bytes: u64,
    /// The part of `admitted_bytes` whose writes have ended.
    finished_bytes: u64,
    /// How many attempts of each write await admission or their outcome, by client id and sequence number. Never zero.
    attempts_in_flight: BTreeMap<(u128, u64), u32>,
    /// When this node last tried to hand a group over because its own disk was full, by the id of the successor.
    handovers: BTreeMap<u64, Timestamp>,
}

impl SpaceLedger {
    /// Call this before asking a node, and pass the result to [`record`](Self::record) with the answer.
    pub(crate) fn watermark(&self) -> Watermark {
        Watermark { finished_bytes: self.finished_bytes }
    }

    /// Replaces the report of `node`, and drops expired ones. `space` is `None` if the node has not answered, or does not
    /// report its space.
    pub(crate) fn record(&mut self, now: Timestamp, node: u64, watermark: Watermark, space: Option<Space>) {
        debug_assert!(
            watermark.finished_bytes <= self.finished_bytes,
            "a watermark of {} bytes is ahead of the {} finished bytes",
            watermark.finished_bytes,
            self.finished_bytes
        );
        let previous = self.reports.remove(&node).or_else(|| self.of_silent_nodes.remove(&node));
        for reports in [&mut self.reports, &mut self.of_silent_nodes] {
            reports.retain(|_, report| now.since(report.received_at) < REPORT_LIFETIME);
        }
        self.asked_at.retain(|_, asked_at| now.since(*asked_at) < REPORT_LIFETIME);
        self.mark_asked(now, node);
        if let Some(space) = space {
            self.reports.insert(node, SpaceReport { received_at: now, space, watermark });
        } else if let Some(previous) = previous {
            self.of_silent_nodes.insert(node, SpaceReport { received_at: now, ..previous });
        }
    }

    pub(super) fn enable_asking_peers(&mut self) {
        self.can_ask_peers = true;
    }

    pub(super) fn mark_asked(&mut self, now: Timestamp, node: u64) {
        self.asked_at.insert(node, now);
    }

    /// Whether `node` lacks a report only because it has not been asked, as after a start or a join.
    pub(super) fn needs_first_report(&self, node: u64) -> bool {
        self.can_ask_peers && !self.asked_at.contains_key(&node)
    }

    pub(super) fn mark_written(&mut self, group: u64) {
        self.written_groups.insert(group);
    }

    pub(super) fn take_written_groups(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.written_groups)
    }

    /// Whether `node` has stopped answering, and the commands that were admitted since may not fit on its disk.
    pub(super) fn is_silent_and_overdrawn(&self, node: u64) -> bool {
        let Some(report) = self.of_silent_nodes.get(&node) else { return false };
        self.admitted_bytes - report.watermark.finished_bytes > report.space.for_new_data()
    }

    /// The nodes that have some space for new data, but less than their reserve.
    pub(super) fn nearly_full_nodes(&self) -> impl Iterator<Item = u64> {
        self.reports.iter().filter(|(_, report)| report.space.is_nearly_full()).map(|(id, _)| *id)
    }

    /// Whether the report of `node` is younger than `max_age`.
    pub(super) fn is_fresh(&self, now: Timestamp, node: u64, max_age: Duration) -> bool {
        self.reports.get(&node).is_some_and(|report| now.since(report.received_at) < max_age)
    }

    pub(super) fn headroom(&self, node: u64, need: Need) -> Headroom {
        match self.reports.get(&node) {
            Some(report) => self.headroom_in(report, need),
            None => Headroom::Enough,
        }
    }

    /// How many bytes `node` has reported as available for the purpose and group of `need`.
    pub(super) fn allowance(&self, node: u64, need: Need) -> Option<u64> {
        self.reports.get(&node).map(|report| report.allowance(need))
    }

    /// Whether `node` has stopped applying entries until it gets more space.
    pub(super) fn is_exhausted(&self, node: u64) -> bool {
        self.reports.get(&node).is_some_and(|report| report.space == Space::Exhausted)
    }

    /// Whether every node with a report has space for `need`, whether or not it is a voter of the group.
    pub(super) fn is_enough_everywhere(&self, need: Need) -> bool {
        self.reports.values().all(|report| self.headroom_in(report, need) == Headroom::Enough)
    }

    fn headroom_in(&self, report: &SpaceReport, need: Need) -> Headroom {
        let Some(remaining_bytes) = report.allowance(need).checked_sub(need.bytes) else {
            return Headroom::Lacking;
        };
        let mut promised_bytes = self.admitted_bytes - report.watermark.finished_bytes;
        if need.purpose == Purpose::NewData {
            promised_bytes += report.space.unflushed();
        }
        if remaining_bytes < promised_bytes { Headroom::Promised } else { Headroom::Enough }
    }

    /// Counts `cost` against the space of every node.
    pub(super) fn admit(&mut self, cost: u64) {
        self.admitted_bytes += cost;
    }

    /// Records that the write of an admitted command has ended. Its cost still counts against the reports that were
    /// requested before now.
    pub(super) fn finish(&mut self, cost: u64) {
        self.finished_bytes += cost;
        debug_assert!(
            self.finished_bytes <= self.admitted_bytes,
            "{} bytes have finished, but only {} were admitted",
            self.finished_bytes,
            self.admitted_bytes
        );
    }

    pub(super) fn record_handover(&mut self, now: Timestamp, successor: u64) {
        self.handovers.insert(successor, now);
    }

    pub(super) fn last_handover(&self, successor: u64) -> Option<Timestamp> {
        self.handovers.get(&successor).copied()
    }

    pub(super) fn begin_attempt(&mut self, write: ClientSession) {
        *self.attempts_in_flight.entry(attempt_key(write)).or_default() += 1;
    }

    pub(super) fn end_attempt(&mut self, write: ClientSession) {
        let attempts = self.attempts_in_flight.remove(&attempt_key(write)).unwrap_or(0);
        debug_assert!(attempts > 0, "an attempt of {write:?} ends without having begun");
        if attempts > 1 {
            self.attempts_in_flight.insert(attempt_key(write), attempts - 1);
        }
    }

    /// How many attempts of `write` are in flight on this node.
    pub(super) fn attempts(&self, write: ClientSession) -> u32 {
        self.attempts_in_flight.get(&attempt_key(write)).copied().unwrap_or(0)
    }
}

fn attempt_key(write: ClientSession) -> (u128, u64) {
    (write.client_id, write.sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::ZERO;

    fn need(bytes: u64) -> Need {
        Need { purpose: Purpose::NewData, group: 0, bytes }
    }

    #[test]
    fn an_admitted_command_counts_until_a_report_is_requested_after_its_write_has_ended() {
        let mut ledger = SpaceLedger::default();
        ledger.record(NOW, 2, ledger.watermark(), Some(Space::ForNewData(100)));
        ledger.admit(70);
        assert_eq!(
            [30, 31, 101].map(|cost| ledger.headroom(2, need(cost))),
            [Headroom::Enough, Headroom::Promised, Headroom::Lacking]
        );
        let during_the_write = ledger.watermark();
        ledger.finish(70);
        ledger.record(NOW, 2, during_the_write, Some(Space::ForNewData(100)));
        assert!(!ledger.is_enough_everywhere(need(31)));
        ledger.record(NOW, 2, ledger.watermark(), Some(Space::ForNewData(100)));
        assert!(ledger.is_enough_everywhere(need(100)));
    }

    #[test]
    fn a_silent_node_is_overdrawn_once_more_was_admitted_than_it_last_had_space_for() {
        let mut ledger = SpaceLedger::default();
        ledger.record(NOW, 2, ledger.watermark(), Some(Space::ForNewData(100)));
        for (second, expected) in [(6, false), (12, false), (18, true)] {
            ledger.admit(50);
            ledger.finish(50);
            ledger.record(NOW + Duration::from_secs(second), 2, ledger.watermark(), None);
            assert_eq!(ledger.is_silent_and_overdrawn(2), expected, "second {second}");
        }
        ledger.record(NOW, 2, ledger.watermark(), Some(Space::Exhausted));
        assert!(!ledger.is_silent_and_overdrawn(2));
    }

    #[test]
    fn a_node_needs_a_first_report_until_it_is_asked_and_again_once_that_has_expired() {
        let mut ledger = SpaceLedger::default();
        assert!(!ledger.needs_first_report(2));
        ledger.enable_asking_peers();
        assert!(ledger.needs_first_report(2));
        ledger.record(NOW, 2, ledger.watermark(), None);
        assert!(!ledger.needs_first_report(2));
        ledger.record(NOW + REPORT_LIFETIME, 1, ledger.watermark(), Some(Space::ForNewData(5)));
        assert!(ledger.needs_first_report(2));
    }

    #[test]
    fn a_node_without_a_report_is_assumed_to_have_space() {
        let mut ledger = SpaceLedger::default();
        for node in [2, 3] {
            ledger.record(NOW, node, ledger.watermark(), Some(Space::Exhausted));
        }
        ledger.record(NOW, 2, ledger.watermark(), None);
        assert_eq!(
            [2, 3, 4].map(|node| ledger.headroom(node, need(1))),
            [Headroom::Enough, Headroom::Lacking, Headroom::Enough]
        );
        ledger.record(NOW + REPORT_LIFETIME, 1, ledger.watermark(), Some(Space::ForNewData(5)));
        assert_eq!(ledger.headroom(3, need(1)), Headroom::Enough);
    }
}
