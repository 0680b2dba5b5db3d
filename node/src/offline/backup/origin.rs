//! `BackupOrigin`: what a backup says of its cluster, for an application that saves its state in a format of its own.

use std::fmt;
use std::str::FromStr;

use openraft_adapters::UNKNOWN_LENGTH;
use openraft_engine::{ClusterVersion, LogId};

use super::format::Head;
use crate::base::requirements::GROUP;
use crate::state::disk::error::StateError;

/// Where and when a state was saved: the name, ids and versions of its cluster, and its last entry.
///
/// [`Node::hold_backup`](crate::Node::hold_backup) gives one. Keep its text in your file, parse that, and give it to
/// [`Backup::write_state_from`](crate::Backup::write_state_from). Later releases read the text of this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupOrigin(pub(crate) Head);

impl BackupOrigin {
    /// For a state from another system. The new cluster has the name `cluster`, terms above `term`, and this
    /// [version of the application](crate::NodeBuilder::app_version). It replaces none.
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

    /// The last entry whose effect is in the state.
    pub fn last_log_id(&self) -> LogId<u64> {
        self.0.last_log_id
    }

    /// The version of the application that the cluster had committed by that entry.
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
        let damaged =
            |what: &dyn fmt::Display| StateError::new(format!("its cluster metadata is corrupt: {what}"));
        let head: Head = serde_json::from_str(text).map_err(|error| damaged(&error))?;
        if head.group != GROUP || head.bytes != UNKNOWN_LENGTH {
            return Err(damaged(&"it contains an unexpected group or length"));
        }
        head.check_version().map_err(StateError::new)?;
        Ok(Self(head))
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::ClusterId;

    use super::*;

    fn sample() -> BackupOrigin {
        let BackupOrigin(head) = BackupOrigin::elsewhere("a \"shop\"", 7, 2);
        BackupOrigin(Head { cluster_ids: vec![ClusterId(u128::MAX)], taken_at: Some(9), ..head })
    }

    #[test]
    fn a_changed_text_is_refused_or_is_an_origin_that_reads_back() {
        let (text, mut seed) = (sample().to_string(), 1_u64);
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
    fn an_origin_of_a_newer_cluster_is_refused() {
        let newer = BackupOrigin(Head { cluster_version: u16::MAX, ..sample().0 });
        assert!(
            newer.to_string().parse::<BackupOrigin>().unwrap_err().to_string().contains("a newer release")
        );
    }
}
