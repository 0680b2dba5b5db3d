//! Interprets the flags of a member.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use openraft_ctl::serve::parse_bytes;
use openraft_node::Config;
use sha2::{Digest, Sha256};

use super::Flags;
use super::certificates::Certificates;
use super::flags::{OMIT_MARKER, SLOW_THRESHOLDS};
use crate::server::{EtcdVersion, Offer, Retention, Settings, Url};

/// The default cluster name.
pub(super) const DEFAULT_TOKEN: &str = "etcd-cluster";

/// How a member runs. Addresses are `host:port`.
#[derive(Debug)]
pub(crate) struct Options {
    pub(super) settings: Settings,
    pub(super) data: PathBuf,
    /// Where release 0.4.0 kept the data with the same settings, if that is another directory.
    pub(super) former_data: Option<PathBuf>,
    /// Why the member must not start unless it is in a cluster already.
    pub(super) bootstrap_refusal: Option<String>,
    /// See [`Flags::force_refusal`].
    pub(super) force_refusal: Option<String>,
    pub(super) version: EtcdVersion,
    pub(super) answer_bytes: Option<u64>,
    /// `None` follows the cgroup.
    pub(super) memory_bytes: Option<u64>,
    pub(super) ports: Vec<ClientPort>,
    pub(super) certificates: Certificates,
    /// At least one.
    pub(super) listen_peers: Vec<String>,
    pub(super) trusted_origins: Vec<String>,
    pub(super) peer_address: String,
    /// Whether a flag sets that address explicitly. Otherwise it is derived from the listen address.
    pub(super) has_peer_address: bool,
    /// The names and addresses of the other members.
    pub(super) others: Vec<(String, String)>,
    /// An error here only matters if the directory is empty.
    pub(super) start_mode: Result<StartMode, String>,
    pub(super) token: String,
    pub(super) heartbeat_ms: Option<u64>,
    pub(super) election_ms: Option<u64>,
    pub(super) log_level: &'static str,
    /// `None` leaves the library's default.
    pub(super) slow_threshold: Option<Duration>,
    pub(super) audited_prefixes: Vec<String>,
    pub(super) shows_status_page: bool,
    pub(super) stops_with_stdin: bool,
    pub(super) omits_etcd_marker: bool,
}

/// One socket for clients, and what it serves in plain text and with TLS.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientPort {
    pub(super) address: Address,
    pub(super) plain: Option<Offer>,
    pub(super) encrypted: Option<Offer>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Address {
    Tcp(String),
    Unix(PathBuf),
}

/// Unlike peers, clients may also connect through a Unix socket.
struct ClientUrl {
    text: String,
    is_tls: bool,
    address: Address,
}

/// Whether two addresses refer to the same endpoint.
pub(super) type IsSamePlace = fn(&str, &str) -> bool;

/// How a member with an empty directory enters its cluster.
#[derive(Debug)]
pub(super) enum StartMode {
    Bootstrap,
    Join,
}

/// The node id of the member `name` in a cluster with this token. It has 53 bits, so JavaScript numbers
/// represent it exactly.
pub fn member_id(name: &str, token: &str) -> u64 {
    let hash = Sha256::digest([token, "\0", name].concat());
    (hash[..8].iter().fold(0, |id: u64, byte| id << 8 | u64::from(*byte)) >> 11).max(1)
}

impl Options {
    pub(super) fn of(flags: &Flags, is_same_place: IsSamePlace) -> Result<Self, String> {
        let name = flags.text("name").unwrap_or("default");
        let (ports, client_urls) = clients(flags)?;
        let mut others = flags.parse("initial-cluster", members)?;
        let listed = others
            .as_mut()
            .and_then(|list| Some(list.remove(list.iter().position(|(listed, _)| listed == name)?).1));
        let advertised = flags.parse("initial-advertise-peer-urls", url)?;
        let listeners: Vec<Url> = flags
            .parse("listen-peer-urls", |text| list(text, str::parse))?
            .unwrap_or_else(|| vec![Url { is_tls: false, address: "127.0.0.1:2380".to_owned() }]);
        let listen_peers = listeners.iter().find(|url| !is_loopback(url)).unwrap_or(&listeners[0]);
        let of_peers =
            others.iter().flatten().map(|(_, url)| url).chain(&listed).chain(&advertised).chain(&listeners);
        if let Some(other) = of_peers.into_iter().find(|url| url.is_tls != listen_peers.is_tls) {
            return Err(format!(
                "{other} does not match --listen-peer-urls {listen_peers}: peer URLs must be all http or all \
                 https"
            ));
        }
        let joins = flags.parse("initial-cluster-state", |text| one_of(text, &["new", "existing"]))?
            == Some("existing");
        let log_level = log_level(flags)?;
        let differs = advertised.as_ref().zip(listed.as_ref()).is_some_and(|(advertised, listed)| {
            advertised != listed && !is_same_place(&advertised.address, &listed.address)
        });
        let conflicting = if differs { advertised.as_ref() } else { None };
        let start_mode = start_mode(name, joins, others.as_deref(), listed.as_ref(), conflicting);
        let others: Vec<_> = others.into_iter().flatten().map(|(name, url)| (name, url.address)).collect();
        let has_peer_address = listed.is_some() || advertised.is_some();
        // All members must bootstrap with the same list, so prefer the spelling in that list.
        let peer_address = if differs { advertised } else { listed.or(advertised) }
            .unwrap_or_else(|| listen_peers.clone())
            .address;
        let wildcard = peer_address
            .parse::<SocketAddr>()
            .ok()
            .filter(|address| address.ip().is_unspecified() && others.is_empty());
        let data = flags.data_dir();
        let has_encrypted = ports.iter().any(|port| port.encrypted.is_some());
        Ok(Self {
            settings: Settings { peers_use_tls: listen_peers.is_tls, ..settings(flags, name, client_urls)? },
            answer_bytes: flags.parse("max-answer-bytes", |text| size(text, 1 << 20..=1 << 40))?,
            memory_bytes: flags.parse("memory-limit", |text| size(text, 64 << 20..=1 << 50))?,
            certificates: Certificates::of(flags, &data, has_encrypted, listen_peers.is_tls)?,
            data,
            former_data: flags.former_data_dir.clone(),
            bootstrap_refusal: flags.bootstrap_refusal.clone(),
            force_refusal: flags.force_refusal.clone(),
            version: match flags.parse("report-version", |text| one_of(text, &["3.5", "3.6"]))? {
                Some("3.5") => EtcdVersion::V3_5,
                _ => EtcdVersion::V3_6,
            },
            has_peer_address: has_peer_address && wildcard.is_none(),
            ports,
            // A sole member only needs an address for the operator's commands.
            peer_address: wildcard
                .map_or(peer_address, |address| format!("{}:{}", Ipv4Addr::LOCALHOST, address.port())),
            listen_peers: listeners.into_iter().map(|url| url.address).collect(),
            trusted_origins: flags
                .parse("trust-origin", |text| list(text, |origin| Ok(origin.to_owned())))?
                .unwrap_or_default(),
            others,
            start_mode,
            token: flags.text("initial-cluster-token").unwrap_or(DEFAULT_TOKEN).to_owned(),
            heartbeat_ms: flags.parse("heartbeat-interval", |text| number(text, 1..=10_000))?,
            election_ms: flags.parse("election-timeout", |text| number(text, 1..=50_000))?,
            log_level,
            slow_threshold: slow_threshold(flags),
            audited_prefixes: audited_prefixes(flags)?,
            shows_status_page: shows_status_page(flags)?,
            stops_with_stdin: flags.is_on("stop-with-stdin"),
            omits_etcd_marker: flags.is_on(OMIT_MARKER),
        })
    }

    /// The minimum election timeout.
    pub(super) fn election_timeout_ms(&self) -> u64 {
        self.election_ms.unwrap_or(5 * self.heartbeat_ms.unwrap_or(Config::default().heartbeat_interval_ms))
    }
}

/// Decides how the member `name` would enter its cluster. `listed` is its own URL in `--initial-cluster`, and
/// `others` is the rest of that list. `conflicting` is its advertised URL, if that contradicts `listed`.
fn start_mode(
    name: &str,
    joins: bool,
    others: Option<&[(String, Url)]>,
    listed: Option<&Url>,
    conflicting: Option<&Url>,
) -> Result<StartMode, String> {
    match (others, listed) {
        (Some(_), None) => {
            Err(format!("--initial-cluster does not list this member, whose --name is {name:?}"))
        }
        // After `etcdctl member update`, the list is out of date.
        (_, Some(listed)) if let Some(advertised) = conflicting => Err(format!(
            "--initial-cluster lists {name} at {listed}, but --initial-advertise-peer-urls is \
             {advertised}"
        )),
        _ if !joins => Ok(StartMode::Bootstrap),
        (Some(others), _) if !others.is_empty() => Ok(StartMode::Join),
        _ => Err("to join an existing cluster, --initial-cluster must name another member of it. If this \
                  member was already in a cluster, check that its volume is mounted: without \
                  --initial-cluster-state existing, it could form a second cluster"
            .to_owned()),
    }
}

/// As in etcd, 0 means the default.
fn slow_threshold(flags: &Flags) -> Option<Duration> {
    SLOW_THRESHOLDS.into_iter().filter_map(|name| duration(flags.text(name)?).ok().flatten()).min()
}

fn shows_status_page(flags: &Flags) -> Result<bool, String> {
    let is_on = flags.is_on("metrics-status-page");
    if is_on && flags.text("listen-metrics-urls").is_none() {
        return Err("--metrics-status-page needs --listen-metrics-urls, where the page is served".to_owned());
    }
    Ok(is_on)
}

fn audited_prefixes(flags: &Flags) -> Result<Vec<String>, String> {
    if flags.is_on("audit-all-writes") {
        return Ok(vec![String::new()]);
    }
    let prefixes = flags.parse("audit-writes", |text| list(text, |prefix| Ok(prefix.to_owned())))?;
    Ok(prefixes.unwrap_or_default())
}

fn log_level(flags: &Flags) -> Result<&'static str, String> {
    let level = flags.parse("log-level", |text| match text.contains('=') {
        // `Service` sets the levels of targets.
        true => Ok("info"),
        false => one_of(&text.to_lowercase(), &["debug", "info", "warn", "error", "panic", "fatal"]),
    })?;
    Ok(match level {
        None => "info",
        Some("panic" | "fatal") => "error",
        Some(level) => level,
    })
}

fn is_loopback(url: &Url) -> bool {
    url.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

/// The sockets for clients, and the URLs that are advertised.
fn clients(flags: &Flags) -> Result<(Vec<ClientPort>, Vec<String>), String> {
    let listened = match parse_client_urls(flags, "listen-client-urls")? {
        Some(urls) => urls,
        None => vec![client_url("http://127.0.0.1:2379")?],
    };
    let mut ports = Vec::<ClientPort>::new();
    let advertised = parse_client_urls(flags, "advertise-client-urls")?
        .as_ref()
        .unwrap_or(&listened)
        .iter()
        .map(|url| url.text.clone())
        .collect();
    let for_all =
        listened.into_iter().chain(parse_client_urls(flags, "listen-client-http-urls")?.unwrap_or_default());
    let for_probes = parse_client_urls(flags, "listen-metrics-urls")?
        .into_iter()
        .flatten()
        .map(|url| (url, Offer::Probes));
    for (ClientUrl { is_tls, address, .. }, offer) in
        for_all.map(|url| (url, Offer::Everything)).chain(for_probes)
    {
        let port = match ports.iter().position(|port| port.address == address) {
            Some(known) => &mut ports[known],
            None => ports.push_mut(ClientPort { address, plain: None, encrypted: None }),
        };
        let served = if is_tls { &mut port.encrypted } else { &mut port.plain };
        served.get_or_insert(offer);
    }
    Ok((ports, advertised))
}

fn parse_client_urls(flags: &Flags, name: &str) -> Result<Option<Vec<ClientUrl>>, String> {
    flags.parse(name, |text| list(text, client_url))
}

fn client_url(text: &str) -> Result<ClientUrl, String> {
    match text.split_once(':').map(|(scheme, path)| (scheme, path.strip_prefix("//").unwrap_or(path))) {
        Some((scheme @ ("unix" | "unixs"), path)) if !path.is_empty() => Ok(ClientUrl {
            text: text.to_owned(),
            is_tls: scheme == "unixs",
            address: Address::Unix(path.into()),
        }),
        _ => text.parse().map(|url: Url| ClientUrl {
            text: url.to_string(),
            is_tls: url.is_tls,
            address: Address::Tcp(url.address),
        }),
    }
}

fn settings(flags: &Flags, name: &str, client_urls: Vec<String>) -> Result<Settings, String> {
    let defaults = Settings::default();
    let by_revision = flags.parse("auto-compaction-mode", |text| one_of(text, &["periodic", "revision"]))?
        == Some("revision");
    let retention = flags.parse("auto-compaction-retention", |text| match number(text, 0..=1 << 40) {
        Ok(0) => Ok(None),
        Ok(revisions) if by_revision => Ok(Some(Retention::Revisions(revisions.cast_signed()))),
        Err(wanted) if by_revision => Err(wanted),
        Ok(hours) => Ok(Some(Retention::Time(Duration::from_secs(hours * 3_600)))),
        Err(_) => Ok(duration(text)?.map(Retention::Time)),
    })?;
    // As in etcd, a negative quota means no quota.
    let quota = flags.parse("quota-backend-bytes", |text| match text.parse::<i64>() {
        Ok(..=0) => Ok(0),
        _ => size(text, 1..=i64::MAX as u64),
    })?;
    let request_bytes =
        flags.parse("max-request-bytes", |text| size(text, 1..=Settings::MOST_REQUEST_BYTES as u64))?;
    let txn_ops = flags.parse("max-txn-ops", |text| number(text, 1..=1 << 20))?;
    let token_ttl = flags.parse("auth-token-ttl", |text| number(text, 1..=1 << 32))?;
    Ok(Settings {
        name: name.to_owned(),
        client_urls,
        token_ttl: flags
            .signed_token_ttl
            .or(token_ttl.map(Duration::from_secs))
            .unwrap_or(defaults.token_ttl),
        bcrypt_cost: flags
            .parse("bcrypt-cost", |text| number(text, 4..=31))?
            .map_or(defaults.bcrypt_cost, |cost| cost as u32),
        max_request_bytes: request_bytes.map_or(defaults.max_request_bytes, |bytes| bytes as usize),
        max_txn_ops: txn_ops.map_or(defaults.max_txn_ops, |count| count as usize),
        progress_interval: flags
            .parse("watch-progress-notify-interval", duration)?
            .flatten()
            .unwrap_or(defaults.progress_interval),
        retention: retention.flatten(),
        quota_bytes: quota.filter(|bytes| *bytes > 0),
        ..defaults
    })
}

pub(super) fn one_of(text: &str, words: &[&'static str]) -> Result<&'static str, String> {
    words
        .iter()
        .copied()
        .find(|word| *word == text)
        .ok_or_else(|| format!("expected one of {}", words.join(", ")))
}

pub(super) fn number(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    match text.parse() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => Err(format!("expected a whole number from {} to {}", range.start(), range.end())),
    }
}

/// Parses a number of bytes, or a size such as `512MiB`.
fn size(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    match parse_bytes(text).map_err(|error| error.to_string())? {
        bytes if range.contains(&bytes) => Ok(bytes),
        _ => Err(format!("expected a size from {} to {} bytes", range.start(), range.end())),
    }
}

fn is_decimal_char(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

/// Adds up the parts of a Go duration, in seconds.
fn parse_seconds(text: &str) -> Option<f64> {
    const UNITS: [(&str, f64); 7] =
        [("ns", 1e-9), ("us", 1e-6), ("µs", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3_600.0)];
    let mut rest = if text == "0" { "" } else { text };
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let (amount, after) =
            rest.split_at(rest.find(|letter| !is_decimal_char(letter)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_decimal_char).unwrap_or(after.len()));
        let (_, unit_seconds) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
        seconds += amount.parse::<f64>().ok()? * unit_seconds;
        rest = after;
    }
    Some(seconds)
}

/// Parses a duration in Go's syntax, such as `1h30m` or `0.5s`. Returns `None` for zero.
pub(super) fn duration(text: &str) -> Result<Option<Duration>, String> {
    let time = parse_seconds(text)
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        .filter(|time| time.as_secs() <= 3_660 * 86_400)
        .ok_or("expected a duration such as 500ms, 5s or 1h30m, up to ten years")?;
    // With a shorter interval, a member would have no time for anything else.
    Ok((!time.is_zero()).then_some(time.max(Duration::from_millis(10))))
}

/// Parses a comma-separated list. Empty items are skipped, because templates often leave a trailing comma.
pub(super) fn list<T>(text: &str, read: impl FnMut(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let items = text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(read)
        .collect::<Result<Vec<_>, _>>()?;
    if items.is_empty() { Err("expected at least one value".to_owned()) } else { Ok(items) }
}

fn url(text: &str) -> Result<Url, String> {
    let only = <[Url; 1]>::try_from(list(text, str::parse)?);
    only.map(|[url]| url).map_err(|_| "expected one URL: a member has only one peer address".to_owned())
}

fn members(text: &str) -> Result<Vec<(String, Url)>, String> {
    let mut members: Vec<(String, Url)> = Vec::new();
    for member in list(text, |member| Ok(member.to_owned()))? {
        let (name, text) = member.split_once('=').ok_or("expected a comma-separated list of NAME=URL")?;
        // `etcdctl member add` lists the members that have not started without names.
        if !name.is_empty() && members.iter().any(|(other, _)| other == name) {
            return Err(format!("it lists {name} twice, but a member has only one peer address"));
        }
        members.push((name.to_owned(), url(text)?));
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::understand;

    fn tcp(address: &str, plain: Option<Offer>, encrypted: Option<Offer>) -> ClientPort {
        ClientPort { address: Address::Tcp(address.to_owned()), plain, encrypted }
    }

    #[test]
    fn only_a_member_that_is_alone_needs_no_address_for_peers() {
        for (line, address) in [
            ("--listen-peer-urls http://0.0.0.0:7", "127.0.0.1:7"),
            (
                "--initial-advertise-peer-urls http://[::]:7 --initial-cluster default=http://[::]:7,",
                "127.0.0.1:7",
            ),
            ("--listen-peer-urls http://127.0.0.1:7,http://10.0.0.1:7", "10.0.0.1:7"),
            ("--initial-cluster default=http://0.0.0.0:7,other=http://b:7", "0.0.0.0:7"),
        ] {
            assert_eq!(understand(line, &[]).unwrap().0.peer_address, address, "{line}");
        }
    }

    #[test]
    fn one_socket_may_have_both_schemes_and_clients_may_have_one_of_unix() {
        let line = "--auto-tls --listen-client-urls http://a:1,https://a:1,unix://b:2, --listen-metrics-urls http://a:1,https://a:3";
        let (options, all) = (understand(line, &[]).unwrap().0, Some(Offer::Everything));
        let of_unix = ClientPort { address: Address::Unix("b:2".into()), plain: all, encrypted: None };
        assert_eq!(options.ports, [tcp("a:1", all, all), of_unix, tcp("a:3", None, Some(Offer::Probes))]);
        assert_eq!(options.settings.client_urls, ["http://a:1", "https://a:1", "unix://b:2"]);
    }

    /// In these tests, the variable has the content of the file.
    fn of_file(text: &str) -> Result<(Options, Vec<String>), String> {
        understand("--name flag", &[("ETCD_CONFIG_FILE", text)])
    }

    #[test]
    fn the_file_of_etcd_replaces_all_flags() {
        let text = "\u{feff}# A comment.\r\nname: '007'\nwal-dir:\nquota-backend-bytes: 0\nelection-timeout: 5000\nproxy: off\n\
                    experimental-watch-progress-notify-interval: 7000000000\nlog-outputs:\n- stderr\nsocket-options: {reuse-address: true}\n\
                    listen-client-urls: [https://a:1, https://b:1]\nlisten-peer-urls: https://a:2\n\
                    client-transport-security: &tls\n  cert-file: c\n  key-file: k\n  trusted-ca-file: ca\n  client-cert-auth: yes\n\
                    peer-transport-security:\n  <<: *tls\n  cert-file: peer\n";
        let (options, warnings) = of_file(text).unwrap();
        assert_eq!(
            (&*options.settings.name, options.election_ms, options.ports.len()),
            ("007", Some(5_000), 2)
        );
        assert_eq!(options.settings.progress_interval, Duration::from_secs(7));
        let certificates = format!("{:?}", options.certificates);
        assert!(
            certificates.contains("names_are_users: true")
                && certificates.contains(r#"cert: "peer", key: "k""#),
            "{certificates}"
        );
        let named: Vec<_> = warnings.iter().map(|warning| warning.split(' ').next().unwrap()).collect();
        assert_eq!(named, ["--name", "log-outputs", "socket-options"]);
    }

    #[test]
    fn a_file_that_is_empty_or_wrong_is_refused() {
        for (text, words) in [
            ("# nothing", "has no settings"),
            ("name = 'a'", "lines such as"),
            ("name: a\n  b: c", "line 2"),
            ("force-new-cluster: true", "force-new-cluster in the file is refused"),
            ("peer-transport-security: {allowed-cn: [a]}", "CA of their own"),
            ("ClientTLSInfo: {CRLFile: list}", "ClientTLSInfo in the file is refused"),
            ("HostWhitelist: {a: {}}", "HostWhitelist in the file is refused"),
            ("CORS: {a: {}}", "CORS in the file is refused"),
            ("log-level: loud", "expected one of"),
            ("Peer-Transport-Security: {Allowed-CN: [a]}", "CA of their own"),
            ("client-transport-security: {allowed-cn: [a]}", "would protect nothing"),
            ("client-transport-security: {allowed-cn: ['a,b']}", "a name with a comma"),
        ] {
            let refusal = of_file(text).unwrap_err();
            assert!(refusal.contains(words), "{text}: {refusal}");
        }
    }

    #[test]
    fn the_case_of_a_key_changes_only_where_release_0_4_0_kept_the_data() {
        let text = "name: a\ndata-dir: d\ninitial-cluster: a=http://a:1,b=http://b:1\ninitial-cluster-token: t\n\
                    listen-client-urls: https://a:2\nclient-transport-security:\n  cert-file: c\n  key-file: k\n  \
                    trusted-ca-file: ca\n  allowed-cn: [x]";
        let (wanted, mut seed) = (format!("{:?}", of_file(text).unwrap()), 1_u64);
        for _ in 0..200 {
            let mut capitalize = |letter: char| {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                if seed >> 61 == 0 { letter.to_ascii_uppercase() } else { letter }
            };
            let lines = text.lines().map(|line| line.split_once(':').unwrap());
            let changed: String = lines
                .map(|(key, value)| key.chars().map(&mut capitalize).collect::<String>() + ":" + value + "\n")
                .collect();
            let (mut options, warnings) = of_file(&changed).unwrap();
            let former = match (changed.contains("data-dir"), changed.contains("name")) {
                (true, _) => None,
                (false, true) => Some("a.etcd".into()),
                (false, false) => Some("default.etcd".into()),
            };
            assert_eq!(options.former_data.take(), former, "{changed}");
            assert_eq!(format!("{:?}", (options, warnings)), wanted, "{changed}");
        }
        for (text, data, former) in [
            ("data-dir: a\nData-Dir: b", "a", None),
            ("Name: a", "a.etcd", Some("default.etcd".into())),
            ("name: 0", "0.etcd", Some("default.etcd".into())),
        ] {
            let options = of_file(text).unwrap().0;
            assert_eq!((options.data, options.former_data), (data.into(), former), "{text}");
        }
    }

    #[test]
    fn discovery_and_unfilled_templates_are_refused_only_for_a_bootstrap() {
        for (understood, named) in [
            (understand("--discovery-srv example.org", &[]), "--discovery-srv"),
            (understand("--discovery-token t", &[]), "--discovery-token"),
            (understand("", &[("ETCD_DISCOVERY_ENDPOINTS", "http://a:1")]), "ETCD_DISCOVERY_ENDPOINTS"),
            (of_file("name: a\nDiscovery-Config: {Token: t}"), "discovery-Token"),
            (of_file("name: a\ndiscovery-config: {client: {endpoints: [a]}}"), "discovery-endpoints"),
            (of_file("data-dir: {{ directory }}"), "data-dir"),
        ] {
            assert!(understood.unwrap().0.bootstrap_refusal.unwrap().starts_with(named), "{named}");
        }
        let unused =
            "name: a\ndiscovery-config: {token: '', client: {endpoints: [], dial-timeout: 2, auth: {}}}";
        assert_eq!(of_file(unused).unwrap().0.bootstrap_refusal, None);
    }

    #[test]
    fn harmless_keys_that_release_0_4_0_ignored_do_not_stop_an_existing_member() {
        let understood = |line: &str| of_file(&format!("name: a\n{line}")).unwrap();
        for line in [
            "ClientTLSInfo: {}",
            "PeerTLSInfo: {CertFile: '', ClientCertAuth: false, CipherSuites: null}",
            "HostWhitelist: {'*': {}}",
            "CORS: {'*': {}}",
            "CORS: {}",
        ] {
            assert_eq!(understood(line).0.bootstrap_refusal, None, "{line}");
        }
        for line in ["Wal-Dir: w", "Force-New-Cluster: true", "Log-Level: loud", "Pre-Vote: maybe"] {
            let ((options, warnings), key) = (understood(line), line.split_once(':').unwrap().0);
            assert!(options.bootstrap_refusal.is_some(), "{line}");
            assert!(warnings.iter().any(|warning| warning.starts_with(key)), "{warnings:?}");
        }
        let options = understood("Log-Level: DEBUG").0;
        assert_eq!((options.log_level, options.bootstrap_refusal), ("debug", None));
    }

    #[test]
    fn the_lifetime_of_signed_tokens_comes_before_that_of_simple_ones() {
        let ttl = |options: &str| {
            understand(&format!("--auth-token-ttl 9 --auth-token {options}"), &[])
                .unwrap()
                .0
                .settings
                .token_ttl
                .as_secs()
        };
        assert_eq!(
            ["jwt,priv-key=k,ttl=1h", "jwt,ttl=soon", "jwt", "simple,ttl=1h"].map(ttl),
            [3_600, 9, 9, 9]
        );
    }

    #[test]
    fn the_memory_limit_is_a_number_of_bytes_in_a_flag_or_a_variable() {
        let limit = |line, variables| understand(line, variables).map(|(options, _)| options.memory_bytes);
        assert_eq!(limit("", &[]), Ok(None));
        assert_eq!(limit("--memory-limit 268435456", &[]), Ok(Some(256 << 20)));
        assert_eq!(limit("", &[("ETCD_MEMORY_LIMIT", "268435456")]), Ok(Some(256 << 20)));
        assert!(limit("--memory-limit 256", &[]).unwrap_err().contains("--memory-limit"));
    }

    #[test]
    fn every_size_may_have_a_unit() {
        let line = "--memory-limit 512MiB --max-answer-bytes 8MiB --max-request-bytes 2MiB --quota-backend-bytes 8GiB";
        let (options, _) = understand(line, &[]).unwrap();
        assert_eq!(options.memory_bytes, Some(512 << 20));
        assert_eq!(options.answer_bytes, Some(8 << 20));
        assert_eq!(options.settings.max_request_bytes, 2 << 20);
        assert_eq!(options.settings.quota_bytes, Some(8 << 30));
    }

    #[test]
    fn without_flags_it_is_one_member_on_loopback() {
        let (options, warnings) = understand("", &[("HOME", "/root"), ("ETCD_CERT_FILE", "")]).unwrap();
        assert_eq!(options.ports, [tcp("127.0.0.1:2379", Some(Offer::Everything), None)]);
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
        assert!(understand("", &[("ETCD_ENABLE_V2", "true")]).unwrap().1[0].contains("404"));
    }

    #[test]
    fn what_would_change_safety_or_meaning_is_refused_by_name() {
        for (line, named) in [
            ("--cert-file c", "--cert-file would protect nothing"),
            ("--peer-client-cert-auth", "--peer-client-cert-auth would protect nothing"),
            (
                "--listen-peer-urls https://a:1 --peer-auto-tls --peer-trusted-ca-file ca",
                "needs --peer-cert-file",
            ),
            (
                "--listen-client-urls https://a:1 --cert-file c --key-file k --client-cert-auth",
                "need --trusted-ca-file",
            ),
            ("--initial-cluster default=https://a:1", "all http or all https"),
            ("--force-new-cluster=1", "raft-meta recover"),
            ("--enable-grpc-gateway=false", "--enable-grpc-gateway is refused"),
            ("--listen-client-urls https://a:1", "needs --cert-file"),
            ("--initial-advertise-peer-urls http://a:1,http://b:1", "one URL"),
            ("--listen-client-urls a:1", "--listen-client-urls is \"a:1\""),
            ("--auto-compaction-mode revision --auto-compaction-retention 5m", "whole number"),
            ("--max-request-bytes 99999999", "15728640"),
            ("--watch-progress-notify-interval 5", "expected a duration"),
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
