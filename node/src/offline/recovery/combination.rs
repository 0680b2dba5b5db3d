//! Decides how several surviving directories are combined into one node. Everything here is a pure function.
//!
//! 1. The directory with the most advanced group 0 is the *target*. It becomes the node, and no other one is modified.
//! 2. Every other group continues from its most advanced replica, in whichever directory that is.
//! 3. An older replica is used instead if it still has rows that a slot move would otherwise lose, and the entries that
//!    it lacks contain no application writes.
//!
//! Group 0 always stays in the target. In step 2, a tie goes to the target, so that nothing is copied needlessly.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use openraft_client::SlotSet;
use openraft_engine::LogId;
use serde::Serialize;

use super::comparison::{Comparison, LogLosses, all_except, group_numbers, lost_slots, uncompared_caution};
use super::plan::{GroupPlan, RecoveryPlan, SnapshotStep, SourceIndex, Taken};
use super::slots::{KeptReplica, KeptReplicas, SlotInventory};
use super::unused_rows::UnusedRows;
use super::{RecoveryError, Survivor, examinations};
use crate::base::requirements::GROUP;
use crate::base::sets::{is_quorum, named};
use crate::base::status::MemberStatus;
use crate::offline::examination::Examination;
use crate::offline::examination::group::GroupExamination;
use crate::plan::decide::recovery::ranking::{self, Candidate};

/// Groups count as consecutively numbered if the highest number is at most this many times their count.
const GROUP_NUMBER_SPREAD_MAX: u64 = 4;

/// What [`Survivor::combine`] would keep and lose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Combination {
    /// The directory that becomes the node: the one that is most advanced in group 0. The others are only
    /// read.
    pub dir: PathBuf,
    /// The directory from which each of the other groups is taken.
    pub groups: BTreeMap<u64, PathBuf>,
    /// Data that one of the directories has, but the new cluster would lack.
    pub losses: Vec<String>,
    /// Warnings about other data that the new cluster may lack.
    pub cautions: Vec<String>,
    /// The slots whose rows some directory has, but which the new cluster would lack or may have only in an older
    /// form. `losses` and `cautions` say where those rows are.
    pub lost_slots: SlotSet,
    /// The slots whose rows no directory has.
    pub missing_slots: SlotSet,
    /// The position of `dir` among the given directories.
    #[serde(skip)]
    pub(super) target: usize,
    /// The group plans that override the target's recovery plan. Their sources are the other directories in the given
    /// order, followed by the target.
    #[serde(skip)]
    pub(super) taken: BTreeMap<u64, GroupPlan>,
    /// The rows that the new cluster cannot use, and that the recovery therefore writes to files.
    #[serde(skip)]
    pub(super) unused: Vec<UnusedRows>,
    /// The last entry that the new cluster keeps of each group.
    #[serde(skip)]
    kept: BTreeMap<u64, LogId<u64>>,
    /// Whether the target may lose data that `losses` does not list: its slots were compared, or one of its replicas is
    /// replaced by an older one or by one with another group id.
    #[serde(skip)]
    replaces_more: bool,
}

impl Combination {
    /// Chooses the best replica of each group, without changing anything. That is the most advanced one, unless
    /// it has deleted rows that the target of their move lacks, and an older replica has those rows and all its
    /// application writes.
    ///
    /// # Errors
    /// Fails if the directories cannot be compared, or none of them has group 0.
    pub fn of(survivors: &[Survivor]) -> Result<Self, RecoveryError> {
        if let Some(target) = survivors.iter().position(|survivor| survivor.unfinished) {
            return Ok(Self::finishing(&survivors[target], target));
        }
        let mut result = Self::of_examined(&examinations(survivors));
        // A directory that was recovered belongs to a new cluster, so repeating a successful command is refused.
        if let Err(RecoveryError::NotCombined { reason }) = &mut result
            && let Some(recovered) = survivors.iter().find(|survivor| survivor.needs_no_recovery())
        {
            let dir = recovered.dir.display();
            *reason = format!("{reason}. If an earlier run already recovered {dir}, start that node");
        }
        result
    }

    /// The combination that finishes a recovery which was interrupted while it created the new cluster. That is its
    /// last step, so `survivor` already has all groups.
    fn finishing(survivor: &Survivor, target: usize) -> Self {
        let mut groups = BTreeMap::new();
        for replica in &survivor.examination.groups {
            if replica.group != GROUP && !replica.has_ended {
                groups.insert(replica.group, survivor.dir.clone());
            }
        }
        Self {
            dir: survivor.dir.clone(),
            groups,
            losses: Vec::new(),
            cautions: vec![
                "this finishes an interrupted recovery, with the losses that it reported".to_owned(),
            ],
            lost_slots: SlotSet::default(),
            missing_slots: SlotSet::default(),
            target,
            taken: BTreeMap::new(),
            unused: Vec::new(),
            kept: BTreeMap::new(),
            replaces_more: false,
        }
    }

    /// Takes the three steps in the module's header, and reports what the result loses.
    pub(super) fn of_examined(dirs: &[&Examination]) -> Result<Self, RecoveryError> {
        if let Some(reason) = Comparison::of_examined(dirs).incomparable {
            return Err(refusal(reason));
        }
        let target_position = choose_target(dirs).ok_or_else(|| refusal("none has a usable group 0"))?;
        let sources = Sources::new(dirs, target_position);
        let target = sources.target();
        let inventory = SlotInventory::of(&sources.dirs);

        let most_advanced = sources.select_most_advanced();
        let selection = most_advanced.preferring_older(target, &inventory);

        let taken = selection.overrides(&sources).map_err(|error| {
            if !selection.older.contains_key(&error.group()) {
                return refusal(error);
            }
            let slots = inventory.gained_slots(target, &most_advanced.replicas, &selection.replicas);
            older_replica_refusal(&error, &slots)
        })?;
        let groups = selection.origin_dirs(&sources);

        // The entries that step 3 gives up contain no application writes, and get a caution of their own.
        let log_losses = most_advanced.log_losses(&sources, dirs);
        let slot_report = inventory.report(target, &selection.replicas);

        let mut cautions = older_replica_cautions(&selection.older, &sources);
        cautions.extend_from_slice(&slot_report.cautions);
        cautions.extend(uncompared_caution(&log_losses.uncompared));
        cautions.extend(slot_report.unused.iter().map(UnusedRows::describe));
        cautions.extend(membership_cautions(&most_advanced.replicas, &sources));
        cautions.extend(absent_group_cautions(&groups));

        Ok(Self {
            dir: target.dir.clone(),
            groups,
            lost_slots: lost_slots(&slot_report),
            missing_slots: slot_report.missing,
            // The slots come first, because long lists are abridged for display.
            losses: [slot_report.losses, log_losses.losses].concat(),
            cautions,
            target: target_position,
            replaces_more: slot_report.needs_safety_copy
                || taken.keys().any(|group| selection.may_discard_data(target, *group)),
            taken,
            unused: slot_report.unused,
            kept: selection.replicas.iter().map(|(group, replica)| (*group, replica.last)).collect(),
        })
    }

    /// Whether this keeps later entries of some group than `other`, or rows that `other` loses.
    pub(super) fn keeps_more_than(&self, other: &Self) -> bool {
        self.kept.iter().any(|(group, last)| Some(last) > other.kept.get(group))
            || !(&other.lost_slots - &self.lost_slots).is_empty()
    }

    /// Whether the target needs a safety copy, because it may have data that the new cluster lacks.
    pub(super) fn needs_safety_copy(&self) -> bool {
        self.replaces_more || !self.losses.is_empty()
    }
}

/// Step 1: the position of the usable directory that keeps the most of group 0. A tie goes to the first one.
fn choose_target(dirs: &[&Examination]) -> Option<usize> {
    let mut candidates = Vec::new();
    for (position, dir) in dirs.iter().enumerate() {
        let plan = RecoveryPlan::of(dir, &all_except(dirs, position));
        if plan.obstacle().is_some() || is_safety_copy(dir, dirs) {
            continue;
        }
        if let Some(last) = plan.last_kept(GROUP) {
            candidates.push((position, Candidate::up_to(last)));
        }
    }
    ranking::best(candidates).map(|(position, _)| position)
}

/// Whether `dir` is a copy that an earlier recovery saved inside one of `dirs`.
fn is_safety_copy(dir: &Examination, dirs: &[&Examination]) -> bool {
    dirs.iter().any(|original| dir.dir.parent() == Some(&original.dir) && dir.store_id == original.store_id)
}

/// The directories, in the order to which a [`SourceIndex`] refers: the others as they were given, then the target.
struct Sources<'a> {
    dirs: Vec<&'a Examination>,
    /// What each directory could keep of its replicas, after repairs from the rest.
    plans: Vec<RecoveryPlan>,
    target_index: SourceIndex,
}

impl<'a> Sources<'a> {
    fn new(given: &[&'a Examination], target_position: usize) -> Self {
        let target = given[target_position];
        let others = all_except(given, target_position);
        let dirs = [&others[..], &[target]].concat();
        let mut plans: Vec<_> = others.iter().map(|other| RecoveryPlan::of(other, &dirs)).collect();
        // The recovery makes the same plan for the target, and applies the overrides to it.
        plans.push(RecoveryPlan::of(target, &others));
        Self { dirs, plans, target_index: others.len() }
    }

    fn target(&self) -> &'a Examination {
        self.dirs[self.target_index]
    }

    /// Step 2: selects the most advanced usable replica of each group.
    fn select_most_advanced(&self) -> Selection<'_> {
        let mut usable: Vec<KeptReplicas<'_>> = Vec::new();
        for (dir, plan) in self.dirs.iter().zip(&self.plans) {
            usable.push(KeptReplica::all(dir, &self.dirs, plan));
        }
        let mut selection = Selection::default();
        for group in group_numbers(&self.dirs) {
            let source = self.most_advanced_source(group);
            if let Some(replica) = usable[source].remove(&group) {
                selection.replicas.insert(group, replica);
                selection.origins.insert(group, Origin { source, plan: &self.plans[source] });
            }
        }
        selection
    }

    /// The directory with the best replica of `group`. If there is no candidate, the target's plan decides what becomes
    /// of the group.
    fn most_advanced_source(&self, group: u64) -> SourceIndex {
        if group == GROUP {
            return self.target_index;
        }
        let mut candidates = Vec::new();
        for source in 0..self.dirs.len() {
            if let Some(candidate) = self.candidate(source, group) {
                let needs_copying = source != self.target_index;
                candidates.push((TieBreaker { needs_copying, source }, candidate));
            }
        }
        ranking::best(candidates).map_or(self.target_index, |(winner, _)| winner.source)
    }

    /// What `source` can offer of `group`. `None` if it has no usable replica, or the group was destroyed.
    fn candidate(&self, source: SourceIndex, group: u64) -> Option<Candidate> {
        let dir = self.dirs[source];
        let replica = dir.group(group)?;
        if self.is_destroyed(replica) {
            return None;
        }
        let last = self.plans[source].last_kept(group)?;
        // A new learner has not yet received the entry that adds it.
        let is_in_membership =
            replica.members.iter().any(|member| member.id == dir.id && member.store_id == replica.store_id);
        let keeps_whole_log = Some(last) >= replica.last_log_id;
        let has_caught_up = is_in_membership && keeps_whole_log;
        Some(Candidate { generation: replica.generation(), last, has_caught_up })
    }

    /// Whether any directory has recorded that the group of `replica` was destroyed.
    fn is_destroyed(&self, replica: &GroupExamination) -> bool {
        self.dirs.iter().any(|dir| dir.destroyed.get(&replica.group) == Some(&replica.id))
    }

    /// The directories of the nodes that the target knows as members of the cluster, including itself.
    ///
    /// The other nodes were removed. `recover-groups` requires that for the lost nodes, so their directories may still
    /// hold a group under its old id.
    fn member_dirs(&self) -> Vec<&'a Examination> {
        let target = self.target();
        self.dirs.iter().copied().filter(|dir| dir.id == target.id || target.has_member(dir)).collect()
    }
}

/// Orders equally advanced replicas. The lowest wins: the target's replica, or else the one that was given first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TieBreaker {
    needs_copying: bool,
    source: SourceIndex,
}

/// The replica from which each group continues. A group without a usable replica is absent.
#[derive(Clone, Default)]
struct Selection<'a> {
    replicas: KeptReplicas<'a>,
    /// Where each of `replicas` comes from.
    origins: BTreeMap<u64, Origin<'a>>,
    /// The groups that continue from an older replica than the most advanced one, with the source of that replica.
    older: BTreeMap<u64, SourceIndex>,
}

/// The directory that has a selected replica, and the plan of that directory which keeps it.
#[derive(Clone, Copy)]
struct Origin<'a> {
    source: SourceIndex,
    plan: &'a RecoveryPlan,
}

impl<'a> Selection<'a> {
    /// Step 3: replaces replicas by older ones, from any directory, where that saves rows and loses no application
    /// write.
    fn preferring_older(&self, target: &Examination, inventory: &'a SlotInventory<'a>) -> Self {
        let mut selection = self.clone();
        selection.older = inventory.prefer_older(target, &mut selection.replicas, 0);
        for (&group, &source) in &selection.older {
            selection.origins.insert(group, Origin { source, plan: &inventory.plans[source] });
        }
        debug_assert!(
            selection.replicas.keys().eq(selection.origins.keys()),
            "groups {:?} have a replica, but {:?} have an origin",
            selection.replicas.keys(),
            selection.origins.keys()
        );
        selection
    }

    /// The origin of every group but group 0, which the target keeps.
    fn other_groups(&self) -> impl Iterator<Item = (u64, Origin<'a>)> {
        self.origins.iter().map(|(group, origin)| (*group, *origin)).filter(|(group, _)| *group != GROUP)
    }

    fn origin_dirs(&self, sources: &Sources<'_>) -> BTreeMap<u64, PathBuf> {
        self.other_groups().map(|(group, origin)| (group, sources.dirs[origin.source].dir.clone())).collect()
    }

    /// The group plans that must override the target's plan, so that it ends up with the selected replicas.
    fn overrides(&self, sources: &Sources<'_>) -> Result<BTreeMap<u64, GroupPlan>, NotCopyable> {
        let target_plan = &sources.plans[sources.target_index];
        let mut overrides = BTreeMap::new();
        for (group, origin) in self.other_groups() {
            let group_plan = &origin.plan.groups[&group];
            if origin.source != sources.target_index {
                let taken = plan_copy(self.replicas[&group].found, origin, &sources.dirs)?;
                overrides.insert(group, GroupPlan::Taken(taken));
            } else if *group_plan != target_plan.groups[&group] {
                // The target keeps its replica, but must not extend it with a later snapshot from another directory.
                overrides.insert(group, group_plan.clone());
            }
        }
        Ok(overrides)
    }

    /// The entries that the directories have, but the selected replicas lack. They are listed in the order of `dirs`.
    fn log_losses(&self, sources: &Sources<'_>, dirs: &[&Examination]) -> LogLosses {
        let mut losses = LogLosses::default();
        for group in group_numbers(dirs) {
            let selected = self.replicas.get(&group);
            let last_kept = selected.map(|replica| replica.last);
            // If no replica is usable, the report says whether the target has one at all.
            let base = selected.map(|replica| replica.found).or(sources.target().group(group));
            for dir in dirs {
                let Some(replica) = dir.group(group) else { continue };
                // The cluster had already given up these replicas, so their entries are not a loss.
                let is_superseded = base.is_some_and(|base| replica.generation() < base.generation());
                if !is_superseded && !sources.is_destroyed(replica) {
                    losses.compare(group, base, last_kept, dir);
                }
            }
        }
        losses
    }

    /// Whether overriding the target's replica of `group` may discard data that [`log_losses`](Self::log_losses) does
    /// not report. That is so if the selected replica is an older one, or has another group id.
    fn may_discard_data(&self, target: &Examination, group: u64) -> bool {
        let Some(replaced) = target.group(group) else { return false };
        !replaced.has_ended
            && (replaced.id != self.replicas[&group].found.id || self.older.contains_key(&group))
    }
}

/// Plans to copy `replica` from its `origin` to the target.
fn plan_copy(
    replica: &GroupExamination,
    origin: Origin<'_>,
    sources: &[&Examination],
) -> Result<Taken, NotCopyable> {
    let group = replica.group;
    let dir = sources[origin.source];
    let Some(GroupPlan::Kept(kept)) = origin.plan.groups.get(&group) else {
        unreachable!("the group {group} was chosen because its plan keeps it");
    };
    if replica.has_own_snapshot {
        return Err(NotCopyable::ExternalSnapshot { group, dir: dir.dir.clone() });
    }
    if replica.state.as_ref().is_some_and(|state| !state.examined) {
        return Err(NotCopyable::UnexaminedState { group, dir: dir.dir.clone() });
    }
    let snapshot_source = match kept.snapshot {
        SnapshotStep::Keep => Some(origin.source),
        SnapshotStep::TakeFrom(source) => Some(source),
        SnapshotStep::Remove => None,
    };
    let snapshot = snapshot_source.and_then(|source| Some((source, sources[source].group(group)?.snapshot?)));
    Ok(Taken { source: origin.source, group_id: replica.id, snapshot, kept: kept.clone() })
}

/// Why the selected replica of `group` cannot be copied from `dir` to the target.
#[derive(Debug, thiserror::Error)]
enum NotCopyable {
    #[error("the application stores the snapshot of group {group} outside {}", dir.display())]
    ExternalSnapshot { group: u64, dir: PathBuf },
    #[error(
        "{} holds group {group} as a state on disk, which only the application can copy: use the \
         application's own `recover` command", dir.display()
    )]
    UnexaminedState { group: u64, dir: PathBuf },
}

impl NotCopyable {
    fn group(&self) -> u64 {
        let (Self::ExternalSnapshot { group, .. } | Self::UnexaminedState { group, .. }) = self;
        *group
    }

    fn dir(&self) -> &Path {
        let (Self::ExternalSnapshot { dir, .. } | Self::UnexaminedState { dir, .. }) = self;
        dir
    }
}

fn refusal(reason: impl ToString) -> RecoveryError {
    RecoveryError::NotCombined { reason: reason.to_string() }
}

/// The refusal for an older replica that cannot be copied, but was selected to save the rows of `slots`.
fn older_replica_refusal(error: &NotCopyable, slots: &SlotSet) -> RecoveryError {
    refusal(format!(
        "{error}. Only older replicas such as this one keep the rows of slots {slots}. Alternatively, \
         recover {} without --combine, or leave it out and lose those rows. Run `recover` without \
         --new-cluster to see what each directory would lose",
        error.dir().display()
    ))
}

/// One caution for each directory that provides `older` replicas.
fn older_replica_cautions(older: &BTreeMap<u64, SourceIndex>, sources: &Sources<'_>) -> Vec<String> {
    let mut groups_by_source = BTreeMap::<SourceIndex, BTreeSet<u64>>::new();
    for (group, source) in older {
        groups_by_source.entry(*source).or_default().insert(*group);
    }
    let mut cautions = Vec::new();
    for (source, groups) in groups_by_source {
        let taken = if groups.len() == 1 {
            "is taken from an older replica"
        } else {
            "are taken from older replicas"
        };
        cautions.push(format!(
            "{} {taken}, in {}, to keep rows that the target of their move lacks. The source's own later entries \
             contain no application writes",
            named("group", &groups),
            sources.dirs[source].dir.display()
        ));
    }
    cautions
}

/// Warns about the groups that may lack acknowledged writes, because too few of their members have survived.
fn membership_cautions(replicas: &KeptReplicas<'_>, sources: &Sources<'_>) -> Vec<String> {
    let member_dirs = sources.member_dirs();
    let mut only_on_removed_nodes = BTreeSet::new();
    let mut without_quorum = BTreeSet::new();
    for (group, replica) in replicas {
        if !member_dirs.iter().any(|dir| replica_of_same_group(dir, replica.found).is_some()) {
            only_on_removed_nodes.insert(*group);
        }
        if !has_intact_quorum(replica.found, &member_dirs) {
            without_quorum.insert(*group);
        }
    }
    let mut cautions = Vec::new();
    if !only_on_removed_nodes.is_empty() {
        cautions.push(format!(
            "only nodes that the cluster does not list as members have {}, and their data may be very \
             old: all later writes are lost",
            named("group", &only_on_removed_nodes)
        ));
    }
    if !without_quorum.is_empty() {
        cautions.push(format!(
            "the directories are not a majority of {}: acknowledged writes that only the lost nodes had \
             are gone",
            named("group", &without_quorum)
        ));
    }
    cautions
}

/// Whether `dirs` have intact replicas of a quorum of the voters that `replica` knows. During a membership change, that
/// takes a majority of both voter sets.
fn has_intact_quorum(replica: &GroupExamination, dirs: &[&Examination]) -> bool {
    let mut voters = BTreeSet::new();
    let mut intact_voters = BTreeSet::new();
    for voter in replica.members.iter().filter(|member| member.voter) {
        voters.insert(voter.id);
        if dirs.iter().any(|dir| is_intact_voter(dir, voter, replica)) {
            intact_voters.insert(voter.id);
        }
    }
    let voter_sets = if replica.joint_voters.is_empty() { &[voters][..] } else { &replica.joint_voters };
    is_quorum(voter_sets, |id| intact_voters.contains(&id))
}

/// Whether `dir` belongs to `voter`, and has an intact replica of the same group as `replica` that lists the voter's
/// store.
fn is_intact_voter(dir: &Examination, voter: &MemberStatus, replica: &GroupExamination) -> bool {
    let Some(voter_replica) = replica_of_same_group(dir, replica) else { return false };
    let lists_store = voter_replica.members.iter().any(|member| member.store_id == voter.store_id);
    dir.id == voter.id && lists_store && dir.damage.is_empty() && voter_replica.damage.is_empty()
}

/// The replica in `dir` of the same group as `replica`, unless the node has left that group or it was destroyed.
fn replica_of_same_group<'a>(
    dir: &'a Examination,
    replica: &GroupExamination,
) -> Option<&'a GroupExamination> {
    dir.group(replica.group).filter(|other| other.is_of_same_group(replica) && !other.has_ended)
}

/// Warns that the new cluster has only `groups`, and names the missing ones that can be guessed.
fn absent_group_cautions(groups: &BTreeMap<u64, PathBuf>) -> Vec<String> {
    let highest = groups.keys().last().copied().unwrap_or(GROUP);
    let mut cautions = Vec::new();
    // A plan numbers its groups from 1 without gaps. If the numbers are sparse, a gap does not suggest a lost group.
    if highest <= GROUP_NUMBER_SPREAD_MAX * groups.len() as u64 {
        let missing: BTreeSet<u64> = (1..highest).filter(|group| !groups.contains_key(group)).collect();
        if !missing.is_empty() {
            cautions.push(format!("no directory has {}", named("group", &missing)));
        }
    }
    cautions.push(format!("any group not listed here is lost, including any numbered above {highest}"));
    cautions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_named_only_if_the_groups_seem_to_be_numbered_consecutively() {
        let table: [(&[u64], Option<&str>); 6] = [
            (&[], None),
            (&[1, 2, 3], None),
            (&[1, 3], Some("no directory has group 2")),
            (&[4], Some("no directory has groups 1, 2, 3")),
            (&[5], None),
            (&[1, 1_000], None),
        ];
        for (numbers, expected) in table {
            let groups = numbers.iter().map(|group| (*group, PathBuf::new())).collect();
            let mut cautions = absent_group_cautions(&groups);
            assert!(cautions.pop().unwrap().starts_with("any group not listed here is lost"));
            assert_eq!(cautions, Vec::from_iter(expected), "{numbers:?}");
        }
    }
}
