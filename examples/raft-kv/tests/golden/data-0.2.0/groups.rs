//! Writes a directory with groups and client sessions, which `raft-kv` has no commands for. It is compiled
//! with release 0.2.0, not with this workspace: see README.md.

use std::path::PathBuf;

use openraft_node::Node;
use raft_kv::state::{Command, KvState};

const FIRST: &str = "127.0.0.1:17391";
const SECOND: &str = "127.0.0.1:17392";

fn put(key: &str, group: u64) -> Command {
    Command::Put { key: key.to_owned(), value: format!("{key} of {group}").into() }
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

/// Writes `key` in a new session, and prints the group, the key and the id of the session.
macro_rules! put_in_session {
    ($to:expr, $key:expr, $group:expr) => {
        let mut session = $to.open_session().await.unwrap();
        session.sequence = 1;
        $to.write_in_session(session, put($key, $group)).await.unwrap();
        println!("{} {} {}", $group, $key, session.client_id);
    };
}

/// One session comes into the snapshot, and its entries are purged. The other stays in the log.
macro_rules! fill {
    ($to:expr, $group:expr) => {
        put_in_session!($to, "early", $group);
        let raft = $to.raft();
        raft.trigger().snapshot().await.unwrap();
        raft.wait(None).metrics(|now| now.purged.is_some(), "a purge").await.unwrap();
        put_in_session!($to, "late", $group);
    };
}

#[tokio::main]
async fn main() {
    let work = PathBuf::from(std::env::args_os().nth(1).expect("the directory to write into"));
    let builder = |id, dir| Node::<KvState>::builder(id, work.join(dir)).name("raft-kv");
    let node = builder(1, "groups").cluster([(1, FIRST)]).config(|config| config.snapshot_keep_entries = 0);
    let node = node.start().await.unwrap();
    node.ready().await.unwrap();
    until(|| node.status().cluster_version == Some(6)).await;
    let groups = node.groups();
    for group in [1, 2, 3, 4, 1 << 40] {
        groups.lead(group).await.unwrap().write(put("plain", group)).await.unwrap();
    }

    // Node 2 comes and goes, in the cluster and in group 2. It takes group 4 with it, which node 1 leaves.
    let second = builder(2, "second").listen(SECOND).join([FIRST]).start().await.unwrap();
    second.ready().await.unwrap();
    for group in [2, 4] {
        second.groups().join(group, [FIRST]).await.unwrap();
        until(|| groups.list().iter().any(|info| info.group == group && info.voters == [1, 2])).await;
    }
    second.groups().leave(2).await.unwrap();
    groups.leave(4).await.unwrap();
    groups.destroy(3).await.unwrap();
    node.remove_member(2).await.unwrap();
    second.shutdown().await.unwrap();

    fill!(node, 0);
    let first = groups.get(1).unwrap();
    until(|| first.status().cluster_version == Some(6)).await;
    fill!(first, 1);
    // Without a shutdown, as after a crash.
    std::process::exit(0);
}
