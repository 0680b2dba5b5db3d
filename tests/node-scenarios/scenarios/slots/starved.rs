//! All nodes are starved of processor time, so that a round trip takes longer than an election timeout.

use std::time::Duration;

use openraft_adapters::simulation::{Conditions, World};

use super::*;

/// A thousand polls per second are about a hundredth of a real core.
const POLL_TIME: Duration = Duration::from_millis(1);
const GROUPS: u16 = 100;

fn set_poll_time(cluster: &Cluster, poll_time: Duration) {
    for id in cluster.ids() {
        cluster.machine(id).program().unwrap().set_poll_time(poll_time);
    }
}

/// How many elections the groups have had after their first one, including group 0.
fn reelections(cluster: &Cluster) -> u64 {
    let count = |node: &Node<Store<Registers>>| {
        let replicas = (0..=GROUPS).map(|group| node.group(group.into()).unwrap());
        replicas.map(|replica| replica.raft().metrics().borrow().vote.term - 1).sum()
    };
    cluster.look(1, count).unwrap()
}

#[tokio::test(start_paused = true)]
async fn new_groups_settle_on_starved_nodes_and_fail_over_quickly_once_that_ends() {
    let cluster = Cluster::of_builders(
        World::new(1, Conditions::default()),
        1..=3,
        |id| Node::builder_on_disk(id, Cluster::DIRECTORY, Registers::open),
        |_, builder| builder.serve_clients().plan(GroupPlan::new(GROUPS, 3)),
    );
    for id in 1..=3 {
        cluster.launch(id);
    }
    set_poll_time(&cluster, POLL_TIME);
    let count_settled = async || {
        let plan = cluster.look(1, |node| node.raft_node().plan()).ok()??;
        Some(plan.groups.iter().filter(|group| group.is_settled).count())
    };
    eventually(count_settled, |count| *count == Some(GROUPS.into())).await;
    cluster.client().within(60 * SECOND).write(Set::of(&key(1), 1)).await.unwrap();
    assert!(reelections(&cluster) < 10, "{} elections", reelections(&cluster));

    set_poll_time(&cluster, Duration::ZERO);
    sleep(6 * SECOND).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    cluster.crash(leader);
    sleep(2 * SECOND).await;
    let successor = cluster.look(follower, |node| node.status().leader).unwrap();
    assert!(successor.is_some_and(|successor| successor != leader), "{successor:?}");
}
