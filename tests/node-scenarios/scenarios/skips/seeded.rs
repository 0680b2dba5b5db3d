//! Skips under random crashes, partitions and changes of builds.
//!
//! Whether the command is skipped in the end depends on the seed. Either way, all replicas must agree, and every answer to a
//! linearizable read on a voter must be part of that history. Set `SKIP_SEEDS` to run more seeds.

use openraft_adapters::simulation::sleep;
use openraft_node::recovery::SkipState;
use openraft_node::{Consistency, Node};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::fragile::{Append, FAILS, Fragile, InMemory, InTables};
use super::site::{Site, eventually, request_for};
use crate::SECOND;

const STEPS: u64 = 40;
/// The names that clients write begin here, so that none of them fails.
const FIRST_NAME: u64 = 100;

/// What clients and the operator have been told.
#[derive(Debug, Default)]
struct Observed {
    acknowledged: Vec<u64>,
    reads: Vec<Vec<u64>>,
    was_skipped: bool,
}

async fn take_step<A: Fragile>(site: &Site<A>, rng: &mut SmallRng, step: u64, observed: &mut Observed) {
    let id = rng.random_range(1..=3);
    match rng.random_range(0..20) {
        0..3 => {
            site.cluster.crash(id);
            site.cluster.launch(id);
        }
        3 => site.deploy_fix([id]),
        4 => site.cluster.partition(&[id]),
        5..7 => site.cluster.heal(),
        7..14 => observed.was_skipped |= act_as_operator(site, id).await,
        14..17 => {
            let client = site.cluster.client().group(site.group).within(SECOND);
            if client.write(Append::One(FIRST_NAME + step)).await.is_ok() {
                observed.acknowledged.push(FIRST_NAME + step);
            }
        }
        _ => observed.reads.extend(site.names_on(id, Consistency::Linearizable).await),
    }
    sleep(SECOND * rng.random_range(0..600) / 1_000).await;
}

/// Returns whether node `id` reports that the command was skipped.
async fn act_as_operator<A: Fragile>(site: &Site<A>, id: u64) -> bool {
    if site.group == 0 && site.skip_if_stopped(id).await.is_some() {
        return false;
    }
    let group = site.group;
    let skip = async move |node: Node<A>| {
        let request = request_for(&node.failed_command(group).await?);
        node.skip_command(group, request).await.ok()?;
        sleep(SECOND).await;
        node.skip_command(group, request).await.ok()
    };
    matches!(site.cluster.on(id, skip).await, Ok(Some(found)) if found.state == SkipState::Skipped)
}

/// Returns whether the command was skipped.
async fn run<A: Fragile>(seed: u64) -> bool {
    let mut rng = SmallRng::seed_from_u64(seed);
    let site = if rng.random() { Site::<A>::planned(seed).await } else { Site::<A>::unsharded(seed).await };
    site.poison(Append::One(FAILS)).await;
    let mut observed = Observed::default();
    for step in 0..STEPS {
        take_step(&site, &mut rng, step, &mut observed).await;
    }

    // With the fix everywhere, every replica must get to the end, whatever it has promised.
    site.cluster.heal();
    site.deploy_fix(1..=3);
    let last = FIRST_NAME + STEPS;
    eventually(async || site.write(Append::One(last)).await).await;
    let history = eventually(async || site.names_on(1, Consistency::Linearizable).await).await;
    site.expect_on(1..=3, &history).await;

    let was_skipped = !history.contains(&FAILS);
    let is_consistent = observed.acknowledged.iter().all(|name| history.contains(name))
        && observed.reads.iter().all(|read| history.starts_with(read))
        && (was_skipped || !observed.was_skipped);
    assert!(is_consistent, "seed {seed}: {history:?}, but {observed:?}");
    was_skipped
}

#[tokio::test(start_paused = true)]
async fn all_replicas_skip_a_command_or_none_does() {
    let seeds = std::env::var("SKIP_SEEDS").map_or(12, |seeds| seeds.parse().unwrap());
    let mut outcomes = Vec::new();
    for seed in 0..seeds {
        println!("seed {seed}");
        outcomes.push(if seed % 2 == 0 { run::<InTables>(seed).await } else { run::<InMemory>(seed).await });
    }
    assert!(
        outcomes.contains(&true) && outcomes.contains(&false),
        "the seeds reach only one end: {outcomes:?}"
    );
}
