//! Decides whether a cluster that expects a member at this address has the restored data. It has no I/O.
//!
//! The `member add` may be a forgotten one in an unrelated cluster. Joining that would serve its data to this member's clients.

use openraft_node::ClusterId;

use super::conversion::Identity;
use crate::program::origin::Origin;

/// What is known about one member of such a cluster. It is all empty if the member does not answer.
#[derive(Debug, Default)]
pub(super) struct Caller {
    /// Whether `--initial-cluster` names its address.
    pub(super) is_in_flags: bool,
    /// The clusters that its own has replaced, followed by that one.
    pub(super) lineage: Vec<ClusterId>,
    /// The fingerprint of the snapshot that etcd's tool has restored into its directory.
    pub(super) snapshot: Option<String>,
    pub(super) origin: Option<Origin>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kinship {
    /// It has saved the snapshot or began with it, or the operator has named it. This member joins it.
    Related,
    /// It began empty, and did not save the snapshot. This member ignores it.
    Foreign,
    /// It may have been imported from the same etcd, or be a restored copy for staging. Joining it and ignoring it are both unsafe, so this member waits.
    Unknown,
}

pub(super) fn of(members: &[Caller], restored: &Identity) -> Kinship {
    let is_related = |member: &Caller| {
        member.is_in_flags
            || member.snapshot.as_ref() == Some(&restored.snapshot)
            || member.lineage.last().is_some_and(|cluster| restored.lineage.last() == Some(cluster))
    };
    let is_foreign = |member: &Caller| {
        member.origin == Some(Origin::Bootstrapped)
            && !member.lineage.iter().any(|cluster| restored.lineage.contains(cluster))
    };
    if members.iter().any(is_related) {
        Kinship::Related
    } else if members.iter().any(is_foreign) {
        Kinship::Foreign
    } else {
        Kinship::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_related_only_if_something_shows_that() {
        let restored = Identity {
            digest: String::new(),
            snapshot: "monday".to_owned(),
            lineage: vec![ClusterId(9), ClusterId(1)],
            is_marked_corrupt: false,
        };
        let caller = |lineage: &[u128], origin| Caller {
            lineage: lineage.iter().copied().map(ClusterId).collect(),
            origin,
            ..Caller::default()
        };
        let taken_over = |snapshot: &str| Caller {
            snapshot: Some(snapshot.to_owned()),
            ..caller(&[2], Some(Origin::TakenOver))
        };
        let table = [
            (caller(&[1], Some(Origin::Bootstrapped)), Kinship::Related),
            (caller(&[1, 2], None), Kinship::Unknown),
            (caller(&[9], Some(Origin::Bootstrapped)), Kinship::Unknown),
            (taken_over("monday"), Kinship::Related),
            (Caller { is_in_flags: true, ..caller(&[2], Some(Origin::Bootstrapped)) }, Kinship::Related),
            (caller(&[2], Some(Origin::Bootstrapped)), Kinship::Foreign),
            (caller(&[2], Some(Origin::Imported)), Kinship::Unknown),
            (taken_over("tuesday"), Kinship::Unknown),
            (Caller::default(), Kinship::Unknown),
        ];
        for (member, expected) in table {
            let members = [Caller::default(), member];
            assert_eq!(of(&members, &restored), expected, "{members:?}");
        }
    }
}
