//! Plans and comparisons, for directories that are only described.

mod model;
mod slots;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use openraft_engine::{ClusterId, LogId};

use super::comparison::Comparison;
use super::plan::{GroupPlan, KeptState, RecoveryPlan, SnapshotStep};
use crate::{Combination, Examination, GroupExamination, LogFault, MemberStatus};

fn id(term: u64, index: u64) -> LogId<u64> {
    LogId::new(term, 1, index)
}

/// A voter's replica with the entries 0 to `last`, all of term 1.
fn log(group: u64, last: u64) -> GroupExamination {
    GroupExamination {
        group,
        last_log_id: Some(id(1, last)),
        leader_starts: vec![id(1, 0)],
        members: vec![MemberStatus { id: 1, voter: true, ..MemberStatus::default() }],
        ..GroupExamination::default()
    }
}

impl GroupExamination {
    fn damaged(mut self, entries: Range<u64>) -> Self {
        self.damaged_entries.push(entries);
        self.damage.push("entries".to_owned());
        self
    }

    fn with_snapshot(self, upto: u64) -> Self {
        Self { snapshot: Some(id(1, upto)), ..self }
    }

    fn with_damaged_snapshot(mut self, upto: u64) -> Self {
        self.damage.push("snapshot".to_owned());
        Self { snapshot_is_damaged: true, ..self.with_snapshot(upto) }
    }

    fn purged(mut self, upto: u64) -> Self {
        self.leader_starts[0].index = upto + 1;
        Self { purged: Some(id(1, upto)), ..self }
    }

    /// The entries from `since` on are of term 2.
    fn next_term(mut self, since: u64) -> Self {
        self.leader_starts.push(id(2, since));
        Self { last_log_id: self.last_log_id.map(|last| id(2, last.index)), ..self }
    }

    fn named(self, group_id: &str) -> Self {
        Self { id: Some(ClusterId(u128::from_str_radix(group_id, 16).unwrap())), ..self }
    }
}

fn dir(name: &str, groups: impl Into<Vec<GroupExamination>>) -> Examination {
    Examination {
        dir: name.into(),
        id: 1,
        cluster: "shop".to_owned(),
        store_id: name.to_owned(),
        cluster_id: Some("one".to_owned()),
        groups: groups.into(),
        damage: Vec::new(),
        obstacles: Vec::new(),
        destroyed: BTreeMap::new(),
    }
}

fn group_plan(own: GroupExamination, source: Option<GroupExamination>) -> GroupPlan {
    RecoveryPlan::of(&dir("a", [own]), &[&dir("b", Vec::from_iter(source))]).groups.remove(&0).unwrap()
}

/// A state up to `last` from a log up to 20, with nothing else done.
fn upto(last: u64) -> KeptState {
    KeptState {
        replaced_from: None,
        snapshot: SnapshotStep::Keep,
        purge: None,
        fills: Vec::new(),
        last: id(1, last),
        cut: last + 1..21,
    }
}

fn compare(a: impl Into<Vec<GroupExamination>>, b: impl Into<Vec<GroupExamination>>) -> Comparison {
    Comparison::of_examined(&[&dir("a", a), &dir("b", b)])
}

#[test]
fn a_log_is_cut_at_the_first_damaged_entry_that_nobody_has() {
    let own = || log(0, 20).damaged(5..8).damaged(12..13);
    assert_eq!(group_plan(log(0, 20), None), GroupPlan::Kept(upto(20)));
    assert_eq!(group_plan(own(), None), GroupPlan::Kept(upto(4)));
    assert_eq!(
        group_plan(own(), Some(log(0, 10))),
        GroupPlan::Kept(KeptState { fills: vec![(5..8, 0)], ..upto(11) })
    );
    let partly = KeptState { fills: vec![(5..6, 0)], ..upto(5) };
    assert_eq!(group_plan(own(), Some(log(0, 20).damaged(6..7))), GroupPlan::Kept(partly));
}

#[test]
fn a_newer_snapshot_below_the_end_of_a_replaced_log_is_described_as_a_later_log() {
    for our_last in [10, 20] {
        let with_newer_snapshot = GroupExamination { snapshot: Some(id(2, 15)), ..log(0, 20) };
        let comparison = compare([log(0, our_last)], [with_newer_snapshot]);
        let losses = comparison.choices[0].losses.join("; ");
        assert!(losses.contains("up to 15 (term 2)"), "with entries up to {our_last}: {losses}");
    }
}

#[test]
fn a_cut_in_the_group_0_says_that_settings_of_the_cluster_may_be_lost() {
    let changes =
        RecoveryPlan::of(&dir("a", [log(0, 20).damaged(5..6), log(7, 20).damaged(5..6)]), &[]).describe();
    let names_settings: Vec<_> = changes.iter().map(|change| change.contains("require-token")).collect();
    assert_eq!(names_settings, [true, false], "{changes:?}");
}

#[test]
fn damage_is_not_filled_from_another_term_group_or_cluster() {
    let own = || log(0, 20).damaged(5..6);
    assert_eq!(group_plan(own(), Some(log(0, 20).next_term(5))), GroupPlan::Kept(upto(4)));
    assert_eq!(group_plan(own(), Some(log(0, 20).named("2"))), GroupPlan::Kept(upto(4)));
    let foreign = Examination { cluster_id: Some("two".to_owned()), ..dir("b", [log(0, 20)]) };
    assert_eq!(RecoveryPlan::of(&dir("a", [own()]), &[&foreign]).groups[&0], GroupPlan::Kept(upto(4)));
}

#[test]
fn a_snapshot_replaces_the_damaged_entries_that_it_covers() {
    let purge = Some(id(1, 10));
    assert_eq!(
        group_plan(log(0, 20).damaged(5..6).with_snapshot(10), None),
        GroupPlan::Kept(KeptState { purge, ..upto(20) })
    );
    let taken = KeptState { purge, snapshot: SnapshotStep::TakeFrom(0), ..upto(20) };
    assert_eq!(
        group_plan(log(0, 20).damaged(5..6), Some(log(0, 12).with_snapshot(10).purged(10))),
        GroupPlan::Kept(taken)
    );
}

#[test]
fn a_damaged_snapshot_gives_way_to_the_whole_log_or_to_a_snapshot_that_the_log_continues() {
    let own = || log(0, 20).with_damaged_snapshot(10);
    assert_eq!(
        group_plan(own(), None),
        GroupPlan::Kept(KeptState { snapshot: SnapshotStep::Remove, ..upto(20) })
    );
    let taken = KeptState { snapshot: SnapshotStep::TakeFrom(0), ..upto(20) };
    assert_eq!(group_plan(own().purged(8), Some(log(0, 20).with_snapshot(8))), GroupPlan::Kept(taken));
    for source in [None, Some(log(0, 20).with_snapshot(7)), Some(own())] {
        assert!(matches!(group_plan(own().purged(8), source), GroupPlan::Abandoned(_)));
    }
}

#[test]
fn a_missing_snapshot_is_an_obstacle_unless_the_state_machine_keeps_its_own() {
    let mut own = log(0, 20).purged(8);
    assert!(RecoveryPlan::of(&dir("a", [own.clone()]), &[]).obstacle().is_some());
    own.assume_own_snapshot();
    assert_eq!(group_plan(own, None), GroupPlan::Kept(upto(20)));
}

#[test]
fn the_directory_that_holds_most_of_every_group_is_recommended() {
    let found = compare([log(0, 9), log(7, 5)], [log(0, 9), log(7, 1005)]);
    assert_eq!(found.best, Some(1));
    assert_eq!(found.choices[0].losses, ["group 7: entries 6 to 1005 of b"]);
    let most: Vec<_> = found.groups.iter().map(|group| (group.group, group.holds_most.len())).collect();
    assert_eq!(most, [(0, 2), (7, 1)]);
}

#[test]
fn nothing_is_recommended_if_each_directory_loses_something() {
    let contradicted = GroupExamination { fault: Some(LogFault::Contradicted), ..log(7, 9) };
    let committed = GroupExamination { committed: Some(id(1, 8)), ..log(7, 9) };
    for (a, b, said) in [
        (vec![log(7, 9), log(8, 5)], vec![log(7, 5), log(8, 9)], "group 8: entries 6 to 9 of b"),
        (vec![log(7, 9)], vec![log(8, 9)], "has no replica"),
        (vec![log(7, 90).named("a")], vec![log(7, 9).named("b")], "a different group with the same number"),
        (vec![log(7, 90)], vec![log(7, 9).named("b")], "has lost the group's id"),
        (vec![log(7, 20).next_term(6)], vec![committed], "contradict"),
        (vec![log(7, 20).next_term(6)], vec![contradicted], "contradict"),
        (vec![log(7, 15)], vec![log(7, 20).with_damaged_snapshot(10).purged(10)], "entries 16 to 20 of b"),
    ] {
        let found = compare([vec![log(0, 3)], a].concat(), [vec![log(0, 3)], b].concat());
        assert_eq!(found.best, None, "{found:?}");
        assert!(found.choices[0].losses.concat().contains(said), "{found:?}");
    }
}

#[test]
fn entries_that_a_later_leader_replaced_are_named_and_no_loss() {
    let found = compare([log(0, 20)], [log(0, 8).next_term(6)]);
    assert_eq!(found.best, Some(1));
    assert!(found.choices[1].cautions[0].contains("replaced the last entries of a"), "{found:?}");
}

#[test]
fn a_sound_directory_is_preferred_unless_the_damaged_one_has_more() {
    assert_eq!(compare([log(0, 20).damaged(5..6)], [log(0, 20)]).best, Some(1));
    assert_eq!(compare([log(0, 21).damaged(21..22)], [log(0, 20)]).best, Some(1));
    let found = compare([log(0, 23).damaged(5..6)], [log(0, 20)]);
    assert_eq!((found.best, &found.choices[0].fill_from), (Some(0), &vec![PathBuf::from("b")]));
}

#[test]
fn directories_of_different_clusters_are_not_compared() {
    let other = Examination { cluster_id: Some("two".to_owned()), ..dir("b", [log(0, 90)]) };
    let found = Comparison::of_examined(&[&dir("a", [log(0, 9)]), &other]);
    assert_eq!(
        (found.best, found.incomparable.as_deref()),
        (None, Some("a and b belong to different clusters"))
    );
}

#[test]
fn a_directory_that_has_lost_the_id_of_its_cluster_is_compared_with_its_members_only() {
    let lost = |name, last| Examination {
        cluster_id: None,
        damage: vec!["the database is lost".to_owned()],
        ..dir(name, [log(0, last)])
    };
    let mut member = dir("b", [log(0, 9)]);
    member.groups[0].members[0].store_id = Some("a".to_owned());
    assert_eq!(Comparison::of_examined(&[&lost("a", 20), &member]).best, Some(0));
    assert_eq!(Comparison::of_examined(&[&member, &lost("a", 5)]).best, Some(0));
    for stranger in [dir("c", [log(0, 9)]), lost("c", 9)] {
        let found = Comparison::of_examined(&[&lost("a", 20), &stranger]);
        assert!(found.incomparable.unwrap().contains("may belong to different clusters"));
    }
}

#[test]
fn groups_in_which_the_node_was_still_catching_up_are_named() {
    let learner = GroupExamination { members: Vec::new(), ..log(7, 2) };
    let admitted = GroupExamination { group: 8, ..GroupExamination::default() };
    let found = Comparison::of_examined(&[&dir("a", [log(0, 9), learner, admitted])]);
    assert!(found.choices[0].cautions[0].starts_with("group 7: this node was not a voter"), "{found:?}");
    assert!(found.choices[0].changes[0].starts_with("group 8: it is left out"), "{found:?}");
}

#[test]
fn a_log_that_a_snapshot_has_replaced_counts_for_nothing_although_its_term_is_later() {
    let replaced = || log(0, 20).next_term(10).with_snapshot(15);
    assert_eq!(
        group_plan(replaced(), None),
        GroupPlan::Kept(KeptState { replaced_from: Some(10), cut: 16..16, ..upto(15) })
    );
    assert_eq!(compare([replaced()], [log(0, 17)]).best, Some(1));
}

#[test]
fn a_replaced_log_does_not_stand_in_for_its_damaged_snapshot_without_a_loss() {
    let replaced = || log(0, 20).next_term(10).with_damaged_snapshot(15);
    let cut = |last| {
        let (replaced_from, snapshot) = (Some(last + 1), SnapshotStep::Remove);
        GroupPlan::Kept(KeptState { replaced_from, snapshot, cut: last + 1..16, ..upto(last) })
    };
    assert_eq!(group_plan(replaced(), None), cut(9), "the entries of term 2 were never committed");
    let of_another_leader =
        GroupExamination { snapshot: Some(id(3, 15)), committed: Some(id(1, 4)), ..replaced() };
    assert_eq!(group_plan(of_another_leader, None), cut(4));
    let taken =
        KeptState { replaced_from: Some(10), snapshot: SnapshotStep::TakeFrom(0), cut: 16..16, ..upto(15) };
    assert_eq!(group_plan(replaced(), Some(log(0, 15).with_snapshot(15))), GroupPlan::Kept(taken));
}

#[test]
fn damage_is_not_filled_from_a_replaced_log_although_its_snapshot_ends_with_that_entry() {
    let (own, replaced) = (|| log(0, 20).damaged(15..16), || log(0, 20).next_term(10));
    assert_eq!(group_plan(own(), Some(replaced().with_damaged_snapshot(15))), GroupPlan::Kept(upto(14)));
    let taken = KeptState { snapshot: SnapshotStep::TakeFrom(0), purge: Some(id(1, 15)), ..upto(20) };
    assert_eq!(group_plan(own(), Some(replaced().with_snapshot(15))), GroupPlan::Kept(taken));
}

#[test]
fn a_node_is_marked_as_set_back_before_the_only_copy_of_its_last_entries_is_removed() {
    let source = dir("b", [log(0, 20).with_snapshot(15)]);
    for (own, loses_data, rolls_back) in [
        (log(0, 20).next_term(10).with_damaged_snapshot(15), false, true),
        (log(0, 8).with_damaged_snapshot(15), false, true),
        (log(0, 20).next_term(10).with_snapshot(15), false, false),
        (log(0, 20).with_damaged_snapshot(15).purged(15), false, false),
        (log(0, 30).damaged(25..26), true, true),
    ] {
        let plan = RecoveryPlan::of(&dir("a", [own.clone()]), &[&source]);
        assert_eq!((plan.loses_data(), plan.rolls_back()), (loses_data, rolls_back), "{own:?}");
    }
}

#[test]
fn a_recovery_that_was_interrupted_while_it_copied_a_snapshot_takes_that_snapshot_again() {
    let source = || Some(log(0, 20).with_snapshot(15));
    for left in [log(0, 9), log(0, 9).purged(4), GroupExamination::default()] {
        let left = GroupExamination { fault: Some(LogFault::SetBack), ..left };
        let plan = group_plan(left, source());
        let taken = KeptState { snapshot: SnapshotStep::TakeFrom(0), cut: 16..16, ..upto(15) };
        assert_eq!(plan, GroupPlan::Kept(taken));
    }
    let sound = group_plan(log(0, 9), source());
    assert_eq!(sound, GroupPlan::Kept(KeptState { cut: 10..10, ..upto(9) }), "only what is lost is filled");
}

#[test]
fn the_end_of_a_contradicted_log_is_not_taken_from_another_directory_or_for_one() {
    let with = |fault, group| GroupExamination { fault: Some(fault), ..group };
    let last_kept = |own, source| {
        let own = dir("a", [own, with(LogFault::SetBack, log(7, 3))]);
        RecoveryPlan::of(&own, &[&dir("b", [source])]).last_kept(0)
    };
    let source = || log(0, 20).with_snapshot(15);
    assert_eq!(last_kept(log(0, 9), source()), Some(id(1, 15)));
    assert_eq!(last_kept(with(LogFault::Contradicted, log(0, 9)), source()), Some(id(1, 9)));
    assert_eq!(last_kept(log(0, 9), with(LogFault::Contradicted, source())), Some(id(1, 9)));
}

#[test]
fn the_end_of_a_log_is_not_taken_from_a_directory_that_differs_in_a_committed_entry() {
    let shorter = |committed| GroupExamination {
        fault: Some(LogFault::SetBack),
        committed: Some(id(1, committed)),
        ..log(0, 9)
    };
    let other = || GroupExamination { snapshot: Some(id(2, 15)), ..log(0, 20).next_term(6) };
    let last_kept =
        |own, source| RecoveryPlan::of(&dir("a", [own]), &[&dir("b", [source])]).last_kept(0).unwrap();
    assert_eq!(last_kept(shorter(5), other()), id(2, 15), "a later leader has replaced the entries 6 to 9");
    assert_eq!(last_kept(shorter(6), other()), id(1, 9));
    let found = compare([shorter(6)], [other()]);
    assert!(found.best.is_none() && found.choices[1].losses[0].contains("contradict"), "{found:?}");

    let of_a_later_term = || GroupExamination { committed: Some(id(2, 8)), ..shorter(0).next_term(6) };
    assert_eq!(last_kept(of_a_later_term(), log(0, 20).with_snapshot(15).purged(15)), id(2, 9));
    let purged_an_earlier_term =
        GroupExamination { snapshot: Some(id(2, 15)), ..log(0, 20).purged(12).next_term(14) };
    assert_eq!(last_kept(of_a_later_term(), purged_an_earlier_term), id(2, 9));
    let replaced = log(0, 20).next_term(6).with_snapshot(15);
    assert_eq!(last_kept(shorter(8), replaced), id(1, 15), "its entries of term 2 were never committed");
}

#[test]
fn a_contradiction_in_one_group_holds_for_all_groups_of_the_two_directories() {
    let last_kept = |own, source| {
        let shorter = GroupExamination { fault: Some(LogFault::SetBack), ..log(0, 9) };
        let source = dir("b", [log(0, 20).with_snapshot(15).purged(15), source]);
        RecoveryPlan::of(&dir("a", [shorter, own]), &[&source]).last_kept(0).unwrap()
    };
    let committed = |last, group| GroupExamination { committed: Some(last), ..group };
    let own = || committed(id(1, 8), log(7, 9));
    assert_eq!(last_kept(own(), committed(id(1, 3), log(7, 4))), id(1, 15), "the source is only behind");
    assert_eq!(last_kept(own(), committed(id(2, 9), log(7, 9).next_term(6))), id(1, 9));
    assert_eq!(last_kept(own(), committed(id(2, 7), log(7, 7).next_term(6))), id(1, 9));
    assert_eq!(last_kept(GroupExamination { fault: Some(LogFault::Contradicted), ..own() }, own()), id(1, 9));
}

#[test]
fn a_recovery_that_has_begun_the_new_cluster_fills_damage_and_continues_no_log() {
    let own = dir("a", [GroupExamination { fault: Some(LogFault::SetBack), ..log(0, 9).damaged(5..6) }]);
    let plan = RecoveryPlan::within_own_logs(&own, &[&dir("b", [log(0, 20).with_snapshot(15)])]);
    assert_eq!(
        plan.groups[&0],
        GroupPlan::Kept(KeptState { fills: vec![(5..6, 0)], cut: 10..10, ..upto(9) })
    );
}

#[test]
fn two_replicas_without_an_id_and_without_a_common_member_may_be_twins() {
    let on = |store: &str, mut group: GroupExamination| {
        group.members[0].store_id = Some(store.to_owned());
        group
    };
    let own = || [log(0, 3), on("first", log(7, 20).damaged(5..6))];
    let filled = |store| {
        let plan = RecoveryPlan::of(&dir("a", own()), &[&dir("b", [log(0, 3), on(store, log(7, 10))])]);
        plan.last_kept(7)
    };
    assert_eq!((filled("first"), filled("twin")), (Some(id(1, 20)), Some(id(1, 4))));
    assert_eq!(compare([log(0, 3), on("first", log(7, 20))], [log(0, 3), on("twin", log(7, 10))]).best, None);
}

/// The directory of each group, with the group 0 first, and the losses.
fn combined(dirs: &[Examination]) -> (String, Vec<String>) {
    let combination = Combination::of_examined(&dirs.iter().collect::<Vec<_>>()).unwrap();
    let sources = [&combination.dir].into_iter().chain(combination.groups.values());
    (sources.map(|dir| dir.display().to_string()).collect(), combination.losses)
}

#[test]
fn a_combination_takes_each_group_from_the_directory_with_the_highest_last_entry() {
    let seven = |last| log(7, last).named("7");
    let first = dir("a", [log(0, 5), seven(90), log(8, 30).named("8").damaged(10..11)]);
    let second = dir("b", [log(0, 6), seven(50).next_term(50), log(8, 20).named("8")]);
    let third = dir("c", [log(0, 6), log(8, 15).named("8"), log(9, 3).named("9")]);
    // The third one has the entry that the first one lacks.
    assert_eq!(combined(&[first, second, third]), ("bbac".to_owned(), Vec::new()));
}

#[test]
fn a_combination_takes_no_replaced_id_and_no_destroyed_group_and_names_a_twin() {
    let (old, new) = ("0001706c616e6e65", "0002706c616e6e65");
    let first = dir("a", [log(0, 5), log(7, 20).named(new), log(9, 4).named("9")]);
    let second = dir("b", [log(0, 5), log(7, 90).named(old), log(8, 5).named("8"), log(9, 3).named("99")]);
    let first = Examination { destroyed: [(8, Some(ClusterId(8)))].into(), ..first };
    let (sources, losses) = combined(&[first, second]);
    assert_eq!(sources, "aaa");
    assert!(matches!(&losses[..], [loss] if loss.starts_with("group 9: everything in b")), "{losses:?}");
}

#[test]
fn a_later_id_counts_for_nothing_in_a_replica_that_has_only_the_beginning_of_its_log() {
    let (old, new) = ("0001706c616e6e65", "0002706c616e6e65");
    let halted = || dir("a", [log(0, 5), log(7, 54).named(old)]);
    // The entries that it has do not name it yet.
    let learner = |last| Examination { id: 2, ..dir("b", [log(0, 5), log(7, last).named(new)]) };
    assert_eq!(combined(&[halted(), learner(15)]).0, "aa");
    assert_eq!(combined(&[halted(), learner(60)]).0, "ab");
    assert_eq!(combined(&[halted(), dir("b", [log(0, 5), log(7, 60).named(new).damaged(9..10)])]).0, "aa");
    let replaced = Combination::of_examined(&[&halted(), &learner(60)]).unwrap();
    assert!(replaced.needs_safety_copy(), "nothing has compared the two replicas");
}

#[test]
fn the_directory_that_becomes_the_node_fills_the_damage_of_a_longer_replica() {
    let (first, second) = (
        dir("a", [log(0, 6), log(7, 14).named("7")]),
        dir("b", [log(0, 5), log(7, 16).named("7").damaged(11..12)]),
    );
    assert_eq!(combined(&[first, second]), ("ab".to_owned(), Vec::new()));
}

#[test]
fn a_combination_names_the_groups_that_are_missing_or_come_only_from_removed_nodes() {
    let member = dir("a", [log(0, 6), log(1, 5).named("1"), log(4, 5).named("4")]);
    let removed = Examination { id: 2, ..dir("b", [log(0, 5), log(3, 5).named("3")]) };
    let cautions = Combination::of_examined(&[&member, &removed]).unwrap().cautions.join("\n");
    assert!(
        cautions.contains("have group 3, and their data may be very old")
            && cautions.contains("no directory has group 2\n"),
        "{cautions}"
    );
}

#[test]
fn no_source_continues_a_log_while_any_two_directories_contradict_each_other() {
    let own = |last| GroupExamination {
        fault: Some(LogFault::SetBack),
        committed: Some(id(1, last)),
        ..log(0, last)
    };
    let good = dir("b", [log(0, 20).with_snapshot(15)]);
    let forked = dir("c", [GroupExamination { snapshot: Some(id(2, 18)), ..log(0, 20).next_term(6) }]);
    // The shorter log ends before the fork, and the longer one shows it.
    for last in [4, 9] {
        let own = dir("a", [own(last)]);
        let plan = RecoveryPlan::of(&own, &[&good, &forked]);
        assert!(plan.last_kept(0) == Some(id(1, last)) && plan.must_mark_contradicted());
        assert!(plan.describe().concat().contains("and c contradict each other"), "{:?}", plan.describe());
        assert_eq!(RecoveryPlan::of(&own, &[&good]).last_kept(0), Some(id(1, 15)));
    }
}

#[test]
fn a_fork_in_purged_entries_is_found_if_the_ids_are_out_of_order() {
    // Entry 15 is of term 1 here, so entry 8 cannot be of term 2.
    let longer = || log(0, 30).with_snapshot(15).purged(15).next_term(20);
    let forked = GroupExamination { committed: Some(id(2, 8)), ..log(0, 9).next_term(6) };
    let found = compare([longer()], [forked]);
    assert!(found.best.is_none() && found.choices[0].losses[0].contains("contradict"), "{found:?}");
}

#[test]
fn every_way_to_recover_says_which_logs_it_cannot_compare() {
    let longer = || dir("a", [log(0, 30).with_snapshot(15).purged(15)]);
    for (last, is_said) in [(14, true), (15, false)] {
        let says = |sentences: &[String]| sentences.concat().contains("cannot be compared");
        let shorter = dir("b", [log(0, last)]);
        let found = Comparison::of_examined(&[&longer(), &shorter]);
        assert_eq!((found.best, says(&found.choices[0].cautions)), (Some(0), is_said));
        assert_eq!(says(&Combination::of_examined(&[&longer(), &shorter]).unwrap().cautions), is_said);
        let set_back = dir("b", [GroupExamination { fault: Some(LogFault::SetBack), ..log(0, last) }]);
        assert_eq!(says(&RecoveryPlan::of(&set_back, &[&longer()]).describe()), is_said);
    }
}

#[test]
fn during_a_change_of_members_the_directories_must_be_a_majority_of_both_sets() {
    let warns = |joint_voters: Vec<_>| {
        let members = (1..=3).map(|id| MemberStatus { id, voter: true, ..MemberStatus::default() }).collect();
        let seven = GroupExamination { members, joint_voters, ..log(7, 9).named("7") };
        let mut own = log(0, 5);
        own.members[0].store_id = Some("b".to_owned());
        let first = dir("a", [own.clone(), seven.clone()]);
        let second = Examination { id: 2, ..dir("b", [own, seven]) };
        Combination::of_examined(&[&first, &second])
            .unwrap()
            .cautions
            .concat()
            .contains("not a majority of group 7")
    };
    assert!(!warns(Vec::new()));
    assert!(warns(vec![[1, 2, 3].into(), [2, 3].into()]));
}

/// Combines "a", which has the best group 0 and so becomes the node, with "b". Each has this replica of group 1.
fn combine(in_a: GroupExamination, in_b: GroupExamination) -> Combination {
    let a = dir("a", [log(0, 9), in_a.named("1")]);
    let b = dir("b", [log(0, 5), in_b.named("1")]);
    Combination::of_examined(&[&a, &b]).unwrap()
}

#[test]
fn a_combination_keeps_more_than_another_only_if_some_group_gets_further() {
    let shorter = combine(log(1, 10), log(1, 15));
    let longer = combine(log(1, 10), log(1, 20));
    assert!(longer.keeps_more_than(&shorter));
    assert!(!shorter.keeps_more_than(&longer));
    assert!(!shorter.keeps_more_than(&shorter));
}

#[test]
fn a_combination_notices_when_it_reads_from_the_replica_that_it_replaces() {
    // The directory that becomes the node is the last of the sources.
    const A: usize = 1;
    let reads_from_a = |in_a, in_b| {
        let combination = combine(in_a, in_b);
        let GroupPlan::Taken(taken) = &combination.taken[&1] else { panic!("{combination:#?}") };
        taken.uses(A)
    };
    assert!(!reads_from_a(log(1, 10), log(1, 20).with_snapshot(3)));
    assert!(reads_from_a(log(1, 10), log(1, 20).damaged(5..6)));
    assert!(reads_from_a(log(1, 10).with_snapshot(8), log(1, 20).with_damaged_snapshot(5).purged(5)));
}
