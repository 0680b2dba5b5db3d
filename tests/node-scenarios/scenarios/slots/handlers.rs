//! What the handlers and jobs of a service with keys can rely on.

use std::collections::BTreeMap;

use openraft_node::{GroupSession, Json, Leader, Verdict};
use openraft_node_simulation::{Ledger, Write};
use parking_lot::Mutex;

use super::feeds::start_with;
use super::files::*;
use super::*;

const RESERVED_NAME: &str = "$serde_json::private::RawValue";

#[tokio::test(start_paused = true)]
async fn a_clients_text_in_a_json_map_is_stored_and_one_in_a_json_command_is_refused() {
    let cluster = start_files(3, |builder| builder.plan(GroupPlan::new(1, 3))).await;
    settled(&cluster, |_| true).await;
    let attributes = Json(Attributes::from([(RESERVED_NAME.to_owned(), "[1]".to_owned())]));
    for _ in 0..2 {
        let set = Change::SetAttribute { name: RESERVED_NAME.to_owned(), value: "[1]".to_owned() };
        cluster.client().write(set.in_dir("home")).await.unwrap();
    }
    assert_eq!(files_in(&cluster, "home").await, [("a".to_owned(), attributes.clone())]);

    // A member of release 0.5.0 could not decode this entry.
    let replace = || Change::ReplaceAttributes(attributes.clone()).in_dir("other");
    refusal(cluster.client().write(replace()).await);
    for id in 1..=3 {
        let command = replace();
        refusal(cluster.on(id, async |node| node.write(command).await).await.unwrap());
    }
    assert_eq!(files_in(&cluster, "other").await, []);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_names_no_group_is_refused_under_a_plan() {
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        let cluster = start_with(3, plan).await;
        cluster.client().write(Set::of("a", 1)).await.unwrap();
        let read = async |node: Node<Store<Registers>>| {
            let stale = Consistency::Stale;
            let group_0 = node.group(0).unwrap();
            group_0.read_with(stale, |_| Ok(())).await.unwrap();
            group_0.applied_beyond(0).await.unwrap();
            vec![
                node.read_with(stale, |_| Ok(())).await,
                node.stream(stale, |_, _| Ok(())).await.map(drop),
                node.hold_view(stale, SECOND, None).await.map(drop),
                node.applied_beyond(0).await.map(drop),
            ]
        };
        let mut results = cluster.on(1, read).await.unwrap();
        results.push(cluster.client().applied_beyond(0).await.map(drop));
        for result in results {
            match plan {
                Some(_) => assert!(matches!(result, Err(ReadError::Refused { .. })), "{result:?}"),
                None => assert_eq!(result, Ok(())),
            }
        }
        cluster.client().group(0).applied_beyond(0).await.unwrap();
        if plan.is_some() {
            cluster.client().key("a").applied_beyond(0).await.unwrap();
        }
    }
}

async fn open_for_moving_key(cluster: &Cluster, id: u64) -> GroupSession {
    let open = async |node: Node<Store<Registers>>| node.open_session_for(Key::of(moving_key())).await;
    let session = cluster.on(id, open).await.unwrap().unwrap();
    // It travels to the service's caller and back.
    serde_json::from_str(&serde_json::to_string(&session).unwrap()).unwrap()
}

async fn write_with(
    cluster: &Cluster,
    id: u64,
    session: GroupSession,
    name: u64,
) -> Result<Done, WriteError> {
    let set = Set::of(&moving_key(), name);
    cluster.on(id, async move |node| node.write_in_group_session(session, set).await).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_retry_token_gets_the_first_reply_on_every_node() {
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        // With the plan, two of the nodes have no replica of the key's group.
        let cluster = start_with(5, plan).await;
        let session = open_for_moving_key(&cluster, 1).await;
        let done = write_with(&cluster, 1, session, 1).await.unwrap();
        for id in 1..=5 {
            assert_eq!(write_with(&cluster, id, session, 1).await, Ok(done));
        }
        write_with(&cluster, 2, session.next(), 2).await.unwrap();
        let late = write_with(&cluster, 3, session, 1).await;
        assert!(matches!(late, Err(WriteError::SessionOver { .. })), "{late:?}");
        assert_eq!(names(&cluster, &moving_key()).await, [1, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_token_from_before_the_plan_still_gets_its_reply_but_writes_nothing_new() {
    let has_plan = Arc::new(AtomicBool::new(false));
    let of_start = has_plan.clone();
    let cluster = Cluster::start_on_disk(3, 1, Registers::open, move |_, builder| {
        if of_start.load(Ordering::Relaxed) { builder.plan(GroupPlan::new(1, 3)) } else { builder }
    })
    .await;
    let session = open_for_moving_key(&cluster, 1).await;
    let done = write_with(&cluster, 1, session, 1).await.unwrap();

    has_plan.store(true, Ordering::Relaxed);
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    settled(&cluster, |_| true).await;
    assert_eq!(write_with(&cluster, 2, session, 1).await, Ok(done));
    refusal(write_with(&cluster, 2, session.next(), 2).await);
}

#[tokio::test(start_paused = true)]
async fn a_retry_token_never_writes_in_another_group_than_its_own() {
    let cluster = start(3, GroupPlan::new(1, 3).keep_empty_for(5 * SECOND)).await;
    let in_group_1 = open_for_moving_key(&cluster, 1).await;
    let done = write_with(&cluster, 1, in_group_1, 1).await.unwrap();

    resize(&cluster, 2).await;
    assert_eq!(write_with(&cluster, 2, in_group_1, 1).await, Ok(done));
    let moved = write_with(&cluster, 2, in_group_1.next(), 2).await;
    assert!(matches!(moved, Err(WriteError::Moved { .. })), "{moved:?}");
    let in_group_2 = open_for_moving_key(&cluster, 3).await;
    write_with(&cluster, 3, in_group_2, 2).await.unwrap();

    // Group 2 is removed, and then another group gets its number and the key.
    for groups in [1_u16, 2] {
        resize(&cluster, groups).await;
        settled(&cluster, |plan| plan.groups.len() == usize::from(groups)).await;
        let late = write_with(&cluster, 1, in_group_2, 2).await;
        assert!(matches!(late, Err(WriteError::SessionOver { .. })), "{late:?}");
    }
    assert_eq!(names(&cluster, &moving_key()).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_job_knows_its_slots_and_reaches_the_keys_of_other_groups() {
    // For each group, its last leader's node and handle.
    let leaders = Arc::new(Mutex::new(BTreeMap::new()));
    let of_jobs = leaders.clone();
    let cluster = Cluster::start_on_disk(3, 1, Registers::open, move |id, builder| {
        let leaders = of_jobs.clone();
        builder.serve_clients().plan(GroupPlan::new(1, 3)).while_leader(move |leader: Leader<_>| {
            leaders.lock().insert(leader.group(), (id, leader));
            std::future::ready(())
        })
    })
    .await;
    until_keys_are_checked(&cluster).await;
    resize(&cluster, 2).await;
    sleep(30 * SECOND).await;

    let mut owners = settled(&cluster, |_| true).await.slots.owners();
    owners.insert(0, SlotSet::default());
    let leaders = std::mem::take(&mut *leaders.lock());
    assert_eq!(leaders.len(), 3);
    for (group, (id, leader)) in leaders {
        assert_eq!(leader.slots(), owners[&group]);
        assert_eq!(leader.owns(Key::of(moving_key())), group == 2);
        let write_and_read = async move |_| {
            leader.write_by_key(Set::of(&moving_key(), group)).await.unwrap();
            leader.read_by_key(Some(moving_key())).await.unwrap().value
        };
        assert_eq!(cluster.on(id, write_and_read).await.unwrap(), Some(group));
    }
    assert_eq!(names(&cluster, &moving_key()).await, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_job_without_keys_knows_its_slots_but_cannot_route() {
    let found = Arc::new(Mutex::new(BTreeMap::new()));
    let of_jobs = found.clone();
    let job = move |leader: Leader<Ledger>| {
        let found = of_jobs.clone();
        async move {
            let written = leader.write_by_key(Write::named(1)).await;
            found.lock().insert(leader.group(), (leader.slots(), written));
        }
    };
    let build = move |_, builder: openraft_node::NodeBuilder<_, _>| {
        builder.plan(GroupPlan::new(2, 3)).while_leader(job.clone())
    };
    let cluster = TestCluster::<Ledger>::start_with(3, 1, build).await;
    let mut owners = settled(&cluster, |_| true).await.slots.owners();
    owners.insert(0, SlotSet::default());
    sleep(30 * SECOND).await;

    let found = std::mem::take(&mut *found.lock());
    assert_eq!(found.len(), 3);
    for (group, (slots, written)) in found {
        assert_eq!(slots, owners[&group]);
        assert!(refusal(written).contains("does not define keys"));
    }
}

async fn health_of(cluster: &FilesCluster) -> openraft_node::GroupsHealth {
    cluster.on(1, async |node| node.groups_health(2 * SECOND).await).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn deadlines_that_do_not_expire_degrade_the_cluster_until_the_application_is_fixed() {
    let has_expiry = Arc::new(AtomicBool::new(false));
    let of_start = has_expiry.clone();
    let cluster = start_files(3, move |builder| {
        let builder = builder.plan(GroupPlan::new(1, 3));
        if of_start.load(Ordering::Relaxed) { builder.expiry(Command::Tick) } else { builder }
    })
    .await;
    settled(&cluster, |_| true).await;
    cluster.client().write(Change::Expire(SECOND).in_dir("short")).await.unwrap();
    cluster.client().write(Change::Expire(3_600 * SECOND).in_dir("long")).await.unwrap();
    sleep(30 * SECOND).await;
    let health = health_of(&cluster).await;
    assert_eq!(health.verdict, Some(Verdict::Degraded), "{health:?}");
    let [message] = &health.overdue[..] else { panic!("{health:?}") };
    assert!(message.contains("table \"deadlines\" are not expiring in group 1"), "{message}");

    has_expiry.store(true, Ordering::Relaxed);
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    for _ in 0..6 {
        sleep(30 * SECOND).await;
        let health = health_of(&cluster).await;
        assert_eq!(health.verdict, Some(Verdict::Healthy), "{health:?}");
    }
    assert_eq!(files_in(&cluster, "short").await, []);
}
