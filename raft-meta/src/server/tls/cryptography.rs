//! The process's crypto provider: `ring`, extended with the other ECDSA variants that etcd accepts. Those come
//! from RustCrypto, because `ring` supports neither P-521 nor ECDSA with SHA-512.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest::{self, SHA256, SHA384, SHA512};
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::crypto::{self, CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use tokio_rustls::rustls::sign::{Signer, SigningKey, public_key_to_spki};
use tokio_rustls::rustls::{Error, SignatureAlgorithm, SignatureScheme};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Installs this as the provider for all TLS in the process, unless one is already installed. It applies to
/// certificates that are read afterwards.
pub(crate) fn install_cryptography() {
    if CryptoProvider::get_default().is_none() {
        drop(provider().install_default());
    }
}

fn provider() -> CryptoProvider {
    use Curve::{P256, P384, P521};
    use Hash::{Sha256, Sha384, Sha512};
    use SignatureScheme as Scheme;
    // TLS 1.3 takes the first algorithm of a scheme. In TLS 1.2, a scheme names only the hash, so any curve may
    // come with it.
    const ADDED: [(Scheme, Algorithm); 5] = [
        (Scheme::ECDSA_NISTP256_SHA256, &Ecdsa(P521, Sha256)),
        (Scheme::ECDSA_NISTP384_SHA384, &Ecdsa(P521, Sha384)),
        (Scheme::ECDSA_NISTP521_SHA512, &Ecdsa(P521, Sha512)),
        (Scheme::ECDSA_NISTP521_SHA512, &Ecdsa(P384, Sha512)),
        (Scheme::ECDSA_NISTP521_SHA512, &Ecdsa(P256, Sha512)),
    ];
    #[expect(deprecated, reason = "it has no post-quantum key exchange, but needs little time to build")]
    let ring = crypto::ring::default_provider();
    let WebPkiSupportedAlgorithms { all, mapping } = ring.signature_verification_algorithms;
    let all = all.iter().copied().chain(ADDED.map(|(_, algorithm)| algorithm));
    // The new scheme comes last, so that the other side prefers what `ring` can verify.
    let mapping =
        mapping.iter().copied().chain([(Scheme::ECDSA_NISTP521_SHA512, &[][..])]).map(|(scheme, of_ring)| {
            let added = ADDED.into_iter().filter(|(of, _)| *of == scheme).map(|(_, algorithm)| algorithm);
            (scheme, &*of_ring.iter().copied().chain(added).collect::<Vec<_>>().leak())
        });
    let signature_verification_algorithms = WebPkiSupportedAlgorithms {
        all: all.collect::<Vec<_>>().leak(),
        mapping: mapping.collect::<Vec<_>>().leak(),
    };
    CryptoProvider { signature_verification_algorithms, key_provider: &Keys, ..ring }
}

#[derive(Clone, Copy, Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Clone, Copy, Debug)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Debug)]
struct Ecdsa(Curve, Hash);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = match self.1 {
            Hash::Sha256 => &SHA256,
            Hash::Sha384 => &SHA384,
            Hash::Sha512 => &SHA512,
        };
        let hash = digest::digest(hash, message);
        macro_rules! verify_on {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                    key.verify_prehash(hash.as_ref(), &$curve::ecdsa::Signature::from_der(signature)?)
                })
            };
        }
        let verified = match self.0 {
            Curve::P256 => verify_on!(p256),
            Curve::P384 => verify_on!(p384),
            Curve::P521 => verify_on!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}

#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        any_supported_type(&key).or_else(|error| {
            // ring requires the key to contain the uncompressed public point. Re-encoding the key adds it.
            let der = key.secret_der();
            let on_p256 = p256::SecretKey::from_der(der).ok().and_then(|key| key.to_sec1_der().ok());
            if let Some(complete) =
                on_p256.or_else(|| p384::SecretKey::from_der(der).ok()?.to_sec1_der().ok())
            {
                return any_supported_type(&PrivateKeyDer::Sec1(complete.to_vec().into()));
            }
            // It reads PKCS#8 and SEC1, and refuses a key that names another curve.
            let key = p521::SecretKey::from_der(key.secret_der()).map_err(|_| error)?;
            Ok(Arc::new(P521Key(key.into())) as _)
        })
    }
}

#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::DerSignature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tokio_rustls::rustls::RootCertStore;
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
    use tokio_rustls::rustls::server::WebPkiClientVerifier;
    use tokio_rustls::rustls::sign::CertifiedKey;

    use super::*;

    /// What `tests/certificates/make.sh` has made with OpenSSL.
    fn read<T: PemObject>(file: &str) -> T {
        T::from_pem_file(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates").join(file)).unwrap()
    }

    #[test]
    fn each_added_signature_is_verified_and_a_changed_one_is_refused() {
        for (curve, hash) in [(256, 512), (384, 512), (521, 256), (521, 384), (521, 512)] {
            let mut roots = RootCertStore::empty();
            roots.add(read(&format!("p{curve}-ca.pem"))).unwrap();
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider().into());
            let verifier = verifier.build().unwrap();
            let passes =
                |bytes: &[u8]| verifier.verify_client_cert(&bytes.into(), &[], UnixTime::now()).is_ok();
            let mut bytes = read::<CertificateDer>(&format!("p{curve}-sha{hash}.pem")).to_vec();
            assert!(passes(&bytes), "P-{curve} with SHA-{hash}");
            *bytes.last_mut().unwrap() ^= 1;
            assert!(!passes(&bytes), "P-{curve} with SHA-{hash}");
        }
    }

    #[test]
    fn a_key_on_p521_signs_in_both_formats_and_one_on_another_curve_is_not_taken_for_it() {
        let certificate: CertificateDer = read("p521-sha512.pem");
        for file in ["p521.key", "p521-sec1.key"] {
            let key = CertifiedKey::from_der(vec![certificate.clone()], read(file), &provider()).unwrap().key;
            let signature =
                key.choose_scheme(&[SignatureScheme::ECDSA_NISTP521_SHA512]).unwrap().sign(b"a").unwrap();
            let parsed = webpki::EndEntityCert::try_from(&certificate).unwrap();
            assert_eq!(parsed.verify_signature(&Ecdsa(Curve::P521, Hash::Sha512), b"a", &signature), Ok(()));
        }
        assert!(Keys.load_private_key(read("secp256k1.key")).is_err());
    }

    #[test]
    fn a_key_needs_no_uncompressed_public_point() {
        for file in ["p256-bare.key", "p256-compressed.key"] {
            CertifiedKey::from_der(vec![read("p256-sha512.pem")], read(file), &provider()).unwrap();
        }
    }
}
