//! Whether a certificate is that of a certain node.

use std::fmt;

use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;

/// The certificate that the other side of a connection has shown, if its names are to be compared with node ids.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shown(pub(super) Option<CertificateDer<'static>>);

/// The DNS name that the certificate of a node must have.
///
/// # Errors
/// If the name of the cluster cannot be a part of one.
pub(crate) fn node_name(node_id: &impl fmt::Display, cluster: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(format!("node-{node_id}.{cluster}")).map_err(|_| {
        format!(
            "certificates cannot be bound to nodes of the cluster {cluster:?}: its name is not valid in a DNS name; use letters, \
             digits and hyphens"
        )
    })
}

impl Shown {
    /// Checks that the certificate is that of node `node_id`. `whose` is "its" or "your".
    ///
    /// # Errors
    /// The reason for a refusal, if it is not.
    pub(crate) fn is_of_node(
        &self,
        whose: &str,
        node_id: &impl fmt::Display,
        cluster: &str,
    ) -> Result<(), String> {
        let Some(certificate) = &self.0 else { return Ok(()) };
        let name = node_name(node_id, cluster)?;
        let fits =
            ParsedCertificate::try_from(certificate).and_then(|parsed| verify_server_name(&parsed, &name));
        fits.map_err(|_| {
            format!(
                "{whose} certificate is not that of node {node_id}: it lacks the DNS name {}",
                name.to_str()
            )
        })
    }
}
