//! The leader job that writes the ticks for all tables of deadlines in its group.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::system::random;
use openraft_tables::{Next, Tick, Ticker, View};

use super::leader::Leader;
use crate::state::disk::reader::DiskReader;
use crate::state::downcast;
use crate::tables::{Store, TableApp};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// See [`NodeBuilder::expiry`](crate::NodeBuilder::expiry). It reads only the local state, so a group without deadlines can quiesce.
pub(crate) async fn run<A: TableApp>(leader: Leader<Store<A>>, command: fn(Tick) -> A::Command) {
    let (mut ticker, mut is_failing) = (Ticker::default(), false);
    let (env, started) = (&leader.env, leader.env.now());
    loop {
        let applied = leader.state.gauges().applied().unwrap_or(0);
        let round = async {
            let reader: Arc<DiskReader<Store<A>>> = downcast(leader.state.clone());
            let clocks = reader
                .read_with(|tables: &View| Ok(tables.clocks()?))
                .await
                .map_err(|error| error.to_string())?;
            let mark = u128::from_le_bytes(random().map_err(|error| error.to_string())?) as u64;
            match ticker.next(clocks, env.now().since(started), mark) {
                Next::Write(tick) => {
                    leader.write(command(tick.clone())).await.map_err(|error| error.to_string())?;
                    ticker.note_applied(tick);
                }
                Next::Wait { at_least, at_most } => {
                    env.sleep(at_least).await;
                    match at_most {
                        Some(at_most) => {
                            _ = env.timeout(at_most - at_least, leader.applied_beyond(applied)).await
                        }
                        None => _ = leader.applied_beyond(applied).await,
                    }
                }
            }
            Ok::<_, String>(())
        };
        match round.await {
            Ok(()) => is_failing = false,
            Err(reason) => {
                env.sleep(RETRY_INTERVAL).await;
                // If the term had ended, this job would have been dropped by now.
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(group = leader.group(), reason, "deadlines cannot expire for now");
                }
            }
        }
    }
}
