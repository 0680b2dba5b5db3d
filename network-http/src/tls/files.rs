//! The three files, and what is in them.

use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::error::TlsError;
use crate::small_file::read_small_file;

/// The limit for each file. A list of all public CAs takes a small part of it.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The files from which [`Tls`](super::Tls) is made, all in PEM. Each may have up to 4 MiB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate of this program, followed by those between it and the CA, if there are any.
    pub cert: PathBuf,
    /// The private key of the certificate, without a password.
    pub key: PathBuf,
    /// The certificate of the CA that must have signed the certificate of the other side. There may be
    /// several: during a change of the CA, the old one and the new one.
    pub ca: PathBuf,
}

/// What the three files contain.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) cert: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) ca: Vec<u8>,
}

impl Contents {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self { cert: read(&files.cert)?, key: read(&files.key)?, ca: read(&files.ca)? })
    }

    /// What the files contain now. A pipe is not read again: it is empty, or waits for a writer that never
    /// comes.
    pub(super) fn read_again(&self, files: &TlsFiles) -> Result<Self, TlsError> {
        let again = |file: &Path, before: &[u8]| match file.metadata() {
            Ok(found) if !found.is_file() && !found.is_dir() => Ok(before.to_vec()),
            _ => read(file),
        };
        Ok(Self {
            cert: again(&files.cert, &self.cert)?,
            key: again(&files.key, &self.key)?,
            ca: again(&files.ca, &self.ca)?,
        })
    }
}

fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    read_small_file(file, MAX_FILE_BYTES).map_err(TlsError)
}

/// The certificates in `pem`, at least one.
pub(super) fn certificates(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(TlsError(format!("{} contains no certificate in PEM", file.display()))),
        Err(error) => Err(TlsError(format!("{} is no PEM file: {error}", file.display()))),
    }
}

pub(super) fn private_key(file: &Path, pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| {
        TlsError(format!(
            "{} contains no private key in PEM ({error}); a key with a password cannot be used",
            file.display()
        ))
    })
}
