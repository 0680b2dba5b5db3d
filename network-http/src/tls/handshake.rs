//! The handshake of each side.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use openraft_engine::HumanTime;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::authorities::Side;
use super::credentials::{Credentials, HTTP2};
use super::names::PeerCertificate;
use super::stream::Connection;
use super::trust::Accepted;
use super::{Tls, TlsMode, explain};
use crate::socket::Socket;

/// The first byte of a connection with TLS. No method of HTTP begins with it.
const HANDSHAKE: u8 = 0x16;

/// How long a client may take to read why it was refused, and how many bytes it may have sent until then.
const LINGER: (Duration, u64) = (Duration::from_secs(1), 64 * 1024);

/// A client that was rejected, but has not been informed yet.
#[derive(Debug)]
pub(crate) struct Rejected<S = Socket> {
    pub(crate) reason: String,
    pub(super) stream: S,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Rejected<S> {
    /// Closes the connection when the client has closed it, or after a moment. With TLS 1.3, a client may
    /// send a request before its certificate is checked. If that is unread when the connection closes, the
    /// client does not learn why.
    pub(crate) async fn close(mut self) {
        let (within, bytes) = LINGER;
        let rest = async {
            self.stream.shutdown().await?;
            tokio::io::copy(&mut self.stream.take(bytes), &mut tokio::io::sink()).await
        };
        // It closes in any case.
        let _ = timeout(within, rest).await;
    }
}

/// Why there is no connection.
#[derive(Debug)]
pub(crate) enum DialError<E> {
    /// The TCP connection failed.
    Tcp(E),
    /// The TLS handshake failed. The text is meant to follow the name of the other side.
    Tls(String),
}

impl Tls {
    /// Serves the handshake, if the client begins one. Otherwise, returns the connection as it is.
    ///
    /// # Errors
    /// The rejected client, or `None` if it simply disconnected.
    pub(crate) async fn accept(&self, stream: Socket) -> Result<Connection, Option<Rejected>> {
        match stream.peek().await {
            Ok(Some(HANDSHAKE)) => {}
            Ok(Some(_)) => return Ok(Connection::plain(stream)),
            _ => return Err(None),
        }
        let credentials = self.in_use();
        let config =
            if self.probes.is_empty() { &credentials.server } else { &credentials.server_for_probes };
        let accepted = TlsAcceptor::from(config.clone()).accept(stream).into_fallible().await;
        let stream = accepted.map_err(|(error, stream)| {
            explain::of_tls(&error).map(|_| Rejected { reason: explain::handshake(&error), stream })
        })?;
        Ok(self.established(stream.into(), &credentials))
    }

    /// Connects to `address` through `tcp`, which also reports how long that took. Uses TLS if `tls` is set
    /// and its mode calls for it. The handshake may take up to `within`, and offers HTTP/2 if `http2` is set.
    /// When this returns, the other side has accepted this side's certificate.
    ///
    /// # Errors
    /// If the connection fails, or either side rejects the other's certificate. Nothing has been sent then.
    pub(crate) async fn dial<E, F: Future<Output = Result<(Socket, Duration), E>>>(
        tls: Option<&Self>,
        address: &str,
        within: Duration,
        http2: bool,
        tcp: impl Fn() -> F,
    ) -> Result<Connection, DialError<E>> {
        let (stream, round_trip) = tcp().await.map_err(DialError::Tcp)?;
        let Some(tls) = tls.filter(|tls| tls.mode != TlsMode::Accept) else {
            return Ok(Connection::plain(stream).dialled_in(round_trip));
        };
        let error = match timeout(within, tls.connect(stream, address, http2)).await {
            Ok(Ok(connection)) => return Ok(connection.dialled_in(round_trip)),
            Ok(Err(error)) => error,
            Err(_) => {
                return Err(DialError::Tls(format!(
                    "the TLS handshake timed out after {}",
                    HumanTime(within)
                )));
            }
        };
        if tls.mode == TlsMode::Prefer && explain::is_plain_text(&error) {
            tracing::info!(address, "a node does not speak TLS yet; connecting to it in plain text");
            let (stream, round_trip) = tcp().await.map_err(DialError::Tcp)?;
            return Ok(Connection::plain(stream).dialled_in(round_trip));
        }
        Err(DialError::Tls(explain::handshake(&error)))
    }

    async fn connect(&self, stream: Socket, address: &str, http2: bool) -> io::Result<Connection> {
        let credentials = self.in_use();
        let connector = TlsConnector::from(credentials.client.clone());
        let offered = if http2 { vec![HTTP2.to_vec()] } else { Vec::new() };
        let mut stream = connector.with_alpn(offered).connect(server_name(address)?, stream).await?;
        // The server sends a ticket when it has accepted the certificate. Without this wait, a refusal would
        // come when a request is already on its way.
        poll_fn(|cx| match Pin::new(&mut stream).poll_fill_buf(cx) {
            Poll::Ready(Ok([])) => Poll::Ready(Err(io::Error::from(io::ErrorKind::UnexpectedEof))),
            Poll::Ready(result) => Poll::Ready(result.map(drop)),
            Poll::Pending => match stream.get_ref().1.tls13_tickets_received() {
                0 => Poll::Pending,
                _ => Poll::Ready(Ok(())),
            },
        })
        .await?;
        Ok(self.established(stream.into(), &credentials))
    }

    /// The connection after a handshake with `credentials`.
    fn established(&self, stream: TlsStream<Socket>, credentials: &Credentials) -> Connection {
        let chain = stream.get_ref().1.peer_certificates();
        let side = if matches!(stream, TlsStream::Server(_)) { Side::Client } else { Side::Server };
        let trust =
            chain.map(|chain| self.loaded.open.add(Accepted::now(chain, side, &credentials.authorities)));
        let leaf = chain.and_then(|chain| chain.first());
        let peer_certificate = leaf.map(|leaf| PeerCertificate {
            certificate: leaf.clone().into_owned(),
            names: self.names,
            is_verified: !self.trusts_anyone(),
        });
        Connection::encrypted(stream, peer_certificate, trust)
    }
}

/// The name that the certificate of the server at `address` must have.
pub(super) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?}: {error}")))
}
