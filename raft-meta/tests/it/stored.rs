//! What is on disk: the library's conformance suite, and the files of release 0.5.0 and earlier.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use openraft_node::{DiskSuite, TestCluster};
use raft_meta::api::{Empty, Error, Json, LeaseGrantRequest, RequestOp};
use raft_meta::store::{
    AccountChange, AccountCommand, Action, Changes, Command, Head, Lease, Observer, Renewal, Store,
};
use serde_json::{Value, json};

use crate::plain::{Form, list, written};
use crate::processes::{Processes, RAFT_META};

fn operation(plain: Value) -> RequestOp {
    RequestOp::from_json(serde_json::from_slice(&Form::Json.encode("", plain)).unwrap()).unwrap()
}

#[test]
fn the_store_passes_the_conformance_suite() {
    let command = |number: u64| {
        let (key, lease) = (format!("key-{}", number % 4), 1 + number.cast_signed() / 16);
        let put = |lease| {
            Action::Keys(operation(
                json!({"request_put": {"key": key, "value": number.to_string(), "lease": lease}}),
            ))
        };
        let action = match number % 16 {
            0 => Action::Grant(LeaseGrantRequest { id: lease, ttl: 5 }),
            2 | 11 => put(lease),
            4 => Action::Renew(Renewal { ids: vec![lease], callers: Vec::new() }),
            5 => {
                Action::Accounts(AccountCommand { change: Some(AccountChange::AddRole(number.to_string())) })
            }
            6 => Action::Keys(operation(json!({"request_delete_range": {"key": key, "range_end": "z"}}))),
            9 => Action::Compact(number.cast_signed() / 3),
            10 | 13 => Action::Sweep(2),
            15 => Action::Revoke(lease),
            _ => put(0),
        };
        action.into()
    };
    let at = |revision| {
        operation(json!({"request_range": {"key": "\0", "range_end": "\0", "revision": revision}}))
    };
    DiskSuite::new(|opening| Store::open(opening, 1 << 20, None), command, move || (0..20).map(at).collect())
        .run()
        .unwrap();
}

/// Counts the defragmentations that are done.
#[derive(Default)]
struct Defragmentations(AtomicU32);

impl Observer for Defragmentations {
    fn process(&self) -> u64 {
        7
    }

    fn room_for_events(&self) -> usize {
        0
    }

    fn replaced(&self, _: Head, _: Vec<Lease>) {}

    fn applied(&self, _: Head, _: Changes) {}

    fn defragmented(&self, is_done: bool) {
        self.0.fetch_add(is_done.into(), Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn the_command_of_release_0_3_0_still_defragments_the_member_that_has_written_it() {
    let done = Arc::new(Defragmentations::default());
    let observer = done.clone();
    let open = move |opening: &_| Store::open(opening, 1 << 20, Some(observer.clone()));
    let cluster = TestCluster::start_on_disk(1, 1, open, |_, builder| builder).await;
    for process in [6, 7] {
        let command = Command { process, ..Action::Defragment(Empty {}).into() };
        cluster.on(1, async |node| node.write(command).await).await.unwrap().unwrap();
    }
    assert_eq!(done.0.load(Ordering::Relaxed), 1);
}

#[test]
fn damage_in_the_former_file_is_not_migrated() {
    let processes = Processes::new(RAFT_META, 1);
    processes.unpack("c51daad2.tar.gz");
    let states = processes.nodes.dir().join("member/app-states/0").read_dir().unwrap();
    let file =
        states.map(|state| state.unwrap().path().join("meta.redb")).find(|file| file.exists()).unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    assert!(processes.ok("doctor member").contains("All checksums are valid"));
    // The name of this table is in no row, and the copy does not need it.
    let found: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"lease_keys")).collect();
    found.into_iter().for_each(|at| bytes[at + 9] ^= 1);
    std::fs::write(&file, bytes).unwrap();
    assert!(String::from_utf8_lossy(&processes.run("doctor member").stdout).contains("the state is corrupt"));
}

/// `tests/golden/make.sh` says what they have.
// The worker thread keeps serving the open connections while `stop` blocks. Otherwise each shutdown takes seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_directory_and_a_backup_of_each_release_open_whole() {
    for archive in ["8b7edf21.tar.gz", "436b47de.tar.gz", "c51daad2.tar.gz", "b08577b8.tar.gz"] {
        keys_and_leases_are_whole(archive).await;
    }
}

async fn keys_and_leases_are_whole(archive: &str) {
    let mut processes = Processes::new(RAFT_META, 1);
    processes.unpack(archive);
    processes.ok(&format!("restore backup --data restored --id 1 --address {}", processes.addresses[0][1]));
    for (directory, revisions) in [("member", &[3, 4, 5, 6, 6, 7][..]), ("restored", &[3, 4, 5])] {
        processes.launch(0, &["--data-dir", directory]);
        processes.wait_for(0);
        let client = processes.client(0, Form::Grpc);
        assert_eq!(client.ask("kv/range", json!({"key": "a", "revision": 2})).await, Err(Error::COMPACTED));
        let history = json!({"key": "\0", "range_end": "\0", "start_revision": 3});
        let message = client.watch(history).await.next().await.unwrap();
        assert_eq!(list(&message["events"]).iter().map(written).collect::<Vec<_>>(), revisions);
        assert_eq!(client.get("a").await, "synced");
        let lease = client.ok("lease/timetolive", json!({"ID": 7, "keys": true})).await;
        assert_eq!((&lease["grantedTTL"], &lease["keys"]), (&json!(1_000_000), &json!(["leased"])));
        client.put("a", "new").await;
        assert_eq!(client.get("a").await, "new");
        processes.nodes.stop(0, "TERM");
    }
}

/// `tests/golden/make-users.sh` says what they have.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_directory_and_a_snapshot_of_each_release_with_users_open_whole() {
    for archive in
        ["8b7edf21-users.tar.gz", "436b47de-users.tar.gz", "c51daad2-users.tar.gz", "158459a6-users.tar.gz"]
    {
        users_are_whole(archive).await;
    }
}

async fn users_are_whole(archive: &str) {
    let mut processes = Processes::new(RAFT_META, 1);
    processes.unpack(archive);
    processes.ok(&format!("restore saved --data restored --id 1 --address {}", processes.addresses[0][1]));
    for (directory, users, members) in
        [("member", json!(["ada", "bob", "root"]), 2), ("restored", json!(["ada", "root"]), 1)]
    {
        processes.launch(0, &["--data-dir", directory]);
        processes.wait_for(0);
        let client = processes.client(0, Form::Grpc);
        let (root, ada) = (client.logged_in("root").await, client.logged_in("ada").await);
        assert_eq!(root.ok("auth/user/list", json!({})).await["users"], users);
        assert_eq!(list(&ada.ok("cluster/member/list", json!({})).await["members"]).len(), members);
        assert_eq!(ada.get("a").await, "of ada");
        assert_eq!(ada.ask("kv/range", json!({"key": "b"})).await, Err(Error::PERMISSION_DENIED));
        assert!(root.get("b").await.is_null());
        assert_eq!(root.ok("auth/role/list", json!({})).await["roles"], json!(["ada", "root"]));
        ada.put("a", "new").await;
        assert_eq!(root.get("a").await, "new");
        processes.nodes.stop(0, "TERM");
    }
}
