//! The table of all calls. gRPC and the gateway differ only in how they cut and encode messages.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, pending, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use openraft_node::BodyError;
use openraft_node::axum::body::Body;
use openraft_node::axum::http::{HeaderMap, HeaderValue};
use prost::Message;
use prost::bytes::BufMut;
use tonic::Code;

use super::Server;
use crate::api::{Error, Json};

/// A stream whose client has asked for a leader ends when there was none for this long. So clients leave a member that is
/// cut off, and stay through an election.
const LEADERLESS_FOR: Duration = Duration::from_secs(3);

/// A request as it has arrived.
#[derive(Debug)]
pub enum Encoded {
    /// Through gRPC.
    Protobuf(Bytes),
    /// Through the gateway. Nothing at all counts as `{}`.
    Json(Bytes),
}

impl Encoded {
    pub(crate) fn decode<M: Message + Default + Json>(self, most_bytes: usize) -> Result<M, Error> {
        let message = match self {
            Self::Protobuf(bytes) => return M::decode(bytes).map_err(Error::malformed),
            Self::Json(text) if text.trim_ascii().is_empty() => M::default(),
            Self::Json(text) => M::from_json(serde_json::from_slice(&text).map_err(Error::malformed)?)
                .map_err(Error::malformed)?,
        };
        match message.encoded_len() {
            bytes if bytes > most_bytes => Err(too_large(Some(bytes as u64), most_bytes)),
            _ => Ok(message),
        }
    }
}

pub(super) fn too_large(bytes: Option<u64>, most_bytes: usize) -> Error {
    let bytes = bytes.map_or("more".to_owned(), |bytes| bytes.to_string());
    Error::new(
        Code::ResourceExhausted,
        format!("grpc: received message larger than max ({bytes} vs. {most_bytes})"),
    )
}

/// A message for a client.
pub trait Answer: Send {
    /// Appends its form for gRPC.
    fn put_protobuf(&self, out: &mut dyn BufMut);
    /// The length of that form.
    fn protobuf_bytes(&self) -> usize;
    /// Appends its form for the gateway.
    fn put_json(&self, out: &mut String);
}

impl<M: Message + Json> Answer for M {
    fn put_protobuf(&self, mut out: &mut dyn BufMut) {
        self.encode(&mut out).expect("the buffers of answers grow");
    }

    fn protobuf_bytes(&self) -> usize {
        self.encoded_len()
    }

    fn put_json(&self, out: &mut String) {
        self.write_json(out);
    }
}

/// What a client sends in one call. A call that is no stream has one.
pub type Requests = BoxStream<'static, Result<Encoded, Error>>;
/// What it gets.
pub type Answers = BoxStream<'static, Result<Box<dyn Answer>, Error>>;

type Unary = fn(Server, Encoded) -> BoxFuture<'static, Result<Box<dyn Answer>, Error>>;

#[derive(Clone, Copy)]
enum Handler {
    Unary(Unary),
    Stream(fn(Server, Requests) -> Answers),
}

/// One call of the protocol.
pub struct Method {
    /// Its path in gRPC.
    pub grpc: &'static str,
    /// Its paths in the gateway, below `/v3/`.
    pub gateway: &'static [&'static str],
    handler: Handler,
}

macro_rules! methods {
    ($($grpc:literal $gateway:tt $kind:ident $call:ident,)*) => {
        /// All calls that are served.
        pub const METHODS: &[Method] = &[$(Method { grpc: $grpc, gateway: &$gateway, handler: methods!(@$kind $call) }),*];
    };
    (@unary $call:ident) => {
        Handler::Unary(|server, request| {
            Box::pin(async move {
                let request = request.decode(server.shared.settings.max_message_bytes())?;
                Ok(Box::new(server.$call(request).await?) as Box<dyn Answer>)
            })
        })
    };
    (@stream $call:ident) => {
        Handler::Stream(|server, requests| {
            let most_bytes = server.shared.settings.max_message_bytes();
            let requests = requests.and_then(move |request| ready(request.decode(most_bytes))).boxed();
            server.$call(requests).map_ok(|answer| Box::new(answer) as Box<dyn Answer>).boxed()
        })
    };
}

methods! {
    "/etcdserverpb.KV/Range" ["kv/range"] unary range,
    "/etcdserverpb.KV/Put" ["kv/put"] unary put,
    "/etcdserverpb.KV/DeleteRange" ["kv/deleterange"] unary delete_range,
    "/etcdserverpb.KV/Txn" ["kv/txn"] unary txn,
    "/etcdserverpb.KV/Compact" ["kv/compaction"] unary compact,
    "/etcdserverpb.Watch/Watch" ["watch"] stream watch,
    "/etcdserverpb.Lease/LeaseGrant" ["lease/grant"] unary lease_grant,
    "/etcdserverpb.Lease/LeaseRevoke" ["lease/revoke", "kv/lease/revoke"] unary lease_revoke,
    "/etcdserverpb.Lease/LeaseKeepAlive" ["lease/keepalive"] stream lease_keep_alive,
    "/etcdserverpb.Lease/LeaseTimeToLive" ["lease/timetolive", "kv/lease/timetolive"] unary lease_time_to_live,
    "/etcdserverpb.Lease/LeaseLeases" ["lease/leases", "kv/lease/leases"] unary lease_leases,
    "/etcdserverpb.Cluster/MemberList" ["cluster/member/list"] unary member_list,
    "/etcdserverpb.Maintenance/Status" ["maintenance/status"] unary status,
    "/etcdserverpb.Maintenance/Alarm" ["maintenance/alarm"] unary alarm,
    "/etcdserverpb.Maintenance/MoveLeader" ["maintenance/transfer-leadership"] unary move_leader,
    "/grpc.health.v1.Health/Check" [] unary health_check,
}

impl Method {
    /// Whether both sides send any number of messages.
    pub fn is_stream(&self) -> bool {
        matches!(self.handler, Handler::Stream(_))
    }

    /// Carries out a call that is no stream.
    pub fn ask(
        &self,
        server: Server,
        needs_leader: bool,
        request: Encoded,
    ) -> impl Future<Output = Result<Box<dyn Answer>, Error>> + use<> {
        let answers = self.call(server, needs_leader, stream::iter([Ok(request)]).boxed());
        async { answers?.next().await.unwrap_or(Err(Error::STOPPED)) }
    }

    /// Carries out a call. With `needs_leader`, a member that knows no leader refuses it at once.
    pub fn call(&self, server: Server, needs_leader: bool, mut requests: Requests) -> Result<Answers, Error> {
        if needs_leader {
            server.check_leader()?;
        }
        Ok(match self.handler {
            Handler::Unary(call) => {
                let answer = async move {
                    call(server, requests.next().await.ok_or_else(|| Error::malformed("it is empty"))??).await
                };
                answer.into_stream().boxed()
            }
            Handler::Stream(call) => {
                let answers = call(server.clone(), requests);
                let interruption = async move { server.interruption(needs_leader).await }.boxed();
                let next = async |(mut answers, mut interruption): (Answers, BoxFuture<'static, Error>)| {
                    let answer = tokio::select! {
                        biased;
                        error = &mut interruption => return Err(error),
                        answer = answers.try_next() => answer?,
                    };
                    Ok(answer.map(|answer| (answer, (answers, interruption))))
                };
                stream::try_unfold((answers, interruption), next).boxed()
            }
        })
    }
}

impl Server {
    /// Completes when a call that could wait for ever must end.
    pub(super) async fn interruption(&self, needs_leader: bool) -> Error {
        let shared = &self.shared;
        let leaderless = async {
            if !needs_leader {
                pending::<()>().await;
            }
            loop {
                shared.until(|state| state.deadlines.leaderless_since().is_some()).await;
                let has_leader = shared.until(|state| state.deadlines.leaderless_since().is_none());
                if shared.env.timeout(LEADERLESS_FOR, has_leader).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = shared.closed() => Error::STOPPED,
            () = leaderless => Error::NO_LEADER.because(self.node.raft_node().why_no_leader()),
        }
    }

    /// Reads the whole body of a request, within the library's limits on its time and memory.
    pub(super) async fn read_body(&self, body: Body, most_bytes: usize) -> Result<Bytes, Error> {
        self.node.raft_node().read_body(body, most_bytes as u64).await.map_err(|error| match error {
            BodyError::TooLarge { size, .. } => too_large(size, most_bytes),
            BodyError::Overloaded { .. } => Error::TOO_MANY_REQUESTS.because(error),
            error => Error::new(Code::Cancelled, error.to_string()),
        })
    }
}

/// Whether the client wants no member without a leader. The gateway takes metadata with a prefix.
pub(super) fn needs_leader(headers: &HeaderMap) -> bool {
    ["hasleader", "grpc-metadata-hasleader"]
        .iter()
        .any(|name| headers.get(*name).is_some_and(|value| value == "true"))
}

/// The header that has the reason for an error.
pub(super) fn reason_of(error: &Error) -> HeaderMap {
    let Some(reason) = &error.reason else { return HeaderMap::new() };
    tracing::debug!(%error, "a call has failed");
    let printable: String = reason
        .chars()
        .map(|letter| if letter.is_ascii_graphic() { letter } else { ' ' })
        .take(1_000)
        .collect();
    let value = HeaderValue::try_from(printable.trim()).expect("it is printable");
    HeaderMap::from_iter([("raft-meta-reason".parse().expect("it is a name"), value)])
}
