//! Runs with moves on small disks and few file descriptors.
//!
//! Beside the usual clients and faults, `buckets` fill the disks with `bulk` rows and delete wide ranges, while the operator
//! resizes and reads backups slowly. When the faults have ended, the disks are filled once more and the operator follows the
//! errors' advice. Every group must then accept writes again, and every node must recover, without a larger disk. Only
//! the one node whose disk is smaller than those of all its peers may ask for more.

mod buckets;
pub(super) mod bulk;
pub(super) mod settings;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{join, join_all};
use futures::{FutureExt, TryStreamExt};
use openraft_adapters::Env;
use openraft_adapters::simulation::{Machine, sleep};
use openraft_node::Consistency;
use openraft_simulation::sim::{Failure, Options};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use self::buckets::Bucket;
use self::bulk::{PREFIXES, ROWS_TABLE, number_of};
use self::settings::Scarcity;
use super::users::{self, User};
use super::{Scene, operator, verdict};
use crate::doctor::{Stop, Stopped};
use crate::excuses::Waiver;
use crate::meetings::Event;
use crate::recovery::command::place;
use crate::run::{Outcome, in_time, simulate};
use crate::scene::{Running, SECOND, directory};
use crate::schedule::Schedule;
use crate::{planned, service, supervisor};

const BUCKETS: usize = 48;
const WRITERS: usize = 4;
/// How soon after the deletions all groups must accept new data.
const RECOVERY: Duration = Duration::from_secs(90);

/// Simulates one cluster that runs out of disk space and file descriptors.
///
/// # Errors
/// The first violation, with the events that led to it.
pub fn run_with_scarcity(options: &Options) -> Result<Outcome, Box<Failure>> {
    let mut rng = SmallRng::seed_from_u64(options.seed ^ 0x05ca_4ce0);
    let settings = settings::draw(options.seed, &mut rng);
    simulate(options, settings, async |scene, made| play(scene, options, rng, made).await)
}

impl Scene {
    fn scarcity(&self) -> Scarcity {
        self.moves().scarcity.expect("the run has scarce resources")
    }
}

/// Gives the members their small disks, and few file descriptors.
pub(super) fn limit_machines(scene: &Scene) {
    let scarcity = scene.scarcity();
    for id in scene.members() {
        let machine = scene.cluster.machine(id);
        machine.disk().set_capacity(Some(scarcity.disk_bytes_of(id)));
        machine.disk().limit_open_files(Some(scarcity.descriptors_for_files()));
    }
}

/// Makes space on the small disk of node `id` for what a recovery in the `workshop` has set aside. The operator must keep
/// those files, and each interrupted attempt may add more.
pub(super) fn enlarge_disk_for_set_aside_files(scene: &Scene, workshop: &Machine, id: u64) {
    let Some(scarcity) = scene.moves().scarcity else { return };
    let mut capacity = scarcity.disk_bytes_of(id);
    for (path, bytes) in workshop.disk().files(&place(id)) {
        if path.to_string_lossy().contains("set-aside") {
            capacity += bytes;
        }
    }
    scene.cluster.machine(id).disk().set_capacity(Some(capacity));
}

async fn play(scene: &Scene, options: &Options, mut rng: SmallRng, made: &mut BTreeSet<u64>) {
    limit_machines(scene);
    let _supervisor = scene.begin(supervisor::supervise(scene.clone()));
    let _observer = scene.begin(operator::observe(scene.clone()));
    let _reporter = scene.begin(report_disks(scene.clone()));
    in_time(scene, "the beginning", super::begin(scene).boxed()).await;

    let running = super::start_clients_and_checks(scene);
    let mut buckets: Vec<_> = (0..BUCKETS).map(Bucket::new).collect();
    let schedule = Schedule {
        last_step: scene.cluster.world().steps() + options.steps,
        least_number: 25,
        calm_ms: rng.random_range(4_000..9_000),
        fixed_step: &|_| None,
        task: &|_, _| None,
    };
    tokio::select! {
        biased;
        _ = schedule.follow(scene, options, &mut rng, made) => {}
        _ = join_all(buckets.chunks_mut(BUCKETS / WRITERS).enumerate().map(|(at, own)| churn(scene, at, own))) => {}
        _ = join(keep_resizing(scene), keep_backing_up(scene)) => {}
    }

    scene.tell("the faults have ended; the clients fill the disks");
    scene.book().is_quiet = true;
    in_time(scene, "the last restarts", service::until_settled(scene)).await;
    let _advice = follow_advice_for_small_disk(scene);
    let _rebuilds = scene.begin(rebuild_states_when_advised(scene.clone()));
    in_time(scene, "filling the disks", fill(scene, &mut buckets)).await;
    free_and_check(scene, running, buckets).await;
    super::close_record(scene);
}

/// The ending of a directed seed. The operator asks for more groups than fit, and a node fails while the disks are full.
pub(super) async fn fill_and_free(scene: &Scene, running: Vec<Running>) {
    let mut buckets: Vec<_> = (0..BUCKETS).map(Bucket::new).collect();
    scene.book().is_quiet = true;
    let _advice = follow_advice_for_small_disk(scene);
    let _rebuilds = scene.begin(rebuild_states_when_advised(scene.clone()));
    try_to_resize(scene, 100).await;
    in_time(scene, "filling the disks", fill(scene, &mut buckets)).await;
    try_to_resize(scene, 12).await;
    in_time(scene, "filling the disks during a resize", fill(scene, &mut buckets)).await;
    if planned::replicas(scene) >= 3 {
        let _stopped = Stopped::by(scene, scene.any_member(), Stop::PowerFailure).await;
        in_time(scene, "filling the disks without a node", fill(scene, &mut buckets)).await;
    }
    in_time(scene, "the last restarts", service::until_settled(scene)).await;
    free_and_check(scene, running, buckets).await;
}

/// The disks must be full.
async fn free_and_check(scene: &Scene, running: Vec<Running>, mut buckets: Vec<Bucket>) {
    scene.tell("the operator deletes three quarters of the rows");
    in_time(scene, "deleting", join(delete_most(scene, &mut buckets), back_up_slowly(scene)).map(drop)).await;
    if Env::tokio().timeout(RECOVERY, write_everywhere(scene)).await.is_err() {
        return scene.fail(format!("{RECOVERY:?} after the deletions, {}", scene.obstacle.lock()));
    }
    drop(running);
    in_time(scene, "the last checks", check(scene, &buckets).boxed()).await;
}

/// Shows what takes the space, for whoever reads a failure.
async fn report_disks(scene: Scene) {
    loop {
        sleep(10 * SECOND).await;
        let of_node = |id| {
            let disk = scene.cluster.look(id, |node| node.raft_node().resources().disk).ok()??;
            let [free, reserve, log, states] =
                [disk.free_bytes, disk.reserve_bytes, disk.log_bytes, disk.state_bytes]
                    .map(|bytes| bytes >> 10);
            tracing::debug!(id, files = ?scene.cluster.machine(id).disk().files(directory()));
            Some(format!("node {id} {free}/{reserve}/{log}/{states}"))
        };
        let nodes: Vec<_> = scene.members().into_iter().filter_map(of_node).collect();
        scene.tell(format_args!("KiB free/reserve/log/states: {}", nodes.join(", ")));
    }
}

/// Keeps the disks nearly full. Any call may fail while there are faults.
async fn churn(scene: &Scene, writer: usize, buckets: &mut [Bucket]) {
    loop {
        let (among, pause_ms) = match (scene.scarcity().is_skewed, writer) {
            (true, 0) => (1, 40),
            (true, _) => (buckets.len(), 8_000),
            (false, _) => (buckets.len(), 400),
        };
        sleep(scene.millis(1, pause_ms)).await;
        let bucket = &mut buckets[scene.below(among as u64) as usize];
        if bucket.put(scene).await == Ok(false) {
            sleep(SECOND).await;
            if scene.chance.one_in(4) {
                let first = scene.below(u64::from(PREFIXES)).saturating_sub(32) as u8;
                bucket.delete(scene, first..PREFIXES).await.ok();
            }
        }
    }
}

async fn keep_resizing(scene: &Scene) {
    loop {
        sleep(scene.millis(1_000, 12_000)).await;
        let groups = if scene.chance.one_in(5) { 100 } else { 1 + scene.below(20) as u16 };
        try_to_resize(scene, groups).await;
    }
}

async fn try_to_resize(scene: &Scene, groups: u16) {
    match operator::resize_to(scene, groups).await {
        Err(reason) if reason.contains("open files") => scene.count(Event::ResizeLacksFiles, 0),
        Err(reason) if reason.contains("MiB to spare") => scene.count(Event::ResizeLacksSpace, 0),
        _ => {}
    }
}

async fn keep_backing_up(scene: &Scene) {
    loop {
        sleep(scene.millis(2_000, 20_000)).await;
        back_up_slowly(scene).await;
    }
}

/// Gives up after a while, because slots don't move during a backup.
pub(super) async fn back_up_slowly(scene: &Scene) {
    let (pause, patience) = (scene.millis(50, 500), scene.millis(5_000, 20_000));
    scene.tell("the operator begins a slow backup");
    let reading = scene.ask(async move |node| {
        let pieces =
            node.raft_node().backup(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
        let reading = pieces.try_for_each(|_| sleep(pause).map(Ok));
        Env::tokio().timeout(patience, reading).await.unwrap_or(Ok(())).map_err(|error| error.to_string())
    });
    let Err(reason) = reading.await else { return };
    scene.waive(Waiver::BackupFailedAmidMoves);
    if reason.contains("disk is nearly full") {
        scene.count(Event::CancelledBackup, 0);
    }
}

fn follow_advice_for_small_disk(scene: &Scene) -> Option<Running> {
    let id = scene.scarcity().small_node?;
    Some(scene.begin(enlarge_disk_when_advised(scene.clone(), id)))
}

async fn enlarge_disk_when_advised(scene: Scene, id: u64) {
    let is_advised =
        |fault: &String| fault.contains(&format!("node {id}")) && fault.contains("free some disk space");
    loop {
        sleep(10 * SECOND).await;
        let health =
            scene.ask(async |node| Ok::<_, String>(node.raft_node().groups_health(SECOND).await)).await;
        if health.is_ok_and(|health| health.faults().iter().any(is_advised)) {
            scene.tell(format_args!("the operator gives node {id} a disk like the others'"));
            scene.count(Event::EnlargedDisk, 0);
            return scene.cluster.machine(id).disk().set_capacity(Some(scene.scarcity().disk_bytes));
        }
    }
}

async fn rebuild_states_when_advised(scene: Scene) {
    loop {
        sleep(10 * SECOND).await;
        let health =
            scene.ask(async |node| Ok::<_, String>(node.raft_node().groups_health(SECOND).await)).await;
        let faults = health.map(|health| health.faults()).unwrap_or_default();
        for (group, id) in faults.iter().filter_map(|fault| advised_rebuild(fault)) {
            let outcome =
                scene.cluster.on(id, async move |node| node.raft_node().rebuild_state(group).await).await;
            scene.tell(format_args!(
                "the operator rebuilds the state of group {group} on node {id}: {outcome:?}"
            ));
        }
    }
}

/// The group and the node in the command that `fault` advises.
fn advised_rebuild(fault: &str) -> Option<(u64, u64)> {
    let (_, command) = fault.split_once("`raftctl rebuild-state ")?;
    let (group, node) = command.trim_end_matches('`').split_once(" --node ")?;
    Some((group.parse().ok()?, node.parse().ok()?))
}

async fn note_obstacle(scene: &Scene, bucket: &Bucket, cause: String) {
    *scene.obstacle.lock() = format!("{}: {cause}", bucket.name);
    sleep(SECOND / 2).await;
}

async fn fill(scene: &Scene, buckets: &mut [Bucket]) {
    let among = if scene.scarcity().is_skewed { 1 } else { buckets.len() };
    for at in (0..among).cycle() {
        match buckets[at].put(scene).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(cause) => note_obstacle(scene, &buckets[at], cause).await,
        }
    }
}

async fn delete_most(scene: &Scene, buckets: &mut [Bucket]) {
    for bucket in buckets {
        while let Err(cause) = bucket.delete(scene, 0..PREFIXES / 4 * 3).await {
            note_obstacle(scene, bucket, cause).await;
        }
    }
}

async fn write_everywhere(scene: &Scene) {
    users::with_each_key(scene, |key| async move { users::set(scene, &key).await }).await;
    scene.count(Event::WritesAfterAdvice, 0);
}

async fn check(scene: &Scene, buckets: &[Bucket]) {
    scene.until("stopping the resize", || operator::stop_resize(scene)).await;
    operator::until_at_rest(scene).await;
    verdict::until_healthy(scene).await;
    scene.tell("all nodes lose power");
    scene.members().into_iter().for_each(|id| scene.cluster.crash(id));
    // The replicas compare their states in this time.
    sleep(7 * SECOND).await;
    verdict::until_healthy(scene).await;
    users::read_all(scene).await;
    let listed = verdict::list(scene, &User::new(scene, scene.members(), 10 * SECOND), ROWS_TABLE).await;
    for bucket in buckets {
        let own = listed.iter().filter(|row| row.routing_key == bucket.name.as_bytes());
        scene.require(bucket.check(scene, &own.map(|row| number_of(&row.key)).collect()));
    }
    scene.require(scene.record().check_history());
}
