//! Looking at a directory changes nothing, and a recovery leaves one that starts, whatever was damaged.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use openraft_node::{Comparison, Consistency, Examination, LogFault, Node, RecoveryError, Survivor};
use openraft_test_support::files::copy_dir;
use openraft_test_support::ports::listeners;
use openraft_test_support::wait::{soon, until};

use super::{alone, contents, sendable};
use crate::shared::{Words, end, tokio_listener};

fn word(number: usize) -> String {
    format!("word {number:02} {}", "x".repeat(1000))
}

/// Shuts the node down, and waits until its store has closed. That can happen a moment later, and writes to the log.
/// Opening the store would wait for it, but these tests read and change its files directly.
async fn stop(node: Node<Words>, dir: &Path) {
    end([node]).await;
    let lock = fs::File::open(dir.join("lock")).unwrap();
    until(|| lock.try_lock_shared().is_ok()).await;
}

/// The directory of an only voter with 20 words. With `snapshot`, the first 10 are in a snapshot and purged.
async fn written(dir: &Path, snapshot: bool) {
    let node = alone(dir).await;
    for number in 0..20 {
        if snapshot && number == 10 {
            drop(soon(node.raft_node().backup(Consistency::Linearizable)).await.unwrap());
            soon(async { while !node.raft().trigger().purge().await.unwrap() {} }).await;
        }
        node.write(word(number)).await.unwrap();
    }
    stop(node, dir).await;
}

/// Starts the node, and returns how many words it has. They must be the first ones, and it must take another.
async fn words_served(dir: &Path) -> usize {
    let node = alone(dir).await;
    let count = soon(node.write("another".to_owned())).await.unwrap() - 1;
    for number in 0..count {
        assert_eq!(node.read(number, Consistency::Linearizable).await.unwrap(), Some(word(number)));
    }
    stop(node, dir).await;
    count
}

/// Changes the file below `dir` that has `text`. `change` gets its content, and the place of the text.
fn damage(dir: &Path, text: &str, change: impl FnOnce(&mut Vec<u8>, usize)) {
    let text = text.as_bytes();
    // In the log, the last 8 bytes of each sector are a stamp, which may split the text.
    let place = |bytes: &[u8]| {
        (0..bytes.len()).filter(|at| bytes[*at] == text[0]).find(|at| {
            let unstamped = (*at..bytes.len()).filter(|at| at % 512 < 504).map(|at| &bytes[at]);
            bytes[*at..].starts_with(text) || (at % 512 < 504 && unstamped.take(text.len()).eq(text))
        })
    };
    let mut files = contents(dir).into_iter();
    let (at, path, mut bytes) = files.find_map(|(path, bytes)| Some((place(&bytes)?, path, bytes))).unwrap();
    change(&mut bytes, at);
    fs::write(path, bytes).unwrap();
}

fn flip(dir: &Path, text: &str) {
    damage(dir, text, |bytes, at| bytes[at] ^= 1);
}

/// Recovers `dir`. Returns what it has said of its changes, and where it has kept a copy.
async fn recover(dir: &Path, sources: &[&Path]) -> (String, PathBuf) {
    let mut opened = Vec::new();
    for source in sources {
        opened.push(Survivor::open(source).await.unwrap());
    }
    let before = contents(dir);
    let recovery =
        sendable(sendable(Survivor::open(dir)).await.unwrap().prepare(None, opened)).await.unwrap();
    assert!(contents(dir) == before, "nothing is changed before it is said");
    let (said, kept) = (recovery.changes.join("\n"), recovery.copy.clone().unwrap());
    recovery.carry_out().await.unwrap();
    for (path, bytes) in before.iter().filter(|(path, _)| path.is_file()) {
        assert!(fs::read(kept.join(path.strip_prefix(dir).unwrap())).unwrap() == *bytes, "{path:?}");
    }
    let found = sendable(Examination::read(dir)).await.unwrap();
    assert!(!found.is_damaged(), "{found:?}");
    (said, kept)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn looking_changes_no_byte_of_a_directory_of_the_first_release() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    let golden =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/raft-kv/tests/golden/data-0.1.0/node");
    copy_dir(&golden, &dir);
    let before = contents(&dir);
    let found = Examination::read(&dir).await.unwrap();
    assert!(!found.is_damaged() && found.groups[0].writes > 0, "{found:?}");
    assert_eq!(Survivor::open(&dir).await.unwrap().examination, found);
    assert!(contents(&dir) == before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_goes_on_with_the_entries_before_a_damaged_one() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    written(dir, false).await;
    let sound = sendable(Survivor::open(dir).await.unwrap().found_new_cluster(None)).await;
    assert!(matches!(sound, Err(RecoveryError::OnlyVoter { .. })), "{sound:?}");
    flip(dir, "word 07");
    let unasked = Survivor::open(dir).await.unwrap().found_new_cluster(None).await;
    assert!(matches!(unasked, Err(RecoveryError::Damaged { .. })), "{unasked:?}");

    // Only root can give files away. For any other user, they stay that user's.
    for path in contents(dir).into_keys().chain([dir.to_owned()]) {
        let _ = lchown(path, Some(61234), Some(61234));
    }
    let (said, kept) = recover(dir, &[]).await;
    assert!(said.contains("truncated"), "{said}");
    for path in contents(dir).keys() {
        assert_eq!(path.metadata().unwrap().uid(), dir.metadata().unwrap().uid(), "{path:?}");
    }
    assert_eq!(Examination::read(&kept).await.unwrap().groups[0].writes, 19);
    assert_eq!(words_served(dir).await, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_goes_on_with_a_log_that_became_shorter() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    written(dir, false).await;
    damage(&dir.join("log"), "word 12", |bytes, at| bytes[at / 4096 * 4096..].fill(0));
    assert!(Examination::read(dir).await.unwrap().is_damaged());
    let (said, _) = recover(dir, &[]).await;
    assert!(said.contains("part of the store is lost"), "{said}");
    assert!((8..=12).contains(&words_served(dir).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lost_end_of_a_log_is_taken_from_the_snapshot_of_another_directory() {
    let root = tempfile::tempdir().unwrap();
    let [dir, source] = ["shorter", "source"].map(|name| root.path().join(name));
    written(&dir, false).await;
    copy_dir(&dir, &source);
    let node = alone(&source).await;
    drop(soon(node.raft_node().backup(Consistency::Linearizable)).await.unwrap());
    stop(node, &source).await;
    damage(&dir.join("log"), "word 12", |bytes, at| bytes[at / 4096 * 4096..].fill(0));
    let (said, _) = recover(&dir, &[&source]).await;
    assert!(said.contains("the snapshot is taken from"), "{said}");
    assert_eq!(words_served(&dir).await, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_without_its_log_asks_the_members_that_its_source_knows() {
    let root = tempfile::tempdir().unwrap();
    let dir = |id: u64| root.path().join(id.to_string());
    let listening = listeners(3);
    let list: Vec<_> = listening.iter().map(|(id, address, _)| (*id, address.clone())).collect();
    let mut nodes: Vec<Node<Words>> = Vec::new();
    for (id, _, listener) in listening {
        let builder = Node::builder(id, dir(id)).cluster(list.clone()).listener(tokio_listener(listener));
        nodes.push(soon(builder.start()).await.unwrap());
    }
    for node in &nodes {
        soon(node.ready()).await.unwrap();
    }
    soon(nodes[0].write(word(0))).await.unwrap();
    drop(soon(nodes[1].raft_node().backup(Consistency::Linearizable)).await.unwrap());
    end(nodes.split_off(1)).await;
    fs::remove_dir_all(dir(3).join("log")).unwrap();
    let prepare = async || {
        let source = Survivor::open(dir(2)).await.unwrap();
        Survivor::open(dir(3)).await.unwrap().prepare(None, vec![source]).await
    };
    let refused = prepare().await.err();
    assert!(matches!(refused, Some(RecoveryError::MembersAnswer { .. })), "{refused:?}");
    end(nodes).await;
    assert_eq!(prepare().await.unwrap().address, list[2].1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_that_fails_keeps_a_sound_snapshot_and_the_mark_of_a_contradiction() {
    fail_beside_a_contradiction_in("damaged").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_notes_that_a_source_contradicts_before_it_cuts_anything() {
    fail_beside_a_contradiction_in("source").await;
}

/// `marked` is the directory that shows the contradiction: "damaged" or "source".
async fn fail_beside_a_contradiction_in(marked: &str) {
    use openraft_adapters::flushed;
    openraft_adapters::declare_raft_types!(T: D = String);
    let root = tempfile::tempdir().unwrap();
    let [dir, source] = ["damaged", "source"].map(|name| root.path().join(name));
    written(&dir, true).await;
    // Both have the same entries up to a second snapshot, which only the source keeps.
    let (snapshots, older) = (dir.join("snapshots"), root.path().join("older"));
    copy_dir(&snapshots, &older);
    let node = alone(&dir).await;
    drop(soon(node.raft_node().backup(Consistency::Linearizable)).await.unwrap());
    stop(node, &dir).await;
    copy_dir(&dir, &source);
    fs::remove_dir_all(&snapshots).unwrap();
    fs::rename(older, snapshots).unwrap();
    {
        let store = openraft_storage_sled::SledStore::<T>::open_existing(&source).unwrap();
        let covered = store.snapshots(0).current().unwrap().meta.last_log_id.unwrap();
        flushed(|io| store.log(0).purge(covered, io)).await.unwrap();
    }
    let node = alone(&dir).await;
    for number in 20..23 {
        node.write(word(number)).await.unwrap();
    }
    stop(node, &dir).await;
    {
        let store = openraft_storage_sled::SledStore::<T>::open_existing(&root.path().join(marked)).unwrap();
        let log = store.log(0);
        let vote = openraft_engine::SavedVote::contradicted(log.log_state().await.unwrap().vote.vote);
        flushed(|io| log.save_vote(vote, io)).await.unwrap();
    }
    flip(&dir.join("log"), "word 15");
    flip(&dir.join("log"), "word 21");
    let before = Examination::read(&dir).await.unwrap().groups.remove(0);

    let sources = vec![Survivor::open(&source).await.unwrap()];
    let recovery = Survivor::open(&dir).await.unwrap().prepare(None, sources).await.unwrap();
    let said = recovery.changes.join("\n");
    assert!(said.contains("the snapshot is taken from") && said.contains("truncated"), "{said}");
    flip(&source.join("snapshots"), "word 03");
    recovery.carry_out().await.unwrap_err();
    let after = Examination::read(&dir).await.unwrap().groups.remove(0);
    assert_eq!((after.fault, after.snapshot), (Some(LogFault::Contradicted), before.snapshot));
    assert!(openraft_storage_sled::SledStore::<T>::open_read_only(&dir).unwrap().is_set_back());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_that_has_changed_the_id_of_the_cluster_is_finished_with_the_same_sources() {
    let root = tempfile::tempdir().unwrap();
    let [dir, source] = ["damaged", "source"].map(|name| root.path().join(name));
    written(&dir, false).await;
    copy_dir(&dir, &source);
    flip(&dir.join("log"), "word 15");
    recover(&dir, &[&source]).await;
    let mut survivor = Survivor::open(&dir).await.unwrap();
    // As if only the last step, which completes the marker, were missing.
    survivor.unfinished = true;
    let recovery = survivor.prepare(None, vec![Survivor::open(&source).await.unwrap()]).await.unwrap();
    assert!(recovery.changes.is_empty(), "{:?}", recovery.changes);
    recovery.carry_out().await.unwrap();
    assert_eq!(words_served(&dir).await, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_with_an_interrupted_recovery_is_not_compared_with_others() {
    let root = tempfile::tempdir().unwrap();
    let [dir, other] = ["interrupted", "other"].map(|name| root.path().join(name));
    written(&dir, false).await;
    copy_dir(&dir, &other);
    let mut survivors = [Survivor::open(&dir).await.unwrap(), Survivor::open(&other).await.unwrap()];
    survivors[0].unfinished = true;
    let reason = Comparison::of(&survivors).incomparable.unwrap();
    assert!(reason.contains("was interrupted: finish it first"), "{reason}");
    assert_eq!(Comparison::of(&survivors[..1]).incomparable, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_goes_on_without_its_database() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    written(dir, true).await;
    // All that is left of a group whose removal was cut short.
    let snapshot = contents(&dir.join("snapshots")).into_values().next().unwrap();
    fs::write(dir.join("snapshots/7-1"), snapshot).unwrap();
    fs::write(dir.join("db"), "").unwrap();
    let found = Examination::read(dir).await.unwrap();
    assert!(found.cluster_id.is_none() && found.damage[0].contains("the database is lost"), "{found:?}");
    let (said, _) = recover(dir, &[]).await;
    assert!(said.contains("group 7: it is abandoned, because this node has left it"), "{said}");
    assert_eq!(Examination::read(dir).await.unwrap().groups.len(), 1);
    assert_eq!(words_served(dir).await, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_snapshot_and_a_damaged_entry_are_taken_from_another_directory() {
    let root = tempfile::tempdir().unwrap();
    let [dir, source, foreign] = ["damaged", "source", "foreign"].map(|name| root.path().join(name));
    written(&dir, true).await;
    written(&foreign, true).await;
    copy_dir(&dir, &source);
    flip(&dir.join("snapshots"), "word 03");
    flip(&dir.join("log"), "word 15");
    let refused = Survivor::open(&dir).await.unwrap().prepare(None, Vec::new()).await.err();
    assert!(
        refused.as_ref().is_some_and(|error| error.to_string().contains("restore a backup")),
        "{refused:?}"
    );
    let other = vec![Survivor::open(&foreign).await.unwrap()];
    let refused = Survivor::open(&dir).await.unwrap().prepare(None, other).await.err();
    assert!(matches!(refused, Some(RecoveryError::OtherCluster { .. })), "{refused:?}");

    let before = contents(&source);
    recover(&dir, &[&source]).await;
    assert!(contents(&source) == before);
    assert_eq!(words_served(&dir).await, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_one_group_costs_no_other_group_anything() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    let node = alone(dir).await;
    for number in [7, 8, 9] {
        let group = node.groups().lead(number).await.unwrap();
        for place in ["first", "second"] {
            soon(group.write(format!("{place} of {number}"))).await.unwrap();
        }
        if number == 9 {
            assert!(group.raft().trigger().snapshot().await.unwrap());
            soon(async { while !group.raft().trigger().purge().await.unwrap() {} }).await;
        }
    }
    node.write(word(0)).await.unwrap();
    stop(node, dir).await;
    flip(&dir.join("log"), "second of 8");
    flip(&dir.join("snapshots"), "first of 9");

    let (said, _) = recover(dir, &[]).await;
    assert!(
        said.contains("group 8: the log is truncated") && said.contains("group 9: it is abandoned"),
        "{said}"
    );
    let node = alone(dir).await;
    assert!(node.groups().get(9).is_none());
    for (number, words) in [(7, 2), (8, 1), (9, 0)] {
        let group = soon(node.groups().lead(number)).await.unwrap();
        assert_eq!(soon(group.write("another".to_owned())).await.unwrap(), words + 1, "group {number}");
    }
    stop(node, dir).await;
    assert_eq!(words_served(dir).await, 1);
}

/// A crash came after a snapshot was installed. The log still has entries that were never committed, of a
/// later term than the snapshot's last entry (paper, figure 8).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_of_a_later_leader_that_a_snapshot_has_replaced_is_recovered() {
    use openraft_adapters::{Entry, EntryPayload, EntryRange, IdentityStore, flushed};
    use openraft_engine::{BasicNode, LogId, Membership, StoreId, StoredMembership, Vote};
    openraft_adapters::declare_raft_types!(T: D = String);
    // The log ends before the snapshot, and behind it. The snapshot may have been fetched for a damaged
    // entry.
    for (stale, is_damaged) in [(1, false), (10, false), (10, true)] {
        let dir = tempfile::tempdir().unwrap();
        written(dir.path(), true).await;
        {
            let store = openraft_storage_sled::SledStore::<T>::open_existing(dir.path()).unwrap();
            let old = store.snapshots(0).current().unwrap();
            let state = old.source.read_at(0, old.source.len() as usize).await.unwrap();
            let (mut meta, log) = (old.meta, store.log(0));
            let last = meta.last_log_id.unwrap();
            let (term, next) = (last.leader_id.term, last.index + 1);
            flushed(|io| log.truncate(next, io)).await.unwrap();
            flushed(|io| log.save_vote(Vote::new_committed(term + 2, 3).into(), io)).await.unwrap();
            for index in next..next + stale {
                let word = EntryPayload::Normal(format!("stale {} {}", index - next, "x".repeat(1000)));
                let entries =
                    EntryRange::from_entries(vec![Entry::new(LogId::new(term + 1, 2, index), word)]);
                flushed(|io| log.append(entries, io)).await.unwrap();
            }

            let stores = [store.identity().replica.store_id, StoreId(2), StoreId(3)];
            let nodes = listeners(3).into_iter().zip(stores);
            let three =
                Membership::new_initial(nodes.map(|((id, at, _), store)| (id, store, BasicNode::new(at))));
            let three = three.with_version(meta.membership.membership.version());
            let covered = LogId { index: next + 3, ..last };
            (meta.last_log_id, meta.membership) = (Some(covered), StoredMembership::new(covered, three));
            meta.snapshot_id = "installed".to_owned();
            store.snapshots(0).write(meta, state).await.unwrap();
        }
        if is_damaged {
            flip(dir.path(), "stale 1 ");
        }
        Survivor::open(dir.path()).await.unwrap().found_new_cluster(None).await.unwrap();
        assert_eq!(words_served(dir.path()).await, 10);
    }
}
