//! A list of trusted CAs, and the verification of certificate chains against it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use super::error::TlsError;
use super::files::Revocations;
use super::validity;

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server,
}

/// The CAs that a process trusts. Clones share them.
#[derive(Clone, Debug)]
pub(super) enum Authorities {
    Anyone,
    Listed(Arc<Listed>),
}

#[derive(Debug)]
pub(super) struct Listed {
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    /// These apply only to clients.
    revocations: Vec<Revocations>,
    /// The issuers and serial numbers in the lists without extensions, such as those of version 1, which
    /// webpki cannot read. Their signatures are not checked: such a list can only refuse more clients.
    plainly_revoked: BTreeSet<(Vec<u8>, Vec<u8>)>,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

impl Listed {
    /// A certificate whose serial number cannot be read may be on a list.
    fn is_plainly_revoked(&self, certificate: &[u8]) -> bool {
        !self.plainly_revoked.is_empty()
            && parse_x509_certificate(certificate).ok().is_none_or(|(_, parsed)| {
                self.plainly_revoked
                    .contains(&(parsed.issuer().as_raw().to_vec(), parsed.raw_serial().to_vec()))
            })
    }
}

impl Authorities {
    /// The paths name the files that the certificates and revocations came from, for error messages.
    pub(super) fn new(
        file: &Path,
        certificates: &[CertificateDer<'static>],
        revocations: Option<(&Path, Vec<Revocations>)>,
    ) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates {
            roots.add(certificate.clone()).map_err(|error| {
                let file = file.display();
                TlsError(format!("{file} contains a certificate that is not a CA certificate: {error}"))
            })?;
        }
        let roots = Arc::new(roots);
        let (revocations_file, revocations) = revocations.unwrap_or((file, Vec::new()));
        let mut plainly_revoked = BTreeSet::new();
        let mut with_extensions = Vec::new();
        for list in &revocations {
            match parse_x509_crl(list) {
                Ok(([], plain)) if plain.extensions().is_empty() => plainly_revoked.extend(
                    plain
                        .iter_revoked_certificates()
                        .map(|revoked| (plain.issuer().as_raw().to_vec(), revoked.raw_serial().to_vec())),
                ),
                _ => with_extensions.push(list.clone()),
            }
        }
        let client_verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
            .with_crls(with_extensions)
            // A revocation list only covers the CA that signed it.
            .allow_unknown_revocation_status()
            .build()
            .map_err(|error| {
                let file = if matches!(error, VerifierBuilderError::InvalidCrl(_)) {
                    revocations_file
                } else {
                    file
                };
                TlsError(format!("{} cannot be used: {error}", file.display()))
            })?;
        Ok(Self::Listed(Arc::new(Listed {
            certificates: certificates.to_vec(),
            roots,
            revocations,
            plainly_revoked,
            client_verifier,
        })))
    }

    /// Verifies `chain` as a handshake at `time` would, except for its names.
    pub(super) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        side: Side,
        time: UnixTime,
    ) -> Result<(), Error> {
        let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verify_parts(leaf, intermediates, side, time)
    }

    fn verify_parts(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        side: Side,
        time: UnixTime,
    ) -> Result<(), Error> {
        use CertificateError as Bad;
        let Self::Listed(listed) = self else { return Ok(()) };
        let parsed = ParsedCertificate::try_from(leaf)?;
        let signed = match side {
            Side::Client
                if [leaf].into_iter().chain(intermediates).any(|link| listed.is_plainly_revoked(link)) =>
            {
                Err(Bad::Revoked.into())
            }
            Side::Client => listed.client_verifier.verify_client_cert(leaf, intermediates, time).map(drop),
            Side::Server => {
                let algorithms = provider().signature_verification_algorithms.all;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &listed.roots,
                    intermediates,
                    time,
                    algorithms,
                )
            }
        };
        match signed {
            Err(Error::InvalidCertificate(
                Bad::Revoked | Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. },
            )) => signed,
            // A certificate that is itself on the list needs no signature. `openssl req -x509` marks its
            // certificates as CAs, and webpki does not accept those from the other side.
            Err(_) if listed.certificates.iter().any(|ca| ca[..] == leaf[..]) => validity::check(leaf, time),
            signed => signed,
        }
    }

    /// Whether these CAs accept every certificate that `earlier` did.
    pub(super) fn include(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Anyone, _) => true,
            (Self::Listed(_), Self::Anyone) => false,
            (Self::Listed(now), Self::Listed(earlier)) if Arc::ptr_eq(now, earlier) => true,
            (Self::Listed(now), Self::Listed(earlier)) => {
                let cas = &now.roots.roots;
                let earlier_cas = &earlier.roots.roots;
                now.revocations == earlier.revocations
                    && (cas == earlier_cas || earlier_cas.iter().all(|ca| cas.contains(ca)))
            }
        }
    }

    /// Returns the certificate verifier for the handshakes of either side.
    pub(super) fn verifier(&self, client_auth: ClientAuth) -> Arc<Verifier> {
        let algorithms = provider().signature_verification_algorithms;
        Arc::new(Verifier { authorities: self.clone(), client_auth, algorithms })
    }
}

/// Whether a server asks its clients for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientAuth {
    NotAsked,
    Optional,
    Required,
}

/// Adapts [`Authorities`] to rustls. Even if anyone is trusted, the other side must prove that it has the key
/// of the certificate that it presents.
#[derive(Debug)]
pub(super) struct Verifier {
    authorities: Authorities,
    client_auth: ClientAuth,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The methods that the traits of both sides have.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.client_auth != ClientAuth::NotAsked
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match &self.authorities {
            Authorities::Anyone => &[],
            Authorities::Listed(listed) => listed.client_verifier.root_hint_subjects(),
        }
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.authorities
            .verify_parts(leaf, intermediates, Side::Client, now)
            .map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.authorities.verify_parts(leaf, intermediates, Side::Server, now)?;
        if let Authorities::Listed(_) = self.authorities {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

/// The crypto provider that the application has installed for its process, or else `ring`.
pub(super) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "it has no post-quantum key exchange, but needs little time to build")]
    let ring = ring::default_provider;
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring()))
}
