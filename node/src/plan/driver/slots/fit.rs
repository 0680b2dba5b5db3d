//! Checks that the nodes have enough open files and disk space for more groups, before any is created.
//!
//! Only the nodes that will receive something are checked. A source needs no space apart from its journal, so a split onto
//! new machines relieves full ones.
//!
//! This is an estimate: the plan may still place a group elsewhere, and slots are assumed to have the same size unless they
//! were measured. A node that does not answer, or runs release 0.4.0, is assumed to have enough.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use futures::future::join_all;
use openraft_client::SLOTS;

use super::copier::max_frozen_bytes;
use super::error::StepError;
use super::measuring::measure;
use crate::budget::disk::{Purpose, Space};
use crate::budget::files::too_many_replicas;
use crate::cluster::inventory::{INVENTORY_TIMEOUT, Inventory};
use crate::host::replica::Replica;
use crate::peers::report::Report;
use crate::plan::decide::placing;
use crate::plan::local::Planning;
use crate::plan::local::reports::report_from;
use crate::plan::local::settings::GroupPlan;
use crate::plan::stored::moves::Goal;
use crate::plan::stored::view::PlanView;

/// Moved rows need this many times their size. They leave their new pages partly empty.
const GROWTH_FACTOR: u64 = 2;
/// The rows also pass through the log, which is purged meanwhile. It is assumed to hold this many times the size of a move.
const LOG_FACTOR: u64 = 8;
const MIB: u64 = 1 << 20;

/// The disk space that a node needs to receive `row_bytes`. Accepting a resize and running it both use this.
pub(super) fn disk_bytes(row_bytes: u64, settings: &GroupPlan) -> u64 {
    let log_bytes = row_bytes.min(settings.move_bytes.saturating_mul(LOG_FACTOR));
    row_bytes.saturating_mul(GROWTH_FACTOR).saturating_add(log_bytes)
}

/// How much of a node's `space` is there for the [`disk_bytes`] of a resize that has started. The reserve will grow with the
/// `row_bytes` that are still to come. With a `group`, the unused space in its file counts too.
pub(super) fn space_to_continue(space: &Space, group: Option<u64>, row_bytes: u64) -> u64 {
    let reserve_growth = space.reserve_growth(row_bytes.saturating_mul(GROWTH_FACTOR));
    space.allowance(Purpose::RunningMove, group).saturating_sub(reserve_growth)
}

/// The same for a resize that has not started. It must also be able to continue to its end.
fn space_to_start(space: &Space, row_bytes: u64) -> u64 {
    space.allowance(Purpose::Move, None).min(space_to_continue(space, None, row_bytes))
}

/// Whether a goal has passed a check before.
#[derive(Clone, Copy)]
enum Stage {
    Starting,
    /// Its own rows may have used the margin that it needed to start.
    Running,
}

/// What one node gets on the way to a goal.
#[derive(Default)]
struct Arrivals {
    new_replicas: u64,
    row_bytes: u64,
    /// An early copy is cancelled as soon as there is no space for one more part, so that much must be left at its end.
    headroom_bytes: u64,
}

/// Fails, with the figures, if `goal` spreads the slots over more groups than fit. A merge always passes.
pub(crate) async fn check_fit(
    node: &Replica,
    view: &PlanView,
    inventory: &Inventory,
    goal: Goal,
) -> Result<(), String> {
    match Fit::of(node, view, inventory, goal, Stage::Starting).await {
        Some(fit) => fit.check(&bytes_by_target(view, inventory, goal)),
        None => Ok(()),
    }
}

/// The result of [`check_fit_by_measuring`].
pub(super) enum Verdict {
    Fits,
    /// Finding that out may have taken minutes, so the inventory is out of date.
    FitsAsMeasured,
    DoesNotFit(String),
}

/// Like [`check_fit`], for a goal that is in the plan. If space would be short for slots of uneven size, this measures those
/// that the first `groups` would receive.
pub(super) async fn check_fit_by_measuring(
    node: &Replica,
    view: &PlanView,
    inventory: &Inventory,
    goal: Goal,
    groups: u16,
) -> Result<Verdict, StepError> {
    // An automatic split into a new group has not been checked before, and adds no other group later.
    let stage = if goal.split_group().is_some() { Stage::Starting } else { Stage::Running };
    let Some(fit) = Fit::of(node, view, inventory, goal, stage).await else { return Ok(Verdict::Fits) };
    let mut by_target = bytes_by_target(view, inventory, goal);
    if let Err(reason) = fit.check(&by_target) {
        return Ok(Verdict::DoesNotFit(reason));
    }
    // A split has measured its slots already, and release 0.4.0 cannot.
    if goal.split_group().is_some() || !view.copies_early() || fit.has_space_for_all_rows(&by_target) {
        return Ok(Verdict::Fits);
    }

    by_target.clear();
    let mut layout = view.layout.with_groups(groups);
    let staying = layout.moves.as_ref().map(|moves| moves.too_large.clone()).unwrap_or_default();
    while let Some(next) = goal.next(&layout.slots, &staying) {
        let bytes: u64 = measure(node, view, next.from, &next.slots()).await?.values().sum();
        *by_target.entry(next.to).or_default() += bytes;
        layout = layout.with_owner(&next);
    }
    match fit.check(&by_target) {
        Ok(()) => Ok(Verdict::FitsAsMeasured),
        Err(reason) => Ok(Verdict::DoesNotFit(reason)),
    }
}

/// What the nodes have, and where the new groups of a goal would go.
struct Fit<'a> {
    view: &'a PlanView,
    inventory: &'a Inventory,
    stage: Stage,
    settings: GroupPlan,
    reports: BTreeMap<u64, Report>,
    /// The nodes of each group that does not exist yet.
    new_groups: BTreeMap<u64, Vec<u64>>,
}

impl<'a> Fit<'a> {
    /// `None` if there is nothing to check.
    async fn of(
        node: &Replica,
        view: &'a PlanView,
        inventory: &'a Inventory,
        goal: Goal,
        stage: Stage,
    ) -> Option<Self> {
        // Growing into the empty groups that a merge has left needs no more files, but it does need space. So only groups with
        // slots count here.
        let is_merge = matches!(goal, Goal::Groups(groups) if groups <= view.layout.groups_with_slots());
        if is_merge {
            return None;
        }
        let settings = Planning::on(&node.host)?.settings.plan();
        let reports = collect_reports(node, view, inventory).await;
        let answering = inventory.answers.keys().copied().collect();
        let full = reports.iter().filter(|(_, report)| report.is_full()).map(|(id, _)| *id).collect();
        let new_groups = placing::preview(view, &answering, full, goal.groups());
        Some(Self { view, inventory, stage, settings, reports, new_groups })
    }

    fn check(&self, bytes_by_target: &BTreeMap<u64, u64>) -> Result<(), String> {
        for (id, arrivals) in self.arrivals_by_node(bytes_by_target) {
            self.check_node(id, &arrivals)?;
        }
        Ok(())
    }

    /// Whether each node that receives anything could take the rows of all groups.
    fn has_space_for_all_rows(&self, bytes_by_target: &BTreeMap<u64, u64>) -> bool {
        let mut receiving = bytes_by_target.clone();
        receiving.retain(|_, bytes| *bytes > 0);
        let loads = self.inventory.loads();
        let all_rows = Arrivals {
            new_replicas: 0,
            row_bytes: loads.values().filter_map(|load| load.bytes).sum(),
            headroom_bytes: self.settings.move_bytes,
        };
        self.arrivals_by_node(&receiving).into_keys().all(|id| self.check_node(id, &all_rows).is_ok())
    }

    fn check_node(&self, id: u64, arrivals: &Arrivals) -> Result<(), String> {
        let Some(report) = self.reports.get(&id) else { return Ok(()) };
        let replicas = self.inventory.replicas_on(id) + arrivals.new_replicas;
        if let Some(limit) = report.replica_limit
            && arrivals.new_replicas > 0
            && replicas > limit
        {
            return Err(too_many_replicas(id, replicas, limit));
        }
        let Some(space) = &report.space else { return Ok(()) };
        let row_bytes = arrivals.row_bytes + arrivals.headroom_bytes;
        let needed_bytes = disk_bytes(row_bytes, &self.settings);
        let available_bytes = match self.stage {
            Stage::Starting => space_to_start(space, row_bytes),
            Stage::Running => space_to_continue(space, None, row_bytes),
        };
        if needed_bytes > available_bytes {
            return Err(format!(
                "moving the data needs about {} MiB on node {id}, which has {} MiB to spare: free some disk space, add \
                 nodes, or add fewer groups",
                needed_bytes.div_ceil(MIB),
                available_bytes / MIB
            ));
        }
        Ok(())
    }

    fn arrivals_by_node(&self, bytes_by_target: &BTreeMap<u64, u64>) -> BTreeMap<u64, Arrivals> {
        let mut by_node = BTreeMap::<u64, Arrivals>::new();
        for id in self.new_groups.values().flatten() {
            by_node.entry(*id).or_default().new_replicas += 1;
        }
        for (&group, &bytes) in bytes_by_target {
            let nodes = match self.new_groups.get(&group) {
                Some(nodes) => nodes.clone(),
                None => self.view.group(group).unwrap_or_default().wanted,
            };
            for id in nodes {
                let arrivals = by_node.entry(id).or_default();
                arrivals.row_bytes += bytes;
                if bytes > max_frozen_bytes(&self.settings) {
                    arrivals.headroom_bytes = self.settings.move_bytes;
                }
            }
        }
        by_node
    }
}

async fn collect_reports(node: &Replica, view: &PlanView, inventory: &Inventory) -> BTreeMap<u64, Report> {
    let ids: BTreeSet<u64> = view.node_ids().filter(|id| inventory.answers.contains_key(id)).collect();
    let queries: Vec<_> =
        ids.iter().map(|id| report_from(node, view, *id, INVENTORY_TIMEOUT).boxed()).collect();
    let reports = join_all(queries).await;
    ids.into_iter().zip(reports).filter_map(|(id, report)| Some((id, report?))).collect()
}

/// About how many bytes each group receives.
fn bytes_by_target(view: &PlanView, inventory: &Inventory, goal: Goal) -> BTreeMap<u64, u64> {
    let loads = inventory.loads();
    let size_of = |group| loads.get(&group).and_then(|load| load.bytes).unwrap_or(0);
    match goal {
        Goal::Groups(groups) => {
            let slot_bytes = view.layout.groups().map(size_of).sum::<u64>() / u64::from(SLOTS);
            let mut by_target = BTreeMap::new();
            for group in 1..=u64::from(groups) {
                let missing_slots = goal.missing_slots(group, &view.layout.slots_of(group));
                by_target.insert(group, slot_bytes * u64::from(missing_slots));
            }
            by_target
        }
        Goal::Split { from, to, .. } => BTreeMap::from([(u64::from(to), size_of(from) / 2)]),
        Goal::Divide { to, bytes, .. } => BTreeMap::from([(u64::from(to), bytes)]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::disk::Disk;

    const UNIT: u64 = 20 * MIB;

    fn space(free: u64, state_bytes: u64) -> Space {
        let reserve = Disk::reserve_for(UNIT, &[state_bytes], true);
        let disk = Disk { free, unit: UNIT, log_growth: MIB, reserve, ..Disk::default() };
        Space::Measured { disk, reusable: Vec::new() }
    }

    #[test]
    fn a_resize_that_barely_fits_can_make_each_of_its_moves_and_leaves_clients_their_space() {
        let settings = GroupPlan::new(1, 3);
        for state_bytes in [0, 30 * MIB, 900 * MIB, 5_000 * MIB] {
            for total_bytes in [MIB, 8 * MIB, 200 * MIB, 3_000 * MIB] {
                let needed_bytes = disk_bytes(total_bytes, &settings);
                let mut free = 0;
                while space_to_start(&space(free, state_bytes), total_bytes) < needed_bytes {
                    free += MIB;
                }

                for tenths in 0..=10 {
                    let moved_bytes = total_bytes * tenths / 10;
                    let remaining_bytes = total_bytes - moved_bytes;
                    let growth = moved_bytes * GROWTH_FACTOR;
                    // The log is purged whenever the remaining rows need its space.
                    let log_bytes = needed_bytes - growth - disk_bytes(remaining_bytes, &settings);
                    let later = space(free - growth - log_bytes, state_bytes + growth);

                    let case = format!("{moved_bytes} of {total_bytes} bytes, beside {state_bytes}");
                    let available_bytes = space_to_continue(&later, None, remaining_bytes);
                    assert!(available_bytes >= disk_bytes(remaining_bytes, &settings), "{case}");
                    assert!(later.for_new_data() >= UNIT / 2, "{case}");
                }
            }
        }
    }
}
