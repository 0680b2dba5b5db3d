//! One cluster, one history: when a first node loses its directory, and after a restore or a recovery.

use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::TryStreamExt;
use openraft_adapters::Identity;
use openraft_adapters::engine::{Replica, StoreId};
use openraft_adapters::memory::{MemDisk, MemIdentity, MemSnapshots};
use openraft_adapters::simulation::{Conditions, World, sleep};
use openraft_adapters::system::fs::File;
use openraft_node::exchange::{Connections, Dialer, Exchange, Request, env_of_caller};
use openraft_node::network_http::WIRE_VERSION;
use openraft_node::{
    Backup, Client, ClusterId, Consistency, Node, NodeStatus, ReadPolicy, ReplacedNode, Survivor, Token,
    WriteError, resume_old_cluster,
};
use openraft_node_simulation::{Ledger, Write};

use crate::tools::try_tool;
use crate::{Cluster, SECOND, file, value_on};

fn status(cluster: &Cluster, id: u64) -> NodeStatus {
    cluster.look(id, Node::status).unwrap()
}

fn says(cluster: &Cluster, id: u64, words: &str) -> bool {
    cluster.look(id, Node::status).is_ok_and(|status| status.waiting_for.concat().contains(words))
}

fn wipe(cluster: &Cluster, id: u64) {
    cluster.crash(id);
    cluster.machine(id).disk().remove(Path::new(Cluster::DIRECTORY));
}

async fn read(client: &Client<Ledger>) -> Result<Option<u64>, String> {
    client.read(0, Consistency::Linearizable).await.map_err(|error| error.to_string())
}

/// A cluster with the value 7 that has grown from node 1 to so many `nodes`.
async fn grown(nodes: u64) -> Cluster {
    let cluster = Cluster::start(1, nodes).await;
    cluster.client().write(Write::named(7)).await.unwrap();
    for id in 2..=nodes {
        cluster.join(id).await.unwrap();
    }
    sleep(5 * SECOND).await;
    cluster
}

/// Lets node 1 form a second cluster with the value 8, while the others do not reach it.
async fn form_twin(cluster: &Cluster) {
    wipe(cluster, 1);
    cluster.partition(&[1]);
    cluster.restart(1).await.unwrap();
    cluster.client_of([1]).write(Write::named(8)).await.unwrap();
}

async fn replace_first(cluster: &Cluster) {
    let replaced = cluster.on(2, async |node| node.raft_node().replace_member(1, None).await).await;
    assert_eq!(replaced.unwrap().unwrap().node, ReplacedNode::Joins);
    sleep(5 * SECOND).await;
}

async fn backup_of(cluster: &Cluster, id: u64) -> Vec<u8> {
    let take = async |node: Node<Ledger>| {
        let pieces = node.raft_node().backup(Consistency::Linearizable).await.unwrap();
        pieces.try_collect::<Vec<_>>().await.unwrap().concat()
    };
    cluster.on(id, take).await.unwrap()
}

/// Starts node `id` as the only member of a new cluster.
async fn restore(cluster: &Cluster, id: u64, backup: Vec<u8>) {
    restore_replacing(cluster, id, backup, Vec::new()).await;
}

async fn restore_replacing(cluster: &Cluster, id: u64, backup: Vec<u8>, others: Vec<ClusterId>) {
    wipe(cluster, id);
    let address = cluster.address(id).to_string();
    let restore = async move {
        File::create("/backup").unwrap().write_all(&backup).unwrap();
        Backup::open("/backup")
            .await?
            .restore_replacing(Cluster::DIRECTORY, id, &address, None, &others)
            .await
    };
    cluster.machine(id).start().run(restore).await.unwrap().unwrap();
    cluster.restart(id).await.unwrap();
}

/// The same from what the node has. No node may run.
async fn recover(cluster: &Cluster, id: u64) {
    let recover = async { Survivor::open(Cluster::DIRECTORY).await?.found_new_cluster(None).await };
    cluster.machine(id).start().run(recover).await.unwrap().unwrap();
    cluster.restart(id).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_forms_again_has_another_id_and_serves_no_client_of_the_first() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes, 1).await;
        let (client, first) = (cluster.client(), status(&cluster, 1).cluster_id);
        client.write(Write::named(7)).await.unwrap();
        (1..=nodes).for_each(|id| wipe(&cluster, id));
        (1..=nodes).for_each(|id| cluster.launch(id));
        sleep(10 * SECOND).await;
        assert_eq!(read(&cluster.client()).await, Ok(None));
        assert_ne!(status(&cluster, 1).cluster_id, first);
        assert!(read(&client).await.unwrap_err().contains("which has different data"));
        let refused = client.write(Write::named(8)).await;
        assert!(matches!(refused, Err(WriteError::NotWritten { .. })), "{refused:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_node_without_its_directory_waits_on_the_call_of_one_member() {
    // With two nodes, no leader is left.
    for nodes in [2, 3] {
        let cluster = grown(nodes).await;
        wipe(&cluster, 1);
        sleep(5 * SECOND).await;
        cluster.restart(1).await.unwrap();
        for _ in 0..100 {
            assert!(says(&cluster, 1, "member replace 1") && status(&cluster, 1).cluster_id.is_none());
            sleep(SECOND / 10).await;
        }
        let stale = cluster.on(1, async |node| node.read(0, Consistency::Stale).await).await.unwrap();
        assert!(stale.unwrap_err().to_string().contains("member replace 1"));
        if nodes == 3 {
            assert_eq!(read(&cluster.client()).await, Ok(Some(7)));
            replace_first(&cluster).await;
            assert_eq!(value_on(&cluster, 1).await, Some(7));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_twin_is_stopped_for_good_in_all_its_groups_and_keeps_its_files() {
    let cluster = grown(3).await;
    let client = cluster.client();
    assert_eq!(read(&client).await, Ok(Some(7)));
    form_twin(&cluster).await;
    cluster.on(1, async |node| node.groups().lead(5).await.map(drop)).await.unwrap().unwrap();
    assert_eq!(read(&client).await, Ok(Some(7)));
    cluster.heal();
    sleep(10 * SECOND).await;
    for _ in 0..2 {
        assert!(says(&cluster, 1, "member replace 1"));
        assert_eq!(cluster.look(1, |node| node.group(5).is_none()), Ok(true));
        assert!(read(&cluster.client_of([1])).await.unwrap_err().contains("member replace 1"));
        assert!(cluster.client_of([1]).write(Write::named(9)).await.is_err());
        cluster.crash(1);
        cluster.partition(&[1]);
        cluster.restart(1).await.unwrap();
        sleep(5 * SECOND).await;
    }
    cluster.heal();
    replace_first(&cluster).await;
    assert_eq!(value_on(&cluster, 1).await, Some(7));

    let elsewhere = Cluster::new(cluster.world().clone(), [1], |_, node| node);
    let kept = cluster.machine(1).disk().copy(&file("set-aside-1")).unwrap();
    elsewhere.machine(1).disk().put(Path::new(Cluster::DIRECTORY), &kept);
    elsewhere.restart(1).await.unwrap();
    assert_eq!(value_on(&elsewhere, 1).await, Some(8));
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_with_another_id_is_a_duplicate_however_the_cluster_began() {
    for (origin, nodes, is_cut_off) in [
        ("restore", 3, false),
        ("restore", 3, true),
        ("restore", 2, true),
        ("recovery", 3, true),
        ("bootstrap", 3, true),
    ] {
        // Once this is set, the machine of node 1 runs a node 9 that lists only itself.
        let own_address = Arc::new(OnceLock::<String>::new());
        let (of_create, of_build) = (own_address.clone(), own_address.clone());
        let cluster = Cluster::of_builders(
            World::new(1, Conditions::default()),
            [1],
            move |id| {
                Node::builder(of_create.get().filter(|_| id == 1).map_or(id, |_| 9), Cluster::DIRECTORY)
            },
            move |id, node| match of_build.get().filter(|_| id == 1) {
                Some(address) => node.cluster([(9, address.clone())]),
                None => node,
            },
        );
        cluster.restart(1).await.unwrap();
        cluster.on(1, async |node| node.write(Write::named(7)).await).await.unwrap().unwrap();
        if origin == "restore" {
            restore(&cluster, 1, backup_of(&cluster, 1).await).await;
        } else if origin == "recovery" {
            // An intact only voter needs no recovery.
            cluster.join(2).await.unwrap();
            sleep(5 * SECOND).await;
            cluster.crash(1);
            wipe(&cluster, 2);
            recover(&cluster, 1).await;
        }
        for id in 2..=nodes {
            cluster.join(id).await.unwrap();
        }
        sleep(5 * SECOND).await;

        wipe(&cluster, 1);
        own_address.set(cluster.address(1).to_string()).unwrap();
        sleep(5 * SECOND).await;
        if is_cut_off {
            cluster.partition(&[1]);
        }
        cluster.restart(1).await.unwrap();
        let written = cluster.on(1, async |node| node.write(Write::named(8)).await).await.unwrap();
        assert_eq!(written.is_ok(), is_cut_off, "{written:?}");
        cluster.heal();
        sleep(20 * SECOND).await;
        if nodes == 2 {
            // No leader is left to stop it.
            assert!(verdict_names_a_second_cluster(&cluster, 2).await);
            continue;
        }
        for _ in 0..2 {
            assert!(says(&cluster, 1, "member remove 1"), "{:?}", status(&cluster, 1));
            assert!(says(&cluster, 1, "with join settings"));
            assert_eq!(status(&cluster, 1).cluster_id, None);
            cluster.crash(1);
            cluster.partition(&[1]);
            cluster.restart(1).await.unwrap();
            sleep(5 * SECOND).await;
        }
        assert_eq!(value_on(&cluster, 2).await, Some(7));
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_node_that_comes_back_empty_under_another_cluster_name_waits_or_is_reported() {
    for is_cut_off in [false, true] {
        let new_name = Arc::new(OnceLock::<&str>::new());
        let name = new_name.clone();
        let cluster = Cluster::start_with(1, 1, move |_, node| match name.get() {
            Some(name) => node.name(*name),
            None => node,
        })
        .await;
        for id in [2, 3] {
            cluster.join(id).await.unwrap();
        }
        sleep(5 * SECOND).await;
        wipe(&cluster, 1);
        new_name.set("another").unwrap();
        sleep(5 * SECOND).await;
        if is_cut_off {
            cluster.partition(&[1]);
        }
        cluster.restart(1).await.unwrap();
        sleep(5 * SECOND).await;
        cluster.heal();
        sleep(20 * SECOND).await;
        assert_eq!(says(&cluster, 1, "to be replaced"), !is_cut_off, "{:?}", status(&cluster, 1));
        assert_eq!(verdict_names_a_second_cluster(&cluster, 2).await, is_cut_off);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_with_another_cluster_name_is_a_duplicate_if_it_has_the_members_name() {
    for (member_name, is_stopped) in [("first", true), ("stranger", false)] {
        let is_wiped = Arc::new(AtomicBool::new(false));
        let has_new_names = is_wiped.clone();
        let cluster = Cluster::start_with(1, 1, move |id, node| {
            match id == 1 && has_new_names.load(Ordering::SeqCst) {
                true => node
                    .serve_clients()
                    .name("another")
                    .member_names(move || [(1, member_name.to_owned())].into()),
                false => node.member_names(|| [(1, "first".to_owned())].into()),
            }
        })
        .await;
        for id in [2, 3] {
            cluster.join(id).await.unwrap();
        }
        sleep(5 * SECOND).await;
        is_wiped.store(true, Ordering::SeqCst);
        form_twin(&cluster).await;
        cluster.heal();
        sleep(20 * SECOND).await;
        for _ in 0..2 {
            let written = cluster.on(1, async |node| node.write(Write::named(9)).await).await;
            assert_eq!(matches!(written, Ok(Ok(_))), !is_stopped, "{written:?}");
            cluster.crash(1);
            cluster.restart(1).await.unwrap();
            assert_eq!(says(&cluster, 1, "to be replaced"), is_stopped, "{:?}", status(&cluster, 1));
        }
    }
}

async fn verdict_names_a_second_cluster(cluster: &Cluster, id: u64) -> bool {
    let health = cluster.on(id, async |node| node.raft_node().groups_health(SECOND).await).await.unwrap();
    health.faults().concat().contains("a second cluster")
}

#[tokio::test(start_paused = true)]
async fn a_twin_that_has_grown_or_has_no_leader_against_it_goes_on_and_the_verdict_names_it() {
    for nodes in [2, 3] {
        let cluster = grown(nodes).await;
        form_twin(&cluster).await;
        let first = [cluster.address(1).to_string()];
        let joiner = Cluster::new(cluster.world().clone(), [], move |_, node| node.join(first.clone()));
        if nodes == 3 {
            joiner.join(9).await.unwrap();
            sleep(5 * SECOND).await;
        }
        cluster.heal();
        sleep(20 * SECOND).await;
        assert_eq!(value_on(&cluster, 1).await, Some(8));
        assert!(verdict_names_a_second_cluster(&cluster, 2).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_is_tried_at_a_members_address_stops_nobody_and_is_not_stopped() {
    let cluster = grown(3).await;
    let backup = backup_of(&cluster, 1).await;
    cluster.client().write(Write::named(8)).await.unwrap();
    restore(&cluster, 1, backup).await;
    sleep(60 * SECOND).await;
    assert_eq!([value_on(&cluster, 1).await, value_on(&cluster, 2).await], [Some(7), Some(8)]);
    assert_eq!(value_on(&cluster, 3).await, Some(8));
    assert!(verdict_names_a_second_cluster(&cluster, 2).await);
}

#[tokio::test(start_paused = true)]
async fn a_client_follows_a_restore_and_a_recovery_through_any_member_and_never_goes_back() {
    let cluster = Cluster::start(3, 1).await;
    let (client, sleeper) = (cluster.client(), cluster.client_of([2]));
    client.write(Write::named(7)).await.unwrap();
    assert_eq!(read(&sleeper).await, Ok(Some(7)));
    let backup = backup_of(&cluster, 1).await;
    client.write(Write::named(8)).await.unwrap();
    (1..=3).for_each(|id| cluster.crash(id));
    restore(&cluster, 1, backup).await;
    assert_eq!(read(&client).await, Ok(Some(7)));
    client.write(Write::named(9)).await.unwrap();

    cluster.crash(1);
    for id in [2, 3] {
        cluster.restart(id).await.unwrap();
    }
    assert_eq!(value_on(&cluster, 2).await, Some(8));
    assert!(read(&client).await.is_err() && client.write(Write::named(10)).await.is_err());

    [2, 3].into_iter().for_each(|id| wipe(&cluster, id));
    cluster.restart(1).await.unwrap();
    cluster.join(2).await.unwrap();
    sleep(2 * SECOND).await;
    (1..=2).for_each(|id| cluster.crash(id));
    recover(&cluster, 2).await;
    assert_eq!(status(&cluster, 2).details["replaces"].as_array().unwrap().len(), 2);
    assert_eq!([read(&client).await, read(&sleeper).await], [Ok(Some(9)), Ok(Some(9))]);
}

#[tokio::test(start_paused = true)]
async fn a_write_in_doubt_is_not_repeated_in_the_cluster_that_replaces_its_own() {
    let cluster = Cluster::start(3, 1).await;
    let (client, leader) = (cluster.client().within(120 * SECOND), cluster.leader().await);
    client.write(Write::named(7)).await.unwrap();
    // It has the session of the client.
    let backup = backup_of(&cluster, leader).await;
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.crash(id));
    let restoring = async {
        sleep(SECOND / 4).await;
        restore(&cluster, leader, backup).await;
    };
    let (written, ()) = futures::join!(client.write(Write::named(8)), restoring);
    assert!(
        matches!(&written, Err(WriteError::OutcomeUnknown { reason }) if reason.contains("restored")),
        "{written:?}"
    );
    assert_eq!(read(&client).await, Ok(Some(7)));
    client.write(Write::named(9)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn old_nodes_without_a_leader_stop_all_their_groups_until_an_operator_resumes_them() {
    let cluster = Cluster::start(5, 1).await;
    cluster.on(2, async |node| node.groups().lead(1).await.map(drop)).await.unwrap().unwrap();
    let members = [cluster.address(2).to_string()];
    cluster.on(3, async |node| node.groups().join(1, members).await.map(drop)).await.unwrap().unwrap();
    cluster.client().write(Write::named(7)).await.unwrap();
    sleep(3 * SECOND).await;
    (1..=5).for_each(|id| cluster.crash(id));
    recover(&cluster, 1).await;
    cluster.partition(&[2, 3]);
    [2, 3].into_iter().for_each(|id| cluster.launch(id));
    sleep(30 * SECOND).await;
    cluster.client_of([2]).group(1).write(Write::named(8)).await.unwrap();

    cluster.heal();
    sleep(30 * SECOND).await;
    for id in [2, 3] {
        for down in [cluster.look(id, |_| ()).unwrap_err(), cluster.restart(id).await.unwrap_err()] {
            assert!(down.to_string().contains("has replaced its cluster"), "{down}");
        }
    }
    for id in [2, 3] {
        let by = cluster.machine(id).start().call(|| resume_old_cluster(Cluster::DIRECTORY)).unwrap();
        assert_eq!(by.map(|by| by.to_string()), status(&cluster, 1).cluster_id);
        cluster.restart(id).await.unwrap();
    }
    sleep(60 * SECOND).await;
    assert_eq!(read(&cluster.client_of([3]).group(1)).await, Ok(Some(8)));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_replaced_joins_no_other_cluster_at_a_members_address() {
    let cluster = Cluster::start(5, 1).await;
    cluster.client().write(Write::named(7)).await.unwrap();
    let backup = backup_of(&cluster, 1).await;
    cluster.client().write(Write::named(8)).await.unwrap();
    // It is the first member that node 5 asks.
    restore(&cluster, 1, backup).await;
    wipe(&cluster, 5);
    cluster.restart(5).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.on(2, async |node| node.raft_node().replace_member(5, None).await).await.unwrap().unwrap();
    sleep(10 * SECOND).await;
    assert_eq!(value_on(&cluster, 5).await, Some(8));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_admitted_takes_part_although_another_cluster_has_refused_it_since() {
    let cluster = grown(3).await;
    let backup = backup_of(&cluster, 1).await;
    cluster.join(4).await.unwrap();
    while status(&cluster, 4).cluster_id.is_none() {
        sleep(SECOND / 1_000).await;
    }
    cluster.crash(4);
    restore(&cluster, 1, backup).await;
    for id in [2, 3] {
        cluster.world().lines().block_dials(cluster.address(id).ip(), cluster.address(4).ip());
    }
    cluster.restart(4).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(status(&cluster, 4).role, "excluded");
    cluster.heal();
    sleep(10 * SECOND).await;
    assert_eq!(value_on(&cluster, 4).await, Some(7));
}

#[tokio::test(start_paused = true)]
async fn a_new_node_waits_while_its_addresses_are_in_different_clusters() {
    let cluster = grown(2).await;
    form_twin(&cluster).await;
    cluster.join(3).await.unwrap();
    sleep(10 * SECOND).await;
    assert!(
        says(&cluster, 3, "list only addresses of the cluster that you want to join"),
        "{:?}",
        status(&cluster, 3)
    );
    assert_eq!(status(&cluster, 1).members.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_new_node_waits_if_one_of_two_clusters_is_too_slow_to_name_itself_and_refuses_it() {
    let cluster = grown(3).await;
    form_twin(&cluster).await;
    cluster.set_joins(4, true);
    // It is the first member that node 4 asks.
    cluster.world().lines().slow_down(cluster.address(4).ip(), cluster.address(1).ip(), SECOND * 3 / 10);
    cluster.restart(4).await.unwrap();
    let assert_waits = || {
        let waiting = status(&cluster, 4);
        assert_eq!((&*waiting.role, &waiting.cluster_id), ("joining", &None), "{waiting:?}");
        assert!(says(&cluster, 4, "list only addresses of the cluster that you want to join"), "{waiting:?}");
    };
    sleep(20 * SECOND).await;
    assert_waits();
    // It might only be restarting.
    cluster.shutdown(1).await;
    sleep(20 * SECOND).await;
    assert_waits();
    sleep(40 * SECOND).await;
    assert_eq!(value_on(&cluster, 4).await, Some(7));
}

#[tokio::test(start_paused = true)]
async fn a_node_of_an_existing_cluster_refuses_an_empty_directory_and_leaves_it_empty() {
    let backup = backup_of(&grown(1).await, 1).await;
    let cluster = Cluster::new(World::new(2, Conditions::default()), [1], |_, node| node.existing());
    restore(&cluster, 1, backup).await;
    assert_eq!(value_on(&cluster, 1).await, Some(7));
    wipe(&cluster, 1);
    let down = cluster.restart(1).await.unwrap_err();
    assert!(down.to_string().contains("is the volume mounted?"), "{down}");
    assert!(cluster.machine(1).disk().copy(Path::new(Cluster::DIRECTORY)).is_none());
}

/// A token, and the real directory that has its file.
fn token() -> (Token, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("token"), "the-token-of-this-story").unwrap();
    (Token::open(dir.path().join("token")).unwrap(), dir)
}

fn requires_token(cluster: &Cluster, id: u64) -> bool {
    cluster.look(id, |node| node.raft_node().requires_token()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_note_of_an_earlier_recovery_does_not_require_the_token_again() {
    let (token, _dir) = token();
    let cluster = Cluster::start_with(2, 1, move |_, node| node.token(token.clone())).await;
    sleep(3 * SECOND).await;
    (1..=2).for_each(|id| cluster.crash(id));
    let (disk, path) = (cluster.machine(1).disk().clone(), file("recovery-requires-token"));
    let mut operations = 0;
    let note = loop {
        disk.cut_power_after(operations);
        let recovery = async { Survivor::open(Cluster::DIRECTORY).await?.found_new_cluster(None).await };
        assert!(!matches!(try_tool(&cluster, 1, recovery).await, Some(Ok(()))), "no note was seen");
        disk.heal();
        match disk.copy(&path) {
            Some(note) => break note,
            None => operations += 1,
        }
    };
    recover(&cluster, 1).await;
    // The power has failed before the note was removed.
    disk.put(&path, &note);
    assert!(requires_token(&cluster, 1));

    let lift = async |node: Node<Ledger>| node.raft_node().set_token_required(false).await;
    cluster.on(1, lift).await.unwrap().unwrap();
    wipe(&cluster, 2);
    cluster.join(2).await.unwrap();
    sleep(5 * SECOND).await;
    (1..=2).for_each(|id| cluster.crash(id));
    recover(&cluster, 1).await;
    assert!(!requires_token(&cluster, 1) && disk.copy(&path).is_none());
}

/// Whether node `id` refuses the message of another node that has no token.
async fn demands_token(cluster: &Cluster, id: u64) -> bool {
    let address = cluster.address(id).to_string();
    let ask = async move |_| {
        let exchange =
            Exchange::new(env_of_caller(), Arc::new(Dialer::new(None, SECOND)), Connections::Fresh);
        let request = Request::new(hyper::Method::POST, "/raft/repair")
            .header("x-raft-wire-version", WIRE_VERSION.into());
        exchange.ask(&address, request, SECOND).await.unwrap().status.as_u16()
    };
    let status = cluster.on(id, ask).await.unwrap();
    assert!([400, 403].contains(&status), "{status}");
    status == 403
}

#[tokio::test(start_paused = true)]
async fn a_new_node_takes_only_the_word_of_its_own_cluster_that_no_token_is_required() {
    for is_required in [true, false] {
        let (token, _dir) = token();
        // Node 2 is a cluster of its own without a token.
        let world = World::new(1, Conditions::default());
        let stranger = Cluster::new(world.clone(), [2], |_, node| node);
        let of_first = is_required.then(|| token.clone());
        let first = Cluster::new(world.clone(), [1], move |_, node| {
            of_first.iter().fold(node, |node, token| node.token(token.clone()))
        });
        stranger.restart(2).await.unwrap();
        first.restart(1).await.unwrap();
        let members = [first.address(1).to_string(), stranger.address(2).to_string()];
        let joiner = Cluster::new(world, [], move |_, node| node.join(members.clone()).token(token.clone()));
        joiner.join(3).await.unwrap();
        sleep(5 * SECOND).await;
        assert!(says(&joiner, 3, "list only addresses of the cluster that you want to join"));
        assert!(demands_token(&joiner, 3).await);

        stranger.crash(2);
        sleep(20 * SECOND).await;
        assert_eq!(value_on(&joiner, 3).await, None);
        assert_eq!(demands_token(&joiner, 3).await, is_required);
    }
}

/// Checks that the replica of `group` on node `id` still runs, and refuses all writes and reads with these `words`.
async fn assert_refuses(cluster: &Cluster, id: u64, group: u64, words: &str) {
    let ask = async move |node: Node<Ledger>| {
        let replica = node.group(group).unwrap();
        assert_eq!(replica.raft().metrics().borrow().fatal, None);
        [
            replica.read(0, Consistency::Stale).await.map(drop).map_err(|error| error.to_string()),
            replica.read(0, Consistency::Linearizable).await.map(drop).map_err(|error| error.to_string()),
            replica
                .raft()
                .ensure_linearizable(ReadPolicy::Follower)
                .await
                .map(drop)
                .map_err(|it| it.to_string()),
            replica.write(Write::named(9)).await.map(drop).map_err(|error| error.to_string()),
            replica.raft().client_write(Write::named(9)).await.map(drop).map_err(|error| error.to_string()),
        ]
    };
    let answers = cluster.on(id, ask).await.unwrap();
    assert!(answers.iter().all(|it| it.as_ref().is_err_and(|why| why.contains(words))), "{answers:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_twin_serves_nobody_while_it_waits_for_its_disk_to_stop() {
    let cluster = grown(3).await;
    form_twin(&cluster).await;
    cluster.on(1, async |node| node.groups().lead(5).await.map(drop)).await.unwrap().unwrap();
    sleep(3 * SECOND).await;
    // After ten seconds it would cease to lead.
    cluster.machine(1).disk().stall(9 * SECOND);
    let under_way =
        cluster.on(1, async |node| node.raft().client_write_within(Write::named(6), 60 * SECOND).await);
    let (written, ()) = futures::join!(under_way, async {
        cluster.heal();
        sleep(8 * SECOND).await;
        for group in [0, 5] {
            assert_refuses(&cluster, 1, group, "bootstrapped a second cluster").await;
        }
    });
    assert!(!matches!(written, Ok(Ok(_))), "it has acknowledged a write after its decision");
    sleep(5 * SECOND).await;
    assert!(says(&cluster, 1, "member replace 1"));
}

#[tokio::test(start_paused = true)]
async fn an_old_node_serves_nobody_while_it_waits_for_its_disk_to_stop() {
    let cluster = Cluster::start(3, 1).await;
    cluster.on(2, async |node| node.groups().lead(5).await.map(drop)).await.unwrap().unwrap();
    sleep(3 * SECOND).await;
    (1..=3).for_each(|id| cluster.crash(id));
    recover(&cluster, 1).await;
    cluster.restart(2).await.unwrap();
    sleep(3 * SECOND).await;
    cluster.machine(2).disk().stall(60 * SECOND);
    sleep(30 * SECOND).await;
    for group in [0, 5] {
        assert_refuses(&cluster, 2, group, "has replaced its cluster").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_restore_of_one_backup_replaces_the_first_only_if_that_is_named() {
    let cluster = grown(1).await;
    let (backup, of_origin) = (backup_of(&cluster, 1).await, cluster.client());
    assert_eq!(read(&of_origin).await, Ok(Some(7)));
    restore(&cluster, 1, backup.clone()).await;
    cluster.join(2).await.unwrap();
    let of_first = cluster.client_of([1]);
    of_first.write(Write::named(8)).await.unwrap();
    sleep(5 * SECOND).await;
    let first = ClusterId(u128::from_str_radix(&status(&cluster, 1).cluster_id.unwrap(), 16).unwrap());

    restore(&cluster, 1, backup.clone()).await;
    sleep(30 * SECOND).await;
    assert!(read(&of_first).await.unwrap_err().contains("which has different data"));
    assert!(cluster.look(2, |_| ()).is_ok());

    restore_replacing(&cluster, 1, backup, vec![first]).await;
    sleep(30 * SECOND).await;
    assert_eq!([read(&of_first).await, read(&of_origin).await], [Ok(Some(7)), Ok(Some(7))]);
    let down = cluster.look(2, |_| ()).unwrap_err();
    assert!(down.to_string().contains("has replaced its cluster"), "{down}");
}

#[tokio::test(start_paused = true)]
async fn a_member_passes_no_write_on_to_a_twin_that_has_the_id_of_its_cluster() {
    // Each start has a new store without the mark, so the id is that of release 0.3.0.
    let stores = AtomicU64::new(1);
    let create = move |node_id| {
        let replica = Replica { node_id, store_id: StoreId(stores.fetch_add(1, Ordering::Relaxed).into()) };
        let identity = Identity { replica, cluster_name: "shop".to_owned(), cluster_id: None };
        Node::<Ledger>::builder_on(
            Arc::new(MemIdentity::new(identity)),
            MemDisk::new().open(),
            Arc::new(MemSnapshots::new()),
        )
    };
    let cluster = Cluster::of_builders(World::new(1, Conditions::default()), [1, 2], create, |id, node| {
        // Node 3 still follows node 1 when the twin has formed.
        let factor = if id == 3 { 100 } else { 1 };
        node.config(|config| {
            config.election_timeout_min_ms *= factor;
            config.election_timeout_max_ms *= factor;
            config.stall_timeout_ms = None;
        })
    });
    let form = async || {
        (1..=2).for_each(|id| cluster.launch(id));
        sleep(5 * SECOND).await;
        cluster.on(1, async |node| node.transfer_leader(Some(1)).await).await.unwrap().unwrap();
        status(&cluster, 1).cluster_id
    };
    let write =
        async |name| cluster.on(3, async move |node| node.write(Write::named(name)).await).await.unwrap();
    let first = form().await;
    cluster.join(3).await.unwrap();
    sleep(5 * SECOND).await;
    write(7).await.unwrap();
    assert_eq!(form().await, first);
    let refused = write(8).await;
    assert!(
        matches!(&refused, Err(WriteError::NotWritten { reason }) if reason.contains("with a different store")),
        "{refused:?}"
    );
    assert_eq!(value_on(&cluster, 1).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_at_a_new_address_is_moved_unless_it_was_removed_meanwhile() {
    for is_removed in [false, true] {
        let cluster = Cluster::start(3, 1).await;
        cluster.client().write(Write::named(7)).await.unwrap();
        cluster.shutdown(3).await;
        if is_removed {
            cluster.on(1, async |node| node.remove_member(3).await).await.unwrap().unwrap();
        }
        let members = [1, 2].map(|id| cluster.address(id).to_string());
        let moved = Cluster::new(cluster.world().clone(), [], move |_, node| node.join(members.clone()));
        let dir = Path::new(Cluster::DIRECTORY);
        moved.machine(3).disk().put(dir, &cluster.machine(3).disk().copy(dir).unwrap());
        moved.join(3).await.unwrap();
        sleep(20 * SECOND).await;
        let found = status(&cluster, 1).members.into_iter().find(|member| member.id == 3);
        assert_eq!(found.map(|member| member.address), (!is_removed).then(|| moved.address(3).to_string()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_given_up_before_or_during_its_admission_stays_out() {
    for expected_for in [0, 1, 2] {
        let asked = Arc::new(AtomicU64::new(0));
        let cluster = Cluster::start_with(1, 1, move |_, node| {
            let asked = asked.clone();
            node.admit_expected(move |_, _| {
                std::future::ready(Ok(asked.fetch_add(1, Ordering::Relaxed) < expected_for))
            })
        })
        .await;
        sleep(3 * SECOND).await;
        cluster.join(2).await.unwrap();
        let ready = cluster.on(2, async |node| node.ready().await).await.unwrap();
        let is_refused = ready.is_err_and(|error| error.to_string().contains("is not expected"));
        let expected = if expected_for < 2 { (true, 1) } else { (false, 2) };
        assert_eq!((is_refused, status(&cluster, 1).members.len()), expected);
    }
}
