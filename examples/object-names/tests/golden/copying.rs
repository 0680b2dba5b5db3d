//! Directories and a backup from the middle of an early copy of slots open whole. `make-copying.sh` describes their state.

use std::collections::BTreeMap;
use std::path::Path;

use object_names::{Command, Expect, Names, Namespace, Object, TABLE};
use openraft_node::tables::{Table, View};
use openraft_node::{Backup, Client, Consistency, GroupPlan, Node, Opening, StateError, slot_of};
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::{PATIENCE, eventually, until};

use super::{Objects, assert_listed, resize, serve, unpack_with_objects};

const ARCHIVES: [&str; 1] = ["8b7edf21-copying.tar.gz"];
const CLUSTER: [(u64, &str); 2] = [(1, "127.0.0.1:11398"), (2, "127.0.0.1:11399")];
/// The bucket whose slot is being copied.
const BUCKET: &str = "logs";
const SOURCE: u64 = 1;
const TARGET: u64 = 3;

/// The objects of [`BUCKET`], by name.
type Rows = BTreeMap<String, Object>;

fn unpack(archive: &str) -> (NodeProcesses, Objects) {
    let (nodes, objects) = unpack_with_objects(archive);
    assert_eq!(objects.len(), 760);
    (nodes, objects)
}

fn slot() -> u16 {
    slot_of(BUCKET.as_bytes())
}

fn name_of(number: u32) -> String {
    format!("log-{number:04}-{}", "x".repeat(1_000))
}

fn acknowledged_rows(objects: &Objects) -> Rows {
    let in_bucket = objects.iter().filter(|(bucket, ..)| bucket == BUCKET);
    in_bucket.map(|(_, name, object)| (name.clone(), object.clone())).collect()
}

/// Reads the bucket's rows, even from a group that does not serve them.
fn stored_rows(view: &View) -> Result<Rows, StateError> {
    let unlimited = view.limited_to(None);
    let mut rows = Rows::new();
    for row in unlimited.range(Table::slotted(TABLE).of(BUCKET), ..) {
        let (name, value) = row?;
        rows.insert(String::from_utf8(name)?, postcard::from_bytes(&value)?);
    }
    Ok(rows)
}

fn serves_the_slot(view: &View) -> Result<bool, StateError> {
    Ok(view.slots().is_none_or(|slots| slots.contains(slot())))
}

/// Checks that the source has every row and a journal, and that the target has an outdated part of the rows. Node 1 has no
/// quorum on its own, so the copy cannot advance meanwhile.
async fn assert_copy_is_unfinished(dir: &Path, objects: &Objects) {
    let builder = Node::builder_on_disk(1, dir.join("1"), |opening: &Opening| Names::of(Namespace, opening));
    let builder = builder.plan(GroupPlan::new(2, 3)).cluster(CLUSTER).listen("127.0.0.1:0");
    let node = object_names::start(builder).await.unwrap();
    until(|| node.group(SOURCE).is_some() && node.group(TARGET).is_some()).await;
    assert_eq!(node.raft_node().plan().unwrap().slots.group_of(slot()), SOURCE);
    let acknowledged = acknowledged_rows(objects);

    let source = node.group(SOURCE).unwrap();
    assert!(source.read_with(Consistency::Stale, serves_the_slot).await.unwrap());
    assert_eq!(source.read_with(Consistency::Stale, stored_rows).await.unwrap(), acknowledged);
    let journal = source.read_with(Consistency::Stale, |view| Ok(view.journal()?)).await.unwrap().unwrap();
    assert!(journal.slots.contains(&slot()) && journal.start < journal.end, "{journal:?}");

    let target = node.group(TARGET).unwrap();
    assert!(!target.read_with(Consistency::Stale, serves_the_slot).await.unwrap());
    let copied = target.read_with(Consistency::Stale, stored_rows).await.unwrap();
    assert!(copied.contains_key(&name_of(1_550)), "the second part has not begun");
    assert!(!copied.contains_key(&name_of(1_749)), "all rows have been copied");
    // These three writes can reach the target only through the journal.
    assert!(copied[&name_of(1_000)].version < acknowledged[&name_of(1_000)].version);
    assert!(copied.contains_key(&name_of(1_001)) && !acknowledged.contains_key(&name_of(1_001)));
    assert!(!copied.contains_key(&name_of(999)) && acknowledged.contains_key(&name_of(999)));
    node.shutdown().await.unwrap();
}

/// Checks that the target owns the slot and has every object, and that it continues above their versions.
async fn assert_move_has_finished(client: &Client<Names>, objects: &Objects) {
    assert_eq!(client.slots().await.unwrap().group_of(slot()), TARGET);
    assert_listed(client, objects).await;

    let name = name_of(999);
    let newest = acknowledged_rows(objects)[&name].version;
    let expect = Expect::Version(newest);
    let put = Command::Put { bucket: BUCKET.to_owned(), name, location: "new".to_owned(), expect };
    let version = crate::version_in(client.write(put).await.unwrap());
    assert!(version > newest, "{version} after {newest}");
}

#[tokio::test]
async fn the_stored_copy_is_unfinished_and_has_writes_waiting_in_its_journal() {
    for archive in ARCHIVES {
        let (nodes, objects) = unpack(archive);
        assert_copy_is_unfinished(nodes.dir(), &objects).await;
    }
}

#[tokio::test]
async fn a_cluster_that_stopped_during_a_copy_finishes_the_move_with_every_row() {
    for archive in ARCHIVES {
        let (mut nodes, objects) = unpack(archive);
        let cluster = CLUSTER.map(|(id, address)| format!("{id}={address}")).join(",");
        for (id, _) in CLUSTER {
            serve(&mut nodes, id, &id.to_string(), &cluster);
        }
        let client = Client::connect(CLUSTER.map(|(_, address)| address)).within(PATIENCE);
        assert_listed(&client, &objects).await;
        eventually("the end of the resize", || {
            (resize(&nodes, CLUSTER[0].1, "") == "groups with slots: 3\n").then_some(())
        });
        assert_move_has_finished(&client, &objects).await;
        for id in [1, 2] {
            assert!(!nodes.log(id).contains("restarting the copy"), "node {id} has not used the journal");
        }
    }
}

#[tokio::test]
async fn a_backup_from_the_middle_of_a_copy_is_restored_and_can_be_resized() {
    for archive in ARCHIVES {
        let (mut nodes, objects) = unpack(archive);
        let (_, address) = addresses(1).remove(0);
        let backup = Backup::open(nodes.dir().join("backup")).await.unwrap();
        backup.restore(nodes.dir().join("restored"), 1, &address, None).await.unwrap();

        serve(&mut nodes, 1, "restored", &format!("1={address}"));
        let client = Client::connect([&address]).within(PATIENCE);
        assert_listed(&client, &objects).await;
        // The partial copy must not be taken for the slot.
        assert_eq!(client.slots().await.unwrap().group_of(slot()), SOURCE);
        assert_eq!(resize(&nodes, &address, " 3"), "ok, groups with slots: 3\n");
        assert_move_has_finished(&client, &objects).await;
    }
}
