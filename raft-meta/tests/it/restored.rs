//! Real members on directories that the real `etcdutl snapshot restore` has made. The installers' steps follow their sources.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use openraft_test_support::http::request;
use openraft_test_support::process::signal;
use openraft_test_support::wait::eventually;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::client::Client;
use crate::moving::save;
use crate::plain::{Form, list, revision};
use crate::processes::{Processes, RAFT_META};

/// A member that does not serve by then has not merely been listening.
const LISTENING: Duration = Duration::from_secs(9);

pub(crate) fn etcd() -> PathBuf {
    std::env::var("ETCD").expect("ETCD must name the program of etcd 3.5").into()
}

/// `count` members. The file `first` has `a = first`, the file `second` has `a = second`, and the cluster has `a = newest`.
async fn with_snapshots(count: u64) -> Processes {
    let processes = Processes::start(RAFT_META, count, &[]);
    let client = processes.client(0, Form::Grpc);
    for name in ["first", "second"] {
        client.put("a", name).await;
        save(&client, &processes.nodes.dir().join(name)).await;
    }
    client.put("a", "newest").await;
    processes
}

impl Processes {
    fn data(&self, member: usize) -> PathBuf {
        self.nodes.dir().join(format!("m{member}.etcd"))
    }

    fn peer_url(&self, member: usize) -> String {
        format!("http://{}", self.addresses[member][1])
    }

    /// Kills the member if it runs, deletes its directory, and restores `file` for a cluster of `members`.
    fn restore(&mut self, member: usize, file: &str, members: &[usize], more: &[&str]) {
        let list: Vec<_> =
            members.iter().map(|other| format!("m{other}={}", self.peer_url(*other))).collect();
        let flags = format!(
            "--name=m{member} --initial-cluster={} --initial-advertise-peer-urls={}",
            list.join(","),
            self.peer_url(member)
        );
        self.restore_with(member, file, &flags.split(' ').chain(more.iter().copied()).collect::<Vec<_>>());
    }

    fn restore_with(&mut self, member: usize, file: &str, flags: &[&str]) {
        self.wipe(member);
        let mut etcdutl = Command::new(etcd().with_file_name("etcdutl"));
        etcdutl.current_dir(self.nodes.dir()).args(["snapshot", "restore", file, "--data-dir"]);
        let output = etcdutl.arg(self.data(member)).args(flags).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn wipe(&mut self, member: usize) {
        if self.nodes.is_started(member) {
            self.nodes.kill(&[member]);
        }
        std::fs::remove_dir_all(self.data(member)).ok();
    }

    fn until_logged(&self, member: usize, words: &str) {
        eventually(words, || self.nodes.log(member).contains(words).then_some(()));
    }

    fn serves(&self, member: usize) -> bool {
        request(&self.addresses[member][0], "GET", "/version", b"").is_ok_and(|answer| answer.status == 200)
    }

    async fn value(&self, member: usize) -> Value {
        self.wait_for(member);
        self.client(member, Form::Grpc).get("a").await
    }

    /// The member must be stopped.
    pub(crate) fn lose_store(&self, member: usize) {
        for entry in std::fs::read_dir(self.data(member)).unwrap().map(|entry| entry.unwrap().path()) {
            if !entry.ends_with("member") {
                std::fs::remove_dir_all(&entry).or_else(|_| std::fs::remove_file(&entry)).unwrap();
            }
        }
    }
}

async fn members(client: &Client) -> Value {
    client.ok("cluster/member/list", json!({"linearizable": true})).await
}

/// Bitnami's chart does this in every pod.
#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_three_restored_members_serve_with_their_old_flags_and_never_convert_again() {
    let mut processes = with_snapshots(3).await;
    let old = members(&processes.client(0, Form::Grpc)).await;
    (0..3).for_each(|member| {
        processes.restore(member, "second", &[0, 1, 2], &["--bump-revision=1000", "--mark-compacted"])
    });
    (0..3).for_each(|member| processes.launch(member, &[]));
    for member in 0..3 {
        assert_eq!(processes.value(member).await, "second");
    }
    let client = processes.client(0, Form::Grpc);
    assert_eq!(client.put("a", "later").await, 1_004);
    let new = members(&client).await;
    assert_ne!(new["header"]["cluster_id"], old["header"]["cluster_id"]);
    let mut names: Vec<_> = list(&new["members"]).iter().map(|member| member["name"].as_str()).collect();
    names.sort();
    assert_eq!(names, [Some("m0"), Some("m1"), Some("m2")]);

    processes.nodes.kill(&[0, 1, 2]);
    (0..3).for_each(|member| processes.launch(member, &[]));
    assert_eq!(processes.value(1).await, "later");
    processes.nodes.kill(&[0, 1, 2]);
    (0..3).for_each(|member| processes.lose_store(member));
    (0..3).for_each(|member| processes.launch(member, &[]));
    (0..3).for_each(|member| processes.until_logged(member, "waiting for a peer to confirm"));
    assert!((0..3).all(|member| !processes.data(member).join("openraft-store").exists()));
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_nobody_serves_a_restore_while_a_member_has_its_old_data_or_another_snapshot() {
    let mut processes = with_snapshots(3).await;
    (0..2).for_each(|member| processes.restore(member, "second", &[0, 1, 2], &[]));
    (0..2).for_each(|member| processes.launch(member, &[]));
    sleep(LISTENING).await;
    (0..2).for_each(|member| processes.until_logged(member, "is still a member of a cluster"));
    assert!(!processes.serves(0) && !processes.serves(1));

    processes.restore(2, "first", &[0, 1, 2], &[]);
    processes.launch(2, &[]);
    (0..3).for_each(|member| processes.until_logged(member, "was restored from another snapshot"));
    sleep(Duration::from_secs(3)).await;
    assert!(
        (0..3).all(
            |member| !processes.serves(member) && !processes.data(member).join("openraft-store").exists()
        )
    );

    processes.restore(2, "second", &[0, 1, 2], &[]);
    processes.launch(2, &[]);
    for member in 0..3 {
        assert_eq!(processes.value(member).await, "second");
    }
}

/// Bitnami's chart restores one pod unasked. The other installers restore one member for itself.
#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_a_restored_member_does_two_live_ones_no_harm_and_joins_them_once_it_is_added() {
    for is_alone in [false, true] {
        let mut processes = with_snapshots(3).await;
        let alone = format!("--initial-cluster=m0={}", processes.peer_url(0));
        let flags = if is_alone { vec![&*alone] } else { Vec::new() };
        processes.restore(0, "first", if is_alone { &[0] } else { &[0, 1, 2] }, &[]);
        processes.launch(0, &flags);
        processes.until_logged(0, "is still a member of a cluster");
        processes.wait_for(1);
        let client = processes.client(1, Form::Grpc);
        let url = processes.peer_url(0);
        let listed = members(&client).await;
        let old = list(&listed["members"]).iter().find(|member| member["name"] == "m0").unwrap();
        client.ok("cluster/member/remove", json!({"ID": old["ID"]})).await;
        // No leader calls it any more, and it must remember that one has.
        processes.nodes.kill(&[0]);
        processes.launch(0, &flags);
        sleep(LISTENING).await;
        assert!(!processes.serves(0));
        client.put("a", "unharmed").await;
        client.ok("cluster/member/add", json!({"peerURLs": [url]})).await;
        assert_eq!(processes.value(0).await, "unharmed");
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_a_sole_restored_member_hears_the_old_leader_after_a_pause_and_under_other_names() {
    let mut processes = with_snapshots(3).await;
    let url = format!("http://localhost:{}", processes.addresses[0][1].rsplit_once(':').unwrap().1);
    let list = format!("--initial-cluster=fresh={url}");
    let flags = [
        "--name=fresh",
        "--initial-cluster-token=other",
        &list,
        &format!("--initial-advertise-peer-urls={url}"),
    ];
    processes.restore_with(0, "first", &flags);
    // The others must not be heard before the pause.
    (1..3).for_each(|member| signal(processes.nodes.pid(member), "STOP"));
    let mut command = processes.command();
    command.args(flags).args([
        "--data-dir=m0.etcd".to_owned(),
        format!("--listen-client-urls=http://{}", processes.addresses[0][0]),
        format!("--listen-peer-urls={}", processes.peer_url(0)),
    ]);
    processes.nodes.start(0, &mut command);
    processes.until_logged(0, "it listens");
    signal(processes.nodes.pid(0), "STOP");
    (1..3).for_each(|member| signal(processes.nodes.pid(member), "CONT"));
    sleep(LISTENING).await;
    processes.wait_for(1);
    signal(processes.nodes.pid(0), "CONT");
    processes.until_logged(0, "To join that cluster instead");
    assert!(!processes.serves(0) && !processes.data(0).join("openraft-store").exists());
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_a_store_that_replaces_an_unfinished_takeover_does_not_wait_for_its_members() {
    let mut processes = with_snapshots(3).await;
    (0..3).for_each(|member| processes.restore(member, "second", &[0, 1, 2], &[]));
    (0..3).for_each(|member| processes.launch(member, &[]));
    let has_converted = |member: &usize| processes.nodes.log(*member).contains("converting the data");
    let converter = eventually("a conversion", || (0..3).find(has_converted));
    processes.wait_for(converter);
    processes.nodes.kill(&[0, 1, 2]);
    // This is the note as it was before the others joined.
    let (note, cluster) = (processes.data(converter).join("member/raft-meta-takeover"), "f".repeat(32));
    let text = std::fs::read_to_string(&note).unwrap();
    std::fs::write(&note, text.replace(r#""lacks_voters":null"#, &format!(r#""lacks_voters":"{cluster}""#)))
        .unwrap();
    processes.lose_store(converter);
    let address = &processes.addresses[converter][1];
    processes.ok(&format!("restore first --data m{converter}.etcd --id 1 --address {address}"));
    processes.launch(converter, &[]);
    assert_eq!(processes.value(converter).await, "first");
    processes.until_logged(converter, "clients are served once 2");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_an_added_member_that_was_restored_alone_joins_although_it_knows_no_peer() {
    let mut processes = with_snapshots(3).await;
    processes.restore(0, "first", &[0], &[]);
    processes.wait_for(1);
    let (client, url) = (processes.client(1, Form::Grpc), processes.peer_url(0));
    let listed = members(&client).await;
    let old = list(&listed["members"]).iter().find(|member| member["name"] == "m0").unwrap();
    client.ok("cluster/member/remove", json!({"ID": old["ID"]})).await;
    client.ok("cluster/member/add", json!({"peerURLs": [url]})).await;
    processes.launch(0, &[&format!("--initial-cluster=m0={url}")]);
    assert_eq!(processes.value(0).await, "newest");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_a_store_from_an_unfinished_takeover_is_not_served_for_another_snapshot() {
    let mut processes = with_snapshots(1).await;
    processes.restore(0, "second", &[0], &[]);
    let (member, later) = (processes.data(0).join("member"), processes.nodes.dir().join("later"));
    std::fs::rename(&member, &later).unwrap();
    processes.restore(0, "first", &[0], &[]);
    processes.launch(0, &[]);
    assert_eq!(processes.value(0).await, "first");
    processes.nodes.kill(&[0]);
    // The member was killed before it retired etcd's files, and the later restore is copied over them.
    let note = std::fs::read_to_string(member.join("raft-meta-takeover")).unwrap();
    std::fs::write(
        later.join("raft-meta-takeover"),
        note.replace(r#""has_retired":true"#, r#""has_retired":false"#),
    )
    .unwrap();
    std::fs::remove_dir_all(&member).and_then(|()| std::fs::rename(&later, &member)).unwrap();
    processes.launch(0, &[]);
    assert!(!processes.nodes.wait_for_end(0).success());
    processes.until_logged(0, "has a store from an earlier restore");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_kubespray_restores_one_member_and_adds_the_others() {
    let mut processes = with_snapshots(3).await;
    processes.nodes.kill(&[1]);
    processes.restore(0, "second", &[0], &["--initial-cluster-token=k8s_etcd"]);
    let (token, existing) = ("--initial-cluster-token=k8s_etcd", "--initial-cluster-state=existing");
    processes.launch(0, &[token, existing, &format!("--initial-cluster=m0={}", processes.peer_url(0))]);
    assert_eq!(processes.value(0).await, "second");
    // It leaves the other survivor running, which has no leader and so gives way.
    assert_eq!(processes.nodes.wait_for_end(2).code(), Some(1));
    processes.wipe(1);
    processes
        .client(0, Form::Grpc)
        .ok("cluster/member/add", json!({"peerURLs": [processes.peer_url(1)]}))
        .await;
    processes.launch(1, &[token, existing]);
    assert_eq!(processes.value(1).await, "second");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_rke2_starts_the_restored_member_under_a_new_name_with_force_new_cluster() {
    let mut processes = with_snapshots(1).await;
    processes.restore(0, "second", &[0], &["--initial-cluster-token="]);
    let (client, peer) = (processes.addresses[0][0].clone(), processes.peer_url(0));
    let settings = format!(
        "name: renamed\ndata-dir: m0.etcd\nforce-new-cluster: true\ninitial-cluster: renamed={peer}\ninitial-cluster-state: new\n\
         initial-advertise-peer-urls: {peer}\nlisten-peer-urls: {peer}\nlisten-client-urls: http://{client}\n"
    );
    std::fs::write(processes.data(0).join("name"), "renamed").unwrap();
    std::fs::write(processes.data(0).join("config"), settings).unwrap();
    for _ in 0..2 {
        let mut command = processes.command();
        processes.nodes.start(0, command.arg("--config-file=m0.etcd/config"));
        assert_eq!(processes.value(0).await, "second");
        let listed = members(&processes.client(0, Form::Grpc)).await["members"].take();
        assert_eq!(
            (list(&listed).len(), &listed[0]["name"], &listed[0]["peerURLs"]),
            (1, &json!("renamed"), &json!([peer]))
        );
        processes.nodes.stop(0, "TERM");
    }
    assert!(processes.data(0).join("member/wal").is_dir());
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_talos_gives_no_member_list_and_a_crash_or_a_lost_store_never_repeats_the_takeover() {
    let mut processes = with_snapshots(1).await;
    processes.use_ports_that_are_free_everywhere();
    processes.restore(0, "second", &[0], &["--initial-cluster-token="]);
    let ([client, peer], member) = (processes.addresses[0].clone(), processes.data(0).join("member"));
    let launch = |processes: &mut Processes| {
        let (mut command, port) = (processes.command(), peer.rsplit_once(':').unwrap().1);
        command.args([
            "--name=m0",
            &format!("--listen-client-urls=http://{client}"),
            &format!("--listen-peer-urls=http://0.0.0.0:{port}"),
        ]);
        processes.nodes.start(0, &mut command);
    };
    let mut seen = Vec::new();
    // Each start but the first finds the files as after a crash between two steps of their retirement.
    for undone in [0, 1, 2] {
        let log = "0000000000000000-0000000000000000.wal";
        let renames = [
            (format!("taken-over/{log}"), format!("wal/{log}")),
            ("taken-over".to_owned(), "snap".to_owned()),
        ];
        renames[..undone]
            .iter()
            .for_each(|(from, to)| std::fs::rename(member.join(from), member.join(to)).unwrap());
        if let Ok(note) = std::fs::read_to_string(member.join("raft-meta-takeover")) {
            std::fs::write(
                member.join("raft-meta-takeover"),
                note.replace(r#""has_retired":true"#, r#""has_retired":false"#),
            )
            .unwrap();
        }
        launch(&mut processes);
        assert_eq!(processes.value(0).await, "second");
        let listed = members(&processes.client(0, Form::Grpc)).await;
        assert_eq!(listed["members"][0]["peerURLs"], json!([processes.peer_url(0)]));
        seen.push(listed["header"]["cluster_id"].clone());
        processes.nodes.kill(&[0]);
    }
    assert!(seen.iter().all(|cluster| *cluster == seen[0]), "{seen:?}");
    // The same files are now another restore, which was copied into the directory.
    let renames = [
        ("taken-over/0000000000000000-0000000000000000.wal", "wal/0000000000000000-0000000000000000.wal"),
        ("taken-over", "snap"),
    ];
    renames.iter().for_each(|(from, to)| std::fs::rename(member.join(from), member.join(to)).unwrap());
    launch(&mut processes);
    assert!(!processes.nodes.wait_for_end(0).success());
    processes.until_logged(0, "another restore has since been copied into it");
    std::fs::remove_dir_all(member.join("snap")).unwrap();

    processes.lose_store(0);
    launch(&mut processes);
    assert!(!processes.nodes.wait_for_end(0).success());
    processes.until_logged(0, "the store is now missing");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_a_restored_directory_is_refused_once_etcd_has_run_on_it_or_an_import_has_replaced_it() {
    let mut processes = with_snapshots(1).await;
    let is_refused = |processes: &mut Processes| {
        processes.launch(0, &[]);
        assert_eq!(processes.nodes.wait_for_end(0).code(), Some(1));
        assert!(processes.nodes.log(0).lines().last().unwrap().contains("is an etcd data directory"));
    };
    for name in ["KILL", "TERM"] {
        processes.restore(0, "second", &[0], &[]);
        processes.program = etcd();
        processes.launch(0, &[]);
        processes.wait_for(0);
        assert_eq!(revision(&processes.client(0, Form::Grpc).ok("kv/put", json!({"key": "b"})).await), 4);
        signal(processes.nodes.pid(0), name);
        processes.nodes.wait_for_end(0);
        processes.program = Path::new(RAFT_META).to_owned();
        is_refused(&mut processes);
    }
    processes.restore(0, "first", &[0], &[]);
    processes.ok(&format!("restore second --data m0.etcd --id 1 --address {}", processes.addresses[0][1]));
    processes.launch(0, &[]);
    assert_eq!(processes.value(0).await, "second");
    processes.nodes.kill(&[0]);
    processes.lose_store(0);
    is_refused(&mut processes);
}
