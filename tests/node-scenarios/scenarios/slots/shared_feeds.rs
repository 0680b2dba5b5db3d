//! Many consumers of one feed, which share a reader on each node.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use openraft_adapters::Env;
use openraft_node::{Changes, FollowOptions, KeyedEvent};
use openraft_node_simulation::{CHANGES, Change, Timing};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::feeds::{start_with, timed, write};
use super::last_copies::place;
use super::*;

/// Long enough for the writes, the moves and the slowest consumer.
const FOLLOWS_FOR: Duration = Duration::from_secs(150);

/// What one consumer does.
#[derive(Clone, Copy, Debug)]
struct Habits {
    node: u64,
    starts_after: Duration,
    prefix: Option<&'static str>,
    max_part_bytes: usize,
    /// It stops reading for this long after its first item.
    stall: Duration,
}

impl Habits {
    fn draw(rng: &mut SmallRng) -> Self {
        Self {
            node: *[1, 3].choose(rng).unwrap(),
            starts_after: Duration::from_millis(rng.random_range(0..20_000)),
            prefix: *[None, Some(""), Some("write/"), Some("write/detail"), Some("expiry")]
                .choose(rng)
                .unwrap(),
            max_part_bytes: *[usize::MAX, 1_000].choose(rng).unwrap(),
            stall: *[Duration::ZERO, Duration::ZERO, 15 * SECOND].choose(rng).unwrap(),
        }
    }

    fn wants(&self, event: &Change) -> bool {
        event.key().starts_with(self.prefix.unwrap_or("").as_bytes())
    }

    async fn consume(self, node: Node<Store<Registers>>) -> Vec<Changes<Change>> {
        let env = Env::tokio();
        env.sleep(self.starts_after).await;
        let mut options = FollowOptions::default().in_parts(self.max_part_bytes);
        if let Some(prefix) = self.prefix {
            options = options.prefix(prefix);
        }
        let stream = node.follow_with(CHANGES.of(&moving_key()), 0, options);
        let mut stream = stream.take_until(env.sleep(FOLLOWS_FOR)).boxed();
        let mut items = Vec::new();
        while let Some(item) = stream.next().await {
            items.push(item.unwrap_or_else(|error| panic!("{self:?}: {error}")));
            if items.len() == 1 {
                env.sleep(self.stall).await;
            }
        }
        items
    }

    /// `feed` has all events with their positions.
    fn check(&self, items: &[Changes<Change>], feed: &[(u64, Change)]) {
        let wanted: Vec<_> = feed.iter().copied().filter(|(_, event)| self.wants(event)).collect();
        let mut seen = Vec::new();
        for item in items {
            let position = item.part_of.unwrap_or(item.position);
            seen.extend(item.events.iter().map(|event| (position, *event)));
            assert!(
                item.events.len() <= self.max_part_bytes / 2,
                "{self:?}: an event has at least two bytes"
            );
            assert!(self.prefix.is_some() || !item.events.is_empty(), "{self:?}");
            let up_to_position = wanted.partition_point(|(position, _)| *position <= item.position);
            assert!(
                seen.len() >= up_to_position,
                "{self:?}: resuming at {} would skip events",
                item.position
            );
        }
        assert!(seen == wanted, "{self:?}: {} events instead of {}", seen.len(), wanted.len());
        assert_eq!(
            items.last().map(|item| item.position),
            feed.last().map(|(position, _)| *position),
            "{self:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn quick_slow_and_selective_consumers_get_exactly_their_events_while_the_slot_moves() {
    for (seed, plan) in [(1, None), (2, Some(GroupPlan::new(1, 3)))] {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let cluster = start_with(4, plan).await;
        if plan.is_some() {
            place(&cluster, 1, [2, 3, 4]).await;
        }
        let all_habits: Vec<Habits> = (0..24).map(|_| Habits::draw(rng)).collect();
        let consumers = all_habits
            .iter()
            .map(async |&habits| cluster.on(habits.node, move |node| habits.consume(node)).await.unwrap());
        let writing = async {
            let mut feed = Vec::new();
            for name in 0..100 {
                let details = *[0, 3, 700].choose(rng).unwrap();
                let set = Set { timing: Some(Timing { details, ..Timing::default() }), ..timed(name, None) };
                let position = write(&cluster, 2, set).await;
                feed.push((position, Change::Written(name)));
                feed.extend((0..details).map(|number| (position, Change::Detail(number))));
                sleep(SECOND / 4).await;
            }
            feed
        };
        let moving = async {
            if plan.is_some() {
                sleep(3 * SECOND).await;
                resize(&cluster, 2).await;
                resize(&cluster, 1).await;
            }
        };
        let (all_items, feed, ()) = tokio::join!(join_all(consumers), writing, moving);
        for (habits, items) in all_habits.iter().zip(&all_items) {
            habits.check(items, &feed);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_consumers_make_no_linearizable_reads_and_a_quiet_one_outlasts_the_limit_of_the_feed() {
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        let cluster = start_with(4, plan).await;
        if plan.is_some() {
            place(&cluster, 1, [2, 3, 4]).await;
        }
        let limited =
            Set { timing: Some(Timing { feed_limit: Some(100), ..Timing::default() }), ..timed(0, None) };
        let first = write(&cluster, 1, limited).await;
        let quiet = cluster.on(1, async move |node| {
            let stream =
                node.follow_with(CHANGES.of(&moving_key()), first, FollowOptions::default().prefix("expiry"));
            stream.take_until(Env::tokio().sleep(FOLLOWS_FOR)).collect::<Vec<_>>().await
        });
        let others = async {
            sleep(30 * SECOND).await;
            let before = confirmed_reads(&cluster);
            sleep(60 * SECOND).await;
            let beside_the_consumer = confirmed_reads(&cluster) - before;
            let mut last = first;
            for name in 1..40 {
                last = write(&cluster, 1, timed(name, None)).await;
                sleep(SECOND / 4).await;
            }
            (beside_the_consumer, last)
        };
        let (reports, (reads, last)) = tokio::join!(quiet, others);
        // The nodes make a rare read of their own. A consumer that polled would make one every few seconds.
        assert!(reads <= 2, "{reads} reads in a minute");
        let reports: Vec<_> = reports.unwrap().into_iter().map(Result::unwrap).collect();
        assert!(reports.len() <= 4 && reports.iter().all(|report| report.events.is_empty()), "{reports:?}");
        assert_eq!(reports.last().unwrap().position, last);
    }
}

#[tokio::test(start_paused = true)]
async fn a_feed_ends_soon_if_its_node_is_cut_off_while_it_leads_the_quiescent_group() {
    let cluster = start_with(3, Some(GroupPlan::new(1, 3))).await;
    let position = write(&cluster, 1, timed(1, None)).await;
    sleep(30 * SECOND).await;
    let leads = |node: &Node<Store<Registers>>| {
        let status = node.group(1).unwrap().status();
        status.leader == Some(status.id)
    };
    let leader = (1..=3).find(|id| cluster.look(*id, leads).unwrap()).unwrap();
    let consumer = cluster.on(leader, async move |node| {
        node.follow(CHANGES.of(&moving_key()), position)
            .take_until(Env::tokio().sleep(60 * SECOND))
            .boxed()
            .next()
            .await
    });
    let isolating = async {
        sleep(30 * SECOND).await;
        cluster.partition(&[leader]);
    };
    let (ended, ()) = tokio::join!(consumer, isolating);
    assert!(matches!(ended, Ok(Some(Err(ReadError::NotConfirmed { .. })))), "{ended:?}");
}

/// How many reads the nodes have confirmed, in any group.
fn confirmed_reads(cluster: &Cluster) -> u64 {
    let of_node = |node: &Node<Store<Registers>>| {
        let metrics = node.prometheus();
        let counts = metrics.lines().filter(|line| line.starts_with("raft_read_confirm_seconds_count"));
        counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>()
    };
    (1..=4).map(|id| cluster.look(id, of_node).unwrap()).sum()
}
