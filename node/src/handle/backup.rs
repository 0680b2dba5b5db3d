//! The methods of `Node` for backups in an application-defined format.

use std::time::Duration;

use openraft_adapters::UNKNOWN_LENGTH;
use openraft_adapters::system::unix_seconds;

use super::node::Node;
use crate::base::requirements::GROUP;
use crate::offline::backup::BackupError;
use crate::offline::backup::format::Head;
use crate::state::disk::app::DiskApp;
use crate::state::disk::held::HeldView;
use crate::state::disk::records::Stored;

use crate::offline::backup::origin::BackupOrigin;

impl<A: DiskApp<View: Send + Sync>> Node<A> {
    /// Opens a view for backing up group 0 in your own format. This is like [`hold_view`](Self::hold_view)
    /// with no total time limit, and other readers cannot lock it out.
    ///
    /// The view includes every write that was acknowledged before the call. Such a backup does not include
    /// client sessions or the group plan.
    ///
    /// # Errors
    /// The same as for [`hold_view`](Self::hold_view).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn hold_backup(&self, idle: Duration) -> Result<(HeldView<A>, BackupOrigin), BackupError> {
        let taken_at = unix_seconds();
        let held = self.group_0().hold_view_for_backup(idle).await?;
        let position =
            held.look(|view| Ok(Stored::decode(A::records(view)?)?.map(|stored| stored.position))).await?;
        let Some((last_log_id, stored)) =
            position.and_then(|position| Some((position.applied?, position.membership)))
        else {
            return Err(BackupError::NoSnapshot { reason: "nothing has been written yet".to_owned() });
        };
        let host = &self.raft_node().replica.host;
        let head = Head {
            cluster: host.cluster_name.clone(),
            cluster_ids: host.cluster_ids(),
            group: GROUP,
            cluster_version: stored.membership.version().0,
            requires_token: stored.membership.requires_token(),
            app_version: stored.membership.app_version(),
            taken_at: Some(taken_at),
            is_stale: false,
            last_log_id,
            bytes: UNKNOWN_LENGTH,
        };
        Ok((held, BackupOrigin(head)))
    }

    /// Records that a backup from [`hold_backup`](Self::hold_backup) was sent completely, which updates the
    /// metric `raft_backup_timestamp_seconds`.
    pub fn note_backup_sent(&self, origin: &BackupOrigin) {
        let host = &self.raft_node().replica.host;
        if let Some(taken_at) = origin.0.taken_at {
            crate::backup::gather::record_sent(&host.counters, &host.env, taken_at);
        }
    }
}
