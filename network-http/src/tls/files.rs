//! The files, and what is in them.

use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, PrivatePkcs8KeyDer,
};

use super::error::TlsError;
use crate::small_file::read_small_file;

/// The limit for each file. A list of all public CAs takes a small part of it.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// About a million revoked certificates.
const MAX_REVOCATIONS_BYTES: u64 = 64 << 20;

pub(super) type Revocations = CertificateRevocationListDer<'static>;

/// The files from which [`Tls`](super::Tls) is made, all in PEM. Each may have up to 4 MiB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate of this process, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// The private key of the certificate, without a password.
    pub key: PathBuf,
    /// The certificate of the CA that must have signed the certificate of the other side. There may be
    /// several: during a change of the CA, the old one and the new one.
    pub ca: PathBuf,
}

/// What the certificates of a process are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// For [`Tls`](super::Tls): both sides of connections with mutual authentication.
    Mutual,
    /// For [`ServerTls`](super::ServerTls), with the TLS versions that it accepts.
    Server { tls12: bool, tls13: bool },
}

/// Where the certificates of a process come from, and what they are for.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    /// Without it, no certificate of the other side is verified.
    pub(super) ca: Option<PathBuf>,
    pub(super) revocations: Option<PathBuf>,
    pub(super) purpose: Purpose,
    /// The certificate and the key for connections that this process opens, if it has separate ones.
    pub(super) for_dialling: Option<(PathBuf, PathBuf)>,
}

impl From<TlsFiles> for Source {
    fn from(TlsFiles { cert, key, ca }: TlsFiles) -> Self {
        Self { cert, key, ca: Some(ca), revocations: None, purpose: Purpose::Mutual, for_dialling: None }
    }
}

impl Source {
    /// The same files, with the separate certificate for dialling in place of the main one.
    pub(super) fn dialling(&self) -> Option<Self> {
        let (cert, key) = self.for_dialling.clone()?;
        Some(Self { cert, key, for_dialling: None, ..self.clone() })
    }

    /// Whether neither side verifies the other's certificate.
    pub(super) fn trusts_anyone(&self) -> bool {
        self.purpose == Purpose::Mutual && self.ca.is_none()
    }
}

/// What the files contain. One that is not given is empty.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) cert: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) ca: Vec<u8>,
    pub(super) revocations: Vec<u8>,
    dialling_cert: Vec<u8>,
    dialling_key: Vec<u8>,
}

impl Contents {
    /// The contents of [`Source::dialling`].
    pub(super) fn dialling(&self) -> Self {
        Self { cert: self.dialling_cert.clone(), key: self.dialling_key.clone(), ..self.clone() }
    }

    pub(super) fn read(files: &Source) -> Result<Self, TlsError> {
        Self::read_after(None, files)
    }

    /// What the files contain now. A pipe is not read again: it is empty, or waits for a writer that never
    /// comes.
    pub(super) fn read_again(&self, files: &Source) -> Result<Self, TlsError> {
        Self::read_after(Some(self), files)
    }

    fn read_after(before: Option<&Self>, files: &Source) -> Result<Self, TlsError> {
        let (dialling_cert, dialling_key) = files.for_dialling.clone().unzip();
        Ok(Self {
            dialling_cert: read_part(
                dialling_cert.as_ref(),
                MAX_FILE_BYTES,
                before.map(|old| &old.dialling_cert[..]),
            )?,
            dialling_key: read_part(
                dialling_key.as_ref(),
                MAX_FILE_BYTES,
                before.map(|old| &old.dialling_key[..]),
            )?,
            cert: read_part(Some(&files.cert), MAX_FILE_BYTES, before.map(|old| &old.cert[..]))?,
            key: read_part(Some(&files.key), MAX_FILE_BYTES, before.map(|old| &old.key[..]))?,
            ca: read_part(files.ca.as_ref(), MAX_FILE_BYTES, before.map(|old| &old.ca[..]))?,
            revocations: read_part(
                files.revocations.as_ref(),
                MAX_REVOCATIONS_BYTES,
                before.map(|old| &old.revocations[..]),
            )?,
        })
    }
}

/// Reads one optional file. A pipe that was read before keeps its `previous` content.
fn read_part(file: Option<&PathBuf>, limit: u64, previous: Option<&[u8]>) -> Result<Vec<u8>, TlsError> {
    match (file, previous) {
        (None, _) => Ok(Vec::new()),
        (Some(file), Some(previous)) if is_pipe(file) => Ok(previous.to_vec()),
        (Some(file), _) => read_small_file(file, limit).map_err(TlsError),
    }
}

fn is_pipe(file: &Path) -> bool {
    file.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir())
}

/// The lists of revocations in a file: several in PEM, or else one in DER.
pub(super) fn revocations(file: &Path, bytes: &[u8]) -> Result<Vec<Revocations>, TlsError> {
    let found: Result<Vec<_>, _> = Revocations::pem_slice_iter(&tidy(bytes)).collect();
    match found {
        Ok(found) if found.is_empty() => Ok(vec![bytes.to_vec().into()]),
        found => {
            found.map_err(|error| TlsError(format!("{} is not a valid PEM file: {error}", file.display())))
        }
    }
}

/// The certificates in `pem`, at least one.
pub(super) fn certificates(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&tidy(pem)).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(TlsError(format!("{} contains no PEM certificate", file.display()))),
        Err(error) => Err(TlsError(format!("{} is not a valid PEM file: {error}", file.display()))),
    }
}

/// Detects the key's encoding from its content, because the PEM label is often wrong.
pub(super) fn private_key(file: &Path, pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let found = PrivatePkcs8KeyDer::from_pem_slice(&tidy(pem)).map_err(|cause| {
let name = file.display();
let quoted = name.to_string().replace('\'', r"'\''");
        TlsError(format!(
            "{name} contains no PEM private key ({cause}); password-protected keys are not supported. To convert a key, run \
             `openssl pkey -in '{quoted}' -out NEW_FILE`"
        ))
})?;
    // If it has no known encoding, the caller finds that its type is not supported.
    Ok(PrivateKeyDer::try_from(found.secret_pkcs8_der().to_vec()).unwrap_or_else(|_| found.into()))
}

/// Removes white space at the ends of lines, and gives every unencrypted private key the same label.
fn tidy(pem: &[u8]) -> Vec<u8> {
    let lines = pem.split(|byte| b"\r\n".contains(byte)).map(|line| match line.trim_ascii_end() {
        line if !line.ends_with(b" PRIVATE KEY-----") || line.ends_with(b"ENCRYPTED PRIVATE KEY-----") => {
            line
        }
        line if line.starts_with(b"-----BEGIN ") => b"-----BEGIN PRIVATE KEY-----",
        line if line.starts_with(b"-----END ") => b"-----END PRIVATE KEY-----",
        line => line,
    });
    lines.collect::<Vec<_>>().join(&b'\n')
}
