//! `Options`: what the flags mean.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use openraft_node::TlsFiles;
use sha2::{Digest, Sha256};

use super::Flags;
use crate::server::{Offer, Retention, Settings, TlsSettings, Url};

/// The name of a cluster that was given none.
pub(super) const USUAL_TOKEN: &str = "etcd-cluster";

/// How a member runs. Addresses are `host:port`.
#[derive(Debug)]
pub(crate) struct Options {
    pub(super) settings: Settings,
    pub(super) data: PathBuf,
    pub(super) ports: Vec<(Url, Offer)>,
    pub(super) client_tls: Option<TlsSettings>,
    pub(super) peer_tls: Option<TlsFiles>,
    pub(super) listen_peers: String,
    pub(super) peer_address: String,
    /// The names and addresses of the other members.
    pub(super) others: Vec<(String, String)>,
    /// What is wrong with these flags matters only for an empty directory.
    pub(super) arrival: Result<Arrival, String>,
    pub(super) token: String,
    pub(super) heartbeat_ms: Option<u64>,
    pub(super) election_ms: Option<u64>,
    pub(super) log_level: &'static str,
    pub(super) stops_with_stdin: bool,
}

/// How a member with an empty directory gets into its cluster.
#[derive(Debug)]
pub(super) enum Arrival {
    Forms,
    Joins,
}

/// The node id of the member `name` in a cluster with this token. It is exact also as a number of JavaScript.
pub fn member_id(name: &str, token: &str) -> u64 {
    let hash = Sha256::digest([token, "\0", name].concat());
    (hash[..8].iter().fold(0, |id: u64, byte| id << 8 | u64::from(*byte)) >> 11).max(1)
}

impl Options {
    pub(super) fn of(flags: &Flags) -> Result<Self, String> {
        let name = flags.text("name").unwrap_or("default");
        let usual = |address: &str| Url { is_tls: false, address: address.to_owned() };
        let clients =
            flags.parse("listen-client-urls", urls)?.unwrap_or_else(|| vec![usual("127.0.0.1:2379")]);
        let client_urls = flags.parse("advertise-client-urls", urls)?.unwrap_or_else(|| clients.clone());
        let further = |flag| flags.parse(flag, urls).map(Option::unwrap_or_default);
        let ports = clients
            .into_iter()
            .chain(further("listen-client-http-urls")?)
            .map(|url| (url, Offer::Everything));
        let ports: Vec<_> = ports
            .chain(further("listen-metrics-urls")?.into_iter().map(|url| (url, Offer::Probes)))
            .collect();

        let mut others = flags.parse("initial-cluster", members)?;
        let listed = others
            .as_mut()
            .and_then(|list| Some(list.remove(list.iter().position(|(listed, _)| listed == name)?).1));
        let advertised = flags.parse("initial-advertise-peer-urls", url)?;
        let listen_peers = flags.parse("listen-peer-urls", url)?.unwrap_or_else(|| usual("127.0.0.1:2380"));
        let of_peers = others.iter().flatten().map(|(_, url)| url).chain(&listed).chain(&advertised);
        if let Some(other) = of_peers.into_iter().find(|url| url.is_tls != listen_peers.is_tls) {
            return Err(format!(
                "{other} does not fit --listen-peer-urls {listen_peers}: all members use https for their peers, or none"
            ));
        }
        let joins = flags.parse("initial-cluster-state", |text| one_of(text, &["new", "existing"]))?
            == Some("existing");
        let level = flags.parse("log-level", |text| match text.contains('=') {
            // `Service` sets the levels of targets.
            true => Ok("info"),
            false => one_of(text, &["debug", "info", "warn", "error", "panic", "fatal"]),
        })?;
        let arrival = match (&others, &listed) {
            (Some(_), None) => {
                Err(format!("--initial-cluster does not have this member, whose --name is {name:?}"))
            }
            // After `etcdctl member update`, the list is out of date.
            (_, Some(listed))
                if let Some(advertised) = advertised.as_ref().filter(|advertised| *advertised != listed) =>
            {
                Err(format!(
                    "--initial-cluster has {name} at {listed}, but --initial-advertise-peer-urls says {advertised}"
                ))
            }
            _ if !joins => Ok(Arrival::Forms),
            (Some(others), _) if !others.is_empty() => Ok(Arrival::Joins),
            _ => Err("to join an existing cluster, --initial-cluster must name a member of it. If this member has been in one, \
                 check that its volume is mounted: without --initial-cluster-state existing, it could form a second cluster".to_owned()),
        };
        Ok(Self {
            settings: Settings { peers_use_tls: listen_peers.is_tls, ..settings(flags, name, &client_urls)? },
            data: flags.text("data-dir").map_or_else(|| format!("{name}.etcd"), str::to_owned).into(),
            client_tls: client_tls(flags, ports.iter().any(|(url, _)| url.is_tls))?,
            peer_tls: peer_tls(flags, listen_peers.is_tls)?,
            ports,
            peer_address: advertised.or(listed).unwrap_or_else(|| listen_peers.clone()).address,
            listen_peers: listen_peers.address,
            others: others.into_iter().flatten().map(|(name, url)| (name, url.address)).collect(),
            arrival,
            token: flags.text("initial-cluster-token").unwrap_or(USUAL_TOKEN).to_owned(),
            heartbeat_ms: flags.parse("heartbeat-interval", |text| number(text, 1..=10_000))?,
            election_ms: flags.parse("election-timeout", |text| number(text, 1..=50_000))?,
            log_level: level
                .map_or("info", |level| if matches!(level, "panic" | "fatal") { "error" } else { level }),
            stops_with_stdin: flags.text("stop-with-stdin") == Some("true"),
        })
    }
}

/// An operator who gives one of these believes that the port is protected.
fn refuse_without_https(flags: &Flags, names: &[&str], urls: &str) -> Result<(), String> {
    let given = names.iter().find(|name| flags.text(name).is_some_and(|value| value != "false"));
    given.map_or(Ok(()), |name| Err(format!("--{name} would protect nothing: let {urls} begin with https")))
}

fn file_for_https(flags: &Flags, name: &str) -> Result<PathBuf, String> {
    flags.text(name).map(PathBuf::from).ok_or_else(|| format!("a URL with https needs --{name}"))
}

fn client_tls(flags: &Flags, is_wanted: bool) -> Result<Option<TlsSettings>, String> {
    if !is_wanted {
        let names = ["cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "client-crl-file"];
        return refuse_without_https(flags, &names, "one of --listen-client-urls").map(|()| None);
    }
    let version = |flag| flags.parse(flag, |text| one_of(text, &["TLS1.2", "TLS1.3"]));
    let settings = TlsSettings {
        cert: file_for_https(flags, "cert-file")?,
        key: file_for_https(flags, "key-file")?,
        ca: flags.text("trusted-ca-file").map(PathBuf::from),
        revocations: flags.text("client-crl-file").map(PathBuf::from),
        names_are_users: flags.text("client-cert-auth") == Some("true"),
        versions: [
            version("tls-min-version")? != Some("TLS1.3"),
            version("tls-max-version")? != Some("TLS1.2"),
        ],
    };
    match settings.ca.is_none() && (settings.names_are_users || settings.revocations.is_some()) {
        true => Err("--client-cert-auth and --client-crl-file need --trusted-ca-file".to_owned()),
        false => Ok(Some(settings)),
    }
}

fn peer_tls(flags: &Flags, is_wanted: bool) -> Result<Option<TlsFiles>, String> {
    let names = ["peer-cert-file", "peer-key-file", "peer-trusted-ca-file", "peer-client-cert-auth"];
    if !is_wanted {
        return refuse_without_https(flags, &names, "--listen-peer-urls").map(|()| None);
    }
    let [cert, key, ca] = [0, 1, 2].map(|at| file_for_https(flags, names[at]));
    Ok(Some(TlsFiles { cert: cert?, key: key?, ca: ca? }))
}

fn settings(flags: &Flags, name: &str, client_urls: &[Url]) -> Result<Settings, String> {
    let usual = Settings::default();
    let size =
        |flag, most: usize| flags.parse(flag, |text| number(text, 1..=most as u64).map(|size| size as usize));
    let by_revision = flags.parse("auto-compaction-mode", |text| one_of(text, &["periodic", "revision"]))?
        == Some("revision");
    let retention = flags.parse("auto-compaction-retention", |text| match number(text, 0..=1 << 40) {
        Ok(0) => Ok(None),
        Ok(revisions) if by_revision => Ok(Some(Retention::Revisions(revisions.cast_signed()))),
        Err(wanted) if by_revision => Err(wanted),
        Ok(hours) => Ok(Some(Retention::Time(Duration::from_secs(hours * 3_600)))),
        Err(_) => Ok(duration(text)?.map(Retention::Time)),
    })?;
    // etcd takes a negative quota for none.
    let quota = flags.parse("quota-backend-bytes", |text| {
        text.parse::<i64>().map_err(|_| "give a number of bytes".to_owned())
    })?;
    Ok(Settings {
        name: name.to_owned(),
        client_urls: client_urls.iter().map(Url::to_string).collect(),
        token_ttl: flags
            .parse("auth-token-ttl", |text| number(text, 1..=1 << 32))?
            .map_or(usual.token_ttl, Duration::from_secs),
        bcrypt_cost: flags
            .parse("bcrypt-cost", |text| number(text, 4..=31))?
            .map_or(usual.bcrypt_cost, |cost| cost as u32),
        max_request_bytes: size("max-request-bytes", Settings::MOST_REQUEST_BYTES)?
            .unwrap_or(usual.max_request_bytes),
        max_txn_ops: size("max-txn-ops", 1 << 20)?.unwrap_or(usual.max_txn_ops),
        progress_interval: flags
            .parse("watch-progress-notify-interval", duration)?
            .flatten()
            .unwrap_or(usual.progress_interval),
        retention: retention.flatten(),
        quota_bytes: quota.filter(|bytes| *bytes > 0).map(i64::unsigned_abs),
        ..usual
    })
}

fn one_of(text: &str, words: &[&'static str]) -> Result<&'static str, String> {
    words
        .iter()
        .copied()
        .find(|word| *word == text)
        .ok_or_else(|| format!("give one of {}", words.join(", ")))
}

fn number(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let wanted = || format!("give a whole number from {} to {}", range.start(), range.end());
    text.parse().ok().filter(|number| range.contains(number)).ok_or_else(wanted)
}

/// A time as Go writes it, such as `1h30m` or `0.5s`. `None` for zero.
fn duration(text: &str) -> Result<Option<Duration>, String> {
    let wanted = || "give a time such as 500ms, 5s or 1h30m, of at most ten years".to_owned();
    let is_digit = |letter: char| letter.is_ascii_digit() || letter == '.';
    let (mut rest, mut seconds) = (if text == "0" { "" } else { text }, 0.0);
    while !rest.is_empty() {
        let (amount, after) = rest.split_at(rest.find(|letter| !is_digit(letter)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_digit).unwrap_or(after.len()));
        let units = [("ms", 0.001), ("s", 1.0), ("m", 60.0), ("h", 3_600.0)];
        let (_, unit) = units.into_iter().find(|(name, _)| *name == unit).ok_or_else(wanted)?;
        (rest, seconds) = (after, seconds + amount.parse::<f64>().map_err(|_| wanted())? * unit);
    }
    let time = Duration::try_from_secs_f64(seconds)
        .ok()
        .filter(|time| time.as_secs() <= 3_660 * 86_400)
        .ok_or_else(wanted)?;
    // A shorter time would keep a member busy with nothing else.
    Ok((!time.is_zero()).then_some(time.max(Duration::from_millis(10))))
}

fn url(text: &str) -> Result<Url, String> {
    if text.contains(',') {
        return Err("give one URL: a member has one address for its peers".to_owned());
    }
    text.parse()
}

fn urls(list: &str) -> Result<Vec<Url>, String> {
    list.split(',').map(str::parse).collect()
}

fn members(list: &str) -> Result<Vec<(String, Url)>, String> {
    let mut members: Vec<(String, Url)> = Vec::new();
    for member in list.split(',') {
        let (name, text) =
            member.trim().split_once('=').ok_or("give NAME=URL for each member, with commas between them")?;
        // `etcdctl member add` lists the members that have not started without names.
        if !name.is_empty() && members.iter().any(|(other, _)| other == name) {
            return Err(format!("it has {name} twice, and a member has one address for its peers"));
        }
        members.push((name.to_owned(), url(text)?));
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::understand;

    #[test]
    fn without_flags_it_is_one_member_on_loopback() {
        let (options, warnings) = understand("", &[("HOME", "/root"), ("ETCD_CERT_FILE", "")]).unwrap();
        assert_eq!(options.ports, [("http://127.0.0.1:2379".parse().unwrap(), Offer::Everything)]);
        assert_eq!((&*options.peer_address, options.data.to_str()), ("127.0.0.1:2380", Some("default.etcd")));
        assert!(options.others.is_empty() && warnings.is_empty());
    }

    #[test]
    fn flags_are_read_in_all_of_their_forms_and_come_before_variables() {
        let line = "-name b --initial-cluster=a=http://a:1,b=http://[::1]:2/ --experimental-watch-progress-notify-interval=1m0.5s \
                    --snapshot-count 5 --experimental-initial-corrupt-check --enable-v2=false --proxy off --auto-compaction-retention 2";
        let variables = [
            ("ETCD_NAME", "a"),
            ("ETCD_DATA_DIR", "/d"),
            ("ETCD_SERVICE_HOST", "h"),
            ("ETCD_QUOTA_BACKEND_BYTES", "9"),
        ];
        let (options, warnings) = understand(line, &variables).unwrap();
        assert_eq!((&*options.peer_address, options.data.to_str()), ("[::1]:2", Some("/d")));
        assert_eq!(options.others, [("a".to_owned(), "a:1".to_owned())]);
        let Settings { progress_interval, retention, quota_bytes, .. } = options.settings;
        assert_eq!((progress_interval.as_millis(), quota_bytes), (60_500, Some(9)));
        assert_eq!(retention, Some(Retention::Time(Duration::from_secs(7_200))));
        let named: Vec<_> = warnings.iter().map(|warning| warning.split(' ').next().unwrap()).collect();
        assert_eq!(named, ["ETCD_NAME", "--snapshot-count", "--initial-corrupt-check", "ETCD_SERVICE_HOST"]);
    }

    #[test]
    fn what_would_change_safety_or_meaning_is_refused_by_name() {
        for (line, named) in [
            ("--cert-file c", "--cert-file would protect nothing"),
            ("--peer-client-cert-auth", "--peer-client-cert-auth would protect nothing"),
            ("--auto-tls", "--auto-tls is refused"),
            (
                "--listen-client-urls https://a:1 --cert-file c --key-file k --client-cert-auth",
                "need --trusted-ca-file",
            ),
            ("--initial-cluster default=https://a:1", "or none"),
            ("--force-new-cluster=1", "raft-meta recover"),
            ("--enable-grpc-gateway=false", "--enable-grpc-gateway is refused"),
            ("--listen-client-urls https://a:1", "needs --cert-file"),
            ("--listen-peer-urls http://a:1,http://b:1", "one URL"),
            ("--listen-client-urls a:1", "--listen-client-urls is \"a:1\""),
            ("--auto-compaction-mode revision --auto-compaction-retention 5m", "whole number"),
            ("--max-request-bytes 99999999", "15728640"),
            ("--watch-progress-notify-interval 5", "give a time"),
            ("--no-such-flag", "--no-such-flag"),
        ] {
            let refusal = understand(line, &[]).unwrap_err();
            assert!(refusal.contains(named), "{line}: {refusal}");
        }
        assert!(
            understand("", &[("ETCD_PEER_CRL_FILE", "list")])
                .unwrap_err()
                .starts_with("ETCD_PEER_CRL_FILE is refused")
        );
    }

    /// A member that joins must get the id that the others expect, also from a later release.
    #[test]
    fn the_id_of_a_name_never_changes() {
        assert_eq!(member_id("default", "etcd-cluster"), 7_971_223_334_284_550);
    }
}
