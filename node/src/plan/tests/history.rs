//! Generates the true history of a cluster whose slots move, for the model tests of recoveries.
//!
//! The logs are made with the real steps of a move. Beside each entry, the history keeps the rows that the group really
//! has, as the number of writes to each slot. Of two copies of a slot, the one with more writes is newer.
//!
//! Only a few slots are served, because the decisions take time for each one. To them, all others are missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use openraft_adapters::{Entry, EntryPayload, PlanEdit, PlanTable, codec};
use openraft_client::{SlotMap, SlotSet};
use openraft_engine::LogId;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};

use crate::base::any_types::AnyTypes;
use crate::plan::decide::move_steps::Shipment;
use crate::plan::decide::recovered;
use crate::plan::stored::copies::SlotCopy;
use crate::plan::stored::copying::{Position, Staged};
use crate::plan::stored::layout::Layout;
use crate::plan::stored::messages::Survey;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::owned_slots::{Content, OWNED_SLOTS, OwnedSlots, RowChange};

/// The groups that can own slots. Group 3 starts without any.
pub(crate) const GROUPS: [u64; 3] = [1, 2, 3];
/// The first half starts in group 1, and the second half in group 2.
pub(crate) const SLOTS: [u16; 6] = [0, 1, 2, 9_000, 9_001, 9_002];

/// How far the current move has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The groups do not check keys yet.
    Unchecked,
    Resting,
    /// The target has an early copy of some rows.
    Staged,
    Planned,
    Declined,
    Frozen,
    /// The target has some of the frozen rows.
    Arriving,
    /// The target serves the slots.
    Served,
    /// The plan names the target.
    Recorded,
    /// The source has deleted the rows.
    Dropped,
}

/// An entry, and the state of its group after it.
#[derive(Clone)]
pub(crate) struct Point {
    pub(crate) entry: Arc<Entry<AnyTypes>>,
    pub(crate) table: PlanTable,
    /// The slots of which the group has all rows, each with the number of writes that they include.
    pub(crate) rows: BTreeMap<u16, u32>,
    /// The slots of which it has only some rows.
    pub(crate) partial: BTreeSet<u16>,
}

impl Point {
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.entry.payload, EntryPayload::Normal(_))
    }

    pub(crate) fn survey(&self) -> Survey {
        let applied = self.entry.log_id.index;
        Survey { row: self.table.get(OWNED_SLOTS).cloned(), applied, has_tables: true, ..Survey::default() }
    }

    pub(crate) fn owned_slots(&self) -> OwnedSlots {
        self.survey().owned_slots().expect("the group checks keys")
    }

    /// What a group that is recovered with this state serves under `layout`. Fails if it serves partial rows, or forgets
    /// any that it has.
    pub(crate) fn served_after_recovery(&self, layout: &Layout, group: u64) -> SlotSet {
        let survey = Survey { cut: 1, ..self.survey() };
        let mut owned_slots = recovered::reconciled(layout, group, &survey, 0);
        assert_eq!(owned_slots.cut, survey.cut, "the group would go on refusing all keys");
        let Some(copies) = SlotCopy::in_table(&self.table) else { return owned_slots.served };
        let (leftovers, emptied) = recovered::sort_out(copies, &mut owned_slots);
        let left_over = SlotCopy::slots(&leftovers, |_| true);
        for slot in self.rows.keys() {
            assert!(!emptied.contains(*slot), "group {group} deletes the rows of slot {slot}");
            let is_tracked = owned_slots.whole().contains(*slot) != left_over.contains(*slot);
            assert!(is_tracked, "group {group} must either own slot {slot} or list it as a leftover");
        }
        for slot in &self.partial {
            assert!(!owned_slots.served.contains(*slot), "group {group} serves a part of slot {slot}");
            let is_tracked = emptied.contains(*slot)
                || left_over.contains(*slot)
                || owned_slots.arriving().contains(*slot);
            assert!(is_tracked, "group {group} forgets that it has only a part of slot {slot}");
        }
        owned_slots.served
    }
}

/// The cluster at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) phase: Phase,
    /// The index of the last entry of each group, including group 0.
    last: [u64; 4],
}

impl Moment {
    pub(crate) fn last_index(&self, group: u64) -> u64 {
        self.last[group as usize]
    }
}

pub(crate) struct History {
    /// Indexed by group, and then by log index.
    logs: [Vec<Point>; 4],
    /// There is one after each entry. The disaster strikes at the last one.
    pub(crate) moments: Vec<Moment>,
    phase: Phase,
    /// The chance of one more write. Without writes, an older replica can stand in for a later one.
    write_rate: f64,
}

/// Shows the logs if a test fails.
impl Drop for History {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for group in GROUPS {
            for point in self.log(group) {
                let slots = point.survey().owned_slots().map(|owned_slots| {
                    format!(
                        "epoch {}, serves {}, has {}",
                        owned_slots.epoch,
                        owned_slots.served,
                        owned_slots.whole()
                    )
                });
                let kind = if point.is_write() { "write" } else { "edit" };
                eprintln!("group {group}, {kind} {}: {slots:?}, rows {:?}", point.entry.log_id, point.rows);
            }
        }
    }
}

impl History {
    pub(crate) fn draw(rng: &mut SmallRng) -> Self {
        let mut history = Self::begin(*[0.05, 0.2, 0.4].choose(rng).unwrap());
        for group in GROUPS {
            let served = history.tip(group).rows.keys().map(|slot| *slot..=*slot).collect();
            let owned_slots = OwnedSlots { served, limits_rows: true, ..OwnedSlots::default() };
            history.edit(rng, group, &owned_slots, &RowChange::default());
        }
        history.enter(rng, Phase::Resting);
        let mut last_move_begins = 0;
        for _ in 0..rng.random_range(1..=4) {
            last_move_begins = history.moments.len();
            history.run_move(rng);
        }
        let end = if rng.random_ratio(1, 4) {
            history.moments.len() - 1
        } else {
            rng.random_range(last_move_begins..history.moments.len())
        };
        history.moments.truncate(end + 1);
        for (log, last) in history.logs.iter_mut().zip(history.moments[end].last) {
            log.truncate(last as usize + 1);
        }
        history
    }

    fn begin(write_rate: f64) -> Self {
        let layout =
            Layout { slots: SlotMap::even(2), replicas: 3, begun_by: None, is_adopted: false, moves: None };
        let layout = layout.with_moves(|_| ()).with_groups(3);
        let first_id = LogId::new(1, 1, 0);
        let empty = Point {
            entry: Arc::new(Entry::new(first_id, EntryPayload::Blank)),
            table: PlanTable::default(),
            rows: BTreeMap::new(),
            partial: BTreeSet::new(),
        };
        let mut logs: [Vec<Point>; 4] = std::array::from_fn(|_| vec![empty.clone()]);
        let edits = PlanEdit::encode(&[layout.edit(&empty.table)]);
        logs[0][0].table.apply(0, &edits);
        logs[0][0].entry = Arc::new(Entry::changing_plan(first_id, edits.into()));
        for slot in SLOTS {
            logs[layout.slots.group_of(slot) as usize][0].rows.insert(slot, 0);
        }
        let phase = Phase::Unchecked;
        Self { logs, moments: vec![Moment { phase, last: [0; 4] }], phase, write_rate }
    }

    pub(crate) fn log(&self, group: u64) -> &[Point] {
        &self.logs[group as usize]
    }

    pub(crate) fn point(&self, group: u64, index: u64) -> &Point {
        &self.log(group)[index as usize]
    }

    pub(crate) fn tip(&self, group: u64) -> &Point {
        self.log(group).last().unwrap()
    }

    pub(crate) fn layout(&self) -> Layout {
        Layout::of(&self.tip(0).table).unwrap()
    }

    /// Draws the moment up to which a survivor has followed. It is often the last one, or shortly before that.
    pub(crate) fn draw_moment(&self, rng: &mut SmallRng) -> Moment {
        // Groups that do not check keys have thousands of slots, which makes them slow to judge.
        let first = if rng.random_ratio(1, 10) { 0 } else { GROUPS.len() };
        let moments = &self.moments[first..];
        let lag = match rng.random_range(0..4) {
            0 => 0,
            1 => rng.random_range(0..6),
            _ => rng.random_range(0..moments.len()),
        };
        moments[(moments.len() - 1).saturating_sub(lag)]
    }

    fn run_move(&mut self, rng: &mut SmallRng) {
        let moving = self.draw_move(rng);
        let is_copied_early = rng.random_ratio(1, 3);
        if is_copied_early {
            self.stage(rng, &moving);
        }
        let epoch = self.layout().epoch() + 1;
        let planned = self.layout().with_moves(|moves| {
            moves.epoch = epoch;
            moves.current = Some(moving);
        });
        self.set_layout(rng, &planned);
        self.enter(rng, Phase::Planned);
        if !is_copied_early && rng.random_ratio(1, 6) {
            let declined = self.tip(moving.from).owned_slots().declining(epoch);
            self.edit(rng, moving.from, &declined, &RowChange::default());
            self.enter(rng, Phase::Declined);
        } else {
            self.hand_over(rng, epoch, &moving);
        }
        self.set_layout(rng, &self.layout().with_moves(|moves| moves.current = None));
        self.enter(rng, Phase::Resting);
    }

    /// Slots often move again, so that several groups have had them.
    fn draw_move(&self, rng: &mut SmallRng) -> SlotMove {
        let owners = self.layout().slots;
        let first = *[0, 0, 0, 1, 9_000, 9_001].choose(rng).unwrap();
        let from = owners.group_of(first);
        let last = if owners.group_of(first + 1) == from && rng.random() { first + 1 } else { first };
        let to = GROUPS.into_iter().filter(|group| *group != from).choose(rng).unwrap();
        SlotMove { first, last, from, to }
    }

    fn stage(&mut self, rng: &mut SmallRng, moving: &SlotMove) {
        if self.layout().epoch() == 0 {
            self.set_layout(rng, &self.layout().with_moves(|moves| moves.epoch = 1));
        }
        let staged = Staged { slots: moving.slots(), journal: 1, cut: 0, at: Position::first(), mark: 1 };
        let source = self.tip(moving.from).owned_slots();
        let target = self.tip(moving.to).owned_slots().staging(self.layout().epoch(), &source, staged);
        self.edit(rng, moving.to, &target, &RowChange::default()).partial.extend(moving.range());
        self.enter(rng, Phase::Staged);
    }

    fn hand_over(&mut self, rng: &mut SmallRng, epoch: u64, moving: &SlotMove) {
        let frozen = self.tip(moving.from).owned_slots().frozen(epoch, moving);
        self.edit(rng, moving.from, &frozen, &RowChange { needs_all_slotted: true, ..RowChange::default() });
        self.enter(rng, Phase::Frozen);

        self.send_piece(rng, epoch, moving, 0).partial.extend(moving.range());
        self.enter(rng, Phase::Arriving);

        let source_rows = self.tip(moving.from).rows.clone();
        let target = self.send_piece(rng, epoch, moving, 1);
        target.partial.clear();
        target.rows.extend(source_rows.range(moving.range()));
        self.enter(rng, Phase::Served);

        self.set_layout(rng, &self.layout().with_owner(moving));
        self.enter(rng, Phase::Recorded);

        let (dropped, deletion) = self.tip(moving.from).owned_slots().dropped(moving);
        self.edit(rng, moving.from, &dropped, &deletion)
            .rows
            .retain(|slot, _| !moving.range().contains(slot));
        self.enter(rng, Phase::Dropped);
    }

    /// The rows of a move are two bytes long, and travel in two pieces.
    fn send_piece(&mut self, rng: &mut SmallRng, epoch: u64, moving: &SlotMove, offset: u64) -> &mut Point {
        let content = Content { length: 2, checksum: 0 };
        let shipment = Shipment::of(epoch, moving, &self.tip(moving.from).survey(), content);
        let target = self.tip(moving.to);
        let (owned_slots, change) =
            shipment.piece(&target.survey(), &target.owned_slots(), offset, Bytes::from("x"));
        self.edit(rng, moving.to, &owned_slots, &change)
    }

    /// The last entry has begun `phase`. Clients may write during it.
    fn enter(&mut self, rng: &mut SmallRng, phase: Phase) {
        self.phase = phase;
        self.moments.last_mut().unwrap().phase = phase;
        while rng.random_bool(self.write_rate) {
            let slot = *[0, 0, 0, 1, 2, 9_000, 9_001, 9_002].choose(rng).unwrap();
            let server =
                GROUPS.into_iter().find(|group| self.tip(*group).owned_slots().served.contains(slot));
            if let Some(group) = server {
                let entry = write_entry(self.draw_next_id(rng, group));
                *self.append(group, entry).rows.get_mut(&slot).unwrap() += 1;
            }
        }
    }

    fn set_layout(&mut self, rng: &mut SmallRng, layout: &Layout) {
        let edit = layout.edit(&self.tip(0).table);
        self.append_edits(rng, 0, &[edit]);
    }

    fn edit(
        &mut self,
        rng: &mut SmallRng,
        group: u64,
        owned_slots: &OwnedSlots,
        change: &RowChange,
    ) -> &mut Point {
        let edits = self.tip(group).survey().edits(owned_slots, change);
        self.append_edits(rng, group, &edits)
    }

    fn append_edits(&mut self, rng: &mut SmallRng, group: u64, edits: &[PlanEdit]) -> &mut Point {
        let log_id = self.draw_next_id(rng, group);
        let edits = PlanEdit::encode(edits);
        let point = self.append(group, Entry::changing_plan(log_id, edits.clone().into()));
        assert!(!point.table.apply(log_id.index, &edits).is_empty(), "the edit had no effect");
        point
    }

    fn draw_next_id(&self, rng: &mut SmallRng, group: u64) -> LogId<u64> {
        let last = self.tip(group).entry.log_id;
        let term = if rng.random_ratio(1, 4) { last.leader_id.term + 1 } else { last.leader_id.term };
        LogId::new(term, 1, last.index + 1)
    }

    fn append(&mut self, group: u64, entry: Entry<AnyTypes>) -> &mut Point {
        let mut last = self.moments.last().unwrap().last;
        last[group as usize] = entry.log_id.index;
        self.moments.push(Moment { phase: self.phase, last });
        let point = Point { entry: Arc::new(entry), ..self.tip(group).clone() };
        let log = &mut self.logs[group as usize];
        log.push(point);
        log.last_mut().unwrap()
    }
}

pub(crate) fn write_entry(log_id: LogId<u64>) -> Entry<AnyTypes> {
    Entry::new(log_id, EntryPayload::Normal(codec::decode_value(&[]).unwrap()))
}

/// Whether the first list of slots in `sentence`, such as "slots 0-1, 9000", contains `slot`.
pub(crate) fn names_slot(sentence: &str, slot: u16) -> bool {
    let lowercase = sentence.to_lowercase();
    let Some((_, list)) = lowercase.split_once("slots ") else { return false };
    for word in list.split(' ') {
        let range = word.trim_end_matches([',', ':']);
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let Ok(first) = first.parse::<u16>() else { return false };
        if (first..=last.parse().unwrap()).contains(&slot) {
            return true;
        }
    }
    false
}
