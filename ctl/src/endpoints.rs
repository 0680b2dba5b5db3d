//! Queries the endpoints' status without waiting for unresponsive nodes. Most commands start with this.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, Stream, StreamExt};
use http::Method;
use openraft_node::api::CLUSTER_PATH;
use openraft_node::{FoundNode, HumanTime, MemberStatus, NodeStatus};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::client::{Client, Repeat};
use crate::exit::Failure;
use crate::http::{Answer, Call};
use crate::no_status::{NO_ANSWER_WORDS, REFUSED_WORDS};
use crate::one_cluster::check_one_cluster;
use crate::wire::{self, ErrorBody};

/// Responses that arrive within this time are shown together, in the order of the endpoints.
pub(crate) const FIRST_BATCH_WINDOW: Duration = Duration::from_millis(300);
/// How long a command waits for an endpoint to identify itself. The node to be removed, for example, may be
/// hung. Once one endpoint has responded, `status` waits at least this long for the others.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// An endpoint, and the status of the node there or why there is none.
pub type Found = (String, Result<NodeStatus, String>);

/// The endpoints that returned a status, each with that status.
pub(crate) fn responses(found: &[Found]) -> impl Iterator<Item = (&String, &NodeStatus)> {
    found.iter().filter_map(|(endpoint, status)| Some((endpoint, status.as_ref().ok()?)))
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

/// The address at which `node` responds, for a command that only that node can carry out. If it is not among the endpoints,
/// this tries the address under which they know it.
pub(crate) async fn endpoint_of_node(client: &Client, node: u64) -> Result<String, Failure> {
    let found = query_statuses(client).await;
    check_one_cluster(&found)?;
    if let Some((endpoint, _)) = responses(&found).find(|(_, status)| status.id == node) {
        return Ok(endpoint.clone());
    }
    for (_, status) in responses(&found) {
        let Some(member) = status.members.iter().find(|member| member.id == node) else { continue };
        if responds_at_its_address(client, member).await {
            return Ok(member.address.clone());
        }
    }
    Err(Failure::error(format!(
        "node {node} is not among the endpoints that responded, and was not found through them{}; nothing was changed",
        first_error(&found)
    )))
}

/// Why the first endpoint without a status has none, in parentheses after a space. Empty if all have responded.
pub(crate) fn first_error(found: &[Found]) -> String {
    let error = found.iter().find_map(|(_, status)| status.as_ref().err());
    error.map(|error| format!(" ({error})")).unwrap_or_default()
}

/// Another node, even one with the same id in another cluster, may have taken over the address. Only the store tells them apart.
async fn responds_at_its_address(client: &Client, member: &MemberStatus) -> bool {
    client.look_up(&member.address).await;
    let Ok((_, Ok(status))) = timeout(RESPONSE_TIMEOUT, node_status(client, &member.address)).await else {
        return false;
    };
    status.id == member.id && member.store_id.as_ref() == Some(&status.store_id)
}

/// A node that was removed, or has not joined yet, knows only about itself. The latter lists members, but not their stores.
pub(crate) fn is_member(status: &NodeStatus) -> bool {
    let is_listed = status.members.iter().any(|member| member.id == status.id && member.store_id.is_some());
    is_listed && status.role != "removed"
}

/// Returns the status of each endpoint, omitting those that take longer than [`RESPONSE_TIMEOUT`].
pub(crate) async fn query_statuses(client: &Client) -> Vec<Found> {
    client.look_up_all().await;
    let asked =
        client.endpoints().iter().map(|endpoint| timeout(RESPONSE_TIMEOUT, node_status(client, endpoint)));
    join_all(asked).await.into_iter().flatten().collect()
}

/// Gets the leader's status through another node, if `status` names a leader but omits its address. Nodes do
/// that at their client address.
pub(crate) async fn leader_status_via_follower(client: &Client, status: &NodeStatus) -> Option<NodeStatus> {
    let leader = status.leader.filter(|leader| *leader != status.id && status.leader_address.is_none())?;
    let answered = client.call(&Call::new(Method::GET, CLUSTER_PATH), Repeat::Freely).await.ok()?;
    let found: Vec<FoundNode> = serde_json::from_slice(&answered.answer.body).ok()?;
    found.into_iter().find(|node| node.id == leader)?.status.filter(|status| status.leader == Some(leader))
}

/// Whether the node runs release 0.1 or 0.2, which know nothing about other members' groups.
pub(crate) fn predates_release_0_3(status: &NodeStatus) -> bool {
    ["0.1.", "0.2."].iter().any(|earlier| status.version.starts_with(earlier))
}

/// Yields the results of `asked` in batches: first, in their original order, all that are ready before
/// `batch_window` completes, and then each one as it arrives.
pub(crate) fn in_arrival_order<T>(
    asked: impl Iterator<Item = impl Future<Output = T>>,
    batch_window: impl Future,
) -> impl Stream<Item = Vec<T>> {
    let asked: FuturesUnordered<_> =
        asked.enumerate().map(|(position, answer)| answer.map(move |answer| (position, answer))).collect();
    stream::unfold((asked, Some(batch_window)), |(mut asked, batch_window)| async {
        let mut batch: Vec<_> = match batch_window {
            Some(batch_window) => asked.by_ref().take_until(batch_window).collect().await,
            None => Vec::new(),
        };
        if batch.is_empty() {
            batch.push(asked.next().await?);
        }
        batch.sort_by_key(|(position, _)| *position);
        Some((batch.into_iter().map(|(_, answer)| answer).collect(), (asked, None)))
    })
}

/// Awaits `asked`, but gives up once `grace_period` has passed since another endpoint `answered`.
pub(crate) async fn unless_silent(
    endpoint: &str,
    asked: impl Future<Output = Found>,
    answered: &watch::Sender<bool>,
    grace_period: Duration,
) -> Found {
    let silent = async {
        let _ = answered.subscribe().wait_for(|answered| *answered).await;
        sleep(grace_period).await;
    };
    let found = tokio::select! {
        biased;
        found = asked => found,
        () = silent => {
            let reason = format!("{endpoint} {NO_ANSWER_WORDS} within {} of the first node's \
                                  response", HumanTime(grace_period));
            (endpoint.to_owned(), Err(reason))
        }
    };
    if found.1.is_ok() {
        answered.send_replace(true);
    }
    found
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::no_status::NoStatus;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_hangs_is_waited_for_only_shortly_after_the_first_status() {
        let (answered, began) = (watch::Sender::new(false), tokio::time::Instant::now());
        let after = |seconds, status| {
            let asked = sleep(Duration::from_secs(seconds)).map(|()| (String::new(), status));
            unless_silent("a:1", asked, &answered, RESPONSE_TIMEOUT)
        };
        let status = || Ok(NodeStatus::default());
        let found = join_all([
            after(0, Err(String::new())),
            after(5, status()),
            after(6, status()),
            after(60, status()),
        ])
        .await;
        let roles = found
            .iter()
            .map(|(_, status)| status.as_ref().err().map(|why| NoStatus::from_reason(why).role()));
        assert!(roles.eq([Some("down"), None, None, Some("silent")]));
        assert_eq!(began.elapsed().as_secs(), 7);
    }

    #[tokio::test]
    async fn what_comes_at_once_is_in_order_and_nothing_waits_for_what_comes_late() {
        let (answers, asked): (Vec<_>, Vec<_>) = (0..4).map(|_| oneshot::channel()).unzip();
        let mut answers: Vec<_> = answers.into_iter().map(Some).collect();
        let mut answer = |node: usize| answers[node].take().unwrap().send(node).unwrap();
        let (over, batch_window) = oneshot::channel();
        let mut come = std::pin::pin!(in_arrival_order(asked.into_iter(), batch_window));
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
