//! One group's trouble is its own, and an operator can see it and end it.

use openraft_node::{Fatal, GroupError, Node};

use crate::clusters::start;
use crate::shared::{Words, addresses, end};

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
