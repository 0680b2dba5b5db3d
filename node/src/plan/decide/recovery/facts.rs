//! What the plan and the nodes report about one group, and the questions that several parts of the judgement ask of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use openraft_engine::{ClusterId, Lineage};

use super::lost::LostState;
use crate::base::sets::named;
use crate::cluster::inventory::{FoundGroup, Inventory};
use crate::cluster::node_inventory::{Checked, HeldReplica, NodeInventory};
use crate::host::quarantine::Quarantine;
use crate::host::role::ReplicaRole;
use crate::plan::stored::rows::GroupRow;
use crate::plan::stored::view::PlanView;

/// Whether a group can be recovered, with the explanation for the operator.
pub(super) struct Assessment {
    pub(super) state: LostState,
    pub(super) detail: String,
}

impl Assessment {
    pub(super) fn new(state: LostState, detail: impl Into<String>) -> Self {
        Self { state, detail: detail.into() }
    }

    pub(super) fn refused(reason: String) -> Self {
        Self::new(LostState::Refused, reason)
    }
}

/// [`Findings`](super::findings::Findings), narrowed to one group number.
pub(super) struct GroupFacts<'a> {
    pub(super) view: &'a PlanView,
    pub(super) cluster: ClusterId,
    pub(super) inventory: &'a Inventory,
    pub(super) removed: &'a BTreeMap<u64, Option<NodeInventory>>,
    pub(super) lost_nodes_are_off: bool,
    pub(super) group: u64,
    /// The members' replicas, with one element for each id under which the group was found. A replica that does not report
    /// its id appears in every element.
    pub(super) found: &'a [FoundGroup<'a>],
}

impl<'a> GroupFacts<'a> {
    /// The replicas that may belong to the group with this `id`. `None` if there is no id, or no replica reports it.
    pub(super) fn found_with_id(&self, id: Option<ClusterId>) -> Option<&'a FoundGroup<'a>> {
        let id = id?;
        self.found.iter().find(|found| found.id == Some(id))
    }

    /// Each node's replica, whatever its group id.
    pub(super) fn replicas(&self) -> BTreeMap<u64, &'a HeldReplica> {
        self.found.iter().flat_map(|found| &found.replicas).map(|(node, held)| (*node, *held)).collect()
    }

    /// Whether `node` answered with the store that the cluster has for it.
    pub(super) fn answers(&self, node: u64) -> bool {
        self.inventory.answers_with(node, self.view.store_of(node))
    }

    /// The members of the cluster that did not answer.
    pub(super) fn silent_members(&self) -> BTreeSet<u64> {
        self.view.node_ids().filter(|node| !self.answers(*node)).collect()
    }

    /// Whether `held` is the replica for which `node` has a valid claim in `row`.
    pub(super) fn is_claimed(&self, row: &GroupRow, node: u64, held: &HeldReplica) -> bool {
        held.store_id.is_some() && self.view.claimed(row, node) == held.store_id
    }

    /// Whether waiting may change the assessment, because a node is still reading, starting or stopping its replica.
    pub(super) fn has_busy_replica(&self) -> bool {
        self.replicas()
            .values()
            .any(|held| held.role() == ReplicaRole::Changing || held.checked == Checked::NotYet)
    }

    /// The refusal if there is a replica of which it is not known yet how much can be kept.
    pub(super) fn refusal_unless_ready(&self) -> Option<Assessment> {
        let reason = self.replicas().into_iter().find_map(|(node, held)| why_not_ready(node, held))?;
        Some(Assessment::refused(reason))
    }

    /// A sentence for each corrupt replica and each conflict of histories, to append to a detail. Usually empty.
    pub(super) fn corruption_warnings(&self) -> String {
        let mut warnings = String::new();
        for (node, held) in self.replicas() {
            let Some(readable) = held.readable() else { continue };
            let Some(corruption) = &readable.damage else { continue };
            let consequence = match readable.last {
                Some(last) => format!("will be truncated after entry {}", last.index),
                None => "does not count".to_owned(),
            };
            let _ =
                write!(warnings, ". The replica on node {node} is corrupt and {consequence}: {corruption}");
        }
        for found in self.found {
            let nodes = nodes_with_conflicting_histories(found);
            if !nodes.is_empty() {
                let _ = write!(
                    warnings,
                    ". There are conflicting histories on {}, probably because a volume was rolled back. Only one is \
                     recovered, and the other's acknowledged writes remain only in that node's directory",
                    named("node", &nodes)
                );
            }
        }
        warnings
    }

    /// A sentence to append to a detail if the group was recovered before. Otherwise empty.
    pub(super) fn older_data_hint(&self, row: &GroupRow) -> String {
        if row.replaced.is_empty() {
            return String::new();
        }
        format!(
            ". An earlier recovery may have left older data in directories set-aside-group-{}-N",
            self.group
        )
    }
}

/// Whether `held` has entries or may have some, even unreadable ones. A replica of an abandoned id never has data.
pub(super) fn may_have_data(row: &GroupRow, held: &HeldReplica) -> bool {
    if held.group_id.is_some_and(|id| row.abandoned.contains(&id)) {
        return false;
    }
    if held.last_log.is_some() {
        return true;
    }
    match held.readable() {
        Some(readable) => readable.damage.is_some(),
        None => held.has_data(),
    }
}

/// Why it is not known yet how much of this replica a recovery can keep.
pub(super) fn why_not_ready(node: u64, held: &HeldReplica) -> Option<String> {
    if held.role() == ReplicaRole::Changing {
        return Some(format!("node {node} is starting or stopping its replica. Try again in a moment"));
    }
    let group = held.info.group;
    match &held.checked {
        Checked::NotYet => Some(format!(
            "node {node} is still reading its replica, or writing a snapshot of it. Try again in a moment"
        )),
        Checked::Read(readable) if readable.is_unsaved => Some(format!(
            "the log of node {node} is corrupt, and the node has not been able to snapshot its state yet. Do \
             not restart it: free some space on its disk, and rerun this command"
        )),
        Checked::Failed(reason) => Some(format!(
            "node {node} cannot read its replica ({reason}). Fix its disk and rerun this command, or drop \
             the replica with `raftctl discard {group} --node {node} --force`"
        )),
        // Such a node would continue with less than the request names, and would stop a replica whose only intact copy is
        // in memory.
        Checked::EarlierRelease if held.has_data() => Some(format!(
            "node {node} runs release 0.3.0 or earlier, which may keep less data than this command reports. \
             Upgrade it, and rerun this command. If its log may be corrupt, take a `backup --stale` of it \
             before you stop it"
        )),
        Checked::Read(_) | Checked::EarlierRelease | Checked::Unknown => None,
    }
}

/// The nodes whose log a leader has contradicted, or whose committed entries diverge from another replica's.
fn nodes_with_conflicting_histories(found: &FoundGroup<'_>) -> BTreeSet<u64> {
    let mut nodes = BTreeSet::new();
    for (node, held) in &found.replicas {
        if held.quarantine == Some(Quarantine::Contradicted) || diverges_from_another(held, found) {
            nodes.insert(*node);
        }
    }
    nodes
}

fn diverges_from_another(held: &HeldReplica, found: &FoundGroup<'_>) -> bool {
    let Some(readable) = held.readable() else {
        return false;
    };
    let mut others = found.replicas.values().filter_map(|other| other.readable());
    others.any(|other| Lineage::diverge(&readable.lineage, &other.lineage))
}
