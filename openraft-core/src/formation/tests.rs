//! Forming a cluster on virtual time. Disks survive a restart, directories are wiped, and the network loses
//! messages.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::engine::BasicNode;
use openraft_adapters::{NetworkError, TaskHandle};

use super::*;
use crate::T;

type Nodes = InitialNodes<u64, BasicNode>;

/// A directory.
struct Disk {
    identity: Mutex<Identity<u64>>,
    peers: Mutex<BTreeMap<u64, StoreId>>,
    /// The initial membership, once it is in the log.
    log: Mutex<Option<Nodes>>,
}

#[async_trait]
impl IdentityStore<T> for Disk {
    fn identity(&self) -> Identity<u64> {
        self.identity.lock().clone()
    }

    async fn record_peer(&self, peer: Replica<u64>) -> Result<Replica<u64>, StorageError> {
        tokio::task::yield_now().await;
        let store_id = *self.peers.lock().entry(peer.node_id).or_insert(peer.store_id);
        tokio::task::yield_now().await;
        Ok(Replica { node_id: peer.node_id, store_id })
    }

    async fn record_cluster(&self, cluster_id: ClusterId) -> Result<(), StorageError> {
        tokio::task::yield_now().await;
        self.identity.lock().cluster_id = Some(cluster_id);
        Ok(())
    }
}

/// Three machines and the network between them.
struct World {
    env: Env,
    disks: BTreeMap<u64, Arc<Disk>>,
    tasks: BTreeMap<u64, TaskHandle>,
    wires: Arc<Wires>,
    /// Every membership with which any node has formed a cluster.
    formed: Arc<Mutex<Vec<Nodes>>>,
    stores: u128,
}

impl Drop for World {
    fn drop(&mut self) {
        self.tasks.values().for_each(TaskHandle::abort);
    }
}

/// The nodes that run, and the random numbers that decide which messages are lost.
struct Wires {
    env: Env,
    running: Mutex<BTreeMap<u64, Arc<Formation<T>>>>,
    chance: AtomicU64,
    losing: bool,
    /// Pairs of nodes that cannot reach each other, the smaller id first.
    cut: Mutex<BTreeSet<(u64, u64)>>,
}

impl Wires {
    /// A number below `bound`.
    fn draw(&self, bound: u64) -> u64 {
        let step = |x: u64| x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let before = self.chance.try_update(Ordering::SeqCst, Ordering::SeqCst, |x| Some(step(x))).unwrap();
        (before >> 33) % bound
    }

    fn cut_at_random(&self) {
        *self.cut.lock() = [(1, 2), (1, 3), (2, 3)].into_iter().filter(|_| self.draw(3) == 0).collect();
    }

    async fn travel(&self, target: u64) -> Result<(), NetworkError> {
        if self.losing {
            self.env.sleep(Duration::from_millis(self.draw(60))).await;
            if self.draw(5) == 0 {
                return Err(NetworkError::unreachable_because(format!("node {target}"), "lost"));
            }
        }
        Ok(())
    }
}

#[async_trait]
impl FormationNetwork<T> for Wires {
    async fn form(
        &self,
        target: u64,
        _node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError> {
        self.travel(target).await?;
        let pair = (target.min(request.from.node_id), target.max(request.from.node_id));
        if self.cut.lock().contains(&pair) {
            return Err(NetworkError::unreachable_because(format!("node {target}"), "no route"));
        }
        let server = self.running.lock().get(&target).cloned();
        let Some(server) = server else {
            return Err(NetworkError::unreachable_because(format!("node {target}"), "nobody listens"));
        };
        let reply = FormationServer::form(server.as_ref(), request).await;
        self.travel(target).await?;
        Ok(reply)
    }
}

fn list(ids: &[u64]) -> BTreeMap<u64, BasicNode> {
    ids.iter().map(|id| (*id, BasicNode::new(format!("host{id}:1")))).collect()
}

impl World {
    fn new(seed: Option<u64>) -> Self {
        let env = Env::tokio();
        let mut world = Self {
            wires: Arc::new(Wires {
                env: env.clone(),
                running: Mutex::default(),
                chance: AtomicU64::new(seed.unwrap_or_default()),
                losing: seed.is_some(),
                cut: Mutex::default(),
            }),
            env,
            disks: BTreeMap::new(),
            tasks: BTreeMap::new(),
            formed: Arc::default(),
            stores: 0,
        };
        (1..=3).for_each(|id| world.wipe(id));
        world
    }

    /// Stops a node and gives it an empty directory.
    fn wipe(&mut self, id: u64) {
        self.stop(id);
        self.stores += 1;
        let identity = Identity {
            replica: Replica { node_id: id, store_id: StoreId(self.stores) },
            cluster_name: "test".to_owned(),
            cluster_id: None,
        };
        let disk = Disk { identity: Mutex::new(identity), peers: Mutex::default(), log: Mutex::default() };
        self.disks.insert(id, Arc::new(disk));
    }

    fn start(&mut self, id: u64) {
        self.start_with(id, list(&[1, 2, 3]));
    }

    fn start_with(&mut self, id: u64, list: BTreeMap<u64, BasicNode>) {
        let disk = self.disks[&id].clone();
        let formation = Arc::new(Formation::<T>::new(disk.clone(), list));
        if let Some(nodes) = &*disk.log.lock() {
            formation.set_formed(nodes.iter().map(|(id, (store, _))| (*id, *store)).collect());
        }
        self.wires.running.lock().insert(id, formation.clone());
        let (env, wires, formed) = (self.env.clone(), self.wires.clone(), self.formed.clone());
        let task = self.env.spawn("forming", async move {
            if disk.log.lock().is_some() {
                return;
            }
            if let Ok(nodes) = formation.form(wires.as_ref(), &env).await {
                formed.lock().push(nodes.clone());
                tokio::task::yield_now().await;
                *disk.log.lock() = Some(nodes);
            }
        });
        self.tasks.insert(id, task);
    }

    fn stop(&mut self, id: u64) {
        self.wires.running.lock().remove(&id);
        if let Some(task) = self.tasks.remove(&id) {
            task.abort();
        }
    }

    async fn minutes(&self, minutes: u64) {
        self.env.sleep(Duration::from_secs(60 * minutes)).await;
    }

    /// The nodes whose log contains a membership.
    fn in_cluster(&self) -> Vec<u64> {
        let formed = self.disks.iter().filter(|(_, disk)| disk.log.lock().is_some());
        formed.map(|(id, _)| *id).collect()
    }

    fn memberships(&self) -> BTreeSet<Nodes> {
        self.formed.lock().iter().cloned().collect()
    }

    /// What node `id` reports that it waits for from `peer`.
    fn waits_for(&self, id: u64, peer: u64) -> String {
        let status = self.wires.running.lock()[&id].status();
        let status = status.borrow();
        match &status.peers[&peer] {
            PeerFormation::Waiting { reason } => reason.clone(),
            PeerFormation::Recorded => "nothing".to_owned(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn three_empty_nodes_form_one_cluster_within_two_seconds_of_the_last_start() {
    let mut world = World::new(None);
    world.start(1);
    world.minutes(1).await;
    world.start(2);
    world.minutes(1).await;
    world.start(3);
    world.env.sleep(Duration::from_secs(2)).await;
    assert_eq!(world.in_cluster(), [1, 2, 3]);
    let memberships = world.memberships();
    assert_eq!(memberships.len(), 1);
    let stores = memberships.first().unwrap().values().map(|(store, _)| store.0);
    assert_eq!(stores.collect::<Vec<_>>(), [1, 2, 3]);
    let expected = Some(cluster_id("test", &list(&[1, 2, 3])));
    assert!(world.disks.values().all(|disk| disk.identity().cluster_id == expected));
    assert_eq!(world.wires.running.lock()[&1].status().borrow().to_string(), "in a cluster");
}

#[tokio::test(start_paused = true)]
async fn a_single_node_forms_a_cluster_by_itself() {
    let mut world = World::new(None);
    world.start_with(1, list(&[1]));
    world.minutes(1).await;
    assert_eq!(world.in_cluster(), [1]);
}

#[tokio::test(start_paused = true)]
async fn without_one_of_them_the_others_wait_and_say_for_whom() {
    let mut world = World::new(None);
    world.start(1);
    world.start(2);
    world.minutes(60).await;
    assert_eq!(world.in_cluster(), [0; 0]);
    assert!(world.waits_for(1, 3).contains("nobody listens"), "{}", world.waits_for(1, 3));
    assert!(world.waits_for(1, 2).contains("node 3"), "{}", world.waits_for(1, 2));
    let status = world.wires.running.lock()[&1].status().borrow().to_string();
    assert!(status.starts_with("bootstrapping a cluster: waiting for node 2: "), "{status}");
}

#[tokio::test(start_paused = true)]
async fn two_wiped_nodes_of_three_never_form_a_second_cluster() {
    for survivor_runs in [true, false] {
        let mut world = World::new(None);
        (1..=3).for_each(|id| world.start(id));
        world.minutes(1).await;
        world.stop(1);
        for id in [2, 3] {
            world.wipe(id);
            world.start(id);
        }
        if survivor_runs {
            world.start(1);
        }
        world.minutes(60).await;
        assert_eq!(world.in_cluster(), [1]);
        assert_eq!(world.memberships().len(), 1);
        let reason = world.waits_for(2, 1);
        let expected = if survivor_runs { "directory of node 2 was wiped" } else { "nobody listens" };
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_wiped_before_all_agreed_keeps_the_cluster_from_forming_and_all_say_why() {
    let mut world = World::new(None);
    world.start(1);
    world.start(2);
    world.minutes(1).await;
    world.wipe(2);
    world.start(2);
    world.start(3);
    world.minutes(60).await;
    assert_eq!(world.in_cluster(), [0; 0]);
    assert!(world.waits_for(1, 2).contains("directory was wiped"), "{}", world.waits_for(1, 2));
    assert!(world.waits_for(2, 1).contains("directory of node 2 was wiped"), "{}", world.waits_for(2, 1));
}

#[tokio::test(start_paused = true)]
async fn no_node_forms_with_a_store_that_another_has_not_recorded() {
    let mut world = World::new(None);
    world.wires.cut.lock().insert((2, 3));
    (1..=3).for_each(|id| world.start(id));
    world.minutes(60).await;
    // Node 1 was told by both that it is recorded. Had it formed, node 2 would now form with another node 3.
    assert_eq!(world.in_cluster(), [0; 0]);
    assert!(
        world.waits_for(1, 2).contains("it does not know the store of node 3"),
        "{}",
        world.waits_for(1, 2)
    );
    world.wipe(3);
    world.start(3);
    world.wires.cut.lock().clear();
    world.minutes(60).await;
    assert_eq!(world.memberships().len(), 0);
    assert!(world.waits_for(2, 1).contains("for node 3"), "{}", world.waits_for(2, 1));
}

#[tokio::test(start_paused = true)]
async fn nodes_with_different_lists_refuse_one_another_in_words() {
    let mut world = World::new(None);
    world.start(1);
    world.start(2);
    world.start_with(3, list(&[1, 2, 3, 4]));
    world.minutes(60).await;
    assert_eq!(world.in_cluster(), [0; 0]);
    assert!(world.waits_for(1, 3).contains("the lists of nodes differ"), "{}", world.waits_for(1, 3));
    assert!(world.waits_for(3, 1).contains("the lists of nodes differ"), "{}", world.waits_for(3, 1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_restarts_in_the_middle_of_forming_goes_on_where_it_was() {
    let mut world = World::new(None);
    world.start(1);
    world.start(2);
    world.minutes(1).await;
    world.stop(1);
    world.stop(2);
    world.start(3);
    world.minutes(1).await;
    world.start(2);
    world.start(1);
    world.minutes(1).await;
    assert_eq!(world.in_cluster(), [1, 2, 3]);
    assert_eq!(world.memberships().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_crashed_between_cluster_id_and_log_forms_again_with_the_same_membership() {
    let mut world = World::new(None);
    (1..=3).for_each(|id| world.start(id));
    world.minutes(1).await;
    world.stop(3);
    *world.disks[&3].log.lock() = None;
    world.start(3);
    world.minutes(1).await;
    assert_eq!(world.in_cluster(), [1, 2, 3]);
    assert_eq!(world.memberships().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_list_without_the_node_or_of_another_cluster_is_an_error_at_once() {
    let mut world = World::new(None);
    let network = world.wires.clone();
    let formation = |world: &World, ids: &[u64]| Formation::<T>::new(world.disks[&1].clone(), list(ids));
    let error = formation(&world, &[2, 3]).form(network.as_ref(), &world.env).await.unwrap_err();
    assert!(error.to_string().contains("node 1 is not in its own list"), "{error}");
    (1..=3).for_each(|id| world.start(id));
    world.minutes(1).await;
    let error = formation(&world, &[1, 2]).form(network.as_ref(), &world.env).await.unwrap_err();
    assert!(matches!(error, FormError::OtherCluster { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_asker_is_refused_for_every_mistake_in_its_request() {
    let mut world = World::new(None);
    world.start(1);
    let server = world.wires.running.lock()[&1].clone();
    let request = |change: fn(&mut FormRequest<u64>)| {
        let mut request = FormRequest {
            from: Replica { node_id: 2, store_id: StoreId(2) },
            to: 1,
            cluster_name: "test".to_owned(),
            cluster_id: cluster_id("test", &list(&[1, 2, 3])),
        };
        change(&mut request);
        request
    };
    let table: [(FormRequest<u64>, &str); 6] = [
        (request(|r| r.cluster_name = "other".to_owned()), "this is cluster \"test\""),
        (request(|r| r.to = 3), "this is node 1, not node 3"),
        (request(|r| r.from.node_id = 1), "two nodes claim to be node 1"),
        (request(|r| r.from = Replica { node_id: 1, store_id: StoreId(1) }), "from itself"),
        (request(|r| r.cluster_id = ClusterId(1)), "the lists of nodes differ"),
        (request(|r| r.from.node_id = 9), "node 9 is not in the list"),
    ];
    for (request, words) in table {
        let FormReply::Refused { reason } = FormationServer::form(server.as_ref(), request).await else {
            panic!("not refused, though {words}")
        };
        assert!(reason.contains(words), "{reason:?} should say {words:?}");
    }
    let good = FormationServer::form(server.as_ref(), request(|_| {})).await;
    assert!(matches!(good, FormReply::Recorded { .. }), "{good:?}");
}

#[test]
fn a_cluster_id_depends_on_the_name_and_on_every_node_of_the_list() {
    let id = cluster_id("test", &list(&[1, 2, 3]));
    assert_eq!(id, cluster_id("test", &list(&[3, 2, 1])));
    let mut moved = list(&[1, 2, 3]);
    moved.get_mut(&2).unwrap().addr = "elsewhere:1".to_owned();
    let others = [
        cluster_id("test2", &list(&[1, 2, 3])),
        cluster_id("test", &list(&[1, 2])),
        cluster_id("test", &list(&[1, 2, 4])),
        cluster_id("test", &moved),
    ];
    assert!(!others.contains(&id));
    // Directories contain this id, so it must never change.
    assert_eq!(id.to_string(), "5247b1b732e2e201d26e532da1466ea0");
}

/// Runs one world with lost messages, cut links, restarts and wiped directories (except node 1's). In the end
/// it repairs everything.
async fn bad_day(seed: u64, wipes: bool) -> World {
    let mut world = World::new(Some(seed));
    world.wires.cut_at_random();
    (1..=3).for_each(|id| world.start(id));
    for _ in 0..world.wires.draw(12) {
        world.env.sleep(Duration::from_millis(world.wires.draw(250))).await;
        let id = 1 + world.wires.draw(3);
        if world.wires.draw(3) == 0 {
            world.wires.cut_at_random();
            continue;
        }
        world.stop(id);
        if wipes && id != 1 {
            world.wipe(id);
        }
        world.env.sleep(Duration::from_millis(world.wires.draw(100))).await;
        world.start(id);
    }
    world.wires.cut.lock().clear();
    world.minutes(1).await;
    world
}

#[tokio::test(start_paused = true)]
async fn with_one_node_that_is_never_wiped_no_two_memberships_ever_form() {
    let mut formed = 0;
    for seed in 0..200 {
        let memberships = bad_day(seed, true).await.memberships();
        assert!(memberships.len() <= 1, "seed {seed}: {memberships:?}");
        formed += memberships.len();
    }
    assert!(formed > 50, "only {formed} of 200 worlds formed a cluster, too few for this test");
}

#[tokio::test(start_paused = true)]
async fn restarts_and_losses_never_keep_a_cluster_from_forming() {
    for seed in 0..100 {
        let world = bad_day(seed, false).await;
        assert_eq!((world.in_cluster(), world.memberships().len()), (vec![1, 2, 3], 1), "seed {seed}");
    }
}
