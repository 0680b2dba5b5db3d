//! `health`: asks every endpoint whether it can serve, and one of them about the groups of all members.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use http::{Method, StatusCode};
use openraft_logs::Names;
use openraft_node::{GroupsHealth, Verdict};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::client::Client;
use crate::endpoints::{FIRST_BATCH_WINDOW, Found, in_arrival_order, node_status};
use crate::exit::Failure;
use crate::http::{Answer, Call};
use crate::names::names_of;
use crate::one_cluster::check_one_cluster;
use crate::options::HealthOptions;
use crate::output::printable_lines;
use crate::spoken::fit_to_terminal;
use crate::wire::{self, ErrorBody};

/// How long a group may be without a leader. An election takes less.
const MAX_LEADERLESS: Duration = Duration::from_secs(10);
/// The pause between two checks.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);
/// How long members may take to respond when their groups can only cause warnings. A container's health check
/// must not time out because another node is hung.
const WARNING_TIMEOUT: Duration = Duration::from_millis(300);
/// How long they may take otherwise.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// What must be healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only the endpoints. A problem with a group is a warning.
    Endpoints,
    /// The groups of all members too.
    Cluster,
    /// Like `Cluster`, but every group must also have all its replicas, and none may be moving.
    StrictCluster,
}

/// Whether an endpoint is healthy.
#[derive(Serialize)]
struct Health<'a> {
    endpoint: &'a str,
    healthy: bool,
    /// Why not, if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// Waits silently for up to `wait` until the check would pass, and then runs it.
pub(crate) async fn check_within(
    options: HealthOptions,
    scope: Scope,
    wait: Duration,
) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let (call, _) = probe(&options);
    let waiting = async {
        while !would_pass(&client, &call, scope).await {
            sleep(PAUSE).await;
        }
    };
    if !wait.is_zero() {
        // After a timeout, the check below reports what is wrong.
        let _ = timeout(wait, waiting).await;
    }
    check(options, scope).await
}

async fn would_pass(client: &Client, call: &Call, scope: Scope) -> bool {
    let answers = join_all(client.endpoints().iter().map(|endpoint| health_of(client, endpoint, call))).await;
    if !answers.iter().all(|(health, _)| health.healthy) {
        return false;
    }
    if scope == Scope::Endpoints {
        return true;
    }
    let found: Vec<_> = answers.into_iter().filter_map(|(_, status)| status).collect();
    let Ok(health) = groups_health(client, &found, CHECK_TIMEOUT).await else { return false };
    health.faults().is_empty() && (scope != Scope::StrictCluster || is_fully_healthy(&health))
}

/// Returns the request for each endpoint, and the text to print if it succeeds.
fn probe(options: &HealthOptions) -> (Call, &'static str) {
    match options.live {
        true => (Call::new(Method::GET, wire::HEALTH_PATH), "is running"),
        false => (Call::new(Method::GET, wire::READY_PATH), "is ready"),
    }
}

fn is_fully_healthy(health: &GroupsHealth) -> bool {
    health.verdict == Some(Verdict::Healthy)
        && health.moving.is_empty()
        && health.silent.is_empty()
        && !health.awaits_plan
}

pub(crate) async fn check(options: HealthOptions, scope: Scope) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let (call, success_text) = &probe(&options);
    let asked = client.endpoints().iter().map(|endpoint| health_of(&client, endpoint, call));
    let mut answers = std::pin::pin!(in_arrival_order(asked, sleep(FIRST_BATCH_WINDOW)));
    let mut unhealthy = 0;
    let mut found = Vec::new();
    while let Some(batch) = answers.next().await {
        for (health, status) in batch {
            let text = match &health.reason {
                None => format!("{} {success_text}\n", health.endpoint),
                Some(reason) => format!("{reason}\n"),
            };
            if !health.healthy {
                unhealthy += 1;
            }
            found.extend(status);
            options.output.show(&health, fit_to_terminal(names_of(&found).annotate(&text)))?;
        }
    }
    check_one_cluster(&found)?;
    let healthy = client.endpoints().len() - unhealthy;
    if healthy > 1 && found.len() < healthy && !options.live {
        eprintln!(
            "warning: some endpoints did not return their status, which requires credentials; they may \
             belong to different clusters"
        );
    }
    let names = names_of(&found);
    let groups = match scope {
        Scope::Cluster | Scope::StrictCluster => {
            match wait_for_leaders(async || groups_health(&client, &found, CHECK_TIMEOUT).await).await {
                Ok((health, still_leaderless)) => {
                    options.output.show(&health, fit_to_terminal(summary_line(&health, &names)))?;
                    warn(&health.uncompared, &names);
                    warn(&health.overdue, &names);
                    warn(&health.unraised, &names);
                    warn(&health.reported_warnings, &names);
                    check_groups(&health, still_leaderless, scope, &names)
                }
                Err(reason) => Err(reason),
            }
        }
        Scope::Endpoints if options.live => Ok(()),
        Scope::Endpoints => {
            warn_about_groups(
                &groups_health(&client, &found, WARNING_TIMEOUT).await.unwrap_or_default(),
                &names,
            );
            Ok(())
        }
    };
    let mut faults = Vec::new();
    if unhealthy > 0 {
        faults.push(format!("{unhealthy} of {} endpoints", client.endpoints().len()));
    }
    if let Err(reason) = groups {
        faults.push(reason);
    }
    if faults.is_empty() {
        Ok(())
    } else {
        Err(Failure::error(format!("not healthy: {}", names.annotate(&faults.join("; ")))))
    }
}

/// Probes one endpoint. Also returns its status, if it reports one.
async fn health_of<'a>(client: &Client, endpoint: &'a str, call: &Call) -> (Health<'a>, Option<Found>) {
    let (answer, status) = tokio::join!(client.ask(endpoint, call), node_status(client, endpoint));
    let reason = match answer {
        Ok(answer) if answer.status.is_success() => None,
        Ok(answer) => {
            Some(format!("{endpoint} is not ready: {}", ErrorBody::message_of(answer.status, &answer.body)))
        }
        Err(error) => Some(error.to_string()),
    };
    (Health { endpoint, healthy: reason.is_none(), reason }, status.1.is_ok().then_some(status))
}

/// Returns the health of all groups, from the first member in `found` that reports it.
pub(crate) async fn groups_health(
    client: &Client,
    found: &[Found],
    within: Duration,
) -> Result<GroupsHealth, String> {
    let call =
        Call::new(Method::GET, format!("{}?within_ms={}", wire::GROUPS_HEALTH_PATH, within.as_millis()));
    let mut reasons = Vec::new();
    for (endpoint, status) in found {
        let is_member =
            status.as_ref().is_ok_and(|status| status.last_log_index.is_some() && status.role != "removed");
        if !is_member {
            reasons.push(
                status.as_ref().err().cloned().unwrap_or_else(|| format!("{endpoint} is not a member")),
            );
            continue;
        }
        let answer = client.http().call(endpoint, &call, 2 * within).await;
        match answer.map_err(|error| error.to_string()).and_then(|answer| parse_health(endpoint, &answer)) {
            Ok(health) => return Ok(health),
            Err(reason) => reasons.push(reason),
        }
    }
    if reasons.is_empty() {
        reasons
            .push("none returned its status: check the addresses, and the TLS and token options".to_owned());
    }
    Err(format!("no endpoint reported the health of the groups: {}", reasons.join("; ")))
}

fn parse_health(endpoint: &str, answer: &Answer) -> Result<GroupsHealth, String> {
    match answer.status {
        status if status.is_success() => serde_json::from_slice(&answer.body)
            .map_err(|error| format!("cannot parse the response from {endpoint}: {error}")),
        StatusCode::NOT_FOUND => Err(format!("{endpoint} needs release 0.3.0 or later for that")),
        status => Err(format!("{endpoint} refused: {}", ErrorBody::message_of(status, &answer.body))),
    }
}

fn summary_line(health: &GroupsHealth, names: &Names) -> String {
    if health.verdict.is_some() { format!("{}\n", names.annotate(&health.summary)) } else { String::new() }
}

pub(crate) fn warn_about_groups(health: &GroupsHealth, names: &Names) {
    warn(&health.faults(), names);
    warn(&health.uncompared, names);
    warn(&health.overdue, names);
    warn(&health.unraised, names);
    warn(&health.reported_warnings, names);
}

fn warn(messages: &[String], names: &Names) {
    for message in messages {
        eprint!("{}", fit_to_terminal(format!("warning: {}\n", printable_lines(&names.annotate(message)))));
    }
}

/// Returns the line with the cluster's health status, or nothing if it has no groups. Prints the groups'
/// problems on standard error.
pub(crate) async fn summary_with_warnings(client: &Client, found: &[Found]) -> String {
    let health = quick_health(client, found, None).await;
    let names = names_of(found);
    warn_about_groups(&health, &names);
    if health.groups > 0 { summary_line(&health, &names) } else { String::new() }
}

/// Like [`summary_with_warnings`], but prints nothing.
pub(crate) async fn summary_without_warnings(client: &Client, found: &[Found]) -> String {
    let health = quick_health(client, found, None).await;
    if health.groups > 0 { summary_line(&health, &names_of(found)) } else { String::new() }
}

/// Gets the groups' health, and only waits for slow members if the health status will be shown. That is the
/// case if the cluster has groups, or if the caller passes a `deadline`, which then limits the wait.
pub(crate) async fn quick_health(
    client: &Client,
    found: &[Found],
    deadline: Option<Instant>,
) -> GroupsHealth {
    let failed = found.iter().filter(|(_, status)| status.is_err()).count();
    retry_if_incomplete(async |within| groups_health(client, found, within).await, failed, deadline).await
}

/// Queries with a short timeout, and again with a longer one if the result is incomplete. A silent member may
/// just be slow, unless it is one of the `failed` endpoints, which returned no status.
async fn retry_if_incomplete(
    query: impl AsyncFn(Duration) -> Result<GroupsHealth, String>,
    failed: usize,
    deadline: Option<Instant>,
) -> GroupsHealth {
    let health = query(WARNING_TIMEOUT).await.unwrap_or_default();
    let is_shown = deadline.is_some() || health.groups > 0;
    let within = deadline.map_or(CHECK_TIMEOUT, |end| CHECK_TIMEOUT.min(end - Instant::now()));
    // A second query with less time than the first would only report more members as silent.
    if within > WARNING_TIMEOUT && (health.verdict.is_none() || (is_shown && health.silent.len() > failed)) {
        return query(within).await.unwrap_or(health);
    }
    health
}

/// Polls for up to [`MAX_LEADERLESS`] until every group has been seen with a leader. Returns the last result,
/// and the groups that never had one.
async fn wait_for_leaders(
    query: impl AsyncFn() -> Result<GroupsHealth, String>,
) -> Result<(GroupsHealth, Vec<u64>), String> {
    let mut health = query().await?;
    let mut still_leaderless = health.leaderless.clone();
    let end = Instant::now() + MAX_LEADERLESS;
    while !still_leaderless.is_empty() && Instant::now() < end {
        sleep(PAUSE).await;
        health = query().await?;
        still_leaderless.retain(|group| health.leaderless.binary_search(group).is_ok());
    }
    Ok((health, still_leaderless))
}

/// Fails if the groups are not healthy enough for `scope`. The error names the groups that are
/// `still_leaderless`, and the quarantined nodes.
fn check_groups(
    health: &GroupsHealth,
    still_leaderless: Vec<u64>,
    scope: Scope,
    names: &Names,
) -> Result<(), String> {
    for id in &health.silent {
        let node = names.annotate(&format!("node {id}"));
        eprintln!("warning: {node} is unreachable, so unplanned groups that only it holds were not checked");
    }
    // A group that was only briefly without a leader does not count.
    let mut persistent = health.clone();
    persistent.leaderless = still_leaderless;
    match persistent.faults() {
        faults if !faults.is_empty() => Err(faults.join("; ")),
        _ if scope == Scope::StrictCluster && health.awaits_plan => {
            Err("the group plan has not started yet: see the leader's status for the reason".to_owned())
        }
        _ if scope == Scope::StrictCluster && !health.overdue.is_empty() => {
            Err("some deadlines are overdue".to_owned())
        }
        _ if scope == Scope::StrictCluster && !is_fully_healthy(health) => {
            Err("a member is unreachable or catching up, a group is not fully healthy, or replicas are still moving"
                .to_owned())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks groups that have no leader in these ranges of seconds.
    async fn checked(leaderless: &[(u64, std::ops::Range<u64>)]) -> Result<(), String> {
        let begun = Instant::now();
        let query = async || {
            let mut health = GroupsHealth::default();
            let now = leaderless.iter().filter(|(_, during)| during.contains(&begun.elapsed().as_secs()));
            health.leaderless = now.map(|(group, _)| *group).collect();
            Ok(health)
        };
        let (health, still_leaderless) = wait_for_leaders(query).await?;
        check_groups(&health, still_leaderless, Scope::Cluster, &Names::default())
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_look_ends_with_the_command_and_is_never_shorter_than_the_first() {
        for (timeout_ms, expected_ms) in
            [(100, &[300][..]), (500, &[300]), (1_000, &[300, 700]), (10_000, &[300, 2_000])]
        {
            let looks = std::sync::Mutex::new(Vec::new());
            let hanging = async |within: Duration| {
                looks.lock().unwrap().push(within.as_millis());
                sleep(within).await;
                Ok(GroupsHealth::default())
            };
            retry_if_incomplete(hanging, 0, Some(Instant::now() + Duration::from_millis(timeout_ms))).await;
            assert_eq!(*looks.lock().unwrap(), expected_ms, "{timeout_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_group_that_has_no_leader_for_all_of_ten_seconds_fails_the_check() {
        assert_eq!(checked(&[]).await, Ok(()));
        assert_eq!(checked(&[(7, 0..9), (8, 5..60)]).await, Ok(()));
        assert_eq!(
            checked(&[(7, 0..11), (8, 0..3), (9, 5..60)]).await,
            Err("no leader in group 7".to_owned())
        );
    }
}
