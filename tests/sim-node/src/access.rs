//! The token or the certificates of a run. Their files are on the real disk.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use openraft_node::exchange::{Connections, Dialer, Exchange, env_of_caller};
use openraft_node::{Client, NodeBuilder, NodeTypes, OfApp, Protocol, Tls, TlsFiles, Token};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};
use tempfile::TempDir;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

use crate::scene::SECOND;

/// The certificate names the addresses of so many machines.
const MACHINES: u8 = 200;
const TOKEN: &str = "the-token-of-the-simulation";

/// What nodes demand of each other and of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Open,
    Token,
    Tls,
}

/// All nodes and clients of a run have the same, also those of other clusters.
#[derive(Debug)]
pub(crate) struct Credentials {
    pub(crate) access: Access,
    dir: TempDir,
}

impl Credentials {
    pub(crate) fn new(access: Access) -> Self {
        // The default key exchange, P-384, takes most of the time of a run with TLS. An earlier run may have done this.
        #[expect(deprecated, reason = "the library uses this provider too")]
        let _ = CryptoProvider { kx_groups: vec![ring::kx_group::X25519], ..ring::default_provider() }
            .install_default();
        let credentials = Self { access, dir: tempfile::tempdir().expect("there is a directory for tests") };
        match access {
            Access::Open => {}
            Access::Token => credentials.write("token", TOKEN),
            Access::Tls => credentials.write_certificates().expect("the parameters are valid"),
        }
        credentials
    }

    pub(crate) fn give_to_node<A: Protocol>(
        &self,
        builder: NodeBuilder<NodeTypes<A>, OfApp<A>>,
    ) -> NodeBuilder<NodeTypes<A>, OfApp<A>> {
        match self.access {
            Access::Open => builder,
            Access::Token => builder.token(self.token()),
            Access::Tls => builder.tls(self.tls()),
        }
    }

    pub(crate) fn give_to_client<A: Protocol>(&self, client: Client<A>) -> Client<A> {
        match self.access {
            Access::Open => client,
            Access::Token => client.token(self.token()),
            Access::Tls => client.tls(self.tls()),
        }
    }

    /// What an operator's command sends its requests with. Call it on the machine of the clients.
    pub(crate) fn exchange(&self) -> Exchange {
        let exchange = Exchange::new(env_of_caller(), Arc::new(self.dialer()), Connections::Fresh);
        exchange.with_token((self.access == Access::Token).then(|| self.token()))
    }

    /// Call it on the machine of the clients.
    pub(crate) fn dialer(&self) -> Dialer {
        Dialer::new((self.access == Access::Tls).then(|| self.tls()), SECOND)
    }

    /// The value of the header `Authorization`, if requests need one.
    pub(crate) fn authorization(&self) -> Option<String> {
        (self.access == Access::Token).then(|| format!("Bearer {TOKEN}"))
    }

    /// Keys and handshakes are random, but with Ed25519 and a fixed serial number their lengths are not. So
    /// they do not change a run.
    fn write_certificates(&self) -> Result<(), rcgen::Error> {
        let params = |name: &str, hosts: Vec<String>| {
            let mut params = CertificateParams::new(hosts)?;
            params.distinguished_name.push(DnType::CommonName, name);
            params.serial_number = Some(1.into());
            Ok::<_, rcgen::Error>((params, KeyPair::generate_for(&PKCS_ED25519)?))
        };
        let (mut ca, ca_key) = params("the CA", Vec::new())?;
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        self.write("ca", &ca.self_signed(&ca_key)?.pem());
        let hosts = (1..=MACHINES).map(|number| Ipv4Addr::new(198, 18, 0, number).to_string());
        let (own, key) = params("a machine", hosts.collect())?;
        self.write("cert", &own.signed_by(&key, &Issuer::new(ca, ca_key))?.pem());
        self.write("key", &key.serialize_pem());
        Ok(())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.file(name), text).expect("the real disk has room");
    }

    fn token(&self) -> Token {
        Token::open(self.file("token")).expect("the file was written")
    }

    fn tls(&self) -> Tls {
        let files = TlsFiles { cert: self.file("cert"), key: self.file("key"), ca: self.file("ca") };
        Tls::open(files).expect("the files were written")
    }
}
