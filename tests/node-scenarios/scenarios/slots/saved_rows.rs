//! Rows that a recovery cannot use reach a file before any replica deletes them.

use std::collections::BTreeSet;
use std::path::Path;

use openraft_adapters::simulation::{DiskCallKind, Strike};
use openraft_adapters::system::fs;
use openraft_node::{Combination, GroupRecovery, LostState, StateOpener, Survivor};

use super::last_copies::{
    lose_4_and_5, merged_behind_the_back_of_node_3, only_the_source_survives, place, preview, recover,
    set_aside, until_served, upper_half,
};
use super::returns::{discard, replace_node_3};
use super::*;
use crate::full_disks::use_up_spare_room;

const NEWEST: ClusterVersion = ClusterVersion::NEWEST;
/// The last version at which one entry deletes all rows of a move.
const WITHOUT_SLICES: ClusterVersion = ClusterVersion::VERSIONED_APPLY;

/// The keys whose write `name` is in the row files in `dir`. Call it on the machine that has them.
pub(crate) fn saved_keys(dir: &str, name: u64) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    let files = fs::list(Path::new(dir)).unwrap().into_iter();
    for file in files.filter(|file| {
        file.extension().is_some_and(|it| it == "jsonl") && file.to_string_lossy().contains("-rows-")
    }) {
        for line in fs::read_to_string(&file).unwrap().lines() {
            let row: serde_json::Value = serde_json::from_str(line).unwrap();
            let [key, value] = ["routing_key", "value"].map(|field| row[field].as_str().unwrap());
            if row["table"] == "writes" && value.starts_with(&format!("{name:016x}")) {
                let byte = |at| char::from(u8::from_str_radix(&key[at..at + 2], 16).unwrap());
                keys.insert((0..key.len()).step_by(2).map(byte).collect());
            }
        }
    }
    keys
}

/// Checks that the files of node 3 have the upper half, even after a power cut.
pub(super) async fn check_saved(cluster: &Cluster, case: impl Debug) {
    sleep(40 * SECOND).await;
    cluster.crash(3);
    cluster.restart(3).await.unwrap();
    let saved = cluster.machine(3).program().unwrap().call(|| saved_keys(Cluster::DIRECTORY, 1));
    let moved = (0..KEYS).map(key).filter(|key| upper_half().contains(slot_of(key.as_bytes())));
    assert_eq!(saved, moved.collect(), "{case:?}");
}

#[tokio::test(start_paused = true)]
async fn a_survivor_saves_the_rows_that_its_own_log_deletes() {
    let cluster = start(5, GroupPlan::new(2, 3)).await;
    place(&cluster, 1, [4, 2, 5]).await;
    place(&cluster, 2, [4, 3, 5]).await;
    fill(&cluster, 1).await;
    resize(&cluster, 1).await;
    // The deletion is durable in its log, but not yet in its tables.
    cluster.crash(3);
    lose_4_and_5(&cluster).await;
    discard(&cluster, 2, 1).await;
    recover(&cluster, &[1, 2]).await;
    check_saved(&cluster, ()).await;
}

/// Node 3 is down, and has missed the merge of group 2. That group does not depend on nodes 4 and 5, but its target does.
pub(super) async fn with_a_lagging_source_replica(needs_snapshot: bool, version: ClusterVersion) -> Cluster {
    let cluster = Cluster::start_on_disk(5, 1, Registers::open, move |_, builder| {
        builder.serve_clients().plan(GroupPlan::new(2, 3)).first_version(version).config(|config| {
            (config.snapshot_keep_entries, config.purge_pin_bytes) = (0, 0);
        })
    })
    .await;
    until_keys_are_checked(&cluster).await;
    place(&cluster, 1, [4, 2, 5]).await;
    place(&cluster, 2, [1, 2, 3]).await;
    fill(&cluster, 1).await;
    sleep(5 * SECOND).await;
    cluster.shutdown(3).await;
    sleep(5 * SECOND).await;
    resize(&cluster, 1).await;
    for id in [1, 2].into_iter().filter(|_| needs_snapshot) {
        let purge = async |node: Node<Store<Registers>>| {
            let group = node.group(2).unwrap();
            group.raft().trigger().snapshot().await.unwrap();
        };
        cluster.on(id, purge).await.unwrap();
    }
    sleep(5 * SECOND).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_of_a_healthy_source_saves_the_rows_that_the_target_has_lost() {
    for case in [(false, WITHOUT_SLICES), (false, NEWEST), (true, NEWEST)] {
        let (needs_snapshot, version) = case;
        let cluster = with_a_lagging_source_replica(needs_snapshot, version).await;
        lose_4_and_5(&cluster).await;
        discard(&cluster, 2, 1).await;
        recover(&cluster, &[1]).await;
        check_saved(&cluster, case).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_keeps_nothing_once_the_target_is_back_even_on_a_full_disk() {
    let cases = [(false, false, WITHOUT_SLICES), (true, false, NEWEST), (false, true, WITHOUT_SLICES)];
    for (needs_snapshot, is_full, version) in cases {
        let cluster = with_a_lagging_source_replica(needs_snapshot, version).await;
        [4, 5].into_iter().for_each(|id| cluster.crash(id));
        cluster.restart(3).await.unwrap();
        is_full.then(|| use_up_spare_room(&cluster, 3));
        sleep(30 * SECOND).await;
        assert_eq!(set_aside(&cluster, 3, "rows").len(), usize::from(!is_full));
        cluster.restart(4).await.unwrap();
        sleep(30 * SECOND).await;
        assert!(set_aside(&cluster, 3, "").is_empty());
        let applied =
            |id| cluster.look(id, |node| node.group(2).unwrap().raft().metrics().borrow().applied).unwrap();
        assert_eq!(applied(3), applied(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_replaced_while_it_was_down_saves_moved_rows_unless_the_target_has_them() {
    for is_target_lost in [false, true] {
        let cluster = with_a_lagging_source_replica(false, NEWEST).await;
        replace_node_3(&cluster, 4).await;
        [4, 5].into_iter().filter(|_| is_target_lost).for_each(|id| cluster.crash(id));
        cluster.restart(3).await.unwrap();
        until(SECOND, || {
            cluster.look(3, |node| node.groups().list().iter().all(|it| it.group != 2)).unwrap()
        })
        .await;
        if is_target_lost {
            check_saved(&cluster, ()).await;
        } else {
            assert!(set_aside(&cluster, 3, "").is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_is_not_chosen_saves_the_rows_that_the_chosen_one_has_deleted() {
    let cluster = merged_behind_the_back_of_node_3(GroupPlan::new(2, 3)).await;
    replace_node_3(&cluster, 1).await;
    lose_4_and_5(&cluster).await;
    discard(&cluster, 2, 1).await;
    let mut request = GroupRecovery::of([2]);
    let lost = preview(&cluster, request.clone()).await.remove(0);
    assert!(lost.detail.contains(&format!("Node 3 has older rows of slots {}", upper_half())), "{lost:?}");
    assert!(set_aside(&cluster, 3, "rows").is_empty());

    use_up_spare_room(&cluster, 3);
    request.accepts_loss = true;
    let lost = preview(&cluster, request).await.remove(0);
    assert!(lost.state == LostState::Refused && lost.detail.contains("free some disk space"), "{lost:?}");
    cluster.machine(3).disk().tell_room(None);
    recover(&cluster, &[1, 2]).await;
    check_saved(&cluster, ()).await;
}

/// Node 3 must write the upper half to a file as soon as group 2 is recovered.
async fn with_unusable_rows() -> Cluster {
    let (cluster, key, _) = only_the_source_survives().await;
    recover(&cluster, &[1]).await;
    until_served(&cluster, &key).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn old_rows_stay_in_their_group_until_there_is_space_for_the_file() {
    let cluster = with_unusable_rows().await;
    (1..=3).for_each(|id| use_up_spare_room(&cluster, id));
    recover(&cluster, &[2]).await;
    sleep(30 * SECOND).await;
    assert!(set_aside(&cluster, 3, "rows").is_empty());
    (1..=3).for_each(|id| cluster.machine(id).disk().tell_room(None));
    check_saved(&cluster, ()).await;
}

#[tokio::test(start_paused = true)]
async fn a_file_of_rows_survives_a_failed_call_or_a_power_cut_at_each_step() {
    use DiskCallKind::{Rename, Sync, Write};
    let steps = [(Write, false), (Sync, false), (Rename, false), (Sync, true)];
    for case in steps.into_iter().flat_map(|step| [(step, Strike::Failure), (step, Strike::PowerFailure)]) {
        let (((kind, of_directory), strike), cluster) = (case, with_unusable_rows().await);
        let [has_struck, is_renamed_again] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        let (struck, again, mut is_renamed) = (has_struck.clone(), is_renamed_again.clone(), false);
        cluster.machine(3).disk().aim(move |call| {
            let is_file = call.path.to_string_lossy().contains("set-aside-rows");
            if is_file && call.kind == Rename {
                again.store(std::mem::replace(&mut is_renamed, true), Ordering::SeqCst);
            }
            let fits =
                if of_directory { is_renamed && call.path == Path::new(Cluster::DIRECTORY) } else { is_file };
            (fits && call.kind == kind && !struck.swap(true, Ordering::SeqCst)).then_some(strike)
        });
        let restarting = async {
            until(SECOND, || has_struck.load(Ordering::SeqCst)).await;
            if strike == Strike::PowerFailure {
                cluster.restart(3).await.unwrap();
            }
        };
        futures::join!(Box::pin(recover(&cluster, &[2])), Box::pin(restarting));
        check_saved(&cluster, case).await;
        // A second sync may succeed without storing the name.
        assert!(case != ((Sync, true), Strike::Failure) || is_renamed_again.load(Ordering::SeqCst));
    }
}

#[tokio::test(start_paused = true)]
async fn a_combination_names_and_saves_old_rows_of_slots_that_have_restarted_empty() {
    let cluster = with_a_lagging_source_replica(true, NEWEST).await;
    let image = |id| cluster.machine(id).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap();
    let workshop = cluster.world().machine();
    workshop.disk().put("/old".as_ref(), &image(3));
    lose_4_and_5(&cluster).await;
    discard(&cluster, 2, 1).await;
    recover(&cluster, &[1]).await;
    sleep(30 * SECOND).await;
    (1..=3).for_each(|id| cluster.crash(id));
    workshop.disk().put("/new".as_ref(), &image(1));
    let combine = async {
        let (opener, mut both) = (StateOpener::new(Registers::open), Vec::new());
        for dir in ["/new", "/old"] {
            both.push(Survivor::open_with(dir, Some(&opener)).await.unwrap());
        }
        let named = Combination::of(&both).unwrap().lost_slots;
        Survivor::combine(both, None).await.unwrap().carry_out().await.unwrap();
        (named, saved_keys("/new", 1))
    };
    let (named, saved) = workshop.start().run(combine).await.unwrap();
    assert_eq!(named, upper_half());
    assert_eq!(saved, (0..KEYS).map(key).filter(|key| named.contains(slot_of(key.as_bytes()))).collect());
}
