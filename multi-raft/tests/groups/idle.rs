//! What idle groups send, and how they notice failures.

use super::*;

/// Counts the messages between replicas.
#[derive(Clone, Default)]
struct Count(Arc<std::sync::atomic::AtomicU64>);

impl Faults<u64> for Count {
    fn fate(&mut self, message: &Transit<u64>) -> Fate {
        // Of this kind are also the questions with which the nodes watch each other.
        if message.kind != MessageKind::ReadIndex {
            self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        }
        Fate::Deliver
    }
}

#[tokio::test(start_paused = true)]
async fn idle_groups_exchange_next_to_nothing_and_get_another_leader_soon_if_theirs_fails() {
    let (mut cluster, count) = (Cluster::default(), Count::default());
    cluster.router.set_faults(count.clone());
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    write(&first, 1).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before = count.0.swap(0, std::sync::atomic::Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(600)).await;
    let messages = count.0.load(std::sync::atomic::Ordering::Relaxed);
    assert!(messages < 100, "{messages} messages in ten minutes, and {before} in ten seconds before");
    // It is there at once.
    let begin = tokio::time::Instant::now();
    let leader_of_seven = leader(&[&nodes[0], &nodes[1], &nodes[2]], 7).await;
    assert_eq!(write(&leader_of_seven, 1).await, 2);
    assert!(begin.elapsed() < Duration::from_millis(1), "{:?}", begin.elapsed());
    tokio::time::sleep(Duration::from_secs(100)).await;

    // The process of the leader ends without a word.
    let id = leader_of_seven.replica().node_id;
    drop((leader_of_seven, first));
    let mut left: Vec<Node> = nodes.into_iter().collect();
    let dead = left.remove(id as usize - 1);
    cluster.router.isolate(id);
    let begin = tokio::time::Instant::now();
    let next = loop {
        let found = left.iter().find_map(|node| {
            let raft = node.group(7)?;
            let leads = raft.metrics().borrow().current_leader == Some(raft.replica().node_id);
            leads.then_some(raft)
        });
        match found {
            Some(raft) => break raft,
            None => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    assert!(begin.elapsed() < Duration::from_secs(8), "{:?}", begin.elapsed());
    assert_eq!(write(&next, 1).await, 3);
    drop(dead);
}

/// Counts the messages between the replicas of node 3 and the others, and loses all messages of this node.
struct ThirdIsDown(Count);

impl Faults<u64> for ThirdIsDown {
    fn fate(&mut self, message: &Transit<u64>) -> Fate {
        if message.to != 3 && message.from != 3 {
            return Fate::Deliver;
        }
        self.0.fate(message);
        Fate::Drop
    }
}

/// Loses the requests to node 3. Its own requests are answered.
struct NoRequestReachesThird;

impl Faults<u64> for NoRequestReachesThird {
    fn fate(&mut self, message: &Transit<u64>) -> Fate {
        if message.to == 3 && !message.reply { Fate::Drop } else { Fate::Deliver }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_gets_few_messages_and_its_learner_catches_up_as_soon_as_it_is_back() {
    let (mut cluster, count) = (Cluster::default(), Count::default());
    let nodes = cluster.start_three().await;
    let first = nodes[0].lead(7).await.unwrap();
    nodes[1].join(7, vec![address(1)]).await.unwrap();
    // It never campaigns, so it cannot wake its leader.
    let learner = nodes[2].join_as_learner(7, vec![address(1)]).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    cluster.router.set_faults(ThirdIsDown(count.clone()));
    let written = first.client_write(1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    count.0.store(0, std::sync::atomic::Ordering::Relaxed);
    let revision = nodes[0].revision();
    tokio::time::sleep(Duration::from_secs(600)).await;
    let messages = count.0.load(std::sync::atomic::Ordering::Relaxed);
    assert!(messages < 50, "{messages} messages in ten minutes");
    assert_eq!(nodes[0].revision(), revision, "the learner has counted as unreachable all the time");
    cluster.router.clear_faults();
    learner.wait(Some(Duration::from_secs(5))).applied(written.log_id.index).await.unwrap();

    // This time the learner notices nothing, so it asks no question that would wake its leader.
    cluster.router.set_faults(NoRequestReachesThird);
    let written = first.client_write(1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(45)).await;
    cluster.router.clear_faults();
    learner.wait(Some(Duration::from_secs(5))).applied(written.log_id.index).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_revision_grows_with_leaders_and_replicas_and_not_with_writes_or_time() {
    let mut cluster = Cluster::default();
    let nodes = cluster.start_three().await;
    let [first, ..] = seven(&nodes).await;
    let revision = async || {
        tokio::time::sleep(Duration::from_secs(300)).await;
        nodes[2].revision()
    };
    let formed = revision().await;
    write(&first, 1).await;
    assert_eq!(revision().await, formed);
    first.transfer_leader(Some(2)).await.unwrap();
    let transferred = revision().await;
    assert!(transferred > formed);
    nodes[2].leave(7).await.unwrap();
    assert!(revision().await > transferred);
}

#[tokio::test(start_paused = true)]
async fn writes_to_many_groups_send_few_notices_of_commits_and_followers_still_learn_of_them() {
    let (mut cluster, count) = (Cluster::default(), Count::default());
    cluster.router.set_faults(count.clone());
    let [first, second, _] = cluster.start_three().await;
    let mut groups = Vec::new();
    for group in 1..=100 {
        groups.push((first.lead(group).await.unwrap(), second.join(group, vec![address(1)]).await.unwrap()));
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    count.0.store(0, std::sync::atomic::Ordering::Relaxed);
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(5)).await;
        for (leader, _) in &groups {
            write(leader, 1).await;
        }
    }
    // The appends and their answers are 4,000 messages. A notice for each write would make as many again.
    let messages = count.0.load(std::sync::atomic::Ordering::Relaxed);
    assert!((4_000..5_500).contains(&messages), "{messages} messages");
    let begin = tokio::time::Instant::now();
    let read = groups[99].1.ensure_linearizable(openraft_core::ReadPolicy::Follower).await.unwrap();
    assert_eq!(begin.elapsed(), Duration::ZERO, "a read does not wait for the next heartbeat");
    tokio::time::sleep(Duration::from_millis(110)).await;
    for (_, follower) in &groups {
        assert_eq!(follower.metrics().borrow().applied, Some(read));
    }
}

#[tokio::test(start_paused = true)]
async fn groups_rest_soon_after_a_write_only_while_many_are_awake() {
    let (mut cluster, count) = (Cluster::default(), Count::default());
    cluster.router.set_faults(count.clone());
    let [first, second, _] = cluster.start_three().await;
    let mut leaders = Vec::new();
    for group in 100..700 {
        leaders.push(first.lead(group).await.unwrap());
        second.join(group, vec![address(1)]).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    let requests_for_a_write = async |leaders: &[Raft<Types>]| {
        count.0.store(0, std::sync::atomic::Ordering::Relaxed);
        for leader in leaders {
            write(leader, 1).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        count.0.load(std::sync::atomic::Ordering::Relaxed) / 2 / leaders.len() as u64
    };
    let (many, few) = (requests_for_a_write(&leaders).await, requests_for_a_write(&leaders[..10]).await);
    assert!(many <= 10 && few >= 30, "{many} with many groups, and {few} with few");
}
