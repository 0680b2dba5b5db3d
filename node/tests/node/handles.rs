//! The handles of a node and of its groups: which code compiles with them, and what keeps a node running.

use openraft_node::adapters::RaftTypeConfig;
use openraft_node::{
    App, Client, Consistency, Fatal, Group, Groups, Node, NodeTypes, Protocol, RaftNode, ReadError,
    WriteError,
};
use openraft_test_support::ports::addresses;

use crate::clusters::{start, three};
use crate::shared::{Words, end};

/// Written for release 0.2.0, which has no `Protocol`. This module imports that trait, as
/// `use openraft_node::*` would.
struct OfRelease02<A: App> {
    node: Node<A>,
    groups: Groups<A>,
    client: Client<A>,
}

impl<A: App> OfRelease02<A> {
    async fn write(&self, command: impl Fn() -> A::Command) -> Result<[A::Reply; 4], WriteError> {
        let group: Group<A> = self.groups.lead(7).await.unwrap();
        let raft_node: &RaftNode<NodeTypes<A>> = self.node.raft_node();
        let proposal: <NodeTypes<A> as RaftTypeConfig>::D = command();
        Ok([
            self.node.write(command()).await?,
            self.client.write(command()).await?,
            raft_node.write(proposal).await?.reply,
            group.write(command()).await?,
        ])
    }

    async fn read(&self, query: A::Query) -> Result<A::Answer, ReadError>
    where
        A::Query: serde::Serialize,
        A::Answer: serde::de::DeserializeOwned,
    {
        self.client.read(query, Consistency::Linearizable).await
    }
}

/// The messages of [`Words`].
struct Dictation;

impl Protocol for Dictation {
    type Command = String;
    type Reply = usize;
    type Query = usize;
    type Answer = Option<String>;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn code_that_is_generic_over_an_app_and_a_client_that_knows_only_the_messages_use_one_node() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Words>::builder(1, dir.path()).cluster(addresses(1)).serve_clients();
    let node = node.start().await.unwrap();
    let client = Client::connect([node.address()]);
    let old = OfRelease02 { node: node.clone(), groups: node.groups(), client };
    assert_eq!(old.write(|| "old".to_owned()).await, Ok([1, 2, 3, 1]));
    let new = Client::<Dictation>::connect([node.address()]);
    assert_eq!(new.write("new".to_owned()).await, Ok(4));
    assert_eq!(old.read(3).await.unwrap().as_deref(), Some("new"));
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_handle_of_a_group_neither_ends_its_node_nor_keeps_it_running() {
    let dir = tempfile::tempdir().unwrap();
    let node = start::<Words>(dir.path(), 1, &addresses(1)).await.unwrap();
    drop(node.groups().lead(7).await.unwrap());
    let seven = node.groups().get(7).expect("the node still has its groups");
    let mut metrics = node.raft().metrics();
    drop(node);
    // The core of the group 0 drops the sender when it ends.
    while metrics.changed().await.is_ok() {}
    assert_eq!(seven.status().cluster_id, None, "the node has let go of its groups");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_and_a_group_have_the_same_calls() {
    let dir = tempfile::tempdir().unwrap();
    let (_, nodes) = three(dir.path()).await;
    nodes[0].write("all run".to_owned()).await.unwrap();
    nodes[0].transfer_leader(Some(2)).await.unwrap();
    nodes[1].raft().wait(None).metrics(|m| m.current_leader == Some(2), "node 2 leads").await.unwrap();

    let first = nodes[0].groups().lead(7).await.unwrap();
    let second = nodes[1].groups().join(7, [nodes[0].address()]).await.unwrap();
    first.force_remove_member(2).await.unwrap();
    assert_eq!(second.stopped().await, Fatal::Stopped);
    end(nodes).await;
}
