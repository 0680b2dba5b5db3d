//! Backups of clusters with groups, and the clusters that are restored from them.

use std::io::Write as _;

use futures::TryStreamExt;
use openraft_adapters::simulation::sleep;
use openraft_adapters::system::fs::File;
use openraft_node::{Backup, BackupError, Consistency, GroupPlan, Node, Protocol, TestCluster, Verdict};
use openraft_node_simulation::{Ledger, Write};

use crate::plans::{check, fill, groups_on, health, settled, start};
use crate::{Cluster, SECOND};

pub(crate) async fn backup<A: Protocol>(
    cluster: &TestCluster<A>,
    id: u64,
    consistency: Consistency,
) -> Result<Vec<u8>, BackupError> {
    let take = async move |node: Node<A>| {
        Ok(node.raft_node().backup(consistency).await?.try_collect::<Vec<_>>().await?.concat())
    };
    cluster.on(id, take).await.unwrap()
}

/// Ends the cluster, and starts node 1 as the first one of a restored cluster.
pub(crate) async fn restore<A: Protocol>(
    cluster: &TestCluster<A>,
    bytes: &[u8],
) -> Result<Backup, BackupError> {
    let backup = restore_files(cluster, bytes).await?;
    cluster.restart(1).await.unwrap();
    Ok(backup)
}

/// The same, without the start.
pub(crate) async fn restore_files<A: Protocol>(
    cluster: &TestCluster<A>,
    bytes: &[u8],
) -> Result<Backup, BackupError> {
    for id in cluster.ids() {
        cluster.crash(id);
        cluster.machine(id).disk().remove(Cluster::DIRECTORY.as_ref());
    }
    let (program, address) = (cluster.machine(1).start(), cluster.address(1).to_string());
    program.call(|| File::create("/backup")?.write_all(bytes)).unwrap();
    let restore = async move {
        let backup = Backup::open("/backup").await?;
        backup.restore(Cluster::DIRECTORY, 1, &address, None).await.map(|()| backup)
    };
    program.run(restore).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn all_groups_of_five_nodes_are_restored_into_three_although_one_was_down() {
    for is_on_disk in [false, true] {
        let cluster = start(5, GroupPlan::new(10, 3), is_on_disk).await;
        cluster.crash(5);
        fill(&cluster.client(), 0..=10).await;
        let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
        assert_eq!(restore(&cluster, &bytes).await.unwrap().groups, Vec::from_iter(1..=10));
        check(&cluster.client_of([1]), 0..=10).await;
        for id in [2, 3] {
            cluster.join(id).await.unwrap();
        }
        settled(&cluster, 1, |plan| (1..=3).all(|id| groups_on(plan, id).len() == 10)).await;
        assert_eq!(health(&cluster, 2).await.verdict, Some(Verdict::Healthy));
        cluster.crash(1);
        check(&cluster.client_of([2, 3]), 0..=10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_without_a_majority_is_only_in_a_stale_backup() {
    let cluster = start(5, GroupPlan::new(10, 3), false).await;
    fill(&cluster.client(), 1..=10).await;
    sleep(SECOND).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    let refused = backup(&cluster, 1, Consistency::Linearizable).await;
    assert!(
        matches!(&refused, Err(BackupError::HasGroups { reason }) if reason.contains("would be missing")),
        "{refused:?}"
    );
    restore(&cluster, &backup(&cluster, 1, Consistency::Stale).await.unwrap()).await.unwrap();
    check(&cluster.client_of([1]), 1..=10).await;
}

#[tokio::test(start_paused = true)]
async fn the_groups_of_a_program_are_in_the_backup_of_a_node_that_has_none() {
    let cluster = Cluster::start_with(3, 1, |_, builder| builder.serve_clients()).await;
    for id in [2, 3] {
        let create = async move |node: Node<Ledger>| {
            node.groups().lead(id).await.unwrap().write(Write::named(id)).await
        };
        cluster.on(id, create).await.unwrap().unwrap();
    }
    let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    cluster.crash(3);
    let refused = backup(&cluster, 1, Consistency::Linearizable).await.unwrap_err().to_string();
    assert!(refused.contains("only on node 3"), "{refused}");
    restore(&cluster, &bytes).await.unwrap();
    check(&cluster.client_of([1]), [2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_fails_if_a_group_is_lost_on_the_way_and_no_part_of_a_file_is_restored() {
    let cluster = start(3, GroupPlan::new(3, 1), false).await;
    fill(&cluster.client(), 1..=3).await;
    let whole = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    let begin = async |node: Node<Ledger>| node.raft_node().backup(Consistency::Linearizable).await;
    let pieces = cluster.on(1, begin).await.unwrap().unwrap();
    cluster.crash(3);
    let rest = cluster.on(1, async |_| pieces.try_collect::<Vec<_>>().await).await.unwrap();
    assert!(rest.unwrap_err().to_string().contains("backing up group"));

    let starts: Vec<usize> =
        (1..whole.len()).filter(|at| whole[*at..].starts_with(b"openraft backup")).collect();
    let without_one = [&whole[..starts[1]], &whole[starts[2]..]].concat();
    for part in [&whole[..starts[3]], &whole[starts[0]..], &whole[starts[1]..starts[2]], &without_one] {
        assert!(matches!(restore(&cluster, part).await, Err(BackupError::Damaged { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_waits_for_a_group_is_refused_when_the_last_node_of_that_falls_silent() {
    let cluster = Cluster::start(5, 1).await;
    cluster.on(4, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    let join = async |node: Node<Ledger>| node.groups().join(7, Vec::<String>::new()).await.map(drop);
    cluster.on(5, join).await.unwrap().unwrap();
    cluster.crash(5);
    sleep(5 * SECOND).await;
    let second_crash = async {
        sleep(3 * SECOND).await;
        cluster.crash(4);
    };
    let (taken, ()) = tokio::join!(biased; backup(&cluster, 1, Consistency::Linearizable), second_crash);
    let refusal = taken.map(|bytes| bytes.len()).unwrap_err().to_string();
    assert!(refusal.contains("only on nodes 4, 5"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_refused_while_the_only_node_with_a_group_is_down_but_not_after_that_group_has_ended() {
    let cluster = Cluster::start(3, 1).await;
    cluster.on(3, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    for id in cluster.ids() {
        cluster.crash(id);
    }
    let (first, second) = tokio::join!(biased; cluster.restart(1), cluster.restart(2));
    first.and(second).unwrap();
    sleep(5 * SECOND).await;
    let taken = backup(&cluster, 1, Consistency::Linearizable).await;
    let refusal = taken.map(|bytes| bytes.len()).unwrap_err().to_string();
    assert!(refusal.contains("only on node 3"), "{refusal}");

    cluster.restart(3).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.on(3, async |node| node.groups().destroy(7).await).await.unwrap().unwrap();
    sleep(5 * SECOND).await;
    cluster.crash(3);
    sleep(5 * SECOND).await;
    backup(&cluster, 1, Consistency::Linearizable).await.unwrap();

    cluster.restart(3).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.on(3, async |node| node.groups().lead(8).await.map(drop)).await.unwrap().unwrap();
    cluster.crash(3);
    sleep(5 * SECOND).await;
    assert!(backup(&cluster, 1, Consistency::Linearizable).await.is_err(), "it has a group again");
}

#[tokio::test(start_paused = true)]
async fn a_group_is_created_while_the_cluster_has_no_majority_and_is_recorded_when_it_has_one_again() {
    let cluster = Cluster::start(3, 1).await;
    cluster.crash(1);
    cluster.crash(2);
    cluster.on(3, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    for id in [1, 2] {
        cluster.restart(id).await.unwrap();
    }
    sleep(15 * SECOND).await;
    cluster.crash(3);
    sleep(5 * SECOND).await;
    let taken = backup(&cluster, 1, Consistency::Linearizable).await;
    let refusal = taken.map(|bytes| bytes.len()).unwrap_err().to_string();
    assert!(refusal.contains("only on node 3"), "{refusal}");
}
