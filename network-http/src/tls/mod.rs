//! TLS for a node's one port: between nodes, and for clients. Both sides show a certificate.
//!
//! - this file: [`Tls`], made from three files, and how they are read again while the program runs.
//! - `handshake`: the handshake of each side.
//! - `stream`: a connection, encrypted or not.
//! - `plain_text`: who does not use TLS yet.
//! - `names`: whether a certificate is that of a certain node.
//! - `explain`: what an error of the handshake means, for an operator.
//!
//! Only TLS 1.3 is used, and sessions are not resumed. So certificates are checked for every connection, and one that
//! has expired, or whose CA was removed, opens no new ones.

mod explain;
mod handshake;
mod names;
mod plain_text;
mod stream;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio_rustls::rustls;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{StoresServerSessions, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::lock;
pub(crate) use handshake::DialError;
pub(crate) use names::Shown;
pub(crate) use plain_text::InPlainText;
use plain_text::PlainText;
pub use stream::Connection;

/// A header in the answer of a node that requires TLS to a request in plain text.
pub const REQUIRES_TLS_HEADER: &str = "x-raft-requires-tls";

/// How often a server looks whether its files have changed.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The files from which [`Tls`] is made, all in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate of this program, followed by those between it and the CA, if there are any.
    pub cert: PathBuf,
    /// The private key of the certificate, without a password.
    pub key: PathBuf,
    /// The certificate of the CA that must have signed the certificate of the other side. There may be several: during a
    /// change of the CA, the old one and the new one.
    pub ca: PathBuf,
}

/// What a node does with plain text. A cluster that runs without TLS changes to it in the order of these modes, one node
/// after the other; each mode works beside the one before and the one after.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// The node takes TLS and plain text, and connects to others in plain text.
    Accept,
    /// The node takes TLS and plain text, and connects to others by TLS. Only if another node does not speak TLS does it
    /// connect in plain text.
    Prefer,
    /// The node takes and makes only connections with TLS.
    #[default]
    Require,
}

/// Why the files cannot be used. The text says which file, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

/// The certificates of a program, for its server and for its connections to others. Clones share them.
///
/// The other side of a connection must show a certificate that the CA has signed. Whoever connects also checks that the
/// certificate names the host or IP address that it connects to, as every client of HTTPS does.
///
/// The cryptography is that of `ring`. An application that needs another one, for example a post-quantum key exchange,
/// installs it with `CryptoProvider::install_default` of `rustls` 0.23 before it calls [`open`](Self::open).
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
pub struct Tls {
    loaded: Arc<Loaded>,
    mode: TlsMode,
    node_names: bool,
}

struct Loaded {
    files: TlsFiles,
    configs: Mutex<Configs>,
    /// What was read last, whether it could be used or not.
    last: Mutex<Contents>,
    plain_text: Arc<PlainText>,
}

#[derive(Clone)]
struct Configs {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("files", &self.loaded.files)
            .field("mode", &self.mode)
            .field("node_names", &self.node_names)
            .finish()
    }
}

impl Tls {
    /// Reads the files. The mode is [`TlsMode::Require`].
    ///
    /// # Errors
    /// If a file cannot be read, or if the others would refuse the certificate: it has expired, or the CA has not signed it.
    pub fn open(files: TlsFiles) -> Result<Self, TlsError> {
        let contents = Contents::read(&files)?;
        let configs = contents.configs(&files)?;
        Ok(Self::of(files, contents, configs))
    }

    fn of(files: TlsFiles, contents: Contents, configs: Configs) -> Self {
        let loaded = Arc::new(Loaded {
            files,
            configs: Mutex::new(configs),
            last: Mutex::new(contents),
            plain_text: Arc::default(),
        });
        Self { loaded, mode: TlsMode::default(), node_names: false }
    }

    /// Sets what a node does with plain text.
    #[must_use]
    pub fn mode(self, mode: TlsMode) -> Self {
        Self { mode, ..self }
    }

    /// Binds the id of every node to its certificate: the certificate of node 3 of the cluster `shop` must have the DNS
    /// name `node-3.shop`, in addition to the host at which it is reached. Without this, whoever has a certificate of the CA
    /// can take part as any node. Set it on all nodes.
    #[must_use]
    pub fn node_names(self) -> Self {
        Self { node_names: true, ..self }
    }

    /// Checks that certificates can be bound to the nodes of this cluster, if [`node_names`](Self::node_names) asks for it.
    ///
    /// # Errors
    /// If the name of the cluster cannot be a part of a DNS name.
    pub fn check_cluster_name(&self, cluster: &str) -> Result<(), TlsError> {
        if !self.node_names {
            return Ok(());
        }
        names::node_name(&1, cluster).map(drop).map_err(TlsError)
    }

    /// What a node does with plain text.
    pub fn present_mode(&self) -> TlsMode {
        self.mode
    }

    /// Reads the files again, if they have changed. New connections then use the new certificates, and open ones go on.
    /// Returns whether there was a change. A running server does this every ten seconds.
    ///
    /// # Errors
    /// If the new files cannot be used. The old certificates stay in use then. The next call returns `Ok(false)` if the
    /// files are still the same, so that the reason can be logged once.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let files = &self.loaded.files;
        let contents = Contents::read(files);
        let mut last = lock(&self.loaded.last);
        let known = contents.as_ref().unwrap_or(&Contents::Unreadable);
        if *known == *last {
            return Ok(false);
        }
        *last = known.clone();
        *lock(&self.loaded.configs) = contents?.configs(files)?;
        Ok(true)
    }

    /// Like [`reload`](Self::reload), and logs the result.
    pub fn reload_and_log(&self) {
        match self.reload() {
            Ok(false) => {}
            Ok(true) => tracing::info!("the changed certificates are in use for new connections"),
            Err(error) => {
                tracing::warn!(%error, "the changed certificates cannot be used: the old ones stay in use")
            }
        }
    }

    /// Reads the files again whenever they have changed, and logs whether plain text is still in use. Never completes.
    pub(crate) async fn keep_loaded(self) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let tls = self.clone();
            // It may fail when the runtime ends.
            let _ = tokio::task::spawn_blocking(move || tls.reload_and_log()).await;
            if self.mode == TlsMode::Prefer {
                self.loaded.plain_text.log();
            }
        }
    }

    /// Notes that a connection from `remote` is in plain text, until the returned value is dropped.
    pub(crate) fn in_plain_text(&self, remote: IpAddr) -> InPlainText {
        self.loaded.plain_text.opened(remote)
    }

    fn configs(&self) -> Configs {
        lock(&self.loaded.configs).clone()
    }
}

/// What the three files contain.
#[derive(Clone, PartialEq, Eq)]
enum Contents {
    Unreadable,
    Read { cert: Vec<u8>, key: Vec<u8>, ca: Vec<u8> },
}

impl Contents {
    fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let read = |file: &Path| {
            std::fs::read(file)
                .map_err(|error| TlsError(format!("{} cannot be read: {error}", file.display())))
        };
        Ok(Self::Read { cert: read(&files.cert)?, key: read(&files.key)?, ca: read(&files.ca)? })
    }

    fn configs(&self, files: &TlsFiles) -> Result<Configs, TlsError> {
        let Self::Read { cert, key, ca } = self else {
            return Err(TlsError("the files cannot be read".to_owned()));
        };
        let chain = certificates(&files.cert, cert)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| {
            TlsError(format!(
                "{} contains no private key in PEM ({error}); a key with a password cannot be used",
                files.key.display()
            ))
        })?;
        let mut roots = RootCertStore::empty();
        for certificate in certificates(&files.ca, ca)? {
            roots.add(certificate).map_err(|error| {
                TlsError(format!(
                    "{} contains a certificate that is not a CA certificate: {error}",
                    files.ca.display()
                ))
            })?;
        }
        let roots = Arc::new(roots);
        check(files, &chain, roots.clone())?;
        configs(files, chain, key, roots)
    }
}

fn certificates(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(TlsError(format!("{} contains no certificate in PEM", file.display()))),
        Err(error) => Err(TlsError(format!("{} is no PEM file: {error}", file.display()))),
    }
}

/// Checks the certificate in the same way as the others will.
fn check(files: &TlsFiles, chain: &[CertificateDer<'_>], roots: Arc<RootCertStore>) -> Result<(), TlsError> {
    let (cert, ca) = (files.cert.display(), files.ca.display());
    verifier(files, roots)?.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map(drop).map_err(
        |error| {
            TlsError(format!("the certificate in {cert} {}; the CA is in {ca}", explain::certificate(&error)))
        },
    )
}

fn verifier(files: &TlsFiles, roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    verifier.map_err(|error| TlsError(format!("{} cannot be used: {error}", files.ca.display())))
}

/// The cryptography that the application has chosen for its process, or else that of `ring`.
fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "it has no post-quantum key exchange, but needs little time to build")]
    let ring = ring::default_provider;
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring()))
}

fn configs(
    files: &TlsFiles,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
) -> Result<Configs, TlsError> {
    let cert = files.cert.display();
    let unusable = |error: &dyn fmt::Display| TlsError(format!("{cert} cannot be used: {error}"));
    let verifier = verifier(files, roots.clone())?;
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable(&error))?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain.clone(), key.clone_key());
    let mut client = client.map_err(|error| {
        TlsError(format!("{} is not the key of the certificate in {cert}: {error}", files.key.display()))
    })?;
    client.resumption = Resumption::disabled();
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable(&error))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(|error| unusable(&error))?;
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    server.session_storage = Arc::new(Forgetful);
    server.send_tls13_tickets = 1;
    Ok(Configs { server: Arc::new(server), client: Arc::new(client) })
}

/// The server sends a ticket when it has accepted the client's certificate. The client waits for it (`handshake`). But
/// nothing is kept by which a session could be resumed.
#[derive(Debug)]
struct Forgetful;

impl StoresServerSessions for Forgetful {
    fn put(&self, _: Vec<u8>, _: Vec<u8>) -> bool {
        true
    }

    fn get(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn take(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn can_cache(&self) -> bool {
        true
    }
}
