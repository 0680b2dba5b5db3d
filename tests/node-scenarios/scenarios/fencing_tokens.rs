//! Terms and log indexes rise over restores and recoveries, and watchers learn what is lost.

use std::sync::Arc;

use openraft_adapters::simulation::{Conditions, World, sleep};
use openraft_node::{ClusterVersion, Consistency, GroupPlan, HistoryCut, Node, ReadError, Survivor};
use openraft_node_simulation::{Ledger, Write, open_journal};
use parking_lot::Mutex;

use crate::group_backups::{backup, restore};
use crate::lost_groups::{one_group, order, remove, until_recovered};
use crate::plans::{self, check, fill, settled};
use crate::tools::{Builder, key_on, opener, try_tool};
use crate::{Cluster, SECOND};

async fn start(
    nodes: u64,
    is_on_disk: bool,
    build: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> Cluster {
    let build = move |_, builder: Builder| build(builder.serve_clients());
    match is_on_disk {
        true => Cluster::start_on_disk(nodes, 1, open_journal, build).await,
        false => Cluster::start_with(nodes, 1, build).await,
    }
}

/// The term and the index of a new write through node `id`.
async fn tokens(cluster: &Cluster, id: u64, group: u64) -> (u64, u64) {
    let name = cluster.world().steps() + 1_000;
    cluster.client_of([id]).group(group).write(Write::filling(name, 200, 0)).await.unwrap();
    let applied = async move |node: Node<Ledger>| {
        let replica = node.group(group).unwrap();
        replica.read(0, Consistency::Linearizable).await.unwrap();
        replica.raft().metrics().borrow().committed.unwrap()
    };
    let applied = cluster.on(id, applied).await.unwrap();
    (applied.leader_id.term, applied.index)
}

/// The tokens after a few more terms and writes of the only node.
async fn go_on(cluster: &Cluster, id: u64, group: u64) -> (u64, u64) {
    for _ in 0..3 {
        cluster.restart(id).await.unwrap();
        tokens(cluster, id, group).await;
    }
    tokens(cluster, id, group).await
}

#[track_caller]
fn assert_above(now: (u64, u64), earlier: (u64, u64)) {
    assert!(
        now.0 > earlier.0 && now.1 > earlier.1 && now.0.max(now.1) < 1 << 53,
        "{now:?} after {earlier:?}"
    );
}

fn cuts(cluster: &Cluster, id: u64) -> Vec<HistoryCut> {
    cluster.look(id, |node| node.history_cuts()).unwrap()
}

async fn recover(cluster: &Cluster, id: u64) {
    let recover = async {
        Survivor::open_with(Cluster::DIRECTORY, Some(&opener())).await?.found_new_cluster(None).await
    };
    try_tool(cluster, id, recover).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn tokens_rise_over_two_restores_of_one_backup_and_one_of_a_backup_of_the_restored_cluster() {
    for is_on_disk in [false, true] {
        let cluster = plans::start(1, GroupPlan::new(1, 1), is_on_disk).await;
        fill(&cluster.client(), [0, 1]).await;
        let mut bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
        for (round, cuts_then) in [1, 1, 2].into_iter().enumerate() {
            if round == 2 {
                bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
            }
            let earlier = [go_on(&cluster, 1, 0).await, go_on(&cluster, 1, 1).await];
            restore(&cluster, &bytes).await.unwrap();
            check(&cluster.client(), [0, 1]).await;
            for (group, earlier) in (0..).zip(earlier) {
                assert_above(tokens(&cluster, 1, group).await, earlier);
            }
            assert_eq!(cuts(&cluster, 1).len(), cuts_then);
            settled(&cluster, 1, |_| true).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_job_of_a_restored_leader_has_a_greater_token_also_in_the_first_version() {
    let given = Arc::new(Mutex::new(Vec::new()));
    let of_job = given.clone();
    let cluster = start(1, false, move |builder| {
        let given = of_job.clone();
        builder.first_version(ClusterVersion::FIRST).while_leader(move |leader| {
            given.lock().push(leader.token());
            async {}
        })
    })
    .await;
    fill(&cluster.client(), [0]).await;
    let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    let earlier = go_on(&cluster, 1, 0).await;
    let before = given.lock().len();
    restore(&cluster, &bytes).await.unwrap();
    assert_above(tokens(&cluster, 1, 0).await, earlier);
    let given = given.lock();
    assert!(given.len() > before && given.is_sorted_by(|a, b| a < b), "{given:?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_that_was_created_after_the_backup_is_created_again_with_greater_tokens() {
    for is_on_disk in [false, true] {
        let cluster = start(1, is_on_disk, |builder| builder).await;
        let create = async || {
            cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap()
        };
        let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
        create().await;
        let earlier = go_on(&cluster, 1, 7).await;
        restore(&cluster, &bytes).await.unwrap();
        create().await;
        assert_above(tokens(&cluster, 1, 7).await, earlier);
        assert_above(go_on(&cluster, 1, 7).await, earlier);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_watcher_that_has_seen_lost_entries_is_told_also_by_a_node_that_joins_hours_later() {
    for is_on_disk in [false, true] {
        let cluster = start(1, is_on_disk, |builder| builder).await;
        fill(&cluster.client(), [0]).await;
        let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
        let (_, lost) = tokens(&cluster, 1, 0).await;
        assert_eq!(cuts(&cluster, 1), []);
        let kept = restore(&cluster, &bytes).await.unwrap().last_log_id.index;
        let [cut] = cuts(&cluster, 1)[..] else { panic!("there is one cut") };
        assert_eq!(cut.last_kept, kept);
        tokens(&cluster, 1, 0).await;
        // Sessions expire meanwhile.
        sleep(4_000 * SECOND).await;
        tokens(&cluster, 1, 0).await;
        cluster.restart(1).await.unwrap();
        cluster.join(2).await.unwrap();
        assert_eq!(key_on(&cluster, 1, 0).await, Ok(Some(0)));
        for id in [1, 2] {
            let beyond = async |index| {
                cluster.on(id, async move |node| node.applied_beyond(index).await).await.unwrap()
            };
            assert!(
                beyond(cut.resumed_at).await.is_ok() && beyond(kept).await.is_ok() && beyond(0).await.is_ok()
            );
            for index in [kept + 1, lost] {
                assert_eq!(beyond(index).await, Err(ReadError::HistoryCut(cut)));
            }
        }
        assert_eq!(cluster.client().applied_beyond(lost).await, Err(ReadError::HistoryCut(cut)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovered_node_has_its_writes_and_greater_tokens_wherever_the_power_fails_in_its_first_start() {
    for is_on_disk in [false, true] {
        let cluster = start(3, is_on_disk, |builder| builder).await;
        cluster.client().write(Write::named(7)).await.unwrap();
        assert_eq!(key_on(&cluster, 1, 0).await, Ok(Some(7)));
        cluster.crash(1);
        tokens(&cluster, 2, 0).await;
        let earlier = tokens(&cluster, 2, 0).await;
        [2, 3].into_iter().for_each(|id| cluster.crash(id));
        recover(&cluster, 1).await;
        let (disk, dir) = (cluster.machine(1).disk().clone(), Cluster::DIRECTORY.as_ref());
        let (recovered, mut seen) = (disk.copy(dir).unwrap(), Vec::new());
        for operations in 0.. {
            cluster.crash(1);
            disk.put(dir, &recovered);
            disk.cut_power_after(operations);
            let has_started = cluster.restart(1).await.is_ok();
            cluster.crash(1);
            disk.heal();
            cluster.restart(1).await.unwrap();
            assert_eq!(key_on(&cluster, 1, 0).await, Ok(Some(7)), "after {operations} operations");
            assert_above(tokens(&cluster, 1, 0).await, earlier);
            seen.push(cuts(&cluster, 1));
            if has_started {
                break;
            }
        }
        assert!(seen.len() > 3 && seen.iter().all(|cuts| cuts.len() == 1 && *cuts == seen[0]), "{seen:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_that_is_too_old_for_a_restored_directory_does_not_keep_the_tokens_low() {
    let known = Arc::new(Mutex::new(2));
    let of_start = known.clone();
    let cluster = Cluster::new(World::new(1, Conditions::default()), [1], move |_, builder| {
        builder.serve_clients().app_version(*of_start.lock(), |_| 0)
    });
    cluster.restart(1).await.unwrap();
    tokens(&cluster, 1, 0).await;
    cluster.on(1, async |node| node.raise_app_version(None).await).await.unwrap().unwrap();
    let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    let earlier = go_on(&cluster, 1, 0).await;
    *known.lock() = 1;
    crate::group_backups::restore_files(&cluster, &bytes).await.unwrap();
    assert!(cluster.restart(1).await.is_err());
    sleep(10 * SECOND).await;
    *known.lock() = 2;
    cluster.restart(1).await.unwrap();
    assert_above(tokens(&cluster, 1, 0).await, earlier);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_goes_on_from_a_survivor_or_begins_empty_has_greater_tokens() {
    for (replicas, is_on_disk) in [(3, false), (3, true), (1, false), (1, true)] {
        let (cluster, nodes) = one_group(replicas, is_on_disk).await;
        let (survivor, lost) =
            if replicas == 1 { (None, &nodes[..1]) } else { (Some(nodes[2]), &nodes[..2]) };
        survivor.inspect(|id| cluster.crash(*id));
        for _ in 0..10 {
            tokens(&cluster, lost[0], 1).await;
        }
        let (earlier, other) = (tokens(&cluster, lost[0], 1).await, nodes[4]);
        lost.iter().for_each(|id| cluster.crash(*id));
        if let Some(id) = survivor {
            cluster.restart(id).await.unwrap();
        }
        sleep(5 * SECOND).await;
        for id in lost {
            remove(&cluster, other, *id, true).await;
        }
        order(&cluster, other, 1, true, survivor.is_none()).await;
        until_recovered(&cluster, other, 1).await;
        for id in settled(&cluster, other, |_| true).await.groups.remove(0).voters {
            assert_above(tokens(&cluster, id, 1).await, earlier);
        }
        // Those without a replica pass the request on.
        for id in nodes.iter().filter(|id| !lost.contains(id)) {
            let told = cluster.client_of([*id]).group(1).applied_beyond(earlier.1).await;
            assert!(matches!(told, Err(ReadError::HistoryCut(cut)) if cut.has_lost(earlier.1)), "{told:?}");
        }
        assert_eq!(cuts(&cluster, other), [], "the group 0 goes on");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_start_after_a_restore_waits_for_room_on_a_full_disk() {
    let cluster = start(1, false, |builder| builder).await;
    cluster.client().write(Write::named(7)).await.unwrap();
    let bytes = backup(&cluster, 1, Consistency::Linearizable).await.unwrap();
    let earlier = tokens(&cluster, 1, 0).await;
    crate::group_backups::restore_files(&cluster, &bytes).await.unwrap();
    cluster.machine(1).disk().set_full(true);
    let (started, ()) = futures::join!(cluster.restart(1), async {
        sleep(30 * SECOND).await;
        cluster.machine(1).disk().set_full(false);
    });
    started.unwrap();
    assert_eq!((key_on(&cluster, 1, 0).await, cuts(&cluster, 1).len()), (Ok(Some(7)), 1));
    assert_above(tokens(&cluster, 1, 0).await, earlier);
}
