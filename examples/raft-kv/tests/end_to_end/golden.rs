//! A directory that release 0.1.0 wrote is opened whole: by the store, record for record, and by a node that
//! goes on with it. `tests/golden/data-0.1.0/README.md` says how it was made. The modules have the data of
//! the releases after it.

mod release_0_2_0;
mod release_0_3_0;

use std::path::Path;
use std::time::Duration;

use openraft_node::adapters::{EntryPayload, IdentityStore};
use openraft_node::storage_sled::{SledOptions, SledStore};
use openraft_node::{App, Consistency, LogId, Node, NodeTypes, Survivor, go_back};
use openraft_test_support::files::{copy_dir, unpack_into};
use raft_kv::state::{Command, KvState};
use tempfile::TempDir;

/// As `openraft-store` in the directory has it.
const STORE: &str = "9fa51408e4e208f069f2286cc1402938";
const ADDRESS: &str = "127.0.0.1:17391";

/// Longer than only a defect takes.
const PATIENCE: Duration = Duration::from_secs(300);

/// A copy, because whoever opens a directory writes into it.
fn copy() -> TempDir {
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/data-0.1.0/node");
    let copy = tempfile::tempdir().unwrap();
    copy_dir(&kept, copy.path());
    copy
}

fn unpack(archive: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    unpack_into(dir.path(), env!("CARGO_MANIFEST_DIR"), archive);
    dir
}

#[tokio::test]
async fn every_record_of_release_0_1_0_is_read() {
    every_record_is_read(&copy()).await;
}

/// The logs are read, and moved back from segments, by a program that does not know the commands in them.
#[tokio::test]
async fn after_the_way_back_the_directory_is_that_of_release_0_1_0() {
    let dir = copy();
    let marker = || std::fs::read_to_string(dir.path().join("openraft-store")).unwrap();
    let before = marker();
    drop(Survivor::open(dir.path()).await.unwrap());
    assert_eq!(marker(), before, "it only reads");
    drop(SledStore::<NodeTypes<KvState>>::open_existing(dir.path()).unwrap());
    assert_ne!(marker(), before);
    go_back(dir.path()).await.unwrap();
    assert_eq!(marker(), before);
    every_record_is_read(&dir).await;
}

async fn every_record_is_read(dir: &TempDir) {
    let options = SledOptions { create_if_missing: false, ..SledOptions::new(1, "raft-kv") };
    let store = SledStore::<NodeTypes<KvState>>::open(dir.path(), options).unwrap();
    let identity = store.identity();
    assert_eq!(identity.replica.store_id.to_string(), STORE);
    assert_eq!(identity.cluster_id.unwrap().to_string(), "5557223b7aabeb37f5f90140ee70d867");

    let (log, id) = (store.log(0), |index| LogId::new(1, 1u64, index));
    let state = log.log_state().await.unwrap();
    assert_eq!((state.vote.vote.term, state.vote.vote.node_id, state.vote.vote.committed), (1, 1, true));
    assert_eq!((state.purged, state.last_log_id), (Some(id(6)), Some(id(15))));
    let entries = log.reader().read(7..16, u64::MAX).await.unwrap();
    let shown = entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Blank => "blank".to_owned(),
        EntryPayload::Normal(command) => match command {
            Command::Put { key, value } => format!("put {key} {value:?}"),
            Command::PutIf { key, value, if_version } => format!("put {key} {value:?} if {if_version}"),
            Command::Delete { key } => format!("delete {key}"),
            Command::DeleteIf { key, if_version } => format!("delete {key} if {if_version}"),
        },
        EntryPayload::Membership(membership) => format!("members {membership}"),
    });
    let told = [
        "put key-3 b\"value 3\"",
        "put key-4 b\"value 4\"",
        "put key-5 b\"value 5\"",
        "delete gone",
        "put colour b\"green\" if 2",
        "delete key-3 if 7",
        "members {1} learners {2}",
        "members {1}",
        "put after b\"the change\"",
    ];
    assert_eq!(shown.collect::<Vec<_>>(), told);

    let snapshot = store.snapshots(0).current().unwrap();
    assert_eq!(snapshot.meta.last_log_id, Some(id(9)));
    let members = snapshot.meta.members();
    assert_eq!((members.to_string().as_str(), members.nodes()[&1].node.addr.as_str()), ("{1}", ADDRESS));
    let content = snapshot.source.read_at(0, 1 << 20).await.unwrap();
    let restored = <KvState as App>::restore(&mut &content[..]).unwrap();
    assert_eq!((restored.len(), restored.applied_index()), (8, Some(9)));
    assert_eq!(restored.get("large").unwrap().value, "x".repeat(3000));
    assert_eq!(
        (&restored.get("colour").unwrap().value[..], restored.get("gone").unwrap().version),
        (&b"blue"[..], 3)
    );
}

#[tokio::test]
async fn a_node_goes_on_with_the_data_of_release_0_1_0() {
    let dir = copy();
    let node = Node::<KvState>::builder(1, dir.path()).name("raft-kv").cluster([(1, ADDRESS)]);
    let node = node.listen("127.0.0.1:0").start().await.unwrap();
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    let value = async |key: &str| {
        let found = node.read(key.to_owned(), Consistency::Linearizable).await.unwrap();
        found.map(|found| (String::from_utf8_lossy(&found.value).into_owned(), found.version))
    };
    assert_eq!(value("colour").await, Some(("green".to_owned(), 11)));
    assert_eq!(value("after").await, Some(("the change".to_owned(), 15)));
    assert_eq!(value("key-1").await, Some(("value 1".to_owned(), 5)));
    assert_eq!((value("gone").await, value("key-3").await), (None, None));
    node.write(Command::Delete { key: "after".to_owned() }).await.unwrap();
    assert_eq!(value("after").await, None);
    node.shutdown().await.unwrap();
}
