//! No program applies a command of a version of the application that it does not know.

use std::sync::Arc;

use openraft_adapters::simulation::sleep;
use openraft_node::{Consistency, Discard, Examination, Node, Removal};
use openraft_node_simulation::{Ledger, Write, open_journal};
use parking_lot::Mutex;

use crate::tools::{Builder, filled, journal, key_on, opener, try_tool};
use crate::{Cluster, SECOND};

/// The nodes in the list run the older program. A write with ballast is the new command.
async fn with_programs(nodes: u64, old: &[u64]) -> (Cluster, Arc<Mutex<Vec<u64>>>) {
    let old = Arc::new(Mutex::new(old.to_vec()));
    let of_start = old.clone();
    let build = move |id, builder: Builder| match of_start.lock().contains(&id) {
        true => builder.serve_clients(),
        false => builder.serve_clients().app_version(2, |write| if write.size() > 0 { 2 } else { 0 }),
    };
    (Cluster::start_on_disk(nodes, 1, open_journal, build).await, old)
}

async fn applied_on_disk(cluster: &Cluster, id: u64) -> Option<u64> {
    let read = async { Examination::read_with(Cluster::DIRECTORY, Some(&opener())).await.unwrap() };
    let found = try_tool(cluster, id, read).await.unwrap();
    found.groups[0].state.as_ref().unwrap().applied.map(|id| id.index)
}

async fn new_command(cluster: &Cluster, id: u64) -> u64 {
    let write = async |node: Node<Ledger>| node.raft_node().write(Write::filling(1, 1, 1)).await;
    cluster.on(id, write).await.unwrap().unwrap().log_id.index
}

#[tokio::test(start_paused = true)]
async fn an_older_leader_gets_no_new_command_from_a_newer_follower() {
    let (cluster, _) = with_programs(3, &[3]).await;
    cluster.on(1, async |node| node.transfer_leader(Some(3)).await).await.unwrap().unwrap();
    sleep(SECOND).await;
    let written = cluster.on(1, async |node| node.write(Write::filling(1, 1, 1)).await).await.unwrap();
    assert!(written.is_err(), "the version is 0, and the old program has {:?}", key_on(&cluster, 3, 1).await);
}

/// Such a write is never executed, but an older program may be unable to decode its entry.
#[tokio::test(start_paused = true)]
async fn a_new_command_in_a_session_that_is_over_reaches_no_log() {
    let (cluster, _) = with_programs(3, &[]).await;
    let write = async |node: Node<Ledger>| {
        let mut session = node.open_session().await.unwrap();
        (session.client_id, session.sequence) = (!session.client_id, 1);
        node.raft().client_write_in_session(session, Write::filling(1, 1, 1), SECOND).await.map(drop)
    };
    let written = cluster.on(cluster.leader().await, write).await.unwrap();
    // The error of a session comes from an entry that was applied.
    assert!(written.as_ref().is_err_and(|error| error.to_string().contains("is refused")), "{written:?}");
}

#[tokio::test(start_paused = true)]
async fn an_older_program_that_is_refused_at_its_start_applies_nothing() {
    let (cluster, old) = with_programs(3, &[]).await;
    let (leader, late) = (cluster.leader().await, cluster.leader().await % 3 + 1);
    let (disk, path) = (cluster.machine(late).disk().clone(), journal(&cluster, late, 0));
    sleep(SECOND).await;
    let earlier = disk.copy(&path).unwrap();
    assert_eq!(cluster.on(leader, async |node| node.raise_app_version(None).await).await.unwrap(), Ok(2));
    let index = new_command(&cluster, leader).await;
    cluster.client().write(Write::named(2)).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.crash(late);
    // The crash loses all that the state has not synced.
    disk.put(&path, &earlier);
    assert!(applied_on_disk(&cluster, late).await < Some(index));
    old.lock().push(late);
    assert!(cluster.restart(late).await.unwrap_err().to_string().contains("run the newer binary"));
    let applied = applied_on_disk(&cluster, late).await;
    assert!(
        applied < Some(index),
        "the old program has applied up to {applied:?}; the new command is {index}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_older_program_that_learns_the_version_late_applies_nothing() {
    let (cluster, old) = with_programs(3, &[]).await;
    let (leader, late) = (cluster.leader().await, cluster.leader().await % 3 + 1);
    sleep(SECOND).await;
    cluster.machine(late).disk().stall(10 * SECOND);
    assert_eq!(cluster.on(leader, async |node| node.raise_app_version(None).await).await.unwrap(), Ok(2));
    cluster.crash(late);
    cluster.machine(late).disk().heal();
    let index = new_command(&cluster, leader).await;
    old.lock().push(late);
    drop(cluster.restart(late).await);
    sleep(20 * SECOND).await;
    assert!(cluster.look(late, |_| ()).unwrap_err().to_string().contains("run the newer binary"));
    let applied = applied_on_disk(&cluster, late).await;
    assert!(
        applied < Some(index),
        "the old program has applied up to {applied:?}; the new command is {index}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_older_program_that_was_removed_from_the_cluster_gets_no_new_command_in_a_group() {
    let (cluster, _) = with_programs(3, &[3]).await;
    cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    for id in [2, 3] {
        cluster.on(id, async |node| node.groups().join(7, [""; 0]).await.map(drop)).await.unwrap().unwrap();
    }
    sleep(5 * SECOND).await;
    cluster.on(1, async |node| node.raft_node().remove(Removal::of(3)).await).await.unwrap().unwrap();
    assert_eq!(cluster.on(1, async |node| node.raise_app_version(None).await).await.unwrap(), Ok(2));
    cluster.client_of([1]).group(7).write(Write::filling(1, 1, 1)).await.unwrap();
    sleep(SECOND).await;
    let read = async |node: Node<Ledger>| node.group(7)?.read(1, Consistency::Stale).await.ok()?;
    assert_eq!(cluster.on(3, read).await.ok().flatten(), None);
}

#[tokio::test(start_paused = true)]
async fn an_older_program_that_may_not_join_the_cluster_joins_no_group() {
    let (cluster, _) = with_programs(1, &[2]).await;
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    assert_eq!(cluster.on(1, async |node| node.raise_app_version(None).await).await.unwrap(), Ok(2));
    cluster.client_of([1]).group(7).write(Write::filling(1, 1, 1)).await.unwrap();
    cluster.join(2).await.unwrap();
    let members = [cluster.address(1).to_string()];
    let join = cluster.on(2, async |node| node.groups().join(7, members).await.map(drop));
    let joined = tokio::select! { biased; joined = join => Some(joined), () = sleep(60 * SECOND) => None };
    assert!(!matches!(joined, Some(Ok(Ok(())))));
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_a_discarded_replica_keeps_the_version_of_the_application() {
    let (cluster, old) = with_programs(1, &[]).await;
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    assert_eq!(cluster.on(1, async |node| node.raise_app_version(None).await).await.unwrap(), Ok(2));
    cluster.client().group(7).write(Write::filling(1, 1, 1)).await.unwrap();
    let kept =
        cluster.on(1, async |node| node.raft_node().discard(Discard::of(7)).await).await.unwrap().unwrap();
    cluster.shutdown(1).await;
    let disk = cluster.machine(1).disk().clone();
    disk.put(Cluster::DIRECTORY.as_ref(), &disk.copy(&kept).unwrap());
    old.lock().push(1);
    assert!(cluster.restart(1).await.is_err(), "the old program serves {:?}", key_on(&cluster, 1, 1).await);
}

#[tokio::test(start_paused = true)]
async fn the_greatest_version_of_the_application_works() {
    let cluster = filled(1, |builder| builder.app_version(u16::MAX, |_| 0)).await;
    assert_eq!(cluster.on(1, async |node| node.raise_app_version(None).await).await.unwrap(), Ok(u16::MAX));
    let client = cluster.client();
    for name in 100..150 {
        client.write(Write::named(name)).await.unwrap();
    }
    cluster.join(2).await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(key_on(&cluster, 2, 50).await, Ok(Some(50)));
    cluster.restart(1).await.unwrap();
    assert_eq!(key_on(&cluster, 1, 50).await, Ok(Some(50)));
}
