//! Recoveries from directories that have seen different parts of a slot move.

use std::path::Path;

use openraft_adapters::simulation::sleep;
use openraft_node::tables::Store;
use openraft_node::{
    Combination, Comparison, Consistency, GroupPlan, Node, RecoveryError, SlotSet, StateOpener, Survivor,
    TestCluster, slot_of,
};
use openraft_node_simulation::{Registers, Set};

use crate::SECOND;
use crate::plans::{groups_on, until};
use crate::slots::saved_rows::saved_keys;

type Cluster = TestCluster<Store<Registers>>;

const KEYS: u64 = 12;
/// Both groups from before the merge.
const BEFORE: &str = "/before";
/// Only the source, after it has deleted its rows.
const AFTER: &str = "/after";

/// A cluster that has merged group 2 into group 1, and has then lost every replica of the target that had the rows.
struct Scene {
    cluster: Cluster,
    /// The nodes whose directories `BEFORE` and `AFTER` are. Both are on the machine of `after`.
    before: u64,
    after: u64,
    moved: SlotSet,
}

async fn fill(cluster: &Cluster, name: u64) {
    let client = cluster.client();
    for key in 0..KEYS {
        client.write(Set::of(&key.to_string(), name)).await.unwrap();
    }
    sleep(SECOND).await;
}

async fn open(dirs: &[&str], has_application: bool) -> Vec<Survivor> {
    let (opener, mut opened) = (has_application.then(|| StateOpener::new(Registers::open)), Vec::new());
    for dir in dirs {
        opened.push(Survivor::open_with(dir, opener.as_ref()).await.unwrap());
    }
    opened
}

impl Scene {
    async fn new(writes_later: bool) -> Self {
        let cluster = Cluster::start_on_disk(4, 1, Registers::open, |_, builder| {
            builder.serve_clients().plan(GroupPlan::new(2, 3)).config(|config| {
                (config.snapshot_keep_entries, config.purge_pin_bytes) = (0, 0);
            })
        })
        .await;
        let plan = || cluster.look(1, |node| node.raft_node().plan()).unwrap();
        let holder = |groups: &[u64]| {
            let plan = plan().filter(|plan| plan.groups.iter().all(|group| group.is_settled))?;
            (1..=4).find(|id| groups_on(&plan, *id) == groups)
        };
        until(SECOND, || holder(&[1, 2]).and(holder(&[2])).is_some()).await;
        sleep(5 * SECOND).await;
        let (before, after) = (holder(&[1, 2]).unwrap(), holder(&[2]).unwrap());
        let moved = plan().unwrap().slots.owners()[&2].clone();
        let save = |id: u64, path: &str| {
            let image = cluster.machine(id).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap();
            cluster.machine(after).disk().put(path.as_ref(), &image);
        };
        fill(&cluster, 1).await;
        // Afterwards, only the tables say which slots its groups have.
        let purge = async |node: Node<Store<Registers>>| {
            for group in [1, 2].map(|group| node.group(group).unwrap()) {
                group.raft().trigger().snapshot().await.unwrap();
            }
        };
        cluster.on(before, purge).await.unwrap();
        sleep(5 * SECOND).await;
        save(before, BEFORE);
        if writes_later {
            fill(&cluster, 2).await;
        }
        cluster.on(1, async |node| node.resize(1).await).await.unwrap().unwrap();
        let progress = async |node: Node<Store<Registers>>| node.resize_progress().await.unwrap();
        while cluster.on(1, progress).await.is_ok_and(|it| it.goal.is_some() || it.moving.is_some()) {
            sleep(SECOND / 5).await;
        }
        sleep(SECOND).await;
        save(after, AFTER);
        (1..=4).for_each(|id| cluster.crash(id));
        Self { cluster, before, after, moved }
    }

    /// `None` if the power fails.
    async fn tool<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
        let program = self.cluster.machine(self.after).start();
        let done = program.run(work).await;
        program.kill();
        done
    }

    async fn compare(&self, dirs: &'static [&'static str], has_application: bool) -> Comparison {
        self.tool(async move { Comparison::of(&open(dirs, has_application).await) }).await.unwrap()
    }

    /// Starts node `id` on the recovered `dir`, and checks that every key has its first write.
    async fn check_serves_all(&self, id: u64, dir: &str) {
        let image = self.cluster.machine(self.after).disk().copy(dir.as_ref()).unwrap();
        self.cluster.machine(id).disk().put(Cluster::DIRECTORY.as_ref(), &image);
        self.cluster.restart(id).await.unwrap();
        let client = self.cluster.client_of([id]).within(60 * SECOND);
        for key in 0..KEYS {
            let read = client.read(Some(key.to_string()), Consistency::Linearizable).await;
            assert_eq!(read.unwrap().value, Some(1), "key {key}");
        }
        self.cluster.crash(id);
    }
}

async fn combine() -> Result<(), RecoveryError> {
    let both = open(&[AFTER, BEFORE], true).await;
    if both[0].needs_no_recovery() {
        return Ok(());
    }
    Survivor::combine(both, None).await?.carry_out().await
}

#[tokio::test(start_paused = true)]
async fn a_combination_keeps_the_rows_that_only_an_older_source_has() {
    let scene = Scene::new(false).await;
    let disk = scene.cluster.machine(scene.after).disk().clone();
    let image = disk.copy(AFTER.as_ref()).unwrap();
    for calls in (60..).step_by(60) {
        disk.put(AFTER.as_ref(), &image);
        disk.cut_power_after(calls);
        let first = scene.tool(combine()).await;
        scene.cluster.crash(scene.after);
        disk.heal();
        scene.tool(combine()).await.unwrap().unwrap();
        // The groups that were taken are whole snapshots now.
        let result = scene.compare(&[AFTER], false).await.choices.remove(0);
        assert!(!result.cautions.concat().contains("slots"), "after {calls} calls: {result:#?}");
        if first.is_some_and(|done| done.is_ok()) {
            break;
        }
    }
    scene.check_serves_all(scene.after, AFTER).await;
}

#[tokio::test(start_paused = true)]
async fn the_directory_that_has_every_row_is_recommended_with_or_without_the_application() {
    let scene = Scene::new(false).await;
    for has_application in [true, false] {
        let compared = scene.compare(&[AFTER, BEFORE], has_application).await;
        assert_eq!(
            (compared.best, &compared.choices[0].lost_slots),
            (Some(1), &SlotSet::all()),
            "{compared:#?}"
        );
    }
    let recover = async {
        let alone = open(&[AFTER], false).await.remove(0).prepare(None, Vec::new()).await?;
        let warnings = alone.slot_warnings.concat();
        assert!(warnings.contains("no directory has the rows of slots 0-8191"), "{warnings}");
        assert!(warnings.contains("slots 8192-16383 lose old rows that /after has"), "{warnings}");
        let survivor = open(&[BEFORE], false).await.remove(0);
        assert!(survivor.examination.group(2).unwrap().purged.is_some());
        let recovery = survivor.prepare(None, Vec::new()).await?;
        assert_eq!(recovery.slot_warnings, [""; 0]);
        recovery.carry_out().await
    };
    scene.tool(recover).await.unwrap().unwrap();
    scene.check_serves_all(scene.before, BEFORE).await;
}

#[tokio::test(start_paused = true)]
async fn a_combination_names_the_rows_that_it_cannot_use_and_leaves_them_readable() {
    let scene = Scene::new(true).await;
    assert_eq!(scene.compare(&[AFTER, BEFORE], true).await.best, None);
    let preview = async { Combination::of(&open(&[AFTER, BEFORE], true).await).unwrap() };
    let combination = scene.tool(preview).await.unwrap();
    assert_eq!((&*combination.groups[&2], &combination.lost_slots), (Path::new(AFTER), &scene.moved));
    assert!(combination.losses[0].contains("/before has their rows in group 2"), "{combination:#?}");
    scene.tool(combine()).await.unwrap().unwrap();
    let recover = async { open(&[BEFORE], true).await.remove(0).found_new_cluster(None).await };
    scene.tool(recover).await.unwrap().unwrap();
    scene.check_serves_all(scene.before, BEFORE).await;
}

#[tokio::test(start_paused = true)]
async fn a_combination_saves_the_rows_of_an_older_source_and_those_that_a_kept_log_deletes() {
    let scene = Scene::new(true).await;
    let keys = (0..KEYS).map(|key| key.to_string());
    let moved = Some(keys.filter(|key| scene.moved.contains(slot_of(key.as_bytes()))).collect());
    scene.tool(combine()).await.unwrap().unwrap();
    assert_eq!(scene.tool(async { saved_keys(AFTER, 1) }).await, moved);

    let disk = scene.cluster.machine(scene.after).disk().clone();
    disk.put(Cluster::DIRECTORY.as_ref(), &disk.copy(AFTER.as_ref()).unwrap());
    scene.cluster.restart(scene.after).await.unwrap();
    sleep(30 * SECOND).await;
    scene.cluster.crash(scene.after);
    assert_eq!(scene.tool(async { saved_keys(Cluster::DIRECTORY, 2) }).await, moved);
}
