//! Assigns each group its slots: when key checks are enabled, when the group is new, and after a restore or a recovery.
//!
//! There are two phases, and a round works on the first one that is unfinished:
//!
//! 1. The plan must be *agreed* in this cluster, which means that it says correctly who owns which slot. After a restore or a
//!    recovery of the whole cluster the plan may be older or newer than the groups, so the groups decide.
//! 2. Each group is *reconciled*: it stores the slots that the plan gives it, and then the plan records the group's id. A
//!    recovered group first goes through `settling`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use openraft_adapters::PlanEdit;
use openraft_engine::{ClusterId, ClusterVersion, Timestamp};

use super::deletion::Progress;
use super::error::{Retry, StepError, Wait};
use super::{
    QUERY_CONCURRENCY, RETRY_AFTER, ReportTimer, disposal, group_id, report_obstacle, requests, settling,
};
use crate::cluster::inventory::{self, FoundGroup, INVENTORY_TIMEOUT, Inventory};
use crate::host::replica::Replica;
use crate::plan::decide::pace::round_interval;
use crate::plan::decide::recovered;
use crate::plan::local::Planning;
use crate::plan::stored::layout::Layout;
use crate::plan::stored::messages::Survey;
use crate::plan::stored::moves::Obstacle;
use crate::plan::stored::owned_slots::RowChange;
use crate::plan::stored::rows::{self, LAYOUT, RECONCILED};
use crate::plan::stored::view::PlanView;

/// Since when this leader has seen each group id unreconciled.
type WaitingSince = BTreeMap<Option<ClusterId>, Timestamp>;

enum Outcome {
    /// There is nothing to do until the plan changes.
    Idle,
    /// The round has taken some steps, and more may follow.
    Worked,
}

pub(super) async fn run(node: &Replica, planning: &Planning) {
    // The last plan in which there was nothing to do.
    let mut idle_plan: Option<PlanView> = None;
    let mut report_timer = ReportTimer::default();
    let mut waiting_since = WaitingSince::new();
    while let Some(hint) = planning.applied_view(node) {
        let mut pause = round_interval(hint.layout.slots.groups);
        let is_still_idle = idle_plan.as_ref().is_some_and(|idle| idle.is_same_as(&hint));
        if !is_still_idle {
            match round(node, planning, &hint, &mut waiting_since).await {
                Ok(Outcome::Idle) => idle_plan = Some(hint),
                Ok(Outcome::Worked) => idle_plan = None,
                Err(error) => {
                    let reason = error.to_string();
                    tracing::debug!(reason, "not all groups know their slots yet");
                    // Once the plan is agreed, its obstacle belongs to the resizing loop.
                    let is_agreed = hint.agreed_moves(node.cluster_id()).is_some();
                    if !is_agreed && report_timer.record_failure(node) {
                        report_obstacle(node, &hint, Obstacle::Other(reason)).await;
                    }
                    pause = RETRY_AFTER;
                }
            }
        }
        node.host.env.sleep(pause).await;
    }
}

/// `hint` is this node's copy of the plan, which may be stale. It only decides whether to confirm the plan and act on that.
async fn round(
    node: &Replica,
    planning: &Planning,
    hint: &PlanView,
    waiting_since: &mut WaitingSince,
) -> Result<Outcome, StepError> {
    let cluster = node.cluster_id().ok_or(Retry::NodeStopped)?;
    if !supports_slots(hint) || is_fully_reconciled(hint, cluster) {
        waiting_since.clear();
        return Ok(Outcome::Idle);
    }
    let confirmed = planning.confirmed_view(node).await.map_err(Retry::RequestFailed)?;
    let view = confirmed.filter(supports_slots).ok_or(Wait::ClusterVersionNotCommitted)?;
    if view.agreed_moves(Some(cluster)).is_some() {
        reconcile_groups(node, &view, waiting_since).await?;
    } else {
        let edits = next_edits_to_agree(node, planning, &view, cluster).await?;
        requests::edit_plan(node, edits).await?;
    }
    Ok(Outcome::Worked)
}

fn supports_slots(view: &PlanView) -> bool {
    view.members.membership.version() >= ClusterVersion::SLOTS
}

fn is_fully_reconciled(view: &PlanView, cluster: ClusterId) -> bool {
    view.agreed_moves(Some(cluster)).is_some()
        && view.groups().all(|(group, row)| !row.is_complete() || view.is_reconciled(group))
        && view.layout.groups().all(|group| view.settling(group).is_none())
}

// Phase 1: agreeing on the plan.

/// The next edits towards a plan that says who owns which slot in this `cluster`.
async fn next_edits_to_agree(
    node: &Replica,
    planning: &Planning,
    view: &PlanView,
    cluster: ClusterId,
) -> Result<Vec<PlanEdit>, StepError> {
    let was_restored_or_recovered = !planning.tables.cuts(0).is_empty();
    let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
    if view.layout.moves.is_none() {
        check_all_nodes_have_keys(&inventory)?;
        // Adding `Moves` to the layout, with their defaults, is what enables key checks.
        return Ok(vec![view.set_layout(&view.layout.with_moves(|_| ()))]);
    }
    if was_restored_or_recovered {
        return adopt_slots_of_groups(node, view, cluster, &inventory).await;
    }
    let agreed = view.layout.with_moves(|moves| {
        moves.agreed_in = Some(cluster);
        moves.obstacle = None;
    });
    Ok(vec![view.set_layout(&agreed)])
}

fn check_all_nodes_have_keys(inventory: &Inventory) -> Result<(), StepError> {
    let silent = inventory.unavailable();
    if !silent.is_empty() {
        return Err(Wait::SilentNodes { nodes: silent }.into());
    }
    let without_keys: BTreeSet<u64> =
        inventory.answers.iter().filter(|(_, answer)| !answer.has_keys).map(|(id, _)| *id).collect();
    if !without_keys.is_empty() {
        return Err(Wait::NodesWithoutKeys { nodes: without_keys }.into());
    }
    Ok(())
}

/// The next edits towards a plan that matches the groups, after a restore or a recovery of the whole cluster.
///
/// Any group may know better than the plan, and every group that does not get a slot deletes its rows. So this waits for all
/// groups of which a member has a replica.
async fn adopt_slots_of_groups(
    node: &Replica,
    view: &PlanView,
    cluster: ClusterId,
    inventory: &Inventory,
) -> Result<Vec<PlanEdit>, StepError> {
    let layout = &view.layout;
    let mut survivors = inventory.groups();
    survivors.retain(|group| may_have_slots(layout, cluster, group));
    if let Some(last_group) = last_group_beyond(layout, &survivors) {
        // The nodes that have these groups enter them into the plan once it has their numbers.
        return Ok(vec![view.set_layout(&layout.with_groups(last_group))]);
    }

    let numbers = survivors.iter().map(|group| group.number).collect();
    let mut surveys = survey_all(node, view, numbers).await?;
    if layout.begun_by == Some(cluster) {
        // This cluster began the plan, so a group without data is not lost. It is still being created.
        for group in layout.groups() {
            surveys.entry(group).or_insert(None);
        }
    }
    let lost_groups: Vec<u64> = layout.groups().filter(|group| !surveys.contains_key(group)).collect();
    let agreed = recovered::agreed(layout, &surveys).with_moves(|moves| moves.agreed_in = Some(cluster));
    let lost_slots = agreed.moves.as_ref().map(|moves| moves.emptied.clone()).unwrap_or_default();

    // A silent node may have what seems to be lost.
    let silent = inventory.unavailable();
    if !silent.is_empty() && (!lost_slots.is_empty() || !lost_groups.is_empty()) {
        return Err(Wait::SilentNodes { nodes: silent }.into());
    }
    if !lost_slots.is_empty() {
        tracing::warn!(slots = %lost_slots, "the rows of these slots did not survive in any group");
    }

    // A lost group that owns no slots is created again, without an operator's permission.
    let owners = agreed.slots.owners();
    let mut edits = Vec::new();
    for group in lost_groups {
        if owners[&group].is_empty() {
            let row = view.group(group).unwrap_or_default().recreated_in(cluster);
            edits.push(view.set_group(group, &row).relying_on(&view.table, LAYOUT));
        }
    }
    edits.push(view.set_layout(&agreed));
    Ok(edits)
}

/// Whether a `group` that the members have found may have rows of the plan's slots.
fn may_have_slots(layout: &Layout, cluster: ClusterId, group: &FoundGroup<'_>) -> bool {
    let is_in_plan = layout.groups().contains(&group.number);
    // A planned group takes no data until it is open. An adopted group may have had data before that.
    let is_adopted = layout.is_adopted && is_in_plan;
    let has_data = group
        .replicas
        .values()
        .any(|replica| replica.has_data() && (is_adopted || !replica.was_never_open()));
    // A group beyond the layout may belong to a later version of the plan.
    let may_be_in_later_plan = group.id.is_none_or(|id| id == cluster) && !was_created_by_application(group);
    has_data && (is_in_plan || may_be_in_later_plan)
}

/// Only valid for a group that a restore or a recovery has kept. Its replicas apply everything that was kept before they run,
/// so they know whether it is planned.
fn was_created_by_application(group: &FoundGroup<'_>) -> bool {
    group.replicas.values().any(|replica| {
        replica.is_active_member() && replica.info.applied_index.is_some() && !replica.is_planned
    })
}

/// The highest number among the planned `groups` that `layout` does not have yet.
fn last_group_beyond(layout: &Layout, groups: &[FoundGroup<'_>]) -> Option<u16> {
    groups
        .iter()
        .filter(|group| !layout.groups().contains(&group.number))
        .filter(|group| group.replicas.values().any(|replica| replica.is_planned))
        .filter_map(|group| u16::try_from(group.number).ok())
        .max()
}

/// Fails unless all `groups` answer. The result is in the form that [`recovered::agreed`] takes, and has no `None`.
async fn survey_all(
    node: &Replica,
    view: &PlanView,
    groups: BTreeSet<u64>,
) -> Result<BTreeMap<u64, Option<Survey>>, StepError> {
    let mut queries = Vec::new();
    for group in groups {
        queries.push(
            requests::inspect_any_release(node, view, group).map(move |answer| (group, answer.ok())).boxed(),
        );
    }
    let surveys: BTreeMap<u64, Option<Survey>> =
        stream::iter(queries).buffer_unordered(QUERY_CONCURRENCY).collect().await;
    let silent: BTreeSet<u64> =
        surveys.iter().filter(|(_, survey)| survey.is_none()).map(|(group, _)| *group).collect();
    if !silent.is_empty() {
        return Err(Wait::SilentGroups { groups: silent }.into());
    }
    Ok(surveys)
}

// Phase 2: reconciling the groups.

/// Takes one step for each group that is unreconciled or settling. All steps run to their end, even if one of them fails.
async fn reconcile_groups(
    node: &Replica,
    view: &PlanView,
    waiting_since: &mut WaitingSince,
) -> Result<(), StepError> {
    let donors = settling::find_donors(node, view).boxed().shared();
    let now = node.host.env.now();
    let mut steps = Vec::new();
    for (group, row) in view.groups() {
        if !row.is_complete() {
            continue;
        }
        if !view.is_reconciled(group) {
            let since = *waiting_since.entry(row.id()).or_insert(now);
            steps.push(reconcile(node, view, group, now.since(since), donors.clone()).boxed());
        } else if let Some(settling) = view.settling(group) {
            steps.push(settling::settle(node, view, group, settling).boxed());
        }
    }
    let outcomes: Vec<_> = stream::iter(steps).buffer_unordered(QUERY_CONCURRENCY).collect().await;
    outcomes.into_iter().collect()
}

/// Takes the next step for a group that has been unreconciled for `waited`.
///
/// The group answers only under the id that `view` has. So if it answers, `view` is not older than its last recovery.
async fn reconcile(
    node: &Replica,
    view: &PlanView,
    group: u64,
    waited: Duration,
    donors: settling::LazyDonors<'_>,
) -> Result<(), StepError> {
    let mut survey = requests::inspect_any_release(node, view, group).await?;
    if survey.reconciled().is_none() && survey.may_check_keys {
        if !settling::is_decided(view, group, &survey) {
            return settling::decide(node, view, group, &survey, waited, donors).await;
        }
        let Some(assigned) = assign_slots(node, view, group, &survey).await? else { return Ok(()) };
        survey = assigned;
    }
    if survey.reconciled().is_none() {
        return Err(Wait::GroupVersion { group, version: ClusterVersion::SLOTS }.into());
    }
    let id = group_id(view, group).ok_or(Retry::NoGroupId)?;
    requests::edit_plan(node, vec![rows::write(&view.table, (RECONCILED, group), &id)]).await
}

/// Writes the slots that the plan gives to `group` into that group, which lets it serve. Returns its survey afterwards.
///
/// The group keeps its rows of other groups' slots as leftovers. If it would hand over a slot of which it has only some
/// rows, those are saved to a file and then deleted. Returns `None` while that deletion takes other edits.
async fn assign_slots(
    node: &Replica,
    view: &PlanView,
    group: u64,
    survey: &Survey,
) -> Result<Option<Survey>, StepError> {
    // Slots that return to this group continue above this version, which their last owner may have reached.
    let floor = view.settling(group).unwrap_or_default().floor;
    let mut owned_slots = recovered::reconciled(&view.layout, group, survey, floor);
    let (leftovers, deleted) =
        recovered::sort_out(settling::copies_of(view, group, survey), &mut owned_slots);
    debug_assert!(
        (&deleted & &owned_slots.served).is_empty(),
        "group {group} would delete slots {deleted} while it serves {}",
        owned_slots.served
    );
    if !deleted.is_empty() {
        match disposal::save_and_delete(node, view, group, survey, &deleted).await {
            Ok(Progress::NothingToDo) => {}
            Ok(Progress::Worked) => return Ok(None),
            Err(error) => {
                tracing::warn!(group, reason = error.to_string(), "a recovered group cannot serve yet");
                return Err(error);
            }
        }
    }
    let edits = survey.edits_with(&owned_slots, &RowChange { deleted, ..RowChange::default() }, &leftovers);
    let after = requests::edit_group(node, view, group, edits).await?;
    tracing::info!(group, slots = %owned_slots.served, "the group now checks keys and knows its slots");
    Ok(Some(after))
}
