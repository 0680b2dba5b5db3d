//! Opens connections for hyper's pool.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use openraft_adapters::Env;
use openraft_network_http::Dialer;
use tokio::io::{AsyncRead, AsyncWrite};
use tower_service::Service;

use super::liveness::{SignsOfLife, Watched};

/// A bidirectional byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// The HTTP version that a connection will use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HttpVersion {
    /// HTTP/1.1.
    Http1,
    /// HTTP/2.
    Http2,
}

/// Opens connections to nodes. [`Dialer`] uses TCP and TLS, while simulations provide their own connections.
#[async_trait]
pub trait Connect: Send + Sync + 'static {
    /// Connects to `address` (`host:port`). Implementations must apply their own timeout.
    ///
    /// # Errors
    /// Returns a sentence that tells an operator why the connection failed.
    async fn connect(&self, address: &str, version: HttpVersion) -> Result<Box<dyn Stream>, String>;

    /// Hints that a connection to `address` may be needed soon, so that its name can be resolved in the
    /// background. This does not block.
    fn prepare(&self, _address: &str) {}
}

#[async_trait]
impl Connect for Dialer {
    async fn connect(&self, address: &str, version: HttpVersion) -> Result<Box<dyn Stream>, String> {
        let dialer = if version == HttpVersion::Http2 { self.clone().for_http2() } else { self.clone() };
        Ok(Box::new(Dialer::connect(&dialer, address).await.map_err(|error| error.to_string())?))
    }

    fn prepare(&self, address: &str) {
        // The first poll starts the lookup, which then continues in the background.
        let _ = self.look_up(address).now_or_never();
    }
}

/// A [`Connect`] in the form that hyper's pool needs.
#[derive(Clone)]
pub(super) struct Connector {
    pub(super) connect: Arc<dyn Connect>,
    pub(super) version: HttpVersion,
    pub(super) env: Env,
}

impl Service<Uri> for Connector {
    type Response = Opened;
    type Error = String;
    type Future = BoxFuture<'static, Result<Opened, String>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { connect, version, env } = self.clone();
        async move {
            let address = uri.authority().map_or("", |authority| authority.as_str());
            let mut stream = connect.connect(address, version).await?;
            let signs = SignsOfLife::default();
            // HTTP/1.1 has no pings, so a node that is working on a response would look dead.
            if version == HttpVersion::Http2 {
                stream = Box::new(Watched::new(stream, env, signs.clone()));
            }
            Ok(Opened(TokioIo::new(stream), signs))
        }
        .boxed()
    }
}

/// A [`Stream`] in the form that hyper's pool needs.
pub(super) struct Opened(TokioIo<Box<dyn Stream>>, SignsOfLife);

impl Connection for Opened {
    fn connected(&self) -> Connected {
        Connected::new().extra(self.1.clone())
    }
}

impl Read for Opened {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl Write for Opened {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
