//! A command that a voter has acknowledged is skipped only if an operator gives it up.

use openraft_adapters::simulation::sleep;
use openraft_node::recovery::{SkipError, SkipRequest, SkipState, failed_command_in, skip_command_in};
use openraft_node::{App, Consistency, GroupPlan, MembershipChange, Node, TestCluster};

use super::fragile::{Append, FAILS, Fragile, InMemory, InTables};
use super::site::{Site, eventually};
use crate::SECOND;
use crate::lost_groups::remove;
use crate::plans::{refusal, until};

/// Lets only the voter `id` apply a failing command of group 1. It acknowledges that, and then loses power.
async fn acknowledge_on<A: Fragile>(site: &Site<A>, id: u64) {
    site.deploy_fix([id]);
    site.expect_on([id], &[1]).await;
    site.lead_at(id).await;
    let write = async |node: Node<A>| node.group(1).unwrap().write(Append::One(FAILS)).await;
    site.cluster.on(id, write).await.unwrap().unwrap();
    sleep(SECOND).await;
    site.cluster.crash(id);
}

/// All voters acknowledge a command, and then get a build that fails on it.
async fn fail_in_replay(site: &Site<InMemory>) {
    site.deploy_fix(1..=3);
    site.expect_on(1..=3, &[1]).await;
    site.write(Append::One(FAILS)).await.unwrap();
    site.write(Append::One(2)).await.unwrap();
    site.expect_on(1..=3, &[1, FAILS, 2]).await;
    roll_back(site).await;
}

/// Cuts the power of all nodes, and starts them with the build that fails.
async fn roll_back(site: &Site<InMemory>) {
    for id in 1..=3 {
        site.cluster.crash(id);
        site.builds.set_fixed(id, false);
        site.cluster.launch(id);
    }
    sleep(10 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn the_plan_does_not_replace_a_silent_voter_that_a_skip_is_waiting_for() {
    let site = Site::<InTables>::start_plan_on_five(GroupPlan::new(1, 3).repair_after(30 * SECOND)).await;
    let voters = site.voters().await;
    acknowledge_on(&site, voters[0]).await;
    let log_id = site.preview(voters[1]).await.log_id;
    site.request(voters[1], log_id).await.unwrap();

    sleep(120 * SECOND).await;
    assert_eq!(site.request(voters[1], log_id).await.unwrap().state, SkipState::UnderWay);

    site.cluster.launch(voters[0]);
    sleep(10 * SECOND).await;
    site.deploy_fix(1..=5);
    let read = async || site.cluster.client().group(1).read((), Consistency::Linearizable).await;
    assert_eq!(eventually(read).await, [1, FAILS]);
}

#[tokio::test(start_paused = true)]
async fn a_command_that_fails_only_in_a_replay_is_skipped_only_if_the_loss_is_accepted() {
    let site = Site::<InMemory>::planned(1).await;
    fail_in_replay(&site).await;

    let found = site.preview(1).await;
    assert!(found.may_be_acknowledged, "{found:?}");
    assert!(refusal(site.request(1, found.log_id).await).contains("--accept-loss"));

    site.skip(1, SkipRequest::accepting_loss(found.log_id)).await;
    site.expect_on(1..=3, &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_directory_refuses_a_replayed_command_too() {
    let site = Site::<InMemory>::unsharded(1).await;
    fail_in_replay(&site).await;

    let dir = TestCluster::<InMemory>::DIRECTORY;
    let stopped = (1..=3).find(|id| site.cluster.machine(*id).program().is_none()).unwrap();
    let tool = site.cluster.machine(stopped).start();
    let found = tool.call(|| failed_command_in(dir)).unwrap().unwrap();
    let error = tool.call(|| skip_command_in(dir, found.log_id)).unwrap_err();
    assert!(matches!(error, SkipError::MayBeAcknowledged { .. }), "{error}");
    assert!(error.to_string().contains("--accept-loss"), "{error}");
    tool.kill();

    site.skip_in_directories(&[1, 2, 3]).await;
    site.expect_on(1..=3, &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_returns_with_a_failing_build_does_not_agree_to_lose_what_it_acknowledged() {
    let site = Site::<InMemory>::planned(1).await;
    acknowledge_on(&site, 3).await;
    let found = site.preview(1).await;
    assert!(!found.may_be_acknowledged, "{found:?}");
    site.request(1, found.log_id).await.unwrap();

    site.builds.set_fixed(3, false);
    site.cluster.launch(3);
    sleep(30 * SECOND).await;
    assert!(
        refusal(site.request(1, found.log_id).await).contains("On node 3, the command first failed after")
    );

    site.deploy_fix(1..=3);
    site.expect_on(1..=3, &[1, FAILS]).await;
}

#[tokio::test(start_paused = true)]
async fn a_failure_from_before_a_brief_fix_does_not_vouch_for_the_command() {
    let site = Site::<InMemory>::planned(1).await;
    site.poison(Append::One(FAILS)).await;
    assert!(!site.preview(1).await.may_be_acknowledged);
    sleep(5 * SECOND).await;

    site.deploy_fix(1..=3);
    let has_applied = |node: &Node<InMemory>| {
        let Some(group) = node.group(1) else { return false };
        let metrics = group.raft().metrics().borrow().clone();
        metrics.applied == metrics.last_log && group.peek(|state| state.query(())) == [1, FAILS]
    };
    let first = || (1..=3).find(|id| site.cluster.look(*id, has_applied).unwrap_or(false));
    until(SECOND / 1_000, || first().is_some()).await;
    let id = first().unwrap();
    roll_back(&site).await;

    let found = site.preview(id).await;
    assert!(found.may_be_acknowledged, "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_command_that_a_removed_leader_has_acknowledged_is_skipped_only_if_the_loss_is_accepted() {
    let site = Site::<InTables>::planned(1).await;
    acknowledge_on(&site, 3).await;
    let log_id = site.preview(1).await.log_id;
    site.request(1, log_id).await.unwrap();
    sleep(5 * SECOND).await;
    remove(&site.cluster, 1, 3, false).await;

    sleep(60 * SECOND).await;
    assert!(site.names_on(1, Consistency::Linearizable).await.is_err(), "it was skipped");
    assert!(refusal(site.request(1, log_id).await).contains("no longer include node 3"));
    site.skip(1, SkipRequest::accepting_loss(log_id)).await;
    site.expect_on(1..=2, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_comes_and_goes_during_a_skip_needs_consent_too() {
    let site = Site::<InTables>::unsharded(1).await;
    site.cluster.join(4).await.unwrap();
    site.expect_on([4], &[1]).await;
    let absent = site.leader().await % 3 + 1;
    let present = absent % 3 + 1;
    site.cluster.crash(absent);
    site.poison(Append::One(FAILS)).await;
    let request_everywhere = async |ids: &[u64]| {
        for _ in 0..20 {
            for id in ids {
                site.skip_if_stopped(*id).await;
            }
            sleep(SECOND).await;
        }
    };
    request_everywhere(&[present, present % 3 + 1, 4]).await;

    for change in [MembershipChange::AddVoters([4].into()), MembershipChange::RemoveVoters([4].into())] {
        let change = async move |node: Node<InTables>| node.raft_node().force_change_members(change).await;
        site.cluster.on(present, change).await.unwrap().unwrap();
    }
    site.cluster.launch(absent);
    request_everywhere(&[absent]).await;

    let found = site.preview(present).await;
    assert!(found.may_be_acknowledged && found.detail.contains("no longer include node 4"), "{found:?}");
    site.skip(present, SkipRequest::accepting_loss(found.log_id)).await;
    site.expect_on(1..=3, &[1]).await;
}
