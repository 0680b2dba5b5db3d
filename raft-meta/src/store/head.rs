//! The metadata of the whole store.

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::View as Tables;
use prost::Message;

use super::legacy::checksum;
use super::rows;
use crate::api::{AlarmMember, AlarmType, Error};

/// The format is raised when the state first contains something that older releases must not skip.
pub(super) const FORMAT: u32 = 1;
pub(super) const FORMAT_WITH_ACCOUNTS: u32 = 2;

/// The metadata of the whole store.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Head {
    #[prost(uint32, tag = "1")]
    pub(super) format: u32,
    /// The last revision.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The oldest revision that can be read. -1 before the first compaction.
    #[prost(int64, tag = "3")]
    pub compacted: i64,
    /// Together with `sweep_position`, the place at which the sweep continues.
    #[prost(int64, tag = "4")]
    pub(super) sweep_revision: i64,
    #[prost(uint32, tag = "5")]
    pub(super) sweep_position: u32,
    /// A running hash of all events and accounts, in the order in which they were written.
    #[prost(fixed64, tag = "6")]
    pub(super) hash: u64,
    /// The total encoded size of the stored events.
    #[prost(uint64, tag = "7")]
    pub used_bytes: u64,
    /// The alarms that are raised.
    #[prost(message, repeated, tag = "8")]
    pub alarms: Vec<AlarmMember>,
    /// Incremented when users or roles change, and when authentication is enabled or disabled.
    #[prost(uint64, tag = "9")]
    pub auth_revision: u64,
    /// The auth revision at which authentication was enabled. `None` while it is off.
    #[prost(uint64, optional, tag = "10")]
    pub auth_enabled_at: Option<u64>,
    /// Signs tokens.
    #[prost(bytes = "bytes", tag = "11")]
    pub token_key: Bytes,
    /// By how much [`auth_revision_of_etcd`](Self::auth_revision_of_etcd) is behind its usual value.
    #[prost(uint64, tag = "12")]
    pub(super) auth_revision_offset: u64,
}

impl Head {
    /// The head of an empty store.
    pub fn first() -> Self {
        Self { format: FORMAT, revision: 1, compacted: -1, ..Self::default() }
    }

    pub(super) fn read(tables: &Tables) -> Result<Self, StateError> {
        rows::get(tables, rows::HEAD, [])?.map_or_else(|| Ok(Self::first()), Self::known)
    }

    pub(super) fn known(self) -> Result<Self, StateError> {
        match self.format {
            FORMAT | FORMAT_WITH_ACCOUNTS => Ok(self),
            format => Err(StateError::new(format!(
                "this state was written by a later release of raft-meta, in format {format}"
            ))),
        }
    }

    /// The auth revision that clients and snapshots get. etcd counts from 1, and does not count enabling authentication.
    pub(crate) fn auth_revision_of_etcd(&self) -> u64 {
        (self.auth_revision + 1).saturating_sub(self.auth_revision_offset).max(1)
    }

    /// Adds a new row to the hash. Members of all releases compare hashes, so `key` must keep the form that
    /// [`checksum`] describes.
    pub(super) fn absorb(&mut self, key: &[&[u8]], content: &[u8]) {
        let checksum = checksum(key, content);
        self.hash = (self.hash ^ u64::from(checksum)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    /// Marks the history before `revision` as compacted.
    pub(super) fn compact(&mut self, revision: i64) {
        // The sweep kept all events of the previous compacted revision. Go back to remove its deletions.
        (self.sweep_revision, self.sweep_position) =
            (self.sweep_revision, self.sweep_position).min((self.compacted, 0));
        self.compacted = revision;
    }

    /// Adds `by` to the revision, and marks all earlier ones as compacted.
    pub(super) fn raise_revision(&mut self, by: i64) -> Result<(), StateError> {
        let raised = self.revision.saturating_add(by);
        if raised > i64::MAX / 2 {
            return Err(StateError::new(format!("revision {} cannot be raised that far", self.revision)));
        }
        self.revision = raised;
        self.compact(raised);
        Ok(())
    }

    /// Whether the sweep has deleted everything that a compaction at `revision` discards.
    pub fn is_swept_to(&self, revision: i64) -> bool {
        self.sweep_revision > revision
    }

    pub(super) fn check_alarms(&self, adds_data: impl FnOnce() -> bool) -> Result<(), Error> {
        if self.has_alarm(AlarmType::Corrupt) {
            return Err(Error::CORRUPT);
        }
        if self.has_alarm(AlarmType::NoSpace) && adds_data() { Err(Error::NO_SPACE) } else { Ok(()) }
    }

    fn has_alarm(&self, kind: AlarmType) -> bool {
        self.alarms.iter().any(|alarm| alarm.alarm() == kind)
    }
}
