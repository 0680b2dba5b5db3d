//! Replaces a lost database, for tools. From format 6 on, logs and snapshots do not depend on the database.
//!
//! The marker provides the identity, except for the cluster id. The replacement database is empty, and holds no
//! identity until a recovery has finished. Until then it is not valid: no node starts on it, and every tool
//! finds the database lost again.

use std::path::Path;
use std::sync::Arc;

use openraft_adapters::engine::{Replica, StoreId};
use openraft_adapters::{GroupRecord, GroupStage, Identity, RaftLogStorage, RaftTypeConfig};
use serde::Deserialize;
use serde::de::value::{Error, U64Deserializer};

use crate::db::format;
use crate::db::tree::Tree;
use crate::directory::disk::Disk;
use crate::directory::error::OpenError;
use crate::directory::marker::{HIGH_WATER_MARKS, Marker, Stage};
use crate::directory::names;
use crate::segments::{self, Access};
use crate::snapshot::dir as snapshot_dir;

/// What the rest of a directory reveals about the content of its lost database.
pub(crate) struct Salvage<C: RaftTypeConfig> {
    pub(crate) identity: Identity<C::NodeId>,
    /// The groups whose removal was interrupted after deleting the log and before deleting the snapshot.
    removed: Vec<u64>,
}

impl<C: RaftTypeConfig> Salvage<C> {
    /// Reads `dir` without changing it. `cause` says why its database is lost.
    pub(crate) fn read(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        marker: &Marker,
        cause: &str,
    ) -> Result<Self, OpenError> {
        let refused = |more: String| OpenError::damaged(dir, format!("{cause}, and {more}"));
        let logs = segments::open::<C>(dir, marker.format, Access::ReadOnly)?;
        if logs.is_none() && marker.format < HIGH_WATER_MARKS {
            return Err(refused(format!("the directory {} is empty or missing", names::LOG)));
        }
        let snapshots = snapshot_dir::survey::<C>(disk, dir);
        let snapshots = snapshots.map_err(|e| OpenError::io(dir, "reading its snapshots", e))?.found;
        let logged = logs.as_ref().map(|logs| logs.groups()).unwrap_or_default();
        let membership = |group: u64| logs.as_ref()?.log(group).last_membership();

        // A node id can be displayed but not parsed, so search the memberships for it. If the node is not a
        // member, its id may still be a plain number.
        let in_snapshots = snapshots.values().filter_map(|found| found.current.as_ref());
        let in_snapshots = in_snapshots.map(|file| file.manifest.meta.membership.clone());
        let stated = logged.iter().filter_map(|group| membership(*group)).chain(in_snapshots);
        let members = stated.flat_map(|stored| Vec::from_iter(stored.membership.nodes().keys().copied()));
        let number = marker.node.parse().ok().map(U64Deserializer::<Error>::new);
        let number = number.and_then(|number| C::NodeId::deserialize(number).ok());
        let node_id = members.chain(number).find(|id| id.to_string() == marker.node);
        let node_id =
            node_id.ok_or_else(|| refused(format!("node {} is not a member of any group", marker.node)))?;
        let store_id = u128::from_str_radix(&marker.store, 16).ok();
        let Some((store_id, cluster_name)) = store_id.zip(unquote(&marker.cluster)) else {
            return Err(refused(format!("the file {} does not name its store and cluster", names::MARKER)));
        };
        let replica = Replica { node_id, store_id: StoreId(store_id) };

        // A snapshot without a log only indicates a removal if the logs are intact. If they have losses too, it
        // may be all that is left of a live group. And an unfinished recovery creates the new logs one by one.
        let log_is_intact = marker.stage == Stage::Complete
            && membership(0).is_some()
            && logs.as_ref().is_some_and(|logs| logs.damage().is_empty());
        let removed = if log_is_intact {
            snapshots.keys().copied().filter(|group| !logged.contains(group)).collect()
        } else {
            Vec::new()
        };
        Ok(Self { identity: Identity { replica, cluster_name, cluster_id: None }, removed })
    }

    /// Records the groups that were being removed in the empty `db`, so that their old snapshots do not come
    /// back as their state.
    pub(crate) fn record_removed(&self, dir: &Path, db: &Tree) -> Result<(), OpenError> {
        let record =
            GroupRecord::<C::Node> { store_id: StoreId(0), group_id: None, stage: GroupStage::Removed };
        for key in self.removed.iter().map(|group| format::group(*group)) {
            let inserted = db.insert(&key, format::seal_value(&key, &record));
            inserted.map_err(|e| OpenError::io(dir, "writing a new database", e.into()))?;
        }
        Ok(())
    }
}

/// The inverse of formatting a string with `{:?}`.
pub(super) fn unquote(quoted: &str) -> Option<String> {
    let mut chars = quoted.strip_prefix('"')?.strip_suffix('"')?.chars();
    let mut text = String::new();
    while let Some(next) = chars.next() {
        if next != '\\' {
            text.push(next);
            continue;
        }
        text.push(match chars.next()? {
            '0' => '\0',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'u' => {
                let digits: String = chars.by_ref().skip(1).take_while(|digit| *digit != '}').collect();
                char::from_u32(u32::from_str_radix(&digits, 16).ok()?)?
            }
            literal => literal,
        });
    }
    (format!("{text:?}") == quoted).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_comes_back_from_its_quoted_form_and_no_cut_one_does() {
        let chars = [
            'a',
            'u',
            '{',
            '}',
            '\\',
            '"',
            '\'',
            '\0',
            '\n',
            '\r',
            '\t',
            '\u{7f}',
            '\u{301}',
            'é',
            '\u{10ffff}',
        ];
        for number in 0..chars.len().pow(3) {
            let name = String::from_iter((0..3).map(|at| chars[number / chars.len().pow(at) % chars.len()]));
            let quoted = format!("{name:?}");
            assert_eq!(unquote(&quoted), Some(name));
            assert!(quoted.char_indices().all(|(at, _)| unquote(&quoted[..at]).is_none()), "{quoted}");
        }
    }
}
