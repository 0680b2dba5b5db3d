//! Stops a split-brain duplicate: a member that lost its directory and bootstrapped a second cluster on a new one.
//!
//! 1. The leader of the original cluster asks who is at the address of each member that does not respond.
//! 2. The node there is a duplicate if it is alone, advertises that address, has a different store, and shares the
//!    cluster's name or the member's name. Its node id may differ. The leader confirms its own membership with a quorum,
//!    and sends a [`Claim`].
//! 3. The duplicate stops serving, writes a [`RejoinMarker`], and stops. Its next start moves its files aside and waits for
//!    `member replace`. A node that has not bootstrapped yet just writes that marker and waits.
//!
//! A node that has a cluster accepts a claim only if it bootstrapped that cluster alone on an empty directory, and is still
//! the only voter. A cluster that has grown, or was restored or recovered, may be the one that the operator wants to keep.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_core::{Fatal, ReadPolicy};
use openraft_engine::{ClusterId, StoreId};
use serde::{Deserialize, Serialize};

use super::dials::knowledge::Dials;
use super::dials::report::place_if_alone;
use super::shutdown::stop_all_replicas;
use crate::bootstrap::alone::{FirstStart, takeover_commands};
use crate::bootstrap::rejoining::RejoinMarker;
use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::peers::report::{DIALS_PATH, Place, Report};
use crate::peers::whois::Found;

/// The route on which a node receives a [`Claim`].
pub(crate) const CLAIM_PATH: &str = "/node/v1/claim";
/// The pause between two of the leader's checks for duplicates.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A leader's statement that its committed membership contains `member`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The leader's cluster.
    pub(super) cluster_id: ClusterId,
    member: Place,
    /// The addresses of all members except `member`.
    pub(super) others: Vec<String>,
}

// The leader's side.

/// Starts the task that looks for duplicates while this node leads group 0. It ends when the node begins to close.
pub(crate) fn start(replica: &Replica) {
    replica.run_until_closing("twins", |node| async move { watch_for_duplicates(&node).await });
}

async fn watch_for_duplicates(node: &Replica) {
    while node.raft.wait_for_event(leads_other_members).await.is_ok() {
        node.host.env.sleep(CHECK_INTERVAL).await;
        let checks: Vec<_> =
            suspected_members(node).into_iter().map(|id| claim_if_duplicate(node, id).boxed()).collect();
        join_all(checks).await;
    }
}

fn leads_other_members(metrics: &Metrics) -> bool {
    metrics.leads() && metrics.membership.membership.nodes().len() > 1
}

/// The members at whose addresses a duplicate may be running.
fn suspected_members(node: &Replica) -> BTreeSet<u64> {
    // A quiescent leader sends no Raft messages, so no follower looks unreachable to it. But its dials continue.
    let mut suspects = Dials::on(&node.host).lock().lone_nodes.clone();
    for (id, follower) in node.raft.metrics().followers.iter() {
        if !follower.reachable {
            suspects.insert(*id);
        }
    }
    suspects
}

/// Asks who is at the address of member `id`, and sends a claim if it is a duplicate. After any failure, the next check
/// starts over.
async fn claim_if_duplicate(node: &Replica, id: u64) {
    let host = &node.host;
    let Some(member) = place_of(node, &node.raft.metrics(), id) else { return };
    let Found::Node(report) = host.forwarder.ask::<Report>(&member.address, DIALS_PATH).await else {
        return;
    };
    let Some(place) = report.alone else { return };
    let occupant = Occupant { place, is_vacancy: report.is_vacant, address: &member.address };
    if !occupant.stands_in_for(&member) {
        return;
    }

    let timeout = Duration::from_millis(host.config.read_timeout_ms);
    let Ok(Some(claim)) = host.env.timeout(timeout, confirmed_claim(node, id)).await else { return };
    // The membership that was used above may have been stale.
    if !occupant.stands_in_for(&claim.member) {
        return;
    }

    let answer =
        host.forwarder.post_json::<Result<(), String>>(&member.address, CLAIM_PATH, &claim, timeout).await;
    match answer {
        Found::Node(accepted) if accepted.is_ok() => tracing::warn!(
            node = id,
            "a member is running on a new directory and waiting to be replaced: put its original \
             directory back, or run {}",
            takeover_commands(occupant.place.id, id)
        ),
        _ => tracing::debug!(node = id, "a member on a new directory has not taken the leader's claim"),
    }
}

/// A lone node that the leader has found at a member's address.
struct Occupant<'a> {
    /// How it describes itself.
    place: Place,
    /// Whether it is an application that has no store yet, and answers through the `vacancy` routes.
    is_vacancy: bool,
    /// The address at which the leader reached it.
    address: &'a str,
}

impl Occupant<'_> {
    /// Whether it has taken the place of `member`, and so should get a claim.
    fn stands_in_for(&self, member: &Place) -> bool {
        // A vacancy may have any names, and may spell its own address differently.
        self.place.is_duplicate_of(member) || (self.is_vacancy && self.address == member.address)
    }
}

/// Builds the claim for member `id` from a committed membership that is at least as new as this call. Returns `None` if
/// that cannot be confirmed, this node is not the leader, or `id` is not a member.
async fn confirmed_claim(node: &Replica, id: u64) -> Option<Claim> {
    let read_log_id = node.raft.ensure_linearizable(ReadPolicy::Follower).await.ok()?;
    // Metrics lag behind the core, so wait until they reflect the read.
    let metrics = node
        .raft
        .wait_for(|metrics| {
            metrics.applied >= Some(read_log_id) && metrics.membership.log_id <= metrics.committed
        })
        .await?;
    if !metrics.leads() {
        return None;
    }
    let mut others = Vec::new();
    for (other_id, other) in metrics.membership.membership.nodes() {
        if *other_id != id {
            others.push(other.node.addr.clone());
        }
    }
    Some(Claim { cluster_id: node.cluster_id()?, member: place_of(node, &metrics, id)?, others })
}

/// How the membership in `metrics` describes member `id`.
fn place_of(node: &Replica, metrics: &Metrics, id: u64) -> Option<Place> {
    let member = metrics.membership.membership.nodes().get(&id)?;
    Some(Place {
        cluster_name: node.host.cluster_name.clone(),
        id,
        member_name: node.host.name_of(id),
        address: member.node.addr.clone(),
        store_id: member.store_id,
    })
}

// The duplicate's side.

/// Why a node has not accepted a claim. The leader receives the text.
#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error("it is not a duplicate of this member")]
    NotADuplicate,
    #[error("it is no longer waiting")]
    NoLongerWaiting,
    #[error("it has stopped")]
    Stopped,
    /// The [`RejoinMarker`] could not be written.
    #[error("{0}")]
    NotRecorded(String),
}

/// Acts on `claim`, even if its sender disconnects in the meantime. An error says why the claim was not accepted.
pub(crate) async fn handle_claim(replica: &Arc<Replica>, claim: Claim) -> Result<(), String> {
    let node = replica.clone();
    let result = replica.host.detached("claim", async move { accept_claim(&node, claim).await }).await;
    result.unwrap_or(Err(ClaimError::Stopped)).map_err(|error| error.to_string())
}

async fn accept_claim(node: &Replica, claim: Claim) -> Result<(), ClaimError> {
    let me = place_if_alone(node).ok_or(ClaimError::NotADuplicate)?;
    // Without other members, there would be nobody to rejoin.
    if !me.is_duplicate_of(&claim.member) || claim.others.is_empty() {
        return Err(ClaimError::NotADuplicate);
    }

    // Block the bootstrap before writing the record, or the node could bootstrap during the write.
    let waiting =
        FirstStart::Waits { cluster_id: claim.cluster_id, member: claim.member.id, is_confirmed: false };
    if block_bootstrap(node, waiting) {
        return wait_to_be_replaced(node, claim).await;
    }

    // The first start is over. Either the node has bootstrapped, or it was told to join a cluster a moment ago.
    if place_if_alone(node).is_none() {
        return Err(ClaimError::NoLongerWaiting);
    }
    stop_second_cluster(node, &me, claim).await;
    Ok(())
}

/// Puts the node's first start into the state `waiting`. Returns `false`, and changes nothing, if it is already over.
fn block_bootstrap(node: &Replica, waiting: FirstStart) -> bool {
    node.host.rejoining.first_start_guard.first_start.send_if_modified(|first_start| {
        if *first_start == FirstStart::Done {
            return false;
        }
        *first_start = waiting;
        true
    })
}

/// Records `claim` on a node that has not bootstrapped, so that it also waits after a restart.
async fn wait_to_be_replaced(node: &Replica, claim: Claim) -> Result<(), ClaimError> {
    let rejoining = &node.host.rejoining;
    let cluster_id = claim.cluster_id;
    let member = claim.member.id;
    let recorded = rejoining.save_marker(rejoin_record(node, claim, None)).await;
    // An unconfirmed node keeps reporting that it is alone, so the leader repeats its claim and the write is retried.
    // That is pointless for a node without a directory.
    let is_confirmed = recorded.is_ok() || !rejoining.is_possible();
    block_bootstrap(node, FirstStart::Waits { cluster_id, member, is_confirmed });
    recorded.map_err(ClaimError::NotRecorded)
}

/// Stops serving, records `claim`, and then stops the replicas, even if the record could not be written.
async fn stop_second_cluster(node: &Replica, me: &Place, claim: Claim) {
    let rejoining = &node.host.rejoining;
    let cluster_id = claim.cluster_id;
    let member = claim.member.id;
    node.host.wrong_cluster.get_or_init(|| Fatal::SecondCluster);
    let recorded = rejoining.save_marker(rejoin_record(node, claim, Some(me.store_id))).await;
    tracing::error!(
        id = me.id, %cluster_id,
        "this node bootstrapped a second cluster on a new directory, but the original cluster knows it with \
         a different store id: stopping. Its files are kept, and hold the only copy of the writes that it \
         accepted. Put its original directory back, or on the original cluster run {}",
        takeover_commands(me.id, member)
    );
    // This flag lets the application restart the node automatically. Without the record, that start would serve again.
    if recorded.is_ok() {
        rejoining.stopped.store(true, Ordering::Release);
    }
    stop_all_replicas(node).await;
}

/// The record that makes later starts wait to be replaced in the claiming cluster, after moving `old_store` aside.
fn rejoin_record(node: &Replica, claim: Claim, old_store: Option<StoreId>) -> RejoinMarker {
    debug_assert!(!claim.others.is_empty(), "a rejoin record without members is unreadable: {claim:?}");
    RejoinMarker {
        old_store,
        members: claim.others,
        promote: node.host.rejoining.promote,
        cluster_id: Some(claim.cluster_id),
        waits: true,
        member: Some(claim.member.id),
    }
}
