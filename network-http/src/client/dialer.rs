//! Opens connections to nodes: for this node's messages and forwarded requests, and for an application's
//! clients.

use std::error::Error;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use openraft_adapters::system::{Simulated, simulated};
use openraft_engine::HumanTime;
use tokio::time::{Instant, timeout};
use tower_service::Service;

use super::resolver::{Dns, Lookups, Resolver};
use crate::socket::Socket;
use crate::tls::{Connection, DialError, Tls};

/// How long [`Dialer::look_up`] waits. The system asks its second name server after five seconds.
const SLOW_LOOKUP: Duration = Duration::from_secs(7);

/// How many unsent bytes the kernel may buffer on a request connection. With this limit, writes block while a
/// slow link is busy, and each completed write shows that the other side is still receiving.
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 32 * 1024;

/// Makes connections to nodes, with TLS or without. It is also a connector for the client of `hyper-util`;
/// the scheme of a URI does not matter.
///
/// An error means that nothing was sent: with TLS, a connection is returned only when the node has accepted
/// the client's certificate.
#[derive(Clone)]
pub struct Dialer {
    lookups: Arc<Lookups>,
    tls: Option<Tls>,
    within: Duration,
    handshake_within: Duration,
    /// Whether the connections will speak HTTP/2.
    http2: bool,
    /// The simulated process that created this dialer, if any. Its client may be used from outside that
    /// process.
    program: Option<Arc<dyn Simulated>>,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").field("tls", &self.tls).field("within", &self.within).finish_non_exhaustive()
    }
}

impl Dialer {
    /// Creates a dialer that uses `tls`, or plain text without it. The name lookup, each connection attempt
    /// and the TLS handshake may each take up to `within`. A slower lookup continues in the background, and a
    /// later connection uses its result.
    pub fn new(tls: Option<Tls>, within: Duration) -> Self {
        Self {
            lookups: Arc::new(Lookups::new(Arc::new(Dns))),
            tls,
            within,
            handshake_within: within,
            http2: false,
            program: simulated(),
        }
    }

    /// Sets the resolver for node addresses. The default is the system's name service.
    #[must_use]
    pub fn with_resolver(self, resolver: Arc<dyn Resolver>) -> Self {
        Self { lookups: Arc::new(Lookups::new(resolver)), ..self }
    }

    /// Declares that the connections will use HTTP/2. The TLS handshake then offers it through ALPN, which
    /// proxies require.
    #[must_use]
    pub fn for_http2(self) -> Self {
        Self { http2: true, ..self }
    }

    pub(crate) fn with_tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Sets a separate timeout for the TLS handshake.
    pub(crate) fn with_handshake_within(self, handshake_within: Duration) -> Self {
        Self { handshake_within, ..self }
    }

    /// Waits up to seven seconds until the name in `address` has been resolved once. Call it before a
    /// connection that will not be retried, so that a slow name service does not make it fail. If the lookup
    /// fails, the connection attempt reports the error.
    pub async fn look_up(&self, address: &str) {
        if !self.lookups.knows(address) {
            let _ = self.lookups.resolve(address, SLOW_LOOKUP).await;
        }
    }

    /// Connects to `address`, as `host:port`.
    ///
    /// # Errors
    /// If no connection could be established.
    pub async fn connect(&self, address: &str) -> Result<Connection, Box<dyn Error + Send + Sync>> {
        let connection = self.dial(address).await.map_err(NoConnection)?;
        // If this fails, the connection still works.
        #[cfg(target_os = "linux")]
        if let Socket::Tcp(stream) = connection.socket() {
            let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES);
        }
        Ok(connection)
    }

    /// Like [`connect`](Self::connect), but does not limit the unsent bytes in the kernel. The error is a message
    /// for an operator.
    pub(crate) fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Connection, String>> {
        // Boxed, so that the lookup and TLS are compiled here rather than in every crate that connects.
        self.resolve_and_connect(address).boxed()
    }

    async fn resolve_and_connect(&self, address: &str) -> Result<Connection, String> {
        let addresses = self.lookups.resolve(address, self.within).await?;
        let connected = Tls::dial(self.tls.as_ref(), address, self.handshake_within, self.http2, || {
            tcp(self.program.as_deref(), &addresses, self.within)
        })
        .await;
        connected.map_err(|error| {
            self.lookups.failed(address);
            match error {
                DialError::Tcp(reason) | DialError::Tls(reason) => reason,
            }
        })
    }
}

/// Connects to the first of `addresses` that accepts, and also returns how long that took. Each attempt may
/// take up to `within`.
async fn tcp(
    program: Option<&dyn Simulated>,
    addresses: &[SocketAddr],
    within: Duration,
) -> Result<(Socket, Duration), String> {
    let mut last = String::new();
    for address in addresses {
        let begun = Instant::now();
        last = match timeout(within, Socket::connect(program, *address)).await {
            Ok(connected) => match connected {
                Ok(stream) => return Ok((stream, begun.elapsed())),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    format!("nothing is listening at {address} (connection refused)")
                }
                Err(error) => format!("cannot connect to {address}: {error}"),
            },
            Err(_) => format!("connecting to {address} timed out after {}", HumanTime(within)),
        };
    }
    Err(last)
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Connection>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dialer = self.clone();
        async move {
            let address = uri.authority().map(ToString::to_string).unwrap_or_default();
            dialer.connect(&address).await.map(TokioIo::new)
        }
        .boxed()
    }
}

/// The reason why no connection could be established.
#[derive(Debug)]
struct NoConnection(String);

impl fmt::Display for NoConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for NoConnection {}
