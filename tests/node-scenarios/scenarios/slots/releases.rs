//! A running service changes from its first release to its second, as `docs/changing-a-service.md` describes.

use std::collections::BTreeMap;

use futures::StreamExt;
use openraft_adapters::simulation::{Conditions, World};
use openraft_node::{Client, GroupsHealth, NodeBuilder, NodeTypes, OfApp, Opening, Survivor, Verdict};
use parking_lot::Mutex;

use super::shelves::*;
use super::*;
use crate::tools::try_tool;

type State = Store<Shelves>;
type Builder = NodeBuilder<NodeTypes<State>, OfApp<State>>;

const NODES: [u64; 3] = [1, 2, 3];
const SHELVES: [&str; 4] = [LARGE_SHELF, "logs", "books", "tools"];
/// Enough for three steps.
const LARGE_SHELF_ITEMS: u32 = 1_200;

struct Service {
    cluster: TestCluster<State>,
    client: Client<State>,
    /// What each node runs at its next start.
    releases: Arc<Mutex<BTreeMap<u64, Release>>>,
    /// The owner of each item, by shelf and name, according to the acknowledged writes.
    expected: Mutex<BTreeMap<(&'static str, String), u64>>,
    rounds: Mutex<u64>,
}

fn builder_of(id: u64, release: Release) -> Builder {
    let open = move |opening: &Opening| Store::of(Shelves { release, group: opening.group }, opening);
    let builder = Node::builder_on_disk(id, TestCluster::<State>::DIRECTORY, open)
        .serve_clients()
        .compare_states_every(SECOND)
        .adds_data(|command| matches!(command, Command::Put { .. } | Command::Backfill(_)));
    if release == Release::First {
        return builder;
    }
    builder
        .app_version(INDEXED, |command| match command {
            Command::Put { .. } | Command::Delete { .. } => 0,
            Command::Tick(_) | Command::Backfill(_) => INDEXED,
        })
        .expiry(Command::Tick)
        .backfill(INDEXING, Command::Backfill)
        .backfill(PLAIN_SCAN, Command::Backfill)
}

impl Service {
    async fn start(release: Release, build: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> Self {
        let releases = Arc::new(Mutex::new(BTreeMap::from(NODES.map(|id| (id, release)))));
        let chosen = releases.clone();
        let create = move |id| builder_of(id, chosen.lock()[&id]);
        let world = World::new(1, Conditions::default());
        let cluster = TestCluster::of_builders(world, NODES, create, move |_, builder| build(builder));
        for id in NODES {
            cluster.launch(id);
        }
        sleep(10 * SECOND).await;
        let client = cluster.client().within(120 * SECOND);
        Self { cluster, client, releases, expected: Mutex::default(), rounds: Mutex::default() }
    }

    /// Two groups. The large shelf is in group 2, and moves by an early copy.
    async fn start_sharded(release: Release) -> Self {
        let plan = GroupPlan::new(2, 3).move_at_once(64 << 10);
        let service = Self::start(release, move |builder| builder.plan(plan)).await;
        let plan = settled(&service.cluster, |_| true).await;
        assert_eq!(plan.slots.group_of(slot_of(LARGE_SHELF.as_bytes())), 2);
        service
            .put(LARGE_SHELF, (0..LARGE_SHELF_ITEMS).map(|number| format!("{number:04}")).collect(), 0)
            .await;
        service
    }

    async fn put(&self, shelf: &'static str, names: Vec<String>, owner: u64) {
        self.client
            .write(Command::Put { shelf: shelf.to_owned(), names: names.clone(), owner })
            .await
            .unwrap();
        self.expected.lock().extend(names.into_iter().map(|name| ((shelf, name), owner)));
    }

    /// Adds, replaces and deletes an item on every shelf.
    async fn write_a_round(&self) {
        let round = {
            let mut rounds = self.rounds.lock();
            *rounds += 1;
            *rounds
        };
        for shelf in SHELVES {
            self.put(shelf, vec![format!("new {round}"), format!("{:04}", round * 97 % 1_200)], round).await;
            let name = format!("{:04}", round / 2 * 97 % 1_200);
            self.client.write(Command::Delete { shelf: shelf.to_owned(), name: name.clone() }).await.unwrap();
            self.expected.lock().remove(&(shelf, name));
        }
    }

    async fn deploy(&self, id: u64, release: Release) {
        self.releases.lock().insert(id, release);
        self.cluster.shutdown(id).await;
        self.cluster.restart(id).await.unwrap();
        self.write_a_round().await;
        sleep(SECOND).await;
    }

    async fn raise(&self) {
        let raise =
            async || self.cluster.on(1, async |node| node.raise_app_version(None).await).await.unwrap();
        eventually(raise, |raised| *raised == Ok(INDEXED)).await.unwrap();
    }

    async fn resize(&self, groups: u16) {
        eventually(async || order(&self.cluster, groups).await, Result::is_ok).await.unwrap();
        let ended =
            progress(&self.cluster, |progress| progress.goal.is_none() && progress.moving.is_none()).await;
        assert_eq!((ended.groups, ended.obstacle), (groups, None));
    }

    /// Restores a backup of node 1, and lets the other nodes join.
    async fn restore_from(&self, bytes: &[u8]) {
        let groups = restore(&self.cluster, bytes).await.unwrap().groups;
        for id in [2, 3] {
            self.cluster.join(id).await.unwrap();
        }
        settled(&self.cluster, |plan| NODES.iter().all(|id| groups_on(plan, *id) == groups)).await;
    }

    async fn shelf(&self, shelf: &str) -> Shelf {
        match self.client.read(Query::Shelf(shelf.to_owned()), Consistency::Linearizable).await.unwrap() {
            Answer::Shelf(shelf) => shelf,
            other => panic!("{other:?}"),
        }
    }

    /// The groups that own slots.
    fn groups(&self) -> Vec<u64> {
        match self.cluster.look(1, |node| node.raft_node().plan()).unwrap() {
            Some(plan) => plan.slots.owners().into_keys().collect(),
            None => vec![0],
        }
    }

    async fn state_on(&self, id: u64, group: u64) -> Option<GroupState> {
        let read = async move |node: Node<State>| {
            node.group(group)?.read(Query::Group, Consistency::Stale).await.ok()
        };
        match self.cluster.on(id, read).await.unwrap()? {
            Answer::Group(state) => Some(state),
            other => panic!("{other:?}"),
        }
    }

    async fn indexed_slots(&self) -> SlotSet {
        let mut slots = SlotSet::default();
        for group in self.groups() {
            if let Some(state) = self.state_on(1, group).await {
                slots = &slots | &state.indexed_slots;
            }
        }
        slots
    }

    fn last_applied(&self, group: u64) -> u64 {
        let look = |node: &Node<State>| node.group(group).unwrap().raft().metrics().borrow().applied;
        self.cluster.look(1, look).unwrap().unwrap().index
    }

    async fn health(&self) -> GroupsHealth {
        self.cluster.on(1, async |node| node.raft_node().groups_health(2 * SECOND).await).await.unwrap()
    }

    /// Checks rarely, because each check reads a row of every slot.
    async fn until_indexed(&self) {
        for _ in 0..60 {
            sleep(3 * SECOND).await;
            if self.indexed_slots().await == SlotSet::all() {
                return;
            }
        }
        panic!("the backfill is finished only in slots {}", self.indexed_slots().await);
    }

    /// Compares the hashes directly, because nodes do not compare them across releases.
    async fn check_replicas_agree(&self) {
        for group in self.groups() {
            let states = async || futures::future::join_all(NODES.map(|id| self.state_on(id, group))).await;
            let agree = |states: &Vec<Option<GroupState>>| {
                states[0].as_ref().is_some_and(|state| state.hash.is_some())
                    && states.iter().all(|state| *state == states[0])
            };
            eventually(states, agree).await;
        }
    }

    async fn check_items(&self) {
        let mut found = BTreeMap::new();
        for shelf in SHELVES {
            let items = self.shelf(shelf).await.items;
            found.extend(items.into_iter().map(|(name, item)| ((shelf, name), item.owner)));
        }
        assert!(found == *self.expected.lock(), "the items differ from the acknowledged writes");
    }

    async fn check_everything(&self) {
        self.check_items().await;
        for name in SHELVES {
            let shelf = self.shelf(name).await;
            let mut by_owner: Vec<_> =
                shelf.items.into_iter().map(|(name, item)| (item.owner, name)).collect();
            by_owner.sort();
            assert!(shelf.is_indexed && shelf.by_owner == by_owner, "the index of {name} is incomplete");
        }
        self.check_replicas_agree().await;
        sleep(5 * SECOND).await;
        eventually(async || self.health().await, |health| health.verdict == Some(Verdict::Healthy)).await;
    }

    async fn check_nothing_new_is_stored(&self) {
        for name in SHELVES {
            let shelf = self.shelf(name).await;
            assert!(shelf.items.iter().all(|(_, item)| item.revision.is_none()), "{name}");
            assert_eq!(
                (shelf.by_owner.len(), shelf.feed_position, shelf.is_indexed),
                (0, 0, false),
                "{name}"
            );
        }
    }

    /// Raises a service that runs [`Release::StallingInGroup2`], and waits until it has stalled.
    async fn raise_and_stall(&self) {
        self.raise().await;
        sleep(20 * SECOND).await;
        let shelf = self.shelf(LARGE_SHELF).await;
        assert!((1..LARGE_SHELF_ITEMS).contains(&shelf.visits) && !shelf.is_indexed, "{}", shelf.visits);
        assert_eq!(self.state_on(1, 1).await.unwrap().indexed_slots, (0..=SLOTS / 2 - 1).into());
    }
}

#[tokio::test(start_paused = true)]
async fn a_field_a_feed_a_deadline_and_an_index_are_added_across_a_rollback_a_resize_and_a_crash() {
    let service = Service::start_sharded(Release::First).await;
    let early_temporary = format!("{TEMPORARY} before the raise");
    for (id, release) in
        [(1, Release::Second), (2, Release::Second), (1, Release::First), (2, Release::First)]
    {
        service.deploy(id, release).await;
        service.check_replicas_agree().await;
    }
    for id in NODES {
        service.deploy(id, Release::Second).await;
    }
    service.put("logs", vec![early_temporary], 1).await;
    service.check_replicas_agree().await;
    service.check_nothing_new_is_stored().await;

    service.raise().await;
    let is_resized = AtomicBool::new(false);
    let writing = async {
        while !is_resized.load(Ordering::Relaxed) {
            service.write_a_round().await;
            sleep(SECOND / 4).await;
        }
    };
    let resizing = async {
        service.resize(3).await;
        is_resized.store(true, Ordering::Relaxed);
    };
    let crashing = async {
        while service.indexed_slots().await.is_empty() {
            sleep(SECOND / 100).await;
        }
        assert_ne!(service.indexed_slots().await, SlotSet::all());
        // The node replays entries from both sides of the raise.
        service.cluster.crash(2);
        sleep(3 * SECOND).await;
        service.cluster.restart(2).await.unwrap();
    };
    futures::join!(Box::pin(writing), Box::pin(resizing), Box::pin(crashing));
    service.until_indexed().await;

    let temporary = format!("{TEMPORARY} after the raise");
    let position = service.shelf("logs").await.feed_position;
    service.put("logs", vec![temporary.clone()], 1).await;
    let follow = async move |node: Node<State>| Box::pin(node.follow(PUTS.of("logs"), position)).next().await;
    let changes = service.cluster.on(3, follow).await.unwrap().unwrap().unwrap();
    assert_eq!(changes.events, std::slice::from_ref(&temporary));
    let item = Item { owner: 1, revision: Some(changes.position) };
    assert!(service.shelf("logs").await.items.contains(&(temporary.clone(), item)));
    sleep(2 * TTL).await;
    service.expected.lock().remove(&("logs", temporary));
    service.check_everything().await;
}

#[tokio::test(start_paused = true)]
async fn an_ignored_step_is_rarely_retried_and_the_next_owner_of_its_slot_continues_after_the_last_row() {
    let service = Service::start_sharded(Release::StallingInGroup2).await;
    service.raise_and_stall().await;
    let before = [1, 2].map(|group| service.last_applied(group));
    sleep(120 * SECOND).await;
    assert_eq!(service.last_applied(1), before[0], "a finished backfill writes nothing");
    // Each of the two backfills may retry three times.
    assert!((1..=6).contains(&(service.last_applied(2) - before[1])));

    service.resize(1).await;
    service.until_indexed().await;
    assert_eq!(service.shelf(LARGE_SHELF).await.visits, LARGE_SHELF_ITEMS);
    assert!(service.state_on(1, 1).await.unwrap().is_plain_scan_finished);
    service.check_everything().await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_continues_a_backfill_after_the_last_row() {
    let service = Service::start_sharded(Release::StallingInGroup2).await;
    service.raise_and_stall().await;
    let bytes = backup(&service.cluster, 1, Consistency::Linearizable).await.unwrap();
    service.releases.lock().values_mut().for_each(|release| *release = Release::Second);
    service.restore_from(&bytes).await;
    service.until_indexed().await;
    assert_eq!(service.shelf(LARGE_SHELF).await.visits, LARGE_SHELF_ITEMS);
    service.check_everything().await;
}

#[tokio::test(start_paused = true)]
async fn a_recovered_cluster_continues_a_backfill_after_the_last_row() {
    let service = Service::start_sharded(Release::StallingInGroup2).await;
    let cluster = &service.cluster;
    service.raise_and_stall().await;
    for id in NODES {
        cluster.crash(id);
    }
    let recovery =
        async { Survivor::open(TestCluster::<State>::DIRECTORY).await?.found_new_cluster(None).await };
    try_tool(cluster, 1, recovery).await.unwrap().unwrap();
    service.releases.lock().values_mut().for_each(|release| *release = Release::Second);
    cluster.restart(1).await.unwrap();
    for id in [2, 3] {
        cluster.machine(id).disk().remove(TestCluster::<State>::DIRECTORY.as_ref());
        cluster.join(id).await.unwrap();
    }
    service.until_indexed().await;
    assert_eq!(service.shelf(LARGE_SHELF).await.visits, LARGE_SHELF_ITEMS);
    service.check_everything().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_plan_a_backfill_waits_for_the_cluster_version_and_for_disk_space() {
    let service =
        Service::start(Release::Second, |builder| builder.first_version(ClusterVersion::LARGE_SLOTS)).await;
    service.raise().await;
    service.write_a_round().await;
    sleep(SECOND).await;
    let applied = service.last_applied(0);
    sleep(10 * SECOND).await;
    assert_eq!(service.last_applied(0), applied);
    service.check_nothing_new_is_stored().await;

    for id in NODES {
        service.cluster.machine(id).disk().tell_room(Some(0));
    }
    sleep(10 * SECOND).await;
    service.cluster.on(1, async |node| node.raft_node().raise_version(None).await).await.unwrap().unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(service.indexed_slots().await, SlotSet::default());

    for id in NODES {
        service.cluster.machine(id).disk().tell_room(None);
    }
    service.until_indexed().await;
    service.check_everything().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_that_diverged_with_no_majority_agree_again_after_a_restore_of_one_node() {
    let service = Service::start_sharded(Release::First).await;
    for id in NODES {
        // The node first flushes its tables. Otherwise it would replay its whole log with the new release.
        sleep(10 * SECOND).await;
        service.deploy(id, Release::Careless).await;
    }
    let is_disputed = |health: &GroupsHealth| health.differing.concat().contains("keep all data directories");
    eventually(async || service.health().await, is_disputed).await;

    for id in [2, 3] {
        service.cluster.shutdown(id).await;
    }
    let bytes = backup(&service.cluster, 1, Consistency::Stale).await.unwrap();
    service.releases.lock().values_mut().for_each(|release| *release = Release::Second);
    service.restore_from(&bytes).await;
    service.write_a_round().await;
    service.raise().await;
    service.until_indexed().await;
    service.check_everything().await;
}
