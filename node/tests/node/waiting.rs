//! A start that waits for the snapshot of another member.

use openraft_node::{Consistency, Node};
use openraft_test_support::http::asynchronous::request;
use openraft_test_support::ports::listeners;

use crate::shared::{Words, end, tokio_listener};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_that_waits_for_a_snapshot_is_live_and_not_ready_and_says_why() {
    let (dir, bound) = (tempfile::tempdir().unwrap(), listeners(2));
    let list: Vec<_> = bound.iter().map(|(id, address, _)| (*id, address.clone())).collect();
    // The listeners stay open, so that a request waits until its node answers.
    let builder = |id: u64| {
        let builder = Node::<Words>::builder(id, dir.path().join(id.to_string())).cluster(list.clone());
        let listener = tokio_listener(bound[id as usize - 1].2.try_clone().unwrap());
        builder.listener(listener).config(|config| config.snapshot_keep_entries = 0)
    };
    let nodes = [builder(1).start().await.unwrap(), builder(2).start().await.unwrap()];
    nodes[0].ready().await.unwrap();
    nodes[0].write("word".to_owned()).await.unwrap();
    for node in &nodes {
        node.read(0, Consistency::Linearizable).await.unwrap();
        node.raft().trigger().snapshot().await.unwrap();
        node.raft().metrics().wait_for(|m| m.purged.is_some()).await.unwrap();
    }
    end(nodes).await;
    for snapshot in std::fs::read_dir(dir.path().join("1/snapshots")).unwrap() {
        std::fs::remove_file(snapshot.unwrap().path()).unwrap();
    }

    let starting = tokio::spawn(builder(1).probe_paths("/alive", "/able", "/about").start());
    let get = async |path: &str| request(&list[0].1, "GET", path, b"").await;
    for path in ["/node/v1/health", "/alive"] {
        assert_eq!(get(path).await.status, 200, "{path}");
    }
    for path in ["/node/v1/status", "/about"] {
        let status = get(path).await.json();
        assert_eq!((&status["id"], &status["role"]), (&1.into(), &"starting".into()));
        assert!(status["waiting_for"][0].as_str().unwrap().starts_with("for the snapshot"), "{status}");
        assert!(!status.to_string().contains("member replace"), "{status}");
    }
    for path in ["/node/v1/ready", "/data/status"] {
        let refused = get(path).await;
        assert_eq!((refused.status, &refused.json()["code"]), (503, &"not_ready".into()), "{path}");
    }

    let second = builder(2).start().await.unwrap();
    let first = starting.await.unwrap().unwrap();
    first.ready().await.unwrap();
    assert_eq!(first.read(0, Consistency::Linearizable).await.unwrap().as_deref(), Some("word"));
    end([first, second]).await;
}
