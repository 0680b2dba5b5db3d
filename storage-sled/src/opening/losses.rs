//! Detects lost data when a directory is opened, beyond what the log store detects itself. A store with such a
//! loss is rolled back.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use openraft_adapters::engine::StoreId;
use openraft_adapters::{RaftLogStorage, RaftTypeConfig, ReplicaOf};
use openraft_log_store::LogStore;

use crate::db::database::Database;
use crate::db::format::{self, Corruption};
use crate::db::high_water_mark::{self, Latest};
use crate::db::tally::Tally;
use crate::db::tree::Tree;
use crate::directory::error::OpenError;
use crate::directory::names;
use crate::snapshot::dir::FoundSnapshots;

/// Returns the `opened` database, or the reason why it counts as lost: sled cannot open it, or cannot read the
/// values that every start needs.
pub(crate) fn usable_database(
    opened: Result<Database, OpenError>,
) -> Result<Result<Database, String>, OpenError> {
    match opened {
        Ok(db) => {
            let read = catch_unwind(AssertUnwindSafe(|| read_essentials(&db)));
            Ok(read
                .unwrap_or_else(|_| Err("sled panicked while reading the database".to_owned()))
                .map(|()| db))
        }
        Err(OpenError::Damaged { what, .. }) => Ok(Err(what)),
        Err(error) => Err(error),
    }
}

/// Only verifies checksums. A value that is intact, but has other types or a newer format, is not lost.
fn read_essentials(db: &Tree) -> Result<(), String> {
    let identity = db.get(format::IDENTITY).map_err(unreadable)?;
    let identity = identity.ok_or("cannot read its identity: it is missing from the database")?;
    check_intact(format::IDENTITY, &identity)?;
    for peer in db.scan_prefix(format::peer_prefix()) {
        let (key, value) = peer.map_err(unreadable)?;
        check_intact(&key, &value)?;
    }
    db.scan_prefix(format::group_prefix()).try_for_each(|record| record.map(drop)).map_err(unreadable)
}

fn unreadable(error: sled::Error) -> String {
    format!("cannot read its database: {error}")
}

fn check_intact(key: &[u8], value: &[u8]) -> Result<(), String> {
    match format::unseal(key, value) {
        Ok(_) | Err(Corruption::Newer(_)) => Ok(()),
        Err(corruption) => Err(format!("cannot read its identity: {corruption}")),
    }
}

/// Compares the database with its high-water mark. Returns the mark if they agree, or else describes the loss.
pub(crate) fn compare_with_high_water_mark(
    dir: &Path,
    db: &Tree,
) -> Result<Result<Latest, String>, OpenError> {
    let latest =
        high_water_mark::read(dir).map_err(|e| OpenError::io(dir, "reading its high-water mark", e))?;
    Ok(match latest {
        Some(latest) => Tally::loss(db, latest.batches).map_or(Ok(latest), Err),
        None => Err(format!(
            "the file {} is corrupt or missing, so db may be an older copy",
            names::HIGH_WATER_MARK_FILE
        )),
    })
}

/// Looks for a replica that has a log but no record. The record is written before the log and removed after it,
/// so this means that the database has lost writes. It is the only sign of that if the database has no
/// high-water mark, or was restored together with it.
///
/// An application may also use logs without any records. This node then has the directory's store id in every
/// group, whereas a replica with a record has its own store id.
pub(crate) fn find_missing_record<C: RaftTypeConfig>(
    db: &Tree,
    logs: &LogStore<C>,
    snapshots: &FoundSnapshots<C>,
    me: ReplicaOf<C>,
) -> Option<String> {
    if store_id_in_membership(logs, snapshots, 0, &me.node_id) != Some(me.store_id) {
        return None;
    }
    let group = logs.groups().into_iter().find(|&group| {
        let has_record = db.contains_key(format::group(group)).unwrap_or(false);
        !has_record
            && store_id_in_membership(logs, snapshots, group, &me.node_id)
                .is_some_and(|store_id| store_id != me.store_id)
    })?;
    Some(format!("group {group} has a log, but its record is missing from the file db"))
}

/// The store id of `node_id` in the latest membership of `group`, from its log or its snapshot.
fn store_id_in_membership<C: RaftTypeConfig>(
    logs: &LogStore<C>,
    snapshots: &FoundSnapshots<C>,
    group: u64,
    node_id: &C::NodeId,
) -> Option<StoreId> {
    let snapshot = snapshots.found.get(&group).and_then(|found| found.current.as_ref());
    let in_snapshot = snapshot.map(|file| file.manifest.meta.membership.clone());
    let memberships = logs.log(group).last_membership().into_iter().chain(in_snapshot);
    let latest = memberships.max_by_key(|stored| stored.log_id)?;
    latest.membership.nodes().get(node_id).map(|member| member.store_id)
}
