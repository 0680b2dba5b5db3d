//! Settles the slots on which a recovered group and the plan disagree, because the group's data predates a move.
//!
//! - The group may lack rows of slots that it had received. Those slots *return* to a *donor*, a group that still has their
//!   rows, if there is one. [`decide`] does this before the group serves again. Slots never return later, because the old
//!   rows would replace the owner's newer writes.
//! - The group may have rows of slots that it had given away. It keeps them as *leftovers* until their owner serves, in case
//!   the slots must return. [`settle`] then deletes them, after setting them aside if they may be the only copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, StreamExt, stream};
use openraft_adapters::PlanEdit;
use openraft_client::SlotSet;
use openraft_engine::{ClusterId, ClusterVersion};

use super::deletion::{self, Progress};
use super::error::{Retry, StepError, Wait};
use super::redundancy::{self, Before};
use super::sides::owned_slots_as_of;
use super::{QUERY_CONCURRENCY, cancelling, disposal, group_id, requests};
use crate::host::replica::Replica;
use crate::plan::decide::recovered;
use crate::plan::stored::copies::{SlotCopy, Stage};
use crate::plan::stored::messages::Survey;
use crate::plan::stored::owned_slots::{OwnedSlots, RowChange, Transit, may_be_the_only_copy};
use crate::plan::stored::rows::{self, GROUP, GroupRow, LAYOUT, RECONCILED, SETTLING, Settling};
use crate::plan::stored::view::PlanView;

/// How long a group that may have missed a move waits for other lost groups to be recovered, in case they have newer rows.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long the driver tries to cancel the active move. After that the move continues, and unused rows are set aside.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);

/// All rows that `group` has according to its `survey`, whether or not it serves them.
pub(super) fn copies_of(view: &PlanView, group: u64, survey: &Survey) -> Vec<SlotCopy> {
    if let Some(owned_slots) = survey.owned_slots() {
        return SlotCopy::all(&owned_slots, survey.leftovers());
    }
    let began_empty = view.group(group).is_some_and(|row| row.emptied_by.is_some());
    if began_empty {
        return Vec::new();
    }
    // Its data predates key checks, and so all moves.
    vec![SlotCopy { slots: view.layout.first_slots_of(group), epoch: 0, stage: Stage::Served }]
}

/// Whether it is decided which slots `group` keeps. It must not serve until then.
pub(super) fn is_decided(view: &PlanView, group: u64, survey: &Survey) -> bool {
    let no_slot_has_moved = view.layout.epoch() == 0;
    let is_new_and_empty = survey.row.is_none()
        && view.layout.slots_at_risk(group).is_empty()
        && copies_of(view, group, survey).iter().all(|copy| copy.slots.is_empty());
    let is_recorded =
        view.settling(group).is_some_and(|settling| settling.keeps_slots_as == group_id(view, group));
    no_slot_has_moved || is_new_and_empty || is_recorded
}

/// The groups that may have rows of other groups' slots, because they are not reconciled or are still settling.
#[derive(Default)]
pub(super) struct Donors {
    copies: BTreeMap<u64, Vec<SlotCopy>>,
    /// Those that did not answer.
    silent: BTreeSet<u64>,
}

/// Runs [`find_donors`] at most once per round, when the first decision needs it.
pub(super) type LazyDonors<'a> = Shared<BoxFuture<'a, Arc<Donors>>>;

pub(super) async fn find_donors(node: &Replica, view: &PlanView) -> Arc<Donors> {
    let mut queries = Vec::new();
    for (group, row) in view.groups() {
        if row.is_complete() && (!view.is_reconciled(group) || view.settling(group).is_some()) {
            queries.push(requests::inspect(node, view, group).map(move |answer| (group, answer)).boxed());
        }
    }
    let mut answers = stream::iter(queries).buffered(QUERY_CONCURRENCY);
    let mut donors = Donors::default();
    while let Some((group, answer)) = answers.next().await {
        if let Ok(survey) = answer {
            donors.copies.insert(group, copies_of(view, group, &survey));
        } else {
            donors.silent.insert(group);
        }
    }
    Arc::new(donors)
}

/// Makes one edit of the plan towards [`is_decided`], for a group that has been unreconciled for `waited`.
pub(super) async fn decide(
    node: &Replica,
    view: &PlanView,
    group: u64,
    survey: &Survey,
    waited: Duration,
    donors: LazyDonors<'_>,
) -> Result<(), StepError> {
    debug_assert!(
        !view.is_reconciled(group),
        "group {group} may serve already, so its slots must not return"
    );
    let cluster = node.cluster_id().ok_or(Retry::NodeStopped)?;
    let id = group_id(view, group);
    // A recovery of the whole cluster gives every group the cluster's id, and `recovered::agreed` has compared them all.
    let was_recovered_with_cluster = id == Some(cluster);
    // An earlier release would ignore the decision.
    let all_nodes_honor_it = view.members.membership.version() >= ClusterVersion::SAFE_RECOVERY;
    if !was_recovered_with_cluster && all_nodes_honor_it {
        let donors = donors.await;
        let copies = copies_of(view, group, survey);
        let recovered = RecoveredGroup { view, group, survey, copies, waited, donors: &donors };
        recovered.check_no_group_is_awaited(cluster)?;
        if let Some(edit) = recovered.cancel_move(node).await? {
            return requests::edit_plan(node, vec![edit]).await;
        }
        if let Some(edit) = recovered.return_slots() {
            return requests::edit_plan(node, vec![edit]).await;
        }
    }
    let settling = Settling { keeps_slots_as: id, ..view.settling(group).unwrap_or_default() };
    requests::edit_plan(node, vec![set_settling(view, group, &settling)]).await
}

/// A group that was recovered on its own, and does not serve yet.
struct RecoveredGroup<'a> {
    view: &'a PlanView,
    group: u64,
    survey: &'a Survey,
    /// The rows that have survived in it.
    copies: Vec<SlotCopy>,
    waited: Duration,
    donors: &'a Donors,
}

impl RecoveredGroup<'_> {
    /// Fails during the grace period if a lost or silent group may have newer rows of this group's slots.
    fn check_no_group_is_awaited(&self, cluster: ClusterId) -> Result<(), StepError> {
        let Self { view, group, .. } = *self;
        let mut awaited = self.donors.silent.clone();
        for (other, row) in view.groups() {
            if is_lost(view, &row, cluster) {
                awaited.insert(other);
            }
        }
        // Only a copy from the current epoch is certainly the newest. Since any earlier one, its slots may have left and come back.
        let up_to_date =
            SlotCopy::slots(&self.copies, |copy| copy.is_whole() && copy.epoch >= view.layout.epoch());
        let moving_slots = view.layout.move_of(group).map(|moving| moving.slots()).unwrap_or_default();
        let doubtful = &(&view.layout.slots_of(group) | &moving_slots) - &up_to_date;
        if !doubtful.is_empty() && !awaited.is_empty() && self.waited < GRACE_PERIOD {
            return Err(Wait::NewerRowsPossible { awaited, slots: doubtful, group }.into());
        }
        Ok(())
    }

    /// The edit that cancels this group's active move, if that would pass over surviving rows.
    async fn cancel_move(&self, node: &Replica) -> Result<Option<PlanEdit>, StepError> {
        let Self { view, group, .. } = *self;
        if let Some(moving) = view.layout.move_of(group)
            && self.waited < CANCEL_TIMEOUT
            && cancelling::would_save_rows(
                &view.layout,
                &moving,
                (group, &self.copies),
                self.copies_elsewhere(),
            )
        {
            return cancelling::prepare(node, view, &moving, group).await;
        }
        Ok(None)
    }

    /// The next edit towards returning slots to a donor with newer rows. `None` if there is no such donor.
    fn return_slots(&self) -> Option<PlanEdit> {
        let Self { view, group, survey, .. } = *self;
        let planned = view.layout.stationary_slots_of(group);
        let (donor, slots) = recovered::next_return(&planned, &self.copies, self.copies_elsewhere())?;

        // The donor must continue above every version that this group may have issued.
        let floor = survey.gaps.last().map_or(0, |gap| gap.resumed).max(survey.cut);
        // The donor's settling row is written first, so that every later driver makes the donor serve the slots.
        let donor_settling = view.settling(donor);
        if donor_settling.is_none_or(|settling| settling.floor < floor) {
            return Some(set_settling(
                view,
                donor,
                &Settling { floor, ..donor_settling.unwrap_or_default() },
            ));
        }

        tracing::warn!(%slots, from = group, to = donor, "returning slots to the group that still has their rows");
        let edit = view
            .set_layout(&view.layout.with_slots(donor, &slots))
            .relying_on(&view.table, (GROUP, group))
            .relying_on(&view.table, (GROUP, donor))
            .relying_on(&view.table, (RECONCILED, group))
            .relying_on(&view.table, (SETTLING, group))
            .relying_on(&view.table, (SETTLING, donor));
        Some(edit)
    }

    fn copies_elsewhere(&self) -> impl Iterator<Item = (&u64, &Vec<SlotCopy>)> {
        self.donors.copies.iter().filter(|(donor, _)| **donor != self.group)
    }
}

/// Whether the group with this `row` is being recovered, or must be because the cluster has removed too many of its voters.
fn is_lost(view: &PlanView, row: &GroupRow, cluster: ClusterId) -> bool {
    let voters = row.seats.iter().filter(|seat| seat.votes).count();
    let remaining = row.seats.iter().filter(|seat| seat.votes && !view.is_void(row, seat)).count();
    let has_majority = 2 * remaining > voters;
    row.recovery_in(cluster).is_some() || (row.is_complete() && !has_majority)
}

/// The edit fails if the layout has changed since `view`, because a slot may have a new owner.
fn set_settling(view: &PlanView, group: u64, settling: &Settling) -> PlanEdit {
    rows::write(&view.table, (SETTLING, group), settling).relying_on(&view.table, LAYOUT)
}

/// What a settling group does next, once it serves again.
#[derive(Debug, PartialEq, Eq)]
enum SettleStep {
    /// The plan gives it these slots, and it does not serve them yet.
    TakeBack(SlotSet),
    /// It has leftovers of these slots, which belong to other groups.
    Dispose(SlotSet),
    /// It lists leftovers only for slots that it has again, so the list is outdated.
    ClearLeftovers,
    /// Nothing is left to do, so its settling row is removed from the plan.
    Finish,
}

impl SettleStep {
    /// `planned` are the group's slots in the plan, except those of the active move. `held` are those that it serves or has
    /// frozen.
    fn next(planned: &SlotSet, held: &SlotSet, leftovers: &[SlotCopy]) -> Self {
        let returned = planned - held;
        let foreign = &SlotCopy::slots(leftovers, |_| true) - held;
        if !returned.is_empty() {
            Self::TakeBack(returned)
        } else if !foreign.is_empty() {
            Self::Dispose(foreign)
        } else if !leftovers.is_empty() {
            Self::ClearLeftovers
        } else {
            Self::Finish
        }
    }
}

/// Takes the next [`SettleStep`] for `group`, which is reconciled and has this `settling` row.
pub(super) async fn settle(
    node: &Replica,
    view: &PlanView,
    group: u64,
    settling: Settling,
) -> Result<(), StepError> {
    let survey = requests::inspect(node, view, group).await?;
    let mut owned_slots = owned_slots_as_of(view, &survey).ok_or(Retry::GroupChanged { group })?;
    let leftovers = survey.leftovers();

    let deleted =
        match SettleStep::next(&view.layout.stationary_slots_of(group), &owned_slots.whole(), &leftovers) {
            SettleStep::TakeBack(returned) => {
                // A partial copy is never served. Such slots begin empty.
                let partial = &SlotCopy::partial(&leftovers) & &returned;
                if !partial.is_empty() {
                    check_not_receiving(group, &owned_slots)?;
                    if disposal::save_and_delete(node, view, group, &survey, &partial).await?
                        == Progress::Worked
                    {
                        return Ok(());
                    }
                }
                // With the current epoch, no other copy of these slots can count as newer.
                owned_slots.epoch = view.layout.epoch();
                owned_slots = owned_slots.taking_back(&returned, &survey, settling.floor);
                partial
            }
            SettleStep::Dispose(foreign) => {
                if deletion::resume(node, view, group, &survey).await? == Progress::Worked {
                    return Ok(());
                }
                let slots = prepare_disposal(node, view, group, &owned_slots, foreign).await?;
                if deletion::begin(node, view, group, &survey, &slots).await? == Progress::Worked {
                    return Ok(());
                }
                slots
            }
            SettleStep::ClearLeftovers => SlotSet::default(),
            SettleStep::Finish => {
                let edit = view
                    .table
                    .edit((SETTLING, group), None)
                    .relying_on(&view.table, LAYOUT)
                    .relying_on(&view.table, (GROUP, group));
                return requests::edit_plan(node, vec![edit]).await;
            }
        };
    let leftovers = SlotCopy::without(leftovers, &(&deleted | &owned_slots.whole()));
    let edits = survey.edits_with(&owned_slots, &RowChange { deleted, ..RowChange::default() }, &leftovers);
    requests::edit_group(node, view, group, edits).await?;
    Ok(())
}

/// A group must not delete rows while it is receiving others, because every deletion also discards a partly received row.
fn check_not_receiving(group: u64, owned_slots: &OwnedSlots) -> Result<(), StepError> {
    match owned_slots.transit {
        Transit::Arriving { .. } | Transit::Staged(_) => Err(Wait::GroupReceiving { group }.into()),
        Transit::None | Transit::Leaving(_) => Ok(()),
    }
}

/// Returns those of the `foreign` slots that belong to one owner and that `group` may now delete. It sets their rows aside
/// first, unless they are equally safe with the owner.
async fn prepare_disposal(
    node: &Replica,
    view: &PlanView,
    group: u64,
    owned_slots: &OwnedSlots,
    foreign: SlotSet,
) -> Result<SlotSet, StepError> {
    check_not_receiving(group, owned_slots)?;
    for (owner, planned) in view.layout.slots.owners() {
        let slots = &(&foreign & &planned) - &view.layout.moving_slots();
        if slots.is_empty() || !view.is_reconciled(owner) {
            continue;
        }
        // Until the owner serves the slots, they may still have to return.
        let Ok(owner_survey) = requests::survey(node, view, owner).await else { continue };
        let Some(owner_slots) = owner_survey.reconciled() else { continue };
        if !(&slots - &owner_slots.served).is_empty() {
            continue;
        }
        if may_be_the_only_copy(&slots, owned_slots, &owner_slots)
            || redundancy::check(node, view, group, owner, Before::Deletion).await.is_err()
        {
            disposal::set_aside(node, view, group, &slots).await?;
        }
        return Ok(slots);
    }
    Err(Wait::OwnerNotServing { group, slots: foreign }.into())
}

#[cfg(test)]
mod tests {
    use super::SettleStep::{ClearLeftovers, Dispose, Finish, TakeBack};
    use super::*;

    #[test]
    fn a_group_takes_slots_back_before_it_disposes_of_any_leftovers() {
        let held = SlotSet::from(0..=9);
        let table = [
            (0..=19, Some(10..=29), TakeBack((10..=19).into())),
            (0..=19, None, TakeBack((10..=19).into())),
            (0..=9, Some(5..=29), Dispose((10..=29).into())),
            (0..=9, Some(5..=9), ClearLeftovers),
            (0..=9, None, Finish),
            // The other slots are in the active move.
            (0..=4, None, Finish),
        ];
        for (planned, leftover, expected) in table {
            let leftover =
                leftover.map(|slots| SlotCopy { slots: slots.into(), epoch: 1, stage: Stage::Served });
            let leftovers = Vec::from_iter(leftover);
            let planned = SlotSet::from(planned);
            assert_eq!(SettleStep::next(&planned, &held, &leftovers), expected, "{planned}, {leftovers:?}");
        }
    }
}
