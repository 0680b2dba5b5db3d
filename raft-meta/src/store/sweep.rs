//! Compaction. It sets one number; then the leader writes commands that delete what is given up.
//!
//! So all replicas have the same rows at the same log index, and other writes get their turn between two steps. No answer
//! depends on how far the sweep is.

use openraft_node::StateError;
use openraft_node::tables::View as Tables;

use super::Fault;
use super::versions::Keyspace;
use super::writer::Writer;
use crate::api::Error;

/// How many events a step looks at while nobody else writes.
pub const SWEEP_STEP: u32 = 256;
/// The same beside few writes. Each of them waits for a step.
const MIN_STEP: u64 = 48;
/// A step's deletions are in memory together.
const MAX_STEP: u64 = 1 << 16;
/// Until its flush, an event may take a copy of one page each of `events`, `keys` and `marks`.
const EVENT_DISK_BYTES: u64 = 12 << 10;

/// The longest step whose copied pages fit into `spare_bytes`. A [`SWEEP_STEP`] fits into the node's own reserve.
pub(crate) fn longest_step_for(spare_bytes: u64) -> u32 {
    (spare_bytes / EVENT_DISK_BYTES).clamp(SWEEP_STEP.into(), MAX_STEP) as u32
}

/// The size of the step after the `last` one, if so many events were `written` meanwhile. A step waits behind the clients' writes,
/// so one of a fixed size would fall behind them. This one gains as much as they add, unless that is a single large write.
pub(crate) fn sweep_step(last: u32, written: u64) -> u32 {
    let wanted = match written {
        0 => (last + last / 4).min(SWEEP_STEP).into(),
        _ => written.saturating_mul(2).min(4 * u64::from(last)),
    };
    wanted.clamp(MIN_STEP, MAX_STEP) as u32
}

impl Writer<'_> {
    pub(super) fn compact(&mut self, revision: i64) -> Result<(), Fault> {
        let head = &mut self.head;
        if revision <= head.compacted {
            return Err(Error::COMPACTED.into());
        }
        if revision > head.revision {
            return Err(Error::FUTURE_REVISION.into());
        }
        head.compact(revision);
        Ok(())
    }

    /// Goes on through the events up to the compacted revision. Each deletes the versions that it has replaced, and a deletion
    /// then deletes itself. But the events of the compacted revision stay, because a watch may begin there.
    pub(super) fn sweep(&mut self, most: u32) -> Result<(), StateError> {
        // No event removes a later one.
        let (compacted, before) = (self.head.compacted, Tables::clone(self.tables));
        let mut events = Keyspace(&before).events((self.head.sweep_revision, self.head.sweep_position));
        for _ in 0..most {
            let Some(event) = events.next().transpose()?.filter(|event| event.place.0 <= compacted) else {
                (self.head.sweep_revision, self.head.sweep_position) = (compacted + 1, 0);
                break;
            };
            let (revision, position) = event.place;
            let end = (revision, position + u32::from(event.kv.version == 0));
            self.remove_versions(event, end.min((compacted, 0)))?;
            (self.head.sweep_revision, self.head.sweep_position) = (revision, position + 1);
        }
        Ok(())
    }
}

#[test]
fn a_step_is_short_beside_few_writes_and_keeps_ahead_of_many() {
    let settled = |written| (0..20).fold(0, |last, _| sweep_step(last, written));
    assert_eq!([0, 1, 1_000, u64::MAX].map(settled), [SWEEP_STEP, 48, 2_000, 1 << 16]);
    assert_eq!([sweep_step(48, 0), sweep_step(48, 100_000)], [60, 192]);
}

#[test]
fn steps_shrink_as_the_disk_fills() {
    assert_eq!([0, 12 << 20, u64::MAX].map(longest_step_for), [SWEEP_STEP, 1_024, 1 << 16]);
}
