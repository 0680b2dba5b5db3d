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

/// How many elections the groups have had after their first one, including group 0. `None` until `node` serves them all.
fn reelections(node: &Node<Store<Registers>>) -> Option<u64> {
    let mut count = 0;
    for group in 0..=GROUPS {
        count += node.group(group.into())?.raft().metrics().borrow().vote.term.checked_sub(1)?;
    }
    Some(count)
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
    let elections = eventually(async || cluster.look(1, reelections).ok()?, Option::is_some).await.unwrap();
    assert!(elections < 10, "{elections} elections");
    settled(&cluster, |_| true).await;
    cluster.client().within(60 * SECOND).write(Set::of(&key(1), 1)).await.unwrap();

    set_poll_time(&cluster, Duration::ZERO);
    sleep(6 * SECOND).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    cluster.crash(leader);
    sleep(2 * SECOND).await;
    let successor = cluster.look(follower, |node| node.status().leader).unwrap();
    assert!(successor.is_some_and(|successor| successor != leader), "{successor:?}");
}
