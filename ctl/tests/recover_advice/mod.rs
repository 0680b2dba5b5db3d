//! What `recover` advises when no single directory has every group.

use std::path::Path;

use openraft_node::{GroupPlan, Node, Protocol};

use super::{Register, cluster_with, done, listeners, until};

/// Gives each of three nodes the only replica of one group.
fn one_group_per_node() -> GroupPlan {
    GroupPlan::new(3, 1)
}

/// Stops the nodes once each holds exactly one planned group, and returns their directories.
async fn stop_when_placed<A: Protocol>(root: &Path, nodes: Vec<Node<A>>) -> Vec<String> {
    for node in &nodes {
        until(async || node.groups().list().iter().filter(|replica| replica.group != 0).count() == 1).await;
        until(async || node.plan().is_some_and(|plan| plan.groups.iter().all(|group| group.is_settled)))
            .await;
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
    (1..=3).map(|id| root.join(id.to_string()).to_str().unwrap().to_owned()).collect()
}

async fn preview(dirs: &[String]) -> String {
    let mut arguments = vec!["recover"];
    arguments.extend(dirs.iter().map(String::as_str));
    done("", &arguments).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advised_command_keeps_the_groups_of_all_directories() {
    let root = tempfile::tempdir().unwrap();
    let (nodes, _) = cluster_with(root.path(), |node| node.plan(one_group_per_node())).await;
    let dirs = stop_when_placed(root.path(), nodes).await;

    let partial_advice = preview(&dirs[..1]).await;
    assert!(partial_advice.contains("first run this again with all of them"), "{partial_advice}");

    let advice = preview(&dirs).await;
    let step = advice.lines().find_map(|line| line.strip_prefix("  2. raftctl ")).expect(&advice);
    let mut arguments: Vec<&str> = step.split(' ').collect();
    arguments.push("--json");
    let result: serde_json::Value = serde_json::from_str(&done("", &arguments).await).unwrap();

    let groups = result["combination"]["groups"].as_object().expect("the step combines the directories");
    assert_eq!(Vec::from_iter(groups.keys()), ["1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_is_advised_if_only_the_application_can_combine_the_directories() {
    let root = tempfile::tempdir().unwrap();
    let (bound, addresses) = listeners().await;
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(bound) {
        let builder = Node::builder_on_tables(id, root.path().join(id.to_string()), |_| Register);
        let builder = builder.cluster((1..).zip(addresses.clone())).listener(listener);
        nodes.push(builder.plan(one_group_per_node()).start().await.unwrap());
    }
    let dirs = stop_when_placed(root.path(), nodes).await;

    let advice = preview(&dirs).await;

    assert!(!advice.contains("--new-cluster"), "{advice}");
    let rerun = format!("APPLICATION recover {}\n", dirs.join(" "));
    assert!(advice.contains(&rerun) && advice.contains("--combine"), "{advice}");
}
