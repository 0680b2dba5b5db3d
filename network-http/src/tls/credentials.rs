//! What is made from one state of the three files: the settings of both sides, and what others will say of
//! the certificate.

use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::{Resumption, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, StoresServerSessions};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error, ServerConfig};

use super::authorities::{Authorities, Side, provider};
use super::error::TlsError;
use super::expiry::{CertificateEnd, ChainLink};
use super::explain;
use super::files::{Contents, TlsFiles, certificates, private_key};
use super::validity::Validity;

/// The name of HTTP/2 in the handshake (ALPN).
pub(super) const HTTP2: &[u8] = b"h2";

/// What the other side of a connection demands of this program's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// The CA has signed it for this side, and it is valid now.
    Signed(Side),
    /// It has this name.
    NodeName(ServerName<'static>),
}

#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) contents: Contents,
    /// The program's own certificate, and those between it and the CA.
    chain: Vec<CertificateDer<'static>>,
    pub(super) authorities: Authorities,
    pub(super) ends: Vec<CertificateEnd>,
    pub(super) server: Arc<ServerConfig>,
    /// The same, but the handshake succeeds without a certificate too.
    pub(super) server_for_probes: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
}

impl Credentials {
    /// # Errors
    /// If no handshake can be made with these contents. Whether it would succeed is a question for
    /// [`meet`](Self::meet).
    pub(super) fn new(files: &TlsFiles, contents: Contents) -> Result<Self, TlsError> {
        let chain = certificates(&files.cert, &contents.cert)?;
        let key = private_key(&files.key, &contents.key)?;
        let cas = certificates(&files.ca, &contents.ca)?;
        let authorities = Authorities::new(&files.ca, &cas)?;
        if provider().key_provider.load_private_key(key.clone_key()).is_err() {
            let file = files.key.display();
            return Err(TlsError(format!(
                "{file} contains a kind of key that is not supported: {}",
                explain::KEYS
            )));
        }
        ParsedCertificate::try_from(&chain[0])
            .map_err(|error| refusal(files, &explain::certificate(&error)))?;
        let client = client_config(files, &chain, key.clone_key(), &authorities)?;
        let server = server_config(files, &chain, key.clone_key(), &authorities.of_clients)?;
        let server_for_probes = server_config(files, &chain, key, &authorities.of_clients_or_probes)?;
        let ends = ends(files, &chain, &cas);
        Ok(Self { contents, chain, authorities, ends, server, server_for_probes, client })
    }

    /// Checks the certificate as the other side will, if it trusts the same CAs.
    pub(super) fn meet(&self, demand: &Demand, files: &TlsFiles, now: UnixTime) -> Result<(), TlsError> {
        let verdict = match demand {
            Demand::Signed(side) => self.authorities.verify(&self.chain, *side, now),
            Demand::NodeName(name) => {
                ParsedCertificate::try_from(&self.chain[0]).and_then(|own| verify_server_name(&own, name))
            }
        };
        verdict.map_err(|error| {
            let (fault, ca) = (explain::certificate(&error), files.ca.display());
            let own_is_valid = Validity::of(&self.chain[0])
                .is_some_and(|own| (own.begins..=own.ends).contains(&now.as_secs()));
            match error {
                Error::InvalidCertificate(
                    CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
                ) if own_is_valid => {
                    refusal(files, &format!("comes with an intermediate certificate that {fault}"))
                }
                _ if matches!(demand, Demand::NodeName(_)) => refusal(files, &fault),
                _ => refusal(files, &format!("{fault}; the CA is in {ca}")),
            }
        })
    }
}

fn refusal(files: &TlsFiles, fault: &str) -> TlsError {
    TlsError(format!("the certificate in {} {fault}", files.cert.display()))
}

/// When the links of `chain` end, and the one of `cas` that has signed it.
fn ends(
    files: &TlsFiles,
    chain: &[CertificateDer<'static>],
    cas: &[CertificateDer<'static>],
) -> Vec<CertificateEnd> {
    let end = |certificate: &CertificateDer<'_>| Validity::of(certificate).map(|validity| validity.ends);
    // Who has signed the chain does not depend on the clock. So ask for a time at which all of it had begun.
    let begins = chain.iter().filter_map(|link| Validity::of(link)).map(|link| link.begins).max();
    let begins = UnixTime::since_unix_epoch(Duration::from_secs(begins.unwrap_or_default()));
    let has_signed = |ca: &&CertificateDer<'static>| {
        let alone = Authorities::new(&files.ca, std::slice::from_ref(*ca));
        alone.is_ok_and(|ca| ca.verify(chain, Side::Client, begins).is_ok())
    };
    let links = [
        (ChainLink::Own, end(&chain[0])),
        (ChainLink::Intermediate, chain[1..].iter().filter(|link| !cas.contains(link)).filter_map(end).min()),
        // A CA that was renewed with its key may be there twice.
        (ChainLink::Ca, cas.iter().filter(has_signed).filter_map(end).max()),
    ];
    links.into_iter().filter_map(|(link, end)| Some(CertificateEnd { link, unix_seconds: end? })).collect()
}

fn unusable(files: &TlsFiles, error: &Error) -> TlsError {
    TlsError(format!("{} cannot be used: {error}", files.cert.display()))
}

fn client_config(
    files: &TlsFiles,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
    authorities: &Authorities,
) -> Result<Arc<ClientConfig>, TlsError> {
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable(files, &error))?
        .with_root_certificates(authorities.roots.clone())
        .with_client_auth_cert(chain.to_vec(), key);
    let mut client = client.map_err(|error| {
        let (key, cert) = (files.key.display(), files.cert.display());
        TlsError(format!("{key} is not the key of the certificate in {cert}: {error}"))
    })?;
    client.resumption = Resumption::disabled();
    Ok(Arc::new(client))
}

fn server_config(
    files: &TlsFiles,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
    of_clients: &Arc<dyn ClientCertVerifier>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable(files, &error))?
        .with_client_cert_verifier(of_clients.clone())
        .with_single_cert(chain.to_vec(), key)
        .map_err(|error| unusable(files, &error))?;
    server.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
    server.session_storage = Arc::new(Forgetful);
    server.send_tls13_tickets = 1;
    Ok(Arc::new(server))
}

/// The server sends a ticket when it has accepted the client's certificate. The client waits for it
/// (`handshake`). But nothing is kept by which a session could be resumed.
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
