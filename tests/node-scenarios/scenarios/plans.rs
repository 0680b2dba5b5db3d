//! Clusters whose plan places the groups.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft_adapters::simulation::sleep;
use openraft_node::{
    Client, ClusterVersion, Consistency, GroupError, GroupPlan, GroupsHealth, NodeState, PlanStatus, SlotMap,
    WriteError, slot_of,
};
use openraft_node_simulation::{Ledger, Write, open_journal};

use crate::{Cluster, SECOND};

pub(crate) async fn start(nodes: u64, plan: GroupPlan, is_on_disk: bool) -> Cluster {
    let cluster = match is_on_disk {
        true => {
            Cluster::start_on_disk(nodes, 1, open_journal, move |_, builder| {
                builder.serve_clients().plan(plan)
            })
            .await
        }
        false => Cluster::start_with(nodes, 1, move |_, builder| builder.serve_clients().plan(plan)).await,
    };
    settled(&cluster, 1, |_| true).await;
    cluster
}

/// Waits until node `id` has a plan in which nothing moves, and that `is_right`.
pub(crate) async fn settled(
    cluster: &Cluster,
    id: u64,
    is_right: impl Fn(&PlanStatus) -> bool,
) -> PlanStatus {
    let plan = || cluster.look(id, |node| node.raft_node().plan()).unwrap();
    for _ in 0..300 {
        sleep(SECOND).await;
        if let Some(plan) =
            plan().filter(|plan| plan.groups.iter().all(|group| group.is_settled) && is_right(plan))
        {
            return plan;
        }
    }
    panic!("the plan does not get there: {:?}", plan());
}

/// Looks every `pause`, for a minute.
pub(crate) async fn until(pause: Duration, holds: impl Fn() -> bool) {
    let mut left = 60 * SECOND;
    while !holds() {
        left = left.checked_sub(pause).expect("it happens within a minute");
        sleep(pause).await;
    }
}

pub(crate) fn groups_on(plan: &PlanStatus, id: u64) -> Vec<u64> {
    plan.groups.iter().filter(|group| group.voters.contains(&id)).map(|group| group.group).collect()
}

/// Writes its number to each group.
pub(crate) async fn fill(client: &Client<Ledger>, groups: impl IntoIterator<Item = u64>) {
    for group in groups {
        client.group(group).write(Write::named(group)).await.unwrap();
    }
}

pub(crate) async fn check(client: &Client<Ledger>, groups: impl IntoIterator<Item = u64>) {
    for group in groups {
        assert_eq!(client.group(group).read(0, Consistency::Linearizable).await, Ok(Some(group)));
    }
}

pub(crate) async fn health(cluster: &Cluster, id: u64) -> GroupsHealth {
    cluster.on(id, async |node| node.raft_node().groups_health(2 * SECOND).await).await.unwrap()
}

pub(crate) fn refusal<T: std::fmt::Debug>(result: Result<T, WriteError>) -> String {
    let Err(WriteError::Refused { reason }) = result else { panic!("{result:?}") };
    reason
}

#[tokio::test(start_paused = true)]
async fn the_groups_are_spread_and_a_key_finds_its_own_through_any_node() {
    for is_on_disk in [false, true] {
        let cluster = start(5, GroupPlan::new(10, 3), is_on_disk).await;
        let plan = settled(&cluster, 1, |plan| (1..=5).all(|id| groups_on(plan, id).len() == 6)).await;
        let (client, mut reached) = (cluster.client_of([1]), BTreeSet::new());
        assert_eq!(client.slots().await, Ok(SlotMap::even(10)));
        for name in 1..=40 {
            let key = format!("key {name}");
            client.key(&key).write(Write::named(name)).await.unwrap();
            let group = plan.slots.group_of(slot_of(key.as_bytes()));
            let holder = plan.groups[group as usize - 1].voters[0];
            let read = async move |node: openraft_node::Node<Ledger>| {
                node.group(group).unwrap().read(0, Default::default()).await
            };
            assert_eq!(cluster.on(holder, read).await, Ok(Ok(Some(name))));
            assert_eq!(cluster.client_of([2]).key(&key).read(0, Default::default()).await, Ok(Some(name)));
            reached.insert(group);
        }
        assert_eq!(reached.len(), 10);
    }
}

#[tokio::test(start_paused = true)]
async fn the_program_keeps_its_own_groups_and_cannot_touch_those_of_the_plan() {
    let cluster = start(4, GroupPlan::new(4, 3), false).await;
    let plan = settled(&cluster, 1, |_| true).await;
    let (held, other) =
        (groups_on(&plan, 1)[0], (1..=4).find(|group| !groups_on(&plan, 1).contains(group)).unwrap());
    let calls = async move |node: openraft_node::Node<Ledger>| {
        let groups = node.groups();
        assert!(groups.lead(held).await.is_ok() && groups.lead(5).await.is_ok());
        let joined = groups.join(other, Vec::<String>::new()).await.map(drop);
        [groups.lead(other).await.map(drop), joined, groups.leave(held).await, groups.destroy(held).await]
    };
    for result in cluster.on(1, calls).await.unwrap() {
        assert!(
            matches!(&result, Err(GroupError::Refused { reason, .. }) if reason.contains("1 to 4")),
            "{result:?}"
        );
    }
    let drain = cluster.on(2, async |node| node.raft_node().drain(1).await).await.unwrap();
    assert!(refusal(drain).contains("group 5, outside the plan"));
}

#[tokio::test(start_paused = true)]
async fn a_plan_waits_for_the_version_and_takes_over_no_group_and_says_so() {
    let has_plan = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let of_build = has_plan.clone();
    let cluster = Cluster::start_with(1, 1, move |_, builder| {
        let builder = builder.serve_clients().first_version(ClusterVersion::STREAMS);
        if of_build.load(std::sync::atomic::Ordering::Relaxed) {
            builder.plan(GroupPlan::new(4, 3))
        } else {
            builder
        }
    })
    .await;
    assert!(refusal(cluster.client().key("a").write(Write::named(1)).await).contains("without a plan"));
    cluster.on(1, async |node| node.groups().lead(3).await.map(drop)).await.unwrap().unwrap();
    fill(&cluster.client(), [3]).await;
    has_plan.store(true, std::sync::atomic::Ordering::Relaxed);
    cluster.restart(1).await.unwrap();
    for words in ["raise-version", "the application created group 3 itself"] {
        sleep(10 * SECOND).await;
        let waiting = cluster.look(1, |node| node.status().waiting_for.join("; ")).unwrap();
        assert!(waiting.contains(words), "{waiting}");
        cluster.on(1, async |node| node.raft_node().raise_version(None).await).await.unwrap().unwrap();
    }
    check(&cluster.client(), [3]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_an_impossible_plan_or_zone_does_not_start() {
    for (groups, replicas, zone) in [(0, 3, "a"), (16_385, 3, "a"), (4, 0, "a"), (4, 10, "a"), (4, 3, "")] {
        let world = openraft_adapters::simulation::World::new(1, Default::default());
        let cluster = Cluster::new(world, [1], move |_, builder| {
            builder.plan(GroupPlan::new(groups, replicas)).zone(zone)
        });
        assert!(cluster.restart(1).await.unwrap_err().to_string().contains("needs 1 to"));
    }
}

#[tokio::test(start_paused = true)]
async fn every_machine_is_replaced_by_join_drain_and_remove() {
    let cluster = start(3, GroupPlan::new(6, 3), false).await;
    fill(&cluster.client(), 1..=6).await;
    assert!(
        refusal(cluster.on(2, async |node| node.raft_node().drain(1).await).await.unwrap())
            .contains("nowhere to move")
    );
    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        cluster.join(new).await.unwrap();
        settled(&cluster, new, |plan| !groups_on(plan, new).is_empty()).await;
        let remove = async || cluster.on(new, async move |node| node.remove_member(old).await).await.unwrap();
        assert!(refusal(remove().await).contains(&format!("run `raftctl drain {old}` first")));
        while cluster
            .on(new, async move |node| node.raft_node().drain(old).await)
            .await
            .unwrap()
            .unwrap()
            .state
            != NodeState::Drained
        {
            assert!(cluster.world().age() < 600 * SECOND, "the drain does not end");
            sleep(SECOND).await;
        }
        let replicas = cluster.look(old, |node| node.groups().list()).unwrap();
        // A removed replica stops just before it is deleted.
        let is_leaving = |role: &str| ["removed", "stopped", "changing"].contains(&role);
        assert!(
            replicas.iter().all(|info| is_leaving(&info.role) && !info.voters.contains(&old)),
            "{replicas:?}"
        );
        remove().await.unwrap();
        cluster.crash(old);
    }
    check(&cluster.client_of([6]), 1..=6).await;
    let health = cluster.on(4, async |node| node.raft_node().groups_health(SECOND).await).await.unwrap();
    assert_eq!((health.groups, health.faults()), (6, Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_replaced_node_gets_its_groups_back() {
    let cluster = start(5, GroupPlan::new(10, 3), true).await;
    let before = settled(&cluster, 1, |plan| groups_on(plan, 2).len() == 6).await;
    fill(&cluster.client(), 1..=10).await;
    cluster.crash(2);
    cluster.machine(2).disk().remove(Cluster::DIRECTORY.as_ref());
    cluster.on(1, async |node| node.raft_node().replace_member(2, None).await).await.unwrap().unwrap();
    cluster.join(2).await.unwrap();
    let after = settled(&cluster, 1, |plan| groups_on(plan, 2).len() == 6).await;
    assert_eq!(after, before);
    for group in groups_on(&after, 2) {
        let read =
            cluster.on(2, async move |node| node.group(group).unwrap().read(0, Default::default()).await);
        assert_eq!(read.await, Ok(Ok(Some(group))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_only_replica_is_lost_is_reported_and_never_made_anew() {
    let cluster = start(3, GroupPlan::new(3, 1).repair_after(5 * SECOND), false).await;
    fill(&cluster.client(), 1..=3).await;
    let lost = groups_on(&settled(&cluster, 1, |_| true).await, 2);
    cluster.crash(2);
    cluster.machine(2).disk().remove(Cluster::DIRECTORY.as_ref());
    let mut how = openraft_node::Removal::of(2);
    assert!(
        refusal(cluster.on(1, async move |node| node.raft_node().remove(how).await).await.unwrap())
            .contains("--despite-groups")
    );
    how.despite_groups = true;
    cluster.on(1, async move |node| node.raft_node().remove(how).await).await.unwrap().unwrap();
    cluster.join(2).await.unwrap();
    sleep(120 * SECOND).await;
    let health = cluster.on(1, async |node| node.raft_node().groups_health(SECOND).await).await.unwrap();
    assert_eq!((health.groups, &health.leaderless), (3, &lost));
    let written = cluster.client().group(lost[0]).write(Write::named(9)).await;
    assert!(matches!(written, Err(WriteError::NotWritten { .. })), "{written:?}");
}

#[tokio::test(start_paused = true)]
async fn a_running_node_with_the_only_replica_of_a_group_must_be_drained_even_despite_groups() {
    let cluster = start(4, GroupPlan::new(4, 1), false).await;
    let held = groups_on(&settled(&cluster, 1, |plan| groups_on(plan, 2).len() == 1).await, 2);
    fill(&cluster.client(), 1..=4).await;
    let mut how = openraft_node::Removal::of(2);
    how.despite_groups = true;
    let remove = async || cluster.on(1, async move |node| node.raft_node().remove(how).await).await.unwrap();
    let removed = remove().await;
    sleep(60 * SECOND).await;
    let plan = cluster.look(1, |node| node.raft_node().plan()).unwrap().unwrap();
    let on_node = cluster.look(2, |node| node.groups().list());
    assert!(plan.groups.iter().all(|group| group.voters.len() == 1), "{plan:?} {on_node:?}");
    let reason = refusal(removed);
    assert!(reason.contains(&format!("group {}", held[0])) && reason.contains("raftctl drain 2"), "{reason}");

    cluster.on(1, async |node| node.raft_node().drain(2).await).await.unwrap().unwrap();
    settled(&cluster, 1, |plan| groups_on(plan, 2).is_empty()).await;
    remove().await.unwrap();
    cluster.crash(2);
    check(&cluster.client_of([1]), 1..=4).await;
}

#[tokio::test(start_paused = true)]
async fn groups_serve_without_the_group_0_also_after_a_restart() {
    let cluster = start(7, GroupPlan::new(7, 3), false).await;
    fill(&cluster.client(), 1..=7).await;
    let plan = settled(&cluster, 1, |_| true).await;
    let voters =
        cluster.look(1, |node| node.raft().metrics().borrow().membership.membership.voter_ids()).unwrap();
    assert_eq!(voters.len(), 5);
    let lost = Vec::from_iter(voters.into_iter().take(3));
    let left = Vec::from_iter((1..=7).filter(|id| !lost.contains(id)));
    (1..=7).for_each(|id| cluster.crash(id));
    for id in &left {
        cluster.restart(*id).await.unwrap();
    }
    let has_majority = |voters: &[u64]| voters.iter().filter(|id| left.contains(id)).count() >= 2;
    let served = Vec::from_iter(
        plan.groups.iter().filter(|group| has_majority(&group.voters)).map(|group| group.group),
    );
    assert!(!served.is_empty());
    check(&cluster.client_of(left), served).await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_node_costs_a_client_one_short_try_for_all_groups() {
    let cluster = start(5, GroupPlan::new(10, 3), false).await;
    let (client, through_one) = (cluster.client(), cluster.client_of([2]));
    fill(&client, 1..=10).await;
    cluster.machine(1).program().unwrap().pause();
    let time_of = async |client: &Client<Ledger>| {
        let begun = cluster.world().age();
        fill(client, 1..=10).await;
        check(client, 1..=10).await;
        cluster.world().age() - begun
    };
    // This is virtual time. The first calls also wait for the elections in the groups that the node has led.
    let times = [time_of(&client).await, time_of(&through_one).await, time_of(&cluster.client()).await];
    assert!(
        times[0] < 6 * SECOND && times[1..].iter().all(|time| *time < Duration::from_millis(3_000)),
        "{times:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn no_group_admits_a_node_that_the_cluster_has_removed() {
    let cluster = Cluster::start(3, 1).await;
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    // A node that knows no leader would admit anybody.
    cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();
    cluster.on(1, async |node| node.remove_member(3).await).await.unwrap().unwrap();
    let first = cluster.address(1).to_string();
    let join = async |node: openraft_node::Node<Ledger>| {
        let joined =
            openraft_adapters::Env::tokio().timeout(20 * SECOND, node.groups().join(7, [first])).await;
        (joined.is_ok(), node.groups().list().remove(0).waiting_for)
    };
    let (has_ended, waiting) = cluster.on(3, join).await.unwrap();
    assert!(!has_ended && waiting.contains("node 3 is not a member of the cluster"), "{waiting}");
}

#[tokio::test(start_paused = true)]
async fn a_request_is_not_passed_on_to_another_cluster_at_the_address_of_a_member() {
    let cluster = start(2, GroupPlan::new(2, 1), false).await;
    let group = groups_on(&settled(&cluster, 1, |_| true).await, 2)[0];
    let other = Cluster::new(cluster.world().clone(), [2], |_, builder| {
        builder.serve_clients().plan(GroupPlan::new(2, 1))
    });
    other.restart(2).await.unwrap();
    fill(&other.client(), [group]).await;
    cluster.world().lines().redirect(cluster.address(1).ip(), cluster.address(2), other.address(2));
    cluster.crash(2);
    let written = cluster.client_of([1]).group(group).write(Write::named(9)).await;
    assert!(
        matches!(&written, Err(WriteError::NotWritten { reason }) if reason.contains("another cluster")),
        "{written:?}"
    );
    check(&other.client(), [group]).await;
}

#[tokio::test(start_paused = true)]
async fn watchers_of_a_group_on_another_node_delay_no_write() {
    let cluster = start(2, GroupPlan::new(2, 1), false).await;
    let group = groups_on(&settled(&cluster, 1, |_| true).await, 2)[0];
    let watchers = Vec::from_iter((0..4).map(|_| cluster.client_of([1]).group(group).within(600 * SECOND)));
    let watching =
        futures::future::join_all((0..400).map(|number| watchers[number % 4].applied_beyond(1 << 40)));
    let writing = async {
        sleep(SECOND).await;
        fill(&cluster.client_of([1]).within(2 * SECOND), [group]).await;
    };
    tokio::select! {
        biased;
        ended = watching => panic!("{:?}", ended[0]),
        () = writing => {}
    }
}

/// A replica that has got entries, and has not recorded the answer to its request.
fn is_half_joined(node: &openraft_node::Node<Ledger>) -> bool {
    let mut replicas = (1..=4).filter_map(|group| node.raft_node().groups()?.replica(group));
    replicas.any(|replica| replica.group_id.is_none() && replica.raft.is_initialized())
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_away_from_the_middle_of_a_join_gets_its_share_later() {
    let cluster = start(3, GroupPlan::new(4, 3).repair_after(5 * SECOND), false).await;
    cluster.join(4).await.unwrap();
    // The entries arrive while the answer is being recorded.
    cluster.machine(4).disk().slow_down_syncs(SECOND / 10);
    while !cluster.look(4, is_half_joined).unwrap() {
        assert!(cluster.world().age() < 30 * SECOND, "no replica has got its log before the answer");
        sleep(SECOND / 1_000).await;
    }
    cluster.partition(&[4]);
    cluster.machine(4).disk().heal();
    settled(&cluster, 1, |plan| groups_on(plan, 4).is_empty()).await;
    cluster.heal();
    settled(&cluster, 1, |plan| groups_on(plan, 4).len() == 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_wanted_node_that_the_program_has_made_a_learner_votes_again() {
    let cluster = start(3, GroupPlan::new(1, 3), false).await;
    let leader = cluster.look(1, |node| node.groups().list()[0].leader).unwrap().unwrap();
    until(SECOND / 10, || cluster.look(leader, |node| node.group(1).is_some()) == Ok(true)).await;
    let demote = async move |node: openraft_node::Node<Ledger>| {
        let change = openraft_node::MembershipChange::ReplaceVoters([leader].into());
        node.group(1).unwrap().raft().change_membership(change).await.is_ok()
    };
    assert_eq!(cluster.on(leader, demote).await, Ok(true));
    sleep(10 * SECOND).await;
    assert_eq!(cluster.look(leader, |node| node.groups().list().remove(0).voters), Ok(vec![1, 2, 3]));
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_catches_up_after_the_cluster_has_removed_its_node_gets_no_vote() {
    let cluster = start(3, GroupPlan::new(1, 4), false).await;
    let leader = cluster.look(1, |node| node.groups().list()[0].leader).unwrap().unwrap();
    let group = || cluster.look(leader, |node| node.groups().list().remove(0)).unwrap();
    cluster.join(4).await.unwrap();
    cluster.machine(4).disk().slow_down_syncs(SECOND / 50);
    until(SECOND / 1_000, || group().learners == [4]).await;
    crate::lost_groups::remove(&cluster, leader, 4, true).await;
    assert_eq!(group().voters, [1, 2, 3], "it had not caught up yet");
    for _ in 0..1_000 {
        sleep(SECOND / 200).await;
        assert_eq!(group().voters, [1, 2, 3]);
    }
    assert!(group().learners.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_learner_takes_over_from_an_only_voter_whose_node_the_cluster_has_removed() {
    let cluster = start(3, GroupPlan::new(1, 1), false).await;
    fill(&cluster.client(), [1]).await;
    let old = *settled(&cluster, 1, |_| true).await.groups[0].voters.first().unwrap();
    let (asked, group) = (old % 3 + 1, || cluster.look(old, |node| node.groups().list().remove(0)).unwrap());
    cluster.on(asked, async move |node| node.raft_node().drain(old).await).await.unwrap().unwrap();
    until(SECOND / 1_000, || !group().learners.is_empty()).await;
    crate::lost_groups::remove(&cluster, asked, old, true).await;
    assert_eq!(group().voters, [old], "the learner had no vote yet");
    settled(&cluster, asked, |plan| groups_on(plan, old).is_empty()).await;
    cluster.crash(old);
    check(&cluster.client_of([asked]), [1]).await;
}

/// The leader decides to remove a voter, and then waits for a slow member. Meanwhile the members change.
#[tokio::test(start_paused = true)]
async fn a_removal_that_was_decided_for_other_members_is_not_carried_out() {
    for delay in (1..5).map(|halves| halves * SECOND / 2) {
        let cluster = start(4, GroupPlan::new(1, 3), false).await;
        let voters = settled(&cluster, 1, |_| true).await.groups.remove(0).voters;
        let successor = (1..=4).find(|id| !voters.contains(id)).unwrap();
        let leader = cluster.look(voters[0], |node| node.groups().list()[0].leader).unwrap().unwrap();
        let mut others: Vec<u64> = voters.iter().copied().filter(|id| *id != leader).collect();
        // With a slow leader of the group 0, nothing would be decided.
        let of_the_plan = cluster.leader().await;
        others.sort_by_key(|id| *id == of_the_plan);
        let (slow, drained) = (others[0], others[1]);
        cluster.on(leader, async move |node| node.raft_node().drain(drained).await).await.unwrap().unwrap();
        let voters_now = || cluster.look(leader, |node| node.groups().list().remove(0).voters).unwrap();
        until(SECOND / 1_000, || voters_now().contains(&successor)).await;
        cluster.machine(slow).disk().stall(delay + SECOND / 5);
        sleep(delay).await;
        let demote = async move |node: openraft_node::Node<Ledger>| {
            let change = openraft_node::MembershipChange::ReplaceVoters(voters.into_iter().collect());
            node.group(1).unwrap().raft().change_membership(change).await.is_ok()
        };
        // This fails if the removal has come first.
        let _ = cluster.on(leader, demote).await;
        for _ in 0..1_000 {
            assert!(voters_now().len() >= 3, "after {delay:?}: {:?}", voters_now());
            sleep(SECOND / 100).await;
        }
        assert!(!voters_now().contains(&drained));
    }
}
