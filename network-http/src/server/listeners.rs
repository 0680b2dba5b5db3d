//! The addresses of a server.

use std::future::poll_fn;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;

use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::role::Role;
use crate::socket::{Listener, Socket};

/// Where a server listens: the address that its peers know, and optionally others that serve fewer roles.
#[derive(Debug)]
pub struct Listeners {
    sockets: Vec<(Listener, Role)>,
    pub(super) max_streams: u32,
    pub(super) operator_paths: OperatorPaths,
    pub(super) unsent_bytes: u64,
    /// The channel holds only a `bool`, which a panic cannot leave half changed.
    takes_clients: Option<Arc<AssertUnwindSafe<watch::Receiver<bool>>>>,
}

/// The paths of probes and admin requests, which are served even if clients hold all their connections.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct OperatorPaths {
    /// Whole paths.
    pub listed: Vec<String>,
    /// Recognizes further ones.
    pub rule: Option<fn(&str) -> bool>,
}

impl OperatorPaths {
    pub(super) fn contains(&self, path: &str) -> bool {
        self.listed.iter().any(|listed| listed == path) || self.rule.is_some_and(|rule| rule(path))
    }
}

impl Listeners {
    /// The default of [`max_streams`](Self::max_streams), and its lower limit.
    pub const DEFAULT_MAX_STREAMS: u32 = 256;

    /// The default of [`unsent_bytes`](Self::unsent_bytes).
    #[doc(hidden)]
    pub const DEFAULT_UNSENT_BYTES: u64 = 512 << 20;

    /// The address for peers. It serves every role.
    pub fn new(for_peers: TcpListener) -> Self {
        Self::of(vec![(for_peers.into(), Role::Node)])
    }

    /// Addresses with the highest role that each serves. The one for peers comes first.
    #[doc(hidden)]
    pub fn of(listeners: Vec<(Listener, Role)>) -> Self {
        Self {
            sockets: listeners,
            max_streams: Self::DEFAULT_MAX_STREAMS,
            operator_paths: OperatorPaths::default(),
            takes_clients: None,
            unsent_bytes: Self::DEFAULT_UNSENT_BYTES,
        }
    }

    /// Sets how much memory the responses that wait for clients may take.
    #[doc(hidden)]
    #[must_use]
    pub fn unsent_bytes(self, unsent_bytes: u64) -> Self {
        Self { unsent_bytes, ..self }
    }

    /// Delays the HTTP/2 handshake of new gRPC connections while `takes_clients` is false, except at the addresses for peers.
    #[doc(hidden)]
    #[must_use]
    pub fn hold_back_grpc(self, takes_clients: watch::Receiver<bool>) -> Self {
        Self { takes_clients: Some(Arc::new(AssertUnwindSafe(takes_clients))), ..self }
    }

    pub(super) fn takes_clients(&self) -> Option<watch::Receiver<bool>> {
        self.takes_clients.as_ref().map(|receiver| receiver.0.clone())
    }

    /// Sets the paths that may use the connections reserved for probes and operators.
    #[doc(hidden)]
    #[must_use]
    pub fn operator_paths(self, operator_paths: OperatorPaths) -> Self {
        Self { operator_paths, ..self }
    }

    /// Raises the number of requests that may be in progress on one HTTP/2 connection. Peers rely on the
    /// default, so a lower number has no effect.
    #[must_use]
    pub fn max_streams(self, streams: u32) -> Self {
        Self { max_streams: streams.max(Self::DEFAULT_MAX_STREAMS), ..self }
    }

    /// Adds an address that serves no role above `highest`. The server refuses peers there, unless that is
    /// [`Role::Node`]; the application finds the limit in [`Visitor::role`](crate::Visitor::role).
    #[must_use]
    pub fn and(mut self, listener: TcpListener, highest: Role) -> Self {
        self.sockets.push((listener.into(), highest));
        self
    }

    /// Duplicates the sockets, so that one server can take over from another without refusing any connection
    /// in between.
    ///
    /// # Errors
    /// If the process has no file descriptors left.
    pub fn twice(self) -> io::Result<(Self, Self)> {
        let mut first = Vec::new();
        let mut second = Vec::new();
        for (listener, highest) in self.sockets {
            let (for_first, for_second) = listener.twice()?;
            first.push((for_first, highest));
            second.push((for_second, highest));
        }
        let copy = Self {
            sockets: second,
            operator_paths: self.operator_paths.clone(),
            takes_clients: self.takes_clients.clone(),
            ..self
        };
        Ok((Self { sockets: first, ..self }, copy))
    }

    /// The next connection, and the highest role that its address serves. Those at the address for peers come
    /// first.
    pub(super) async fn accept(&self) -> io::Result<(Socket, Role)> {
        poll_fn(|cx| {
            let mut polled = self
                .sockets
                .iter()
                .map(|(listener, highest)| listener.poll_accept(cx).map_ok(|stream| (stream, *highest)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }
}
