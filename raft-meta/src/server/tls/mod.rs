//! TLS for clients: the library's [`ServerTls`], and the user that a certificate names.
//!
//! - `cryptography`: the curves and hashes that etcd takes and `ring` does not.
//! - `self_signed`: the certificate of a member that is given none.
//! - `user`: the common name of a client's certificate.

mod cryptography;
mod self_signed;
mod user;

use std::path::PathBuf;
use std::sync::Arc;

use openraft_node::{ServerTls, ServerTlsOptions};

pub(crate) use self::cryptography::install_cryptography;
pub(crate) use self::self_signed::self_signed;
#[cfg(feature = "fuzzing")]
pub(crate) use self::user::common_name;
use self::user::user_of;
use super::port::Connection;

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
    library: ServerTls,
    names_are_users: bool,
    /// Empty if any common name is accepted.
    allowed_names: Vec<String>,
}

impl ClientTls {
    /// Reads the files.
    ///
    /// # Errors
    /// Which of them cannot be used, and why.
    pub fn open(settings: TlsSettings) -> Result<Self, String> {
        let TlsSettings { cert, key, ca, revocations, names_are_users, versions: [tls12, tls13] } = settings;
        if !tls12 && !tls13 {
            return Err("--tls-min-version is above --tls-max-version".to_owned());
        }
        let options = ServerTlsOptions::new(cert, key).versions(tls12, tls13);
        let options = ca.into_iter().fold(options, ServerTlsOptions::client_ca);
        let options = revocations.into_iter().fold(options, ServerTlsOptions::revocations);
        let library = ServerTls::open(options).map_err(|error| error.to_string())?;
        Ok(Self { library, names_are_users, allowed_names: Vec::new() })
    }

    /// Accepts only certificates with one of these common names, unless the list is empty.
    pub(crate) fn allowing_only(self, allowed_names: Vec<String>) -> Self {
        Self { allowed_names, ..self }
    }

    /// Takes changed files into use for new connections, unless clients would refuse them. This blocks.
    pub fn reload(&self) {
        self.library.reload_and_log();
    }

    /// Says at which addresses (`host:port`) clients reach this member. A renewal must keep their names.
    pub(crate) fn reached_at(&self, addresses: impl IntoIterator<Item = String>) {
        self.library.reached_at(addresses);
    }

    /// Reloads regularly, and warns of a certificate that ends soon. Never completes.
    pub(crate) fn keep_loaded(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.library().keep_loaded()
    }

    /// For the node's metrics.
    pub(crate) fn library(&self) -> ServerTls {
        self.library.clone()
    }

    /// The encrypted stream, and the user that the client's certificate names.
    ///
    /// # Errors
    /// Why the handshake failed; `None` if the client only went away.
    pub(super) async fn accept(
        &self,
        stream: Box<dyn Connection>,
    ) -> Result<(Box<dyn Connection>, Option<Arc<str>>), Option<String>> {
        let stream = self.library.accept(stream).await?;
        let name = stream.certificate().and_then(user_of);
        let is_allowed = |allowed: &String| name.as_deref() == Some(allowed.as_str());
        if !self.allowed_names.is_empty() && !self.allowed_names.iter().any(is_allowed) {
            let name = name.as_deref().unwrap_or_default();
            return Err(Some(format!(
                "the certificate's common name {name:?} is not among the allowed ones"
            )));
        }
        Ok((Box::new(stream), name.filter(|_| self.names_are_users)))
    }
}
