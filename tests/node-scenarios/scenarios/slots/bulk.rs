//! Bulk data: restores straight into tables, and snapshots for slow followers.

use std::io::Write;
use std::path::Path;

use openraft_adapters::system::fs::File;
use openraft_node::{BackupError, Restore, StateOpener};

use super::*;
use crate::file;

async fn put_large(cluster: &Cluster, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let set = Set { ballast: 30_000, ..Set::of(&key(number), 1 + number) };
        cluster.on(1, async move |node| node.write(set).await).await.unwrap().unwrap();
    }
}

/// Restores node 1 from `bytes`.
async fn restore_into_tables(cluster: &Cluster, bytes: &[u8]) -> Result<(), BackupError> {
    let (program, address) = (cluster.machine(1).start(), cluster.address(1).to_string());
    program.call(|| File::create("/backup")?.write_all(bytes)).unwrap();
    let restore =
        Restore::new(Cluster::DIRECTORY, 1, address).into_states(&StateOpener::new(Registers::open));
    program.run(restore.read_backup("/backup")).await.unwrap().map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_restored_straight_into_tables_and_a_corrupt_one_leaves_nothing() {
    let cluster = start(1, GroupPlan::new(3, 1)).await;
    put_large(&cluster, 0..20).await;
    let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    cluster.crash(1);
    let (machine, directory) = (cluster.machine(1), Path::new(Cluster::DIRECTORY));
    machine.disk().remove(directory);
    for at in [20, 300, bytes.len() / 2, bytes.len() - 3] {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        for corrupt in [&flipped[..], &bytes[..at]] {
            let error = restore_into_tables(&cluster, corrupt).await.unwrap_err();
            assert!(matches!(error, BackupError::Damaged { .. }), "at {at}: {error}");
            assert_eq!(machine.disk().files(directory), [], "at {at}");
        }
    }
    machine.disk().set_capacity(Some(2 * bytes.len() as u64));
    assert!(restore_into_tables(&cluster, &bytes).await.is_err());
    assert_eq!(machine.disk().files(directory), []);
    machine.disk().set_capacity(None);

    restore_into_tables(&cluster, &bytes).await.unwrap();
    assert!(machine.disk().files(&file("snapshots")).iter().all(|(_, bytes)| *bytes < 10_000));
    machine.cut_power();
    cluster.restart(1).await.unwrap();
    for number in 0..20 {
        assert_eq!(names(&cluster, &key(number)).await, [1 + number]);
    }
    put_large(&cluster, 20..21).await;
}

/// Node 3 needs a snapshot and syncs slowly, and nothing commits without it.
async fn with_a_slow_follower_that_the_quorum_needs() -> Cluster {
    let cluster = Cluster::start_on_disk(3, 1, Registers::open, |_, builder| {
        builder.serve_clients().config(|config| {
            (config.snapshot_every_entries, config.snapshot_keep_entries) = (Some(5), 0);
            (config.purge_pin_bytes, config.stall_timeout_ms) = (0, Some(4_000));
        })
    })
    .await;
    sleep(5 * SECOND).await;
    cluster.crash(3);
    sleep(5 * SECOND).await;
    put_large(&cluster, 0..60).await;
    sleep(5 * SECOND).await;
    cluster.crash(2);
    cluster.machine(3).disk().slow_down_syncs(SECOND / 5);
    cluster.launch(3);
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_leader_waits_for_an_installation_that_advances() {
    let cluster = with_a_slow_follower_that_the_quorum_needs().await;
    let status = async || cluster.look(1, Node::status).unwrap();
    let term = eventually(status, |status| !status.snapshot_transfers.is_empty()).await.term;
    sleep(8 * SECOND).await;
    assert!(!status().await.snapshot_transfers.is_empty(), "the installation outlasts the stall timeout");
    let ended = eventually(status, |status| status.snapshot_transfers.is_empty()).await;
    assert_eq!((ended.term, ended.role.as_str()), (term, "leader"));
    put_large(&cluster, 60..61).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_gives_up_an_installation_that_stands_still() {
    let cluster = with_a_slow_follower_that_the_quorum_needs().await;
    let status = async || cluster.look(1, Node::status).unwrap();
    eventually(status, |status| status.snapshot_transfers.iter().any(|transfer| transfer.bytes > 0)).await;
    cluster.machine(3).disk().stall(600 * SECOND);
    eventually(status, |status| status.snapshot_transfers.is_empty() && status.role != "leader").await;
}
