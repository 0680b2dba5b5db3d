//! Who has sent a request.

use std::net::{IpAddr, SocketAddr};

use openraft_network_http::{TokenHolder, Visitor};

/// Where a request comes from. It is only formatted if a view needs it.
#[derive(Clone, Debug)]
pub(crate) enum Origin {
    /// A connection to one of the node's addresses, and the token that the request had.
    Port(Visitor, Option<TokenHolder>),
    /// A connection to the application's own server.
    ApplicationServer(Option<SocketAddr>),
    /// A call outside any request.
    Application,
    LeaderJob,
}

impl Origin {
    pub(super) fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Port(visitor, _) => Some(visitor.remote().ip()),
            Self::ApplicationServer(address) => address.map(|address| address.ip()),
            Self::Application | Self::LeaderJob => None,
        }
    }

    /// Describes the caller for a log. `user` is the name that the application has authenticated.
    pub(crate) fn describe(&self, user: Option<&str>) -> String {
        let connection = match self {
            Self::Port(visitor, Some(token)) => format!("{token}, from {visitor}"),
            Self::Port(visitor, None) => visitor.to_string(),
            Self::ApplicationServer(Some(address)) => address.to_string(),
            Self::ApplicationServer(None) => "a client of the application's own server".to_owned(),
            Self::Application => "the application".to_owned(),
            Self::LeaderJob => "a leader job".to_owned(),
        };
        with_user(user, connection)
    }

    /// Like [`describe`](Self::describe), but the same for all connections of one client.
    pub(super) fn describe_client(&self, user: Option<&str>) -> String {
        let Some(ip) = self.ip() else { return self.describe(user) };
        let mut client = ip.to_string();
        if let Self::Port(visitor, token) = self {
            if let Some(name) = visitor.certificate_name() {
                client = format!("the certificate {name} at {client}");
            }
            if let Some(token) = token {
                client = format!("{token}, from {client}");
            }
        }
        with_user(user, client)
    }
}

fn with_user(user: Option<&str>, connection: String) -> String {
    match user {
        Some(user) => format!("the user {}, from {connection}", super::key_text::text_of(user.as_bytes())),
        None => connection,
    }
}
