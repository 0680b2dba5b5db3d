//! A plan that takes over the groups which a program has created.

use openraft_adapters::simulation::sleep;
use openraft_node::{ClusterVersion, Consistency, GroupPlan, Node, WriteError};
use openraft_node_simulation::{Ledger, Write};

use crate::group_backups::{backup, restore};
use crate::plans::{check, groups_on, health, refusal, settled};
use crate::{Cluster, SECOND};

/// Four nodes with the version of release 0.2.0. The first three have the `groups`, each with its number in it.
async fn older(groups: impl IntoIterator<Item = u64>) -> Cluster {
    let plan = GroupPlan::deferred().repair_after(5 * SECOND);
    let cluster = Cluster::start_with(4, 1, move |_, builder| {
        builder.serve_clients().first_version(ClusterVersion(6)).plan(plan)
    })
    .await;
    for group in groups {
        let lead = async move |node: Node<Ledger>| {
            node.groups().lead(group).await.unwrap().write(Write::named(group)).await
        };
        cluster.on(1, lead).await.unwrap().unwrap();
        for id in [2, 3] {
            let join = async move |node: Node<Ledger>| {
                node.groups().join(group, Vec::<String>::new()).await.map(drop)
            };
            cluster.on(id, join).await.unwrap().unwrap();
        }
    }
    sleep(2 * SECOND).await;
    cluster
}

async fn raise(cluster: &Cluster) {
    cluster.on(1, async |node| node.raft_node().raise_version(None).await).await.unwrap().unwrap();
}

async fn adopt(cluster: &Cluster, groups: u16) -> Result<(), WriteError> {
    cluster.on(2, async move |node| node.raft_node().adopt_groups(groups, 3).await).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn groups_stay_where_they_are_until_they_are_adopted_and_then_they_move_and_heal() {
    let cluster = older(1..=4).await;
    assert!(refusal(adopt(&cluster, 4).await).contains("raise-version"));
    raise(&cluster).await;
    let begin = cluster.on(2, async |node| node.raft_node().begin_plan(4, 3).await).await.unwrap();
    assert!(refusal(begin).contains("adopt_groups"));
    sleep(60 * SECOND).await;
    assert_eq!(cluster.look(4, |node| node.groups().list()), Ok(Vec::new()));
    adopt(&cluster, 4).await.unwrap();
    check(&cluster.client_of([1]), 1..=4).await;
    settled(&cluster, 4, |plan| (1..=4).all(|id| groups_on(plan, id).len() == 3)).await;
    cluster.crash(1);
    settled(&cluster, 4, |plan| groups_on(plan, 1).is_empty()).await;
    cluster.crash(2);
    check(&cluster.client_of([4]), 1..=4).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_the_cluster_has_removed_keeps_no_adopted_group_from_healing() {
    let cluster = older(1..=2).await;
    cluster.crash(3);
    cluster.on(1, async |node| node.remove_member(3).await).await.unwrap().unwrap();
    raise(&cluster).await;
    adopt(&cluster, 2).await.unwrap();
    settled(&cluster, 1, |plan| plan.groups.iter().all(|group| group.voters == [1, 2, 4])).await;
    cluster.crash(1);
    check(&cluster.client_of([4]), 1..=2).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_nobody_has_is_not_made_empty_and_a_twin_prevents_the_adoption() {
    let cluster = older([1]).await;
    raise(&cluster).await;
    cluster.partition(&[4]);
    cluster.on(4, async |node| node.groups().lead(1).await.map(drop)).await.unwrap().unwrap();
    cluster.heal();
    sleep(5 * SECOND).await;
    assert!(refusal(adopt(&cluster, 2).await).contains("two groups with the number 1"));
    cluster.on(4, async |node| node.groups().destroy(1).await).await.unwrap().unwrap();
    adopt(&cluster, 2).await.unwrap();
    sleep(60 * SECOND).await;
    assert_eq!(health(&cluster, 1).await.leaderless, [2]);
    check(&cluster.client_of([1]), [1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_is_taken_right_after_the_adoption_is_restored_whole() {
    let cluster = older(1..=2).await;
    cluster.crash(3);
    cluster.on(1, async |node| node.remove_member(3).await).await.unwrap().unwrap();
    raise(&cluster).await;
    adopt(&cluster, 2).await.unwrap();
    restore(&cluster, &backup(&cluster, 1, Consistency::Linearizable).await.unwrap()).await.unwrap();
    settled(&cluster, 1, |plan| groups_on(plan, 1) == [1, 2] && plan.nodes.len() == 1).await;
    check(&cluster.client_of([1]), 1..=2).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_with_an_empty_directory_prevents_the_adoption() {
    let cluster = older([1]).await;
    raise(&cluster).await;
    cluster.crash(4);
    cluster.machine(4).disk().remove(Cluster::DIRECTORY.as_ref());
    cluster.launch(4);
    sleep(5 * SECOND).await;
    assert!(refusal(adopt(&cluster, 2).await).contains("node 4 must respond"));
}
