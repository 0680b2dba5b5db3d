//! Opens connections to nodes: for this node's messages and orders, and for the clients of an application.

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
use openraft_engine::HumanTime;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower_service::Service;

use super::resolver::{Dns, Lookups, Resolver};
use crate::tls::{Connection, DialError, Tls};

/// Makes connections to nodes, with TLS or without. It is also a connector for the client of `hyper-util`; the scheme of a URI
/// does not matter.
///
/// An error means that nothing was sent: with TLS, a connection is returned only when the node has accepted the certificate
/// of this program.
#[derive(Clone)]
pub struct Dialer {
    lookups: Arc<Lookups>,
    tls: Option<Tls>,
    within: Duration,
    handshake_within: Duration,
    /// Whether the connections will speak HTTP/2.
    http2: bool,
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").field("tls", &self.tls).field("within", &self.within).finish_non_exhaustive()
    }
}

impl Dialer {
    /// Connects as `tls` says, or in plain text. The lookup of a name, each attempt to connect and the TLS handshake may each
    /// take as long as `within`.
    pub fn new(tls: Option<Tls>, within: Duration) -> Self {
        Self {
            lookups: Arc::new(Lookups::new(Arc::new(Dns))),
            tls,
            within,
            handshake_within: within,
            http2: false,
        }
    }

    /// Sets who finds the socket addresses of a node. By default, this is the name service of the system.
    #[must_use]
    pub fn with_resolver(self, resolver: Arc<dyn Resolver>) -> Self {
        Self { lookups: Arc::new(Lookups::new(resolver)), ..self }
    }

    /// Says that the connections will speak HTTP/2. The TLS handshake then offers it (ALPN), as proxies require.
    #[must_use]
    pub fn for_http2(self) -> Self {
        Self { http2: true, ..self }
    }

    pub(crate) fn with_tls(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Sets another limit for the TLS handshake.
    pub(crate) fn with_handshake_within(self, handshake_within: Duration) -> Self {
        Self { handshake_within, ..self }
    }

    /// Connects to `address`, as `host:port`.
    ///
    /// # Errors
    /// If there is no connection. The text says why.
    pub async fn connect(&self, address: &str) -> Result<Connection, Box<dyn Error + Send + Sync>> {
        self.dial(address).await.map_err(|reason| NoConnection(reason).into())
    }

    /// The same. The error is the reason, as a sentence for an operator.
    pub(crate) async fn dial(&self, address: &str) -> Result<Connection, String> {
        let addresses = self.lookups.resolve(address, self.within).await?;
        let connected = Tls::dial(self.tls.as_ref(), address, self.handshake_within, self.http2, || {
            tcp(&addresses, self.within)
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

/// Connects to the first of `addresses` that accepts a connection. Each attempt may take as long as `within`.
async fn tcp(addresses: &[SocketAddr], within: Duration) -> Result<TcpStream, String> {
    let mut last = String::new();
    for address in addresses {
        last = match timeout(within, TcpStream::connect(address)).await {
            Ok(connected) => match connected.and_then(prepare) {
                Ok(stream) => return Ok(stream),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    format!("nobody listens at {address} (connection refused)")
                }
                Err(error) => format!("no connection to {address}: {error}"),
            },
            Err(_) => format!("{address} did not take a connection within {}", HumanTime(within)),
        };
    }
    Err(last)
}

fn prepare(stream: TcpStream) -> io::Result<TcpStream> {
    // If no program listens on a local port, the kernel may connect a socket to itself.
    if stream.local_addr()? == stream.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    stream.set_nodelay(true)?;
    Ok(stream)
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

/// There is no connection, and why.
#[derive(Debug)]
struct NoConnection(String);

impl fmt::Display for NoConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for NoConnection {}
