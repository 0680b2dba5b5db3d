//! How a node ends in order: it hands over its leaderships, finishes the requests of its clients, and stops its replicas.
//!
//! The order matters. A leader whose port is closed still sends heartbeats, so nobody else is elected, and nobody can pass a write
//! on to it.

use std::convert::Infallible;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use openraft_core::{Fatal, Raft, RaftMetrics};
use openraft_multi::GroupStatus;

use super::{Phase, ServerTask};
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// How many groups are handed over at the same time.
const AT_ONCE: usize = 64;
/// How long the node hands over before it closes its port anyway. It then goes on handing over.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(5);

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Stops the node. First [`closing`](Self::closing) returns, and the node hands over every group that it leads. Then it accepts
    /// no new connections, and finishes the present requests within `drain_timeout`. When this returns, the store may be opened
    /// again.
    ///
    /// # Errors
    /// If the node had already stopped for another reason.
    ///
    /// # Cancellation
    /// If the future is dropped, the node may be stopped only in part. Call this again, or drop all handles.
    pub async fn shutdown(&self) -> Result<(), Fatal> {
        let host = self.host();
        host.enter(Phase::Closing);
        // What is left is handed over below.
        let _ = host.env.timeout(HAND_OVER_WITHIN, self.hand_over_all()).await;
        host.enter(Phase::Draining);
        let server = host.open().as_mut().and_then(|open| open.server.take());
        if let Some(ServerTask { ended, .. }) = server {
            tokio::select! {
                biased;
                // An error means that the server has panicked. Then it has ended too.
                _ = ended => {}
                never = self.keep_handing_over() => match never {},
            }
        }
        let groups = async {
            if let Some(groups) = self.groups() {
                groups.shutdown().await;
            }
        };
        let (ended, ()) = tokio::join!(self.raft().shutdown(), groups);
        host.close();
        host.own_cause().map_or(ended, Err)
    }

    /// Waits until [`shutdown`](Self::shutdown) was called. A route that answers late on purpose, such as a long poll or a stream of
    /// events, should wait for this too, and then send its client to another node. Otherwise it delays the shutdown by
    /// `drain_timeout`, and is cut off.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn closing(&self) {
        self.host().reached(Phase::Closing).await;
    }

    /// A node whose port is closed may still be elected, or get a group from another node that shuts down.
    async fn keep_handing_over(&self) -> Infallible {
        loop {
            self.host().env.sleep(Duration::from_millis(self.config().election_timeout_max_ms)).await;
            self.hand_over_all().await;
        }
    }

    /// Tries once for each group that this node leads, the group 0 first.
    async fn hand_over_all(&self) {
        let mut led = vec![self.raft().clone()];
        for status in self.groups().map(|groups| groups.groups()).unwrap_or_default().into_values() {
            if let GroupStatus::Running(replica) = status {
                led.push(replica.raft);
            }
        }
        led.retain(|raft| leads(&raft.metrics().borrow()));
        if !led.is_empty() {
            self.dial_successors().await;
        }
        let transfers: Vec<_> = led.into_iter().map(|raft| self.hand_over(raft).boxed()).collect();
        stream::iter(transfers).buffer_unordered(AT_ONCE).collect::<()>().await;
    }

    /// Also waits until the next leader has connected to this node, whose last requests need to hear what is committed.
    async fn hand_over(&self, raft: Raft<C>) {
        if let Err(error) = raft.transfer_leader(None).await {
            return tracing::debug!(replica = %raft.replica(), %error, "the leadership is not handed over");
        }
        let followed = raft.wait_for_event(|metrics| metrics.current_leader.is_some() && !leads(metrics));
        let within = Duration::from_millis(self.config().election_timeout_max_ms);
        // Without a leader, those requests fail as on any other node.
        let _ = self.host().env.timeout(within, followed).await;
    }
}

fn leads<C: NodeTypeConfig>(metrics: &RaftMetrics<C>) -> bool {
    metrics.current_leader == Some(metrics.id)
}
