//! Applications with keys, and slots that move between groups.

mod app_versions;
mod backfills;
mod bounded_feeds;
mod budget;
mod bulk;
mod encoding;
mod feeds;
mod files;
mod half_working;
mod handlers;
mod imports;
mod large;
mod last_copies;
mod partial_backups;
mod records;
mod releases;
mod removed_replicas;
mod returns;
mod rollbacks;
mod routing;
pub(crate) mod saved_rows;
mod second_faults;
mod shared_feeds;
mod shelves;
mod slices;
mod starved;
mod uncommitted_entries;
mod unusable_states;

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft_adapters::simulation::sleep;

use openraft_node::tables::Store;
use openraft_node::{
    App, ClientSession, ClusterVersion, Consistency, GroupMove, GroupPlan, Key, Keys, LogId, Node, NodeState,
    PlanStatus, Protocol, ReadError, Resize, SLOTS, ServerState, SlotSet, TestCluster, WriteError, slot_of,
};
use openraft_node_simulation::{Done, Register, Registers, Set, Stray, run_with_moves};
use openraft_simulation::sim::Options;
use serde::{Deserialize, Serialize};

use crate::SECOND;
use crate::group_backups::{backup, restore};
use crate::plans::{groups_on, refusal, until};

type Cluster = TestCluster<Store<Registers>>;

const KEYS: u64 = 60;

/// Looks until what it sees `is_right`, for five minutes.
async fn eventually<T: Debug>(look: impl AsyncFn() -> T, is_right: impl Fn(&T) -> bool) -> T {
    for _ in 0..1_500 {
        let seen = look().await;
        if is_right(&seen) {
            return seen;
        }
        sleep(SECOND / 5).await;
    }
    panic!("it does not get there: {:?}", look().await);
}

async fn settled<A: Protocol>(
    cluster: &TestCluster<A>,
    is_right: impl Fn(&PlanStatus) -> bool,
) -> PlanStatus {
    let look = async || cluster.look(1, |node| node.raft_node().plan()).unwrap();
    let is_settled = |plan: &PlanStatus| plan.groups.iter().all(|group| group.is_settled) && is_right(plan);
    eventually(look, |plan| plan.as_ref().is_some_and(is_settled)).await.unwrap()
}

async fn progress<A: Protocol>(cluster: &TestCluster<A>, is_right: impl Fn(&Resize) -> bool) -> Resize {
    let look = async || cluster.on(1, async |node| node.resize_progress().await).await.unwrap();
    eventually(look, |progress| progress.as_ref().is_ok_and(&is_right)).await.unwrap()
}

async fn at_rest(cluster: &Cluster) -> Resize {
    progress(cluster, |progress| progress.goal.is_none() && progress.moving.is_none()).await
}

async fn order<A: Protocol>(cluster: &TestCluster<A>, groups: u16) -> Result<Resize, WriteError> {
    cluster.on(1, async move |node| node.resize(groups).await).await.unwrap()
}

async fn resize(cluster: &Cluster, groups: u16) -> Resize {
    order(cluster, groups).await.unwrap();
    at_rest(cluster).await
}

async fn start_at(nodes: u64, plan: GroupPlan, version: ClusterVersion) -> Cluster {
    let cluster = Cluster::start_on_disk(nodes, 1, Registers::open, move |_, builder| {
        builder.serve_clients().plan(plan).first_version(version)
    })
    .await;
    settled(&cluster, |_| true).await;
    if version >= ClusterVersion::SLOTS {
        until_keys_are_checked(&cluster).await;
    }
    cluster
}

async fn start(nodes: u64, plan: GroupPlan) -> Cluster {
    start_at(nodes, plan, ClusterVersion::NEWEST).await
}

async fn until_keys_are_checked(cluster: &Cluster) {
    for group in settled(cluster, |_| true).await.groups {
        let client = cluster.client().group(group.group);
        let look = async || client.read(None, Consistency::Linearizable).await;
        eventually(look, |answer| answer.as_ref().is_ok_and(|answer| answer.served.is_some())).await.unwrap();
    }
}

/// Small moves, about one in a second.
fn slowly(groups: u16) -> GroupPlan {
    GroupPlan::new(groups, 3).move_at_once(1 << 10).move_rate(1 << 10)
}

fn key(number: u64) -> String {
    format!("key {number}")
}

fn key_in(slots: &SlotSet) -> String {
    (0..10_000).map(key).find(|key| slots.contains(slot_of(key.as_bytes()))).unwrap()
}

/// A key that an only group gives to a second one.
fn moving_key() -> String {
    key_in(&SlotSet::from(0..=SLOTS / 2 - 1))
}

async fn read(cluster: &Cluster, key: &str) -> Register {
    let query = Some(key.to_owned());
    cluster.on(1, async move |node| node.read(query, Consistency::Linearizable).await).await.unwrap().unwrap()
}

/// The writes that `key` has. Their versions must rise.
async fn names(cluster: &Cluster, key: &str) -> Vec<u64> {
    let writes = read(cluster, key).await.writes;
    assert!(writes.is_sorted_by(|earlier, later| earlier.1 < later.1), "{key}: {writes:?}");
    writes.into_iter().map(|(name, _)| name).collect()
}

async fn fill(cluster: &Cluster, name: u64) {
    let client = cluster.client();
    for number in 0..KEYS {
        client.write(Set { ballast: 200, ..Set::of(&key(number), name) }).await.unwrap();
    }
}

/// A split needs data in more than one slot.
async fn fill_two_slots(cluster: &Cluster, slots: &SlotSet, ballast: usize) {
    for key in (0..).map(key).filter(|key| slots.contains(slot_of(key.as_bytes()))).take(2) {
        cluster.client().write(Set { ballast, ..Set::of(&key, 1) }).await.unwrap();
    }
}

async fn check(cluster: &Cluster, expected: &[u64]) {
    for number in 0..KEYS {
        assert_eq!(names(cluster, &key(number)).await, expected, "{}", key(number));
    }
}

#[test]
fn a_run_with_moves_repeats_for_its_seed() {
    let [first, again] = [0, 0].map(|seed| run_with_moves(&Options::new(seed, 3_000)).unwrap());
    assert_eq!(first, again);
}

#[tokio::test(start_paused = true)]
async fn a_write_finds_the_group_of_its_key_and_is_refused_without_a_key_or_in_another_group() {
    for version in [ClusterVersion::PLAN, ClusterVersion::NEWEST] {
        let cluster = start_at(4, GroupPlan::new(4, 3), version).await;
        let plan = settled(&cluster, |plan| groups_on(plan, 1).len() == 3).await;
        let (client, held) = (cluster.client(), groups_on(&plan, 1));
        let elsewhere = (1..=4_u64).find(|group| !held.contains(group)).unwrap();
        let key = key_in(&plan.slots.owners()[&elsewhere]);
        let on_node = async |set: Set| cluster.on(1, async move |node| node.write(set).await).await.unwrap();

        assert!(refusal(client.write(Set::default()).await).contains("key"));
        assert!(refusal(on_node(Set::default()).await).contains("has no key"));
        client.write(Set::of(&key, 1)).await.unwrap();
        assert_eq!(on_node(Set::of(&key, 2)).await.unwrap().found, Some(1));
        for group in [0, held[0]] {
            let written = client.group(group).write(Set::of(&key, 3)).await;
            assert!(
                matches!(written, Err(WriteError::Refused { .. } | WriteError::Moved { .. })),
                "{written:?}"
            );
        }
        let set = Set::of(&key, 4);
        let untyped = cluster.on(1, async move |node| node.raft_node().write(set).await).await.unwrap();
        assert!(refusal(untyped).contains("not to group 0"));
        assert_eq!(names(&cluster, &key).await, [1, 2]);
        let in_its_group = client.group(elsewhere).read(Some(key), Consistency::Linearizable).await;
        assert_eq!(in_its_group.unwrap().value, Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_resize_is_refused_until_the_version_is_raised() {
    let cluster = start_at(3, GroupPlan::new(2, 3), ClusterVersion::PLAN).await;
    fill(&cluster, 1).await;
    assert!(refusal(order(&cluster, 3).await).contains("raise-version"));
    cluster.on(1, async |node| node.raft_node().raise_version(None).await).await.unwrap().unwrap();
    until_keys_are_checked(&cluster).await;
    assert_eq!(resize(&cluster, 3).await.groups, 3);
    fill(&cluster, 2).await;
    check(&cluster, &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn an_application_with_keys_and_no_plan_works_in_the_group_0() {
    let cluster = Cluster::start_on_disk(3, 1, Registers::open, |_, builder| builder.serve_clients()).await;
    let client = cluster.client();
    client.write(Set::of("a", 1)).await.unwrap();
    client.write(Set::default()).await.unwrap();
    cluster.on(2, async |node| node.write(Set::of("a", 2)).await).await.unwrap().unwrap();
    assert_eq!(names(&cluster, "a").await, [1, 2]);
    let in_group_0 = client.group(0).read(Some("a".to_owned()), Consistency::Linearizable).await;
    assert_eq!(in_group_0.unwrap().value, Some(2));
    assert!(refusal(order(&cluster, 2).await).contains("no group plan"));
}

#[tokio::test(start_paused = true)]
async fn two_groups_become_five_and_then_two_and_the_numbers_of_the_removed_ones_are_used_again() {
    let cluster = start(3, GroupPlan::new(2, 3).move_at_once(2 << 10).keep_empty_for(5 * SECOND)).await;
    fill(&cluster, 0).await;
    for (name, groups) in [(1, 5_u16), (2, 2), (3, 4)] {
        assert_eq!(resize(&cluster, groups).await.groups, groups);
        let plan = settled(&cluster, |plan| plan.groups.len() == usize::from(groups)).await;
        assert!(plan.slots.owners().values().all(|slots| slots.len().abs_diff(SLOTS / groups) <= 1));
        let is_gone = |id| cluster.look(id, |node| node.group(u64::from(groups) + 1).is_none()) == Ok(true);
        until(SECOND, || (1..=3).all(is_gone)).await;
        fill(&cluster, name).await;
    }
    check(&cluster, &[0, 1, 2, 3]).await;
}

/// Writes to the [`moving_key`] in the group 1. The name of the write is also its number in the session.
async fn in_session(cluster: &Cluster, mut session: ClientSession, name: u64) -> Result<Done, WriteError> {
    session.sequence = name;
    let write = async move |node: Node<Store<Registers>>| {
        let replica = node.group(1).unwrap();
        replica.write_in_session(session, Set::of(&moving_key(), name)).await
    };
    cluster.on(1, write).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_session_keeps_its_reply_when_the_slot_has_left_and_its_refusal_when_the_slot_is_back() {
    let cluster = start(3, GroupPlan::new(1, 3)).await;
    let open = async |node: Node<Store<Registers>>| {
        let replica = node.group(1).unwrap();
        replica.open_session().await
    };
    let session = cluster.on(1, open).await.unwrap().unwrap();
    let done = in_session(&cluster, session, 1).await.unwrap();
    resize(&cluster, 2).await;
    assert_eq!(in_session(&cluster, session, 1).await, Ok(done));
    assert!(matches!(in_session(&cluster, session, 2).await, Err(WriteError::Moved { .. })));
    resize(&cluster, 1).await;
    assert!(matches!(in_session(&cluster, session, 2).await, Err(WriteError::Moved { .. })));
    in_session(&cluster, session, 3).await.unwrap();
    assert_eq!(names(&cluster, &moving_key()).await, [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_client_in_doubt_gets_its_reply_from_the_source_after_the_slot_has_moved() {
    let cluster = start(3, GroupPlan::new(1, 3)).await;
    let (client, key) = (cluster.client().within(300 * SECOND), moving_key());
    client.write(Set::of(&key, 1)).await.unwrap();
    let (lines, own) = (cluster.world().lines(), cluster.address_of_clients());
    let nodes = [1, 2, 3].map(|id| cluster.address(id).ip());
    nodes.iter().for_each(|node| lines.slow_down(own, *node, SECOND));
    let losing_the_reply = async {
        eventually(async || read(&cluster, &key).await.value, |value| *value == Some(2)).await;
        for node in nodes {
            lines.block_dials(own, node);
            lines.reset(own, node);
        }
        resize(&cluster, 2).await;
        cluster.heal();
    };
    let writing = async { (client.write(Set::of(&key, 2)).await, at_rest(&cluster).await.groups) };
    let ((written, groups_by_then), ()) = futures::join!(Box::pin(writing), Box::pin(losing_the_reply));
    assert_eq!((written.unwrap().found, groups_by_then), (Some(1), 2));
    assert_eq!(names(&cluster, &key).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_resize_is_refused_with_the_name_of_a_table_that_is_not_slotted() {
    let cluster = start(3, GroupPlan::new(1, 3)).await;
    cluster.client().write(Set { stray: Some(Stray::Plain), ..Set::of("a", 1) }).await.unwrap();
    let reason = refusal(order(&cluster, 2).await);
    assert!(reason.contains("plain has rows but is not slotted"), "{reason}");
}

fn leads(node: &Node<Store<Registers>>, group: u64) -> bool {
    node.group(group).is_some_and(|it| it.raft().metrics().borrow().state == ServerState::Leader)
}

#[tokio::test(start_paused = true)]
async fn no_slot_is_frozen_after_a_plain_row_that_the_checks_have_not_seen() {
    let cluster = start(3, GroupPlan::new(2, 3)).await;
    let (slots, lines) = (settled(&cluster, |_| true).await.slots, cluster.world().lines());
    sleep(30 * SECOND).await;
    let [driver, source] = [0, 2]
        .map(|group| (1..=3).find(|id| cluster.look(*id, |node| leads(node, group)) == Ok(true)).unwrap());
    // The driver needs two round trips from the record of the move to the freeze, and this test needs one.
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        lines.slow_down(cluster.address(one).ip(), cluster.address(other).ip(), SECOND / 25);
    }
    let plain = Set { stray: Some(Stray::Plain), ..Set::of(&key_in(&slots.owners()[&2]), 1) };
    let writing = async {
        let is_moving =
            async |node: Node<Store<Registers>>| node.resize_progress().await.unwrap().moving.is_some();
        while !cluster.on(driver, is_moving).await.unwrap() {}
        cluster.on(source, async move |node| node.write(plain).await).await.unwrap().unwrap();
    };
    futures::join!(Box::pin(order(&cluster, 1)), Box::pin(writing)).0.unwrap();
    assert!(at_rest(&cluster).await.obstacle.unwrap().contains("plain has rows"));
    assert_eq!(settled(&cluster, |_| true).await.slots, slots);
}

#[tokio::test(start_paused = true)]
async fn no_slot_is_frozen_until_each_node_of_the_target_has_room() {
    let cluster = start(3, GroupPlan::new(2, 3)).await;
    fill(&cluster, 1).await;
    cluster.machine(3).disk().tell_room(Some(0));
    order(&cluster, 1).await.unwrap();
    let waiting = progress(&cluster, |progress| progress.obstacle.is_some()).await;
    assert!(waiting.obstacle.unwrap().contains("node 3 has no space"));
    assert_eq!((waiting.moving, waiting.slots_left), (None, SLOTS / 2));
    check(&cluster, &[1]).await;
    cluster.machine(3).disk().tell_room(None);
    let ended = at_rest(&cluster).await;
    assert_eq!((ended.groups, ended.obstacle), (1, None));
    check(&cluster, &[1]).await;
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct InMemory;

impl App for InMemory {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::<Self>::new(|key| Some(Key::of(key)), |_| None))
    }

    fn apply(&mut self, _: LogId<u64>, _: &String) {}

    fn query(&self, _: ()) {}
}

#[tokio::test(start_paused = true)]
async fn an_application_in_memory_is_routed_by_its_keys_and_is_told_why_it_cannot_resize() {
    let plan = GroupPlan::new(2, 3);
    let cluster =
        TestCluster::<InMemory>::start_with(3, 1, move |_, builder| builder.serve_clients().plan(plan)).await;
    settled(&cluster, |_| true).await;
    progress(&cluster, |progress| progress.obstacle.is_none()).await;
    cluster.client().write("a".to_owned()).await.unwrap();
    let reason = refusal(order(&cluster, 3).await);
    assert!(reason.contains("not a `TableApp`"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn no_group_is_added_for_an_application_in_memory_whose_groups_were_silent_at_the_order() {
    let plan = GroupPlan::new(1, 1);
    let cluster = TestCluster::<InMemory>::start_with(3, 1, move |_, builder| builder.plan(plan)).await;
    let holder = settled(&cluster, |_| true).await.groups[0].voters[0];
    progress(&cluster, |progress| progress.obstacle.is_none()).await;
    sleep(10 * SECOND).await;
    cluster.crash(holder);
    sleep(5 * SECOND).await;
    let ordered = cluster.on(holder % 3 + 1, async |node| node.resize(2).await).await.unwrap();
    assert_eq!(ordered.unwrap().goal, Some(2));
    cluster.restart(holder).await.unwrap();
    let reason = progress(&cluster, |progress| progress.goal.is_none()).await.obstacle.unwrap();
    assert!(reason.contains("not a `TableApp`"), "{reason}");
    assert_eq!(settled(&cluster, |_| true).await.groups.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_command_that_uses_another_slot_is_refused_and_leaves_no_trace() {
    let cluster = start(3, GroupPlan::new(1, 3)).await;
    let client = cluster.client();
    let straying = Set { stray: Some(Stray::OfKey("b".to_owned())), ..Set::of("a", 1) };
    assert!(refusal(client.write(straying).await).contains("outside its key's slot"));
    for key in ["a", "b"] {
        assert_eq!(read(&cluster, key).await, Register::default());
    }
    client.write(Set::of("a", 2)).await.unwrap();
    assert_eq!(names(&cluster, "a").await, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_is_too_large_is_named_and_stays_until_the_version_is_raised() {
    let cluster =
        start_at(3, GroupPlan::new(1, 3).move_at_once(1 << 10), ClusterVersion::SAFE_RECOVERY).await;
    let key = moving_key();
    let slot = slot_of(key.as_bytes());
    cluster.client().write(Set { ballast: 20_000, ..Set::of(&key, 1) }).await.unwrap();
    let ended = resize(&cluster, 2).await;
    assert_eq!((ended.groups, ended.too_large), (2, SlotSet::from(slot..=slot)));
    assert_eq!(settled(&cluster, |_| true).await.slots.group_of(slot), 1);
    assert_eq!(names(&cluster, &key).await, [1]);

    cluster.on(1, async |node| node.raft_node().raise_version(None).await).await.unwrap().unwrap();
    resize(&cluster, 1).await;
    assert_eq!(resize(&cluster, 2).await.too_large, SlotSet::default());
    assert_eq!(settled(&cluster, |_| true).await.slots.group_of(slot), 2);
    assert_eq!(names(&cluster, &key).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_group_is_split_when_it_has_passed_its_size_and_not_before() {
    let cluster = start(3, GroupPlan::new(1, 3).split_above(12_000)).await;
    sleep(30 * SECOND).await;
    assert_eq!(at_rest(&cluster).await.groups, 1);
    fill(&cluster, 1).await;
    progress(&cluster, |progress| progress.groups > 1 && progress.goal.is_none()).await;
    check(&cluster, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_is_split_although_the_slots_of_a_larger_one_cannot_move() {
    let cluster = start(1, GroupPlan::new(2, 3).split_above(12_000)).await;
    let (client, owners) = (cluster.client(), settled(&cluster, |_| true).await.slots.owners());
    let plain = Set { stray: Some(Stray::Plain), ballast: 200_000, ..Set::of(&key_in(&owners[&1]), 1) };
    client.write(plain).await.unwrap();
    progress(&cluster, |progress| progress.obstacle.as_ref().is_some_and(|it| it.contains("plain has rows")))
        .await;
    fill_two_slots(&cluster, &owners[&2], 10_000).await;
    progress(&cluster, |progress| progress.groups > 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_group_without_a_quorum_is_named_and_a_smaller_one_is_split() {
    let cluster = start(5, GroupPlan::new(2, 2).split_above(12_000)).await;
    let plan = settled(&cluster, |plan| (1..=5).all(|id| groups_on(plan, id).len() <= 1)).await;
    let (client, owners) = (cluster.client(), plan.slots.owners());
    let (stuck, sound) = if groups_on(&plan, 1) == [1] { (2, 1) } else { (1, 2) };
    let holders: Vec<u64> = (2..=5).filter(|id| groups_on(&plan, *id) == [stuck]).collect();
    let [first, last] = holders[..] else { panic!("{plan:?}") };
    client.write(Set { ballast: 200_000, ..Set::of(&key_in(&owners[&stuck]), 1) }).await.unwrap();
    sleep(SECOND).await;
    cluster.crash(first);
    let named = format!("group {stuck}");
    let is_named = |progress: &Resize| progress.obstacle.as_ref().is_some_and(|it| it.contains(&named));
    progress(&cluster, is_named).await;

    // Now nobody tells its size.
    cluster.crash(last);
    sleep(30 * SECOND).await;
    assert!(is_named(&at_rest(&cluster).await));
    cluster.restart(last).await.unwrap();
    fill_two_slots(&cluster, &owners[&sound], 10_000).await;
    progress(&cluster, |progress| progress.groups > 2).await;
}

#[tokio::test(start_paused = true)]
async fn the_obstacle_to_a_split_goes_when_the_group_has_shrunk_or_the_program_sets_no_size() {
    let sets_a_size = Arc::new(AtomicBool::new(true));
    let (setting, plan) = (sets_a_size.clone(), GroupPlan::new(1, 3));
    let cluster = Cluster::start_on_disk(1, 1, Registers::open, move |_, builder| {
        builder.serve_clients().plan(if setting.load(Ordering::SeqCst) {
            plan.split_above(12_000)
        } else {
            plan
        })
    })
    .await;
    until_keys_are_checked(&cluster).await;
    let client = cluster.client();
    let grow = async |name| {
        client.write(Set { stray: Some(Stray::Plain), ballast: 20_000, ..Set::of("a", name) }).await.unwrap();
        progress(&cluster, |progress| progress.obstacle.is_some()).await;
    };
    grow(1).await;
    client.write(Set::of("a", 2)).await.unwrap();
    progress(&cluster, |progress| progress.obstacle.is_none()).await;

    grow(3).await;
    sets_a_size.store(false, Ordering::SeqCst);
    cluster.crash(1);
    cluster.restart(1).await.unwrap();
    assert_eq!(progress(&cluster, |progress| progress.obstacle.is_none()).await.groups, 1);
}

#[tokio::test(start_paused = true)]
async fn a_resize_that_is_stopped_finishes_its_move_and_begins_no_other() {
    let cluster = start(3, slowly(1)).await;
    fill(&cluster, 1).await;
    order(&cluster, 2).await.unwrap();
    progress(&cluster, |progress| progress.groups == 2).await;
    cluster.on(2, async |node| node.stop_resize().await).await.unwrap().unwrap();
    at_rest(&cluster).await;
    let slots = settled(&cluster, |_| true).await.slots;
    assert!((1..SLOTS / 2).contains(&slots.owners()[&2].len()), "{slots:?}");
    sleep(30 * SECOND).await;
    assert_eq!(settled(&cluster, |_| true).await.slots, slots);
    check(&cluster, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_and_a_leader_stay_where_the_operator_has_moved_them() {
    let cluster = start(4, GroupPlan::new(1, 3)).await;
    let voters = settled(&cluster, |plan| plan.groups[0].voters.len() == 3).await.groups.remove(0).voters;
    let (from, to) = (voters[0], (1..=4_u64).find(|id| !voters.contains(id)).unwrap());
    let give = async |order: GroupMove| {
        cluster.on(1, async move |node| node.move_group(1, order).await).await.unwrap()
    };
    let has_moved = |plan: &PlanStatus| groups_on(plan, to) == [1] && groups_on(plan, from).is_empty();
    fill(&cluster, 1).await;
    assert!(refusal(give(GroupMove::Leader(to)).await).contains("not a voter"));
    give(GroupMove::Replica { from, to }).await.unwrap();
    settled(&cluster, has_moved).await;
    for leader in [voters[1], to] {
        give(GroupMove::Leader(leader)).await.unwrap();
        sleep(60 * SECOND).await;
        assert_eq!(cluster.look(leader, |node| leads(node, 1)), Ok(true));
    }
    assert!(settled(&cluster, has_moved).await.groups[0].is_pinned);
    give(GroupMove::Release).await.unwrap();
    settled(&cluster, |plan| !plan.groups[0].is_pinned).await;
    check(&cluster, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_is_drained_during_a_resize_and_both_end() {
    let cluster = start(4, slowly(2)).await;
    fill(&cluster, 1).await;
    order(&cluster, 4).await.unwrap();
    progress(&cluster, |progress| progress.groups == 3).await;
    cluster.on(1, async |node| node.raft_node().drain(4).await).await.unwrap().unwrap();
    assert_eq!(at_rest(&cluster).await.groups, 4);
    let plan = settled(&cluster, |plan| plan.nodes[3].state == NodeState::Drained).await;
    assert!(groups_on(&plan, 4).is_empty());
    cluster.crash(4);
    check(&cluster, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_watcher_of_a_key_follows_it_into_a_new_group_and_back() {
    let (cluster, key) = (start(3, GroupPlan::new(1, 3)).await, moving_key());
    let (watcher, mut seen) = (cluster.client().key(&key), 0);
    for (name, groups) in [(1, 1), (2, 2), (3, 1)] {
        resize(&cluster, groups).await;
        let done = cluster.client().write(Set::of(&key, name)).await.unwrap();
        assert!(seen < done.version);
        while seen < done.version {
            seen = watcher.applied_beyond(seen).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_that_has_seen_a_lost_write_is_told_by_the_next_group_of_its_key() {
    let (cluster, key) = (start(1, GroupPlan::new(1, 3)).await, moving_key());
    let kept = cluster.client().write(Set::of(&key, 1)).await.unwrap().version;
    let taken = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    let lost = cluster.client().write(Set::of(&key, 2)).await.unwrap().version;
    restore(&cluster, &taken).await.unwrap();
    until_keys_are_checked(&cluster).await;
    resize(&cluster, 2).await;
    let watcher = cluster.client().key(&key);
    assert!(matches!(watcher.applied_beyond(lost).await, Err(ReadError::HistoryCut(_))));
    let seen = watcher.applied_beyond(kept).await.unwrap();
    cluster.client().write(Set::of(&key, 3)).await.unwrap();
    assert!(watcher.applied_beyond(seen).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_command_without_a_key_is_refused_for_a_named_slot() {
    let cluster = start(3, GroupPlan::new(2, 3)).await;
    assert!(refusal(cluster.client().key("a").write(Set::default()).await).contains("name its group"));
    cluster.client().group(1).write(Set::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_job_of_the_group_0_writes_no_command_with_a_key() {
    let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
    let _cluster = Cluster::start_on_disk(1, 1, Registers::open, move |_, builder| {
        let tell = tell.clone();
        builder.plan(GroupPlan::new(1, 3)).while_leader(move |leader| {
            let tell = tell.clone();
            async move {
                if leader.group() == 0 {
                    tell.send(leader.write(Set::of("a", 1)).await).unwrap();
                }
            }
        })
    })
    .await;
    assert!(refusal(told.recv().await.unwrap()).contains("not to group 0"));
}

#[tokio::test(start_paused = true)]
async fn the_bare_handle_of_the_group_0_takes_no_command_with_a_key() {
    let cluster = start(1, GroupPlan::new(1, 3)).await;
    let write = async |node: Node<Store<Registers>>| {
        let (raft, keyed) = (node.raft(), || Set::of("a", 1));
        let mut session = node.raft_node().open_session().await.unwrap();
        session.sequence = 1;
        raft.client_write(Set::default()).await.unwrap();
        [
            raft.client_write(keyed()).await.err(),
            raft.client_write_many(vec![Set::default(), keyed()]).await.err(),
            raft.client_write_in_session(session, keyed(), SECOND).await.err(),
        ]
    };
    for error in cluster.on(1, write).await.unwrap() {
        let error = error.expect("no read by its key would find the write");
        assert!(!error.is_outcome_unknown() && error.to_string().contains("not to group 0"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_refuses_a_key_in_the_group_0_from_a_node_that_knows_of_no_plan() {
    let is_upgraded = Arc::new(AtomicBool::new(false));
    let has_plan = is_upgraded.clone();
    let cluster = Cluster::start_on_disk(3, 1, Registers::open, move |_, builder| {
        if has_plan.load(Ordering::Relaxed) { builder.plan(GroupPlan::deferred()) } else { builder }
    })
    .await;
    let session = cluster.on(3, async |node| node.raft_node().open_session().await).await.unwrap().unwrap();
    let in_session = async |name: u64| {
        let mut session = session;
        session.sequence = name;
        let write = async move |node: Node<Store<Registers>>| {
            node.raft_node().write_in_session(session, Set::of("a", name)).await.map(|written| written.reply)
        };
        cluster.on(3, write).await.unwrap()
    };
    let before = in_session(1).await.unwrap();
    is_upgraded.store(true, Ordering::Relaxed);
    cluster.shutdown(1).await;
    cluster.restart(1).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();

    assert_eq!(in_session(1).await, Ok(before));
    assert!(refusal(in_session(2).await).contains("not to group 0"));
    let written = cluster.on(3, async |node| node.write(Set::of("a", 3)).await).await.unwrap();
    assert!(refusal(written).contains("not to group 0"));
    let read =
        async |node: Node<Store<Registers>>| node.read(Some("a".to_owned()), Consistency::Linearizable).await;
    assert_eq!(cluster.on(3, read).await.unwrap().unwrap().value, Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_serves_its_keys_although_a_group_of_the_program_is_never_idle() {
    let cluster = Cluster::start_on_disk(1, 1, Registers::open, |_, builder| {
        builder.serve_clients().plan(GroupPlan::new(1, 3)).while_leader(async |leader| {
            while leader.group() == 100 && leader.write(Set::default()).await.is_ok() {}
        })
    })
    .await;
    until_keys_are_checked(&cluster).await;
    cluster.client().write(Set::of(&moving_key(), 1)).await.unwrap();
    resize(&cluster, 2).await;
    cluster.on(1, async |node| node.groups().lead(100).await.map(drop)).await.unwrap().unwrap();
    restore(&cluster, &backup(&cluster, 1, Consistency::Linearizable).await.unwrap()).await.unwrap();
    assert_eq!(names(&cluster, &moving_key()).await, [1]);
}
