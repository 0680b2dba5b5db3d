//! What a connection reveals about the client or peer at its other end.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use http::HeaderMap;

use crate::role::Role;
use crate::tls::Certified;
use crate::tokens::TokenSet;

/// The other end of a connection. The server adds it to the extensions of every request that it passes to the
/// application. Its `Display` output is meant for logs: the name in its certificate, and its address.
#[derive(Clone, Debug)]
pub struct Visitor(Arc<VisitorState>);

#[derive(Debug)]
struct VisitorState {
    remote: SocketAddr,
    address_serves: Role,
    certified: Option<Certified>,
    lacks_certificate: bool,
}

impl Visitor {
    pub(super) fn new(
        remote: SocketAddr,
        address_serves: Role,
        certified: Option<Certified>,
        requires_certificate: bool,
    ) -> Self {
        let lacks_certificate = requires_certificate && certified.is_none();
        Self(Arc::new(VisitorState { remote, address_serves, certified, lacks_certificate }))
    }

    /// The highest role that both its certificate and the address it connected to allow. A certificate
    /// limits it only with [`Tls::roles`](crate::Tls::roles). `None` if the certificate names no role, or [is
    /// missing](Self::lacks_certificate).
    pub fn role(&self) -> Option<Role> {
        let certified = match &self.0.certified {
            Some(certified) => certified.role?,
            None if self.0.lacks_certificate => return None,
            None => Role::Node,
        };
        Some(certified.at_most(self.0.address_serves))
    }

    /// The role for a request with these headers. If the node has `tokens`, only their holders have one.
    pub(super) fn role_with_token(&self, tokens: Option<&TokenSet>, headers: &HeaderMap) -> Option<Role> {
        let Some(tokens) = tokens else { return self.role() };
        Some(self.role()?.at_most(tokens.holder(headers)?.role()))
    }

    /// The address that it connected from.
    pub fn remote(&self) -> SocketAddr {
        self.0.remote
    }

    /// What logs call its certificate, if it has presented one.
    pub fn certificate_name(&self) -> Option<&str> {
        self.0.certified.as_ref().map(|certified| certified.name.as_str())
    }

    /// The highest role that is served at the address it connected to.
    pub fn address_serves(&self) -> Role {
        self.0.address_serves
    }

    /// Whether the server requires a certificate, and none was presented. The application sees such a request
    /// only for the paths of [`Tls::open_to_probes`](crate::Tls::open_to_probes).
    pub fn lacks_certificate(&self) -> bool {
        self.0.lacks_certificate
    }
}

impl fmt::Display for Visitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.certified {
            Some(Certified { name, .. }) => write!(f, "the certificate {name} at {}", self.0.remote),
            None => self.0.remote.fmt(f),
        }
    }
}
