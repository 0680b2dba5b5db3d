//! An operator's permit to use the space that is reserved for deletions.
//!
//! If an application has not classified its commands, full disks refuse all of them, including those that would free space.
//! The permit is the way out that needs no new build. It is kept only in memory, so granting it needs no disk space.

use std::time::Duration;

use openraft_engine::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Capacity;
use crate::host::replica::Replica;
use crate::peers::members::ask_each;
use crate::peers::whois::{Found, TIMEOUT};

/// The path at which a node receives the permit from another. The body is its duration in seconds.
pub(crate) const PERMIT_PATH: &str = "/node/v1/deletion-permit";

/// The permit covers only commands of up to this size. A deletion rarely has more than its key, and a client that keeps
/// sending large values must not use up the reserve.
pub(super) const PERMITTED_COMMAND_BYTES: usize = 16 << 10;
const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Default)]
pub(crate) struct DeletionPermit {
    expires_at: Mutex<Option<Timestamp>>,
}

impl DeletionPermit {
    pub(super) fn is_valid(&self, now: Timestamp) -> bool {
        self.expires_at.lock().is_some_and(|expires_at| now < expires_at)
    }
}

/// The result of [`RaftNode::allow_deletions`](crate::RaftNode::allow_deletions).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeletionsAnswer {
    /// How long deletions are allowed, in seconds.
    pub seconds: u64,
    /// The members that did not respond, or run release 0.5.0 or earlier. The groups that they lead are not affected.
    pub unreached: Vec<u64>,
}

/// Grants the permit on this node, in place of any earlier one. Returns the node's id.
pub(crate) fn grant_here(node: &Replica, seconds: u64) -> u64 {
    let duration = Duration::from_secs(seconds).min(MAX_DURATION);
    tracing::info!(seconds = duration.as_secs(), "an operator has set for how long deletions are allowed");
    *Capacity::on(&node.host).permit.expires_at.lock() = Some(node.host.env.now() + duration);
    node.raft.replica().node_id
}

/// Grants the permit on all members, because any of them may lead a group.
pub(crate) async fn grant(node: &Replica, duration: Duration) -> DeletionsAnswer {
    let seconds = duration.min(MAX_DURATION).as_secs();
    grant_here(node, seconds);
    let others = node.raft.metrics().other_members();
    let answers = ask_each(&node.host.env, others, Some(2 * TIMEOUT), |_, address| async move {
        node.host.forwarder.post_json::<u64>(&address, PERMIT_PATH, &seconds, TIMEOUT).await
    });
    let mut unreached = Vec::new();
    for (id, answer) in answers.await {
        if !matches!(answer, Some(Found::Node(responder)) if *responder == id) {
            unreached.push(id);
        }
    }
    DeletionsAnswer { seconds, unreached }
}
