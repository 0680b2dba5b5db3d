//! Directories and a backup from the middle of a resize open whole. `make.sh` describes their state.

mod copying;

use std::path::Path;
use std::process::Command as Program;
use std::time::Duration;

use object_names::{Answer, Command, Expect, Names, Namespace, Object, Query, TABLE, listed};
use openraft_node::tables::TableApp;
use openraft_node::{Backup, Client, Consistency, GroupPlan, Listing, Node, Opening, SLOTS, slot_of};
use openraft_test_support::files::unpack_into;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::{PATIENCE, eventually, soon, until};

const ARCHIVES: [&str; 1] = ["436b47de.tar.gz"];
const CLUSTER: [(u64, &str); 2] = [(1, "127.0.0.1:11396"), (2, "127.0.0.1:11397")];
/// The slots that are moving from group 1 to group 3.
const MOVING: std::ops::Range<u16> = 0..2_730;

/// Buckets, names and objects, in sorted order.
type Objects = Vec<(String, String, Object)>;

/// Returns a directory with the archive's files, and the objects that the release itself listed.
fn unpack_with_objects(archive: &str) -> (NodeProcesses, Objects) {
    let nodes = NodeProcesses::default();
    unpack_into(nodes.dir(), env!("CARGO_MANIFEST_DIR"), archive);
    let parse = |line: &str| {
        let [bucket, name, version, location] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        (bucket.into(), name.into(), Object { version: version.parse().unwrap(), location: location.into() })
    };
    let objects: Objects =
        std::fs::read_to_string(nodes.dir().join("objects")).unwrap().lines().map(parse).collect();
    (nodes, objects)
}

fn unpack(archive: &str) -> (NodeProcesses, Objects) {
    let (nodes, objects) = unpack_with_objects(archive);
    assert_eq!(objects.len(), 20);
    assert!(objects.iter().any(|(bucket, ..)| is_moving(bucket)));
    (nodes, objects)
}

fn is_moving(bucket: &str) -> bool {
    MOVING.contains(&slot_of(bucket.as_bytes()))
}

fn program(dir: &Path, arguments: &str) -> Program {
    let mut program = Program::new(env!("CARGO_BIN_EXE_object-names"));
    program.current_dir(dir).args(arguments.split(' '));
    program
}

fn serve(nodes: &mut NodeProcesses, id: u64, data: &str, cluster: &str) {
    let mut program = program(nodes.dir(), &format!("serve {id} {data} {cluster} --groups 2 --existing"));
    nodes.start(id as usize, &mut program);
}

/// Checks that the target serves the moving slots and the source refuses them, while the plan still names the
/// source. Node 1 has no quorum on its own, so the move cannot advance meanwhile.
async fn assert_slots_are_in_flight(dir: &Path, objects: &Objects) {
    let open = |opening: &Opening| Names::of(Namespace, opening);
    let builder = Node::builder_on_disk(1, dir.join("1"), open).plan(GroupPlan::new(2, 3)).cluster(CLUSTER);
    let node = builder.listen("127.0.0.1:0").start().await.unwrap();
    until(|| (1..=3).all(|group| node.group(group).is_some())).await;
    let slots = node.raft_node().plan().unwrap().slots;
    assert_eq!((slots.groups, slots.group_of(MOVING.start)), (3, 1));
    for (bucket, name, object) in objects {
        for group in 1..=3 {
            let get = Query::Get { bucket: bucket.clone(), name: name.clone() };
            let replica = node.group(group).unwrap();
            let found = replica.read_with(Consistency::Stale, |view| Namespace::query(view, get)).await;
            let owner = if is_moving(bucket) { 3 } else { slots.group_of(slot_of(bucket.as_bytes())) };
            let expected = (group == owner).then(|| Answer::Object(Some(object.clone())));
            assert_eq!(found.ok(), expected, "{bucket} in group {group}");
        }
    }
    node.shutdown().await.unwrap();
}

/// Reads every object through its key, and all of them through a listing.
async fn assert_served(client: &Client<Names>, objects: &Objects) {
    for (bucket, name, object) in objects {
        let get = Query::Get { bucket: bucket.clone(), name: name.clone() };
        let found = client.read(get, Consistency::Linearizable).await;
        assert_eq!(found, Ok(Answer::Object(Some(object.clone()))), "{bucket} {name}");
    }
    assert_listed(client, objects).await;
}

/// Checks that a listing across all groups has exactly these objects.
async fn assert_listed(client: &Client<Names>, objects: &Objects) {
    let mut found = Objects::new();
    let mut next = Some(Listing::of(TABLE));
    while let Some(listing) = next {
        let page = client.list(&listing).await.unwrap();
        found.extend(page.rows.into_iter().map(|row| listed(row).unwrap()));
        next = page.next;
    }
    found.sort_by(|a, b| (&a.0, &a.1).cmp(&(&b.0, &b.1)));
    assert_eq!(&found, objects);
}

/// Waits until three groups have equal shares of the slots. Then checks every object, and replaces it.
async fn assert_resize_finishes(client: &Client<Names>, mut objects: Objects) {
    soon(async {
        while !client
            .slots()
            .await
            .is_ok_and(|slots| slots.owners().values().all(|own| own.len() >= SLOTS / 3))
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    assert_served(client, &objects).await;
    for (bucket, name, object) in &mut objects {
        let (location, expect) = ("new".to_owned(), Expect::Version(object.version));
        let put =
            Command::Put { bucket: bucket.clone(), name: name.clone(), location: location.clone(), expect };
        let version = crate::version_in(client.write(put).await.unwrap());
        assert!(version > object.version, "{bucket} {name}: {version} after {object:?}");
        *object = Object { version, location };
    }
    assert_served(client, &objects).await;
}

/// Runs `groups resize` with these further arguments, and returns its output.
fn resize(nodes: &NodeProcesses, address: &str, more: &str) -> String {
    let line = format!("groups resize --timeout-ms {} --endpoints {address}{more}", PATIENCE.as_millis());
    let output = program(nodes.dir(), &line).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn a_cluster_that_stopped_during_a_move_finishes_its_resize() {
    for archive in ARCHIVES {
        // This gets a copy of its own, so that the cluster below starts on untouched files.
        let (copy, objects) = unpack(archive);
        assert_slots_are_in_flight(copy.dir(), &objects).await;

        let (mut nodes, _) = unpack(archive);
        let cluster = CLUSTER.map(|(id, address)| format!("{id}={address}")).join(",");
        for (id, _) in CLUSTER {
            serve(&mut nodes, id, &id.to_string(), &cluster);
        }
        let client = Client::connect(CLUSTER.map(|(_, address)| address)).within(PATIENCE);
        assert_served(&client, &objects).await;
        assert_resize_finishes(&client, objects).await;
        eventually("the end of the resize", || {
            (resize(&nodes, CLUSTER[0].1, "") == "groups with slots: 3\n").then_some(())
        });
    }
}

#[tokio::test]
async fn a_backup_from_the_middle_of_a_move_is_restored_and_can_be_resized() {
    for archive in ARCHIVES {
        let (mut nodes, objects) = unpack(archive);
        let (file, address) = (nodes.dir().join("backup"), addresses(1).remove(0).1);
        // A restore settles the move at once, so look in the file: it has each moving row twice, once for each group.
        let bytes = std::fs::read(&file).unwrap();
        for (bucket, _, Object { location, .. }) in &objects {
            let copies =
                bytes.windows(location.len()).filter(|window| *window == location.as_bytes()).count();
            assert_eq!(copies, 1 + usize::from(is_moving(bucket)), "{location}");
        }
        let backup = Backup::open(file).await.unwrap();
        backup.restore(nodes.dir().join("restored"), 1, &address, None).await.unwrap();

        serve(&mut nodes, 1, "restored", &format!("1={address}"));
        let client = Client::connect([&address]).within(PATIENCE);
        assert_served(&client, &objects).await;
        // The target keeps the slots that it was already serving. The rest of the resize has to be requested again.
        assert_eq!(client.slots().await.unwrap().owners()[&3], (MOVING.start..=MOVING.end - 1).into());
        assert_eq!(resize(&nodes, &address, " 3"), "ok, groups with slots: 3\n");
        assert_resize_finishes(&client, objects).await;
    }
}
