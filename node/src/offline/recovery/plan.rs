//! Decides what a recovery does with each group of one directory, so that a node can start on it. Everything here is a
//! pure function.
//!
//! A group needs a snapshot and the entries after it, without a gap. The plan chooses the snapshot from which the log
//! reaches furthest, and repairs corruption from other directories, which are called *sources*.
//!
//! - An entry is repaired only from the same group of the same cluster, and only by an entry with the same log id. Such
//!   entries are equal.
//! - The log is truncated at the first corrupt entry that no source has, because the later entries would be applied to
//!   a different state than they originally were.
//! - A source's snapshot extends a log beyond its end only if the directory has lost data, and no two directories
//!   contradict each other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

use openraft_engine::{ClusterId, LogId, LogIdOptionExt, LogIds};

use crate::base::requirements::GROUP;
use crate::base::sets::named;
use crate::offline::examination::Examination;
use crate::offline::examination::group::{GroupExamination, LogFault};

/// The position of a directory among the sources with which a plan was made.
pub(super) type SourceIndex = usize;

/// What becomes of each group of one directory.
pub(super) struct RecoveryPlan {
    pub(super) groups: BTreeMap<u64, GroupPlan>,
    sources: Vec<PathBuf>,
    /// Whether a replica that is replaced is needed to repair its replacement. It is then read from the directory's
    /// safety copy, which is the last source.
    pub(super) reads_safety_copy: bool,
    /// Whether the directory had already lost data: the end of a log, a vote, or records.
    is_incomplete: bool,
    /// Two of the directories that may belong to different histories.
    fork: Option<[PathBuf; 2]>,
    /// The groups whose snapshot comes from a source that has purged all their entries, so that a fork would go
    /// unnoticed.
    uncompared: BTreeSet<u64>,
    /// A group whose state on disk must be read before anything is changed, but was not.
    unexamined: Option<u64>,
}

/// What becomes of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GroupPlan {
    /// The replica stays, and is repaired or truncated if necessary.
    Kept(KeptState),
    /// The replica has received nothing. It is removed, because it would wait for the old members forever.
    Empty,
    /// The replica is removed with all its data.
    Abandoned(AbandonReason),
    /// A replica is copied from another directory, and replaces the local one if there is any.
    Taken(Taken),
}

/// Why nothing of a replica can be kept. The text follows "because".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AbandonReason {
    #[error("this node has left it, or it was destroyed")]
    Ended,
    #[error("its snapshot is corrupt or missing")]
    NoSnapshot,
    #[error("its first entry is corrupt or missing")]
    NoFirstEntry,
}

/// How a replica gets a snapshot and a log without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeptState {
    /// If the replica's snapshot has replaced its log: the index from which the entries of that log are invalid.
    pub(super) replaced_from: Option<u64>,
    pub(super) snapshot: SnapshotStep,
    /// If the snapshot covers corrupt entries: its last entry, up to which the log is purged.
    pub(super) purge: Option<LogId<u64>>,
    /// The runs of corrupt entries that are repaired, in ascending order, each with the source that has them.
    pub(super) fills: Vec<(Range<u64>, SourceIndex)>,
    /// The last entry that is kept.
    pub(super) last: LogId<u64>,
    /// The entries after `last` that the replica had, and loses.
    pub(super) cut: Range<u64>,
}

/// What happens to a replica's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SnapshotStep {
    /// It stays as it is, if there is one.
    Keep,
    /// It is corrupt, but not needed, because nothing was purged from the log.
    Remove,
    /// It is replaced by the snapshot of this source.
    TakeFrom(SourceIndex),
}

/// A replica that a combination copies from another directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Taken {
    /// The directory that has the replica.
    pub(super) source: SourceIndex,
    pub(super) group_id: Option<ClusterId>,
    /// The source of the snapshot, and the last entry that the snapshot covers.
    pub(super) snapshot: Option<(SourceIndex, LogId<u64>)>,
    /// What a recovery of `source` would keep of the replica.
    pub(super) kept: KeptState,
}

/// Whether a source's snapshot may extend a replica beyond the end of its log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extension {
    /// The snapshot may replace a lost end of the log. So a recovery that was interrupted while it copied a snapshot
    /// takes that snapshot again.
    Allowed,
    Forbidden,
}

impl RecoveryPlan {
    /// The plan for `dir`. Of `sources`, it uses only the same groups of the same cluster.
    pub(super) fn of(dir: &Examination, sources: &[&Examination]) -> Self {
        // If any two directories belong to different histories, nothing shows which of them `dir` would have followed.
        let may_extend = is_incomplete(dir) && find_fork(dir, sources).is_none();
        Self::new(dir, sources, if may_extend { Extension::Allowed } else { Extension::Forbidden })
    }

    /// A plan that takes nothing from beyond the end of a log.
    ///
    /// A recovery that was interrupted while it created the new cluster must use this, because that step erases the
    /// marks of contradictions.
    pub(super) fn within_own_logs(dir: &Examination, sources: &[&Examination]) -> Self {
        Self::new(dir, sources, Extension::Forbidden)
    }

    fn new(dir: &Examination, sources: &[&Examination], extension: Extension) -> Self {
        let is_incomplete = is_incomplete(dir);
        let mut groups = BTreeMap::new();
        let mut uncompared = BTreeSet::new();
        let mut unexamined = None;
        for replica in &dir.groups {
            let group_plan = GroupPlan::of(replica, &Peer::all(dir, replica, sources), extension);
            if group_plan.takes_uncompared_snapshot(replica, sources) {
                uncompared.insert(replica.group);
            }
            if unexamined.is_none()
                && let Some(state) = &replica.state
                && !state.examined
            {
                // A state that nobody has read is safe to keep only if it cannot be ahead of the log.
                let may_be_ahead =
                    is_incomplete || state.lacks_checkpoint || !group_plan.keeps_log_and_snapshot();
                if may_be_ahead {
                    unexamined = Some(replica.group);
                }
            }
            groups.insert(replica.group, group_plan);
        }
        Self {
            groups,
            sources: sources.iter().map(|source| source.dir.clone()).collect(),
            reads_safety_copy: false,
            is_incomplete,
            fork: find_fork(dir, sources),
            uncompared,
            unexamined,
        }
    }

    /// Replaces the plans of some groups, for example by those that a combination has chosen. The sources of
    /// `overrides` are those of this plan, followed by its directory `dir`. Call this at most once.
    pub(super) fn apply_overrides(&mut self, overrides: BTreeMap<u64, GroupPlan>, dir: &Path) {
        let safety_copy = self.sources.len();
        for (group, group_plan) in overrides {
            if let GroupPlan::Taken(taken) = &group_plan {
                debug_assert!(
                    group != GROUP && taken.source < safety_copy,
                    "group {group} cannot be taken from source {} of {safety_copy}",
                    taken.source
                );
                self.reads_safety_copy |= taken.uses(safety_copy);
            }
            self.groups.insert(group, group_plan);
        }
        if self.reads_safety_copy {
            self.sources.push(dir.to_owned());
        }
    }

    /// Why no node could start on the directory, however much is truncated.
    pub(super) fn obstacle(&self) -> Option<String> {
        if let Some(reason) = self.needs_application() {
            return Some(reason);
        }
        let reason = match self.groups.get(&GROUP) {
            Some(GroupPlan::Kept(_) | GroupPlan::Taken(_)) => return None,
            Some(GroupPlan::Abandoned(reason)) => reason.to_string(),
            Some(GroupPlan::Empty) | None => "its log is empty".to_owned(),
        };
        Some(format!("group 0 is unusable, because {reason}"))
    }

    /// Why only the application can recover the directory, if that is so.
    pub(super) fn needs_application(&self) -> Option<String> {
        let group = self.unexamined?;
        Some(format!(
            "the state on disk of group {group} may have entries that its log lacks, and only the \
             application can read it: use the application's own `recover` command"
        ))
    }

    /// The last entry of `group` that the new cluster will have.
    pub(super) fn last_kept(&self, group: u64) -> Option<LogId<u64>> {
        match self.groups.get(&group)? {
            GroupPlan::Kept(kept) | GroupPlan::Taken(Taken { kept, .. }) => Some(kept.last),
            GroupPlan::Empty | GroupPlan::Abandoned(_) => None,
        }
    }

    /// Whether a log is truncated or a group is abandoned, so that the new cluster lacks data that the directory had.
    pub(super) fn loses_data(&self) -> bool {
        self.groups.values().any(GroupPlan::loses_data)
    }

    /// Whether the directory will have less than it has acknowledged, permanently or at some step of the recovery.
    pub(super) fn rolls_back(&self) -> bool {
        self.loses_data() || self.groups.values().any(GroupPlan::removes_data_before_copying)
    }

    /// Whether the directory must be marked as contradicted first.
    ///
    /// The recovery may erase the entries that show a fork. After an interruption, the next plan would then extend the
    /// directory's logs from the other history.
    pub(super) fn must_mark_contradicted(&self) -> bool {
        self.fork.is_some() && (self.is_incomplete || self.rolls_back())
    }

    /// The directories from which the kept replicas are repaired.
    pub(super) fn used_sources(&self) -> Vec<PathBuf> {
        let mut used = Vec::new();
        for (source, dir) in self.sources.iter().enumerate() {
            if self.groups.values().any(|plan| matches!(plan, GroupPlan::Kept(kept) if kept.uses(source))) {
                used.push(dir.clone());
            }
        }
        used
    }

    /// The changes, as sentences for an operator.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut changes = Vec::new();
        if self.is_incomplete {
            changes.push(
                "part of the store is lost, possibly including acknowledged writes, unless an interrupted \
                 recovery only marked it as rolled back; what remains is kept"
                    .to_owned(),
            );
            if let Some([first, second]) = &self.fork {
                changes.push(format!(
                    "{} and {} contradict each other, so the lost part is not filled from another directory: \
                     leave out the one whose node continued from an old copy",
                    first.display(),
                    second.display()
                ));
            }
        }
        for (group, group_plan) in &self.groups {
            let steps = match group_plan {
                GroupPlan::Kept(kept) | GroupPlan::Taken(Taken { kept, .. }) => {
                    self.describe_steps(*group, kept)
                }
                GroupPlan::Empty => {
                    vec!["it is left out, because this node never received any of its data".to_owned()]
                }
                GroupPlan::Abandoned(reason) => vec![format!("it is abandoned, because {reason}")],
            };
            changes.extend(steps.into_iter().map(|step| format!("group {group}: {step}")));
        }
        if !self.uncompared.is_empty() {
            changes.push(format!(
                "in {}, the directory that provides the snapshot has purged all entries that remain here, so \
                 the two cannot be compared. Leave it out if its node continued from an old copy",
                named("group", &self.uncompared)
            ));
        }
        changes
    }

    fn describe_steps(&self, group: u64, kept: &KeptState) -> Vec<String> {
        let mut steps = Vec::new();
        match kept.snapshot {
            SnapshotStep::Keep => {}
            SnapshotStep::Remove => {
                steps.push("the corrupt snapshot is removed; the log is used instead".to_owned());
            }
            SnapshotStep::TakeFrom(source) => {
                let dir = self.sources[source].display();
                steps.push(format!(
                    "the snapshot is taken from {dir}, and replaces everything that it covers here"
                ));
            }
        }
        if let Some(covered) = kept.purge {
            steps.push(format!(
                "the snapshot replaces the log up to entry {}, which contains corrupt entries",
                covered.index
            ));
        }
        for (indexes, source) in &kept.fills {
            let dir = self.sources[*source].display();
            steps.push(format!("the corruption in {} is repaired from {dir}", describe_entries(indexes)));
        }
        if !kept.cut.is_empty() {
            let mut step =
                format!("the log is truncated at the corruption, losing {}", describe_entries(&kept.cut));
            if group == GROUP {
                step.push_str(
                    ". If that undoes a raise of the cluster version, rerun `raftctl raise-version`. If \
                     `raftctl status` no longer shows that the nodes require the token, rerun \
                     `raftctl require-token`",
                );
            }
            steps.push(step);
        }
        steps
    }
}

/// Whether `dir` has lost the end of a log, a vote, or records.
fn is_incomplete(dir: &Examination) -> bool {
    dir.groups.iter().any(|replica| matches!(replica.fault, Some(LogFault::LostVote | LogFault::SetBack)))
}

/// The first two directories, among `dir` and `sources`, that may belong to different histories.
fn find_fork(dir: &Examination, sources: &[&Examination]) -> Option<[PathBuf; 2]> {
    let all = [&[dir], sources].concat();
    for (position, first) in all.iter().enumerate() {
        for second in &all[position + 1..] {
            if first.contradicts(second) {
                return Some([first.dir.clone(), second.dir.clone()]);
            }
        }
    }
    None
}

/// "entry 5" or "entries 5 to 7". The range must not be empty.
pub(super) fn describe_entries(indexes: &Range<u64>) -> String {
    match indexes.end - indexes.start {
        1 => format!("entry {}", indexes.start),
        _ => format!("entries {} to {}", indexes.start, indexes.end - 1),
    }
}

/// A source's replica of the group that is being planned.
struct Peer<'a> {
    source: SourceIndex,
    replica: &'a GroupExamination,
    log_ids: LogIds<u64>,
}

impl<'a> Peer<'a> {
    /// The replicas in `sources` that belong to the same cluster as `dir`, and to the same group as `replica`.
    fn all(dir: &Examination, replica: &GroupExamination, sources: &[&'a Examination]) -> Vec<Self> {
        let mut peers = Vec::new();
        for (source, source_dir) in sources.iter().enumerate() {
            if let Some(theirs) = source_dir.group(replica.group)
                && theirs.is_of_same_group(replica)
                && dir.is_of_same_cluster(source_dir)
            {
                peers.push(Self { source, replica: theirs, log_ids: theirs.log_ids() });
            }
        }
        peers
    }

    /// Whether this peer can read the entry at `index`, and it is the one with `log_id`.
    ///
    /// Only the id in its log counts, not that of its snapshot: a replaced log may have another entry at the same
    /// index.
    fn has_entry(&self, index: u64, log_id: Option<LogId<u64>>) -> bool {
        self.replica.can_read(index) && self.log_ids.get(index) == log_id
    }
}

/// A snapshot from which a replica could continue, or the empty state before the first entry.
#[derive(Clone, Copy)]
struct StartingPoint {
    step: SnapshotStep,
    /// The last entry that the snapshot covers. `None` for the empty state.
    covered: Option<LogId<u64>>,
}

impl StartingPoint {
    /// All starting points for `replica`. The one that needs no other directory comes first.
    fn all(replica: &GroupExamination, peers: &[Peer<'_>], extension: Extension) -> Vec<Self> {
        let mut points = Vec::from_iter(Self::local(replica));
        let end = replica.last_log_id.next_index().max(replica.snapshot.next_index());
        for peer in peers {
            let Some(covered) = peer.replica.copyable_snapshot() else { continue };
            let covers_purged_entries = Some(covered) >= replica.purged;
            let replaces_lost_end = extension == Extension::Allowed && covered.index >= end;
            if covers_purged_entries && (replica.holds(covered) || replaces_lost_end) {
                points.push(Self { step: SnapshotStep::TakeFrom(peer.source), covered: Some(covered) });
            }
        }
        points
    }

    /// The starting point in the replica itself. `None` if no usable snapshot covers its purged entries.
    fn local(replica: &GroupExamination) -> Option<Self> {
        if !replica.snapshot_is_damaged && replica.snapshot >= replica.purged {
            Some(Self { step: SnapshotStep::Keep, covered: replica.snapshot })
        } else if replica.has_own_snapshot {
            // The application stores the snapshot elsewhere.
            Some(Self { step: SnapshotStep::Keep, covered: replica.purged })
        } else if replica.purged.is_none() {
            Some(Self { step: SnapshotStep::Remove, covered: None })
        } else {
            None
        }
    }
}

impl GroupPlan {
    /// Keeps as much of `replica` as possible. If several starting points reach equally far, the first one wins.
    fn of(replica: &GroupExamination, peers: &[Peer<'_>], extension: Extension) -> Self {
        if replica.has_ended {
            return Self::Abandoned(AbandonReason::Ended);
        }
        let starting_points = StartingPoint::all(replica, peers, extension);
        let mut longest: Option<KeptState> = None;
        for start in &starting_points {
            let Some(kept) = KeptState::starting_from(*start, replica, peers) else { continue };
            // Compare indexes, not log ids: a replaced log may have entries of a later leader.
            if longest.as_ref().is_none_or(|longest| kept.last.index > longest.last.index) {
                longest = Some(kept);
            }
        }
        match longest {
            Some(kept) => Self::Kept(kept),
            None if replica.reach().is_none() && !replica.snapshot_is_damaged => Self::Empty,
            None if starting_points.is_empty() => Self::Abandoned(AbandonReason::NoSnapshot),
            None => Self::Abandoned(AbandonReason::NoFirstEntry),
        }
    }

    fn loses_data(&self) -> bool {
        match self {
            Self::Kept(kept) => !kept.cut.is_empty(),
            Self::Empty | Self::Taken(_) => false,
            Self::Abandoned(_) => true,
        }
    }

    /// Whether some entries are missing from the directory until a copy from a source is complete.
    fn removes_data_before_copying(&self) -> bool {
        match self {
            // If a snapshot has replaced the log, only that snapshot has the last entries.
            Self::Kept(kept) => kept.replaced_from.is_some() && kept.snapshot != SnapshotStep::Keep,
            Self::Taken(_) => true,
            Self::Empty | Self::Abandoned(_) => false,
        }
    }

    /// Whether the group keeps its snapshot and loses no entries.
    fn keeps_log_and_snapshot(&self) -> bool {
        match self {
            Self::Kept(kept) => kept.snapshot == SnapshotStep::Keep && kept.cut.is_empty(),
            Self::Empty | Self::Taken(_) => true,
            Self::Abandoned(_) => false,
        }
    }

    /// Whether the snapshot comes from a source that has purged all entries of `replica`.
    fn takes_uncompared_snapshot(&self, replica: &GroupExamination, sources: &[&Examination]) -> bool {
        let Self::Kept(KeptState { snapshot: SnapshotStep::TakeFrom(source), .. }) = self else {
            return false;
        };
        sources[*source].group(replica.group).is_some_and(|theirs| theirs.has_purged_all_of(replica))
    }
}

impl KeptState {
    /// The most that `replica` can keep if it continues from `start`. `None` if that is not even one entry.
    fn starting_from(start: StartingPoint, replica: &GroupExamination, peers: &[Peer<'_>]) -> Option<Self> {
        let first = start.covered.next_index();
        let valid_log_end = replica.valid_log_end();
        let Repairs { fills, end } = Repairs::plan(replica, peers, first..valid_log_end.max(first));
        let last = if end > first { replica.log_id_at(end - 1)? } else { start.covered? };
        debug_assert_eq!(Some(last).next_index(), end, "{last:?} is not the last entry of {first}..{end}");

        let covers_corruption = replica.damaged_entries.first().is_some_and(|range| range.start < first);
        let is_log_replaced = replica.replacing_snapshot().is_some();
        Some(Self {
            replaced_from: if is_log_replaced { Some(valid_log_end) } else { None },
            snapshot: start.step,
            purge: if covers_corruption { start.covered } else { None },
            fills,
            last,
            cut: end..replica.reach().next_index().max(end),
        })
    }

    /// Whether the snapshot or any repaired entry comes from `source`.
    fn uses(&self, source: SourceIndex) -> bool {
        self.snapshot == SnapshotStep::TakeFrom(source) || self.repairs_entries_from(source)
    }

    fn repairs_entries_from(&self, source: SourceIndex) -> bool {
        self.fills.iter().any(|(_, fill_source)| *fill_source == source)
    }
}

impl Taken {
    /// Whether the snapshot or any repaired entry comes from `source`.
    pub(super) fn uses(&self, source: SourceIndex) -> bool {
        self.snapshot.is_some_and(|(snapshot_source, _)| snapshot_source == source)
            || self.kept.repairs_entries_from(source)
    }
}

/// How far a part of a log can be repaired, and from where.
struct Repairs {
    /// See [`KeptState::fills`]. They all lie before `end`.
    fills: Vec<(Range<u64>, SourceIndex)>,
    /// The first corrupt entry that no peer has, or else the end of the part.
    end: u64,
}

impl Repairs {
    /// Repairs each corrupt entry within `indexes` from the first peer that has it, until no peer has one.
    fn plan(replica: &GroupExamination, peers: &[Peer<'_>], indexes: Range<u64>) -> Self {
        let log_ids = replica.log_ids();
        let mut repairs = Self { fills: Vec::new(), end: indexes.end };
        for corrupt in &replica.damaged_entries {
            for index in corrupt.start.max(indexes.start)..corrupt.end.min(indexes.end) {
                let Some(peer) = peers.iter().find(|peer| peer.has_entry(index, log_ids.get(index))) else {
                    repairs.end = index;
                    return repairs;
                };
                repairs.add(index, peer.source);
            }
        }
        repairs
    }

    /// Adds one entry, extending the last run if that is adjacent and has the same source.
    fn add(&mut self, index: u64, source: SourceIndex) {
        debug_assert!(
            self.fills.last().is_none_or(|(run, _)| run.end <= index),
            "entry {index} does not follow the repairs {:?}",
            self.fills
        );
        match self.fills.last_mut() {
            Some((run, run_source)) if run.end == index && *run_source == source => run.end += 1,
            _ => self.fills.push((index..index + 1, source)),
        }
    }
}
