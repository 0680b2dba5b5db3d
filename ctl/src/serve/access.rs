//! The options that control access to a node: certificates, token, additional addresses and web origins.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use openraft_node::{NodeBuilder, NodeTypeConfig, Tls, TlsMode};

use super::signals::Stop;
use crate::access::{Access, tls, token};
use crate::exit::Failure;
use crate::program::Environment;

/// How a node treats plaintext connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Accept TLS and plaintext; connect to other nodes in plaintext.
    Accept,
    /// Accept TLS and plaintext; connect to other nodes with TLS, falling back to plaintext if they do not
    /// support it.
    Prefer,
    /// Use only TLS.
    #[default]
    Require,
}

/// A node's access control options.
#[derive(Args, Clone, Debug, Default)]
pub struct AccessOptions {
    /// This node's certificate (PEM). Encrypts all connections, and refuses nodes and clients without a
    /// certificate signed by --tls-ca. docs/security.md shows how to create the three files.
    ///
    /// Changed files are reloaded within ten seconds, without a restart.
    #[arg(long, value_name = "FILE", requires = "tls_key", requires = "tls_ca")]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// CA certificate used to verify all nodes and clients.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// How the node treats plaintext connections. To move a running cluster to TLS, do a rolling restart with
    /// `accept`, then with `prefer`, then with `require`.
    #[arg(long, value_enum, default_value_t, requires = "tls_cert")]
    tls_mode: Mode,
    /// Verify the names in node certificates. For example, node 3's certificate must have the DNS name
    /// node-3.NAME, where NAME is the cluster's --name.
    #[arg(long, requires = "tls_cert")]
    tls_node_names: bool,
    /// Restrict each certificate to the role in its DNS names: node-3.NAME, operator.NAME, client.NAME or
    /// monitor.NAME. Implies --tls-node-names. docs/security.md lists what each role may do.
    #[arg(long, requires = "tls_cert")]
    tls_roles: bool,
    /// Require clients to send one of the tokens in this file, and send the first token to other nodes. Use
    /// the same file on all nodes. See docs/security.md.
    ///
    /// A changed file is reloaded within ten seconds, without a restart.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// An additional address for clients, operators and monitors, but not other nodes. A firewall can then
    /// restrict the main address to the nodes.
    #[arg(long, value_name = "HOST:PORT")]
    listen_clients: Option<String>,
    /// An additional address that serves only metrics, status and probes.
    #[arg(long, value_name = "HOST:PORT")]
    listen_metrics: Option<String>,
    /// Allow admin requests from web pages with this origin, such as `https://desk.example`. May be repeated.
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
        Ok(NodeAccess { credentials: Access { tls, token: token(&self.token_file)? }, options: self.clone() })
    }

    /// Warns if the environment has a token or certificate for clients, but the node has none. The node
    /// ignores those variables, because a setting that was meant for a client must not decide whom a node
    /// accepts.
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
        let mut warnings = Vec::new();
        for (variable, given, lacks, option) in options {
            if given.is_none() && is_set(variable) {
                warnings.push(format!(
                    "{variable} is set, but only clients read it: this node has {lacks} unless you pass \
                     {option}"
                ));
            }
        }
        warnings
    }
}

/// A node's certificates, token and additional addresses. The default has none of them.
#[derive(Clone, Debug, Default)]
pub struct NodeAccess {
    credentials: Access,
    options: AccessOptions,
}

impl NodeAccess {
    /// Applies these settings to `builder`.
    #[must_use]
    pub fn guard<C: NodeTypeConfig, M>(&self, mut builder: NodeBuilder<C, M>) -> NodeBuilder<C, M> {
        if let Some(tls) = &self.credentials.tls {
            builder = builder.tls(tls.clone());
        }
        if let Some(token) = &self.credentials.token {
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

    /// Returns the node's credentials, for the application's own requests to other nodes.
    pub fn as_client(&self) -> Access {
        self.credentials.clone()
    }

    /// Makes SIGHUP reload the certificates and tokens, if there are any. See [`Stop::reload_on_hangup`].
    pub fn reload_on_hangup(&self, stop: &mut Stop) {
        let Access { tls, token } = self.credentials.clone();
        if tls.is_some() || token.is_some() {
            stop.reload_on_hangup(move || {
                if let Some(tls) = &tls {
                    tls.reload_and_log();
                }
                if let Some(token) = &token {
                    token.reload();
                }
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
