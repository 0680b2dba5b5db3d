//! Leaders are spread over the nodes.

use super::*;

/// How many of the groups each node leads.
async fn led(nodes: &[Node; 3]) -> Vec<usize> {
    let mut counts = vec![0; 3];
    for group in 1..=12 {
        let leader = leader(&[&nodes[0], &nodes[1], &nodes[2]], group).await;
        counts[leader.replica().node_id as usize - 1] += 1;
    }
    counts
}

#[tokio::test(start_paused = true)]
async fn leaders_are_spread_on_demand_and_by_themselves_once_a_node_is_back_for_a_while() {
    let mut cluster = Cluster { spread_leaders: true, ..Cluster::default() };
    let [first, second, third] = cluster.start_three().await;
    for group in 1..=12 {
        first.lead(group).await.unwrap();
        second.join(group, vec![address(1)]).await.unwrap();
        third.join(group, vec![address(1)]).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(first.spread_leaders().await, 8);
    let nodes = [first, second, third];
    assert_eq!(led(&nodes).await, [4, 4, 4]);
    assert_eq!(nodes[0].spread_leaders().await, 0);

    let [first, second, third] = nodes;
    cluster.stop(3, third).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let nodes = [first, second, cluster.start(3).await];
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(led(&nodes).await[2], 0, "it may fail again soon");
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(led(&nodes).await, [4, 4, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_answers_and_cannot_be_dialled_gets_no_group_until_it_can() {
    let mut cluster = Cluster { spread_leaders: true, ..Cluster::default() };
    let nodes = cluster.start_three().await;
    let [replica, ..] = seven(&nodes).await;
    cluster.undialled.lock().insert(2);
    pass(600).await;
    assert_eq!(nodes[0].spread_leaders().await, 0);
    assert_eq!(replica.metrics().borrow().current_leader, Some(1));
    cluster.undialled.lock().clear();
    pass(600).await;
    assert_eq!(replica.metrics().borrow().current_leader, Some(2));
}
