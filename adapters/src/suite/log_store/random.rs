//! Random histories: all kinds of writes in random order. The store is compared with the model on the way and
//! at the end.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::LogStoreHarness;
use super::fixture::{Fixture, NO_LIMIT};
use crate::{EntryPayload, RaftTypeConfig};

/// The number of steps in a history.
const STEPS: u32 = 120;

/// Runs [`random_history`] once for each seed.
///
/// # Panics
/// If the store breaks a rule. The message names the seed and the step.
pub async fn random_histories<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H, seeds: Range<u64>) {
    for seed in seeds {
        random_history(harness, seed).await;
    }
}

/// Runs one history of random writes, reads and restarts. The same seed gives the same history.
///
/// # Panics
/// If the store breaks a rule. The message names the seed and the step.
pub async fn random_history<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut fixture = Fixture::begin(harness, "random_history").await;
    // A leader of an earlier term never appends again.
    let mut term = 1;
    if rng.random_bool(0.8) {
        fixture.append_initial_membership();
    }
    for step in 0..STEPS {
        fixture.context = format!("random_history, seed {seed}, step {step}");
        let first = fixture.model.first_index();
        let next = fixture.model.next_index();
        match rng.random_range(0..100) {
            0..40 => {
                if rng.random_bool(0.2) {
                    term += 1;
                }
                let count =
                    if rng.random_bool(0.1) { rng.random_range(50..300) } else { rng.random_range(1..9) };
                let mut payloads = Vec::new();
                for _ in 0..count {
                    payloads.push(match rng.random_range(0..20) {
                        0 => EntryPayload::Blank,
                        1 => fixture.membership(1..rng.random_range(2..9)),
                        _ => fixture.proposal(rng.random_range(0..300)),
                    });
                }
                let entries = fixture.entries(term, payloads);
                fixture.append(entries);
            }
            40..52 => {
                // Usually truncate a few of the newest entries, as real nodes do; sometimes up to the whole
                // log.
                let lowest = if rng.random_bool(0.8) { next.saturating_sub(12).max(first) } else { first };
                fixture.truncate(rng.random_range(lowest..=next));
                term += 1;
            }
            52..62 if next > first => fixture.purge_to_index(rng.random_range(first..next)),
            62..64 => {
                term += 1;
                fixture.purge(fixture.log_id(term, term % 3, next + rng.random_range(0..20)));
            }
            64..72 => fixture.save_vote(fixture.vote(term, rng.random_range(1..4), rng.random())),
            72..80 => {
                if let Some(last) = fixture.model.last_log_id() {
                    fixture.save_committed(last);
                }
            }
            80..94 => {
                let start = rng.random_range(first.saturating_sub(2)..next + 2);
                let end = start + rng.random_range(1..40);
                let limit = if rng.random() { NO_LIMIT } else { rng.random_range(0..20_000) };
                // A read whose end is after the last entry may reach it or not, depending on the limit in
                // bytes. So do not test that.
                let end = if limit == NO_LIMIT { end } else { end.min(next).max(start + 1) };
                fixture.check_read(start..end, limit).await;
            }
            94..97 => fixture.settle().await,
            97.. => fixture.reopen().await,
            _ => fixture.check_reads().await,
        }
    }
    fixture.context = format!("random_history, seed {seed}, at its end");
    fixture.check_reads().await;
    fixture.reopen().await;
}
