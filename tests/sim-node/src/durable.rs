//! Reads what a power failure would leave of a node's directory. This happens on a thread and in a world of its own,
//! so the run stands still meanwhile, and is not changed by it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::simulation::{Conditions, Disk, Image, World};
use openraft_adapters::{GroupStore, IdentityStore, LogState, StorageError};
use openraft_node::engine::{LogIdOptionExt, StoreId, Vote};
use openraft_node::storage_sled::{SledStore, StatePlace};
use openraft_node::{ClusterId, Examination, LogId, NodeTypes, StateOpener};

use crate::database;
use crate::ledger::Ledger;
use crate::scene::directory;

/// How an examination reports a state that is gone. That is correct for one that was dropped to make space.
const MISSING_STATE: &str = "the state on disk cannot be used: it is missing";

/// What a start would find of one replica.
pub(crate) struct Found {
    pub(crate) group_id: Option<ClusterId>,
    log: LogState<NodeTypes<Ledger>>,
    /// The last entry that its snapshot or checkpoint covers.
    snapshot: Option<LogId<u64>>,
    /// Whether its store knows that it must not take part in its cluster.
    pub(crate) is_barred: bool,
}

impl Found {
    pub(crate) fn vote(&self) -> Vote<u64> {
        self.log.vote.vote
    }

    pub(crate) fn last(&self) -> Option<LogId<u64>> {
        self.log.last_log_id.max(self.snapshot)
    }

    pub(crate) fn snapshot_covers(&self, entry: LogId<u64>) -> bool {
        entry.index < self.snapshot.next_index()
    }

    /// Whether the log or the snapshot has `entry`.
    pub(crate) fn has(&self, entry: LogId<u64>) -> bool {
        self.log_has(entry) || self.snapshot_covers(entry)
    }

    fn log_has(&self, entry: LogId<u64>) -> bool {
        let start = self.log.leader_starts.iter().rfind(|start| start.index <= entry.index);
        entry.index < self.log.last_log_id.next_index()
            && start.or(self.log.purged.as_ref()).is_some_and(|start| start.leader_id == entry.leader_id)
    }

    /// Whether its log has another entry where its snapshot ends.
    pub(crate) fn contradicts_snapshot(&self) -> bool {
        let logged = self.log.purged.next_index()..self.log.last_log_id.next_index();
        self.snapshot.is_some_and(|last| logged.contains(&last.index) && !self.log_has(last))
    }

    /// The entry of a membership that the log reports, although it does not have that entry.
    pub(crate) fn stray_membership(&self) -> Option<LogId<u64>> {
        let mut entries = self.log.memberships.iter().filter_map(|stored| stored.log_id);
        entries.find(|entry| entry.index >= self.log.purged.next_index() && !self.log_has(*entry))
    }
}

impl std::fmt::Display for Found {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { log, snapshot, .. } = self;
        write!(f, "the vote {}, a log up to {:?}", self.vote(), log.last_log_id)?;
        write!(f, " and a snapshot up to {snapshot:?}")
    }
}

pub(crate) type Replicas = BTreeMap<(u64, StoreId), Found>;

type Job = Box<dyn FnOnce(&World) -> BoxFuture<'static, ()> + Send>;

/// Its thread ends when it is dropped.
pub(crate) struct Reader {
    jobs: Sender<Job>,
    opener: fn() -> StateOpener,
}

impl Reader {
    pub(crate) fn start(opener: fn() -> StateOpener) -> Self {
        let (jobs, queue) = channel();
        std::thread::Builder::new().spawn(move || work(&queue)).expect("the system starts a thread");
        Self { jobs, opener }
    }

    /// The durable part of each replica in `dir`, by its group and the id of its store.
    pub(crate) fn replicas(&self, disk: &Disk, dir: &Path) -> Result<Replicas, String> {
        self.read(disk.durable_copy(dir), async {
            let store = SledStore::open_read_only(directory()).map_err(|error| error.to_string())?;
            replicas_in(&store).await.map_err(|error| error.to_string())
        })
    }

    /// The first damage that `doctor` finds in the durable part of a directory, if that has a store.
    pub(crate) fn damage(&self, disk: &Disk, dropped_groups: &BTreeSet<u64>) -> Option<String> {
        let found = self.examine(disk.durable_copy(directory()))?;
        let of_group = found.groups.iter().find(|group| {
            let was_dropped = dropped_groups.contains(&group.group);
            group.damage.iter().any(|damage| !(was_dropped && damage.contains(MISSING_STATE)))
        });
        found.damage.first().cloned().or(of_group.map(|group| format!("{group:?}")))
    }

    /// Whether the durable part of a directory has a store, and `doctor` finds no damage in it.
    pub(crate) fn is_intact(&self, disk: &Disk) -> bool {
        self.examine(disk.durable_copy(directory()))
            .is_some_and(|found| !found.is_damaged() && found.obstacles.is_empty())
    }

    /// The groups of which `disk` has entries now, and after any power failure.
    pub(crate) fn groups(&self, disk: &Disk) -> BTreeSet<u64> {
        let [now, durable] = [disk.copy(directory()), disk.durable_copy(directory())].map(|image| {
            let replicas = self.examine(image).into_iter().flat_map(|found| found.groups);
            BTreeSet::from_iter(
                replicas.filter(|it| !it.has_ended && it.last_log_id.is_some()).map(|it| it.group),
            )
        });
        &now & &durable
    }

    fn examine(&self, image: Option<Image>) -> Option<Examination> {
        let opener = self.opener;
        self.read(image, async move { Examination::read_with(directory(), Some(&opener())).await.ok() })
    }

    /// The index of a write up to `upto` that the state on disk of `group` has only in the page cache.
    pub(crate) fn unsynced_write(&self, disk: &Disk, group: u64, upto: u64) -> Option<u64> {
        let newest = move || {
            let place = StatePlace::new(directory(), group);
            Some(place.state(place.numbers().ok()?.pop()?))
        };
        // A newer one may be in the middle of its installation.
        let state = self.read(disk.durable_copy(directory()), async move { newest() });
        let state = state.or_else(|| self.read(disk.copy(directory()), async move { newest() }))?;
        let [durable, cached] = [disk.durable_copy(directory()), disk.copy(directory())].map(|image| {
            let state = state.clone();
            self.read(image, async move { database::last_write(&state, upto) })
        });
        // Tables show only their last write. If the cache has a later one and entry `upto` is not a write, they seem to be behind.
        cached.filter(|_| cached > durable && self.durably_applied(disk, group) < Some(upto))
    }

    /// The last entry that the state on disk of `group` has after a power failure, according to its own records.
    fn durably_applied(&self, disk: &Disk, group: u64) -> Option<u64> {
        let found = self.examine(disk.durable_copy(directory()))?;
        let replica = found.groups.into_iter().find(|replica| replica.group == group)?;
        Some(replica.state?.applied?.index)
    }

    /// Runs `read` on a machine that has `image` as its node's directory.
    pub(crate) fn read<T: Send + 'static>(
        &self,
        image: Option<Image>,
        read: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (tell, told) = channel();
        let job = move |world: &World| {
            let machine = world.machine();
            image.inspect(|image| machine.disk().put(directory(), image));
            let finish = machine.start().run(read).map(move |result| {
                machine.kill();
                tell.send(result).expect("the caller waits");
            });
            finish.boxed()
        };
        self.jobs.send(Box::new(job)).expect("the thread runs");
        told.recv().ok().flatten().expect("reading a directory does not panic")
    }
}

fn work(queue: &Receiver<Job>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime of one thread").block_on(async {
        let world = World::new(0, Conditions::default());
        for job in queue {
            job(&world).await;
        }
    });
}

async fn replicas_in(store: &SledStore<NodeTypes<Ledger>>) -> Result<Replicas, StorageError> {
    let identity = store.identity();
    let others = store.records()?.into_iter().map(|(group, it)| (group, it.store_id, it.named_group()));
    let (mut replicas, is_barred) = (BTreeMap::new(), store.is_set_back() || store.is_recovering());
    for (group, store_id, group_id) in others.chain([(0, identity.replica.store_id, identity.cluster_id)]) {
        let snapshot = store.snapshots(group).current().and_then(|snapshot| snapshot.meta.last_log_id);
        replicas.insert(
            (group, store_id),
            Found { group_id, log: store.log(group).log_state().await?, snapshot, is_barred },
        );
    }
    Ok(replicas)
}
