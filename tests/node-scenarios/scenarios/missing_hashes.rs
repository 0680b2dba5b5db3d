//! States without a hash: how tables acquire one, and what the status says until then.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft_adapters::simulation::sleep;
use openraft_node::tables::{Store, Table, TableError};
use openraft_node::{
    Backup, ClusterVersion, GroupPlan, GroupsHealth, Opening, Protocol, TestCluster, Verdict,
};
use openraft_node_simulation::{Registers, Set};
use openraft_tables::{Pool, Store as Tables};
use parking_lot::Mutex;

use crate::group_backups::restore;
use crate::{Cluster, SECOND};

const EXTRA: Table = Table::new("extra");

type Change = fn(&Tables) -> Result<(), TableError>;

fn keep(_: &Tables) -> Result<(), TableError> {
    Ok(())
}

fn drop_hash(tables: &Tables) -> Result<(), TableError> {
    tables.load(|_| Ok(()))
}

fn diverge(tables: &Tables) -> Result<(), TableError> {
    tables.write(|tables| {
        tables.put(EXTRA, "key", "wrong");
        Ok(())
    })
}

/// A change to the tables of the node that is restarting.
struct Tampering {
    change: Change,
    /// The resulting hash of each group that has been opened.
    hashes: BTreeMap<u64, Option<u64>>,
}

struct Site {
    cluster: TestCluster<Store<Registers>>,
    tampering: Arc<Mutex<Option<Tampering>>>,
}

impl Site {
    async fn start(nodes: u64, version: ClusterVersion, plan: Option<GroupPlan>) -> Self {
        let tampering = Arc::new(Mutex::new(None::<Tampering>));
        let shared = tampering.clone();
        let open = move |opening: &Opening| {
            let is_first = |tampering: &&Tampering| !tampering.hashes.contains_key(&opening.group);
            let change = shared.lock().as_ref().filter(is_first).map(|tampering| tampering.change);
            if let Some(change) = change {
                let tables = Tables::open(&opening.directory, &Pool::default(), 1 << 20)?;
                change(&tables).and_then(|()| tables.sync())?;
                shared.lock().as_mut().unwrap().hashes.insert(opening.group, tables.view().hash_of_writes());
            }
            Registers::open(opening)
        };
        let cluster = TestCluster::start_on_disk(nodes, 1, open, move |_, node| {
            let node = node.serve_clients().first_version(version);
            let node = node.compare_states_every(SECOND).fence_differing_states();
            if let Some(plan) = plan { node.plan(plan) } else { node }
        });
        let cluster = cluster.await;
        sleep(10 * SECOND).await;
        Self { cluster, tampering }
    }

    /// Restarts node `id` with changed tables, and returns their hashes.
    async fn restart_with(&self, id: u64, change: Change) -> Vec<Option<u64>> {
        // Long enough for the tables to be flushed.
        sleep(10 * SECOND).await;
        self.cluster.shutdown(id).await;
        *self.tampering.lock() = Some(Tampering { change, hashes: BTreeMap::new() });
        self.cluster.restart(id).await.unwrap();
        sleep(SECOND / 2).await;
        self.tampering.lock().take().unwrap().hashes.into_values().collect()
    }

    async fn write(&self, name: u64) {
        self.cluster.client().write(Set::of("key", name)).await.unwrap();
    }

    /// Waits for the cluster to settle, and returns how many replicas of each node were repaired.
    async fn repairs(&self) -> [u64; 3] {
        sleep(20 * SECOND).await;
        let health = health(&self.cluster).await;
        assert!(health.verdict == Some(Verdict::Healthy) && health.uncompared.is_empty(), "{health:?}");
        [1, 2, 3].map(|id| gauge(&self.cluster, id, "raft_states_replaced"))
    }
}

async fn health<A: Protocol>(cluster: &TestCluster<A>) -> GroupsHealth {
    cluster.on(1, async |node| node.raft_node().groups_health(SECOND).await).await.unwrap()
}

fn gauge<A: Protocol>(cluster: &TestCluster<A>, id: u64, name: &str) -> u64 {
    let shown = cluster.look(id, |node| node.raft_node().prometheus()).unwrap();
    shown.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap()
}

/// Checks that health, status and metrics all report the gap, and that none treats it as a fault.
async fn assert_reported<A: Protocol>(cluster: &TestCluster<A>, replicas: u64, words: &str) {
    sleep(10 * SECOND).await;
    let health = health(cluster).await;
    assert!(health.verdict == Some(Verdict::Healthy) && health.faults().is_empty(), "{health:?}");
    assert!(health.summary.contains("not being compared"), "{health:?}");
    assert!(matches!(&health.uncompared[..], [message] if message.contains(words)), "{health:?}");
    let status = cluster.look(2, |node| node.status()).unwrap();
    assert!(status.details["uncompared"].to_string().contains(words), "{status:?}");
    assert_eq!(gauge(cluster, 2, "raft_states_uncompared"), replicas);
}

fn bulk_import() -> Vec<u8> {
    let (dir, mut backup) = (tempfile::tempdir().unwrap(), Vec::new());
    let tables = Tables::open(dir.path(), &Pool::default(), 1 << 20).unwrap();
    tables
        .load(|tables| {
            tables.put(EXTRA, "key", "imported");
            Ok::<_, TableError>(())
        })
        .unwrap();
    Backup::write_state(&mut backup, "openraft", 0, |out| Ok(tables.view().export(out)?)).unwrap();
    backup
}

#[tokio::test(start_paused = true)]
async fn a_bulk_import_starts_with_a_hash_and_a_diverged_replica_is_repaired() {
    let site = Site::start(1, ClusterVersion::NEWEST, None).await;
    restore(&site.cluster, &bulk_import()).await.unwrap();
    assert!(matches!(site.restart_with(1, keep).await[..], [Some(_)]));
    for id in [2, 3] {
        site.cluster.join(id).await.unwrap();
    }
    site.restart_with(3, diverge).await;
    site.write(1).await;
    assert_eq!(site.repairs().await, [0, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn existing_groups_report_a_missing_hash_and_acquire_one_after_the_version_is_raised() {
    let site = Site::start(3, ClusterVersion::SLOTS, Some(GroupPlan::new(1, 3))).await;
    site.write(1).await;
    for id in 1..=3 {
        site.restart_with(id, drop_hash).await;
    }
    assert_eq!(site.restart_with(3, diverge).await, [None, None]);
    assert_reported(&site.cluster, 2, "raise-version").await;

    site.cluster.on(1, async |node| node.raft_node().raise_version(None).await).await.unwrap().unwrap();
    assert_eq!(site.repairs().await, [0, 0, 2]);
}

#[tokio::test(start_paused = true)]
async fn replicas_agree_after_one_loses_its_hash_and_another_crashes_during_the_rehash() {
    let site = Site::start(3, ClusterVersion::NEWEST, None).await;
    site.write(1).await;
    site.write(2).await;
    assert_eq!(site.restart_with(2, drop_hash).await, [None]);
    for name in 3..9 {
        site.cluster.crash(3);
        site.write(name).await;
        site.cluster.restart(3).await.unwrap();
        // Long enough for node 3 to confirm that it can rehash.
        sleep(3 * SECOND).await;
    }
    assert_eq!(site.repairs().await, [0, 0, 0]);
    let hash = site.restart_with(1, keep).await;
    assert_ne!(hash, [None]);
    for id in [2, 3] {
        assert_eq!(site.restart_with(id, keep).await, hash);
    }

    // A group reads its rows only once.
    site.restart_with(2, drop_hash).await;
    assert_reported(&site.cluster, 1, "provides no hash").await;
}

#[tokio::test(start_paused = true)]
async fn a_rehash_waits_until_every_member_has_confirmed_that_it_can_take_part() {
    let site = Site::start(3, ClusterVersion::NEWEST, None).await;
    site.write(1).await;
    site.cluster.shutdown(3).await;
    assert_eq!(site.restart_with(2, drop_hash).await, [None]);
    sleep(20 * SECOND).await;
    assert_eq!(gauge(&site.cluster, 2, "raft_states_uncompared"), 1);

    site.cluster.restart(3).await.unwrap();
    assert_eq!(site.repairs().await, [0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_hash_that_panics_is_reported() {
    let cluster = Cluster::start_with(3, 1, |_, node| {
        node.state_hash(|_| panic!("this hash is broken")).compare_states_every(SECOND)
    });
    assert_reported(&cluster.await, 1, "returned no hash").await;
}

#[tokio::test(start_paused = true)]
async fn an_application_without_a_hash_is_reported_only_if_it_asks_for_a_comparison() {
    let cluster = Cluster::start_with(3, 1, |_, node| node.compare_states_every(SECOND)).await;
    assert_reported(&cluster, 1, "provides no hash").await;

    let cluster = Cluster::start(3, 1).await;
    sleep(10 * SECOND).await;
    assert_eq!(health(&cluster).await.uncompared, [""; 0]);
}
