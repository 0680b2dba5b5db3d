//! Mutual TLS for a node's single port, for both peers and clients.
//!
//! - this file: [`Tls`], built from three `files`. `error`: why they cannot be used.
//! - `server`: [`ServerTls`], for an additional port of an application. It shares the rest with [`Tls`].
//! - `credentials`: what is built from the files. `authorities`: verifies certificates against a list of CAs.
//! - `renewal`: when changed files take effect. `trust`: which connections that closes.
//! - `expiry`: when the certificates expire. `validity` reads their dates.
//! - `handshake`: the handshake of each side.
//! - `stream`: a connection, encrypted or not.
//! - `plain_text`: who does not use TLS yet.
//! - `names`: whether a certificate is that of a certain node, and which role it has.
//! - `explain`: what an error of the handshake means, for an operator.
//!
//! [`Tls`] uses only TLS 1.3, and sessions are not resumed. So certificates are checked for every connection,
//! and one that has expired, or whose CA was removed, opens no new ones.

mod authorities;
mod credentials;
mod error;
mod expiry;
mod explain;
mod files;
mod handshake;
mod names;
mod plain_text;
mod renewal;
mod server;
mod stream;
#[cfg(test)]
mod tests;
mod trust;
mod validity;

use std::fmt;
use std::net::IpAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::UnixTime;

use authorities::Side;
use credentials::{Credentials, Requirement};
pub use error::TlsError;
pub use expiry::{CertificateEnd, ChainLink};
pub use files::TlsFiles;
use files::{Purpose, Source};
pub(crate) use handshake::DialError;
use names::Names;
pub(crate) use names::{Certified, PeerCertificate};
pub(crate) use plain_text::InPlainText;
use plain_text::PlainText;
use renewal::Loaded;
pub use server::{ServerTls, ServerTlsOptions};
pub use stream::{Connection, ServerConnection};
#[cfg(feature = "fuzzing")]
pub(crate) use validity::Validity;

/// A header in the answer of a node that requires TLS to a request in plain text.
pub const REQUIRES_TLS_HEADER: &str = "x-raft-requires-tls";

/// How a node treats plain text. To move a running cluster to TLS, go through these modes in order, one node
/// at a time. Each mode is compatible with the one before and the one after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// The node accepts TLS and plain text, and connects to others in plain text.
    Accept,
    /// The node accepts TLS and plain text, and connects to others with TLS. It falls back to plain text only
    /// if the other node does not support TLS.
    Prefer,
    /// The node only accepts and opens TLS connections.
    #[default]
    Require,
}

/// The certificates of a process, for its server and for its outgoing connections. Clones share them.
///
/// The other side of a connection must present a certificate signed by the CA. The connecting side also
/// checks that the certificate names the host or IP address that it dialled, like any HTTPS client. A
/// certificate that is itself listed in the CA file needs no signature, so all processes may share one
/// self-signed certificate.
///
/// The cryptography is that of `ring`. An application that needs another one, for example a post-quantum key
/// exchange, installs it with `CryptoProvider::install_default` of `rustls` 0.23 before it calls
/// [`open`](Self::open).
///
/// ```no_run
/// use openraft_network_http::{Tls, TlsFiles};
///
/// # fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let files = TlsFiles { cert: "node.pem".into(), key: "node.key".into(), ca: "ca.pem".into() };
/// let tls = Tls::open(files)?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[doc(alias = "mTLS")]
pub struct Tls {
    loaded: Arc<Loaded>,
    plain_text: Arc<PlainText>,
    mode: TlsMode,
    names: Names,
    /// The paths that a server answers without a certificate.
    probes: Arc<[String]>,
}

// A panic cannot leave what is behind a lock half changed.
impl UnwindSafe for Tls {}
impl RefUnwindSafe for Tls {}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("files", &self.loaded.files)
            .field("mode", &self.mode)
            .field("names", &self.names)
            .finish()
    }
}

impl Tls {
    /// Reads the files. The mode is [`TlsMode::Require`].
    ///
    /// # Errors
    /// If a file cannot be read, or if the others would refuse the certificate: it has expired, or the CA has
    /// not signed it.
    pub fn open(files: TlsFiles) -> Result<Self, TlsError> {
        Self::read(files.into())
    }

    /// Like [`open`](Self::open), for a CA that issues single-purpose certificates. The process serves with
    /// the certificate in `files`, and presents `cert` when it connects to others. Each is checked and
    /// reloaded for its own side, and with [`node_names`](Self::node_names), both need the node's name.
    ///
    /// # Errors
    /// The same as for `open`, for either certificate.
    pub fn open_with_client_certificate(
        files: TlsFiles,
        cert: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Self, TlsError> {
        let tls = Self::read(Source { for_dialling: Some((cert.into(), key.into())), ..files.into() })?;
        tls.in_use().check_requirement(
            &Requirement::Signed(Side::Server),
            &tls.loaded.files,
            UnixTime::now(),
        )?;
        tls.loaded.require([Requirement::Signed(Side::Server)]);
        Ok(tls)
    }

    /// The same certificates, for an application that accepts connections itself before its node runs.
    #[doc(hidden)]
    pub fn for_own_server(&self) -> ServerTls {
        ServerTls(self.loaded.clone())
    }

    fn read(files: Source) -> Result<Self, TlsError> {
        let loaded = Loaded::read(files)?;
        let requirement = Requirement::Signed(Side::Client);
        loaded.in_use().check_requirement(&requirement, &loaded.files, UnixTime::now())?;
        loaded.require([requirement]);
        Ok(Self::of(loaded))
    }

    /// Encrypts, but **verifies no certificate**: both sides present one, and any is accepted. This protects
    /// against passive eavesdroppers only. It does not stop anyone from connecting, nor a man in the middle,
    /// who can also read a token.
    ///
    /// Anybody can put any name into such a certificate. A node therefore refuses to start with this and
    /// [`node_names`](Self::node_names) or [`roles`](Self::roles), and a server without a node finds neither a
    /// node nor a role in any certificate. Expiry dates are ignored and not monitored.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub fn trusting_anyone(cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Result<Self, TlsError> {
        Loaded::read(Source {
            cert: cert.into(),
            key: key.into(),
            ca: None,
            revocations: None,
            purpose: Purpose::Mutual,
            for_dialling: None,
        })
        .map(Self::of)
    }

    /// Whether this was made by [`trusting_anyone`](Self::trusting_anyone).
    pub fn trusts_anyone(&self) -> bool {
        self.loaded.files.trusts_anyone()
    }

    fn of(loaded: Arc<Loaded>) -> Self {
        Self {
            loaded,
            plain_text: Arc::default(),
            mode: TlsMode::default(),
            names: Names::Host,
            probes: Arc::default(),
        }
    }

    /// Sets what a node does with plain text.
    #[must_use]
    pub fn mode(self, mode: TlsMode) -> Self {
        Self { mode, ..self }
    }

    /// Binds the id of every node to its certificate: the certificate of node 3 of the cluster `shop` must
    /// have the DNS name `node-3.shop`, in addition to the host at which it is reached. Without this, whoever
    /// has a certificate of the CA can take part as any node. Set it on all nodes.
    #[must_use]
    pub fn node_names(self) -> Self {
        Self { names: self.names.max(Names::NodeIds), ..self }
    }

    /// Gives each certificate the [role](crate::Role) that its DNS names state. In the cluster `shop`, these
    /// are `node-3.shop`, `operator.shop`, `client.shop` and `monitor.shop`. The last three may have their
    /// holder in front, as in `alice.operator.shop`. A certificate without such a name has no role. Without
    /// this, every certificate has all rights.
    ///
    /// This includes [`node_names`](Self::node_names), and a server with it refuses plain text in every mode.
    /// Set it on all nodes.
    #[must_use]
    pub fn roles(self) -> Self {
        Self { names: Names::Roles, ..self }
    }

    /// Whether [`roles`](Self::roles) is set.
    pub fn has_roles(&self) -> bool {
        self.names == Names::Roles
    }

    /// Lets a server pass `GET` and `HEAD` of these paths to its application although they come in plain text
    /// or without a certificate, as the probes of Kubernetes do. The connection ends after the answer.
    /// `openraft-node` sets this itself.
    #[must_use]
    pub fn open_to_probes(self, paths: impl IntoIterator<Item = String>) -> Self {
        Self { probes: paths.into_iter().collect(), ..self }
    }

    pub(crate) fn is_open_to_probe(&self, path: &str) -> bool {
        self.probes.iter().any(|open| open == path)
    }

    /// Checks that certificates can be bound to the nodes of this cluster, if
    /// [`node_names`](Self::node_names) asks for it.
    ///
    /// # Errors
    /// If the name of the cluster cannot be a part of a DNS name, or if no certificate is
    /// [verified](Self::trusting_anyone).
    pub fn check_cluster_name(&self, cluster: &str) -> Result<(), TlsError> {
        if self.names == Names::Host {
            return Ok(());
        }
        if self.trusts_anyone() {
            return Err(TlsError(names::UNVERIFIED.to_owned()));
        }
        names::node_name(&1, cluster).map(drop).map_err(TlsError)
    }

    /// What a node does with plain text.
    pub fn present_mode(&self) -> TlsMode {
        self.mode
    }

    /// When the certificates in use expire: the process's own, and the rest of its chain. With a separate
    /// client certificate, each link has the earlier of its two dates.
    pub fn certificate_ends(&self) -> Vec<CertificateEnd> {
        let in_use = self.in_use();
        let mut ends = in_use.ends.clone();
        for other in in_use.dialling.iter().flat_map(|dialling| &dialling.1.ends) {
            match ends.iter_mut().find(|end| end.link == other.link) {
                Some(end) => end.unix_seconds = end.unix_seconds.min(other.unix_seconds),
                None => ends.push(*other),
            }
        }
        ends
    }

    /// Tracks a plain text connection from `remote` until the returned value is dropped.
    pub(crate) fn in_plain_text(&self, remote: IpAddr) -> InPlainText {
        self.plain_text.opened(remote)
    }

    fn in_use(&self) -> Arc<Credentials> {
        self.loaded.in_use()
    }
}
