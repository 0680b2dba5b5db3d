//! Backups, and what is done with the directories of nodes that do not run.

mod backups;
mod recoveries;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use openraft_node::Node;
use openraft_test_support::ports::listeners;
use openraft_test_support::wait::soon;

use crate::shared::{Words, tokio_listener};

/// Compiles only if a program can spawn the future.
fn sendable<F: Future + Send>(future: F) -> F {
    future
}

/// Starts node 1 on `dir` as a cluster of its own. Its metrics lag by a minute.
async fn alone(dir: &Path) -> Node<Words> {
    let (id, address, listener) = listeners(1).remove(0);
    let builder = Node::builder(id, dir).cluster([(id, address)]).listener(tokio_listener(listener));
    let node = soon(builder.config(|config| config.metrics_interval_ms = 60_000).start()).await.unwrap();
    soon(node.ready()).await.unwrap();
    node
}

/// Every directory and file below `dir`, with its content.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(contents(&path));
            found.insert(path, Vec::new());
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}
