//! What the library's request records say about etcd's calls: their names, keys and outcomes, and which of them are audited.

use std::any::Any;
use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use openraft_node::axum::extract::Request;
use openraft_node::axum::http::HeaderMap;
use openraft_node::{OpenRequest, Operation, RequestOutcome, RequestRecord};
use tonic::Code;

use super::calls::CODES;
use super::{Method, Server};
use crate::api::{
    AlarmAction, AlarmRequest, AuthenticateRequest, CompactionRequest, Error, MemberAddRequest,
    MemberChangeRequest, MoveLeaderRequest, Name, Op, RequestOp, ResponseOp, RoleGrantPermissionRequest,
    RoleName, RoleRevokePermissionRequest, Span, TxnRequest, UserAddRequest, UserChangePasswordRequest,
    UserGrantRoleRequest, UserRevokeRoleRequest,
};
use crate::store::Caller;

/// The address of a connection's client. Its requests carry this as an extension.
#[derive(Clone, Copy)]
pub(super) struct ClientAddress(pub(super) SocketAddr);

/// Where a call comes from.
#[derive(Clone, Default)]
pub(super) struct Source {
    address: Option<SocketAddr>,
    /// Its headers, if they have a trace context.
    trace_headers: Option<Arc<HeaderMap>>,
}

impl Source {
    pub(super) fn of(request: &Request) -> Self {
        let address = request.extensions().get().map(|ClientAddress(address)| *address);
        let headers = request.headers();
        Self { address, trace_headers: headers.contains_key("traceparent").then(|| headers.clone().into()) }
    }
}

/// The call for which a [`Server`] handle acts.
#[derive(Clone)]
pub(super) struct CurrentCall {
    record: RequestRecord,
    name: &'static str,
    audit: Audit,
}

/// How the audit log treats the calls of a method. It gets the denials of all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Audit {
    /// It gets only the writes to audited keys.
    Keys,
    /// One line when the call ends.
    Inquiry,
    /// One line before the call runs, and one when it ends.
    Admin,
}

impl Audit {
    /// A method that is added to one of the three services counts as [`Admin`](Self::Admin), unless it is listed here.
    fn of(method: &Method) -> Self {
        match method.names() {
            // Health checks and client libraries poll these. A change of the alarms is audited once it is decoded.
            (_, "MemberList" | "Status" | "Alarm") => Self::Keys,
            (
                _,
                "Authenticate" | "AuthStatus" | "UserGet" | "UserList" | "RoleGet" | "RoleList" | "Hash"
                | "HashKV",
            ) => Self::Inquiry,
            (_, "Compact") => Self::Admin,
            ("etcdserverpb.Auth" | "etcdserverpb.Cluster" | "etcdserverpb.Maintenance", _) => Self::Admin,
            _ => Self::Keys,
        }
    }
}

impl Server {
    /// Opens the record of a call of `method`, for which this handle acts from now on.
    pub(super) fn open_record(&mut self, method: &Method) -> OpenRequest {
        let Source { address, trace_headers } = &self.source;
        let request = self
            .node
            .raft_node()
            .open_request(*address, trace_headers.as_deref().unwrap_or(&HeaderMap::new()));
        let (_, name) = method.names();
        let audit = Audit::of(method);
        let record = request.record().clone();
        record.set_name(name);
        if audit != Audit::Keys {
            // The call may end before it is decoded.
            record.audit(name);
        }
        self.call = Some(CurrentCall { record, name, audit });
        request
    }

    /// Like [`open_record`](Self::open_record), for work that this member does after a call has ended.
    pub(super) fn open_record_of_cleanup(&mut self, name: &'static str) -> OpenRequest {
        let request = self.node.raft_node().open_request(self.source.address, &HeaderMap::new());
        let record = request.record().clone();
        record.set_name(name);
        self.call = Some(CurrentCall { record, name, audit: Audit::Keys });
        self.record_user(self.caller.as_deref());
        request
    }

    pub(super) fn record_user(&self, caller: Option<&Caller>) {
        if let (Some(record), Some(caller)) = (self.record(), caller)
            && !caller.name.is_empty()
        {
            record.set_user(&caller.name);
        }
    }

    pub(super) fn record(&self) -> Option<&RequestRecord> {
        self.call.as_ref().map(|call| &call.record)
    }

    /// Audits the decoded `request` of an admin call.
    pub(super) fn audit_request(&self, request: &dyn Any) {
        let Some(CurrentCall { record, name, audit }) = &self.call else { return };
        let changes_alarms =
            request.downcast_ref::<AlarmRequest>().is_some_and(|alarm| alarm.action() != AlarmAction::Get);
        if *audit == Audit::Keys && !changes_alarms {
            return;
        }
        let summary = match arguments_of(request) {
            Some(arguments) => format!("{name} {arguments}"),
            None => (*name).to_owned(),
        };
        match audit {
            Audit::Inquiry => record.audit(summary),
            _ if self.lacks_credentials() => record.audit(summary),
            Audit::Admin | Audit::Keys => record.audit_as_admin(summary),
        }
    }

    /// Whether the call will be denied, unless authentication has just been disabled. Such a call must not cause lines in the
    /// audit log that have no rate limit, so its writes are added only once they have succeeded.
    pub(super) fn lacks_credentials(&self) -> bool {
        let is_anonymous = self.caller.as_ref().is_none_or(|caller| caller.name.is_empty());
        is_anonymous && self.shared.state().head.auth_enabled_at.is_some()
    }

    /// Adds the reads and writes of `request`, which has passed [`check`](crate::api::check), to the record.
    pub(super) fn record_operations(&self, request: &RequestOp) {
        let Some(record) = self.record() else { return };
        match request.op() {
            Some(Op::Txn(txn)) => add_transaction(record, txn),
            _ => add_operation(record, request, Condition::Always),
        }
    }

    /// The writes that were added have taken effect, even if the call fails later.
    pub(super) fn record_written(&self, response: &ResponseOp) {
        let Some(record) = self.record() else { return };
        if let Some(txn) = &response.response_txn {
            record.set_status(if txn.succeeded { "compare succeeded" } else { "compare failed" });
        }
        record.end_writes(RequestOutcome::Ok);
    }

    pub(super) fn record_revocation(&self, lease: i64) {
        if let Some(record) = self.record() {
            record.add_write(
                Operation::new("LeaseRevoke").unknown_keys().detail(format_args!("lease {lease:x}")),
            );
        }
    }

    pub(super) fn record_read(&self, span: &Span) {
        if let Some(record) = self.record() {
            record.add_read(operation_on("Range", span));
        }
    }

    pub(super) fn expect_to_wait(&self) {
        if let Some(record) = self.record() {
            record.expect_to_wait();
        }
    }

    pub(super) fn record_denied_watch(&self, span: &Span) {
        if let Some(record) = self.record() {
            record.audit_denial(operation_on("Watch", span));
        }
    }
}

/// When a transaction runs one of its operations.
#[derive(Clone, Copy)]
enum Condition {
    Always,
    OnSuccess,
    OnFailure,
    /// The record has only the result of the outermost compare.
    Nested,
}

impl Condition {
    fn text(self) -> Option<&'static str> {
        match self {
            Self::Always => None,
            Self::OnSuccess => Some("if the compare succeeds"),
            Self::OnFailure => Some("if the compare fails"),
            Self::Nested => Some("if a nested compare selects it"),
        }
    }
}

fn add_transaction(record: &RequestRecord, txn: &TxnRequest) {
    let on_success = if txn.compare.is_empty() { Condition::Always } else { Condition::OnSuccess };
    for request in &txn.success {
        add_operation(record, request, on_success);
    }
    for request in &txn.failure {
        add_operation(record, request, Condition::OnFailure);
    }
}

fn add_operation(record: &RequestRecord, request: &RequestOp, condition: Condition) {
    match request.op() {
        None => {}
        Some(Op::Range(range)) => record.add_read(operation_on("Range", &range.span())),
        Some(Op::Put(put)) => {
            record.add_write(with_detail(Operation::new("Put").key(&put.key), put.lease, condition))
        }
        Some(Op::Delete(delete)) => {
            let deletion = operation_on("DeleteRange", &Span::new(&delete.key, &delete.range_end));
            record.add_write(with_detail(deletion, 0, condition));
        }
        Some(Op::Txn(txn)) => {
            for inner in txn.success.iter().chain(&txn.failure) {
                add_operation(record, inner, Condition::Nested);
            }
        }
    }
}

fn with_detail(write: Operation, lease: i64, condition: Condition) -> Operation {
    match (lease, condition.text()) {
        (0, None) => write,
        (0, Some(condition)) => write.detail(condition),
        (lease, None) => write.detail(format_args!("lease {lease:x}")),
        (lease, Some(condition)) => write.detail(format_args!("lease {lease:x}, {condition}")),
    }
}

fn operation_on(name: &'static str, span: &Span) -> Operation {
    let operation = Operation::new(name);
    let start = span.start();
    if span.is_single() {
        return operation.key(start);
    }
    let end = span.end();
    if end.as_ref().is_some_and(|end| is_end_of_prefix(start, end)) {
        return operation.prefix(start);
    }
    operation.range(start, end.as_deref())
}

/// Clients select a prefix by adding one to its last byte.
fn is_end_of_prefix(prefix: &[u8], end: &[u8]) -> bool {
    match (prefix.split_last(), end.split_last()) {
        (Some((last, stem)), Some((end_last, end_stem))) => {
            stem == end_stem && last.checked_add(1) == Some(*end_last)
        }
        _ => false,
    }
}

/// The arguments of an admin call. Each field is named here, so that no password can slip in.
fn arguments_of(request: &dyn Any) -> Option<String> {
    if let Some(AuthenticateRequest { name, .. }) = request.downcast_ref() {
        Some(format!("user={name:?}"))
    } else if let Some(UserAddRequest { name, .. }) = request.downcast_ref() {
        Some(format!("user={name:?}"))
    } else if let Some(UserChangePasswordRequest { name, .. }) = request.downcast_ref() {
        Some(format!("user={name:?}"))
    } else if let Some(Name { name }) = request.downcast_ref() {
        Some(format!("name={name:?}"))
    } else if let Some(RoleName { role }) = request.downcast_ref() {
        Some(format!("role={role:?}"))
    } else if let Some(UserGrantRoleRequest { user, role }) = request.downcast_ref() {
        Some(format!("user={user:?} role={role:?}"))
    } else if let Some(UserRevokeRoleRequest { name, role }) = request.downcast_ref() {
        Some(format!("user={name:?} role={role:?}"))
    } else if let Some(RoleGrantPermissionRequest { name, perm }) = request.downcast_ref() {
        let permission = perm.clone().unwrap_or_default();
        Some(format!(
            "role={name:?} type={:?} {}",
            permission.kind(),
            range_text(&permission.key, &permission.range_end)
        ))
    } else if let Some(RoleRevokePermissionRequest { role, key, range_end }) = request.downcast_ref() {
        Some(format!("role={role:?} {}", range_text(key, range_end)))
    } else if let Some(MemberAddRequest { peer_urls, is_learner }) = request.downcast_ref() {
        Some(format!("peer_urls={peer_urls:?} learner={is_learner}"))
    } else if let Some(MemberChangeRequest { id, peer_urls }) = request.downcast_ref() {
        Some(format!("member={id:x} peer_urls={peer_urls:?}"))
    } else if let Some(MoveLeaderRequest { target_id }) = request.downcast_ref() {
        Some(format!("member={target_id:x}"))
    } else if let Some(CompactionRequest { revision, .. }) = request.downcast_ref() {
        Some(format!("revision={revision}"))
    } else {
        let alarm: &AlarmRequest = request.downcast_ref()?;
        Some(format!("action={:?} alarm={:?} member={:x}", alarm.action(), alarm.alarm(), alarm.member_id))
    }
}

fn range_text(key: &Bytes, range_end: &Bytes) -> String {
    format!("key=\"{}\" range_end=\"{}\"", key.escape_ascii(), range_end.escape_ascii())
}

/// Ends the record of a call that has failed.
pub(super) fn finish_with_error(request: OpenRequest, error: &Error) {
    // Other messages may quote the request.
    let status = match error.message {
        Cow::Borrowed(message) => message.trim_start_matches("etcdserver: "),
        Cow::Owned(_) => CODES[error.code as usize],
    };
    request.record().set_status(status);
    request.finish(outcome_of(error));
}

fn outcome_of(error: &Error) -> RequestOutcome {
    let is = |known: Error| error.message == known.message;
    match error.code {
        Code::PermissionDenied | Code::Unauthenticated => RequestOutcome::Denied,
        // As in etcd, a wrong password and missing credentials are invalid arguments.
        _ if is(Error::AUTH_FAILED) || is(Error::USER_EMPTY) => RequestOutcome::Denied,
        _ if is(Error::TOO_MANY_REQUESTS) => RequestOutcome::Overloaded,
        _ if is(Error::TIMED_OUT) => RequestOutcome::Unknown,
        Code::Unavailable | Code::DataLoss => RequestOutcome::Unavailable,
        Code::Cancelled | Code::DeadlineExceeded => RequestOutcome::Cancelled,
        // As in etcd, ordinary answers such as "election: no leader" have the code `Unknown`.
        Code::Internal => RequestOutcome::Unknown,
        _ => RequestOutcome::Rejected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_arguments_of_a_call_never_include_a_password() {
        let name = || "alice".to_owned();
        let secret = || "secret".to_owned();
        let requests: [&dyn Any; 3] = [
            &AuthenticateRequest { name: name(), password: secret() },
            &UserAddRequest { name: name(), password: secret(), hashed_password: secret(), options: None },
            &UserChangePasswordRequest { name: name(), password: secret(), hashed_password: secret() },
        ];
        for request in requests {
            assert_eq!(arguments_of(request).unwrap(), r#"user="alice""#);
        }
    }

    #[test]
    fn a_span_is_a_key_a_prefix_or_a_range() {
        let of = |key: &'static str, end: &'static str| {
            operation_on("Range", &Span::new(&key.into(), &end.into()))
        };
        assert_eq!(of("/a/", ""), Operation::new("Range").key("/a/"));
        assert_eq!(of("/a/", "/a0"), Operation::new("Range").prefix("/a/"));
        assert_eq!(of("/a/", "/b"), Operation::new("Range").range("/a/", Some(b"/b")));
        assert_eq!(of("/a/", "\0"), Operation::new("Range").range("/a/", None));
    }
}
