//! An operator's request to recover groups that have lost their majority.
//!
//! The request asks the nodes what they have, lets [`Findings`] assess each group, and records the recovery in the group's
//! row. The reconcilers do the rest. A recovery is recorded only if all of these hold:
//!
//! - The operator has accepted that writes may be lost.
//! - The best survivor has at least as much as a dry run or an earlier attempt has shown.
//! - The rows of slots that only the other survivors have are [saved to files](super::unchosen).

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::PlanEdit;
use openraft_client::WriteError;
use openraft_engine::{ClusterId, LogId};

use super::attempts::attempts;
use super::refused;
use super::unchosen::{self, UnchosenRows};
use crate::cluster::inventory::{self, INVENTORY_TIMEOUT, Inventory};
use crate::cluster::node_inventory::{NODE_INVENTORY_PATH, NodeInventory};
use crate::host::replica::Replica;
use crate::peers::whois::Found;
use crate::plan::decide::recovery::findings::Findings;
use crate::plan::decide::recovery::lost::{LostGroup, LostState};
use crate::plan::decide::recovery::removed;
use crate::plan::local::Planning;
use crate::plan::local::checks::add_checks;
use crate::plan::stored::rows::GroupRow;
use crate::plan::stored::view::PlanView;

/// How often a request tries to write the groups' rows. A write fails for each row that has changed since it was read.
const WRITES_MAX: u32 = 5;

const NO_PLAN: &str =
    "the cluster has no group plan: use `raftctl recover` to create a new cluster from what remains";

/// A request to recover planned groups. Pass it to
/// [`RaftNode::recover_groups`](crate::RaftNode::recover_groups).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupRecovery {
    /// The groups to recover. If this is empty, the call lists every group without a majority and recovers
    /// none.
    pub groups: BTreeSet<u64>,
    /// Whether to proceed even though acknowledged writes may be lost. If `false`, the call is a dry run.
    pub accepts_loss: bool,
    /// Whether a group with no surviving data may restart empty. If `false`, such a group stays down.
    pub may_be_empty: bool,
    /// For any of the groups, the highest log id among the [`survivors`](LostGroup::survivors) that a dry run
    /// reported. If less than that remains now, the group is not recovered.
    pub at_least: BTreeMap<u64, LogId<u64>>,
    /// Confirms that the machines of removed members are switched off. This is required if the cluster no
    /// longer knows the address of such a member, and so cannot check. A member that responds at a known
    /// address still blocks the recovery.
    pub lost_nodes_are_off: bool,
}

impl GroupRecovery {
    /// Creates a dry-run request for `groups`.
    pub fn of(groups: impl IntoIterator<Item = u64>) -> Self {
        Self { groups: groups.into_iter().collect(), ..Self::default() }
    }

    /// Whether the best survivor of `lost` has everything that this request counts on. If so, later attempts count on what
    /// it has now. If not, this adds the reason to `lost`.
    fn accepts_survivors(&mut self, lost: &mut LostGroup) -> bool {
        let best_last = lost.survivors.values().max().copied();
        if let Some(&expected) = self.at_least.get(&lost.group)
            && best_last < Some(expected)
            && lost.state != LostState::UnderWay
        {
            lost.detail = format!(
                "the earlier check showed data up to entry {}, so it will not be recovered with less: {}",
                expected.index, lost.detail
            );
            return false;
        }
        if let Some(best_last) = best_last {
            self.at_least.insert(lost.group, best_last);
        }
        true
    }
}

/// What one attempt has found out about a group.
struct Assessment {
    /// The report for the operator.
    lost: LostGroup,
    /// The row that records the recovery. `None` if none is possible or needed, or if it is already recorded.
    new_row: Option<GroupRow>,
    /// What must be saved before `new_row` is written.
    unchosen_rows: Vec<UnchosenRows>,
}

/// The removed nodes that may still be running, each with its inventory if it answered.
type RemovedNodes = BTreeMap<u64, Option<NodeInventory>>;

/// Implements [`RaftNode::recover_groups`](crate::RaftNode::recover_groups).
pub(crate) async fn recover_groups(
    node: &Replica,
    mut request: GroupRecovery,
) -> Result<Vec<LostGroup>, WriteError> {
    let (planning, cluster) =
        Planning::on(&node.host).zip(node.cluster_id()).ok_or_else(|| refused(NO_PLAN))?;
    for attempt in attempts(WRITES_MAX) {
        let view = attempt.read_plan(node, planning).await?.ok_or_else(|| refused(NO_PLAN))?;
        let assessments = assess(node, &view, cluster, &request).await;
        if request.groups.is_empty() {
            let reports = assessments.into_iter().map(|assessment| assessment.lost);
            return Ok(reports.filter(|lost| lost.state != LostState::HasMajority).collect());
        }

        let mut reports = Vec::new();
        let mut edits = Vec::new();
        for mut assessment in assessments {
            if let Some(edit) = prepare_recovery(node, &view, &mut request, &mut assessment).await {
                edits.push(edit);
            }
            reports.push(assessment.lost);
        }
        if edits.is_empty() {
            return Ok(reports);
        }
        attempt.submit(node, edits).await?;
    }
    Err(WriteError::OutcomeUnknown {
        reason: "the plan's group records kept changing during the request: try again".to_owned(),
    })
}

/// Assesses the groups that `request` names, or all planned groups if it names none.
async fn assess(
    node: &Replica,
    view: &PlanView,
    cluster: ClusterId,
    request: &GroupRecovery,
) -> Vec<Assessment> {
    let (mut inventory, removed) = take_inventory(node, view).await;
    let mut judged = judge(view, cluster, &inventory, &removed, request);

    // Reading a replica is expensive, so the nodes do it only for the groups that may need a recovery.
    let mut in_doubt = BTreeSet::new();
    for (lost, _) in &judged {
        if !matches!(lost.state, LostState::HasMajority | LostState::UnderWay) {
            in_doubt.insert(lost.group);
        }
    }
    if !in_doubt.is_empty() {
        add_checks(node, &mut inventory, &in_doubt).await;
        judged = judge(view, cluster, &inventory, &removed, request);
    }

    let mut assessments = Vec::new();
    for (mut lost, new_row) in judged {
        let unchosen_rows = unchosen::announce(view, &inventory, &mut lost);
        assessments.push(Assessment { lost, new_row, unchosen_rows });
    }
    assessments
}

fn judge(
    view: &PlanView,
    cluster: ClusterId,
    inventory: &Inventory,
    removed: &RemovedNodes,
    request: &GroupRecovery,
) -> Vec<(LostGroup, Option<GroupRow>)> {
    let groups =
        if request.groups.is_empty() { view.layout.groups().collect() } else { request.groups.clone() };
    let findings =
        Findings { view, cluster, inventory, removed, lost_nodes_are_off: request.lost_nodes_are_off };
    findings.judge_all(&groups, request.may_be_empty)
}

/// Returns the edit that records the group's recovery, if it may go ahead. Otherwise the group's report says why not,
/// unless this is a dry run.
async fn prepare_recovery(
    node: &Replica,
    view: &PlanView,
    request: &mut GroupRecovery,
    assessment: &mut Assessment,
) -> Option<PlanEdit> {
    let Assessment { lost, new_row, unchosen_rows } = assessment;
    let new_row = new_row.as_ref()?;
    if !request.accepts_loss || !request.accepts_survivors(lost) {
        return None;
    }
    if let Err(unsaved) = unchosen::save(node, std::mem::take(unchosen_rows)).await {
        lost.state = LostState::Refused;
        lost.is_pending = unsaved.is_pending();
        lost.detail = unsaved.to_string();
        return None;
    }
    Some(view.set_group(lost.group, new_row))
}

/// Queries the cluster's members, and the removed nodes that are still members of groups.
async fn take_inventory(node: &Replica, view: &PlanView) -> (Inventory, RemovedNodes) {
    let known_to_plan = removed::addresses(view, &Inventory::default());
    let (inventory, mut answers) = futures::join!(
        inventory::take(node, None, INVENTORY_TIMEOUT),
        ask_removed(node, known_to_plan.clone())
    );
    // The groups' memberships may name removed nodes or addresses that the plan does not.
    let newly_found = &removed::addresses(view, &inventory) - &known_to_plan;
    answers.extend(ask_removed(node, newly_found).await);
    (inventory, removed::merged(answers))
}

/// Asks removed nodes, given by id and address, for their inventories. An answer is `None` if the node is not at that
/// address, and `Some((id, None))` if it may be running there but has sent no inventory.
async fn ask_removed(
    node: &Replica,
    addresses: BTreeSet<(u64, String)>,
) -> Vec<Option<(u64, Option<NodeInventory>)>> {
    let responses =
        node.host.forwarder.ask_members(addresses.into_iter().collect(), NODE_INVENTORY_PATH, None).await;
    let mut answers = Vec::new();
    for (id, found) in responses {
        answers.push(match found {
            Found::Node(node_inventory) => Some((id, Some(*node_inventory))),
            // The node may be hanging, starting or asking for credentials, so it does not count as switched off.
            Found::Silent | Found::Closed | Found::Unavailable(_) => Some((id, None)),
            Found::Nobody | Found::Other => None,
        });
    }
    answers
}
