//! One fault at the one moment at which it can lose or double a write.

use std::io::Write as _;
use std::net::IpAddr;
use std::path::Path;

use futures::TryStreamExt;
use openraft_adapters::simulation::{Conditions, Disk, DiskCallKind, Strike, World, sleep};
use openraft_adapters::system::fs::{self, File};
use openraft_node::engine::StoreId;
use openraft_node::storage_sled::{StateOwner, StatePlace};
use openraft_node::{Backup, BackupError, ClusterVersion, Consistency, GroupPlan, Node, WriteError};
use openraft_node_simulation::{Ledger, Write};

use crate::group_backups::{backup, restore};
use crate::on_disk::{fill, filled, follower, key_on};
use crate::plans::{self, groups_on, settled, until};
use crate::tools::try_tool;
use crate::{Cluster, SECOND, file};

/// Like a power failure that keeps nothing which was not synced.
pub(crate) fn keep_only_what_is_durable(disk: &Disk) {
    let directory = Path::new(Cluster::DIRECTORY);
    disk.put(directory, &disk.durable_copy(directory).unwrap());
}

/// Lets `write` take effect in `group` on node `holder`, and then breaks the connections from `from` to all other machines,
/// with the reply on its way. No new ones can be made.
async fn take_reply(cluster: &Cluster, from: IpAddr, (holder, group): (u64, u64), name: u64) {
    let (lines, nodes) =
        (cluster.world().lines(), cluster.ids().into_iter().map(|id| cluster.address(id).ip()));
    let others: Vec<_> = nodes.filter(|other| *other != from).collect();
    others.iter().for_each(|other| lines.slow_down(from, *other, SECOND / 3));
    let value =
        |node: &Node<Ledger>| node.group(group).unwrap().peek(|state| openraft_node::App::query(state, 0));
    until(SECOND / 100, || cluster.look(holder, value) == Ok(Some(name))).await;
    for other in others {
        lines.block_dials(from, other);
        lines.reset(from, other);
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_whose_sync_has_failed_is_not_synced_again() {
    let cluster = filled(3, |builder| builder).await;
    let id = follower(&cluster).await;
    let mut has_failed = false;
    cluster.machine(id).disk().aim(move |call| {
        let is_sync = call.kind == DiskCallKind::Sync && call.path.ends_with("journal");
        (is_sync && !std::mem::replace(&mut has_failed, true)).then_some(Strike::Failure)
    });
    fill(&cluster, 51..=80).await;
    let down = cluster.look(id, |_| ()).unwrap_err().to_string();
    assert!(down.contains("syncing the state"), "{down}");

    cluster.crash(id);
    cluster.restart(id).await.unwrap();
    for key in 1..=80 {
        assert_eq!(key_on(&cluster, id, key).await, Ok(Some(key.into())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_database_has_failed_asks_for_a_restart() {
    let cluster = Cluster::start(1, 1).await;
    cluster.leader().await;
    let alarms = || {
        let look = |node: &Node<Ledger>| {
            let waits = node
                .status()
                .waiting_for
                .iter()
                .any(|it| it.contains("for a restart") && it.contains("db-evidence"));
            (waits, node.raft_node().prometheus().lines().any(|line| line == "raft_store_failed 1"))
        };
        cluster.look(1, look).unwrap()
    };
    let lead = || cluster.on(1, async |node| node.groups().lead(7).await.is_ok());
    assert_eq!(alarms(), (false, false));
    cluster.machine(1).disk().aim(|call| call.path.ends_with("db-evidence").then_some(Strike::Failure));
    assert_eq!(lead().await, Ok(false));
    cluster.machine(1).disk().heal();
    assert_eq!((lead().await, alarms()), (Ok(false), (true, true)));

    cluster.crash(1);
    cluster.restart(1).await.unwrap();
    cluster.leader().await;
    assert_eq!((lead().await, alarms()), (Ok(true), (false, false)));
}

#[tokio::test(start_paused = true)]
async fn the_name_of_an_installed_state_is_durable_before_anything_else_changes() {
    let cluster = filled(3, |builder| builder).await;
    let id = follower(&cluster).await;
    let disk = cluster.machine(id).disk().clone();
    let states =
        || cluster.machine(id).start().call(|| StatePlace::new(Path::new(Cluster::DIRECTORY), 0).numbers());
    cluster.crash(id);
    let before = states().unwrap();
    fill(&cluster, 51..=100).await;
    // They could send purged entries that they still have in memory.
    for other in cluster.ids().into_iter().filter(|other| *other != id) {
        cluster.shutdown(other).await;
        cluster.restart(other).await.unwrap();
    }
    let mut is_renamed = false;
    disk.aim(move |call| {
        let is_change = call.kind != DiskCallKind::Sync && !call.path.starts_with(file("log"));
        let strike = (is_renamed && is_change).then_some(Strike::Kill);
        is_renamed |= call.kind == DiskCallKind::Rename && call.path.starts_with(file("app-states"));
        strike
    });
    cluster.launch(id);
    until(SECOND / 10, || cluster.machine(id).program().is_none()).await;
    keep_only_what_is_durable(&disk);
    assert!(states().unwrap().last() > before.last(), "{:?}", disk.files(&file("app-states")));
}

#[tokio::test(start_paused = true)]
async fn the_files_of_a_restored_store_are_durable_before_its_marker_is_moved() {
    let cluster = Cluster::start(1, 1).await;
    let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    let machine = cluster.world().machine();
    machine.disk().aim(|call| (call.path == file("openraft-store")).then_some(Strike::Kill));
    let program = machine.start();
    program.call(|| File::create("/backup")?.write_all(&bytes)).unwrap();
    let restoring =
        async { Backup::open("/backup").await?.restore(Cluster::DIRECTORY, 1, "a:1", None).await };
    assert!(program.run(restoring).await.is_none_or(|done| done.is_err()));
    keep_only_what_is_durable(machine.disk());
    for part in ["db", "log", "snapshots"] {
        assert!(!machine.disk().files(&file(part)).is_empty(), "{part}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_whose_last_sync_has_failed_leaves_a_whole_store() {
    let cluster = Cluster::start(1, 1).await;
    let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    let (machine, mut follows_marker) = (cluster.world().machine(), false);
    machine.disk().aim(move |call| {
        std::mem::replace(&mut follows_marker, call.path == file("openraft-store")).then_some(Strike::Failure)
    });
    let program = machine.start();
    program.call(|| File::create("/backup")?.write_all(&bytes)).unwrap();
    let restoring =
        async { Backup::open("/backup").await?.restore(Cluster::DIRECTORY, 1, "a:1", None).await };
    assert!(program.run(restoring).await.unwrap().is_err());
    // Without the marker and without the list of moved files, neither a node nor a restore would take the directory.
    keep_only_what_is_durable(machine.disk());
    assert!(machine.disk().copy(&file("openraft-store")).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_store_is_durable_in_a_directory_that_was_made_without_a_sync() {
    let directory = Path::new(Cluster::DIRECTORY);
    let cluster = Cluster::new(World::new(1, Conditions::default()), [1], |_, builder| builder);
    let (first, second) = (cluster.machine(1), cluster.world().machine());
    let is_durable = |disk: &Disk| disk.durable_copy(&file("openraft-store")).is_some();
    first.start().call(|| fs::create_dir_all(directory, 0o700)).unwrap();
    cluster.restart(1).await.unwrap();
    assert!(is_durable(first.disk()));

    cluster.leader().await;
    let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    let program = second.start();
    program.call(|| File::create("/backup")?.write_all(&bytes)).unwrap();
    program.call(|| fs::create_dir_all(directory, 0o700)).unwrap();
    let restoring = async move { Backup::open("/backup").await?.restore(directory, 1, "a:1", None).await };
    program.run(restoring).await.unwrap().unwrap();
    assert!(is_durable(second.disk()));
}

/// The next program is killed directly after it has renamed a file to `name`.
fn kill_after_rename(disk: &Disk, name: &'static str) {
    let mut is_renamed = false;
    disk.aim(move |call| {
        let renames = call.kind == DiskCallKind::Rename && call.path.ends_with(name);
        std::mem::replace(&mut is_renamed, renames).then_some(Strike::Kill)
    });
}

#[tokio::test(start_paused = true)]
async fn a_repeated_go_back_removes_the_segments_only_when_its_marker_is_durable() {
    let cluster = Cluster::start_with(1, 1, |_, node| node.first_version(ClusterVersion::FIRST)).await;
    cluster.shutdown(1).await;
    let go_back = || try_tool(&cluster, 1, async { openraft_node::go_back(Cluster::DIRECTORY).await });
    let disk = cluster.machine(1).disk().clone();
    let has_old_format = || {
        let marker = cluster.machine(1).start().call(|| fs::read_to_string(&file("openraft-store")));
        marker.unwrap().contains("format: 3")
    };
    kill_after_rename(&disk, "openraft-store");
    assert!(go_back().await.is_none_or(|done| done.is_err()) && has_old_format());
    disk.aim(|call| {
        (call.kind == DiskCallKind::Remove && call.path.starts_with(file("log"))).then_some(Strike::Kill)
    });
    assert!(go_back().await.is_none_or(|done| done.is_err()));
    keep_only_what_is_durable(&disk);
    assert!(has_old_format());
}

#[tokio::test(start_paused = true)]
async fn the_former_owner_of_a_state_is_durable_when_it_is_noted_again_after_a_kill() {
    let cluster = filled(1, |builder| builder).await;
    cluster.shutdown(1).await;
    let (disk, owner) = (cluster.machine(1).disk().clone(), StateOwner { group: 0, store_id: StoreId(7) });
    let note = || {
        try_tool(&cluster, 1, async move {
            StatePlace::new(Path::new(Cluster::DIRECTORY), 0).add_former_owner(owner)
        })
    };
    kill_after_rename(&disk, "recovered-from");
    assert!(note().await.is_none_or(|done| done.is_err()));
    note().await.unwrap().unwrap();
    assert!(disk.durable_copy(&file("app-states/0/recovered-from")).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_write_in_doubt_is_not_sent_again_when_its_session_has_ended() {
    let mut conditions = Conditions::default();
    conditions.client_sessions = Some(1);
    let cluster = Cluster::new(World::new(1, conditions), [1], |_, builder| builder.serve_clients());
    cluster.restart(1).await.unwrap();
    let client = cluster.client();
    client.write(Write::named(1)).await.unwrap();
    let faults = async {
        take_reply(&cluster, cluster.address_of_clients(), (1, 0), 2).await;
        cluster.on(1, async |node| node.open_session().await).await.unwrap().unwrap();
        cluster.heal();
    };
    let ((), written) = tokio::join!(biased; faults, client.write(Write::named(2)));
    assert!(matches!(written, Err(WriteError::OutcomeUnknown { .. })), "{written:?}");
}

/// A cluster with a plan, a group of which node 1 has no replica, and the voters of that.
async fn group_beside_node_1() -> (Cluster, u64, Vec<u64>) {
    let cluster = plans::start(4, GroupPlan::new(4, 3), false).await;
    let plan = settled(&cluster, 1, |plan| groups_on(plan, 1).len() == 3).await;
    let group = plan.groups.into_iter().find(|group| !group.voters.contains(&1)).unwrap();
    (cluster, group.group, group.voters)
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_passed_a_write_on_stays_in_doubt_when_it_reaches_no_other_replica() {
    let (cluster, group, voters) = group_beside_node_1().await;
    for id in &voters {
        cluster.world().lines().block_dials(cluster.address_of_clients(), cluster.address(*id).ip());
    }
    let client = cluster.client_of([1]).group(group);
    for name in 1..=2 {
        client.write(Write::named(name)).await.unwrap();
    }
    let faults = take_reply(&cluster, cluster.address(1).ip(), (voters[0], group), 3);
    let ((), written) = tokio::join!(biased; faults, client.write(Write::named(3)));
    assert!(matches!(written, Err(WriteError::OutcomeUnknown { .. })), "{written:?}");
}

#[tokio::test(start_paused = true)]
async fn a_source_of_a_backup_that_is_behind_catches_up_first() {
    let (cluster, group, mut voters) = group_beside_node_1().await;
    let leads =
        |id: &u64| cluster.look(*id, |node| node.group(group).unwrap().status().leader) == Ok(Some(*id));
    voters.sort_by_key(leads);
    cluster.machine(voters[0]).disk().stall(4 * SECOND);
    cluster.client_of([voters[2]]).group(group).write(Write::named(7)).await.unwrap();
    let (lines, own) = (cluster.world().lines().clone(), cluster.address(1).ip());
    let ahead = [voters[1], voters[2]].map(|id| cluster.address(id).ip());
    let take = async move |node: Node<Ledger>| {
        let pieces = node.raft_node().backup(Consistency::Linearizable).await?;
        for other in ahead {
            lines.block_dials(own, other);
            lines.reset(own, other);
        }
        let healing = async {
            sleep(6 * SECOND).await;
            lines.heal();
        };
        Ok::<_, BackupError>(tokio::join!(biased; pieces.try_collect::<Vec<_>>(), healing).0?.concat())
    };
    restore(&cluster, &cluster.on(1, take).await.unwrap().unwrap()).await.unwrap();
    assert_eq!(cluster.client_of([1]).group(group).read(0, Consistency::Linearizable).await, Ok(Some(7)));
}

#[tokio::test(start_paused = true)]
async fn a_vote_counts_although_a_slow_disk_has_held_it_up_for_the_shortest_election_timeout() {
    let cluster = Cluster::start(3, 1).await;
    let old = cluster.leader().await;
    for id in cluster.ids() {
        cluster.machine(id).disk().slow_down_syncs(SECOND * 3 / 10);
    }
    cluster.crash(old);
    let leads = |id: u64| cluster.look(id, |node| node.status().leader) == Ok(Some(id));
    until(SECOND / 10, || cluster.ids().into_iter().any(leads)).await;
}
