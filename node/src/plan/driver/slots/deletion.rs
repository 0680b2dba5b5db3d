//! Deletes rows in slices, so that no entry takes long to apply or to flush.
//!
//! A step that needs some slots to be empty calls [`resume`], then saves the rows if it must, and then calls [`begin`]. If
//! either has [worked](Progress::Worked), the group has changed, and the step must be decided again. Otherwise its own edit
//! deletes the slots: they have no rows by then, or the group is below cluster version 14.
//!
//! Every slice is a compare-and-set against records that list its slots, so any driver can continue a deletion.

use openraft_client::SlotSet;
use openraft_engine::ClusterVersion;

use super::error::{Retry, StepError, Wait};
use super::requests;
use crate::host::replica::Replica;
use crate::plan::decide::deleting::{Deletion, SliceSize, SlotRecords};
use crate::plan::local::Planning;
use crate::plan::stored::copying::CopyStep;
use crate::plan::stored::messages::Survey;
use crate::plan::stored::owned_slots::RowChange;
use crate::plan::stored::view::PlanView;

/// A move of the usual size is deleted in this many slices.
const SLICES_PER_MOVE: u64 = 2;
/// After this many slices, the caller gets a chance to do its other work.
const MAX_SLICES_PER_CALL: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Progress {
    /// The group was not edited.
    NothingToDo,
    /// The caller's survey is outdated. The deletion may not be over yet.
    Worked,
}

/// Continues the deletions that `group` has begun, if there are any.
pub(super) async fn resume(
    node: &Replica,
    view: &PlanView,
    group: u64,
    survey: &Survey,
) -> Result<Progress, StepError> {
    let mut progress = Progress::NothingToDo;
    if !view.deletes_in_slices() {
        return Ok(progress);
    }
    let mut latest = survey.clone();
    for _ in 0..MAX_SLICES_PER_CALL {
        let deleter = Deleter::of(node, view, group, latest).await?;
        let records = deleter.records()?;
        let Some(deletion) = records.next_deletion() else { break };
        latest = deleter.delete_slice(records, &deletion).await?;
        progress = Progress::Worked;
    }
    Ok(progress)
}

/// Begins to delete the rows of `slots`, unless the owned slots of `group` have changed since `survey`. This ends the
/// transit of those slots.
pub(super) async fn begin(
    node: &Replica,
    view: &PlanView,
    group: u64,
    survey: &Survey,
    slots: &SlotSet,
) -> Result<Progress, StepError> {
    let Some(row) = &survey.row else { return Ok(Progress::NothingToDo) };
    if !view.deletes_in_slices()
        || !has_rows(node, view, group, slots).await?
        || !requests::has_version(node, view, group, ClusterVersion::SLICED_DELETION).await?
    {
        return Ok(Progress::NothingToDo);
    }
    let deleter = Deleter::of(node, view, group, survey.clone()).await?;
    let records = deleter.records()?;
    if !(slots & &records.owned_slots.served).is_empty() {
        return Err(Retry::GroupChanged { group }.into());
    }
    let records = records.deleting(slots, row.generation);
    let deletion = records.next_deletion().expect("one has just begun");
    deleter.delete_slice(records, &deletion).await?;
    Ok(Progress::Worked)
}

async fn has_rows(node: &Replica, view: &PlanView, group: u64, slots: &SlotSet) -> Result<bool, StepError> {
    for range in slots.ranges() {
        if requests::has_rows(node, view, group, range).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes one edit of a group.
struct Deleter<'a> {
    node: &'a Replica,
    view: &'a PlanView,
    group: u64,
    /// With the group's leftovers.
    survey: Survey,
}

impl<'a> Deleter<'a> {
    async fn of(
        node: &'a Replica,
        view: &'a PlanView,
        group: u64,
        survey: Survey,
    ) -> Result<Self, StepError> {
        let survey = requests::with_leftovers(node, view, group, survey).await?;
        Ok(Self { node, view, group, survey })
    }

    fn records(&self) -> Result<SlotRecords, StepError> {
        let owned_slots = self.survey.owned_slots().ok_or(Wait::SlotsUnknown { group: self.group })?;
        Ok(SlotRecords { owned_slots, leftovers: self.survey.leftovers() })
    }

    /// Returns the group's survey afterwards. The slice has no effect if someone else has edited the group meanwhile.
    async fn delete_slice(&self, records: SlotRecords, deletion: &Deletion) -> Result<Survey, StepError> {
        let Self { node, view, group, .. } = *self;
        let planning = Planning::on(&node.host).ok_or(Retry::PlanningDisabled)?;
        let max_bytes = planning.settings.plan().move_bytes / SLICES_PER_MOVE;
        let prefix = requests::weigh(node, view, group, deletion.slots.clone(), max_bytes).await?;
        let size = match prefix.slot_count {
            0 => SliceSize::Bytes(max_bytes),
            count => SliceSize::Slots(count),
        };

        let (after, slice) = records.slice(deletion, size);
        let change = RowChange::of(CopyStep::DeleteSlice(slice));
        let edits = self.survey.edits_with(&after.owned_slots, &change, &after.leftovers);
        requests::edit_group(node, view, group, edits).await
    }
}
