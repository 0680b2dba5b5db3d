//! A model test of the recovery of a whole cluster.
//!
//! Each seed draws a [`History`], and up to three directories that have followed it for a while and may be corrupt. The
//! model carries out the plan for each directory and for their combination, and lets the real groups settle their slots.
//! The result is compared with what the disks really have, and with what the preview has said.

use openraft_client::SlotSet;
use openraft_test_support::seeds::{Situations, for_each_seed};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::*;
use crate::offline::examination::group::StateExamination;
use crate::offline::examination::history::Replay;
use crate::offline::recovery::slots::plans_that_keep_rows;
use crate::plan::decide::recovered;
use crate::plan::stored::layout::Layout;
use crate::plan::tests::history::{GROUPS, History, Point, SLOTS, names_slot, write_entry};

/// What one disk has of one group. All numbers are log indexes.
#[derive(Debug)]
struct Replica {
    group: u64,
    /// The id of each entry that it has or had.
    ids: Vec<LogId<u64>>,
    /// The last entry of the true history. Any later ones are writes of a deposed leader, which were never committed.
    last_true: u64,
    /// The last entry in its state on disk.
    applied: u64,
    is_state_corrupt: bool,
    purged: Option<u64>,
    corrupt_entries: Range<u64>,
}

impl Replica {
    fn draw(rng: &mut SmallRng, history: &History, group: u64, last_true: u64, corruption: f64) -> Self {
        let log = history.log(group);
        let mut ids: Vec<_> = log[..=last_true as usize].iter().map(|point| point.entry.log_id).collect();
        let term = ids[last_true as usize].leader_id.term;
        if log.get(ids.len()).is_some_and(|next| next.entry.log_id.leader_id.term > term) {
            for _ in 0..rng.random_range(0..3) {
                ids.push(id(term, ids.len() as u64));
            }
        }
        let applied = if rng.random() { last_true } else { rng.random_range(0..=last_true) };
        let purged = if rng.random_ratio(1, 3) { Some(rng.random_range(0..=applied)) } else { None };
        let in_log = purged.map_or(0, |purged| purged + 1)..ids.len() as u64;
        let mut corrupt_entries = 0..0;
        if !in_log.is_empty() && rng.random_bool(corruption) {
            let first = rng.random_range(in_log.clone());
            corrupt_entries = first..in_log.end.min(first + rng.random_range(1..3));
        }
        let is_state_corrupt = rng.random_bool(corruption / 2.0);
        Self { group, ids, last_true, applied, is_state_corrupt, purged, corrupt_entries }
    }

    fn id_at(&self, index: u64) -> Option<LogId<u64>> {
        self.ids.get(index as usize).copied()
    }

    fn can_read(&self, index: u64) -> bool {
        Some(index) > self.purged && self.id_at(index).is_some() && !self.corrupt_entries.contains(&index)
    }

    /// The entries after which this disk alone can produce the state.
    fn states(&self) -> Range<u64> {
        let first = if self.is_state_corrupt { 0 } else { self.applied };
        let mut end = if self.is_state_corrupt { 0 } else { self.applied + 1 };
        while self.can_read(end) {
            end += 1;
        }
        first..end
    }

    /// The most writes to `slot` that any of those states has. `None` if none has its rows.
    fn newest_rows(&self, history: &History, slot: u16) -> Option<u32> {
        let points = self.states().map(|index| history.point(self.group, index.min(self.last_true)));
        points.filter_map(|point| point.rows.get(&slot).copied()).max()
    }

    fn examine(&self, history: &History, node: u64) -> GroupExamination {
        let applied = self.id_at(self.applied);
        let mut state = StateExamination { examined: true, ..StateExamination::default() };
        let mut found = GroupExamination {
            group: self.group,
            id: (self.group != 0).then_some(ClusterId(self.group.into())),
            store_id: Some(store_of(node)),
            members: (1..=5).map(voter).collect(),
            purged: self.purged.and_then(|purged| self.id_at(purged)),
            last_log_id: self.ids.last().copied(),
            committed: applied,
            snapshot: applied,
            snapshot_is_damaged: self.is_state_corrupt,
            ..GroupExamination::default()
        };
        if self.is_state_corrupt {
            found.damage.push("the state".to_owned());
        } else {
            state.applied = applied;
            state.is_used = true;
            found.history.base =
                Some(Replay::at(applied, history.point(self.group, self.applied).table.clone()));
        }
        found.state = Some(state);
        found.history.no_writes_from = self.purged.map_or(0, |purged| purged + 1);
        for log_id in self.ids.iter().filter(|log_id| Some(log_id.index) > self.purged) {
            if found.leader_starts.last().is_none_or(|start| start.leader_id != log_id.leader_id) {
                found.leader_starts.push(*log_id);
            }
            if !self.can_read(log_id.index) {
                found.history.no_writes_from = log_id.index + 1;
            } else if log_id.index > self.last_true {
                found.history.record_entry(&write_entry(*log_id));
            } else {
                found.history.record_entry(&history.point(self.group, log_id.index).entry);
            }
        }
        if self.corrupt_entries.is_empty() { found } else { found.damaged(self.corrupt_entries.clone()) }
    }
}

fn store_of(node: u64) -> String {
    format!("store-{node}")
}

fn voter(node: u64) -> MemberStatus {
    MemberStatus { id: node, voter: true, store_id: Some(store_of(node)), ..MemberStatus::default() }
}

struct Directory {
    replicas: BTreeMap<u64, Replica>,
    examination: Examination,
}

impl Directory {
    fn draw(rng: &mut SmallRng, history: &History, node: u64, situations: &Situations) -> Self {
        let moment = history.draw_moment(rng);
        situations.reach(format!("a survivor in phase {:?}", moment.phase));
        let corruption = if rng.random_ratio(1, 3) { 0.4 } else { 0.0 };
        let mut replicas = BTreeMap::new();
        for group in 0..=3 {
            if group != 0 && rng.random_ratio(1, 4) {
                continue;
            }
            let reached = if rng.random_ratio(1, 4) { history.draw_moment(rng) } else { moment };
            replicas.insert(group, Replica::draw(rng, history, group, reached.last_index(group), corruption));
        }
        let mut groups: Vec<_> = replicas.values().map(|replica| replica.examine(history, node)).collect();
        if rng.random_ratio(1, 8) {
            groups[0].fault = Some(LogFault::SetBack);
            groups[0].damage.push("it was rolled back".to_owned());
        }
        let examination =
            Examination { id: node, store_id: store_of(node), ..dir(&format!("dir-{node}"), groups) };
        Self { replicas, examination }
    }

    fn name(&self) -> String {
        self.examination.dir.display().to_string()
    }

    /// Whether it is intact and has missed nothing.
    fn is_complete(&self, history: &History) -> bool {
        let is_current =
            |replica: &Replica| replica.ids.last() == Some(&history.tip(replica.group).entry.log_id);
        self.replicas.len() == 4 && self.replicas.values().all(is_current) && !self.examination.is_damaged()
    }
}

fn examinations<'a>(directories: &[&'a Directory]) -> Vec<&'a Examination> {
    directories.iter().map(|directory| &directory.examination).collect()
}

/// What the operator reads before the recovery.
#[derive(Debug)]
struct Preview {
    changes: Vec<String>,
    losses: Vec<String>,
    cautions: Vec<String>,
    lost_slots: SlotSet,
    missing_slots: SlotSet,
}

impl Preview {
    /// Whether a loss or a caution has these `words` and names `slot`.
    fn says(&self, words: &str, slot: u16) -> bool {
        let mut sentences = self.losses.iter().chain(&self.cautions);
        sentences.any(|sentence| sentence.contains(words) && names_slot(sentence, slot))
    }
}

/// A group of the new cluster.
struct KeptGroup<'a> {
    origin: &'a Directory,
    last: LogId<u64>,
    /// Its last entry of the true history, and its state there.
    point: &'a Point,
}

type NewCluster<'a> = BTreeMap<u64, KeptGroup<'a>>;

struct Case<'a> {
    history: History,
    directories: Vec<Directory>,
    situations: &'a Situations,
}

/// Shows the disks if the test fails.
impl Drop for Case<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (directory, replica) in self.replicas() {
                eprintln!("{} has {replica:?}", directory.name());
            }
        }
    }
}

impl Case<'_> {
    fn others(&self, own: &Directory) -> Vec<&Directory> {
        self.directories.iter().filter(|other| !std::ptr::eq(*other, own)).collect()
    }

    fn replicas(&self) -> impl Iterator<Item = (&Directory, &Replica)> {
        self.directories
            .iter()
            .flat_map(|directory| directory.replicas.values().map(move |replica| (directory, replica)))
    }

    /// Carries out `plan` for `own`. Its last source is the safety copy of `own`.
    fn carry_out<'a>(
        &'a self,
        plan: &RecoveryPlan,
        own: &'a Directory,
        others: &[&'a Directory],
    ) -> NewCluster<'a> {
        let sources = [others, &[own]].concat();
        let mut cluster = NewCluster::new();
        for (&group, group_plan) in &plan.groups {
            let kept = match group_plan {
                GroupPlan::Kept(kept) => self.assemble(group, kept, own, &sources),
                GroupPlan::Taken(taken) => {
                    let origin = sources[taken.source];
                    let state_source = match taken.kept.snapshot {
                        SnapshotStep::Keep => Some(taken.source),
                        SnapshotStep::TakeFrom(source) => Some(source),
                        SnapshotStep::Remove => None,
                    };
                    assert_eq!(taken.snapshot.map(|(source, _)| source), state_source, "{taken:?}");
                    let reads_copy = state_source == Some(others.len())
                        || taken.kept.fills.iter().any(|(_, source)| *source == others.len());
                    assert!(
                        plan.reads_safety_copy || !reads_copy,
                        "{taken:?} needs a copy that is not opened"
                    );
                    assert!(plan.rolls_back(), "a replica is replaced, but the directory is not marked");
                    self.assemble(group, &taken.kept, origin, &sources)
                }
                GroupPlan::Empty | GroupPlan::Abandoned(_) => {
                    assert!(own.replicas[&group].states().is_empty(), "usable group {group} is abandoned");
                    assert!(plan.loses_data(), "group {group} is abandoned without a copy");
                    self.situations.reach("a group is abandoned");
                    continue;
                }
            };
            assert_eq!(plan.last_kept(group), Some(kept.last));
            cluster.insert(group, kept);
        }
        cluster
    }

    /// Builds a group from a state and the entries after it. Fails if any part is corrupt, missing or of another log, or if
    /// the group ends earlier than it must.
    fn assemble<'a>(
        &'a self,
        group: u64,
        kept: &KeptState,
        origin: &'a Directory,
        sources: &[&'a Directory],
    ) -> KeptGroup<'a> {
        let own = &origin.replicas[&group];
        let base = match kept.snapshot {
            SnapshotStep::Keep => Some(own),
            SnapshotStep::Remove => None,
            SnapshotStep::TakeFrom(source) => {
                self.situations.reach("a state is taken from another directory");
                Some(&sources[source].replicas[&group])
            }
        };
        assert!(base.is_none_or(|base| !base.is_state_corrupt), "{kept:?} uses a corrupt state");
        let mut last = base.and_then(|base| base.id_at(base.applied));
        let first = base.map_or(0, |base| base.applied + 1);
        if first <= kept.last.index && first > 0 {
            assert_eq!(own.id_at(first - 1), last, "{kept:?} continues the state of another log");
        }
        for index in first..=kept.last.index {
            let mut reader = own;
            if let Some((_, source)) = kept.fills.iter().find(|(indexes, _)| indexes.contains(&index)) {
                self.situations.reach("an entry is repaired from another directory");
                reader = &sources[*source].replicas[&group];
            }
            assert!(reader.can_read(index), "{kept:?} needs entry {index} of {reader:?}");
            assert_eq!(reader.id_at(index), own.id_at(index), "{kept:?} mixes two logs");
            last = own.id_at(index);
        }
        assert_eq!(last, Some(kept.last), "{kept:?} of {own:?}");
        if own.corrupt_entries.start < first && !own.corrupt_entries.is_empty() {
            assert_eq!(
                kept.purge.map(|purged| purged.index + 1),
                Some(first),
                "corrupt entries stay in the log"
            );
        }

        let next = kept.last.index + 1;
        assert!(next >= own.states().end, "{kept:?} keeps less than {own:?} has");
        assert_eq!(kept.cut, next..next.max(own.ids.len() as u64), "{kept:?} of {own:?}");
        if !kept.cut.is_empty() {
            self.situations.reach("a log is truncated");
            for other in sources.iter().filter_map(|source| source.replicas.get(&group)) {
                let has_entry = other.can_read(next) && other.id_at(next) == own.id_at(next);
                let has_state = !other.is_state_corrupt
                    && other.applied >= next
                    && other.id_at(other.applied) == own.id_at(other.applied);
                assert!(!has_entry && !has_state, "{kept:?} is truncated, although {other:?} can repair it");
            }
        }
        let last_true = kept.last.index.min(own.last_true).max(first.saturating_sub(1));
        KeptGroup { origin, last: kept.last, point: self.history.point(group, last_true) }
    }

    /// Lets the groups settle their slots as the new cluster does. Returns the number of writes that each slot then has,
    /// and leaves out the slots that start empty.
    fn settle(&self, cluster: &NewCluster<'_>) -> BTreeMap<u16, u32> {
        let plan = Layout::of(&cluster[&0].point.table).unwrap();
        let points: BTreeMap<u64, &Point> =
            cluster.range(1..).map(|(group, kept)| (*group, kept.point)).collect();
        let surveys = points.iter().map(|(group, point)| (*group, Some(point.survey()))).collect();
        let layout = recovered::agreed(&plan, &surveys);
        let moves = layout.moves.as_ref().unwrap();
        assert_eq!(moves.current, None);
        for survey in surveys.values().flatten() {
            let epoch = survey.owned_slots().map_or(0, |owned_slots| owned_slots.epoch).max(plan.epoch());
            assert!(epoch == 0 || layout.epoch() > epoch, "an old copy could outrank the new owner");
        }
        let served: BTreeMap<u64, SlotSet> = points
            .iter()
            .map(|(group, point)| (*group, point.served_after_recovery(&layout, *group)))
            .collect();

        let mut rows = BTreeMap::new();
        for slot in SLOTS {
            let owner = layout.slots.group_of(slot);
            assert!(GROUPS.contains(&owner));
            for (group, point) in &points {
                // An owner with partial rows serves the slot only after it has set them aside.
                let should_serve = *group == owner && !point.partial.contains(&slot);
                assert_eq!(served[group].contains(slot), should_serve, "slot {slot} in group {group}");
            }
            let writes = points.get(&owner).and_then(|point| point.rows.get(&slot).copied());
            assert_eq!(moves.emptied.contains(slot), writes.is_none(), "slot {slot}");
            // Under a plan from before the first move, a group that does not check keys keeps its first slots.
            let is_fixed =
                plan.epoch() == 0 && points.get(&owner).is_some_and(|point| point.survey().row.is_none());
            let copies: Vec<u32> =
                points.values().filter_map(|point| point.rows.get(&slot).copied()).collect();
            assert!(is_fixed || writes == copies.iter().copied().max(), "slot {slot} gets older rows");
            if copies.iter().min() != copies.iter().max() {
                self.situations.reach("two groups have different rows of a slot");
            }
            rows.extend(writes.map(|writes| (slot, writes)));
        }
        rows
    }

    /// Every row on a disk is in the new cluster, or the preview names its slot.
    fn check_rows(&self, preview: &Preview, rows: &BTreeMap<u16, u32>) {
        for slot in SLOTS {
            let kept = rows.get(&slot).copied();
            let surviving =
                self.replicas().filter_map(|(_, replica)| replica.newest_rows(&self.history, slot)).max();
            if kept < surviving {
                assert!(preview.lost_slots.contains(slot), "slot {slot} silently loses rows: {preview:#?}");
                let is_explained = ["would start empty", "may have newer rows", "lose old rows"]
                    .iter()
                    .any(|words| preview.says(words, slot));
                assert!(is_explained, "no sentence names slot {slot}: {preview:#?}");
                self.situations.reach(if kept.is_some() {
                    "a slot gets older rows"
                } else {
                    "a slot is emptied"
                });
            }
            if kept.is_none() {
                let is_named = preview.lost_slots.contains(slot) || preview.missing_slots.contains(slot);
                assert!(is_named, "slot {slot} silently starts empty: {preview:#?}");
            }
            if preview.missing_slots.contains(slot) {
                assert_eq!(kept.or(surviving), None, "slot {slot} is not missing: {preview:#?}");
                assert!(preview.says("no directory has the rows", slot), "{preview:#?}");
                self.situations.reach("no directory has a slot");
            }
            if preview.says("would start empty", slot) {
                assert_eq!(kept, None, "slot {slot} does not start empty: {preview:#?}");
            }
        }
    }

    /// If the kept log of a slot's owner has frozen it, and no survivor shows what its target did next, the operator must
    /// hear that it may be stale.
    fn check_handed_over(&self, preview: &Preview, cluster: &NewCluster<'_>, rows: &BTreeMap<u16, u32>) {
        for (group, kept) in cluster.range(1..) {
            let Some(owned_slots) = kept.point.survey().owned_slots() else { continue };
            for slot in (&owned_slots.whole() - &owned_slots.served).ranges().flatten() {
                let mut replicas =
                    self.replicas().map(|(_, replica)| self.history.point(replica.group, replica.last_true));
                let has_successor = replicas.any(|point| {
                    point
                        .survey()
                        .owned_slots()
                        .is_some_and(|later| later.epoch >= owned_slots.epoch && later.served.contains(slot))
                });
                if !has_successor && rows.get(&slot) == kept.point.rows.get(&slot) {
                    let is_named =
                        preview.lost_slots.contains(slot) || preview.says("handed to another group", slot);
                    assert!(
                        is_named,
                        "group {group} may silently serve stale rows of slot {slot}: {preview:#?}"
                    );
                    self.situations.reach("frozen rows are served again");
                }
            }
        }
    }

    /// The committed entries that a disk can read and the new cluster lacks.
    fn lost_entries(&self, replica: &Replica, cluster: &NewCluster<'_>) -> Vec<&Point> {
        let next = cluster.get(&replica.group).map_or(0, |kept| kept.point.entry.log_id.index + 1);
        let is_readable = |index: &u64| {
            replica.can_read(*index) || (!replica.is_state_corrupt && *index <= replica.applied)
        };
        (next..=replica.last_true)
            .filter(is_readable)
            .map(|index| self.history.point(replica.group, index))
            .collect()
    }

    /// Every committed entry on a disk is in the new cluster, or the preview names its group.
    fn check_entries(&self, preview: &Preview, cluster: &NewCluster<'_>) {
        for (directory, replica) in self.replicas() {
            let lost = self.lost_entries(replica, cluster);
            let prefix = format!("group {}: ", replica.group);
            let mut losses = preview.losses.iter().filter(|loss| loss.starts_with(&prefix));
            let mut changes = preview.changes.iter().filter(|change| change.starts_with(&prefix));
            let is_named = losses.any(|loss| loss.contains(&directory.name()))
                || changes.any(|change| change.contains("truncated") || change.contains("abandoned"));
            let is_older_by_choice = preview.cautions.iter().any(|caution| caution.contains("older replica"))
                && !lost.iter().any(|point| point.is_write());
            assert!(
                lost.is_empty() || is_named || is_older_by_choice,
                "{replica:?} silently loses entries: {preview:#?}"
            );
        }
    }

    fn check_each_choice(&self) {
        let all: Vec<&Directory> = self.directories.iter().collect();
        let comparison = Comparison::of_examined(&examinations(&all));
        assert_eq!(comparison.incomparable, None);
        for (position, (own, choice)) in self.directories.iter().zip(&comparison.choices).enumerate() {
            // The operator passes only the directories that the preview lists.
            let mut sources = self.others(own);
            sources.retain(|source| choice.fill_from.contains(&source.examination.dir));
            let mut plan = RecoveryPlan::of(&own.examination, &examinations(&sources));
            assert_eq!(plan.obstacle(), choice.obstacle);
            if choice.obstacle.is_some() {
                assert!(own.replicas[&0].states().is_empty(), "a usable directory is refused: {choice:#?}");
                assert_ne!(comparison.best, Some(position));
                continue;
            }
            assert_eq!(plan.describe(), choice.changes);
            let preview = Preview {
                changes: choice.changes.clone(),
                losses: choice.losses.clone(),
                cautions: choice.cautions.clone(),
                lost_slots: choice.lost_slots.clone(),
                missing_slots: choice.missing_slots.clone(),
            };
            let previewed = self.carry_out(&plan, own, &sources);
            let rows = self.settle(&previewed);
            self.check_rows(&preview, &rows);
            self.check_handed_over(&preview, &previewed, &rows);
            self.check_entries(&preview, &previewed);
            if own.is_complete(&self.history) {
                let names_entries = choice.losses.iter().any(|loss| loss.starts_with("group"));
                let names_rows = SLOTS.iter().any(|slot| choice.lost_slots.contains(*slot));
                assert!(!names_entries && !names_rows, "a false alarm: {choice:#?}");
                assert!(comparison.best.is_some() || !choice.losses.is_empty(), "nothing is recommended");
                self.situations.reach("a directory has everything");
            }
            if comparison.best == Some(position) {
                self.check_recommendation(&preview, &previewed, own);
            }
            if !sources.is_empty() {
                plan.apply_overrides(
                    plans_that_keep_rows(&own.examination, &examinations(&sources)),
                    &own.examination.dir,
                );
                self.check_rows_are_no_older(&self.carry_out(&plan, own, &sources), &rows);
            }
        }
    }

    /// The recommended directory lacks no write that another one has.
    fn check_recommendation(&self, preview: &Preview, cluster: &NewCluster<'_>, own: &Directory) {
        for replica in self.others(own).into_iter().flat_map(|other| other.replicas.values()) {
            let loses_write = self.lost_entries(replica, cluster).iter().any(|point| point.is_write());
            assert!(!loses_write, "the recommendation loses writes of {replica:?}: {preview:#?}");
        }
        for slot in SLOTS {
            let loses_rows =
                preview.says("would start empty", slot) || preview.says("may have newer rows", slot);
            assert!(!loses_rows, "the recommendation loses slot {slot}: {preview:#?}");
        }
        if !preview.losses.is_empty() {
            self.situations.reach("the recommendation loses only steps of a move");
        }
    }

    fn check_rows_are_no_older(&self, cluster: &NewCluster<'_>, before: &BTreeMap<u16, u32>) {
        let rows = self.settle(cluster);
        for slot in SLOTS {
            assert!(
                rows.get(&slot) >= before.get(&slot),
                "slot {slot} gets older rows than the preview has assumed"
            );
        }
    }

    fn check_combination(&self) {
        let all: Vec<&Directory> = self.directories.iter().collect();
        let Ok(combination) = Combination::of_examined(&examinations(&all)) else {
            assert!(
                all.iter().all(|directory| directory.replicas[&0].states().is_empty()),
                "a combination is refused"
            );
            return;
        };
        let own = all[combination.target];
        assert_eq!(own.examination.dir, combination.dir);
        let others = self.others(own);
        let mut plan = RecoveryPlan::of(&own.examination, &examinations(&others));
        plan.apply_overrides(combination.taken.clone(), &own.examination.dir);
        let cluster = self.carry_out(&plan, own, &others);
        let origins = cluster.range(1..).map(|(group, kept)| (*group, kept.origin.examination.dir.clone()));
        assert_eq!(combination.groups, origins.collect(), "the preview names other directories");

        let preview = Preview {
            changes: plan.describe(),
            losses: combination.losses.clone(),
            cautions: combination.cautions.clone(),
            lost_slots: combination.lost_slots.clone(),
            missing_slots: combination.missing_slots.clone(),
        };
        let rows = self.settle(&cluster);
        self.check_rows(&preview, &rows);
        self.check_handed_over(&preview, &cluster, &rows);
        self.check_entries(&preview, &cluster);
        for (directory, replica) in self.replicas() {
            let Some(usable_index) = replica.states().last() else { continue };
            let kept = cluster.get(&replica.group).expect("a combination has every usable group");
            let is_replaced_by_older = replica.id_at(usable_index) > Some(kept.last);
            if is_replaced_by_older {
                let skipped =
                    &self.history.log(replica.group)[..=usable_index.min(replica.last_true) as usize];
                let mut skipped = skipped.iter().skip(kept.point.entry.log_id.index as usize + 1);
                assert!(!skipped.any(Point::is_write), "the combination loses writes of {replica:?}");
                self.situations.reach("a combination prefers an older replica");
            }
            let has_lost_rows =
                SLOTS.iter().any(|slot| replica.newest_rows(&self.history, *slot) > rows.get(slot).copied());
            if std::ptr::eq(directory, kept.origin) {
                continue;
            }
            if std::ptr::eq(directory, own) && (has_lost_rows || is_replaced_by_older) {
                assert!(
                    combination.needs_safety_copy(),
                    "{replica:?} is replaced without a copy: {preview:#?}"
                );
                self.situations.reach("a replaced replica has rows that the new cluster lacks");
            }
            if has_lost_rows && !replica.is_state_corrupt {
                self.check_rows_are_saved(&preview, directory, replica, &rows);
            }
        }
    }

    /// A combination writes the rows that it cannot use to a file.
    fn check_rows_are_saved(
        &self,
        preview: &Preview,
        directory: &Directory,
        replica: &Replica,
        rows: &BTreeMap<u16, u32>,
    ) {
        let file = format!("set-aside-rows-group-{}-", replica.group);
        for slot in SLOTS {
            if replica.newest_rows(&self.history, slot) > rows.get(&slot).copied() {
                let mut cautions = preview.cautions.iter().filter(|caution| caution.contains(&file));
                let is_saved =
                    cautions.any(|caution| caution.contains(&directory.name()) && names_slot(caution, slot));
                assert!(is_saved, "slot {slot} of {replica:?} is not written to a file: {preview:#?}");
                self.situations.reach("unused rows are written to a file");
            }
        }
    }
}

fn run(seed: u64, situations: &Situations) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let history = History::draw(&mut rng);
    let mut directories = Vec::new();
    for node in 1..=*[1, 2, 2, 2, 2, 2, 2, 3, 3, 3].choose(&mut rng).unwrap() {
        directories.push(Directory::draw(&mut rng, &history, node, situations));
    }
    let case = Case { history, directories, situations };
    case.check_each_choice();
    case.check_combination();
}

#[test]
fn a_recovery_keeps_everything_that_a_disk_has_or_its_preview_names_the_loss() {
    let required = [
        "a survivor in phase Unchecked",
        "a survivor in phase Resting",
        "a survivor in phase Staged",
        "a survivor in phase Planned",
        "a survivor in phase Declined",
        "a survivor in phase Frozen",
        "a survivor in phase Arriving",
        "a survivor in phase Served",
        "a survivor in phase Recorded",
        "a survivor in phase Dropped",
        "a group is abandoned",
        "a state is taken from another directory",
        "an entry is repaired from another directory",
        "a log is truncated",
        "two groups have different rows of a slot",
        "a slot gets older rows",
        "a slot is emptied",
        "no directory has a slot",
        "frozen rows are served again",
        "a directory has everything",
        "the recommendation loses only steps of a move",
        "a combination prefers an older replica",
        "a replaced replica has rows that the new cluster lacks",
        "unused rows are written to a file",
    ];
    for_each_seed(0..100, &required, run);
}
