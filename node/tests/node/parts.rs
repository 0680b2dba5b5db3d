//! Nodes whose parts are an author's own: stores, state machine, network, clock and listener.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::shared::{Words, end, steady, tokio_listener};
use async_trait::async_trait;
use openraft_adapters::engine::{ClusterId, Replica, StoreId};
use openraft_adapters::memory::{MemApp, MemDisk, MemIdentity, MemSnapshots, MemStateMachine};
use openraft_adapters::{
    Env, FormReply, FormRequest, FormationNetwork, Identity, IdentityStore, JoinNetwork, JoinReply,
    JoinRequest, LogIdOf, NetworkError, RaftNetwork, RaftNetworkFactory, RaftTypeConfig, Spawn, TaskHandle,
};
use openraft_network_http::{HttpNetwork, HttpOptions};
use openraft_node::{BasicNode, Consistency, Node, NodeBuilder, NodeTypes, OfApp, RaftNode, Token};
use openraft_test_support::http::asynchronous::{request, request_with};
use openraft_test_support::ports::listeners;

/// An identity in memory, which outlives the node as a directory would.
fn identity<C: RaftTypeConfig<NodeId = u64>>(node_id: u64) -> Arc<MemIdentity<C>> {
    let replica = Replica { node_id, store_id: StoreId(u128::from(node_id) + 100) };
    Arc::new(MemIdentity::new(Identity { replica, cluster_name: "own".to_owned(), cluster_id: None }))
}

/// The data that survives a restart of the node.
#[derive(Clone)]
struct Stores {
    identity: Arc<MemIdentity<NodeTypes<Words>>>,
    disk: MemDisk<NodeTypes<Words>>,
    snapshots: MemSnapshots<NodeTypes<Words>>,
}

impl Stores {
    fn new(id: u64) -> Self {
        Self { identity: identity(id), disk: MemDisk::new(), snapshots: MemSnapshots::new() }
    }

    fn builder(&self) -> NodeBuilder<NodeTypes<Words>, OfApp<Words>> {
        Node::builder_on(self.identity.clone(), self.disk.open(), Arc::new(self.snapshots.clone()))
            .config(steady)
    }

    async fn start(&self, cluster: &[(u64, String)]) -> Node<Words> {
        self.builder().cluster(cluster.to_vec()).start().await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_on_stores_of_the_authors_own_keeps_its_state_in_their_log_and_snapshots() {
    let cluster: Vec<_> = listeners(3).into_iter().map(|(id, address, _)| (id, address)).collect();
    let kept: Vec<Stores> = (1..=3).map(Stores::new).collect();
    let mut nodes = Vec::new();
    for kept in &kept {
        nodes.push(kept.start(&cluster).await);
    }
    nodes[0].write("in the snapshot".to_owned()).await.unwrap();
    for node in &nodes {
        // A node that has not applied it yet would take an older snapshot.
        node.read(0, Consistency::Linearizable).await.unwrap();
        node.raft().trigger().snapshot().await.unwrap();
        node.raft().metrics().wait_for(|m| m.snapshot.is_some()).await.unwrap();
    }
    nodes[1].write("in the log".to_owned()).await.unwrap();
    end(nodes).await;
    assert!(kept.iter().all(|kept| kept.snapshots.current_meta().is_some()));
    let mut nodes = Vec::new();
    for kept in &kept {
        nodes.push(kept.start(&cluster).await);
    }
    for node in &nodes {
        node.raft_node().confirm_read(Consistency::Linearizable).await.unwrap();
        let words = node.peek(|words| words.0.clone());
        assert_eq!(words, ["in the snapshot", "in the log"]);
    }
    end(nodes).await;
}

/// What nodes order of their leader reaches it also in a build without the routes for clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_writes_removes_another_and_says_who_it_is_with_any_choice_of_features() {
    let cluster: Vec<_> = listeners(2).into_iter().map(|(id, address, _)| (id, address)).collect();
    let mut nodes = vec![Stores::new(1).start(&cluster).await, Stores::new(2).start(&cluster).await];
    let (_, _, listener) = listeners(1).remove(0);
    let joining = Stores::new(3).builder().join([nodes[1].address()]).listener(tokio_listener(listener));
    nodes.push(joining.start().await.unwrap());
    for (i, node) in nodes.iter().enumerate() {
        node.ready().await.unwrap();
        assert_eq!(node.write(format!("word {i}")).await.unwrap(), i + 1);
        assert_eq!(node.read(i, Consistency::Linearizable).await.unwrap(), Some(format!("word {i}")));
        let status = request(node.address(), "GET", "/node/v1/status", b"").await;
        assert_eq!((status.status, &status.json()["id"]), (200, &(i + 1).into()));
    }
    assert_eq!(request(nodes[0].address(), "GET", "/nothing", b"").await.status, 404);
    nodes[2].remove_member(1).await.unwrap();
    nodes[0].raft().metrics().wait_for(|m| m.removed).await.unwrap();
    end(nodes).await;
}

/// The types of the other tests: a whole node is compiled for each set of types.
type Types = NodeTypes<Words>;

/// The sum of the lengths of all words, as a full state machine in memory.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Sum(usize);

impl MemApp<Types> for Sum {
    fn apply(&mut self, _: LogIdOf<Types>, word: &String) -> usize {
        self.0 += word.len();
        self.0
    }
}

/// The network over HTTP/2, wrapped so that the test can observe it.
struct Counting {
    network: HttpNetwork<Types>,
    formed: Arc<AtomicUsize>,
}

impl RaftNetworkFactory<Types> for Counting {
    fn network(&self, target: u64, node: &BasicNode) -> Arc<dyn RaftNetwork<Types>> {
        self.network.network(target, node)
    }
}

#[async_trait]
impl FormationNetwork<Types> for Counting {
    async fn form(
        &self,
        target: u64,
        node: &BasicNode,
        request: FormRequest<u64>,
    ) -> Result<FormReply<u64>, NetworkError> {
        self.formed.fetch_add(1, Ordering::Relaxed);
        self.network.form(target, node, request).await
    }
}

#[async_trait]
impl JoinNetwork<Types> for Counting {
    async fn join(
        &self,
        member: &BasicNode,
        request: JoinRequest<u64, BasicNode>,
    ) -> Result<JoinReply<BasicNode>, NetworkError> {
        self.network.join(member, request).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_whose_own_network_does_not_send_their_token_form_a_cluster_and_do_not_show_the_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "the-token-of-this-cluster").unwrap();
    let cluster: Vec<_> = listeners(2).into_iter().map(|(id, address, _)| (id, address)).collect();
    let mut nodes = Vec::new();
    for kept in [1, 2].map(Stores::new) {
        let network = HttpNetwork::new(kept.identity.clone(), HttpOptions::default());
        let builder = kept.builder().network(Counting { network, formed: Arc::default() });
        let builder = builder.cluster(cluster.clone()).token(Token::open(file.path()).unwrap());
        nodes.push(builder.start().await.unwrap());
    }
    for node in &nodes {
        tokio::time::timeout(Duration::from_secs(60), node.ready()).await.expect("no cluster forms").unwrap();
        assert!(!node.raft_node().requires_token());
    }
    // A leader asks this before it requires the token.
    let token = "authorization: Bearer the-token-of-this-cluster";
    let shown = request_with(nodes[0].address(), "POST", "/raft/token", &[token], b"").await;
    let words = String::from_utf8_lossy(&shown.body);
    assert!(shown.status == 403 && words.contains("does not send the token"), "{words}");
    end(nodes).await;
}

/// Tokio's tasks, with their names.
struct Named {
    tokio: Env,
    names: Arc<Mutex<Vec<&'static str>>>,
}

impl Spawn for Named {
    fn spawn(&self, name: &'static str, task: futures::future::BoxFuture<'static, ()>) -> TaskHandle {
        self.names.lock().unwrap().push(name);
        self.tokio.spawn(name, task)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_state_machine_a_network_and_an_env_of_the_authors_own_make_a_node_that_finds_the_leader() {
    let bound = listeners(3);
    let cluster: Vec<_> = bound.iter().map(|(id, address, _)| (*id, address.clone())).collect();
    let (formed, names) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
    let mut nodes = Vec::new();
    for (id, _, listener) in bound {
        let identity: Arc<dyn IdentityStore<Types>> = identity(id);
        let machine = MemStateMachine::<Types, Sum>::new();
        let state = machine.reader();
        let network = HttpNetwork::new(identity.clone(), HttpOptions::default());
        let tokio = Env::tokio();
        let spawner = Arc::new(Named { tokio: tokio.clone(), names: names.clone() });
        let node = RaftNode::builder(identity, MemDisk::new().open(), machine)
            .cluster(cluster.clone())
            .config(steady)
            .listener(tokio_listener(listener))
            .network(Counting { network, formed: formed.clone() })
            .env(Env { clock: tokio.clock, spawner });
        #[cfg(feature = "routes")]
        let node = node.routes(|node: RaftNode<Types>| {
            use openraft_node::axum::{Router, routing::get};
            let id = node.replica().node_id;
            Router::new().route("/who", get(move || async move { format!("node {id}") }))
        });
        nodes.push((node.start().await.unwrap(), state));
    }
    for (i, (node, _)) in (1..).zip(&nodes) {
        let written = node.write("x".repeat(i)).await.unwrap();
        assert_eq!(written.reply, i * (i + 1) / 2);
        assert!(written.log_id.index > 0);
    }
    for (node, state) in &nodes {
        node.confirm_read(Consistency::Linearizable).await.unwrap();
        assert_eq!(state.with(|sum| sum.0), 6);
        #[cfg(feature = "routes")]
        {
            let who = format!("node {}", node.replica().node_id);
            assert_eq!(request(node.address(), "GET", "/who", b"").await.body, who.as_bytes());
        }
    }
    assert!(formed.load(Ordering::Relaxed) >= 3);
    let names = names.lock().unwrap().clone();
    for name in ["raft-core", "arrival", "server"] {
        assert_eq!(names.iter().filter(|known| **known == name).count(), 3, "{name} in {names:?}");
    }
    for (node, _) in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_order_for_another_node_or_another_cluster_is_not_carried_out() {
    let kept = Stores::new(1);
    let cluster: Vec<_> = listeners(1).into_iter().map(|(id, address, _)| (id, address)).collect();
    let node = kept.start(&cluster).await;
    node.ready().await.unwrap();
    let own = kept.identity.identity().cluster_id.unwrap();
    // The first byte of the answer is its kind.
    for (to, cluster_id, kind, written) in
        [(2_u64, own, 1, 0), (1, ClusterId(own.0 + 1), 1, 0), (1, own, 0, 1)]
    {
        let address = postcard::to_vec(&(to, cluster_id, 5_000_u64)).unwrap();
        let order = postcard::to_vec(&(0_u8, "word")).unwrap();
        let answer = request(node.address(), "POST", "/node/v1/order", &[address, order].concat()).await;
        let words = String::from_utf8_lossy(&answer.body);
        assert_eq!((answer.status, answer.body[0]), (200, kind), "to {to} of {cluster_id}: {words}");
        assert_eq!(node.peek(|words| words.0.len()), written);
    }
    for (group, why) in [("9", "no replica of group 9"), ("all", "\"all\" is not a group number")] {
        let path = format!("/node/v1/order?group={group}");
        let answer = request(node.address(), "POST", &path, &[]).await;
        assert!(String::from_utf8_lossy(&answer.body).contains(why), "{answer:?}");
    }
    end(vec![node]).await;
}
