//! Executes a request on the leader, for the local application or for another node.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use openraft_adapters::{ClientSession, Env};
use openraft_core::ReadPolicy;
use openraft_engine::ClusterId;
use openraft_engine::{
    BasicNode, ChangePrecondition, ChangeRefused, HumanTime, InvalidChange, LogId, MembershipChange, Replica,
    TransferRefused,
};

use super::reachability::can_reach;
use super::{keys, require_token};
use crate::base::deadline::{self, before};
use crate::base::message::{Changed, LeaderRequest, Outcome, Proposal, VoterCheck};
use crate::base::sets::named;
use crate::erased::changed::changed;
use crate::erased::error::CallError;
use crate::erased::raft::AnyRaft;
use crate::host::Host;
use crate::records::record::StageGuard;
use crate::records::stages::Stage;
use crate::safeguards::app_version::{self, AppVersion};
use crate::safeguards::failed_commands::FailedCommands;
use crate::safeguards::pacing::Pacing;
use crate::safeguards::space::admission::{Attempt, Request};
use crate::safeguards::space::left_behind;

/// How long a request waits for an unresponsive member before it is refused. A member that has just restarted
/// may be ready before the leader notices.
const UNRESPONSIVE_GRACE: Duration = Duration::from_millis(1_500);
const UNRESPONSIVE_RETRY_PAUSE: Duration = Duration::from_millis(50);

impl<D> LeaderRequest<D> {
    /// Whether the request changes the members, leader, settings or plan. Such a request is not started once its
    /// caller has timed out, because the caller will inspect the cluster next and act on what it sees.
    pub(crate) fn must_start_before_deadline(&self) -> bool {
        !matches!(
            self,
            Self::Write(_)
                | Self::WriteInSession(..)
                | Self::OpenSession(_)
                | Self::IsRemoved(_)
                | Self::Hears(_)
                | Self::ForReplica(_)
        )
    }
}

/// What requests need from the plan, which is in a higher layer.
#[async_trait]
pub(crate) trait Calls: Send + Sync {
    /// `None` if `command` has no key.
    fn slot_of(&self, command: &dyn Any) -> Option<u16>;

    /// Whether requests are routed by key. If a plan is expected, this holds even before it exists.
    fn routes_by_key(&self) -> bool;

    /// Answers [`LeaderRequest::ForReplica`].
    async fn answer(
        &self,
        host: &Arc<Host>,
        group: u64,
        group_id: ClusterId,
        call: &[u8],
        within: Duration,
    ) -> Outcome;
}

/// The slot of `command`, if the node is slowing the writers of any slots.
fn slot_if_paced(host: &Host, command: &dyn Any) -> Option<u16> {
    if !Pacing::on(host).is_set() {
        return None;
    }
    host.features.get::<Option<Arc<dyn Calls>>>().as_ref()?.slot_of(command)
}

/// Executes `leader_request` if this node leads `group`, taking about `within` at most. `bytes` is the request's
/// encoded size.
pub(crate) async fn execute(
    raft: &dyn AnyRaft,
    host: &Host,
    group: u64,
    leader_request: LeaderRequest<Proposal>,
    bytes: usize,
    mut within: Duration,
) -> Outcome {
    let Host { env, versions, .. } = host;
    if let Some(fatal) = host.wrong_cluster.get().cloned().or_else(|| raft.end_cause()) {
        // The core has not seen the request, so it is certainly not proposed.
        return Outcome::NotTaken(fatal.redacted().to_string());
    }
    if leader_request.must_start_before_deadline() {
        within = deadline::cap_timeout(within);
        if within.is_zero() {
            return Outcome::NotTaken(deadline::DEADLINE_PASSED.to_owned());
        }
    }
    if let LeaderRequest::Write(_) | LeaderRequest::WriteInSession(..) | LeaderRequest::OpenSession(_) =
        leader_request
        && let Some(log_id) = FailedCommands::on(host).held_entry(group)
    {
        return Outcome::NotTaken(format!("group {group} is about to skip the command at entry {log_id}"));
    }
    let session = match &leader_request {
        LeaderRequest::WriteInSession(session, _) => Some(*session),
        _ => None,
    };
    let _attempt = session.map(|write| Attempt::begin(host, write));

    // A write may have to wait for a move of its slot, for throttling, for disk space, and for the application version.
    let mut admission = None;
    let mut version_to_admit = None;
    let mut delay = Duration::ZERO;
    let mut paced_slot = None;
    if let LeaderRequest::Write(data) | LeaderRequest::WriteInSession(_, data) = &leader_request {
        admission = Request::of((raft, host, group), session, data.as_any(), bytes);
        let needed_version = AppVersion::on(host).needed_by(data.as_any());
        if AppVersion::on(host).must_admit(raft, needed_version) {
            version_to_admit = Some(needed_version);
        }
        delay = host.budget.write_delay();
        paced_slot = slot_if_paced(host, data.as_any());
    }
    if let Some(slot) = paced_slot {
        let started = env.now();
        // Leave a quarter of the time for the write itself.
        let turn = env.timeout(within * 3 / 4, Pacing::on(host).wait_for_turn(env, group, slot).boxed());
        if turn.await.is_err() {
            return Outcome::Overloaded(format!(
                "slot {slot} is moving, and its writes are slowed until the copy catches up: try again later"
            ));
        }
        within = within.saturating_sub(env.now().since(started));
    }
    delay = delay.min(within / 2);
    if !delay.is_zero() {
        env.sleep(delay).boxed().await;
        within -= delay;
    }
    // Holds the admitted space until the write has ended.
    let mut _admitted = None;
    if let Some((request, None)) = &admission {
        _admitted = request.admit_now();
    }
    if _admitted.is_none()
        && let Some((request, estimate)) = admission
    {
        let started = env.now();
        match request.admit(estimate, within).boxed().await {
            Ok(admitted) => _admitted = admitted,
            Err(refusal) => return refusal,
        }
        within = within.saturating_sub(env.now().since(started));
    }
    if let Some(needed_version) = version_to_admit {
        let started = env.now();
        match env.timeout(within, AppVersion::on(host).admit(raft, needed_version).boxed()).await {
            Ok(Ok(())) => within = within.saturating_sub(env.now().since(started)),
            Ok(Err(refusal)) => return refusal,
            Err(_) => {
                return Outcome::NotTaken("the group is still raising its application version".to_owned());
            }
        }
    }

    match leader_request {
        LeaderRequest::Write(data) => write(raft, host, group, None, data, within).await,
        LeaderRequest::OpenSession(client_id) => {
            let started = env.now();
            if let Err(reason) = versions.await_sessions(raft, within).await {
                return Outcome::NotTaken(reason);
            }
            raft.open_client_session(client_id, within.saturating_sub(env.now().since(started))).await
        }
        LeaderRequest::WriteInSession(session, data) => {
            write(raft, host, group, Some(session), data, within).await
        }
        LeaderRequest::Change(wanted) => change(raft, env, wanted, VoterCheck::Ask, None, within).await,
        LeaderRequest::ForceChange(wanted) => change(raft, env, wanted, VoterCheck::Skip, None, within).await,
        LeaderRequest::ChangeIf { change: wanted, force, membership } => {
            change(raft, env, wanted, VoterCheck::skipped_if(force), Some(membership), within).await
        }
        // Boxed, so that this does not enlarge the future of every write.
        LeaderRequest::SetTokenRequired(required) => {
            require_token::execute(raft, host, required, within).boxed().await
        }
        LeaderRequest::RaiseAppVersion(to) => app_version::raise(raft, host, to, within).boxed().await,
        LeaderRequest::ChangePlan(edits) => match raft.change_plan(&edits, within).await {
            Ok(log_id) => Outcome::done(&log_id),
            Err(failure) => failure,
        },
        LeaderRequest::Hears(store) => Outcome::done(&can_reach(raft, host, store).boxed().await),
        LeaderRequest::ForReplica(_) => Outcome::Refused("only planned groups accept this call".to_owned()),
        LeaderRequest::Transfer(to) => transfer(raft, env, to, within).boxed().await,
        LeaderRequest::IsRemoved(replica) => match env.timeout(within, is_removed(raft, replica)).await {
            Ok(Ok(removed)) => Outcome::done(&removed),
            Ok(Err(reason)) => Outcome::NotTaken(reason),
            Err(_) => Outcome::NotTaken(format!("no leader responded within {}", HumanTime(within))),
        },
        LeaderRequest::RaiseVersion(to) => {
            let raising =
                retry_while_unresponsive(raft, env, within, || raft.raise_version(to), lacks_only_answers)
                    .boxed();
            let raised = before(env, env.now() + within, raising).await;
            match changed(raised, within) {
                Ok(_) => Outcome::done(&raft.metrics().membership.membership.version()),
                Err(outcome) => outcome,
            }
        }
    }
}

/// Whether a version raise was refused only because some members have not reported their version.
fn lacks_only_answers(refused: &ChangeRefused<u64>) -> bool {
    matches!(refused, ChangeRefused::MembersBehind { behind, .. } if behind.values().all(Option::is_none))
}

/// Retries `attempt` briefly, as long as it is refused only because a member is unresponsive.
async fn retry_while_unresponsive<T, R, F: Future<Output = Result<T, CallError<R>>>>(
    raft: &dyn AnyRaft,
    env: &Env,
    within: Duration,
    attempt: impl Fn() -> F,
    is_unresponsive: impl Fn(&R) -> bool,
) -> Result<T, CallError<R>> {
    let end = env.now() + UNRESPONSIVE_GRACE.min(within / 2);
    loop {
        let result = attempt().await;
        if !matches!(&result, Err(CallError::Refused(refused)) if is_unresponsive(refused)) {
            return result;
        }
        // On its own, the leader retries an unresponsive member only about once a second. If the node has
        // stopped, the next attempt reports that.
        let _ = raft.retry_followers().await;
        env.sleep(UNRESPONSIVE_RETRY_PAUSE.min(end.since(env.now()))).await;
        if env.now() >= end {
            return result;
        }
    }
}

async fn write(
    raft: &dyn AnyRaft,
    host: &Host,
    group: u64,
    session: Option<ClientSession>,
    proposal: Proposal,
    within: Duration,
) -> Outcome {
    let started = host.env.now();
    // The core moves the request on to the next two stages.
    let _stage = StageGuard::enter(Stage::Queue);
    let plan = host.features.get::<Option<Arc<dyn Calls>>>().as_deref();
    let plan = plan.filter(|plan| group == 0 && plan.slot_of(proposal.as_any()).is_some());
    let outcome = match plan {
        Some(plan) => keys::write(raft, &host.env, plan, (session, proposal), within).boxed().await,
        None => raft.write(session, proposal, false, within).await,
    };
    host.counters.record_write(&outcome, started, host.env.now());
    outcome
}

/// Changes the membership. `expected_membership` makes it conditional; see [`LeaderRequest::ChangeIf`].
async fn change(
    raft: &dyn AnyRaft,
    env: &Env,
    wanted: MembershipChange<u64, BasicNode>,
    check: VoterCheck,
    expected_membership: Option<LogId<u64>>,
    within: Duration,
) -> Outcome {
    if check == VoterCheck::Ask
        && let Err(reason) = left_behind::check_change(raft, &wanted)
    {
        return Outcome::Refused(reason);
    }
    let conditions = expected_membership.map(ChangePrecondition::Membership).into_iter().collect();
    let is_removal = matches!(wanted, MembershipChange::RemoveNodes(_));
    let index = match before(env, env.now() + within, raft.change_membership(wanted, conditions, check)).await
    {
        // The node is not a member. An earlier attempt may have removed it already.
        Ok(Err(CallError::Refused(ChangeRefused::Invalid(InvalidChange::UnknownNode { .. }))))
            if is_removal =>
        {
            None
        }
        Ok(Err(CallError::Refused(ChangeRefused::Precondition { .. }))) => {
            return Outcome::done(&Changed::OtherMembership);
        }
        result => match changed(result, within) {
            Ok(log_id) => Some(log_id.index),
            Err(failure) => return failure,
        },
    };
    if expected_membership.is_some() { Outcome::done(&Changed::Done(index)) } else { Outcome::done(&index) }
}

/// Whether `replica` is absent from a committed membership that is at least as new as this call. A joint
/// membership does not count, because it still lists the node that it removes.
async fn is_removed(raft: &dyn AnyRaft, replica: Replica<u64>) -> Result<bool, String> {
    let read = raft.ensure_linearizable(ReadPolicy::Follower).await.map_err(|error| error.to_string())?;
    // The metrics lag behind, so wait until they reflect the read.
    let settled = raft
        .wait_for(|metrics| {
            metrics.applied >= Some(read)
                && metrics.membership.log_id <= metrics.committed
                && !metrics.membership.membership.is_joint()
        })
        .await;
    let metrics = settled.ok_or("the node has stopped")?;
    Ok(!metrics.membership.membership.knows(&replica))
}

/// Why leader `me` cannot transfer leadership to node `to`, or with `None`, to any node.
fn why_no_target(voters: BTreeSet<u64>, me: u64, to: Option<u64>) -> String {
    match to {
        Some(to) if voters.contains(&to) => format!("node {to} is not responding to the leader"),
        Some(to) => format!("there is no such voter: node {to} is not among {}", named("voter", &voters)),
        None if voters.iter().all(|id| *id == me) => format!("node {me} is the only voter"),
        None => "no other voter is responding to the leader".to_owned(),
    }
}

async fn transfer(raft: &dyn AnyRaft, env: &Env, to: Option<u64>, within: Duration) -> Outcome {
    let me = raft.replica().node_id;
    if raft.metrics().leads() && to == Some(me) {
        // Another node may lead without this one knowing it.
        return match env.timeout(within, raft.ensure_linearizable(ReadPolicy::ReadIndex)).await {
            Ok(Ok(_)) => Outcome::done(&me),
            Ok(Err(error)) => Outcome::NotTaken(error.to_string()),
            Err(_) => Outcome::NotTaken(format!("no majority confirmed that node {me} is still the leader")),
        };
    }
    let voters = raft.metrics().membership.membership.voter_ids();
    let has_target = voters.iter().any(|voter| *voter != me && to.is_none_or(|to| to == *voter));
    let is_unresponsive =
        |refused: &TransferRefused<u64>| has_target && *refused == TransferRefused::NoTarget;
    match retry_while_unresponsive(raft, env, within, || raft.transfer_leader(to), is_unresponsive).await {
        Ok(()) => Outcome::done(&me),
        Err(CallError::Refused(TransferRefused::NoTarget)) => {
            Outcome::Refused(why_no_target(raft.metrics().membership.membership.voter_ids(), me, to))
        }
        Err(error @ CallError::NotLeader { .. }) => Outcome::NotTaken(error.to_string()),
        Err(error @ CallError::Refused(_)) => Outcome::Refused(error.to_string()),
        // The node has failed, or the error is of a newer kind. The request may still take effect.
        Err(error) => Outcome::Unknown(error.to_string()),
    }
}
