//! `health`: asks every endpoint whether it can serve, and one of them about the groups of all members.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use http::Method;
use openraft_logs::Names;
use openraft_node::{GroupsHealth, Verdict};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::client::Client;
use crate::endpoints::{FIRST_BATCH_WITHIN, Found, in_arrival_order, node_status};
use crate::exit::Failure;
use crate::http::Call;
use crate::names::names_of;
use crate::one_cluster::check_one_cluster;
use crate::options::HealthOptions;
use crate::spoken::fitted;
use crate::wire::{self, ErrorBody};

/// How long a group may be without a leader. An election takes less.
const MAX_LEADERLESS: Duration = Duration::from_secs(10);
/// The pause before the groups are looked at again.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);
/// How long members may take to answer if their groups only cause warnings. The check of a container must not
/// time out because another node hangs.
const WARNING_TIMEOUT: Duration = Duration::from_millis(300);
/// How long they may take otherwise.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// What must be healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The endpoints. A fault of a group is a warning.
    Endpoints,
    /// The groups of all members too.
    Cluster,
    /// They must also have all their replicas, and none may move.
    WholeCluster,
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

/// Waits quietly until the check would pass, for `wait` at most. Then it checks.
pub(crate) async fn check_within(
    options: HealthOptions,
    scope: Scope,
    wait: Duration,
) -> Result<(), Failure> {
    let (client, (call, _)) = (options.cluster.client()?, probe(&options));
    let waiting = async {
        while !would_pass(&client, &call, scope).await {
            sleep(PAUSE).await;
        }
    };
    if !wait.is_zero() {
        // If the time is over, the check says what is wrong.
        let _ = timeout(wait, waiting).await;
    }
    check(options, scope).await
}

async fn would_pass(client: &Client, call: &Call, scope: Scope) -> bool {
    let answers = join_all(client.endpoints().iter().map(|endpoint| health_of(client, endpoint, call))).await;
    if !answers.iter().all(|(health, _)| health.healthy) {
        return false;
    }
    let found: Vec<_> = answers.into_iter().filter_map(|(_, status)| status).collect();
    let is_enough = |health: GroupsHealth| {
        health.faults().is_empty() && (scope != Scope::WholeCluster || is_whole(&health))
    };
    scope == Scope::Endpoints || groups_health(client, &found, CHECK_TIMEOUT).await.is_ok_and(is_enough)
}

/// What each endpoint is asked, and the words for a yes.
fn probe(options: &HealthOptions) -> (Call, &'static str) {
    match options.live {
        true => (Call::new(Method::GET, wire::HEALTH_PATH), "is running"),
        false => (Call::new(Method::GET, wire::READY_PATH), "is ready"),
    }
}

fn is_whole(health: &GroupsHealth) -> bool {
    health.verdict == Some(Verdict::Healthy)
        && health.moving.is_empty()
        && health.silent.is_empty()
        && !health.awaits_plan
}

pub(crate) async fn check(options: HealthOptions, scope: Scope) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let (call, healthy_words) = &probe(&options);
    let asked = client.endpoints().iter().map(|endpoint| health_of(&client, endpoint, call));
    let mut answers = std::pin::pin!(in_arrival_order(asked, sleep(FIRST_BATCH_WITHIN)));
    let (mut unhealthy, mut found) = (0, Vec::new());
    while let Some(together) = answers.next().await {
        for (health, status) in together {
            let text = match &health.reason {
                None => format!("{} {healthy_words}\n", health.endpoint),
                Some(reason) => format!("{reason}\n"),
            };
            unhealthy += usize::from(!health.healthy);
            found.extend(status);
            options.output.show(&health, fitted(names_of(&found).annotate(&text)))?;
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
        Scope::Cluster | Scope::WholeCluster => {
            match settled(async || groups_health(&client, &found, CHECK_TIMEOUT).await).await {
                Ok((health, lasting)) => {
                    options.output.show(&health, fitted(verdict(&health, &names)))?;
                    warn(&health.uncompared, &names);
                    check_groups(&health, lasting, scope, &names)
                }
                Err(reason) => Err(reason),
            }
        }
        Scope::Endpoints if options.live => Ok(()),
        Scope::Endpoints => {
            warn_of(&groups_health(&client, &found, WARNING_TIMEOUT).await.unwrap_or_default(), &names);
            Ok(())
        }
    };
    let endpoints = (unhealthy > 0).then(|| format!("{unhealthy} of {} endpoints", client.endpoints().len()));
    let faults: Vec<String> = endpoints.into_iter().chain(groups.err()).collect();
    if faults.is_empty() {
        Ok(())
    } else {
        Err(Failure::error(format!("not healthy: {}", names.annotate(&faults.join("; ")))))
    }
}

/// Also returns the status of an endpoint that answers.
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

/// The state of the groups, from the first of the `found` members that tells it.
pub(crate) async fn groups_health(
    client: &Client,
    found: &[Found],
    within: Duration,
) -> Result<GroupsHealth, String> {
    let call =
        Call::new(Method::GET, format!("{}?within_ms={}", wire::GROUPS_HEALTH_PATH, within.as_millis()));
    let is_member = |(_, status): &&Found| {
        status.as_ref().is_ok_and(|status| status.last_log_index.is_some() && status.role != "removed")
    };
    for (endpoint, _) in found.iter().filter(is_member) {
        if let Ok(answer) = client.http().call(endpoint, &call, 2 * within).await
            && answer.status.is_success()
            && let Ok(health) = serde_json::from_slice(&answer.body)
        {
            return Ok(health);
        }
    }
    Err("no endpoint reported the health of the groups; this needs a member that runs release 0.3.0 or later"
        .to_owned())
}

fn verdict(health: &GroupsHealth, names: &Names) -> String {
    health.verdict.map(|_| format!("{}\n", names.annotate(&health.summary))).unwrap_or_default()
}

pub(crate) fn warn_of(health: &GroupsHealth, names: &Names) {
    warn(&health.faults(), names);
    warn(&health.uncompared, names);
}

fn warn(messages: &[String], names: &Names) {
    for message in messages {
        eprint!("{}", fitted(format!("warning: {}\n", names.annotate(message))));
    }
}

/// The line with the verdict on a cluster that has groups. Prints what is wrong with them on standard error.
pub(crate) async fn verdict_on_groups(client: &Client, found: &[Found]) -> String {
    let (health, names) = (health_soon(client, found, None).await, names_of(found));
    warn_of(&health, &names);
    if health.groups > 0 { verdict(&health, &names) } else { String::new() }
}

/// The same without the warnings.
pub(crate) async fn verdict_now(client: &Client, found: &[Found]) -> String {
    Some(health_soon(client, found, None).await)
        .filter(|it| it.groups > 0)
        .map(|health| verdict(&health, &names_of(found)))
        .unwrap_or_default()
}

/// Waits for slow members only if the verdict is shown: on a cluster with groups, or `always` until that moment.
pub(crate) async fn health_soon(client: &Client, found: &[Found], always: Option<Instant>) -> GroupsHealth {
    let failed = found.iter().filter(|(_, status)| status.is_err()).count();
    patiently(async |within| groups_health(client, found, within).await, failed, always).await
}

/// A member may only be slow, unless it is one of the `failed` endpoints that have given no status.
async fn patiently(
    look: impl AsyncFn(Duration) -> Result<GroupsHealth, String>,
    failed: usize,
    always: Option<Instant>,
) -> GroupsHealth {
    let health = look(WARNING_TIMEOUT).await.unwrap_or_default();
    let is_shown = always.is_some() || health.groups > 0;
    let within = always.map_or(CHECK_TIMEOUT, |end| CHECK_TIMEOUT.min(end - Instant::now()));
    // A look with less time than the first would only take more members for silent.
    if within > WARNING_TIMEOUT && (health.verdict.is_none() || (is_shown && health.silent.len() > failed)) {
        return look(within).await.unwrap_or(health);
    }
    health
}

/// Looks at the groups until each has shown a leader, for [`MAX_LEADERLESS`] at most. Returns the last look, and the
/// groups that have shown none.
async fn settled(
    look: impl AsyncFn() -> Result<GroupsHealth, String>,
) -> Result<(GroupsHealth, Vec<u64>), String> {
    let mut health = look().await?;
    let (mut lasting, end) = (health.leaderless.clone(), Instant::now() + MAX_LEADERLESS);
    while !lasting.is_empty() && Instant::now() < end {
        sleep(PAUSE).await;
        health = look().await?;
        lasting.retain(|group| health.leaderless.binary_search(group).is_ok());
    }
    Ok((health, lasting))
}

/// An error names the groups that have had no leader for long, which are `lasting`, and the nodes that take no part.
fn check_groups(health: &GroupsHealth, lasting: Vec<u64>, scope: Scope, names: &Names) -> Result<(), String> {
    for id in &health.silent {
        let node = names.annotate(&format!("node {id}"));
        eprintln!("warning: {node} is unreachable, so unplanned groups that only it holds were not checked");
    }
    let mut lasted = health.clone();
    lasted.leaderless = lasting;
    match lasted.faults() {
        faults if !faults.is_empty() => Err(faults.join("; ")),
        _ if scope == Scope::WholeCluster && health.awaits_plan => {
            Err("the group plan has not started yet: see the leader's status for the reason".to_owned())
        }
        _ if scope == Scope::WholeCluster && !is_whole(health) => {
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
        let look = async || {
            let mut health = GroupsHealth::default();
            let now = leaderless.iter().filter(|(_, during)| during.contains(&begun.elapsed().as_secs()));
            health.leaderless = now.map(|(group, _)| *group).collect();
            Ok(health)
        };
        let (health, lasting) = settled(look).await?;
        check_groups(&health, lasting, Scope::Cluster, &Names::default())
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
            patiently(hanging, 0, Some(Instant::now() + Duration::from_millis(timeout_ms))).await;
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
