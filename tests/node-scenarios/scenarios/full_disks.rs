//! Disks that fill: the leader refuses new data, a state on disk waits, and the plan goes elsewhere.

use std::io::{Read, Write as WriteBytes};
use std::sync::Arc;

use openraft_adapters::simulation::sleep;
use openraft_node::{
    Batch, Consistency, DiskApp, GroupPlan, GroupsHealth, Node, NodeBuilder, NodeTypes, OfApp, Opening,
    Protocol, StateError, StateReporter, TestCluster, Verdict, WriteError, WriteErrorKind,
};
use openraft_node_simulation::{Ledger, Write, open_journal};
use parking_lot::Mutex;

use crate::on_disk::{fill, filled, follower, key_on};
use crate::{Cluster, SECOND, file};

type Builder = NodeBuilder<NodeTypes<Ledger>, OfApp<Ledger>>;

fn telling(builder: Builder) -> Builder {
    builder.serve_clients().adds_data(|write| write.size() > 0)
}

/// Leaves a disk room for checkpoints and deletions, and none for new data.
pub(crate) fn use_up_spare_room<A: Protocol>(cluster: &TestCluster<A>, id: u64) {
    let disk = cluster.look(id, |node| node.status().disk).unwrap().unwrap();
    cluster.machine(id).disk().tell_room(Some(2 * disk.needed_bytes));
}

async fn health(cluster: &Cluster, id: u64) -> GroupsHealth {
    cluster.on(id, async |node| node.raft_node().groups_health(2 * SECOND).await).await.unwrap()
}

async fn stale_key_on(cluster: &Cluster, id: u64, key: u8) -> Option<u64> {
    cluster.on(id, async move |node| node.read(key, Consistency::Stale).await).await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn new_data_is_refused_unless_a_quorum_of_the_voters_that_answer_has_room() {
    let cluster = filled(3, telling).await;
    let (leader, full) = (cluster.leader().await, follower(&cluster).await);
    let (third, client) = (full % 3 + 1, cluster.client_of([leader]));
    use_up_spare_room(&cluster, full);
    sleep(5 * SECOND).await;
    client.write(Write::filling(51, 1, 10)).await.unwrap();
    let verdict = health(&cluster, leader).await;
    assert_eq!(verdict.verdict, Some(Verdict::Degraded));
    assert!(verdict.faults().concat().contains(&format!("the disk of node {full} has")), "{verdict:?}");

    cluster.crash(third);
    sleep(5 * SECOND).await;
    let refused = client.write(Write::filling(52, 1, 10)).await.unwrap_err();
    assert!(
        matches!(&refused, WriteError::Refused { reason } if reason.contains(&format!("disk space on node {full}"))),
        "{refused}"
    );
    client.write(Write::filling(53, 1, 0)).await.unwrap();
    assert_eq!(key_on(&cluster, full, 1).await, Ok(Some(53)));

    cluster.machine(full).disk().tell_room(None);
    sleep(SECOND).await;
    client.write(Write::filling(54, 1, 10)).await.unwrap();
}

/// Restarts all nodes, so that none has a report of its peers' disks.
async fn restart_all(cluster: &Cluster) {
    for id in 1..=3 {
        cluster.shutdown(id).await;
    }
    for id in 1..=3 {
        cluster.launch(id);
    }
}

#[tokio::test(start_paused = true)]
async fn full_disks_refuse_the_first_write_after_a_start() {
    let cluster = filled(3, telling).await;
    for id in 1..=3 {
        use_up_spare_room(&cluster, id);
    }
    restart_all(&cluster).await;

    let refused = cluster.client().write(Write::filling(51, 1, 10)).await.unwrap_err();
    assert_eq!(refused.kind(), WriteErrorKind::DiskFull);
    assert_eq!(key_on(&cluster, 2, 1).await, Ok(Some(1)));
}

#[tokio::test(start_paused = true)]
async fn the_first_write_after_a_start_makes_the_leader_find_a_full_node() {
    for full in 1..=3 {
        let cluster = filled(3, telling).await;
        use_up_spare_room(&cluster, full);
        restart_all(&cluster).await;

        let client = cluster.client();
        client.write(Write::filling(51, 1, 10)).await.unwrap();
        // This allows for a round trip, but not for the first round of regular reports.
        sleep(SECOND / 5).await;
        client.write(Write::filling(52, 2, 10)).await.unwrap();

        sleep(10 * SECOND).await;
        assert_eq!(stale_key_on(&cluster, full, 2).await, Some(2), "node {full} got the second write");
    }
}

#[tokio::test(start_paused = true)]
async fn an_application_that_does_not_say_what_adds_data_is_refused_until_an_operator_allows_deletions() {
    let cluster = filled(3, |builder| builder).await;
    (1..=3).for_each(|id| use_up_spare_room(&cluster, id));
    sleep(10 * SECOND).await;
    let client = cluster.client();
    let refused = client.write(Write::filling(51, 1, 0)).await.unwrap_err();
    assert_eq!(refused.kind(), WriteErrorKind::DiskFull);
    for advice in ["`NodeBuilder::adds_data`", "`raftctl allow-deletions`"] {
        assert!(refused.to_string().contains(advice), "{refused}");
    }
    assert_eq!(key_on(&cluster, 2, 1).await, Ok(Some(1)));

    let allow = async |node: Node<Ledger>| node.raft_node().allow_deletions(60 * SECOND).await;
    assert!(cluster.on(follower(&cluster).await, allow).await.unwrap().unreached.is_empty());
    client.write(Write::filling(52, 1, 0)).await.unwrap();
    let refused = client.write(Write::filling(53, 1, 50_000)).await.unwrap_err();
    assert!(refused.to_string().contains("commands of at most 16 KiB"), "{refused}");

    sleep(60 * SECOND).await;
    assert_eq!(client.write(Write::filling(54, 1, 0)).await.unwrap_err().kind(), WriteErrorKind::DiskFull);
    assert_eq!(key_on(&cluster, 2, 1).await, Ok(Some(52)));
}

#[tokio::test(start_paused = true)]
async fn the_repetition_of_a_write_gets_its_reply_while_new_writes_are_refused() {
    let limited = |builder: Builder| telling(builder).state_size(Ledger::size).state_limit(500, |_| true);
    let in_memory = Cluster::start_with(3, 1, move |_, builder| limited(builder)).await;
    let on_disk = Cluster::start_on_disk(3, 1, open_journal, move |_, builder| limited(builder)).await;
    for cluster in [in_memory, on_disk] {
        let id = follower(&cluster).await;
        let mut session = cluster.on(id, async |node| node.open_session().await).await.unwrap().unwrap();
        let write = async |session| {
            let write = async move |node: Node<Ledger>| {
                node.write_in_session(session, Write::filling(1, 1, 1_000)).await
            };
            cluster.on(id, write).await.unwrap().map(|written| format!("{written:?}"))
        };
        session.sequence = 1;
        let first = write(session).await.unwrap();
        assert_eq!(write(session).await, Ok(first));
        session.sequence = 2;
        assert!(matches!(write(session).await, Err(WriteError::Refused { .. })));
        for (sequence, is_answered) in [(1, true), (2, false)] {
            session.sequence = sequence;
            let bare = async move |node: Node<Ledger>| {
                node.raft()
                    .client_write_in_session(session, Write::filling(1, 1, 1_000), SECOND)
                    .await
                    .map(drop)
            };
            let written = cluster.on(cluster.leader().await, bare).await.unwrap();
            assert!(
                written
                    .as_ref()
                    .map_or_else(|error| !error.is_outcome_unknown() && !is_answered, |()| is_answered),
                "{written:?}"
            );
        }
        let verdict = health(&cluster, id).await;
        assert!(verdict.refusing.concat().contains("has reached its limit"), "{verdict:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_waits_for_room_and_serves_what_it_has_also_after_a_restart() {
    let cluster = filled(3, |builder| builder).await;
    let id = follower(&cluster).await;
    cluster.machine(id).disk().tell_room(Some(0));
    fill(&cluster, 51..=52).await;
    for _ in 0..2 {
        sleep(20 * SECOND).await;
        assert_eq!(
            (stale_key_on(&cluster, id, 30).await, stale_key_on(&cluster, id, 52).await),
            (Some(30), None)
        );
        let waits = cluster.look(id, Node::status).unwrap().waiting_for.concat();
        assert!(waits.contains("to apply entries in group 0"), "{waits}");
        cluster.shutdown(id).await;
        cluster.restart(id).await.unwrap();
    }
    cluster.machine(id).disk().tell_room(None);
    sleep(5 * SECOND).await;
    assert_eq!(key_on(&cluster, id, 52).await, Ok(Some(52)));
    assert_eq!(health(&cluster, id).await.verdict, Some(Verdict::Healthy));
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_room_hands_over_to_a_voter_that_has_some() {
    let cluster = filled(3, telling).await;
    let (leader, full) = (cluster.leader().await, follower(&cluster).await);
    use_up_spare_room(&cluster, full);
    cluster.machine(leader).disk().tell_room(Some(0));
    sleep(10 * SECOND).await;
    assert_eq!(cluster.leader().await, 6 - leader - full);
    cluster.client().write(Write::named(51)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_state_applies_the_part_of_a_batch_that_has_room() {
    let cluster = Cluster::start_on_disk(3, 1, open_journal, |_, builder| builder.serve_clients()).await;
    let (leader, id) = (cluster.leader().await, follower(&cluster).await);
    let needed = cluster.look(id, |node| node.status().disk).unwrap().unwrap().needed_bytes;
    cluster.machine(id).disk().tell_room(Some(needed / 2 + 200_000));
    cluster.partition(&[id]);
    for (key, bytes) in [(51, 0), (52, 300_000)] {
        cluster.client_of([leader]).write(Write::filling(key.into(), key, bytes)).await.unwrap();
    }
    cluster.heal();
    sleep(10 * SECOND).await;
    assert_eq!(
        (stale_key_on(&cluster, id, 51).await, stale_key_on(&cluster, id, 52).await),
        (Some(51), None)
    );
    cluster.machine(id).disk().tell_room(None);
    sleep(SECOND).await;
    assert_eq!(key_on(&cluster, id, 52).await, Ok(Some(52)));
}

#[tokio::test(start_paused = true)]
async fn replicas_that_must_make_or_fetch_their_states_start_when_there_is_room() {
    let cluster = filled(3, |builder| builder).await;
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    cluster.client().group(7).write(Write::named(70)).await.unwrap();
    let disk = cluster.machine(1).disk().clone();
    for lost in [&["app-states/7"][..], &["app-states", "snapshots"]] {
        cluster.shutdown(1).await;
        lost.iter().for_each(|path| disk.remove(&file(path)));
        disk.tell_room(Some(0));
        cluster.launch(1);
        sleep(60 * SECOND).await;
        assert!(cluster.machine(1).program().is_some(), "{:?}", cluster.look(1, |_| ()));
        disk.tell_room(None);
        sleep(60 * SECOND).await;
        assert_eq!(key_on(&cluster, 1, 50).await, Ok(Some(50)));
        assert_eq!(cluster.client_of([1]).group(7).read(0, Consistency::Linearizable).await, Ok(Some(70)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_state_had_no_room_is_created_by_the_next_call() {
    let cluster = filled(1, |builder| builder).await;
    let lead = async || cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap();
    let needed = cluster.look(1, |node| node.status().disk).unwrap().unwrap().needed_bytes;
    cluster.machine(1).disk().tell_room(Some(needed - 1));
    let error = lead().await.unwrap_err().to_string();
    assert!(error.contains("the disk is full"), "{error}");
    cluster.machine(1).disk().tell_room(None);
    lead().await.unwrap();
    cluster.client().group(7).write(Write::named(70)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_drain_and_a_repair_pass_by_a_node_without_room() {
    for is_drained in [true, false] {
        let plan = || GroupPlan::new(10, 3).repair_after(20 * SECOND);
        let cluster = Cluster::start_with(5, 1, move |_, builder| builder.plan(plan())).await;
        sleep(30 * SECOND).await;
        let on = |id| {
            let plan = cluster.look(1, |node| node.raft_node().plan()).unwrap().unwrap();
            assert!(plan.groups.iter().all(|group| group.is_settled), "{plan:?}");
            plan.groups.iter().filter(|group| group.voters.contains(&id)).count()
        };
        let before = on(5);
        use_up_spare_room(&cluster, 5);
        match is_drained {
            true => drop(cluster.on(1, async |node| node.raft_node().drain(4).await).await.unwrap().unwrap()),
            false => cluster.crash(4),
        }
        sleep(70 * SECOND).await;
        assert_eq!((on(4), on(5)), (0, before), "drained: {is_drained}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_is_refused_if_only_a_node_without_room_could_take_the_replicas() {
    let cluster = Cluster::start_with(4, 1, |_, builder| builder.plan(GroupPlan::new(4, 3))).await;
    sleep(30 * SECOND).await;
    use_up_spare_room(&cluster, 3);
    let refusal = cluster.on(1, async |node| node.raft_node().drain(4).await).await.unwrap().unwrap_err();
    assert!(
        refusal
            .to_string()
            .contains("only 2 of the other nodes are reachable, accept replicas and have free space"),
        "{refusal}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_move_to_a_node_that_stores_nothing_gets_another_target() {
    let cluster = Cluster::start_with(5, 1, |_, builder| builder.plan(GroupPlan::new(1, 3))).await;
    sleep(20 * SECOND).await;
    let group_on = |id| cluster.look(id, |node| node.raft_node().plan()).unwrap().unwrap().groups.remove(0);
    let (holders, mut free): (Vec<u64>, Vec<u64>) = (1..=5).partition(|id| group_on(1).voters.contains(id));
    // They answer, and say that they have room.
    free.iter().for_each(|id| cluster.machine(*id).disk().stall(3_600 * SECOND));
    sleep(10 * SECOND).await;
    let (drained, staying) = (holders[0], holders[1]);
    cluster.on(staying, async move |node| node.raft_node().drain(drained).await).await.unwrap().unwrap();
    sleep(10 * SECOND).await;
    free.retain(|id| !group_on(staying).wanted.contains(id));
    let [other] = free[..] else { panic!("{:?}", group_on(staying)) };
    cluster.machine(other).disk().heal();
    cluster.crash(other);
    cluster.restart(other).await.unwrap();
    sleep(360 * SECOND).await;
    let group = group_on(staying);
    assert!(group.is_settled && group.voters.contains(&other), "{group:?}");
}

/// The call that finds no room next.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Next {
    Apply,
    /// The batch is durable before the error.
    Commit,
    Sync,
}

/// Counts its commands. What is not synced is lost when it is closed, and it takes no call after one has failed.
struct Counter {
    device: Arc<Mutex<Device>>,
    cached: Mutex<Option<Counted>>,
}

#[derive(Clone, Default)]
struct Counted(u64, std::collections::BTreeMap<Vec<u8>, Vec<u8>>);

#[derive(Default)]
struct Device {
    durable: Counted,
    fails: Option<Next>,
    openings: u32,
    /// That of the last opening.
    reporter: Option<StateReporter>,
}

impl Counter {
    fn cached(&self) -> Counted {
        self.cached.lock().clone().expect("no call follows one that has failed")
    }

    fn call(&self, call: Next) -> Result<(), StateError> {
        if self.device.lock().fails.take_if(|fails| *fails == call).is_none() {
            return Ok(());
        }
        *self.cached.lock() = None;
        Err(StateError::no_room("the quota is used up"))
    }
}

impl Protocol for Counter {
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Answer = u64;
}

impl DiskApp for Counter {
    type View = Counted;

    const USES_SIMULATED_FILES: bool = true;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        let Counted(mut count, mut records) = self.cached();
        let add = |_, (): &()| {
            count += 1;
            Ok(count)
        };
        for (key, value) in batch.run(add)? {
            match value {
                Some(value) => records.insert(key, value),
                None => records.remove(&key),
            };
        }
        self.call(Next::Apply)?;
        *self.cached.lock() = Some(Counted(count, records));
        if self.device.lock().fails == Some(Next::Commit) {
            self.sync()?;
        }
        self.call(Next::Commit)
    }

    fn sync(&self) -> Result<(), StateError> {
        self.call(Next::Sync)?;
        self.device.lock().durable = self.cached();
        Ok(())
    }

    fn view(&self) -> Result<Counted, StateError> {
        Ok(self.cached())
    }

    fn records(view: &Counted) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        Ok(view.1.clone().into_iter().collect())
    }

    fn query(view: &Counted, (): ()) -> Result<u64, StateError> {
        Ok(view.0)
    }

    fn snapshot(_: &Counted, _: &mut dyn WriteBytes) -> Result<(), StateError> {
        unreachable!("a node that is alone sends no snapshot")
    }

    fn restore(&self, _: &mut dyn Read) -> Result<(), StateError> {
        unreachable!("a node that is alone gets no snapshot")
    }
}

async fn counting() -> (TestCluster<Counter>, Arc<Mutex<Device>>) {
    let device = Arc::new(Mutex::new(Device::default()));
    let of_open = device.clone();
    let open = move |opening: &Opening| {
        let mut device = of_open.lock();
        (device.openings, device.reporter) = (device.openings + 1, Some(opening.reporter()));
        Ok(Counter { device: of_open.clone(), cached: Mutex::new(Some(device.durable.clone())) })
    };
    (TestCluster::start_on_disk(1, 1, open, |_, builder| builder).await, device)
}

#[tokio::test(start_paused = true)]
async fn a_state_whose_own_thread_finds_no_room_serves_again_although_no_entry_follows() {
    let (cluster, device) = counting().await;
    assert_eq!(cluster.on(1, async |node| node.write(()).await).await.unwrap(), Ok(1));
    let reporter = device.lock().reporter.clone().unwrap();
    cluster.look(1, |_| reporter.failed(StateError::no_room("a sync has failed"))).unwrap();
    sleep(SECOND).await;
    assert_eq!(cluster.on(1, async |node| node.read((), Consistency::Stale).await).await.unwrap(), Ok(1));
    assert!(!cluster.look(1, |node| node.raft_node().lacks_room()).unwrap());
}

#[tokio::test(start_paused = true)]
async fn after_a_call_without_room_the_state_is_opened_again_and_executes_each_command_once() {
    let (cluster, device) = counting().await;
    let mut count = 0;
    for fails in [Next::Apply, Next::Commit, Next::Sync] {
        let openings = device.lock().openings;
        for step in 0..6 {
            if step == 3 {
                device.lock().fails = Some(fails);
            }
            if (step, fails) == (3, Next::Sync) {
                cluster.on(1, async |node| node.raft().trigger().snapshot().await).await.unwrap().unwrap();
                sleep(SECOND).await;
            }
            let read = async |node: Node<Counter>| node.read((), Consistency::Stale).await;
            assert_eq!(cluster.on(1, read).await.unwrap(), Ok(count), "{fails:?}");
            count += 1;
            assert_eq!(
                cluster.on(1, async |node| node.write(()).await).await.unwrap(),
                Ok(count),
                "{fails:?}"
            );
        }
        assert_eq!(device.lock().openings, openings + if fails == Next::Commit { 1 } else { 2 }, "{fails:?}");
    }
    let status = cluster.look(1, Node::status).unwrap();
    assert_eq!(
        (status.snapshot_index, status.waiting_for),
        (None, Vec::new()),
        "no checkpoint follows a failed sync"
    );
}

#[tokio::test(start_paused = true)]
async fn a_state_that_does_not_fit_is_rarely_sent_again_and_arrives_once_there_is_space() {
    let cluster = filled(3, telling).await;
    let short = 3;
    let disk = cluster.look(short, |node| node.status().disk).unwrap().unwrap();
    cluster.crash(short);
    fill(&cluster, 51..=200).await;
    // Otherwise they could still send the purged entries from memory.
    for id in [1, 2] {
        cluster.restart(id).await.unwrap();
    }
    cluster.machine(short).disk().set_capacity(Some(1 << 30));
    cluster.partition(&[short]);
    cluster.restart(short).await.unwrap();
    let free_bytes = cluster.look(short, |node| node.status().disk).unwrap().unwrap().free_bytes;
    // About half of the state of 10 MB fits.
    cluster.machine(short).disk().set_capacity(Some((1 << 30) - free_bytes + disk.needed_bytes + 5_000_000));
    cluster.heal();

    sleep(60 * SECOND).await;
    let totals = cluster.look(short, |node| node.raft_node().snapshot_transfers().totals()).unwrap();
    assert!((4_000_000..40_000_000).contains(&totals.bytes_received), "{totals:?}");
    assert_eq!(stale_key_on(&cluster, short, 200).await, None);

    cluster.machine(short).disk().set_capacity(None);
    sleep(5 * SECOND).await;
    assert_eq!(stale_key_on(&cluster, short, 200).await, Some(200));
}
