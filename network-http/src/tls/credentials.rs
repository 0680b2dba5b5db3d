//! What is built from one version of the files: the client and server configurations, and checks that predict
//! whether others will accept the certificate.

use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::{Resumption, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::{ParsedCertificate, StoresServerSessions};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error, ServerConfig};

use super::authorities::{Authorities, ClientAuth, Side, provider};
use super::error::TlsError;
use super::expiry::{CertificateEnd, ChainLink};
use super::explain;
use super::files::{Contents, Purpose, Source, certificates, private_key, revocations};
use super::validity::{self, Validity};

/// The name of HTTP/2 in the handshake (ALPN).
pub(super) const HTTP2: &[u8] = b"h2";

/// What the other side of a connection requires of this process's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    /// The CA has signed it for this side, and it is valid now.
    Signed(Side),
    /// It is valid now, whoever has signed it.
    Valid,
    /// It has this name.
    Name(ServerName<'static>),
    /// The separate certificate for dialling has this name, if there is one.
    DiallingName(ServerName<'static>),
}

#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) contents: Contents,
    /// The leaf certificate, followed by any intermediates.
    chain: Vec<CertificateDer<'static>>,
    pub(super) authorities: Authorities,
    pub(super) ends: Vec<CertificateEnd>,
    pub(super) server: Arc<ServerConfig>,
    /// The same, but the handshake succeeds without a certificate too.
    pub(super) server_for_probes: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
    /// The files and credentials of the separate certificate for dialling, if there is one.
    pub(super) dialling: Option<Box<(Source, Self)>>,
}

impl Credentials {
    /// # Errors
    /// If these contents are unusable for any handshake. Use [`check_requirement`](Self::check_requirement) to
    /// find out whether a handshake would succeed.
    pub(super) fn new(files: &Source, contents: Contents) -> Result<Self, TlsError> {
        let chain = certificates(&files.cert, &contents.cert)?;
        let key = private_key(&files.key, &contents.key)?;
        let mut cas = Vec::new();
        let mut authorities = Authorities::Anyone;
        if let Some(ca) = &files.ca {
            let lists = match files.revocations.as_deref() {
                Some(file) => Some((file, revocations(file, &contents.revocations)?)),
                None => None,
            };
            cas = certificates(ca, &contents.ca)?;
            authorities = Authorities::new(ca, &cas, lists)?;
        }
        if provider().key_provider.load_private_key(key.clone_key()).is_err() {
            let file = files.key.display();
            return Err(TlsError(format!("{file} contains an unsupported key type: {}", explain::KEYS)));
        }
        ParsedCertificate::try_from(&chain[0])
            .map_err(|error| refusal(files, &explain::certificate(&error)))?;
        let own_client = client_config(files, &chain, key.clone_key(), &authorities)?;
        let dialling = match files.dialling() {
            Some(dialling_files) => {
                let credentials = Self::new(&dialling_files, contents.dialling())?;
                Some(Box::new((dialling_files, credentials)))
            }
            None => None,
        };
        let client = dialling.as_ref().map_or(own_client, |dialling| dialling.1.client.clone());
        let client_auth = match (files.purpose, &files.ca) {
            (Purpose::Server { .. }, None) => ClientAuth::NotAsked,
            _ => ClientAuth::Required,
        };
        let server = server_config(files, &chain, key.clone_key(), &authorities, client_auth)?;
        let server_for_probes = server_config(files, &chain, key, &authorities, ClientAuth::Optional)?;
        // Don't warn about expiry dates that nobody checks.
        let ends = if files.trusts_anyone() { Vec::new() } else { ends(files, &chain, &cas) };
        Ok(Self { contents, chain, authorities, ends, server, server_for_probes, client, dialling })
    }

    /// Checks the certificate as the other side will, if it trusts the same CAs.
    pub(super) fn check_requirement(
        &self,
        requirement: &Requirement,
        files: &Source,
        now: UnixTime,
    ) -> Result<(), TlsError> {
        let checked = match (requirement, self.dialling.as_deref()) {
            (Requirement::Signed(Side::Client), Some((files, dialling))) => {
                return dialling.check_requirement(requirement, files, now);
            }
            (Requirement::DiallingName(name), Some((files, dialling))) => {
                return dialling.check_requirement(&Requirement::Name(name.clone()), files, now);
            }
            (Requirement::DiallingName(_), None) => Ok(()),
            (Requirement::Signed(side), _) => self.authorities.verify(&self.chain, *side, now),
            (Requirement::Valid, _) => validity::check(&self.chain[0], now),
            (Requirement::Name(name), _) => {
                ParsedCertificate::try_from(&self.chain[0]).and_then(|leaf| verify_server_name(&leaf, name))
            }
        };
        checked.map_err(|error| {
            let fault = explain::certificate(&error);
            let is_about_dates = matches!(
                error,
                Error::InvalidCertificate(
                    CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. }
                )
            );
            match (requirement, &files.ca) {
                _ if is_about_dates && validity::check(&self.chain[0], now).is_ok() => {
                    refusal(files, &format!("comes with an intermediate certificate that {fault}"))
                }
                (Requirement::Signed(_), Some(ca)) => {
                    refusal(files, &format!("{fault}; the CA is in {}", ca.display()))
                }
                _ => refusal(files, &fault),
            }
        })
    }
}

fn refusal(files: &Source, fault: &str) -> TlsError {
    TlsError(format!("the certificate in {} {fault}", files.cert.display()))
}

/// When the certificates in `chain` expire, and the CA among `cas` that signed it.
fn ends(
    files: &Source,
    chain: &[CertificateDer<'static>],
    cas: &[CertificateDer<'static>],
) -> Vec<CertificateEnd> {
    // Who signed the chain does not depend on the clock, so verify at a time when all of it had become valid.
    let begins = chain.iter().filter_map(|link| Validity::of(link)).map(|link| link.begins).max();
    let begins = UnixTime::since_unix_epoch(Duration::from_secs(begins.unwrap_or_default()));
    let side = if files.purpose == Purpose::Mutual && files.for_dialling.is_none() {
        Side::Client
    } else {
        Side::Server
    };
    let intermediates = chain[1..].iter().filter(|link| !cas.contains(link));
    let signers = cas.iter().filter(|ca| has_signed(files, ca, chain, side, begins));
    let links = [
        (ChainLink::Own, expiry(&chain[0])),
        (ChainLink::Intermediate, intermediates.filter_map(expiry).min()),
        // A CA that was renewed with the same key may be listed twice.
        (ChainLink::Ca, signers.filter_map(expiry).max()),
    ];
    links.into_iter().filter_map(|(link, end)| Some(CertificateEnd { link, unix_seconds: end? })).collect()
}

fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    Validity::of(certificate).map(|validity| validity.ends)
}

/// Whether `chain` verifies against `ca` alone.
fn has_signed(
    files: &Source,
    ca: &CertificateDer<'static>,
    chain: &[CertificateDer<'static>],
    side: Side,
    time: UnixTime,
) -> bool {
    let Some(file) = &files.ca else { return false };
    Authorities::new(file, std::slice::from_ref(ca), None)
        .is_ok_and(|alone| alone.verify(chain, side, time).is_ok())
}

fn unusable(files: &Source, error: &Error) -> TlsError {
    TlsError(format!("{} cannot be used: {error}", files.cert.display()))
}

fn client_config(
    files: &Source,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
    authorities: &Authorities,
) -> Result<Arc<ClientConfig>, TlsError> {
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable(files, &error))?
        .dangerous()
        .with_custom_certificate_verifier(authorities.verifier(ClientAuth::NotAsked))
        .with_client_auth_cert(chain.to_vec(), key);
    let mut client = client.map_err(|error| {
        let key = files.key.display();
        let cert = files.cert.display();
        TlsError(format!("{key} is not the private key for the certificate in {cert}: {error}"))
    })?;
    client.resumption = Resumption::disabled();
    Ok(Arc::new(client))
}

fn server_config(
    files: &Source,
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
    authorities: &Authorities,
    client_auth: ClientAuth,
) -> Result<Arc<ServerConfig>, TlsError> {
    let versions: &[_] = match files.purpose {
        Purpose::Mutual | Purpose::Server { tls12: false, tls13: true } => &[&TLS13],
        Purpose::Server { tls12: true, tls13: true } => &[&TLS12, &TLS13],
        Purpose::Server { tls12: true, tls13: false } => &[&TLS12],
        Purpose::Server { .. } => return Err(TlsError("neither TLS 1.2 nor TLS 1.3 is allowed".to_owned())),
    };
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .map_err(|error| unusable(files, &error))?
        .with_client_cert_verifier(authorities.verifier(client_auth))
        .with_single_cert(chain.to_vec(), key)
        .map_err(|error| unusable(files, &error))?;
    server.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
    server.session_storage = Arc::new(NoSessionStore);
    server.send_tls13_tickets = 1;
    Ok(Arc::new(server))
}

/// A session store that stores nothing. It lets the server send a ticket once it has accepted the client's
/// certificate, which the client waits for (see `handshake`), while no session can be resumed.
#[derive(Debug)]
struct NoSessionStore;

impl StoresServerSessions for NoSessionStore {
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
