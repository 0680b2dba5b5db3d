//! Delivers a request to the current leader, and retries it as long as that is safe.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::ClientSession;
use openraft_adapters::codec::try_encode_value;
use openraft_client::WriteError;
use openraft_client::shared::attempts::Attempts;
use openraft_client::shared::values;
use openraft_core::WriteReply;
use openraft_engine::LogId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::execute::execute;
use crate::base::deadline::{self, RETRY_PAUSE};
use crate::base::message::{
    Address, LeaderRequest, Outcome, Proposal, REQUEST_OVERHEAD_BYTES, write_request,
};
use crate::base::requirements::NodeTypeConfig;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::peers::whois::Found;
use crate::records::record::RequestRecord;
use crate::safeguards::app_version::AppVersion;
use crate::safeguards::dials::knowledge::Dials;
use crate::safeguards::dials::report::addresses_of;

/// Nearly all requests are answered sooner than this, so only the slow ones watch for a leader change.
const LEADER_WATCH_DELAY: Duration = Duration::from_millis(250);

/// Writes `data`, in `session` if there is one. `C` must be the types of this replica.
pub(crate) async fn write<C: NodeTypeConfig>(
    node: &Replica,
    session: Option<ClientSession>,
    data: C::D,
) -> Result<WriteReply<C>, WriteError> {
    EncodedWrite::<C>::encode(node, session, data)?.submit(node).await
}

/// A write whose command has been encoded for the only time. These bytes go to the leader, and into the log.
pub(crate) struct EncodedWrite<C: NodeTypeConfig> {
    request: Bytes,
    /// The write as followers will decode it, so that a lossy encoding cannot make the leader diverge.
    decoded: LeaderRequest<C::D>,
}

impl<C: NodeTypeConfig> EncodedWrite<C> {
    pub(crate) fn encode(
        node: &Replica,
        session: Option<ClientSession>,
        data: C::D,
    ) -> Result<Self, WriteError> {
        let leader_request = match session {
            Some(session) => LeaderRequest::WriteInSession(session, data),
            None => LeaderRequest::Write(data),
        };
        let request = encode(&leader_request)?;
        drop(leader_request);
        Self::check(node, request)
    }

    /// For a `command` that is already encoded.
    pub(crate) fn of(
        node: &Replica,
        session: Option<ClientSession>,
        command: &[u8],
    ) -> Result<Self, WriteError> {
        Self::check(node, write_request(session, command))
    }

    /// Refuses a write that no leader could accept: one that is too large, or one that cannot be decoded again and so must
    /// never enter a log.
    fn check(node: &Replica, request: Bytes) -> Result<Self, WriteError> {
        let size = request.len() as u64;
        let limit = node.host.config.max_proposal_bytes;
        if size > limit.saturating_add(REQUEST_OVERHEAD_BYTES as u64) {
            let too_large = openraft_core::WriteError::<C>::TooLarge { size, limit };
            return Err(WriteError::Refused { reason: too_large.to_string() });
        }
        let decoded = values::decode_request(&request)
            .map_err(|cause| WriteError::Refused { reason: values::unreadable::<C::D>(&cause) })?;
        Ok(Self { request, decoded })
    }

    pub(crate) fn command(&self) -> &C::D {
        match &self.decoded {
            LeaderRequest::Write(command) | LeaderRequest::WriteInSession(_, command) => command,
            _ => unreachable!("it was encoded as a write"),
        }
    }

    pub(crate) async fn submit(self, node: &Replica) -> Result<WriteReply<C>, WriteError> {
        let needed_version = AppVersion::on(&node.host).needed_by(self.command());
        if needed_version > 0 {
            let checking = AppVersion::on(&node.host).check_before_forwarding(&node.host.env, needed_version);
            if let Err(refusal) = Box::pin(checking).await {
                refusal.into_result()?;
            }
        }
        let answer = submit(node, self.decoded.erased(&self.request), &self.request).await?;
        let (log_id, reply) = decode::<(LogId<u64>, C::R), C::R>(&answer)?;
        Ok(WriteReply { log_id, reply })
    }
}

/// See [`RaftNode::open_session`](crate::RaftNode::open_session).
pub(crate) async fn open_session(node: &Replica) -> Result<ClientSession, WriteError> {
    let drawn = openraft_adapters::system::random().map_err(|error| WriteError::Refused {
        reason: format!("cannot generate a random session id: {error}"),
    })?;
    let session = ClientSession { client_id: u128::from_le_bytes(drawn), sequence: 0 };
    let _: LogId<u64> = request(node, LeaderRequest::OpenSession(session.client_id)).await?;
    Ok(session)
}

/// Has the leader execute a request, and returns its answer.
pub(crate) async fn request<T: DeserializeOwned>(
    node: &Replica,
    leader_request: LeaderRequest,
) -> Result<T, WriteError> {
    let encoded = encode(&leader_request)?;
    decode::<T, T>(&submit(node, leader_request.erased(&encoded), &encoded).await?)
}

/// Retries a request until it succeeds, is refused, cannot safely be retried, or times out. Returns the answer.
fn submit<'a>(
    node: &'a Replica,
    leader_request: LeaderRequest<Proposal>,
    encoded: &'a Bytes,
) -> BoxFuture<'a, Result<Vec<u8>, WriteError>> {
    Box::pin(async move {
        let limit = deadline::cap_timeout_ms(node.host.config.write_timeout_ms);
        let is_idempotent = leader_request.is_idempotent();
        let mut leader_request = Some(leader_request);
        let env = &node.host.env;
        let end = env.now() + limit;
        let mut attempts = Attempts::new(limit);
        let mut left = limit;
        loop {
            let error = match try_request(node, &mut leader_request, encoded, left, is_idempotent)
                .await
                .and_then(Outcome::into_result)
            {
                Ok(answer) => return Ok(answer),
                Err(WriteError::OutcomeUnknown { reason }) if !is_idempotent => {
                    WriteError::OutcomeUnknown { reason: node.with_unreachable_members(reason) }
                }
                Err(error) => error,
            };
            attempts.failed(error, is_idempotent)?;
            env.sleep(RETRY_PAUSE.min(end.since(env.now()))).await;
            left = end.since(env.now());
            attempts.check_time(left)?;
        }
    })
}

/// Makes one attempt. If this node leads, it executes the request itself; otherwise it forwards it to the
/// leader. The first attempt on this node takes `leader_request`; later ones decode it again from `encoded`.
async fn try_request(
    node: &Replica,
    leader_request: &mut Option<LeaderRequest<Proposal>>,
    encoded: &Bytes,
    within: Duration,
    is_idempotent: bool,
) -> Result<Outcome, WriteError> {
    RequestRecord::with_current(|record| record.note_attempt(node.group().unwrap_or(0), encoded.len()));
    let metrics = node.raft.metrics();
    if let Some(fatal) = node.host.wrong_cluster.get().or(metrics.fatal.as_ref()) {
        return Err(WriteError::Stopped(node.host.why_stopped_for_client(fatal.clone())));
    }
    if let Some(reason) = node.why_no_member_given(&metrics) {
        return Err(WriteError::NoMember { reason });
    }
    if metrics.leads() {
        let leader_request = match leader_request.take() {
            Some(leader_request) => leader_request,
            None => node.raft.decode_request(encoded).map_err(|cause| WriteError::Refused {
                reason: format!("the request cannot be decoded for a retry: {cause}"),
            })?,
        };
        let group = node.group().unwrap_or(0);
        return Ok(execute(&*node.raft, &node.host, group, leader_request, encoded.len(), within).await);
    }
    let (Some(to), Some(target), Some(cluster_id)) =
        (metrics.current_leader, metrics.leader_address(), node.cluster_id())
    else {
        return match node.host.rejoining.first_start_guard.why_not_serving(metrics.id) {
            Some(reason) => Err(WriteError::NoMember { reason }),
            None => Ok(Outcome::NotTaken(node.why_no_leader())),
        };
    };
    let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
    let address = Address { to, cluster_id, within_ms };
    Ok(tokio::select! {
        biased;
        outcome = forward(node, target, address, encoded) => outcome,
        () = is_replaced(node, to), if is_idempotent => {
            Outcome::Unknown(format!("the leader {target} did not respond, and there is now a new leader"))
        }
    })
}

/// Sends a request to the leader, whose address in the membership is `listed`.
async fn forward(node: &Replica, listed: &str, address: Address, encoded: &[u8]) -> Outcome {
    let Host { env, forwarder, .. } = &*node.host;
    let end = env.now() + Duration::from_millis(address.within_ms);
    let mut refusal = None;
    let (first, second) = addresses_of(node, address.to, listed);
    for target in [first].into_iter().chain(second) {
        if target != listed
            && env.timeout(end.since(env.now()), answers_at(node, address.to, &target).boxed()).await
                != Ok(true)
        {
            continue;
        }
        let within_ms = address.within_ms.min(end.since(env.now()).as_micros().div_ceil(1_000) as u64);
        match forwarder.send(&target, node.group(), Address { within_ms, ..address }, encoded).await {
            Outcome::NotTaken(reason) => _ = refusal.get_or_insert(reason),
            outcome => {
                if node.group().is_none() && matches!(outcome, Outcome::Done(_)) {
                    Dials::on(&node.host).lock().record_answer(address.to, &target);
                }
                return outcome;
            }
        }
    }
    Outcome::NotTaken(refusal.expect("the listed address is always tried"))
}

/// Whether member `id`'s store answers at `address`. Any other process may have taken over a former address,
/// even a split-brain duplicate.
async fn answers_at(node: &Replica, id: u64, address: &str) -> bool {
    let store_id =
        node.raft.metrics().membership.membership.nodes().get(&id).map(|member| member.store_id.to_string());
    matches!(node.host.forwarder.whois(address).await, Found::Node(status) if Some(&status.store_id) == store_id.as_ref())
}

/// Completes when a node other than `leader` leads. A paused leader would otherwise keep the request waiting
/// for several more seconds.
async fn is_replaced(node: &Replica, leader: u64) {
    node.host.env.sleep(LEADER_WATCH_DELAY).await;
    let replaced =
        node.raft.wait_for_event(|metrics| metrics.current_leader.is_some_and(|current| current != leader));
    if Box::pin(replaced).await.is_err() {
        std::future::pending().await
    }
    // A leader that has just transferred leadership will answer shortly, so give it time.
    node.host.env.sleep(LEADER_WATCH_DELAY).await;
}

fn encode(leader_request: &impl Serialize) -> Result<Bytes, WriteError> {
    try_encode_value(leader_request)
        .map(Bytes::from)
        .map_err(|error| WriteError::Refused { reason: format!("the request cannot be encoded: {error}") })
}

/// Decodes the answer to a request. An error names the type `Named`.
fn decode<T: DeserializeOwned, Named>(answer: &[u8]) -> Result<T, WriteError> {
    values::decode(answer)
        .map_err(|cause| WriteError::OutcomeUnknown { reason: values::foreign_reply::<Named>(&cause) })
}
