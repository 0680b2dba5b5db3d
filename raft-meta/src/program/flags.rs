//! etcd's flags and variables, and which of them are used, ignored or refused.

use std::collections::BTreeMap;

use clap::{Arg, ArgMatches, Command};

const CONFIG_FILE: &str = "config-file";

/// The flags that are used: name, the name of the value unless it needs none, and the help.
const USED: &[(&str, &str, &str)] = &[
    ("name", "NAME", "This member's name [default: default]"),
    ("data-dir", "DIRECTORY", "Where it keeps its data [default: NAME.etcd]"),
    ("listen-client-urls", "URLS", "Where it listens for clients [default: http://127.0.0.1:2379]"),
    ("listen-client-http-urls", "URLS", "Further addresses for clients"),
    ("advertise-client-urls", "URLS", "Where clients reach it [default: where it listens]"),
    (
        "listen-peer-urls",
        "URLS",
        "Where it listens for members, raftctl and the page [default: http://127.0.0.1:2380]",
    ),
    (
        "initial-advertise-peer-urls",
        "URL",
        "Where members reach it [default: as in --initial-cluster, or where it listens]",
    ),
    (
        "listen-metrics-urls",
        "URLS",
        "Further addresses, only for /health, /livez, /readyz, /version and /metrics",
    ),
    (
        "initial-cluster",
        "NAME=URL,...",
        "The members of a new cluster, or of the one to join [default: this one alone]",
    ),
    (
        "initial-cluster-state",
        "STATE",
        "What an empty directory does: form a `new` cluster, or join an `existing` one [default: new]",
    ),
    (
        "initial-cluster-token",
        "TOKEN",
        "The cluster's name. Members of different clusters refuse each other [default: etcd-cluster]",
    ),
    (
        "cert-file",
        "FILE",
        "The certificate for the URLs of clients that begin with https, in PEM. Changed files are used within ten seconds",
    ),
    ("key-file", "FILE", "Its private key"),
    ("trusted-ca-file", "FILE", "Clients must show a certificate that a CA in this file has signed"),
    ("client-cert-auth", "", "The common name of such a certificate is the client's user"),
    ("client-crl-file", "FILE", "The certificates of clients that are revoked"),
    (
        "tls-min-version",
        "VERSION",
        "TLS1.2 or TLS1.3, for clients. Peers always use TLS1.3 [default: TLS1.2]",
    ),
    ("tls-max-version", "VERSION", "The same [default: TLS1.3]"),
    (
        "peer-cert-file",
        "FILE",
        "The certificate for a peer URL that begins with https. It must serve for servers and for clients",
    ),
    ("peer-key-file", "FILE", "Its private key"),
    (
        "peer-trusted-ca-file",
        "FILE",
        "Members and operators must show a certificate that a CA in this file has signed",
    ),
    ("peer-client-cert-auth", "", "Always so with https"),
    ("auto-tls", "", "Without --cert-file, make a certificate that no client can verify"),
    ("peer-auto-tls", "", "Without --peer-cert-file, make a certificate, and accept that of anybody"),
    ("self-signed-cert-validity", "YEARS", "How long those certificates last [default: 1]"),
    (
        "trust-origin",
        "ORIGINS",
        "Web pages that may use the port for peers, such as http://meta.example:2380",
    ),
    ("auth-token-ttl", "SECONDS", "A token ends when it was not used for this long [default: 300]"),
    ("bcrypt-cost", "COST", "For hashing new passwords, from 4 to 31 [default: 10]"),
    ("heartbeat-interval", "MILLISECONDS", "The time between two heartbeats [default: 100]"),
    (
        "election-timeout",
        "MILLISECONDS",
        "A follower campaigns after once to twice this time without a leader [default: 500]",
    ),
    ("max-request-bytes", "BYTES", "The largest write, up to 15 MiB [default: 1572864]"),
    ("max-answer-bytes", "BYTES", "The largest answer that is not sent in pieces [default: 134217728]"),
    ("max-txn-ops", "NUMBER", "The most operations in a branch of a transaction [default: 128]"),
    (
        "quota-backend-bytes",
        "BYTES",
        "Refuse puts and grants while the stored versions weigh this much [default: 0, no quota]",
    ),
    (
        "auto-compaction-mode",
        "MODE",
        "Whether the retention is `periodic`, a time, or counts each `revision` [default: periodic]",
    ),
    (
        "auto-compaction-retention",
        "AMOUNT",
        "The history to keep: hours, a time such as 30m, or revisions [default: 0, all]",
    ),
    (
        "watch-progress-notify-interval",
        "TIME",
        "How often quiet watchers are told the revision, if they ask for that [default: 5s]",
    ),
    (
        "log-level",
        "LEVEL",
        "debug, info, warn or error. In the file, it changes without a restart [default: info]",
    ),
    (CONFIG_FILE, "FILE", "etcd's file of settings, in YAML. With it, no other flag and no variable counts"),
    // For the demo.
    ("stop-with-stdin", "", ""),
];

/// The flags that tune etcd, or its logs, or turn on what is always on here. A `!` marks those that need no value.
const IGNORED: &str = "snapshot-count max-snapshots max-wals !initial-election-tick-advance backend-bbolt-freelist-type \
    backend-batch-interval backend-batch-limit max-concurrent-streams grpc-keepalive-min-time grpc-keepalive-interval \
    grpc-keepalive-timeout !socket-reuse-port !socket-reuse-address raft-read-timeout raft-write-timeout !strict-reconfig-check \
    !pre-vote !enable-v2 v2-deprecation discovery-fallback cipher-suites \
    auth-token !enable-pprof metrics logger log-outputs !enable-log-rotation \
    log-rotation-config-json proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout proxy-read-timeout \
    !unsafe-no-fsync feature-gates snapshot-catchup-entries max-learners warning-unary-request-duration !enable-distributed-tracing \
    distributed-tracing-address distributed-tracing-service-name distributed-tracing-instance-id distributed-tracing-sampling-rate \
    !initial-corrupt-check corrupt-check-time !compact-hash-check-enabled compact-hash-check-time !enable-lease-checkpoint \
    !enable-lease-checkpoint-persist compaction-batch-limit compaction-sleep-interval !peer-skip-client-san-verification \
    downgrade-check-time !memory-mlock warning-apply-duration !txn-mode-write-with-shared-buffer \
    bootstrap-defrag-threshold-megabytes !stop-grpc-service-on-defrag";

/// The flags that would change safety or meaning, and why they are refused. After `=` stands the value that changes nothing.
const REFUSED: &[(&str, &str)] = &[
    (
        "client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname",
        "raft-meta would accept these certificates whatever their names are. Give them a CA of their own",
    ),
    (
        "peer-crl-file",
        "raft-meta reads no list of revoked certificates for peers. Replace their CA, as docs/tls.md shows",
    ),
    (
        "client-cert-file client-key-file peer-client-cert-file peer-client-key-file",
        "a member connects with --peer-cert-file: remove this setting",
    ),
    (
        "cors=* host-whitelist=*",
        "raft-meta does not choose among origins or hosts. It refuses all requests of web pages",
    ),
    ("wal-dir", "the log is always in --data-dir: remove this setting"),
    ("!force-new-cluster", "use `raft-meta recover`, which says what may be lost"),
    ("discovery discovery-proxy discovery-srv discovery-srv-name", "name the members in --initial-cluster"),
    (
        "enable-v2v3 proxy=off",
        "raft-meta does not serve the API v2: remove this setting if no client needs it",
    ),
    ("!enable-grpc-gateway=true", "the gateway cannot be turned off: remove this setting"),
];

/// etcd has many flags with and without this before their names.
const EXPERIMENTAL: &str = "experimental-";

struct Flag {
    name: &'static str,
    is_switch: bool,
    kind: Kind,
}

enum Kind {
    Used { value: &'static str, help: &'static str },
    Ignored,
    Refused { harmless: &'static str, why: &'static str },
}

fn all() -> impl Iterator<Item = Flag> {
    let flag = |word: &'static str, kind| Flag {
        name: word.trim_start_matches('!'),
        is_switch: word.starts_with('!'),
        kind,
    };
    let used = USED.iter().map(|(name, value, help)| Flag {
        name,
        is_switch: value.is_empty(),
        kind: Kind::Used { value, help },
    });
    let refused = REFUSED.iter().flat_map(move |(words, why)| {
        words.split_whitespace().map(move |word| {
            let (word, harmless) =
                word.split_once('=').unwrap_or((word, if word.starts_with('!') { "false" } else { "" }));
            flag(word, Kind::Refused { harmless, why })
        })
    });
    used.chain(IGNORED.split_whitespace().map(move |word| flag(word, Kind::Ignored))).chain(refused)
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

/// The flag that `-name` or `--name` means, if it is one of a member. Programs in Go take both.
pub(super) fn long_name(name: &str) -> Option<&str> {
    let name = name.strip_prefix(EXPERIMENTAL).unwrap_or(name);
    (["version", "config", "log-format"].contains(&name) || all().any(|flag| flag.name == name))
        .then_some(name)
}

/// The value of one flag, from wherever it has come.
#[derive(Debug)]
pub(super) struct Setting {
    pub(super) name: String,
    /// How the operator has written it.
    pub(super) source: String,
    pub(super) value: String,
}

fn by_name(settings: impl Iterator<Item = Setting>) -> BTreeMap<String, Setting> {
    let name_of =
        |setting: &Setting| setting.name.strip_prefix(EXPERIMENTAL).unwrap_or(&setting.name).to_owned();
    settings.filter(|setting| !setting.value.is_empty()).map(|setting| (name_of(&setting), setting)).collect()
}

/// The values of the flags that are used.
#[derive(Debug, Default)]
pub(crate) struct Flags {
    values: BTreeMap<&'static str, String>,
    pub(super) warnings: Vec<String>,
}

impl Flags {
    /// A flag comes before its variable. An empty value counts as none. As in etcd, `--config-file` replaces both.
    pub(super) fn read(
        matches: &ArgMatches,
        variables: impl Iterator<Item = (String, String)>,
        read_file: impl FnOnce(&str) -> Result<Vec<Setting>, String>,
    ) -> Result<Self, String> {
        let of_variable = |(source, value): (String, String)| {
            Some(Setting {
                name: source.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"),
                source,
                value,
            })
        };
        let (mut settings, mut warnings) = (by_name(variables.filter_map(of_variable)), Vec::new());
        let has_own_file = matches.try_contains_id("config").unwrap_or(false);
        for Flag { name, .. } in all() {
            let Some(value) = matches.get_one::<String>(name).filter(|value| !value.is_empty()) else {
                continue;
            };
            let given = Setting { name: name.to_owned(), source: format!("--{name}"), value: value.clone() };
            match settings.insert(name.to_owned(), given) {
                // It may be from the file, where the operator expects the variable to come first.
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
        if let Some(Setting { value: file, .. }) = &file {
            let others =
                std::mem::replace(&mut settings, by_name(read_file(file)?.into_iter())).into_values();
            warnings.extend(
                others.map(|other| format!("{} is ignored, because --{CONFIG_FILE} is given", other.source)),
            );
        }
        let flags = Self::of(settings, warnings)?;
        if flags.values.is_empty() && (has_own_file || file.is_some()) {
            return Err("the file of settings has none, so this member would begin a new, empty cluster: give it at least data-dir".to_owned());
        }
        Ok(flags)
    }

    fn of(mut settings: BTreeMap<String, Setting>, warnings: Vec<String>) -> Result<Self, String> {
        let mut flags = Self { values: BTreeMap::new(), warnings };
        for Flag { name, is_switch, kind } in all() {
            let Some(Setting { source, mut value, .. }) = settings.remove(name) else { continue };
            if is_switch {
                value = truth_of(&value)
                    .ok_or_else(|| format!("{source} must be true or false, not {value:?}"))?
                    .to_string();
            }
            match kind {
                Kind::Used { .. } => drop(flags.values.insert(name, value)),
                // Kubespray turns it on for every cluster, so it cannot be refused.
                Kind::Ignored if name == "enable-v2" => flags.warnings.extend(
                    (value == "true")
                        .then(|| format!("{source} is ignored: clients of the API v2 get the answer 404")),
                ),
                Kind::Ignored => {
                    flags.warnings.push(format!("{source} is ignored: raft-meta has no such setting"))
                }
                Kind::Refused { harmless, .. } if value == harmless => {}
                Kind::Refused { why, .. } => return Err(format!("{source} is refused: {why}")),
            }
        }
        flags.warnings.extend(
            settings.into_values().map(|unknown| format!("{} is ignored: it names no flag", unknown.source)),
        );
        Ok(flags)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        debug_assert!(USED.iter().any(|(used, ..)| *used == name), "{name}");
        self.values.get(name).map(String::as_str)
    }

    /// `read` fails with what the value should be.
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
