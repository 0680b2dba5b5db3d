//! Three real processes, of which the leader of a partition gets SIGKILL.

use std::process::Command;

use graph_partitions::plan::{Place, Plan};
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::eventually;
use serde_json::{Value, json};

const PARTITIONS: u64 = 2;
const VERTICES: [&str; 4] = ["a", "b", "c", "d"];

#[test]
fn no_edge_is_lost_when_the_leader_of_a_partition_is_killed() {
    let (mut nodes, addresses) = (NodeProcesses::default(), addresses(3));
    let cluster =
        addresses.iter().map(|(id, address)| format!("{id}={address}")).collect::<Vec<_>>().join(",");
    let start = |nodes: &mut NodeProcesses, id: usize| {
        let line = format!("serve --id {id} --data {id} --cluster {cluster} --partitions {PARTITIONS}");
        let mut command = Command::new(env!("CARGO_BIN_EXE_graph"));
        command.args(line.split(' ')).current_dir(nodes.dir());
        nodes.start(id, &mut command);
    };
    // Adding an edge twice changes nothing, so a load with an unknown outcome is safe to retry.
    let call = |id: usize, method: &str, path: &str, body: &str| -> Value {
        let path = format!("/graph/v1/{path}");
        eventually(&format!("node {id} to answer {method} {path}"), || {
            let answer = request(&addresses[id - 1].1, method, &path, body.as_bytes()).ok()?;
            (answer.status == 200).then(|| answer.json())
        })
    };
    let link_all_to = |id, target: &str| {
        call(
            id,
            "POST",
            "load?plain=true",
            &VERTICES.map(|from| format!("{from}\t{target}\tknows\n")).concat(),
        );
    };
    let check = |id, targets: &[&str]| {
        let expected: Value = targets.iter().map(|to| json!({"vertex": to, "label": "knows"})).collect();
        for vertex in VERTICES {
            let found = call(id, "GET", &format!("neighbours?vertex={vertex}&direction=out&stale=false"), "");
            assert_eq!(found, expected, "{vertex} on node {id}");
        }
    };
    (1..=3).for_each(|id| start(&mut nodes, id));
    link_all_to(1, "first");

    let (leader, partition) = eventually("a node that leads a partition", || {
        (1..=3).find_map(|id| {
            let partitions = call(id, "GET", "partitions", "");
            let led = partitions.as_array()?.iter().find(|info| info["leader"] == id)?;
            Some((id, led["partition"].as_u64()?))
        })
    });
    nodes.kill(&[leader]);
    let plan = Plan { replicas: 3, partitions: (1..=PARTITIONS).map(|id| (id, Place::default())).collect() };
    let has_data = VERTICES.iter().any(|vertex| plan.partition_of(vertex) == Some(partition));
    assert!(has_data, "node {leader} led partition {partition}, which has none of the vertices");

    let survivor = leader % 3 + 1;
    check(survivor, &["first"]);
    link_all_to(survivor, "second");
    start(&mut nodes, leader);
    (1..=3).for_each(|id| check(id, &["first", "second"]));
}
