//! The source and the target of a move, as the driver last saw them.
//!
//! A [`Side`] is a snapshot. An edit made through it is a compare-and-set against that snapshot, so it has no effect if
//! anyone has written the group's owned slots since.

use futures::FutureExt;
use openraft_client::SlotSet;

use super::deletion::{self, Progress};
use super::error::{Retry, StepError, Wait};
use super::requests;
use crate::host::replica::Replica;
use crate::plan::stored::messages::Survey;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::owned_slots::{OwnedSlots, RowChange};
use crate::plan::stored::view::PlanView;

pub(super) struct Side {
    pub(super) group: u64,
    pub(super) survey: Survey,
    /// Decoded from `survey`, and reconciled with the group's last history cut.
    pub(super) owned_slots: OwnedSlots,
}

impl Side {
    fn from_survey(group: u64, survey: Survey) -> Result<Self, StepError> {
        let owned_slots = survey.reconciled().ok_or(Wait::SlotsUnknown { group })?;
        Ok(Self { group, survey, owned_slots })
    }

    pub(super) async fn read(node: &Replica, view: &PlanView, group: u64) -> Result<Self, StepError> {
        Self::from_survey(group, requests::survey(node, view, group).await?)
    }

    /// Writes `owned_slots` and applies `change` to the rows, atomically. Returns the new snapshot.
    ///
    /// Fails unless the group has `owned_slots` afterwards. That is all it verifies: if the group had this value already, a
    /// lost compare-and-set goes unnoticed.
    pub(super) async fn write(
        &self,
        node: &Replica,
        view: &PlanView,
        owned_slots: OwnedSlots,
        change: RowChange,
    ) -> Result<Self, StepError> {
        let group = self.group;
        let edits = self.survey.edits(&owned_slots, &change);
        let after = Self::from_survey(group, requests::edit_group(node, view, group, edits).await?)?;
        if after.owned_slots != owned_slots {
            return Err(Retry::EditConflict { group }.into());
        }
        Ok(after)
    }

    /// See [`deletion::resume`].
    pub(super) async fn resume_deletion(
        &self,
        node: &Replica,
        view: &PlanView,
    ) -> Result<Progress, StepError> {
        deletion::resume(node, view, self.group, &self.survey).await
    }

    /// See [`deletion::begin`].
    pub(super) async fn begin_deletion(
        &self,
        node: &Replica,
        view: &PlanView,
        slots: &SlotSet,
    ) -> Result<Progress, StepError> {
        deletion::begin(node, view, self.group, &self.survey, slots).await
    }
}

/// Both sides of a move. Each has its own result, because some steps need only one of them.
pub(super) struct Sides {
    pub(super) source: Result<Side, StepError>,
    pub(super) target: Result<Side, StepError>,
}

impl Sides {
    /// Reads both groups concurrently.
    pub(super) async fn read(node: &Replica, view: &PlanView, moving: &SlotMove) -> Self {
        let (source, target) = futures::join!(
            Side::read(node, view, moving.from).boxed(),
            Side::read(node, view, moving.to).boxed()
        );
        Self { source, target }
    }
}

/// The owned slots in `survey`, unless they are not reconciled, or are of a later epoch than the plan in `view`.
pub(super) fn owned_slots_as_of(view: &PlanView, survey: &Survey) -> Option<OwnedSlots> {
    survey.reconciled().filter(|owned_slots| owned_slots.epoch <= view.layout.epoch())
}
