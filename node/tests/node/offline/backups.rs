//! A backup has every acknowledged write or is refused, and is restored wherever a node can run.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use futures::TryStreamExt;
use openraft_node::{Backup, BackupError, Consistency, Node};
use openraft_test_support::wait::soon;

use super::{alone, contents, sendable};
use crate::shared::{Words, end};

const ADDRESS: &str = "127.0.0.1:9";

async fn save(node: &Node<Words>, consistency: Consistency, file: &Path) -> Backup {
    let pieces = soon(node.raft_node().backup(consistency)).await.unwrap();
    fs::write(file, pieces.try_collect::<Vec<_>>().await.unwrap().concat()).unwrap();
    Backup::open(file).await.unwrap()
}

/// A backup in `file` of a cluster with one word.
async fn backup_of(word: &str, file: &Path) -> Backup {
    let dir = tempfile::tempdir().unwrap();
    let node = alone(dir.path()).await;
    node.write(word.to_owned()).await.unwrap();
    let backup = save(&node, Consistency::Linearizable, file).await;
    end([node]).await;
    backup
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_the_last_acknowledged_write_although_the_metrics_lag() {
    let dir = tempfile::tempdir().unwrap();
    let (node, file) = (alone(&dir.path().join("data")).await, dir.path().join("backup"));
    for round in 0..4 {
        let written = node.raft_node().write(format!("word {round}")).await.unwrap();
        let backup = save(&node, Consistency::Linearizable, &file).await;
        assert!(backup.last_log_id >= written.log_id, "round {round}: {backup:?} lacks {}", written.log_id);
    }
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_group_has_it_in_its_backup() {
    let dir = tempfile::tempdir().unwrap();
    let node = alone(&dir.path().join("data")).await;
    node.groups().lead(7).await.unwrap();
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        assert_eq!(save(&node, consistency, &dir.path().join("backup")).await.groups, [7]);
    }
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_is_restored_into_every_directory_in_which_a_node_would_begin() {
    let root = tempfile::tempdir().unwrap();
    let at = |name: &str| root.path().join(name);
    let backup = backup_of("kept", &at("backup")).await;
    for made in ["empty", "real", "volume/lost+found"] {
        fs::create_dir_all(at(made)).unwrap();
    }
    symlink(at("real"), at("link")).unwrap();
    for name in ["new/below/", "empty/", "link", "volume"] {
        backup.restore(at(name), 1, ADDRESS, None).await.unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(!at(name).join("unfinished-restore").exists());
        let node = alone(&at(name)).await;
        assert_eq!(node.read(0, Consistency::Linearizable).await.unwrap().as_deref(), Some("kept"), "{name}");
        end([node]).await;
    }
    assert!(at("link").is_symlink() && at("volume/lost+found").is_dir());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_changed_after_its_check_is_refused_and_nothing_is_left_behind() {
    let (files, root) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file = files.path().join("backup");
    let backup = backup_of("kept", &file).await;
    let mut bytes = fs::read(&file).unwrap();
    let word = bytes.windows(4).position(|found| found == b"kept").unwrap();
    bytes[word] ^= 1;
    fs::write(&file, bytes).unwrap();
    fs::create_dir(root.path().join("empty")).unwrap();
    let before = contents(root.path());
    for name in ["new/below", "empty"] {
        let refused = sendable(backup.restore(root.path().join(name), 1, ADDRESS, None)).await;
        assert!(matches!(refused, Err(BackupError::Damaged { .. })), "{refused:?}");
        assert_eq!(contents(root.path()), before);
    }
}
