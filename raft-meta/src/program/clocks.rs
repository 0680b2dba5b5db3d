//! Warns if the members' wall clocks differ by enough to shorten the life of auth tokens. Nothing else depends on them.

use std::time::Duration;

use futures::future::join_all;
use openraft_ctl::client::Client;
use openraft_ctl::http::Call;
use openraft_node::adapters::system::unix_micros;
use openraft_node::axum::http::Method;
use openraft_node::axum::routing::get;
use openraft_node::axum::{Json, Router};
use openraft_node::{Env, HumanTime, Node, Severity};

use crate::server::Shared;
use crate::store::Store;

/// On the peer port. It returns the microseconds since 1970. Release 0.5.0 answers with 404.
const PATH: &str = "/raft-meta/v1/clock";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Clocks may differ by the lifetime of a token, divided by this.
const TOLERANCE_DIVISOR: u32 = 10;
const HEALTH_CHECK: &str = "clocks";

pub(super) fn route() -> Router {
    Router::new().route(PATH, get(async || Json(unix_micros())))
}

/// Compares this member's clock with the others' while authentication is enabled. Never completes.
pub(super) async fn keep_comparing<T>(node: &Node<Store>, shared: &Shared, peers: &Client) -> T {
    let env = Env::tokio();
    let mut has_warned = false;
    loop {
        env.sleep(CHECK_INTERVAL).await;
        let problem = match shared.token_ttl() {
            Some(token_ttl) => find_problem(node, peers, token_ttl).await,
            None => None,
        };
        let Some(message) = problem else {
            has_warned = false;
            node.raft_node().withdraw_problem(HEALTH_CHECK);
            continue;
        };
        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!("{message}");
        }
        node.raft_node().report_problem(HEALTH_CHECK, Severity::Warning, message);
    }
}

async fn find_problem(node: &Node<Store>, peers: &Client, token_ttl: Duration) -> Option<String> {
    let status = node.status();
    let others = status.members.iter().filter(|member| member.id != status.id);
    let skews =
        join_all(others.map(async |member| Some((skew_of(peers, &member.address).await?, member.id)))).await;
    let (skew, id) = skews.into_iter().flatten().max()?;
    if skew <= token_ttl / TOLERANCE_DIVISOR {
        return None;
    }
    Some(format!(
        "its clock differs from that of node {id} by {}, so each may refuse the other's auth tokens, which last {}: \
         synchronize the clocks",
        HumanTime(Duration::from_secs(skew.as_secs_f64().round() as u64)),
        HumanTime(token_ttl)
    ))
}

async fn skew_of(peers: &Client, address: &str) -> Option<Duration> {
    let asked_us = unix_micros();
    let answer = peers.ask(address, &Call::new(Method::GET, PATH)).await.ok()?;
    let answered_us = unix_micros();
    let theirs_us = serde_json::from_slice(&answer.body).ok()?;
    Some(certain_skew(asked_us, theirs_us, answered_us))
}

/// The peer has read its clock at some time during the request, so a slow answer is no sign of skew.
fn certain_skew(asked_us: u64, theirs_us: u64, answered_us: u64) -> Duration {
    let behind_us = asked_us.saturating_sub(theirs_us);
    let ahead_us = theirs_us.saturating_sub(answered_us);
    Duration::from_micros(behind_us.max(ahead_us))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_outside_the_request_is_skew() {
        let skews = [40, 100, 150, 200, 230].map(|theirs| certain_skew(100, theirs, 200).as_micros());
        assert_eq!(skews, [60, 0, 0, 0, 30]);
    }
}
