//! What release 0.2.0 wrote is opened whole. `tests/golden/data-0.2.0/README.md` says what it holds.

use std::path::Path;

use openraft_node::{Backup, ClientSession, Consistency, GroupError, Node};
use raft_kv::state::{Command, KvState, Reply, Versioned};
use tempfile::TempDir;

use super::{ADDRESS, PATIENCE};

/// The groups of which the node has a replica, besides group 0.
const GROUPS: [u64; 3] = [1, 2, 1 << 40];

fn unpack() -> TempDir {
    super::unpack("data-0.2.0/data.tar.gz")
}

async fn start(dir: &Path) -> Node<KvState> {
    let node = Node::<KvState>::builder(1, dir).name("raft-kv").cluster([(1, ADDRESS)]);
    let node = node.listen("127.0.0.1:0").start().await.unwrap();
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    node
}

fn put(key: &str, value: &str) -> Command {
    Command::Put { key: key.to_owned(), value: value.to_owned().into() }
}

/// Checks that the node has the keys that were there at the backup, and `more`, with their values and
/// versions.
async fn has_the_keys(node: &Node<KvState>, more: &[(&str, &str, u64)]) {
    let large = "x".repeat(3000);
    let backed_up = [
        ("colour", "green", 12),
        ("large", &large, 5),
        ("key-1", "value 1", 6),
        ("key-2", "value 2", 7),
        ("key-4", "value 4", 9),
        ("key-5", "value 5", 10),
    ];
    for (key, value, version) in backed_up.iter().chain(more) {
        let found = node.read((*key).to_owned(), Consistency::Linearizable).await.unwrap();
        assert_eq!(found, Some(Versioned { value: (*value).to_owned().into(), version: *version }), "{key}");
    }
    assert_eq!(node.peek(KvState::len), backed_up.len() + more.len());
}

#[tokio::test]
async fn a_node_goes_on_with_snapshot_and_log() {
    let dir = unpack();
    let node = start(&dir.path().join("one")).await;
    has_the_keys(&node, &[("after", "the backup", 14)]).await;
    node.write(Command::Delete { key: "after".to_owned() }).await.unwrap();
    node.shutdown().await.unwrap();
    drop(node);

    // The first start may have changed the form of the files.
    let node = start(&dir.path().join("one")).await;
    has_the_keys(&node, &[]).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_backup_becomes_a_new_cluster() {
    let dir = unpack();
    let backup = Backup::open(dir.path().join("backup")).await.unwrap();
    backup.restore(dir.path().join("new"), 1, ADDRESS, None).await.unwrap();
    let node = start(&dir.path().join("new")).await;
    has_the_keys(&node, &[]).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn every_group_has_its_data_and_none_comes_back_that_was_left_or_destroyed() {
    let dir = unpack();
    // The first start may change the form of the files.
    for _ in 0..2 {
        let node = start(&dir.path().join("groups")).await;
        let groups = node.groups();
        for number in GROUPS {
            let group = groups.get(number).unwrap();
            tokio::time::timeout(PATIENCE, group.ready()).await.unwrap().unwrap();
            let keys: &[&str] = if number == 1 { &["plain", "early", "late"] } else { &["plain"] };
            for key in keys {
                let found = group.read((*key).to_owned(), Consistency::Linearizable).await.unwrap();
                assert_eq!(found.unwrap().value, format!("{key} of {number}"));
            }
            assert_eq!(group.peek(KvState::len), keys.len());
            // It takes writes.
            group.write(Command::Delete { key: "nothing".to_owned() }).await.unwrap();
        }
        let running = groups.list().into_iter().filter(|info| info.role != "destroyed");
        let running: Vec<_> = running.map(|info| (info.group, info.voters)).collect();
        assert_eq!(running, GROUPS.map(|group| (group, vec![1])));
        let destroyed = groups.lead(3).await;
        assert!(matches!(destroyed, Err(GroupError::Destroyed { .. })), "{destroyed:?}");
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_write_that_is_repeated_in_a_stored_session_takes_no_effect() {
    let dir = unpack();
    let sessions = std::fs::read_to_string(dir.path().join("sessions")).unwrap();
    assert_eq!(sessions.lines().count(), 4);
    let node = start(&dir.path().join("groups")).await;
    for line in sessions.lines() {
        let [number, key, id] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let group = (number != "0").then(|| node.groups().get(number.parse().unwrap()).unwrap());
        // The reply, and the value that the key has afterwards.
        let write = async |sequence, value: &str| {
            let session = ClientSession { client_id: id.parse().unwrap(), sequence };
            let value_now = |state: &KvState| state.get(key).unwrap().value.clone();
            match &group {
                None => {
                    (node.write_in_session(session, put(key, value)).await.unwrap(), node.peek(value_now))
                }
                Some(group) => {
                    tokio::time::timeout(PATIENCE, group.ready()).await.unwrap().unwrap();
                    (group.write_in_session(session, put(key, value)).await.unwrap(), group.peek(value_now))
                }
            }
        };
        let first_time = (Reply::Done { existed: false }, format!("{key} of {number}").into());
        assert_eq!(write(1, "again").await, first_time, "{line}");
        assert_eq!(write(2, "next").await, (Reply::Done { existed: true }, "next".into()), "{line}");
    }
    node.shutdown().await.unwrap();
}
