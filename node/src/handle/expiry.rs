//! The leader job that writes ticks, which expire the deadlines in all of its group's tables.

use std::time::Duration;

use openraft_adapters::system::random;
use openraft_engine::Timestamp;
use openraft_tables::{Next, Tick, Ticker, View};

use super::leader::Leader;
use crate::tables::{Store, TableApp};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What the job remembers during its term.
struct Job {
    ticker: Ticker,
    started: Timestamp,
    /// An upper bound of the replica's count of clients' commands when the term began.
    commands_at_start: i64,
}

impl Job {
    fn new<A: TableApp>(leader: &Leader<Store<A>>) -> Self {
        let ticker = match leader.last_cut() {
            Some(cut) => Ticker::after_cut(cut.resumed_at),
            None => Ticker::default(),
        };
        let commands_at_start = *leader.state.gauges().traffic.client_commands().end();
        Self { ticker, started: leader.env.now(), commands_at_start }
    }
}

/// See [`NodeBuilder::expiry`](crate::NodeBuilder::expiry). The job reads only the local state, so a group
/// without deadlines can quiesce.
pub(crate) async fn run<A: TableApp>(leader: Leader<Store<A>>, command: fn(Tick) -> A::Command) {
    let mut job = Job::new(&leader);
    let mut is_failing = false;
    loop {
        match tick_or_wait(&leader, command, &mut job).await {
            Ok(()) => is_failing = false,
            Err(reason) => {
                leader.env.sleep(RETRY_INTERVAL).await;
                // If the term had ended, this job would have been dropped by now.
                if !is_failing {
                    is_failing = true;
                    tracing::warn!(group = leader.group(), reason, "deadlines cannot expire for now");
                }
            }
        }
    }
}

/// Writes a tick if one is due. Otherwise waits until one may be.
async fn tick_or_wait<A: TableApp>(
    leader: &Leader<Store<A>>,
    command: fn(Tick) -> A::Command,
    job: &mut Job,
) -> Result<(), String> {
    let Job { ticker, started, commands_at_start } = job;
    let env = &leader.env;
    let applied = leader.state.gauges().applied().unwrap_or(0);
    let reader = leader.reader();
    let clocks =
        reader.read_with(|tables: &View| Ok(tables.clocks()?)).await.map_err(|error| error.to_string())?;
    let mark = u128::from_le_bytes(random().map_err(|error| error.to_string())?) as u64;
    let commands_now = *leader.state.gauges().traffic.client_commands().start();
    if commands_now > *commands_at_start {
        ticker.note_client_write();
    }
    match ticker.next(clocks, env.now().since(*started), mark) {
        Next::Write(tick) => {
            leader.write(command(tick.clone())).await.map_err(|error| error.to_string())?;
            ticker.note_applied(tick);
            let applied_now = leader.state.gauges().applied().unwrap_or(0);
            ticker.note_concurrent_writes(applied_now.saturating_sub(applied + 1));
        }
        Next::Wait { at_least, at_most } => {
            env.sleep(at_least).await;
            match at_most {
                Some(at_most) => _ = env.timeout(at_most - at_least, leader.applied_beyond(applied)).await,
                None => _ = leader.applied_beyond(applied).await,
            }
        }
    }
    Ok(())
}
