//! Checks periodically that deadlines are still expiring, in all groups that this node leads.
//!
//! One task serves the whole node. It reads only local state and counts as no traffic, so idle groups stay quiescent. A
//! group without deadlines is read again only after it has applied something.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_client::ReadError;
use openraft_tables::OverdueDetector;

use super::app::DiskApp;
use super::error::StateError;
use super::reader::DiskReader;
use crate::host::replica::Replica;
use crate::safeguards::overdue::{OverdueDeadlines, OverdueTables};
use crate::state::groups::GroupStates;
use crate::state::{AnyState, downcast};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a group whose queries are stuck may delay the others. It is well below the time after which a tick is overdue.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// What is remembered about a group for as long as this node leads it.
#[derive(Default)]
struct Watch {
    detector: OverdueDetector,
    /// The last applied entry before the last check.
    applied: Option<u64>,
}

/// Starts the task, if the state of `A` consists of tables.
pub(crate) fn watch<A: DiskApp>(node: &Replica, states: GroupStates<A>) {
    if A::TABLES.is_some() {
        node.run_until_closing("overdue-deadlines", |node| run(node, states));
    }
}

async fn run<A: DiskApp>(node: Replica, states: GroupStates<A>) {
    let env = &node.host.env;
    let mut watches = BTreeMap::<u64, Watch>::new();
    loop {
        env.sleep(CHECK_INTERVAL).await;
        let mut earlier = std::mem::take(&mut watches);
        let mut overdue = OverdueTables::new();
        for group in led_groups(&node) {
            let Some(state) = states.get(group) else { continue };
            let watch = earlier.remove(&group).unwrap_or_default();
            let now = env.now().since(node.host.started);
            // A state that cannot be read is reported elsewhere. Its clocks are then watched afresh.
            let checking = env.timeout(READ_TIMEOUT, check::<A>(downcast(state), watch, now));
            let Ok(Ok((watch, tables))) = checking.await else { continue };
            watches.insert(group, watch);
            for table in tables {
                overdue.entry(table).or_default().insert(group);
            }
        }
        *OverdueDeadlines::on(&node.host).0.lock() = overdue;
    }
}

fn led_groups(node: &Replica) -> Vec<u64> {
    let replicas = std::iter::once((0, node.raft.clone())).chain(node.host.running_groups());
    replicas.filter(|(_, raft)| raft.metrics().leads()).map(|(group, _)| group).collect()
}

/// Returns the updated `watch`, and the tables that are overdue in this state.
async fn check<A: DiskApp>(
    reader: Arc<DiskReader<A>>,
    mut watch: Watch,
    now: Duration,
) -> Result<(Watch, BTreeSet<String>), ReadError> {
    let applied = reader.gauges().applied();
    if watch.detector.is_idle() && watch.applied == applied {
        return Ok((watch, BTreeSet::new()));
    }
    watch.applied = applied;
    let checking = reader.on_query_thread(move |state| {
        let opened = state.current()?;
        let found = overdue_tables(opened.database().typed::<A>(), &mut watch.detector, now);
        Ok((watch, state.check_read(&opened, found)?))
    });
    checking.await
}

fn overdue_tables<A: DiskApp>(
    app: &A,
    detector: &mut OverdueDetector,
    now: Duration,
) -> Result<BTreeSet<String>, StateError> {
    let tables_in = A::TABLES.expect("only a state with tables is watched");
    Ok(detector.check(tables_in(&app.view()?), now)?)
}
