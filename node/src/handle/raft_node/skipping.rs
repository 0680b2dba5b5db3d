//! The methods of `RaftNode` for a command on which the application has failed.

use openraft_client::WriteError;

use super::RaftNode;
use crate::base::requirements::NodeTypeConfig;
use crate::cluster::skip::assessment::FailedCommand;
use crate::cluster::skip::request::{self, SkipRequest};

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Returns the command at which replicas of `group` have stopped because `apply` failed or panicked, and whether it can
    /// be skipped. `None` if no replica that responds has stopped at one. Any node can answer, and nothing is changed.
    ///
    /// A node stops together with group 0. Use `recovery::failed_command_in` on its directory then.
    pub async fn failed_command(&self, group: u64) -> Option<FailedCommand> {
        request::failed_command(&self.replica, group, None).await
    }

    /// Asks the replicas of `group` to skip a command, and returns how far they have come. Call it again until
    /// that is [`Skipped`](crate::recovery::SkipState::Skipped).
    ///
    /// Each replica tries the command once more. It is skipped only if it fails on every voter, and each of them has saved it
    /// to a file and recorded that. An unreachable voter delays the skip until it returns or is removed. The command then has
    /// no effect, all other entries are applied as usual, and a retry in the same session is refused. Of a bundle, only the
    /// failing writes are skipped.
    ///
    /// This needs cluster version 13, and nodes with a data directory and the built-in transport.
    ///
    /// # Errors
    /// [`WriteError::Refused`] if no voter has stopped at that entry, or if one has applied it. Also if one
    /// [may have](FailedCommand::may_be_acknowledged), unless `request` accepts that loss.
    ///
    /// # Cancellation
    /// Once one replica has the request, the skip continues in the background, also across restarts.
    pub async fn skip_command(
        &self,
        group: u64,
        request: impl Into<SkipRequest>,
    ) -> Result<FailedCommand, WriteError> {
        request::skip_command(&self.replica, group, request.into()).await
    }
}
