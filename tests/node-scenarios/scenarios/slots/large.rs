//! Slots that are copied before they are frozen, and groups that are split by bytes.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use openraft_node::Listing;
use openraft_node::tables::View;
use openraft_node_simulation::Bulk;

use super::last_copies::{lose_4_and_5, place, recover, set_aside, until_served};
use super::returns::discard;
use super::*;
use crate::full_disks::use_up_spare_room;
use crate::lost_groups::remove;

pub(super) const ROWS: u32 = 100;

/// The large slot has 100 KB, so it takes about 25 seconds and 25 rounds.
fn in_rounds(groups: u16) -> GroupPlan {
    GroupPlan::new(groups, 3).move_at_once(8 << 10).move_rate(4 << 10)
}

fn bulk(bulk: Bulk) -> Set {
    Set { bulk: Some(bulk), ..Set::of(&moving_key(), 0) }
}

pub(super) fn put_rows(first: u32, count: usize) -> Set {
    bulk(Bulk::Put { first, rows: vec![(String::new(), "v".repeat(1_000)); count] })
}

/// Fills the slot of [`moving_key`], and asks for a second group. Returns when some of the rows are there.
async fn begin_copy(cluster: &Cluster) {
    for set in [put_rows(0, ROWS as usize), Set::of(&moving_key(), 1)] {
        cluster.client().write(set).await.unwrap();
    }
    order(cluster, 2).await.unwrap();
    progress(cluster, |it| it.bytes_moved > 20_000).await;
}

pub(super) async fn listed(cluster: &Cluster, table: &str) -> Vec<Vec<u8>> {
    let (client, mut next, mut keys) = (cluster.client_of([1]), Some(Listing::of(table)), Vec::new());
    while let Some(listing) = next {
        let page = client.list(&listing).await.unwrap();
        keys.extend(page.rows.into_iter().map(|row| row.key));
        next = page.next;
    }
    keys
}

pub(super) async fn owner(cluster: &Cluster) -> u64 {
    cluster
        .look(1, |node| node.raft_node().plan())
        .unwrap()
        .unwrap()
        .slots
        .group_of(slot_of(moving_key().as_bytes()))
}

/// Whether node 1's replica of `group` has any rows, and whether it has a journal.
async fn contents(cluster: &Cluster, group: u64) -> (bool, bool) {
    let look = |view: &View| Ok((view.has_rows_in(&(0..=SLOTS - 1))?, view.journal()?.is_some()));
    let read = async move |node: Node<Store<Registers>>| {
        node.groups().get(group).unwrap().read_with(Consistency::Linearizable, look).await
    };
    cluster.on(1, read).await.unwrap().unwrap()
}

async fn check_moved(cluster: &Cluster) {
    assert_eq!((at_rest(cluster).await.groups, owner(cluster).await), (2, 2));
    assert_eq!(
        (listed(cluster, "bulk").await.len(), names(cluster, &moving_key()).await),
        (ROWS as usize, vec![1])
    );
}

#[tokio::test(start_paused = true)]
async fn a_large_slot_takes_puts_and_deletions_while_it_is_copied_and_its_key_hardly_waits() {
    let cluster = start(3, in_rounds(1)).await;
    begin_copy(&cluster).await;
    let early = progress(&cluster, |_| true).await;
    assert!((3_000..6_000).contains(&early.bytes_per_s), "{early:?}");
    assert!((100_000..110_000).contains(&(early.bytes_moved + early.bytes_left)), "{early:?}");

    let (client, mut longest, mut round) = (cluster.client(), Duration::ZERO, 0);
    while owner(&cluster).await == 1 {
        let set = match round % 4 {
            0 => bulk(Bulk::Delete {
                prefixes: (round / 4 % 16) as u8..(round / 4 % 16) as u8 + 1,
                before: ROWS,
            }),
            1 if round % 40 == 1 => bulk(Bulk::Compact),
            _ => put_rows(ROWS + round, 1),
        };
        let (begun, added) = (cluster.world().age(), matches!(set.bulk, Some(Bulk::Put { .. })));
        client.write(set).await.unwrap();
        longest = longest.max(cluster.world().age() - begun);
        if added {
            let number = (ROWS + round).to_be_bytes();
            assert_eq!(listed(&cluster, "bulk").await.iter().filter(|key| key[1..] == number).count(), 1);
        }
        round += 1;
        sleep(SECOND / 8).await;
    }
    assert!(round > 64 && longest < SECOND / 2, "{round} writes, and one took {longest:?}");
    let keys = listed(&cluster, "bulk").await;
    let number = |key: &Vec<u8>| u32::from_be_bytes(key[1..].try_into().unwrap());
    let (old, new): (Vec<_>, Vec<_>) = keys.iter().partition(|key| number(key) < ROWS);
    assert!(old.len() > 70 && old.iter().all(|key| key[0] >= 16), "{old:?}");
    let added = (0..round).filter(|round| round % 4 != 0 && round % 40 != 1).map(|round| ROWS + round);
    assert_eq!(new.into_iter().map(number).collect::<BTreeSet<_>>(), added.collect());
    at_rest(&cluster).await;
    assert_eq!([contents(&cluster, 1).await, contents(&cluster, 2).await], [(false, false), (true, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_discards_the_partial_copy_and_the_journal() {
    let cluster = start(3, in_rounds(1)).await;
    begin_copy(&cluster).await;
    assert_eq!([contents(&cluster, 1).await, contents(&cluster, 2).await], [(true, true), (true, false)]);
    cluster.on(2, async |node| node.stop_resize().await).await.unwrap().unwrap();
    let both = async || [contents(&cluster, 1).await, contents(&cluster, 2).await];
    eventually(both, |found| *found == [(true, false), (false, false)]).await;
    assert_eq!(at_rest(&cluster).await.obstacle, None);
    assert_eq!((owner(&cluster).await, set_aside(&cluster, 1, "")), (1, Vec::new()));
    order(&cluster, 2).await.unwrap();
    check_moved(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_continues_where_it_was_after_each_node_has_lost_power() {
    let cluster = start(3, in_rounds(1)).await;
    begin_copy(&cluster).await;
    for id in 1..=3 {
        cluster.crash(id);
        sleep(2 * SECOND).await;
        cluster.restart(id).await.unwrap();
    }
    progress(&cluster, |it| {
        assert!(it.bytes_moved < 110_000, "{it:?}");
        it.goal.is_none()
    })
    .await;
    check_moved(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_and_a_drain_finish_during_a_copy_and_the_restore_has_each_row_once() {
    let cluster = start(4, in_rounds(1).move_rate(2 << 10)).await;
    begin_copy(&cluster).await;
    cluster.on(1, async |node| node.raft_node().drain(4).await).await.unwrap().unwrap();
    settled(&cluster, |plan| plan.nodes[3].state == NodeState::Drained).await;
    let taken = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    assert_eq!(owner(&cluster).await, 1);
    let held = progress(&cluster, |_| true).await;
    assert!(held.obstacle.as_ref().is_some_and(|it| it.contains("backup")), "{held:?}");
    check_moved(&cluster).await;

    restore(&cluster, &taken).await.unwrap();
    until_served(&cluster, &moving_key()).await;
    at_rest(&cluster).await;
    assert_eq!((owner(&cluster).await, listed(&cluster, "bulk").await.len()), (1, ROWS as usize));
    eventually(async || contents(&cluster, 2).await, |found| *found == (false, false)).await;
    assert_eq!(contents(&cluster, 1).await, (true, false));
}

#[tokio::test(start_paused = true)]
async fn a_slot_whose_writers_never_pause_moves_and_other_keys_are_not_slowed() {
    let cluster = start(3, in_rounds(1).move_rate(1 << 20)).await;
    cluster.client().write(put_rows(0, ROWS as usize)).await.unwrap();
    let other_key = key_in(&SlotSet::from(SLOTS / 2..=SLOTS - 1));
    let has_moved = Cell::new(false);
    let overwrite = async |row| {
        let client = cluster.client();
        while !has_moved.get() {
            // These small rounds need a pace at which the last of 64 writers waits for about four seconds. That is too long.
            let written = client.write(put_rows(row, 1)).await;
            assert!(matches!(written, Ok(_) | Err(WriteError::Overloaded { .. })), "{written:?}");
        }
    };
    let resizing = async {
        order(&cluster, 2).await.unwrap();
        let client = cluster.client();
        for name in 1..600 {
            let begun = cluster.world().age();
            client.write(Set::of(&other_key, name)).await.unwrap();
            let took = cluster.world().age() - begun;
            assert!(took < SECOND / 4, "a write to another key took {took:?}");
            if owner(&cluster).await == 2 {
                break;
            }
            sleep(SECOND / 10).await;
        }
        has_moved.set(true);
    };
    futures::join!(futures::future::join_all((0..64).map(overwrite)), resizing);
    assert_eq!((owner(&cluster).await, listed(&cluster, "bulk").await.len()), (2, ROWS as usize));
    assert_eq!(at_rest(&cluster).await.obstacle, None);
}

#[tokio::test(start_paused = true)]
async fn a_busy_slot_moves_between_distant_nodes_although_one_write_takes_longer_to_copy_than_a_pace_lasts() {
    let cluster = start(3, in_rounds(1).move_at_once(1 << 10).move_rate(1 << 20)).await;
    cluster.client().write(put_rows(0, 10)).await.unwrap();
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        cluster.world().lines().slow_down(
            cluster.address(one).ip(),
            cluster.address(other).ip(),
            SECOND / 10,
        );
    }
    // Each write needs 20 chunks, and each chunk several round trips.
    let overwrite = async {
        let client = cluster.client();
        loop {
            let written = client.write(put_rows(0, 10)).await;
            assert!(matches!(written, Ok(_) | Err(WriteError::Overloaded { .. })), "{written:?}");
            sleep(2 * SECOND).await;
        }
    };
    order(&cluster, 2).await.unwrap();
    let ended = tokio::select! {
        biased;
        ended = at_rest(&cluster) => ended,
        () = overwrite => unreachable!("the writer never stops"),
    };
    assert_eq!((ended.too_large, owner(&cluster).await), (SlotSet::default(), 2));
}

/// Until the goal has ended, writes commands of which a single one overflows the journal.
async fn outrun_every_copy(cluster: &Cluster) -> Resize {
    while progress(cluster, |_| true).await.goal.is_some() {
        cluster.client().write(put_rows(0, ROWS as usize)).await.unwrap();
        sleep(SECOND).await;
    }
    at_rest(cluster).await
}

#[tokio::test(start_paused = true)]
async fn a_slot_whose_writes_outrun_its_copy_stays_and_others_move_instead() {
    let cluster = start(3, in_rounds(1).move_at_once(1 << 10)).await;
    begin_copy(&cluster).await;
    let ended = outrun_every_copy(&cluster).await;
    let slot = slot_of(moving_key().as_bytes());
    assert_eq!((ended.groups, &ended.too_large, &ended.obstacle), (2, &SlotSet::from(slot..=slot), &None));
    eventually(async || contents(&cluster, 2).await, |found| *found == (false, false)).await;
    assert_eq!(settled(&cluster, |_| true).await.slots.owners()[&2].len(), SLOTS / 2);
    assert_eq!(owner(&cluster).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_merge_is_abandoned_with_a_reason_if_writes_outrun_a_copy() {
    let cluster = start(3, in_rounds(1).move_at_once(1 << 10)).await;
    begin_copy(&cluster).await;
    check_moved(&cluster).await;
    order(&cluster, 1).await.unwrap();
    let ended = outrun_every_copy(&cluster).await;
    assert!(
        ended.obstacle.as_ref().is_some_and(|it| it.contains("faster than they can be copied")),
        "{ended:?}"
    );
    eventually(async || contents(&cluster, 1).await, |found| *found == (false, false)).await;
    assert_eq!(progress(&cluster, |_| true).await, ended);
    assert_eq!(owner(&cluster).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_copy_overtakes_rows_that_are_appended_faster_than_its_rate() {
    let cluster = start(3, in_rounds(1)).await;
    begin_copy(&cluster).await;
    // These numbers have the last key prefix.
    let mut last = (ROWS..).filter(|number| (number.wrapping_mul(0x9e37_79b1) >> 24) % 128 == 127);
    let (client, mut added) = (cluster.client(), 0);
    while owner(&cluster).await == 1 {
        client.write(put_rows(last.next().unwrap(), 1)).await.unwrap();
        added += 1;
        assert!(added < 600, "the copy does not end");
        sleep(SECOND / 8).await;
    }
    assert_eq!(listed(&cluster, "bulk").await.len(), ROWS as usize + added);
}

#[tokio::test(start_paused = true)]
async fn a_copy_gives_its_space_back_when_a_disk_fills_and_starts_again_later() {
    let cluster = start(3, in_rounds(1)).await;
    begin_copy(&cluster).await;
    use_up_spare_room(&cluster, 2);
    progress(&cluster, |it| {
        it.moving.is_none() && it.obstacle.as_ref().is_some_and(|it| it.contains("node 2"))
    })
    .await;
    eventually(async || contents(&cluster, 2).await, |found| *found == (false, false)).await;
    cluster.machine(2).disk().tell_room(None);
    check_moved(&cluster).await;
}

/// During a copy, group `lost` loses nodes 4 and 5, and has only node 3 left. The other group is on nodes 1 to 3.
async fn without_a_majority_of(lost: u64) -> Cluster {
    let cluster = start(5, in_rounds(2)).await;
    resize(&cluster, 1).await;
    place(&cluster, lost, [4, 3, 5]).await;
    place(&cluster, 3 - lost, [1, 2, 3]).await;
    begin_copy(&cluster).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    sleep(5 * SECOND).await;
    for id in [4, 5] {
        remove(&cluster, 1, id, true).await;
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_copy_starts_again_after_either_group_is_recovered() {
    for lost in [1, 2] {
        let cluster = without_a_majority_of(lost).await;
        if lost == 2 {
            assert_eq!(names(&cluster, &moving_key()).await, [1], "the source needs no target to serve");
        }
        recover(&cluster, &[lost]).await;
        check_moved(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_target_that_is_recovered_without_its_last_piece_gets_the_rows_again_and_tells_watchers_of_the_loss()
 {
    let cluster = start(5, in_rounds(2)).await;
    resize(&cluster, 1).await;
    place(&cluster, 2, [4, 3, 5]).await;
    place(&cluster, 1, [1, 2, 3]).await;
    begin_copy(&cluster).await;
    cluster.crash(3);
    eventually(async || owner(&cluster).await, |owner| *owner == 2).await;
    let lost = cluster.client_of([1]).write(Set::of(&moving_key(), 2)).await.unwrap().version;
    lose_4_and_5(&cluster).await;
    recover(&cluster, &[2]).await;
    check_moved(&cluster).await;
    let told = cluster.client_of([1]).key(moving_key()).applied_beyond(lost).await;
    assert!(matches!(told, Err(ReadError::HistoryCut(_))), "{told:?}");
    assert!(set_aside(&cluster, 3, "rows-group-2").is_empty(), "the source had all of the partial copy");
}

#[tokio::test(start_paused = true)]
async fn a_partial_copy_is_set_aside_if_both_groups_are_lost_after_the_plan_has_named_the_target() {
    let cluster = start(5, in_rounds(2)).await;
    resize(&cluster, 1).await;
    place(&cluster, 1, [4, 3, 5]).await;
    place(&cluster, 2, [4, 3, 5]).await;
    begin_copy(&cluster).await;
    cluster.crash(3);
    eventually(async || owner(&cluster).await, |owner| *owner == 2).await;
    lose_4_and_5(&cluster).await;
    discard(&cluster, 3, 1).await;
    recover(&cluster, &[1, 2]).await;
    at_rest(&cluster).await;
    assert_eq!(listed(&cluster, "bulk").await.len(), 0);
    assert!((1..=3).any(|id| !set_aside(&cluster, id, "rows-group-2").is_empty()));
}

/// The simulator scales the limit of 40 MiB down to 2.5 MiB.
#[tokio::test(start_paused = true)]
async fn an_oversized_row_abandons_a_resize_but_still_moves_if_a_recovery_brings_it_back_frozen() {
    let cluster = start(5, GroupPlan::new(2, 3).move_at_once(1 << 20)).await;
    resize(&cluster, 1).await;
    place(&cluster, 1, [4, 3, 5]).await;
    place(&cluster, 2, [4, 3, 5]).await;
    cluster.client().write(Set { ballast: 4_300_000, ..Set::of(&moving_key(), 1) }).await.unwrap();
    order(&cluster, 2).await.unwrap();
    let ended = at_rest(&cluster).await;
    assert!(ended.obstacle.as_ref().is_some_and(|it| it.contains("exceeds 40 MiB")), "{ended:?}");

    cluster.client_of([1]).write(put_rows(0, 400)).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.crash(3);
    cluster.client_of([1]).write(Set::of(&moving_key(), 2)).await.unwrap();
    order(&cluster, 2).await.unwrap();
    eventually(async || owner(&cluster).await, |owner| *owner == 2).await;
    lose_4_and_5(&cluster).await;
    recover(&cluster, &[1, 2]).await;
    assert_eq!((at_rest(&cluster).await.groups, owner(&cluster).await), (2, 2));
    assert_eq!((listed(&cluster, "bulk").await.len(), names(&cluster, &moving_key()).await), (400, vec![1]));
}

#[tokio::test(start_paused = true)]
async fn a_stopped_copy_says_why_it_is_not_discarded_until_it_is() {
    let cluster = start(5, in_rounds(2)).await;
    resize(&cluster, 1).await;
    place(&cluster, 2, [4, 3, 5]).await;
    place(&cluster, 1, [1, 2, 3]).await;
    begin_copy(&cluster).await;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    cluster.on(2, async |node| node.stop_resize().await).await.unwrap().unwrap();
    progress(&cluster, |it| it.obstacle.as_ref().is_some_and(|it| it.contains("not discarded yet"))).await;
    for id in [4, 5] {
        cluster.restart(id).await.unwrap();
    }
    progress(&cluster, |it| it.obstacle.is_none()).await;
    order(&cluster, 2).await.unwrap();
    check_moved(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_partial_copy_is_set_aside_and_not_served_if_its_source_is_lost() {
    let cluster = without_a_majority_of(1).await;
    discard(&cluster, 3, 1).await;
    recover(&cluster, &[1]).await;
    assert_eq!(at_rest(&cluster).await.groups, 2);
    assert_eq!(listed(&cluster, "bulk").await.len(), 0);
    assert!(!set_aside(&cluster, 1, "rows-group-2").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dominant_slot_stays_and_is_named_and_the_others_leave_once() {
    let cluster = start(1, GroupPlan::new(1, 3).split_above(50_000)).await;
    cluster.client().write(put_rows(0, ROWS as usize)).await.unwrap();
    let named = format!("in slot {}", slot_of(moving_key().as_bytes()));
    let is_named = |it: &Resize| it.obstacle.as_ref().is_some_and(|it| it.contains(&named));
    assert_eq!(progress(&cluster, is_named).await.groups, 1);
    fill(&cluster, 1).await;
    progress(&cluster, |it| it.groups == 2 && is_named(it)).await;
    sleep(120 * SECOND).await;
    let owners = settled(&cluster, |_| true).await.slots.owners();
    assert_eq!((owners.len(), owners[&1].len(), owner(&cluster).await), (2, 1, 1));
    check(&cluster, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_is_divided_where_its_bytes_are() {
    let cluster = start(1, GroupPlan::new(1, 3).split_above(30_000)).await;
    let keys: Vec<String> = (0..).map(key).filter(|key| slot_of(key.as_bytes()) < 500).take(8).collect();
    for key in &keys {
        cluster.client().write(Set { ballast: 5_000, ..Set::of(key, 1) }).await.unwrap();
    }
    sleep(120 * SECOND).await;
    let slots = settled(&cluster, |_| true).await.slots;
    let moved = keys.iter().filter(|key| slots.group_of(slot_of(key.as_bytes())) == 2);
    assert_eq!((slots.groups, moved.count()), (2, 4));
}

#[tokio::test(start_paused = true)]
async fn groups_are_added_as_they_are_needed() {
    let cluster = start(1, slowly(1)).await;
    fill(&cluster, 1).await;
    order(&cluster, 12).await.unwrap();
    let early = progress(&cluster, |it| it.groups > 1).await;
    assert_eq!(early.empty_groups.last(), Some(&9));
    assert_eq!(at_rest(&cluster).await.groups, 12);
    check(&cluster, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_resize_names_the_dead_node_that_a_new_group_waits_for() {
    let cluster = start(3, GroupPlan::new(1, 3)).await;
    order(&cluster, 2).await.unwrap();
    while cluster
        .look(1, |node| node.raft_node().plan())
        .unwrap()
        .unwrap()
        .groups
        .get(1)
        .is_none_or(|it| it.wanted.is_empty())
    {
        sleep(SECOND / 500).await;
    }
    cluster.crash(3);
    progress(&cluster, |it| it.obstacle.as_ref().is_some_and(|it| it.contains("node 3 cannot be reached")))
        .await;
    cluster.restart(3).await.unwrap();
    assert_eq!(at_rest(&cluster).await.groups, 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_group_does_not_inherit_the_pin_of_a_removed_one() {
    let cluster = start(1, GroupPlan::new(2, 3).keep_empty_for(SECOND)).await;
    cluster.on(1, async |node| node.move_group(2, GroupMove::Leader(1)).await).await.unwrap().unwrap();
    assert!(settled(&cluster, |_| true).await.groups[1].is_pinned);
    resize(&cluster, 1).await;
    settled(&cluster, |plan| plan.groups.len() == 1).await;
    resize(&cluster, 2).await;
    assert!(!settled(&cluster, |_| true).await.groups[1].is_pinned);
}
