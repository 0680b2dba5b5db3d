//! Starts a node whose state cannot be restored, because its snapshot is corrupt or missing, by installing
//! another member's snapshot.
//!
//! A snapshot contains only committed entries, so it does not matter which member sends it, or whether there
//! is a leader. Until the node has one, it neither votes nor acknowledges entries. After a rollback, however,
//! the members may lack entries that are committed here. Their snapshot would replace the only copy, so the
//! node is quarantined instead.

use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::{
    Env, LogIdOf, LogState, NetworkError, RaftLogStorage, RaftNetworkFactory, RaftStateMachine,
    RaftTypeConfig, ReplicaOf, SnapshotMetaOf, StorageError, StoredMembershipOf, flushed,
};
use openraft_engine::quorum::{VoteResult, vote_result};
use openraft_engine::{Backoff, Lineage, LogIdOptionExt, LogIds, Replica, SavedVote};
use openraft_replication::ReplicationConfig;
use tokio::sync::watch;

use super::recover::{last_discarded, log_ids};
use crate::StartError;
use crate::log::fetch::{Donor, NoSnapshot};

/// The backoff after a round in which no member has sent a snapshot.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

/// Whether a start has failed because the node lacks a state that other members have.
pub(super) fn lacks_its_state<C: RaftTypeConfig>(error: &StartError<C>) -> bool {
    match error {
        StartError::Storage(_) => true,
        StartError::Gap { applied, purged, .. } => purged > applied,
        _ => false,
    }
}

/// How often the other members are asked for a snapshot.
#[derive(Clone, Debug)]
pub(super) enum Ask {
    Once,
    /// The channel gets the reason for the wait. If all members refuse, it then gets the error, followed by
    /// one of their reasons.
    UntilOneSends(Option<watch::Sender<String>>),
}

/// What is needed to ask the other members.
pub(super) struct Restoring<'a, C: RaftTypeConfig> {
    pub(super) me: ReplicaOf<C>,
    pub(super) group: Option<u64>,
    pub(super) env: &'a Env,
    pub(super) network: &'a dyn RaftNetworkFactory<C>,
    pub(super) config: &'a ReplicationConfig,
    pub(super) ask: &'a Ask,
    /// If the state is fenced: the only members whose snapshot may replace it.
    pub(super) donors: Option<Vec<ReplicaOf<C>>>,
}

impl<C: RaftTypeConfig> Restoring<'_, C> {
    /// Installs the snapshot of another member.
    ///
    /// # Errors
    /// `cause`, if this node knows no other member, or if all of them refuse. An error too if they have
    /// contradicted its committed entries: their state may be the wrong one. With [`Ask::Once`], also
    /// [`StartError::NoSnapshotYet`].
    pub(super) async fn install_from_any_member(
        &self,
        log: &dyn RaftLogStorage<C>,
        state_machine: &mut dyn RaftStateMachine<C>,
        cause: StartError<C>,
    ) -> Result<(), StartError<C>> {
        let found = log.log_state().await?;
        if found.vote.is_contradicted() {
            return Err(contradicted().into());
        }
        let mut reason = self.reason_for_waiting(&cause);
        self.report(&reason);
        let lost_snapshot =
            state_machine.current_snapshot().await.ok().flatten().map(|snapshot| snapshot.meta);
        let lost_last = lost_snapshot.as_ref().and_then(|meta| meta.last_log_id);
        // The last entry of the lost snapshot, if it was installed and the log has not been purged yet.
        let installed =
            lost_last.filter(|last| last.index >= found.purged.next_index() && !log_ids(&found).holds(last));
        let mut covers = last_discarded(log, &found).next_index();
        if found.last_log_id == found.purged {
            // If the log was dropped for that snapshot, it was this node's only copy of entries that it has
            // acknowledged.
            covers = covers.max(installed.next_index());
        }
        let covered = [last_discarded(log, &found), lost_last];
        let logged = found.memberships.iter().cloned().chain(log.last_membership());
        let mut memberships = Vec::new();
        // A log that was replaced may contain memberships that were never committed.
        if installed.is_none() {
            memberships.extend(logged);
        }
        memberships.extend(lost_snapshot.map(|meta| meta.membership));
        let latest = memberships.into_iter().max_by_key(|stored| stored.log_id);
        let members = latest.unwrap_or_else(StoredMembershipOf::<C>::default).membership;
        // A leader's snapshot may have replaced every entry that contained a membership.
        if let StartError::Storage(error) = &cause
            && members.is_empty()
            && found.purged.is_some()
        {
            let advice = "Its log lists no member to fetch a snapshot from. If other members are running, \
                          use `raftctl member replace ID`";
            return Err(StorageError::message("restoring the state", format!("{error}. {advice}")).into());
        }
        let others: Vec<_> = members
            .nodes()
            .iter()
            .filter(|(id, member)| self.may_fetch_from(Replica { node_id: **id, store_id: member.store_id }))
            .collect();
        let mut refusals = LiteMap::<C::NodeId, String>::new();
        let mut backoff = BACKOFF;
        let mut foreign = LiteMap::<C::NodeId, ()>::new();
        while refusals.len() < others.len() {
            for (id, member) in &others {
                let donor = Donor {
                    me: self.me,
                    replica: Replica { node_id: **id, store_id: member.store_id },
                    network: self.network.network(**id, &member.node),
                    timeout: self.config.rpc_timeout,
                };
                match install_from(&donor, covers, &found, covered, state_machine).await {
                    Ok(()) => {
                        tracing::warn!(
                            id = %self.me.node_id, from = %id, group = self.group,
                            "took over the snapshot of another node: check this node's disk"
                        );
                        return Ok(());
                    }
                    Err(NoSnapshot::Network(refusal @ NetworkError::Refused { .. })) => {
                        let refusal = refusal.to_string();
                        if refusals.get(*id) != Some(&refusal) {
                            tracing::warn!(
                                id = %self.me.node_id, refusal, group = self.group,
                                "a member refused to send its snapshot"
                            );
                        }
                        refusals.insert(**id, refusal);
                    }
                    Err(NoSnapshot::OtherHistory) => {
                        if foreign.insert(**id, ()).is_none() {
                            reason += &format!(
                                "; node {id} lacks entries that are committed here, so keep this directory"
                            );
                            self.report(&reason);
                        }
                    }
                    Err(NoSnapshot::Storage(error)) => return Err(error.into()),
                    Err(NoSnapshot::NotYet | NoSnapshot::Network(_)) => {
                        refusals.remove(*id);
                    }
                }
            }
            // As long as a quorum may share this node's history, the conflict may come from a rolled-back
            // minority.
            if vote_result(members.voters(), |id| foreign.contains_key(id).then_some(false))
                == VoteResult::Lost
            {
                flushed(|io| log.save_vote(SavedVote::contradicted(found.vote.vote), io)).await?;
                return Err(contradicted().into());
            }
            if refusals.len() < others.len() {
                if matches!(self.ask, Ask::Once) {
                    return Err(StartError::NoSnapshotYet { cause: reason });
                }
                tracing::error!(
                    id = %self.me.node_id, error = %reason, group = self.group,
                    "this node cannot restore its state: its snapshot is corrupt or missing, and no other \
                     member has sent one yet; retrying. If all members have lost theirs, restore a backup"
                );
                self.env.sleep(backoff.next_pause()).await;
            }
        }
        // The fix may be as simple as configuring the right token.
        if let Some(refusal) = refusals.values().next() {
            self.report(&format!(
                "{cause}. But first check why no other member is sending its snapshot, which would repair \
                 this node: {refusal}"
            ));
        }
        Err(cause)
    }

    /// Describes for an operator why the start is waiting for a snapshot.
    fn reason_for_waiting(&self, cause: &StartError<C>) -> String {
        let reason = match cause {
            // This error advises replacing the node, which is unnecessary while a member may still repair it.
            StartError::Gap { .. } => "the snapshot is corrupt or missing".to_owned(),
            cause => cause.to_string(),
        };
        let Some(donors) = &self.donors else { return reason };
        let nodes: Vec<_> = donors.iter().map(|donor| donor.node_id.to_string()).collect();
        format!("{reason}; the state is fenced, so only these nodes are asked: {}", nodes.join(", "))
    }

    fn may_fetch_from(&self, member: ReplicaOf<C>) -> bool {
        member.node_id != self.me.node_id
            && self.donors.as_ref().is_none_or(|donors| donors.contains(&member))
    }

    fn report(&self, reason: &str) {
        if let Ask::UntilOneSends(Some(waiting)) = &self.ask {
            waiting.send_replace(reason.to_owned());
        }
    }
}

fn contradicted() -> StorageError {
    StorageError::message(
        "restoring the state",
        "the snapshot is corrupt or missing, and this node will not use another member's, because a \
         leader has contradicted committed entries in this log. Keep this directory: it may have the \
         only copy of acknowledged writes",
    )
}

/// Whether `snapshot` conflicts with the committed part of `log`, or with entries that the lost snapshot
/// `covered`.
fn is_of_another_history<C: RaftTypeConfig>(
    snapshot: &SnapshotMetaOf<C>,
    log: &LogState<C>,
    covered: [Option<LogIdOf<C>>; 2],
) -> bool {
    let lineage = Lineage::of(snapshot);
    let ids = log_ids(log);
    lineage.contradicts(&ids, log.committed.filter(|hint| ids.holds(hint)))
        || covered.into_iter().any(|last| lineage.contradicts(&LogIds::new(last, Vec::new(), last), last))
}

/// Receives the snapshot of one member and installs it, unless it [conflicts](is_of_another_history) with
/// `log` or `covered`.
async fn install_from<C: RaftTypeConfig>(
    donor: &Donor<C>,
    covers: u64,
    log: &LogState<C>,
    covered: [Option<LogIdOf<C>>; 2],
    state_machine: &mut dyn RaftStateMachine<C>,
) -> Result<(), NoSnapshot> {
    let first = donor.begin_snapshot(covers).await?;
    if is_of_another_history(&first.meta, log, covered) {
        return Err(NoSnapshot::OtherHistory);
    }
    let sink = state_machine.snapshot_sink(&first.meta).await?;
    let meta = donor.receive_snapshot(first, sink).await?;
    Ok(state_machine.install_snapshot(&meta).await?)
}
