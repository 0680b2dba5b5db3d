//! The TLS configuration for clients and peers, as given by the flags.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_ctl::exit::Failure;
use openraft_node::{Tls, TlsFiles};

use super::options::{list, number, one_of};
use super::{Flags, Options, directory};
use crate::server::{ClientTls, TlsSettings, Url, self_signed};

/// `allowed-cn` in the client section of etcd's file.
const ALLOWED_CN: &str = "client-cert-allowed-cn";

#[derive(Debug)]
pub(super) struct Certificates {
    of_clients: Option<TlsSettings>,
    /// If this is not empty, a client's certificate must have one of these common names.
    allowed_names: Vec<String>,
    of_peers: Option<TlsFiles>,
    /// A separate certificate and key for connecting to peers.
    for_dialling: Option<(PathBuf, PathBuf)>,
    /// Where the member generates self-signed certificates, for clients and for peers.
    generated_in: [Option<PathBuf>; 2],
    years: u32,
}

/// Refuses TLS flags without an https URL, because the operator would believe that the port is protected.
fn refuse_without_https(flags: &Flags, names: &[&str], urls: &str) -> Result<(), String> {
    let given = names.iter().find(|name| flags.text(name).is_some_and(|value| value != "false"));
    given.map_or(Ok(()), |name| {
        Err(format!("--{name} would protect nothing: use https in {urls}, or remove the flag"))
    })
}

/// If the certificate is generated, the flag may be missing, and the path is filled in once the file exists.
fn file_for_https(flags: &Flags, name: &str, is_generated: bool) -> Result<PathBuf, String> {
    let given = flags.text(name).or(is_generated.then_some(""));
    given.map(PathBuf::from).ok_or_else(|| format!("an https URL needs --{name}"))
}

fn of_clients(flags: &Flags, is_wanted: bool, is_generated: bool) -> Result<Option<TlsSettings>, String> {
    if !is_wanted {
        let names =
            ["cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "client-crl-file", ALLOWED_CN];
        return refuse_without_https(flags, &names, "one of --listen-client-urls").map(|()| None);
    }
    let settings = TlsSettings {
        cert: file_for_https(flags, "cert-file", is_generated)?,
        key: file_for_https(flags, "key-file", is_generated)?,
        ca: flags.text("trusted-ca-file").map(PathBuf::from),
        revocations: flags.text("client-crl-file").map(PathBuf::from),
        names_are_users: flags.is_on("client-cert-auth"),
        versions: [
            tls_version(flags, "tls-min-version")? != Some("TLS1.3"),
            tls_version(flags, "tls-max-version")? != Some("TLS1.2"),
        ],
    };
    if settings.ca.is_none() && flags.text(ALLOWED_CN).is_some() {
        return Err(format!("--{ALLOWED_CN} needs --trusted-ca-file"));
    }
    match settings.ca.is_none() && (settings.names_are_users || settings.revocations.is_some()) {
        true => Err("--client-cert-auth and --client-crl-file need --trusted-ca-file".to_owned()),
        false => Ok(Some(settings)),
    }
}

fn tls_version(flags: &Flags, name: &str) -> Result<Option<&'static str>, String> {
    flags.parse(name, |text| one_of(text, &["TLS1.2", "TLS1.3"]))
}

fn of_peers(flags: &Flags, is_wanted: bool, is_generated: bool) -> Result<Option<TlsFiles>, String> {
    let names = ["peer-cert-file", "peer-key-file", "peer-trusted-ca-file", "peer-client-cert-auth"];
    if !is_wanted {
        return refuse_without_https(flags, &names, "--listen-peer-urls").map(|()| None);
    }
    if is_generated && (flags.text(names[2]).is_some() || flags.is_on(names[3])) {
        return Err(
            "--peer-auto-tls accepts any certificate: to verify peers, a member needs --peer-cert-file"
                .to_owned(),
        );
    }
    let [cert, key, ca] = [0, 1, 2].map(|index| file_for_https(flags, names[index], is_generated));
    Ok(Some(TlsFiles { cert: cert?, key: key?, ca: ca? }))
}

fn for_dialling(
    flags: &Flags,
    is_wanted: bool,
    is_generated: bool,
) -> Result<Option<(PathBuf, PathBuf)>, String> {
    let names = ["peer-client-cert-file", "peer-client-key-file"];
    match names.map(|name| flags.text(name)) {
        [None, None] => Ok(None),
        _ if !is_wanted => refuse_without_https(flags, &names, "--listen-peer-urls").map(|()| None),
        [Some(cert), Some(key)] if !is_generated => Ok(Some((cert.into(), key.into()))),
        _ => Err("--peer-client-cert-file and --peer-client-key-file need each other, and --peer-cert-file"
            .to_owned()),
    }
}

fn host_of(address: &str) -> String {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']).to_owned()
}

/// Whether the flags with this prefix ask for a self-signed certificate. As in etcd, a given certificate wins.
fn wants_self_signed(flags: &Flags, prefix: &str) -> bool {
    let is_given =
        ["cert-file", "key-file"].iter().any(|file| flags.text(&format!("{prefix}{file}")).is_some());
    !is_given && flags.is_on(&format!("{prefix}auto-tls"))
}

/// Returns the files of a self-signed certificate in `dir`, and generates them for `addresses` if necessary.
fn generate(options: &Options, dir: &Path, addresses: &[String]) -> Result<(PathBuf, PathBuf), Failure> {
    directory::share(&options.data)?;
    let mut hosts: Vec<_> = addresses.iter().map(|address| host_of(address)).collect();
    hosts.extend(["localhost", "127.0.0.1", "::1"].map(String::from));
    self_signed(dir, &hosts, options.certificates.years).map_err(Failure::error)
}

impl Certificates {
    /// `for_clients` and `for_peers` say whether those have any `https` URLs.
    pub(super) fn of(flags: &Flags, data: &Path, for_clients: bool, for_peers: bool) -> Result<Self, String> {
        let generated_in = [
            (for_clients && wants_self_signed(flags, "")).then(|| data.join("fixtures").join("client")),
            (for_peers && wants_self_signed(flags, "peer-")).then(|| data.join("fixtures").join("peer")),
        ];
        Ok(Self {
            of_clients: of_clients(flags, for_clients, generated_in[0].is_some())?,
            allowed_names: flags
                .parse(ALLOWED_CN, |text| list(text, |name| Ok(name.to_owned())))?
                .unwrap_or_default(),
            of_peers: of_peers(flags, for_peers, generated_in[1].is_some())?,
            for_dialling: for_dialling(flags, for_peers, generated_in[1].is_some())?,
            generated_in,
            years: flags
                .parse("self-signed-cert-validity", |text| number(text, 1..=1_000))?
                .map_or(1, |years| years as u32),
        })
    }

    /// Reads the files, after generating any self-signed certificates.
    pub(super) fn open(options: &Options) -> Result<(Option<Arc<ClientTls>>, Option<Tls>), Failure> {
        let Self {
            of_clients,
            allowed_names,
            of_peers,
            for_dialling,
            generated_in: [clients_in, peers_in],
            ..
        } = &options.certificates;
        let urls = options.settings.client_urls.iter().filter_map(|url| url.parse::<Url>().ok());
        let addresses: Vec<_> = urls.filter(|url| url.is_tls).map(|url| url.address).collect();
        let mut of_clients = of_clients.clone();
        if let Some((settings, dir)) = of_clients.as_mut().zip(clients_in.as_ref()) {
            tracing::warn!(
                "--auto-tls: the certificate is self-signed, so clients cannot verify this member's identity"
            );
            (settings.cert, settings.key) = generate(options, dir, &addresses)?;
        }
        let client_tls = of_clients.map(ClientTls::open).transpose().map_err(Failure::error)?;
        if let Some(tls) = &client_tls {
            tls.reached_at(addresses);
        }
        let peer_tls = match peers_in {
            Some(dir) => {
                tracing::warn!(
                    "--peer-auto-tls: peer traffic is encrypted, but anyone who can reach the peer port can \
                     read and change everything"
                );
                let (cert, key) = generate(options, dir, std::slice::from_ref(&options.peer_address))?;
                Some(Tls::trusting_anyone(cert, key))
            }
            None => of_peers.clone().map(|files| match for_dialling {
                Some((cert, key)) => Tls::open_with_client_certificate(files, cert, key),
                None => Tls::open(files),
            }),
        };
        Ok((
            client_tls.map(|tls| Arc::new(tls.allowing_only(allowed_names.clone()))),
            peer_tls.transpose().map_err(|error| Failure::error(error.to_string()))?,
        ))
    }
}
