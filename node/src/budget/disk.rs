//! Divides the free disk space among the three priorities. Everything here is a pure function of [`Disk`].
//!
//! Each [`Purpose`] has a floor: the free space that it must leave for more important work. As the disk fills, background
//! work stops first, then new data, then wide deletions. What is left lets the node apply, checkpoint and purge.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The reserve for deletions is half of the on-disk states, but at most this many units.
const DELETION_RESERVE_UNITS_MAX: u64 = 25;
/// By default, the log takes at most this many units, however large the disk is.
const LOG_UNITS_MAX: u64 = 400;
/// How many units of purged segments are kept if checkpoints do not depend on bytes.
const SPARE_UNITS_DEFAULT: u64 = 12;
/// The plan tries to leave each node space for its states to grow by their size divided by this.
const GROWTH_MARGIN_DIVISOR: u64 = 10;
/// The longest that a write waits because a snapshot transfer keeps the log above its share.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(1);

/// What disk space is needed for, from the most important purpose to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "sled"), allow(dead_code))]
pub(crate) enum Purpose {
    /// Essential: applying or syncing committed entries.
    Apply,
    /// Essential: a checkpoint, a snapshot, or a copy that may be the last one.
    Checkpoint,
    /// Essential: a command that deletes data and states its cost.
    Deletion,
    /// Essential: the old pages that a snapshot for a peer keeps in use.
    PeerView,
    /// Client: a command that adds data.
    NewData,
    /// Background: the old pages that a long read or a backup keeps in use.
    ClientView,
    /// Background: continuing a resize. Its own rows raise the floor of [`Move`](Self::Move), so that cannot be required again.
    RunningMove,
    /// Background: starting to move slots or replicas.
    Move,
}

/// A node's disk at one moment. All values are bytes. Nodes send this to each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Disk {
    pub(crate) free: u64,
    /// What the store needs free to write a snapshot: 20 MiB by default. All margins are multiples of it.
    pub(crate) unit: u64,
    /// The log's files.
    pub(crate) log: u64,
    /// The log's next file.
    pub(crate) log_growth: u64,
    /// For commands that are never refused: see [`Disk::reserve_for`].
    pub(crate) reserve: u64,
    /// The most that moving one of this node's replicas would copy.
    pub(crate) largest_state: u64,
    /// What all states take, without their unused pages. Release 0.5.0 does not send this field or the next two.
    pub(crate) states: u64,
    /// What rewriting the files of all tables would free.
    pub(crate) unused: u64,
    /// The most that the changes in the tables' memory will take of `free`.
    pub(crate) unflushed: u64,
}

impl Disk {
    /// The reserve for states of these `sizes`. An on-disk state grows before a deletion shrinks it. An in-memory state
    /// needs space for a second snapshot before its log can be purged.
    pub(crate) fn reserve_for(unit: u64, sizes: &[u64], is_on_disk: bool) -> u64 {
        if is_on_disk {
            (sizes.iter().sum::<u64>() / 2).min(DELETION_RESERVE_UNITS_MAX * unit)
        } else {
            sizes.iter().copied().max().unwrap_or(0)
        }
    }

    /// How much the reserve grows if the on-disk states grow by `bytes`.
    pub(crate) fn reserve_growth(&self, bytes: u64) -> u64 {
        let reserve_max = DELETION_RESERVE_UNITS_MAX * self.unit;
        (bytes / 2).min(reserve_max.saturating_sub(self.reserve))
    }

    /// The free space that `purpose` must leave.
    pub(crate) fn floor(&self, purpose: Purpose) -> u64 {
        let Self { unit, log_growth, reserve, .. } = *self;
        match purpose {
            // sled needs this much, and never recovers from a failed write.
            Purpose::Apply => unit / 2,
            Purpose::Checkpoint => unit,
            Purpose::Deletion | Purpose::PeerView => {
                self.floor(Purpose::Checkpoint).saturating_add(log_growth)
            }
            Purpose::NewData => self.floor(Purpose::Deletion).saturating_add(unit).saturating_add(reserve),
            Purpose::ClientView | Purpose::RunningMove => {
                self.floor(Purpose::NewData).saturating_add(unit / 2)
            }
            Purpose::Move => self.floor(Purpose::NewData).saturating_add(unit).saturating_add(reserve / 2),
        }
    }

    /// How many bytes `purpose` may take in new or larger files.
    pub(crate) fn allowance(&self, purpose: Purpose) -> u64 {
        self.free.saturating_sub(self.floor(purpose))
    }

    /// The same in a state whose file has `reusable` bytes of unused space. Only the log's and the checkpoints' part of
    /// the floor must really be free.
    pub(crate) fn allowance_in_file(&self, purpose: Purpose, reusable: u64) -> u64 {
        let for_log = self.allowance(Purpose::Deletion);
        let in_all = self.free.saturating_add(reusable).saturating_sub(self.floor(purpose));
        match purpose {
            // Its entry is small, whatever it deletes.
            Purpose::Deletion if for_log > 0 => in_all,
            _ => in_all.min(for_log),
        }
    }

    /// How many more bytes must be free before `purpose` may take `bytes`.
    pub(crate) fn shortfall(&self, purpose: Purpose, bytes: u64) -> u64 {
        self.floor(purpose).saturating_add(bytes).saturating_sub(self.free)
    }

    /// How many bytes new replicas may take, if they only improve the balance.
    pub(crate) fn for_rebalancing(&self) -> u64 {
        self.allowance(Purpose::Move).saturating_sub(self.states / GROWTH_MARGIN_DIVISOR)
    }

    /// Whether replicas should move to other nodes. The log and the unused pages give way as a disk fills, so they count as
    /// free until it is full. They vary with the load, and would otherwise send replicas back and forth.
    pub(crate) fn needs_relief(&self) -> bool {
        let free = self.free.saturating_add(self.log).saturating_add(self.unused);
        Self { free, ..*self }.for_rebalancing() == 0 || self.allowance(Purpose::NewData) == 0
    }

    /// Whether a view of a state that has changed must be closed. `free_at_open` is the free space when it was opened.
    ///
    /// A view may start below its floor, so that a full node can be backed up. It may then use a little of the reserve.
    pub(crate) fn must_close_view(&self, purpose: Purpose, free_at_open: u64) -> bool {
        let tolerated = if self.allowance(Purpose::PeerView) > 0 { self.unit / 4 } else { 0 };
        self.allowance(purpose) == 0 && free_at_open.saturating_sub(self.free) > tolerated
    }

    /// Whether the tables should return their `unused` pages eagerly, which they do by copying their `used` ones.
    ///
    /// They must once background work has no space. If they always waited for that, a resize could be refused for good on a
    /// disk that is mostly unused. But all files may be copied at once, so they start earlier only if that leaves clients
    /// their space.
    #[cfg(feature = "sled")]
    pub(crate) fn needs_unused_pages(&self, used: u64, unused: u64) -> bool {
        let for_moves = self.allowance(Purpose::Move);
        for_moves == 0 || (for_moves <= unused && used < self.allowance(Purpose::NewData))
    }

    /// How many bytes of entries followers may accept before they have applied them, which takes several times as much.
    pub(crate) fn backlog_limit(&self) -> u64 {
        (self.allowance(Purpose::Deletion) / 8).max(self.unit / 32)
    }

    /// How many in-memory states have space for a snapshot at the same time. The reserve covers one.
    pub(crate) fn snapshots_that_fit(&self) -> u64 {
        (self.allowance(Purpose::Checkpoint) / self.largest_state.max(1)).max(1)
    }

    /// How much the log may copy to free a larger file. Its new file takes four times that: half of even the last free space.
    pub(crate) fn log_copy_limit(&self) -> u64 {
        (self.allowance(Purpose::Checkpoint) / 4).max(self.free / 8).min(self.unit)
    }

    /// How many bytes of purged segments the log may keep for reuse, if it grows by `interval` between two checkpoints. They
    /// are the first thing to go as the disk fills.
    pub(crate) fn log_spares(&self, interval: Option<u64>) -> u64 {
        // Segments are freed whole, so a purge may free one more.
        let wanted = interval.unwrap_or(SPARE_UNITS_DEFAULT * self.unit).saturating_add(self.log_growth);
        if self.allowance(Purpose::Move) < self.log { 0 } else { wanted }
    }

    /// How large the log may be: a quarter of the space that it could use. So it shrinks as the disk fills.
    pub(crate) fn log_share(&self, limit: Option<u64>) -> u64 {
        let usable = self.free.saturating_add(self.log).saturating_sub(self.floor(Purpose::Checkpoint));
        (usable / 4).min(limit.unwrap_or(LOG_UNITS_MAX * self.unit)).max(self.unit / 2)
    }
}

/// A stated cost of up to this many bytes is never refused, so a deletion can always be split into parts that pass.
pub(crate) fn small_cost(unit: u64) -> u64 {
    unit / 8
}

/// How long each write waits while a snapshot transfer keeps `log` bytes in use. It grows with the excess.
pub(crate) fn write_delay(log: u64, share: u64) -> Duration {
    WRITE_DELAY_MAX.mul_f64((log.saturating_sub(share) as f64 / share.max(1) as f64).min(1.0))
}

/// What a node has reported about its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Space {
    /// A state is waiting for free space, whatever the file system reports.
    Exhausted,
    Measured {
        disk: Disk,
        /// The unused space in each group's file. Listed only when the disk is nearly full.
        reusable: Vec<(u64, u64)>,
    },
    /// Release 0.4.0 reports only its space for new data.
    ForNewData(u64),
}

impl Space {
    pub(crate) fn measured(disk: Disk, reusable: impl FnOnce() -> BTreeMap<u64, u64>) -> Self {
        // A node may have thousands of states, so they are asked only if the answer can matter.
        let matters = disk.allowance(Purpose::Move) < disk.unit;
        Self::Measured { disk, reusable: if matters { reusable().into_iter().collect() } else { Vec::new() } }
    }

    /// How many bytes `purpose` may take in the state of `group`, or else in a new file.
    pub(crate) fn allowance(&self, purpose: Purpose, group: Option<u64>) -> u64 {
        match self {
            Self::Exhausted => 0,
            Self::ForNewData(_) if purpose == Purpose::Deletion => u64::MAX,
            Self::ForNewData(bytes) => *bytes,
            Self::Measured { disk, reusable } => {
                let in_file = reusable.iter().find(|(number, _)| Some(*number) == group);
                disk.allowance_in_file(purpose, in_file.map_or(0, |(_, bytes)| *bytes))
            }
        }
    }

    /// Whether there is some space for new data, but less than the node keeps from it.
    pub(crate) fn is_nearly_full(&self) -> bool {
        match self {
            Self::Measured { disk, .. } => {
                (1..disk.floor(Purpose::NewData)).contains(&disk.allowance(Purpose::NewData))
            }
            Self::Exhausted | Self::ForNewData(_) => false,
        }
    }

    /// See [`Disk::reserve_growth`].
    pub(crate) fn reserve_growth(&self, bytes: u64) -> u64 {
        match self {
            Self::Measured { disk, .. } => disk.reserve_growth(bytes),
            Self::Exhausted | Self::ForNewData(_) => 0,
        }
    }

    /// See [`Disk::unflushed`].
    pub(crate) fn unflushed(&self) -> u64 {
        match self {
            Self::Measured { disk, .. } => disk.unflushed,
            Self::Exhausted | Self::ForNewData(_) => 0,
        }
    }

    /// Whether unflushed changes may take a good part of the space for new data. A node that reports this has started their
    /// flush.
    pub(crate) fn needs_flush(&self) -> bool {
        self.unflushed() > self.allowance(Purpose::NewData, None) / 2
    }

    /// See [`Disk::for_rebalancing`].
    pub(crate) fn for_rebalancing(&self) -> u64 {
        match self {
            Self::Measured { disk, .. } => disk.for_rebalancing(),
            Self::Exhausted | Self::ForNewData(_) => self.allowance(Purpose::Move, None),
        }
    }

    /// See [`Disk::needs_relief`].
    pub(crate) fn needs_relief(&self) -> bool {
        match self {
            Self::Measured { disk, .. } => disk.needs_relief(),
            Self::Exhausted | Self::ForNewData(_) => self.for_new_data() == 0,
        }
    }

    /// How many bytes of new data fit, if they go to the right groups.
    pub(crate) fn for_new_data(&self) -> u64 {
        match self {
            Self::Measured { disk, reusable } => {
                disk.allowance_in_file(Purpose::NewData, reusable.iter().map(|(_, bytes)| bytes).sum())
            }
            _ => self.allowance(Purpose::NewData, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Purpose::*;
    use super::*;

    const ALL: [Purpose; 8] = [Apply, Checkpoint, Deletion, PeerView, NewData, ClientView, RunningMove, Move];

    /// Think of MiB.
    fn disk(free: u64) -> Disk {
        Disk { free, unit: 20, log: 30, log_growth: 4, reserve: 40, largest_state: 80, ..Disk::default() }
    }

    #[test]
    fn a_node_needs_relief_before_it_is_full_and_receives_replicas_only_well_before_that() {
        // Each row: the free space, the unused pages, the space for rebalancing, and whether replicas should leave.
        let table = [
            (300, 0, 76, false),
            (224, 0, 0, false),
            (195, 0, 0, false),
            (194, 0, 0, true),
            (194, 1, 0, false),
            (85, 500, 0, false),
            (84, 500, 0, true),
        ];
        for (free, unused, for_rebalancing, needs_relief) in table {
            let disk = Disk { states: 1_000, unused, ..disk(free) };
            assert_eq!(
                (disk.for_rebalancing(), disk.needs_relief()),
                (for_rebalancing, needs_relief),
                "{disk:?}"
            );
        }
    }

    #[test]
    fn less_important_work_stops_first_as_the_disk_fills() {
        let table = [
            (200, [190, 180, 176, 176, 116, 106, 106, 76]),
            (124, [114, 104, 100, 100, 40, 30, 30, 0]),
            (84, [74, 64, 60, 60, 0, 0, 0, 0]),
            (24, [14, 4, 0, 0, 0, 0, 0, 0]),
            (10, [0; 8]),
        ];
        for (free, expected) in table {
            assert_eq!(ALL.map(|purpose| disk(free).allowance(purpose)), expected, "{free} free");
        }
        assert_eq!([0, 5, 6].map(|bytes| disk(15).shortfall(Apply, bytes)), [0, 0, 1]);
    }

    #[test]
    fn unused_space_in_a_file_counts_only_for_its_group_and_never_for_the_log() {
        let space = |free| Space::measured(disk(free), || [(1, 70)].into());
        let table = [
            (50, NewData, Some(1), 26),
            (50, NewData, Some(2), 0),
            (50, NewData, None, 0),
            (50, Move, Some(1), 0),
            (50, Deletion, Some(1), 96),
            (50, Deletion, Some(2), 26),
            (24, NewData, Some(1), 0),
            (24, Deletion, Some(1), 0),
        ];
        for (free, purpose, group, expected) in table {
            assert_eq!(space(free).allowance(purpose, group), expected, "{free}, {purpose:?}, {group:?}");
        }
        assert_eq!(space(50).for_new_data(), 26);
    }

    #[test]
    fn an_older_node_limits_only_new_data_and_a_waiting_one_everything() {
        let allowances = |space: Space| [Deletion, NewData, Move].map(|it| space.allowance(it, Some(1)));
        assert_eq!(allowances(Space::ForNewData(7)), [u64::MAX, 7, 7]);
        assert_eq!(allowances(Space::Exhausted), [0; 3]);
    }

    #[test]
    fn the_reserve_grows_with_the_states() {
        let table: [(&[u64], _, _); 4] =
            [(&[], true, 0), (&[60, 40], true, 50), (&[9_000], true, 500), (&[60, 900], false, 900)];
        for (sizes, is_on_disk, expected) in table {
            assert_eq!(Disk::reserve_for(20, sizes, is_on_disk), expected, "{sizes:?}");
        }
    }

    #[test]
    fn a_view_is_closed_once_it_has_taken_space_below_its_floor() {
        let table = [
            (ClientView, 500, 95, false),
            (ClientView, 500, 94, true),
            (ClientView, 60, 55, false),
            (ClientView, 60, 54, true),
            (ClientView, 5, 5, false),
            (ClientView, 5, 4, true),
            (PeerView, 500, 25, false),
            (PeerView, 500, 24, true),
        ];
        for (purpose, at_open, free, expected) in table {
            assert_eq!(
                disk(free).must_close_view(purpose, at_open),
                expected,
                "{purpose:?}, {at_open}, {free}"
            );
        }
    }

    #[test]
    fn the_share_of_the_log_suits_small_and_large_disks() {
        let table = [
            (482, None, 123),
            (1 << 20, None, 8_000),
            (u64::MAX, None, 8_000),
            (1 << 20, Some(100_000), 100_000),
            (482, Some(50), 50),
            (482, Some(100_000), 123),
            (482, Some(0), 10),
            (0, None, 10),
        ];
        for (free, limit, expected) in table {
            assert_eq!(disk(free).log_share(limit), expected, "{free} free, {limit:?}");
        }
    }

    #[test]
    fn spare_segments_are_kept_only_while_background_work_has_plenty_of_space() {
        let table = [(154, Some(256), 260), (154, None, 244), (153, Some(256), 0)];
        for (free, interval, expected) in table {
            assert_eq!(disk(free).log_spares(interval), expected, "{free} free, {interval:?}");
        }
    }

    #[test]
    fn followers_accept_less_in_advance_as_the_disk_fills() {
        assert_eq!([824, 104, 24].map(|free| disk(free).backlog_limit()), [100, 10, 0]);
    }

    #[cfg(feature = "sled")]
    #[test]
    fn unused_pages_are_returned_early_only_if_copying_the_rest_leaves_clients_their_space() {
        let full = disk(0);
        assert!(full.needs_unused_pages(1_000, 0));
        let tight = disk(full.floor(Move) + 10);
        let for_clients = tight.allowance(NewData);
        assert!(tight.needs_unused_pages(for_clients - 1, 10));
        assert!(!tight.needs_unused_pages(for_clients - 1, 9));
        assert!(!tight.needs_unused_pages(for_clients, 1_000));
    }

    #[test]
    fn fewer_snapshots_are_written_at_once_as_the_disk_fills() {
        assert_eq!([820, 180, 179, 0].map(|free| disk(free).snapshots_that_fit()), [10, 2, 1, 1]);
    }

    #[test]
    fn the_log_may_shrink_even_within_the_reserve() {
        assert_eq!([500, 60, 16, 0].map(|free| disk(free).log_copy_limit()), [20, 10, 2, 0]);
    }

    #[test]
    fn writes_wait_longer_the_further_the_log_exceeds_its_share() {
        assert_eq!([50, 100, 150, 900].map(|log| write_delay(log, 100).as_millis()), [0, 0, 500, 1_000]);
    }
}
