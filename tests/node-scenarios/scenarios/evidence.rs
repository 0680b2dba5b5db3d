//! A round of the log has one sync, and a node still notices after a power failure that it has lost rounds.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use openraft_adapters::simulation::{Disk, DiskCallKind, Strike, sleep};
use openraft_node::Examination;
use openraft_node_simulation::Write;

use crate::moments::keep_only_what_is_durable;
use crate::tools::try_tool;
use crate::{Cluster, SECOND, file};

/// A node alone, which no leader can tell what it has lost, and the segment that it writes to.
async fn alone(seed: u64) -> (Cluster, Disk, PathBuf) {
    let cluster = Cluster::start(1, seed).await;
    write(&cluster, 1 + seed).await;
    sleep(SECOND).await;
    let disk = cluster.machine(1).disk().clone();
    (cluster, disk, file("log/00000001.segment"))
}

async fn write(cluster: &Cluster, count: u64) {
    for name in 1..=count {
        cluster.on(1, async move |node| node.write(Write::named(name)).await).await.unwrap().unwrap();
    }
}

/// Whether the directory of the stopped node is sound until `lose` happens, and damaged then.
async fn is_noticed(cluster: &Cluster, lose: impl FnOnce()) -> bool {
    let is_damaged = async || {
        let examine = async { Examination::read(Cluster::DIRECTORY).await.unwrap().is_damaged() };
        try_tool(cluster, 1, examine).await.unwrap()
    };
    assert!(!is_damaged().await);
    lose();
    is_damaged().await
}

#[tokio::test(start_paused = true)]
async fn a_write_takes_one_sync_and_the_files_of_the_evidence_are_synced_by_the_clock() {
    let (cluster, disk, _) = alone(1).await;
    let counts = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let (counted, begun) = (counts.clone(), cluster.world().age());
    disk.aim(move |call| {
        if call.kind == DiskCallKind::Sync && call.path.starts_with(file("log")) {
            counted[usize::from(call.path.extension().is_none())].fetch_add(1, Relaxed);
        }
        None
    });
    write(&cluster, 100).await;
    // The commit hint of the last write gets a round of its own.
    let most = 1 + 2 * (1 + (cluster.world().age() - begun).as_millis() as u64 / 80);
    sleep(10 * SECOND).await;
    let [of_segment, of_files] = counts.each_ref().map(|count| count.load(Relaxed));
    assert!(of_segment == 101 && (1..=most).contains(&of_files), "{of_segment} and {of_files} of {most}");
}

#[tokio::test(start_paused = true)]
async fn the_segment_names_all_rounds_but_the_newest_at_once() {
    for seed in 0..4 {
        let (cluster, disk, segment) = alone(seed).await;
        let files = ["log/evidence-0", "log/evidence-1"].map(file);
        let before = files.each_ref().map(|file| disk.durable_copy(file).unwrap());
        write(&cluster, 2).await;
        cluster.crash(1);
        files.iter().zip(&before).for_each(|(file, before)| disk.put(file, before));
        let lose = || (0..2).for_each(|_| disk.lose_last_sync(&segment));
        assert!(is_noticed(&cluster, lose).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_100_ms_the_files_name_a_round_whether_or_not_others_follow() {
    for seed in 0..4 {
        let (cluster, disk, segment) = alone(seed).await;
        let before = disk.durable_copy(&segment).unwrap();
        write(&cluster, 1).await;
        tokio::select! {
            biased;
            () = sleep(SECOND / 10) => {}
            () = write(&cluster, u64::MAX), if seed % 2 == 0 => {}
        }
        cluster.machine(1).kill();
        keep_only_what_is_durable(&disk);
        assert!(is_noticed(&cluster, || disk.put(&segment, &before)).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_stops_if_the_later_sync_of_a_file_fails() {
    let (cluster, disk, _) = alone(1).await;
    disk.aim(|call| {
        let is_of_file = call.path.starts_with(file("log")) && call.path.extension().is_none();
        (call.kind == DiskCallKind::Sync && is_of_file).then_some(Strike::Failure)
    });
    write(&cluster, 1).await;
    sleep(SECOND).await;
    disk.heal();
    let written = cluster.on(1, async |node| node.write(Write::named(9)).await).await;
    assert!(!matches!(written, Ok(Ok(_))) && format!("{written:?}").contains("evidence-"), "{written:?}");
}
