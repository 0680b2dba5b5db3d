//! Certificates for tests, as an operator would make them.

use std::fs;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

/// A CA, and the directory with its files and those of the certificates that it has signed.
pub struct Ca {
    /// The directory. It is removed with this value.
    pub dir: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
    /// The certificates between those that it signs and the root, in PEM.
    between: String,
}

/// The files of one certificate, with the CA that its owner trusts.
#[derive(Clone)]
pub struct Files {
    /// The certificate, followed by those of intermediate CAs.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The certificate of the CA.
    pub ca: PathBuf,
}

impl Default for Ca {
    fn default() -> Self {
        Self::new()
    }
}

impl Ca {
    /// A root CA. All that are made so have the same name.
    pub fn new() -> Self {
        Self::named("the CA")
    }

    /// A root CA with this common name.
    pub fn named(name: &str) -> Self {
        Self::changed(name, |_| {})
    }

    /// A root CA whose parameters `change` has changed.
    pub fn changed(name: &str, change: impl FnOnce(&mut CertificateParams)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut params = ca_params(name);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        fs::write(dir.path().join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        Self { dir, issuer: Issuer::new(params, key), between: String::new() }
    }

    /// A CA that this one has signed. The owners of its certificates trust this one.
    pub fn intermediate(&self, change: impl FnOnce(&mut CertificateParams)) -> Self {
        let (dir, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let mut params = ca_params("between");
        change(&mut params);
        fs::copy(self.file(), dir.path().join("ca.pem")).unwrap();
        let between = params.signed_by(&key, &self.issuer).unwrap().pem() + &self.between;
        Self { dir, issuer: Issuer::new(params, key), between }
    }

    /// The certificate of the root CA.
    pub fn file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// A certificate with these names, which are DNS names or IP addresses.
    pub fn sign(&self, file: &str, names: &[&str]) -> Files {
        self.sign_changed(file, names, |_| {})
    }

    /// A certificate that expired long ago.
    pub fn sign_expired(&self, file: &str, names: &[&str]) -> Files {
        self.sign_changed(file, names, |params| {
            params.not_before = date_time_ymd(2019, 1, 1);
            params.not_after = date_time_ymd(2020, 1, 1);
        })
    }

    /// A certificate whose parameters `change` has changed.
    pub fn sign_changed(
        &self,
        file: &str,
        names: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> Files {
        let mut params = params(names);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        write(self.dir.path(), file, &(certificate.pem() + &self.between), &key, self.file())
    }

    /// A certificate that signed itself. Its owner trusts this CA.
    pub fn self_signed(&self, file: &str, names: &[&str]) -> Files {
        let key = KeyPair::generate().unwrap();
        let certificate = params(names).self_signed(&key).unwrap();
        write(self.dir.path(), file, &certificate.pem(), &key, self.file())
    }
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = params(&[]);
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn params(names: &[&str]) -> CertificateParams {
    CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap()
}

fn write(dir: &Path, file: &str, certificate: &str, key: &KeyPair, ca: PathBuf) -> Files {
    let files = Files { cert: dir.join(format!("{file}.pem")), key: dir.join(format!("{file}.key")), ca };
    fs::write(&files.cert, certificate).unwrap();
    fs::write(&files.key, key.serialize_pem()).unwrap();
    files
}
