//! The headers of a leader's messages, for drivers that build them without a [`Sender`](crate::Sender).

use super::Engine;
use crate::{
    AppendHeader, HeartbeatRequest, Leadership, LogId, Node, NodeId, SnapshotHeader, SnapshotMeta, StoreId,
};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// The fields that every message of this leadership carries. Meaningful only while this node is the leader.
    pub fn leadership(&self) -> Leadership<NID> {
        Leadership {
            from: self.config.replica,
            admitted: self.admitted(),
            vote: self.state.vote,
            promise: self.promise_asked(),
        }
    }

    /// The header of an append whose entries follow `prev_log_id`, for a follower on store `to`. It carries the
    /// newest position and asks for a promise.
    ///
    /// Valid only while this node leads. If your senders run on other tasks than the engine, build the header
    /// from the values that you gave them: the vote must be that of the leadership under which the entries
    /// were read.
    pub fn append_header(&self, to: StoreId, prev_log_id: Option<LogId<NID>>) -> AppendHeader<NID> {
        self.leadership().append_header(to, prev_log_id, self.state.committed, self.state.position)
    }

    /// A heartbeat with the newest position, for a follower on store `to` that is known to have the log up to
    /// `matched`. Its commit index is capped at that entry. The caveats of
    /// [`append_header`](Self::append_header) apply.
    pub fn heartbeat_request(&self, to: StoreId, matched: Option<LogId<NID>>) -> HeartbeatRequest<NID> {
        self.leadership().heartbeat(to, self.state.committed.min(matched), self.state.position, None)
    }

    /// The header of a snapshot, for a follower on store `to`. The caveats of
    /// [`append_header`](Self::append_header) apply.
    pub fn snapshot_header(&self, to: StoreId, meta: SnapshotMeta<NID, N>) -> SnapshotHeader<NID, N> {
        self.leadership().snapshot_header(to, self.state.position, meta)
    }
}
