//! A latency histogram that nodes can send to each other and add up.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// With this many buckets for each doubling, a percentile is off by less than 5 %.
const BUCKETS_PER_DOUBLING: f64 = 8.0;

/// The weight of each bucket that has any.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Histogram(BTreeMap<u16, f64>);

impl Histogram {
    pub(super) fn add(&mut self, latency: Duration, weight: f64) {
        let micros = (latency.as_secs_f64() * 1e6).max(1.0);
        let bucket = (micros.log2() * BUCKETS_PER_DOUBLING).round() as u16;
        *self.0.entry(bucket).or_default() += weight;
    }

    pub(super) fn add_scaled(&mut self, other: &Self, factor: f64) {
        for (bucket, weight) in &other.0 {
            *self.0.entry(*bucket).or_default() += weight * factor;
        }
    }

    pub(super) fn weight(&self) -> f64 {
        self.0.values().sum()
    }

    /// The latency in milliseconds that this `share` of the weight does not exceed. `None` if there is no weight.
    pub(super) fn quantile_ms(&self, share: f64) -> Option<f64> {
        let mut remaining = self.weight() * (1.0 - share);
        for (bucket, weight) in self.0.iter().rev() {
            remaining -= weight;
            if remaining < 0.0 {
                let micros = (f64::from(*bucket) / BUCKETS_PER_DOUBLING).exp2();
                return Some(micros.round() / 1e3);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_added_histograms_are_within_five_percent() {
        let mut halves = [Histogram::default(), Histogram::default()];
        for ms in 1..=1_000 {
            halves[ms / 700].add(Duration::from_millis(ms as u64), 1.0);
        }
        let mut all = Histogram::default();
        assert_eq!(all.quantile_ms(0.5), None);
        for half in &halves {
            all.add_scaled(half, 0.1);
        }
        for share in [0.01, 0.5, 0.99, 1.0] {
            let ratio = all.quantile_ms(share).unwrap() / (share * 1_000.0);
            assert!((0.95..1.05).contains(&ratio), "{share}: {ratio}");
        }
    }
}
