//! Which of the surviving directories to recover: the one that loses nothing that another has, in any group.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::PathBuf;

use openraft_client::SlotSet;
use openraft_engine::{LogId, LogIdOptionExt};
use serde::Serialize;

use super::Survivor;
use super::plan::{RecoveryPlan, describe_entries};
use super::slots::{Replica, SlotInventory, SlotReport};
use crate::base::requirements::GROUP;
use crate::base::sets::named;
use crate::offline::examination::Examination;
use crate::offline::examination::group::{GroupExamination, LogFault};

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
    /// False if `losses` has only entries without application writes.
    #[serde(skip)]
    may_lose_data: bool,
    /// The groups in which it has purged all that another directory has.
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
        let found: Vec<_> = survivors.iter().map(|survivor| &survivor.examination).collect();
        match survivors.iter().find(|survivor| survivor.unfinished) {
            // Its logs end with entries of the new cluster, which would outrank those of the old one.
            Some(begun) if survivors.len() > 1 => Self::apart(
                &found,
                format!("a recovery of {} was interrupted: finish it first", begun.dir.display()),
            ),
            _ => Self::of_examined(&found),
        }
    }

    pub(super) fn of_examined(found: &[&Examination]) -> Self {
        if let Some([one, other]) = found.array_windows().find(|[one, other]| !one.is_of_same_cluster(other))
        {
            let verdict = if one.has_lost_cluster_id() || other.has_lost_cluster_id() {
                "may belong to different clusters: the cluster id is lost, and neither lists the other as a \
                 member"
            } else {
                "belong to different clusters"
            };
            let (one, other) = (one.dir.display(), other.dir.display());
            return Self::apart(found, format!("{one} and {other} {verdict}"));
        }
        let numbers: BTreeSet<_> =
            found.iter().flat_map(|one| &one.groups).map(|group| group.group).collect();
        let mut groups: Vec<_> =
            numbers.into_iter().map(|group| GroupComparison { group, holds_most: Vec::new() }).collect();
        let (mut choices, inventory) = (Vec::new(), SlotInventory::of(found));
        for (at, own) in found.iter().enumerate() {
            let others = [&found[..at], &found[at + 1..]].concat();
            let plan = RecoveryPlan::of(own, &others);
            if let Some(reason) = plan.needs_application().filter(|_| found.len() > 1) {
                return Self::apart(found, format!("in {}, {reason}", own.dir.display()));
            }
            let mut choice = Choice::of(own, &plan);
            for GroupComparison { group, holds_most } in &mut groups {
                let (kept, before) = (plan.last_kept(*group), choice.losses.len());
                others.iter().for_each(|other| choice.compare(*group, own.group(*group), kept, other));
                if kept.is_some() && choice.losses.len() == before {
                    holds_most.push(own.dir.clone());
                }
            }
            choice.add_slots(inventory.report(own, &Replica::all(own, &others, &plan)));
            choice.cautions.extend(choice.doubt());
            choices.push(choice);
        }
        let qualifies = |choice: &Choice| {
            choice.obstacle.is_none()
                && (choice.losses.is_empty() || (inventory.have_slots_moved() && !choice.may_lose_data))
        };
        let best = (0..choices.len()).filter(|at| qualifies(&choices[*at])).min_by_key(|at| {
            let (choice, own) = (&choices[*at], found[*at]);
            // Of the choices that lose entries, the one with the latest members and settings is best.
            let lag =
                (!choice.losses.is_empty()).then(|| Reverse(own.group(GROUP).map(GroupExamination::reach)));
            (lag, own.is_damaged(), choice.changes.len())
        });
        if let Some(choice) = best.map(|at| &mut choices[at]).filter(|choice| !choice.losses.is_empty()) {
            choice.cautions.push(
                "the lost entries contain no application writes. If they include a `raise-version` or \
                 `require-token`, rerun that command"
                    .to_owned(),
            );
        }
        Self { choices, groups, incomparable: None, best }
    }

    fn apart(found: &[&Examination], reason: String) -> Self {
        let choices = found.iter().map(|own| Choice::of(own, &RecoveryPlan::of(own, &[]))).collect();
        Self { choices, groups: Vec::new(), incomparable: Some(reason), best: None }
    }
}

impl Choice {
    pub(super) fn of(own: &Examination, plan: &RecoveryPlan) -> Self {
        let is_voter =
            |group: &GroupExamination| group.members.iter().any(|member| member.id == own.id && member.voter);
        let learners =
            own.groups.iter().filter(|group| plan.last_kept(group.group).is_some() && !is_voter(group));
        let caution = |group: &GroupExamination| {
            format!("group {}: this node was not a voter; it may still have been catching up", group.group)
        };
        Self {
            dir: own.dir.clone(),
            obstacle: plan.obstacle(),
            fill_from: plan.used_sources(),
            changes: plan.describe(),
            losses: Vec::new(),
            cautions: learners.map(caution).collect(),
            lost_slots: SlotSet::default(),
            missing_slots: SlotSet::default(),
            may_lose_data: false,
            uncompared: BTreeSet::new(),
        }
    }

    /// The slots come first, because long lists are abridged for display.
    pub(super) fn add_slots(&mut self, report: SlotReport) {
        self.may_lose_data |= !report.lost.is_empty() || !report.unread.is_empty();
        self.losses.splice(..0, report.losses);
        self.cautions.splice(..0, report.cautions);
        (self.lost_slots, self.missing_slots) = (&report.lost | &report.dropped, report.missing);
    }

    /// What [`compare`](Self::compare) could not find out, if there is something.
    pub(super) fn doubt(&self) -> Option<String> {
        (!self.uncompared.is_empty()).then(|| {
            format!(
                "in {}, a shorter log ends among purged entries, which cannot be compared. It is assumed to \
                 belong to the same history. If a node continued from an old copy of its directory, that \
                 may be wrong, and its writes are lost",
                named("group", &self.uncompared)
            )
        })
    }

    /// Notes what `other` has of `group` that a state lacks which is made from `own` and ends with `kept`.
    pub(super) fn compare(
        &mut self,
        group: u64,
        own: Option<&GroupExamination>,
        kept: Option<LogId<u64>>,
        other: &Examination,
    ) {
        let Some(theirs) = other.group(group).filter(|theirs| !theirs.has_ended) else { return };
        let Some(last) = theirs.last_readable() else { return };
        let (dir, may_have_writes) = (other.dir.display(), !theirs.adds_no_writes(own, kept));
        let (Some(own), Some(kept)) = (own, kept) else {
            let why =
                if own.is_some() { "this node's replica is unusable" } else { "this node has no replica" };
            self.losses
                .push(format!("group {group}: everything in {dir}, up to entry {}; {why}", last.index));
            self.may_lose_data |= may_have_writes;
            return;
        };
        // Entries that `own` has purged were committed, and count as equal unless their ids are out of order.
        let lacks =
            |id: LogId<u64>| id.index > kept.index || own.log_id_at(id.index).is_some_and(|here| here != id);
        let committed = theirs.committed.filter(|id| theirs.holds(*id)).max(theirs.snapshot).min(Some(last));
        let contradicted = [own, theirs].iter().any(|one| one.fault == Some(LogFault::Contradicted));
        let loss = if own.id.is_some() != theirs.id.is_some() {
            format!("possibly everything in {dir}: one of the two directories has lost the group's id")
        } else if own.id != theirs.id {
            format!("everything in {dir}: it holds a different group with the same number")
        } else if !own.is_of_same_group(theirs) {
            format!(
                "possibly everything in {dir}: both directories have lost the group's id, and they list no \
                 member in common"
            )
        } else if last > kept && theirs.holds(kept) {
            format!("{} of {dir}", describe_entries(&(Some(kept).next_index()..Some(last).next_index())))
        } else if last > kept {
            format!("the entries of {dir} up to {} (term {})", last.index, last.leader_id.term)
        } else if committed.is_some_and(lacks)
            || (contradicted && !own.holds(last))
            || own.contradicts(theirs)
        {
            format!("committed entries of {dir}: the two logs contradict each other")
        } else {
            if own.has_purged_all_of(theirs) {
                self.uncompared.insert(group);
            }
            if lacks(last) {
                self.cautions.push(format!(
                    "group {group}: a later leader replaced the last entries of {dir}, which were not known \
                     to be committed"
                ));
            }
            return;
        };
        self.losses.push(format!("group {group}: {loss}"));
        self.may_lose_data |= may_have_writes;
    }
}
