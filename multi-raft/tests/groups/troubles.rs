//! One group's trouble is its own, and a replica that has lost its group finds out.

use super::*;

/// A node that accepts questions about groups and never answers, as a paused process does.
struct Paused;

#[async_trait::async_trait]
impl GroupServer<Types> for Paused {
    async fn answer(&self, _: Request) -> Reply {
        std::future::pending().await
    }
}

/// The nodes 2 and 3 destroy 30 groups each, of which the paused node 4 is a member.
async fn destroy_groups_of_a_paused_node(cluster: &mut Cluster, nodes: &[Node; 3]) {
    let (fourth, led_by) = (cluster.start(4).await, |group: u64| 2 + group % 2);
    for group in 100..160 {
        nodes[led_by(group) as usize - 1].lead(group).await.unwrap();
        fourth.join_as_learner(group, vec![address(led_by(group))]).await.unwrap();
    }
    cluster.crash(4, fourth).await;
    cluster.router.mailboxes(4, address(4)).answer_by(Arc::new(Paused));
    for group in 100..160 {
        nodes[led_by(group) as usize - 1].destroy(group).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_leader_is_noticed_while_a_paused_node_is_told_of_destroyed_groups() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    destroy_groups_of_a_paused_node(&mut cluster, &nodes).await;
    pass(10).await;
    let [first, second, third] = nodes;
    cluster.crash(1, first).await;
    // This waits ten seconds at most.
    leader(&[&second, &third], 7).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_told_of_destroyed_groups_only_while_it_is_in_the_cluster() {
    for (members, untold) in [(vec![1, 2, 3, 4], vec![address(4)]), (vec![1, 2, 3], Vec::new())] {
        let mut cluster = Cluster { members, ..Cluster::default() };
        let nodes = cluster.start_three().await;
        destroy_groups_of_a_paused_node(&mut cluster, &nodes).await;
        pass(20).await;
        let stages = cluster.disks[&2].records().unwrap().into_values().map(|record| record.stage);
        assert_eq!(Vec::from_iter(stages), vec![GroupStage::Destroyed { untold }; 30]);
    }
}
