//! Directories that have seen different parts of a move. Group 1 starts with the `LOW` slots, and group 2 with the rest.

mod unchecked;

use std::ops::RangeInclusive;

use openraft_adapters::{Entry, EntryPayload, PlanEdit, PlanTable, codec};
use openraft_client::{SlotMap, SlotSet};

use super::*;
use crate::offline::examination::group::StateExamination;
use crate::offline::examination::history::Replay;
use crate::offline::recovery::slots::plans_that_keep_rows;
use crate::plan::stored::losses::Gap;
use crate::plan::stored::owned_slots::{OWNED_SLOTS, OwnedSlots, Transit};

type Slots = RangeInclusive<u16>;

const LOW: Slots = 0..=999;
const HIGH: Slots = 1000..=16_383;
/// The part of `HIGH` that moves, and the part that stays.
const MOVED: Slots = 1000..=1999;
const STAYING: Slots = 2000..=16_383;

/// A replica's log, and the table to which it leads.
#[derive(Clone)]
struct Log(GroupExamination, PlanTable, OwnedSlots);

impl Log {
    fn serving(group: u64, slots: SlotSet) -> Self {
        let start =
            Self(log(group, 0).named(&group.to_string()), PlanTable::default(), OwnedSlots::default());
        start.edit(|owned_slots| owned_slots.served = slots)
    }

    fn next(&mut self) -> LogId<u64> {
        *self.0.last_log_id.insert(id(1, self.0.last_log_id.unwrap().index + 1))
    }

    fn edit(mut self, change: impl FnOnce(&mut OwnedSlots)) -> Self {
        change(&mut self.2);
        let edits = PlanEdit::encode(&[self.1.edit(OWNED_SLOTS, Some(codec::encode_value(&self.2)))]);
        let log_id = self.next();
        self.1.apply(log_id.index, &edits);
        self.0.history.record_entry(&Entry::changing_plan(log_id, edits.into()));
        self
    }

    /// Appends an edit that has no effect, because its author had read an outdated table.
    fn stale_edit(mut self, change: impl FnOnce(&mut OwnedSlots)) -> Self {
        let mut proposed = self.2.clone();
        change(&mut proposed);
        let edit = PlanTable::default().edit(OWNED_SLOTS, Some(codec::encode_value(&proposed)));
        let entry = Entry::changing_plan(self.next(), PlanEdit::encode(&[edit]).into());
        self.0.history.record_entry(&entry);
        self
    }

    fn write(mut self) -> Self {
        let entry = Entry::new(self.next(), EntryPayload::Normal(codec::decode_value(&[]).unwrap()));
        self.0.history.record_entry(&entry);
        self
    }

    fn hand_over(self, epoch: u64, slots: SlotSet) -> Self {
        self.edit(|owned_slots| {
            owned_slots.epoch = epoch;
            owned_slots.served = &owned_slots.served - &slots;
            owned_slots.transit = Transit::Leaving(slots);
        })
    }

    fn take_over(self, epoch: u64, slots: SlotSet) -> Self {
        self.edit(|owned_slots| {
            owned_slots.epoch = epoch;
            owned_slots.served = &owned_slots.served | &slots;
        })
    }

    /// Hands `slots` over, and deletes their rows.
    fn pass_on(self, epoch: u64, slots: SlotSet) -> Self {
        self.hand_over(epoch, slots).drop_frozen()
    }

    fn drop_frozen(self) -> Self {
        self.edit(|owned_slots| owned_slots.transit = Transit::None)
    }

    fn freeze(self, epoch: u64) -> Self {
        self.hand_over(epoch, MOVED.into())
    }

    fn give(self, epoch: u64) -> Self {
        self.pass_on(epoch, MOVED.into())
    }

    fn receive(self, epoch: u64) -> Self {
        self.take_over(epoch, MOVED.into())
    }

    /// A snapshot replaces all its entries.
    fn compact(mut self) -> Self {
        let last = self.0.last_log_id.unwrap().index;
        self.0 = self.0.with_snapshot(last).purged(last);
        self.0.history = Default::default();
        (self.0.history.base, self.0.history.no_writes_from) =
            (Some(Replay::at(self.0.snapshot, self.1.clone())), last + 1);
        self
    }

    /// Its state has applied all its entries, and the log still has them.
    fn applied(mut self) -> Self {
        self.0.snapshot = self.0.last_log_id;
        self.0.history.base = Some(Replay::at(self.0.snapshot, self.1.clone()));
        self
    }

    fn with_corrupt_state(mut self) -> Self {
        let applied = self.0.snapshot.expect("it has a state").index;
        self.0 = self.0.with_damaged_snapshot(applied);
        self.0.history.base = None;
        self
    }

    fn damaged(mut self, entries: Range<u64>) -> Self {
        self.0.history.no_writes_from = self.0.history.no_writes_from.max(entries.end);
        Self(self.0.damaged(entries), self.1, self.2)
    }
}

fn target() -> Log {
    Log::serving(1, LOW.into()).write()
}

fn source() -> Log {
    Log::serving(2, HIGH.into()).write()
}

fn third() -> Log {
    Log::serving(3, SlotSet::default())
}

/// Its group 0 ends with the entry `plan`.
fn node<const N: usize>(name: &str, plan: u64, logs: [Log; N]) -> Examination {
    dir(name, [log(0, plan)].into_iter().chain(logs.map(|log| log.0)).collect::<Vec<_>>())
}

fn before() -> Examination {
    node("a", 5, [target(), source()])
}

fn both(dirs: &[Examination]) -> (Comparison, Combination) {
    let dirs: Vec<_> = dirs.iter().collect();
    (Comparison::of_examined(&dirs), Combination::of_examined(&dirs).unwrap())
}

#[test]
fn a_directory_from_before_a_move_is_recommended_if_nothing_was_written_since() {
    let (compared, _) = both(&[before(), node("b", 9, [source().give(1)])]);
    assert_eq!(compared.best, Some(0), "{compared:#?}");
    let [older, later] = &compared.choices[..] else { panic!() };
    assert!(older.lost_slots.is_empty() && older.cautions.concat().contains("no application writes"));
    assert_eq!(later.lost_slots, (0..=1999).into());
    assert!(later.losses[0].starts_with("slots 0-1999 would start empty, although a has their rows"));
}

#[test]
fn a_directory_that_is_ahead_in_every_group_is_not_recommended_if_it_lacks_the_moved_rows() {
    let (compared, _) = both(&[node("b", 9, [target(), source().give(1)]), before()]);
    assert_eq!((compared.best, &compared.choices[0].lost_slots), (Some(1), &MOVED.into()));
}

#[test]
fn a_combination_takes_the_latest_source_that_still_has_the_rows() {
    let frozen = node("c", 7, [source().freeze(1)]);
    let dirs = [before(), node("b", 9, [source().give(1)]), frozen];
    assert_eq!(combined(&dirs[..2]), ("baa".to_owned(), Vec::new()));
    assert_eq!(combined(&dirs), ("bac".to_owned(), Vec::new()));
    let (_, combination) = both(&dirs);
    assert!(combination.needs_safety_copy() && combination.cautions[0].starts_with("group 2 is taken from"));
}

#[test]
fn a_combination_takes_the_later_source_if_the_target_has_the_rows() {
    let dirs = [before(), node("b", 9, [source().give(1)]), node("c", 7, [target().receive(1).write()])];
    assert_eq!(combined(&dirs), ("bcb".to_owned(), Vec::new()));
}

#[test]
fn an_older_source_never_replaces_entries_that_may_be_writes() {
    for later in [source().write().give(1), source().give(1).write(), source().give(1).compact()] {
        let (compared, combination) = both(&[before(), node("b", 9, [later])]);
        assert_eq!((compared.best, &combination.groups[&2]), (None, &"b".into()));
        assert_eq!(combination.lost_slots, MOVED.into());
        assert!(combination.losses[0].ends_with("they stay in that directory, so keep it"));
        let older = &compared.choices[0];
        assert!(
            older.lost_slots == STAYING.into() && older.cautions.concat().contains("slots 1000-1999 may")
        );
    }
}

#[test]
fn lost_rows_in_the_directory_that_becomes_the_node_are_copied_aside() {
    let (_, combination) = both(&[before(), node("b", 4, [source().give(1).write()])]);
    assert!(combination.needs_safety_copy() && combination.losses[0].contains("set-aside-before-recovery"));
}

#[test]
fn part_of_a_move_is_written_to_a_file_unless_the_new_cluster_has_all_its_rows() {
    let transit = Transit::Arriving { slots: MOVED.into(), content: Default::default(), received: 1 };
    let partly = || target().edit(|it| (it.epoch, it.transit) = (1, transit.clone()));
    let arrived = partly().edit(|it| it.transit = Transit::None).receive(1);
    for (later, is_saved) in [(arrived.clone(), false), (arrived.give(2), true)] {
        let mut behind = node("b", 5, [partly()]);
        behind.groups[1].state = Some(StateExamination { is_used: true, ..Default::default() });
        let (_, combination) = both(&[node("a", 9, [later.compact()]), behind]);
        let announces_file = |caution: &String| caution.contains("b has of slots 1000-1999 are written to");
        assert_eq!(combination.cautions.iter().any(announces_file), is_saved, "{combination:#?}");
    }
}

#[test]
fn an_older_source_is_not_taken_if_that_loses_rows_which_arrived_later() {
    let later = source().give(1).edit(|it| (it.epoch, it.served) = (2, &it.served | &LOW.into()));
    let (_, combination) = both(&[node("a", 5, [source()]), node("b", 9, [later])]);
    assert_eq!((&combination.groups[&2], combination.lost_slots), (&"b".into(), MOVED.into()));
}

#[test]
fn rows_that_arrived_count_as_newer_unless_every_log_on_their_way_shows_no_write() {
    let lost = |others: &[Examination]| both(&[&[before()], others].concat()).0.choices[0].lost_slots.clone();
    let (arrived, gone) = (node("b", 9, [target().receive(2)]), node("c", 9, [source().give(1)]));
    let via = |log: Log| node("d", 9, [log.give(2)]);
    assert_eq!(lost(std::slice::from_ref(&arrived)), MOVED.into());
    assert_eq!(lost(&[arrived.clone(), gone.clone()]), MOVED.into());
    assert_eq!(lost(&[arrived.clone(), gone.clone(), via(third().receive(1).write())]), MOVED.into());
    assert_eq!(lost(&[arrived, gone, via(third().receive(1))]), SlotSet::default());
}

#[test]
fn the_writes_of_a_target_are_newer_than_the_frozen_rows_of_the_same_move() {
    let frozen = || node("a", 5, [target(), source().freeze(1)]);
    let lost = |later: Log| both(&[frozen(), node("b", 9, [later])]).0.choices[0].lost_slots.clone();
    assert_eq!(lost(target().receive(1)), SlotSet::default());
    assert_eq!(lost(target().receive(1).write()), (0..=1999).into());
}

#[test]
fn slots_that_no_directory_has_are_named() {
    let (compared, combination) = both(&[node("a", 9, [target(), source().give(1).compact()])]);
    assert_eq!([&compared.choices[0].missing_slots, &combination.missing_slots], [&MOVED.into(); 2]);
    assert!(compared.choices[0].cautions[0].starts_with("no directory has the rows of slots 1000-1999"));
}

#[test]
fn a_truncated_log_has_the_slots_of_its_last_kept_entry() {
    let cut = || node("a", 9, [target().write().receive(1).damaged(3..4), source().give(1)]);
    let alone = both(&[cut()]).0.choices.remove(0);
    assert!(alone.missing_slots == MOVED.into() && alone.cautions.concat().contains("slots 0-999 may lose"));
    let (compared, _) = both(&[cut(), node("b", 5, [target().write()])]);
    assert!(compared.best == Some(0) && compared.choices[0].cautions.is_empty(), "{compared:#?}");
}

#[test]
fn a_repeated_combination_does_not_continue_its_older_source_from_a_later_snapshot() {
    let mut own = before();
    own.groups[0].fault = Some(LogFault::SetBack);
    let later = source().give(1).applied();
    let (compared, combination) = both(&[own, node("b", 4, [later])]);
    assert_eq!(compared.choices[0].lost_slots, MOVED.into());
    assert!(combination.losses.is_empty(), "{combination:#?}");
    assert!(matches!(&combination.taken[&2], GroupPlan::Kept(kept) if kept.snapshot == SnapshotStep::Keep));
}

#[test]
fn slots_that_cannot_be_read_are_not_reported_as_safe() {
    let mut unread = target().compact();
    unread.0.history.base = None;
    let (compared, _) = both(&[node("a", 5, [unread, source()]), node("b", 9, [source().give(1)])]);
    assert!(compared.best.is_none() && compared.choices[0].cautions[0].contains("group 1 cannot be read"));
}

/// Whether the choice of the first directory, and the combination, warn that `MOVED` may be stale.
fn warn_of_stale_rows(dirs: &[Examination]) -> [bool; 2] {
    let (compared, combination) = both(dirs);
    [&compared.choices[0].cautions, &combination.cautions]
        .map(|cautions| cautions.concat().contains("slots 1000-1999 were handed to another group"))
}

#[test]
fn slots_that_were_given_away_are_named_unless_the_target_shows_no_write() {
    let gone = || node("b", 9, [source().give(1)]);
    assert_eq!(warn_of_stale_rows(&[before(), gone()]), [true; 2]);
    assert_eq!(warn_of_stale_rows(&[before(), gone(), node("c", 7, [source().freeze(1)])]), [true; 2]);
    assert_eq!(warn_of_stale_rows(&[before(), gone(), node("c", 7, [target().receive(1)])]), [false; 2]);
}

#[test]
fn slots_that_arrive_in_a_truncated_or_abandoned_target_are_named() {
    for index in [3, 0] {
        let corrupt = target().write().receive(1).write().damaged(index..index + 1);
        assert_eq!(warn_of_stale_rows(&[node("a", 5, [corrupt, source()])]), [true; 2], "entry {index}");
    }
}

#[test]
fn slots_that_a_later_plan_assigns_elsewhere_are_named() {
    let owners = BTreeMap::from([(1_u64, SlotSet::from(0..=1999)), (2, SlotSet::from(STAYING))]);
    // The stored layout of a plan that began with two groups, at epoch 1 and with no move under way.
    let moves = (2_u16, None::<u8>, 1_u64, [0_u8; 6]);
    let layout = (SlotMap::of_owners(2, &owners), 3_u8, None::<u8>, false, moves);
    let (mut own, mut table) = (before(), PlanTable::default());
    let edits = PlanEdit::encode(&[table.edit((0, 0), Some(codec::encode_value(&layout)))]);
    table.apply(3, &edits);
    own.groups[0].history.base = Some(Replay::at(Some(id(1, 3)), table));
    assert_eq!(warn_of_stale_rows(std::slice::from_ref(&own)), [false; 2], "it is the only voter");
    own.groups[0].members.push(MemberStatus { id: 2, voter: true, ..MemberStatus::default() });
    assert_eq!(warn_of_stale_rows(&[own]), [true; 2]);
}

#[test]
fn a_repeated_recovery_of_one_directory_keeps_its_older_source_unless_that_loses_writes() {
    let plans = |later: Log| {
        let mut own = before();
        own.groups[0].fault = Some(LogFault::SetBack);
        plans_that_keep_rows(&own, &[&node("b", 4, [later.applied()])])
    };
    let older = plans(source().give(1));
    assert!(matches!(&older[&2], GroupPlan::Kept(kept) if kept.snapshot == SnapshotStep::Keep));
    assert!(plans(source().give(1).write()).is_empty());
}

#[test]
fn an_older_source_is_not_taken_if_a_lost_slot_would_fall_further_back() {
    let later = source().give(1).edit(|it| (it.epoch, it.served) = (2, &it.served | &LOW.into()));
    let newest = third().edit(|it| (it.epoch, it.served) = (3, SlotSet::from(LOW)));
    let emptied = newest.clone().write().edit(|it| (it.epoch, it.served) = (4, SlotSet::default()));
    let dirs = [before(), node("b", 9, [later]), node("c", 5, [newest]), node("d", 5, [emptied])];
    let (_, combination) = both(&dirs);
    assert_eq!(combination.groups[&2], PathBuf::from("b"));
    assert_eq!(combination.lost_slots, SlotSet::from(0..=1999));
}

#[test]
fn the_refusal_to_copy_an_older_state_names_the_slots_and_the_alternatives() {
    let (mut older, later) = (before(), node("b", 9, [target(), source().give(1)]));
    older.groups[2].state = Some(Default::default());
    let refusal = Combination::of_examined(&[&older, &later]).unwrap_err().to_string();
    for part in ["only the application can copy", "slots 1000-1999", "recover a without --combine"] {
        assert!(refusal.contains(part), "{refusal}");
    }
}

#[test]
fn the_writes_of_a_target_are_newer_than_frozen_rows_even_if_a_later_replica_has_passed_them_on() {
    let written = || target().receive(1).write();
    let dirs = [node("a", 9, [written().give(2), source().freeze(1)]), node("b", 5, [written()])];
    let (compared, combination) = both(&dirs);
    assert_eq!(compared.choices[0].lost_slots, MOVED.into());
    assert_eq!(combination.groups[&1], PathBuf::from("b"));
    assert!(combination.lost_slots.is_empty(), "{combination:#?}");
}

#[test]
fn rows_that_a_repaired_entry_deletes_are_not_reported_as_missing() {
    // The state has applied the write. Entries 3 and 4, which freeze and delete the slots, are corrupt.
    let mut corrupt = source().compact();
    let intact = corrupt.clone().give(1);
    corrupt.0.last_log_id = intact.0.last_log_id;
    corrupt.0.state = Some(StateExamination { examined: true, is_used: true, ..Default::default() });
    let dirs = [node("a", 9, [target(), source().give(1)]), node("b", 5, [corrupt.damaged(3..5)])];
    let (_, combination) = both(&dirs);
    assert_eq!(combination.lost_slots, MOVED.into());
    assert!(combination.missing_slots.is_empty(), "{combination:#?}");
    assert!(combination.cautions.concat().contains("b has of slots 1000-1999 are written to"));
}

#[test]
fn a_combination_takes_the_newest_rows_that_it_can_serve_even_if_their_slots_lose_writes_either_way() {
    // The slots move from group 3 to group 2, to group 1, and on to a group that is lost. Groups 2 and 1 write to them.
    let first_owner = Log::serving(3, MOVED.into()).write();
    let second_owner = Log::serving(2, STAYING.into()).receive(1).write();
    let third_owner = target().receive(2);
    let mut dirs = [
        node("a", 9, [third_owner.clone().write().give(3), second_owner.clone().give(2)]),
        node("b", 7, [third_owner, second_owner.freeze(2)]),
        node("c", 5, [first_owner]),
    ];
    let (_, combination) = both(&dirs);
    assert_eq!(combination.groups[&2], PathBuf::from("b"), "{combination:#?}");

    dirs[1].groups[2].state = Some(Default::default());
    let refusal = Combination::of_examined(&Vec::from_iter(&dirs)).unwrap_err().to_string();
    assert!(refusal.contains("slots 1000-1999"), "{refusal}");
}

#[test]
fn newer_rows_of_a_lost_slot_do_not_cost_a_slot_that_could_be_saved() {
    let extra = SlotSet::from(2000..=2999);
    let second = Log::serving(2, SlotSet::default()).receive(1).write();
    let third_owner = Log::serving(1, (3000..=16_383).into()).write().receive(2);
    let fourth = Log::serving(4, LOW.into()).write();
    // LOW goes to a lost group. `extra` comes from that group, and moves on to group 2.
    let later_fourth = fourth.clone().pass_on(4, LOW.into());
    let later_fourth = later_fourth.take_over(5, extra.clone()).hand_over(6, extra.clone());
    let later_second = second.clone().give(2).take_over(6, extra);
    let dirs = [
        node("a", 9, [third_owner.clone().write().give(3), later_second, later_fourth]),
        node("b", 7, [third_owner, second.freeze(2), fourth]),
        node("c", 5, [Log::serving(3, MOVED.into()).write()]),
    ];
    assert_eq!(both(&dirs).1.lost_slots, MOVED.into());
}

#[test]
fn slots_that_passed_through_a_kept_group_into_a_lost_one_are_named() {
    let received = || target().receive(1).write();
    let cases = [
        ("nothing is applied", received().give(2)),
        ("the arrival is applied", received().applied().give(2)),
        ("both moves are applied", received().give(2).applied()),
        ("the arrival is only in the snapshot", received().compact().give(2)),
        ("only the departure is in the log", received().compact().give(2).applied()),
        ("the snapshot has the slots frozen", received().freeze(2).compact().drop_frozen()),
        ("the state is corrupt", target().compact().receive(1).write().give(2).with_corrupt_state()),
    ];
    for (case, passed_on) in cases {
        assert_eq!(warn_of_stale_rows(&[node("a", 9, [passed_on, source()])]), [true, true], "{case}");
    }
}

#[test]
fn slots_that_leave_a_replica_with_a_corrupt_state_are_named() {
    let cases = [
        ("the log has the whole move", source().compact().give(1)),
        ("the log has only the deletion", source().freeze(1).compact().drop_frozen()),
    ];
    for (case, left) in cases {
        let corrupt = left.with_corrupt_state();
        assert_eq!(warn_of_stale_rows(&[before(), node("b", 9, [corrupt])]), [true, true], "{case}");
    }
}

#[test]
fn slots_that_have_begun_to_arrive_from_a_frozen_source_are_named() {
    let receiving = target().edit(|owned_slots| {
        owned_slots.epoch = 1;
        owned_slots.transit =
            Transit::Arriving { slots: MOVED.into(), content: Default::default(), received: 1 };
    });
    assert_eq!(warn_of_stale_rows(&[node("a", 9, [receiving, source()])]), [true, true]);
}

#[test]
fn the_last_piece_of_a_cancelled_move_neither_names_its_slots_nor_hides_a_later_move() {
    let cancelled = target().stale_edit(|owned_slots| {
        owned_slots.epoch = 1;
        owned_slots.served = &owned_slots.served | &MOVED.into();
    });
    let thawed = || source().edit(|owned_slots| owned_slots.epoch = 2);
    assert_eq!(warn_of_stale_rows(&[node("a", 9, [cancelled.clone(), thawed()])]), [false, false]);
    let passed_on = cancelled.receive(3).write().give(4);
    assert_eq!(warn_of_stale_rows(&[node("a", 9, [passed_on, thawed()])]), [true, true]);
}

#[test]
fn slots_that_passed_through_one_kept_group_into_another_are_not_named() {
    let passed_on = target().receive(1).write().give(2).applied();
    let whole = node("a", 9, [passed_on, source().give(1).applied(), third().receive(2).applied()]);
    assert_eq!(warn_of_stale_rows(&[whole]), [false, false]);
}

#[test]
fn old_rows_are_named_if_their_owner_has_continued_without_them() {
    // Group 1 was recovered without the moved rows, and has served their slots since.
    let gap = Gap { kept: 0, resumed: 100 };
    let owner = target().receive(1).edit(|owned_slots| owned_slots.losses.add(&MOVED.into(), gap)).write();
    let (_, combination) =
        both(&[node("a", 9, [owner, source().give(1)]), node("b", 5, [source().freeze(1)])]);
    let cautions = combination.cautions.concat();
    assert!(cautions.contains("slots 1000-1999 lose old rows that b has in group 2"), "{cautions}");
}
