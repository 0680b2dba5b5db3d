//! The requests that only other nodes send: those that open a stream, and the plain ones.

use std::sync::Arc;

use bytes::Bytes;
use http::header::ALLOW;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use openraft_adapters::{
    FormReply, FormRequest, GroupReply, GroupRequest, JoinReply, JoinRequest, RaftTypeConfig, ServerError,
    codec,
};
use openraft_engine::ClusterVersion;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::origin::Origin;
use super::shared::SharedServer;
use super::{guard, stream};
use crate::body::FrameBody;
use crate::options::MAX_SMALL_FRAME_BYTES;
use crate::wire::addressing::NodeName;
use crate::wire::handshake::{self, Refusal};
use crate::wire::repair::{self, RepairAnswer, RepairRequest, Wanted};
use crate::wire::{
    self, FORM_PATH, GROUP_PATH, JOIN_PATH, KNOWN_VERSION_HEADER, REPAIR_PATH, RESUME_HEADER, StreamKind,
    TOKEN_PATH, VERSION_HEADER, WIRE_VERSION,
};

/// Answers a request that only other nodes send.
pub(super) async fn serve_peer<C: RaftTypeConfig>(
    request: Request<Incoming>,
    node: Arc<SharedServer<C>>,
    origin: Arc<Origin>,
) -> http::Result<Response<FrameBody>> {
    let resumes = request.headers().contains_key(RESUME_HEADER);
    let mut answered_by = None;
    let body = if request.method() != Method::POST {
        Err((StatusCode::METHOD_NOT_ALLOWED, "only nodes use this path, by POST\n".to_owned()))
    } else if let Some(words) = other_version(&request) {
        Err((StatusCode::BAD_REQUEST, words))
    } else if let Err(reason) = node.raft.guard().judge(request.uri().path(), request.headers()) {
        guard::refuse(request, &node, &origin, reason).await
    } else if request.uri().path() == TOKEN_PATH {
        guard::compare(request.headers(), &node)
    } else if let Some(kind) = StreamKind::from_path(request.uri().path()) {
        Ok(stream::open(kind, request, node, origin))
    } else if request.uri().path() == FORM_PATH {
        let request: Result<FormRequest<C::NodeId>, _> = read(request.into_body(), &node, "form").await;
        match request {
            Ok(request) => {
                Ok(answer(&match origin.judge_certificate(request.from.node_id, &request.cluster_name) {
                    Ok(()) => node.formation.form(request).await,
                    Err(Refusal { reason, .. }) => FormReply::Refused { reason },
                }))
            }
            Err(error) => Err(error),
        }
    } else if request.uri().path() == JOIN_PATH {
        let (head, body) = request.into_parts();
        let known = wire::known_version(&head.headers);
        let request: Result<JoinRequest<C::NodeId, C::Node>, _> = read(body, &node, "join").await;
        // The token may have become required while the body arrived.
        let token = node.raft.guard().judge(JOIN_PATH, &head.headers);
        let cluster = node.raft.get().map_or(ClusterVersion::FIRST, |raft| raft.cluster_version());
        match request {
            Ok(request) => {
                let verdict = token
                    .map_err(|reason| Refusal { reason, lasting: true })
                    .and_then(|()| handshake::judge_version(known, cluster))
                    .and_then(|()| origin.judge_certificate(request.from.node_id, &request.cluster_name));
                Ok(answer(&match verdict {
                    Ok(()) => node.join.join(request).await,
                    Err(Refusal { reason, .. }) => JoinReply::Refused { reason },
                }))
            }
            Err(error) => Err(error),
        }
    } else if request.uri().path() == GROUP_PATH {
        let (known, meant) = (wire::known_version(request.headers()), NodeName::read(request.headers()));
        let request: Result<GroupRequest<C::NodeId, C::Node>, _> =
            read(request.into_body(), &node, "change").await;
        match request {
            Ok(request) => {
                let me = node.identity.identity();
                let verdict = meant.as_ref().map_or(Ok(()), |meant| meant.judge(&NodeName::of(&me)));
                match verdict {
                    // Another cluster name is a lasting mistake in the address, so the node that asks may give up.
                    Err(_) if request.cluster_name != me.cluster_name => {
                        let reason = handshake::other_name(&me.cluster_name, &request.cluster_name);
                        Ok(answer(&GroupReply::<C::Node>::Refused { reason }))
                    }
                    Err(reason) => Err((StatusCode::MISDIRECTED_REQUEST, reason)),
                    Ok(()) => {
                        answered_by = Some(NodeName::of(&me));
                        let reply = about_group(&node, &origin, known, request).await;
                        Ok(answer(&if meant.is_some() { reply } else { reply.for_release_0_2() }))
                    }
                }
            }
            Err(error) => Err(error),
        }
    } else if request.uri().path() == REPAIR_PATH {
        let known = wire::known_version(request.headers());
        let wanted: Result<RepairRequest<C::NodeId>, _> = read(request.into_body(), &node, "repair").await;
        match wanted {
            Ok(wanted) => Ok(FrameBody::fixed(answer_repair(&node, &origin, known, wanted).await)),
            Err(error) => Err(error),
        }
    } else {
        Err((StatusCode::NOT_FOUND, "no such path between nodes\n".to_owned()))
    };
    let (status, body) = match body {
        Ok(body) => (StatusCode::OK, body),
        Err((status, words)) => (status, FrameBody::fixed(Bytes::from(words))),
    };
    let mut response = Response::builder().status(status).header(VERSION_HEADER, WIRE_VERSION);
    if status == StatusCode::METHOD_NOT_ALLOWED {
        response = response.header(ALLOW, "POST");
    }
    if resumes {
        response = response.header(RESUME_HEADER, 1);
    }
    if let Some((me, headers)) = answered_by.zip(response.headers_mut()) {
        me.write(headers);
    }
    response.header(KNOWN_VERSION_HEADER, ClusterVersion::NEWEST.0).body(body)
}

/// The answer to a question about a group that is meant for this node.
async fn about_group<C: RaftTypeConfig>(
    node: &SharedServer<C>,
    origin: &Origin,
    known: ClusterVersion,
    request: GroupRequest<C::NodeId, C::Node>,
) -> GroupReply<C::Node> {
    let cluster = node.raft.version().unwrap_or(ClusterVersion::FIRST);
    let verdict = handshake::judge_version(known, cluster)
        .and_then(|()| origin.judge_certificate(request.from.node_id, &request.cluster_name));
    match (verdict, node.raft.group_server()) {
        (Ok(()), Some(groups)) => groups.answer(request).await,
        (Ok(()), None) => GroupReply::NotNow { reason: "this node has no groups yet".to_owned() },
        (Err(Refusal { reason, .. }), _) => GroupReply::Refused { reason },
    }
}

/// The answer to a node that asks for what is damaged on its disk. It must be a peer, as if it had opened a stream.
async fn answer_repair<C: RaftTypeConfig>(
    node: &SharedServer<C>,
    origin: &Origin,
    known: ClusterVersion,
    RepairRequest { hello, group, wanted }: RepairRequest<C::NodeId>,
) -> Bytes {
    let (me, cluster) = (node.identity.identity(), node.raft.version());
    let verdict = handshake::judge_peer(&me, cluster.is_some(), &hello)
        .and_then(|peer| handshake::judge_version(known, cluster.unwrap_or_default()).map(|()| peer))
        .and_then(|peer| origin.judge_certificate(peer.node_id, &me.cluster_name).map(|()| peer));
    let from = match &wanted {
        Wanted::Entries(request) => request.from,
        Wanted::Snapshot(request) => request.from,
    };
    let core = match (verdict, node.raft.of_group(group)) {
        (Err(Refusal { reason, lasting: true }), _) => Err(ServerError::Refused(reason)),
        (Err(Refusal { reason, .. }), _) => Err(ServerError::Stopped(reason)),
        (Ok(peer), _) if !handshake::may_speak(peer, group, from) => {
            Err(ServerError::Refused(format!("the request names {from}, but its sender is {peer}")))
        }
        (Ok(_), Some(core)) => Ok(core),
        (Ok(_), None) => Err(ServerError::Stopped(format!("it has no replica of the group {group} yet"))),
    };
    repair::encode_answer::<C>(match (core, wanted) {
        (Err(error), _) => RepairAnswer::Entries(Err(error)),
        (Ok(core), Wanted::Entries(request)) => RepairAnswer::Entries(core.read_log(request).await),
        (Ok(core), Wanted::Snapshot(request)) => RepairAnswer::Snapshot(core.read_snapshot(request).await),
    })
}

/// The error message for a plain request from a node with another wire version; `None` if the version is right. On
/// streams, the handshake checks this.
fn other_version(request: &Request<Incoming>) -> Option<String> {
    if ![FORM_PATH, JOIN_PATH, GROUP_PATH, REPAIR_PATH].contains(&request.uri().path()) {
        return None;
    }
    let theirs =
        request.headers().get(VERSION_HEADER).and_then(|value| value.to_str().ok()).unwrap_or("unknown");
    (theirs != WIRE_VERSION.to_string()).then(|| wire::other_version(theirs))
}

/// Reads the plain request of a node that wants to form, to join or to change the groups of (`what`) a cluster.
async fn read<C: RaftTypeConfig, Q: DeserializeOwned>(
    body: Incoming,
    node: &SharedServer<C>,
    what: &str,
) -> Result<Q, (StatusCode, String)> {
    let bad = |words: String| (StatusCode::BAD_REQUEST, words);
    let reading = Limited::new(body, MAX_SMALL_FRAME_BYTES as usize).collect();
    let bytes = tokio::time::timeout(node.limits.handshake_timeout, reading)
        .await
        .map_err(|_| (StatusCode::REQUEST_TIMEOUT, "the request did not arrive in time\n".to_owned()))?
        .map_err(|e| bad(format!("the request cannot be read: {e}\n")))?
        .to_bytes();
    codec::decode_value(&bytes).map_err(|e| bad(format!("this is not a request to {what} a cluster: {e}\n")))
}

fn answer<A: Serialize>(reply: &A) -> FrameBody {
    FrameBody::fixed(Bytes::from(wire::to_payload(reply)))
}
