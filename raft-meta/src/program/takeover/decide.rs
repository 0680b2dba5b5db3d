//! Decides what a restored member does next, based on what its peers report. It has no I/O.

use openraft_node::ClusterId;
use serde::{Deserialize, Serialize};

use super::conversion::Identity;
use crate::program::place::Vacancy;

/// The progress of a member's takeover. This is a wire format that members of different releases exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// `member` is its id in etcd's list. It `is_ready` once it has finished listening for the old cluster, and
    /// knows of no blocker outside that list.
    Waiting { member: u64, digest: String, is_ready: bool },
    /// It is in the cluster of the converted data, which has reserved these `ids`.
    Converted {
        digest: String,
        ids: Vec<u64>,
        /// The fingerprint of its snapshot. Release 0.5.0 does not send it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        snapshot: Option<String>,
    },
}

/// What was found at a peer's address.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    pub(super) address: String,
    /// The member that the restore has listed there.
    pub(super) listed: Option<u64>,
    /// Whether it belonged to a cluster that still had a leader after the restore.
    pub(super) is_old: bool,
    /// Whether it is telling this member that it serves a restore of the same snapshot. It may be unreachable from here.
    pub(super) is_calling: bool,
    pub(super) stage: Option<Stage>,
    /// The cluster of the member that runs there.
    pub(super) cluster: Option<ClusterId>,
    /// Whether that cluster expects a new member at this member's address.
    pub(super) vacancy: Vacancy,
}

impl Peer {
    /// Whether it is a listed member whose new cluster may still offer this member a place, once it has a leader.
    pub(super) fn is_about_to_admit(&self, own: &Identity) -> bool {
        self.listed.is_some()
            && self.vacancy == Vacancy::Unknown
            && matches!(&self.stage, Some(Stage::Converted { digest, .. }) if *digest == own.digest)
    }

    /// Whether it runs a cluster that a separate restore of the same snapshot has begun.
    fn is_sibling(&self, own: &Identity) -> bool {
        let has_same_snapshot = matches!(
            &self.stage,
            Some(Stage::Converted { snapshot: Some(snapshot), .. }) if *snapshot == own.snapshot
        );
        self.listed.is_none() && (self.is_calling || has_same_snapshot) && self.vacancy != Vacancy::Taken
    }
}

/// What the member has heard on its peer port, apart from its peers.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Listening {
    /// It has not listened for long enough yet.
    ForOldLeader,
    /// A peer outside the list has blocked it until a moment ago.
    ForLostPeer,
    /// The cluster at `address` expects it, and may or may not have the same data.
    HeardStranger {
        address: String,
    },
    Done,
}

impl Listening {
    fn obstacle(&self) -> Option<String> {
        match self {
            Self::ForOldLeader => Some("it listens for the leader of the old cluster first".to_owned()),
            Self::ForLostPeer => {
                Some("the peer that it was waiting for is gone, but may only be restarting".to_owned())
            }
            Self::HeardStranger { address } => Some(format!(
                "the cluster of {address} expects a member at this address, and nothing shows that it has the same data. To \
                 join it, name {address} in --initial-cluster. To use the restored data instead, run `etcdctl member remove` \
                 there"
            )),
            Self::Done => None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Every listed member has the same data, and no other cluster is in sight.
    Agreed,
    Join {
        /// The peer that has offered a place.
        address: String,
        /// The cluster and its reserved ids, if it has come from the same restore.
        restored: Option<(ClusterId, Vec<u64>)>,
    },
    Wait {
        reason: String,
        is_ready: bool,
    },
}

const TO_REJOIN: &str = "To join that cluster instead, run `etcdctl member remove` and `etcdctl member add` for this member's exact peer address";

pub(super) fn next(own: &Identity, listening: &Listening, peers: &[Peer]) -> Next {
    for peer in peers {
        if let Vacancy::Free(id) = peer.vacancy {
            return consider_offer(own, peer, id, peers);
        }
    }
    let outside_blocker = peers.iter().find_map(|peer| outside_obstacle(own, peer, peers));
    if let Some(reason) = outside_blocker.or_else(|| listening.obstacle()) {
        return Next::Wait { reason, is_ready: false };
    }
    match peers.iter().find_map(|peer| disagreement(&own.digest, peer)) {
        Some(reason) => Next::Wait { reason, is_ready: true },
        None => Next::Agreed,
    }
}

/// The cluster of `offering` expects a member with this `id` here.
fn consider_offer(own: &Identity, offering: &Peer, id: u64, peers: &[Peer]) -> Next {
    let reserved_for = peers.iter().find_map(|peer| match &peer.stage {
        Some(Stage::Converted { digest, ids, .. }) if ids.contains(&id) => Some((digest, ids)),
        _ => None,
    });
    let address = offering.address.clone();
    match reserved_for {
        Some((digest, _)) if *digest != own.digest => {
            Next::Wait { reason: differs(&address), is_ready: false }
        }
        Some((_, ids)) => {
            Next::Join { address, restored: offering.cluster.map(|cluster| (cluster, ids.clone())) }
        }
        None => Next::Join { address, restored: None },
    }
}

/// Whether the member must wait for a peer whose absence would not stop it, unlike that of a listed one.
pub(super) fn has_unlisted_blocker(own: &Identity, peers: &[Peer]) -> bool {
    peers.iter().any(|peer| peer.listed.is_none() && outside_obstacle(own, peer, peers).is_some())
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

fn outside_obstacle(own: &Identity, peer: &Peer, peers: &[Peer]) -> Option<String> {
    let address = &peer.address;
    if is_alias(peer, &own.digest, peers) {
        return None;
    }
    if peer.is_about_to_admit(own) {
        return Some(format!(
            "{address} has the converted data, and admits this member once its cluster has a leader"
        ));
    }
    if peer.is_sibling(own) {
        return Some(format!(
            "{address} was restored from the same snapshot, and has already begun a cluster. To join that, run `etcdctl member \
             add` there for this member's exact peer address. To begin again, stop that member, and restore all members with \
             one --initial-cluster"
        ));
    }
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
        Some(Stage::Converted {
            digest: digest.to_owned(),
            ids: vec![7, 8],
            snapshot: Some("monday".to_owned()),
        })
    }

    fn next_after(listening: &Listening, peers: &[Peer]) -> Next {
        let own = Identity {
            digest: "same".to_owned(),
            snapshot: "monday".to_owned(),
            lineage: Vec::new(),
            is_marked_corrupt: false,
        };
        next(&own, listening, peers)
    }

    fn listed() -> Peer {
        Peer { listed: Some(2), stage: waiting(2, "same", true), ..Peer::default() }
    }

    #[test]
    fn members_agree_only_if_all_have_the_same_data_and_have_listened() {
        let alias = Peer { listed: None, ..listed() };
        assert!(matches!(next_after(&Listening::Done, std::slice::from_ref(&alias)), Next::Wait { .. }));
        for peers in [vec![], vec![listed(), alias], vec![Peer { is_old: true, ..listed() }, Peer::default()]]
        {
            assert_eq!(next_after(&Listening::Done, &peers), Next::Agreed);
            let stranger = Listening::HeardStranger { address: String::new() };
            for listening in [Listening::ForOldLeader, Listening::ForLostPeer, stranger] {
                assert!(matches!(next_after(&listening, &peers), Next::Wait { is_ready: false, .. }));
            }
        }
    }

    #[test]
    fn each_obstacle_has_its_own_advice() {
        let unlisted = Peer::default;
        let converter = Peer { stage: converted("same"), cluster: CLUSTER, ..listed() };
        let sibling =
            Peer { stage: converted("other"), cluster: CLUSTER, vacancy: Vacancy::None, ..unlisted() };
        for (peer, words, stays_ready) in [
            (Peer { stage: None, ..listed() }, "must be restored and running", true),
            (Peer { stage: waiting(2, "other", true), ..listed() }, "another snapshot", true),
            (Peer { stage: waiting(1, "same", true), ..listed() }, "for another member", true),
            (Peer { stage: waiting(2, "same", false), ..listed() }, "not ready", true),
            (Peer { stage: None, cluster: CLUSTER, ..listed() }, "still a member", false),
            (converter.clone(), "has the converted data", false),
            (Peer { vacancy: Vacancy::Taken, ..converter.clone() }, "still a member", false),
            (Peer { vacancy: Vacancy::None, ..converter }, "still a member", false),
            (Peer { cluster: CLUSTER, ..unlisted() }, "still a member", false),
            (Peer { is_old: true, ..unlisted() }, "still had a leader", false),
            (Peer { stage: waiting(2, "other", true), ..unlisted() }, "another --initial-cluster", false),
            (sibling.clone(), "from the same snapshot", false),
            (Peer { vacancy: Vacancy::Taken, ..sibling }, "still a member", false),
            (Peer { is_calling: true, ..unlisted() }, "from the same snapshot", false),
        ] {
            let Next::Wait { reason, is_ready } = next_after(&Listening::Done, &[listed(), peer]) else {
                panic!("{words}")
            };
            assert!(reason.contains(words) && is_ready == stays_ready, "{words}: {reason}");
        }
    }

    #[test]
    fn a_member_takes_a_place_unless_a_takeover_of_other_data_has_reserved_it() {
        let offers = |id, stage| {
            [Peer { cluster: CLUSTER, is_old: true, vacancy: Vacancy::Free(id), stage, ..Peer::default() }]
        };
        for (peers, restored) in [
            (offers(8, converted("same")), CLUSTER.zip(Some(vec![7, 8]))),
            (offers(9, converted("other")), None),
            (offers(8, None), None),
        ] {
            assert_eq!(
                next_after(&Listening::ForOldLeader, &peers),
                Next::Join { address: String::new(), restored }
            );
        }
        assert!(matches!(next_after(&Listening::Done, &offers(8, converted("other"))), Next::Wait { .. }));
    }
}
