//! Gives a hash to tables that have none, after a bulk load or a migration.
//!
//! A replica cannot hash its rows when it loads them: the hash covers the history of writes, and replicas load at
//! different points in that history. Instead it asks its leader to write the row [`REHASH`]. At that entry every
//! replica restarts its hash from its rows, even one that already has a hash, so they all continue from the same
//! value. The new hash is committed with the batch, so a crash either keeps both or replays the entry.
//!
//! A rehash must not get a healthy replica fenced. So it is requested only if the application [can use it](would_help),
//! and only once every member has confirmed that it uses the hash of its tables. During a rolling migration, the
//! members that still run the former application would otherwise outvote the others.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use openraft_adapters::{PlanKey, PlanTable};
use openraft_client::WriteError;
use openraft_engine::{ClusterVersion, LogId};
use openraft_tables::View;

use super::error::StateError;
use super::records::Position;
use crate::base::message::LeaderRequest;
use crate::host::replica::Replica;
use crate::plan::local::guards::serving_replica;
use crate::request::submit;
use crate::safeguards::comparison::Comparisons;
use crate::safeguards::comparison::gaps::{Gap, MissingHash};
use crate::safeguards::comparison::round::all_use_table_hashes;

/// An empty row in a group's own plan table. Its generation is the index of the rehash.
const REHASH: PlanKey = (10, 0);

/// An arbitrary value that an application's own hash is unlikely to return.
const PROBE_HASH: u64 = 0x9e37_79b9_7f4a_7c15;

type HashFn = fn(&View) -> Result<Option<u64>, StateError>;
type SnapshotFn = fn(&View, &mut dyn Write) -> Result<(), StateError>;

/// Whether an application with these methods has no hash for `tables`, but would have one after a rehash.
///
/// That requires the default `hash` and `snapshot`, which this recognizes by calling them on empty tables. Another
/// snapshot format would lose the hash again, and need not reproduce the rows byte for byte.
pub(crate) fn would_help(tables: &View, hash: HashFn, snapshot: SnapshotFn) -> bool {
    if tables.hash_of_writes().is_some() || !matches!(hash(tables), Ok(None)) {
        return false;
    }
    holds_for_empty_tables(tables, |probe| matches!(hash(probe), Ok(Some(PROBE_HASH))))
        && has_default_format(tables, snapshot)
}

/// Whether `snapshot` writes the default format, which has all rows byte for byte, including the library's own.
pub(crate) fn has_default_format(tables: &View, snapshot: SnapshotFn) -> bool {
    holds_for_empty_tables(tables, |probe| {
        let mut app_snapshot = Vec::<u8>::new();
        let mut default_snapshot = Vec::<u8>::new();
        snapshot(probe, &mut app_snapshot).is_ok()
            && probe.export(&mut default_snapshot).is_ok()
            && app_snapshot == default_snapshot
    })
}

fn holds_for_empty_tables(tables: &View, condition: impl FnOnce(&View) -> bool) -> bool {
    let probe = tables.empty_with_hash(PROBE_HASH);
    // An application that always starts from an import may panic on empty tables.
    catch_unwind(AssertUnwindSafe(|| condition(&probe))).unwrap_or(false)
}

fn is_enabled(position: &Position) -> bool {
    position.membership.membership.version() >= ClusterVersion::SAFE_RECOVERY
}

/// Whether the entry that was just applied requests a rehash.
pub(super) fn is_due(position: &Position, plan: &PlanTable) -> bool {
    is_enabled(position) && position.applied.is_some_and(|last| plan.generation(REHASH) == Some(last.index))
}

/// What to report if the tables have no hash at `position`. The edit has no effect after any later rehash, so the rows
/// are read only once, however many replicas ask and however often they retry.
pub(super) fn missing_at(position: &Position, plan: &PlanTable) -> MissingHash {
    if !is_enabled(position) {
        return Gap::AwaitsVersion.into();
    }
    if plan.get(REHASH).is_some() {
        // Whatever lost the first hash would lose another one too.
        return Gap::NoHash.into();
    }
    MissingHash { gap: Gap::AwaitsRehash, remedy: Some(plan.edit(REHASH, Some(Vec::new()))) }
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
        if !all_use_table_hashes(node, group, replica.raft.clone()).await {
            continue;
        }
        tracing::info!(group, "the tables have no hash; asking all replicas to hash their rows");
        match submit::request::<LogId<u64>>(&replica, LeaderRequest::ChangePlan(vec![edit])).await {
            Ok(_) => {}
            // The group is probably still reading.
            Err(WriteError::OutcomeUnknown { .. }) => return,
            Err(error) => tracing::warn!(group, %error, "could not request a hash; will retry"),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_tables::{Error, Pool, Store};

    use super::*;

    const HASH: HashFn = |tables| Ok(tables.hash_of_writes());
    const SNAPSHOT: SnapshotFn = |tables, out| Ok(tables.export(out)?);

    #[test]
    fn a_rehash_helps_only_with_the_default_hash_and_snapshot_format() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), &Pool::default(), 1 << 20).unwrap();
        assert!(!would_help(&store.view(), HASH, SNAPSHOT), "new tables already have a hash");

        store.load(|_| Ok::<_, Error>(())).unwrap();
        let tables = store.view();
        assert!(would_help(&tables, HASH, SNAPSHOT));
        assert!(!would_help(&tables, |_| Ok(None), SNAPSHOT));
        assert!(!would_help(&tables, |_| Ok(Some(1)), SNAPSHOT));
        assert!(!would_help(&tables, HASH, |_, out| Ok(out.write_all(b"custom")?)));
        assert!(!would_help(&tables, HASH, |_, _| panic!("a row is missing")));
    }
}
