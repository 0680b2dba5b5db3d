//! `status`: queries every endpoint, and shows each response without waiting for unresponsive nodes.

use std::io::IsTerminal;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use openraft_node::{GroupsHealth, NodeStatus};
use tokio::sync::watch;
use tokio::time::sleep;

pub use crate::endpoints::node_status;
use crate::endpoints::{FIRST_BATCH_WINDOW, Found, RESPONSE_TIMEOUT, in_arrival_order, unless_silent};
use crate::exit::Failure;
use crate::health::{self, Scope};
use crate::names::{names_of, statuses};
use crate::no_status::NoStatus;
use crate::one_cluster::check_one_cluster;
use crate::options::{HealthOptions, StatusOptions};
use crate::output::{pretty, say};
use crate::progress::pace;
use crate::spoken::fit_to_terminal;
use crate::surroundings::surroundings;
use crate::table::{self, Table};

/// How often `--watch` refreshes the output.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Prints the status of every endpoint. `program` is the name to use in the advice to run `raise-version`.
/// Fails if no endpoint responds, or if they belong to different clusters.
pub async fn status(program: &str, options: StatusOptions) -> Result<(), Failure> {
    if options.watch {
        return watch(program, options).await;
    }
    let client = options.cluster.client()?;
    let answered = watch::Sender::new(false);
    let grace_period = RESPONSE_TIMEOUT.max(options.cluster.timeout() / 5);
    let asked = client.endpoints().iter();
    let asked = asked.map(|endpoint| {
        client
            .look_up(endpoint)
            .then(|()| unless_silent(endpoint, node_status(&client, endpoint), &answered, grace_period))
    });
    let mut found = Vec::new();
    if options.output.json {
        let end = tokio::time::Instant::now() + options.cluster.timeout();
        found = join_all(asked).await;
        // Endpoints in different clusters have no common health status.
        let health = match check_one_cluster(&found) {
            Ok(()) => health::quick_health(&client, &found, Some(end)).await,
            Err(_) => GroupsHealth::default(),
        };
        say(pretty(&found.iter().map(|node| json_of(node, &health)).collect::<Vec<_>>())?)?;
        health::warn_about_groups(&health, &names_of(&found));
    } else {
        let mut table = Table::default();
        let mut batches = std::pin::pin!(in_arrival_order(asked, sleep(FIRST_BATCH_WINDOW)));
        while let Some(batch) = batches.next().await {
            say(fit_to_terminal(table.lines(&batch) + &table::releases(&batch)))?;
            found.extend(batch);
        }
        say(fit_to_terminal(transfers(&found) + &table::version(program, &found)))?;
    }
    if found.iter().all(|(_, status)| status.is_err()) {
        let mut reasons = found.iter().filter_map(|(_, status)| status.as_ref().err());
        let refusal = reasons.find(|reason| NoStatus::from_reason(reason) == NoStatus::Refused);
        return Err(Failure::error(match refusal {
            Some(reason) => format!("no endpoint returned its status; {reason}"),
            None => "no endpoint responded; are the nodes running, and is --endpoints correct?".to_owned(),
        }));
    }
    check_one_cluster(&found)?;
    if options.output.json {
        return Ok(());
    }
    let (surroundings, summary) =
        tokio::join!(surroundings(&client, &found), health::summary_with_warnings(&client, &found));
    say(fit_to_terminal(surroundings + &summary))
}

/// Whether `node` reports that it is receiving `snapshot`.
fn is_receiving(node: &NodeStatus, snapshot: &str) -> bool {
    node.snapshot_transfers.iter().any(|transfer| !transfer.sends && transfer.snapshot == snapshot)
}

/// Formats one line for each snapshot transfer. If both ends report it, this uses the receiver's report,
/// which is more accurate.
fn transfers(found: &[Found]) -> String {
    let mut text = String::new();
    for status in statuses(found) {
        for transfer in &status.snapshot_transfers {
            let mut peers = statuses(found).filter(|peer| peer.id.to_string() == transfer.peer);
            if transfer.sends && peers.any(|peer| is_receiving(peer, &transfer.snapshot)) {
                continue;
            }
            let doing = if transfer.sends { "sending a snapshot to" } else { "receiving a snapshot from" };
            let pace = pace(Duration::from_secs(transfer.age_s), transfer.bytes, Some(transfer.length));
            let broken = if transfer.broken { "; waiting to reconnect" } else { "" };
            text += &format!("node {} is {doing} node {}: {pace}{broken}\n", status.id, transfer.peer);
        }
    }
    text
}

/// Shows the table every second. A node that does not answer within a second counts as silent.
async fn watch(program: &str, mut options: StatusOptions) -> Result<(), Failure> {
    options.cluster.timeout_ms = options.cluster.timeout_ms.min(WATCH_EVERY.as_millis() as u64);
    let client = options.cluster.client()?;
    // Moves the cursor to the top of the terminal, and clears everything below it.
    let begin = if std::io::stdout().is_terminal() { "\x1b[H\x1b[J" } else { "" };
    loop {
        let asked = client.endpoints().iter().map(|endpoint| node_status(&client, endpoint));
        let (found, ()) = tokio::join!(join_all(asked), sleep(WATCH_EVERY));
        let text = Table::default().lines(&found)
            + &table::releases(&found)
            + &transfers(&found)
            + &table::version(program, &found);
        let mismatch =
            check_one_cluster(&found).err().map(|failure| format!("{failure}\n")).unwrap_or_default();
        let (surroundings, summary) =
            tokio::join!(surroundings(&client, &found), health::summary_without_warnings(&client, &found));
        say(format!("{begin}{}\n", fit_to_terminal(text + &mismatch + &surroundings + &summary)))?;
    }
}

/// Returns one element of the JSON array. Each repeats the cluster's health status, which is null if no
/// endpoint reported one.
fn json_of((endpoint, status): &Found, health: &GroupsHealth) -> serde_json::Value {
    let summary = health.verdict.is_some().then_some(&health.summary);
    let mut json = serde_json::json!({ "endpoint": endpoint, "verdict": health.verdict, "summary": summary });
    match status {
        Ok(status) => json["status"] = serde_json::json!(status),
        Err(error) => json["error"] = serde_json::json!(error),
    }
    json
}

/// Asks every endpoint whether it is healthy. Fails if one is not, or if they belong to different clusters.
pub async fn health(options: HealthOptions) -> Result<(), Failure> {
    health::check(options, Scope::Endpoints).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Client;

    #[test]
    fn a_snapshot_transfer_is_shown_once() {
        let node = |id, peer: &str, sends| -> Found {
            let transfer = serde_json::json!({
                "peer": peer, "sends": sends, "snapshot": "T1-N1-9", "bytes": 40 << 20, "length": 100 << 20, "breaks": 0,
                "broken": false, "age_s": 2,
            });
            let snapshot_transfers = vec![serde_json::from_value(transfer).unwrap()];
            (String::new(), Ok(NodeStatus { id, snapshot_transfers, ..Default::default() }))
        };
        let (found, pace) =
            ([node(1, "2", true), node(2, "1", false)], "40 of 100 MiB, 20.0 MiB/s, 3 s left");
        assert_eq!(transfers(&found), format!("node 2 is receiving a snapshot from node 1: {pace}\n"));
        assert_eq!(transfers(&found[..1]), format!("node 1 is sending a snapshot to node 2: {pace}\n"));
    }

    #[tokio::test]
    async fn a_node_that_wants_its_token_or_says_nothing_is_not_called_down() {
        use openraft_node::axum::{Router, serve};

        let bind = async || tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (refuses, hangs) = (bind().await, bind().await);
        let [refusing, hanging] =
            [&refuses, &hangs].map(|listener| listener.local_addr().unwrap().to_string());
        let refusal = (http::StatusCode::UNAUTHORIZED, r#"{"code": "unauthorized", "message": "no token"}"#);
        tokio::spawn(serve(refuses, Router::new().fallback(refusal)).into_future());
        for (endpoint, seconds, role) in [(refusing, 60, " refuses "), (hanging, 2, " silent ")] {
            let client = Client::new(vec![endpoint.clone()], Duration::from_secs(seconds));
            let table = Table::default().lines(&[node_status(&client, &endpoint).await]);
            assert!(table.contains(role), "{table}");
        }
    }
}
