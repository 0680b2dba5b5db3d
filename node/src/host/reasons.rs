//! Explains to an operator why a replica cannot serve. Errors, the status and readiness all use these messages.

use std::collections::BTreeMap;

use openraft_adapters::NetworkError;
use openraft_multi::Standing;

use super::quarantine::{self, Quarantine, advice_for_groups};
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;

/// What a replica waits for while its state is lost or fenced.
pub(crate) fn waits_for_state(raft: &dyn AnyRaft) -> Option<String> {
    raft.state_loss().map(|cause| format!("for another member's state, because {cause}"))
}

impl Replica {
    /// If this replica is quarantined, explains why and what to do.
    pub(crate) fn quarantine_advice(&self, metrics: &Metrics) -> Option<String> {
        quarantine::advice(metrics, self.group())
    }

    /// Like [`quarantine_advice`](Self::quarantine_advice), for the node's other groups.
    pub(crate) fn quarantine_advice_for_groups(&self) -> Vec<String> {
        let quarantined = self.host.running_groups().filter_map(|(group, raft)| {
            let metrics = raft.metrics();
            Some((group, Quarantine::of(&metrics)?, metrics.votes_alone()))
        });
        advice_for_groups(self.raft.replica().node_id, quarantined)
    }

    /// See [`RaftNode::why_no_member`](crate::RaftNode::why_no_member).
    pub(crate) fn why_no_member(&self) -> Option<String> {
        self.why_no_member_given(&self.raft.metrics())
    }

    /// Like [`why_no_member`](Self::why_no_member), for a caller that already has the metrics.
    pub(crate) fn why_no_member_given(&self, metrics: &Metrics) -> Option<String> {
        if let Standing::Excluded(reason) = &*self.standing.borrow() {
            return Some(reason.clone());
        }
        if self.raft.refuses_clients()
            && let Some(group) = self.group()
        {
            return Some(format!(
                "a recovery is replacing group {group}, so node {} is stopping its replica",
                metrics.id
            ));
        }
        if !metrics.removed {
            return None;
        }
        if let Some(group) = self.group() {
            return Some(format!("node {} was removed from group {group}; it can rejoin", metrics.id));
        }
        let nodes = metrics.membership.membership.nodes();
        let others = nodes.iter().filter(|(id, _)| **id != metrics.id);
        let addresses: Vec<&str> = others.map(|(_, member)| member.node.addr.as_str()).collect();
        Some(format!(
            "node {0} was removed from its cluster; try one of {1}. To bring it back, run `raftctl \
             member replace {0}` with its address among the endpoints",
            metrics.id,
            addresses.join(", ")
        ))
    }

    /// See [`RaftNode::why_no_leader`](crate::RaftNode::why_no_leader).
    pub(crate) fn why_no_leader(&self) -> String {
        if let Some(advice) = self.quarantine_advice(&self.raft.metrics()) {
            return advice;
        }
        match &*self.standing.borrow() {
            Standing::Arriving => self.waiting().describe(),
            _ => format!("no leader is known; {}", self.why_no_quorum()),
        }
    }

    /// See [`RaftNode::why_no_quorum`](crate::RaftNode::why_no_quorum).
    pub(crate) fn why_no_quorum(&self) -> String {
        let metrics = self.raft.metrics();
        if let Some(advice) = self.slow_link_advice() {
            return advice;
        }
        let quorum = quorum_sentence(&metrics);
        let unreachable = self.unreachable(&metrics);
        if unreachable.is_empty() {
            return match self.group() {
                None => quorum,
                // Its replicas can fail while their nodes keep running.
                Some(group) => {
                    format!(
                        "{quorum}; `raftctl health --cluster` shows whether replicas of group {group} have failed"
                    )
                }
            };
        }
        format!(
            "{quorum}; {}. Start those nodes, or fix the network. If too many are permanently lost, \
             see docs/recovery.md",
            unreachable.join("; ")
        )
    }

    /// Advice if the round trip to some node is too long for the election timeouts.
    fn slow_link_advice(&self) -> Option<String> {
        let config = &self.host.config;
        let min = config.election_timeout_min_ms;
        let max = config.election_timeout_max_ms;
        let round_trips = self.host.troubles.as_ref()?.round_trips();
        let (id, time) = round_trips.into_iter().max_by_key(|(_, time)| *time)?;
        let time = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        (time >= min).then(|| {
            format!(
                "a round trip to node {id} takes {time} ms, too long to elect a leader with election \
                 timeouts of {min} to {max} ms: on all nodes, raise the minimum to {} ms or more, and the \
                 maximum to twice that",
                time.saturating_mul(4)
            )
        })
    }

    /// Adds the unreachable members to `reason`, because they are usually the cause.
    pub(crate) fn with_unreachable_members(&self, reason: String) -> String {
        let unreachable = self.unreachable(&self.raft.metrics());
        if unreachable.is_empty() { reason } else { format!("{reason}; {}", unreachable.join("; ")) }
    }

    /// The peers that this replica cannot reach, or that refuse its messages.
    fn troubles(&self) -> BTreeMap<u64, NetworkError> {
        let group = self.group().unwrap_or(0);
        self.host.troubles.as_ref().map(|troubles| troubles.of_group(group)).unwrap_or_default()
    }

    /// The members that the network cannot reach or that do not answer the leader, each with the reason if it
    /// is known.
    fn unreachable(&self, metrics: &Metrics) -> Vec<String> {
        let troubles = self.troubles();
        let mut reasons = Vec::new();
        for id in metrics.membership.membership.nodes().keys().filter(|id| **id != metrics.id) {
            if let Some(error) = troubles.get(id) {
                reasons.push(error.to_string());
            } else if metrics.followers.get(id).is_some_and(|follower| !follower.reachable) {
                reasons.push(format!("no response from node {id}"));
            }
        }
        reasons
    }

    pub(crate) fn waiting_for(&self, metrics: &Metrics, standing: &Standing) -> Vec<String> {
        match (&metrics.fatal, standing) {
            (Some(fatal), _) => vec![self.host.why_stopped(fatal.clone()).to_string()],
            (None, Standing::Excluded(reason)) => vec![reason.clone()],
            // A node that has lost its whole log tries to bootstrap or join, which cannot succeed.
            (None, Standing::Arriving) if metrics.quarantine.is_some() => {
                self.quarantine_advice(metrics).into_iter().collect()
            }
            (None, Standing::Arriving) => match self.waiting().reasons() {
                reasons if reasons.is_empty() => vec![self.waiting().describe()],
                reasons => reasons,
            },
            (None, Standing::Member) if metrics.removed => Vec::new(),
            (None, Standing::Member) if metrics.quarantine.is_some() => {
                self.quarantine_advice(metrics).into_iter().collect()
            }
            (None, Standing::Member) if metrics.current_leader.is_none() => {
                vec![format!(
                    "for a leader; {}",
                    self.slow_link_advice().unwrap_or_else(|| quorum_sentence(metrics))
                )]
            }
            (None, Standing::Member) => self.waiting_for_as_member(metrics),
        }
    }

    /// What a member with a leader is waiting for: its followers, if it leads, and a corrupt entry.
    fn waiting_for_as_member(&self, metrics: &Metrics) -> Vec<String> {
        let troubles = self.troubles();
        let mut reasons = Vec::new();
        for (id, follower) in &metrics.followers {
            if !follower.reachable {
                reasons.push(format!("for node {id}, which is not responding"));
            } else if let Some(NetworkError::Refused { reason, .. }) = troubles.get(id) {
                reasons.push(format!("for node {id}: {reason}"));
            }
        }
        if let Some(index) = metrics.corrupt_index {
            let remedy = if metrics.membership.membership.nodes().len() == 1 {
                "no other member has it. Stop the node and run `raftctl recover DIR`, or restore a backup"
            } else {
                "it is requesting a copy from the other members"
            };
            reasons.push(format!("for log entry {index}, which is corrupt on disk: {remedy}"));
        }
        reasons
    }
}

fn quorum_sentence(metrics: &Metrics) -> String {
    let voters = metrics.membership.membership.voter_ids();
    let names: Vec<String> = voters.iter().map(u64::to_string).collect();
    format!(
        "{} of nodes {} must be running on their original directories and able to reach each other",
        voters.len() / 2 + 1,
        names.join(", ")
    )
}
