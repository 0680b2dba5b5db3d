//! `Rooms`: what a node knows of the room on its own disk and on those of its peers. Without I/O.
//!
//! Nodes tell their room every few seconds, and writes can use up more than the reserve in that time. So a leader
//! subtracts what it has admitted since, in all its groups, and asks again when nothing is left by this count.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_adapters::ClientSession;
use openraft_engine::Timestamp;

use crate::budget::disk::{Purpose, Space};

/// What a node has told counts for this time. Then it is taken to have room, like a node of an earlier release.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);

/// What a node has said.
struct Told {
    at: Timestamp,
    space: Space,
    /// [`Rooms::finished`] at the time of the question.
    includes: u64,
}

/// The disk space that a command needs on each voter of its group.
#[derive(Clone, Copy)]
pub(super) struct Need {
    pub(super) purpose: Purpose,
    pub(super) group: u64,
    pub(super) bytes: u64,
}

/// Whether a node can take a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    Enough,
    /// Other commands may have taken what it has told of.
    Promised,
    Lacking,
}

#[derive(Default)]
pub(crate) struct Rooms {
    nodes: BTreeMap<u64, Told>,
    /// The cost of all commands that were admitted since the start, and of those whose writes have ended.
    admitted: u64,
    finished: u64,
    /// How many attempts of each write in a session await admission or their outcome.
    under_way: BTreeMap<(u128, u64), u32>,
}

/// The moment before a node was asked.
#[derive(Clone, Copy)]
pub(crate) struct Asked(u64);

impl Rooms {
    /// Call this before a node is asked.
    pub(crate) fn ask(&self) -> Asked {
        Asked(self.finished)
    }

    /// `node` has reported its `space`. With `None` it has not answered, or does not say.
    pub(crate) fn note(&mut self, now: Timestamp, node: u64, Asked(includes): Asked, space: Option<Space>) {
        self.nodes.retain(|id, told| *id != node && now.since(told.at) < FORGOTTEN_AFTER);
        self.nodes.extend(space.map(|space| (node, Told { at: now, space, includes })));
    }

    /// Whether `node` has told its room within this `time`.
    pub(super) fn is_fresh(&self, now: Timestamp, node: u64, time: Duration) -> bool {
        self.nodes.get(&node).is_some_and(|told| now.since(told.at) < time)
    }

    pub(super) fn of(&self, node: u64, need: Need) -> Room {
        self.nodes.get(&node).map_or(Room::Enough, |told| self.room_by(told, need))
    }

    /// The most that `node` has for such a need, if it has said so.
    pub(super) fn allowance(&self, node: u64, need: Need) -> Option<u64> {
        Some(self.nodes.get(&node)?.space.allowance(need.purpose, Some(need.group)))
    }

    /// Whether `node` has stopped applying entries until it is given space.
    pub(super) fn is_exhausted(&self, node: u64) -> bool {
        self.nodes.get(&node).is_some_and(|told| told.space == Space::Exhausted)
    }

    pub(super) fn is_enough_everywhere(&self, need: Need) -> bool {
        self.nodes.values().all(|told| self.room_by(told, need) == Room::Enough)
    }

    fn room_by(&self, told: &Told, need: Need) -> Room {
        match told.space.allowance(need.purpose, Some(need.group)).checked_sub(need.bytes) {
            None => Room::Lacking,
            Some(left) if left < self.admitted - told.includes => Room::Promised,
            Some(_) => Room::Enough,
        }
    }

    pub(super) fn admit(&mut self, cost: u64) {
        self.admitted += cost;
    }

    /// The write of a command that was admitted has ended.
    pub(super) fn finish(&mut self, cost: u64) {
        self.finished += cost;
    }

    pub(super) fn begin_attempt(&mut self, ClientSession { client_id, sequence }: ClientSession) {
        *self.under_way.entry((client_id, sequence)).or_default() += 1;
    }

    pub(super) fn end_attempt(&mut self, ClientSession { client_id, sequence }: ClientSession) {
        if let Some(attempts @ 2..) = self.under_way.remove(&(client_id, sequence)) {
            self.under_way.insert((client_id, sequence), attempts - 1);
        }
    }

    pub(super) fn attempts(&self, write: ClientSession) -> u32 {
        self.under_way.get(&(write.client_id, write.sequence)).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::ZERO;

    fn need(bytes: u64) -> Need {
        Need { purpose: Purpose::NewData, group: 0, bytes }
    }

    #[test]
    fn what_is_admitted_counts_until_a_node_was_asked_after_its_end() {
        let mut rooms = Rooms::default();
        rooms.note(NOW, 2, rooms.ask(), Some(Space::ForNewData(100)));
        rooms.admit(70);
        assert_eq!(
            [30, 31, 101].map(|cost| rooms.of(2, need(cost))),
            [Room::Enough, Room::Promised, Room::Lacking]
        );
        let during_the_write = rooms.ask();
        rooms.finish(70);
        rooms.note(NOW, 2, during_the_write, Some(Space::ForNewData(100)));
        assert!(!rooms.is_enough_everywhere(need(31)));
        rooms.note(NOW, 2, rooms.ask(), Some(Space::ForNewData(100)));
        assert!(rooms.is_enough_everywhere(need(100)));
    }

    #[test]
    fn a_node_that_tells_nothing_is_taken_to_have_room() {
        let mut rooms = Rooms::default();
        for node in [2, 3] {
            rooms.note(NOW, node, rooms.ask(), Some(Space::Exhausted));
        }
        rooms.note(NOW, 2, rooms.ask(), None);
        assert_eq!(
            [2, 3, 4].map(|node| rooms.of(node, need(1))),
            [Room::Enough, Room::Lacking, Room::Enough]
        );
        rooms.note(NOW + FORGOTTEN_AFTER, 1, rooms.ask(), Some(Space::ForNewData(5)));
        assert_eq!(rooms.of(3, need(1)), Room::Enough);
    }
}
