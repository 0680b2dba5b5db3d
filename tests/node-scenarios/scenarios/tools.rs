//! A state on disk and the tools that recover, discard and go back.

use std::path::{Path, PathBuf};

use openraft_adapters::simulation::sleep;
use openraft_adapters::system::fs::{File, Open};
use openraft_node::{
    ClusterVersion, Comparison, Consistency, Discard, Examination, NodeBuilder, NodeTypes, OfApp, ReadError,
    StateOpener, Survivor,
};
use openraft_node_simulation::{Ledger, Write, open_journal};

use crate::{Cluster, SECOND, file};

pub(crate) type Builder = NodeBuilder<NodeTypes<Ledger>, OfApp<Ledger>>;

const OTHER: &str = "/simulated/other";

fn purging(builder: Builder) -> Builder {
    builder.serve_clients().config(|config| {
        (config.snapshot_every_entries, config.snapshot_keep_entries) = (Some(20), 0);
        config.purge_pin_bytes = 0;
    })
}

pub(crate) async fn filled(
    nodes: u64,
    build: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> Cluster {
    let cluster =
        Cluster::start_on_disk(nodes, 1, open_journal, move |_, builder| build(purging(builder))).await;
    let client = cluster.client();
    for name in 1..=50 {
        client.write(Write::filling(name, name as u8, 1_000)).await.unwrap();
    }
    sleep(SECOND).await;
    cluster
}

pub(crate) async fn key_on(cluster: &Cluster, id: u64, key: u8) -> Result<Option<u64>, ReadError> {
    cluster.on(id, async move |node| node.read(key, Consistency::Linearizable).await).await.unwrap()
}

pub(crate) async fn try_tool<T: Send + 'static>(
    cluster: &openraft_node::TestCluster<impl openraft_node::Protocol>,
    id: u64,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let program = cluster.machine(id).start();
    let done = program.run(work).await;
    program.kill();
    done
}

pub(crate) fn opener() -> StateOpener {
    StateOpener::new(open_journal)
}

pub(crate) fn journal(cluster: &Cluster, id: u64, group: u64) -> PathBuf {
    let all = cluster.machine(id).disk().files(&file(&format!("app-states/{group}")));
    all.into_iter().map(|(path, _)| path).rfind(|path| path.ends_with("journal")).unwrap()
}

/// Flips a bit in the log, `back` blocks before the last one that was written.
fn damage_log(cluster: &Cluster, id: u64, back: u64) {
    let disk = cluster.machine(id).disk().clone();
    disk.write_back();
    let segments = disk
        .files(&file("log"))
        .into_iter()
        .filter(|(path, _)| path.extension().is_some_and(|it| it == "segment"));
    let long_enough =
        segments.filter(|(path, _)| disk.last_inner_write(path).is_some_and(|(_, block)| block > back));
    let (segment, _) = long_enough.max_by_key(|(path, _)| disk.last_inner_write(path)).unwrap();
    disk.flip_bit(&segment, disk.last_inner_write(&segment).unwrap().1 - back, 5);
}

#[tokio::test(start_paused = true)]
async fn no_directory_is_recommended_while_an_unread_state_may_hold_more() {
    let cluster = filled(3, |builder| builder).await;
    let leader = cluster.leader().await;
    let (ahead, behind) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let client = cluster.client_of([leader]);
    client.write(Write::named(98)).await.unwrap();
    sleep(SECOND).await;
    cluster.shutdown(behind).await;
    client.write(Write::filling(99, 99, 200_000)).await.unwrap();
    sleep(SECOND).await;
    cluster.shutdown(ahead).await;
    cluster.crash(leader);
    damage_log(&cluster, ahead, 10);
    let image = cluster.machine(ahead).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap();
    cluster.machine(behind).disk().put(OTHER.as_ref(), &image);
    let compare = async |opener: Option<StateOpener>| {
        let mut both = Vec::new();
        for dir in [Cluster::DIRECTORY, OTHER] {
            both.push(Survivor::open_with(dir, opener.as_ref()).await.unwrap());
        }
        Comparison::of(&both)
    };
    let with = try_tool(&cluster, behind, compare(Some(opener()))).await.unwrap();
    assert!(with.best == Some(1) && !with.choices[0].losses.is_empty(), "{with:#?}");
    let without = try_tool(&cluster, behind, compare(None)).await.unwrap();
    assert_ne!(
        without.best,
        Some(0),
        "with the application: {:?}; without: {without:#?}",
        with.choices[0].losses
    );
}

#[tokio::test(start_paused = true)]
async fn a_recovered_node_forgets_that_it_was_to_join_again() {
    let cluster = filled(3, |builder| builder).await;
    (1..=3).for_each(|id| cluster.crash(id));
    let recover = async {
        openraft_adapters::system::fs::File::create(file("rejoin"))
            .unwrap()
            .write_at(b"{damaged", 0)
            .unwrap();
        Survivor::open_with(Cluster::DIRECTORY, Some(&opener()))
            .await?
            .prepare(None, Vec::new())
            .await?
            .carry_out()
            .await
    };
    try_tool(&cluster, 1, recover).await.unwrap().unwrap();
    cluster.restart(1).await.unwrap();
    assert_eq!(key_on(&cluster, 1, 50).await, Ok(Some(50)));
}

#[tokio::test(start_paused = true)]
async fn an_examination_finds_a_damaged_note_that_keeps_the_node_from_starting() {
    for name in ["rejoin", "replaced-by"] {
        let cluster = Cluster::start(1, 1).await;
        cluster.shutdown(1).await;
        let examining = async move {
            File::private(&file(name), Open::New).unwrap().write_at(&[0; 20], 0).unwrap();
            Examination::read(Cluster::DIRECTORY).await
        };
        let found = try_tool(&cluster, 1, examining).await.unwrap().unwrap();
        let down = cluster.restart(1).await.unwrap_err().to_string();
        assert!(matches!(&found.obstacles[..], [one] if down.contains(one)), "{found:?}; {down}");
        assert!(!found.is_damaged());
    }
}

#[tokio::test(start_paused = true)]
async fn go_back_refuses_a_directory_whose_state_is_on_disk() {
    let cluster = filled(1, |builder| builder.first_version(ClusterVersion::SESSIONS)).await;
    cluster.shutdown(1).await;
    let went =
        try_tool(&cluster, 1, async { openraft_node::go_back(Cluster::DIRECTORY).await }).await.unwrap();
    assert!(went.is_err(), "0.2.0 gets a purged log, and a checkpoint for a snapshot");
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_a_replica_that_is_discarded_by_force_can_be_used() {
    for is_on_disk in [false, true] {
        let cluster = match is_on_disk {
            true => Cluster::start_on_disk(1, 1, open_journal, |_, builder| purging(builder)).await,
            false => Cluster::start_with(1, 1, |_, builder| purging(builder)).await,
        };
        cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
        let client = cluster.client().group(7);
        for name in 1..=50 {
            client.write(Write::filling(name + 700, name as u8, 50_000)).await.unwrap();
        }
        sleep(SECOND).await;
        damage_log(&cluster, 1, 5);
        let discard = async |force| {
            let mut how = Discard::of(7);
            how.force = force;
            cluster.on(1, async move |node| node.raft_node().discard(how).await).await.unwrap()
        };
        assert!(discard(false).await.unwrap_err().to_string().contains("force=true"));
        let kept = discard(true).await.unwrap();
        cluster.shutdown(1).await;
        let disk = cluster.machine(1).disk().clone();
        disk.put(Cluster::DIRECTORY.as_ref(), &disk.copy(&kept).unwrap());
        if is_on_disk {
            let recover = async {
                let survivor = Survivor::open_with(Cluster::DIRECTORY, Some(&opener())).await.unwrap();
                survivor.found_new_cluster(None).await.unwrap();
            };
            try_tool(&cluster, 1, recover).await.unwrap();
        }
        cluster.restart(1).await.unwrap();
        assert_eq!(key_on(&cluster, 1, 1).await, Ok(Some(701)));
    }
}

#[tokio::test(start_paused = true)]
async fn one_unreadable_block_costs_a_discarded_state_only_that_block() {
    let cluster = Cluster::start_on_disk(1, 1, open_journal, |_, builder| purging(builder)).await;
    cluster.on(1, async |node| node.groups().lead(7).await.map(drop)).await.unwrap().unwrap();
    let client = cluster.client().group(7);
    for name in 1..=50 {
        client.write(Write::filling(name + 700, name as u8, 10_000)).await.unwrap();
    }
    let (disk, path) = (cluster.machine(1).disk().clone(), journal(&cluster, 1, 7));
    let bytes = |dir: &Path| disk.files(dir).iter().map(|(_, bytes)| *bytes).sum::<u64>();
    let before = bytes(&file("app-states/7"));
    disk.write_back();
    disk.spoil_block(&path, 3);
    let mut how = Discard::of(7);
    how.force = true;
    let kept = cluster.on(1, async move |node| node.raft_node().discard(how).await).await.unwrap().unwrap();
    let (left, copied) = (bytes(&file("app-states/7")), bytes(&kept.join("app-states")));
    assert!(copied >= before, "of {before} bytes, {copied} were kept and {left} are left");
}

async fn fill_and_recover() -> Result<(), String> {
    let work = async {
        let own = Survivor::open_with(Cluster::DIRECTORY, Some(&opener())).await?;
        if own.needs_no_recovery() {
            return Ok(());
        }
        let other = Survivor::open_with(OTHER, Some(&opener())).await?;
        own.prepare(None, vec![other]).await?.carry_out().await
    };
    work.await.map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
async fn a_recovery_can_be_repeated_after_a_power_failure() {
    for is_state_damaged in [true, false] {
        let cluster = filled(3, |builder| builder).await;
        cluster.client().write(Write::filling(99, 99, 100_000)).await.unwrap();
        sleep(SECOND).await;
        (1..=3).for_each(|id| cluster.machine(id).disk().write_back());
        (1..=3).for_each(|id| cluster.crash(id));
        let disk = cluster.machine(1).disk().clone();
        match is_state_damaged {
            true => disk.flip_bit(&journal(&cluster, 1, 0), 3, 5),
            false => damage_log(&cluster, 1, 5),
        }
        let own = disk.copy(Cluster::DIRECTORY.as_ref()).unwrap();
        disk.put(OTHER.as_ref(), &cluster.machine(2).disk().copy(Cluster::DIRECTORY.as_ref()).unwrap());
        let other = disk.copy(OTHER.as_ref()).unwrap().fingerprint();
        for calls in (0..).step_by(11) {
            disk.put(Cluster::DIRECTORY.as_ref(), &own);
            disk.remove("/tmp".as_ref());
            disk.cut_power_after(calls);
            let first = try_tool(&cluster, 1, fill_and_recover()).await;
            cluster.crash(1);
            disk.heal();
            let second = try_tool(&cluster, 1, fill_and_recover()).await.unwrap();
            assert_eq!(second, Ok(()), "{is_state_damaged} after {calls} calls");
            cluster
                .restart(1)
                .await
                .unwrap_or_else(|down| panic!("{is_state_damaged} after {calls}: {down}"));
            assert_eq!(key_on(&cluster, 1, 99).await, Ok(Some(99)), "{is_state_damaged} after {calls} calls");
            cluster.crash(1);
            assert_eq!(disk.copy(OTHER.as_ref()).unwrap().fingerprint(), other);
            if first == Some(Ok(())) {
                break;
            }
        }
    }
}
