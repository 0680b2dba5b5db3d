//! `Trigger`: performs on request what a node otherwise does when a timer fires or a limit is reached.

use std::fmt;

use openraft_adapters::{LogIdOf, RaftTypeConfig, StorageError};
use tokio::sync::oneshot;

use crate::inbox::message::{Notification, RaftMsg, Triggered};
use crate::{Fatal, Raft};

/// Asks a node to do something now that it otherwise does later; see [`Raft::trigger`]. Each call returns
/// whether there was anything to do. If a future is dropped, the request still takes effect.
pub struct Trigger<'a, C: RaftTypeConfig> {
    raft: &'a Raft<C>,
}

impl<C: RaftTypeConfig> fmt::Debug for Trigger<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Trigger")
    }
}

impl<C: RaftTypeConfig> Raft<C> {
    /// Gives access to elections, heartbeats, snapshots and purges on request.
    pub fn trigger(&self) -> Trigger<'_, C> {
        Trigger { raft: self }
    }
}

impl<C: RaftTypeConfig> Trigger<'_, C> {
    /// Starts an election, as if the election timeout had passed. The other rules still apply: pre-vote,
    /// promises, and the completeness of the log. So this does not replace a healthy leader; use
    /// [`transfer_leader`](Raft::transfer_leader) for that. If this node has promised its leader not to
    /// campaign, it campaigns when the promise ends, unless the leader sends a message before. Returns
    /// `false` if this node leads or is not a voter.
    ///
    /// # Errors
    /// If the node has stopped.
    #[doc(alias = "campaign")]
    pub async fn elect(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::Elect).await
    }

    /// Sends a heartbeat to every follower. Returns `false` if this node does not lead.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn heartbeat(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::Heartbeat).await
    }

    /// Like [`heartbeat`](Self::heartbeat), and shortens the backoff for unresponsive followers, so that the
    /// leader soon notices one that has just come back. The [minimum
    /// backoff](crate::ReplicationConfig::backoff_min) between two attempts still applies, however often this
    /// is called. It does not wait for replies.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn retry_followers(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::RetryFollowers).await
    }

    /// Starts a snapshot of what is applied now. Returns `false` if a snapshot is already being built or
    /// installed, or if nothing was applied since the last one.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn snapshot(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::Snapshot).await
    }

    /// Compacts the log: purges the entries that the current snapshot covers, also those that [would be
    /// kept](crate::Config::snapshot_keep_entries) behind it. A leader still keeps what its followers need.
    /// Returns `false` if there is nothing to purge. It does not wait until the purge is durable.
    ///
    /// # Errors
    /// If the node has stopped.
    #[doc(alias("compact", "log compaction"))]
    pub async fn purge(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::Purge).await
    }

    /// Makes the node forget its leader until that leader, or another one, sends a message. Meanwhile the
    /// node does not refer callers to it. This is for an application that notices earlier than the timeouts
    /// that the leader has failed. The promise to the leader stays valid. Returns `false` if this node knows
    /// of no other node that leads.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn forget_leader(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::ForgetLeader).await
    }

    /// Tells the node that the process of its leader may have failed. A node that is
    /// [quiescent](crate::Config::rest_ms) then campaigns after the usual time without a leader, and not only
    /// when its quiescence is over. Returns `false` if it is not quiescent.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn doubt_leader(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::DoubtLeader).await
    }

    /// Tells the node that its log may be corrupt, because a read has failed with `error`. It then repairs
    /// the entries that the log [knows to be corrupt](openraft_adapters::RaftLogStorage::damaged), as if it
    /// had read them itself.
    #[doc(alias("corrupt", "corruption"))]
    pub fn repair(&self, error: StorageError) {
        self.raft.shared.inbox.notify(Notification::EntriesCorrupt { error });
    }

    /// For `openraft-node`: see `Engine::purge_for_space`.
    #[doc(hidden)]
    pub async fn purge_for_space(&self, end: u64, spares_transfers: bool) -> Result<bool, Fatal> {
        self.ask(Triggered::PurgeForSpace { end, spares_transfers }).await
    }

    /// For `openraft-multi`: see `Engine::lacks`.
    #[doc(hidden)]
    pub async fn lacks(&self, log_id: LogIdOf<C>) -> Result<bool, Fatal> {
        self.ask(Triggered::Lacks(log_id)).await
    }

    /// For `openraft-multi`: see `Engine::handle_contradiction`.
    #[doc(hidden)]
    pub async fn contradiction(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::Contradiction).await
    }

    /// For `openraft-node`: offers the entry that the state machine holds to it again. Returns whether it held one.
    #[doc(hidden)]
    pub async fn release_hold(&self) -> Result<bool, Fatal> {
        self.ask(Triggered::ReleaseHold).await
    }

    async fn ask(&self, what: Triggered<C>) -> Result<bool, Fatal> {
        let (tx, rx) = oneshot::channel();
        self.raft.send(RaftMsg::Trigger { what, tx })?;
        match rx.await {
            Ok(done) => Ok(done),
            Err(_) => Err(self.raft.cause().await),
        }
    }
}
