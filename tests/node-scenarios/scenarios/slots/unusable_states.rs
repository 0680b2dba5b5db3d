//! A replica that has missed a move cannot export its rows if its state is corrupt or missing. Its log may still have the
//! last copy of a write.

use std::path::{Path, PathBuf};

use super::last_copies::set_aside;
use super::removed_replicas::{
    checkpoint_group_2, crash_with_an_unapplied_write, has_set_aside, is_in_lower_half,
    merge_and_purge_without_node_3, merge_without_node_3, on_separate_nodes, on_separate_nodes_with,
    saved_on_return, until_node_3_has_caught_up,
};
use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    CorruptState,
    MissingState,
    /// The replica cannot even start.
    MissingStateAndCheckpoint,
}

/// Node 3 is down, and its state of group 2 is harmed. Returns the key of a write that only its log has.
async fn with_a_harmed_state(harm: Harm) -> (Cluster, String) {
    let cluster = on_separate_nodes().await;
    checkpoint_group_2(&cluster, 3).await;
    let last = crash_with_an_unapplied_write(&cluster).await;
    let (machine, dir) = (cluster.machine(3), Path::new(Cluster::DIRECTORY));
    let (disk, state) = (machine.disk(), dir.join("app-states/2"));
    match harm {
        Harm::CorruptState => disk.files(&state).iter().for_each(|(file, _)| disk.spoil_block(file, 0)),
        Harm::MissingState | Harm::MissingStateAndCheckpoint => disk.remove(&state),
    }
    if harm == Harm::MissingStateAndCheckpoint {
        let is_of_group_2 = |file: &Path| file.file_name().unwrap().to_string_lossy().starts_with("2-");
        let snapshots = disk.files(&dir.join("snapshots"));
        disk.remove(&snapshots.iter().find(|(file, _)| is_of_group_2(file)).unwrap().0);
    }
    (cluster, last)
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_repairs_a_state_saves_the_log_until_the_new_owner_answers() {
    for harm in [Harm::CorruptState, Harm::MissingStateAndCheckpoint] {
        let (cluster, last) = with_a_harmed_state(harm).await;
        merge_and_purge_without_node_3(&cluster).await;
        (5..=7).for_each(|id| cluster.crash(id));
        cluster.restart(3).await.unwrap();
        until_node_3_has_caught_up(&cluster).await;
        assert!(has_set_aside(&cluster, "entries-group-2-", &last), "{harm:?}");
        (5..=7).for_each(|id| cluster.launch(id));
        until(SECOND, || set_aside(&cluster, 3, "entries").is_empty()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_without_a_usable_state_is_set_aside_unless_the_new_owner_answers() {
    for case @ (harm, is_target_lost) in
        [(Harm::CorruptState, true), (Harm::MissingStateAndCheckpoint, true), (Harm::MissingState, false)]
    {
        let (cluster, last) = with_a_harmed_state(harm).await;
        merge_without_node_3(&cluster).await;
        (5..=7).filter(|_| is_target_lost).for_each(|id| cluster.crash(id));
        saved_on_return(&cluster).await;
        // The replica leaves the list when it stops, which is before it is copied.
        sleep(5 * SECOND).await;
        let files = set_aside(&cluster, 3, "");
        // A replica without a checkpoint may fetch a snapshot before it learns of its removal. Then it saves only its log.
        let name = if harm == Harm::MissingStateAndCheckpoint { "" } else { "group-2-" };
        assert_eq!(has_set_aside(&cluster, name, &last), is_target_lost, "{case:?}: {files:?}");
    }
}

/// Node 3 has a corrupt state of group 2, and is down while that group is merged and removed. Then the new owner fails.
///
/// Its log has a key with the word "early". Returns the key of its last write.
async fn after_the_removal_of_group_2() -> (Cluster, String) {
    let cluster = on_separate_nodes_with(GroupPlan::new(1, 3).keep_empty_for(20 * SECOND)).await;
    checkpoint_group_2(&cluster, 3).await;
    // One of the two words lies within a sector of the log.
    let early =
        (0..100).map(|number| format!("early early {number}")).find(|key| is_in_lower_half(key)).unwrap();
    cluster.client_of([1]).write(Set::of(&early, 1)).await.unwrap();
    fill(&cluster, 2).await;
    let last = crash_with_an_unapplied_write(&cluster).await;
    for file in files_of_node_3(&cluster, "app-states/2") {
        cluster.machine(3).disk().spoil_block(&file, 0);
    }
    sleep(5 * SECOND).await;
    resize(&cluster, 1).await;
    settled(&cluster, |plan| plan.groups.len() == 1).await;
    sleep(30 * SECOND).await;
    (5..=7).for_each(|id| cluster.crash(id));
    (cluster, last)
}

fn files_of_node_3(cluster: &Cluster, dir: &str) -> Vec<PathBuf> {
    let files = cluster.machine(3).disk().files(&Path::new(Cluster::DIRECTORY).join(dir));
    files.into_iter().map(|(file, _)| file).collect()
}

#[tokio::test(start_paused = true)]
async fn a_replica_of_a_removed_group_without_a_usable_state_keeps_the_entries_after_a_corrupt_one() {
    for is_entry_corrupt in [false, true] {
        let (cluster, last) = after_the_removal_of_group_2().await;
        if is_entry_corrupt {
            let (machine, log) = (cluster.machine(3), files_of_node_3(&cluster, "log"));
            assert!(log.iter().any(|file| machine.disk().flip_bit_in(file, b"early")));
        }
        saved_on_return(&cluster).await;
        assert!(has_set_aside(&cluster, "", &last), "{is_entry_corrupt}: {:?}", set_aside(&cluster, 3, ""));
    }
}

#[tokio::test(start_paused = true)]
async fn a_repair_continues_once_there_is_space_to_save_the_log() {
    for harm in [Harm::CorruptState, Harm::MissingStateAndCheckpoint] {
        let (cluster, last) = with_a_harmed_state(harm).await;
        merge_and_purge_without_node_3(&cluster).await;
        (5..=7).for_each(|id| cluster.crash(id));
        cluster.machine(3).disk().set_quota(Some(|path, _| path.to_string_lossy().contains("set-aside-")));
        cluster.restart(3).await.unwrap();
        sleep(50 * SECOND).await;
        cluster.machine(3).disk().set_quota(None);
        sleep(60 * SECOND).await;
        let groups = cluster.look(3, |node| node.groups().list()).unwrap();
        assert!(groups.iter().all(|group| group.role != "failed"), "{harm:?}: {groups:?}");
        until_node_3_has_caught_up(&cluster).await;
        assert!(has_set_aside(&cluster, "entries-group-2-", &last), "{harm:?}");
    }
}
