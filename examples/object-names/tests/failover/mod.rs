//! Three real processes, of which the leader of a group gets SIGKILL.

use std::process::Command;

use openraft_node::{SLOTS, slot_of};
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::eventually;

const GROUPS: u64 = 2;
/// One bucket for each group.
const BUCKETS: [&str; 2] = ["logs", "photos"];

fn program(line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_object-names"));
    command.args(line.split(' '));
    command
}

/// A new cluster divides the slots evenly among its groups.
fn group_of(bucket: &str) -> u64 {
    1 + u64::from(slot_of(bucket.as_bytes())) * GROUPS / u64::from(SLOTS)
}

#[test]
fn no_object_is_lost_when_the_leader_of_a_group_is_killed() {
    let (mut nodes, addresses) = (NodeProcesses::default(), addresses(3));
    let cluster =
        addresses.iter().map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>().join(",");
    let start = |nodes: &mut NodeProcesses, id: usize| {
        let mut command = program(&format!("serve {id} {id} {cluster} --groups {GROUPS}"));
        command.current_dir(nodes.dir());
        nodes.start(id, &mut command);
    };
    // Retrying a put with an unknown outcome can only change the object's version, which `check` ignores.
    let run = |id: usize, line: &str| {
        eventually(&format!("`{line}` to succeed on node {id}"), || {
            let output = program(line).env("OBJECTS_ENDPOINTS", &addresses[id - 1].1).output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
        })
    };
    let put_in_all = |id, name: &str| {
        for bucket in BUCKETS {
            run(id, &format!("put {bucket} {name} disk/{bucket}/{name}"));
        }
    };
    let check = |id, names: &[&str]| {
        for bucket in BUCKETS {
            let listed = run(id, &format!("list {bucket}"));
            let found: Vec<_> = listed.lines().filter_map(|line| line.split(' ').nth(3)).collect();
            let expected: Vec<_> = names.iter().map(|name| format!("disk/{bucket}/{name}")).collect();
            assert_eq!(found, expected, "through node {id}");
        }
    };
    (1..=3).for_each(|id| start(&mut nodes, id));
    put_in_all(1, "first");

    let (leader, group) = eventually("a node that leads a group", || {
        (1..=3).find_map(|id| {
            let groups = request(&addresses[id - 1].1, "GET", "/node/v1/groups", b"").ok()?.json();
            let led = groups.as_array()?.iter().find(|info| info["leader"] == id)?;
            Some((id, led["group"].as_u64()?))
        })
    });
    nodes.kill(&[leader]);
    assert!(BUCKETS.map(group_of).contains(&group), "node {leader} led group {group}, which has no bucket");

    let survivor = leader % 3 + 1;
    check(survivor, &["first"]);
    put_in_all(survivor, "second");
    start(&mut nodes, leader);
    (1..=3).for_each(|id| check(id, &["first", "second"]));
}
