//! `top`: shows who is causing a cluster's load, and why its requests are slow.

use std::io::IsTerminal;
use std::num::NonZeroUsize;
use std::time::Duration;

use http::Method;
use openraft_client::api::CLUSTER_ACTIVITY_PATH;
use openraft_logs::{Names, printable};
use openraft_node::status::{Activity, HotSpot, NodeActivity, RequestSummary, SlowRequest, StageMillis};
use tokio::time::sleep;

use crate::any_member::AnyMember;
use crate::client::Client;
use crate::diagnostics::TopOptions;
use crate::exit::Failure;
use crate::grid::{Grid, WIDTH, listed_nodes, millis, percent, rate, shortened, size};
use crate::http::Call;
use crate::output::say;
use crate::spoken::wrapped;
use crate::table::number_cell;

const WATCH_EVERY: Duration = Duration::from_secs(2);
const DEFAULT_LIMIT: usize = 5;
/// A stage is named if it takes at least this share of the time.
const MIN_STAGE_SHARE: f64 = 0.05;
const MAX_STAGES_NAMED: usize = 3;

pub(crate) async fn top(options: TopOptions) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    let limit = options.limit.map_or(DEFAULT_LIMIT, NonZeroUsize::get);
    if options.watch {
        return watch(&client, limit).await;
    }
    let (activity, names) = fetch(&client).await?;
    options.output.show(&activity, describe(&activity, &names, limit))
}

/// An error is shown like a result, because the cluster may recover.
async fn watch(client: &Client, limit: usize) -> Result<(), Failure> {
    // Moves the cursor to the top of the terminal, and clears everything below it.
    let begin = if std::io::stdout().is_terminal() { "\x1b[H\x1b[J" } else { "" };
    loop {
        let text = match fetch(client).await {
            Ok((activity, names)) => describe(&activity, &names, limit),
            Err(failure) => wrapped(&failure.to_string()),
        };
        say(format!("{begin}{text}\n"))?;
        sleep(WATCH_EVERY).await;
    }
}

async fn fetch(client: &Client) -> Result<(Activity, Names), Failure> {
    let mut member = AnyMember::find(client).await?;
    let activity = member.ask(&Call::new(Method::GET, CLUSTER_ACTIVITY_PATH), "its requests").await?;
    Ok((activity, member.names))
}

fn describe(activity: &Activity, names: &Names, limit: usize) -> String {
    let mut sections = vec![findings(activity, names)];
    if has_traffic(activity) {
        sections.push(requests(activity));
    }
    sections.push(nodes(&activity.nodes, names));
    sections.push(hot_spots("busiest callers", &activity.callers, limit));
    sections.push(hot_spots("busiest prefixes", &activity.prefixes, limit));
    sections.push(hot_spots("busiest keys", &activity.keys, limit));
    sections.push(hot_spots("busiest operations", &activity.operations, limit));
    if activity.groups.iter().any(|group| group.name != "0") {
        sections.push(hot_spots("busiest groups", &activity.groups, limit));
    }
    sections.push(slow_requests(&activity.slow, names, limit));
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

fn has_traffic(activity: &Activity) -> bool {
    activity.reads.per_s + activity.writes.per_s > 0.0
}

/// What stands out, and what the rest of the output leaves out.
fn findings(activity: &Activity, names: &Names) -> String {
    let mut text = String::new();
    for finding in &activity.findings {
        text += &format!("* {}\n", printable(finding));
    }
    if !has_traffic(activity) {
        text += "No reads or writes have ended in the last 10 to 20 seconds.\n";
    } else if activity.findings.is_empty() {
        text += "Nothing stands out in the last 10 to 20 seconds.\n";
    }
    if !activity.missing_nodes.is_empty() {
        let missing = listed_nodes(&activity.missing_nodes);
        text += &format!("No figures from {missing} (no answer, or a release before 0.6.0).\n");
    }
    if !activity.shows_keys {
        text += "Keys and callers are hidden, because they need the operator role.\n";
    }
    wrapped(&names.annotate(&text))
}

fn requests(activity: &Activity) -> String {
    let mut grid =
        Grid::new(&["", "per s", "failed/s", "bytes/s", "p50", "p99", "max", "where the time goes"]);
    grid.add(request_row("reads", &activity.reads));
    grid.add(request_row("writes", &activity.writes));
    grid.lines()
}

fn request_row(kind: &str, requests: &RequestSummary) -> Vec<String> {
    vec![
        kind.to_owned(),
        rate(requests.per_s),
        rate(requests.failed_per_s),
        size(requests.bytes_per_s as u64),
        millis(requests.p50_ms),
        millis(requests.p99_ms),
        millis(requests.max_ms),
        longest_stages(&requests.stages),
    ]
}

/// For example, "commit 80%, forward 15%".
fn longest_stages(stages: &StageMillis) -> String {
    let mut by_time: Vec<(&str, f64)> = stages.by_name().collect();
    by_time.sort_by(|left, right| right.1.total_cmp(&left.1));
    let total_ms: f64 = by_time.iter().map(|(_, ms)| ms).sum();
    let mut named = Vec::new();
    for (stage, ms) in by_time.into_iter().take(MAX_STAGES_NAMED) {
        if ms > 0.0 && ms >= MIN_STAGE_SHARE * total_ms {
            named.push(format!("{stage} {}", percent(ms / total_ms)));
        }
    }
    named.join(", ")
}

fn nodes(nodes: &[NodeActivity], names: &Names) -> String {
    let name_heading = if names.is_empty() { "" } else { "name" };
    let mut grid = Grid::new(&[
        "node",
        "reads/s",
        "p99",
        "writes/s",
        "p99",
        "failed/s",
        "syncs/s",
        "per sync",
        name_heading,
    ]);
    for node in nodes {
        grid.add(vec![
            node.id.to_string(),
            rate(node.reads.per_s),
            millis(node.reads.p99_ms),
            rate(node.writes.per_s),
            millis(node.writes.p99_ms),
            rate(node.reads.failed_per_s + node.writes.failed_per_s),
            rate(node.syncs_per_s),
            millis(node.sync_ms),
            names.get(node.id).unwrap_or_default().to_owned(),
        ]);
    }
    grid.lines()
}

fn hot_spots(title: &str, spots: &[HotSpot], limit: usize) -> String {
    if spots.is_empty() {
        return String::new();
    }
    let mut grid = Grid::new(&["load", "reads/s", "writes/s", "   bytes/s", "   mean", "group", title]);
    for spot in spots.iter().take(limit) {
        grid.add(vec![
            percent(spot.share),
            rate(spot.reads_per_s),
            rate(spot.writes_per_s),
            size(spot.bytes_per_s as u64),
            millis(Some(spot.mean_ms)),
            number_cell(spot.group),
            printable(&spot.name),
        ]);
    }
    grid.lines()
}

fn slow_requests(requests: &[SlowRequest], names: &Names, limit: usize) -> String {
    if requests.is_empty() {
        return String::new();
    }
    let mut text = "slow requests, newest first\n".to_owned();
    for request in requests.iter().take(limit) {
        for line in slow_request_lines(request, names) {
            text += &shortened(&line, WIDTH);
            text.push('\n');
        }
    }
    text
}

fn slow_request_lines(request: &SlowRequest, names: &Names) -> Vec<String> {
    let mut action = request.operation.clone();
    if let Some(key) = &request.key {
        action += &format!(" {key}");
    }
    let age = format!("{} s ago", request.age_ms / 1_000);
    let took = millis(Some(request.took_ms));
    let stages = longest_stages(&request.stages);

    let mut place = names.annotate(&format!("on node {}", request.node));
    if let Some(group) = request.group.filter(|group| *group != 0) {
        place += &format!(" in group {group}");
    }
    if let Some(caller) = &request.caller {
        place += &format!(" from {}", printable(caller));
    }
    let outcome = printable(&request.outcome);
    vec![
        format!("{age:>9}  {took:>7}  {}", printable(&action)),
        format!("{:11}{outcome} {place}; {stages}", ""),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn text_that_clients_chose_is_escaped_and_fits_the_width() {
        let hostile = format!("\x1b[2J\nforged {}", "k".repeat(250));
        let spots =
            json!([{ "name": hostile, "share": 0.9, "reads_per_s": 123_456.0 }, { "name": "second" }]);
        let activity = json!({
            "findings": ["node 2 is slow, says \x1b[2J\nforged"],
            "shows_keys": true,
            "writes": { "per_s": 50.0, "stages": { "commit": 8.0, "forward": 1.9, "apply": 0.1 } },
            "nodes": [{ "id": u64::MAX }, { "id": 2, "sync_ms": 120.0 }],
            "callers": spots, "keys": spots, "prefixes": spots, "operations": spots,
            "slow": [{ "node": 2, "operation": hostile, "key": hostile, "caller": hostile, "took_ms": 1500.0 }],
        });
        let names = Names::new([(2, "infra2".to_owned())]);
        let text = describe(&serde_json::from_value(activity).unwrap(), &names, 1);
        assert!(text.starts_with("* node 2 (infra2) is slow"), "{text}");
        assert!(text.contains("commit 80%, forward 19%\n") && text.contains("120 ms  infra2\n"), "{text}");
        assert!(!text.contains('\x1b') && !text.contains("\nforged") && !text.contains("second"), "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
    }

    #[test]
    fn it_says_what_is_missing() {
        let activity = serde_json::from_value(json!({ "missing_nodes": [2, 3] })).unwrap();
        let text = describe(&activity, &Names::default(), 5);
        for words in ["No reads or writes", "node 2, node 3", "need the operator role"] {
            assert!(text.contains(words), "{text}");
        }
    }
}
