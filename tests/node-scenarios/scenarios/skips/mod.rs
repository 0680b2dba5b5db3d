//! Commands on which the application fails, and how an operator gets a group past them.

mod acknowledged;
mod database;
mod fragile;
mod meanwhile;
mod seeded;
mod site;

use openraft_adapters::simulation::sleep;
use openraft_adapters::system::fs;
use openraft_node::recovery::{SkipRequest, SkipState};
use openraft_node::{
    ClientSession, ClusterVersion, Consistency, GroupPlan, GroupRecovery, LogId, LostGroup, LostState, Node,
    Survivor, TestCluster,
};

use self::database::{APP_VERSION, InDatabase};
use self::fragile::{Append, FAILS, Fragile, InMemory, InTables, PANICS};
use self::site::{Site, eventually};
use crate::SECOND;
use crate::lost_groups::remove;
use crate::plans::refusal;

async fn recover_group<A: Fragile>(site: &Site<A>, id: u64, accepts_loss: bool) -> LostGroup {
    let mut request = GroupRecovery::of([site.group]);
    request.accepts_loss = accepts_loss;
    let recover = async move |node: Node<A>| node.recover_groups(request).await;
    site.cluster.on(id, recover).await.unwrap().unwrap().remove(0)
}

#[tokio::test(start_paused = true)]
async fn a_failing_command_is_blamed_on_the_application_and_nothing_advises_discarding() {
    let site = Site::<InTables>::planned(1).await;
    site.poison(Append::One(FAILS)).await;
    let found = site.preview(1).await;
    assert_eq!((&*found.command, &*found.cause), ("One(13)", "the name is unlucky"));
    assert_eq!(found.state, SkipState::Skippable);

    let reasons = (1..=3).flat_map(|id| site.cluster.look(id, |node| node.groups().list()).unwrap());
    let reason = reasons.into_iter().find(|info| info.role == "failed").unwrap().waiting_for;
    let failure = format!("TableApp::apply failed at entry {}, on the command One(13)", found.log_id);
    assert!(reason.contains(&failure), "{reason}");
    let health = site.cluster.on(1, async |node| node.groups_health(2 * SECOND).await).await.unwrap();
    let recovery = recover_group(&site, 1, true).await;
    assert_eq!(recovery.state, LostState::Refused);
    for advice in [&reason, &health.faults()[0], &recovery.detail] {
        assert!(advice.contains("group 1") && advice.contains("`raftctl skip-command 1`"), "{advice}");
        assert!(!["discard", "space", "storage"].iter().any(|word| advice.contains(word)), "{advice}");
    }

    site.cluster.client().group(2).write(Append::One(2)).await.unwrap();
    sleep(60 * SECOND).await;
    assert!(site.names_on(1, Consistency::Linearizable).await.is_err(), "nothing skips unasked");
}

#[tokio::test(start_paused = true)]
async fn no_client_is_shown_the_command_that_has_stopped_a_replica() {
    for name in [FAILS, PANICS] {
        let site = Site::<InTables>::planned(1).await;
        let leader = site.leader().await;
        let write_two = async move |node: Node<InTables>| {
            let group = node.group(1).unwrap();
            futures::join!(group.write(Append::One(name)), group.write(Append::One(2))).1
        };
        let mut errors = vec![site.cluster.on(leader, write_two).await.unwrap().unwrap_err().to_string()];
        errors.push(site.write(Append::One(3)).await.unwrap_err().to_string());
        errors.push(
            site.cluster.client().group(1).read((), Consistency::Linearizable).await.unwrap_err().to_string(),
        );
        for id in 1..=3 {
            errors.push(site.names_on(id, Consistency::Linearizable).await.unwrap_err());
        }
        for error in &errors {
            assert!(!["One(", "the name is"].iter().any(|secret| error.contains(secret)), "{error}");
        }
        let cause = if name == FAILS { "its application" } else { "a panic" };
        assert!(
            errors[0].contains(cause) && errors[0].contains("`raftctl health --cluster`"),
            "{}",
            errors[0]
        );
    }
}

async fn check_skip_in_a_planned_group<A: Fragile>(name: u64) {
    let site = Site::<A>::planned(1).await;
    let leader = site.leader().await;
    let open = async |node: Node<A>| node.group(1).unwrap().open_session().await;
    let session = ClientSession { sequence: 1, ..site.cluster.on(leader, open).await.unwrap().unwrap() };
    let retry =
        async move |node: Node<A>| node.group(1).unwrap().write_in_session(session, Append::One(name)).await;
    // These share a batch, so a failure must not take the others along.
    let write_three = async move |node: Node<A>| {
        let group = node.group(1).unwrap();
        futures::join!(group.write(Append::One(2)), retry(node.clone()), group.write(Append::One(3))).1
    };
    site.cluster.on(leader, write_three).await.unwrap().expect_err("the group stops");

    let log_id = site.preview(1).await.log_id;
    let other_entry = LogId { index: log_id.index - 1, ..log_id };
    assert!(refusal(site.request(1, other_entry).await).ends_with(&format!("is at entry {log_id}")));
    let done = site.skip(1, log_id).await;
    site.expect_on(1..=3, &[1, 2, 3]).await;
    assert!(refusal(site.cluster.on(2, retry).await.unwrap()).contains("an operator has skipped it"));
    site.write(Append::One(4)).await.unwrap();

    for id in 1..=3 {
        let [path] = &site.files(id, "set-aside-command-group-1-")[..] else {
            panic!("node {id} has no file")
        };
        assert!(done.detail.contains(path.file_name().unwrap().to_str().unwrap()), "{}", done.detail);
        let saved = site.cluster.machine(id).program().unwrap().call(|| fs::read(path)).unwrap();
        let saved: serde_json::Value = serde_json::from_slice(&saved).unwrap();
        assert_eq!(saved["command"], format!("One({name})"));
    }

    site.deploy_fix(1..=3);
    site.expect_on(1..=3, &[1, 2, 3, 4]).await;
    assert!(refusal(site.cluster.on(2, retry).await.unwrap()).contains("an operator has skipped it"));
    sleep(10 * SECOND).await;
    assert!((1..=3).all(|id| site.files(id, "failed-commands").is_empty()), "the entry is purged");
}

#[tokio::test(start_paused = true)]
async fn a_skip_keeps_all_other_writes_refuses_a_retry_and_outlasts_a_fixed_build() {
    check_skip_in_a_planned_group::<InTables>(FAILS).await;
    check_skip_in_a_planned_group::<InTables>(PANICS).await;
    check_skip_in_a_planned_group::<InMemory>(PANICS).await;
    check_skip_in_a_planned_group::<InDatabase>(FAILS).await;
}

#[tokio::test(start_paused = true)]
async fn an_own_database_replays_each_command_at_its_version_around_a_skip() {
    let site = Site::<InDatabase>::planned(1).await;
    site.write(Append::One(APP_VERSION)).await.unwrap();
    let raise = async |node: Node<InDatabase>| node.raise_app_version(None).await;
    assert_eq!(site.cluster.on(1, raise).await.unwrap().unwrap(), 1);
    sleep(5 * SECOND).await;
    site.write(Append::One(APP_VERSION)).await.unwrap();

    site.poison(Append::Bundle(vec![APP_VERSION, FAILS])).await;
    site.skip(1, site.preview(1).await.log_id).await;
    site.write(Append::One(APP_VERSION)).await.unwrap();
    site.expect_on(1..=3, &[1, 0, 1, 1]).await;
    site.deploy_fix(1..=3);
    site.expect_on(1..=3, &[1, 0, 1, 1]).await;
}

#[tokio::test(start_paused = true)]
async fn only_the_failing_writes_of_a_bundle_are_skipped() {
    let site = Site::<InTables>::planned(1).await;
    site.poison(Append::Bundle(vec![2, FAILS, 3, PANICS, 4])).await;
    site.skip(1, site.preview(1).await.log_id).await;
    site.expect_on(1..=3, &[1, 2, 3, 4]).await;
    site.deploy_fix(1..=3);
    site.expect_on(1..=3, &[1, 2, 3, 4]).await;
}

#[tokio::test(start_paused = true)]
async fn two_failing_commands_in_a_row_are_skipped_one_after_the_other() {
    let site = Site::<InTables>::planned(1).await;
    let write_both = async |node: Node<InTables>| {
        let group = node.group(1).unwrap();
        futures::join!(group.write(Append::One(FAILS)), group.write(Append::One(PANICS))).0
    };
    site.cluster.on(site.leader().await, write_both).await.unwrap().expect_err("the group stops");
    for command in ["One(13)", "One(666)"] {
        let found = site.preview(1).await;
        assert_eq!(found.command, command);
        site.skip(1, found.log_id).await;
    }
    site.expect_on(1..=3, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_command_that_a_voter_can_apply_is_not_skipped() {
    let site = Site::<InTables>::planned(1).await;
    site.cluster.crash(3);
    site.poison(Append::One(FAILS)).await;
    let log_id = site.preview(1).await.log_id;
    site.request(1, log_id).await.unwrap();
    sleep(5 * SECOND).await;

    site.deploy_fix([3]);
    let reason = eventually(async || site.request(1, log_id).await.err().ok_or("it is not refused")).await;
    assert!(reason.to_string().contains("applied on node 3"), "{reason}");
    sleep(5 * SECOND).await;
    site.deploy_fix([1, 2]);
    site.expect_on(1..=3, &[1, FAILS]).await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_has_agreed_does_not_run_the_command_even_with_a_fixed_build() {
    let site = Site::<InMemory>::planned(1).await;
    site.cluster.crash(3);
    site.poison(Append::One(PANICS)).await;
    let log_id = site.preview(1).await.log_id;
    site.request(1, log_id).await.unwrap();
    sleep(10 * SECOND).await;

    site.deploy_fix([1, 2]);
    // This is longer than the time after which a replica that applies nothing stops campaigning.
    sleep(60 * SECOND).await;
    assert_eq!(site.names_on(1, Consistency::Stale).await, Ok(vec![1]));
    site.cluster.restart(3).await.unwrap();
    site.expect_on(1..=3, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn an_absent_voter_holds_the_skip_up_until_it_is_removed() {
    let site = Site::<InTables>::planned(1).await;
    site.cluster.crash(3);
    site.poison(Append::One(FAILS)).await;
    let found = site.preview(1).await;
    assert!(found.detail.contains("voter 3, which may have applied and acknowledged"), "{}", found.detail);

    site.request(1, found.log_id).await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(site.request(1, found.log_id).await.unwrap().state, SkipState::UnderWay);
    assert!(site.names_on(1, Consistency::Linearizable).await.is_err());

    remove(&site.cluster, 1, 3, false).await;
    site.skip(1, SkipRequest::accepting_loss(found.log_id)).await;
    site.expect_on(1..=2, &[1]).await;
}

/// Group 1 has two voters, on five nodes. Returns the site, the voter that has stopped at a command, and the other voter.
async fn two_voters_of_five<A: Fragile>() -> (Site<A>, u64, u64) {
    let site = Site::<A>::start_plan_on_five(GroupPlan::new(1, 2)).await;
    let voters = site.voters().await;
    site.poison(Append::One(PANICS)).await;
    site.preview(1).await;
    let has_failed = |id: &u64| {
        site.cluster.look(*id, |node| node.groups().list().iter().any(|info| info.role == "failed")).unwrap()
    };
    let failed = voters.iter().copied().find(has_failed).unwrap();
    let other = voters.into_iter().find(|id| *id != failed).unwrap();
    (site, failed, other)
}

async fn check_skip_after_a_group_recovery<A: Fragile>() {
    let (site, survivor, lost) = two_voters_of_five::<A>().await;
    site.cluster.crash(lost);
    let log_id = site.preview(survivor).await.log_id;
    site.request(survivor, log_id).await.unwrap();
    sleep(5 * SECOND).await;
    remove(&site.cluster, survivor, lost, true).await;
    assert_eq!(recover_group(&site, survivor, true).await.state, LostState::UnderWay);

    let stuck = eventually(async || match recover_group(&site, survivor, false).await {
        found if found.detail.contains("A recovery never skips a command") => Ok(found),
        found => Err(found),
    });
    assert!(!stuck.await.detail.contains("discard"));
    let found = site.preview(survivor).await;
    assert_eq!((found.log_id, found.state), (log_id, SkipState::Skippable));
    assert!(found.detail.contains("may have applied and acknowledged it"), "{}", found.detail);
    site.skip(survivor, log_id).await;
    site.expect_on([survivor], &[1]).await;
    eventually(async || site.write(Append::One(2)).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_recovery_never_skips_but_its_survivor_can() {
    check_skip_after_a_group_recovery::<InTables>().await;
    check_skip_after_a_group_recovery::<InMemory>().await;
}

async fn check_skip_in_group_0<A: Fragile>() {
    let site = Site::<A>::unsharded(1).await;
    site.poison(Append::One(FAILS)).await;
    let down = (1..=3).find_map(|id| site.cluster.look(id, |_| ()).err()).unwrap();
    assert!(down.to_string().contains("`raftctl skip-command --dir DIR`"), "{down}");

    site.skip_in_directories(&[1, 2, 3]).await;
    site.expect_on(1..=3, &[1]).await;
    site.write(Append::One(2)).await.unwrap();
    site.builds.set_fixed(4, true);
    sleep(5 * SECOND).await;
    site.cluster.join(4).await.unwrap();
    site.expect_on([4], &[1, 2]).await;
    assert!(site.files(4, "set-aside").is_empty(), "a new member has never run the command");
}

#[tokio::test(start_paused = true)]
async fn a_service_without_groups_skips_through_its_directories() {
    check_skip_in_group_0::<InTables>().await;
    check_skip_in_group_0::<InMemory>().await;
}

#[tokio::test(start_paused = true)]
async fn the_survivor_of_a_whole_cluster_skips_through_its_directory() {
    let site = Site::<InMemory>::unsharded(1).await;
    let leader = site.leader().await;
    site.poison(Append::One(PANICS)).await;
    (1..=3).for_each(|id| site.cluster.crash(id));
    let recover = async {
        Survivor::open(TestCluster::<InMemory>::DIRECTORY)
            .await?
            .prepare(None, Vec::new())
            .await?
            .carry_out()
            .await
    };
    site.cluster.machine(leader).start().run(recover).await.unwrap().unwrap();
    let down = site.cluster.restart(leader).await.unwrap_err();
    assert!(down.to_string().contains("App::apply panicked"), "{down}");
    site.skip_in_directories(&[leader]).await;
    site.expect_on([leader], &[1]).await;
}

/// Node 4 is a learner with the fixed build. It has run the command and taken a snapshot, and the voters are about to
/// agree.
async fn with_a_learner_that_has_run_the_command<A: Fragile>() -> Site<A> {
    let site = Site::<A>::unsharded(1).await;
    site.builds.set_fixed(4, true);
    site.cluster.join(4).await.unwrap();
    site.expect_on([4], &[1]).await;
    let absent = site.leader().await % 3 + 1;
    let present: Vec<u64> = (1..=3).filter(|id| *id != absent).collect();
    site.cluster.crash(absent);
    site.poison(Append::One(FAILS)).await;
    // The voters that hold the command tell the learner that it is committed.
    eventually(async || {
        for id in &present {
            site.skip_if_stopped(*id).await;
        }
        let names = site.names_on(4, Consistency::Stale).await;
        if names == Ok(vec![1, FAILS]) { Ok(()) } else { Err(names) }
    })
    .await;
    site.cluster.on(4, async |node| node.raft().trigger().snapshot().await).await.unwrap().unwrap();
    sleep(SECOND).await;
    site.cluster.launch(absent);
    site
}

async fn check_learner_that_has_run_the_command<A: Fragile>() {
    let site = with_a_learner_that_has_run_the_command::<A>().await;
    site.skip_in_directories(&[1, 2, 3]).await;
    site.write(Append::One(2)).await.unwrap();
    let down = eventually(async || site.cluster.look(4, |_| ()).err().ok_or("it is running")).await;
    assert!(down.to_string().contains("which its group has skipped"), "{down}");

    site.cluster.partition(&[4]);
    site.cluster.restart(4).await.unwrap();
    assert!(
        site.names_on(4, Consistency::Stale).await.is_err(),
        "it serves nothing until its state is replaced"
    );
    site.cluster.heal();
    site.expect_on(1..=4, &[1, 2]).await;
    assert!(!site.files(4, "set-aside-state").is_empty());
    site.deploy_fix([4]);
    site.expect_on([4], &[1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_has_run_the_command_stops_and_replaces_its_state() {
    check_learner_that_has_run_the_command::<InTables>().await;
    check_learner_that_has_run_the_command::<InMemory>().await;
}

#[tokio::test(start_paused = true)]
async fn a_skip_needs_cluster_version_13_which_a_stopped_group_reaches_while_it_holds() {
    let plan = GroupPlan::new(2, 3);
    let site = Site::<InTables>::start(1, 1, move |_, builder| {
        builder.plan(plan).first_version(ClusterVersion::LARGE_SLOTS)
    })
    .await;
    site.poison(Append::One(FAILS)).await;
    let log_id = site.preview(1).await.log_id;
    assert!(refusal(site.request(1, log_id).await).contains("run `raftctl raise-version`"));

    site.cluster.on(1, async |node| node.raise_version(None).await).await.unwrap().unwrap();
    site.skip(1, log_id).await;
    site.expect_on(1..=3, &[1]).await;
}
