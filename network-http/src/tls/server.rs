//! `ServerTls`: TLS for an additional port of an application, which serves third-party clients.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::Error;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::authorities::Side;
use super::credentials::Requirement;
use super::files::{Purpose, Source};
use super::handshake::{Rejected, server_name};
use super::renewal::Loaded;
use super::trust::Accepted;
use super::{CertificateEnd, ServerConnection, TlsError, explain};

/// What a [`ServerTls`] is made from.
#[derive(Clone, Debug)]
#[must_use]
pub struct ServerTlsOptions(Source);

impl ServerTlsOptions {
    /// A server with TLS 1.2 and 1.3 that asks for no certificates. The files are like those of
    /// [`TlsFiles`](super::TlsFiles).
    pub fn new(cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        let purpose = Purpose::Server { tls12: true, tls13: true };
        Self(Source {
            cert: cert.into(),
            key: key.into(),
            ca: None,
            revocations: None,
            purpose,
            for_dialling: None,
        })
    }

    /// Requires clients to present a certificate that is signed by a CA in this file, or is itself listed in
    /// it.
    pub fn client_ca(self, file: impl Into<PathBuf>) -> Self {
        Self(Source { ca: Some(file.into()), ..self.0 })
    }

    /// Refuses the certificates that a CA of [`client_ca`](Self::client_ca) has revoked. The file has lists in
    /// PEM, or one in DER, in up to 64 MiB.
    pub fn revocations(self, file: impl Into<PathBuf>) -> Self {
        Self(Source { revocations: Some(file.into()), ..self.0 })
    }

    /// Sets whether TLS 1.2 and TLS 1.3 are spoken. At least one must be.
    pub fn versions(self, tls12: bool, tls13: bool) -> Self {
        Self(Source { purpose: Purpose::Server { tls12, tls13 }, ..self.0 })
    }
}

/// The certificates of a port that an application serves itself. Clones share them.
///
/// They are renewed and watched like those of [`Tls`](super::Tls), and the cryptography is the same. The
/// handshake offers HTTP/2 and HTTP/1.1 (ALPN), and resumes no sessions.
///
/// ```no_run
/// use openraft_network_http::{ServerTls, ServerTlsOptions};
///
/// # async fn run(listener: tokio::net::TcpListener) -> Result<(), Box<dyn std::error::Error>> {
/// let tls = ServerTls::open(ServerTlsOptions::new("server.pem", "server.key").client_ca("ca.pem"))?;
/// tokio::spawn(tls.clone().keep_loaded());
/// let connection = tls.accept(listener.accept().await?.0).await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ServerTls(pub(super) Arc<Loaded>);

// A panic cannot leave what is behind a lock half changed.
impl UnwindSafe for ServerTls {}
impl RefUnwindSafe for ServerTls {}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServerTls").field(&self.0.files).finish()
    }
}

impl ServerTls {
    /// Reads the files. An expired certificate is accepted with a warning, because it is up to the clients
    /// whether they accept it.
    ///
    /// # Errors
    /// If no handshake can be made with the files.
    pub fn open(options: ServerTlsOptions) -> Result<Self, TlsError> {
        let loaded = Loaded::read(options.0)?;
        // The CA of the clients says nothing about the CAs that they trust.
        loaded.require([Requirement::Valid]);
        Ok(Self(loaded))
    }

    /// Declares the addresses (`host:port`) at which clients reach this server, and warns about each host
    /// that the certificate does not name.
    pub fn reached_at(&self, addresses: impl IntoIterator<Item = impl AsRef<str>>) {
        let names = addresses.into_iter().filter_map(|address| server_name(address.as_ref()).ok());
        self.0.require(names.map(Requirement::Name));
    }

    /// Reloads the files if they have changed, and returns whether new ones took effect. That closes
    /// connections whose certificate was revoked, or whose CA was removed. This blocks.
    ///
    /// # Errors
    /// If the new files cannot be used, or fail a check that those in use pass: the certificate is valid now,
    /// and it names a [host](Self::reached_at). The rest is as with [`Tls::reload`](super::Tls::reload).
    pub fn reload(&self) -> Result<bool, TlsError> {
        self.0.reload_at(UnixTime::now())
    }

    /// Like [`reload`](Self::reload), and logs the result.
    pub fn reload_and_log(&self) {
        self.0.reload_and_log();
    }

    /// Reloads every ten seconds, and warns daily from 21 days before a certificate expires. Never completes,
    /// and may be cancelled.
    pub async fn keep_loaded(self) {
        self.0.reload_periodically(|| {}).await;
    }

    /// When the certificates in use expire: the server's own, and the rest of its chain.
    pub fn certificate_ends(&self) -> Vec<CertificateEnd> {
        self.0.in_use().ends.clone()
    }

    /// Serves the handshake. It waits as long as the client is silent, so give it a deadline.
    ///
    /// # Errors
    /// A log message that says why it failed, in which "it" is the client. `None` if the client simply
    /// disconnected, as a probe does.
    pub async fn accept<S>(&self, stream: S) -> Result<ServerConnection<S>, Option<String>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let credentials = self.0.in_use();
        let (error, stream) =
            match TlsAcceptor::from(credentials.server.clone()).accept(stream).into_fallible().await {
                Ok(stream) => {
                    let chain = stream.get_ref().1.peer_certificates();
                    let accepted =
                        chain.map(|chain| Accepted::now(chain, Side::Client, &credentials.authorities));
                    let trust = accepted.map(|accepted| self.0.open.add(accepted));
                    return Ok(ServerConnection { stream, trust });
                }
                Err(failed) => failed,
            };
        let reason = match explain::of_tls(&error).ok_or(None)? {
            Error::PeerIncompatible(what) => {
                format!(
                    "it has no TLS version, cipher suite or signature scheme in common with this side \
                     ({what:?})"
                )
            }
            _ => explain::handshake(&error),
        };
        Rejected { reason: reason.clone(), stream }.close().await;
        Err(Some(reason))
    }
}
