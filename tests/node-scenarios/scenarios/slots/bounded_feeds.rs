//! Deleted feeds, and the common limit of a group's feeds.

use openraft_node::tables::View;
use openraft_node_simulation::{CHANGES, Change, Timing};

use super::feeds::{follow, start_with, timed, write};
use super::*;

const LIMIT_BYTES: u64 = 2_000;

async fn start_limited(plan: Option<GroupPlan>, version: ClusterVersion) -> Cluster {
    let cluster = Cluster::start_on_disk(3, 1, Registers::open, move |_, builder| {
        let builder =
            builder.feed_limit(LIMIT_BYTES, [CHANGES.into()]).first_version(version).serve_clients();
        plan.into_iter().fold(builder, |builder, plan| builder.plan(plan))
    })
    .await;
    if plan.is_some() {
        until_keys_are_checked(&cluster).await;
    }
    cluster
}

/// The size of the events in a replica of `group`, and the hash of its tables.
async fn measure(cluster: &Cluster, id: u64, group: u64) -> (u64, Option<u64>) {
    let read = |tables: &View| {
        Ok((tables.survey_feeds(&[CHANGES.into()], u64::MAX)?.remaining_bytes, tables.hash_of_writes()))
    };
    let reading = async move |node: Node<Store<Registers>>| {
        node.group(group).unwrap().read_with(Consistency::Linearizable, read).await
    };
    cluster.on(id, reading).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_deletion_ends_a_waiting_consumer_and_one_that_returns_after_the_feed_was_created_again() {
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        let cluster = start_with(3, plan).await;
        let first = write(&cluster, 1, timed(1, None)).await;
        let deleting = async {
            sleep(10 * SECOND).await;
            let timing = Some(Timing { deletes_feed: true, ..Timing::default() });
            write(&cluster, 1, Set { timing, ..timed(2, None) }).await
        };
        let (waited, deleted) = tokio::join!(follow(&cluster, 2, first, 1), deleting);
        assert_eq!(waited, [Err(ReadError::FellBehind { trimmed: deleted })]);

        if plan.is_some() {
            resize(&cluster, 2).await;
        }
        let again = write(&cluster, 1, timed(3, None)).await;
        assert_eq!(follow(&cluster, 3, first, 1).await, [Err(ReadError::FellBehind { trimmed: deleted })]);
        assert_eq!(follow(&cluster, 3, deleted, 1).await, [Ok((again, Change::Written(3)))]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_oldest_events_of_all_keys_make_way_while_slots_move_and_a_consumer_that_saw_them_resumes() {
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        let cluster = start_limited(plan, ClusterVersion::SHARED_FEEDS).await;
        let first = write(&cluster, 1, timed(0, None)).await;
        let writing = async {
            for name in 1..200 {
                let timing = Some(Timing { details: 3, ..Timing::default() });
                write(&cluster, 1, Set { timing, ..Set::of(&format!("other {}", name % 50), name) }).await;
                sleep(SECOND / 10).await;
            }
        };
        let moving = async {
            if plan.is_some() {
                sleep(3 * SECOND).await;
                resize(&cluster, 2).await;
                resize(&cluster, 1).await;
            }
        };
        tokio::join!(writing, moving);
        sleep(10 * SECOND).await;

        let group = u64::from(plan.is_some());
        let (bytes, hash) = measure(&cluster, 1, group).await;
        assert!((LIMIT_BYTES * 3 / 4..=LIMIT_BYTES).contains(&bytes), "{bytes}");
        assert_eq!(measure(&cluster, 2, group).await, (bytes, hash));
        assert_eq!(follow(&cluster, 2, 0, 1).await, [Err(ReadError::FellBehind { trimmed: first })]);
        let next = write(&cluster, 1, timed(200, None)).await;
        assert_eq!(follow(&cluster, 2, first, 1).await, [Ok((next, Change::Written(200)))]);
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_trimmed_until_the_cluster_version_has_been_raised() {
    let cluster = start_limited(None, ClusterVersion::LARGE_SLOTS).await;
    let timing = Some(Timing { details: 500, ..Timing::default() });
    write(&cluster, 1, Set { timing, ..timed(1, None) }).await;
    sleep(10 * SECOND).await;
    assert!(measure(&cluster, 1, 0).await.0 > LIMIT_BYTES);

    cluster.on(1, async |node| node.raise_version(None).await).await.unwrap().unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(measure(&cluster, 1, 0).await.0, 0);
}
