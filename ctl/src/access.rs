//! The command-line options for TLS certificates and the token.

use std::path::{Path, PathBuf};

use clap::Args;
use openraft_node::{Tls, TlsFiles, Token};

use crate::address::without_https;
use crate::exit::Failure;
use crate::program::Environment;

/// The credentials of a node or a client: certificates for mutual TLS, and a token.
#[doc(alias = "credentials", alias = "mTLS")]
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The certificates, if connections are encrypted.
    pub tls: Option<Tls>,
    /// The token that is sent.
    pub token: Option<Token>,
}

/// A client's credentials.
#[derive(Args, Clone, Debug, Default)]
pub struct ClientAccess {
    /// Client certificate (PEM), for a cluster that uses TLS.
    #[arg(long, value_name = "FILE", requires = "tls_key", requires = "tls_trust")]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// CA certificate used to verify the nodes.
    #[arg(long, value_name = "FILE", requires = "tls_cert", group = "tls_trust")]
    tls_ca: Option<PathBuf>,
    /// Encrypt connections without verifying the node's identity. Use instead of --tls-ca if the nodes have
    /// no CA.
    #[arg(long, requires = "tls_cert", group = "tls_trust")]
    tls_trust_anyone: bool,
    /// File containing the token, for a cluster that requires one.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

/// A file with credentials, and the two ways to name it.
pub(crate) struct CredentialFile<'a> {
    pub(crate) option: &'static str,
    pub(crate) variable: &'static str,
    pub(crate) path: &'a Path,
}

impl ClientAccess {
    /// The files that were given.
    pub(crate) fn files(&self, environment: &Environment) -> Vec<CredentialFile<'_>> {
        let mut files = Vec::new();
        for (option, variable, path) in [
            ("--tls-cert", environment.tls_cert, &self.tls_cert),
            ("--tls-key", environment.tls_key, &self.tls_key),
            ("--tls-ca", environment.tls_ca, &self.tls_ca),
            ("--token-file", environment.token_file, &self.token_file),
        ] {
            if let Some(path) = path {
                files.push(CredentialFile { option, variable, path });
            }
        }
        files
    }

    pub(crate) fn trusts_anyone(&self) -> bool {
        self.tls_trust_anyone
    }

    /// Reads the files.
    pub fn open(&self) -> Result<Access, Failure> {
        let tls = match (&self.tls_cert, &self.tls_key) {
            (Some(cert), Some(key)) if self.tls_trust_anyone => {
                Some(Tls::trusting_anyone(cert, key).map_err(|error| Failure::error(error.to_string()))?)
            }
            (cert, key) => tls(cert, key, &self.tls_ca)?,
        };
        Ok(Access { tls, token: token(&self.token_file)? })
    }

    /// Returns the `HOST:PORT` of each of `endpoints`, which may begin with `https://`.
    ///
    /// # Errors
    /// Fails if one does and there are no certificates, because the token and data would be sent in plain
    /// text.
    pub fn addresses(&self, endpoints: &[String]) -> Result<Vec<String>, Failure> {
        let mut addresses = Vec::new();
        for endpoint in endpoints {
            let (address, requires_tls) = without_https(endpoint);
            if requires_tls && self.tls_cert.is_none() {
                return Err(Failure::Usage(format!(
                    "{endpoint} requires TLS: also pass --tls-cert, --tls-key and --tls-ca"
                )));
            }
            addresses.push(address.to_owned());
        }
        Ok(addresses)
    }
}

/// Reads the token from `file`, if there is one.
///
/// # Errors
/// If the file cannot be used.
pub fn token(file: &Option<PathBuf>) -> Result<Option<Token>, Failure> {
    file.as_ref().map(Token::open).transpose().map_err(|error| Failure::error(error.to_string()))
}

/// Reads the certificates from these files, if they are given.
///
/// # Errors
/// If a file cannot be used.
pub fn tls(
    cert: &Option<PathBuf>,
    key: &Option<PathBuf>,
    ca: &Option<PathBuf>,
) -> Result<Option<Tls>, Failure> {
    // Clap ensures that either all of them are given, or none.
    let (Some(cert), Some(key), Some(ca)) = (cert, key, ca) else { return Ok(None) };
    let files = TlsFiles { cert: cert.clone(), key: key.clone(), ca: ca.clone() };
    Tls::open(files).map(Some).map_err(|error| Failure::error(error.to_string()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::options::ClusterOptions;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        cluster: ClusterOptions,
    }

    #[test]
    fn an_endpoint_with_https_is_taken_with_certificates_and_never_reached_in_plain_text() {
        let line = "ctl -e HTTPS://a:1/,http://b:2,c:3";
        let with = format!("{line} --tls-cert c --tls-key k --tls-ca ca");
        let ClusterOptions { endpoints, access, .. } = Line::try_parse_from(with.split(' ')).unwrap().cluster;
        assert_eq!(access.addresses(&endpoints).unwrap(), ["a:1", "b:2", "c:3"]);

        let without = Line::try_parse_from(line.split(' ')).unwrap().cluster.client().err();
        assert!(
            matches!(&without, Some(Failure::Usage(words)) if words.contains("--tls-cert")),
            "{without:?}"
        );
    }

    #[test]
    fn a_certificate_needs_either_a_ca_or_the_word_that_anyone_is_trusted() {
        for (flags, is_taken) in [
            ("--tls-cert c --tls-key k --tls-trust-anyone", true),
            ("--tls-cert c --tls-key k", false),
            ("--tls-cert c --tls-key k --tls-ca ca --tls-trust-anyone", false),
            ("--tls-trust-anyone", false),
        ] {
            let parsed = Line::try_parse_from(format!("ctl -e a:1 {flags}").split(' '));
            assert_eq!(parsed.is_ok(), is_taken, "{flags}");
            // The files are read, so this is no plain text.
            assert!(parsed.ok().is_none_or(|line| line.cluster.access.open().is_err()), "{flags}");
        }
    }
}
