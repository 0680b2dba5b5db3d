//! One node's disk fills while the others have space.

use openraft_node::{GroupsHealth, NodeState, Verdict};
use openraft_node_simulation::Write;

use super::*;

const ROW_BYTES: usize = 30_000;

/// Unlike the other tests' commands, this one is as large as its row. Admission estimates the cost from that.
fn row(number: u64, ballast: usize) -> Set {
    Set { ballast, padding: "x".repeat(ballast), ..Set::of(&key(number), 1 + number) }
}

async fn put(cluster: &Cluster, number: u64, ballast: usize) -> Result<Done, WriteError> {
    cluster.on(1, async move |node| node.write(row(number, ballast)).await).await.unwrap()
}

/// Three nodes with one group that node 1 leads. Node 3 has `bytes` free.
async fn with_small_node_3(
    bytes: u64,
    build: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> Cluster {
    let cluster = start_with(3, build).await;
    lead_from(&cluster, 1).await;
    leave_free(&cluster, 3, bytes);
    sleep(5 * SECOND).await;
    cluster
}

async fn lead_from(cluster: &Cluster, id: u64) {
    let transfer =
        async || cluster.on(id, async move |node| node.transfer_leader(Some(id)).await).await.unwrap();
    eventually(transfer, Result::is_ok).await.unwrap();
}

/// Every write must succeed.
async fn put_rows(cluster: &Cluster, numbers: std::ops::Range<u64>, ballast: usize) {
    for number in numbers {
        put(cluster, number, ballast).await.unwrap();
        sleep(SECOND / 50).await;
    }
}

/// Puts rows until node `id` says that it is behind. Returns how many.
async fn fill_until_behind(cluster: &Cluster, id: u64) -> u64 {
    for count in (20..2_000).step_by(20) {
        put_rows(cluster, count - 20..count, ROW_BYTES).await;
        if is_waiting(cluster, id, "to catch up in") {
            return count;
        }
    }
    panic!("node {id} is never left behind");
}

fn is_waiting(cluster: &Cluster, id: u64, words: &str) -> bool {
    cluster.look(id, Node::status).unwrap().waiting_for.iter().any(|reason| reason.contains(words))
}

fn applied(cluster: &Cluster, id: u64) -> Option<u64> {
    cluster.look(id, Node::status).unwrap().applied_index
}

async fn health(cluster: &Cluster) -> GroupsHealth {
    cluster.on(1, async |node| node.raft_node().groups_health(2 * SECOND).await).await.unwrap()
}

async fn until_healthy(cluster: &Cluster) {
    eventually(async || health(cluster).await, |health| health.verdict == Some(Verdict::Healthy)).await;
}

async fn until_caught_up(cluster: &Cluster, id: u64) {
    let has_state = || !is_waiting(cluster, id, "for another member's state");
    eventually(async || applied(cluster, id) == applied(cluster, 1) && has_state(), |is_done| *is_done).await;
}

/// Space that is free or reusable when a write is admitted may be less a moment later, so half of a unit is tolerated.
fn assert_keeps_its_reserve(cluster: &Cluster, id: u64) {
    let disk = cluster.look(id, |node| node.raft_node().resources().disk).unwrap().unwrap();
    assert!(disk.free_bytes + UNIT / 2 >= disk.reserve_bytes, "node {id}: {disk:?}");
}

/// Node `id` must have each row's put, and the deletion of those before `deleted`.
async fn assert_rows_on(cluster: &Cluster, id: u64, count: u64, deleted: u64) {
    for number in 0..count {
        let read =
            cluster.on(id, async move |node| node.read(Some(key(number)), Consistency::Linearizable).await);
        let writes = read.await.unwrap().unwrap().writes.len();
        assert_eq!(writes, if number < deleted { 2 } else { 1 }, "row {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_voter_falls_behind_under_any_leader_and_catches_up_once_it_has_space() {
    let cluster = with_small_node_3(14 * MIB, |builder| builder).await;
    let count = fill_until_behind(&cluster, 3).await;
    let stopped_at = applied(&cluster, 3);
    put_rows(&cluster, count..count + 200, ROW_BYTES).await;

    let found = health(&cluster).await;
    assert_eq!(
        (found.verdict, found.bears_failures, &found.behind[..]),
        (Some(Verdict::Degraded), 0, &[3][..])
    );
    assert!(
        found.faults().iter().any(|fault| fault.contains("node 3 has no space for the latest")),
        "{found:?}"
    );
    let read =
        cluster.on(3, async |node| node.read(Some(key(0)), Consistency::Linearizable).await).await.unwrap();
    assert!(
        matches!(&read, Err(ReadError::Unavailable { reason }) if reason.contains("disk is full")),
        "{read:?}"
    );

    lead_from(&cluster, 2).await;
    sleep(10 * SECOND).await;
    assert_eq!(applied(&cluster, 3), stopped_at);
    assert_keeps_its_reserve(&cluster, 3);

    cluster.machine(3).disk().set_capacity(None);
    until_healthy(&cluster).await;
    assert_rows_on(&cluster, 3, count + 200, 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_is_behind_gets_entries_while_the_quorum_depends_on_it() {
    for is_hung in [false, true] {
        let cluster = with_small_node_3(14 * MIB, |builder| builder).await;
        let count = fill_until_behind(&cluster, 3).await;
        if is_hung {
            cluster.machine(2).disk().slow_down_syncs(600 * SECOND);
        } else {
            cluster.crash(2);
        }
        eventually(async || put(&cluster, 0, 0).await, Result::is_ok).await.unwrap();
        if !is_hung {
            assert!(refusal_of(put(&cluster, count, ROW_BYTES).await).contains("disk space on node 3"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_leader_hands_over_instead_of_using_its_reserve() {
    let cluster = with_small_node_3(14 * MIB, |builder| builder).await;
    lead_from(&cluster, 3).await;
    for number in 0..400 {
        put_rows(&cluster, number..number + 1, ROW_BYTES).await;
        assert_keeps_its_reserve(&cluster, 3);
    }
    assert_ne!(cluster.leader().await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_returns_is_not_flooded_with_more_than_it_has_space_for() {
    let cluster = with_small_node_3(14 * MIB, |builder| builder).await;
    cluster.crash(3);
    put_rows(&cluster, 0..400, ROW_BYTES).await;
    sleep(5 * SECOND).await;
    cluster.restart(3).await.unwrap();
    eventually(async || is_waiting(&cluster, 3, "to catch up in"), |is_behind| *is_behind).await;
    assert_keeps_its_reserve(&cluster, 3);
}

#[tokio::test(start_paused = true)]
async fn an_idle_voter_that_is_behind_purges_its_log_and_keeps_its_rows() {
    // With a larger unit, the log is too small to be purged for any other reason.
    let larger_unit =
        |builder: Builder| builder.sled(|options| options.segment_size_bytes = 4 * MIB as usize);
    let cluster = with_small_node_3(44 * MIB, larger_unit).await;
    let count = fill_until_behind(&cluster, 3).await;
    put_rows(&cluster, count..count + 400, ROW_BYTES).await;
    let before = log_bytes(&cluster, 3);
    assert!(before > 3 * MIB, "the log takes only {before} bytes");

    sleep(40 * SECOND).await;
    let after = log_bytes(&cluster, 3);
    assert!(after <= 3 * MIB, "the log went from {before} to {after} bytes");

    cluster.crash(3);
    cluster.machine(3).disk().set_capacity(None);
    cluster.restart(3).await.unwrap();
    until_healthy(&cluster).await;
    assert_rows_on(&cluster, 3, count + 400, 0).await;
}

/// Node 3 is behind the log, and has no space for a second state. Returns the number of rows.
async fn with_outdated_node_3() -> (Cluster, u64) {
    let cluster = with_small_node_3(26 * MIB, |builder| {
        builder.log_limit(2 * MIB).snapshot_transfers(|limits| limits.max_bytes_per_second = Some(2 * MIB))
    })
    .await;
    let count = fill_until_behind(&cluster, 3).await;
    put_rows(&cluster, count..count + 100, ROW_BYTES).await;
    (cluster, count + 100)
}

#[tokio::test(start_paused = true)]
async fn after_deletions_a_full_voter_drops_its_state_for_a_snapshot_whatever_interrupts_that() {
    for interrupted in [None, Some(3), Some(1)] {
        let (cluster, count) = with_outdated_node_3().await;
        let deleted = count * 2 / 3;
        // The snapshot comes while the deletions are still under way.
        let interrupting = async {
            eventually(async || is_waiting(&cluster, 3, "was dropped"), |is_dropped| *is_dropped).await;
            if interrupted == Some(3) {
                cluster.crash(3);
                cluster.restart(3).await.unwrap();
            } else if interrupted == Some(1) {
                lead_from(&cluster, 2).await;
            }
        };
        futures::join!(put_rows(&cluster, 0..deleted, 0), interrupting);
        until_caught_up(&cluster, 3).await;
        assert_rows_on(&cluster, 3, count, deleted).await;
        let files = cluster.machine(3).disk().files(Path::new(Cluster::DIRECTORY));
        assert!(
            files.iter().all(|(path, _)| !path.to_string_lossy().contains("set-aside")),
            "{interrupted:?}: {files:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_voter_keeps_its_state_unless_a_quorum_of_the_others_has_a_newer_one() {
    let (cluster, count) = with_outdated_node_3().await;
    cluster.crash(3);
    put_rows(&cluster, 0..count / 2, 0).await;
    sleep(10 * SECOND).await;
    cluster.crash(2);
    cluster.restart(3).await.unwrap();
    for _ in 0..150 {
        sleep(SECOND / 5).await;
        assert!(!is_waiting(&cluster, 3, "was dropped"));
    }
    cluster.restart(2).await.unwrap();
    until_caught_up(&cluster, 3).await;
    assert_rows_on(&cluster, 3, count, count / 2).await;
}

#[tokio::test(start_paused = true)]
async fn deletions_revive_a_voter_whose_in_memory_state_does_not_report_its_size() {
    let cluster = crate::Cluster::start_with(3, 1, |_, builder| {
        let builder = builder.sled(|options| options.segment_size_bytes = MIB as usize).log_limit(MIB);
        builder.serve_clients().adds_data(|write: &Write| write.size() > 0)
    })
    .await;
    let full = cluster.leader().await % 3 + 1;
    leave_free(&cluster, full, 9 * MIB);
    sleep(5 * SECOND).await;
    let client = cluster.client();
    for key in 0..200 {
        client.write(Write::filling(1 + u64::from(key), key, ROW_BYTES)).await.unwrap();
        sleep(SECOND / 20).await;
    }
    let behind = async || {
        let health = cluster.on(full, async |node| node.raft_node().groups_health(2 * SECOND).await);
        health.await.unwrap().behind
    };
    assert_eq!(behind().await, [full]);

    for key in 0..190 {
        client.write(Write::filling(1_000 + u64::from(key), key, 0)).await.unwrap();
    }
    eventually(behind, Vec::is_empty).await;
    assert_eq!(crate::on_disk::key_on(&cluster, full, 189).await, Ok(Some(1_189)));
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_is_behind_can_be_removed_without_a_flood_but_one_that_the_quorum_needs_cannot() {
    let cluster = with_small_node_3(14 * MIB, |builder| builder).await;
    let count = fill_until_behind(&cluster, 3).await;
    put_rows(&cluster, count..count + 200, ROW_BYTES).await;
    let refusal = cluster.on(1, async |node| node.remove_member(2).await).await.unwrap().unwrap_err();
    assert!(refusal.to_string().contains("no quorum without node 3"), "{refusal}");

    cluster.on(1, async |node| node.remove_member(3).await).await.unwrap().unwrap();
    eventually(async || cluster.look(3, Node::status).unwrap().role, |role| role == "removed").await;
    assert_keeps_its_reserve(&cluster, 3);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_two_groups_stays_behind_in_both_and_still_follows_the_plan() {
    let cluster = planned(5, 2, |builder| builder).await;
    let plan = settled(&cluster, |_| true).await;
    let full = *plan.groups[0].voters.iter().find(|id| plan.groups[1].voters.contains(id)).unwrap();
    cluster.ids().into_iter().for_each(|id| leave_free(&cluster, id, 20 * MIB));
    let client = cluster.client();
    let write = async |number, ballast| client.write(row(number, ballast)).await;
    let mut count = 0;
    while write(count, ROW_BYTES).await.is_ok() {
        count += 1;
        sleep(SECOND / 50).await;
    }
    eventually(async || is_waiting(&cluster, full, "to catch up in groups 1, 2"), |is_behind| *is_behind)
        .await;
    cluster.ids().into_iter().for_each(|id| assert_keeps_its_reserve(&cluster, id));
    // Reads are served by the other replicas, and the plan is read on this node.
    cluster
        .on(full, async |node| node.read(Some(key(0)), Consistency::Linearizable).await)
        .await
        .unwrap()
        .unwrap();
    cluster.on(full, async |node| node.resize_progress().await).await.unwrap().unwrap();

    for number in 0..count * 2 / 3 {
        write(number, 0).await.unwrap();
    }
    until_healthy(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn the_plan_moves_replicas_off_a_node_before_it_is_full_and_not_back() {
    let plan = GroupPlan::new(4, 3).balance_small_loads(5 * SECOND, 64 * MIB, 100);
    let cluster = start_with(4, move |builder| builder.plan(plan)).await;
    until_keys_are_checked(&cluster).await;
    load(&cluster).await;
    // The log returns its space meanwhile.
    sleep(70 * SECOND).await;
    let disk = cluster.look(4, |node| node.raft_node().resources().disk).unwrap().unwrap();
    leave_free(&cluster, 4, disk.reserve_bytes + UNIT / 8);

    let replicas = async || cluster.look(4, |node| node.groups().list().len()).unwrap();
    let mut fewest = eventually(replicas, |count| *count < 3).await;
    for _ in 0..60 {
        sleep(SECOND).await;
        assert!(replicas().await <= fewest);
        fewest = replicas().await;
    }
    until_healthy(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_another_program_has_filled_is_drained() {
    for ballast in [ROW_BYTES, 1] {
        let cluster = planned(4, 4, |builder| builder).await;
        put_rows(&cluster, 0..100, ballast).await;
        sleep(70 * SECOND).await;
        for number in 0..3 {
            leave_free(&cluster, 4, UNIT / 8);
            put(&cluster, number, 0).await.unwrap();
            sleep(3 * SECOND).await;
        }
        let drain = async || cluster.on(1, async |node| node.drain(4).await).await.unwrap();
        eventually(drain, |drain| drain.as_ref().is_ok_and(|drain| drain.state == NodeState::Drained))
            .await
            .unwrap();
        let states = async || cluster.machine(4).disk().files(&file("app-states"));
        eventually(states, |files| files.iter().all(|(path, _)| path.starts_with(file("app-states/0"))))
            .await;
    }
}

async fn rebuild(cluster: &Cluster, id: u64) -> Result<(), WriteError> {
    cluster.on(id, async |node| node.raft_node().rebuild_state(0).await).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_file_that_cannot_be_rewritten_gives_back_its_space_after_the_advised_rebuild() {
    let cluster = start_with(3, |builder| builder.log_limit(2 * MIB)).await;
    put_rows(&cluster, 0..600, ROW_BYTES).await;
    put_rows(&cluster, 0..300, 0).await;
    sleep(70 * SECOND).await;
    leave_free(&cluster, 3, 2 * UNIT);
    let is_advised = async || is_waiting(&cluster, 3, "`raftctl rebuild-state 0 --node 3`");
    eventually(is_advised, |is_advised| *is_advised).await;

    lead_from(&cluster, 1).await;
    rebuild(&cluster, 3).await.unwrap();
    eventually(async || is_waiting(&cluster, 3, "was dropped"), |is_dropped| !is_dropped).await;
    assert_rows_on(&cluster, 3, 600, 300).await;
    assert!(!is_advised().await);
    assert!(cluster.look(3, Node::status).unwrap().disk.unwrap().free_bytes > 2 * UNIT + 6 * MIB);
}

#[tokio::test(start_paused = true)]
async fn rebuilds_never_leave_fewer_states_than_a_quorum() {
    let cluster = start_with(3, |builder| builder).await;
    put_rows(&cluster, 0..20, ROW_BYTES).await;
    let results = futures::future::join_all([1, 2, 3].map(|id| rebuild(&cluster, id))).await;
    assert!(results.iter().filter(|result| result.is_ok()).count() <= 1, "{results:?}");
    sleep(10 * SECOND).await;

    lead_from(&cluster, 1).await;
    cluster.crash(2);
    assert!(refusal_of(rebuild(&cluster, 3).await).contains("there is none on node 2"));
    cluster.restart(2).await.unwrap();
    until_healthy(&cluster).await;
    rebuild(&cluster, 1).await.unwrap();
    eventually(async || is_waiting(&cluster, 1, "was dropped"), |is_dropped| !is_dropped).await;
    assert_rows_on(&cluster, 1, 20, 0).await;
}
