//! Authentication and authorization. `docs/security.md` explains the rules to operators.
//!
//! A request passes two checks. [`Gate::admit`] identifies the sender before anything else sees the request.
//! [`Gate::permit`] compares the sender's role with the one that the route needs, and refuses requests from foreign
//! web pages (`origins`). Admin requests and denials go to the audit log. Only the `probes` are answered without credentials.

pub(crate) mod origins;
pub(crate) mod probes;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use hyper::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Request, Response, StatusCode};
use openraft_adapters::Env;
use openraft_client::Token;
use openraft_client::api::{Code, TOKEN_CHALLENGE};
use openraft_network_http::{Role, TokenHolder, Visitor};

use self::origins::{Origins, Server};
use self::probes::{Probe, ProbePaths};
use super::recording::Target;
use crate::base::answers::refusal;
use crate::cluster::rejoin::REJOIN_PATH;
use crate::host::Host;
use crate::records::origin::Origin;
use crate::records::record::RequestRecord;
use crate::records::recorder::{Purpose, Recorder};

/// How long to keep reading the body of a refused request.
const DISCARD_BODY_TIMEOUT: Duration = Duration::from_secs(2);

/// The sender of a request. Application routes can extract it with axum's `Extension<Caller>`. Its `Display`
/// output is meant for logs and never contains a token.
#[derive(Clone, Debug)]
pub struct Caller {
    visitor: Visitor,
    token: Option<TokenHolder>,
    role: Role,
}

impl Caller {
    /// Returns the highest role allowed by all of the caller's certificate, its token and the address that it
    /// connected to. This is [`Role::Node`] if none of them sets a limit.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Whether the caller connected to the address for peers. If not, it may be unable to reach the other nodes'
    /// peer addresses.
    pub(crate) fn is_at_address_for_peers(&self) -> bool {
        self.visitor.address_serves() == Role::Node
    }

    pub(super) fn origin_of<B>(request: &Request<B>) -> Origin {
        let extensions = request.extensions();
        match (extensions.get::<Self>(), extensions.get::<Visitor>()) {
            (Some(caller), _) => Origin::Port(caller.visitor.clone(), caller.token.clone()),
            (None, Some(visitor)) => Origin::Port(visitor.clone(), None),
            (None, None) => Origin::ApplicationServer(None),
        }
    }

    fn needs(&self, needed: Role) -> Result<(), Denied> {
        if self.role.includes(needed) {
            return Ok(());
        }
        Err(Denied::Forbidden(match self.visitor.address_serves() {
            serves if !serves.includes(needed) => format!(
                "this request needs the role {needed}, but this address allows at most the role {serves}: \
                 use another of the node's addresses"
            ),
            _ => format!("this request needs the role {needed}, but {self} has only the role {}", self.role),
        }))
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.token {
            Some(token) => write!(f, "{token}, from {}", self.visitor),
            None => self.visitor.fmt(f),
        }
    }
}

/// A request that has passed authentication.
pub(crate) enum Admitted {
    Caller(Caller),
    /// A request without credentials. The application never sees it.
    Probe(Probe),
}

/// Why a request is refused.
#[derive(Debug)]
pub(crate) enum Denied {
    NoToken,
    Forbidden(String),
}

/// The node's access control settings.
pub(crate) struct Gate {
    pub(crate) env: Env,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) token: Option<Token>,
    pub(crate) probes: ProbePaths,
    pub(crate) origins: Origins,
    /// How many bytes of a body to read before a refusal.
    pub(crate) max_request_bytes: usize,
}

impl Gate {
    pub(crate) fn on(host: &Host) -> &Arc<Self> {
        host.features.get()
    }

    /// Identifies the sender of `request`.
    pub(crate) fn admit<B>(&self, request: &Request<B>) -> Result<Admitted, Denied> {
        self.identify(request).inspect_err(|denied| self.audit_denial(request, denied))
    }

    fn identify<B>(&self, request: &Request<B>) -> Result<Admitted, Denied> {
        let visitor = request.extensions().get::<Visitor>().expect("the server names every visitor");
        let token = self.token.as_ref().and_then(|token| token.holder(request.headers()));
        let lacks_token = self.token.is_some() && token.is_none();
        if !lacks_token && let Some(role) = visitor.role() {
            let role = token.as_ref().map_or(role, |token| role.at_most(token.role()));
            return Ok(Admitted::Caller(Caller { visitor: visitor.clone(), token, role }));
        }
        // A wrong token fails even a probe, so that whoever checks the node notices the mistake.
        let has_wrong_token = lacks_token && request.headers().contains_key(AUTHORIZATION);
        match self.probes.probe(request.method(), request.uri().path()) {
            Some(probe) if !has_wrong_token => Ok(Admitted::Probe(probe)),
            #[cfg(feature = "routes")]
            _ if !has_wrong_token && super::page::is_page_request(request) => {
                Ok(Admitted::Probe(Probe::Page))
            }
            #[cfg(feature = "routes")]
            _ if !has_wrong_token && super::page::is_root_in_a_browser(request) => {
                Ok(Admitted::Probe(Probe::Root))
            }
            _ if lacks_token => Err(Denied::NoToken),
            _ => Err(Denied::Forbidden(format!(
                "{visitor} has no role: it needs a DNS name such as client.CLUSTER, where CLUSTER is this \
                 cluster's name"
            ))),
        }
    }

    /// Authorizes `request` for a route that needs this role. A request from the application's own server has no
    /// [`Caller`]; that server is responsible for checking credentials.
    pub(crate) fn permit<B>(&self, request: &Request<B>, needed: Role) -> Result<(), Denied> {
        let decision = self.judge(request, needed);
        match (&decision, needed) {
            (Err(denied), Role::Operator) => {
                let origin = Caller::origin_of(request);
                self.recorder.audit.log_admin_denial(&origin, &admin_summary(request), denied.reason());
                set_purpose(Purpose::Unreported);
            }
            (Err(denied), _) => self.audit_denial(request, denied),
            (Ok(()), Role::Operator) => audit_admin_request(request),
            (Ok(()), Role::Client) => {}
            // This makes the node give up its store.
            (Ok(()), Role::Node) if request.uri().path() == REJOIN_PATH => {
                let by = Caller::origin_of(request).describe(None);
                self.recorder.audit.log_admin_start(&admin_summary(request), &by);
            }
            (Ok(()), _) => set_purpose(Purpose::Background),
        }
        decision
    }

    /// Authorizes `request` for a route of the application. This checks only the role, because the application may deliberately
    /// serve pages of other origins. Its probes need no role.
    #[cfg(feature = "routes")]
    pub(super) fn permit_client<B>(&self, request: &Request<B>) -> Result<(), Denied> {
        let is_probe = self.probes.probe(request.method(), request.uri().path()).is_some();
        match request.extensions().get::<Caller>() {
            Some(caller) if !is_probe => {
                caller.needs(Role::Client).inspect_err(|denied| self.audit_denial(request, denied))
            }
            _ => Ok(()),
        }
    }

    /// Whether the response to `request` may name keys and callers. The application's own server may be open to monitors.
    #[cfg(feature = "routes")]
    pub(super) fn may_show_keys<B>(&self, request: &Request<B>) -> bool {
        request.extensions().get::<Caller>().is_some() && self.judge(request, Role::Operator).is_ok()
    }

    fn judge<B>(&self, request: &Request<B>, needed: Role) -> Result<(), Denied> {
        let mut server = Server::OfApplication;
        if let Some(caller) = request.extensions().get::<Caller>() {
            caller.needs(needed)?;
            server = Server::OfNode;
        }
        self.origins.judge(request, needed, server).map_err(Denied::Forbidden)
    }

    fn audit_denial<B>(&self, request: &Request<B>, denied: &Denied) {
        let summary = Target::of(request).summary();
        self.recorder.audit.log_denial(&Caller::origin_of(request), &summary, denied.reason());
        set_purpose(Purpose::Unreported);
    }

    /// Reads and discards the body of a request that is answered without it. If the connection were closed with
    /// unread data, the client might not receive the response.
    pub(crate) async fn discard_body(&self, mut body: impl Body<Data = Bytes> + Unpin) {
        let discarding = async {
            let mut read = 0;
            while read <= self.max_request_bytes
                && let Some(frame) = body.frame().await.and_then(Result::ok)
            {
                read += frame.data_ref().map_or(0, Bytes::len);
            }
        };
        let _ = self.env.timeout(DISCARD_BODY_TIMEOUT, discarding).await;
    }
}

fn set_purpose(purpose: Purpose) {
    RequestRecord::with_current(|record| record.set_purpose(purpose));
}

/// Marks a request for an admin route of the application. Its path may contain keys, and its query string secrets.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "routes"), allow(dead_code, reason = "only routes are marked"))]
pub(super) struct ApplicationRoute;

fn is_for_application<B>(request: &Request<B>) -> bool {
    request.extensions().get::<ApplicationRoute>().is_some()
}

fn admin_summary<B>(request: &Request<B>) -> String {
    let summary = Target::of(request).summary();
    match request.uri().query() {
        Some(query) if !is_for_application(request) => format!("{summary}?{query}"),
        _ => summary,
    }
}

fn audit_admin_request<B>(request: &Request<B>) {
    let record = RequestRecord::current().expect("the guard of an admin route opens a record");
    record.audit_as_admin(admin_summary(request));
    if !is_for_application(request) {
        record.set_public_summary(Target::of(request).summary());
    }

    // Previews, and the parts of a backup that nodes fetch from each other, would crowd out the recent admin requests.
    let uri = request.uri();
    let is_whole_backup =
        uri.path().ends_with("/backup") && !uri.query().is_some_and(|query| query.contains("group_id="));
    let is_usage_page = uri.path().ends_with("/cluster/usage");
    if is_usage_page || (request.method().is_safe() && !is_whole_backup) {
        record.set_purpose(Purpose::Inquiry);
    }
}

impl Denied {
    fn reason(&self) -> &str {
        match self {
            Self::NoToken => "it has no valid token",
            Self::Forbidden(reason) => reason,
        }
    }

    /// Both kinds have the code `unauthorized`, from which clients of all releases know that nothing was
    /// done.
    pub(crate) fn answer(&self) -> Response<Full<Bytes>> {
        match self {
            Self::NoToken => {
                let message = "this node requires a token: send it in the header `Authorization: Bearer \
                    TOKEN`, or use --token-file on the command line";
                let mut answer = refusal(Code::Unauthorized, message);
                answer.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(TOKEN_CHALLENGE));
                answer
            }
            Self::Forbidden(reason) => {
                let mut answer = refusal(Code::Unauthorized, reason);
                *answer.status_mut() = StatusCode::FORBIDDEN;
                answer
            }
        }
    }
}
