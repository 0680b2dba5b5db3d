//! `health --can-stop`: whether the cluster keeps serving if one node stops now.

use std::time::Duration;

use futures::future::join_all;
use openraft_node::GroupsHealth;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::doctor::text;
use crate::endpoints::{Found, node_status};
use crate::exit::Failure;
use crate::health::{CHECK_TIMEOUT, PAUSE, groups_health};
use crate::names::names_of;
use crate::one_cluster::check_one_cluster;
use crate::options::HealthOptions;

#[derive(Serialize)]
struct Answer<'a> {
    id: u64,
    can_stop: bool,
    /// The groups that would lose their majority.
    needed_by: &'a [u64],
}

/// Succeeds once it is safe to stop node `id`, and fails if it still is not after `wait`.
pub(crate) async fn check(options: HealthOptions, id: u64, wait: Duration) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let end = Instant::now() + wait;
    let (found, health) = loop {
        let found = join_all(client.endpoints().iter().map(|endpoint| node_status(&client, endpoint))).await;
        check_one_cluster(&found)?;
        let health = health_from_any(&client, &found).await;
        let is_decided = health.as_ref().is_ok_and(|health| !must_wait(health, id));
        if is_decided || Instant::now() >= end {
            break (found, health?);
        }
        sleep(PAUSE).await;
    };
    let names = names_of(&found);
    let groups =
        health.needed_by.get(&id).ok_or_else(|| Failure::error(format!("node {id} is not a member")))?;
    if health.silent.contains(&id) {
        let reason = format!("node {id} did not respond, so it is unknown which groups need it");
        return Err(Failure::error(names.annotate(&reason)));
    }
    let answer = Answer { id, can_stop: groups.is_empty(), needed_by: groups };
    if answer.can_stop {
        return options.output.show(&answer, names.annotate(&format!("it is safe to stop node {id}\n")));
    }
    options.output.show(&answer, String::new())?;
    Err(Failure::error(names.annotate(&format!(
        "it is not safe to stop node {id}: {} would have no majority of up-to-date voters. Currently {}",
        text::groups(groups),
        health.summary
    ))))
}

/// Whether node `id` has not responded, or some group still needs it.
fn must_wait(health: &GroupsHealth, id: u64) -> bool {
    health.silent.contains(&id) || health.needed_by.get(&id).is_some_and(|groups| !groups.is_empty())
}

/// Tries each endpoint in turn, because during an upgrade only some members report which groups need a node.
async fn health_from_any(client: &Client, found: &[Found]) -> Result<GroupsHealth, Failure> {
    let mut reasons = Vec::new();
    for endpoint in found.chunks(1) {
        match groups_health(client, endpoint, CHECK_TIMEOUT).await {
            Ok(health) if !health.needed_by.is_empty() => return Ok(health),
            Ok(_) => {}
            Err(reason) => reasons.push(endpoint[0].1.clone().err().unwrap_or(reason)),
        }
    }
    if reasons.len() == found.len() {
        return Err(Failure::error(reasons.join("; ")));
    }
    Err(Failure::error(
        "no endpoint is a member that runs release 0.5.0 or later; use `raftctl health --cluster --strict` instead",
    ))
}
