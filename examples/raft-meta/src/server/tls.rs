//! TLS for clients. Unlike that of the library, it also speaks version 1.2, and need not demand a certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ServerConnection, WebPkiClientVerifier};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

/// The files are in PEM; a list of revocations may be in DER too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The member's certificate, followed by those between it and the CA.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// With this, clients must show a certificate that one of these CAs has signed.
    pub ca: Option<PathBuf>,
    /// The certificates that are revoked.
    pub revocations: Option<PathBuf>,
    /// Whether the common name of a client's certificate is its user.
    pub names_are_users: bool,
    /// Whether the versions 1.2 and 1.3 are spoken.
    pub versions: [bool; 2],
}

/// The certificates of the ports for clients.
pub struct ClientTls {
    settings: TlsSettings,
    in_use: Mutex<Loaded>,
}

struct Loaded {
    config: Arc<ServerConfig>,
    /// What the files had when they were last read, even if that could not be used.
    seen: Result<Contents, String>,
}

/// In the order of the settings.
type Contents = [Vec<u8>; 4];

fn wrong(file: &Path, error: impl std::fmt::Display) -> String {
    format!("{} cannot be used: {error}", file.display())
}

fn certificates(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| wrong(file, error))?;
    if found.is_empty() { Err(wrong(file, "it has no certificate in PEM")) } else { Ok(found) }
}

impl TlsSettings {
    fn read(&self) -> Result<Contents, String> {
        let read = |file: Option<&PathBuf>| {
            file.map_or(Ok(Vec::new()), |file| std::fs::read(file).map_err(|error| wrong(file, error)))
        };
        Ok([
            read(Some(&self.cert))?,
            read(Some(&self.key))?,
            read(self.ca.as_ref())?,
            read(self.revocations.as_ref())?,
        ])
    }

    fn configure(&self, [cert, key, ca, revocations]: &Contents) -> Result<Arc<ServerConfig>, String> {
        #[expect(deprecated, reason = "it has no post-quantum key exchange, but needs little time to build")]
        let provider = Arc::new(ring::default_provider());
        let mut verifier = WebPkiClientVerifier::no_client_auth();
        if let Some(file) = &self.ca {
            let mut roots = RootCertStore::empty();
            certificates(file, ca)?
                .into_iter()
                .try_for_each(|ca| roots.add(ca))
                .map_err(|error| wrong(file, error))?;
            let mut lists: Vec<_> =
                CertificateRevocationListDer::pem_slice_iter(revocations).flatten().collect();
            if lists.is_empty() && self.revocations.is_some() {
                lists.push(revocations.clone().into());
            }
            let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
            // A list speaks only for the CA that has signed it.
            let built = builder.with_crls(lists).allow_unknown_revocation_status().build();
            verifier = built.map_err(|error| wrong(self.revocations.as_ref().unwrap_or(file), error))?;
        }
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| wrong(&self.key, "it has no private key in PEM without a password"))?;
        let versions: Vec<_> = [&TLS12, &TLS13]
            .into_iter()
            .zip(self.versions)
            .filter_map(|(version, is_on)| is_on.then_some(version))
            .collect();
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(|_| "--tls-min-version is above --tls-max-version")?
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificates(&self.cert, cert)?, key)
            .map_err(|error| wrong(&self.key, format!("it does not fit {}: {error}", self.cert.display())))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config.into())
    }
}

impl ClientTls {
    /// Reads the files.
    ///
    /// # Errors
    /// Which of them cannot be used, and why.
    pub fn open(settings: TlsSettings) -> Result<Self, String> {
        let contents = settings.read()?;
        let in_use = Mutex::new(Loaded { config: settings.configure(&contents)?, seen: Ok(contents) });
        Ok(Self { settings, in_use })
    }

    /// Takes changed files into use for new connections. This blocks.
    pub fn reload(&self) {
        let contents = self.settings.read();
        if std::mem::replace(&mut self.in_use.lock().seen, contents.clone()) == contents {
            return;
        }
        match contents.and_then(|contents| self.settings.configure(&contents)) {
            Ok(config) => {
                self.in_use.lock().config = config;
                tracing::info!("the changed certificates for clients are in use for new connections");
            }
            Err(error) => tracing::warn!(error, "the old certificates for clients stay in use"),
        }
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.in_use.lock().config.clone().into()
    }

    /// The user that a client's certificate names.
    pub(super) fn user_of(&self, connection: &ServerConnection) -> Option<Arc<str>> {
        let certificate =
            connection.peer_certificates().filter(|_| self.settings.names_are_users)?.first()?;
        common_name(webpki::EndEntityCert::try_from(certificate).ok()?.subject()).map(Arc::from)
    }
}

/// Takes one value of DER from `bytes`, and returns its tag and its content.
fn take_value<'a>(bytes: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (&tag, &first) = (bytes.split_off_first()?, bytes.split_off_first()?);
    let length = match first {
        0..=0x7f => usize::from(first),
        0x81 | 0x82 => bytes
            .split_off(..usize::from(first - 0x80))?
            .iter()
            .fold(0, |length, byte| length << 8 | usize::from(*byte)),
        _ => return None,
    };
    Some((tag, bytes.split_off(..length)?))
}

/// A subject is sets of pairs of an identifier and a text. As in etcd, the last common name counts.
pub(crate) fn common_name(mut subject: &[u8]) -> Option<&str> {
    const COMMON_NAME: (u8, &[u8]) = (6, &[0x55, 4, 3]);
    /// UTF8String, PrintableString, TeletexString and IA5String.
    const TEXTS: [u8; 4] = [12, 19, 20, 22];
    let mut name = None;
    while !subject.is_empty() {
        let (_, mut set) = take_value(&mut subject)?;
        while !set.is_empty() {
            let (_, mut pair) = take_value(&mut set)?;
            if take_value(&mut pair)? == COMMON_NAME {
                let (_, text) = take_value(&mut pair).filter(|(tag, _)| TEXTS.contains(tag))?;
                name = Some(str::from_utf8(text).ok()?);
            }
        }
    }
    name.filter(|name| !name.is_empty())
}
