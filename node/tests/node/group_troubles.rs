//! One group's trouble is its own, and an operator can see it and end it.

use futures::StreamExt;
use openraft_node::{Consistency, Discard, Fatal, GroupError, Node};
use openraft_test_support::http::asynchronous::request;
use openraft_test_support::ports::addresses;

use crate::clusters::start;
use crate::shared::{HELD, RELEASED, SLOW_QUERY, SLOW_WORD, Words, end};

/// Creates the group 7, and lets its `apply` panic.
async fn poison_seven(node: &Node<Words>) {
    let seven = node.groups().lead(7).await.unwrap();
    seven.write("abracadabra".to_owned()).await.unwrap_err();
    assert_ne!(seven.stopped().await, Fatal::Stopped);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_application_has_panicked_is_listed_with_the_cause_and_counted() {
    let dir = tempfile::tempdir().unwrap();
    let node = start::<Words>(dir.path(), 1, &addresses(1)).await.unwrap();
    let eight = node.groups().lead(8).await.unwrap();
    poison_seven(&node).await;

    let listed = &node.groups().list()[0];
    assert_eq!((listed.group, listed.role.as_str()), (7, "failed"));
    assert!(listed.waiting_for.contains("abracadabra"), "{listed:?}");
    assert!(node.raft_node().prometheus().contains("\nraft_groups_failed 1\n"));
    let led = node.groups().lead(7).await;
    assert!(
        matches!(&led, Err(GroupError::Failed { reason, .. }) if reason.contains("abracadabra")),
        "{led:?}"
    );
    assert_eq!(eight.write("unharmed".to_owned()).await, Ok(1));
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_discards_a_replica_that_has_failed_and_it_stays_away() {
    let (dir, cluster) = (tempfile::tempdir().unwrap(), addresses(1));
    let node = start::<Words>(dir.path(), 1, &cluster).await.unwrap();
    poison_seven(&node).await;
    let answer = request(node.address(), "POST", "/node/v1/groups/7/discard", &[]).await;
    let kept_in = dir.path().join("node-1/set-aside-group-7-1");
    assert_eq!((answer.status, &answer.json()["kept_in"]), (200, &serde_json::json!(kept_in)));
    assert!(kept_in.is_dir() && node.groups().list().is_empty());
    let again = request(node.address(), "POST", "/node/v1/groups/7/discard", &[]).await;
    assert!(again.json()["message"].as_str().unwrap().contains("no replica of group 7"), "{again:?}");
    end([node]).await;

    let node = start::<Words>(dir.path(), 1, &cluster).await.unwrap();
    assert!(node.groups().list().is_empty());
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_on_what_was_kept_of_a_discarded_replica() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Words>::builder(1, dir.path()).cluster(addresses(1));
    let node = node.config(|config| config.snapshot_keep_entries = 0).start().await.unwrap();
    let seven = node.groups().lead(7).await.unwrap();
    seven.write("in the snapshot".to_owned()).await.unwrap();
    seven.raft().trigger().snapshot().await.unwrap();
    seven.raft().wait(None).metrics(|m| m.purged.is_some(), "a purge").await.unwrap();
    seven.write("in the log".to_owned()).await.unwrap();
    assert_eq!(node.raft_node().discard(Discard::of(0)).await, Err(GroupError::Reserved));
    let kept_in = node.raft_node().discard(Discard::of(7)).await.unwrap();

    let kept = Node::<Words>::builder(1, kept_in).cluster(addresses(1)).start().await.unwrap();
    kept.raft_node().confirm_read(Consistency::Linearizable).await.unwrap();
    assert_eq!(kept.peek(|words| words.0.clone()), ["in the snapshot", "in the log"]);
    end([kept, node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_snapshot_cannot_be_read_is_discarded_only_by_force() {
    let (dir, cluster) = (tempfile::tempdir().unwrap(), addresses(1));
    let start = async || {
        let node = Node::<Words>::builder(1, dir.path()).cluster(cluster.clone());
        node.config(|config| config.snapshot_keep_entries = 0).start().await.unwrap()
    };
    let node = start().await;
    let seven = node.groups().lead(7).await.unwrap();
    seven.write("in the snapshot".to_owned()).await.unwrap();
    seven.raft().trigger().snapshot().await.unwrap();
    seven.raft().wait(None).metrics(|m| m.purged.is_some(), "a purge").await.unwrap();
    // The purge is durable before this entry.
    seven.write("in the log".to_owned()).await.unwrap();
    drop(seven);
    end([node]).await;
    let mut files = std::fs::read_dir(dir.path().join("snapshots")).unwrap().map(Result::unwrap);
    let file = files.find(|file| file.file_name().to_string_lossy().starts_with("7-")).unwrap().path();
    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&file, bytes).unwrap();

    let node = start().await;
    let refused = node.raft_node().discard(Discard::of(7)).await.unwrap_err().to_string();
    assert!(refused.contains("its snapshot cannot be read") && file.exists(), "{refused}");
    let forced = request(node.address(), "POST", "/node/v1/groups/7/discard?force=true", &[]).await;
    assert_eq!((forced.status, node.groups().list().len()), (200, 0), "{forced:?}");
    end([node]).await;
}

/// The runtime has one thread, so the test could not go on if anything blocked it.
#[tokio::test]
async fn a_slow_command_or_query_and_those_who_wait_for_it_block_no_thread_of_the_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Words>::builder(1, dir.path()).cluster(addresses(1));
    let node =
        node.status_details(|words| [("words".to_owned(), words.0.len().into())].into_iter().collect());
    let node = node.config(|config| config.write_timeout_ms = 60_000).start().await.unwrap();
    let seven = node.groups().lead(7).await.unwrap();
    assert_eq!(node.status().details["words"], 0);
    let others_go_on = async |written| {
        HELD.acquire().await.unwrap().forget();
        let waiting = async { tokio::join!(node.write("next".to_owned()), node.read(0, Consistency::Stale)) };
        let other_group = async {
            assert_eq!(seven.write("unharmed".to_owned()).await, Ok(written));
            let words = node.status().details["words"].clone();
            RELEASED.add_permits(1);
            words
        };
        let ((next, read), words) = tokio::join!(waiting, other_group);
        assert_eq!(read.unwrap().as_deref(), Some(SLOW_WORD));
        (next.unwrap(), words.as_u64().unwrap())
    };

    let slow = async { node.write(SLOW_WORD.to_owned()).await.unwrap() };
    assert_eq!(tokio::join!(slow, others_go_on(1)), (1, (2, 0)));
    let slow = async { node.read(SLOW_QUERY, Consistency::Stale).await.unwrap() };
    assert_eq!(tokio::join!(slow, others_go_on(2)), (None, (3, 2)));
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_that_their_caller_does_not_poll_keep_no_write_from_being_applied() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::<Words>::builder(1, dir.path()).cluster(addresses(1));
    let node = node.config(|config| config.write_timeout_ms = 60_000).start().await.unwrap();
    let writes = async {
        for _ in 0..100 {
            node.write("beside".to_owned()).await.unwrap();
        }
    };
    let reads_and_writes = async {
        let mut reads = futures::stream::iter(0..300).map(|_| node.read(0, Consistency::Stale)).buffered(8);
        while reads.next().await.is_some() {
            node.write("between".to_owned()).await.unwrap();
        }
    };
    tokio::join!(writes, reads_and_writes);
    end([node]).await;
}
