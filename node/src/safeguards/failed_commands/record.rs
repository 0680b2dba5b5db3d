//! `Record`: how far one replica has come with one failed command, and the files that keep it. All calls block.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use openraft_adapters::system::data_dir::{SET_ASIDE, inherit_owner};
use openraft_adapters::system::fs::{self, File, Open};
use openraft_core::Participant;
use openraft_engine::{ClusterVersion, LogId, StoreId};
use serde::{Deserialize, Serialize};

use super::decision::{Extent, Skip};
use crate::directory::markers::{read_marker, remove_marker, write_marker};

/// The node's records. Only the node writes this file.
const RECORDS_FILE: &str = "failed-commands";
/// An operator's request, written while the node is stopped. The next start reads it.
const REQUEST_FILE: &str = "skip-request";

/// One command on one replica. A later replica of the group has another store, so it inherits no records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subject {
    pub(crate) group: u64,
    pub(crate) store_id: StoreId,
    pub(crate) log_id: LogId<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    /// The replica has stopped at the command, and tries it again at its next start.
    Failed,
    /// An operator wants it skipped. The replica tries it once more, and agrees if it fails.
    Requested,
    /// The replica has failed on it, and holds it until the group decides. Not even another build runs it meanwhile.
    Agreed(Extent),
    /// The group has decided to skip it. The record is kept until the entry is purged.
    Skipped(Extent),
    /// The group has decided not to, because a voter has run it. Further requests are ignored.
    MustRun,
    /// The group has skipped it, but this replica ran it. Its state must be replaced before it serves again.
    Diverged(Extent),
}

/// How the application failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    /// The beginning of the command's `Debug` output.
    pub(crate) command: String,
    /// The application's error, or the message of its panic.
    pub(crate) cause: String,
    /// The group's cluster version at that entry.
    pub(crate) cluster_version: ClusterVersion,
    /// The id and store of every replica that may have led the group with this command committed: its proposer, the voters at
    /// its entry, and any later voters and leaders that this replica has found in its log while holding.
    #[serde(default)]
    pub(crate) voters: BTreeSet<(u64, StoreId)>,
    /// Whether the replica first failed on it in a replay. An earlier build may then have applied and acknowledged it.
    pub(crate) may_have_run: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) subject: Subject,
    pub(crate) stage: Stage,
    /// `None` unless this replica has failed on the command.
    pub(crate) failure: Option<Failure>,
    /// Whether the operator wants it skipped even if it was acknowledged.
    pub(crate) accepts_loss: bool,
}

/// The content of [`REQUEST_FILE`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct OfflineRequest {
    pub(crate) subject: Subject,
    pub(crate) accepts_loss: bool,
}

impl Failure {
    /// Call this in the order of the log.
    pub(crate) fn add_participant(&mut self, participant: Participant<u64>) {
        match participant {
            Participant::Voter(voter) => {
                self.voters.insert((voter.node_id, voter.store_id));
            }
            Participant::Leader(leader) if self.voters.iter().any(|(id, _)| *id == leader) => {}
            // Its store is no longer known. No member has the default one, so it counts as departed.
            Participant::Leader(leader) => {
                self.voters.insert((leader, StoreId::default()));
            }
        }
    }
}

impl Record {
    pub(super) fn new(subject: Subject) -> Self {
        Self { subject, stage: Stage::Failed, failure: None, accepts_loss: false }
    }

    /// Notes an operator's request. The stage stays if the replica is further, or needs a consent which is missing.
    pub(crate) fn request(&mut self, accepts_loss: bool) {
        self.accepts_loss |= accepts_loss;
        if self.stage == Stage::Failed && !self.lacks_consent() {
            self.stage = Stage::Requested;
        }
    }

    /// Whether the replica has failed on the command from its first attempt on.
    pub(crate) fn has_never_run(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| !failure.may_have_run)
    }

    /// Whether the replica may have acknowledged the command, and no operator has accepted its loss.
    pub(crate) fn lacks_consent(&self) -> bool {
        !self.accepts_loss && self.failure.as_ref().is_some_and(|failure| failure.may_have_run)
    }

    /// The skip that the group has decided, as far as this record knows.
    pub(crate) fn skip(&self) -> Option<Skip> {
        match &self.stage {
            Stage::Skipped(extent) | Stage::Diverged(extent) => {
                Some(Skip { log_id: self.subject.log_id, extent: extent.clone() })
            }
            Stage::Failed | Stage::Requested | Stage::Agreed(_) | Stage::MustRun => None,
        }
    }

    /// Whether the replica is on its way to skipping the command.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self.stage, Stage::Requested | Stage::Agreed(_))
    }
}

/// Reads the records in `dir`, and applies an operator's request to them. An error is a message for the operator.
pub(crate) fn read_records(dir: &Path) -> Result<Vec<Record>, String> {
    let mut records: Vec<Record> = read_marker(dir, RECORDS_FILE).map(Option::unwrap_or_default).map_err(|cause| {
        format!(
            "{} records the commands on which the application has failed, but cannot be read ({cause}): move \
             that file aside. If you were skipping a command, request that again",
            dir.join(RECORDS_FILE).display()
        )
    })?;
    let request: Option<OfflineRequest> = read_marker(dir, REQUEST_FILE).map_err(|cause| {
        format!(
            "{} cannot be read ({cause}): delete it, and run `raftctl skip-command --dir DIR` again",
            dir.join(REQUEST_FILE).display()
        )
    })?;
    if let Some(request) = request
        && let Some(record) = records.iter_mut().find(|record| record.subject == request.subject)
    {
        record.request(request.accepts_loss);
    }
    Ok(records)
}

/// Durably replaces the records in `dir`.
pub(super) fn write_records(dir: &Path, records: &[Record]) -> io::Result<()> {
    // A request must not outlive its record, or it would apply to a later failure of the same entry.
    if let Ok(Some(request)) = read_marker::<OfflineRequest>(dir, REQUEST_FILE)
        && records.iter().all(|record| record.subject != request.subject)
    {
        remove_marker(dir, REQUEST_FILE)?;
    }
    if records.is_empty() {
        return remove_marker(dir, RECORDS_FILE);
    }
    write_marker(dir, RECORDS_FILE, &records)
}

/// Durably asks the stopped node in `dir` to skip a command. The request has no effect without a record of its failure.
#[cfg(feature = "sled")]
pub(crate) fn write_request(dir: &Path, request: OfflineRequest) -> io::Result<()> {
    write_marker(dir, REQUEST_FILE, &request)
}

/// The content of the file in which a replica saves a command before it agrees to skip it. The node never reads it.
#[derive(Serialize)]
pub(crate) struct SavedCommand {
    pub(crate) group: u64,
    pub(crate) entry: String,
    pub(crate) cause: String,
    pub(crate) failing: Extent,
    /// Its whole `Debug` output.
    pub(crate) command: String,
    /// Its encoding in the log, in hexadecimal.
    pub(crate) postcard: String,
}

/// The name of that file.
pub(crate) fn saved_command_name(group: u64, log_id: LogId<u64>) -> String {
    format!("{SET_ASIDE}command-group-{group}-entry-{log_id}.json")
}

/// Durably writes `saved`, and returns its path.
pub(super) fn save_command(dir: &Path, subject: Subject, saved: &SavedCommand) -> io::Result<PathBuf> {
    let path = dir.join(saved_command_name(subject.group, subject.log_id));
    let mut file = File::private(&path, Open::Emptied)?;
    inherit_owner(&path);
    file.write_all(&serde_json::to_vec_pretty(saved)?)?;
    file.sync_all()?;
    fs::sync_dir(dir)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use openraft_engine::Replica;

    use super::*;

    #[test]
    fn a_leader_that_is_not_a_voter_is_recorded_without_a_store() {
        let mut failure = Failure {
            command: String::new(),
            cause: String::new(),
            cluster_version: ClusterVersion::NEWEST,
            voters: BTreeSet::from([(1, StoreId(1))]),
            may_have_run: false,
        };
        let rejoined = Participant::Voter(Replica { node_id: 3, store_id: StoreId(33) });
        for participant in [Participant::Leader(1), Participant::Leader(3), rejoined, Participant::Leader(3)]
        {
            failure.add_participant(participant);
        }
        assert_eq!(failure.voters, [(1, StoreId(1)), (3, StoreId::default()), (3, StoreId(33))].into());
    }
}
