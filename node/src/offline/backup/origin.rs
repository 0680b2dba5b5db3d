//! [`BackupOrigin`] is a backup's metadata on its own, for an application that saves its state in its own format.
//!
//! Its text form is the JSON of a [`Head`]. Parsing accepts only a head for group 0 that states no length.

use std::fmt;
use std::str::FromStr;

use openraft_adapters::UNKNOWN_LENGTH;
use openraft_engine::{ClusterId, ClusterVersion, LogId};

use super::format::Head;
use crate::base::requirements::GROUP;
use crate::state::disk::error::StateError;

/// Where and when a state was saved: its cluster's name, ids and versions, and its last entry.
///
/// You get one from [`Node::hold_backup`](crate::Node::hold_backup). Store its text form in your own file. To
/// restore, parse that text and pass the result to
/// [`Backup::write_state_from`](crate::Backup::write_state_from). Later releases can parse the text that this
/// release writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupOrigin(pub(crate) Head);

impl BackupOrigin {
    /// Creates an origin for state that comes from another system. The new cluster is named `cluster`, has
    /// terms higher than `term`, and has the given [application version](crate::NodeBuilder::app_version). It
    /// does not replace any cluster.
    pub fn elsewhere(cluster: &str, term: u64, app_version: u16) -> Self {
        Self(Head {
            cluster: cluster.to_owned(),
            cluster_ids: Vec::new(),
            group: GROUP,
            cluster_version: ClusterVersion::NEWEST.0,
            requires_token: false,
            app_version,
            taken_at: None,
            is_stale: false,
            last_log_id: LogId::new(term.max(1), 1, 1),
            bytes: UNKNOWN_LENGTH,
        })
    }

    /// The ids of the clusters that a restore replaces. See [`Backup::cluster_ids`](crate::Backup::cluster_ids).
    pub fn cluster_ids(&self) -> &[ClusterId] {
        &self.0.cluster_ids
    }

    /// The last entry that the state includes.
    pub fn last_log_id(&self) -> LogId<u64> {
        self.0.last_log_id
    }

    /// The application version that the cluster had committed as of that entry.
    pub fn app_version(&self) -> u16 {
        self.0.app_version
    }
}

impl fmt::Display for BackupOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(&self.0).expect("names and numbers are JSON"))
    }
}

impl FromStr for BackupOrigin {
    type Err = StateError;

    fn from_str(text: &str) -> Result<Self, StateError> {
        let head: Head = serde_json::from_str(text).map_err(corrupt_metadata)?;
        if head.group != GROUP || head.bytes != UNKNOWN_LENGTH {
            return Err(corrupt_metadata("it contains an unexpected group or length"));
        }
        head.check_version().map_err(|error| StateError::new(error.to_string()))?;
        Ok(Self(head))
    }
}

fn corrupt_metadata(cause: impl fmt::Display) -> StateError {
    StateError::new(format!("its cluster metadata is corrupt: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> BackupOrigin {
        let BackupOrigin(head) = BackupOrigin::elsewhere("a \"shop\"", 7, 2);
        BackupOrigin(Head { cluster_ids: vec![ClusterId(u128::MAX)], taken_at: Some(9), ..head })
    }

    #[test]
    fn a_mutated_text_is_either_refused_or_round_trips() {
        let text = sample().to_string();
        let mut seed = 1_u64;
        assert_eq!(text.parse::<BackupOrigin>().unwrap(), sample());
        for _ in 0..5_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let mut bytes = text.clone().into_bytes();
            bytes[(seed >> 40) as usize % text.len()] = (seed >> 32) as u8 & 0x7f;
            if let Ok(origin) = String::from_utf8(bytes).unwrap().parse::<BackupOrigin>() {
                assert_eq!(origin.to_string().parse::<BackupOrigin>().unwrap(), origin);
            }
        }
    }

    #[test]
    fn an_origin_with_a_newer_cluster_version_is_refused() {
        let newer = BackupOrigin(Head { cluster_version: u16::MAX, ..sample().0 });
        assert!(
            newer.to_string().parse::<BackupOrigin>().unwrap_err().to_string().contains("a newer release")
        );
    }
}
