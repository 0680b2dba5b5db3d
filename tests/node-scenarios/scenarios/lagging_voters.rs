//! A voter that is far behind makes its node unready after a start, and adds nothing to the reported fault tolerance.

use openraft_adapters::simulation::sleep;
use openraft_node::{GroupPlan, GroupsHealth, Verdict};
use openraft_node_simulation::Write;

use crate::plans::settled;
use crate::{Cluster, SECOND};

/// Followers get one entry per round trip.
async fn start() -> Cluster {
    let cluster = Cluster::start_with(3, 1, |_, node| {
        node.serve_clients().plan(GroupPlan::new(2, 3)).config(|config| {
            (config.replication.max_append_entries, config.replication.max_inflight_messages) = (1, 1);
        })
    })
    .await;
    settled(&cluster, 1, |_| true).await;
    cluster
}

/// Node 3 needs about 20 seconds for 200 entries.
fn slow_down_node_3(cluster: &Cluster) {
    for other in [1, 2] {
        cluster.world().lines().slow_down(cluster.address(3).ip(), cluster.address(other).ip(), SECOND / 20);
    }
}

/// Makes 200 writes to `group` while node 3 is cut off.
async fn write_without_node_3(cluster: &Cluster, group: u64) {
    cluster.partition(&[3]);
    let client = cluster.client_of([1, 2]).group(group).within(60 * SECOND);
    for name in 1..=200 {
        client.write(Write::named(name)).await.unwrap();
    }
    cluster.heal();
    slow_down_node_3(cluster);
}

async fn health(cluster: &Cluster) -> GroupsHealth {
    cluster.on(1, async |node| node.raft_node().groups_health(2 * SECOND).await).await.unwrap()
}

async fn readiness(cluster: &Cluster, id: u64) -> Result<(), String> {
    cluster.on(id, async |node| node.check_ready().await).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn no_other_node_may_stop_until_a_voter_has_caught_up() {
    for group in [0, 2] {
        let cluster = start().await;
        write_without_node_3(&cluster, group).await;
        sleep(5 * SECOND).await;
        let lagging = health(&cluster).await;
        assert_eq!((lagging.verdict, lagging.bears_failures), (Some(Verdict::Degraded), 0), "{lagging:?}");
        assert_eq!(lagging.needed_by, [(1, vec![group]), (2, vec![group]), (3, vec![])].into());
        assert_eq!(lagging.behind, [3]);

        sleep(60 * SECOND).await;
        let later = health(&cluster).await;
        assert_eq!((later.verdict, later.bears_failures), (Some(Verdict::Healthy), 1), "{later:?}");
        assert!(later.needed_by.values().all(Vec::is_empty));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_is_unready_while_it_catches_up_after_a_start_but_not_after_a_later_burst() {
    let cluster = start().await;
    cluster.crash(3);
    write_without_node_3(&cluster, 2).await;
    cluster.restart(3).await.unwrap();
    for _ in 0..20 {
        assert!(readiness(&cluster, 3).await.is_err());
        sleep(SECOND / 10).await;
    }
    assert!(readiness(&cluster, 3).await.unwrap_err().ends_with("is catching up in group 2"));
    cluster.on(3, async |node| node.ready().await).await.unwrap().unwrap();
    assert_eq!(readiness(&cluster, 1).await, Ok(()));

    sleep(60 * SECOND).await;
    assert_eq!(readiness(&cluster, 3).await, Ok(()));
    write_without_node_3(&cluster, 2).await;
    sleep(5 * SECOND).await;
    assert_eq!((health(&cluster).await.behind, readiness(&cluster, 3).await), (vec![3], Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_group_without_a_leader_keeps_no_node_unready() {
    let cluster = Cluster::start_with(5, 1, |_, node| node.plan(GroupPlan::new(1, 3))).await;
    let voters = settled(&cluster, 1, |_| true).await.groups.remove(0).voters;
    voters.iter().for_each(|id| cluster.crash(*id));
    cluster.restart(voters[0]).await.unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(readiness(&cluster, voters[0]).await, Ok(()));
}
