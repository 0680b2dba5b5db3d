//! Deadlines, change feeds and the node's own sessions, with and without a plan.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use openraft_adapters::Env;
use openraft_node::Changes;
use openraft_node_simulation::{CHANGES, Change, Timing};

use super::last_copies::place;
use super::*;

pub(super) async fn start_with(nodes: u64, plan: Option<GroupPlan>) -> Cluster {
    let cluster = Cluster::start_on_disk(nodes, 1, Registers::open, move |_, builder| {
        plan.into_iter().fold(builder, |builder, plan| builder.plan(plan)).expiry(Set::tick).serve_clients()
    })
    .await;
    if plan.is_some() {
        until_keys_are_checked(&cluster).await;
    }
    cluster
}

pub(super) fn timed(name: u64, ttl: Option<Duration>) -> Set {
    Set { timing: Some(Timing { ttl, ..Timing::default() }), ..Set::of(&moving_key(), name) }
}

pub(super) async fn write(cluster: &Cluster, id: u64, set: Set) -> u64 {
    cluster.on(id, async |node| node.write_once(set).await).await.unwrap().unwrap().version
}

/// The next `count` items of the feed on node `id`, or those that come within five minutes.
pub(super) async fn follow(
    cluster: &Cluster,
    id: u64,
    after: u64,
    count: usize,
) -> Vec<Result<(u64, Change), ReadError>> {
    let first = |changes: Changes<Change>| (changes.position, changes.events[0]);
    let follow = async move |node: Node<Store<Registers>>| {
        let items =
            node.follow(CHANGES.of(&moving_key()), after).take_until(Env::tokio().sleep(300 * SECOND));
        items.take(count).map(|item| item.map(first)).collect().await
    };
    cluster.on(id, follow).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_take_effect_once_and_reach_a_consumer_in_order_while_leaders_die() {
    // With the plan, node 1 has no replica of the key's group.
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        let cluster = start_with(5, plan).await;
        let group = u64::from(plan.is_some());
        if plan.is_some() {
            place(&cluster, 1, [3, 4, 5]).await;
        }
        let writer = async |first: u64| {
            for name in first..first + 25 {
                write(&cluster, 1, timed(name, None)).await;
                sleep(SECOND / 4).await;
            }
        };
        let kill = async {
            for _ in 0..2 {
                sleep(SECOND).await;
                cluster
                    .on(3, async move |node| node.group(group).unwrap().transfer_leader(Some(4)).await)
                    .await
                    .unwrap()
                    .unwrap();
                // The next write reaches the followers, and its reply is lost.
                cluster.machine(4).disk().cut_power_after(3);
                sleep(2 * SECOND).await;
                cluster.crash(4);
                cluster.restart(4).await.unwrap();
            }
        };
        let (seen, ..) =
            tokio::join!(follow(&cluster, 1, 0, 200), join_all((0..8).map(|n| writer(25 * n))), kill);
        let writes = read(&cluster, &moving_key()).await.writes;
        assert_eq!(
            seen,
            Vec::from_iter(writes.iter().map(|(name, version)| Ok((*version, Change::Written(*name)))))
        );
        let mut names = names(&cluster, &moving_key()).await;
        names.sort();
        assert_eq!(names, Vec::from_iter(0..200));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_and_its_consumer_move_with_their_slot_and_a_renewal_postpones_the_expiry() {
    let cluster = start_with(3, Some(GroupPlan::new(1, 3))).await;
    write(&cluster, 1, timed(1, Some(2 * SECOND))).await;
    sleep(SECOND).await;
    let begun = cluster.world().age();
    let position = write(&cluster, 2, timed(2, Some(30 * SECOND))).await;
    let consumer = async { (follow(&cluster, 3, position, 1).await, cluster.world().age() - begun) };
    let moves = async {
        resize(&cluster, 2).await;
        cluster.world().age() - begun
    };
    let ((seen, expired_after), moved_after) = tokio::join!(consumer, moves);
    assert!(matches!(seen[..], [Ok((at, Change::Expired(2)))] if at > position), "{seen:?}");
    // The clocks drift by a hundredth.
    assert!(
        moved_after < 20 * SECOND && (29.7..39.0).contains(&expired_after.as_secs_f64()),
        "{moved_after:?}, {expired_after:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_consumer_is_told_that_it_fell_behind_or_is_ahead_or_that_a_restore_cut_its_history() {
    for plan in [None, Some(GroupPlan::new(2, 3))] {
        let cluster = start_with(3, plan).await;
        let limited =
            Set { timing: Some(Timing { feed_limit: Some(30), ..Timing::default() }), ..timed(1, None) };
        let first = write(&cluster, 1, limited).await;
        let second = write(&cluster, 1, timed(2, None)).await;
        let kept = write(&cluster, 1, timed(3, Some(60 * SECOND))).await;
        // Until node 1 has applied the last write, it still has the second event.
        sleep(SECOND).await;
        assert_eq!(follow(&cluster, 1, first, 9).await, [Err(ReadError::FellBehind { trimmed: second })]);
        let ahead = follow(&cluster, 2, kept + 1_000, 9).await;
        assert!(
            matches!(&ahead[..], [Err(ReadError::Refused { reason })] if reason.contains("ahead")),
            "{ahead:?}"
        );

        let taken = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
        let lost = write(&cluster, 1, timed(4, None)).await;
        restore(&cluster, &taken).await.unwrap();
        super::last_copies::until_served(&cluster, &moving_key()).await;
        assert!(matches!(follow(&cluster, 1, lost, 9).await[..], [Err(ReadError::HistoryCut(_))]));
        // Without a client's write, the deadline stands still for five minutes.
        sleep(120 * SECOND).await;
        assert!(
            matches!(follow(&cluster, 1, kept, 1).await[..], [Ok((at, Change::Expired(3)))] if at > lost)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_feed_ends_when_its_node_is_cut_off_or_shuts_down() {
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        let cluster = start_with(3, plan).await;
        let position = write(&cluster, 1, timed(1, None)).await;
        let disturb = async {
            sleep(SECOND).await;
            cluster.shutdown(2).await;
            cluster.partition(&[1]);
        };
        let on_2 =
            cluster.on(2, async move |node| node.follow(CHANGES.of(&moving_key()), position).next().await);
        let (cut_off, closed, ()) = tokio::join!(follow(&cluster, 1, position, 9), on_2, disturb);
        assert!(matches!(cut_off[..], [Err(ReadError::NotConfirmed { .. })]), "{cut_off:?}");
        assert!(matches!(closed, Ok(Some(Err(ReadError::Unavailable { .. })))), "{closed:?}");
    }
}
