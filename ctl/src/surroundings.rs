//! What `status` says beyond its endpoints: the other members, and the operations that are running.
//!
//! All of this is optional. Whatever an endpoint does not report in time is left out.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use http::Method;
use openraft_client::api::{CLUSTER_PATH, MEMBERS_PATH, PLAN_PATH, RESIZE_PATH};
use openraft_logs::printable;
use openraft_node::{Drain, FoundNode, NodeState, NodeStatus, PlanStatus, Resize};
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::endpoints::{Found, RESPONSE_TIMEOUT, responses};
use crate::grid::listed_nodes;
use crate::http::Call;
use crate::names::{names_of, statuses};
use crate::{drain, resize};

/// The progress of an operation needs a quorum, and `status` must not wait long for one.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn surroundings(client: &Client, found: &[Found]) -> String {
    let members =
        responses(found).filter(|(_, status)| status.members.iter().any(|member| member.id == status.id));
    let Some((endpoint, status)) = members.max_by_key(|(_, status)| (status.term, status.applied_index))
    else {
        return String::new();
    };
    let source = Source { client, endpoint };
    let (others, operations) = tokio::join!(other_members(&source, status, found), operations(&source));
    names_of(found).annotate(&(others + &operations))
}

/// The endpoint that is asked.
struct Source<'a> {
    client: &'a Client,
    endpoint: &'a str,
}

impl Source<'_> {
    async fn get<T: DeserializeOwned>(&self, path: &str, within: Duration) -> Option<T> {
        let answer =
            self.client.http().call(self.endpoint, &Call::new(Method::GET, path), within).await.ok()?;
        if answer.status.is_success() { serde_json::from_slice(&answer.body).ok() } else { None }
    }
}

/// One line for each role among the members that have no row in the table.
async fn other_members(source: &Source<'_>, status: &NodeStatus, found: &[Found]) -> String {
    let mut others = Vec::new();
    for member in &status.members {
        let has_answered = statuses(found).any(|answered| answered.id == member.id);
        if !has_answered && !source.client.endpoints().contains(&member.address) {
            others.push(member.id);
        }
    }
    if others.is_empty() {
        return String::new();
    }

    let nodes: Vec<FoundNode> = source.get(CLUSTER_PATH, RESPONSE_TIMEOUT).await.unwrap_or_default();
    let mut by_role: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for id in others {
        let role = match nodes.iter().find(|node| node.id == id) {
            Some(node) => node.status.as_ref().map_or("unreachable", |status| status.role.as_str()),
            None => "unknown",
        };
        by_role.entry(role).or_default().push(id);
    }
    let mut text = String::new();
    for (role, ids) in by_role {
        text += &format!("other members ({}): {}\n", printable(role), listed_nodes(&ids));
    }
    text
}

async fn operations(source: &Source<'_>) -> String {
    let Some(plan) = source.get::<PlanStatus>(PLAN_PATH, RESPONSE_TIMEOUT).await else {
        return String::new();
    };
    let leaving = plan.nodes.iter().filter(|node| node.state != NodeState::Up);
    let drains = join_all(leaving.map(|node| drain_line(source, node.id, node.state)));
    let (resize, drains) = tokio::join!(source.get::<Resize>(RESIZE_PATH, PROGRESS_TIMEOUT), drains);
    resize.as_ref().map(resize_line).unwrap_or_default() + &drains.concat()
}

fn resize_line(state: &Resize) -> String {
    let Some(goal) = state.goal else { return String::new() };
    let doing = if state.is_split { "splitting a large group, to reach" } else { "resizing to" };
    let groups = if goal == 1 { "group" } else { "groups" };
    let mut line = format!("{doing} {goal} {groups}: {}", resize::work_left(state));
    if let Some(obstacle) = &state.obstacle {
        line += &format!("; blocked: {}", printable(obstacle));
    }
    line + "\n"
}

async fn drain_line(source: &Source<'_>, node: u64, state: NodeState) -> String {
    if state == NodeState::Drained {
        return format!("node {node} is drained: you can remove it and switch it off\n");
    }
    match source.get::<Drain>(&format!("{MEMBERS_PATH}{node}/drain"), PROGRESS_TIMEOUT).await {
        Some(progress) if progress.answers => format!("draining: {}\n", drain::describe(&progress)),
        Some(progress) if progress.groups.is_empty() && !progress.votes => {
            format!("node {node} is unreachable, and no planned group needs it: you can remove it\n")
        }
        Some(progress) => format!("draining: {}; that node is unreachable\n", drain::describe(&progress)),
        None => format!("draining node {node}: its progress is unknown\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_resize_is_mentioned_with_its_blocker() {
        let line = |json| resize_line(&serde_json::from_str(json).unwrap());
        assert_eq!(line(r#"{"groups":2,"obstacle":"an abandoned resize"}"#), "");
        assert_eq!(
            line(r#"{"goal":8,"slots_left":9,"obstacle":"node 3 is full"}"#),
            "resizing to 8 groups: slots left to move: 9; blocked: node 3 is full\n"
        );
    }
}
