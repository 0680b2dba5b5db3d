//! Reads the snapshot and every entry of one group, and notes what cannot be read.

use std::ops::Range;

use openraft_adapters::{
    EntryPayload, EntryRange, GroupRecord, GroupStage, IdentityStore, LogState, RaftLogStorage, Snapshot,
    StorageError,
};
use openraft_engine::{BasicNode, LogId, LogIdOptionExt, Membership, RaftEntry};

use super::group::{GroupExamination, LogFault};
use super::history::Replay;
use crate::base::any_types::{AnyTypes, Store};
use crate::base::pipe::CHUNK_BYTES;
use crate::base::requirements::GROUP;
use crate::base::status::MemberStatus;
use crate::directory::fences::why_fenced;
use crate::state::disk::database::StateOpener;

/// How many entries are read at once, and how many bytes of them.
const READ_ENTRIES: u64 = 1 << 16;
const READ_BYTES: u64 = 1 << 20;
/// How many damaged parts of a group are described. The others are only counted.
const DESCRIBED: usize = 20;

/// What `store` has of `group`. With `heeds_fence`, a fenced state counts as damaged.
pub(crate) async fn examine(
    store: &Store,
    group: u64,
    record: Option<&GroupRecord<BasicNode>>,
    opener: Option<&StateOpener>,
    heeds_fence: bool,
) -> Result<GroupExamination, StorageError> {
    // The records of a store that is rolled back may be old: the node may have joined the group again since it
    // has left it. Then it has a log.
    let is_in_doubt = |record: &GroupRecord<_>| {
        let has_log = || store.groups().is_ok_and(|groups| groups.contains(&group));
        store.is_set_back() && record.stage == GroupStage::Removed && has_log()
    };
    let id = record.and_then(GroupRecord::named_group);
    let mut found = GroupExamination {
        group,
        id,
        group_id: id.map(|id| id.to_string()),
        has_ended: record.is_some_and(|record| has_ended(record) && !is_in_doubt(record)),
        store_id: record.map(|record| record.store_id.to_string()),
        ..GroupExamination::default()
    };
    let snapshots = store.snapshots(group);
    match snapshots.current() {
        Some(snapshot) => found.take_snapshot(snapshot).await,
        None if snapshots.is_lost() => found.note_damaged_snapshot("the snapshot cannot be read".to_owned()),
        None => {}
    }
    if let Some(snapshot) = snapshots.current().filter(|_| !found.snapshot_is_damaged) {
        found.history.base = Replay::in_snapshot(snapshot).await;
    }
    let store_id =
        if group == GROUP { Some(store.identity().replica.store_id) } else { record.map(|it| it.store_id) };
    let fenced = store_id
        .filter(|_| heeds_fence && !found.has_ended)
        .and_then(|store_id| why_fenced(store.dir(), group, store_id));
    fenced.clone().into_iter().for_each(|why| found.note_damaged_snapshot(why));
    if let Ok(stated) = store.membership(group).await {
        found.take_members(&stated.membership);
    }
    let log = store.log(group);
    match log.log_state().await {
        Ok(state) => {
            found.take_state_on_disk(store, store_id, &state, opener, fenced.is_some()).await?;
            found.take_state(&state);
            found.take_entries(&*log, state.purged.next_index()..state.last_log_id.next_index()).await;
        }
        Err(error) => found.damage.push(error.to_string()),
    }
    if found.damage.len() > DESCRIBED {
        let more = found.damage.len() - DESCRIBED;
        found.damage.truncate(DESCRIBED);
        found.damage.push(format!("and {more} more"));
    }
    Ok(found)
}

/// Whether the node has no replica of the group any more.
pub(crate) fn has_ended(record: &GroupRecord<BasicNode>) -> bool {
    matches!(record.stage, GroupStage::Removed | GroupStage::Destroyed { .. })
}

pub(super) fn describe(fault: LogFault) -> &'static str {
    match fault {
        LogFault::LostVote => "part of the log is lost, possibly including the last vote",
        LogFault::SetBack => "the directory was rolled back: it has lost writes that it had acknowledged",
        LogFault::Contradicted => {
            "a leader contradicted committed entries; this directory may have the correct ones"
        }
    }
}

fn uncovered(purged: LogId<u64>) -> String {
    format!("the log begins after entry {}, and no snapshot covers that entry", purged.index)
}

impl GroupExamination {
    pub(super) fn take_members(&mut self, membership: &Membership<u64, BasicNode>) {
        self.members = members(membership);
        self.joint_voters = if membership.is_joint() { membership.voters().to_vec() } else { Vec::new() };
    }
}

/// The members as far as a membership describes them.
fn members(membership: &Membership<u64, BasicNode>) -> Vec<MemberStatus> {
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
    /// If the directory has no snapshot for the purged entries, the state machine has it: that is no damage
    /// then.
    pub(crate) fn assume_own_snapshot(&mut self) {
        if let (Some(purged), None, false) = (self.purged, self.snapshot, self.snapshot_is_damaged)
            && self.state.is_none()
        {
            self.has_own_snapshot = true;
            self.damage.retain(|damage| *damage != uncovered(purged));
        }
    }

    /// To be called after [`take_snapshot`](Self::take_snapshot).
    fn take_state(&mut self, state: &LogState<AnyTypes>) {
        let vote = state.vote.vote;
        (self.term, self.voted_for) = (vote.term, (vote.term > 0).then_some(vote.node_id));
        (self.purged, self.last_log_id) = (state.purged, state.last_log_id);
        (self.committed, self.leader_starts) = (state.committed, state.leader_starts.clone());
        let faults = [
            (state.vote.is_lost(), LogFault::LostVote),
            (state.vote.is_set_back(), LogFault::SetBack),
            (state.vote.is_contradicted(), LogFault::Contradicted),
        ];
        self.fault = faults.into_iter().find_map(|(applies, fault)| applies.then_some(fault)).or(self.fault);
        self.damage.extend(self.fault.map(|fault| describe(fault).to_owned()));
        self.damage.extend(state.purged.filter(|purged| Some(*purged) > self.snapshot).map(uncovered));
    }

    async fn take_snapshot(&mut self, Snapshot { meta, source }: Snapshot<AnyTypes>) {
        (self.snapshot, self.snapshot_bytes) = (meta.last_log_id, source.len());
        let mut offset = 0;
        while offset < source.len() {
            match source.read_at(offset, CHUNK_BYTES).await {
                Ok(piece) if !piece.is_empty() => offset += piece.len() as u64,
                Ok(_) => {
                    self.note_damaged_snapshot(format!(
                        "the snapshot ends at byte {offset} of {}",
                        source.len()
                    ));
                    return;
                }
                Err(error) => {
                    self.note_damaged_snapshot(error.to_string());
                    offset += CHUNK_BYTES as u64;
                }
            }
        }
    }

    pub(super) fn note_damaged_snapshot(&mut self, what: String) {
        self.snapshot_is_damaged = true;
        self.damage.push(what);
    }

    async fn take_entries(
        &mut self,
        log: &dyn RaftLogStorage<AnyTypes>,
        Range { start: mut next, end }: Range<u64>,
    ) {
        // Taken before the first read, because a failed read also marks sound entries around the damage.
        let (known, reader) = (log.damaged(), log.reader());
        let mut count = READ_ENTRIES;
        self.history.no_writes_from = next;
        while next < end {
            match reader.read(next..end.min(next + count), READ_BYTES).await {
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
                    let after =
                        known.iter().find(|known| known.contains(&next)).map_or(next + 1, |known| known.end);
                    self.note_damaged_entries(next..after.min(end), said);
                    (next, self.history.no_writes_from) = (after, after);
                }
            }
        }
    }

    /// Of damaged entries that follow each other, only the first is described.
    fn note_damaged_entries(&mut self, entries: Range<u64>, what: String) {
        match self.damaged_entries.last_mut() {
            Some(last) if last.end == entries.start => last.end = entries.end,
            _ => {
                self.damaged_entries.push(entries);
                self.damage.push(what);
            }
        }
    }

    fn count(&mut self, entries: &EntryRange<AnyTypes>) {
        for entry in entries.iter() {
            let size = entry.size();
            self.history.note(entry);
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
    fn a_marked_vote_and_a_lost_snapshot_are_damage() {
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
        let set_back = LogState { vote: SavedVote::set_back(Vote::new(1, 1)), ..without_vote };
        assert!(damage(&set_back, purged).contains("rolled back"));
        let contradicted = LogState { vote: SavedVote::contradicted(Vote::new(1, 1)), ..set_back };
        assert!(damage(&contradicted, purged).contains("contradicted"));
    }
}
