//! `Donor`: another member, from which this node fetches entries or a snapshot because its own copies are
//! corrupt.
//!
//! Fetched data is valid only if it comes from a replica of this group. The address may lead to another group
//! with the same number, and all groups that one node creates start with the same log ids. Replies do not
//! identify their sender, and nodes of earlier releases do not check who is asking. So this node checks
//! afterwards which replica is at the address. A store id is never reused: if the replica that the membership
//! names is still there, it was also there when the reply was sent.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{
    LogPart, NetworkError, RaftNetwork, RaftTypeConfig, ReadLogRequest, ReadSnapshotRequest, ReplicaOf,
    SnapshotMetaOf, SnapshotPart, SnapshotSink, StorageError, UNKNOWN_LENGTH,
};
use openraft_engine::{LogIdOptionExt, Vote, VoteRequest};

/// How many bytes of entries or of a snapshot are fetched per request.
pub(crate) const REPAIR_BYTES: u64 = 1 << 20;

/// A member, and the network client for it.
pub(crate) struct Donor<C: RaftTypeConfig> {
    /// This node.
    pub(crate) me: ReplicaOf<C>,
    /// The member, as this node's membership names it.
    pub(crate) replica: ReplicaOf<C>,
    pub(crate) network: Arc<dyn RaftNetwork<C>>,
    /// The time limit for each request.
    pub(crate) timeout: Duration,
}

/// Why no snapshot was received from a member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoSnapshot {
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("it has no sufficiently recent snapshot, or replaced it during the transfer")]
    NotYet,
    #[error("its snapshot conflicts with entries that are committed here")]
    OtherHistory,
    /// It cannot be stored or restored here.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl<C: RaftTypeConfig> Donor<C> {
    /// Asks for entries of the member's log.
    pub(crate) async fn entries(
        &self,
        request: ReadLogRequest<C::NodeId>,
    ) -> Result<LogPart<C>, NetworkError> {
        let part = self.network.read_log(request, self.timeout).await?;
        if matches!(part, LogPart::Entries(_)) {
            self.identify().await?;
        }
        Ok(part)
    }

    /// Asks for the first part of a snapshot that covers the entries before the index `covers`.
    pub(crate) async fn begin_snapshot(&self, covers: u64) -> Result<SnapshotPart<C>, NoSnapshot> {
        let first = self.snapshot_part(covers, 0).await?;
        // A snapshot whose membership includes this node's store belongs to this group, whoever sends it.
        if !first.meta.members().knows(&self.me) {
            self.identify().await?;
        }
        Ok(first)
    }

    /// Writes the snapshot that begins with `first` to `sink`, and returns its metadata once it is durable.
    pub(crate) async fn receive_snapshot(
        &self,
        first: SnapshotPart<C>,
        mut sink: Box<dyn SnapshotSink>,
    ) -> Result<SnapshotMetaOf<C>, NoSnapshot> {
        let meta = first.meta.clone();
        if let Err(failure) = self.copy(first, &mut *sink).await {
            sink.abort().await;
            return Err(failure);
        }
        sink.finish().await?;
        Ok(meta)
    }

    async fn copy(&self, first: SnapshotPart<C>, sink: &mut dyn SnapshotSink) -> Result<(), NoSnapshot> {
        let SnapshotPart { meta, length, mut content } = first;
        let mut offset = 0;
        loop {
            let bytes = content.len() as u64;
            if bytes > 0 {
                sink.write_at(offset, content).await?;
                offset += bytes;
            }
            if offset >= length {
                return Ok(());
            }
            let next = self.snapshot_part(meta.last_log_id.next_index(), offset).await?;
            if next.meta != meta || next.length != length {
                return Err(NoSnapshot::NotYet);
            }
            if next.content.is_empty() {
                return if length == UNKNOWN_LENGTH { Ok(()) } else { Err(NoSnapshot::NotYet) };
            }
            content = next.content;
        }
    }

    async fn snapshot_part(&self, covers: u64, offset: u64) -> Result<SnapshotPart<C>, NoSnapshot> {
        let request = ReadSnapshotRequest { from: self.me, covers, offset, max_bytes: REPAIR_BYTES };
        self.network.read_snapshot(request, self.timeout).await?.ok_or(NoSnapshot::NotYet)
    }

    /// Checks that the expected replica is at the member's address, by sending a pre-vote for term 0. Every
    /// release rejects that immediately, changes nothing, and identifies its replica in the reply.
    async fn identify(&self) -> Result<(), NetworkError> {
        let request = VoteRequest {
            from: self.me,
            admitted: None,
            pre_vote: true,
            vote: Vote::new(0, self.me.node_id),
            last_log_id: None,
            deposes: None,
        };
        let answerer = self.network.vote(request, self.timeout).await?.from;
        if answerer == self.replica {
            return Ok(());
        }
        Err(NetworkError::unreachable_because(self.replica, format!("{answerer} answered instead")))
    }
}
