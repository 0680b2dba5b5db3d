//! Tests of the decisions, on a plan without nodes. `tests/sim-node` has those of whole clusters.

mod balancing;
mod converging;
mod filling;
#[cfg(feature = "sled")]
pub(crate) mod history;
#[cfg(feature = "sled")]
mod recovery_model;
mod slots;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use maplit::btreeset;
use openraft_adapters::{PlanEdit, PlanTable, codec};
use openraft_client::SlotMap;
use openraft_engine::{BasicNode, ClusterId, LogId, Membership, StoreId, StoredMembership, Timestamp};

use crate::cluster::inventory::tests::cluster;
use crate::cluster::node_inventory::{Checked, HeldReplica, Readable};
use crate::plan::decide::blockers::Blockers;
use crate::plan::decide::recovery::findings::Findings;
use crate::plan::decide::recovery::steps::{self as recovering, Halted, RecoveryStep};
use crate::plan::decide::retirement::Retirement;
use crate::plan::decide::silence::{Presence, Presences, Silences};
use crate::plan::decide::steps::{self, Held, Me, Step};
use crate::plan::decide::{placing, voters};
use crate::plan::driver::watch::Watch;
use crate::plan::stored::layout::Layout;
use crate::plan::stored::rows::{
    self, Claim, GroupRow, LAYOUT, Members, NodeRow, NodeState, Recovering, RecoverySource, Seat, Stage,
};
use crate::plan::stored::view::PlanView;
use crate::{LostGroup, LostState};

const CLUSTER: ClusterId = ClusterId(1);
const GROUP_ID: ClusterId = ClusterId(7);

/// A node has the store of this number in the group 0, and the one that is greater by 100 in every other group.
fn store(number: u64) -> StoreId {
    StoreId(number.into())
}

fn members(index: u64, stores: impl IntoIterator<Item = (u64, u64)>, voters: &[u64]) -> Arc<Members> {
    let all = Membership::new_initial(
        stores.into_iter().map(|(id, number)| (id, store(number), BasicNode::default())),
    );
    let (nodes, voters) = (all.nodes().clone(), vec![voters.iter().copied().collect()]);
    let membership = Membership::try_new(voters, nodes.clone(), nodes.into_keys().collect()).unwrap();
    let membership = membership.with_version(openraft_engine::ClusterVersion::PLAN);
    Arc::new(StoredMembership::new(LogId::new(1, 1, index), membership))
}

/// A complete group that is settled on `nodes`.
fn on(nodes: &[u64]) -> GroupRow {
    GroupRow {
        stage: Stage::Complete(GROUP_ID),
        wanted: nodes.to_vec(),
        claims: nodes
            .iter()
            .map(|id| Claim { node: *id, node_store: store(*id), store: store(100 + id) })
            .collect(),
        seats: nodes.iter().map(|id| Seat { node: *id, store: store(100 + id), votes: true }).collect(),
        stated: 5,
        ..GroupRow::default()
    }
}

fn me(id: u64) -> Me {
    Me { id, store: store(id), cluster_id: CLUSTER, is_up: true }
}

/// The replica of node `id`, in a group with the members of `row` that `leader` leads.
fn held(row: &GroupRow, id: u64, leader: u64) -> Held {
    let voters: Vec<u64> = row.seats.iter().filter(|seat| seat.votes).map(|seat| seat.node).collect();
    Held {
        has_slots: false,
        group_id: Some(GROUP_ID),
        store: store(100 + id),
        members: members(row.stated, row.seats.iter().map(|seat| (seat.node, seat.store.0 as u64)), &voters),
        are_final: true,
        leader: Some(leader),
        unreachable: Vec::new(),
        is_open: true,
        is_overdue: false,
    }
}

struct Bench {
    view: PlanView,
    presences: Presences,
    blockers: Blockers,
    index: u64,
}

impl Bench {
    /// Groups of three replicas that are not placed yet, and the nodes 1 to `nodes` in so many `zones`.
    fn new(groups: u16, nodes: u64, zones: u64) -> Self {
        let layout = Layout {
            slots: SlotMap::even(groups),
            replicas: 3,
            begun_by: Some(CLUSTER),
            is_adopted: false,
            moves: None,
        };
        let view = PlanView { table: PlanTable::default(), layout: layout.clone(), members: Arc::default() };
        let mut bench = Self {
            view,
            presences: Presences { are_known: true, ..Presences::default() },
            blockers: Blockers::default(),
            index: 0,
        };
        bench.apply(&[rows::write(&bench.view.table, LAYOUT, &layout)]);
        bench.set_nodes(1..=nodes, zones);
        bench
    }

    fn set_nodes(&mut self, nodes: impl IntoIterator<Item = u64>, zones: u64) {
        let nodes = Vec::from_iter(nodes);
        self.view.members = members(1, nodes.iter().map(|id| (*id, *id)), &nodes[..nodes.len().min(5)]);
        self.presences.nodes = nodes.iter().map(|id| (*id, Presence::Answers)).collect();
        for id in nodes {
            let zone = id.checked_rem(zones).map(|zone| zone.to_string());
            self.apply(&[self.view.set_node(
                id,
                &NodeRow {
                    store: store(id),
                    address: String::new(),
                    zone,
                    may_vote: true,
                    state: NodeState::Up,
                },
            )]);
        }
    }

    fn drain(&mut self, id: u64) {
        self.apply(&[self
            .view
            .set_node(id, &NodeRow { state: NodeState::Draining, ..self.view.node(id).unwrap() })]);
    }

    fn apply(&mut self, edits: &[PlanEdit]) -> usize {
        self.index += 1;
        self.view.table.apply(self.index, &PlanEdit::encode(edits)).len()
    }

    fn set(&mut self, group: u64, row: &GroupRow) {
        self.apply(&[self.view.set_group(group, row)]);
    }

    fn decide(&mut self) -> usize {
        self.apply(&placing::decide(&self.view, &self.presences, &self.blockers, CLUSTER))
    }

    /// Lets the driver decide and the nodes follow, until nothing is left to do. Returns how many replicas moved.
    fn run(&mut self) -> usize {
        let mut moved = 0;
        while self.decide() > 0 {
            // The limits hold over several rounds too.
            while self.decide() > 0 {}
            let mut incoming = BTreeMap::<u64, usize>::new();
            for (group, row) in
                Vec::from_iter(self.view.groups().filter(|(_, row)| !self.view.is_settled(row)))
            {
                let new = Vec::from_iter(
                    row.wanted.iter().filter(|id| row.is_complete() && row.seat(**id).is_none()),
                );
                assert!(new.len() <= 1, "{row:?}");
                let has_majority = row.seats.iter().filter(|seat| self.presences.answers(seat.node)).count()
                    * 2
                    > row.seats.len();
                new.iter().filter(|_| has_majority).for_each(|id| *incoming.entry(**id).or_default() += 1);
                self.set(group, &on(&row.wanted));
            }
            assert!(incoming.values().all(|count| *count <= placing::MOVES_PER_NODE), "{incoming:?}");
            moved += incoming.values().sum::<usize>();
        }
        moved
    }

    fn loads(&self) -> Vec<usize> {
        self.view
            .node_ids()
            .map(|id| self.view.groups().filter(|(_, row)| row.wanted.contains(&id)).count())
            .collect()
    }
}

#[test]
fn replicas_are_spread_evenly_and_over_all_zones_as_the_cluster_grows() {
    for (groups, zones) in [1, 7, 64].into_iter().flat_map(|groups| [0, 2, 3, 4].map(|zones| (groups, zones)))
    {
        let mut bench = Bench::new(groups, 1, zones);
        for nodes in 1..=9 {
            bench.set_nodes(1..=nodes, zones);
            bench.run();
            let zone = |id: u64| id.checked_rem(zones).unwrap_or(id);
            let expected = (1..=nodes).map(zone).collect::<BTreeSet<_>>().len().min(3);
            for (_, row) in bench.view.groups() {
                assert_eq!(row.wanted.len(), nodes.min(3) as usize);
                assert_eq!(row.wanted.iter().map(|id| zone(*id)).collect::<BTreeSet<_>>().len(), expected);
            }
            let loads = bench.loads();
            for (one, other) in (1..=nodes).flat_map(|one| (1..=nodes).map(move |other| (one, other))) {
                let is_even = loads[one as usize - 1] <= loads[other as usize - 1] + 1;
                assert!(
                    is_even || (zones > 0 && zone(one) != zone(other)),
                    "{groups} groups, {zones} zones: {loads:?}"
                );
            }
        }
    }
}

#[test]
fn a_node_without_room_gets_no_replica_and_keeps_those_that_it_has() {
    let mut bench = Bench::new(20, 5, 0);
    bench.run();
    bench.blockers.full.insert(5);
    bench.drain(4);
    bench.run();
    // Node 5 may be behind in its groups, so they do not help to even out the counts until it has space.
    assert_eq!(bench.loads(), [14, 17, 17, 0, 12]);
    bench.blockers.full.clear();
    bench.run();
    assert_eq!(bench.loads(), [15, 15, 15, 0, 15]);

    let mut new = Bench::new(20, 4, 0);
    new.blockers.full.insert(4);
    new.run();
    assert_eq!(new.loads(), [20, 20, 20, 0]);
    new.blockers.full.clear();
    new.run();
    assert_eq!(new.loads(), [15; 4]);
}

#[test]
fn a_move_that_makes_no_progress_gets_another_target() {
    let mut bench = Bench::new(1, 5, 0);
    bench.set(1, &GroupRow { wanted: vec![1, 2, 4], ..on(&[1, 2, 3]) });
    bench.drain(3);
    let (mut watch, at) = (Watch::default(), |seconds| Timestamp::ZERO + Duration::from_secs(seconds));
    watch.record_moves(&bench.view, &bench.presences, at(0));
    // The last two transfers begin again, and get no further than the second.
    for (seconds, bytes, target) in [(200, 10, 4), (400, 20, 4), (699, 5, 4), (700, 20, 5)] {
        let held = HeldReplica { received_bytes: Some(bytes), ..HeldReplica::default() };
        watch.record_progress((GROUP_ID, 4), Some(&held), at(seconds));
        bench.blockers = watch.blockers();
        bench.decide();
        assert_eq!(bench.view.group(1).unwrap().wanted, [1, 2, target], "after {seconds} s");
    }
}

#[test]
fn a_new_node_gets_its_share_and_little_else_moves() {
    let mut bench = Bench::new(60, 5, 0);
    assert_eq!((bench.run(), bench.loads()), (0, vec![36; 5]));
    bench.set_nodes(1..=6, 0);
    let moved = bench.run();
    assert_eq!(bench.loads(), [30; 6]);
    assert!((30..=33).contains(&moved), "{moved}");
}

#[test]
fn one_dead_node_after_the_other_is_repaired_and_two_at_once_only_by_order() {
    let mut bench = Bench::new(20, 7, 0);
    bench.run();
    bench.presences.nodes.insert(1, Presence::Silent);
    assert_eq!(bench.run(), 0);
    for dead in [1, 2] {
        bench.presences.nodes.insert(dead, Presence::Dead);
        bench.run();
        assert_eq!(bench.loads()[dead as usize - 1], 0);
    }
    bench.presences.nodes.extend([(3, Presence::Dead), (4, Presence::Silent)]);
    assert_eq!(bench.run(), 0);
    bench.drain(4);
    bench.run();
    assert_eq!(bench.loads(), [0, 0, 0, 0, 20, 20, 20]);
}

#[test]
fn a_dead_replica_stays_if_there_is_no_place_and_a_lost_group_is_never_created_again() {
    let mut bench = Bench::new(1, 3, 0);
    bench.run();
    bench.presences.nodes.insert(3, Presence::Dead);
    assert_eq!(bench.decide(), 0);
    bench.set_nodes(4..=6, 0);
    assert_eq!(bench.decide(), 0);
    let row = GroupRow { wanted: vec![4, 5, 6], ..bench.view.group(1).unwrap() };
    assert_eq!(steps::without_replica(&bench.view, &row, me(4)), None);
}

#[test]
fn the_edits_of_a_deposed_driver_fail_after_those_of_its_successor_and_after_a_drain() {
    let mut bench = Bench::new(1, 5, 0);
    bench.set(1, &on(&[1, 2, 3]));
    bench.drain(1);
    let old = placing::decide(&bench.view, &bench.presences, &bench.blockers, CLUSTER);
    let before = bench.view.clone();
    assert_eq!((bench.decide(), bench.apply(&old)), (1, 0));
    let target = bench.view.group(1).unwrap().wanted[2];
    bench.view = before;
    bench.drain(target);
    assert_eq!(bench.apply(&old), 0);
}

#[test]
fn a_store_id_is_claimed_once_and_only_an_incomplete_group_begins_anew() {
    let bench = Bench::new(1, 3, 0);
    let Some(Step::Record(row)) = steps::without_replica(&bench.view, &on(&[1, 2, 3]), me(1)) else {
        panic!()
    };
    assert_eq!((row.stage, bench.view.claimed(&row, 1)), (Stage::Complete(GROUP_ID), None));
    assert_eq!(steps::without_replica(&bench.view, &row, me(1)), None, "the group still has its old store");
    let row = GroupRow { seats: row.seats[1..].to_vec(), ..row };
    assert_eq!(steps::without_replica(&bench.view, &row, me(1)), Some(Step::Join(vec![2, 3])));
    assert_eq!(steps::without_replica(&bench.view, &row, Me { is_up: false, ..me(1) }), None);

    let created = GroupRow { stage: Stage::Created(GROUP_ID), ..on(&[1, 2, 3]) };
    let Some(Step::Record(row)) = steps::without_replica(&bench.view, &created, me(1)) else { panic!() };
    assert_eq!(steps::without_replica(&bench.view, &row, me(1)), Some(Step::Found));
    let duplicate = Held { is_open: false, ..held(&created, 2, 1) };
    assert_eq!(
        steps::with_replica(&bench.view, &row, me(2), &duplicate),
        Some(Step::DropAbandoned(GROUP_ID))
    );
    let other = Held { group_id: Some(ClusterId(8)), ..held(&created, 2, 1) };
    let declines = Some(Step::Record(row.with_declined(2, true)));
    assert_eq!(
        steps::with_replica(&bench.view, &row, me(2), &other),
        declines,
        "the plan has not made that one"
    );
}

#[test]
fn a_voter_goes_only_when_its_successor_votes_with_the_claimed_store_and_all_have_caught_up() {
    let mut bench = Bench::new(1, 4, 0);
    let moving = GroupRow { wanted: vec![1, 2, 4], ..on(&[1, 2, 3, 4]) };
    let removable = |view: &PlanView, row: &GroupRow, silent: u64| {
        Retirement::of(view, row).removable(|id| id != silent, |id| id == silent)
    };
    assert_eq!(
        [0, 2, 4].map(|silent| removable(&bench.view, &moving, silent)),
        [btreeset! { 3 }, btreeset! {}, btreeset! {}]
    );
    let (mut learns, mut of_old_store) = (moving.clone(), moving.clone());
    (learns.seats[3].votes, of_old_store.seats[3].store) = (false, store(99));
    let step = steps::with_replica(&bench.view, &learns, me(1), &held(&learns, 1, 1));
    assert_eq!(step, Some(Step::Promote(btreeset! { 4 })), "and the voter stays");
    assert_eq!(removable(&bench.view, &of_old_store, 0), btreeset! {});
    assert_eq!(
        removable(&bench.view, &of_old_store, 4),
        btreeset! { 4 },
        "it blocks the new store of its node"
    );

    bench.set_nodes(1..=2, 0);
    let without_place = GroupRow { wanted: vec![1, 2], ..on(&[1, 2, 3]) };
    assert_eq!(
        [0, 3].map(|silent| removable(&bench.view, &without_place, silent)),
        [btreeset! {}, btreeset! { 3 }]
    );
}

#[test]
fn five_nodes_vote_and_a_dead_or_draining_one_gives_its_vote_to_a_learner() {
    let mut bench = Bench::new(1, 6, 0);
    let decide = |bench: &Bench| voters::decide(&bench.view, &bench.presences, 1);
    bench.presences.nodes.insert(2, Presence::Silent);
    assert_eq!(decide(&bench), None);
    bench.presences.nodes.insert(2, Presence::Dead);
    assert_eq!(decide(&bench), Some(btreeset! { 1, 3, 4, 5, 6 }));
    bench.presences.nodes.insert(6, Presence::Silent);
    assert_eq!(decide(&bench), None);
    bench.drain(3);
    assert_eq!(decide(&bench), Some(btreeset! { 1, 2, 4, 5 }));

    bench.set_nodes(1..=6, 3);
    bench.view.members = members(2, (1..=6).map(|id| (id, id)), &[1, 2, 3, 4]);
    assert_eq!(decide(&bench), Some(btreeset! { 1, 2, 3, 4, 5 }));
    bench.view.members = members(3, (1..=6).map(|id| (id, id)), &[1, 2, 3, 4, 5, 6]);
    assert_eq!(decide(&bench), Some(btreeset! { 1, 2, 3, 4, 5 }));
}

#[test]
fn a_node_is_dead_only_if_no_majority_has_heard_it_for_the_whole_time() {
    let (bench, at) =
        (Bench::new(1, 3, 0), |minutes: u64| Timestamp::ZERO + Duration::from_secs(60 * minutes));
    let mut silences = Silences::new(&bench.view, Duration::from_secs(600), at(0));
    let dead = (0..30).find(|minute| {
        for node in silences.record_responses(&bench.view, |id| id != 3, at(*minute)) {
            silences.record_answers(node, *minute != 4, at(*minute));
        }
        silences.presences(&bench.view, at(*minute)).of(3) == Presence::Dead
    });
    assert_eq!(dead, Some(14));
}

#[test]
fn the_last_node_that_comes_back_from_a_partition_is_not_dead_meanwhile() {
    let bench = Bench::new(1, 5, 0);
    // The seconds at which node 4 is cut off, and at which the other voters hear it again. The leader does at 1,210.
    for (cut, reachable_at) in [(0, 1_210), (0, 1_100), (700, 1_210)] {
        let mut silences = Silences::new(&bench.view, Duration::from_secs(600), Timestamp::ZERO);
        let is_3_dead = |second: &u64| {
            let now = Timestamp::ZERO + Duration::from_secs(*second);
            for node in silences.record_responses(
                &bench.view,
                |id| id != 3 && (id != 4 || !(cut..1_210).contains(second)),
                now,
            ) {
                silences.record_answers(node, node == 3 || *second < reachable_at, now);
            }
            silences.presences(&bench.view, now).of(3) == Presence::Dead
        };
        let dead: Vec<u64> = (0..1_300).filter(is_3_dead).collect();
        // The voters are asked once a minute.
        assert_eq!(dead, Vec::from_iter((600..1_210).chain(1_260..1_300)), "{cut}, {reachable_at}");
    }
}

#[test]
fn a_return_counts_again_after_the_voters_have_heard_the_silent_node() {
    let bench = Bench::new(1, 5, 0);
    let mut silences = Silences::new(&bench.view, Duration::from_secs(600), Timestamp::ZERO);
    // The leader never hears node 3. Node 4 is down at first, and later cut off together with node 3.
    let is_3_dead = |second: &u64| {
        let now = Timestamp::ZERO + Duration::from_secs(*second);
        let is_4_up = (400..1_000).contains(second) || *second >= 2_000;
        for node in silences.record_responses(&bench.view, |id| id != 3 && (id != 4 || is_4_up), now) {
            silences.record_answers(node, node == 4 || *second >= 1_000, now);
        }
        is_4_up && silences.presences(&bench.view, now).of(3) == Presence::Dead
    };
    assert_eq!((0..2_100).find(is_3_dead), Some(2_040));
}

#[test]
fn a_node_that_comes_and_goes_keeps_no_other_one_alive() {
    let bench = Bench::new(1, 5, 0);
    let mut silences = Silences::new(&bench.view, Duration::from_secs(600), Timestamp::ZERO);
    let is_4_up = |second: u64| second % 330 >= 310;
    let is_3_dead_beside_4 = |second: u64| {
        let now = Timestamp::ZERO + Duration::from_secs(second);
        for node in silences.record_responses(&bench.view, |id| id != 3 && (id != 4 || is_4_up(second)), now)
        {
            silences.record_answers(node, true, now);
        }
        is_4_up(second) && silences.presences(&bench.view, now).of(3) == Presence::Dead
    };
    assert_eq!((0..2_000).position(is_3_dead_beside_4), Some(640));
}

#[test]
fn the_stored_form_of_the_rows_never_changes() {
    let group = GroupRow { abandoned: vec![ClusterId(9)], declined: vec![4], ..on(&[2]) };
    assert_eq!(codec::encode_value(&group), [2, 7, 1, 2, 1, 2, 2, 102, 1, 2, 102, 1, 5, 1, 9, 1, 4, 0, 0, 0]);
    let source = Some(RecoverySource { claim: me(2).claim(store(8)), group_id: ClusterId(6) });
    let halted = vec![(store(102), Some(LogId::new(3, 2, 40)))];
    let recovery = Some(Recovering { ordered_by: CLUSTER, may_be_empty: true, halted, source });
    let lost =
        GroupRow { replaced: vec![ClusterId(5)], recovery, emptied_by: Some(CLUSTER), ..GroupRow::default() };
    assert_eq!(
        codec::encode_value(&lost),
        [0, 0, 0, 0, 0, 0, 0, 1, 5, 1, 1, 1, 1, 102, 1, 3, 2, 40, 1, 2, 2, 8, 6, 1, 1]
    );
    let address = "h".to_owned();
    let node = NodeRow {
        store: store(2),
        address,
        zone: Some("a".to_owned()),
        may_vote: true,
        state: NodeState::Drained,
    };
    assert_eq!(codec::encode_value(&node), [2, 1, b'h', 1, 1, b'a', 1, 2]);
    let layout = Layout {
        slots: SlotMap::even(64),
        replicas: 3,
        begun_by: Some(CLUSTER),
        is_adopted: false,
        moves: None,
    };
    assert_eq!(codec::encode_value(&layout), [64, 0, 3, 1, 1, 0]);
    let mut table = PlanTable::default();
    let change = PlanEdit::encode(&[rows::write(&table, LAYOUT, &layout)]);
    assert_eq!(change, [1, 1, 0, 0, 0, 0, 0, 1, 6, 64, 0, 3, 1, 1, 0]);
    table.apply(8, &change);
    assert_eq!(codec::encode_value(&table.rows()), [1, 0, 0, 8, 6, 64, 0, 3, 1, 1, 0]);
    assert_eq!(group.next_id(u128::MAX).to_string(), "ffffffffffffffff0001706c616e6e65");
}

#[test]
fn a_node_with_a_useless_replica_is_passed_over_until_that_is_gone() {
    let mut bench = Bench::new(1, 5, 0);
    let moving = GroupRow { wanted: vec![1, 2, 4], ..on(&[1, 2, 3]) };
    bench.drain(3);
    assert_eq!(steps::with_unusable_replica(&bench.view, &moving, me(2)), None);
    let Some(Step::Record(row)) = steps::with_unusable_replica(&bench.view, &moving, me(4)) else { panic!() };
    bench.set(1, &row);
    bench.decide();
    let row = bench.view.group(1).unwrap();
    assert_eq!(row.wanted, [1, 2, 5]);
    assert_eq!(
        steps::without_replica(&bench.view, &row, me(4)),
        Some(Step::Record(row.with_declined(4, false)))
    );
}

#[test]
fn a_recovered_cluster_creates_no_group_and_enters_those_that_it_has() {
    let (mut bench, recovered) = (Bench::new(3, 3, 0), Me { cluster_id: ClusterId(2), ..me(1) });
    let planned = GroupRow { wanted: vec![1, 2, 9], ..GroupRow::default() };
    bench.set(1, &planned);
    assert_eq!(placing::decide(&bench.view, &bench.presences, &bench.blockers, recovered.cluster_id), []);
    assert_eq!(steps::without_replica(&bench.view, &planned, recovered), None);
    let kept = Held { group_id: Some(recovered.cluster_id), ..held(&on(&[1]), 1, 1) };
    let entered = GroupRow { stage: Stage::Complete(recovered.cluster_id), ..on(&[1]) };
    assert_eq!(steps::with_replica(&bench.view, &planned, recovered, &kept), Some(Step::Record(entered)));
    assert_eq!(
        steps::with_replica(&bench.view, &planned, recovered, &Held { is_open: false, ..kept }),
        Some(Step::Wait)
    );
}

/// A group on the nodes 1 to 3 whose recovery is ordered, and in which these nodes have halted with these last entries.
fn in_recovery(halted: &[(u64, LogId<u64>)]) -> GroupRow {
    let halted = halted.iter().map(|(id, last)| (store(100 + id), Some(*last))).collect();
    let recovery = Some(Recovering { ordered_by: CLUSTER, may_be_empty: false, halted, source: None });
    GroupRow { recovery, ..on(&[1, 2, 3]) }
}

fn step_of_halted(bench: &Bench, row: &GroupRow, id: u64) -> Option<Step> {
    let store = store(100 + id);
    let last = row.recovery.as_ref().and_then(|recovery| recovery.report_of(store)).flatten();
    let halted = Halted { group_id: GROUP_ID, store, is_read: true, last, reaches: last };
    recovering::of_halted(&bench.view, row, me(id), &halted)
}

#[test]
fn the_heir_is_chosen_when_all_survivors_have_halted_and_a_later_term_counts_more_than_a_longer_log() {
    let bench = Bench::new(1, 3, 0);
    let halted = [(1, LogId::new(2, 1, 90)), (2, LogId::new(3, 2, 50)), (3, LogId::new(3, 2, 49))];
    assert_eq!(step_of_halted(&bench, &in_recovery(&halted[..2]), 2), None);
    let steps = [1, 2, 3].map(|id| step_of_halted(&bench, &in_recovery(&halted), id));
    assert_eq!(steps, [None, Some(Step::Recover(RecoveryStep::Inherit)), None]);
}

#[test]
fn a_recovery_source_needs_all_reports_and_at_least_the_accepted_entry() {
    use recovering::SourceChoice::{Best, LessThanAccepted, NoData, WaitingFor};

    let bench = Bench::new(1, 3, 0);
    let short = LogId::new(2, 1, 40);
    let long = LogId::new(2, 1, 90);
    // Each case has the reports of nodes 1, 2 and 3 so far, and the entry that the operator accepted.
    let table = [
        (vec![], None, WaitingFor(vec![1, 2, 3])),
        (vec![Some(long), None], Some(long), WaitingFor(vec![3])),
        (vec![Some(short), Some(long), None], Some(long), Best(2)),
        (vec![Some(short), Some(long), None], Some(short), Best(2)),
        (vec![None, Some(short), Some(short)], None, Best(2)),
        (
            vec![Some(short), None, None],
            Some(long),
            LessThanAccepted { node: 1, last: short, accepted: long },
        ),
        (vec![None, None, None], Some(long), NoData),
    ];
    for (reports, accepted, expected) in table {
        let halted = (101..).map(store).zip(reports).collect();
        let recovery =
            Recovering { ordered_by: CLUSTER, may_be_empty: false, halted, source: None }.naming(accepted);
        assert_eq!(
            recovering::choose_source(&bench.view, &on(&[1, 2, 3]), &recovery),
            expected,
            "{recovery:?}"
        );
    }
}

#[test]
fn an_heir_without_the_data_does_not_pass_for_the_group_and_each_id_is_later_than_those_before() {
    let bench = Bench::new(1, 3, 0);
    let row = recovering::inherited(in_recovery(&[]), me(1), 500, 1);
    let first = row.recovery.as_ref().and_then(|recovery| recovery.source).unwrap().group_id;
    let source = |is_open| Held { group_id: Some(first), store: store(500), is_open, ..held(&row, 1, 1) };
    assert_eq!(steps::with_replica(&bench.view, &row, me(1), &source(false)), Some(Step::Wait));
    let Some(Step::Record(done)) = steps::with_replica(&bench.view, &row, me(1), &source(true)) else {
        panic!()
    };
    assert_eq!((done.stage, &done.replaced[..]), (Stage::Complete(first), &[GROUP_ID][..]));
    assert_eq!(step_of_halted(&bench, &done, 2), None, "the heir is the only copy");
    let grown = GroupRow { stage: done.stage, replaced: done.replaced.clone(), ..on(&[1, 3]) };
    assert_eq!(step_of_halted(&bench, &grown, 2), Some(Step::Recover(RecoveryStep::SetAside)));
    for later in [done.next_id(0), row.without_source().next_id(0), done.replaced().restarted().next_id(0)] {
        assert!(rows::generation(later) > rows::generation(first));
    }
}

#[test]
fn a_recovery_whose_heir_has_none_of_the_data_says_so_and_goes_on_only_with_leave_to_be_empty() {
    let mut bench = Bench::new(1, 3, 0);
    let row = recovering::inherited(in_recovery(&[(1, LogId::new(2, 1, 4))]), me(1), 500, 1);
    let source = row.recovery.as_ref().and_then(|recovery| recovery.source);
    bench.set(1, &row);
    bench.set_nodes([1], 0);
    // The heir has applied the entry 5.
    let judge = |bench: &Bench, last, is_open, may_be_empty| {
        let inventory = cluster(1, &[1]).with(1, &[1]).changed(1, |node| {
            let held = &mut node.groups[0];
            (held.group_id, held.store_id) = (source.map(|source| source.group_id), Some(store(500)));
            (held.last_log, held.is_planned) = (Some(LogId::new(3, 1, last)), is_open);
        });
        let (view, removed) = (&bench.view, &BTreeMap::new());
        let findings =
            Findings { view, cluster: CLUSTER, inventory: &inventory, removed, lost_nodes_are_off: false };
        let (found, order) = findings.judge_all(&btreeset! { 1 }, may_be_empty).remove(0);
        (found.state, order)
    };
    assert_eq!(judge(&bench, 6, false, true), (LostState::UnderWay, None));
    assert_eq!(judge(&bench, 5, true, false), (LostState::UnderWay, None));
    assert_eq!(judge(&bench, 5, false, false), (LostState::NothingLeft, None));
    bench.set_nodes([1, 4], 0);
    assert_eq!(judge(&bench, 5, false, true), (LostState::Refused, None), "node 4 may have an older replica");
    bench.set_nodes([1], 0);
    let ordered = judge(&bench, 5, false, true).1.unwrap();
    assert_eq!(ordered.recovery.as_ref().map(|it| (it.may_be_empty, it.source)), Some((true, source)));
    bench.set(1, &ordered);
    assert_eq!(judge(&bench, 5, false, false), (LostState::UnderWay, None));
}

#[test]
fn a_survivor_that_reads_more_than_the_heir_says_so_and_keeps_its_group_from_beginning_empty() {
    let (mut bench, [less, inherited, more]) =
        (Bench::new(1, 3, 0), [2, 4, 500].map(|index| LogId::new(2, 1, index)));
    let row = recovering::inherited(in_recovery(&[(1, inherited), (2, less)]), me(1), 500, 1);
    let source = row.recovery.as_ref().and_then(|recovery| recovery.source).unwrap();
    bench.set(1, &row);
    bench.set_nodes([1, 2], 0);
    for (reported, last, state) in [
        (less, less, LostState::NothingLeft),
        (more, less, LostState::Refused),
        (less, more, LostState::Refused),
    ] {
        let recovery = row.recovery.clone().map(|recovery| recovery.with_report(store(102), Some(reported)));
        bench.set(1, &GroupRow { recovery, ..row.clone() });
        let inventory = cluster(2, &[1, 2]).with(1, &[1]).with(1, &[2]);
        let inventory = inventory.changed(1, |node| {
            let held = &mut node.groups[0];
            (held.group_id, held.store_id, held.last_log) =
                (Some(source.group_id), Some(store(500)), Some(LogId::new(3, 1, 5)));
        });
        let inventory = inventory.changed(2, |node| {
            let held = &mut node.groups[0];
            (held.group_id, held.store_id, held.last_log) = (Some(GROUP_ID), Some(store(102)), Some(last));
        });
        let (view, removed) = (&bench.view, &BTreeMap::new());
        let findings =
            Findings { view, cluster: CLUSTER, inventory: &inventory, removed, lost_nodes_are_off: false };
        assert_eq!(findings.judge_all(&btreeset! { 1 }, true)[0].0.state, state);
    }
    let mended = Halted {
        group_id: GROUP_ID,
        store: store(102),
        is_read: true,
        last: Some(more),
        reaches: Some(more),
    };
    let recovery = recorded(recovering::of_halted(&bench.view, &row, me(2), &mended)).recovery.unwrap();
    assert_eq!((recovery.report_of(store(102)), recovery.source), (Some(Some(more)), Some(source)));
}

#[test]
fn an_empty_heir_takes_back_the_leave_to_be_empty_if_a_survivor_has_reported_more() {
    let (mut bench, [less, inherited, more]) =
        (Bench::new(1, 3, 0), [2, 4, 500].map(|index| LogId::new(2, 1, index)));
    bench.set_nodes([1, 2], 0);
    for (last, left) in [(less, None), (more, Some(false))] {
        let mut row = recovering::inherited(in_recovery(&[(1, inherited), (2, last)]), me(1), 500, 1);
        let recovery = row.recovery.as_mut().unwrap();
        recovery.may_be_empty = true;
        let group_id = recovery.source.map(|source| source.group_id);
        let empty = Held { group_id, store: store(500), is_open: false, ..held(&on(&[1]), 1, 1) };
        bench.set(1, &row);
        let next = recorded(recovering::of_running(&bench.view, &row, me(1), &empty));
        assert_eq!(next.recovery.map(|recovery| recovery.may_be_empty), left);
    }
}

#[test]
fn a_new_group_is_complete_only_when_it_has_the_version_with_which_it_can_open() {
    let (bench, created) =
        (Bench::new(1, 3, 0), GroupRow { stage: Stage::Created(GROUP_ID), ..on(&[1, 2, 3]) });
    let raised = Held { is_open: false, ..held(&created, 1, 1) };
    let Members { log_id, membership, .. } = &*raised.members;
    let first = Membership::new_initial(
        membership.nodes().iter().map(|(id, member)| (*id, member.store_id, BasicNode::default())),
    );
    let behind = Held { members: Arc::new(StoredMembership::new(log_id.unwrap(), first)), ..raised.clone() };
    let step = |held| steps::with_replica(&bench.view, &created, me(1), held);
    assert_eq!((step(&behind), recorded(step(&raised)).stage), (None, Stage::Complete(GROUP_ID)));
}

#[test]
fn a_recovery_that_another_cluster_has_ordered_stops_nothing() {
    let (bench, row) = (Bench::new(1, 3, 0), in_recovery(&[]));
    let step =
        |cluster_id| steps::with_replica(&bench.view, &row, Me { cluster_id, ..me(2) }, &held(&row, 2, 1));
    assert_eq!(
        (step(CLUSTER), step(ClusterId(2))),
        (Some(Step::Recover(RecoveryStep::Halt(GROUP_ID))), None)
    );
}

fn recorded(step: Option<Step>) -> GroupRow {
    let Some(Step::Record(row)) = step else { panic!("{step:?}") };
    row
}

#[test]
fn a_halted_replica_that_has_lost_its_claim_claims_again() {
    let (bench, mut row) = (Bench::new(1, 3, 0), in_recovery(&[]));
    row.claims.retain(|claim| claim.node != 2);
    assert_eq!(bench.view.claimed(&recorded(step_of_halted(&bench, &row, 2)), 2), Some(store(102)));
}

#[test]
fn an_heir_that_finds_damage_steps_back_also_if_the_order_has_named_no_entry() {
    let bench = Bench::new(1, 3, 0);
    let [whole, cut, behind] = [90, 40, 30].map(|index| LogId::new(2, 1, index));
    let row = recovering::inherited(in_recovery(&[(1, whole), (2, behind), (3, behind)]), me(1), 500, 1);
    let damaged = Halted {
        group_id: GROUP_ID,
        store: store(101),
        is_read: true,
        last: Some(cut),
        reaches: Some(whole),
    };
    let row = recorded(recovering::of_halted(&bench.view, &row, me(1), &damaged));
    let recovery = row.recovery.clone().unwrap();
    let less = recovering::SourceChoice::LessThanAccepted { node: 1, last: cut, accepted: whole };
    assert_eq!((recovery.source, recovering::choose_source(&bench.view, &row, &recovery)), (None, less));
    assert_eq!(recovering::of_halted(&bench.view, &row, me(1), &damaged), None);
}

#[test]
fn a_survivor_that_reads_more_than_it_has_reported_says_so_and_damage_lets_no_group_begin_empty() {
    let (bench, whole) = (Bench::new(1, 3, 0), Some(LogId::new(2, 1, 90)));
    let mut row = in_recovery(&[(1, LogId::new(2, 1, 49))]);
    row.recovery.as_mut().unwrap().may_be_empty = true;
    for (last, may_be_empty) in [(whole, true), (None, false)] {
        let halted = Halted { group_id: GROUP_ID, store: store(101), is_read: true, last, reaches: whole };
        let recovery = recorded(recovering::of_halted(&bench.view, &row, me(1), &halted)).recovery.unwrap();
        assert_eq!((recovery.report_of(store(101)), recovery.may_be_empty), (Some(last), may_be_empty));
    }
}

#[test]
fn a_group_restarts_empty_only_if_the_operator_allowed_it_and_no_recovery_source_was_chosen() {
    let bench = Bench::new(1, 3, 0);
    let source = RecoverySource { claim: me(2).claim(store(8)), group_id: ClusterId(6) };
    let cases =
        [(true, None, true), (false, None, false), (true, Some(source), false), (false, Some(source), false)];
    for (may_be_empty, source, expected) in cases {
        let halted = (1..=3).map(|id| (store(100 + id), None)).collect();
        let recovery = Recovering { ordered_by: CLUSTER, may_be_empty, halted, source };
        let row = GroupRow { recovery: Some(recovery), ..on(&[1, 2, 3]) };
        assert_eq!(recovering::emptied(&bench.view, &row, CLUSTER).is_some(), expected, "{row:?}");
    }
}

#[test]
fn a_survivor_whose_state_on_disk_was_lost_counts_again_when_it_has_read_a_sound_one() {
    let (bench, whole) = (Bench::new(1, 3, 0), Some(LogId::new(2, 1, 90)));
    let mut row = in_recovery(&[(1, LogId::new(2, 1, 90))]);
    row.recovery = row.recovery.take().map(|recovery| recovery.with_report(store(101), None));
    let halted = Halted { group_id: GROUP_ID, store: store(101), is_read: true, last: whole, reaches: whole };
    let row = recorded(recovering::of_halted(&bench.view, &row, me(1), &halted));
    assert_eq!(row.recovery.unwrap().report_of(store(101)), Some(whole));
}

/// What a look finds of a group on the nodes 1 to 3, when only node 1 is left and has `checked` its replica.
fn found_with(checked: Checked) -> LostGroup {
    let mut bench = Bench::new(1, 3, 0);
    bench.set(1, &on(&[1, 2, 3]));
    bench.set_nodes([1], 0);
    let inventory = cluster(1, &[1]).with(1, &[1, 2, 3]).changed(1, |node| {
        let held = &mut node.groups[0];
        (held.group_id, held.store_id, held.last_log) =
            (Some(GROUP_ID), Some(store(101)), Some(LogId::new(2, 1, 9)));
        held.stores = (1..=3).map(|id| (id, store(100 + id))).collect();
        held.record_check(checked);
    });
    let (view, removed) = (&bench.view, &BTreeMap::new());
    let findings =
        Findings { view, cluster: CLUSTER, inventory: &inventory, removed, lost_nodes_are_off: false };
    let (found, order) = findings.judge_all(&btreeset! { 1 }, false).remove(0);
    assert_eq!(order.is_some(), found.state == LostState::Recoverable);
    found
}

#[test]
fn no_recovery_is_ordered_while_a_survivor_has_not_read_its_replica() {
    let last = Some(LogId::new(2, 1, 9));
    let read = Readable {
        lineage: Vec::new(),
        store_id: store(101),
        last,
        damage: None,
        is_member: true,
        is_unsaved: false,
        copies: None,
        deleted_slots: Default::default(),
    };
    assert_eq!(found_with(Checked::Read(read)).state, LostState::Recoverable);
    for (checked, advice) in [
        (Checked::Failed("too many open files".to_owned()), "(too many open files)"),
        (Checked::EarlierRelease, "Upgrade it"),
        (Checked::NotYet, "in a moment"),
        (Checked::Unknown, "in a moment"),
    ] {
        let found = found_with(checked);
        assert!(found.state == LostState::Refused && found.detail.contains(advice), "{found:?}");
        assert_eq!(found.is_pending, advice == "in a moment");
    }
}
