//! The application version that commands see, in tables and in memory.

use std::collections::BTreeMap;

use openraft_node::tables::{Slotted, TableApp, TypedTable, View, Writer};
use openraft_node::{Backup, NodeBuilder, NodeTypes, OfApp, Opening, StateError};

use super::imports::{FILE, run_import};
use super::*;

/// For each key, the version that each of its commands saw.
const SEEN: Slotted<TypedTable<(), Vec<u16>>> = Slotted::new("seen");

/// A command is a key. It records the version that it sees, and returns it.
struct InTables;

impl Protocol for InTables {
    type Command = String;
    type Reply = u16;
    type Query = String;
    type Answer = Vec<u16>;

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::<Self>::new(|key| Some(Key::of(key)), |key| Some(Key::of(key))))
    }
}

impl TableApp for InTables {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, key: &String) -> Result<u16, StateError> {
        let mut seen = SEEN.of(key).get(tables, ())?.unwrap_or_default();
        seen.push(tables.app_version());
        SEEN.of(key).put(tables, (), &seen)?;
        Ok(tables.app_version())
    }

    fn query(tables: &View, key: String) -> Result<Vec<u16>, StateError> {
        Ok(SEEN.of(&key).get(tables, ())?.unwrap_or_default())
    }
}

/// Like [`InTables`].
#[derive(Clone, Default, Serialize, Deserialize)]
struct InMemory {
    seen: BTreeMap<String, Vec<u16>>,
    #[serde(skip)]
    version: u16,
}

impl App for InMemory {
    type Command = String;
    type Reply = u16;
    type Query = String;
    type Answer = Vec<u16>;

    fn apply(&mut self, _: LogId<u64>, key: &String) -> u16 {
        self.seen.entry(key.clone()).or_default().push(self.version);
        self.version
    }

    fn set_app_version(&mut self, version: u16) {
        self.version = version;
    }

    fn query(&self, key: String) -> Vec<u16> {
        self.seen.get(&key).cloned().unwrap_or_default()
    }
}

trait Witness: Protocol<Command = String, Reply = u16, Query = String, Answer = Vec<u16>> {}

impl Witness for Store<InTables> {}
impl Witness for InMemory {}

type Builder<A> = NodeBuilder<NodeTypes<A>, OfApp<A>>;

fn knowing_version_1<A: Witness>(builder: Builder<A>) -> Builder<A> {
    builder.serve_clients().app_version(1, |_| 0)
}

async fn in_tables(
    build: impl Fn(Builder<Store<InTables>>) -> Builder<Store<InTables>> + Send + Sync + 'static,
) -> TestCluster<Store<InTables>> {
    let open = |opening: &Opening| Store::of(InTables, opening);
    TestCluster::start_on_disk(3, 1, open, move |_, builder| build(knowing_version_1(builder))).await
}

async fn raise<A: Witness>(cluster: &TestCluster<A>) {
    assert_eq!(cluster.on(1, async |node| node.raise_app_version(None).await).await, Ok(Ok(1)));
}

async fn write<A: Witness>(cluster: &TestCluster<A>, key: &str) -> u16 {
    cluster.client_of([1]).write(key.to_owned()).await.unwrap()
}

async fn seen_on<A: Witness>(cluster: &TestCluster<A>, id: u64, key: &str) -> Vec<u16> {
    let key = key.to_owned();
    cluster.on(id, async move |node| node.read(key, Consistency::Linearizable).await).await.unwrap().unwrap()
}

async fn restart_all<A: Witness>(cluster: &TestCluster<A>) {
    (1..=3).for_each(|id| cluster.crash(id));
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
}

/// Raises the version, and checks it after a replay, after a start from a snapshot, and in a restored cluster.
async fn check_replays_snapshots_and_backups<A: Witness>(cluster: &TestCluster<A>) {
    assert_eq!(write(cluster, "a").await, 0);
    raise(cluster).await;
    assert_eq!(write(cluster, "a").await, 1);
    restart_all(cluster).await;
    for id in 1..=3 {
        assert_eq!(seen_on(cluster, id, "a").await, [0, 1]);
    }

    for id in 1..=3 {
        cluster.on(id, async |node| node.raft().trigger().snapshot().await).await.unwrap().unwrap();
    }
    sleep(SECOND).await;
    restart_all(cluster).await;
    assert_eq!(write(cluster, "a").await, 1);
    for id in 1..=3 {
        assert_eq!(seen_on(cluster, id, "a").await, [0, 1, 1]);
    }

    restore(cluster, &backup(cluster, 1, Consistency::Linearizable).await.unwrap()).await.unwrap();
    assert_eq!(write(cluster, "a").await, 1);
    cluster.join(2).await.unwrap();
    assert_eq!(write(cluster, "a").await, 1);
    cluster.on(2, async |node| node.ready().await).await.unwrap().unwrap();
    assert_eq!(seen_on(cluster, 2, "a").await, [0, 1, 1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_command_in_tables_sees_the_same_version_on_every_replica_and_in_every_replay() {
    check_replays_snapshots_and_backups(&in_tables(|builder| builder).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_command_in_memory_sees_the_same_version_on_every_replica_and_in_every_replay() {
    let cluster = TestCluster::<InMemory>::start_with(3, 1, |_, builder| knowing_version_1(builder)).await;
    check_replays_snapshots_and_backups(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn commands_see_version_0_until_the_cluster_version_is_raised() {
    let cluster = in_tables(|builder| builder.first_version(ClusterVersion::LARGE_SLOTS)).await;
    raise(&cluster).await;
    assert_eq!(write(&cluster, "a").await, 0);
    cluster.on(1, async |node| node.raft_node().raise_version(None).await).await.unwrap().unwrap();
    assert_eq!(write(&cluster, "a").await, 1);
}

/// The version that the commands of each group see, according to node 1.
fn versions_of_groups(cluster: &TestCluster<Store<InTables>>, groups: u64) -> Vec<u16> {
    let version_of = |node: &Node<Store<InTables>>, group| {
        Some(node.group(group)?.raft().metrics().borrow().membership.membership.effective_app_version())
    };
    cluster.look(1, |node| (1..=groups).filter_map(|group| version_of(node, group)).collect()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn idle_groups_follow_the_cluster() {
    let cluster = in_tables(|builder| builder.plan(GroupPlan::new(4, 3))).await;
    eventually(async || versions_of_groups(&cluster, 4), |versions| *versions == [0; 4]).await;
    raise(&cluster).await;
    eventually(async || versions_of_groups(&cluster, 4), |versions| *versions == [1; 4]).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_write_after_a_raise_sees_it_although_its_group_was_idle() {
    let cluster = in_tables(|builder| builder.plan(GroupPlan::new(4, 3))).await;
    settled(&cluster, |_| true).await;
    raise(&cluster).await;
    for id in 1..=3 {
        let catch_up = async |node: Node<_>| node.raft_node().confirm_read(Consistency::Linearizable).await;
        cluster.on(id, catch_up).await.unwrap().unwrap();
    }
    for number in 0..20 {
        assert_eq!(write(&cluster, &key(number)).await, 1);
    }
}

/// Only group 1 is raised, as after a restore of a backup that was taken during a raise.
#[tokio::test(start_paused = true)]
async fn the_version_of_a_key_does_not_fall_when_it_moves_to_a_group_that_is_behind() {
    for plan in [GroupPlan::new(1, 3), GroupPlan::new(1, 3).move_at_once(16)] {
        let cluster = in_tables(move |builder| builder.plan(plan)).await;
        let key = moving_key();
        assert_eq!(write(&cluster, &key).await, 0);
        for id in 1..=3 {
            // This succeeds only on the leader.
            let raise =
                async |node: Node<_>| node.group(1)?.raft().raise_app_version(1, Vec::new()).await.ok();
            cluster.on(id, raise).await.unwrap();
        }
        assert_eq!(write(&cluster, &key).await, 1);

        order(&cluster, 2).await.unwrap();
        progress(&cluster, |progress| progress.goal.is_none() && progress.moving.is_none()).await;
        assert_eq!(write(&cluster, &key).await, 1);
        let in_target = cluster.client().group(2).read(key, Consistency::Linearizable).await;
        assert_eq!(in_target, Ok(vec![0, 1, 1]));
    }
}

/// The backup is one that was taken while the cluster went from version 10 to the newest.
#[tokio::test(start_paused = true)]
async fn a_key_waits_for_a_target_that_cannot_reach_its_version_yet() {
    let cluster =
        in_tables(|builder| builder.plan(GroupPlan::new(1, 3)).first_version(ClusterVersion::SLOTS)).await;
    let key = moving_key();
    assert_eq!(write(&cluster, &key).await, 0);
    sleep(5 * SECOND).await;
    for id in 1..=3 {
        // This succeeds only on the leader.
        let raise = async |node: Node<_>| {
            let group = node.group(1)?;
            group.raft().raise_version(None).await.ok()?;
            group.raft().raise_app_version(1, Vec::new()).await.ok()
        };
        cluster.on(id, raise).await.unwrap();
    }
    assert_eq!(write(&cluster, &key).await, 1);
    restore(&cluster, &backup(&cluster, 1, Consistency::Linearizable).await.unwrap()).await.unwrap();
    for id in [2, 3] {
        cluster.join(id).await.unwrap();
    }

    eventually(async || order(&cluster, 2).await, Result::is_ok).await.unwrap();
    let stalled = progress(&cluster, |progress| {
        progress.obstacle.as_ref().is_some_and(|text| text.contains("application version 1"))
            || progress.goal.is_none()
    });
    assert!(stalled.await.goal.is_some(), "the key has moved");
    cluster.on(1, async |node| node.raise_version(None).await).await.unwrap().unwrap();
    progress(&cluster, |progress| progress.goal.is_none() && progress.moving.is_none()).await;
    assert_eq!(write(&cluster, &key).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_starts_at_the_version_of_its_import() {
    let cluster = in_tables(|builder| builder).await;
    let fill = |tables: &mut Writer| {
        tables.set_import_version(1);
        Ok(SEEN.of("a").put(tables, (), &vec![tables.app_version()])?)
    };
    let bytes =
        run_import(&cluster, move || Backup::import::<InTables>(FILE, "openraft", fill)).await.unwrap();
    assert_eq!(restore(&cluster, &bytes).await.unwrap().app_version, 1);
    assert_eq!(write(&cluster, "a").await, 1);
    assert_eq!(seen_on(&cluster, 1, "a").await, [1, 1]);
}
