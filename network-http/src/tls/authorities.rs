//! A list of CAs, and whether a chain of certificates passes it.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{Error, RootCertStore};

use super::error::TlsError;

/// The side of a connection on which a certificate is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

/// The CAs that a program trusts. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Authorities {
    pub(super) roots: Arc<RootCertStore>,
    pub(super) of_clients: Arc<dyn ClientCertVerifier>,
    /// The same, but a client may show no certificate at all.
    pub(super) of_clients_or_probes: Arc<dyn ClientCertVerifier>,
}

impl Authorities {
    /// `file` is where the certificates come from.
    pub(super) fn new(file: &Path, certificates: &[CertificateDer<'_>]) -> Result<Self, TlsError> {
        let file = file.display();
        let mut roots = RootCertStore::empty();
        for certificate in certificates {
            roots.add(certificate.clone()).map_err(|error| {
                TlsError(format!("{file} contains a certificate that is not a CA certificate: {error}"))
            })?;
        }
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let unusable = |error| TlsError(format!("{file} cannot be used: {error}"));
        let of_clients = verifier.clone().build().map_err(unusable)?;
        let of_clients_or_probes = verifier.allow_unauthenticated().build().map_err(unusable)?;
        Ok(Self { roots, of_clients, of_clients_or_probes })
    }

    /// Checks `chain` as a handshake at the time `at` does, except for its names.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], side: Side, at: UnixTime) -> Result<(), Error> {
        let (own, between) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        match side {
            Side::Client => self.of_clients.verify_client_cert(own, between, at).map(drop),
            Side::Server => {
                let (own, algorithms) =
                    (ParsedCertificate::try_from(own)?, provider().signature_verification_algorithms);
                verify_server_cert_signed_by_trust_anchor(&own, &self.roots, between, at, algorithms.all)
            }
        }
    }

    /// Whether all CAs of `earlier` are among these.
    pub(super) fn include(&self, earlier: &Self) -> bool {
        self.roots.roots == earlier.roots.roots
            || earlier.roots.roots.iter().all(|ca| self.roots.roots.contains(ca))
    }
}

/// The cryptography that the application has chosen for its process, or else that of `ring`.
pub(super) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "it has no post-quantum key exchange, but needs little time to build")]
    let ring = ring::default_provider;
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring()))
}
