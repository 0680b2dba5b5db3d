//! Real processes: the commands of the README, kills, and the operator's tools.

use std::path::PathBuf;
use std::process::{Command, Output};

use openraft_test_support::files::unpack_into;
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::eventually;

struct Service {
    nodes: NodeProcesses,
    addresses: Vec<(u64, String)>,
}

impl Service {
    fn command(&self) -> Command {
        let endpoints: Vec<_> = self.addresses.iter().map(|(_, address)| address.as_str()).collect();
        let mut command = Command::new(env!("CARGO_BIN_EXE_lock-service"));
        command.env("LOCKS_ENDPOINTS", endpoints.join(",")).current_dir(self.nodes.dir());
        command
    }

    fn serve(&mut self, id: usize, dir: &str, members: &[usize]) {
        let list: Vec<_> = members.iter().map(|id| format!("{id}={}", self.addresses[id - 1].1)).collect();
        let mut command = self.command();
        self.nodes.start(id, command.args(["serve", &id.to_string(), dir, &list.join(",")]));
    }

    fn run(&self, line: &str) -> Output {
        self.command().args(line.split(' ')).output().unwrap()
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until node `id` itself answers.
    fn value_on(&self, id: usize) -> String {
        let read = || {
            request(&self.addresses[id - 1].1, "POST", "/node/v1/app/read", br#"{"Get":{"name":"a"}}"#).ok()
        };
        eventually("an answer", || read().filter(|answer| answer.status == 200)).text()
    }

    fn database(&self, dir: &str) -> PathBuf {
        let states = std::fs::read_dir(self.nodes.dir().join(dir).join("app-states/0")).unwrap();
        states.map(|entry| entry.unwrap().path().join("openraft-tables")).find(|path| path.exists()).unwrap()
    }
}

#[test]
fn no_lock_or_value_is_lost_when_the_leader_is_killed() {
    let mut service = Service { nodes: NodeProcesses::default(), addresses: addresses(3) };
    (1..=3).for_each(|id| service.serve(id, &id.to_string(), &[1, 2, 3]));
    // A holder keeps its token when it locks again, and each name gets only one value. So every command here is
    // safe to retry after an unknown outcome.
    let retry = |service: &Service, line: &str| {
        let output = eventually(line, || Some(service.run(line)).filter(|output| output.status.success()));
        String::from_utf8(output.stdout).unwrap()
    };
    let token = retry(&service, "lock a me 600000");
    retry(&service, &format!("set a first --token {}", token.trim()));

    let is_leader = |id: &usize| {
        let status = request(&service.addresses[id - 1].1, "GET", "/node/v1/status", b"");
        status.is_ok_and(|status| status.json()["role"] == "leader")
    };
    let leader = eventually("a leader", || (1..=3).find(is_leader));
    service.nodes.kill(&[leader]);

    const FIRST: &str = r#"{"Value":"first"}"#;
    assert_eq!(service.value_on(leader % 3 + 1), FIRST);
    assert_eq!(retry(&service, "lock a me 600000"), token, "the lock is kept");
    retry(&service, "set b second");
    service.serve(leader, &leader.to_string(), &[1, 2, 3]);
    (1..=3).for_each(|id| assert_eq!(service.value_on(id), FIRST));
    assert_eq!(retry(&service, "get b"), "second\n");
}

#[test]
fn a_cluster_survives_kills_and_damage_and_is_backed_up_restored_and_recovered() {
    let mut service = Service { nodes: NodeProcesses::default(), addresses: addresses(3) };
    (1..=3).for_each(|id| service.serve(id, &id.to_string(), &[1, 2, 3]));
    service.value_on(1);
    let token = service.ok("lock a me 600000");
    assert_eq!(service.run("set a other").status.code(), Some(4));
    service.ok(&format!("set a a-value-to-find --token {}", token.trim()));
    const VALUE: &str = r#"{"Value":"a-value-to-find"}"#;
    (1..=3).for_each(|id| assert_eq!(service.value_on(id), VALUE));
    service.ok("snapshot");
    // The order is answered at once, and only the snapshot brings the value into the database's file.
    for (_, address) in &service.addresses {
        eventually("the snapshot", || {
            request(address, "GET", "/node/v1/status", b"").ok()?.json()["snapshot_index"].as_u64()
        });
    }
    service.ok("backup saved");

    service.nodes.kill(&[1, 2, 3]);
    let mut bytes = std::fs::read(service.database("2")).unwrap();
    let found: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"a-value-to-find")).collect();
    found.into_iter().for_each(|at| bytes[at] ^= 1);
    std::fs::write(service.database("2"), &bytes).unwrap();
    let doctor = service.run("doctor 2");
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("the state is corrupt"), "{doctor:?}");
    assert_eq!(std::fs::read(service.database("2")).unwrap(), bytes, "it has only looked");
    assert!(service.ok("doctor 1").contains("All checksums are valid"));

    (1..=3).for_each(|id| service.serve(id, &id.to_string(), &[1, 2, 3]));
    (1..=3).for_each(|id| assert_eq!(service.value_on(id), VALUE));
    service.nodes.stop(2, "TERM");
    assert!(service.nodes.dir().join("2/set-aside-state-0-1/openraft-tables").exists());

    service.nodes.kill(&[1, 3]);
    service.ok("recover --new-cluster 2");
    service.serve(2, "2", &[2]);
    assert_eq!(service.value_on(2), VALUE);
    let number = |printed: &str| printed.trim().parse::<u64>().unwrap();
    let after_recovery = number(&service.ok("lock b anna 600000"));
    service.nodes.kill(&[2]);

    service.ok(&format!("restore saved --data restored --id 3 --address {}", service.addresses[2].1));
    service.serve(3, "restored", &[3]);
    assert_eq!(service.value_on(3), VALUE);
    assert_eq!(service.run("lock a other 600000").status.code(), Some(4), "the lock is kept");
    assert_eq!(service.run(&format!("set a stale --token {}", token.trim())).status.code(), Some(4));
    let renewed = number(&service.ok("lock a me 600000"));
    let after_restore = number(&service.ok("lock b bert 600000"));
    assert!([number(&token), after_recovery, renewed, after_restore, 1 << 53].is_sorted_by(|a, b| a < b));

    // A watcher gets the changes that are kept, and never takes a new one for the successor of a lost one.
    for (after, printed) in [(0, "1 Locked(\"a\")\n2 Set(\"a\")\n"), (3, "")] {
        let watch = service.run(&format!("watch {after}"));
        assert_eq!(String::from_utf8_lossy(&watch.stdout), printed);
        assert!(String::from_utf8_lossy(&watch.stderr).contains("has cut the history"), "{watch:?}");
    }
}

#[test]
fn a_node_with_a_token_serves_only_clients_that_show_it() {
    let mut service = Service { nodes: NodeProcesses::default(), addresses: addresses(1) };
    std::fs::write(service.nodes.dir().join("token"), "0123456789abcdef".repeat(4)).unwrap();
    let (mut serve, list) = (service.command(), format!("1={}", service.addresses[0].1));
    service.nodes.start(1, serve.args(["serve", "1", "1", &list, "--token-file", "token"]));
    let set = |variable| service.command().env(variable, "token").args(["set", "a", "b"]).output().unwrap();
    eventually("a write", || set("LOCKS_TOKEN_FILE").status.success().then_some(()));
    assert!(!service.run("get a").status.success());
    assert_eq!(set("LOCKS_TLS_CA").status.code(), Some(2), "a part of TLS must not mean plain text");
}

#[test]
#[ignore = "needs a small disk"]
fn on_a_full_disk_a_migration_says_what_it_lacks_and_begins_when_there_is_room() {
    let disk = tempfile::tempdir_in(std::env::var_os("SMALL_DISK").expect("it names a directory")).unwrap();
    unpack_into(disk.path(), env!("CARGO_MANIFEST_DIR"), "c51daad2.tar.gz");
    let (data, filler) = (disk.path().join("node"), disk.path().join("filler"));
    let former = data.join("app-states/0/1/locks.redb");
    let before = std::fs::read(&former).unwrap();
    std::fs::write(&filler, vec![1; 50 << 20]).unwrap();
    // The directory knows this address.
    let addresses = vec![(1, "127.0.0.1:17393".to_owned())];
    let mut service = Service { nodes: NodeProcesses::default(), addresses };
    service.serve(1, data.to_str().unwrap(), &[1]);
    let has_said = || service.nodes.log(1).contains("migrating locks.redb into tables needs up to 1 MiB");
    eventually("the reason", || has_said().then_some(()));
    assert_eq!(std::fs::read(&former).unwrap(), before);
    std::fs::remove_file(filler).unwrap();
    assert_eq!(service.value_on(1), r#"{"Value":"synced"}"#);
    assert!(!former.exists());
}

#[test]
fn a_node_that_is_replaced_while_it_runs_comes_back_in_the_same_process() {
    let mut service = Service { nodes: NodeProcesses::default(), addresses: addresses(3) };
    (1..=3).for_each(|id| service.serve(id, &id.to_string(), &[1, 2, 3]));
    (1..=3).for_each(|id| drop(service.value_on(id)));
    service.ok("set a kept");
    for command in ["member remove 3", "member replace 3"] {
        eventually(command, || service.run(command).status.success().then_some(()));
    }
    eventually("the old files to be moved", || {
        service.nodes.dir().join("3/set-aside-1").exists().then_some(())
    });
    assert_eq!(service.value_on(3), r#"{"Value":"kept"}"#);
    service.nodes.stop(3, "TERM");
}
