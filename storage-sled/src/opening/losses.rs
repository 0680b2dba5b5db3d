//! What an opening finds missing in a directory, beyond what the log store notices itself. A store with such
//! a loss is set back (rolled back).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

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

/// Returns the database that was `opened`, or else why it is lost: sled cannot open it, or cannot read what
/// every start needs.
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

/// Nothing is decoded: a value that is whole, but of other types or of a newer release, is not lost.
fn read_essentials(db: &Tree) -> Result<(), String> {
    let unreadable = |error: sled::Error| format!("cannot read its database: {error}");
    let check = |key: &[u8], value: &[u8]| match format::unseal(key, value) {
        Ok(_) | Err(Corruption::Newer(_)) => Ok(()),
        Err(corruption) => Err(format!("cannot read its identity: {corruption}")),
    };
    let identity = db.get(format::IDENTITY).map_err(unreadable)?;
    check(format::IDENTITY, &identity.ok_or("cannot read its identity: it is missing from the database")?)?;
    for peer in db.scan_prefix(format::peer_prefix()) {
        let (key, value) = peer.map_err(unreadable)?;
        check(&key, &value)?;
    }
    db.scan_prefix(format::group_prefix()).try_for_each(|record| record.map(drop)).map_err(unreadable)
}

/// Compares the database of a directory that has evidence with it. Returns the evidence, or else the loss.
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

/// Finds a replica that has a log and no record: the record is written before the log, and removed after it.
/// Only this shows a database that is behind if it has no evidence, or was put back together with it.
///
/// A program may also use logs without any records. Then this node has the directory's store id in every
/// group, whereas a replica with a record has a store id of its own.
pub(crate) fn find_missing_record<C: RaftTypeConfig>(
    db: &Tree,
    logs: &LogStore<C>,
    snapshots: &FoundSnapshots<C>,
    me: ReplicaOf<C>,
) -> Option<String> {
    let store_in = |group: u64| {
        let snapshot = snapshots.found.get(&group).and_then(|found| found.current.as_ref());
        let in_snapshot = snapshot.map(|file| file.manifest.meta.membership.clone());
        let stated = logs.log(group).last_membership().into_iter().chain(in_snapshot);
        let last = stated.max_by_key(|stored| stored.log_id)?;
        last.membership.nodes().get(&me.node_id).map(|member| member.store_id)
    };
    let lacks_record = |group: &u64| {
        !db.contains_key(format::group(*group)).unwrap_or(false)
            && store_in(*group).is_some_and(|store_id| store_id != me.store_id)
    };
    if store_in(0) != Some(me.store_id) {
        return None;
    }
    let group = logs.groups().into_iter().find(lacks_record)?;
    Some(format!("group {group} has a log, but its record is missing from the file db"))
}
