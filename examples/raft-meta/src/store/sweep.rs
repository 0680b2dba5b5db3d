//! Compaction. It sets one number; then the leader writes small commands that delete what is given up.
//!
//! So all replicas have the same rows at the same log index, and other writes get their turn between two steps. No answer
//! depends on how far the sweep is.

use openraft_node::StateError;
use redb::ReadableTable;

use super::Fault;
use super::rows::{self, Place, Version, failed};
use super::writer::Writer;
use crate::api::{Error, KeyValue};

/// How many events one step looks at.
pub const SWEEP_STEP: u32 = 256;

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
        let compacted = self.head.compacted;
        for _ in 0..most {
            let from = (self.head.sweep_revision, self.head.sweep_position);
            let next = self
                .keys
                .events
                .range(from..)
                .map_err(failed)?
                .next()
                .map(rows::entry::<_, KeyValue>)
                .transpose()?;
            let next = next
                .map(|(place, kv)| (place.value(), kv))
                .filter(|((revision, _), _)| *revision <= compacted);
            let Some(((revision, position), kv)) = next else {
                (self.head.sweep_revision, self.head.sweep_position) = (compacted + 1, 0);
                break;
            };
            let end = (revision, position + u32::from(kv.version == 0));
            self.remove_versions(&kv.key, end.min((compacted, 0)))?;
            (self.head.sweep_revision, self.head.sweep_position) = (revision, position + 1);
        }
        Ok(())
    }

    fn remove_versions(&mut self, key: &[u8], (revision, position): Place) -> Result<(), StateError> {
        let mut doomed = Vec::new();
        for row in self.keys.index.range((key, i64::MIN, 0)..(key, revision, position)).map_err(failed)? {
            let (place, version) = rows::entry::<_, Version>(row)?;
            doomed.push((place.value().1, place.value().2, version.bytes));
        }
        for (revision, position, bytes) in doomed {
            rows::remove(&mut self.keys.index, (key, revision, position))?;
            rows::remove(&mut self.keys.events, (revision, position))?;
            self.head.used_bytes = self.head.used_bytes.saturating_sub(bytes);
        }
        Ok(())
    }
}
