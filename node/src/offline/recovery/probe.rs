//! Looks for members of the old cluster that are still running. They could continue beside the new cluster.
//!
//! In case of doubt, an address counts as a running member: a hung process, or a node that refuses to identify itself,
//! blocks the recovery too.

use std::collections::BTreeMap;

use futures::future::join_all;
use openraft_adapters::Env;
use openraft_network_http::Dialer;

use crate::base::status::{MemberStatus, NodeStatus};
use crate::offline::examination::Examination;
use crate::peers::forward::Forwarder;
use crate::peers::whois::{self, Found};

/// Contacts the other members of all groups concurrently, and describes each one that may be running.
///
/// This includes the members that only `sources` know, because a log that has lost its end may have lost memberships
/// too.
pub(super) async fn running_members(target: &Examination, sources: &[&Examination]) -> Vec<String> {
    let mut members = BTreeMap::new();
    for known_by in sources.iter().copied().chain([target]) {
        // Group 0 comes last, so that its store ids win: they are the only ones that a node's status reports.
        for replica in known_by.groups.iter().rev() {
            for member in replica.members.iter().filter(|member| member.id != target.id) {
                members.insert((member.id, &member.address), OldMember { member, known_by });
            }
        }
    }
    let probes: Vec<_> = members.into_values().map(OldMember::probe).collect();
    join_all(probes).await.into_iter().flatten().collect()
}

/// A member of the old cluster, and the directory whose membership lists it.
struct OldMember<'a> {
    member: &'a MemberStatus,
    known_by: &'a Examination,
}

impl OldMember<'_> {
    /// Describes what answers at the member's address, if that may be a node of the old cluster.
    async fn probe(self) -> Option<String> {
        let MemberStatus { id, address, .. } = self.member;
        let dialer = Dialer::new(None, whois::TIMEOUT);
        dialer.look_up(address).await;
        let forwarder = Forwarder::new(Env::tokio(), dialer, None, Default::default());
        match forwarder.whois(address).await {
            Found::Node(status) if self.is_of_old_cluster(&status) => {
                Some(format!("node {} is running at {address}", status.id))
            }
            Found::Silent => Some(format!(
                "something accepts connections at {address}, the address of node {id}, but does not respond"
            )),
            Found::Closed => Some(format!(
                "a node that requires TLS or a token is running at {address}, the address of node {id}"
            )),
            Found::Unavailable(reason) => Some(format!(
                "a node is running at {address}, the address of node {id}, and answers: {reason}"
            )),
            // Any other node has no data of the old cluster. It may be a new one that is waiting to join.
            Found::Node(_) | Found::Other | Found::Nobody => None,
        }
    }

    /// Whether the node that has answered with `status` runs on this member's store, or has joined the old cluster.
    fn is_of_old_cluster(&self, status: &NodeStatus) -> bool {
        if self.member.store_id.as_ref() == Some(&status.store_id) {
            return true;
        }
        if status.cluster_id.is_none() {
            return false;
        }
        if self.known_by.has_lost_cluster_id() {
            status.cluster == self.known_by.cluster
        } else {
            status.cluster_id == self.known_by.cluster_id
        }
    }
}
