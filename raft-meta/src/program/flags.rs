//! etcd's flags and variables, and which of them are used, ignored or refused.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};

use super::Options;
use super::options::duration;

const CONFIG_FILE: &str = "config-file";
pub(super) const OMIT_MARKER: &str = "omit-etcd-marker";
pub(super) const OMIT_MARKER_HELP: &str = "Do not leave the file in member/wal that keeps etcd from starting on the data directory. RKE2 needs this";
pub(super) const SLOW_THRESHOLDS: [&str; 2] = ["warning-unary-request-duration", "warning-apply-duration"];
/// The placeholder value of a key that holds a section instead of a value.
pub(super) const SECTION: &str = "{…}";

/// The supported flags: the name, the name of the value (empty for a switch), and the help text.
const USED: &[(&str, &str, &str)] = &[
    ("name", "NAME", "This member's name [default: default]"),
    ("data-dir", "DIRECTORY", "The data directory [default: NAME.etcd]"),
    ("listen-client-urls", "URLS", "URLs to listen on for clients [default: http://127.0.0.1:2379]"),
    ("listen-client-http-urls", "URLS", "Additional URLs to listen on for clients"),
    ("advertise-client-urls", "URLS", "Client URLs to advertise [default: --listen-client-urls]"),
    (
        "listen-peer-urls",
        "URLS",
        "URLs to listen on for peers, raftctl and the status page [default: http://127.0.0.1:2380]",
    ),
    (
        "initial-advertise-peer-urls",
        "URL",
        "The peer URL to advertise [default: from --initial-cluster, or else --listen-peer-urls]",
    ),
    (
        "listen-metrics-urls",
        "URLS",
        "Additional URLs that only serve /health, /livez, /readyz, /version and /metrics",
    ),
    (
        "metrics-status-page",
        "",
        "Also serve the status page on --listen-metrics-urls: read-only, and without keys or callers",
    ),
    (
        "initial-cluster",
        "NAME=URL,...",
        "The members of the new cluster, or of the one to join [default: only this member]",
    ),
    (
        "initial-cluster-state",
        "STATE",
        "With an empty data directory, whether to bootstrap a `new` cluster or join an `existing` one \
         [default: new]",
    ),
    (
        "initial-cluster-token",
        "TOKEN",
        "The cluster's name. Members of different clusters reject each other [default: etcd-cluster]",
    ),
    (
        "cert-file",
        "FILE",
        "The PEM certificate for https client URLs. Changed files are reloaded within ten seconds",
    ),
    ("key-file", "FILE", "The private key for --cert-file"),
    ("trusted-ca-file", "FILE", "Require clients to present a certificate signed by a CA in this file"),
    ("client-cert-auth", "", "Use the common name of a client's certificate as its user name"),
    ("client-cert-allowed-cn", "NAMES", "Accept only client certificates with one of these common names"),
    ("client-crl-file", "FILE", "The revocation list for client certificates"),
    (
        "tls-min-version",
        "VERSION",
        "The minimum TLS version for clients: TLS1.2 or TLS1.3. Peers always use TLS1.3 [default: TLS1.2]",
    ),
    ("tls-max-version", "VERSION", "The maximum TLS version for clients [default: TLS1.3]"),
    (
        "peer-cert-file",
        "FILE",
        "The certificate for https peer URLs. Without --peer-client-cert-file, it must also be valid for client authentication",
    ),
    ("peer-key-file", "FILE", "The private key for --peer-cert-file"),
    ("peer-client-cert-file", "FILE", "A separate certificate for connecting to peers"),
    ("peer-client-key-file", "FILE", "The private key for --peer-client-cert-file"),
    (
        "peer-trusted-ca-file",
        "FILE",
        "Require peers and operators to present a certificate signed by a CA in this file",
    ),
    ("peer-client-cert-auth", "", "Require peer certificates. Always on with https peer URLs"),
    ("auto-tls", "", "Without --cert-file, generate a self-signed certificate, which clients cannot verify"),
    (
        "peer-auto-tls",
        "",
        "Without --peer-cert-file, generate a self-signed certificate and accept any peer's certificate",
    ),
    ("self-signed-cert-validity", "YEARS", "How long self-signed certificates are valid [default: 1]"),
    ("trust-origin", "ORIGINS", "Web origins that may use the peer port, such as http://meta.example:2380"),
    ("auth-token-ttl", "SECONDS", "Auth tokens expire after going unused for this long [default: 300]"),
    ("report-version", "VERSION", "The release of etcd to report to clients: 3.5 or 3.6 [default: 3.6]"),
    ("bcrypt-cost", "COST", "The bcrypt cost for hashing new passwords, from 4 to 31 [default: 10]"),
    ("heartbeat-interval", "MILLISECONDS", "The time between heartbeats [default: 100]"),
    (
        "election-timeout",
        "MILLISECONDS",
        "A follower starts an election after one to two times this long without a leader [default: five \
         heartbeats]",
    ),
    ("max-request-bytes", "SIZE", "The maximum size of a write request, up to 15 MiB [default: 1572864]"),
    (
        "max-answer-bytes",
        "SIZE",
        "The maximum size of a response, except for key-ordered ranges, which are streamed [default: \
         134217728, or an eighth of --memory-limit if that is less]",
    ),
    (
        "memory-limit",
        "SIZE",
        "Size caches and queues for a process with this much memory, in bytes or such as 512MiB, at least \
         64MiB [default: the cgroup's limit, if any]",
    ),
    (
        "max-txn-ops",
        "NUMBER",
        "The maximum number of operations in each branch of a transaction [default: 128]",
    ),
    (
        "quota-backend-bytes",
        "SIZE",
        "Refuse puts and lease grants once the stored key versions reach this size [default: 0, no quota]",
    ),
    (
        "auto-compaction-mode",
        "MODE",
        "Whether the retention is a duration (`periodic`) or a number of revisions (`revision`) [default: \
         periodic]",
    ),
    (
        "auto-compaction-retention",
        "AMOUNT",
        "How much history to keep: hours, a duration such as 30m, or revisions [default: 0, keep all]",
    ),
    (
        "watch-progress-notify-interval",
        "TIME",
        "How often to send progress notifications to idle watchers that request them [default: 5s]",
    ),
    (
        "warning-unary-request-duration",
        "TIME",
        "Log the calls that take at least this long, with their caller, key and stages [default: 300ms]",
    ),
    ("warning-apply-duration", "TIME", "The same. If both are given, the shorter time applies"),
    ("audit-writes", "PREFIXES", "Add the writes to keys with these prefixes to the audit log"),
    ("audit-all-writes", "", "Add all writes to the audit log"),
    (
        "log-level",
        "LEVEL",
        "debug, info, warn or error. In the --config file, it can be changed without a restart [default: \
         info]",
    ),
    (
        CONFIG_FILE,
        "FILE",
        "An etcd configuration file in YAML. With it, etcd's other flags and variables are ignored",
    ),
    (OMIT_MARKER, "", OMIT_MARKER_HELP),
    // For the demo.
    ("stop-with-stdin", "", ""),
];

/// The flags that tune etcd or its logs, or enable something that is always on here. A `!` marks a switch.
const IGNORED: &str = "snapshot-count max-snapshots max-wals !initial-election-tick-advance backend-bbolt-freelist-type \
    backend-batch-interval backend-batch-limit max-concurrent-streams grpc-keepalive-min-time grpc-keepalive-interval \
    grpc-keepalive-timeout !socket-reuse-port !socket-reuse-address raft-read-timeout raft-write-timeout !strict-reconfig-check \
    !pre-vote !enable-v2 v2-deprecation discovery-fallback cipher-suites \
    auth-token !enable-pprof metrics logger log-outputs !enable-log-rotation \
    log-rotation-config-json proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout proxy-read-timeout \
    !unsafe-no-fsync feature-gates snapshot-catchup-entries max-learners !enable-distributed-tracing \
    distributed-tracing-address distributed-tracing-service-name distributed-tracing-instance-id distributed-tracing-sampling-rate \
    !initial-corrupt-check corrupt-check-time !compact-hash-check-enabled compact-hash-check-time !enable-lease-checkpoint \
    !enable-lease-checkpoint-persist compaction-batch-limit compaction-sleep-interval !peer-skip-client-san-verification \
    downgrade-check-time !memory-mlock !txn-mode-write-with-shared-buffer \
    bootstrap-defrag-threshold-megabytes !stop-grpc-service-on-defrag discovery-dial-timeout discovery-request-timeout \
    discovery-keepalive-time discovery-keepalive-timeout !discovery-insecure-transport !discovery-insecure-skip-tls-verify \
    discovery-cert discovery-key discovery-cacert discovery-user discovery-password";

/// The flags that turn on discovery. As in etcd, they only matter to a member that has no cluster yet.
const DISCOVERY: &str =
    "discovery discovery-proxy discovery-srv discovery-srv-name discovery-token discovery-endpoints";

/// The flags that would change safety or semantics, and why they are refused. A value after `=` is harmless,
/// and therefore accepted.
const REFUSED: &[(&str, &str)] = &[
    (
        "client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname",
        "raft-meta cannot restrict these certificates by name. Issue them from a CA of their own instead",
    ),
    (
        "peer-crl-file",
        "raft-meta does not support revocation lists for peers. Replace their CA instead: see \
         docs/security.md#change-the-ca",
    ),
    ("client-cert-file client-key-file", "members never connect to client URLs: remove this setting"),
    (
        "cors=* host-whitelist=*",
        "raft-meta has no allowlist of origins or hosts. It refuses all requests from web pages",
    ),
    ("wal-dir", "the log is always in --data-dir: remove this setting"),
    ("!force-new-cluster", "use `raft-meta recover`, which reports what may be lost"),
    // In its file, etcd also takes the names of these fields of its Go struct.
    (
        "clienttlsinfo peertlsinfo hostwhitelist",
        "raft-meta does not read etcd's internal fields: use the documented keys instead",
    ),
    (
        "enable-v2v3 proxy=off",
        "raft-meta does not serve the v2 API: remove this setting if no client needs it",
    ),
    ("!enable-grpc-gateway=true", "the gateway cannot be turned off: remove this setting"),
];

/// The used and refused flags that affect neither who may connect nor where an existing member finds its store.
const SAFE_TO_IGNORE: &str = "advertise-client-urls initial-cluster-state self-signed-cert-validity heartbeat-interval \
    election-timeout max-request-bytes max-answer-bytes memory-limit max-txn-ops quota-backend-bytes auto-compaction-mode \
    auto-compaction-retention watch-progress-notify-interval log-level wal-dir force-new-cluster enable-v2v3 proxy \
    enable-grpc-gateway omit-etcd-marker";

/// Many of etcd's flags exist both with and without this prefix.
const EXPERIMENTAL: &str = "experimental-";

struct Flag {
    name: &'static str,
    is_switch: bool,
    kind: Kind,
}

impl Flag {
    /// `word` is the name, with a leading `!` for a switch.
    fn new(word: &'static str, kind: Kind) -> Self {
        Self { name: word.trim_start_matches('!'), is_switch: word.starts_with('!'), kind }
    }

    fn is_safe_to_ignore(&self) -> bool {
        matches!(self.kind, Kind::Ignored) || SAFE_TO_IGNORE.split_whitespace().any(|name| name == self.name)
    }
}

enum Kind {
    Used { value: &'static str, help: &'static str },
    Ignored,
    Discovery,
    Refused { harmless: &'static str, reason: &'static str },
}

fn all() -> impl Iterator<Item = Flag> {
    let used = USED.iter().map(|(name, value, help)| Flag {
        name,
        is_switch: value.is_empty(),
        kind: Kind::Used { value, help },
    });
    let refused = REFUSED.iter().flat_map(move |(words, reason)| {
        words.split_whitespace().map(move |word| {
            let (word, harmless) =
                word.split_once('=').unwrap_or((word, if word.starts_with('!') { "false" } else { "" }));
            Flag::new(word, Kind::Refused { harmless, reason })
        })
    });
    let discovery = DISCOVERY.split_whitespace().map(|word| Flag::new(word, Kind::Discovery));
    used.chain(discovery)
        .chain(IGNORED.split_whitespace().map(|word| Flag::new(word, Kind::Ignored)))
        .chain(refused)
}

pub(super) fn declare(command: Command) -> Command {
    command.args_override_self(true).args(all().map(|Flag { name, is_switch, kind }| {
        let argument = Arg::new(name).long(name);
        let argument = match is_switch {
            true => argument.num_args(0..=1).require_equals(true).default_missing_value("true"),
            false => argument.allow_negative_numbers(true),
        };
        match kind {
            Kind::Used { value, help } if !is_switch => argument.value_name(value).help(help),
            Kind::Used { help, .. } if !help.is_empty() => argument.value_name("BOOL").help(help),
            _ => argument.hide(true),
        }
    }))
}

/// The member flag that `-name` or `--name` refers to, if any. Go programs accept both forms.
pub(super) fn long_name(name: &str) -> Option<&str> {
    let name = name.strip_prefix(EXPERIMENTAL).unwrap_or(name);
    (["version", "config", "log-format"].contains(&name) || all().any(|flag| flag.name == name))
        .then_some(name)
}

/// The value of one flag, from the command line, the environment or a file.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub(super) name: String,
    /// The name as the operator wrote it, for messages.
    pub(super) source: String,
    pub(super) value: String,
    /// Whether release 0.4.0 ignored it because of how it is written.
    pub(super) was_ignored: bool,
}

impl Setting {
    /// Returns `None` unless the variable's name starts with `ETCD_`.
    fn from_variable((source, value): (String, String)) -> Option<Self> {
        let name = source.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-");
        Some(Self { name, source, value, was_ignored: false })
    }

    fn canonical_name(&self) -> &str {
        self.name.strip_prefix(EXPERIMENTAL).unwrap_or(&self.name)
    }
}

fn by_name(settings: impl Iterator<Item = Setting>) -> BTreeMap<String, Setting> {
    settings
        .filter(|setting| !setting.value.is_empty())
        .map(|setting| (setting.canonical_name().to_owned(), setting))
        .collect()
}

/// The values of the flags that are used.
#[derive(Debug, Default)]
pub(crate) struct Flags {
    values: BTreeMap<&'static str, String>,
    pub(super) warnings: Vec<String>,
    /// Why a member must not start with these flags unless it is in a cluster already.
    pub(super) bootstrap_refusal: Option<String>,
    /// Where release 0.4.0 kept the data with these flags, if that is not [`data_dir`](Self::data_dir).
    pub(super) former_data_dir: Option<PathBuf>,
    /// With `--force-new-cluster`: why the member must not start, unless etcd has restored its directory for
    /// it alone.
    pub(super) force_refusal: Option<String>,
    /// The `ttl` of `--auth-token`.
    pub(super) signed_token_ttl: Option<Duration>,
    /// Whether a variable or etcd's file asks for logs in JSON. The flag belongs to `Service`.
    pub(super) logs_json: bool,
}

fn data_dir(given: Option<&str>, name: Option<&str>) -> PathBuf {
    given.map_or_else(|| format!("{}.etcd", name.unwrap_or("default")), str::to_owned).into()
}

/// Where release 0.4.0 kept the data if its `--config-file` had these settings.
fn former_data_dir(settings: &[Setting]) -> PathBuf {
    let read = by_name(settings.iter().filter(|setting| !setting.was_ignored).cloned());
    data_dir(
        read.get("data-dir").map(|setting| &*setting.value),
        read.get("name").map(|setting| &*setting.value),
    )
}

impl Flags {
    /// A flag overrides its environment variable, and an empty value counts as unset. As in etcd,
    /// `--config-file` replaces both.
    pub(super) fn read(
        matches: &ArgMatches,
        variables: impl Iterator<Item = (String, String)>,
        read_file: impl FnOnce(&str) -> Result<Vec<Setting>, String>,
    ) -> Result<Self, String> {
        let mut settings = by_name(variables.filter_map(Setting::from_variable));
        let mut warnings = Vec::new();
        let has_own_file = matches.try_contains_id("config").unwrap_or(false);
        for Flag { name, .. } in all() {
            let Some(value) = matches.get_one::<String>(name).filter(|value| !value.is_empty()) else {
                continue;
            };
            let given = Setting {
                name: name.to_owned(),
                source: format!("--{name}"),
                value: value.clone(),
                was_ignored: false,
            };
            match settings.insert(name.to_owned(), given) {
                // The flag may come from `--config`, in which case the operator expects the variable to win.
                Some(Setting { source, value: other, .. }) if has_own_file && *value != other => {
                    return Err(format!(
                        "{source} differs from {name} in --config or the flags: remove one of them"
                    ));
                }
                Some(Setting { source, .. }) => {
                    warnings.push(format!("{source} is ignored, because --{name} is given"))
                }
                None => {}
            }
        }
        let file = settings.remove(CONFIG_FILE);
        let mut former = None;
        if let Some(Setting { value: file, .. }) = &file {
            let of_file = read_file(file)?;
            former = Some(former_data_dir(&of_file));
            let others = std::mem::replace(&mut settings, by_name(of_file.into_iter())).into_values();
            warnings.extend(
                others.map(|other| format!("{} is ignored, because --{CONFIG_FILE} is given", other.source)),
            );
        }
        let mut flags = Self::of(settings, warnings)?;
        flags.former_data_dir = former.filter(|former| *former != flags.data_dir());
        if flags.values.is_empty() && (has_own_file || file.is_some()) {
            if let Some(refusal) = flags.force_refusal {
                return Err(refusal);
            }
            return Err("the configuration file has no settings, so this member would start a new, empty \
                cluster: set at least data-dir"
                .to_owned());
        }
        Ok(flags)
    }

    fn of(mut settings: BTreeMap<String, Setting>, warnings: Vec<String>) -> Result<Self, String> {
        let mut flags = Self { warnings, ..Self::default() };
        let mut optional = Vec::new();
        if let Some(Setting { source, value, .. }) = settings.remove("log-format") {
            flags.logs_json = value == "json";
            if !["json", "console", "text"].contains(&&*value) {
                flags.warnings.push(format!("{source} is ignored: expected json or console"));
            }
        }
        for flag in all() {
            match settings.remove(flag.name) {
                Some(setting) if setting.was_ignored && flag.is_safe_to_ignore() => {
                    optional.push((flag, setting))
                }
                Some(setting) => flags.set(flag, setting)?,
                None => {}
            }
        }
        for (flag, setting) in optional {
            flags.set_if_valid(flag, setting);
        }
        flags.warnings.extend(
            settings
                .into_values()
                .map(|unknown| format!("{} is ignored: it does not match any flag", unknown.source)),
        );
        Ok(flags)
    }

    fn set(&mut self, flag: Flag, setting: Setting) -> Result<(), String> {
        let Flag { name, is_switch, kind } = flag;
        let Setting { source, mut value, was_ignored, .. } = setting;
        if is_switch {
            value = truth_of(&value)
                .ok_or_else(|| format!("{source} must be true or false, not {value:?}"))?
                .to_string();
        }
        match kind {
            // Earlier releases ignored these, so a member must still start.
            Kind::Used { .. }
                if SLOW_THRESHOLDS.contains(&name)
                    && let Err(error) = duration(&value) =>
            {
                self.warnings.push(format!("{source} is ignored: {error}"));
            }
            Kind::Used { .. } => {
                // YAML parses an unexpanded `{{ variable }}` from a template as a section.
                if value == SECTION {
                    self.bootstrap_refusal = Some(format!("{source} must be a value, not a section"));
                }
                self.values.insert(name, value);
            }
            Kind::Discovery => {
                self.warnings.push(format!("{source} is ignored: raft-meta does not support discovery"));
                self.bootstrap_refusal = Some(format!(
                    "{source} is refused: raft-meta does not support discovery. Remove it, and list the \
                     members in --initial-cluster"
                ));
            }
            // Kubespray turns it on for every cluster, so it cannot be refused.
            Kind::Ignored if name == "enable-v2" => {
                if value == "true" {
                    self.warnings.push(format!("{source} is ignored: v2 API requests get a 404 response"));
                }
            }
            Kind::Ignored if name == "auth-token" => self.set_token_options(&source, &value),
            Kind::Ignored => {
                self.warnings.push(format!("{source} is ignored: raft-meta has no such setting"))
            }
            Kind::Refused { harmless, .. } if value == harmless => {}
            Kind::Refused { reason, .. } if name == "force-new-cluster" && !was_ignored => {
                self.force_refusal = Some(format!("{source} is refused: {reason}"));
            }
            Kind::Refused { reason, .. } => return Err(format!("{source} is refused: {reason}")),
        }
        Ok(())
    }

    /// `options` is either `simple` or a list such as `jwt,priv-key=FILE,ttl=1h`.
    fn set_token_options(&mut self, source: &str, options: &str) {
        let ttl = options
            .strip_prefix("jwt,")
            .and_then(|list| list.split(',').find_map(|option| option.strip_prefix("ttl=")))
            .and_then(|ttl| duration(ttl).ok()?);
        self.signed_token_ttl = ttl.map(|ttl| ttl.max(Duration::from_secs(1)));
        self.warnings.push(match ttl {
            Some(_) => format!("{source} only sets --auth-token-ttl: raft-meta signs its tokens with a key of its own"),
            None => format!("{source} is ignored: raft-meta signs its tokens with a key of its own, and they last for --auth-token-ttl"),
        });
    }

    /// A member that ran with this setting on release 0.4.0 must survive the upgrade, so an error only stops
    /// a new one.
    fn set_if_valid(&mut self, flag: Flag, setting: Setting) {
        let name = flag.name;
        let source = setting.source.clone();
        let checked = self.set(flag, setting).and_then(|()| Options::of(self, |_, _| false));
        if let Err(error) = checked {
            self.values.remove(name);
            self.warnings.push(format!("{source} is ignored, and would stop a new member: {error}"));
            self.bootstrap_refusal = Some(error);
        }
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        data_dir(self.text("data-dir"), self.text("name"))
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        debug_assert!(USED.iter().any(|(used, ..)| *used == name), "{name}");
        self.values.get(name).map(String::as_str)
    }

    /// Parses the value of a flag, if it is set. The error of `read` must describe the expected value.
    pub(super) fn parse<T>(
        &self,
        name: &str,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        self.text(name)
            .map(|text| read(text).map_err(|wanted| format!("--{name} is {text:?}: {wanted}")))
            .transpose()
    }
}

fn truth_of(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "on" => Some(true),
        "false" | "f" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}
