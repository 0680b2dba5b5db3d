//! Decides what a restored member does next, based on what its peers report. It has no I/O.

use openraft_node::ClusterId;
use serde::{Deserialize, Serialize};

/// The progress of a member's takeover. This is a wire format that members of different releases exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// `member` is its id in etcd's list. It `is_ready` once it has finished listening for the old cluster, and
    /// knows of no blocker outside that list.
    Waiting { member: u64, digest: String, is_ready: bool },
    /// It is in the cluster of the converted data, which has reserved these `ids`.
    Converted { digest: String, ids: Vec<u64> },
}

/// What was found at a peer's address.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    pub(super) address: String,
    /// The member that the restore has listed there.
    pub(super) listed: Option<u64>,
    /// Whether it belonged to a cluster that still had a leader after the restore.
    pub(super) is_old: bool,
    pub(super) stage: Option<Stage>,
    /// The cluster of the member that runs there.
    pub(super) cluster: Option<ClusterId>,
    /// The id under which that cluster expects a new member at this member's address.
    pub(super) place: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Every listed member has the same data, and no other cluster is in sight.
    Agreed,
    Join {
        /// The cluster and its reserved ids, if it has come from the same restore.
        restored: Option<(ClusterId, Vec<u64>)>,
    },
    Wait {
        reason: String,
        is_ready: bool,
    },
}

const TO_REJOIN: &str = "To join that cluster instead, run `etcdctl member remove` and `etcdctl member add` for this member's exact peer address";

pub(super) fn next(digest: &str, has_listened: bool, peers: &[Peer]) -> Next {
    if let Some((Peer { address, cluster, .. }, id)) = peers.iter().find_map(|peer| Some((peer, peer.place?)))
    {
        let reserved_for = peers.iter().find_map(|peer| match &peer.stage {
            Some(Stage::Converted { digest, ids }) if ids.contains(&id) => Some((digest, ids)),
            _ => None,
        });
        return match reserved_for {
            Some((theirs, _)) if theirs != digest => Next::Wait { reason: differs(address), is_ready: false },
            _ => Next::Join { restored: cluster.zip(reserved_for.map(|(_, ids)| ids.clone())) },
        };
    }
    let outside_blocker =
        peers.iter().filter(|peer| !is_alias(peer, digest, peers)).find_map(outside_obstacle).or_else(|| {
            (!has_listened).then(|| "it listens for the leader of the old cluster first".to_owned())
        });
    let is_ready = outside_blocker.is_none();
    let reason = outside_blocker.or_else(|| peers.iter().find_map(|peer| disagreement(digest, peer)));
    reason.map_or(Next::Agreed, |reason| Next::Wait { reason, is_ready })
}

/// Whether `peer` is a listed member, possibly at an address that the flags spell differently. The digest covers
/// the member list, so an equal digest proves that, except for sole members, which may share a list.
fn is_alias(peer: &Peer, digest: &str, peers: &[Peer]) -> bool {
    matches!(&peer.stage, Some(Stage::Waiting { digest: theirs, .. }) if theirs == digest)
        && !peer.is_old
        && peer.cluster.is_none()
        && peers.iter().any(|peer| peer.listed.is_some())
}

fn differs(address: &str) -> String {
    format!(
        "{address} was restored from another snapshot or with another --initial-cluster: restore all members alike"
    )
}

fn outside_obstacle(peer: &Peer) -> Option<String> {
    let address = &peer.address;
    if peer.cluster.is_some() {
        return Some(format!(
            "{address} is still a member of a cluster, whose data may be newer. To go back to the snapshot, stop that member and \
             restore or empty its directory too. {TO_REJOIN}"
        ));
    }
    match (peer.listed, peer.is_old, &peer.stage) {
        (None, true, _) => Some(format!(
            "the old cluster, which includes {address}, still had a leader after this restore. To go back to the snapshot, stop all \
             of its members and then repeat the restore. {TO_REJOIN}"
        )),
        (None, _, Some(_)) => Some(differs(address)),
        _ => None,
    }
}

fn disagreement(digest: &str, peer: &Peer) -> Option<String> {
    let address = &peer.address;
    let listed = peer.listed?;
    match &peer.stage {
        Some(Stage::Waiting { digest: theirs, .. }) if theirs != digest => Some(differs(address)),
        Some(Stage::Waiting { member, .. }) if *member != listed => Some(format!(
            "the directory at {address} was restored for another member: restore it with its own --name"
        )),
        Some(Stage::Waiting { is_ready: true, .. }) => None,
        Some(Stage::Waiting { .. }) => Some(format!("{address} is not ready yet; its log says why")),
        _ => Some(format!("every listed member must be restored and running, and {address} is not")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: Option<ClusterId> = Some(ClusterId(1));

    fn waiting(member: u64, digest: &str, is_ready: bool) -> Option<Stage> {
        Some(Stage::Waiting { member, digest: digest.to_owned(), is_ready })
    }

    fn converted(digest: &str) -> Option<Stage> {
        Some(Stage::Converted { digest: digest.to_owned(), ids: vec![7, 8] })
    }

    #[test]
    fn members_agree_only_if_all_have_the_same_data_and_no_old_cluster_is_in_sight() {
        let listed = Peer { listed: Some(2), stage: waiting(2, "same", true), ..Peer::default() };
        let unlisted = Peer::default();
        let alias = Peer { listed: None, ..listed.clone() };
        assert!(matches!(next("same", true, std::slice::from_ref(&alias)), Next::Wait { .. }));
        for peers in [
            vec![],
            vec![listed.clone(), alias],
            vec![Peer { is_old: true, ..listed.clone() }, unlisted.clone()],
        ] {
            assert_eq!(next("same", true, &peers), Next::Agreed);
            assert!(matches!(next("same", false, &peers), Next::Wait { is_ready: false, .. }));
        }
        for (peer, words, stays_ready) in [
            (Peer { stage: None, ..listed.clone() }, "must be restored and running", true),
            (Peer { stage: converted("same"), ..listed.clone() }, "must be restored and running", true),
            (Peer { stage: waiting(2, "other", true), ..listed.clone() }, "another snapshot", true),
            (Peer { stage: waiting(1, "same", true), ..listed.clone() }, "for another member", true),
            (Peer { stage: waiting(2, "same", false), ..listed.clone() }, "not ready", true),
            (Peer { stage: None, cluster: CLUSTER, ..listed.clone() }, "still a member", false),
            (Peer { cluster: CLUSTER, ..unlisted.clone() }, "still a member", false),
            (Peer { is_old: true, ..unlisted.clone() }, "still had a leader", false),
            (
                Peer { stage: waiting(2, "other", true), ..unlisted.clone() },
                "another --initial-cluster",
                false,
            ),
        ] {
            let Next::Wait { reason, is_ready } = next("same", true, &[listed.clone(), peer]) else {
                panic!("{words}")
            };
            assert!(reason.contains(words) && is_ready == stays_ready, "{words}: {reason}");
        }
    }

    #[test]
    fn a_member_takes_a_place_unless_a_takeover_of_other_data_has_reserved_it() {
        let offers = |place, stage| {
            [Peer { cluster: CLUSTER, is_old: true, place: Some(place), stage, ..Peer::default() }]
        };
        for (peers, restored) in [
            (offers(8, converted("same")), CLUSTER.zip(Some(vec![7, 8]))),
            (offers(9, converted("other")), None),
            (offers(8, None), None),
        ] {
            assert_eq!(next("same", false, &peers), Next::Join { restored });
        }
        assert!(matches!(next("same", true, &offers(8, converted("other"))), Next::Wait { .. }));
    }
}
