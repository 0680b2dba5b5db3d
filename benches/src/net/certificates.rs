//! Certificates for this machine's own address, made again for each run.

use std::fs;
use std::io;
use std::path::Path;

use openraft_network_http::{Tls, TlsError, TlsFiles};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

/// Makes a directory with a CA and one certificate, which both processes use.
///
/// # Errors
/// If the files cannot be made.
pub fn make() -> io::Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    let write = |name: &str, text: String| fs::write(dir.path().join(name), text);
    let mut ca = CertificateParams::new([]).map_err(io::Error::other)?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().map_err(io::Error::other)?;
    write("ca.pem", ca.self_signed(&key).map_err(io::Error::other)?.pem())?;
    let issuer = Issuer::new(ca, key);
    let node = CertificateParams::new(["127.0.0.1".to_owned()]).map_err(io::Error::other)?;
    let key = KeyPair::generate().map_err(io::Error::other)?;
    write("node.pem", node.signed_by(&key, &issuer).map_err(io::Error::other)?.pem())?;
    write("node.key", key.serialize_pem())?;
    Ok(dir)
}

/// Opens the files that [`make`] has made.
///
/// # Errors
/// If they cannot be used.
pub fn open(dir: &Path) -> Result<Tls, TlsError> {
    Tls::open(TlsFiles { cert: dir.join("node.pem"), key: dir.join("node.key"), ca: dir.join("ca.pem") })
}
