//! Examines one group: reads its snapshot, its on-disk state and every entry of its log.
//!
//! Corruption does not stop the examination. It is recorded, and reading continues after it, because a recovery needs
//! to know exactly which parts are still intact.

use std::ops::Range;

use openraft_adapters::{
    EntryPayload, EntryRange, GroupRecord, GroupStage, IdentityStore, LogState, RaftLogStorage, Snapshot,
    StorageError,
};
use openraft_engine::{BasicNode, LogId, LogIdOptionExt, Membership, RaftEntry, StoreId};
use openraft_storage_sled::SledSnapshots;

use super::group::{GroupExamination, LogFault};
use super::history::Replay;
use crate::base::any_types::{AnyTypes, Store};
use crate::base::pipe::CHUNK_BYTES;
use crate::base::requirements::GROUP;
use crate::base::status::MemberStatus;
use crate::directory::fences::why_fenced;
use crate::state::disk::database::StateOpener;

/// The most entries that one read of the log asks for.
const BATCH_ENTRIES_MAX: u64 = 1 << 16;
/// The most bytes that one read of the log asks for.
pub(super) const BATCH_BYTES_MAX: u64 = 1 << 20;
/// How many problems are described for one group. Any further ones are only counted.
const DESCRIPTIONS_MAX: usize = 20;

/// Reports what `store` holds for `group`. If `heeds_fence` is set, a fenced state counts as a corrupt snapshot.
///
/// # Errors
/// Fails only if an on-disk state cannot be read for a reason other than corruption.
pub(crate) async fn examine(
    store: &Store,
    group: u64,
    record: Option<&GroupRecord<BasicNode>>,
    opener: Option<&StateOpener>,
    heeds_fence: bool,
) -> Result<GroupExamination, StorageError> {
    let id = record.and_then(GroupRecord::named_group);
    let mut report = GroupExamination {
        group,
        id,
        group_id: id.map(|id| id.to_string()),
        has_ended: record.is_some_and(|record| has_ended(record) && !may_have_rejoined(store, group, record)),
        store_id: record.map(|record| record.store_id.to_string()),
        ..GroupExamination::default()
    };
    let snapshots = store.snapshots(group);
    report.examine_snapshot(&snapshots).await;

    let store_id = replica_store_id(store, group, record);
    let mut is_fenced = false;
    if heeds_fence
        && !report.has_ended
        && let Some(store_id) = store_id
        && let Some(reason) = why_fenced(store.dir(), group, store_id)
    {
        is_fenced = true;
        report.record_corrupt_snapshot(reason);
    }

    if let Ok(stored) = store.membership(group).await {
        report.record_members(&stored.membership);
    }
    let log = store.log(group);
    match log.log_state().await {
        Ok(log_state) => {
            report.examine_state_on_disk(store, store_id, &log_state, opener, is_fenced).await?;
            report.record_log_state(&log_state);
            let indexes = log_state.purged.next_index()..log_state.last_log_id.next_index();
            report.examine_entries(&*log, indexes).await;
        }
        Err(error) => report.damage.push(error.to_string()),
    }
    report.limit_descriptions();
    Ok(report)
}

/// Whether `record` says that the node no longer has a replica of its group.
pub(crate) fn has_ended(record: &GroupRecord<BasicNode>) -> bool {
    matches!(record.stage, GroupStage::Removed | GroupStage::Destroyed { .. })
}

/// Whether a record of a removal may be outdated. If the store was rolled back, the node may have joined the group again
/// after this record was written. In that case it has a log for the group.
fn may_have_rejoined(store: &Store, group: u64, record: &GroupRecord<BasicNode>) -> bool {
    store.is_set_back()
        && record.stage == GroupStage::Removed
        && store.groups().is_ok_and(|with_log| with_log.contains(&group))
}

/// Group 0 uses the node's store id. Every other replica has its store id in its record.
fn replica_store_id(store: &Store, group: u64, record: Option<&GroupRecord<BasicNode>>) -> Option<StoreId> {
    if group == GROUP {
        Some(store.identity().replica.store_id)
    } else {
        record.map(|record| record.store_id)
    }
}

/// The fault that is marked in the log's saved vote, if any.
fn marked_fault(log_state: &LogState<AnyTypes>) -> Option<LogFault> {
    if log_state.vote.is_lost() {
        Some(LogFault::LostVote)
    } else if log_state.vote.is_set_back() {
        Some(LogFault::SetBack)
    } else if log_state.vote.is_contradicted() {
        Some(LogFault::Contradicted)
    } else {
        None
    }
}

pub(super) fn describe_fault(fault: LogFault) -> &'static str {
    match fault {
        LogFault::LostVote => "part of the log is lost, possibly including the last vote",
        LogFault::SetBack => "the directory was rolled back: it has lost writes that it had acknowledged",
        LogFault::Contradicted => {
            "a leader contradicted committed entries; this directory may have the correct ones"
        }
    }
}

fn describe_gap_before_log(purged: LogId<u64>) -> String {
    format!("the log begins after entry {}, and no snapshot covers that entry", purged.index)
}

/// The members, with only those fields set that a membership provides.
fn member_statuses(membership: &Membership<u64, BasicNode>) -> Vec<MemberStatus> {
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
    /// Adjusts the report for a state machine that stores its snapshots outside the directory. For such a state
    /// machine, it is normal that nothing in the directory covers the purged entries.
    pub(crate) fn assume_own_snapshot(&mut self) {
        let Some(purged) = self.purged else { return };
        let is_stored_here = self.snapshot.is_some() || self.snapshot_is_damaged || self.state.is_some();
        if is_stored_here {
            return;
        }
        self.has_own_snapshot = true;
        let gap = describe_gap_before_log(purged);
        self.damage.retain(|description| *description != gap);
    }

    pub(super) fn record_members(&mut self, membership: &Membership<u64, BasicNode>) {
        self.members = member_statuses(membership);
        self.joint_voters = if membership.is_joint() { membership.voters().to_vec() } else { Vec::new() };
    }

    /// Verifies the stored snapshot, and takes the plan table from it if it is intact.
    async fn examine_snapshot(&mut self, snapshots: &SledSnapshots<AnyTypes>) {
        match snapshots.current() {
            Some(snapshot) => self.verify_snapshot(snapshot).await,
            None if snapshots.is_lost() => {
                self.record_corrupt_snapshot("the snapshot cannot be read".to_owned());
            }
            None => {}
        }
        if let Some(snapshot) = snapshots.current()
            && !self.snapshot_is_damaged
        {
            self.history.base = Replay::from_snapshot(snapshot).await;
        }
    }

    /// Reads the whole snapshot, which makes the store verify its checksums.
    async fn verify_snapshot(&mut self, Snapshot { meta, source }: Snapshot<AnyTypes>) {
        self.snapshot = meta.last_log_id;
        self.snapshot_bytes = source.len();
        let mut offset = 0;
        while offset < source.len() {
            match source.read_at(offset, CHUNK_BYTES).await {
                Ok(piece) if piece.is_empty() => {
                    let description = format!("the snapshot ends at byte {offset} of {}", source.len());
                    self.record_corrupt_snapshot(description);
                    return;
                }
                Ok(piece) => offset += piece.len() as u64,
                Err(error) => {
                    self.record_corrupt_snapshot(error.to_string());
                    offset += CHUNK_BYTES as u64;
                }
            }
        }
    }

    pub(super) fn record_corrupt_snapshot(&mut self, description: String) {
        self.snapshot_is_damaged = true;
        self.damage.push(description);
    }

    /// Records the vote and the bounds of the log, and checks that the snapshot reaches the start of the log. So call this
    /// after examining the snapshot and the on-disk state.
    fn record_log_state(&mut self, log_state: &LogState<AnyTypes>) {
        let vote = log_state.vote.vote;
        self.term = vote.term;
        self.voted_for = if vote.term > 0 { Some(vote.node_id) } else { None };
        self.purged = log_state.purged;
        self.last_log_id = log_state.last_log_id;
        self.committed = log_state.committed;
        self.leader_starts = log_state.leader_starts.clone();

        // The on-disk state may already have revealed a rollback. A fault that the log has marked takes precedence.
        self.fault = marked_fault(log_state).or(self.fault);
        if let Some(fault) = self.fault {
            self.damage.push(describe_fault(fault).to_owned());
        }
        if let Some(purged) = log_state.purged
            && self.snapshot < Some(purged)
        {
            self.damage.push(describe_gap_before_log(purged));
        }
    }

    /// Reads the entries at `indexes` in batches. A failed read does not say which entry is corrupt, so the batch is
    /// halved until it is a single entry. After each success it doubles again.
    async fn examine_entries(&mut self, log: &dyn RaftLogStorage<AnyTypes>, indexes: Range<u64>) {
        // Ask before the first read, because a failed read also marks intact entries around the corruption.
        let known_corrupt = log.damaged();
        let reader = log.reader();
        let mut next = indexes.start;
        let mut batch_entries = BATCH_ENTRIES_MAX;
        self.history.no_writes_from = next;

        while next < indexes.end {
            let batch = next..indexes.end.min(next + batch_entries);
            let description = match reader.read(batch, BATCH_BYTES_MAX).await {
                Ok(entries) if entries.first_index() == Some(next) => {
                    self.record_entries(&entries);
                    next = entries.end_index().unwrap_or(indexes.end);
                    batch_entries = (2 * batch_entries).min(BATCH_ENTRIES_MAX);
                    continue;
                }
                Err(_) if batch_entries > 1 => {
                    batch_entries /= 2;
                    continue;
                }
                Err(error) => error.to_string(),
                Ok(_) => format!("entry {next} is missing"),
            };

            // The entry at `next` is unreadable. Skip it, or the whole range if the log already knew of one.
            let known_range = known_corrupt.iter().find(|range| range.contains(&next));
            let resume_index = known_range.map_or(next + 1, |range| range.end);
            self.record_corrupt_entries(next..resume_index.min(indexes.end), description);
            // Any of the skipped entries may be a write.
            self.history.no_writes_from = resume_index;
            next = resume_index;
        }
    }

    /// Adjacent corrupt entries are merged into one range, with the description of the first.
    fn record_corrupt_entries(&mut self, indexes: Range<u64>, description: String) {
        debug_assert!(!indexes.is_empty(), "group {}: the corrupt range {indexes:?} is empty", self.group);
        match self.damaged_entries.last_mut() {
            Some(previous) if previous.end == indexes.start => previous.end = indexes.end,
            _ => {
                self.damaged_entries.push(indexes);
                self.damage.push(description);
            }
        }
    }

    /// Adds intact entries to the statistics and to the plan's history.
    fn record_entries(&mut self, entries: &EntryRange<AnyTypes>) {
        for entry in entries.iter() {
            self.history.record_entry(entry);
            self.entries += 1;
            if matches!(entry.payload, EntryPayload::Normal(_)) {
                self.writes += 1;
            }
            let size = entry.size();
            self.bytes += size;
            if size > self.largest_bytes {
                self.largest_index = Some(entry.log_id.index);
                self.largest_bytes = size;
            }
        }
    }

    fn limit_descriptions(&mut self) {
        if self.damage.len() > DESCRIPTIONS_MAX {
            let omitted = self.damage.len() - DESCRIPTIONS_MAX;
            self.damage.truncate(DESCRIPTIONS_MAX);
            self.damage.push(format!("and {omitted} more"));
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::{SavedVote, Vote};

    use super::*;

    fn damage(log_state: &LogState<AnyTypes>, snapshot: Option<LogId<u64>>) -> String {
        let mut report = GroupExamination { snapshot, ..GroupExamination::default() };
        report.record_log_state(log_state);
        report.damage.join("\n")
    }

    #[test]
    fn a_marked_vote_and_a_gap_before_the_log_are_reported() {
        let purged = Some(LogId::new(1, 1, 30));
        let intact =
            LogState { vote: Vote::new(1, 1).into(), purged, last_log_id: purged, ..LogState::default() };
        assert_eq!(damage(&intact, purged), "");
        assert!(damage(&intact, None).contains("no snapshot covers"));
        assert!(damage(&intact, Some(LogId::new(1, 1, 29))).contains("after entry 30"));
        let without_vote = LogState { vote: SavedVote::lost(Vote::new(1, 1)), ..intact };
        assert!(damage(&without_vote, purged).contains("vote"));
        let rolled_back = LogState { vote: SavedVote::set_back(Vote::new(1, 1)), ..without_vote };
        assert!(damage(&rolled_back, purged).contains("rolled back"));
        let contradicted = LogState { vote: SavedVote::contradicted(Vote::new(1, 1)), ..rolled_back };
        assert!(damage(&contradicted, purged).contains("contradicted"));
    }
}
