//! The table of all calls. gRPC and the gateway differ only in how they frame and encode messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, pending, ready};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use openraft_node::BodyError;
use openraft_node::axum::body::Body;
use openraft_node::axum::extract::Request;
use openraft_node::axum::http::{HeaderMap, HeaderValue};
use openraft_node::engine::Timestamp;
use prost::Message;
use tonic::Code;

use super::calls::Call;
use super::{Answer, Server, Shared, stuck};
use crate::api::{Error, Json, PartLimit};

/// A stream that requires a leader ends after this long without one, or after three election timeouts if that
/// is longer. So clients leave a partitioned member, but stay through an election.
const LEADERLESS_FOR: Duration = Duration::from_secs(3);

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Some clients send the maximum timeout to mean no timeout.
const LONGEST_TIMEOUT: Duration = Duration::from_hours(24 * 365);

/// A request that has not been decoded yet.
#[derive(Debug)]
pub enum Encoded {
    /// Through gRPC.
    Protobuf(Bytes),
    /// Through the gateway. An empty body counts as `{}`.
    Json(Bytes),
}

/// How large a request may be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestLimits {
    pub(crate) max_bytes: usize,
    pub(crate) parts: PartLimit,
}

impl Encoded {
    pub(super) fn bytes(&self) -> u64 {
        let (Self::Protobuf(bytes) | Self::Json(bytes)) = self;
        bytes.len() as u64
    }

    pub(crate) fn decode<M: Message + Default + Json + 'static>(
        self,
        limits: RequestLimits,
    ) -> Result<M, Error> {
        let RequestLimits { max_bytes, parts } = limits;
        match &self {
            Self::Protobuf(bytes) => parts.check_protobuf::<M>(bytes)?,
            Self::Json(text) => parts.check_json::<M>(text)?,
        }
        let message = match self {
            Self::Protobuf(bytes) => return M::decode(bytes).map_err(Error::malformed),
            Self::Json(text) if text.trim_ascii().is_empty() => M::default(),
            Self::Json(text) => {
                // Parsing a bare `Value` can overflow the stack.
                let openraft_node::Json(value) = serde_json::from_slice(&text).map_err(Error::malformed)?;
                M::from_json(value).map_err(Error::malformed)?
            }
        };
        match message.encoded_len() {
            bytes if bytes > max_bytes => Err(too_large(Some(bytes as u64), max_bytes)),
            _ => Ok(message),
        }
    }
}

pub(super) fn too_large(bytes: Option<u64>, max_bytes: usize) -> Error {
    let bytes = bytes.map_or("more".to_owned(), |bytes| bytes.to_string());
    Error::new(
        Code::ResourceExhausted,
        format!("grpc: received message larger than max ({bytes} vs. {max_bytes})"),
    )
}

/// The metadata of a call.
#[derive(Clone, Debug, Default)]
pub struct Context {
    /// If set, a member that knows no leader refuses the call immediately.
    pub needs_leader: bool,
    /// The identity that the client claims.
    pub credentials: Credentials,
}

/// The identity that a client claims. A request carries its connection's credentials as an extension.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// The token that `Authenticate` issued.
    pub token: Option<Bytes>,
    /// The user that its certificate names.
    pub common_name: Option<Arc<str>>,
}

impl Context {
    /// Reads the metadata from the headers. Through the gateway, their names have a prefix.
    pub(super) fn of(request: &Request) -> Self {
        let headers = request.headers();
        let token = first_header(headers, &["token", "authorization", "grpc-metadata-token"])
            .filter(|token| !token.is_empty());
        let token =
            token.map(|token| Bytes::copy_from_slice(token.strip_prefix(b"Bearer ").unwrap_or(token)));
        Self {
            needs_leader: first_header(headers, &["hasleader", "grpc-metadata-hasleader"]) == Some(b"true"),
            credentials: Credentials { token, ..request.extensions().get().cloned().unwrap_or_default() },
        }
    }
}

/// The value of the first of `names` that is present.
fn first_header<'a>(headers: &'a HeaderMap, names: &[&str]) -> Option<&'a [u8]> {
    names.iter().find_map(|name| headers.get(*name)).map(HeaderValue::as_bytes)
}

/// The timeout that the client has set for its call, if any.
pub(super) fn timeout_of(headers: &HeaderMap) -> Result<Option<Duration>, Error> {
    let Some(header) = headers.get("grpc-timeout") else { return Ok(None) };
    let timeout = parse_timeout(header.as_bytes())
        .ok_or_else(|| Error::new(Code::Internal, "the grpc-timeout header is malformed"))?;
    Ok((timeout < LONGEST_TIMEOUT).then_some(timeout))
}

/// Parses gRPC's timeout format: up to eight digits, followed by a unit.
fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let amount: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_hours(amount),
        b'M' => Duration::from_mins(amount),
        b'S' => Duration::from_secs(amount),
        b'm' => Duration::from_millis(amount),
        b'u' => Duration::from_micros(amount),
        b'n' => Duration::from_nanos(amount),
        _ => return None,
    })
}

fn deadline_exceeded() -> Error {
    Error::new(Code::DeadlineExceeded, "context deadline exceeded")
}

/// The messages that a client sends in one call. A unary call has exactly one.
pub type Requests = BoxStream<'static, Result<Encoded, Error>>;
/// The messages that the client receives.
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
                let request = server.accept(request)?;
                Ok(Box::new(server.$call(request).await?) as Box<dyn Answer>)
            })
        })
    };
    (@pieces $call:ident) => {
        Handler::Unary(|server, request| {
            Box::pin(async move { server.$call(server.accept(request)?).await })
        })
    };
    // One request, and any number of answers. Through the gateway, the request may be missing.
    (@feed $call:ident) => {
        methods!(@feed $call, |answer| Box::new(answer) as Box<dyn Answer>)
    };
    (@boxed_feed $call:ident) => {
        methods!(@feed $call, std::convert::identity)
    };
    (@feed $call:ident, $boxed:expr) => {
        Handler::Stream(|server, mut requests| {
            let answers = async move {
                let request = requests.try_next().await?.unwrap_or(Encoded::Json(Bytes::new()));
                let request = server.accept(request)?;
                server.$call(request).await
            };
            answers.try_flatten_stream().map_ok($boxed).boxed()
        })
    };
    (@stream $call:ident) => {
        Handler::Stream(|server, requests| {
            let limits = server.shared.settings.request_limits();
            let requests = requests.and_then(move |request| ready(request.decode(limits))).boxed();
            server.$call(requests).map_ok(|answer| Box::new(answer) as Box<dyn Answer>).boxed()
        })
    };
}

methods! {
    "/etcdserverpb.KV/Range" ["kv/range"] pieces list,
    "/etcdserverpb.KV/RangeStream" [] feed range_stream,
    "/etcdserverpb.KV/Put" ["kv/put"] unary put,
    "/etcdserverpb.KV/DeleteRange" ["kv/deleterange"] unary delete_range,
    "/etcdserverpb.KV/Txn" ["kv/txn"] pieces txn_answer,
    "/etcdserverpb.KV/Compact" ["kv/compaction"] unary compact,
    "/etcdserverpb.Watch/Watch" ["watch"] stream notify,
    "/etcdserverpb.Lease/LeaseGrant" ["lease/grant"] unary lease_grant,
    "/etcdserverpb.Lease/LeaseRevoke" ["lease/revoke", "kv/lease/revoke"] unary lease_revoke,
    "/etcdserverpb.Lease/LeaseKeepAlive" ["lease/keepalive"] stream lease_keep_alive,
    "/etcdserverpb.Lease/LeaseTimeToLive" ["lease/timetolive", "kv/lease/timetolive"] unary lease_time_to_live,
    "/etcdserverpb.Lease/LeaseLeases" ["lease/leases", "kv/lease/leases"] unary lease_leases,
    "/etcdserverpb.Cluster/MemberList" ["cluster/member/list"] unary member_list,
    "/etcdserverpb.Cluster/MemberAdd" ["cluster/member/add"] unary member_add,
    "/etcdserverpb.Cluster/MemberRemove" ["cluster/member/remove"] unary member_remove,
    "/etcdserverpb.Cluster/MemberUpdate" ["cluster/member/update"] unary member_update,
    "/etcdserverpb.Cluster/MemberPromote" ["cluster/member/promote"] unary member_promote,
    "/etcdserverpb.Maintenance/Status" ["maintenance/status"] pieces whole_status,
    "/etcdserverpb.Maintenance/Alarm" ["maintenance/alarm"] unary alarm,
    "/etcdserverpb.Maintenance/MoveLeader" ["maintenance/transfer-leadership"] unary move_leader,
    "/etcdserverpb.Maintenance/Defragment" ["maintenance/defragment"] unary defragment,
    "/etcdserverpb.Maintenance/Hash" ["maintenance/hash"] unary hash,
    "/etcdserverpb.Maintenance/HashKV" ["maintenance/hashkv"] pieces whole_hash_kv,
    "/etcdserverpb.Maintenance/Snapshot" ["maintenance/snapshot"] boxed_feed whole_snapshot,
    "/etcdserverpb.Auth/AuthEnable" ["auth/enable"] unary auth_enable,
    "/etcdserverpb.Auth/AuthDisable" ["auth/disable"] unary auth_disable,
    "/etcdserverpb.Auth/AuthStatus" ["auth/status"] unary auth_status,
    "/etcdserverpb.Auth/Authenticate" ["auth/authenticate"] unary authenticate,
    "/etcdserverpb.Auth/UserAdd" ["auth/user/add"] unary user_add,
    "/etcdserverpb.Auth/UserGet" ["auth/user/get"] unary user_get,
    "/etcdserverpb.Auth/UserList" ["auth/user/list"] unary user_list,
    "/etcdserverpb.Auth/UserDelete" ["auth/user/delete"] unary user_delete,
    "/etcdserverpb.Auth/UserChangePassword" ["auth/user/changepw"] unary user_change_password,
    "/etcdserverpb.Auth/UserGrantRole" ["auth/user/grant"] unary user_grant_role,
    "/etcdserverpb.Auth/UserRevokeRole" ["auth/user/revoke"] unary user_revoke_role,
    "/etcdserverpb.Auth/RoleAdd" ["auth/role/add"] unary role_add,
    "/etcdserverpb.Auth/RoleGet" ["auth/role/get"] unary role_get,
    "/etcdserverpb.Auth/RoleList" ["auth/role/list"] unary role_list,
    "/etcdserverpb.Auth/RoleDelete" ["auth/role/delete"] unary role_delete,
    "/etcdserverpb.Auth/RoleGrantPermission" ["auth/role/grant"] unary role_grant_permission,
    "/etcdserverpb.Auth/RoleRevokePermission" ["auth/role/revoke"] unary role_revoke_permission,
    "/v3lockpb.Lock/Lock" ["lock/lock"] unary lock,
    "/v3lockpb.Lock/Unlock" ["lock/unlock"] unary unlock,
    "/v3electionpb.Election/Campaign" ["election/campaign"] unary campaign,
    "/v3electionpb.Election/Proclaim" ["election/proclaim"] unary proclaim,
    "/v3electionpb.Election/Leader" ["election/leader"] unary leader,
    "/v3electionpb.Election/Observe" ["election/observe"] feed observe,
    "/v3electionpb.Election/Resign" ["election/resign"] unary resign,
    "/grpc.health.v1.Health/Check" [] unary health_of_service,
    "/grpc.health.v1.Health/Watch" [] feed watch_health,
}

impl Method {
    /// Whether the server sends any number of messages.
    pub fn is_stream(&self) -> bool {
        matches!(self.handler, Handler::Stream(_))
    }

    /// The names of its service and of the method.
    pub(super) fn names(&self) -> (&'static str, &'static str) {
        self.grpc[1..].split_once('/').expect("a path has both")
    }

    /// Its type, as gRPC's metrics name it.
    pub(super) fn kind(&self) -> &'static str {
        match (self.is_stream(), self.grpc) {
            (false, _) => "unary",
            (true, "/etcdserverpb.Watch/Watch" | KEEP_ALIVE) => "bidi_stream",
            (true, _) => "server_stream",
        }
    }

    /// Executes a unary call.
    ///
    /// # Panics
    /// If the method is a stream.
    pub async fn ask(
        &self,
        server: Server,
        context: Context,
        request: Encoded,
    ) -> Result<Box<dyn Answer>, Error> {
        self.ask_until(server, context, None, request).await
    }

    pub(super) async fn ask_until(
        &self,
        mut server: Server,
        context: Context,
        deadline: Option<Timestamp>,
        request: Encoded,
    ) -> Result<Box<dyn Answer>, Error> {
        let Handler::Unary(handler) = self.handler else { panic!("{} is a stream", self.grpc) };
        let call = Call::begin(&mut server, self);
        call.record().set_request_bytes(request.bytes());
        let shared = server.shared.clone();
        shared.calls.record_request(self, &request);
        let answering = async {
            if context.needs_leader {
                server.check_is_led()?;
            }
            handler(server.serving(context.credentials).await?, request).await
        };
        let answer = tokio::select! {
            biased;
            error = shared.overdue(deadline) => Err(error),
            answer = call.record().scope(answering) => answer,
        };
        match answer {
            Ok(answer) => {
                call.record_answer(answer.protobuf_bytes());
                call.end();
                Ok(answer)
            }
            Err(error) => Err(call.fail(error)),
        }
    }

    /// Executes any call. A stream is authenticated only once, so it can outlive its token.
    pub fn call(
        &'static self,
        server: Server,
        context: Context,
        requests: Requests,
    ) -> Result<Answers, Error> {
        self.call_within(server, context, None, requests)
    }

    /// Like [`call`](Self::call). After `timeout`, the call ends with `DeadlineExceeded`, and a write may
    /// still take effect.
    pub fn call_within(
        &'static self,
        mut server: Server,
        context: Context,
        timeout: Option<Duration>,
        mut requests: Requests,
    ) -> Result<Answers, Error> {
        let shared = server.shared.clone();
        let needs_leader = context.needs_leader;
        let deadline = timeout.map(|timeout| shared.env.now() + timeout);
        let Handler::Stream(handler) = self.handler else {
            let answer = async move {
                let request = requests.next().await.ok_or_else(|| Error::malformed("it is empty"))??;
                self.ask_until(server, context, deadline, request).await
            };
            return Ok(answer.into_stream().boxed());
        };
        let call = Call::begin(&mut server, self);
        // A stuck member can still have the leader renew leases.
        let is_renewal = self.grpc == KEEP_ALIVE;
        let led = if is_renewal { Server::check_can_renew } else { Server::check_is_led };
        if needs_leader && let Err(error) = led(&server) {
            return Err(call.fail(error));
        }
        let requests = requests.inspect_ok(move |request| shared.calls.record_request(self, request)).boxed();
        let answers =
            server.clone().serving(context.credentials).map_ok(move |server| handler(server, requests));
        let interruption = async move {
            tokio::select! {
                biased;
                error = server.shared.overdue(deadline) => error,
                error = server.interruption(needs_leader && !is_renewal) => error,
                error = server.left_without_renewals(), if needs_leader && is_renewal => error,
            }
        };
        let streaming = StreamingCall {
            answers: answers.try_flatten_stream().boxed(),
            interruption: interruption.boxed(),
            call,
        };
        Ok(stream::try_unfold(streaming, StreamingCall::next).boxed())
    }
}

/// A streaming call in progress.
struct StreamingCall {
    answers: Answers,
    /// Completes when the call must end early.
    interruption: BoxFuture<'static, Error>,
    call: Call,
}

impl StreamingCall {
    async fn next(self) -> Result<Option<(Box<dyn Answer>, Self)>, Error> {
        let Self { mut answers, mut interruption, call } = self;
        let answer = tokio::select! {
            biased;
            error = &mut interruption => Err(error),
            answer = answers.try_next() => answer,
        };
        match answer {
            Ok(Some(answer)) => {
                call.begin_response();
                call.record_answer(answer.protobuf_bytes());
                Ok(Some((answer, Self { answers, interruption, call })))
            }
            Ok(None) => {
                call.end();
                Ok(None)
            }
            Err(error) => Err(call.fail(error)),
        }
    }
}

impl Shared {
    /// Completes at the deadline of a call.
    async fn overdue(&self, deadline: Option<Timestamp>) -> Error {
        match deadline {
            Some(deadline) if deadline <= self.env.now() => {}
            Some(deadline) => self.env.sleep_until(deadline).await,
            None => pending().await,
        }
        deadline_exceeded()
    }
}

impl Server {
    /// Decodes the only request of a call, and audits it.
    fn accept<M: Message + Default + Json + 'static>(&self, request: Encoded) -> Result<M, Error> {
        let message = request.decode(self.shared.settings.request_limits())?;
        self.audit_request(&message);
        Ok(message)
    }

    /// Completes when a call that could otherwise wait forever must end.
    pub(super) async fn interruption(&self, needs_leader: bool) -> Error {
        tokio::select! {
            biased;
            () = self.shared.closed() => Error::STOPPED,
            error = self.left_without_leader(), if needs_leader => error,
        }
    }

    /// Completes when this member is stuck, or has known no leader for longer than an election takes.
    pub(super) async fn left_without_leader(&self) -> Error {
        tokio::select! {
            biased;
            () = self.shared.until(|state| state.is_stuck) => stuck(),
            error = self.without_leader_for_long() => error,
        }
    }

    pub(super) async fn without_leader_for_long(&self) -> Error {
        let shared = &self.shared;
        let election_ms = self.node.config().election_timeout_min_ms;
        let patience = LEADERLESS_FOR.max(3 * Duration::from_millis(election_ms));
        loop {
            shared.until(|state| state.deadlines.leaderless_since().is_some()).await;
            let has_leader = shared.until(|state| state.deadlines.leaderless_since().is_none());
            if shared.env.timeout(patience, has_leader).await.is_err()
                && let Err(error) = self.check_leader()
            {
                return error;
            }
        }
    }

    /// Reads the whole body of a request, within the library's limits on its time and memory.
    pub(super) async fn read_body(&self, body: Body, max_bytes: usize) -> Result<Bytes, Error> {
        self.node.read_body(body, max_bytes as u64).await.map_err(|error| match error {
            BodyError::TooLarge { size, .. } => too_large(size, max_bytes),
            BodyError::Overloaded { .. } => Error::TOO_MANY_REQUESTS.because(error),
            error => Error::new(Code::Cancelled, error.to_string()),
        })
    }
}

/// Builds the header that carries the detailed reason for an error.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_up_to_eight_digits_and_a_unit() {
        let of = |text: &str| {
            timeout_of(&HeaderMap::from_iter([("grpc-timeout".parse().unwrap(), text.parse().unwrap())]))
        };
        for (text, nanos) in
            [("7n", 7), ("7u", 7_000), ("00000007m", 7_000_000), ("0S", 0), ("1M", 60_000_000_000)]
        {
            assert_eq!(of(text), Ok(Some(Duration::from_nanos(nanos))), "{text}");
        }
        assert_eq!(of("99999999H"), Ok(None));
        for wrong in ["", "S", "7", "7s", "-7S", "+7S", "1.5S", "123456789n"] {
            assert!(of(wrong).is_err(), "{wrong}");
        }
    }
}
