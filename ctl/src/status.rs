//! `status`: asks every endpoint about itself, and shows each answer without waiting for nodes that do not
//! answer.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, Stream, StreamExt};
use http::Method;
use openraft_node::{GroupsHealth, HumanTime, NodeStatus};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::exit::Failure;
use crate::health::{self, Scope};
use crate::http::{Answer, Call};
use crate::names::names_of;
use crate::options::{HealthOptions, StatusOptions};
use crate::output::{pretty, say};
use crate::program::way_to_join;
use crate::progress::pace;
use crate::spoken;
use crate::table::{self, Found, Table};
use crate::wire::{self, ErrorBody};

use crate::client::Client;

/// Answers that come within this time are shown together, in the order of the endpoints.
pub(crate) const FIRST_BATCH_WITHIN: Duration = Duration::from_millis(300);
/// How long a command that changes the members waits for an endpoint to say who it is. The node to remove may
/// hang. `status` waits at least as long for the other endpoints when one has answered.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The words in the reason if an endpoint has answered with an error, and if it has not answered at all.
const REFUSED_WORDS: &str = "shows no status";
const NO_ANSWER_WORDS: &str = "gave no answer";
/// How often `--watch` shows the nodes.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Returns the results of `asked`: first those that come within the time `together`, in order, and then each
/// as it comes.
pub(crate) fn in_arrival_order<T>(
    asked: impl Iterator<Item = impl Future<Output = T>>,
    together: impl Future,
) -> impl Stream<Item = Vec<T>> {
    let asked: FuturesUnordered<_> =
        asked.enumerate().map(|(place, answer)| answer.map(move |answer| (place, answer))).collect();
    stream::unfold((asked, Some(together)), |(mut asked, together)| async {
        let mut group: Vec<_> = match together {
            Some(together) => asked.by_ref().take_until(together).collect().await,
            None => Vec::new(),
        };
        if group.is_empty() {
            group.push(asked.next().await?);
        }
        group.sort_by_key(|(place, _)| *place);
        Some((group.into_iter().map(|(_, answer)| answer).collect(), (asked, None)))
    })
}

/// Prints the status of every endpoint. `program` is the name of the command with which an operator can raise
/// the version. Fails if none answers, or if they belong to different clusters.
pub async fn status(program: &str, options: StatusOptions) -> Result<(), Failure> {
    if options.watch {
        return watch(program, options).await;
    }
    let client = options.cluster.client()?;
    let (answered, patience) = (watch::Sender::new(false), ANSWER_WITHIN.max(options.cluster.timeout() / 5));
    let asked = client.endpoints().iter();
    let asked = asked.map(|endpoint| {
        client
            .look_up(endpoint)
            .then(|()| unless_silent(endpoint, node_status(&client, endpoint), &answered, patience))
    });
    let mut found = Vec::new();
    if options.output.json {
        let end = tokio::time::Instant::now() + options.cluster.timeout();
        found = join_all(asked).await;
        // Endpoints of different clusters have no common verdict.
        let health = match check_one_cluster(&found) {
            Ok(()) => health::health_soon(&client, &found, Some(end)).await,
            Err(_) => GroupsHealth::default(),
        };
        say(pretty(&found.iter().map(|node| json_of(node, &health)).collect::<Vec<_>>())?)?;
        health::warn_of(&health, &names_of(&found));
    } else {
        let mut table = Table::default();
        let mut groups = std::pin::pin!(in_arrival_order(asked, sleep(FIRST_BATCH_WITHIN)));
        while let Some(group) = groups.next().await {
            say(fitted(table.lines(&group) + &table::releases(&group)))?;
            found.extend(group);
        }
        say(fitted(transfers(&found) + &table::version(program, &found)))?;
    }
    if found.iter().all(|(_, status)| status.is_err()) {
        let mut reasons = found.iter().filter_map(|(_, status)| status.as_ref().err());
        return Err(Failure::error(match reasons.find(|reason| reason.contains(REFUSED_WORDS)) {
            Some(reason) => format!("no endpoint returned its status; {reason}"),
            None => "no endpoint responded; are the nodes running, and is --endpoints correct?".to_owned(),
        }));
    }
    check_one_cluster(&found)?;
    if options.output.json { Ok(()) } else { say(fitted(health::verdict_on_groups(&client, &found).await)) }
}

/// One line for each snapshot in transit. If both of its ends have answered, the receiver knows better how far it is.
fn transfers(found: &[Found]) -> String {
    let (answered, mut text) =
        (|| found.iter().filter_map(|(_, status)| status.as_ref().ok()), String::new());
    for status in answered() {
        for transfer in &status.snapshot_transfers {
            let is_listed_by = |peer: &NodeStatus| {
                peer.id.to_string() == transfer.peer
                    && peer.snapshot_transfers.iter().any(|it| !it.sends && it.snapshot == transfer.snapshot)
            };
            if transfer.sends && answered().any(is_listed_by) {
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

/// Awaits `asked`, but gives up `patience` after another endpoint has `answered`.
async fn unless_silent(
    endpoint: &str,
    asked: impl Future<Output = Found>,
    answered: &watch::Sender<bool>,
    patience: Duration,
) -> Found {
    let silent = async {
        let _ = answered.subscribe().wait_for(|answered| *answered).await;
        sleep(patience).await;
    };
    let found = tokio::select! {
        biased;
        found = asked => found,
        () = silent => {
            let reason = format!("{endpoint} {NO_ANSWER_WORDS} within {} of the first node's \
                                  response", HumanTime(patience));
            (endpoint.to_owned(), Err(reason))
        }
    };
    if found.1.is_ok() {
        answered.send_replace(true);
    }
    found
}

/// What the table shows as the role of an endpoint that has no status for this reason.
pub(crate) fn role_without_status(reason: &str) -> &'static str {
    match reason {
        _ if reason.contains(REFUSED_WORDS) => "refuses",
        _ if reason.contains(NO_ANSWER_WORDS) => "silent",
        _ => "down",
    }
}

/// Fails if the nodes that answer belong to different clusters.
pub(crate) fn check_one_cluster(found: &[Found]) -> Result<(), Failure> {
    let mut clusters: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (endpoint, status) in found {
        if let Ok(NodeStatus { cluster_id: Some(id), .. }) = status {
            clusters.entry(id).or_default().push(endpoint);
        }
    }
    if clusters.len() < 2 {
        return check_no_split_brain(found);
    }
    check_none_formed_again(found)?;
    let each: Vec<String> =
        clusters.iter().map(|(id, endpoints)| format!("{} in {id}", endpoints.join(", "))).collect();
    Err(Failure::error(format!(
        "the endpoints belong to {} different clusters, each with its own data: {}. `restore` and `recover` \
         create a new cluster from one directory, and the other nodes must join that cluster",
        clusters.len(),
        each.join("; ")
    )))
}

/// Fails if an endpoint is in another cluster than a node that has it as a member, under another store.
fn check_none_formed_again(found: &[Found]) -> Result<(), Failure> {
    let answered = || found.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?)));
    for ((first, one), (second, duplicate)) in
        answered().flat_map(|one| answered().map(move |other| (one, other)))
    {
        let is_named = one.members.iter().any(|member| {
            (member.id, &member.address) == (duplicate.id, &duplicate.address)
                && member.store_id.as_ref().is_some_and(|store| *store != duplicate.store_id)
        });
        let is_apart = one.cluster_id.is_some()
            && duplicate.cluster_id.is_some()
            && one.cluster_id != duplicate.cluster_id;
        // A cluster that was restored or recovered is meant to have new stores.
        let is_new = [one, duplicate].iter().all(|status| !status.details.contains_key("replaces"));
        if is_named && is_apart && is_new && one.cluster == duplicate.cluster {
            return Err(Failure::error(names_of(found).annotate(&format!(
                "the endpoints belong to 2 different clusters, each with its own data: {first} knows node \
                 {0} by a different store id than the one it has at {second}. If node {0} lost its \
                 directory, it has bootstrapped a second cluster: stop that cluster's nodes, keep their \
                 directories for the writes that they accepted, run `member replace {0}` in the original \
                 cluster, and {1}",
                duplicate.id,
                way_to_join().unwrap_or("start them on new directories with --join")
            ))));
        }
    }
    Ok(())
}

/// Fails on a split brain: two leaders do not have each other's stores as members. Up to release 0.3.0, a list of one node formed
/// a cluster with the same id each time.
fn check_no_split_brain(found: &[Found]) -> Result<(), Failure> {
    let answered = found.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?)));
    let leaders: Vec<_> = answered.filter(|(_, status)| status.role == "leader").collect();
    let knows = |one: &NodeStatus, other: &NodeStatus| {
        one.store_id == other.store_id
            || one.members.iter().any(|member| member.store_id.as_ref() == Some(&other.store_id))
    };
    for (first, one) in &leaders {
        if let Some((second, _)) = leaders.iter().find(|(_, other)| !knows(one, other) && !knows(other, one))
        {
            return Err(Failure::error(format!(
                "{first} and {second} lead 2 different clusters with the same id: one was bootstrapped again \
                 on a new directory. Stop that node, keep its directory for the writes that it accepted, and \
                 {}",
                way_to_join().unwrap_or("start it on a new one with --join")
            )));
        }
    }
    Ok(())
}

/// Shows the table every second. A node that does not answer within a second counts as silent.
async fn watch(program: &str, mut options: StatusOptions) -> Result<(), Failure> {
    options.cluster.timeout_ms = options.cluster.timeout_ms.min(WATCH_EVERY.as_millis() as u64);
    let client = options.cluster.client()?;
    // Goes to the top of the terminal, and clears everything below.
    let begin = if std::io::stdout().is_terminal() { "\x1b[H\x1b[J" } else { "" };
    loop {
        let asked = client.endpoints().iter().map(|endpoint| node_status(&client, endpoint));
        let (found, ()) = tokio::join!(join_all(asked), sleep(WATCH_EVERY));
        let text = Table::default().lines(&found)
            + &table::releases(&found)
            + &transfers(&found)
            + &table::version(program, &found);
        let apart = check_one_cluster(&found).err().map(|failure| format!("{failure}\n")).unwrap_or_default();
        let verdict = health::verdict_now(&client, &found).await;
        say(format!("{begin}{}\n", fitted(text + &apart + &verdict)))?;
    }
}

/// Breaks long lines on a terminal. A program that reads the output gets whole lines.
pub(crate) fn fitted(text: String) -> String {
    if std::io::stdout().is_terminal() { spoken::wrapped(&text) } else { text }
}

/// The status of one endpoint, or why there is none.
pub async fn node_status(client: &Client, endpoint: &str) -> (String, Result<NodeStatus, String>) {
    let call = Call::new(Method::GET, wire::STATUS_PATH);
    let status = match client.ask(endpoint, &call).await {
        Ok(Answer { status, body, .. }) if status.is_success() => serde_json::from_slice(&body)
            .map_err(|e| format!("cannot parse the response from {endpoint}: {e}")),
        Ok(Answer { status, body, .. }) => {
            Err(format!("{endpoint} {REFUSED_WORDS}: {}", ErrorBody::message_of(status, &body)))
        }
        Err(error) => Err(error.to_string()),
    };
    (endpoint.to_owned(), status)
}

/// The status of the endpoints that answer soon.
pub(crate) async fn answering(client: &Client) -> Vec<Found> {
    client.look_up_all().await;
    let asked =
        client.endpoints().iter().map(|endpoint| timeout(ANSWER_WITHIN, node_status(client, endpoint)));
    join_all(asked).await.into_iter().flatten().collect()
}

/// Whether the node runs a release that knows nothing of the groups of other members.
pub(crate) fn is_of_an_earlier_release(status: &NodeStatus) -> bool {
    ["0.1.", "0.2."].iter().any(|earlier| status.version.starts_with(earlier))
}

/// The output is an array of these, so each has the verdict on the cluster. That is null if no endpoint gives one.
fn json_of((endpoint, status): &Found, health: &GroupsHealth) -> serde_json::Value {
    let (verdict, summary) = (health.verdict, health.verdict.map(|_| &health.summary));
    let mut json = serde_json::json!({ "endpoint": endpoint, "verdict": verdict, "summary": summary });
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
    use tokio::sync::oneshot;

    use super::*;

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

    #[test]
    fn two_leaders_are_of_one_cluster_only_if_one_knows_the_store_of_the_other() {
        let leader = |store: &str, known: &str| -> Found {
            let member =
                openraft_node::MemberStatus { store_id: Some(known.to_owned()), ..Default::default() };
            let (role, store_id) = ("leader".to_owned(), store.to_owned());
            (store.to_owned(), Ok(NodeStatus { role, store_id, members: vec![member], ..Default::default() }))
        };
        assert_eq!(check_one_cluster(&[leader("a", "b"), leader("b", "b")]), Ok(()));
        assert!(check_one_cluster(&[leader("a", "a"), leader("b", "b")]).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_hangs_is_waited_for_only_shortly_after_the_first_status() {
        let (answered, began) = (watch::Sender::new(false), tokio::time::Instant::now());
        let after = |seconds, status| {
            let asked = sleep(Duration::from_secs(seconds)).map(|()| (String::new(), status));
            unless_silent("a:1", asked, &answered, ANSWER_WITHIN)
        };
        let status = || Ok(NodeStatus::default());
        let found = join_all([
            after(0, Err(String::new())),
            after(5, status()),
            after(6, status()),
            after(60, status()),
        ])
        .await;
        let roles = found.iter().map(|(_, status)| status.as_ref().err().map(|why| role_without_status(why)));
        assert!(roles.eq([Some("down"), None, None, Some("silent")]));
        assert_eq!(began.elapsed().as_secs(), 7);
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

    #[tokio::test]
    async fn what_comes_at_once_is_in_order_and_nothing_waits_for_what_comes_late() {
        let (answers, asked): (Vec<_>, Vec<_>) = (0..4).map(|_| oneshot::channel()).unzip();
        let mut answers: Vec<_> = answers.into_iter().map(Some).collect();
        let mut answer = |node: usize| answers[node].take().unwrap().send(node).unwrap();
        let (over, together) = oneshot::channel();
        let mut come = std::pin::pin!(in_arrival_order(asked.into_iter(), together));
        answer(2);
        assert_eq!(come.next().now_or_never(), None);
        answer(0);
        assert_eq!(come.next().now_or_never(), None);
        over.send(()).unwrap();
        assert_eq!(come.next().await, Some(vec![Ok(0), Ok(2)]));
        for late in [3, 1] {
            assert_eq!(come.next().now_or_never(), None);
            answer(late);
            assert_eq!(come.next().await, Some(vec![Ok(late)]));
        }
        assert_eq!(come.next().await, None);
    }

    #[tokio::test]
    async fn nothing_is_shown_before_the_first_answer_or_after_the_last() {
        let (answer, asked) = oneshot::channel();
        let mut come = std::pin::pin!(in_arrival_order([asked].into_iter(), std::future::ready(())));
        assert_eq!(come.next().now_or_never(), None);
        answer.send("late").unwrap();
        assert_eq!(come.next().await, Some(vec![Ok("late")]));
        assert_eq!(come.next().await, None);
    }
}
