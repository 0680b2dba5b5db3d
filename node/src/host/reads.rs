//! Makes sure that a replica is up to date before it is read.

use openraft_client::{Consistency, ReadError};
use openraft_core::{ReadIndexError, ReadPolicy};
use openraft_engine::LogId;

use crate::http::deadline;
use crate::order::submit::PAUSE;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Like [`confirm_read`](Self::confirm_read). Returns the entry that this node had to apply for it, if the read is not stale.
    pub(crate) async fn confirmed(&self, consistency: Consistency) -> Result<Option<LogId<u64>>, ReadError> {
        match consistency {
            Consistency::Linearizable => self.confirm(false).await.map(Some),
            Consistency::Lease if !self.host().config.lease_reads => Err(ReadError::LeasesOff),
            Consistency::Lease => self.confirm(true).await.map(Some),
            Consistency::Stale => Ok(None),
        }
    }

    async fn confirm(&self, by_lease: bool) -> Result<LogId<u64>, ReadError> {
        let env = &self.host().env;
        let within = deadline::time_for(self.host().config.read_timeout_ms);
        let end = env.now() + within;
        loop {
            if let Some(reason) = self.why_no_member() {
                return Err(ReadError::NoMember { reason });
            }
            let policy = if by_lease && self.leads() { ReadPolicy::Lease } else { ReadPolicy::Follower };
            let left = end.since(env.now());
            let reason = match env.timeout(left, self.raft().ensure_linearizable(policy)).await {
                Ok(Ok(log_id)) => return Ok(log_id),
                Ok(Err(ReadIndexError::Fatal(fatal))) => {
                    return Err(ReadError::Stopped(self.host().why_stopped(fatal)));
                }
                Ok(Err(ReadIndexError::NotLeader(forward))) if forward.leader.is_none() => {
                    self.why_no_leader()
                }
                Ok(Err(error)) => self.with_the_missing(error.to_string()),
                Err(_) => self.why_no_leader(),
            };
            if env.now() + PAUSE >= end {
                return Err(ReadError::NotConfirmed { within, reason });
            }
            env.sleep(PAUSE).await;
        }
    }

    fn leads(&self) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        metrics.current_leader == Some(metrics.id)
    }
}
