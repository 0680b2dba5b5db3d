//! What `lead` asks the cluster before it creates a group.

use tokio::time::Instant;

use super::*;

fn of_three() -> Cluster {
    Cluster { members: vec![1, 2, 3], ..Cluster::default() }
}

#[track_caller]
fn assert_exists(led: Result<Raft<Types>, GroupError>, words: &str) {
    let error = led.unwrap_err();
    let text = error.to_string();
    assert!(
        matches!(error, GroupError::Exists { .. }) && text.contains(words) && text.contains("`join`"),
        "{text}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_group_that_another_member_has_is_not_created() {
    for rewrites in [BTreeMap::new(), [(3, as_release_0_2())].into()] {
        let mut cluster = Cluster { rewrites, ..of_three() };
        let [first, second, third] = cluster.start_three().await;
        third.lead(7).await.unwrap();
        cluster.stop(2, second).await;
        assert_exists(first.lead(7).await, "node 3 has a replica");
        assert_eq!(cluster.stage(1), None);
        first.join(7, vec![address(3)]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_is_not_created_if_the_only_replica_that_answers_has_failed() {
    let (mut cluster, _third) = disks::alone_without_a_snapshot().await;
    cluster.members = vec![1, 2, 3, 4];
    assert_exists(cluster.start(4).await.lead(7).await, "node 3 has a replica");
}

#[tokio::test(start_paused = true)]
async fn a_group_that_another_member_has_destroyed_is_not_created() {
    let mut cluster = of_three();
    let [first, second, _third] = cluster.start_three().await;
    first.lead(7).await.unwrap();
    first.destroy(7).await.unwrap();
    assert_eq!(second.lead(7).await.unwrap_err(), GroupError::Destroyed { group: 7 });
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_a_group_does_not_create_it_again_unless_it_is_alone_in_its_cluster() {
    let mut cluster = of_three();
    let nodes = cluster.start_three().await;
    seven(&nodes).await;
    nodes[0].leave(7).await.unwrap();
    for (id, node) in (1..).zip(nodes) {
        cluster.stop(id, node).await;
    }
    for _ in 0..2 {
        let first = cluster.start(1).await;
        assert_exists(first.lead(7).await, "this node has left it");
        pass(5).await;
        assert!(first.groups().is_empty());
        cluster.stop(1, first).await;
    }
    cluster.members = vec![1];
    cluster.start(1).await.lead(7).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn of_nodes_that_create_a_group_at_the_same_time_one_succeeds() {
    let mut cluster = of_three();
    let nodes = cluster.start_three().await;
    let delays = Duration::ZERO..Duration::from_millis(30);
    cluster.router.set_faults(openraft_adapters::memory::RandomFaults::new(1, 0.0, delays));
    for group in 1..=60 {
        let calls = (0..3).map(|at| {
            let node = &nodes[at];
            async move {
                tokio::time::sleep(Duration::from_millis((group >> (2 * at)) % 4 * 15)).await;
                node.lead(group).await
            }
        });
        let (led, failed): (Vec<_>, Vec<_>) =
            futures::future::join_all(calls).await.into_iter().partition(Result::is_ok);
        assert_eq!(led.len(), 1, "group {group}: {failed:?}");
        failed.into_iter().for_each(|led| assert_exists(led, "node"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_waits_to_join_keeps_nobody_from_creating_the_group() {
    let mut cluster = of_three();
    let [first, second, _third] = cluster.start_three().await;
    let (joined, led) = tokio::join!(first.join(7, vec![address(2)]), async {
        pass(1).await;
        second.lead(7).await
    });
    assert!(joined.is_ok() && led.is_ok(), "{joined:?}, {led:?}");
}

#[tokio::test(start_paused = true)]
async fn a_silent_member_costs_a_second_once_and_not_for_each_group() {
    let mut cluster = of_three();
    let [first, _second, _third] = cluster.start_three().await;
    cluster
        .router
        .set_faults(|message: &Transit<u64>| if message.to == 3 { Fate::Drop } else { Fate::Deliver });
    let begin = Instant::now();
    for group in 1..=20 {
        first.lead(group).await.unwrap();
    }
    assert!(begin.elapsed() < Duration::from_secs(4), "{:?}", begin.elapsed());
}
