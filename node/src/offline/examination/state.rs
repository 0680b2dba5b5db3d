//! Examines a group's on-disk state. Without the application, that is possible only for a state in tables.
//!
//! Whether a state is usable is decided by [`StoreContents::decide`], as it is when a node starts. The state itself is
//! never modified.

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{LogState, StorageError};
use openraft_engine::StoreId;
use openraft_storage_sled::{StateOwner, StatePlace};

use super::group::{GroupExamination, LogFault, StateExamination};
use super::history::Replay;
use crate::base::any_types::{AnyTypes, Store};
use crate::state::disk::checkpoint;
use crate::state::disk::database::StateOpener;
use crate::state::disk::decision::{Kind, StartupDecision, StoreContents};
use crate::state::disk::error::StateError;
use crate::state::disk::offline::{IntactState, OF_ANOTHER_HISTORY, StoredState, why_lost};

/// Locates the newest state of `group`, which is the one that a node would open. Fails if there is none.
pub(crate) fn stored_state(
    store: &Store,
    group: u64,
    opener: &StateOpener,
) -> Result<StoredState, StorageError> {
    let place = StatePlace::new(store.dir(), group);
    let Some(number) = newest_number(&place)? else {
        return Err(StorageError::message(error_context(&place), "it is missing"));
    };
    Ok(StoredState { opener: opener.clone(), place, number })
}

fn newest_number(place: &StatePlace) -> Result<Option<u64>, StorageError> {
    let numbers = place.numbers().map_err(|error| StorageError::new(error_context(place), &error))?;
    Ok(numbers.last().copied())
}

fn error_context(place: &StatePlace) -> String {
    format!("reading the state in {}", place.dir().display())
}

/// What an attempt to read a group's newest state has shown.
enum Condition {
    /// The group has a checkpoint, but no state.
    Missing,
    /// The state with this number exists, but could not be examined without the application.
    Unexamined { number: u64 },
    /// The state is corrupt, or belongs to another replica.
    Corrupt { reason: String },
    /// The whole state was read. It may still not match the log.
    Intact(Box<IntactState>),
}

/// Reads the whole state, as if taking a snapshot.
///
/// # Errors
/// Fails if the application returns an error other than corruption.
async fn read_state(
    place: &StatePlace,
    number: u64,
    opener: &StateOpener,
    owner: Option<StateOwner>,
) -> Result<Condition, StorageError> {
    let stored = StoredState { opener: opener.clone(), place: place.clone(), number };
    let joined = spawn_blocking(move || stored.examine(owner)).await;
    // A database may panic on corrupt files.
    let result = joined.unwrap_or_else(|panic| Err(StateError::damaged(panic)));
    match result {
        Ok(intact) => Ok(Condition::Intact(Box::new(intact))),
        Err(error) if error.is_damage() => Ok(Condition::Corrupt { reason: error.to_string() }),
        Err(error) if opener.only_inspects_tables => {
            tracing::warn!(group = place.group(), %error, "could not examine the tables");
            Ok(Condition::Unexamined { number })
        }
        Err(error) => Err(StorageError::message(error_context(place), error)),
    }
}

/// Reads only the plan table of a state that was not examined. Returns `None` unless the state is in tables, its records
/// are readable, and a node would use it.
async fn read_plan_table(
    place: StatePlace,
    number: u64,
    owner: Option<StateOwner>,
    store_contents: &StoreContents,
) -> Option<Replay> {
    let opener = StateOpener::of_any_tables();
    if !opener.can_open(&place.state(number)) {
        return None;
    }
    let stored = StoredState { opener, place, number };
    let Ok(Ok((position, plan))) = spawn_blocking(move || stored.records(owner)).await else { return None };
    match store_contents.decide(Some(position.applied)) {
        StartupDecision::Continue | StartupDecision::Checkpoint | StartupDecision::CatchUp => {
            Some(Replay::at(position.applied, plan))
        }
        StartupDecision::Import
        | StartupDecision::Create
        | StartupDecision::Lost
        | StartupDecision::Foreign => None,
    }
}

/// Whether a node without a usable state would restore one from the stored snapshot at its next start.
fn can_import_snapshot(store_contents: &StoreContents) -> bool {
    store_contents.decide(None) == StartupDecision::Import
}

impl GroupExamination {
    /// Examines the on-disk state, if the group has one or a checkpoint shows that it had one. A usable state takes the
    /// place of the snapshot in the report, so call this after examining the stored snapshot.
    ///
    /// # Errors
    /// Fails if the state cannot be read for a reason other than corruption.
    pub(super) async fn examine_state_on_disk(
        &mut self,
        store: &Store,
        store_id: Option<StoreId>,
        log: &LogState<AnyTypes>,
        opener: Option<&StateOpener>,
        is_fenced: bool,
    ) -> Result<(), StorageError> {
        let group = self.group;
        let place = StatePlace::new(store.dir(), group);
        let stored_snapshot = checkpoint::kind_of(store.snapshots(group).current().as_ref()).await;
        let snapshot_kind = stored_snapshot.map(|(_, kind)| kind);
        let number = newest_number(&place)?;
        let keeps_state_on_disk = number.is_some() || snapshot_kind == Some(Kind::Checkpoint);
        if self.has_ended || !keeps_state_on_disk {
            return Ok(());
        }

        let suitable_opener = match number {
            Some(number) => opener.filter(|opener| opener.can_open(&place.state(number))),
            None => None,
        };
        let mut state = StateExamination {
            bytes: number.and_then(|number| place.bytes(number).ok()).unwrap_or(0),
            examined: true,
            owner: store_id.map(|store_id| StateOwner { group, store_id }),
            lacks_checkpoint: place.lacks_checkpoint(),
            is_stored_whole: snapshot_kind == Some(Kind::Whole),
            ..StateExamination::default()
        };
        if is_fenced {
            // A fenced state is never used, so it does not matter whether it is readable.
            self.state = Some(state);
            return Ok(());
        }

        let condition = match (number, suitable_opener) {
            (None, _) => Condition::Missing,
            (Some(number), None) => Condition::Unexamined { number },
            (Some(number), Some(opener)) => read_state(&place, number, opener, state.owner).await?,
        };
        let store_contents = StoreContents::new(log, stored_snapshot);
        match condition {
            Condition::Missing if can_import_snapshot(&store_contents) => {}
            Condition::Missing => self.record_unusable_state(&why_lost(false)),
            Condition::Corrupt { reason } if can_import_snapshot(&store_contents) => self.damage.push(reason),
            Condition::Corrupt { reason } => self.record_unusable_state(&reason),
            Condition::Intact(intact) => self.record_intact_state(&mut state, *intact, &store_contents),
            Condition::Unexamined { number } => {
                state.examined = false;
                if let Some(replay) = read_plan_table(place, number, state.owner, &store_contents).await {
                    self.history.base = Some(replay);
                }
            }
        }
        self.state = Some(state);
        Ok(())
    }

    /// Compares an intact state with the log. If a node would use the state, it counts as the group's snapshot.
    fn record_intact_state(
        &mut self,
        state: &mut StateExamination,
        intact: IntactState,
        store_contents: &StoreContents,
    ) {
        let IntactState { position, plan, retained } = intact;
        let applied = position.applied;
        match store_contents.decide(Some(applied)) {
            // The stored snapshot is newer, and will replace the state.
            StartupDecision::Import => return,
            StartupDecision::Foreign => return self.record_unusable_state(OF_ANOTHER_HISTORY),
            StartupDecision::Lost | StartupDecision::Create => {
                return self.record_unusable_state(&why_lost(true));
            }
            StartupDecision::Checkpoint => {
                // Only durable entries are applied. So a state that is ahead of both the log and the checkpoint proves
                // that they have lost entries, unless it was just installed. A starting node draws the same conclusion.
                if store_contents.is_outrun_by(applied) && !state.lacks_checkpoint {
                    self.fault = Some(LogFault::SetBack);
                }
            }
            StartupDecision::Continue | StartupDecision::CatchUp => {}
        }

        // The log's membership is outdated if the log does not reach the state.
        if applied.is_some_and(|applied| !store_contents.log.holds(&applied)) {
            self.record_members(&position.membership.membership);
        }
        self.history.base = Some(Replay::at(applied, plan));
        self.snapshot = applied;
        self.snapshot_is_damaged = false;
        state.applied = applied;
        state.owner = Some(position.owner);
        state.is_used = true;
        state.retained = retained;
    }

    fn record_unusable_state(&mut self, reason: &str) {
        self.record_corrupt_snapshot(format!("the state on disk cannot be used: {reason}"));
    }
}
