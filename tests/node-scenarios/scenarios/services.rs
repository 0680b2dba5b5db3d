//! What every service builds, with its state in memory and on disk: the leader's job, watches, a limit on the size.

use std::sync::Arc;

use openraft_adapters::simulation::sleep;
use openraft_node::{
    Consistency, Leader, Node, NodeBuilder, NodeTypes, OfApp, ReadError, WriteError, WriteErrorKind,
};
use openraft_node_simulation::{Ledger, Write, open_journal};
use parking_lot::Mutex;

use crate::{Cluster, SECOND};

type Builder = NodeBuilder<NodeTypes<Ledger>, OfApp<Ledger>>;

async fn start(is_on_disk: bool, build: impl Fn(Builder) -> Builder + Send + Sync + 'static) -> Cluster {
    let build = move |_, builder: Builder| build(builder.serve_clients());
    match is_on_disk {
        true => Cluster::start_on_disk(3, 1, open_journal, build).await,
        false => Cluster::start_with(3, 1, build).await,
    }
}

/// Notes the end of a job.
struct AtWork(Arc<Mutex<Vec<String>>>, u64);

impl Drop for AtWork {
    fn drop(&mut self) {
        self.0.lock().push(format!("end {}", self.1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_runs_in_each_term_of_each_group_and_writes_only_in_its_own() {
    for is_on_disk in [false, true] {
        let (story, leaders) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(Vec::new())));
        let (of_job, kept) = (story.clone(), leaders.clone());
        let job = move |leader: Leader<Ledger>| {
            of_job.lock().push(format!("group {}", leader.group()));
            kept.lock().push(leader.clone());
            let at_work = AtWork(of_job.clone(), leader.group());
            async move {
                let _at_work = at_work;
                leader.write(Write::named(leader.token())).await.unwrap();
                std::future::pending().await
            }
        };
        let cluster = start(is_on_disk, move |builder| builder.while_leader(job.clone())).await;
        let first = cluster.leader().await;
        for (from, to) in [(first, first % 3 + 1), (first % 3 + 1, first)] {
            sleep(SECOND).await;
            cluster.on(from, async move |node| node.transfer_leader(Some(to)).await).await.unwrap().unwrap();
        }
        sleep(SECOND).await;
        assert_eq!(*story.lock(), ["group 0", "end 0", "group 0", "end 0", "group 0"]);
        let [old, between, new] = <[_; 3]>::try_from(std::mem::take(&mut *leaders.lock())).unwrap();
        assert!(old.token() < between.token() && between.token() < new.token());
        let late = async move |_| {
            (old.write(Write::named(99)).await, old.read(0).await, new.read(0).await, new.token())
        };
        let (written, refused, read, token) = cluster.on(first, late).await.unwrap();
        assert!(
            matches!(written, Err(WriteError::NotWritten { .. })) && refused.is_err(),
            "{written:?} {refused:?}"
        );
        assert_eq!(read, Ok(Some(token)));

        cluster.on(2, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
        sleep(SECOND).await;
        cluster.on(2, async |node| node.groups().destroy(7).await).await.unwrap().unwrap();
        sleep(SECOND).await;
        assert_eq!(story.lock()[5..], ["group 7", "end 7"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_job_panics_hands_over() {
    let tokens = Arc::new(Mutex::new(Vec::new()));
    let of_job = tokens.clone();
    let job = move |leader: Leader<Ledger>| {
        of_job.lock().push(leader.token());
        let is_first = of_job.lock().len() == 1;
        async move { assert!(!is_first, "planted") }
    };
    let cluster = start(false, move |builder| builder.while_leader(job.clone())).await;
    sleep(5 * SECOND).await;
    cluster.client().write(Write::named(1)).await.unwrap();
    assert_eq!(tokens.lock().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_watch_of_a_client_waits_long_and_outlasts_a_node_that_is_cut_off_or_shut_down() {
    for (is_on_disk, is_cut_off) in [(false, true), (true, true), (true, false)] {
        let cluster = start(is_on_disk, |builder| builder).await;
        let (watcher, leader) = (cluster.client(), cluster.leader().await);
        cluster.client().write(Write::named(1)).await.unwrap();
        sleep(SECOND).await;
        let index = watcher.applied_beyond(0).await.unwrap();
        let started = cluster.world().age();
        let faults = async {
            sleep(100 * SECOND).await;
            if is_cut_off { cluster.partition(&[leader]) } else { cluster.shutdown(leader).await }
        };
        // The first entry of the next leader ends the wait.
        let (later, ()) =
            tokio::join!(async { (watcher.applied_beyond(index).await, cluster.world().age()) }, faults);
        assert!(
            later.0.as_ref().is_ok_and(|later| *later > index) && later.1 > started + 100 * SECOND,
            "{later:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_on_a_node_that_is_cut_off_ends() {
    let cluster = start(true, |builder| builder).await;
    for id in 1..=3 {
        cluster.partition(&[id]);
        let ended = cluster.on(id, async |node| node.applied_beyond(1_000).await).await.unwrap();
        assert!(matches!(ended, Err(ReadError::NotConfirmed { .. })), "{ended:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_through_a_follower_can_wait_until_that_has_applied_it() {
    for is_on_disk in [false, true] {
        let cluster = start(is_on_disk, |builder| builder).await;
        let follower = cluster.leader().await % 3 + 1;
        cluster.machine(follower).disk().stall(SECOND);
        let write = async |node: openraft_node::Node<Ledger>| {
            node.write_and_apply(Write::named(7)).await.unwrap();
            node.read(0, Consistency::Stale).await
        };
        assert_eq!(cluster.on(follower, write).await.unwrap(), Ok(Some(7)));
    }
}

/// Gives a write with ballast to the handle of the core.
async fn write_bare(cluster: &Cluster, id: u64, group: u64) -> Result<(), String> {
    let write = async move |node: Node<Ledger>| {
        let written = node.group(group).unwrap().raft().client_write(Write::filling(99, 9, 1)).await;
        written.map(drop).map_err(|error| error.to_string())
    };
    cluster.on(id, write).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_full_state_refuses_only_what_adds_data_and_shows_its_size() {
    for is_on_disk in [false, true] {
        let limited =
            |builder: Builder| builder.state_size(Ledger::size).state_limit(2_500, |write| write.size() > 0);
        let cluster = start(is_on_disk, limited).await;
        let client = cluster.client_of([cluster.leader().await % 3 + 1]);
        for key in 1..=3 {
            client.write(Write::filling(key.into(), key, 1_000)).await.unwrap();
        }
        let refused = client.write(Write::filling(4, 4, 1)).await.unwrap_err();
        assert!(
            matches!(&refused, WriteError::Refused { reason } if reason.contains("its limit is 2500")),
            "{refused}"
        );
        assert_eq!(refused.kind(), WriteErrorKind::StateLimit);
        let bare = write_bare(&cluster, cluster.leader().await, 0).await;
        assert!(bare.as_ref().is_err_and(|error| error.contains("its limit is 2500")), "{bare:?}");
        let metrics = cluster.look(cluster.leader().await, |node| node.raft_node().prometheus()).unwrap();
        assert!(
            metrics.contains("raft_state_largest_bytes 3000\n")
                && metrics.contains("raft_state_limit_bytes 2500\n")
        );
        client.write(Write::filling(5, 1, 0)).await.unwrap();
        client.write(Write::filling(6, 4, 1)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_oversized_command_is_too_large_wherever_it_is_refused() {
    const SMALL_LIMIT: u64 = 1_000;
    let cluster = Cluster::start_with(3, 1, |id, builder: Builder| {
        let limit = if id == 3 { 1 << 20 } else { SMALL_LIMIT };
        builder.serve_clients().config(move |config| config.max_proposal_bytes = limit)
    })
    .await;
    cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();

    // Node 3 forwards both. The leader reads the smaller request, and refuses the larger one by its length.
    for bytes in [1_001, 500_000] {
        for id in 1..=3 {
            let write = async move |node: Node<Ledger>| node.write(Write::filling(1, 1, bytes)).await;
            let error = cluster.on(id, write).await.unwrap().unwrap_err();
            assert_eq!(error.kind(), WriteErrorKind::TooLarge, "node {id}: {error}");

            let error = cluster.client_of([id]).write(Write::filling(1, 1, bytes)).await.unwrap_err();
            assert_eq!(error.kind(), WriteErrorKind::TooLarge, "a client of node {id}: {error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_in_memory_gets_its_handles_when_it_is_new_and_when_it_is_restored() {
    let attached = Arc::new(Mutex::new(Vec::new()));
    let of_nodes = attached.clone();
    let cluster = Cluster::start_with(1, 1, move |_, builder| {
        let attached = of_nodes.clone();
        builder.serve_clients().attach(move |state, group| attached.lock().push((group, state.size())))
    })
    .await;
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    cluster.client().write(Write::filling(1, 1, 10)).await.unwrap();
    cluster.on(1, async |node| node.raft().trigger().snapshot().await).await.unwrap().unwrap();
    sleep(SECOND).await;
    cluster.restart(1).await.unwrap();
    assert_eq!(*attached.lock(), [(0, 0), (7, 0), (0, 10), (7, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_new_command_is_refused_in_all_groups_until_every_member_knows_it_and_the_version_is_raised() {
    for is_on_disk in [false, true] {
        let old = Arc::new(Mutex::new(vec![3, 4]));
        let of_start = old.clone();
        // A write with ballast is the new command.
        let build = move |id, builder: Builder| match of_start.lock().contains(&id) {
            true => builder.serve_clients(),
            false => builder.serve_clients().app_version(2, |write| if write.size() > 0 { 2 } else { 0 }),
        };
        let cluster = match is_on_disk {
            true => Cluster::start_on_disk(3, 1, open_journal, build).await,
            false => Cluster::start_with(3, 1, build).await,
        };
        cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();
        cluster.on(2, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
        let raise =
            async |to| cluster.on(2, async move |node| node.raise_app_version(to).await).await.unwrap();
        let new_command =
            async |group| cluster.client_of([1, 2]).group(group).write(Write::filling(1, 1, 1)).await;
        for group in [0, 7] {
            let refused = new_command(group).await.unwrap_err();
            assert!(refused.to_string().contains("needs application version 2"));
            assert_eq!(refused.kind(), WriteErrorKind::AppVersionTooLow);
            assert!(
                write_bare(&cluster, 1 + group / 7, group)
                    .await
                    .unwrap_err()
                    .contains("needs application version 2")
            );
        }
        assert!(raise(None).await.unwrap_err().to_string().contains("node 3 knows versions up to 0"));
        cluster.shutdown(3).await;
        assert!(raise(None).await.unwrap_err().to_string().contains("node 3 is not responding"));

        *old.lock() = vec![4];
        cluster.restart(3).await.unwrap();
        assert_eq!((raise(None).await, raise(Some(1)).await), (Ok(2), Ok(2)));
        sleep(SECOND).await;
        for group in [0, 7] {
            new_command(group).await.unwrap();
            sleep(SECOND).await;
            assert_eq!(write_bare(&cluster, 1 + group / 7, group).await, Ok(()));
        }

        cluster.join(4).await.unwrap();
        let refused = cluster.on(4, async |node| node.ready().await).await.unwrap().unwrap_err();
        assert!(refused.to_string().contains("run the newer binary"), "{refused}");
        // The version outlasts a change of the members.
        cluster.join(5).await.unwrap();
        cluster.on(5, async |node| node.ready().await).await.unwrap().unwrap();
        sleep(5 * SECOND).await;
        old.lock().push(5);
        assert!(cluster.restart(5).await.unwrap_err().to_string().contains("only supports versions up to 0"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_raise_midway_through_an_upgrade_is_refused_although_the_leader_runs_the_older_application() {
    let build = |id, builder: Builder| builder.app_version(if id == 3 { 2 } else { 0 }, |_| 0);
    let cluster = Cluster::start_with(3, 1, build).await;
    cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();
    let refused = cluster.on(3, async |node| node.raise_app_version(None).await).await.unwrap().unwrap_err();
    let expected = "to 2: node 1 knows versions up to 0; node 2 knows versions up to 0";
    assert!(refused.to_string().contains(expected), "{refused}");
    assert_eq!(cluster.on(3, async |node| node.raise_app_version(Some(0)).await).await.unwrap(), Ok(0));
}

#[tokio::test(start_paused = true)]
async fn an_older_program_stops_when_a_version_reaches_it_that_it_does_not_know() {
    let old = Arc::new(Mutex::new(None));
    let of_start = old.clone();
    let build =
        move |id, builder: Builder| builder.app_version(u16::from(*of_start.lock() != Some(id)), |_| 0);
    let cluster = Cluster::start_with(3, 1, build).await;
    let (leader, late) = (cluster.leader().await, cluster.leader().await % 3 + 1);
    sleep(SECOND).await;
    // It answers the leader's question, and loses the entry.
    cluster.machine(late).disk().stall(10 * SECOND);
    assert_eq!(cluster.on(leader, async |node| node.raise_app_version(None).await).await.unwrap(), Ok(1));
    cluster.crash(late);
    cluster.machine(late).disk().heal();
    *old.lock() = Some(late);
    drop(cluster.restart(late).await);
    sleep(10 * SECOND).await;
    let down = cluster.look(late, |_| ()).unwrap_err().to_string();
    assert!(down.contains("run the newer binary"), "{down}");
}
