//! The metrics that etcd's alerts and dashboards read, under etcd's names. The library's metrics follow them.

use std::fmt::{Display, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use openraft_node::network_http::{LaneTraffic, PeerTraffic};
use openraft_node::raft_core::TimeCounts;

use super::calls::{CODES, Calls, Counts};
use super::{METHODS, Server};

/// The unit in which Linux reports process times.
const TICKS_PER_SECOND: f64 = 100.0;

/// Prometheus's text format. The samples of a metric must follow its header.
#[derive(Default)]
struct Text(String);

impl Text {
    fn head(&mut self, kind: &str, name: &str, help: &str) {
        writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("a string takes any text");
    }

    fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        match labels {
            "" => writeln!(self.0, "{name} {value}"),
            _ => writeln!(self.0, "{name}{{{labels}}} {value}"),
        }
        .expect("a string takes any text");
    }

    /// Names that end with `_total` are counters, except for etcd's gauges that start with `etcd_debugging`.
    fn family<T: Display>(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (String, T)>) {
        let is_counter = name.ends_with("_total") && !name.starts_with("etcd_debugging");
        self.head(if is_counter { "counter" } else { "gauge" }, name, help);
        samples.into_iter().for_each(|(labels, value)| self.sample(name, &labels, value));
    }

    fn single(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, help, [(String::new(), value)]);
    }

    fn histograms(&mut self, name: &str, help: &str, all: impl IntoIterator<Item = (String, TimeCounts)>) {
        self.head("histogram", name, help);
        for (labels, TimeCounts { counts, sum }) in all {
            let comma = if labels.is_empty() { "" } else { "," };
            let mut so_far = 0;
            for (limit, count) in counts {
                so_far += count;
                let limit =
                    if limit == Duration::MAX { "+Inf".to_owned() } else { limit.as_secs_f64().to_string() };
                self.sample(&format!("{name}_bucket"), &format!("{labels}{comma}le=\"{limit}\""), so_far);
            }
            self.sample(&format!("{name}_sum"), &labels, sum.as_secs_f64());
            self.sample(&format!("{name}_count"), &labels, so_far);
        }
    }
}

impl Server {
    /// The answer of `/metrics`.
    pub async fn metrics(&self) -> String {
        let mut text = Text::default();
        self.show_member(&mut text).await;
        self.show_peers(&mut text);
        self.show_calls(&mut text);
        show_process(&mut text);
        text.0 + &self.node.prometheus()
    }

    async fn show_member(&self, text: &mut Text) {
        let shared = &self.shared;
        let node = self.node.raft_node();
        let status = self.own_status().await.unwrap_or_default();
        let (head, leases, leaders) = {
            let state = shared.state();
            (state.head.clone(), state.deadlines.len(), state.leaders)
        };
        let (watchers, slow_watchers) = {
            let hub = shared.hub.lock();
            (hub.watchers(), hub.slow_watchers())
        };
        text.family(
            "etcd_server_id",
            "Always 1. The label holds this member's id.",
            [(format!("server_id=\"{:x}\"", self.id()), 1)],
        );
        let version = [(format!("server_version=\"{}\"", shared.version().release()), 1)];
        text.family(
            "etcd_server_version",
            "Always 1. The label holds the etcd version that this member emulates.",
            version,
        );
        text.single(
            "etcd_server_has_leader",
            "1 if this member knows of a leader.",
            u8::from(self.check_leader().is_ok()),
        );
        text.single(
            "etcd_server_is_leader",
            "1 if this member is the leader.",
            u8::from(status.leader == self.id()),
        );
        text.single("etcd_server_is_learner", "1 if this member is a learner.", u8::from(status.is_learner));
        text.single("etcd_server_leader_changes_seen_total", "Leader changes seen by this member.", leaders);
        text.single(
            "etcd_server_proposals_committed_total",
            "Index of the last entry known to be committed.",
            status.raft_index,
        );
        text.single(
            "etcd_server_proposals_applied_total",
            "Index of the last applied entry.",
            status.raft_applied_index,
        );
        text.single(
            "etcd_server_proposals_pending",
            "Writes in progress on this member.",
            shared.pending_proposals(),
        );
        let help = "Writes on this member that timed out or found no leader.";
        text.single("etcd_server_proposals_failed_total", help, shared.failed_proposals.load(Relaxed));
        text.single(
            "etcd_mvcc_db_total_size_in_bytes",
            "Disk space allocated to the database file.",
            status.db_size,
        );
        text.single(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Space in the database file that holds data.",
            status.db_size_in_use,
        );
        let help = "The quota or, without one, the size at which the database file would fill the disk.";
        text.family("etcd_server_quota_backend_bytes", help, self.size_limit(&status).map(unlabelled));
        text.single(
            "raft_meta_quota_used_bytes",
            "Size of the stored key versions, which counts against the quota.",
            head.used_bytes,
        );
        text.single("etcd_debugging_mvcc_current_revision", "The current revision.", head.revision);
        text.single(
            "etcd_debugging_mvcc_compact_revision",
            "The oldest revision that can be read.",
            head.compacted.max(0),
        );
        text.single("etcd_debugging_mvcc_watcher_total", "Watchers on this member.", watchers);
        text.single(
            "etcd_debugging_mvcc_slow_watcher_total",
            "Watchers waiting for a history scan or for their client.",
            slow_watchers,
        );
        text.single("raft_meta_leases", "Leases in the cluster.", leases);
        let help = "Duration of log syncs.";
        text.histograms("etcd_disk_wal_fsync_duration_seconds", help, node.sync_times().map(unlabelled));
        let flushes = shared.flush_times.get().map(|times| unlabelled(TimeCounts::from(&**times)));
        let help = "Duration of flushes of recent writes to the database file.";
        text.histograms("etcd_disk_backend_commit_duration_seconds", help, flushes);
    }

    fn show_peers(&self, text: &mut Text) {
        let traffic = self.node.raft_node().traffic();
        let members = self.node.status().members;
        let peers: Vec<_> = traffic
            .list()
            .into_iter()
            .filter(|(id, _)| members.iter().any(|member| member.id == *id))
            .map(|(id, sent)| (format!("To=\"{id:x}\""), sent))
            .collect();
        text.family(
            "etcd_network_peer_sent_bytes_total",
            "Message bytes sent to each peer.",
            peers.iter().map(|(to, sent)| (to.clone(), sum_over_lanes(sent, |lane| lane.bytes))),
        );
        let help = "Connections to each peer that broke or could not be opened.";
        text.family(
            "etcd_network_peer_sent_failures_total",
            help,
            peers
                .iter()
                .map(|(to, sent)| (to.clone(), sum_over_lanes(sent, |lane| lane.failures + lane.breaks))),
        );
        text.single(
            "etcd_network_peer_received_bytes_total",
            "Message bytes received from all peers.",
            traffic.received_bytes(),
        );
        let help = "Round-trip time of heartbeats, vote requests and read requests to each peer.";
        text.histograms(
            "etcd_network_peer_round_trip_time_seconds",
            help,
            peers.iter().map(|(to, sent)| (to.clone(), round_trips(sent))),
        );
    }

    fn show_calls(&self, text: &mut Text) {
        let calls = &self.shared.calls;
        text.family(
            "grpc_server_started_total",
            "RPCs started.",
            per_method(calls, |counts| counts.started.load(Relaxed)),
        );
        // Export every code, because a rate misses the first failure unless its counter already existed.
        let handled = labelled_counts(calls).flat_map(|(labels, counts)| {
            CODES
                .iter()
                .zip(&counts.handled)
                .map(move |(code, count)| (format!(r#"grpc_code="{code}",{labels}"#), count.load(Relaxed)))
        });
        text.family("grpc_server_handled_total", "RPCs completed, by status code.", handled);
        text.family(
            "grpc_server_msg_received_total",
            "Messages received from clients.",
            per_method(calls, |counts| counts.received.load(Relaxed)),
        );
        text.family(
            "grpc_server_msg_sent_total",
            "Messages sent to clients.",
            per_method(calls, |counts| counts.sent.load(Relaxed)),
        );
        let used = labelled_counts(calls).filter(|(_, counts)| counts.started.load(Relaxed) > 0);
        text.histograms(
            "grpc_server_handling_seconds",
            "Duration of RPCs.",
            used.map(|(labels, counts)| (labels, (&counts.times).into())),
        );
        text.single(
            "etcd_network_client_grpc_received_bytes_total",
            "Request bytes received from clients.",
            calls.received_bytes.load(Relaxed),
        );
        text.single(
            "etcd_network_client_grpc_sent_bytes_total",
            "Response bytes sent to gRPC clients.",
            calls.sent_bytes.load(Relaxed),
        );
    }
}

/// The labels and counts of each method.
fn labelled_counts(calls: &Calls) -> impl Iterator<Item = (String, &Counts)> {
    METHODS.iter().map(|method| {
        let (service, name) = method.names();
        let kind = method.kind();
        let labels = format!(r#"grpc_method="{name}",grpc_service="{service}",grpc_type="{kind}""#);
        (labels, &calls.by_method[method.grpc])
    })
}

fn per_method(calls: &Calls, count: fn(&Counts) -> u64) -> impl Iterator<Item = (String, u64)> {
    labelled_counts(calls).map(move |(labels, counts)| (labels, count(counts)))
}

fn sum_over_lanes(sent: &PeerTraffic, count: fn(&LaneTraffic) -> u64) -> u64 {
    count(&sent.control) + count(&sent.append) + count(&sent.snapshot)
}

fn unlabelled<T>(value: T) -> (String, T) {
    (String::new(), value)
}

/// Converts the library's histogram, which is in microseconds.
fn round_trips(PeerTraffic { control, .. }: &PeerTraffic) -> TimeCounts {
    let counts = control.answers.buckets().map(|(micros, count)| (bucket_limit(micros), count)).collect();
    TimeCounts { counts, sum: Duration::from_micros(control.answers.sum()) }
}

fn bucket_limit(micros: u64) -> Duration {
    if micros == u64::MAX { Duration::MAX } else { Duration::from_micros(micros) }
}

/// Returns an empty string if the file cannot be read.
#[allow(clippy::disallowed_methods)] // These files are the kernel's.
fn read_proc(file: &str) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

fn number_after(text: &str, name: &str) -> Option<f64> {
    text.split_once(name)?.1.split_whitespace().next()?.parse().ok()
}

/// A time field of `/proc/self/stat`, in seconds. Fields are numbered from 1.
fn stat_seconds(stat: &str, field: usize) -> Option<f64> {
    // The second field is the program's name in parentheses, and may contain spaces.
    let (_, after_name) = stat.rsplit_once(')')?;
    let ticks: f64 = after_name.split_whitespace().nth(field - 3)?.parse().ok()?;
    Some(ticks / TICKS_PER_SECOND)
}

fn sum(left: Option<f64>, right: Option<f64>) -> Option<f64> {
    Some(left? + right?)
}

/// The standard process metrics, as far as Linux provides them.
#[allow(clippy::disallowed_methods)] // These files are the kernel's.
fn show_process(text: &mut Text) {
    let status = read_proc("/proc/self/status");
    let stat = read_proc("/proc/self/stat");
    for (name, help, value) in [
        (
            "process_cpu_seconds_total",
            "User and system CPU time.",
            sum(stat_seconds(&stat, 14), stat_seconds(&stat, 15)),
        ),
        (
            "process_start_time_seconds",
            "Start time of the process, in seconds since the Unix epoch.",
            sum(number_after(&read_proc("/proc/stat"), "btime"), stat_seconds(&stat, 22)),
        ),
        (
            "process_resident_memory_bytes",
            "Resident memory size.",
            number_after(&status, "VmRSS:").map(|kib| kib * 1_024.0),
        ),
        (
            "process_open_fds",
            "Open file descriptors.",
            std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64),
        ),
        (
            "process_max_fds",
            "Limit on open file descriptors.",
            number_after(&read_proc("/proc/self/limits"), "Max open files"),
        ),
    ] {
        text.family(name, help, value.map(unlabelled));
    }
}
