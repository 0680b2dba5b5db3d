//! A replica of group 2 from before it checked keys, under a plan that knows of no move. The new cluster leaves it all its
//! first slots, although `WRITTEN` has moved to group 1 since.

use super::*;
use crate::plan::stored::layout::Layout;

const WRITTEN: Slots = 9000..=9099;
/// These move to a group that is lost.
const STRANDED: Slots = 9100..=9199;

fn first_layout() -> Layout {
    Layout { slots: SlotMap::even(2), replicas: 3, begun_by: None, is_adopted: false, moves: None }
}

fn layout_with_key_checks() -> Layout {
    first_layout().with_moves(|_| ())
}

fn unchecked() -> Log {
    Log(log(2, 0).named("2"), PlanTable::default(), OwnedSlots::default()).write()
}

/// A later replica of group 2, without a further write.
fn later_source() -> Log {
    let checked = unchecked().take_over(0, first_layout().first_slots_of(2));
    checked.pass_on(1, WRITTEN.into()).pass_on(4, STRANDED.into())
}

fn receiver() -> Log {
    Log::serving(1, first_layout().first_slots_of(1)).take_over(1, WRITTEN.into()).write()
}

fn with_plan<const N: usize>(layout: &Layout, mut dirs: [Examination; N]) -> [Examination; N] {
    let mut plan = PlanTable::default();
    plan.apply(3, &PlanEdit::encode(&[layout.edit(&plan)]));
    for dir in &mut dirs {
        dir.groups[0].history.base = Some(Replay::at(Some(id(1, 3)), plan.clone()));
    }
    dirs
}

#[test]
fn the_slots_that_it_takes_back_are_named_and_copied_aside() {
    for layout in [first_layout(), layout_with_key_checks()] {
        let dirs = with_plan(&layout, [node("a", 9, [receiver(), unchecked()])]);
        let (compared, combination) = both(&dirs);
        assert_eq!(compared.choices[0].lost_slots, WRITTEN.into(), "{layout:?}");
        assert!(combination.needs_safety_copy(), "{layout:?}");
    }
}

#[test]
fn an_unreadable_plan_may_let_it_take_slots_back() {
    let mut dir = node("a", 9, [receiver(), unchecked()]);
    dir.groups[0] = dir.groups[0].clone().with_snapshot(5).purged(5);
    dir.groups[0].history.base = None;
    let cautions = both(&[dir]).1.cautions.concat();
    assert!(cautions.contains("the slots of group 0 cannot be read"), "{cautions}");
}

#[test]
fn it_is_not_taken_for_other_slots_if_that_loses_writes() {
    for layout in [first_layout(), layout_with_key_checks()] {
        let dirs =
            with_plan(&layout, [node("a", 9, [receiver(), later_source()]), node("b", 5, [unchecked()])]);
        assert_eq!(both(&dirs).1.groups[&2], PathBuf::from("a"), "{layout:?}");
    }
}

#[test]
fn it_is_not_taken_if_a_lost_slot_would_fall_further_back() {
    let frozen = receiver().hand_over(2, WRITTEN.into());
    let next_owner = third().take_over(2, WRITTEN.into()).write();
    let emptied = next_owner.clone().write().pass_on(3, WRITTEN.into());
    let dirs = [
        node("a", 9, [frozen, later_source(), emptied]),
        node("b", 5, [unchecked()]),
        node("c", 5, [next_owner]),
    ];
    let dirs = with_plan(&layout_with_key_checks(), dirs);
    assert_eq!(both(&dirs).1.groups[&2], PathBuf::from("a"));
}
