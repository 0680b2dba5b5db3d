//! `VoterSets`: a membership's voter sets and cluster-wide settings, which share one serialized form.
//!
//! Release 0.1.0 reads a list of sets, without a version. A field cannot be added, because serde formats that
//! are not self-describing could not read it. So the version is encoded as empty sets after the real ones: none
//! for the first version, two for the next, and one more for each version after that.
//!
//! Release 0.1.0 rejects such a membership from a peer. It may also find one in its own store, if nothing there
//! marks the store as newer. It then treats an empty set as agreeing to everything, so the quorums stay the
//! same. A single empty set must never be used: release 0.1.0 would take it for an unfinished change to no
//! voters, and a leader would complete that change.
//!
//! From [`ClusterVersion::TOKEN`] on, one empty set before the real ones means that the token is required.
//! Release 0.2.0 can still decode such a membership, and rejects it because of its version. From
//! [`ClusterVersion::APP_VERSION`] on, each application version adds two more empty sets there.

use std::collections::BTreeSet;
use std::iter;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ClusterVersion;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct VoterSets<NID: Ord> {
    pub(crate) sets: Vec<BTreeSet<NID>>,
    pub(crate) version: ClusterVersion,
    /// Set only from [`ClusterVersion::TOKEN`] on, and only if there are sets.
    pub(crate) requires_token: bool,
    /// More than 0 only from [`ClusterVersion::APP_VERSION`] on, and only if there are sets.
    pub(crate) app_version: u16,
}

impl<NID: Ord> From<Vec<BTreeSet<NID>>> for VoterSets<NID> {
    fn from(sets: Vec<BTreeSet<NID>>) -> Self {
        Self { sets, version: ClusterVersion::FIRST, requires_token: false, app_version: 0 }
    }
}

impl<NID: Ord + Serialize> Serialize for VoterSets<NID> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let above = usize::from(self.version.0.saturating_sub(ClusterVersion::FIRST.0));
        let empty = BTreeSet::new();
        let token_sets = if self.requires_token { 1 } else { 0 };
        let before = iter::repeat_n(&empty, 2 * usize::from(self.app_version) + token_sets);
        let after = iter::repeat_n(&empty, if above > 0 { above + 1 } else { 0 });
        let sets: Vec<_> = before.chain(&self.sets).chain(after).collect();
        sets.serialize(serializer)
    }
}

impl<'de, NID: Ord + Deserialize<'de>> Deserialize<'de> for VoterSets<NID> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut sets = Vec::<BTreeSet<NID>>::deserialize(deserializer)?;
        let real = sets.iter().rposition(|set| !set.is_empty()).map_or(0, |last| last + 1);
        let empty = sets.len() - real;
        if empty < 2 {
            // A single empty set encodes no version. Keep it, so that validation rejects the membership.
            return Ok(sets.into());
        }
        sets.truncate(real);
        let version =
            u16::try_from(empty - 1).ok().and_then(|above| ClusterVersion::FIRST.0.checked_add(above));
        let Some(version) = version.map(ClusterVersion) else {
            return Err(D::Error::custom(format!(
                "{empty} empty voter sets do not encode a valid cluster version"
            )));
        };
        // Keep any leading empty sets that this version does not allow, so that validation rejects them.
        let max_leading = if version >= ClusterVersion::APP_VERSION {
            2 * usize::from(u16::MAX) + 1
        } else if version >= ClusterVersion::TOKEN {
            1
        } else {
            0
        };
        let before = sets.iter().take(max_leading).take_while(|set| set.is_empty()).count();
        sets.drain(..before);
        Ok(Self { sets, version, requires_token: before % 2 == 1, app_version: (before / 2) as u16 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sets(sets: &[&[u64]]) -> Vec<BTreeSet<u64>> {
        sets.iter().map(|set| set.iter().copied().collect()).collect()
    }

    fn through_json(value: &VoterSets<u64>) -> (String, VoterSets<u64>) {
        let text = serde_json::to_string(value).unwrap();
        let back = serde_json::from_str(&text).unwrap();
        (text, back)
    }

    #[test]
    fn the_first_version_is_written_as_release_0_1_0_wrote_it() {
        let joint = VoterSets::from(sets(&[&[1, 2], &[2, 3]]));
        assert_eq!(through_json(&joint), ("[[1,2],[2,3]]".to_owned(), joint));
    }

    #[test]
    fn the_version_of_the_application_comes_back_with_and_without_the_token() {
        for (app_version, requires_token) in [(0, true), (1, false), (1, true), (u16::MAX, true)] {
            let version = ClusterVersion::APP_VERSION;
            let stated = VoterSets { sets: sets(&[&[1, 2], &[3]]), version, requires_token, app_version };
            assert_eq!(through_json(&stated).1, stated);
        }
    }

    #[test]
    fn every_version_comes_back_and_none_reads_as_a_change_to_no_voters() {
        for above in 1..50 {
            for voters in [sets(&[&[1]]), sets(&[&[1, 2], &[3]])] {
                let version = ClusterVersion(ClusterVersion::FIRST.0 + above);
                let stated = VoterSets { sets: voters, version, requires_token: false, app_version: 0 };
                let (text, back) = through_json(&stated);
                assert_eq!(back, stated);
                let as_the_first_release: Vec<BTreeSet<u64>> = serde_json::from_str(&text).unwrap();
                assert!(as_the_first_release.len() > 2, "{text}");
            }
        }
    }

    #[test]
    fn an_empty_set_in_front_requires_the_token_but_only_in_a_version_that_knows_it() {
        let stated = VoterSets {
            sets: sets(&[&[1, 2]]),
            version: ClusterVersion::TOKEN,
            requires_token: true,
            app_version: 0,
        };
        assert_eq!(through_json(&stated), ("[[],[1,2],[],[],[],[]]".to_owned(), stated));
        let earlier: VoterSets<u64> = serde_json::from_str("[[],[1,2],[],[],[]]").unwrap();
        assert_eq!((earlier.sets, earlier.requires_token), (sets(&[&[], &[1, 2]]), false));
    }

    #[test]
    fn one_empty_set_is_no_version() {
        let back: VoterSets<u64> = serde_json::from_str("[[1,2],[]]").unwrap();
        assert_eq!(back, VoterSets::from(sets(&[&[1, 2], &[]])));
    }
}
