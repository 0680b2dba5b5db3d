//! Shows the command that has stopped a node, and asks the node to skip it at its next start.
//!
//! This writes only a request, in a file of its own. The node decides together with the other voters, as for any other skip.

use std::io;
use std::path::Path;

use openraft_engine::LogId;

use crate::cluster::skip::assessment::{FailedCommand, SkipState, replay_warning, version_refusal};
use crate::cluster::skip::request::SkipRequest;
use crate::safeguards::failed_commands::record::{
    OfflineRequest, Record, Stage, read_records, write_request,
};

/// Why [`skip_command_in`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SkipError {
    /// The directory has no record of a failure at this entry of group 0.
    #[error("the node has not stopped at entry {log_id}")]
    NotStopped {
        /// The entry that the request has named.
        log_id: LogId<u64>,
    },
    /// The command cannot be skipped.
    #[error("cannot skip entry {log_id}: {reason}")]
    Refused {
        /// The command's entry.
        log_id: LogId<u64>,
        /// Why not, and what to do.
        reason: String,
    },
    /// The command can be skipped only by a request that [accepts a loss](SkipRequest::accepting_loss).
    #[error("cannot skip entry {log_id}: {reason}")]
    MayBeAcknowledged {
        /// The command's entry.
        log_id: LogId<u64>,
        /// What may be lost, and what to do.
        reason: String,
    },
    /// The directory cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Returns the command of group 0 that has stopped the node in `dir`, if there is one. It changes nothing, and blocks.
///
/// A node stops together with group 0, so it cannot answer [`RaftNode::failed_command`](crate::RaftNode::failed_command).
///
/// # Errors
/// Fails if the directory or the node's record of failed commands cannot be read.
pub fn failed_command_in(dir: impl AsRef<Path>) -> io::Result<Option<FailedCommand>> {
    Ok(last_failure(dir.as_ref())?.as_ref().and_then(describe))
}

/// Asks the stopped node in `dir` to skip a command of group 0. This call blocks.
///
/// At its next start, the node tries the command once more. If it fails, the node stays up, and skips it when every voter
/// has agreed. See [`RaftNode::skip_command`](crate::RaftNode::skip_command).
///
/// # Errors
/// See [`SkipError`]. Nothing was requested.
pub fn skip_command_in(
    dir: impl AsRef<Path>,
    request: impl Into<SkipRequest>,
) -> Result<FailedCommand, SkipError> {
    let SkipRequest { log_id, accepts_loss } = request.into();
    let dir = dir.as_ref();
    let record = last_failure(dir)?.filter(|record| record.subject.log_id == log_id);
    let mut record = record.ok_or(SkipError::NotStopped { log_id })?;
    let found = describe(&record).expect("it has a failure");
    if found.state == SkipState::Refused {
        return Err(SkipError::Refused { log_id, reason: found.detail });
    }
    if found.may_be_acknowledged && !accepts_loss {
        return Err(SkipError::MayBeAcknowledged { log_id, reason: found.detail });
    }
    record.request(accepts_loss);
    write_request(dir, OfflineRequest { subject: record.subject, accepts_loss: record.accepts_loss })?;
    Ok(describe(&record).expect("it has a failure"))
}

/// The record that changed last is at the end. Those of earlier stores, and of commands that were skipped, come before it.
fn last_failure(dir: &Path) -> io::Result<Option<Record>> {
    // A mistyped path must not look like a node without a failure.
    openraft_adapters::system::fs::list(dir)?;
    let records = read_records(dir).map_err(io::Error::other)?;
    Ok(records.into_iter().rfind(|record| record.subject.group == 0 && record.failure.is_some()))
}

fn describe(record: &Record) -> Option<FailedCommand> {
    let failure = record.failure.as_ref()?;
    let (state, mut detail) = match (&record.stage, version_refusal(0, failure.cluster_version, failure)) {
        (_, Some(refusal)) => (SkipState::Refused, refusal),
        (Stage::Failed, None) => (
            SkipState::Skippable,
            "it is skipped only if every voter fails on it. A voter that is lost or was removed may have applied and \
             acknowledged it"
                .to_owned(),
        ),
        (Stage::Requested | Stage::Agreed(_), None) => (
            SkipState::UnderWay,
            "start the node, and do the same on every voter that has stopped. If `raftctl health` then does not pass, \
             `raftctl skip-command 0` shows what they are waiting for"
                .to_owned(),
        ),
        (Stage::Skipped(_) | Stage::Diverged(_), None) => {
            (SkipState::Skipped, "the group has skipped this command: start the node".to_owned())
        }
        (Stage::MustRun, None) => (
            SkipState::Refused,
            "a voter has applied this entry, and may have acknowledged it. Run the build that it has"
                .to_owned(),
        ),
    };
    let may_be_acknowledged = state == SkipState::Skippable && record.lacks_consent();
    if may_be_acknowledged {
        detail = format!("{detail}. {}", replay_warning("this node"));
    }
    Some(FailedCommand {
        group: 0,
        log_id: record.subject.log_id,
        command: failure.command.clone(),
        cause: failure.cause.clone(),
        state,
        may_be_acknowledged,
        detail,
    })
}
