//! Nodes whose stores have lost what they had acknowledged.

use std::time::Duration;

use openraft_adapters::{Env, RaftLogStorage, flushed};
use openraft_core::{Config, Misfit, ServerState, WriteError};
use openraft_tests::cluster::Cluster;

#[tokio::test(start_paused = true)]
async fn an_older_copy_that_a_leader_has_noticed_elects_nobody_after_a_restart() {
    let mut cluster = Cluster::start(3, Config::default()).await;
    let leader = cluster.leader().await;
    let [copy, behind] = cluster.others(leader)[..] else { unreachable!() };
    cluster.stop(behind).await;
    let written = cluster.raft(leader).client_write("acknowledged".to_owned()).await.unwrap().log_id;
    cluster.stop(copy).await;
    let log = cluster.nodes[&copy].disk.open();
    flushed(|io| log.truncate(written.index, io)).await.unwrap();
    cluster.restart(copy).await;
    let wait = cluster.raft(copy).wait(Some(Duration::from_secs(60)));
    wait.metrics(|metrics| metrics.misfit == Some(Misfit::SetBack), "the loss").await.unwrap();

    cluster.router.partition(&[leader], &[copy, behind]);
    cluster.stop(copy).await;
    assert!(cluster.nodes[&copy].disk.open().log_state().await.unwrap().vote.is_set_back());
    cluster.restart(copy).await;
    cluster.restart(behind).await;
    Env::tokio().sleep(Duration::from_secs(60)).await;
    for id in [copy, behind] {
        assert_ne!(cluster.raft(id).metrics().borrow().state, ServerState::Leader, "node {id}");
    }
    cluster.router.heal();
    cluster.applied(behind, written.index).await;
    assert_eq!(cluster.names(behind), ["acknowledged"]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_takes_no_write_once_another_group_of_its_node_is_set_back() {
    let cluster = Cluster::start(3, Config::default()).await;
    let leader = cluster.leader().await;
    cluster.nodes[&leader].disk.another_group().set_back();
    let refused = cluster.raft(leader).client_write("late".to_owned()).await;
    assert!(matches!(refused, Err(WriteError::NotLeader(_))), "{refused:?}");
    cluster.leader_among(&cluster.others(leader)).await;
    assert_eq!(cluster.raft(leader).metrics().borrow().misfit, Some(Misfit::SetBack));
}
