//! Which slots a recovery loses. Rows move between groups, so the most advanced replica of each group can lack rows that
//! an older one has: the source of a move may have deleted them, while no surviving replica of the target has received
//! them. This module only computes.
//!
//! The new cluster gives each slot to the group that has it whole at the latest epoch. A copy that the cluster does not
//! get is lost if it is from a later epoch or may have later writes, unless the logs show that the rows have only moved.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::{PlanTable, codec};
use openraft_client::{SLOTS, SlotSet};
use openraft_engine::{LogId, LogIdOptionExt};

use super::plan::{GroupPlan, KeptState, RecoveryPlan, SnapshotStep};
use super::unused_rows::UnusedRows;
use crate::base::requirements::GROUP;
use crate::base::sets::named;
use crate::offline::examination::Examination;
use crate::offline::examination::group::GroupExamination;
use crate::offline::examination::history::{Change, Replay};
use crate::plan::decide::recovered::ownership::{GroupSlots, Ownership, PlanKnowledge};
use crate::plan::stored::copies::{Copies, LEFTOVERS, first_slots, first_slots_of_any_plan, planned_slots};
use crate::plan::stored::holdings::{HOLDINGS, Holdings, Transit};
use crate::plan::stored::layout::Layout;
use crate::plan::stored::rows;

/// A replica as a recovery would leave it.
#[derive(Clone)]
pub(super) struct Replica<'a> {
    pub(super) found: &'a GroupExamination,
    pub(super) last: LogId<u64>,
    /// Its plan table at `last`, unless only the application can read that.
    replay: Option<Replay>,
}

/// At most one replica of each group.
pub(super) type Replicas<'a> = BTreeMap<u64, Replica<'a>>;

impl<'a> Replica<'a> {
    /// The replicas that `plan` keeps of `own`. It was made with these `sources`.
    pub(super) fn all(own: &'a Examination, sources: &[&Examination], plan: &RecoveryPlan) -> Replicas<'a> {
        let replica = |found: &'a GroupExamination| match plan.groups.get(&found.group)? {
            GroupPlan::Kept(kept) => {
                Some((found.group, Self { found, last: kept.last, replay: replay(found, sources, kept) }))
            }
            _ => None,
        };
        own.groups.iter().filter_map(replica).collect()
    }

    /// The copies that its state on disk deletes when it applies the rest of its log.
    fn pending_deletions(&self) -> Copies {
        let mut deleted = Copies::default();
        if self.found.state.is_none() {
            return deleted;
        }
        let mut replay = self.found.history.base.clone().unwrap_or_else(Replay::empty);
        for change in self.found.history.changes(replay.next..self.last.index + 1) {
            let before = Copies::in_table(replay.table()).unwrap_or_default();
            replay.apply(change);
            let left = Copies::in_table(replay.table()).unwrap_or_default().slots();
            deleted.0.extend(before.0.iter().map(|(at, slots)| (*at, slots - &left)));
        }
        // That replay gets no further than a corrupt edit, but the repaired log does.
        if let Some(stuck) = Held::in_table(replay.table())
            && let Some(repaired) = self.table().and_then(Copies::in_table)
        {
            let left = repaired.slots();
            deleted.0.extend(stuck.copies.0.iter().map(|(at, slots)| (*at, slots - &left)));
            // Served slots are frozen in a later epoch before they are deleted.
            deleted.0.push((stuck.epoch + 1, &stuck.served - &left));
        }
        deleted
    }

    /// The slots of which it has received a part that the new cluster, with these `owners` and `epochs`, may lack.
    fn partial_rows_at_risk(&self, owners: &[Holdings], epochs: &Epochs) -> SlotSet {
        let partial = self.table().map(Copies::partial_in_table).unwrap_or_default();
        &self.superseded(owners, &partial.slots()) | &epochs.lacking(&partial)
    }

    /// Those of `slots` with which one of the `owners` has continued after losing rows.
    fn superseded(&self, owners: &[Holdings], slots: &SlotSet) -> SlotSet {
        let former = self.holdings().unwrap_or_default();
        owners.iter().fold(SlotSet::default(), |all, owner| &all | &(&owner.lost_since(&former) & slots))
    }

    fn holdings(&self) -> Option<Holdings> {
        holdings_in(self.table()?)
    }

    fn table(&self) -> Option<&PlanTable> {
        self.replay.as_ref().map(Replay::table)
    }
}

fn replay(own: &GroupExamination, sources: &[&Examination], kept: &KeptState) -> Option<Replay> {
    let history = |source: usize| sources[source].group(own.group).map(|theirs| &theirs.history);
    let base = match kept.snapshot {
        SnapshotStep::Keep => own.history.base.clone(),
        SnapshotStep::Remove => None,
        SnapshotStep::TakeFrom(source) => history(source)?.base.clone(),
    };
    let end = kept.last.index + 1;
    let has_whole_log = own.purged.is_none() && kept.purge.is_none() && kept.replaced_from.is_none();
    let mut replay = base.filter(|base| base.next <= end).or_else(|| has_whole_log.then(Replay::empty))?;
    let mut changes: Vec<_> = own.history.changes(replay.next..end).collect();
    for (indexes, source) in &kept.fills {
        changes.extend(history(*source)?.changes(indexes.start.max(replay.next)..indexes.end));
    }
    changes.sort_by_key(|change| change.index);
    changes.into_iter().for_each(|change| replay.apply(change));
    Some(replay)
}

/// The table after all readable entries of `log`, including those that a recovery cannot keep.
fn at_end(log: &GroupExamination) -> Replay {
    let mut replay = log.history.base.clone().unwrap_or_else(Replay::empty);
    let next = replay.next;
    log.history.changes(next..u64::MAX).for_each(|change| replay.apply(change));
    replay
}

/// Every state of its slots that `log` shows, oldest first.
///
/// A replay would miss the entries that the state has applied, and all entries if the state is corrupt. So every edit counts
/// as if it had taken effect, which at worst names a slot that has not moved.
fn holdings_along(log: &GroupExamination) -> Vec<Holdings> {
    let base = log.history.base.clone().unwrap_or_else(Replay::empty);
    let mut steps = Vec::new();
    steps.extend(log.history.changes(0..base.next).filter_map(Change::proposed_holdings));
    steps.extend(holdings_in(base.table()));
    steps.extend(log.history.changes(base.next..u64::MAX).filter_map(Change::proposed_holdings));
    steps
}

fn holdings_in(table: &PlanTable) -> Option<Holdings> {
    codec::decode_value(&table.get(HOLDINGS)?.value).ok()
}

/// `None` if the group of this `table` does not check keys.
fn recorded_slots(table: &PlanTable) -> Option<GroupSlots> {
    let leftovers = rows::read(table, LEFTOVERS).unwrap_or_default();
    Some(GroupSlots::recorded(holdings_in(table)?, leftovers))
}

/// The slots that stay in their first group, whatever later copies the other groups have.
fn fixed_slots(ownership: &Ownership) -> SlotSet {
    let fixed = ownership.winners.iter().filter(|claim| claim.rank.is_fixed);
    fixed.flat_map(|claim| claim.slots.ranges()).collect()
}

/// The slots that `log` shows to have changed groups, each time with the epoch that they had reached. That is every slot
/// that it has or is receiving, unless the group simply continues to serve what it `served_earlier`.
fn moved_slots(log: &GroupExamination, served_earlier: &SlotSet) -> Vec<(u64, SlotSet)> {
    let mut had_before = served_earlier.clone();
    let mut moved = Vec::new();
    for holdings in holdings_along(log) {
        let stayed = &(served_earlier & &had_before) & &holdings.served;
        let mut slots = &holdings.whole() - &stayed;
        // These come from a frozen source, whereas the source of a staged copy still serves.
        if let Transit::Arriving { slots: arriving, .. } = &holdings.transit {
            slots = &slots | arriving;
        }
        // Nothing has moved in epoch 0.
        if holdings.epoch > 0 {
            moved.push((holdings.epoch, slots));
        }
        had_before = holdings.whole();
    }
    moved.dedup();
    moved
}

/// The plans for those groups of `own` that would lose rows if a snapshot of `sources` continued their logs. That can
/// happen if `own` is marked as rolled back, for example by an interrupted recovery.
pub(super) fn plans_that_keep_rows(own: &Examination, sources: &[&Examination]) -> BTreeMap<u64, GroupPlan> {
    let mut dirs = sources.to_vec();
    dirs.push(own);
    let inventory = SlotInventory::of(&dirs);
    let mut kept = Replica::all(own, sources, &RecoveryPlan::of(own, sources));
    let older = inventory.prefer_older(own, &mut kept, sources.len());
    older.into_iter().map(|(group, at)| (group, inventory.plans[at].groups[&group].clone())).collect()
}

/// The slots of one replica at one entry.
#[derive(PartialEq)]
struct Held {
    epoch: u64,
    served: SlotSet,
    copies: Copies,
    checks_keys: bool,
}

impl Held {
    fn in_table(table: &PlanTable) -> Option<Self> {
        let Holdings { epoch, served, .. } = holdings_in(table)?;
        Some(Self { epoch, served, copies: Copies::in_table(table)?, checks_keys: true })
    }
}

/// For each slot, the latest epoch at which some copy is whole.
#[derive(Clone)]
struct Epochs(Vec<Option<u64>>);

impl Epochs {
    /// The epochs of the rows that the new cluster will serve.
    fn of_owners(ownership: &Ownership) -> Self {
        let mut epochs = Self(vec![None; SLOTS.into()]);
        for claim in &ownership.winners {
            epochs.add(&Copies(vec![(claim.rank.epoch, claim.slots.clone())]), &SlotSet::default());
        }
        epochs
    }

    /// Adds `copies`, apart from the `excluded` slots. Returns whether that changes anything.
    fn add(&mut self, copies: &Copies, excluded: &SlotSet) -> bool {
        let mut has_changed = false;
        for (epoch, slots) in &copies.0 {
            for slot in (slots - excluded).ranges().flatten() {
                let latest = &mut self.0[usize::from(slot)];
                has_changed |= *latest < Some(*epoch);
                *latest = (*latest).max(Some(*epoch));
            }
        }
        has_changed
    }

    /// The slots of `copies` that have no copy that is as recent.
    fn lacking(&self, copies: &Copies) -> SlotSet {
        copies.0.iter().fold(SlotSet::default(), |all, (at, slots)| &all | &self.before(*at, slots))
    }

    /// Those of `slots` that have no copy from `epoch` or later.
    fn before(&self, epoch: u64, slots: &SlotSet) -> SlotSet {
        let is_before = |slot: &u16| self.0[usize::from(*slot)] < Some(epoch);
        slots.ranges().flatten().filter(is_before).map(|slot| slot..=slot).collect()
    }
}

/// What a recovery does to the slots. It is empty for an application without keys.
#[derive(Default)]
pub(super) struct SlotReport {
    /// Some directory has rows of these that the new cluster lacks, or may have only in an older form.
    pub(super) lost: SlotSet,
    /// The part of `lost` that starts empty.
    emptied: SlotSet,
    /// Some directory may have the only rows of these, but no choice of replicas would serve them: its log deletes them, or
    /// their owner has continued without them.
    pub(super) dropped: SlotSet,
    /// The rows of `lost` and `dropped` slots that a combination writes to files.
    pub(super) unused: Vec<UnusedRows>,
    /// No directory has their rows.
    pub(super) missing: SlotSet,
    /// Whether some of the lost rows are in the directory that the recovery changes.
    pub(super) needs_a_copy: bool,
    /// The groups of which some replica's slots are unknown.
    pub(super) unread: BTreeSet<u64>,
    pub(super) losses: Vec<String>,
    pub(super) cautions: Vec<String>,
}

impl SlotReport {
    /// Whether every slot that this loses or empties fares the same in `other`.
    fn loses_no_more_than(&self, other: &Self) -> bool {
        (&self.lost - &other.lost).is_empty() && (&self.emptied - &other.emptied).is_empty()
    }

    /// The slots of which this keeps rows that `other` loses.
    fn saved_from(&self, other: &Self) -> SlotSet {
        &(&other.lost - &self.lost) | &(&other.emptied - &self.emptied)
    }

    fn note_dropped(&mut self, dir: &Examination, group: u64, slots: &SlotSet, is_kept: bool) {
        if slots.is_empty() {
            return;
        }
        let fate = match is_kept {
            true => format!("the node writes them to set-aside-rows-group-{group}-*.jsonl"),
            false => "keep that directory".to_owned(),
        };
        self.cautions.push(format!(
            "slots {slots} lose old rows that {} has in group {group}, because its log deletes them or their owner \
             has continued without them; {fate}",
            dir.dir.display()
        ));
        self.dropped = &self.dropped | slots;
    }

    fn note_loss(
        &mut self,
        dir: &Examination,
        is_target: bool,
        lost: &BTreeMap<u64, SlotSet>,
        kept: &Epochs,
    ) {
        let (slots, groups) =
            (lost.values().flat_map(SlotSet::ranges).collect(), lost.keys().copied().collect());
        let (emptied, groups, path) = (kept.before(0, &slots), named("group", &groups), dir.dir.display());
        let place = match is_target {
            true => "the recovery first copies them to set-aside-before-recovery-N in that directory",
            false => "they stay in that directory, so keep it",
        };
        if !emptied.is_empty() {
            self.losses.push(format!(
                "slots {emptied} would start empty, although {path} has their rows in {groups}; {place}"
            ));
        }
        if emptied != slots {
            let older = &slots - &emptied;
            self.losses.push(format!("slots {older}: {path} may have newer rows in {groups}; {place}"));
        }
        (self.lost, self.emptied) = (&self.lost | &slots, &self.emptied | &emptied);
        self.needs_a_copy |= is_target;
    }
}

/// The rows that all directories have.
pub(super) struct SlotInventory<'a> {
    dirs: &'a [&'a Examination],
    /// For each directory, the plan that keeps its own logs, with `dirs` as the sources.
    pub(super) plans: Vec<RecoveryPlan>,
    /// What each of those plans keeps.
    replicas: Vec<Replicas<'a>>,
    /// What each group has until it checks keys. Empty if no directory says.
    first_slots: BTreeMap<u64, SlotSet>,
    /// The latest epoch in any directory. `None` if none of them knows of keys.
    epoch: Option<u64>,
    /// The slots that may have been written in a group whose usable replicas do not show that.
    handed_over: SlotSet,
}

impl<'a> SlotInventory<'a> {
    pub(super) fn of(dirs: &'a [&'a Examination]) -> Self {
        let plans: Vec<_> = dirs.iter().map(|dir| RecoveryPlan::within_own_logs(dir, dirs)).collect();
        let replicas: Vec<_> =
            dirs.iter().zip(&plans).map(|(dir, plan)| Replica::all(dir, dirs, plan)).collect();
        let layouts: Vec<_> =
            replicas.iter().filter_map(|own| first_slots(own.get(&GROUP)?.table()?)).collect();
        let held = replicas.iter().flat_map(Replicas::values).filter_map(|it| Held::in_table(it.table()?));
        let epoch = held.map(|held| held.epoch).chain(layouts.iter().map(|(_, epoch)| *epoch)).max();
        let mut first_slots = layouts.into_iter().next().map(|(slots, _)| slots);
        if first_slots.is_none() && epoch.is_some() {
            // Some group checks keys, so the new cluster will too.
            first_slots = replicas.iter().find_map(|own| first_slots_of_any_plan(own.get(&GROUP)?.table()?));
        }
        let first_slots = first_slots.unwrap_or_default();
        let mut inventory =
            Self { dirs, plans, replicas, first_slots, epoch, handed_over: SlotSet::default() };
        inventory.handed_over = inventory.find_handed_over();
        inventory
    }

    /// Every assignment of slots that the directories know, with its epoch.
    fn assignments(&self) -> Vec<(u64, BTreeMap<u64, SlotSet>)> {
        let mut all = Vec::new();
        for (dir, replicas) in self.dirs.iter().zip(&self.replicas) {
            // An intact only voter has missed nothing, and its plan is outdated if it was just recovered.
            if dir.is_damaged() || !dir.is_only_voter() {
                all.extend(replicas.get(&GROUP).and_then(Replica::table).and_then(planned_slots));
                all.extend(dir.group(GROUP).and_then(|log| planned_slots(at_end(log).table())));
            }
        }
        all
    }

    /// The slots that have left the last group in which a usable replica serves them. If a usable replica of the target
    /// has received them, its log shows whether they were written.
    fn find_handed_over(&self) -> SlotSet {
        let (mut usable, mut served) = (Vec::new(), Epochs(vec![None; SLOTS.into()]));
        for (group, replica) in self.replicas.iter().flatten() {
            if let Some(held) = self.held(*group, replica.table()) {
                served.add(&Copies(vec![(held.epoch, held.served.clone())]), &SlotSet::default());
                usable.push((*group, held));
            }
        }
        let logs = self.dirs.iter().flat_map(|dir| &dir.groups);
        let ends: Vec<(u64, Held)> =
            logs.filter_map(|log| Some((log.group, Held::in_table(at_end(log).table())?))).collect();
        let (assignments, none) = (self.assignments(), SlotSet::default());
        let (mut gone, mut last_served) = (Vec::<SlotSet>::new(), BTreeMap::<u64, SlotSet>::new());
        for (group, held) in &usable {
            // Frozen rows and leftovers.
            gone.extend(held.copies.0.iter().map(|(at, slots)| served.before(*at, slots)));
            // Slots that a later log of the group gives away, or a later plan assigns elsewhere.
            let last = served.before(held.epoch + 1, &held.served);
            let later = usable.iter().chain(&ends).filter(|(of, it)| of == group && it.epoch > held.epoch);
            gone.extend(later.map(|(_, it)| &last - &it.served));
            let later = assignments.iter().filter(|(epoch, _)| *epoch > held.epoch);
            gone.extend(later.map(|(_, owners)| &last - owners.get(group).unwrap_or(&none)));
            let all = last_served.entry(*group).or_default();
            *all = &*all | &last;
        }
        // Slots that arrive in entries that cannot be kept.
        for (group, end) in &ends {
            gone.push(&served.before(end.epoch, &end.served) - last_served.get(group).unwrap_or(&none));
        }
        // Slots that any log shows on their way, even if they have left it again.
        for log in self.dirs.iter().flat_map(|dir| &dir.groups) {
            let served_earlier = last_served.get(&log.group).unwrap_or(&none);
            for (epoch, slots) in moved_slots(log, served_earlier) {
                gone.push(served.before(epoch, &slots));
            }
        }
        gone.iter().flat_map(SlotSet::ranges).collect()
    }

    pub(super) fn have_slots_moved(&self) -> bool {
        self.epoch > Some(0)
    }

    /// `None` if the table is unknown, and slots may have moved.
    fn held(&self, group: u64, table: Option<&PlanTable>) -> Option<Held> {
        table.and_then(Held::in_table).or_else(|| {
            let served = self.first_slots.get(&group).cloned().unwrap_or_default();
            let copies = Copies(vec![(0, served.clone())]);
            let is_known = table.is_some() || group == GROUP || !self.have_slots_moved();
            is_known.then_some(Held { epoch: 0, served, copies, checks_keys: false })
        })
    }

    /// The longest log of `group` that continues `kept` without an application write.
    fn continuation(&self, group: u64, kept: Option<&Replica<'_>>) -> Option<&'a GroupExamination> {
        let (own, last) = (kept.map(|kept| kept.found), kept.map(|kept| kept.last));
        let logs = self.dirs.iter().filter_map(|dir| dir.group(group));
        logs.filter(|theirs| theirs.adds_no_writes(own, last)).max_by_key(|theirs| theirs.last_log_id)
    }

    /// Whether `theirs` may have writes up to `last` that `kept` lacks.
    fn may_add_writes(
        &self,
        kept: Option<&Replica<'_>>,
        theirs: &GroupExamination,
        last: LogId<u64>,
    ) -> bool {
        let covers = |log: &GroupExamination| log.is_of_same_group(theirs) && log.last_log_id >= Some(last);
        match kept {
            // The plan has given up an earlier generation.
            Some(kept) if !kept.found.is_of_same_group(theirs) => {
                theirs.generation() >= kept.found.generation()
            }
            Some(kept) if kept.found.contradicts(theirs) => true,
            Some(kept) if kept.last >= last => false,
            _ => !self.continuation(theirs.group, kept).is_some_and(covers),
        }
    }

    /// How the new cluster will assign the slots, if it has the replicas `kept`.
    fn ownership(&self, kept: &Replicas<'_>) -> Ownership {
        let mut groups = BTreeMap::new();
        for (group, replica) in kept {
            if let Some(slots) = replica.table().and_then(recorded_slots) {
                groups.insert(*group, slots);
            } else if let Some(held) = self.held(*group, replica.table()) {
                groups.insert(*group, GroupSlots::Unchecked { first_slots: held.served });
            }
        }
        let plan = match kept.get(&GROUP).and_then(Replica::table) {
            Some(table) => PlanKnowledge::at_epoch(Layout::of(table).map_or(0, |layout| layout.epoch())),
            None => PlanKnowledge::MayHaveMoved,
        };
        Ownership::decide(&groups, plan)
    }

    /// The slots of `group` from the end of `kept` on, after each change in its continuation.
    fn later_steps(&self, group: u64, kept: Option<&Replica<'_>>) -> Option<Vec<Held>> {
        let mut replay = kept.map_or(Some(Replay::empty()), |kept| kept.replay.clone())?;
        let (log, next) = (self.continuation(group, kept)?, kept.map(|kept| kept.last).next_index());
        let mut steps = vec![self.held(group, Some(replay.table()))?];
        for change in log.history.changes(next..u64::MAX) {
            replay.apply(change);
            steps.push(self.held(group, Some(replay.table()))?);
        }
        steps.dedup();
        Some(steps)
    }

    /// Raises `epochs` for the kept rows that later entries have only moved, or left alone.
    fn with_later_moves(&self, kept: &Replicas<'_>, mut epochs: Epochs) -> Epochs {
        let groups: BTreeSet<u64> = self.replicas.iter().flat_map(Replicas::keys).copied().collect();
        let logs = groups.into_iter().filter(|group| *group != GROUP);
        let logs: Vec<_> = logs.filter_map(|group| self.later_steps(group, kept.get(&group))).collect();
        // Each round follows the rows into at least one more group.
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for steps in &logs {
                // The slots whose rows came from a state that may have had more writes.
                let (mut before, mut newer) = (SlotSet::default(), SlotSet::default());
                for step in steps {
                    let slots = step.copies.slots();
                    newer = &(&newer & &slots) | &epochs.before(step.epoch, &(&slots - &before));
                    has_changed |= epochs.add(&step.copies, &newer);
                    before = slots;
                }
            }
        }
        epochs
    }

    /// What is lost if the directory `target` becomes a cluster with the replicas `kept`.
    pub(super) fn report(&self, target: &Examination, kept: &Replicas<'_>) -> SlotReport {
        let mut report = SlotReport::default();
        if self.epoch.is_none() {
            return report;
        }
        for replicas in &self.replicas {
            let known = self.held_by(replicas);
            report.unread.extend(replicas.keys().filter(|group| !known.contains_key(*group)));
        }
        let held = self.held_by(kept);
        report.unread.extend(kept.keys().filter(|group| !held.contains_key(*group)));
        // Only the plan says whether a group without key checks keeps slots that have moved.
        let has_unchecked = held.iter().any(|(group, held)| *group != GROUP && !held.checks_keys);
        if has_unchecked && self.have_slots_moved() && kept.get(&GROUP).and_then(Replica::table).is_none() {
            report.unread.insert(GROUP);
        }
        if !report.unread.is_empty() {
            report.cautions.push(format!(
                "the slots of {} cannot be read, so slots that are not named here may lose rows too",
                named("group", &report.unread)
            ));
        }
        if held.len() < kept.len() {
            return report;
        }
        let ownership = self.ownership(kept);
        let epochs = Epochs::of_owners(&ownership);
        let moved_on = self.with_later_moves(kept, epochs.clone());
        let fixed = fixed_slots(&ownership);
        let owners: Vec<Holdings> = kept.values().filter_map(Replica::holdings).collect();
        for (dir, replicas) in self.dirs.iter().zip(&self.replicas) {
            let lost_of = |(group, theirs): (&u64, &Replica<'_>)| {
                let Held { epoch, served, copies, .. } = self.held(*group, theirs.table())?;
                let mut lost: Vec<_> =
                    copies.0.iter().map(|(at, slots)| moved_on.before(*at, slots)).collect();
                // Even a kept replica loses the slots that it has received from a group that keeps its first slots.
                let own_first_slots = self.first_slots.get(group).cloned().unwrap_or_default();
                lost.push(&(&copies.slots() & &fixed) - &own_first_slots);
                if self.may_add_writes(kept.get(group), theirs.found, theirs.last) {
                    lost.push(epochs.before(epoch + 1, &served));
                } else if kept.get(group).is_some_and(|later| later.last > theirs.last) {
                    // The kept replica has all these writes, but may have passed their slots on. A copy from the same epoch is
                    // then the frozen one that the slots came from, which lacks the writes.
                    lost.push(moved_on.before(epoch + 1, &(&served - &held[group].copies.slots())));
                }
                Some((*group, lost.iter().flat_map(SlotSet::ranges).collect::<SlotSet>()))
            };
            let lost = replicas.iter().filter_map(lost_of).filter(|(_, slots)| !slots.is_empty()).collect();
            report.note_loss(dir, dir.dir == target.dir, &lost, &epochs);
            for (group, theirs) in replicas.iter().filter(|_| self.have_slots_moved()) {
                let lost = lost.get(group).cloned().unwrap_or_default();
                let dropped = &self.dropped_rows(theirs, &owners, &moved_on) - &lost;
                let is_kept = kept
                    .get(group)
                    .is_some_and(|it| std::ptr::eq(it.found, theirs.found) && it.last == theirs.last);
                report.note_dropped(dir, *group, &dropped, is_kept);
                if !is_kept {
                    let unused = &dropped | &theirs.partial_rows_at_risk(&owners, &moved_on);
                    report.needs_a_copy |= dir.dir == target.dir && !unused.is_empty();
                    report.unused.extend(UnusedRows::of(
                        &dir.dir,
                        theirs.found,
                        theirs.last,
                        &lost | &unused,
                    ));
                }
            }
        }
        if !self.first_slots.is_empty() || held.iter().all(|(group, it)| it.checks_keys || *group == GROUP) {
            report.missing = &epochs.before(0, &SlotSet::all()) - &(&report.lost | &report.dropped);
        }
        if !report.missing.is_empty() {
            report
                .cautions
                .push(format!("no directory has the rows of slots {}: they are lost", report.missing));
        }
        let stale = &(&self.handed_over - &epochs.before(0, &self.handed_over)) - &report.lost;
        if !stale.is_empty() {
            report.cautions.push(format!(
                "slots {stale} were handed to another group, and any writes there are lost: they may return \
                 stale values and deleted keys"
            ));
        }
        let unapplied = &self.with_unapplied_writes(kept, &held, &epochs) - &report.lost;
        if !unapplied.is_empty() {
            report
                .cautions
                .push(format!("slots {unapplied} may lose writes from log entries that are not kept"));
        }
        report
    }

    /// The [`dropped`](SlotReport::dropped) slots of one replica, if the new cluster has these `owners` and `epochs`.
    fn dropped_rows(&self, theirs: &Replica<'_>, owners: &[Holdings], epochs: &Epochs) -> SlotSet {
        let deleted = theirs.pending_deletions();
        let held = self.held(theirs.found.group, theirs.table()).map(|held| held.copies.slots());
        &theirs.superseded(owners, &(&held.unwrap_or_default() | &deleted.slots()))
            | &epochs.lacking(&deleted)
    }

    /// The slots that some log may write to after the kept entries. Those entries may follow corruption, or precede a
    /// move whose target is lost, so no directory needs to have the resulting rows.
    fn with_unapplied_writes(
        &self,
        kept: &Replicas<'_>,
        held: &BTreeMap<u64, Held>,
        epochs: &Epochs,
    ) -> SlotSet {
        let is_behind = |group: u64| {
            let mut logs = self.dirs.iter().filter_map(|dir| dir.group(group)).filter(|log| !log.has_ended);
            logs.any(|log| log.reach().is_some_and(|last| self.may_add_writes(kept.get(&group), log, last)))
        };
        let behind = held.iter().filter(|(group, _)| is_behind(**group));
        let slots: Vec<_> = behind.map(|(_, held)| epochs.before(held.epoch + 1, &held.served)).collect();
        slots.iter().flat_map(SlotSet::ranges).collect()
    }

    /// Replaces replicas in `kept` by older ones that still have lost rows, if the entries in between have no writes.
    /// It takes them only from the directories from index `first` on. Returns the groups that it has changed, each with
    /// the index of its new directory.
    ///
    /// Old rows cannot displace newer ones this way: they only count for slots that no later epoch claims.
    pub(super) fn prefer_older(
        &self,
        target: &Examination,
        kept: &mut Replicas<'a>,
        first: usize,
    ) -> BTreeMap<u64, usize> {
        let (mut report, mut chosen) = (self.report(target, kept), BTreeMap::new());
        while let Some((at, older, better)) = self.next_older(target, kept, &report, first) {
            chosen.insert(older.found.group, at);
            kept.insert(older.found.group, older);
            report = better;
        }
        chosen
    }

    /// The slots that fare better with the replicas `with` than with `kept`.
    pub(super) fn gained_slots(
        &self,
        target: &Examination,
        kept: &Replicas<'_>,
        with: &Replicas<'_>,
    ) -> SlotSet {
        let before = self.report(target, kept);
        let saved = self.report(target, with).saved_from(&before);
        &saved | &self.with_newer_rows(&before.lost, kept, with)
    }

    /// Whether some copy in the replica of `group` in `kept` has only older rows in `with`. Reports do not show that for a
    /// slot that is lost either way.
    fn makes_rows_older(&self, group: u64, kept: &Replicas<'_>, with: &Replicas<'_>) -> bool {
        let Some(displaced) = kept.get(&group).and_then(|it| self.held(group, it.table())) else {
            return true;
        };
        let (old, new) = (self.reached_epochs(kept), self.reached_epochs(with));
        displaced
            .copies
            .0
            .iter()
            .any(|(at, slots)| !(&new.before(*at, slots) - &old.before(*at, slots)).is_empty())
    }

    /// Whether `with` leaves slots in their first group that `kept` serves from another one.
    fn takes_slots_back(&self, kept: &Replicas<'_>, with: &Replicas<'_>) -> bool {
        let held_after = self.held_by(with);
        let newly_fixed = &fixed_slots(&self.ownership(with)) - &fixed_slots(&self.ownership(kept));
        held_after.values().any(|held| held.checks_keys && !(&held.copies.slots() & &newly_fixed).is_empty())
    }

    /// Those of `slots` of which `with` has later rows than `kept`. Reports do not show that either if the slot stays lost.
    fn with_newer_rows(&self, slots: &SlotSet, kept: &Replicas<'_>, with: &Replicas<'_>) -> SlotSet {
        let old = self.reached_epochs(kept);
        let new = self.reached_epochs(with);
        let is_newer = |slot: &u16| new.0[usize::from(*slot)] > old.0[usize::from(*slot)];
        slots.ranges().flatten().filter(is_newer).map(|slot| slot..=slot).collect()
    }

    /// For each slot, the latest epoch at which it had the rows that `kept` has.
    fn reached_epochs(&self, kept: &Replicas<'_>) -> Epochs {
        self.with_later_moves(kept, Epochs::of_owners(&self.ownership(kept)))
    }

    /// The slots of those `replicas` whose tables are known.
    fn held_by(&self, replicas: &Replicas<'_>) -> BTreeMap<u64, Held> {
        replicas
            .iter()
            .filter_map(|(group, replica)| Some((*group, self.held(*group, replica.table())?)))
            .collect()
    }

    fn next_older(
        &self,
        target: &Examination,
        kept: &Replicas<'a>,
        report: &SlotReport,
        first: usize,
    ) -> Option<(usize, Replica<'a>, SlotReport)> {
        let may_help = |older: &Replica<'_>| {
            let (group, found) = (older.found.group, older.found);
            let has_lost_rows = |held: Held| !(&held.copies.slots() & &report.lost).is_empty();
            let loses_no_write = |later: &Replica<'_>| {
                later.last > older.last
                    && later.found.is_of_same_group(found)
                    && !self.may_add_writes(Some(older), later.found, later.last)
            };
            self.held(group, older.table()).is_some_and(has_lost_rows)
                && kept.get(&group).is_some_and(loses_no_write)
        };
        let all = self.replicas.iter().enumerate().flat_map(|(at, own)| own.values().map(move |it| (at, it)));
        let mut candidates: Vec<_> = all.filter(|(at, older)| *at >= first && may_help(older)).collect();
        // The latest comes first, and of equal ones that which is already in place.
        candidates.sort_by_key(|(at, older)| (older.last, self.dirs[*at].dir == target.dir));
        // One step can rule out another, so those that save a slot come before those that only give it newer rows.
        let mut with_newer_rows = None;
        for (at, older) in candidates.into_iter().rev() {
            let mut with = kept.clone();
            with.insert(older.found.group, older.clone());
            let better = self.report(target, &with);
            let loses_more = !better.loses_no_more_than(report)
                || self.makes_rows_older(older.found.group, kept, &with)
                || self.takes_slots_back(kept, &with);
            if loses_more {
                continue;
            }
            if !better.saved_from(report).is_empty() {
                return Some((at, older.clone(), better));
            }
            if with_newer_rows.is_none() && !self.with_newer_rows(&report.lost, kept, &with).is_empty() {
                with_newer_rows = Some((at, older.clone(), better));
            }
        }
        with_newer_rows
    }
}
