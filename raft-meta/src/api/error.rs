//! `Error`: why a call is refused or has failed.

use std::borrow::Cow;
use std::fmt;

use tonic::Code;

/// Why a call is refused or has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The gRPC status code.
    pub code: Code,
    /// The text, which etcd's client compares in full to recognize an error.
    pub message: Cow<'static, str>,
    /// Further detail for humans. It is sent in the header `raft-meta-reason`.
    pub reason: Option<String>,
}

macro_rules! errors {
    ($($name:ident: $code:ident, $text:literal;)*) => {
        impl Error {$(
            #[doc = concat!("`", $text, "`")]
            pub const $name: Self = Self { code: Code::$code, message: Cow::Borrowed(concat!("etcdserver: ", $text)), reason: None };
        )*}
    };
}

errors! {
    COMPACTED: OutOfRange, "mvcc: required revision has been compacted";
    FUTURE_REVISION: OutOfRange, "mvcc: required revision is a future revision";
    TOO_LARGE: InvalidArgument, "request is too large";
    EMPTY_KEY: InvalidArgument, "key is not provided";
    KEY_NOT_FOUND: InvalidArgument, "key not found";
    VALUE_PROVIDED: InvalidArgument, "value is provided";
    LEASE_PROVIDED: InvalidArgument, "lease is provided";
    DUPLICATE_KEY: InvalidArgument, "duplicate key given in txn request";
    TOO_MANY_OPERATIONS: InvalidArgument, "too many operations in txn request";
    INVALID_SORT: InvalidArgument, "invalid sort option";
    LEASE_NOT_FOUND: NotFound, "requested lease not found";
    LEASE_EXISTS: FailedPrecondition, "lease already exists";
    TTL_TOO_LARGE: OutOfRange, "too large lease TTL";
    NO_LEADER: Unavailable, "no leader";
    TIMED_OUT: Unavailable, "request timed out";
    STOPPED: Unavailable, "server stopped";
    NOT_LEADER: FailedPrecondition, "not leader";
    BAD_TRANSFEREE: FailedPrecondition, "bad leader transferee";
    TOO_MANY_REQUESTS: ResourceExhausted, "too many requests";
    NO_SPACE: ResourceExhausted, "mvcc: database space exceeded";
    CORRUPT: DataLoss, "corrupt cluster";
    MEMBER_NOT_FOUND: NotFound, "member not found";
    BAD_URLS: InvalidArgument, "given member URLs are invalid";
    URL_EXISTS: FailedPrecondition, "Peer URLs already exists";
    NOT_A_LEARNER: FailedPrecondition, "can only promote a learner member";
    LEARNER_NOT_READY: FailedPrecondition, "can only promote a learner member which is in sync with leader";
    TOO_FEW_MEMBERS: FailedPrecondition, "re-configuration failed due to not enough started members";
    NO_ROOT_USER: FailedPrecondition, "root user does not exist";
    NO_ROOT_ROLE: FailedPrecondition, "root user does not have root role";
    USER_EMPTY: InvalidArgument, "user name is empty";
    USER_EXISTS: FailedPrecondition, "user name already exists";
    USER_NOT_FOUND: FailedPrecondition, "user name not found";
    ROLE_EMPTY: InvalidArgument, "role name is empty";
    ROLE_EXISTS: FailedPrecondition, "role name already exists";
    ROLE_NOT_FOUND: FailedPrecondition, "role name not found";
    ROLE_NOT_GRANTED: FailedPrecondition, "role is not granted to the user";
    PERMISSION_NOT_GIVEN: InvalidArgument, "permission not given";
    PERMISSION_NOT_GRANTED: FailedPrecondition, "permission is not granted to the role";
    PERMISSION_DENIED: PermissionDenied, "permission denied";
    AUTH_FAILED: InvalidArgument, "authentication failed, invalid user ID or password";
    AUTH_NOT_ENABLED: FailedPrecondition, "authentication is not enabled";
    INVALID_TOKEN: Unauthenticated, "invalid auth token";
    INVALID_AUTH_MANAGEMENT: InvalidArgument, "invalid auth management";
}

impl Error {
    /// An error whose text no client compares.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into().into(), reason: None }
    }

    /// The request cannot be decoded.
    pub fn malformed(cause: impl fmt::Display) -> Self {
        Self::new(Code::InvalidArgument, format!("malformed request: {cause}"))
    }

    /// Adds a reason.
    #[must_use]
    pub fn because(self, reason: impl fmt::Display) -> Self {
        Self { reason: Some(reason.to_string()), ..self }
    }

    /// The same error with `message`, followed by the reason. Most clients show nothing but the message.
    pub(crate) fn spelled_out(self, message: &str) -> Self {
        match &self.reason {
            Some(reason) => Self { message: format!("{message}: {reason}").into(), ..self },
            None => self,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.reason.iter().try_for_each(|reason| write!(f, " ({reason})"))
    }
}
