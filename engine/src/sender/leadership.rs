//! The fields that every message of one leadership carries, and the headers that are built from them.

use std::time::Duration;

use crate::{
    AppendHeader, HeartbeatRequest, LogId, NodeId, Replica, SnapshotHeader, SnapshotMeta, StateHash, StoreId,
    Vote,
};

/// The fields that a leader puts into every message. They do not change during its leadership.
#[derive(Clone, Copy, Debug)]
pub struct Leadership<NID> {
    /// The leader itself.
    pub from: Replica<NID>,
    /// The entry that admitted the leader's store.
    pub admitted: Option<LogId<NID>>,
    /// The leader's committed vote.
    pub vote: Vote<NID>,
    /// The promise that followers are asked for.
    pub promise: Duration,
}

impl<NID: NodeId> Leadership<NID> {
    /// The header of an append to the store `to`, whose entries follow `prev_log_id`.
    pub(crate) fn append_header(
        &self,
        to: StoreId,
        prev_log_id: Option<LogId<NID>>,
        committed: Option<LogId<NID>>,
        position: u64,
    ) -> AppendHeader<NID> {
        let Self { from, admitted, vote, promise } = *self;
        AppendHeader { from, admitted, to, vote, prev_log_id, committed, position, promise }
    }

    /// A heartbeat to the store `to`, which holds everything up to `committed`.
    pub(crate) fn heartbeat(
        &self,
        to: StoreId,
        committed: Option<LogId<NID>>,
        position: u64,
        state_hash: Option<StateHash>,
    ) -> HeartbeatRequest<NID> {
        let Self { from, admitted, vote, promise } = *self;
        HeartbeatRequest { from, admitted, to, vote, committed, position, promise, state_hash }
    }

    /// The header of the snapshot `meta` to the store `to`.
    pub(crate) fn snapshot_header<N>(
        &self,
        to: StoreId,
        position: u64,
        meta: SnapshotMeta<NID, N>,
    ) -> SnapshotHeader<NID, N> {
        let Self { from, admitted, vote, promise: _ } = *self;
        SnapshotHeader { from, admitted, to, vote, position, meta }
    }
}
