//! Helpers that start misconfigured nodes and check their error messages.

use std::path::Path;
use std::time::Instant;

use openraft_node::{App, Node, NodeBuilder, NodeTypes, OfApp};
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::{PATIENCE, soon};

use super::table;
pub(crate) use crate::shared::{Words, end, steady};

/// An application's node that is being described.
pub(crate) type Builder<A> = NodeBuilder<NodeTypes<A>, OfApp<A>>;

/// Node `id` in its own directory below `dir`, with short timeouts.
pub(crate) fn node<A: App>(dir: &Path, id: u64) -> Builder<A> {
    Node::builder(id, dir.join(format!("node-{id}"))).config(|config| {
        config.write_timeout_ms = 2_000;
        config.read_timeout_ms = 2_000;
    })
}

/// Nodes 1 to `count` as one cluster, with a leader.
pub(crate) async fn cluster<A: App>(dir: &Path, count: u64) -> (Vec<(u64, String)>, Vec<Node<A>>) {
    let list = addresses(count);
    let mut nodes = Vec::new();
    for id in 1..=count {
        nodes.push(node(dir, id).cluster(list.clone()).config(steady).start().await.unwrap());
    }
    for node in &nodes {
        soon(node.ready()).await.unwrap();
    }
    (list, nodes)
}

/// Makes `node` the leader of a cluster of two with `other`.
pub(crate) async fn lead<A: App, B: App>(node: &Node<A>, other: &Node<B>) {
    let (id, metrics) = (node.raft().metrics().borrow().id, other.raft().metrics());
    let leads = async {
        while metrics.borrow().current_leader != Some(id) {
            // Refused where the other does not lead, or was only just elected.
            let _ = other.raft().transfer_leader(Some(id)).await;
            tokio::task::yield_now().await;
        }
    };
    soon(leads).await;
}

/// The error with which a node refuses to start. It must match `pattern`.
pub(crate) async fn refusal<A: App>(builder: Builder<A>, pattern: &str) -> String {
    let words = match soon(builder.start()).await {
        Ok(_) => panic!("it started, though it should say: {pattern}"),
        Err(error) => error.to_string(),
    };
    table::says(&words, pattern);
    words
}

/// Writes to a node until its error matches `pattern`. The node knows the cause only after it has
/// contacted the others.
pub(crate) async fn why_not_written<A: App>(
    node: &Node<A>,
    command: impl Fn() -> A::Command,
    pattern: &str,
) -> String {
    let begun = Instant::now();
    loop {
        let words = match node.write(command()).await {
            Ok(_) => panic!("it was written, though it should say: {pattern}"),
            Err(error) => error.to_string(),
        };
        if table::fits(&words, pattern) {
            return words;
        }
        assert!(begun.elapsed() < PATIENCE, "it says {words:?} and never {pattern:?}");
    }
}
