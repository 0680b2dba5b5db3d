//! Compaction. It only sets the compacted revision. The leader then proposes sweep commands, which delete the
//! obsolete versions step by step.
//!
//! All replicas therefore have the same rows at the same log index, and other writes can run between steps. No
//! answer depends on the progress of the sweep.

use openraft_node::StateError;
use openraft_node::tables::View as Tables;

use super::Fault;
use super::versions::Keyspace;
use super::writer::Writer;
use crate::api::Error;

/// How many events a step examines when there are no other writes.
pub const SWEEP_STEP: u32 = 256;
/// The step size under a light write load. It is small because each write waits for a step.
const MIN_STEP: u64 = 48;
/// The upper bound, because all deletions of a step are in memory at the same time.
const MAX_STEP: u64 = 1 << 16;
/// Until its flush, an event may take a copy of one page each of `events`, `keys` and `marks`.
const EVENT_DISK_BYTES: u64 = 12 << 10;

/// The longest step whose copied pages fit into `spare_bytes`. A [`SWEEP_STEP`] fits into the node's own
/// reserve.
pub(crate) fn longest_step_for(spare_bytes: u64) -> u32 {
    (spare_bytes / EVENT_DISK_BYTES).clamp(SWEEP_STEP.into(), MAX_STEP) as u32
}

/// The size of the next step, given the `last` one and the number of events `written` since. Steps queue behind
/// client writes, so a fixed size would fall behind. This size gains on the clients by as much as they add,
/// unless that comes from a single large write.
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

    /// Continues through the events up to the compacted revision. Each event removes the versions that it
    /// replaced, and a tombstone also removes itself. Events at the compacted revision are kept, because a watch
    /// may start there.
    pub(super) fn sweep(&mut self, max_events: u32) -> Result<(), StateError> {
        // No event removes a later one.
        let compacted = self.head.compacted;
        let before = Tables::clone(self.tables);
        let mut events = Keyspace(&before).events((self.head.sweep_revision, self.head.sweep_position));
        for _ in 0..max_events {
            let Some(event) = events.next().transpose()?.filter(|event| event.place.0 <= compacted) else {
                self.head.sweep_revision = compacted + 1;
                self.head.sweep_position = 0;
                break;
            };
            let (revision, position) = event.place;
            let is_tombstone = event.kv.version == 0;
            let end = if is_tombstone { (revision, position + 1) } else { event.place };
            let replaced = self.remove_versions(&event, end.min((compacted, 0)))?;
            if let Some(replaced) = replaced
                && self.changes.needs_version_before(event.place)
            {
                self.changes.swept_versions.push((event.place, replaced));
            }
            self.head.sweep_revision = revision;
            self.head.sweep_position = position + 1;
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
