//! The addresses of a server.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use tokio::net::TcpListener;

use crate::role::Role;
use crate::socket::{Listener, Socket};

/// Where a server listens: the address that its peers know, and optionally others that serve fewer roles.
#[derive(Debug)]
pub struct Listeners {
    sockets: Vec<(Listener, Role)>,
    pub(super) max_streams: u32,
}

impl Listeners {
    /// The default of [`max_streams`](Self::max_streams), and its lower limit.
    pub const DEFAULT_MAX_STREAMS: u32 = 256;

    /// The address for peers. It serves every role.
    pub fn new(for_peers: TcpListener) -> Self {
        Self::of(vec![(for_peers.into(), Role::Node)])
    }

    /// Addresses with the highest role that each serves. The one for peers comes first.
    #[doc(hidden)]
    pub fn of(listeners: Vec<(Listener, Role)>) -> Self {
        Self { sockets: listeners, max_streams: Self::DEFAULT_MAX_STREAMS }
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
        Ok((Self { sockets: first, ..self }, Self { sockets: second, ..self }))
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
