//! A recovery from several directories: one becomes the node, and gets each group from the directory that has most of
//! it, unless an older replica has rows that would otherwise be lost. This only computes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use openraft_client::SlotSet;
use openraft_engine::{ClusterId, LogId};
use serde::Serialize;

use super::comparison::{Choice, Comparison};
use super::plan::{GroupPlan, RecoveryPlan, SnapshotStep, Taken};
use super::slots::{Replica, Replicas, SlotInventory};
use super::unused_rows::UnusedRows;
use super::{RecoveryError, Survivor};
use crate::base::requirements::GROUP;
use crate::base::sets::{is_quorum, named};
use crate::base::status::MemberStatus;
use crate::offline::examination::Examination;
use crate::offline::examination::group::GroupExamination;
use crate::plan::decide::recovery::ranking::{self, Candidate};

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
    /// The index of `dir`.
    #[serde(skip)]
    pub(super) target: usize,
    /// The groups for which it overrides the plan of `dir`.
    #[serde(skip)]
    pub(super) taken: BTreeMap<u64, GroupPlan>,
    #[serde(skip)]
    pub(super) unused: Vec<UnusedRows>,
    /// The last entry of each group.
    #[serde(skip)]
    kept: BTreeMap<u64, LogId<u64>>,
    /// Whether a replica in `dir` gives way to an older one, or to one with another id. `losses` has neither case.
    #[serde(skip)]
    replaces_more: bool,
}

fn refused(reason: String) -> RecoveryError {
    RecoveryError::NotCombined { reason }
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
            // It has taken all groups before it has begun the new cluster.
            let (dir, own) = (survivors[target].dir.clone(), &survivors[target].examination.groups);
            let own = own.iter().filter(|found| found.group != GROUP && !found.has_ended);
            let groups = own.map(|found| (found.group, dir.clone())).collect();
            return Ok(Self {
                dir,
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
            });
        }
        let found: Vec<_> = survivors.iter().map(|survivor| &survivor.examination).collect();
        Self::of_examined(&found).map_err(|error| {
            match (error, survivors.iter().find(|one| one.needs_no_recovery())) {
                (RecoveryError::NotCombined { reason }, Some(done)) => refused(format!(
                    "{reason}. If an earlier run already recovered {}, start that node",
                    done.dir.display()
                )),
                (error, _) => error,
            }
        })
    }

    /// Whether it keeps later entries of some group than `other`, or rows that `other` loses.
    pub(super) fn keeps_more_than(&self, other: &Self) -> bool {
        self.kept.iter().any(|(group, last)| Some(last) > other.kept.get(group))
            || !(&other.lost_slots - &self.lost_slots).is_empty()
    }

    /// Whether a replica that is replaced may have something that the new cluster lacks.
    pub(super) fn needs_a_copy(&self) -> bool {
        self.replaces_more || !self.losses.is_empty()
    }

    pub(super) fn of_examined(found: &[&Examination]) -> Result<Self, RecoveryError> {
        if let Some(reason) = Comparison::of_examined(found).incomparable {
            return Err(refused(reason));
        }
        let without = |at: usize| [&found[..at], &found[at + 1..]].concat();
        let mut plans: Vec<_> =
            (0..found.len()).map(|at| RecoveryPlan::of(found[at], &without(at))).collect();
        let is_a_copy = |one: &Examination| {
            found.iter().any(|other| one.dir.parent() == Some(&other.dir) && one.store_id == other.store_id)
        };
        let usable =
            plans.iter().enumerate().filter(|(at, plan)| plan.obstacle().is_none() && !is_a_copy(found[*at]));
        let best = ranking::best(
            usable.filter_map(|(at, plan)| Some((at, Candidate::up_to(plan.last_kept(GROUP)?)))),
        );
        let (target, _) = best.ok_or_else(|| refused("none has a usable group 0".to_owned()))?;
        let own_plan = plans.swap_remove(target);
        let (own, others) = (found[target], without(target));
        let sources = [&others[..], &[own]].concat();
        let plans: Vec<_> = others.iter().map(|source| RecoveryPlan::of(source, &sources)).collect();
        // The replicas that each source offers, and for each group the source and the plan that it comes from.
        let mut offered: Vec<_> =
            others.iter().zip(&plans).map(|(source, plan)| Replica::all(source, &sources, plan)).collect();
        offered.push(Replica::all(own, &others, &own_plan));
        let (mut replicas, mut origins) = (Replicas::new(), BTreeMap::new());
        let (mut choice, mut doubtful, mut outdated) =
            (Choice::of(own, &own_plan), BTreeSet::new(), BTreeSet::new());
        // A recovery of a group removes the lost nodes first. Their directories may hold that group under its old id.
        let members: Vec<&Examination> =
            found.iter().copied().filter(|one| one.id == own.id || own.has_member(one)).collect();
        for group in found.iter().flat_map(|one| &one.groups).map(|it| it.group).collect::<BTreeSet<_>>() {
            let has_ended =
                |id: &Option<ClusterId>| found.iter().any(|one| one.destroyed.get(&group) == Some(id));
            let candidate = |one: &Examination, plan: &RecoveryPlan| {
                let replica = one.group(group).filter(|replica| !has_ended(&replica.id))?;
                let last = plan.last_kept(group)?;
                let is_named = replica
                    .members
                    .iter()
                    .any(|member| member.id == one.id && member.store_id == replica.store_id);
                let has_caught_up = is_named && Some(last) >= replica.last_log_id;
                Some(Candidate { generation: replica.generation(), last, has_caught_up })
            };
            // Of equal replicas, the one that is in place already comes first.
            let others = (0..plans.len()).filter(|_| group != GROUP);
            let others = others.filter_map(|at| Some((Some(at), candidate(sources[at], &plans[at])?)));
            let best = ranking::best(others.chain(candidate(own, &own_plan).map(|own| (None, own))));
            let (at, plan) =
                best.and_then(|(at, _)| at).map_or((plans.len(), &own_plan), |at| (at, &plans[at]));
            let (replica, kept) = (sources[at].group(group), plan.last_kept(group));
            let counts = |one: &&&Examination| {
                // The plan has given an earlier generation up.
                one.group(group).is_some_and(|it| {
                    !has_ended(&it.id) && Some(it.generation()) >= replica.map(GroupExamination::generation)
                })
            };
            found.iter().filter(counts).for_each(|other| choice.compare(group, replica, kept, other));
            if let Some(replica) = replica.filter(|_| kept.is_some()) {
                replicas.extend(offered[at].remove_entry(&group));
                origins.insert(group, (at, plan));
                doubtful.extend((!has_majority(replica, &members)).then_some(group));
                let has_it = |one: &&Examination| {
                    one.group(group).is_some_and(|it| it.is_of_same_group(replica) && !it.has_ended)
                };
                outdated.extend((!members.iter().any(has_it)).then_some(group));
            }
        }
        let inventory = SlotInventory::of(&sources);
        let most_advanced = replicas.clone();
        let older = inventory.prefer_older(own, &mut replicas, 0);
        let report = inventory.report(own, &replicas);
        origins.extend(older.iter().map(|(group, at)| (*group, (*at, &inventory.plans[*at]))));
        origins.remove(&GROUP);
        let mut taken = BTreeMap::new();
        for (&group, &(at, plan)) in &origins {
            if at < others.len() {
                let replica = Taken::of(group, at, &sources, plan).map_err(|error| match error {
                    RecoveryError::NotCombined { reason } if older.contains_key(&group) => refused(format!(
                        "{reason}. Only older replicas such as this one keep the rows of slots {}. Alternatively, \
                         recover {} without --combine, or leave it out and lose those rows. Run `recover` without \
                         --new-cluster to see what each directory would lose",
                        inventory.gained_slots(own, &most_advanced, &replicas),
                        sources[at].dir.display()
                    )),
                    error => error,
                })?;
                taken.insert(group, GroupPlan::Taken(replica));
            } else if plan.groups[&group] != own_plan.groups[&group] {
                taken.insert(group, plan.groups[&group].clone());
            }
        }
        let replaces_more = report.needs_a_copy
            || taken.keys().any(|group| {
                let mine = own.group(*group).filter(|mine| !mine.has_ended);
                mine.is_some_and(|mine| mine.id != replicas[group].found.id || older.contains_key(group))
            });
        choice.cautions = choice.doubt().into_iter().collect();
        let unused = report.unused.clone();
        choice.cautions.extend(unused.iter().map(UnusedRows::describe));
        choice.add_slots(report);
        let mut combination = Self {
            dir: own.dir.clone(),
            groups: origins.iter().map(|(group, (at, _))| (*group, sources[*at].dir.clone())).collect(),
            losses: choice.losses,
            cautions: [describe_older(&older, &sources), choice.cautions].concat(),
            lost_slots: choice.lost_slots,
            missing_slots: choice.missing_slots,
            target,
            taken,
            unused,
            kept: replicas.iter().map(|(group, replica)| (*group, replica.last)).collect(),
            replaces_more,
        };
        let missing = missing(&combination.groups);
        let cautions = [
            (
                outdated,
                "only nodes that the cluster does not list as members have {}, and their data may be very \
                 old: all later writes are lost",
            ),
            (
                doubtful,
                "the directories are not a majority of {}: acknowledged writes that only the lost nodes had \
                 are gone",
            ),
            (missing, "no directory has {}"),
        ];
        let cautions = cautions.into_iter().filter(|(groups, _)| !groups.is_empty());
        combination
            .cautions
            .extend(cautions.map(|(groups, words)| words.replace("{}", &named("group", &groups))));
        let last = combination.groups.keys().last().copied().unwrap_or(GROUP);
        combination
            .cautions
            .push(format!("any group not listed here is lost, including any numbered above {last}"));
        Ok(combination)
    }
}

/// One sentence for each of the `sources` that provides `older` replicas.
fn describe_older(older: &BTreeMap<u64, usize>, sources: &[&Examination]) -> Vec<String> {
    let mut by_source = BTreeMap::<usize, BTreeSet<u64>>::new();
    for (group, at) in older {
        by_source.entry(*at).or_default().insert(*group);
    }
    let describe = |(at, groups): (usize, BTreeSet<u64>)| {
        let taken = if groups.len() == 1 {
            "is taken from an older replica"
        } else {
            "are taken from older replicas"
        };
        format!(
            "{} {taken}, in {}, to keep rows that the target of their move lacks. The source's own later entries \
             contain no application writes",
            named("group", &groups),
            sources[at].dir.display()
        )
    };
    by_source.into_iter().map(describe).collect()
}

/// The gaps in the numbers of the groups, if these seem to be all from 1 on, as those of a plan are.
fn missing(groups: &BTreeMap<u64, PathBuf>) -> BTreeSet<u64> {
    let last = groups.keys().last().copied().filter(|last| *last <= 4 * groups.len() as u64).unwrap_or(GROUP);
    (1..last).filter(|group| !groups.contains_key(group)).collect()
}

/// Whether a majority of the voters that `replica` knows have sound replicas in `found`.
fn has_majority(replica: &GroupExamination, found: &[&Examination]) -> bool {
    let is_left = |voter: &&MemberStatus| {
        let is_sound = |theirs: &GroupExamination| {
            let has_the_store = theirs.members.iter().any(|member| member.store_id == voter.store_id);
            theirs.is_of_same_group(replica) && has_the_store && !theirs.has_ended && theirs.damage.is_empty()
        };
        found.iter().any(|one| {
            one.id == voter.id && one.damage.is_empty() && one.group(replica.group).is_some_and(is_sound)
        })
    };
    let voters = replica.members.iter().filter(|member| member.voter);
    let left: BTreeSet<u64> = voters.clone().filter(is_left).map(|voter| voter.id).collect();
    let all = [voters.map(|voter| voter.id).collect()];
    is_quorum(if replica.joint_voters.is_empty() { &all } else { &replica.joint_voters }, |id| {
        left.contains(&id)
    })
}

impl Taken {
    /// `plan` is that of `sources[source]`, and keeps the group.
    fn of(
        group: u64,
        source: usize,
        sources: &[&Examination],
        plan: &RecoveryPlan,
    ) -> Result<Self, RecoveryError> {
        let (Some(GroupPlan::Kept(kept)), Some(replica)) =
            (plan.groups.get(&group), sources[source].group(group))
        else {
            unreachable!("the group {group} was chosen because its plan keeps it");
        };
        let dir = sources[source].dir.display();
        if replica.has_own_snapshot {
            return Err(refused(format!(
                "the application stores the snapshot of group {group} outside {dir}"
            )));
        }
        if replica.state.as_ref().is_some_and(|state| !state.examined) {
            return Err(refused(format!(
                "{dir} holds group {group} as a state on disk, which only the application can copy: use the \
                 application's own `recover` command"
            )));
        }
        let from = match kept.snapshot {
            SnapshotStep::Keep => Some(source),
            SnapshotStep::TakeFrom(other) => Some(other),
            SnapshotStep::Remove => None,
        };
        let snapshot = from.and_then(|from| Some((from, sources[from].group(group)?.snapshot?)));
        Ok(Self { source, group_id: replica.id, snapshot, kept: kept.clone() })
    }
}
