//! The part of the server that knows the application's types: it decodes what peers send, passes it on, and
//! encodes the answers.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::{
    FormReply, FormRequest, FormationServer, GroupReply, GroupRequest, IdentityStore, JoinReply, JoinRequest,
    JoinServer, RaftServer, RaftTypeConfig, ReplicaOf, ServerError, SnapshotHeaderOf, codec,
};
use openraft_engine::{ClusterVersion, HeartbeatRequest, ReadIndexRequest, TimeoutNowRequest, VoteRequest};

use super::answer::{Answering, encoded};
use super::cores::RaftSlot;
use super::origin::Origin;
use super::refusal_log::RefusalLog;
use super::service::{GroupAnswer, PeerService, StreamEnd, StreamService};
use super::snapshot_offer::SnapshotOffer;
use crate::wire::addressing::NodeName;
use crate::wire::frame::{Frame, Kind};
use crate::wire::handshake::{self, Refusal};
use crate::wire::repair::{self, RepairAnswer, RepairRequest, Wanted};
use crate::wire::{self, HelloReply, WIRE_VERSION};

/// The parts of a node that serve its peers.
pub(super) struct TypedService<C: RaftTypeConfig> {
    pub(super) identity: Arc<dyn IdentityStore<C>>,
    pub(super) raft: RaftSlot<C>,
    pub(super) formation: Arc<dyn FormationServer<C>>,
    pub(super) join: Arc<dyn JoinServer<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig> PeerService for TypedService<C> {
    fn cluster_name(&self) -> String {
        self.identity.identity().cluster_name
    }

    fn own_replica(&self) -> Vec<u8> {
        wire::to_payload(&self.identity.identity().replica)
    }

    fn is_running(&self) -> bool {
        self.raft.version().is_some()
    }

    fn greet(
        &self,
        hello: &Frame,
        known: ClusterVersion,
        origin: &Origin,
        refusals: &Arc<RefusalLog>,
    ) -> Result<(Bytes, Box<dyn StreamService>), Refusal> {
        let me = self.identity.identity();
        let version = self.raft.version();
        let running = version.is_some();
        let cluster = version.unwrap_or(ClusterVersion::FIRST);
        let peer = handshake::check_hello(&me, running, hello)
            .and_then(|peer| handshake::check_version(known, cluster).map(|()| peer))?;
        origin.check_certificate(peer.node_id, &me.cluster_name)?;
        let reply = wire::to_versioned_frame(
            Kind::HelloReply,
            WIRE_VERSION,
            &HelloReply::Accepted { from: me.replica },
        );
        Ok((reply, Box::new(TypedStream { cores: self.raft.clone(), peer, refusals: refusals.clone() })))
    }

    fn record_refused_hello(&self, hello: &Frame, origin: &Origin) {
        let me = self.identity.identity();
        if let Some(call) = handshake::member_call(&me, hello)
            && origin.check_certificate(call.from, &call.cluster_name).is_ok()
        {
            self.raft.record_member_call(call);
        }
    }

    async fn form(&self, body: &[u8], origin: &Origin) -> Result<Vec<u8>, String> {
        let request: FormRequest<C::NodeId> = codec::decode_value(body)?;
        let reply = match origin.check_certificate(request.from.node_id, &request.cluster_name) {
            Ok(()) => self.formation.form(request).await,
            Err(Refusal { reason, .. }) => FormReply::Refused { reason },
        };
        Ok(wire::to_payload(&reply))
    }

    async fn join(
        &self,
        body: &[u8],
        known: ClusterVersion,
        origin: &Origin,
        token: Result<(), String>,
    ) -> Result<Vec<u8>, String> {
        let request: JoinRequest<C::NodeId, C::Node> = codec::decode_value(body)?;
        let cluster = self.raft.get().map_or(ClusterVersion::FIRST, |raft| raft.cluster_version());
        let checked = token
            .map_err(|reason| Refusal { reason, lasting: true })
            .and_then(|()| handshake::check_version(known, cluster))
            .and_then(|()| origin.check_certificate(request.from.node_id, &request.cluster_name));
        let reply = match checked {
            Ok(()) => self.join.join(request).await,
            Err(Refusal { reason, .. }) => JoinReply::Refused { reason },
        };
        Ok(wire::to_payload(&reply))
    }

    async fn about_group(
        &self,
        body: &[u8],
        known: ClusterVersion,
        origin: &Origin,
        recipient: Option<NodeName>,
    ) -> Result<GroupAnswer, String> {
        let request: GroupRequest<C::NodeId, C::Node> = codec::decode_value(body)?;
        let me = self.identity.identity();
        let own_name = NodeName::of(&me);
        match recipient.as_ref().map_or(Ok(()), |recipient| recipient.check(&own_name)) {
            // A different cluster name means that the address is permanently wrong, so the caller may give up.
            Err(_) if request.cluster_name != me.cluster_name => {
                let reason = handshake::other_name(&me.cluster_name, &request.cluster_name);
                return Ok(GroupAnswer::Reply(
                    wire::to_payload(&GroupReply::<C::Node>::Refused { reason }),
                    None,
                ));
            }
            Err(reason) => return Ok(GroupAnswer::Misdirected(reason)),
            Ok(()) => {}
        }
        let cluster = self.raft.version().unwrap_or(ClusterVersion::FIRST);
        let checked = handshake::check_version(known, cluster)
            .and_then(|()| origin.check_certificate(request.from.node_id, &request.cluster_name));
        let reply = match (checked, self.raft.group_server()) {
            (Ok(()), Some(groups)) => groups.answer(request).await,
            (Ok(()), None) => GroupReply::NotNow { reason: "this node has no groups yet".to_owned() },
            (Err(Refusal { reason, .. }), _) => GroupReply::Refused { reason },
        };
        let reply = if recipient.is_some() { reply } else { reply.for_release_0_2() };
        Ok(GroupAnswer::Reply(wire::to_payload(&reply), Some(own_name)))
    }

    /// The caller must pass the same checks as a peer that opens a stream.
    async fn repair(&self, body: &[u8], known: ClusterVersion, origin: &Origin) -> Result<Bytes, String> {
        let RepairRequest::<C::NodeId> { hello, group, wanted } = codec::decode_value(body)?;
        let me = self.identity.identity();
        let cluster = self.raft.version();
        let checked = handshake::check_peer(&me, cluster.is_some(), &hello)
            .and_then(|peer| handshake::check_version(known, cluster.unwrap_or_default()).map(|()| peer))
            .and_then(|peer| origin.check_certificate(peer.node_id, &me.cluster_name).map(|()| peer));
        let from = match &wanted {
            Wanted::Entries(request) => request.from,
            Wanted::Snapshot(request) => request.from,
        };
        let core = match (checked, self.raft.of_group(group)) {
            (Err(Refusal { reason, lasting: true }), _) => Err(ServerError::Refused(reason)),
            (Err(Refusal { reason, .. }), _) => Err(ServerError::Stopped(reason)),
            (Ok(peer), _) if !handshake::may_speak(peer, group, from) => Err(ServerError::Refused(format!(
                "the request claims to be from {from}, but was sent by {peer}"
            ))),
            (Ok(_), Some(core)) => Ok(core),
            (Ok(_), None) => Err(ServerError::Stopped(format!("it has no replica of group {group} yet"))),
        };
        Ok(repair::encode_answer::<C>(match (core, wanted) {
            (Err(error), _) => RepairAnswer::Entries(Err(error)),
            (Ok(core), Wanted::Entries(request)) => RepairAnswer::Entries(core.read_log(request).await),
            (Ok(core), Wanted::Snapshot(request)) => {
                RepairAnswer::Snapshot(core.read_snapshot(request).await)
            }
        }))
    }
}

/// Serves the stream of `peer`.
struct TypedStream<C: RaftTypeConfig> {
    cores: RaftSlot<C>,
    peer: ReplicaOf<C>,
    refusals: Arc<RefusalLog>,
}

impl<C: RaftTypeConfig> TypedStream<C> {
    /// The core for a message of `group`.
    ///
    /// # Errors
    /// The answer to the message, if this node has no replica of the group.
    fn core(&self, group: u64) -> Result<Arc<dyn RaftServer<C>>, ServerError> {
        self.cores.of_group(group).ok_or_else(|| self.refuse(format!("it has no replica of group {group}")))
    }

    /// Logs that a message is refused, and returns the answer to it.
    fn refuse(&self, reason: String) -> ServerError {
        self.refusals.log(&self.peer.to_string(), &reason);
        ServerError::Refused(reason)
    }

    /// Checks that a message of `group` names the same sender as the handshake.
    fn check_sender(&self, group: u64, stated: ReplicaOf<C>) -> Result<(), StreamEnd> {
        if handshake::may_speak(self.peer, group, stated) {
            return Ok(());
        }
        Err(StreamEnd::Bad(format!(
            "a message claims to be from {stated}, but the connection belongs to {}",
            self.peer
        )))
    }
}

impl<C: RaftTypeConfig> StreamService for TypedStream<C> {
    fn peer(&self) -> String {
        self.peer.to_string()
    }

    fn control(&self, frame: &Frame) -> Result<Answering, StreamEnd> {
        let group = frame.group;
        let core = match self.core(group) {
            Ok(core) => core,
            Err(error) => return Ok(failed(error)),
        };
        Ok(match frame.kind {
            Kind::Vote => {
                let request: VoteRequest<C::NodeId> = wire::from_frame(frame)?;
                self.check_sender(group, request.from)?;
                encoded(Kind::VoteReply, core.vote(request))
            }
            Kind::Heartbeat => {
                let request: HeartbeatRequest<C::NodeId> = wire::from_frame(frame)?;
                self.check_sender(group, request.from)?;
                encoded(Kind::HeartbeatReply, core.heartbeat(request))
            }
            Kind::TimeoutNow => {
                let request: TimeoutNowRequest<C::NodeId> = wire::from_frame(frame)?;
                self.check_sender(group, request.from)?;
                encoded(Kind::TimeoutNowReply, core.timeout_now(request))
            }
            Kind::ReadIndex => {
                let request: ReadIndexRequest<C::NodeId> = wire::from_frame(frame)?;
                self.check_sender(group, request.from)?;
                encoded(Kind::ReadIndexReply, core.read_index(request))
            }
            other => return Err(StreamEnd::Bad(format!("unexpected {other:?} frame on the control stream"))),
        })
    }

    fn append(&self, frame: &Frame) -> Result<Answering, StreamEnd> {
        if frame.kind != Kind::Append {
            return Err(StreamEnd::Bad(format!("unexpected {:?} frame on the append stream", frame.kind)));
        }
        let core = match self.core(frame.group) {
            Ok(core) => core,
            Err(error) => return Ok(failed(error)),
        };
        let request = match wire::append_from_frame::<C>(frame) {
            Ok(request) => request,
            // Send the reason to the leader too, so that its operator sees it. It may be running a newer
            // release.
            Err(error) => return Ok(failed(self.refuse(error.to_string()))),
        };
        self.check_sender(frame.group, request.header.from)?;
        Ok(encoded(Kind::AppendReply, core.append_entries(request)))
    }

    fn snapshot(&self, frame: &Frame) -> Result<Result<SnapshotOffer, ServerError>, StreamEnd> {
        let (header, length): (SnapshotHeaderOf<C>, u64) = wire::from_frame(frame)?;
        self.check_sender(frame.group, header.from)?;
        Ok(self.core(frame.group).map(|core| SnapshotOffer::new(core, header, length)))
    }
}

fn failed(error: ServerError) -> Answering {
    async { Err(error) }.boxed()
}
