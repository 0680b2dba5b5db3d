//! The conditions of etcd's usual alerts, on the metrics of simulated members. The README says which have no meaning here.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_meta::server::Settings;
use serde_json::json;
use tokio::time::sleep;

use crate::members::Members;

/// The samples of one moment, or by how much they have grown since another.
struct Samples(BTreeMap<String, f64>);

impl Samples {
    async fn of(members: &Members, id: u64) -> Self {
        let text = members.ask(id, async |server| server.metrics().await).await;
        let samples =
            text.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap());
        Self(samples.map(|(series, value)| (series.to_owned(), value.parse().unwrap())).collect())
    }

    /// By how much the samples of a member grow during `story`.
    async fn during(members: &Members, id: u64, story: impl Future) -> Self {
        let before = Self::of(members, id).await;
        story.await;
        let mut after = Self::of(members, id).await;
        after.0.iter_mut().for_each(|(series, value)| *value -= before.0.get(series).unwrap_or(&0.0));
        after
    }

    fn matching<'a>(&'a self, name: &'a str, label: &'a str) -> impl Iterator<Item = (&'a String, &'a f64)> {
        self.0
            .iter()
            .filter(move |(series, _)| series.split('{').next() == Some(name) && series.contains(label))
    }

    fn sum(&self, name: &str, label: &str) -> f64 {
        self.matching(name, label).map(|(_, value)| *value).reduce(|sum, value| sum + value).expect(name)
    }

    /// Whether more than one in a hundred has taken longer than `seconds`, by the first bucket that includes that.
    fn is_slower(&self, name: &str, label: &str, seconds: f64) -> bool {
        let bucket = format!("{name}_bucket");
        let limit = |series: &str| {
            series.split("le=\"").nth(1).unwrap().trim_end_matches("\"}").parse::<f64>().unwrap()
        };
        let limits = self.matching(&bucket, label).map(|(series, _)| limit(series));
        let first = limits.filter(|limit| *limit >= seconds).fold(f64::INFINITY, f64::min);
        let within: f64 = self
            .matching(&bucket, label)
            .filter(|(series, _)| limit(series) == first)
            .map(|(_, count)| count)
            .sum();
        within < 0.99 * self.sum(&format!("{name}_count"), label)
    }

    /// The rules on times that hold.
    fn slow(&self) -> Vec<&'static str> {
        let rules = [
            ("etcdGRPCRequestsSlow", "grpc_server_handling_seconds", "\"Put\"", 0.15),
            ("etcdMemberCommunicationSlow", "etcd_network_peer_round_trip_time_seconds", "To=", 0.15),
            ("etcdHighFsyncDurations", "etcd_disk_wal_fsync_duration_seconds", "", 0.5),
            ("etcdHighFsyncDurations, critical", "etcd_disk_wal_fsync_duration_seconds", "", 1.0),
            ("etcdHighCommitDurations", "etcd_disk_backend_commit_duration_seconds", "", 0.25),
        ];
        rules
            .into_iter()
            .filter(|(_, name, label, seconds)| self.is_slower(name, label, *seconds))
            .map(|(rule, ..)| rule)
            .collect()
    }
}

async fn puts(members: &Members, id: u64) {
    for _ in 0..4 {
        drop(members.client(id).ask("kv/put", json!({"key": "a"})).await);
        sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_rules_on_times_hold_for_a_slow_line_and_a_slow_disk_and_not_for_a_sound_cluster() {
    let members = Members::start(1).await;
    let [leader, follower, other] = members.roles().await;
    let sound = Samples::during(&members, leader, puts(&members, leader)).await;
    assert_eq!(sound.slow(), [""; 0]);
    for (name, label) in [
        ("grpc_server_started_total", "\"Put\""),
        ("grpc_server_handled_total", "\"OK\",grpc_method=\"Put\""),
    ] {
        assert_eq!(sound.sum(name, label), 4.0);
    }
    for name in ["etcd_server_proposals_failed_total", "etcd_network_peer_sent_failures_total"] {
        assert_eq!(sound.sum(name, ""), 0.0, "{name}");
    }
    assert!(
        sound.sum("etcd_network_peer_sent_bytes_total", "") > 0.0
            && sound.sum("etcd_network_client_grpc_sent_bytes_total", "") > 0.0
    );

    let (lines, ip) = (members.cluster.world().lines(), |id| members.cluster.address(id).ip());
    [follower, other]
        .into_iter()
        .for_each(|id| lines.slow_down(ip(leader), ip(id), Duration::from_millis(150)));
    let far = Samples::during(&members, leader, puts(&members, leader)).await;
    assert_eq!(far.slow(), ["etcdGRPCRequestsSlow", "etcdMemberCommunicationSlow"]);
    lines.heal();

    let slow_disk = async {
        for _ in 0..4 {
            members.cluster.machine(follower).disk().stall(Duration::from_secs(7));
            members.client(leader).put("a", "").await;
            sleep(Duration::from_secs(8)).await;
            members.cluster.machine(follower).disk().stall(Duration::from_secs(7));
            drop(members.client(follower).ask("maintenance/defragment", json!({})).await);
            sleep(Duration::from_secs(8)).await;
        }
    };
    members.client(follower).put("a", "").await;
    let slow = Samples::during(&members, follower, slow_disk).await;
    assert!(
        slow.slow().ends_with(&[
            "etcdHighFsyncDurations",
            "etcdHighFsyncDurations, critical",
            "etcdHighCommitDurations"
        ]),
        "{:?}",
        slow.slow()
    );
    assert!(slow.sum("etcd_network_peer_received_bytes_total", "") > 0.0);
}

#[tokio::test(start_paused = true)]
async fn the_rules_on_leaders_members_and_failures_hold_when_those_fail() {
    let members = Members::start(2).await;
    let changes = async {
        for _ in 0..4 {
            let [leader, next, _] = members.roles().await;
            members.client(leader).ok("maintenance/transfer-leadership", json!({"targetID": next})).await;
            members.settle().await;
        }
    };
    // etcdHighNumberOfLeaderChanges.
    assert_eq!(
        Samples::during(&members, 1, changes).await.sum("etcd_server_leader_changes_seen_total", ""),
        4.0
    );

    let [leader, follower, other] = members.roles().await;
    members.cluster.crash(follower);
    // etcdMembersDown: more than one failure in a hundred seconds.
    let down = Samples::during(&members, leader, sleep(Duration::from_secs(60))).await;
    assert!(down.sum("etcd_network_peer_sent_failures_total", &format!("To=\"{follower:x}\"")) >= 2.0);

    members.cluster.crash(other);
    let alone = Samples::during(&members, leader, puts(&members, leader)).await;
    // etcdNoLeader, etcdHighNumberOfFailedProposals, and both of etcdHighNumberOfFailedGRPCRequests.
    assert_eq!(Samples::of(&members, leader).await.sum("etcd_server_has_leader", ""), 0.0);
    assert_eq!(alone.sum("etcd_server_proposals_failed_total", ""), 4.0);
    assert_eq!(
        alone.sum("grpc_server_handled_total", "\"Unavailable\""),
        alone.sum("grpc_server_handled_total", "")
    );
}

#[tokio::test(start_paused = true)]
async fn the_rules_on_space_hold_before_the_quota_refuses_puts() {
    let members =
        Members::start_with(3, Settings { quota_bytes: Some(2 << 20), ..Settings::default() }).await;
    let share = async || {
        sleep(Duration::from_secs(10)).await;
        let now = Samples::of(&members, 1).await;
        now.sum("etcd_mvcc_db_total_size_in_bytes", "") / now.sum("etcd_server_quota_backend_bytes", "")
    };
    let empty = share().await;
    for _ in 0..20 {
        members.client(1).put("a", &"x".repeat(100_000)).await;
    }
    // etcdDatabaseQuotaLowSpace. etcdExcessiveDatabaseGrowth extends the line through these two.
    let full = share().await;
    assert!(empty < 0.95 && full > 0.95, "{empty}, {full}");
}
