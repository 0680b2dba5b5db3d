//! Gives a hash to tables that have none, after a bulk load, a migration or a snapshot in the application's format.
//!
//! A replica cannot hash its rows when it loads them: the hash covers the history of writes, and replicas load at
//! different points in that history. Instead it asks its leader to write the row [`REHASH`]. At that entry every
//! replica restarts its hash from its rows, even one that already has a hash, so they all continue from the same
//! value. The new hash is committed with the batch, so a crash either keeps both or replays the entry.

use std::time::Duration;

use openraft_adapters::{PlanKey, PlanTable};
use openraft_client::WriteError;
use openraft_engine::{ClusterVersion, LogId};

use super::records::Position;
use crate::base::message::LeaderRequest;
use crate::host::replica::Replica;
use crate::plan::guards::serving_replica;
use crate::request::submit;
use crate::safeguards::comparison::Comparisons;
use crate::safeguards::comparison::gaps::{Gap, MissingHash};

/// An empty row in a group's own plan table. Its generation is the index of the last rehash.
const REHASH: PlanKey = (10, 0);

fn is_enabled(position: &Position) -> bool {
    position.membership.membership.version() >= ClusterVersion::SAFE_RECOVERY
}

/// Whether the entry that was just applied orders a rehash.
pub(super) fn is_due(position: &Position, plan: &PlanTable) -> bool {
    is_enabled(position) && position.applied.is_some_and(|last| plan.generation(REHASH) == Some(last.index))
}

/// What to report if the tables have no hash at `position`. The edit has no effect after any later rehash, so the rows
/// are read only once, however many replicas ask and however often they retry.
pub(super) fn missing_at(position: &Position, plan: &PlanTable) -> MissingHash {
    match is_enabled(position) {
        true => MissingHash { gap: Gap::AwaitsRehash, remedy: Some(plan.edit(REHASH, Some(Vec::new()))) },
        false => Gap::AwaitsVersion.into(),
    }
}

/// Starts the task that requests a rehash for each replica that needs one. It checks after every `pause`.
pub(crate) fn start_requesting(replica: &Replica, pause: Duration) {
    replica.run_until_closing("rehash", |node| async move {
        loop {
            node.host.env.sleep(pause).await;
            request_rehashes(&node).await;
        }
    });
}

/// Handles one group at a time, because a group applies nothing else while it reads its rows.
async fn request_rehashes(node: &Replica) {
    for (group, missing) in Comparisons::on(&node.host).missing_hashes() {
        let Some(edit) = missing.remedy else { continue };
        let replica = if group == 0 { Some(node.borrowed()) } else { serving_replica(&node.host, group) };
        let Some(replica) = replica else { continue };
        tracing::info!(group, "the tables have no hash; asking all replicas to hash their rows");
        match submit::request::<LogId<u64>>(&replica, LeaderRequest::ChangePlan(vec![edit])).await {
            Ok(_) => {}
            // The group is probably still reading.
            Err(WriteError::OutcomeUnknown { .. }) => return,
            Err(error) => tracing::warn!(group, %error, "could not request a hash; will retry"),
        }
    }
}
