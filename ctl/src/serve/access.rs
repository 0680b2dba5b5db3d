//! The options that say who may use a node: certificates, token, further addresses and web pages.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use openraft_node::{NodeBuilder, NodeTypeConfig, Tls, TlsMode};

use super::Stop;
use crate::Environment;
use crate::access::{Access, tls, token};
use crate::exit::Failure;

/// What a node does with plain text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Accept TLS and plain text; connect to nodes in plain text.
    Accept,
    /// Accept TLS and plain text; connect to nodes with TLS, or in plain text
    /// if they have no TLS.
    Prefer,
    /// Use only TLS.
    #[default]
    Require,
}

/// The options that say who may use a node.
#[derive(Args, Clone, Debug, Default)]
pub struct AccessOptions {
    /// Encrypt all connections, and refuse nodes and clients without a certificate that --tls-ca has signed.
    /// FILE has the certificate of this node, in PEM. docs/security.md shows how to make the three files.
    ///
    /// Changed files are used within ten seconds, without a restart.
    #[arg(long, value_name = "FILE", requires = "tls_key", requires = "tls_ca")]
    tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// The certificate of the CA that signs those of all nodes and clients.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// What the node does with plain text. To change a running cluster to TLS, restart its nodes one by one
    /// with `accept`, then with `prefer`, then with `require`.
    #[arg(long, value_enum, default_value_t, requires = "tls_cert")]
    tls_mode: Mode,
    /// Check the names in the nodes' certificates. That of node 3 must have the DNS name node-3.NAME, where
    /// NAME is the --name of the cluster.
    #[arg(long, requires = "tls_cert")]
    tls_node_names: bool,
    /// Give each certificate only the role in its DNS names: node-3.NAME, operator.NAME, client.NAME or
    /// monitor.NAME. This includes --tls-node-names. docs/security.md says what each role may do.
    #[arg(long, requires = "tls_cert")]
    tls_roles: bool,
    /// Answer only clients that send a token in this file, and send its first one to other nodes. Give all
    /// nodes the same file. docs/security.md explains it.
    ///
    /// A changed file is used within ten seconds, without a restart.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Also listen here, for clients, operators and monitors, but not for other nodes. A firewall can then
    /// keep all but the nodes from the first address.
    #[arg(long, value_name = "HOST:PORT")]
    listen_clients: Option<String>,
    /// Also listen here, only for metrics, status and probes.
    #[arg(long, value_name = "HOST:PORT")]
    listen_metrics: Option<String>,
    /// Let web pages of this origin give orders, as in `https://desk.example`. May be given more than once.
    #[arg(long, value_name = "ORIGIN")]
    trust_origin: Vec<String>,
}

impl AccessOptions {
    /// Reads the files.
    ///
    /// # Errors
    /// If one of them cannot be used.
    pub fn open(&self) -> Result<NodeAccess, Failure> {
        let mode = match self.tls_mode {
            Mode::Accept => TlsMode::Accept,
            Mode::Prefer => TlsMode::Prefer,
            Mode::Require => TlsMode::Require,
        };
        let tls = tls(&self.tls_cert, &self.tls_key, &self.tls_ca)?.map(|tls| tls.mode(mode));
        let tls = if self.tls_node_names { tls.map(Tls::node_names) } else { tls };
        let tls = if self.tls_roles { tls.map(Tls::roles) } else { tls };
        Ok(NodeAccess { own: Access { tls, token: token(&self.token_file)? }, options: self.clone() })
    }

    /// Warns if `environment` has a token or a certificate for clients, and the node has none. The node does
    /// not take them from there: a variable that was set for a client must not decide whom a node accepts.
    pub fn warn_of_variables(&self, environment: &Environment) {
        for warning in self.ignored(environment, |variable| std::env::var_os(variable).is_some()) {
            tracing::warn!("{warning}");
        }
    }

    fn ignored(&self, environment: &Environment, is_set: impl Fn(&str) -> bool) -> Vec<String> {
        let options = [
            (environment.token_file, &self.token_file, "no token", "--token-file"),
            (environment.tls_cert, &self.tls_cert, "no TLS", "--tls-cert, --tls-key and --tls-ca"),
        ];
        let ignored = options.into_iter().filter(|(variable, given, ..)| given.is_none() && is_set(variable));
        let warning = |(variable, _, lacks, option)| {
            format!(
                "{variable} is set, but only clients read it: this node has {lacks} unless it is given {option}"
            )
        };
        ignored.map(warning).collect()
    }
}

/// The certificates, the token and the further addresses of a node. The default has none.
#[derive(Clone, Debug, Default)]
pub struct NodeAccess {
    own: Access,
    options: AccessOptions,
}

impl NodeAccess {
    /// Gives them to the node that `builder` starts.
    #[must_use]
    pub fn guard<C: NodeTypeConfig, M>(&self, mut builder: NodeBuilder<C, M>) -> NodeBuilder<C, M> {
        if let Some(tls) = &self.own.tls {
            builder = builder.tls(tls.clone());
        }
        if let Some(token) = &self.own.token {
            builder = builder.token(token.clone());
        }
        if let Some(address) = &self.options.listen_clients {
            builder = builder.listen_clients(address);
        }
        if let Some(address) = &self.options.listen_metrics {
            builder = builder.listen_metrics(address);
        }
        self.options.trust_origin.iter().fold(builder, NodeBuilder::trust_origin)
    }

    /// What the node shows when the application asks other nodes.
    pub fn as_client(&self) -> Access {
        self.own.clone()
    }

    /// From now on, SIGHUP reads the certificates and the tokens again, if there are any: see
    /// [`Stop::reload_on_hangup`].
    pub fn reload_on_hangup(&self, stop: &mut Stop) {
        let Access { tls, token } = self.own.clone();
        if tls.is_some() || token.is_some() {
            stop.reload_on_hangup(move || {
                tls.iter().for_each(Tls::reload_and_log);
                token.iter().for_each(|token| token.reload());
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_warns_of_each_variable_that_its_operator_may_believe_to_guard_it() {
        let environment = Environment {
            endpoints: "AT",
            tls_cert: "CERT",
            tls_key: "KEY",
            tls_ca: "CA",
            token_file: "TOKEN",
        };
        let open = AccessOptions::default();
        assert!(open.ignored(&environment, |variable| variable == "AT").is_empty());
        let warnings = open.ignored(&environment, |_| true);
        assert!(
            warnings[0].starts_with("TOKEN is set") && warnings[0].ends_with("--token-file"),
            "{warnings:?}"
        );
        assert!(warnings[1].starts_with("CERT is set") && warnings[1].contains("no TLS"), "{warnings:?}");

        let with_token = AccessOptions { token_file: Some("token".into()), ..open };
        assert_eq!(with_token.ignored(&environment, |_| true), warnings[1..]);
    }
}
