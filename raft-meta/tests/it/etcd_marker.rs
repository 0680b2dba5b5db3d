//! The marker that keeps etcd from starting on a member's directory, and what happens to etcd's old files.

use std::path::{Path, PathBuf};

use raft_meta::api::Error;
use serde_json::json;

use crate::moving::save;
use crate::plain::Form;
use crate::processes::{Processes, RAFT_META};
use crate::restored::etcd;

const MARKER: &str = "member/wal/used-by-raft-meta.wal";
const LOG: &str = "0000000000000000-0000000000000000.wal";

fn data(processes: &Processes) -> PathBuf {
    processes.nodes.dir().join("m0.etcd")
}

fn restart(processes: &mut Processes, flags: &[&str]) {
    if processes.nodes.is_started(0) {
        processes.nodes.kill(&[0]);
    }
    processes.launch(0, flags);
    processes.wait_for(0);
}

/// Imports a snapshot into a directory that has the files of etcd 3.7.
fn imported_beside_etcd() -> Processes {
    let processes = Processes::new(RAFT_META, 1);
    processes.unpack("etcd-3.6.14-and-3.7.1.tar.gz");
    std::fs::rename(processes.nodes.dir().join("3.7/alone"), data(&processes)).unwrap();
    processes
        .ok(&format!("import 3.7/snapshot.db --data m0.etcd --id 1 --address {}", processes.addresses[0][1]));
    processes
}

#[test]
fn a_member_leaves_the_marker_unless_it_is_told_to_omit_it_and_the_marker_alone_is_not_data() {
    let mut processes = Processes::start(RAFT_META, 1, &[]);
    let data = data(&processes);
    assert!(data.join(MARKER).exists());
    restart(&mut processes, &["--omit-etcd-marker"]);
    assert!(!data.join(MARKER).exists() && data.join("member/wal").is_dir());
    restart(&mut processes, &[]);
    assert!(data.join(MARKER).exists());

    for flags in [&["--omit-etcd-marker"][..], &[]] {
        restart(&mut processes, flags);
        processes.nodes.kill(&[0]);
        processes.lose_store(0);
        assert!(data.join("member/wal").is_dir());
        restart(&mut processes, flags);
    }
}

#[tokio::test]
async fn after_an_import_etcds_files_stay_until_the_first_write_and_are_then_moved_whole() {
    let mut processes = imported_beside_etcd();
    let member = data(&processes).join("member");
    let read_all = |dir: &Path| {
        [format!("wal/{LOG}"), "snap/db".to_owned()].map(|file| std::fs::read(dir.join(file)).ok())
    };
    let original = read_all(&member);
    restart(&mut processes, &[]);
    let root = processes.client(0, Form::Grpc).logged_in_with("root", "secret").await;
    root.ok("cluster/member/add", json!({"peerURLs": ["http://127.0.0.1:1"]})).await;
    restart(&mut processes, &[]);
    let nobody = processes.client(0, Form::Grpc);
    assert_eq!(nobody.ask("kv/put", json!({"key": "key0"})).await, Err(Error::USER_EMPTY));
    assert!(read_all(&member) == original);

    root.put("key0", "newer").await;
    assert!(read_all(&member) == [None, None] && read_all(&member.join("before-import")) == original);
    restart(&mut processes, &[]);
    assert_eq!(root.get("key0").await, "newer");
}

#[test]
fn an_import_leaves_the_marker_or_for_rke2_an_empty_log_directory() {
    let processes = imported_beside_etcd();
    assert!(data(&processes).join(MARKER).exists());
    processes.ok("import 3.7/snapshot.db --data rke2 --id 1 --address 127.0.0.1:1 --omit-etcd-marker");
    assert_eq!(std::fs::read_dir(processes.nodes.dir().join("rke2/member/wal")).unwrap().count(), 0);
}

#[test]
fn etcds_files_beside_an_import_of_an_earlier_release_are_moved_at_the_next_start() {
    let mut processes = imported_beside_etcd();
    let data = data(&processes);
    std::fs::remove_file(data.join(MARKER)).unwrap();
    restart(&mut processes, &[]);
    assert!(data.join(MARKER).exists() && !data.join("member/wal").join(LOG).exists());
    assert!(data.join("member/before-import/wal").join(LOG).exists());
}

#[tokio::test]
async fn a_restore_that_replaces_only_member_is_refused_with_advice_that_works() {
    let mut processes = Processes::start(RAFT_META, 1, &[]);
    processes.nodes.kill(&[0]);
    processes.unpack("restores-for-simulation.tar.gz");
    let data = data(&processes);
    std::fs::remove_dir_all(data.join("member")).unwrap();
    std::fs::rename(processes.nodes.dir().join("monday/alone/member"), data.join("member")).unwrap();
    processes.launch(0, &[]);
    assert_eq!(processes.nodes.wait_for_end(0).code(), Some(1));
    assert!(processes.nodes.log(0).contains("move everything except member/ out of the directory"));
    processes.lose_store(0);
    restart(&mut processes, &[]);
    assert_eq!(processes.client(0, Form::Grpc).get("city").await, "monday");
}

/// Starts etcd on the member's directory, where it must exit.
fn check_that_etcd_exits(processes: &mut Processes) {
    processes.nodes.kill(&[0]);
    processes.program = etcd();
    processes.launch(0, &[]);
    assert!(!processes.nodes.wait_for_end(0).success());
    processes.program = RAFT_META.into();
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_it_can_return_after_an_import_only_until_a_client_writes_and_its_attempt_does_no_harm() {
    let mut processes = Processes::start(etcd(), 1, &[]);
    let client = processes.client(0, Form::Grpc);
    for is_aborted in [true, false] {
        client.put("a", "of etcd").await;
        save(&client, &processes.nodes.dir().join("etcd.db")).await;
        processes.nodes.kill(&[0]);
        processes.program = RAFT_META.into();
        processes
            .ok(&format!("import etcd.db --data m0.etcd --id 1 --address {}", processes.addresses[0][1]));
        restart(&mut processes, &[]);
        if is_aborted {
            processes.nodes.kill(&[0]);
            processes.program = etcd();
            restart(&mut processes, &[]);
            assert_eq!(client.get("a").await, "of etcd");
            processes.lose_store(0);
        }
    }
    client.put("a", "newer").await;
    check_that_etcd_exits(&mut processes);
    restart(&mut processes, &[]);
    assert_eq!(client.get("a").await, "newer");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_it_exits_on_a_bootstrapped_or_taken_over_directory_which_still_serves_afterwards() {
    for is_taken_over in [false, true] {
        let mut processes = Processes::new(RAFT_META, 1);
        if is_taken_over {
            processes.unpack("restores-for-simulation.tar.gz");
            std::fs::rename(processes.nodes.dir().join("monday/alone"), data(&processes)).unwrap();
        }
        restart(&mut processes, &[]);
        processes.client(0, Form::Grpc).put("a", "kept").await;
        check_that_etcd_exits(&mut processes);
        for _ in 0..2 {
            restart(&mut processes, &["--omit-etcd-marker"]);
            assert_eq!(processes.client(0, Form::Grpc).get("a").await, "kept");
        }
    }
}
