//! What the names in a certificate say: whether it is that of a certain node, and which role it has.

use std::fmt;

use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;
use webpki::EndEntityCert;

use crate::role::Role;

pub(super) const UNVERIFIED: &str =
    "names in unverified certificates cannot prove a node id or a role: use a CA";

/// What the names in certificates are checked for. Each level includes the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Names {
    /// Only the host, which the connecting side checks.
    Host,
    NodeIds,
    Roles,
}

/// The certificate that the other side of a connection presented.
#[derive(Clone, Debug)]
pub(crate) struct PeerCertificate {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) names: Names,
    /// If it is not verified, its holder may have put anything into it.
    pub(super) is_verified: bool,
}

/// The holder of a certificate.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Certified {
    /// For the log: the DNS name that gives the role, or else the first one, or else the serial number.
    pub(crate) name: String,
    /// `None` if the certificate must name a role, and does not.
    pub(crate) role: Option<Role>,
}

/// The role that a DNS name gives in `cluster`: `node-ID.CLUSTER`, or `ROLE.CLUSTER` and
/// `HOLDER.ROLE.CLUSTER` for the others. A wildcard gives none, because it is usually meant for hosts.
fn role_of(name: &str, cluster: &str) -> Option<Role> {
    let name = name.to_ascii_lowercase();
    let labels = name.strip_suffix(&cluster.to_ascii_lowercase())?.strip_suffix('.')?;
    if labels.strip_prefix("node-").is_some_and(|id| id.parse::<u64>().is_ok()) {
        return Some(Role::Node);
    }
    let role = labels.split_once('.').map_or(labels, |(_holder, role)| role);
    Role::named(role).filter(|role| *role != Role::Node && !labels.contains('*'))
}

/// The DNS name that the certificate of a node must have.
///
/// # Errors
/// If the name of the cluster cannot be a part of one.
pub(crate) fn node_name(node_id: &impl fmt::Display, cluster: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(format!("node-{node_id}.{cluster}")).map_err(|_| {
        format!(
            "certificates cannot be bound to nodes of cluster {cluster:?}: its name is not valid in a DNS \
             name; use letters, digits and hyphens"
        )
    })
}

impl PeerCertificate {
    /// Identifies the holder of the certificate. If it has several roles, the highest one applies.
    pub(crate) fn certified(&self, cluster: &str) -> Certified {
        let parsed = EndEntityCert::try_from(&self.certificate).ok();
        let names: Vec<&str> = parsed.iter().flat_map(|parsed| parsed.valid_dns_names()).collect();
        let with_roles = names.iter().filter_map(|&name| Some((name, role_of(name, cluster)?)));
        let highest = with_roles.reduce(|best, next| if best.1.includes(next.1) { best } else { next });
        let name = highest.map(|(name, _)| name).or(names.first().copied()).map(str::to_owned);
        let name = name.unwrap_or_else(|| {
            let serial = parsed.iter().flat_map(|parsed| parsed.serial());
            serial.fold("with the serial number ".to_owned(), |text, byte| format!("{text}{byte:02X}"))
        });
        if !self.is_verified {
            let role = (self.names != Names::Roles).then_some(Role::Node);
            return Certified { name: format!("{name} (not verified)"), role };
        }
        let role = if self.names == Names::Roles { highest.map(|(_, role)| role) } else { Some(Role::Node) };
        Certified { name, role }
    }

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
        if self.names == Names::Host {
            return Ok(());
        }
        if !self.is_verified {
            return Err(UNVERIFIED.to_owned());
        }
        let name = node_name(node_id, cluster)?;
        let fits = ParsedCertificate::try_from(&self.certificate)
            .and_then(|parsed| verify_server_name(&parsed, &name));
        fits.map_err(|_| {
            format!(
                "{whose} certificate does not belong to node {node_id}: it lacks the DNS name {}",
                name.to_str()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_this_cluster_give_a_role() {
        for (name, role) in [
            ("node-3.shop", Some(Role::Node)),
            ("operator.shop", Some(Role::Operator)),
            ("Alice.Operator.SHOP", Some(Role::Operator)),
            ("operator.client.shop", Some(Role::Client)),
            ("node-3.monitor.shop", Some(Role::Monitor)),
            ("node.shop", None),
            ("node-x.shop", None),
            ("x.node-3.shop", None),
            ("a.b.operator.shop", None),
            ("operator.workshop", None),
            ("operatorshop", None),
            ("operator.shop.example", None),
            ("*.shop", None),
            ("*.operator.shop", None),
            ("shop", None),
        ] {
            assert_eq!(role_of(name, "shop"), role, "{name}");
        }
    }
}
