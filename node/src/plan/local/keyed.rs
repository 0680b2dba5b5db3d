//! What a node checks for an application with keys, before a request reaches a group's log or state.
//!
//! A group *checks keys* once it has its owned-slots row: `apply` then refuses commands for other groups' slots. Before
//! that, the node compares each key with its plan before it proposes the command. That is enough only while no slot has
//! ever moved, so after the first move, a group without the row does not serve.

use std::any::Any;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{ClientSession, SessionError, codec};
use openraft_client::{Consistency, Key, ReadError, SlotSet, WriteError};
use openraft_engine::ClusterId;

use super::Planning;
use crate::host::replica::Replica;
use crate::plan::stored::copies::{Copies, SlotCopy};
use crate::plan::stored::deletions::{Retained, Selection};
use crate::plan::stored::layout::Layout;
use crate::plan::stored::messages::{FeedAnswer, FeedNews, FeedRequest, FeedWatch, LogCursor, TableQuery};
use crate::plan::stored::owned_slots::OWNED_SLOTS;
use crate::plan::stored::rows::LAYOUT;

/// The error for a request that has no key and does not name a group.
pub(crate) const NAMES_NO_GROUP: &str =
    "the cluster has a group plan, but the request has no key: name its group";

/// The states of an application with keys, with its types erased. Requests and results are encoded with postcard.
#[async_trait]
pub(crate) trait Keyed: Send + Sync {
    /// Writes `command` in the group of `replica`, and returns the reply.
    async fn write(
        &self,
        replica: &Replica,
        session: Option<ClientSession>,
        command: &[u8],
    ) -> Result<Vec<u8>, WriteError>;

    /// Runs `query` on the state of `replica`.
    async fn read(
        &self,
        replica: &Replica,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Vec<u8>, ReadError>;

    /// Waits up to `timeout` for the next events of a change feed.
    async fn follow(
        &self,
        replica: &Replica,
        request: &FeedRequest,
        timeout: Duration,
    ) -> Result<FeedAnswer, ReadError>;

    /// Reads the next events of a change feed, from a state that is not older than `seen`.
    async fn read_feed(
        &self,
        replica: &Replica,
        request: &FeedRequest,
        seen: Option<LogCursor>,
    ) -> Result<FeedAnswer, ReadError>;

    /// Waits up to `timeout` for any feed to change.
    async fn watch_feeds(
        &self,
        replica: &Replica,
        watch: FeedWatch,
        timeout: Duration,
    ) -> Result<FeedNews, ReadError>;

    /// `None` if `command` has no key, or is not of the application's command type.
    fn key_of(&self, command: &dyn Any) -> Option<Key>;

    /// Whether the local state of `group` is stored in the library's tables.
    fn has_tables(&self, group: u64) -> bool;

    /// False if the state of `group` is corrupt, missing or fenced, or if its replica is not running.
    #[cfg(feature = "sled")]
    fn is_usable(&self, group: u64) -> bool;

    /// The queue in which the states ask before they delete rows.
    #[cfg(feature = "sled")]
    fn departures(&self) -> &super::departures::Departures;

    /// Reads the local state of `group`. For a linearizable result, the caller must confirm the read first.
    async fn query_tables(&self, group: u64, query: TableQuery) -> Result<Vec<u8>, ReadError>;

    /// The deleted rows that the state of `group` still has, oldest first.
    async fn retained(&self, group: u64) -> Result<Vec<Retained>, ReadError>;

    /// Deletes rows that the state of `group` has retained, for good.
    #[cfg(feature = "sled")]
    async fn release(&self, group: u64, retained: Retained) -> Result<(), ReadError>;

    /// Writes some `rows` in the state of `group` to a file in `dir`. Fails with `Refused` if the file cannot be
    /// written, and with another error if the state cannot be read.
    async fn set_aside(&self, group: u64, rows: Selection, dir: PathBuf) -> Result<(), ReadError>;

    /// Writes the log entries of `group` to a file, starting at index `first`.
    #[cfg(feature = "sled")]
    async fn set_aside_entries(&self, group: u64, first: u64) -> Result<(), String>;
}

/// See [`Planning::routes_by_key`].
pub(crate) fn routes_by_key(node: &Replica) -> bool {
    Planning::on(&node.host).is_some_and(|planning| planning.routes_by_key())
}

/// Whether slots may move in the plan that this node has applied. If so, all other members have keys too.
#[cfg(feature = "routes")]
pub(crate) fn slots_may_move(node: &Replica) -> bool {
    let layout = Planning::on(&node.host).and_then(|planning| planning.layout());
    layout.is_some_and(|layout| layout.moves.is_some())
}

/// Refuses a command whose key belongs to another group, unless the group of `replica` checks keys itself.
pub(crate) async fn check_key(replica: &Replica, key: Key) -> Result<(), WriteError> {
    let Some(planning) = Planning::on(&replica.host) else { return Ok(()) };
    let Some(group) = replica.group() else {
        return planning.check_key(0, key).map_err(|reason| WriteError::Refused { reason });
    };
    if planning.check_key(group, key).is_ok() {
        return Ok(());
    }

    // This node may lag both in group 0 and in `group`, which may own the slot by now. Catch up before refusing.
    if let Err(error) = replica.confirm(Consistency::Linearizable).await {
        return Err(WriteError::NotWritten { reason: error.to_string() });
    }
    planning.check_key(group, key).map_err(|reason| WriteError::Refused { reason })
}

/// The key of `command`, for a caller that does not know the application's types.
pub(crate) fn key_of(replica: &Replica, command: &dyn Any) -> Option<Key> {
    Planning::on(&replica.host)?.keyed.as_ref()?.key_of(command)
}

impl Planning {
    /// Whether this node sends each request to the group of its key. If the application asks for a plan, it does so even
    /// before that plan has started.
    pub(crate) fn routes_by_key(&self) -> bool {
        self.keyed.is_some() && self.has_plan()
    }

    /// Whether the application has what a resize needs: a plan, keys and tables.
    #[cfg(feature = "testing")]
    pub(crate) fn can_move_slots(&self) -> bool {
        self.has_plan() && self.keyed.as_ref().is_some_and(|keyed| keyed.has_tables(0))
    }

    /// Whether a plan has started, or the application asks for one.
    pub(crate) fn has_plan(&self) -> bool {
        self.settings.configured_plan.is_some() || self.tables.table(0).get(LAYOUT).is_some()
    }

    /// Like [`check_key`], but relies on what this node has applied and never waits.
    pub(crate) fn check_key(&self, group: u64, key: Key) -> Result<(), String> {
        if self.checks_keys(group) || !self.routes_by_key() {
            return Ok(());
        }
        if group == 0 {
            return Err("a command with a key must go to a planned group, not to group 0".to_owned());
        }
        let Some(layout) = self.layout() else { return Ok(()) };
        let slot = key.slot();
        let owner = layout.slots.group_of(slot);
        // A group outside the plan accepts any key.
        if owner == group || !layout.groups().contains(&group) {
            return Ok(());
        }
        Err(format!("the command's key is in slot {slot}, which belongs to group {owner}, not group {group}"))
    }

    /// The slots of a `group` that does not check keys itself. It has none while it does not serve, and all if no plan
    /// covers it.
    pub(crate) fn slots_before_key_checks(&self, group: u64) -> SlotSet {
        if !self.has_plan() {
            return SlotSet::all();
        }
        let Some(layout) = self.layout() else { return SlotSet::default() };
        if group == 0 || self.lacks_owned_slots(group) {
            return SlotSet::default();
        }
        if layout.groups().contains(&group) { layout.slots_of(group) } else { SlotSet::all() }
    }

    /// The slots of which the local replica of `group` has all rows. `None` if it does not check keys.
    pub(crate) fn copies(&self, group: u64) -> Option<Copies> {
        Copies::in_table(&self.tables.table(group))
    }

    /// The slots of which the local replica of `group` has rows that are deleted, or are about to be.
    pub(crate) fn deleted_slots(&self, group: u64) -> SlotSet {
        let copies = SlotCopy::in_table(&self.tables.table(group)).unwrap_or_default();
        let deleting = SlotCopy::slots(&copies, SlotCopy::is_deleting);
        #[cfg(feature = "sled")]
        if let Some(keyed) = &self.keyed {
            return &deleting | &keyed.departures().retaining.slots(group);
        }
        deleting
    }

    fn checks_keys(&self, group: u64) -> bool {
        self.tables.table(group).get(OWNED_SLOTS).is_some()
    }

    /// Whether `group` must not serve, because it does not check keys although slots may have moved. This happens to a
    /// new group, and to one that a recovery has rolled back to before its key checks began.
    pub(crate) fn lacks_owned_slots(&self, group: u64) -> bool {
        self.keyed.is_some()
            && !self.checks_keys(group)
            && self.layout().is_some_and(|layout| layout.epoch() > 0 && layout.groups().contains(&group))
    }

    /// Whether the local replica of `group`, which has the id `group_id`, knows enough about its slots to serve.
    pub(crate) fn knows_its_slots(&self, group: u64, group_id: Option<ClusterId>) -> bool {
        if self.keyed.is_none() || self.checks_keys(group) {
            return true;
        }
        if self.lacks_owned_slots(group) {
            return false;
        }
        // This node's plan says that the group needs no key checks. If it has another id for the group, it may be too
        // stale to tell.
        self.group_row(group).is_none_or(|row| row.id() == group_id)
    }

    /// The layout that this node has applied. `None` if it has no plan.
    pub(crate) fn layout(&self) -> Option<Layout> {
        Layout::of(&self.tables.table(0))
    }
}

/// The error for a read of a slot that the group does not serve.
pub(crate) fn moved() -> ReadError {
    ReadError::Moved { reason: SessionError::Moved.to_string() }
}

/// Answers `query` for a state that is not stored in the library's tables.
pub(crate) fn without_tables(query: &TableQuery) -> Result<Vec<u8>, ReadError> {
    let reason =
        "only rows of slotted tables can be moved or listed, and this application is not a `TableApp`"
            .to_owned();
    match query {
        TableQuery::Obstacle => Ok(codec::encode_value(&Some(reason))),
        _ => Err(ReadError::Refused { reason }),
    }
}
