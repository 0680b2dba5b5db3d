//! Assesses a group whose recovery is already recorded in the plan.
//!
//! Usually the recovery is under way, and a repeated request changes nothing. But a recovery stops and waits for a new request
//! if less data remains than the operator accepted, if its source is lost, or if its source turns out to have no data.

use std::collections::BTreeSet;

use super::blockers;
use super::facts::{Assessment, GroupFacts, may_have_data};
use super::lost::LostState;
use super::steps::{SourceChoice, ahead_of_source, choose_source, reported_by};
use crate::base::sets::named;
use crate::plan::stored::rows::{GroupRow, Recovering, RecoverySource};

/// `None` if the recovery cannot continue, because none of the replicas that its request counted is left with data.
pub(super) fn assess(facts: &GroupFacts<'_>, row: &GroupRow, recovery: &Recovering) -> Option<Assessment> {
    match recovery.source {
        None => assess_before_choice(facts, row, recovery),
        Some(source) if facts.view.claimed(row, source.claim.node).is_some() => {
            Some(assess_with_source(facts, row, recovery, source))
        }
        Some(lost_source) => assess_with_lost_source(facts, row, recovery, lost_source),
    }
}

fn assess_before_choice(facts: &GroupFacts<'_>, row: &GroupRow, recovery: &Recovering) -> Option<Assessment> {
    match choose_source(facts.view, row, recovery) {
        SourceChoice::WaitingFor(nodes) => Some(waiting_for(nodes)),
        SourceChoice::Best(node) => {
            Some(Assessment::new(LostState::UnderWay, format!("node {node} is the most advanced")))
        }
        SourceChoice::LessThanAccepted { node, last, accepted } => {
            let detail = format!(
                "its recovery has stopped, because less data remains than was accepted: node {node} is \
                 the most advanced, up to entry {} instead of {}. Rerun this command to accept that \
                 loss too{}",
                last.index,
                accepted.index,
                facts.corruption_warnings()
            );
            Some(recoverable_once_ready(facts, detail))
        }
        SourceChoice::NoData if recovery.may_be_empty => {
            Some(Assessment::new(LostState::UnderWay, "it is restarting empty"))
        }
        SourceChoice::NoData => None,
    }
}

fn assess_with_source(
    facts: &GroupFacts<'_>,
    row: &GroupRow,
    recovery: &Recovering,
    source: RecoverySource,
) -> Assessment {
    let group = facts.group;
    let node = source.claim.node;
    // In these two cases the source publishes the group even if it is not open: see `steps::of_running`.
    let may_serve_unopened = facts.view.layout.is_adopted || recovery.may_be_empty;
    let recreated = facts.found_with_id(Some(source.group_id)).and_then(|found| found.replicas.get(&node));
    if !may_serve_unopened && recreated.is_some_and(|held| held.was_never_open()) {
        return assess_with_empty_source(facts, row, recovery, node);
    }
    let detail = format!(
        "node {node} is recreating it. If `raftctl groups` shows that its replica has failed, free \
         some disk space and restart the node. Only if the replica is corrupt, drop it with \
         `raftctl discard {group} --node {node}` and rerun this command"
    );
    Assessment::new(LostState::UnderWay, detail)
}

fn assess_with_lost_source(
    facts: &GroupFacts<'_>,
    row: &GroupRow,
    recovery: &Recovering,
    lost_source: RecoverySource,
) -> Option<Assessment> {
    if let Some(reason) = blockers::before_replacing_source(facts, lost_source) {
        return Some(Assessment::refused(reason));
    }
    match choose_source(facts.view, row, recovery) {
        SourceChoice::WaitingFor(nodes) => Some(waiting_for(nodes)),
        SourceChoice::Best(node) | SourceChoice::LessThanAccepted { node, .. } => {
            let detail = format!(
                "node {} was lost during the recovery, along with data that only it had. Node {node} \
                 is the most advanced of the rest{}",
                lost_source.claim.node,
                facts.corruption_warnings()
            );
            Some(recoverable_once_ready(facts, detail))
        }
        SourceChoice::NoData => None,
    }
}

/// The log of `source` ends before the group was opened. The group may restart empty only if no other member can have more.
fn assess_with_empty_source(
    facts: &GroupFacts<'_>,
    row: &GroupRow,
    recovery: &Recovering,
    source: u64,
) -> Assessment {
    if let Some(refusal) = facts.refusal_unless_ready() {
        return refusal;
    }
    let group = facts.group;
    let cause = format!(
        "its recovery has stopped, because the log that node {source} kept ends before the group accepted \
         any data{}",
        facts.corruption_warnings()
    );
    let others = nodes_that_may_have_more(facts, row, recovery, source);
    if !others.is_empty() {
        return Assessment::refused(format!(
            "{cause}. But {} may have more. Start the nodes that you can, and remove those that are lost. \
             If a replica has more, or all members respond, drop the empty one with \
             `raftctl discard {group} --node {source}`. Then rerun this command",
            named("node", &others)
        ));
    }
    let detail = format!(
        "{cause}. With --empty it restarts empty, and everything that the lost nodes had is lost. If a corrupt \
         log was truncated, its later entries are in set-aside-cut-group-{group}-N{}",
        facts.older_data_hint(row)
    );
    Assessment::new(LostState::NothingLeft, detail)
}

/// The members that are silent, have reported more than `source`, or have a replica that the recovery did not fully count.
fn nodes_that_may_have_more(
    facts: &GroupFacts<'_>,
    row: &GroupRow,
    recovery: &Recovering,
    source: u64,
) -> BTreeSet<u64> {
    let mut nodes = facts.silent_members();
    nodes.extend(ahead_of_source(facts.view, row, recovery));

    let source_last = reported_by(facts.view, row, recovery, source);
    for (node, held) in facts.replicas() {
        let is_corrupt = held.readable().is_some_and(|readable| readable.damage.is_some());
        let was_counted = facts.is_claimed(row, node, held) && !is_corrupt && held.last_log <= source_last;
        if node != source && !was_counted && may_have_data(row, held) {
            nodes.insert(node);
        }
    }
    nodes
}

fn waiting_for(nodes: Vec<u64>) -> Assessment {
    let detail = format!(
        "it is waiting for {}, whose replicas must stop first. A node must be running and have free \
         disk space to do that",
        named("node", &BTreeSet::from_iter(nodes))
    );
    Assessment::new(LostState::UnderWay, detail)
}

/// A new request can resume the stopped recovery, but only once it is known how much each replica can keep.
fn recoverable_once_ready(facts: &GroupFacts<'_>, detail: String) -> Assessment {
    facts.refusal_unless_ready().unwrap_or_else(|| Assessment::new(LostState::Recoverable, detail))
}
