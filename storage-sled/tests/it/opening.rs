//! Which directories can be opened, and the errors for the others.

use std::fs;

use openraft_adapters::engine::Vote;
use openraft_adapters::{IdentityStore, flushed};
use openraft_storage_sled::{OpenError, SledOptions, SledStore, owner_of};

use crate::support::{SEGMENT, T, append, format, id, open, options, read_all, run, state_format};

fn refusal(dir: &std::path::Path, options: SledOptions<u64>) -> (OpenError, String) {
    let error = SledStore::<T>::open(dir, options).err().expect("the directory is refused");
    let words = error.to_string();
    assert!(words.contains(&dir.display().to_string()), "the directory is named: {words}");
    (error, words)
}

#[tokio::test]
async fn reopening_keeps_everything() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let identity = store.identity();
    store.put_app("port", b"4711").await.unwrap();
    append(&store.log(1), run(1, 0..100, 50)).await;
    append(&store.log(2), run(2, 0..3, 50_000)).await;
    let before = (read_all(&store.log(1), 0).await, read_all(&store.log(2), 0).await);
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.identity(), identity);
    assert_eq!(store.get_app("port").unwrap().as_deref(), Some(&b"4711"[..]));
    assert_eq!(store.get_app("other").unwrap(), None);
    assert_eq!((read_all(&store.log(1), 0).await, read_all(&store.log(2), 0).await), before);
    assert!(read_all(&store.log(3), 0).await.is_empty());
}

#[tokio::test]
async fn a_directory_names_its_owner_also_while_it_is_open() {
    let (dir, name) = (tempfile::tempdir().unwrap(), "a \"quoted\" name");
    assert_eq!(owner_of(&dir.path().join("new")).unwrap(), None);
    let _store = SledStore::<T>::open(dir.path(), SledOptions::new(7, name)).unwrap();
    assert_eq!(owner_of(dir.path()).unwrap(), Some(("7".to_owned(), name.to_owned())));
}

#[tokio::test]
async fn what_happens_to_one_group_leaves_the_others_alone() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let groups = [0, 1, 2, u64::MAX];
    for group in groups {
        append(&store.log(group), run(1, 0..20, 30)).await;
    }
    let log = store.log(1);
    flushed(|io| log.truncate(15, io)).await.unwrap();
    flushed(|io| log.purge(id(1, 7), io)).await.unwrap();
    flushed(|io| log.save_vote(Vote::new(5, 1).into(), io)).await.unwrap();
    drop((store, log));
    let store = open(dir.path());
    for group in groups {
        let log = store.log(group);
        let state = log.log_state().await.unwrap();
        let (vote, first, count) =
            if group == 1 { (Vote::new(5, 1), 8, 7) } else { (Vote::default(), 0, 20) };
        assert_eq!((state.vote.vote, read_all(&log, first).await.len()), (vote, count), "group {group}");
    }
}

#[tokio::test]
async fn committed_hints_of_several_groups_that_wait_together_do_not_mix() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let logs = [store.log(1), store.log(2)];
    for log in &logs {
        append(log, run(1, 0..10, 10)).await;
    }
    // A hint waits in the queue for the next write of another kind.
    logs[0].save_committed(id(1, 3));
    logs[1].save_committed(id(1, 7));
    flushed(|io| logs[0].save_vote(Vote::new(1, 1).into(), io)).await.unwrap();
    drop((store, logs));
    let store = open(dir.path());
    for (group, committed) in [(1, 3), (2, 7)] {
        let state = store.log(group).log_state().await.unwrap();
        assert_eq!(state.committed, Some(id(1, committed)), "group {group}");
    }
}

#[test]
fn two_new_directories_draw_different_store_ids() {
    let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    assert_ne!(open(a.path()).identity().replica.store_id, open(b.path()).identity().replica.store_id);
}

#[test]
fn a_missing_directory_is_created_with_its_parents_or_refused_as_asked() {
    let dir = tempfile::tempdir().unwrap();
    let deep = dir.path().join("a/b/c");
    let (error, _) = refusal(&deep, SledOptions { create_if_missing: false, ..options() });
    assert!(matches!(error, OpenError::Missing { .. }));
    assert!(!deep.exists());
    open(&deep);
    assert!(deep.join("openraft-store").exists());
}

/// The permissions of a file or directory.
#[cfg(unix)]
fn mode(path: &std::path::Path) -> u32 {
    use std::os::unix::fs::PermissionsExt;
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[cfg(unix)]
#[test]
fn a_new_directory_is_for_its_owner_only_even_if_the_umask_allows_more() {
    use rustix::fs::Mode;
    let parent = tempfile::tempdir().unwrap();
    // An empty directory that somebody else has made keeps its mode, and so the files need theirs.
    let given = parent.path().join("given");
    fs::create_dir(&given).unwrap();
    let given_mode = mode(&given);
    let created = parent.path().join("created");
    // This concerns the whole process, but the other tests do not look at modes.
    let umask = rustix::process::umask(Mode::empty());
    drop((open(&created), open(&given)));
    rustix::process::umask(umask);
    assert_eq!((mode(&created), mode(&given)), (0o700, given_mode));
    for dir in [created, given] {
        let modes = ["openraft-store", "lock", "db", "blobs"].map(|name| mode(&dir.join(name)));
        assert_eq!(modes.map(|mode| format!("{mode:o}")), ["600", "600", "600", "700"], "{}", dir.display());
    }
}

#[cfg(unix)]
#[tokio::test]
async fn the_files_of_an_existing_directory_keep_their_modes() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let files = ["openraft-store", "lock", "db"].map(|name| dir.path().join(name));
    for file in &files {
        fs::set_permissions(file, fs::Permissions::from_mode(0o664)).unwrap();
    }
    // This replaces the marker.
    SledStore::<T>::go_back(dir.path()).await.unwrap();
    assert_eq!(format(dir.path()), "format: 3");
    assert_eq!(files.map(|file| mode(&file)), [0o664; 3]);
}

#[test]
fn a_directory_of_another_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let (error, words) = refusal(dir.path(), SledOptions { node_id: 2, ..options() });
    assert!(matches!(error, OpenError::OtherNode { .. }));
    assert!(words.contains("belongs to node 1") && words.contains("node 2"), "{words}");
    open(dir.path());
}

#[test]
fn a_directory_of_another_cluster_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let (error, words) = refusal(dir.path(), SledOptions { cluster_name: "prod\n".to_owned(), ..options() });
    assert!(matches!(error, OpenError::OtherCluster { .. }));
    assert!(words.contains("\"test\"") && words.contains("\"prod\\n\""), "{words}");
}

#[test]
fn a_directory_of_another_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    assert_eq!(format(dir.path()), "format: 7");
    state_format(dir.path(), 99);
    let (error, _) = refusal(dir.path(), options());
    assert!(matches!(error, OpenError::Newer { found: 99, known: 7, .. }));
    state_format(dir.path(), 8);
    assert!(matches!(refusal(dir.path(), options()).0, OpenError::Newer { found: 8, .. }));
    state_format(dir.path(), 2);
    let (error, _) = refusal(dir.path(), options());
    assert!(matches!(error, OpenError::Older { found: 2, known: 3, .. }));
}

#[test]
fn a_directory_with_other_files_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("letter.txt"), "dear").unwrap();
    let (error, words) = refusal(dir.path(), options());
    assert!(matches!(error, OpenError::Foreign { .. }));
    assert!(words.contains("letter.txt"), "{words}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_plain_sled_database_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    sled::open(dir.path()).unwrap().insert(b"k", b"v").unwrap();
    assert!(matches!(refusal(dir.path(), options()).0, OpenError::Foreign { .. }));
}

#[test]
fn a_file_in_the_directorys_place_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("data");
    fs::write(&file, "x").unwrap();
    assert!(matches!(refusal(&file, options()).0, OpenError::Io { .. }));
    assert!(matches!(refusal(&file.join("below"), options()).0, OpenError::Io { .. }));
}

#[test]
fn a_directory_in_use_is_refused_until_it_is_free() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let log = store.log(1);
    drop(store);
    let (error, words) = refusal(dir.path(), options());
    assert!(matches!(error, OpenError::InUse { .. }));
    assert!(words.contains("another node in this process"), "{words}");
    drop(log);
    open(dir.path());
}

/// Each container may number its processes from 1, also if several share a volume.
#[cfg(unix)]
#[test]
fn a_process_elsewhere_with_the_number_of_this_one_is_another_process() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let path = dir.path().join("lock");
    let lock = fs::File::open(&path).unwrap();
    // A lock belongs to the file that was opened, so the test can hold it in the place of another process.
    lock.lock().unwrap();
    let own = std::process::id();
    for (text, expected) in [
        // As release 0.1.0 writes it.
        (format!("{own}\n"), 0),
        (format!("{}\n", own + 1), own + 1),
        (format!("{own}\nname: 5\nhost: other\n"), 0),
        (format!("{}\nname: 5\nhost: other\n", own + 1), 0),
        (String::new(), 0),
        ("\u{0}what?".to_owned(), 0),
    ] {
        fs::write(&path, &text).unwrap();
        let (error, words) = refusal(dir.path(), options());
        assert!(
            matches!(error, OpenError::InUse { process, .. } if process == expected),
            "{text:?}: {error:?}"
        );
        let hint = if expected == 0 { path.display().to_string() } else { format!("({expected})") };
        assert!(words.starts_with("another process") && words.contains(&hint), "{text:?}: {words}");
    }
    drop(lock);
    let _store = open(dir.path());
    let text = fs::read_to_string(&path).unwrap();
    assert_eq!(text.lines().next(), Some(&*own.to_string()), "the number comes first, for scripts");
}

#[test]
fn a_segment_size_out_of_bounds_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    for size in [0, 1 << 19, (1 << 20) + 1, 1 << 25] {
        let options = SledOptions { segment_size_bytes: size, ..options() };
        assert!(
            matches!(SledStore::<T>::open(dir.path(), options).err(), Some(OpenError::Options { .. })),
            "{size}"
        );
    }
}

#[test]
fn a_directory_keeps_its_segment_size() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let options = SledOptions { segment_size_bytes: 2 * SEGMENT, ..options() };
    SledStore::<T>::open(dir.path(), options).unwrap();
}

#[test]
fn a_creation_cut_short_is_begun_anew() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let marker = dir.path().join("openraft-store");
    let half = fs::read_to_string(&marker).unwrap().replace("state: complete", "state: creating");
    let (content, _) = half.rsplit_once("checksum: ").unwrap();
    let half = format!("{content}checksum: {:08x}\n", crc32fast::hash(content.as_bytes()));
    fs::write(&marker, &half).unwrap();
    fs::write(dir.path().join("db"), "torn").unwrap();
    drop(open(dir.path()));
    let whole = fs::read_to_string(&marker).unwrap();
    assert!(whole.contains("state: complete") && !whole.contains(half.lines().nth(5).unwrap()), "{whole}");
    open(dir.path());
}

/// A store that is not marked `complete` is removed. So one changed letter must not make it look incomplete.
#[tokio::test]
async fn a_damaged_marker_is_refused_and_costs_no_data() {
    let dir = tempfile::tempdir().unwrap();
    append(&open(dir.path()).log(1), run(1, 0..5, 10)).await;
    let marker = dir.path().join("openraft-store");
    let text = fs::read_to_string(&marker).unwrap();
    for (from, to) in [
        ("state: complete", "state: completf"),
        ("state: complete", "state: creating"),
        ("segment-size: 1", "segment-size: 2"),
        ("\nchecksum", "\n"),
    ] {
        assert!(text.contains(from));
        fs::write(&marker, text.replace(from, to)).unwrap();
        let (error, words) = refusal(dir.path(), options());
        assert!(matches!(error, OpenError::Damaged { .. }) && words.contains("checksum"), "{words}");
    }
    fs::write(&marker, text).unwrap();
    assert_eq!(read_all(&open(dir.path()).log(1), 0).await.len(), 5);
}

#[test]
fn a_database_that_lost_its_identity_is_damage_and_no_new_beginning() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    for entry in fs::read_dir(dir.path()).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name == "db" || name.starts_with("snap.") {
            fs::remove_file(path).unwrap();
        }
    }
    assert!(matches!(refusal(dir.path(), options()).0, OpenError::Damaged { .. }));
}

#[test]
fn a_page_table_that_a_crash_left_half_written_does_not_hinder_opening() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    fs::write(dir.path().join("snap.FFFFFFFFFFFFFFF0.generating"), "half").unwrap();
    open(dir.path());
}
