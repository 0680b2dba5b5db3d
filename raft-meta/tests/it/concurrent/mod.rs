//! Many clients at once, under faults, on simulated machines and in real processes. Revisions give the order of all writes, so
//! each answer can be checked against that order.
//!
//! - `load`: the clients, and the `History` of what they have seen.
//! - `faults`: what happens to simulated members.
//! - `judge`: checks a history.
//!
//! `SEEDS=FIRST..END` chooses other seeds, and `CHAOS_SECONDS` how long real processes are tormented.
//! `RUST_LOG=info` shows the faults and the logs of simulated members.
//! `EARLIER_RAFT_META` is the program of an earlier release.

mod faults;
mod judge;
mod load;

use std::time::Duration;

use futures::future::join_all;
use openraft_test_support::process::signal;
use openraft_test_support::wait::soon;
use raft_meta::server::Settings;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::json;
use tokio::time::sleep;

use self::faults::a_moment;
use self::load::History;
use crate::client::Client;
use crate::members::{IDS, Members, simulate};
use crate::plain::Form;
use crate::processes::{Processes, RAFT_META};
use crate::seeds;

/// So many revisions are far fewer than any run makes: in the simulator, and in real processes on a busy machine.
const LEAST_SIMULATED: usize = 100;
const LEAST_REAL: usize = 5;

async fn simulated(seed: u64) -> History {
    let ring_bytes = [0, 3_000, 1 << 20][seed as usize % 3];
    let settings =
        Settings { ring_bytes, progress_interval: Duration::from_millis(700), ..Settings::default() };
    let members = Members::start_with(seed, settings).await;
    if seed % 4 != 1 {
        members.raise().await;
    }
    let history = load::run(&IDS.map(|id| members.client(id)), seed, faults::cause(&members, seed)).await;
    members.check_hashes();
    history
}

#[test]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
fn simulated_clients_see_one_order_of_revisions() {
    if std::env::var_os("RUST_LOG").is_some() {
        openraft_logs::start_blocking("off");
    }
    for seed in seeds(0..3) {
        let verdict = judge::judge(&simulate(simulated(seed)), LEAST_SIMULATED);
        eprintln!("seed {seed}: {}", verdict.unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}")));
    }
}

#[tokio::test]
async fn chaos_of_real_processes_leaves_one_order_of_revisions() {
    let flags = ["--watch-progress-notify-interval=700ms"];
    let (mut processes, seed) = (Processes::start(RAFT_META, 3, &flags), seeds(1..2).start);
    let clients = [0, 1, 2].map(|member| processes.client(member, Form::Grpc));
    let seconds: u64 = std::env::var("CHAOS_SECONDS").map_or(10, |seconds| seconds.parse().unwrap());
    let mut dice = SmallRng::seed_from_u64(seed);
    let faults = async {
        // A round takes 2.6 s on average.
        for round in 0..seconds * 10 / 26 {
            let victims = if dice.random_ratio(1, 6) { vec![0, 1, 2] } else { vec![round as usize % 3] };
            if dice.random_ratio(1, 3) {
                victims.iter().for_each(|member| signal(processes.nodes.pid(*member), "STOP"));
                a_moment(&mut dice).await;
                victims.iter().for_each(|member| signal(processes.nodes.pid(*member), "CONT"));
            } else {
                processes.nodes.kill(&victims);
                a_moment(&mut dice).await;
                victims.iter().for_each(|member| processes.launch(*member, &flags));
            }
            a_moment(&mut dice).await;
        }
    };
    let verdict = judge::judge(&load::run(&clients, seed, faults).await, LEAST_REAL);
    eprintln!("{}", verdict.unwrap_or_else(|wrong| panic!("{wrong}")));
}

/// The members change there and back. After the load one runs the earlier release, so the last reads compare both. Then the upgrade ends.
#[tokio::test]
#[ignore = "needs EARLIER_RAFT_META"]
async fn members_of_an_earlier_release_are_replaced_under_load() {
    let earlier = std::env::var("EARLIER_RAFT_META").expect("EARLIER_RAFT_META must name a program");
    let (flags, earlier) = (["--watch-progress-notify-interval=700ms"], earlier.as_str());
    let (mut processes, seed) = (Processes::start(earlier, 3, &flags), seeds(1..2).start);
    let clients = [0, 1, 2].map(|member| processes.client(member, Form::Grpc));
    let mut dice = SmallRng::seed_from_u64(seed);
    let release = std::process::Command::new(earlier).arg("-V").output().unwrap().stdout;
    let is_release_0_3 = String::from_utf8_lossy(&release).contains(" 0.3.");
    let steps = async {
        for (program, members, is_killed) in
            [(RAFT_META, 3, false), (earlier, 3, false), (RAFT_META, 2, true)]
        {
            processes.program = program.into();
            for (member, client) in clients.iter().enumerate().take(members) {
                a_moment(&mut dice).await;
                signal(processes.nodes.pid(member), if is_killed { "KILL" } else { "TERM" });
                // Waiting for the process blocks this thread, and with it the clients.
                sleep(Duration::from_millis(500)).await;
                assert_eq!(processes.nodes.wait_for_end(member).success(), !is_killed);
                if program == earlier && is_release_0_3 {
                    // As `docs/upgrading.md` says, because that release takes the marker for etcd's data.
                    let dir = processes.nodes.dir();
                    let aside = dir.join(format!("m{member}-marker"));
                    std::fs::rename(dir.join(format!("m{member}.etcd/member")), aside).unwrap();
                }
                processes.launch(member, &flags);
                soon(async {
                    while client.ask("kv/range", json!({"key": "any"})).await.is_err() {
                        sleep(Duration::from_millis(50)).await;
                    }
                })
                .await;
            }
        }
        a_moment(&mut dice).await;
    };
    let verdict = judge::judge(&load::run(&clients, seed, steps).await, LEAST_REAL);
    eprintln!("{}", verdict.unwrap_or_else(|wrong| panic!("{wrong}")));
    // A lease may still end, or a sweep go on, between two backups.
    let states_are_equal = async || {
        soon(async { while state_of(&processes, 0).await != state_of(&processes, 2).await {} }).await;
    };
    states_are_equal().await;
    sweep_in_long_steps(&clients).await;
    states_are_equal().await;

    // Application version 2 came with release 0.4.0.
    assert_eq!(processes.run("raise-version --app").status.success(), !is_release_0_3);
    processes.nodes.stop(2, "TERM");
    processes.launch(2, &flags);
    processes.wait_for(2);
    processes.ok("raise-version --app");
    join_all((0..50).map(async |key| clients[2].put(&key.to_string(), "bundled").await)).await;
    soon(async { while state_of(&processes, 0).await != state_of(&processes, 2).await {} }).await;
}

/// The first member leads, and compacts beside so many writes that its steps are longer than those of release 0.3.0.
async fn sweep_in_long_steps(clients: &[Client; 3]) {
    let status = async || clients[0].ok("maintenance/status", json!({})).await;
    let first = json!({"targetID": status().await["header"]["member_id"]});
    soon(async {
        while status().await["leader"] != first["targetID"] {
            // Only the leader takes it.
            join_all(clients.iter().map(|it| it.ask("maintenance/transfer-leadership", first.clone()))).await;
        }
    })
    .await;
    let puts: Vec<_> = (0..128).map(|key| json!({"request_put": {"key": key.to_string()}})).collect();
    let write = async |rounds| {
        for _ in 0..rounds {
            clients[0].ok("kv/txn", json!({"success": puts})).await;
        }
    };
    join_all([4; 8].map(write)).await;
    let compaction = json!({"revision": status().await["header"]["revision"], "physical": true});
    tokio::join!(clients[0].ok("kv/compaction", compaction), join_all([4; 8].map(write)));
}

/// All rows of a member as it streams them, with its hash, its size and the place of its sweep.
async fn state_of(processes: &Processes, member: usize) -> Vec<u8> {
    let (file, mut state) = (processes.nodes.dir().join("state.backup"), Vec::new());
    processes.ok(&format!("backup state.backup --stale --endpoints {}", processes.addresses[member][1]));
    let backup = openraft_node::Backup::open(&file).await.unwrap();
    backup.rewrite_state(&mut std::io::sink(), |old, _| Ok(old.read_to_end(&mut state).map(drop)?)).unwrap();
    std::fs::remove_file(file).unwrap();
    state
}

#[test]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
fn the_judge_notices_a_history_that_is_altered() {
    type Alter = fn(&mut History);
    fn find<'a>(history: &'a mut History, path: &str) -> &'a mut load::Call {
        history.calls.iter_mut().rfind(|call| call.path == path && call.answer.is_ok()).unwrap()
    }
    fn deletion(history: &mut History) -> &mut load::Call {
        // A call in doubt could have made it too.
        history.calls.retain(|call| call.path != "kv/deleterange" || call.answer.is_ok());
        history
            .calls
            .iter_mut()
            .find(|call| call.answer.as_ref().is_ok_and(|it| it["deleted"].is_number()))
            .unwrap()
    }
    fn longest(history: &mut History) -> &mut Vec<serde_json::Value> {
        &mut history.watches.iter_mut().max_by_key(|watch| watch.events.len()).unwrap().events
    }
    let history = simulate(simulated(2));
    let alterations: [(&str, Alter); 12] = [
        ("has no events", |it| it.events.retain(|event| event["kv"]["mod_revision"] != 2)),
        ("was not written", |it| find(it, "kv/put").request["value"] = "other".into()),
        ("was refused", |it| find(it, "kv/put").answer = Err(raft_meta::api::Error::NO_LEADER)),
        ("is answered with", |it| find(it, "kv/range").answer.as_mut().unwrap()["count"] = 99.into()),
        ("began after", |it| {
            let end = find(it, "kv/put").end;
            it.calls.iter_mut().find(|call| call.path == "kv/put" && call.answer.is_ok()).unwrap().start =
                end + Duration::from_secs(1);
        }),
        ("nobody has asked", |it| deletion(it).answer = Err(raft_meta::api::Error::NO_LEADER)),
        ("two calls", |it| {
            let same = deletion(it).clone();
            it.calls.push(same);
        }),
        ("there are only", |it| it.events.truncate(20)),
        ("never ends", |it| {
            let key = "k1".to_owned();
            it.leases.push(load::Lease { key, ..it.leases[0].clone() });
        }),
        ("the watcher", |it| drop(longest(it).remove(1))),
        ("the watcher", |it| longest(it).extend_from_within(..1)),
        ("too early", |it| {
            it.leases.iter_mut().for_each(|lease| lease.lasts_until += Duration::from_secs(999))
        }),
    ];
    for (words, alter) in alterations {
        let mut altered = history.clone();
        alter(&mut altered);
        let wrong = judge::judge(&altered, LEAST_SIMULATED).expect_err(words);
        assert!(wrong.contains(words), "{words}: {wrong}");
    }
}
