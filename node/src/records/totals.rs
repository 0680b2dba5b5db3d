//! Counts the requests that have arrived at this node since it started, for the metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_adapters::Durations;
use openraft_core::TimeCounts;

use super::outcome::RequestOutcome;
use super::recorder::{Finished, Kind};
use super::stages::Stage;

#[derive(Default)]
pub(crate) struct Totals {
    by_kind: [KindTotals; Kind::ALL.len()],
}

#[derive(Default)]
struct KindTotals {
    by_outcome: [AtomicU64; RequestOutcome::ALL.len()],
    durations: Durations,
    stage_micros: [AtomicU64; Stage::ALL.len()],
    slow_count: AtomicU64,
}

impl Totals {
    pub(super) fn record(&self, kind: Kind, request: &Finished<'_>, is_slow: bool) {
        let totals = &self.by_kind[kind as usize];
        totals.by_outcome[request.outcome as usize].fetch_add(1, Ordering::Relaxed);
        let Some(latency) = request.latency() else { return };
        totals.durations.add(1, latency);
        for stage in Stage::ALL {
            let micros = request.times.get(stage).as_micros() as u64;
            if micros > 0 {
                totals.stage_micros[stage as usize].fetch_add(micros, Ordering::Relaxed);
            }
        }
        if is_slow {
            totals.slow_count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn count(&self, kind: Kind, outcome: RequestOutcome) -> u64 {
        self.by_kind[kind as usize].by_outcome[outcome as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn durations(&self, kind: Kind) -> TimeCounts {
        TimeCounts::from(&self.by_kind[kind as usize].durations)
    }

    pub(crate) fn time_in(&self, kind: Kind, stage: Stage) -> Duration {
        Duration::from_micros(
            self.by_kind[kind as usize].stage_micros[stage as usize].load(Ordering::Relaxed),
        )
    }

    pub(crate) fn slow_count(&self, kind: Kind) -> u64 {
        self.by_kind[kind as usize].slow_count.load(Ordering::Relaxed)
    }
}
