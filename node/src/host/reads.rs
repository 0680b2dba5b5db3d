//! Makes sure that a replica is up to date before it is read.

use std::time::Duration;

use futures::future::BoxFuture;
use openraft_client::{Consistency, ReadError};
use openraft_core::ReadPolicy;
use openraft_engine::LogId;

use super::Phase;
use super::replica::Replica;
use crate::base::deadline::{self, RETRY_PAUSE};
use crate::erased::error::CallError;
use crate::records::record::{RequestRecord, StageGuard};
use crate::records::stages::Stage;

/// How long a read may take on a node that has closed its port, or that the leader has left behind. It may get no more
/// entries, so the client should try another node.
const DRAINING_READ_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn shutting_down() -> ReadError {
    ReadError::Unavailable { reason: "the node is shutting down".to_owned() }
}

impl Replica {
    /// Waits until the state satisfies `consistency`. Returns the entry that had to be applied for that, or
    /// `None` for a stale read.
    pub(crate) async fn confirmed(&self, consistency: Consistency) -> Result<Option<LogId<u64>>, ReadError> {
        RequestRecord::with_current(|record| record.note_read(self.group().unwrap_or(0)));
        if let Some(cause) = self.host.wrong_cluster.get() {
            return Err(ReadError::Stopped(self.host.why_stopped_for_client(cause.clone())));
        }
        if let Some(reason) =
            self.host.rejoining.first_start_guard.why_not_serving(self.raft.replica().node_id)
        {
            return Err(ReadError::Unavailable { reason });
        }
        match consistency {
            Consistency::Lease if !self.host.config.lease_reads => Err(ReadError::LeasesOff),
            Consistency::Linearizable | Consistency::Lease => {
                let env = &self.host.env;
                let started = env.now();
                let stage = StageGuard::enter(Stage::Confirm);
                let confirmed = self.confirm(consistency).await;
                drop(stage);
                RequestRecord::with_current(|record| {
                    record.note_read_result(confirmed.as_ref().err().map(Into::into))
                });
                self.host.counters.record_read(confirmed.is_ok().then(|| env.now().since(started)));
                confirmed.map(Some)
            }
            Consistency::Stale => Ok(None),
        }
    }

    /// Completes when the node closes its port, unless this replica leads then: a leader does not depend on
    /// incoming connections.
    async fn until_draining_as_follower(&self) {
        self.host.reached(Phase::Draining).await;
        if self.raft.metrics().leads() {
            std::future::pending().await
        }
    }

    fn is_draining_as_follower(&self) -> bool {
        *self.host.phase.borrow() >= Phase::Draining && !self.raft.metrics().leads()
    }

    /// Like [`confirmed`](Self::confirmed), for the node's internal reads. It is not counted in the metrics, and
    /// does not check whether the node may serve clients.
    pub(crate) fn confirm(&self, consistency: Consistency) -> BoxFuture<'_, Result<LogId<u64>, ReadError>> {
        Box::pin(async move {
            let env = &self.host.env;
            let within = deadline::cap_timeout_ms(self.host.config.read_timeout_ms);
            let end = env.now() + within;
            let draining_deadline = env.now() + DRAINING_READ_TIMEOUT;
            loop {
                let metrics = self.raft.metrics();
                if let Some(reason) = self.why_no_member_given(&metrics) {
                    return Err(ReadError::NoMember { reason });
                }
                let by_lease = consistency == Consistency::Lease && metrics.leads();
                let policy = if by_lease { ReadPolicy::Lease } else { ReadPolicy::Follower };
                let mut confirming = self.raft.ensure_linearizable(policy);
                let mut confirmed =
                    env.timeout(end.min(draining_deadline).since(env.now()), &mut confirming).await;
                if confirmed.is_err()
                    && !metrics.leads()
                    && self.raft.withheld_members().contains(&metrics.id)
                {
                    let reason =
                        format!("node {} is behind, because its disk is full: use another node", metrics.id);
                    return Err(ReadError::Unavailable { reason });
                }
                // Nearly all reads are confirmed by now, so only the slow ones pay for watching the phase.
                if confirmed.is_err() && draining_deadline < end {
                    confirmed = tokio::select! {
                        biased;
                        () = self.until_draining_as_follower() => return Err(shutting_down()),
                        confirmed = env.timeout(end.since(env.now()), confirming) => confirmed,
                    };
                }
                let reason = match confirmed {
                    Ok(Ok(log_id)) => return Ok(log_id),
                    Ok(Err(CallError::Fatal(fatal))) => {
                        return Err(ReadError::Stopped(self.host.why_stopped_for_client(fatal)));
                    }
                    Ok(Err(CallError::NotLeader { knows_leader: false, .. })) => self.why_no_leader(),
                    Ok(Err(error)) => self.with_unreachable_members(error.to_string()),
                    Err(_) => self.why_no_leader(),
                };
                if env.now() + RETRY_PAUSE >= end {
                    return Err(ReadError::NotConfirmed { within, reason });
                }
                if env.now() >= draining_deadline && self.is_draining_as_follower() {
                    return Err(shutting_down());
                }
                env.sleep(RETRY_PAUSE).await;
            }
        })
    }
}
