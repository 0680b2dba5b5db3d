//! A directory whose database is lost, and whose log and snapshots are whole.

use std::fs;
use std::path::Path;

use openraft_adapters::engine::{BasicNode, LogId, Membership, SnapshotMeta, StoreId, StoredMembership};
use openraft_adapters::{GroupStage, GroupStore, Identity, IdentityStore};
use openraft_storage_sled::{OpenError, SledOptions, SledStore};
use openraft_test_support::files::copy_dir;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::set_back::history;
use crate::support::{T, append, files, meta, open, options, raw, read_all, run};
use crate::upgrade::in_format;

/// A node with the groups 0 and 8, which has left the group 7.
async fn node() -> (TempDir, Identity<u64>) {
    let (dir, _) = history().await;
    let store = open(dir.path());
    append(&store.log(8), run(1, 1..4, 10)).await;
    (dir, store.identity())
}

/// The files of sled in `dir`, with their content.
fn of_sled(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let mut names =
        Vec::from_iter(fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()));
    names.retain(|name| name.starts_with("db") || name == "conf" || name.starts_with("snap."));
    names.sort();
    names.into_iter().map(|name| (name.clone(), fs::read(dir.join(name)).unwrap())).collect()
}

fn damage(dir: &Path, how: &str) {
    match how {
        "gone" => fs::remove_file(dir.join("db")).unwrap(),
        "empty" => fs::write(dir.join("db"), "").unwrap(),
        "identity" => {
            let db = raw(dir);
            db.remove([0x01]).unwrap();
            db.flush().unwrap();
        }
        prefix => {
            let (name, bytes) = of_sled(dir).into_iter().rfind(|(name, _)| name.starts_with(prefix)).unwrap();
            fs::write(dir.join(name), vec![b'x'; bytes.len()]).unwrap();
        }
    }
}

fn refusal(dir: &Path) -> String {
    let error = SledStore::<T>::open(dir, options()).err().unwrap();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    error.to_string()
}

/// Recovers `dir`, and returns the groups other than 0 that its node runs afterwards.
async fn recover(dir: &Path) -> Vec<u64> {
    let store = SledStore::<T>::open_existing(dir).unwrap();
    let new = store.found_new_cluster(BasicNode::new("new:1")).await.unwrap();
    drop(store);
    let store = open(dir);
    assert_eq!((store.identity(), store.is_set_back(), store.damage()), (new, false, Vec::new()));
    let records = store.records().unwrap().into_iter();
    records.filter(|(_, record)| record.stage == GroupStage::Led).map(|(group, _)| group).collect()
}

#[tokio::test]
async fn a_node_refuses_it_a_reader_reads_it_and_a_tool_recovers_it() {
    for format in [6, 7] {
        for how in ["gone", "empty", "identity", "conf", "snap."] {
            let ((dir, old), twin) = (node().await, tempfile::tempdir().unwrap());
            let dir = dir.path();
            in_format(dir, format).await;
            damage(dir, how);
            copy_dir(dir, twin.path());
            let said = refusal(twin.path());
            assert!(said.contains("raftctl recover") && said.contains("move the directory aside"), "{said}");

            let (before, damaged) = (files(dir), of_sled(dir));
            let reader = SledStore::<T>::open_read_only(dir).unwrap();
            assert_eq!(reader.identity(), Identity { cluster_id: None, ..old }, "{how}");
            assert!(reader.is_set_back() && reader.records().unwrap().is_empty());
            assert!(reader.damage()[0].contains("the database is lost"), "{:?}", reader.damage());
            drop(reader);
            assert_eq!(files(dir), before);

            assert_eq!(recover(dir).await, [8]);
            assert_eq!(read_all(&open(dir).log(8), 1).await, [(1, 10), (2, 10), (3, 10), (4, 0)]);
            assert!(of_sled(&dir.join("set-aside-database-1")) == damaged, "{how}");
        }
    }
}

#[tokio::test]
async fn no_node_starts_before_the_recovery_wherever_a_tool_has_ended() {
    let names = ["db", "conf", "db-evidence"];
    for moved in 1..=names.len() {
        let (dir, _) = node().await;
        let (dir, aside) = (dir.path(), dir.path().join("set-aside-database-1"));
        in_format(dir, 7).await;
        damage(dir, "snap.");
        fs::create_dir(&aside).unwrap();
        names[..moved].iter().for_each(|name| fs::rename(dir.join(name), aside.join(name)).unwrap());
        let kept = of_sled(&aside);
        refusal(dir);
        drop(SledStore::<T>::open_existing(dir).unwrap());
        refusal(dir);
        assert_eq!(recover(dir).await, [8]);
        assert!(of_sled(&aside) == kept);
    }
}

#[tokio::test]
async fn a_snapshot_without_a_log_comes_back_only_if_the_log_is_lost_too() {
    for (log_is_lost, groups) in [(false, [8]), (true, [7])] {
        let (dir, _) = node().await;
        for group in [0, 7] {
            open(dir.path()).snapshots(group).write(meta(0), "old".into()).await.unwrap();
        }
        damage(dir.path(), "gone");
        if log_is_lost {
            fs::remove_dir_all(dir.path().join("log")).unwrap();
        }
        drop(SledStore::<T>::open_existing(dir.path()).unwrap());
        assert_eq!(recover(dir.path()).await, groups);
        assert_eq!(open(dir.path()).snapshot_groups().contains(&7), log_is_lost);
    }
}

#[tokio::test]
async fn a_format_that_has_data_in_sled_stays_refused_and_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    in_format(dir.path(), 3).await;
    damage(dir.path(), "empty");
    let before = of_sled(dir.path());
    assert!(!refusal(dir.path()).contains("raftctl recover"));
    for opener in [SledStore::<T>::open_read_only, SledStore::<T>::open_existing] {
        assert!(matches!(opener(dir.path()).err(), Some(OpenError::Damaged { .. })));
    }
    assert!(of_sled(dir.path()) == before);
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Seat(u8, u8);

impl std::fmt::Display for Seat {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "rack {}, slot {}", self.0, self.1)
    }
}

openraft_adapters::declare_raft_types!(Seated: NodeId = Seat);

#[tokio::test]
async fn the_identity_comes_back_for_an_id_that_is_no_number_and_for_a_node_that_is_no_member() {
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::<Seated>::open(dir.path(), SledOptions::new(Seat(2, 3), "a \"b\":\n\\")).unwrap();
    let members = [Seat(1, 1), Seat(2, 3)].map(|id| (id, StoreId(id.0.into()), BasicNode::default()));
    let membership = StoredMembership::new(LogId::new(0, Seat(1, 1), 0), Membership::new_initial(members));
    let meta = SnapshotMeta { last_log_id: membership.log_id, membership, snapshot_id: "1".to_owned() };
    store.snapshots(0).write(meta, "state".into()).await.unwrap();
    let old = store.identity();
    drop(store);
    damage(dir.path(), "gone");
    assert_eq!(SledStore::<Seated>::open_read_only(dir.path()).unwrap().identity(), old);

    let dir = tempfile::tempdir().unwrap();
    let old = open(dir.path()).identity();
    damage(dir.path(), "gone");
    assert_eq!(SledStore::<T>::open_read_only(dir.path()).unwrap().identity(), old);
}
