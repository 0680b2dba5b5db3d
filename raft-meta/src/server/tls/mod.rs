//! TLS for clients: the library's [`ServerTls`], and the user that a certificate names.
//!
//! - `cryptography`: the curves and hashes that etcd accepts and `ring` lacks.
//! - `self_signed`: generates a certificate for a member that has none.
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

/// The TLS configuration of client ports. The files are PEM, but a revocation list may also be DER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The member's certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// If set, clients must present a certificate signed by one of these CAs.
    pub ca: Option<PathBuf>,
    /// The certificates that are revoked.
    pub revocations: Option<PathBuf>,
    /// Whether the common name of a client's certificate is its user.
    pub names_are_users: bool,
    /// Whether TLS 1.2 and TLS 1.3 are enabled.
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
    /// A message that says which file cannot be used, and why.
    pub fn open(settings: TlsSettings) -> Result<Self, String> {
        let TlsSettings { cert, key, ca, revocations, names_are_users, versions: [tls12, tls13] } = settings;
        if !tls12 && !tls13 {
            return Err("--tls-min-version is above --tls-max-version".to_owned());
        }
        let mut options = ServerTlsOptions::new(cert, key).versions(tls12, tls13);
        if let Some(ca) = ca {
            options = options.client_ca(ca);
        }
        if let Some(revocations) = revocations {
            options = options.revocations(revocations);
        }
        let library = ServerTls::open(options).map_err(|error| error.to_string())?;
        Ok(Self { library, names_are_users, allowed_names: Vec::new() })
    }

    /// Accepts only certificates with one of these common names, unless the list is empty.
    pub(crate) fn allowing_only(self, allowed_names: Vec<String>) -> Self {
        Self { allowed_names, ..self }
    }

    /// Reloads changed files for new connections, unless clients would refuse the new certificate. This blocks.
    pub fn reload(&self) {
        self.library.reload_and_log();
    }

    /// Sets the addresses (`host:port`) at which clients reach this member. A renewed certificate must still
    /// cover their names.
    pub(crate) fn reached_at(&self, addresses: impl IntoIterator<Item = String>) {
        self.library.reached_at(addresses);
    }

    /// Reloads periodically, and warns when a certificate is about to expire. Never completes.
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
        let is_listed = self.allowed_names.iter().any(|allowed| name.as_deref() == Some(allowed.as_str()));
        if !self.allowed_names.is_empty() && !is_listed {
            let name = name.as_deref().unwrap_or_default();
            return Err(Some(format!(
                "the certificate's common name {name:?} is not among the allowed ones"
            )));
        }
        let user = if self.names_are_users { name } else { None };
        Ok((Box::new(stream), user))
    }
}
