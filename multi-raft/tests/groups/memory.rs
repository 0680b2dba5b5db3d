//! Idle nodes on the real network keep no memory for the questions with which they watch each other.

use std::sync::atomic::{AtomicI64, Ordering};

use openraft_adapters::memory::MemIdentity;
use openraft_adapters::{
    FormReply, FormRequest, FormationServer, Identity, JoinReply, JoinRequest, JoinServer,
};
use openraft_engine::{ClusterId, Replica};
use openraft_network_http::{HttpNetwork, HttpOptions, RaftSlot, ServerLimits, ServerParts, serve};

use super::*;

/// The cluster is complete: nobody forms or joins it.
struct Formed;

#[async_trait::async_trait]
impl FormationServer<Types> for Formed {
    async fn form(&self, _: FormRequest<u64>) -> FormReply<u64> {
        unreachable!("the cluster is formed")
    }
}

#[async_trait::async_trait]
impl JoinServer<Types> for Formed {
    async fn join(&self, _: JoinRequest<u64, BasicNode>) -> JoinReply<BasicNode> {
        unreachable!("no node joins the cluster")
    }
}

/// Starts a node that counts the `questions` that it answers. Returns it with its address.
async fn start(id: u64, questions: Arc<AtomicI64>) -> (Node, BasicNode) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = BasicNode::new(listener.local_addr().unwrap().to_string());
    let replica = Replica { node_id: id, store_id: StoreId(id.into()) };
    let identity = Identity { replica, cluster_name: "openraft".to_owned(), cluster_id: Some(ClusterId(1)) };
    let (identity, raft) = (Arc::new(MemIdentity::<Types>::new(identity)), RaftSlot::<Types>::new());
    let count: Rewrite = Arc::new(move |_, reply| {
        questions.fetch_add(1, Ordering::Relaxed);
        reply
    });
    let parts = MultiParts::new(
        id,
        address.clone(),
        Arc::new(MemGroups::new(id)),
        Arc::new(HttpNetwork::<Types>::new(identity.clone(), HttpOptions::default())),
        Arc::new(Rewritten::<dyn MailboxMap<Types>>(Arc::new(raft.clone()), count)),
        Box::new(|_, _| Box::new(MemStateMachine::<Types, Sum>::new())),
    );
    let (app, limits) = (axum::Router::<()>::new(), ServerLimits::default());
    let server =
        ServerParts { identity, raft, formation: Arc::new(Formed), join: Arc::new(Formed), app, limits };
    tokio::spawn(serve(listener, server, std::future::pending()));
    (Node::start(parts).await.unwrap(), address)
}

/// Runs `work` while the virtual time moves in small steps. By itself it would jump to the next deadline
/// whenever all tasks wait for their sockets.
async fn in_steps<T>(work: impl Future<Output = T>) -> T {
    let steps = async {
        loop {
            for _ in 0..8 {
                tokio::task::yield_now().await;
            }
            tokio::time::advance(Duration::from_millis(10)).await;
        }
    };
    tokio::select! { biased; done = work => done, never = steps => never }
}

#[test]
fn idle_nodes_do_not_grow() {
    // Allocations are counted for each thread, so all nodes run on this one.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let questions = Arc::<AtomicI64>::default();
    let _nodes = runtime.block_on(in_steps(async {
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(start(id, questions.clone()).await);
        }
        for (group, (leader, address)) in (1..).zip(&nodes) {
            leader.lead(group).await.unwrap();
            for (node, _) in &nodes {
                node.join(group, vec![address.clone()]).await.unwrap();
            }
        }
        pass(30).await;
        nodes
    }));
    questions.store(0, Ordering::Relaxed);
    let grown = allocation_counter::measure(|| runtime.block_on(in_steps(pass(200)))).bytes_current;
    let questions = questions.load(Ordering::Relaxed);
    assert!(questions >= 200, "the nodes have answered only {questions} questions");
    assert!(grown < 100 * questions, "they keep {grown} bytes more after {questions} questions");
}
