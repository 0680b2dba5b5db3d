//! Examines a state on disk, as far as that is possible with or without the application.

use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::{LogState, StorageError};
use openraft_engine::StoreId;
use openraft_storage_sled::{StateOwner, StatePlace};

use super::group::{GroupExamination, LogFault, StateExamination};
use super::history::Replay;
use crate::base::any_types::{AnyTypes, Store};
use crate::state::disk::checkpoint;
use crate::state::disk::database::StateOpener;
use crate::state::disk::error::StateError;
use crate::state::disk::offline::{OF_ANOTHER_HISTORY, StoredState, why_lost};
use crate::state::disk::verdict::{Kind, Surroundings, Verdict};

/// The state of `group` that counts, if there is one.
pub(crate) fn stored_state(
    store: &Store,
    group: u64,
    opener: &StateOpener,
) -> Result<StoredState, StorageError> {
    let place = StatePlace::new(store.dir(), group);
    let number = newest(&place)?.ok_or_else(|| StorageError::message(reading(&place), "it is missing"))?;
    Ok(StoredState { opener: opener.clone(), place, number })
}

fn newest(place: &StatePlace) -> Result<Option<u64>, StorageError> {
    Ok(place.numbers().map_err(|error| StorageError::new(reading(place), &error))?.pop())
}

fn reading(place: &StatePlace) -> String {
    format!("reading the state in {}", place.dir().display())
}

/// Reads only the plan table of a state that is not examined. That needs no application if the state is in tables.
async fn peek(
    place: StatePlace,
    number: u64,
    owner: Option<StateOwner>,
    surroundings: &Surroundings,
) -> Option<Replay> {
    let opener = Some(StateOpener::of_any_tables()).filter(|opener| opener.can_open(&place.state(number)))?;
    let on_disk = StoredState { opener, place, number };
    let (position, plan) = spawn_blocking(move || on_disk.records(owner)).await.ok()?.ok()?;
    let verdict = surroundings.judge(Some(position.applied));
    matches!(verdict, Verdict::Continue | Verdict::Checkpoint | Verdict::CatchUp)
        .then(|| Replay::at(position.applied, plan))
}

impl GroupExamination {
    /// Adds the state on disk, if the group has or had one. A state that `opener` finds sound counts as the
    /// snapshot from then on. To be called after the stored snapshot was read.
    ///
    /// # Errors
    /// If the state cannot be read for another reason than damage.
    pub(super) async fn take_state_on_disk(
        &mut self,
        store: &Store,
        store_id: Option<StoreId>,
        log: &LogState<AnyTypes>,
        opener: Option<&StateOpener>,
        is_fenced: bool,
    ) -> Result<(), StorageError> {
        let (group, place) = (self.group, StatePlace::new(store.dir(), self.group));
        let stored = checkpoint::kind_of(store.snapshots(group).current().as_ref()).await;
        let (number, kind) = (newest(&place)?, stored.map(|(_, kind)| kind));
        if self.has_ended || (number.is_none() && kind != Some(Kind::Checkpoint)) {
            return Ok(());
        }
        let opener =
            opener.filter(|opener| number.is_none_or(|number| opener.can_open(&place.state(number))));
        let mut state = StateExamination {
            bytes: number.and_then(|number| place.bytes(number).ok()).unwrap_or(0),
            examined: number.is_none() || opener.is_some() || is_fenced,
            owner: store_id.map(|store_id| StateOwner { group, store_id }),
            lacks_checkpoint: place.lacks_checkpoint(),
            is_stored_whole: kind == Some(Kind::Whole),
            ..StateExamination::default()
        };
        if is_fenced {
            // It is not used, however well it can be read.
            self.state = Some(state);
            return Ok(());
        }
        let (mut position, mut damage) = (None, None);
        if let (Some(number), Some(opener)) = (number, opener) {
            let (on_disk, owner) =
                (StoredState { opener: opener.clone(), place: place.clone(), number }, state.owner);
            let read = spawn_blocking(move || on_disk.examine(owner)).await;
            match read.unwrap_or_else(|panic| Err(StateError::damaged(panic))) {
                Ok(found) => position = Some(found),
                Err(error) if error.is_damage() => damage = Some(error.to_string()),
                Err(error) if opener.only_inspects_tables => {
                    tracing::warn!(group, %error, "could not examine the tables");
                    state.examined = false;
                }
                Err(error) => return Err(StorageError::message(reading(&place), error)),
            }
        }
        let surroundings = Surroundings::new(log, stored);
        if state.examined {
            let verdict = surroundings.judge(position.as_ref().map(|(position, _)| position.applied));
            match (verdict, position) {
                (Verdict::Import, _) => {}
                (Verdict::Continue | Verdict::Checkpoint | Verdict::CatchUp, Some((position, plan))) => {
                    self.history.base = Some(Replay::at(position.applied, plan));
                    if position.applied.is_some_and(|applied| !surroundings.log.holds(&applied)) {
                        self.take_members(&position.membership.membership);
                    }
                    // A start marks the store as rolled back for the same reason.
                    if verdict == Verdict::Checkpoint
                        && surroundings.is_outrun_by(position.applied)
                        && !state.lacks_checkpoint
                    {
                        self.fault = Some(LogFault::SetBack);
                    }
                    (self.snapshot, self.snapshot_is_damaged) = (position.applied, false);
                    (state.applied, state.owner, state.is_used) =
                        (position.applied, Some(position.owner), true);
                }
                (verdict, position) => {
                    let foreign = (verdict == Verdict::Foreign).then(|| OF_ANOTHER_HISTORY.to_owned());
                    let why = damage.take().or(foreign).unwrap_or_else(|| why_lost(position.is_some()));
                    self.note_damaged_snapshot(format!("the state on disk cannot be used: {why}"));
                }
            }
        } else if let Some(number) = number {
            self.history.base =
                peek(place, number, state.owner, &surroundings).await.or(self.history.base.take());
        }
        self.damage.extend(damage);
        self.state = Some(state);
        Ok(())
    }
}
