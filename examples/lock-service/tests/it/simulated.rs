//! The service in a `TestCluster`.

use std::time::Duration;

use lock_service::{Answer, Command, Event, Locks, Query, Reply, end_expired_locks};
use openraft_node::{Client, Consistency, TestCluster};
use tokio::time::sleep;

use crate::open;

async fn start(seed: u64) -> TestCluster<Locks> {
    TestCluster::start_on_disk(3, seed, open, |_, builder| {
        builder
            .serve_clients()
            .while_leader(end_expired_locks)
            .app_version(Command::VERSION, Command::version)
    })
    .await
}

async fn acquire(client: &Client<Locks>, holder: &str) -> Reply {
    client.write(Command::Acquire { name: "a".into(), holder: holder.into(), ttl_ms: 10_000 }).await.unwrap()
}

fn set(value: u64, token: Option<u64>) -> Command {
    Command::Set { name: "a".into(), value: Some(value.to_string()), token }
}

#[tokio::test(start_paused = true)]
async fn a_lock_lasts_while_it_is_renewed_outlives_its_leader_and_fences_its_old_holder() {
    let cluster = start(1).await;
    let client = cluster.client();
    let Reply::Granted { token } = acquire(&client, "first").await else { panic!("it was free") };
    sleep(Duration::from_secs(9)).await;
    assert_eq!(acquire(&client, "first").await, Reply::Granted { token });
    sleep(Duration::from_secs(5)).await;
    cluster.crash(cluster.leader().await);
    assert!(matches!(acquire(&client, "second").await, Reply::Refused { lock: Some(_) }));
    assert_eq!(client.write(set(1, Some(token))).await, Ok(Reply::Done));

    sleep(Duration::from_secs(11)).await;
    assert_eq!(client.write(set(2, Some(token))).await, Ok(Reply::Refused { lock: None }));
    assert!(matches!(acquire(&client, "second").await, Reply::Granted { token: later } if later > token));
}

#[tokio::test(start_paused = true)]
async fn a_watch_sees_each_write_once_although_leaders_lose_power() {
    let cluster = start(2).await;
    let (writer, watcher) = (cluster.client(), cluster.client());
    let writing = async {
        for value in 0..6 {
            let leader = cluster.leader().await;
            cluster.machine(leader).disk().cut_power_after(value as u32 % 3);
            writer.write(set(value, None)).await.unwrap();
            cluster.crash(leader);
            cluster.machine(leader).disk().heal();
            cluster.restart(leader).await.unwrap();
        }
        acquire(&writer, "the end").await
    };
    let watching = async {
        let (mut index, mut seen) = (0, Vec::new());
        while !matches!(seen.last(), Some((_, Event::Locked(_)))) {
            index = watcher.applied_beyond(index).await.unwrap();
            let events =
                watcher.read(Query::Events { after: seen.len() as u64 }, Consistency::Linearizable).await;
            let Ok(Answer::Events(events)) = events else { panic!("{events:?}") };
            seen.extend(events);
        }
        seen.into_iter().map(|(number, _)| number).collect::<Vec<_>>()
    };
    assert_eq!(tokio::join!(writing, watching).1, [1, 2, 3, 4, 5, 6, 7]);
}

#[tokio::test(start_paused = true)]
async fn locks_end_together_on_slow_disks_and_with_one_command_once_the_version_is_raised() {
    const LOCKS: u64 = 40;
    let cluster = start(3).await;
    let (client, leader) = (cluster.client(), cluster.leader().await);
    let applied = || cluster.look(leader, |node| node.status().applied_index.unwrap()).unwrap();
    let held = async || matches!(client.read(Query::Locks, Consistency::Linearizable).await, Ok(Answer::Locks(locks)) if !locks.is_empty());
    for most_entries in [LOCKS, 3] {
        let lock = |name: u64| {
            client.write(Command::Acquire { name: name.to_string(), holder: "a".into(), ttl_ms: 5_000 })
        };
        futures::future::try_join_all((0..LOCKS).map(lock)).await.unwrap();
        (1..=3).for_each(|id| cluster.machine(id).disk().slow_down_syncs(Duration::from_millis(100)));
        sleep(Duration::from_secs(4)).await;
        let before = applied();
        assert!(held().await);
        sleep(Duration::from_secs(2)).await;
        assert!(!held().await && applied() - before <= most_entries, "{} entries", applied() - before);
        (1..=3).for_each(|id| cluster.machine(id).disk().heal());
        assert_eq!(cluster.on(leader, async |node| node.raise_app_version(None).await).await.unwrap(), Ok(1));
    }
}
