//! Tests of the decisions, on groups without nodes. `tests/sim-node` has those of whole clusters.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft_adapters::{HistoryCut, PlanEdit, PlanTable, codec};
use openraft_client::{SLOTS, SlotMap, SlotSet};

use crate::plan::decide::move_steps::{self, Shipment, Step};
use crate::plan::decide::recovered;
use crate::plan::driver::slots::cancelling;
use crate::plan::stored::copies::{LEFTOVERS, SlotCopy, Stage};
use crate::plan::stored::copying::{CopyStep, EarlyCopy, Position, Progress, Staged};
use crate::plan::stored::layout::Layout;
use crate::plan::stored::losses::{Gap, Losses};
use crate::plan::stored::messages::Survey;
use crate::plan::stored::moves::{Goal, Obstacle, SlotMove};
use crate::plan::stored::owned_slots::{Clock, Content, OWNED_SLOTS, OwnedSlots, RowChange, Transit};

fn layout(groups: u16) -> Layout {
    Layout { slots: SlotMap::even(groups), replicas: 3, begun_by: None, is_adopted: false, moves: None }
        .with_moves(|_| ())
}

/// Moves slots until `goal` is met, and returns how many have moved.
fn reach(layout: &mut Layout, goal: Goal, staying: &SlotSet) -> u16 {
    *layout = layout.with_groups(goal.groups().max(layout.slots.groups));
    let (announced, mut moved) = (goal.slots_left(&layout.slots, staying), SlotSet::default());
    while let Some(moving) = goal.next(&layout.slots, staying) {
        assert!((&moving.slots() & &(&moved | staying)).is_empty(), "{moving:?}");
        (*layout, moved) = (layout.with_owner(&moving), &moved | &moving.slots());
    }
    assert_eq!(moved.len(), announced);
    announced
}

fn counts(layout: &Layout) -> Vec<u16> {
    layout.slots.owners().values().map(SlotSet::len).collect()
}

#[test]
fn a_goal_moves_no_more_slots_than_it_must() {
    let (mut layout, none) = (layout(4), SlotSet::default());
    assert_eq!(reach(&mut layout, Goal::Groups(5), &none), 3_276);
    assert_eq!(counts(&layout), [3_277, 3_277, 3_277, 3_277, 3_276]);
    reach(&mut layout, Goal::Groups(32), &none);
    assert_eq!(counts(&layout), [512; 32]);
    assert_eq!(reach(&mut layout, Goal::Groups(8), &none), 24 * 512);
    assert_eq!(reach(&mut layout, Goal::Split { from: 2, to: 9, keeps: 1_024 }, &none), 1_024);
    assert_eq!(counts(&layout)[..10], [2_048, 1_024, 2_048, 2_048, 2_048, 2_048, 2_048, 2_048, 1_024, 0]);
}

#[test]
fn a_slot_that_is_too_large_stays_and_holds_up_no_other() {
    let mut layout = layout(2);
    reach(&mut layout, Goal::Groups(1), &(9_000..=9_000).into());
    assert_eq!(counts(&layout), [SLOTS - 1, 1]);
}

#[test]
fn a_layout_without_moves_keeps_its_form_and_one_with_them_is_read_back() {
    for layout in [Layout { moves: None, ..layout(3) }, layout(3).with_moves(|moves| moves.epoch = 7)] {
        let mut table = PlanTable::default();
        table.apply(1, &PlanEdit::encode(&[layout.edit(&table)]));
        assert_eq!(table.rows()[0].value.len() == 5, layout.moves.is_none());
        assert_eq!(Layout::of(&table), Some(layout));
    }
}

#[test]
fn versions_rise_over_a_cut_without_counting_its_gap() {
    let cuts = [HistoryCut::new(5, 20), HistoryCut::new(110, 1_000)];
    assert_eq!(Clock { floor: 5_000, at: 100 }.version_over(101, &cuts, 1_003).0, 5_013);
    let passed = Clock { floor: 200, at: 100 }.version_over(101, &cuts, 1_003);
    assert_eq!(passed, (1_003, vec![Gap { kept: 210, resumed: 1_000 }]));
    // Before an uncommitted entry advanced the clock, the entries after 110 may have had any version from 111 on.
    let advanced = Clock { floor: 200, at: 100 }.version_over(115, &cuts, 1_003);
    assert_eq!(advanced, (1_003, vec![Gap { kept: 110, resumed: 1_000 }]));
}

fn reconciled(layout: &Layout, group: u64, survey: &Survey) -> (OwnedSlots, RowChange) {
    (recovered::reconciled(layout, group, survey, 0), RowChange::default())
}

/// A group of the model.
#[derive(Clone, Default)]
struct Group {
    table: PlanTable,
    applied: u64,
    /// How often it was recovered. That is its id and its last cut.
    id: u64,
}

impl Group {
    fn survey(&self) -> Survey {
        Survey {
            row: self.table.get(OWNED_SLOTS).cloned(),
            leftovers: self.table.get(LEFTOVERS).cloned(),
            cut: self.id,
            applied: self.applied,
            ..Survey::default()
        }
    }

    fn write(&mut self, seen: &Survey, (owned_slots, change): &(OwnedSlots, RowChange)) {
        self.applied += 1;
        self.table.apply(self.applied, &PlanEdit::encode(&seen.edits(owned_slots, change)));
    }
}

/// What a driver has decided, and has not written yet.
#[allow(clippy::large_enum_variant)]
enum Edit {
    /// It needs the group to have the id of the survey.
    Group(u64, Survey, (OwnedSlots, RowChange)),
    /// It needs the plan and the ids of these groups to be unchanged.
    Plan(Layout, Layout, Vec<(u64, u64)>),
}

#[derive(Clone)]
struct Cluster {
    layout: Layout,
    groups: BTreeMap<u64, Group>,
}

impl Cluster {
    /// The next edit of a driver that has this plan, and gets the answers of `groups`.
    fn decide(&self, groups: &BTreeMap<u64, Group>, goal: Goal, chance: u64) -> Option<Edit> {
        let (layout, epoch) = (&self.layout, self.layout.epoch());
        let survey = |group: u64| Some(groups[&group].survey()).filter(|it| it.cut == self.groups[&group].id);
        let some = 1 + chance % 3;
        if let Some(found) = survey(some).filter(|found| found.reconciled().is_none()) {
            return Some(Edit::Group(some, found.clone(), reconciled(layout, some, &found)));
        }
        let plan = |moving: SlotMove, new: Layout| {
            Some(Edit::Plan(
                layout.clone(),
                new,
                [moving.from, moving.to].map(|it| (it, self.groups[&it].id)).into(),
            ))
        };
        let Some(moving) = layout.moves.as_ref()?.current else {
            let moving = goal.next(&layout.slots, &SlotSet::default())?;
            self.groups.values().try_for_each(|group| group.survey().reconciled().map(drop))?;
            return plan(
                moving,
                layout.with_moves(|moves| (moves.epoch, moves.current) = (epoch + 1, Some(moving))),
            );
        };
        let [source, target] =
            [moving.from, moving.to].map(|it| survey(it).and_then(|it| Some((it.reconciled()?, it))));
        let step = move_steps::next(
            layout,
            &moving,
            source.as_ref().map(|it| &it.0),
            target.as_ref().map(|it| &it.0),
        )?;
        let of_source = |new: &dyn Fn(&OwnedSlots) -> (OwnedSlots, RowChange)| {
            source
                .as_ref()
                .map(|(owned_slots, found)| Edit::Group(moving.from, found.clone(), new(owned_slots)))
        };
        match step {
            Step::Freeze if chance.is_multiple_of(4) => {
                of_source(&|it| (it.declining(epoch), RowChange::default()))
            }
            Step::Freeze => of_source(&|it| (it.frozen(epoch, &moving), RowChange::default())),
            Step::Drop => of_source(&|it| it.dropped(&moving)),
            Step::Copy | Step::BeginEmpty => {
                let ((owned_slots, found), content) = (target?, Content { length: 2, checksum: 0 });
                let offset = owned_slots.received().map_or(0, |(_, received)| received);
                let shipment = Shipment::of(epoch, &moving, &source?.1, content);
                Some(Edit::Group(
                    moving.to,
                    found.clone(),
                    shipment.piece(&found, &owned_slots, offset, Bytes::from_static(b"x")),
                ))
            }
            Step::Record => plan(moving, layout.with_owner(&moving)),
            Step::Finish => plan(moving, layout.with_moves(|moves| moves.current = None)),
        }
    }

    fn apply(&mut self, edit: &Edit) {
        match edit {
            Edit::Group(group, seen, new) if self.groups[group].id == seen.cut => {
                self.groups.get_mut(group).unwrap().write(seen, new)
            }
            Edit::Plan(old, new, ids)
                if *old == self.layout && ids.iter().all(|(group, id)| self.groups[group].id == *id) =>
            {
                self.layout = new.clone();
            }
            _ => {}
        }
    }

    /// Whether no copy in `earlier` would displace the slots that another group serves now.
    fn outranks(&self, earlier: &Self) -> bool {
        let copies = earlier.groups.iter().filter_map(|(number, group)| {
            Some((number, SlotCopy::all(&group.survey().owned_slots()?, Vec::new())))
        });
        let copies: Vec<_> = copies.collect();
        self.groups.iter().all(|(number, group)| {
            let own = group.survey().reconciled().unwrap_or_default();
            let others =
                copies.iter().filter(|(other, _)| *other != number).map(|(other, its)| (*other, its));
            recovered::next_return(&own.served, &SlotCopy::all(&own, Vec::new()), others).is_none()
        })
    }

    fn served(&self) -> BTreeMap<u64, SlotSet> {
        let served = |group: &Group| group.survey().reconciled().map(|it| it.served).unwrap_or_default();
        self.groups.iter().map(|(number, group)| (*number, served(group))).collect()
    }
}

#[test]
#[ignore = "computes for long: `.ci/run long-tests` runs it"]
fn no_slot_has_two_owners_whatever_late_drivers_and_recoveries_do() {
    for seed in 0..60_u64 {
        let mut state = seed;
        let mut below = |end: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % end
        };
        let mut now =
            Cluster { layout: layout(3), groups: (1..=3).map(|group| (group, Group::default())).collect() };
        let (mut past, mut edits, mut goal) = (vec![now.clone()], Vec::new(), Goal::Groups(1));
        for round in 0..600 {
            let is_calm = round >= 450;
            let late = |lag: usize| &past[past.len() - 1 - if is_calm { 0 } else { lag.min(past.len() - 1) }];
            // A driver reads the plan first, and may be slow at any point.
            let (lag, more) = (below(3) * below(3), below(2) * below(20));
            edits.extend(late(lag + more).decide(&late(lag).groups, goal, below(12) as u64));
            match below(40) {
                _ if is_calm => edits.last().into_iter().for_each(|edit| now.apply(edit)),
                0 => goal = Goal::Groups(1 + below(3) as u16),
                1 => {
                    let (group, older) = (1 + below(3) as u64, late(below(60)));
                    let Group { applied, id, .. } = now.groups[&group];
                    now.groups.insert(
                        group,
                        Group { table: older.groups[&group].table.clone(), applied, id: id + 1 },
                    );
                }
                2..10 if !edits.is_empty() => now.apply(&edits[below(edits.len())]),
                _ => edits.last().into_iter().for_each(|edit| now.apply(edit)),
            }
            let served = now.served();
            let all = served.values().fold(SlotSet::default(), |all, slots| &all | slots);
            assert_eq!(
                served.values().map(SlotSet::len).sum::<u16>(),
                all.len(),
                "seed {seed}, round {round}"
            );
            assert!(now.outranks(&now) && now.outranks(&past[round / 2]), "seed {seed}, round {round}");
            past.push(now.clone());
        }
        assert_eq!(now.served(), now.layout.slots.owners(), "seed {seed}");
        assert!(
            now.groups.values().all(|group| group.survey().owned_slots().unwrap().transit == Transit::None),
            "seed {seed}"
        );
    }
}

#[test]
fn after_a_recovery_of_the_cluster_each_slot_goes_to_the_latest_group_that_has_its_rows() {
    let survey = |epoch, served: &[(u16, u16)], transit| {
        let (owned_slots, mut group) = (
            OwnedSlots { epoch, served: served.to_vec().into(), transit, ..OwnedSlots::default() },
            Group::default(),
        );
        group.write(&Survey::default(), &(owned_slots, RowChange::default()));
        Some(group.survey())
    };
    let plan = layout(4).with_moves(|moves| moves.epoch = 2);
    let surveys = BTreeMap::from([
        // It has not heard of the move 3.
        (1, survey(1, &[(0, 4_095)], Transit::None)),
        (2, survey(5, &[(0, 9), (4_200, 8_191)], Transit::Leaving((4_096..=4_199).into()))),
        // It lacks the last piece.
        (
            3,
            survey(
                5,
                &[(8_192, 12_287)],
                Transit::Arriving { slots: (4_096..=4_199).into(), content: Content::default(), received: 1 },
            ),
        ),
    ]);
    let agreed = recovered::agreed(&plan, &surveys);
    assert_eq!([0, 10, 4_096, 8_192, 12_288].map(|slot| agreed.slots.group_of(slot)), [2, 1, 2, 3, 4]);
    let moves = agreed.moves.clone().unwrap();
    assert_eq!((moves.epoch, moves.emptied.to_string()), (6, "12288-16383".to_owned()));
    let left_over = [1, 2, 3].map(|group| {
        let survey = surveys[&group].as_ref().unwrap();
        let (copies, mut new) =
            (SlotCopy::all(&survey.owned_slots().unwrap(), Vec::new()), reconciled(&agreed, group, survey).0);
        SlotCopy::slots(&recovered::sort_out(copies, &mut new).0, |_| true).to_string()
    });
    assert_eq!(left_over, ["0-9", "none", "4096-4199"]);
}

#[test]
fn a_group_to_which_slots_have_returned_outranks_their_lost_owner_in_the_same_epoch() {
    let lost = OwnedSlots { epoch: 2, served: (0..=9).into(), ..OwnedSlots::default() };
    let donor = lost.clone().taking_back(&lost.served, &Survey::default(), 1_000);
    let surveys = [(1, lost), (2, donor)].map(|(number, owned_slots)| {
        let mut group = Group::default();
        group.write(&Survey::default(), &(owned_slots, RowChange::default()));
        (number, Some(group.survey()))
    });
    assert_eq!(recovered::agreed(&layout(2), &surveys.into()).slots.group_of(0), 2);
}

#[test]
fn slots_return_to_the_latest_copy_and_only_if_the_owner_has_none_as_new() {
    use Stage::{Arriving, Frozen, Served};
    let copy =
        |epoch, stage, slots: std::ops::RangeInclusive<u16>| SlotCopy { slots: slots.into(), epoch, stage };
    let moving = SlotMove { first: 0, last: 4, from: 1, to: 3 };
    let plan = layout(3).with_moves(|moves| (moves.epoch, moves.current) = (9, Some(moving)));
    let donors = BTreeMap::from([
        (2, vec![copy(9, Served, 6_000..=7_000), copy(5, Served, 50..=59), copy(8, Arriving, 200..=299)]),
        (3, vec![copy(5, Frozen, 0..=99)]),
    ]);
    for (own, expected) in [
        (copy(9, Arriving, 0..=99), Some((2, 50..=59))),
        (copy(5, Frozen, 0..=99), Some((2, 50..=59))),
        (copy(5, Served, 40..=99), Some((3, 5..=39))),
        (copy(6, Frozen, 5..=99), None),
    ] {
        let expected = expected.map(|(donor, slots)| (donor, SlotSet::from(slots)));
        assert_eq!(
            recovered::next_return(&plan.stationary_slots_of(1), std::slice::from_ref(&own), donors.iter()),
            expected,
            "{own:?}"
        );
    }
}

#[test]
fn a_move_is_cancelled_only_for_rows_that_it_would_pass_over() {
    use Stage::{Arriving, Frozen, Served};
    let moving = SlotMove { first: 0, last: 4, from: 1, to: 2 };
    let begun = layout(3).with_moves(|moves| (moves.epoch, moves.current) = (9, Some(moving)));
    let recorded = begun.with_owner(&moving);
    let copy = |(epoch, stage)| vec![SlotCopy { slots: (2..=7).into(), epoch, stage }];
    for (case, plan, group, own, donor, expected) in [
        ("an older source", &begun, 1, (3, Served), (5, Served), true),
        ("a frozen source", &begun, 1, (9, Frozen), (5, Served), false),
        ("a target whose source cannot have deleted", &begun, 2, (9, Arriving), (5, Served), false),
        ("a target without the last piece", &recorded, 2, (9, Arriving), (5, Served), true),
        ("a target with the last piece", &recorded, 2, (9, Served), (9, Frozen), false),
        ("a target with the only old copy", &recorded, 2, (3, Served), (5, Arriving), true),
        ("no whole copy", &recorded, 2, (9, Arriving), (5, Arriving), false),
    ] {
        let donors = BTreeMap::from([(3, copy(donor))]);
        assert_eq!(
            cancelling::would_save_rows(plan, &moving, (group, &copy(own)), donors.iter()),
            expected,
            "{case}"
        );
    }
}

#[test]
fn a_group_neither_serves_nor_hands_over_slots_of_which_only_a_part_has_arrived() {
    let transit = Transit::Arriving { slots: (0..=9).into(), content: Content::default(), received: 1 };
    let copies = SlotCopy::all(&OwnedSlots { transit, ..OwnedSlots::default() }, Vec::new());
    let (served, transit) = ((7..=20).into(), Transit::Leaving((5..=6).into()));
    let mut new = OwnedSlots { served, transit, ..OwnedSlots::default() };
    let (leftovers, emptied) = recovered::sort_out(copies, &mut new);
    let shown =
        [SlotCopy::partial(&leftovers), emptied, new.served].map(|slots| slots.ranges().collect::<Vec<_>>());
    assert_eq!(shown, [&[0..=4, 7..=9], std::slice::from_ref(&(5..=6)), std::slice::from_ref(&(10..=20))]);
    // Once they have arrived whole, the old record no longer counts.
    let later = OwnedSlots { served: (0..=9).into(), ..OwnedSlots::default() };
    assert!(SlotCopy::partial(&SlotCopy::all(&later, leftovers)).is_empty());
}

#[test]
fn leftovers_change_only_together_with_the_holdings_and_keep_their_stored_form() {
    let (mut group, leftovers) =
        (Group::default(), [SlotCopy { slots: (3..=4).into(), epoch: 5, stage: Stage::Served }]);
    let (late, unchanged) = (group.survey(), RowChange::default());
    for (index, written) in [(1, &leftovers[..]), (2, &[SlotCopy { epoch: 6, ..leftovers[0].clone() }])] {
        group
            .table
            .apply(index, &PlanEdit::encode(&late.edits_with(&OwnedSlots::default(), &unchanged, written)));
        assert_eq!([OWNED_SLOTS, LEFTOVERS].map(|key| group.table.generation(key)), [Some(1); 2]);
    }
    assert_eq!(*group.table.get(LEFTOVERS).unwrap().value, [1, 1, 3, 4, 5, 2]);
}

#[test]
fn a_group_that_has_begun_without_tables_limits_no_rows_before_its_first_move() {
    let (layout, mut group) = (layout(2), Group::default());
    let of_first =
        |group: &Group, has_tables| reconciled(&layout, 1, &Survey { has_tables, ..group.survey() });
    assert!(of_first(&group, true).0.limits_rows);
    let first = of_first(&group, false);
    group.write(&Survey::default(), &first);
    // A replica that has migrated answers after a recovery.
    let (owned_slots, _) = of_first(&group, true);
    assert!(!owned_slots.limits_rows);
    let moving = SlotMove { first: 0, last: 0, from: 1, to: 2 };
    assert!(owned_slots.frozen(1, &moving).limits_rows);
    assert!(reconciled(&layout.with_owner(&moving), 1, &group.survey()).0.limits_rows);
    let shipment = Shipment::of(1, &moving, &Survey::default(), Content::default());
    assert!(shipment.piece(&group.survey(), &owned_slots, 0, Bytes::new()).0.limits_rows);
}

#[test]
fn a_cut_goes_with_its_slots_to_their_next_group() {
    let (moving, mut source, target) =
        (SlotMove { first: 0, last: 9, from: 1, to: 2 }, Group::default(), Group::default());
    let (layout, gaps) = (layout(2), vec![Gap { kept: 50, resumed: 1_000 }]);
    let first = reconciled(&layout, 1, &Survey { gaps: gaps.clone(), ..source.survey() });
    source.write(&Survey::default(), &(first.0.frozen(1, &moving), first.1));
    let shipment = Shipment::of(1, &moving, &source.survey(), Content::default());
    let (arrived, _) = shipment.piece(&target.survey(), &OwnedSlots::default(), 0, Bytes::new());
    let is_lost = |owned_slots: &OwnedSlots, slot, version| owned_slots.losses.cut(slot, version).is_some();
    assert_eq!(
        [(9, 50), (9, 51), (10, 51)].map(|(slot, at)| is_lost(&arrived, slot, at)),
        [false, true, false]
    );
    let (left, _) = source.survey().owned_slots().unwrap().dropped(&moving);
    assert_eq!([9, 10].map(|slot| is_lost(&left, slot, 51)), [false, true]);
    // The target is taken back to before it had them.
    let (emptied, _) = reconciled(&layout.with_owner(&moving), 2, &Survey { gaps, ..target.survey() });
    assert_eq!([9, SLOTS - 1].map(|slot| is_lost(&emptied, slot, 1)), [true, false]);
}

#[test]
fn the_stored_form_of_holdings_never_changes() {
    let mut losses = Losses::default();
    losses.add(&(12..=13).into(), Gap { kept: 14, resumed: 15 });
    let transit = Transit::Arriving {
        slots: (7..=8).into(),
        content: Content { length: 9, checksum: 10 },
        received: 11,
    };
    let owned_slots = OwnedSlots {
        epoch: 1,
        cut: 2,
        served: (3..=4).into(),
        transit,
        clock: Clock { floor: 5, at: 6 },
        is_closed: true,
        limits_rows: false,
        losses,
    };
    assert_eq!(
        codec::encode_value(&owned_slots),
        [1, 2, 1, 3, 4, 2, 1, 7, 8, 9, 10, 11, 5, 6, 1, 0, 1, 1, 12, 13, 14, 15]
    );
    let change = RowChange {
        needs_all_slotted: false,
        deleted: (1..=2).into(),
        piece: Some((Bytes::from_static(b"a"), true)),
        copy_step: None,
    };
    assert_eq!(change.encode(), [0, 1, 1, 2, 1, 1, b'a', 1]);
    assert_eq!(RowChange::decode(&change.encode()), Ok(change));
}

#[test]
fn the_stored_forms_of_an_early_copy_never_change() {
    for (step, form) in [
        (CopyStep::BeginJournal { id: 5, slots: 6..=7, max_bytes: 8 }, &[0, 5, 6, 7, 8][..]),
        (CopyStep::TrimJournal { id: 5, position: 6 }, &[1, 5, 6]),
        (CopyStep::CheckJournal { id: 5, position: 6 }, &[2, 5, 6]),
        (CopyStep::EndJournal, &[3]),
        (CopyStep::BeginPart, &[4]),
        (CopyStep::TrimFeeds(vec![7].into()), &[6, 1, 7]),
    ] {
        let change = RowChange::of(step);
        assert_eq!(change.encode(), [&[0, 0, 0], form].concat());
        assert_eq!(RowChange::decode(&change.encode()), Ok(change));
    }
    let at = Position { changes: 5, rows: Some(("t".to_owned(), vec![6])) };
    let staged = Transit::Staged(Staged { slots: (1..=2).into(), journal: 3, cut: 4, at, mark: 7 });
    assert_eq!(codec::encode_value(&staged), [3, 1, 1, 2, 3, 4, 5, 1, 1, b't', 1, 6, 7]);
    let copy = EarlyCopy { moving: SlotMove { first: 2, last: 3, from: 4, to: 5 }, is_cancelled: true };
    assert_eq!(codec::encode_value(&copy), [2, 3, 4, 5, 1]);
    let goal = Goal::Divide { from: 3, to: 4, keeps: 5, staying: Some(6), bytes: 7 };
    let progress = Progress { of: (1, goal), moved_bytes: 8, total_bytes: 9, bytes_per_s: 10 };
    assert_eq!(codec::encode_value(&progress), [1, 2, 3, 4, 5, 1, 6, 7, 8, 9, 10]);
}

#[test]
fn an_obstacle_is_stored_as_the_text_of_release_0_4_0() {
    for (obstacle, text) in [
        (Obstacle::ToSplit("why".to_owned()), "a large group is not split: why"),
        (Obstacle::Other("why".to_owned()), "why"),
    ] {
        assert_eq!(codec::encode_value(&obstacle), codec::encode_value(&text));
        assert_eq!(codec::decode_value(&codec::encode_value(&text)), Ok(obstacle));
    }
}
