//! A state on disk that is lost: where it meets removals, members that are behind, older versions and faults.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::Duration;

use openraft_adapters::codec::{decode_value, encode_value};
use openraft_adapters::simulation::sleep;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::system::thread;
use openraft_node::{
    Batch, ClusterVersion, Consistency, DiskApp, Examination, LogFault, Node, Opening, Protocol, StateError,
    StateOpener, TestCluster,
};
use openraft_node_simulation::{Write, open_journal};
use parking_lot::Mutex;

use crate::{Cluster, SECOND, file};

/// A sum whose snapshot has 20 MiB, and takes the given time for each.
struct Sum(PathBuf, Mutex<Content>, Duration);
type Content = (u64, BTreeMap<Vec<u8>, Vec<u8>>);
/// The query that meets a value with a wrong checksum.
const MEETS_DAMAGE: u8 = 255;

impl Protocol for Sum {
    type Command = u64;
    type Reply = ();
    type Query = u8;
    type Answer = u64;
}

impl DiskApp for Sum {
    type View = (Content, Duration);
    const USES_SIMULATED_FILES: bool = true;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        let mut content = self.1.lock().clone();
        let records = batch.run(|_, more| {
            content.0 += more;
            Ok(())
        })?;
        for (key, value) in records {
            match value {
                Some(value) => content.1.insert(key, value),
                None => content.1.remove(&key),
            };
        }
        *self.1.lock() = content;
        Ok(())
    }

    fn sync(&self) -> Result<(), StateError> {
        let (file, bytes) =
            (File::private(&self.0.join("new"), Open::Emptied)?, encode_value(&*self.1.lock()));
        file.write_at(&bytes, 0)?;
        file.sync_all()?;
        fs::rename(&self.0.join("new"), &self.0.join("sum"))?;
        Ok(fs::sync_dir(&self.0)?)
    }

    fn view(&self) -> Result<Self::View, StateError> {
        Ok((self.1.lock().clone(), self.2))
    }

    fn records(view: &Self::View) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        Ok(view.0.1.clone().into_iter().collect())
    }

    fn query(view: &Self::View, query: u8) -> Result<u64, StateError> {
        if query == MEETS_DAMAGE { Err(StateError::damaged("a wrong checksum")) } else { Ok(view.0.0) }
    }

    fn snapshot(view: &Self::View, out: &mut dyn io::Write) -> Result<(), StateError> {
        out.write_all(&view.0.0.to_le_bytes())?;
        for _ in 0..20 {
            thread::sleep(view.1);
            out.write_all(&vec![0; 1 << 20])?;
        }
        Ok(())
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        let mut sum = [0; 8];
        input.read_exact(&mut sum)?;
        io::copy(input, &mut io::sink())?;
        self.1.lock().0 = u64::from_le_bytes(sum);
        Ok(())
    }
}

async fn sums(nodes: u64, version: ClusterVersion, per_mib: Duration) -> TestCluster<Sum> {
    let open = move |opening: &Opening| {
        let path = opening.directory.join("sum");
        let content = match fs::exists(&path) {
            true => decode_value(&fs::read(&path)?).map_err(StateError::damaged)?,
            false => Content::default(),
        };
        Ok(Sum(opening.directory.clone(), Mutex::new(content), per_mib))
    };
    TestCluster::start_on_disk(nodes, 1, open, move |_, builder| {
        builder.first_version(version).config(|config| {
            (config.snapshot_every_entries, config.snapshot_keep_entries) = (Some(20), 0);
            config.purge_pin_bytes = 0;
        })
    })
    .await
}

async fn add_50(cluster: &TestCluster<Sum>, id: u64, group: u64) {
    let add = async move |node: Node<Sum>| {
        for _ in 0..50 {
            node.group(group).unwrap().write(1).await.unwrap();
        }
    };
    cluster.on(id, add).await.unwrap();
    sleep(SECOND).await;
}

async fn ask(cluster: &TestCluster<Sum>, id: u64, group: u64, query: u8) -> Result<u64, String> {
    let read = async move |node: Node<Sum>| match node.group(group) {
        Some(group) => group.read(query, Consistency::Stale).await.map_err(|error| error.to_string()),
        None => Err("no replica".to_owned()),
    };
    cluster.on(id, read).await.map_err(|down| down.to_string())?
}

#[tokio::test(start_paused = true)]
async fn the_last_replica_with_a_state_does_not_leave_and_delete_it() {
    let cluster = sums(3, ClusterVersion::NEWEST, SECOND / 5).await;
    cluster.on(2, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    cluster.on(3, async |node| node.groups().join(7, [""; 0]).await.map(drop)).await.unwrap().unwrap();
    sleep(5 * SECOND).await;
    add_50(&cluster, 2, 7).await;
    assert_eq!(ask(&cluster, 3, 7, 0).await, Ok(50));
    cluster.shutdown(3).await;
    cluster.machine(3).disk().remove(&file("app-states/7"));
    cluster.restart(3).await.unwrap();
    sleep(SECOND).await;
    let left = cluster.on(2, async |node| node.groups().leave(7).await).await.unwrap();
    sleep(120 * SECOND).await;
    let kept = [2, 3].map(|id| cluster.machine(id).disk().files(&file("app-states/7")));
    let (two, three) = (ask(&cluster, 2, 7, 0).await, ask(&cluster, 3, 7, 0).await);
    assert!(two == Ok(50) || three == Ok(50), "leave: {left:?}; files: {kept:?}; 2: {two:?}; 3: {three:?}");
}

#[tokio::test(start_paused = true)]
async fn the_last_node_with_a_state_is_not_removed() {
    let cluster = sums(2, ClusterVersion::NEWEST, SECOND / 5).await;
    let leader = cluster.leader().await;
    add_50(&cluster, leader, 0).await;
    ask(&cluster, 3 - leader, 0, MEETS_DAMAGE).await.unwrap_err();
    sleep(SECOND).await;
    let removed = cluster.on(leader, async move |node| node.remove_member(leader).await).await;
    sleep(120 * SECOND).await;
    assert_eq!(ask(&cluster, 3 - leader, 0, 0).await, Ok(50), "removal: {removed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_state_is_fetched_from_a_node_whose_removal_is_not_known_to_be_committed() {
    let cluster = sums(2, ClusterVersion::NEWEST, SECOND / 100).await;
    let leader = cluster.leader().await;
    let stays = 3 - leader;
    add_50(&cluster, leader, 0).await;
    let is_alone = |node: &Node<Sum>| node.raft().metrics().borrow().membership.membership.nodes().len() == 1;
    let interrupting = async {
        while cluster.look(stays, is_alone) != Ok(true) {
            sleep(SECOND / 1_000).await;
        }
        cluster.partition(&[stays]);
        sleep(SECOND / 20).await;
        cluster.crash(stays);
    };
    drop(futures::join!(
        cluster.on(leader, async move |node| node.remove_member(leader).await),
        interrupting
    ));
    cluster.machine(stays).disk().remove(&file("app-states/0"));
    cluster.heal();
    cluster.restart(stays).await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(ask(&cluster, stays, 0, 0).await, Ok(50));
}

async fn fetch_of_a_state_that_takes_4_seconds(version: ClusterVersion, per_mib: Duration) {
    let cluster = sums(3, version, per_mib).await;
    let leader = cluster.leader().await;
    add_50(&cluster, leader, 0).await;
    ask(&cluster, leader % 3 + 1, 0, MEETS_DAMAGE).await.unwrap_err();
    sleep(600 * SECOND).await;
    assert_eq!(ask(&cluster, leader % 3 + 1, 0, 0).await, Ok(50));
}

#[tokio::test(start_paused = true)]
async fn a_large_state_is_fetched_in_the_newest_version() {
    fetch_of_a_state_that_takes_4_seconds(ClusterVersion::NEWEST, SECOND / 5).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_state_is_fetched_in_the_version_before() {
    fetch_of_a_state_that_takes_4_seconds(ClusterVersion::TOKEN, SECOND / 5).await;
}

async fn join_to_a_state_that_takes_80_seconds(version: ClusterVersion) {
    let cluster = sums(1, version, 4 * SECOND).await;
    add_50(&cluster, 1, 0).await;
    cluster.set_joins(2, true);
    cluster.launch(2);
    sleep(1_800 * SECOND).await;
    assert_eq!(ask(&cluster, 2, 0, 0).await, Ok(50));
}

#[tokio::test(start_paused = true)]
async fn a_node_joins_to_a_very_large_state_in_the_version_before() {
    join_to_a_state_that_takes_80_seconds(ClusterVersion::TOKEN).await;
}

#[tokio::test(start_paused = true)]
async fn a_state_is_lost_twice_at_the_end_of_a_purged_log_and_then_leaves() {
    let cluster = sums(3, ClusterVersion::NEWEST, SECOND / 100).await;
    cluster.on(2, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    cluster.on(3, async |node| node.groups().join(7, [""; 0]).await.map(drop)).await.unwrap().unwrap();
    add_50(&cluster, 2, 7).await;
    for id in [3, 3, 2, 2] {
        sleep(600 * SECOND).await;
        ask(&cluster, id, 7, MEETS_DAMAGE).await.unwrap_err();
        sleep(30 * SECOND).await;
        assert_eq!(ask(&cluster, id, 7, 0).await, Ok(50));
    }
    add_50(&cluster, 2, 7).await;
    ask(&cluster, 3, 7, MEETS_DAMAGE).await.unwrap_err();
    cluster.on(3, async |node| node.groups().leave(7).await).await.unwrap().unwrap();
    assert_eq!(ask(&cluster, 2, 7, 0).await, Ok(100));
}

async fn ledgers(keep: u64) -> Cluster {
    Cluster::start_on_disk(3, 1, open_journal, move |_, builder| {
        builder.serve_clients().config(|config| {
            (config.snapshot_every_entries, config.snapshot_keep_entries) = (Some(20), keep);
        })
    })
    .await
}

async fn fill(cluster: &Cluster, id: u64, names: std::ops::RangeInclusive<u64>) {
    let write = async |node: Node<_>| {
        for name in names {
            node.write(Write::filling(name, name as u8, 100)).await.unwrap();
        }
    };
    cluster.on(id, write).await.unwrap();
    sleep(SECOND).await;
}

async fn key_on(cluster: &Cluster, id: u64, key: u8) -> Result<Option<u64>, String> {
    let read = cluster.on(id, async move |node| node.read(key, Consistency::Linearizable).await).await;
    read.map_err(|down| down.to_string())?.map_err(|error| error.to_string())
}

/// `b` has the state up to 50, and `a` has the log from about 20 to 75. The third node is dead.
async fn a_majority_with_all_data(removed: &[&str]) {
    let cluster = ledgers(40).await;
    let a = cluster.leader().await;
    let b = a % 3 + 1;
    fill(&cluster, a, 1..=50).await;
    cluster.shutdown(b).await;
    fill(&cluster, a, 51..=75).await;
    let purged = cluster.look(a, |node| node.status().purged_index).unwrap();
    assert!(purged.is_some_and(|purged| purged < 40), "{purged:?}");
    cluster.crash(a);
    cluster.crash(b % 3 + 1);
    removed.iter().for_each(|name| cluster.machine(a).disk().remove(&file(name)));
    cluster.launch(a);
    cluster.launch(b);
    sleep(600 * SECOND).await;
    let status =
        [a, b].map(|id| cluster.look(id, Node::status).map(|it| (it.role, it.leader, it.waiting_for)));
    assert_eq!(key_on(&cluster, b, 75).await, Ok(Some(75)), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_majority_that_has_all_data_goes_on_if_a_state_is_gone() {
    a_majority_with_all_data(&["app-states"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_majority_that_has_all_data_goes_on_if_the_checkpoint_is_gone_too() {
    a_majority_with_all_data(&["app-states", "snapshots"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_running_leader_gets_the_state_of_a_member_that_is_one_entry_behind() {
    let cluster = sums(3, ClusterVersion::NEWEST, SECOND / 100).await;
    let a = cluster.leader().await;
    let b = a % 3 + 1;
    add_50(&cluster, a, 0).await;
    cluster.partition(&[b]);
    cluster.on(a, async |node| node.write(1).await).await.unwrap().unwrap();
    cluster.crash(b % 3 + 1);
    ask(&cluster, a, 0, MEETS_DAMAGE).await.unwrap_err();
    sleep(5 * SECOND).await;
    cluster.heal();
    sleep(600 * SECOND).await;
    assert_eq!(ask(&cluster, b, 0, 0).await, Ok(51), "{:?}", ask(&cluster, a, 0, 0).await);
}

/// The state is ahead of the log, and no installation was under way. So the log was set back.
#[tokio::test(start_paused = true)]
async fn a_node_whose_state_shows_that_its_log_was_set_back_does_not_vote() {
    let cluster = ledgers(1_000).await;
    let a = cluster.leader().await;
    let (b, c) = (a % 3 + 1, (a + 1) % 3 + 1);
    let disk = cluster.machine(b).disk().clone();
    fill(&cluster, a, 1..=5).await;
    cluster.shutdown(b).await;
    let old = disk.copy(Cluster::DIRECTORY.as_ref()).unwrap();
    cluster.restart(b).await.unwrap();
    fill(&cluster, a, 6..=10).await;
    cluster.shutdown(c).await;
    disk.write_back();
    // What a power failure leaves of the state: the last write is not synced.
    let state = disk.copy(&file("app-states")).unwrap();
    fill(&cluster, a, 11..=11).await;
    cluster.crash(a);
    cluster.crash(b);
    disk.put(Cluster::DIRECTORY.as_ref(), &old);
    disk.put(&file("app-states"), &state);
    let doctor = cluster.machine(b).start();
    let examining =
        async { Examination::read_with(Cluster::DIRECTORY, Some(&StateOpener::new(open_journal))).await };
    let found = doctor.run(examining).await.unwrap().unwrap();
    assert!(found.is_damaged() && found.groups[0].fault == Some(LogFault::SetBack), "{found:?}");
    doctor.kill();
    cluster.launch(b);
    cluster.launch(c);
    sleep(60 * SECOND).await;
    assert_ne!(key_on(&cluster, c, 11).await, Ok(None), "an acknowledged write is lost");
}

#[tokio::test(start_paused = true)]
async fn a_fault_at_any_step_of_the_replacement_loses_nothing() {
    for (calls, is_power) in (0..70).map(|calls| (calls, calls % 3 != 0)) {
        let cluster = ledgers(0).await;
        let a = cluster.leader().await;
        let b = a % 3 + 1;
        fill(&cluster, a, 1..=25).await;
        cluster.shutdown(b).await;
        let disk = cluster.machine(b).disk().clone();
        disk.remove(&file("app-states"));
        if is_power {
            disk.cut_power_after(calls)
        } else {
            disk.fail_after(calls)
        }
        cluster.launch(b);
        fill(&cluster, a, 26..=28).await;
        sleep(3 * SECOND).await;
        disk.heal();
        cluster.crash(b);
        cluster.restart(b).await.unwrap_or_else(|down| panic!("{calls} {is_power}: {down}"));
        sleep(5 * SECOND).await;
        assert_eq!(key_on(&cluster, b, 28).await, Ok(Some(28)), "{calls} {is_power}");
    }
}
