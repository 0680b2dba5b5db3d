//! A replica whose state differs from the others: who is named, and what a fence does. Each story is told for a state in
//! memory and for one on disk.

use openraft_adapters::simulation::{Conditions, World, sleep};
use openraft_adapters::system::fs::{self, File, Open};
use openraft_node::{
    Consistency, Examination, GroupPlan, GroupsHealth, ReadError, Survivor, Verdict, serde_json,
};
use openraft_node_simulation::{FLAWS, Ledger, Write, open_journal, spoil_next_write};

use crate::lost_groups::{has_set_aside, order, remove, until_recovered};
use crate::plans::settled;
use crate::tools::{key_on, opener, try_tool};
use crate::{Cluster, SECOND, file};

const KINDS: [bool; 2] = [false, true];

async fn start(is_on_disk: bool, fences: bool) -> Cluster {
    let build = move |_, node: openraft_node::NodeBuilder<_, openraft_node::OfApp<Ledger>>| {
        let node = node.serve_clients().state_hash(Ledger::hash).compare_states_every(SECOND);
        if fences { node.fence_differing_states() } else { node }
    };
    match is_on_disk {
        true => Cluster::start_on_disk(3, 1, open_journal, build).await,
        false => Cluster::start_with(3, 1, build).await,
    }
}

/// The leader, and then the two others.
async fn roles(cluster: &Cluster) -> [u64; 3] {
    let leader = cluster.leader().await;
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

/// Node `id` applies the write `name` in another way than the others.
async fn spoil(cluster: &Cluster, id: u64, name: u64) {
    cluster.look(id, |_| spoil_next_write()).unwrap();
    cluster.client().write(Write::named(name)).await.unwrap();
}

async fn read(cluster: &Cluster, id: u64, group: u64, key: u8) -> Result<Option<u64>, ReadError> {
    cluster
        .on(id, async move |node| node.group(group).unwrap().read(key, Consistency::Stale).await)
        .await
        .unwrap()
}

async fn health(cluster: &Cluster, id: u64) -> GroupsHealth {
    cluster.on(id, async |node| node.raft_node().groups_health(SECOND).await).await.unwrap()
}

fn gauge(cluster: &Cluster, id: u64, name: &str) -> u64 {
    let shown = cluster.look(id, |node| node.raft_node().prometheus()).unwrap();
    shown.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap()
}

/// How many states of `group` the node has moved aside.
fn kept(cluster: &Cluster, id: u64, group: u64) -> usize {
    let has_files = |count: &u32| {
        let files = cluster.machine(id).disk().files(&file(&format!("set-aside-state-{group}-{count}")));
        files.iter().any(|(_, bytes)| *bytes > 0)
    };
    (1..).take_while(has_files).count()
}

/// Ends node `id`, and returns whether `doctor` finds a fenced state in this subdirectory of it.
async fn is_fenced_in(cluster: &Cluster, id: u64, dir: &str) -> bool {
    cluster.shutdown(id).await;
    let examination = try_tool(cluster, id, Examination::read(file(dir))).await.unwrap().unwrap();
    examination.groups[0].damage.concat().contains("differs from the majority")
}

async fn replace(cluster: &Cluster, by: u64, id: u64) {
    cluster.on(by, async move |node| node.raft_node().replace_member(id, None).await).await.unwrap().unwrap();
    sleep(20 * SECOND).await;
    assert_eq!(read(cluster, id, 0, FLAWS).await.unwrap(), None);
    assert_eq!(health(cluster, by).await.verdict, Some(Verdict::Healthy));
}

#[tokio::test(start_paused = true)]
async fn the_verdict_names_a_leader_that_differs_and_none_of_its_followers() {
    for is_on_disk in KINDS {
        let cluster = start(is_on_disk, false).await;
        let [leader, second, third] = roles(&cluster).await;
        spoil(&cluster, leader, 1).await;
        sleep(5 * SECOND).await;
        let health = health(&cluster, second).await;
        let [fault] = &health.faults()[..] else { panic!("{health:?}") };
        assert!(fault.contains(&format!("the state of node {leader} differs")), "{fault}");
        assert_eq!(health.verdict, Some(Verdict::Degraded));
        assert_eq!([leader, second, third].map(|id| gauge(&cluster, id, "raft_state_differs")), [1, 0, 0]);
        assert_eq!(gauge(&cluster, second, "raft_states_disputed"), 0);
        assert_eq!(
            (cluster.leader().await, read(&cluster, leader, 0, FLAWS).await.unwrap()),
            (leader, Some(1))
        );

        assert!(fault.contains(&format!("member replace {leader}")), "{fault}");
        replace(&cluster, second, leader).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_correct_state_is_not_rebuilt_while_a_member_that_differs_could_supply_the_copy() {
    let cluster = Cluster::start_on_disk(5, 1, open_journal, |_, node| {
        node.serve_clients().state_hash(Ledger::hash).compare_states_every(SECOND)
    })
    .await;
    let leader = cluster.leader().await;
    let differing = leader % 5 + 1;
    let correct = differing % 5 + 1;
    spoil(&cluster, differing, 1).await;
    sleep(5 * SECOND).await;

    let rebuilt = cluster.on(correct, async |node| node.raft_node().rebuild_state(0).await).await.unwrap();
    let reason = rebuilt.unwrap_err().to_string();
    assert!(reason.contains(&format!("the state of node {differing} differs")), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_differs_gets_the_state_of_the_majority_while_clients_write() {
    for is_on_disk in KINDS {
        let cluster = start(is_on_disk, true).await;
        let ([leader, second, third], client) = (roles(&cluster).await, cluster.client());
        spoil(&cluster, leader, 1).await;
        let (mut name, end) = (1, cluster.world().age() + 20 * SECOND);
        while kept(&cluster, leader, 0) == 0 {
            name += 1;
            client.write(Write::named(name)).await.unwrap();
            assert_eq!(read(&cluster, second, 0, FLAWS).await.unwrap(), None);
            assert!(cluster.world().age() < end, "the state is not replaced");
            sleep(SECOND / 50).await;
        }
        sleep(5 * SECOND).await;
        assert_ne!(cluster.leader().await, leader);
        assert_eq!(read(&cluster, leader, 0, FLAWS).await.unwrap(), None);
        assert_eq!(read(&cluster, leader, 0, 0).await.unwrap(), Some(name));
        assert_eq!([leader, second, third].map(|id| kept(&cluster, id, 0)), [1, 0, 0]);
        assert_eq!(health(&cluster, leader).await.faults(), [""; 0]);

        cluster.crash(leader);
        cluster.restart(leader).await.unwrap();
        assert_eq!(read(&cluster, leader, 0, FLAWS).await.unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_nobody_is_named_and_nobody_stops() {
    for is_on_disk in KINDS {
        let cluster = start(is_on_disk, true).await;
        let [leader, second, third] = roles(&cluster).await;
        cluster.shutdown(third).await;
        spoil(&cluster, second, 1).await;
        sleep(5 * SECOND).await;
        let health = health(&cluster, leader).await;
        let [fault] = &health.faults()[..] else { panic!("{health:?}") };
        assert!(fault.contains("keep all data directories") && !fault.contains("of node"), "{fault}");
        for (id, flaws) in [(leader, None), (second, Some(1))] {
            assert_eq!(read(&cluster, id, 0, FLAWS).await.unwrap(), flaws);
            assert_eq!(
                ["raft_state_differs", "raft_states_disputed"].map(|name| gauge(&cluster, id, name)),
                [0, 1]
            );
        }

        cluster.restart(third).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(read(&cluster, second, 0, FLAWS).await.unwrap(), None);
        assert_eq!(self::health(&cluster, leader).await.faults(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_that_differs_again_stays_fenced_over_a_restart_and_its_node_still_votes() {
    for is_on_disk in KINDS {
        let cluster = start(is_on_disk, true).await;
        let [leader, fenced, third] = roles(&cluster).await;
        spoil(&cluster, fenced, 1).await;
        sleep(10 * SECOND).await;
        let watcher = cluster.on(fenced, async |node| node.applied_beyond(1_000).await);
        let (watched, ()) = futures::join!(watcher, spoil(&cluster, fenced, 2));
        assert!(watched.unwrap().unwrap_err().to_string().contains("already replaced once"));
        sleep(SECOND).await;

        cluster.crash(fenced);
        cluster.restart(fenced).await.unwrap();
        assert!(
            read(&cluster, fenced, 0, 0).await.unwrap_err().to_string().contains("differs from the majority")
        );
        assert_eq!(
            cluster.on(fenced, async |node| node.raft().current_snapshot().await.is_err()).await,
            Ok(true)
        );
        let confirmed =
            cluster.on(fenced, async |node| node.raft_node().confirm_read(Consistency::Stale).await);
        assert!(confirmed.await.unwrap().is_err());
        assert!(cluster.look(fenced, |node| node.raft_node().why_not_ready()).unwrap().is_some());
        let faults = health(&cluster, leader).await.faults().concat();
        assert!(
            faults.contains("stays fenced") && faults.contains(&format!("member replace {fenced}")),
            "{faults}"
        );

        cluster.crash(leader);
        sleep(5 * SECOND).await;
        cluster.client().write(Write::named(3)).await.unwrap();
        assert_eq!((cluster.leader().await, kept(&cluster, fenced, 0)), (third, 1));
        cluster.restart(leader).await.unwrap();
        sleep(5 * SECOND).await;
        replace(&cluster, third, fenced).await;
        assert!(is_fenced_in(&cluster, fenced, "set-aside-1").await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_fence_that_a_full_disk_has_refused_is_saved_when_there_is_room() {
    for is_on_disk in KINDS {
        let cluster = start(is_on_disk, true).await;
        let [leader, fenced, _] = roles(&cluster).await;
        let disk = cluster.machine(fenced).disk().clone();
        spoil(&cluster, fenced, 1).await;
        while read(&cluster, fenced, 0, FLAWS).await != Ok(Some(1)) {
            sleep(SECOND / 1_000).await;
        }
        disk.set_full(true);
        sleep(10 * SECOND).await;
        assert!(read(&cluster, fenced, 0, FLAWS).await.is_err());
        assert_eq!(kept(&cluster, fenced, 0), 0);
        cluster.client().write(Write::named(2)).await.unwrap();

        disk.set_full(false);
        sleep(20 * SECOND).await;
        assert_eq!((read(&cluster, fenced, 0, FLAWS).await, kept(&cluster, fenced, 0)), (Ok(None), 1));
        cluster.crash(fenced);
        cluster.restart(fenced).await.unwrap();
        sleep(5 * SECOND).await;
        assert_eq!(gauge(&cluster, fenced, "raft_states_replaced"), 1);
        assert_eq!(health(&cluster, leader).await.faults(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_note_of_a_replica_that_is_gone_does_not_keep_a_node_from_going_back() {
    let cluster = start(false, true).await;
    // The node gets the entry with the version.
    sleep(SECOND).await;
    cluster.shutdown(1).await;
    let back = async move {
        let note = br#"{"7":{"store_id":5,"stage":"fetches","index":9,"donors":[]}}"#;
        File::private(&file("fenced-states"), Open::New).unwrap().write_at(note, 0).unwrap();
        openraft_node::go_back(Cluster::DIRECTORY).await
    };
    // Only the version of the cluster is an obstacle.
    let refusal = try_tool(&cluster, 1, back).await.unwrap().unwrap_err().to_string();
    assert!(refusal.contains("version") && !refusal.contains("fences"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_is_removed_beside_a_state_that_stays_fenced() {
    let cluster = start(false, true).await;
    let [leader, fenced, dead] = roles(&cluster).await;
    for name in [1, 2] {
        spoil(&cluster, fenced, name).await;
        sleep(10 * SECOND).await;
    }
    cluster.crash(dead);
    sleep(5 * SECOND).await;
    cluster.on(leader, async move |node| node.raft_node().remove_member(dead).await).await.unwrap().unwrap();
    cluster.client().write(Write::named(3)).await.unwrap();
    assert!(read(&cluster, fenced, 0, 0).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_state_of_another_group_is_replaced_although_that_rests() {
    for is_on_disk in KINDS {
        let cluster = start(is_on_disk, true).await;
        cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
        for id in [2, 3] {
            cluster
                .on(id, async |node| node.groups().join(7, [""; 0]).await.map(drop))
                .await
                .unwrap()
                .unwrap();
        }
        sleep(5 * SECOND).await;
        cluster.look(1, |_| spoil_next_write()).unwrap();
        cluster
            .on(2, async |node| node.group(7).unwrap().write(Write::named(1)).await)
            .await
            .unwrap()
            .unwrap();
        sleep(15 * SECOND).await;
        assert_eq!(
            (read(&cluster, 1, 7, FLAWS).await.unwrap(), read(&cluster, 1, 7, 0).await.unwrap()),
            (None, Some(1))
        );
        assert_eq!((kept(&cluster, 1, 7), kept(&cluster, 1, 0)), (1, 0));
    }
}

/// Only the fenced node has the last entry, so no other can be elected. And only one donor runs.
#[tokio::test(start_paused = true)]
async fn a_fenced_state_is_fetched_only_from_a_donor_and_without_a_leader_too() {
    for is_on_disk in KINDS {
        let cluster = start(is_on_disk, true).await;
        let [fenced, donor, other] = roles(&cluster).await;
        let store = |id| cluster.look(id, |node| node.raft_node().replica()).unwrap();
        let (own, donors) = (store(fenced).store_id.0, serde_json::to_string(&[store(donor)]).unwrap());
        let note =
            format!(r#"{{"0":{{"store_id":{own},"stage":"fetches","index":9999,"donors":{donors}}}}}"#);
        cluster.client().write(Write::named(1)).await.unwrap();
        cluster.shutdown(donor).await;
        spoil(&cluster, fenced, 2).await;
        cluster.on(fenced, async |node| node.raft().trigger().snapshot().await).await.unwrap().unwrap();
        sleep(SECOND).await;
        let write =
            async move |_| File::private(&file("fenced-states"), Open::New)?.write_at(note.as_bytes(), 0);
        cluster.on(fenced, write).await.unwrap().unwrap();
        cluster.restart(fenced).await.unwrap();
        sleep(10 * SECOND).await;
        assert!(read(&cluster, fenced, 0, 0).await.is_err());

        cluster.crash(other);
        cluster.restart(donor).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(read(&cluster, fenced, 0, FLAWS).await.unwrap(), None);
        assert_eq!(cluster.client().read(0, Consistency::Linearizable).await.unwrap(), Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_fenced_node_that_has_lost_its_snapshot_starts_only_with_that_of_a_donor() {
    let cluster = Cluster::start_with(3, 1, |_, node| {
        let node = node.serve_clients().state_hash(Ledger::hash).fence_differing_states();
        node.config(|config| (config.snapshot_every_entries, config.snapshot_keep_entries) = (Some(5), 0))
    });
    let cluster = cluster.await;
    let [_, fenced, donor] = roles(&cluster).await;
    let store = |id| cluster.look(id, |node| node.raft_node().replica()).unwrap();
    let (own, donors) = (store(fenced).store_id.0, serde_json::to_string(&[store(donor)]).unwrap());
    for name in 1..=20 {
        cluster.client().write(Write::named(name)).await.unwrap();
    }
    sleep(SECOND).await;
    cluster.shutdown(donor).await;
    cluster.shutdown(fenced).await;
    let note = format!(r#"{{"0":{{"store_id":{own},"stage":"fetches","index":9,"donors":{donors}}}}}"#);
    let damage = async move {
        File::private(&file("fenced-states"), Open::New)?.write_at(note.as_bytes(), 0)?;
        fs::list(&file("snapshots"))?.iter().try_for_each(|snapshot| fs::remove_file(snapshot))
    };
    try_tool(&cluster, fenced, damage).await.unwrap().unwrap();
    cluster.launch(fenced);
    sleep(20 * SECOND).await;
    assert!(cluster.look(fenced, |_| ()).is_err());

    cluster.restart(donor).await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(read(&cluster, fenced, 0, 0).await, Ok(Some(20)));
}

#[tokio::test(start_paused = true)]
async fn recover_takes_the_log_of_a_fenced_replica_and_the_state_of_another() {
    const OTHER: &str = "/simulated/other";
    for is_on_disk in KINDS {
        let cluster = start(is_on_disk, true).await;
        let [leader, fenced, sound] = roles(&cluster).await;
        for name in [1, 2] {
            spoil(&cluster, fenced, name).await;
            sleep(SECOND / 2).await;
            for id in [fenced, sound] {
                cluster.on(id, async |node| node.raft().trigger().snapshot().await).await.unwrap().unwrap();
            }
            sleep(10 * SECOND).await;
        }
        cluster.shutdown(sound).await;
        cluster.client().write(Write::named(3)).await.unwrap();
        cluster.shutdown(fenced).await;
        cluster.crash(leader);
        let image = cluster.machine(sound).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap();
        cluster.machine(fenced).disk().put(OTHER.as_ref(), &image);
        let recover = async |sources: &'static [&'static str]| {
            let mut others = Vec::new();
            for dir in sources {
                others.push(Survivor::open_with(dir, Some(&opener())).await?);
            }
            Survivor::open_with(Cluster::DIRECTORY, Some(&opener()))
                .await?
                .prepare(None, others)
                .await?
                .carry_out()
                .await
        };
        let examination =
            try_tool(&cluster, fenced, Examination::read(Cluster::DIRECTORY)).await.unwrap().unwrap();
        assert!(
            examination.groups[0].damage.concat().contains("differs from the majority"),
            "{examination:?}"
        );
        let back = try_tool(&cluster, fenced, openraft_node::go_back(Cluster::DIRECTORY)).await.unwrap();
        assert!(back.unwrap_err().to_string().contains("cannot fence a state"));
        try_tool(&cluster, fenced, recover(&[])).await.unwrap().unwrap_err();
        try_tool(&cluster, fenced, recover(&[OTHER])).await.unwrap().unwrap();
        cluster.restart(fenced).await.unwrap();
        assert_eq!(key_on(&cluster, fenced, 0).await, Ok(Some(3)));
        assert_eq!(key_on(&cluster, fenced, FLAWS).await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_group_does_not_go_on_from_a_fenced_state() {
    let cluster = Cluster::start_on_disk(5, 1, open_journal, |_, node| {
        node.serve_clients().plan(GroupPlan::new(1, 4)).compare_states_every(SECOND).fence_differing_states()
    });
    let cluster = cluster.await;
    let voters = settled(&cluster, 1, |plan| plan.groups[0].voters.len() == 4).await.groups.remove(0).voters;
    let [fenced, sound, lost, gone] = Vec::from_iter(voters)[..] else { unreachable!() };
    let client = cluster.client().group(1);
    for name in [1, 2] {
        cluster.look(fenced, |_| spoil_next_write()).unwrap();
        client.write(Write::named(name)).await.unwrap();
        sleep(15 * SECOND).await;
    }
    cluster.crash(sound);
    client.write(Write::named(3)).await.unwrap();
    [lost, gone].into_iter().for_each(|id| cluster.crash(id));
    cluster.restart(sound).await.unwrap();
    sleep(5 * SECOND).await;
    for id in [lost, gone] {
        remove(&cluster, sound, id, true).await;
    }
    let found = order(&cluster, sound, 1, false, false).await;
    assert!(!found.survivors.contains_key(&fenced), "{found:?}");
    order(&cluster, sound, 1, true, false).await;
    until_recovered(&cluster, sound, 1).await;
    assert_eq!(client.read(FLAWS, Consistency::Linearizable).await, Ok(None));
    assert_eq!(client.read(0, Consistency::Linearizable).await, Ok(Some(2)));

    sleep(30 * SECOND).await;
    assert!(has_set_aside(&cluster, fenced));
    assert!(is_fenced_in(&cluster, fenced, "set-aside-group-1-1").await);
}

#[tokio::test(start_paused = true)]
async fn a_fence_without_a_hash_and_a_pause_of_zero_are_refused() {
    let world = World::new(1, Conditions::default());
    let cluster = Cluster::new(world, [1, 2], |id, node| match id {
        1 => node.fence_differing_states(),
        _ => node.compare_states_every(std::time::Duration::ZERO),
    });
    assert!(cluster.restart(1).await.unwrap_err().to_string().contains("call state_hash too"));
    assert!(cluster.restart(2).await.unwrap_err().to_string().contains("compare_states_every is zero"));
}
