//! Data from releases 0.3.0 to 0.5.0 opens whole. `tests/golden/data-0.3.0/README.md` describes the archives.

use std::net::TcpStream;
use std::path::Path;

use openraft_node::raft_core::formation;
use openraft_node::{Backup, BasicNode, Consistency, Node, Token};
use openraft_test_support::wait::until;
use raft_kv::state::{Command, KvState, Versioned};

use super::{PATIENCE, unpack};

const CLUSTER: [(u64, &str); 3] = [(1, "127.0.0.1:11391"), (2, "127.0.0.1:11392"), (3, "127.0.0.1:11393")];
const LAST_WRITE: (&str, &str, u64) = ("after", "the backup", 12);

/// Each archive, and the id of its cluster.
fn archives() -> [(&'static str, String); 3] {
    [
        ("data-0.3.0/data.tar.gz", id_of_the_list()),
        ("data-0.4.0.tar.gz", "db05ede4892461ec471933316a0ebaba".into()),
        ("data-0.5.0.tar.gz", "b63943a589b9c550197333316a0ebaba".into()),
    ]
}

fn token(dir: &Path) -> Token {
    Token::open(dir.join("token")).unwrap()
}

/// The id that release 0.3.0 gives every cluster with this name and this list.
fn id_of_the_list() -> String {
    let list = CLUSTER.map(|(id, address)| (id, BasicNode::new(address)));
    formation::cluster_id("raft-kv", &list.into()).to_string()
}

/// A process that another test forks has a copy of each listener, until it executes its program. So a port may still be
/// taken when its node has ended.
async fn until_the_ports_are_free() {
    until(|| CLUSTER.iter().all(|(_, address)| TcpStream::connect(address).is_err())).await;
}

/// Checks that the node has the keys that were there at the backup, and `more`, with their values and
/// versions.
async fn has_the_keys(node: &Node<KvState>, more: &[(&str, &str, u64)]) {
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    let large = "x".repeat(3000);
    let backed_up =
        [("colour", "green", 10), ("large", &large, 5), ("key-1", "value 1", 6), ("key-2", "value 2", 7)];
    for (key, value, version) in backed_up.iter().chain(more) {
        let found = node.read((*key).to_owned(), Consistency::Linearizable).await.unwrap();
        assert_eq!(found, Some(Versioned { value: (*value).to_owned().into(), version: *version }), "{key}");
    }
    assert_eq!(node.peek(KvState::len), backed_up.len() + more.len());
}

#[tokio::test]
async fn a_killed_cluster_goes_on_and_still_requires_its_token() {
    // The archives use the same ports, so they cannot run in parallel.
    for (archive, cluster_id) in archives() {
        killed_cluster_continues(archive, &cluster_id).await;
        until_the_ports_are_free().await;
    }
}

async fn killed_cluster_continues(archive: &str, cluster_id: &str) {
    let dir = unpack(archive);
    let member = |id: u64| {
        Node::<KvState>::builder(id, dir.path().join(id.to_string())).name("raft-kv").cluster(CLUSTER)
    };
    // The first start may change the form of the files.
    for _ in 0..2 {
        let mut nodes = Vec::new();
        for id in [3, 1, 2] {
            nodes.push(member(id).token(token(dir.path())).start().await.unwrap());
        }
        for node in &nodes {
            has_the_keys(node, &[LAST_WRITE]).await;
        }
        nodes[0].write(Command::Delete { key: "nothing".to_owned() }).await.unwrap();
        assert!(nodes.iter().all(|node| node.status().cluster_id.as_deref() == Some(cluster_id)));
        for node in nodes {
            node.shutdown().await.unwrap();
        }
        until_the_ports_are_free().await;
    }
    let Err(refused) = member(1).start().await else { panic!("it has started without the token") };
    assert!(refused.to_string().contains("the cluster requires a token"), "{refused}");
    until_the_ports_are_free().await;

    // The same nodes form a cluster on new directories.
    let mut nodes = Vec::new();
    for (id, _) in CLUSTER {
        let builder = Node::<KvState>::builder(id, dir.path().join(format!("new-{id}")));
        nodes.push(builder.name("raft-kv").cluster(CLUSTER).start().await.unwrap());
    }
    tokio::time::timeout(PATIENCE, nodes[0].ready()).await.unwrap().unwrap();
    assert!(nodes[0].status().cluster_id.is_some_and(|id| id != cluster_id));
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn the_backup_and_what_restore_and_recover_have_made_become_clusters() {
    for (archive, _) in archives() {
        copies_become_clusters(archive).await;
    }
}

async fn copies_become_clusters(archive: &str) {
    let dir = unpack(archive);
    let backup = Backup::open(dir.path().join("backup")).await.unwrap();
    backup.restore(dir.path().join("new"), 1, CLUSTER[0].1, None).await.unwrap();
    for (name, own, more) in [
        ("new", CLUSTER[0], &[][..]),
        ("restored", CLUSTER[0], &[]),
        ("recovered", CLUSTER[1], &[LAST_WRITE]),
    ] {
        let node = Node::<KvState>::builder(own.0, dir.path().join(name))
            .name("raft-kv")
            .cluster([own])
            .token(token(dir.path()));
        let node = node.listen("127.0.0.1:0").start().await.unwrap();
        has_the_keys(&node, more).await;
        node.write(Command::Delete { key: "large".to_owned() }).await.unwrap();
        node.shutdown().await.unwrap();
    }
}
