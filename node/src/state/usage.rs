//! `UsagePacer`: runs the steps of `raftctl usage` as background work.
//!
//! A node runs one step at a time, however many groups and operators there are, and rests after each.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::Env;
use openraft_client::{Protocol, UsageScan};
use openraft_engine::Timestamp;
use tokio::sync::Mutex;

use super::SharedState;
use crate::base::usage::{ScanError, ScannedStep};

/// A rest is this many times as long as its step. So a busy disk or processor slows the scan down further.
const REST_FACTOR: u32 = 3;
const MIN_REST: Duration = Duration::from_millis(1);
/// Longer rests would make the caller give up on this node.
const MAX_REST: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct UsagePacer {
    /// Locked during a step.
    rests_until: Mutex<Option<Timestamp>>,
}

impl UsagePacer {
    /// Waits for its turn, and runs one step of `scan`.
    pub(crate) async fn step<A: Protocol>(
        &self,
        env: &Env,
        state: SharedState<A>,
        scan: UsageScan,
    ) -> Result<ScannedStep, ScanError> {
        let mut rests_until = self.rests_until.lock().await;
        if let Some(end) = *rests_until {
            env.sleep(end.since(env.now())).await;
        }
        state.check()?;

        let started = env.now();
        let scanned = AssertUnwindSafe(state.clone().scan_usage(scan)).catch_unwind().await;
        let took = env.now().since(started);
        *rests_until = Some(env.now() + (took * REST_FACTOR).clamp(MIN_REST, MAX_REST));

        let (mut scan, end) = scanned.map_err(|_| ScanError::Panicked)??;
        scan.note_step_time(took);
        let gauges = state.gauges();
        Ok(ScannedStep { scan, end, bytes: gauges.size(), disk_bytes: gauges.disk_bytes() })
    }
}
