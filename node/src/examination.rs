//! `Examination`: everything that the directory of a stopped node holds, read once.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_adapters::{
    EntryPayload, EntryRange, Identity, IdentityStore, LogState, RaftLogReader, Snapshot, StorageError,
};
use openraft_engine::{BasicNode, LogId, LogIdOptionExt, Membership, RaftEntry};
use openraft_storage_sled::{OpenError, SledStore};
use serde::Serialize;

use crate::MemberStatus;
use crate::any_types::AnyTypes;
use crate::pipe::CHUNK_BYTES;

/// How many entries are read at once, and how many bytes of them.
const READ_ENTRIES: u64 = 1 << 16;
const READ_BYTES: u64 = 1 << 20;
/// How many damaged parts of a group are described. The others are only counted.
const DESCRIBED: usize = 20;

/// What the directory of a node holds. The node must not run.
///
/// [`read`](Self::read) reads every entry and every snapshot, and compares each with its checksum. It changes nothing, except that
/// a directory of release 0.1.0 gets the form of this release, as at a start. [`go_back`](crate::go_back) undoes this.
///
/// ```no_run
/// # async fn run() -> Result<(), openraft_node::ExaminationError> {
/// let found = openraft_node::Examination::read("/var/lib/counter").await?;
/// for group in &found.groups {
///     println!("group {}: {} entries, damaged: {:?}", group.group, group.entries, group.damage);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Examination {
    /// The directory.
    pub dir: PathBuf,
    /// The node that ran on it.
    pub id: u64,
    /// The name of its cluster.
    pub cluster: String,
    /// The id of the store, which the cluster knows.
    pub store_id: String,
    /// The id of the cluster; `None` if the node was in none yet.
    pub cluster_id: Option<String>,
    /// Its groups. The group 0 belongs to the cluster as a whole.
    pub groups: Vec<GroupExamination>,
}

/// What a node has of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupExamination {
    /// The number of the group.
    pub group: u64,
    /// The term of the last vote.
    pub term: u64,
    /// The node for which it voted; `None` if it has never voted.
    pub voted_for: Option<u64>,
    /// The last entry that is no longer in the log, because a snapshot covers it.
    pub purged: Option<LogId<u64>>,
    /// The last entry of the log.
    pub last_log_id: Option<LogId<u64>>,
    /// The last entry that the node knew to be committed. It may be behind.
    pub committed: Option<LogId<u64>>,
    /// How many entries the log has.
    pub entries: u64,
    /// How many of them are writes of the application.
    pub writes: u64,
    /// How many bytes the entries have.
    pub bytes: u64,
    /// The index of the largest entry.
    pub largest_index: Option<u64>,
    /// The size of the largest entry, in bytes.
    pub largest_bytes: u64,
    /// The last entry that the snapshot covers.
    pub snapshot: Option<LogId<u64>>,
    /// The length of the snapshot, in bytes.
    pub snapshot_bytes: u64,
    /// The members, by the last membership in log or snapshot.
    pub members: Vec<MemberStatus>,
    /// What cannot be read, or does not fit its checksum.
    pub damage: Vec<String>,
}

/// Why a directory was not examined.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExaminationError {
    /// The directory cannot be opened.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// Something that concerns all groups cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Examination {
    /// Reads everything in the directory of a node that does not run.
    ///
    /// # Errors
    /// If there is no store, it is in use, or it is damaged in such a way that it cannot be opened. Other damage is a part of the
    /// result.
    pub async fn read(dir: impl AsRef<Path>) -> Result<Self, ExaminationError> {
        let dir = dir.as_ref().to_owned();
        let path = dir.clone();
        let opened = tokio::task::spawn_blocking(move || SledStore::<AnyTypes>::open_existing(&path)).await;
        let store =
            opened.map_err(|error| StorageError::message(format!("opening {}", dir.display()), error))??;
        let Identity { replica, cluster_name, cluster_id } = store.identity();
        let mut groups = Vec::new();
        for group in store.groups()? {
            groups.push(examine(&store, group).await);
        }
        Ok(Self {
            dir,
            id: replica.node_id,
            cluster: cluster_name,
            store_id: replica.store_id.to_string(),
            cluster_id: cluster_id.map(|id| id.to_string()),
            groups,
        })
    }

    /// Whether anything is damaged.
    pub fn is_damaged(&self) -> bool {
        self.groups.iter().any(|group| !group.damage.is_empty())
    }
}

async fn examine(store: &Arc<SledStore<AnyTypes>>, group: u64) -> GroupExamination {
    let mut found = GroupExamination { group, ..GroupExamination::default() };
    if let Some(snapshot) = store.snapshots(group).current() {
        found.take_snapshot(snapshot).await;
    }
    let log = store.log(group);
    match log.log_state().await {
        Ok(state) => {
            found.take_state(&state);
            found
                .take_entries(&*log.reader(), state.purged.next_index()..state.last_log_id.next_index())
                .await;
        }
        Err(error) => found.damage.push(error.to_string()),
    }
    match store.membership(group).await {
        Ok(stated) => found.members = members(&stated.membership),
        Err(error) => found.damage.push(error.to_string()),
    }
    if found.damage.len() > DESCRIBED {
        let more = found.damage.len() - DESCRIBED;
        found.damage.truncate(DESCRIBED);
        found.damage.push(format!("and {more} more"));
    }
    found
}

/// The members as far as a membership describes them.
pub(crate) fn members(membership: &Membership<u64, BasicNode>) -> Vec<MemberStatus> {
    let members = membership.nodes().iter().map(|(id, member)| MemberStatus {
        id: *id,
        address: member.node.addr.clone(),
        voter: membership.is_voter(id),
        promote: member.promote,
        store_id: Some(member.store_id.to_string()),
        ..MemberStatus::default()
    });
    members.collect()
}

impl GroupExamination {
    /// To be called after [`take_snapshot`](Self::take_snapshot).
    fn take_state(&mut self, state: &LogState<AnyTypes>) {
        let vote = state.vote.vote;
        (self.term, self.voted_for) = (vote.term, (vote.term > 0).then_some(vote.node_id));
        (self.purged, self.last_log_id) = (state.purged, state.last_log_id);
        self.committed = state.committed;
        if state.vote.is_lost() {
            self.damage.push("the log has lost a part, perhaps with the last vote".to_owned());
        }
        if let Some(purged) = state.purged.filter(|purged| Some(*purged) > self.snapshot) {
            let index = purged.index;
            self.damage
                .push(format!("the log begins after entry {index}, and no snapshot covers that entry"));
        }
    }

    async fn take_snapshot(&mut self, Snapshot { meta, source }: Snapshot<AnyTypes>) {
        (self.snapshot, self.snapshot_bytes) = (meta.last_log_id, source.len());
        let mut offset = 0;
        while offset < source.len() {
            match source.read_at(offset, CHUNK_BYTES).await {
                Ok(piece) if !piece.is_empty() => offset += piece.len() as u64,
                Ok(_) => {
                    self.damage.push(format!("the snapshot ends at byte {offset} of {}", source.len()));
                    return;
                }
                Err(error) => {
                    self.damage.push(error.to_string());
                    offset += CHUNK_BYTES as u64;
                }
            }
        }
    }

    async fn take_entries(
        &mut self,
        log: &dyn RaftLogReader<AnyTypes>,
        std::ops::Range { start: mut next, end }: std::ops::Range<u64>,
    ) {
        let mut count = READ_ENTRIES;
        while next < end {
            match log.read(next..end.min(next + count), READ_BYTES).await {
                Ok(entries) if entries.first_index() == Some(next) => {
                    self.count(&entries);
                    next = entries.end_index().unwrap_or(end);
                    count = (2 * count).min(READ_ENTRIES);
                }
                // The error concerns one of these entries.
                Err(_) if count > 1 => count /= 2,
                failed => {
                    let said =
                        failed.map_or_else(|error| error.to_string(), |_| format!("entry {next} is missing"));
                    // Entries of one record have one checksum.
                    if self.damage.last() != Some(&said) {
                        self.damage.push(said);
                    }
                    next += 1;
                }
            }
        }
    }

    fn count(&mut self, entries: &EntryRange<AnyTypes>) {
        for entry in entries.iter() {
            let size = entry.size();
            self.entries += 1;
            self.writes += u64::from(matches!(entry.payload, EntryPayload::Normal(_)));
            self.bytes += size;
            if size > self.largest_bytes {
                (self.largest_index, self.largest_bytes) = (Some(entry.log_id.index), size);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::{SavedVote, Vote};

    use super::*;

    #[test]
    fn a_lost_vote_and_a_lost_snapshot_are_damage() {
        let purged = Some(LogId::new(1, 1, 30));
        let whole =
            LogState { vote: Vote::new(1, 1).into(), purged, last_log_id: purged, ..LogState::default() };
        let damage = |state: &LogState<AnyTypes>, snapshot| {
            let mut found = GroupExamination { snapshot, ..GroupExamination::default() };
            found.take_state(state);
            found.damage.join("\n")
        };
        assert_eq!(damage(&whole, purged), "");
        assert!(damage(&whole, None).contains("no snapshot covers"));
        assert!(damage(&whole, Some(LogId::new(1, 1, 29))).contains("after entry 30"));
        let without_vote = LogState { vote: SavedVote::lost(Vote::new(1, 1)), ..whole };
        assert!(damage(&without_vote, purged).contains("vote"));
    }
}
