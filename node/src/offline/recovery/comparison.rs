//! Compares the surviving directories, to find the one whose recovery loses nothing that another has. Everything here
//! is a pure function.
//!
//! Every group counts, not only group 0. A directory is never recommended if its losses may include an application
//! write. Entries that a later leader replaced are not a loss, unless they are known to be committed or the logs may
//! have forked.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

use openraft_client::SlotSet;
use openraft_engine::{LogId, LogIdOptionExt};
use serde::Serialize;

use super::plan::{RecoveryPlan, describe_entries};
use super::slots::{KeptReplica, SlotInventory, SlotReport};
use super::{Survivor, examinations};
use crate::base::requirements::GROUP;
use crate::base::sets::named;
use crate::offline::examination::Examination;
use crate::offline::examination::group::GroupExamination;

/// What recovering each of the surviving directories would keep and lose. Comparing changes nothing on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Comparison {
    /// One choice for each directory, in the order given.
    pub choices: Vec<Choice>,
    /// Every group that any of the directories has, in ascending order. Empty if they cannot be compared.
    pub groups: Vec<GroupComparison>,
    /// Why the directories cannot be compared. `None` if they can.
    pub incomparable: Option<String>,
    /// The index of the choice that loses nothing that another directory has. If several qualify, this is the
    /// least corrupt one. If none does and slots have moved, it is a choice that loses only entries without
    /// application writes, and no rows. `None` if there is no such choice either.
    pub best: Option<usize>,
}

/// The consequences of recovering one directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Choice {
    /// The path of the directory.
    pub dir: PathBuf,
    /// Why no node could start on the directory, if that is the case.
    pub obstacle: Option<String>,
    /// The directories from which its corrupt parts are repaired. The other fields assume that you pass these
    /// to [`Survivor::prepare`].
    pub fill_from: Vec<PathBuf>,
    /// What would be repaired, truncated or abandoned.
    pub changes: Vec<String>,
    /// Data that other directories have, but the new cluster would lack.
    pub losses: Vec<String>,
    /// Warnings about other data that the new cluster may lack.
    pub cautions: Vec<String>,
    /// The slots whose rows some directory has, but which the new cluster would lack or may have only in an older
    /// form. `losses` says where those rows are.
    pub lost_slots: SlotSet,
    /// The slots whose rows no directory has.
    pub missing_slots: SlotSet,
    /// Whether `losses` may include application writes or rows, or the slots of some group cannot be read.
    #[serde(skip)]
    may_lose_data: bool,
    /// The groups in which this directory has purged all entries that another one has.
    #[serde(skip)]
    uncompared: BTreeSet<u64>,
}

/// Which directories are the most advanced in one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupComparison {
    /// The group's number.
    pub group: u64,
    /// The directories whose recovery keeps everything that any directory has of this group. May be empty.
    pub holds_most: Vec<PathBuf>,
}

impl Comparison {
    /// Compares the directories.
    pub fn of(survivors: &[Survivor]) -> Self {
        let dirs = examinations(survivors);
        if survivors.len() > 1
            && let Some(unfinished) = survivors.iter().find(|survivor| survivor.unfinished)
        {
            // Its logs end with entries of the new cluster, which would outrank those of the old one.
            let reason =
                format!("a recovery of {} was interrupted: finish it first", unfinished.dir.display());
            return Self::refused(&dirs, reason);
        }
        Self::of_examined(&dirs)
    }

    pub(super) fn of_examined(dirs: &[&Examination]) -> Self {
        if let Some(reason) = cluster_mismatch(dirs) {
            return Self::refused(dirs, reason);
        }
        let inventory = SlotInventory::of(dirs);
        let mut groups: Vec<_> = group_numbers(dirs)
            .into_iter()
            .map(|group| GroupComparison { group, holds_most: Vec::new() })
            .collect();
        let mut choices = Vec::new();
        for (position, dir) in dirs.iter().enumerate() {
            let others = all_except(dirs, position);
            let plan = RecoveryPlan::of(dir, &others);
            if !others.is_empty()
                && let Some(reason) = plan.needs_application()
            {
                return Self::refused(dirs, format!("in {}, {reason}", dir.dir.display()));
            }
            let mut log_losses = LogLosses::default();
            for GroupComparison { group, holds_most } in &mut groups {
                let last_kept = plan.last_kept(*group);
                for other in &others {
                    log_losses.compare(*group, dir.group(*group), last_kept, other);
                }
                if last_kept.is_some() && !log_losses.groups.contains(group) {
                    holds_most.push(dir.dir.clone());
                }
            }
            let mut choice = Choice::of(dir, &plan);
            choice.add_losses(log_losses, inventory.report(dir, &KeptReplica::all(dir, &others, &plan)));
            choices.push(choice);
        }
        let best = recommend(&choices, dirs, &inventory);
        if let Some(best) = best
            && !choices[best].losses.is_empty()
        {
            choices[best].cautions.push(
                "the lost entries contain no application writes. If they include a `raise-version` or \
                 `require-token`, rerun that command"
                    .to_owned(),
            );
        }
        Self { choices, groups, incomparable: None, best }
    }

    /// The result for directories that cannot be compared. Each choice describes its directory in isolation.
    fn refused(dirs: &[&Examination], reason: String) -> Self {
        let choices = dirs.iter().map(|dir| Choice::of(dir, &RecoveryPlan::of(dir, &[]))).collect();
        Self { choices, groups: Vec::new(), incomparable: Some(reason), best: None }
    }
}

/// Describes the first two neighbors in `dirs` that are not known to belong to the same cluster.
fn cluster_mismatch(dirs: &[&Examination]) -> Option<String> {
    let [first, second] = dirs.array_windows().find(|[first, second]| !first.is_of_same_cluster(second))?;
    let finding = if first.has_lost_cluster_id() || second.has_lost_cluster_id() {
        "may belong to different clusters: the cluster id is lost, and neither lists the other as a member"
    } else {
        "belong to different clusters"
    };
    Some(format!("{} and {} {finding}", first.dir.display(), second.dir.display()))
}

/// The position of the best choice, as [`Comparison::best`] defines it. `choices` has one element for each of `dirs`.
fn recommend(choices: &[Choice], dirs: &[&Examination], inventory: &SlotInventory<'_>) -> Option<usize> {
    debug_assert_eq!(choices.len(), dirs.len(), "each directory needs a choice");
    let mut ranks = Vec::new();
    for (position, (choice, dir)) in choices.iter().zip(dirs).enumerate() {
        if choice.obstacle.is_some() {
            continue;
        }
        let completeness = if choice.losses.is_empty() {
            Completeness::LosesNothing
        } else if inventory.have_slots_moved() && !choice.may_lose_data {
            Completeness::LosesNoWrites {
                group_0: Reverse(dir.group(GROUP).and_then(GroupExamination::reach)),
            }
        } else {
            continue;
        };
        ranks.push(Rank {
            completeness,
            is_corrupt: dir.is_damaged(),
            changes: choice.changes.len(),
            position,
        });
    }
    ranks.into_iter().min().map(|rank| rank.position)
}

/// Orders the acceptable choices, field by field. The lowest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    completeness: Completeness,
    is_corrupt: bool,
    changes: usize,
    position: usize,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Completeness {
    LosesNothing,
    /// It loses only entries without application writes. Among such choices, the one that is most advanced in group 0
    /// is best, because it has the latest members and settings.
    LosesNoWrites {
        group_0: Reverse<Option<LogId<u64>>>,
    },
}

impl Choice {
    /// What `plan` does to `dir`, before any comparison with other directories.
    fn of(dir: &Examination, plan: &RecoveryPlan) -> Self {
        let mut cautions = Vec::new();
        for replica in &dir.groups {
            let group = replica.group;
            let is_voter = replica.members.iter().any(|member| member.id == dir.id && member.voter);
            if plan.last_kept(group).is_some() && !is_voter {
                cautions.push(format!(
                    "group {group}: this node was not a voter; it may still have been catching up"
                ));
            }
        }
        Self {
            dir: dir.dir.clone(),
            obstacle: plan.obstacle(),
            fill_from: plan.used_sources(),
            changes: plan.describe(),
            losses: Vec::new(),
            cautions,
            lost_slots: SlotSet::default(),
            missing_slots: SlotSet::default(),
            may_lose_data: false,
            uncompared: BTreeSet::new(),
        }
    }

    /// Adds the results of the comparison with the other directories.
    fn add_losses(&mut self, logs: LogLosses, slots: SlotReport) {
        self.may_lose_data = logs.may_include_writes || !slots.lost.is_empty() || !slots.unread.is_empty();
        self.lost_slots = lost_slots(&slots);
        self.missing_slots = slots.missing;
        self.uncompared = logs.uncompared;
        // The slots come first, because long lists are abridged for display.
        self.losses = [slots.losses, logs.losses].concat();
        self.cautions.splice(..0, slots.cautions);
        self.cautions.extend(logs.cautions);
        self.cautions.extend(uncompared_caution(&self.uncompared));
    }
}

/// The log entries that other directories have, but the new cluster would lack.
#[derive(Default)]
pub(super) struct LogLosses {
    /// One sentence for each replica that has such entries.
    pub(super) losses: Vec<String>,
    /// The groups of those replicas.
    groups: BTreeSet<u64>,
    /// False if none of the lost entries can be an application write.
    may_include_writes: bool,
    /// One sentence for each replica whose uncommitted entries were replaced by a later leader.
    cautions: Vec<String>,
    /// The groups in which the kept replica has purged all entries that another one has.
    pub(super) uncompared: BTreeSet<u64>,
}

impl LogLosses {
    /// Records what `other` has of `group` that the new cluster would lack.
    ///
    /// The new cluster keeps the replica `base` up to `last_kept`, which is `None` if the replica is missing or
    /// unusable.
    pub(super) fn compare(
        &mut self,
        group: u64,
        base: Option<&GroupExamination>,
        last_kept: Option<LogId<u64>>,
        other: &Examination,
    ) {
        let Some(theirs) = other.group(group).filter(|theirs| !theirs.has_ended) else { return };
        let Some(their_last) = theirs.last_readable() else { return };
        let loss = match base.zip(last_kept) {
            Some((replica, last)) => {
                let kept = KeptLog { replica, last };
                let Some(loss) = kept.loss(theirs, their_last) else {
                    self.record_doubts(&kept, theirs, their_last, &other.dir);
                    return;
                };
                loss
            }
            None if base.is_some() => Loss::UnusableReplica { their_last },
            None => Loss::NoReplica { their_last },
        };
        self.losses.push(format!("group {group}: {}", loss.describe(&other.dir)));
        self.groups.insert(group);
        self.may_include_writes |= !theirs.adds_no_writes(base, last_kept);
    }

    /// Records what the operator should know about the replica `theirs` in `dir`, although it shows no loss.
    fn record_doubts(
        &mut self,
        kept: &KeptLog<'_>,
        theirs: &GroupExamination,
        their_last: LogId<u64>,
        dir: &Path,
    ) {
        let group = theirs.group;
        if kept.replica.has_purged_all_of(theirs) {
            self.uncompared.insert(group);
        }
        if kept.lacks(their_last) {
            self.cautions.push(format!(
                "group {group}: a later leader replaced the last entries of {}, which were not known to be \
                 committed",
                dir.display()
            ));
        }
    }
}

/// The history that the new cluster gets of one group: that of `replica`, up to `last`.
struct KeptLog<'a> {
    replica: &'a GroupExamination,
    last: LogId<u64>,
}

impl KeptLog<'_> {
    /// What this lacks of `theirs`, whose last readable entry is `their_last`.
    fn loss(&self, theirs: &GroupExamination, their_last: LogId<u64>) -> Option<Loss> {
        let ours = self.replica;
        if ours.id.is_some() != theirs.id.is_some() {
            Some(Loss::OneGroupIdLost)
        } else if ours.id != theirs.id {
            Some(Loss::DifferentGroup)
        } else if !ours.is_of_same_group(theirs) {
            Some(Loss::BothGroupIdsLost)
        } else if self.is_continued_by(theirs, their_last) {
            Some(Loss::LaterEntries(Some(self.last).next_index()..Some(their_last).next_index()))
        } else if their_last > self.last {
            Some(Loss::LaterLog { their_last })
        } else if self.is_contradicted_by(theirs, their_last) {
            Some(Loss::Contradiction)
        } else {
            None
        }
    }

    /// Whether `theirs` has this log's last entry, and further ones up to `their_last`. A log that a snapshot has replaced
    /// proves nothing, because the snapshot may come from another history.
    fn is_continued_by(&self, theirs: &GroupExamination, their_last: LogId<u64>) -> bool {
        let is_longer = their_last > self.last && their_last.index > self.last.index;
        is_longer && theirs.holds(self.last) && theirs.replacing_snapshot().is_none()
    }

    /// Whether `theirs` may have committed entries that this lacks, although it is not further ahead.
    fn is_contradicted_by(&self, theirs: &GroupExamination, their_last: LogId<u64>) -> bool {
        let their_hint = theirs.committed.filter(|hint| theirs.holds(*hint));
        let their_committed = their_hint.max(theirs.snapshot).min(Some(their_last));
        // After a contradiction, even entries that are not known to be committed may be the only correct ones.
        let is_marked = self.replica.is_marked_contradicted() || theirs.is_marked_contradicted();
        their_committed.is_some_and(|committed| self.lacks(committed))
            || (is_marked && !self.replica.holds(their_last))
            || self.replica.contradicts(theirs)
    }

    /// Whether this ends before `log_id`, or has another entry at its index.
    ///
    /// Purged entries were committed, and count as equal here. [`GroupExamination::contradicts`] notices if their ids
    /// are out of order.
    fn lacks(&self, log_id: LogId<u64>) -> bool {
        log_id.index > self.last.index
            || self.replica.log_id_at(log_id.index).is_some_and(|ours| ours != log_id)
    }
}

/// What the new cluster lacks of another directory's replica.
#[derive(Debug, PartialEq, Eq)]
enum Loss {
    /// Everything, because the recovered directory has no replica of the group.
    NoReplica { their_last: LogId<u64> },
    /// Everything, because nothing of the recovered directory's replica can be kept.
    UnusableReplica { their_last: LogId<u64> },
    /// Everything, because the replicas have different group ids.
    DifferentGroup,
    /// Possibly everything, because only one replica still has a group id.
    OneGroupIdLost,
    /// Possibly everything, because neither replica has a group id, and they have no member in common.
    BothGroupIdsLost,
    /// These entries, which continue the kept log.
    LaterEntries(Range<u64>),
    /// The other replica is further ahead, but does not visibly continue from the last kept entry.
    LaterLog { their_last: LogId<u64> },
    /// The other log is not further ahead, but may have different committed entries.
    Contradiction,
}

impl Loss {
    /// Describes the loss for an operator. `dir` is the directory that has the entries.
    fn describe(&self, dir: &Path) -> String {
        let dir = dir.display();
        match self {
            Self::NoReplica { their_last } => {
                format!("everything in {dir}, up to entry {}; this node has no replica", their_last.index)
            }
            Self::UnusableReplica { their_last } => {
                format!(
                    "everything in {dir}, up to entry {}; this node's replica is unusable",
                    their_last.index
                )
            }
            Self::DifferentGroup => {
                format!("everything in {dir}: it holds a different group with the same number")
            }
            Self::OneGroupIdLost => {
                format!("possibly everything in {dir}: one of the two directories has lost the group's id")
            }
            Self::BothGroupIdsLost => format!(
                "possibly everything in {dir}: both directories have lost the group's id, and they list no \
                 member in common"
            ),
            Self::LaterEntries(indexes) => format!("{} of {dir}", describe_entries(indexes)),
            Self::LaterLog { their_last } => {
                format!(
                    "the entries of {dir} up to {} (term {})",
                    their_last.index, their_last.leader_id.term
                )
            }
            Self::Contradiction => format!("committed entries of {dir}: the two logs contradict each other"),
        }
    }
}

/// The caution for the groups whose logs could not be compared, if there are any.
pub(super) fn uncompared_caution(groups: &BTreeSet<u64>) -> Option<String> {
    if groups.is_empty() {
        return None;
    }
    Some(format!(
        "in {}, a shorter log ends among purged entries, which cannot be compared. It is assumed to \
         belong to the same history. If a node continued from an old copy of its directory, that \
         may be wrong, and its writes are lost",
        named("group", groups)
    ))
}

/// The slots to report as [lost](Choice::lost_slots). They include those whose rows no choice of replicas would serve.
pub(super) fn lost_slots(report: &SlotReport) -> SlotSet {
    &report.lost | &report.dropped
}

/// The number of every group that any of `dirs` has.
pub(super) fn group_numbers(dirs: &[&Examination]) -> BTreeSet<u64> {
    dirs.iter().flat_map(|dir| &dir.groups).map(|replica| replica.group).collect()
}

/// `dirs` without the one at `position`, in the same order.
pub(super) fn all_except<'a>(dirs: &[&'a Examination], position: usize) -> Vec<&'a Examination> {
    [&dirs[..position], &dirs[position + 1..]].concat()
}

#[cfg(test)]
mod tests {
    use openraft_engine::ClusterId;

    use super::*;
    use crate::offline::examination::group::LogFault;

    fn log_id(term: u64, index: u64) -> LogId<u64> {
        LogId::new(term, 1, index)
    }

    /// A replica whose log has entries of these terms, from index 0.
    fn replica(terms: &[u64]) -> GroupExamination {
        let mut log_ids: Vec<_> = terms.iter().zip(0..).map(|(term, index)| log_id(*term, index)).collect();
        let last_log_id = log_ids.last().copied();
        log_ids.dedup_by_key(|log_id| log_id.leader_id);
        let id = Some(ClusterId(1));
        GroupExamination { group: 7, id, last_log_id, leader_starts: log_ids, ..GroupExamination::default() }
    }

    fn loss(ours: &GroupExamination, theirs: &GroupExamination) -> Option<Loss> {
        KeptLog { replica: ours, last: ours.last_log_id.unwrap() }.loss(theirs, theirs.last_log_id.unwrap())
    }

    #[test]
    fn another_log_is_a_loss_if_it_is_further_ahead_or_may_have_other_committed_entries() {
        let ours = replica(&[1, 1, 2]);
        let deposed = replica(&[1, 1, 1, 1]);
        let table = [
            ("equal", ours.clone(), None),
            ("shorter", replica(&[1, 1]), None),
            ("longer", replica(&[1, 1, 2, 2, 3]), Some(Loss::LaterEntries(3..5))),
            ("a later leader", replica(&[1, 3]), Some(Loss::LaterLog { their_last: log_id(3, 1) })),
            ("a deposed leader", deposed.clone(), None),
            (
                "its entries were committed",
                GroupExamination { committed: Some(log_id(1, 2)), ..deposed.clone() },
                Some(Loss::Contradiction),
            ),
            (
                "it was contradicted",
                GroupExamination { fault: Some(LogFault::Contradicted), ..deposed },
                Some(Loss::Contradiction),
            ),
        ];
        for (case, theirs, expected) in table {
            assert_eq!(loss(&ours, &theirs), expected, "{case}");
        }
    }

    #[test]
    fn equal_logs_are_a_loss_unless_they_are_known_to_belong_to_the_same_group() {
        let table = [
            (Some(1), Some(1), None),
            (Some(1), Some(2), Some(Loss::DifferentGroup)),
            (Some(1), None, Some(Loss::OneGroupIdLost)),
            (None, Some(1), Some(Loss::OneGroupIdLost)),
            (None, None, Some(Loss::BothGroupIdsLost)),
        ];
        for (our_id, their_id, expected) in table {
            let ours = GroupExamination { id: our_id.map(ClusterId), ..replica(&[1]) };
            let theirs = GroupExamination { id: their_id.map(ClusterId), ..replica(&[1]) };
            assert_eq!(loss(&ours, &theirs), expected, "{our_id:?}, {their_id:?}");
        }
    }
}
