//! `recover-groups`: shows the groups of a plan that have lost their majority, and recovers them.

use std::time::Duration;

use clap::Args;
use http::Method;
use openraft_client::api::RECOVER_GROUPS_PATH;
use openraft_node::{LogId, LostGroup, LostState, SlotSet};
use tokio::time::{Instant, sleep};

use crate::client::{Answered, CallError, Client};
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::{OutputOptions, say};
use crate::spoken::fit_to_terminal;
use crate::wire::{ErrorBody, ErrorCode};

/// How many groups one request names.
const MAX_GROUPS_PER_REQUEST: usize = 200;
/// The pause before the cluster is asked again.
const PAUSE: Duration = Duration::from_millis(500);
/// How long the command waits for nodes that read their replicas.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// The command ends if no further group is recovered for this time.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Recover groups that have permanently lost their quorum.
///
/// Requires a cluster with a group plan, and a quorum in group 0. First switch the lost nodes off and remove
/// them with `member remove`. Each group then continues from its best surviving replica, while the other
/// groups keep serving.
///
/// Without --accept-loss, this only reports what would be lost, and stops nothing. The survivors read their
/// replicas for the report, and repair any corruption that they find.
#[derive(Args, Debug)]
pub(crate) struct RecoverGroupsOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// The groups to recover. Defaults to all groups without a quorum.
    #[arg(value_name = "GROUP")]
    groups: Vec<u64>,
    /// Perform the recovery. Acknowledged writes that only the lost nodes had are gone.
    #[arg(long)]
    accept_loss: bool,
    /// With --accept-loss: restart a group empty if none of its data remains.
    #[arg(long, requires = "accept_loss")]
    empty: bool,
    /// Confirm that the machines of removed members are switched off. Required if the cluster no longer knows
    /// the address of one of them.
    #[arg(long)]
    lost_nodes_are_off: bool,
}

/// The cluster, and what every request tells it.
struct RecoveryClient {
    client: Client,
    lost_nodes_are_off: bool,
}

pub(crate) async fn recover_groups(options: RecoverGroupsOptions) -> Result<(), Failure> {
    let RecoverGroupsOptions { cluster, output, groups, accept_loss, empty, lost_nodes_are_off } = options;
    let cluster = RecoveryClient { client: cluster.client()?, lost_nodes_are_off };
    let found = retry_while_pending(|| query_groups(&cluster, &groups)).await?;
    for group in &found {
        output.show(group, fit_to_terminal(describe(group)))?;
    }
    let in_words = |text: &str| if output.json { Ok(()) } else { say(fit_to_terminal(format!("{text}\n"))) };
    let lost = numbers(&found, |state| state != LostState::HasMajority);
    if lost.is_empty() {
        return in_words("No group needs recovery. Nothing was changed.");
    }
    if !accept_loss {
        let is_empty = found.iter().any(|group| group.state == LostState::NothingLeft);
        let empty = if is_empty {
            " Add --empty to restart those with no remaining data as empty groups."
        } else {
            ""
        };
        return in_words(&format!(
            "Nothing was changed. Pass --accept-loss to recover the groups that are not refused.{empty}"
        ));
    }
    // Only what was shown as possible is requested, and no group that was shown with a survivor may be empty.
    let goes_on = |state| {
        matches!(state, LostState::Recoverable | LostState::UnderWay)
            || (empty && state == LostState::NothingLeft)
    };
    let (requested, mut left): (Vec<_>, Vec<_>) = found.into_iter().partition(|group| goes_on(group.state));
    left.retain(|group| lost.contains(&group.group));
    let at_risk: Vec<_> = requested.iter().filter(|group| !group.slots.is_empty()).cloned().collect();
    let (donors, others) = donors_first(requested);
    let mut under_way = request_all(&cluster, donors, empty).await?;
    if !others.is_empty() {
        // If they stall, the others must not wait. The next call reports that.
        let _ = follow(&cluster, under_way.clone()).await;
    }
    under_way.extend(request_all(&cluster, others, empty).await?);
    left.extend(follow(&cluster, under_way).await?);
    for LostGroup { group, slots, .. } in &at_risk {
        if left.iter().all(|other| other.group != *group) {
            in_words(&format!("group {group} was recovered: slots {slots} may have lost writes"))?;
        }
    }
    let done = lost.len() - left.len();
    match left.first() {
        None => {
            in_words(&format!("ok, recovered groups: {done}. The plan will now rebuild their other replicas"))
        }
        Some(first) => Err(Failure::error(format!(
            "recovered {done} of {} groups, with {} left; {}",
            lost.len(),
            left.len(),
            describe(first).trim_end()
        ))),
    }
}

/// Splits off the groups that have rows of another one's slots. Slots return only to a group that is recovered by then, and
/// even an owner that has them may have older rows.
fn donors_first(groups: Vec<LostGroup>) -> (Vec<LostGroup>, Vec<LostGroup>) {
    let wanted: SlotSet =
        groups.iter().flat_map(|it| it.slots.ranges().chain(it.missing_slots.ranges())).collect();
    groups.into_iter().partition(|group| !(&group.leftover_slots & &wanted).is_empty())
}

async fn request_all(
    cluster: &RecoveryClient,
    groups: Vec<LostGroup>,
    empty: bool,
) -> Result<Vec<LostGroup>, Failure> {
    let (recoverable, others): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|group| group.state == LostState::Recoverable);
    let mut under_way = Vec::new();
    for (groups, empty) in [(recoverable, false), (others, empty)] {
        for shown in groups.chunks(MAX_GROUPS_PER_REQUEST) {
            under_way.extend(retry_while_pending(|| request_recovery(cluster, shown, empty)).await?);
        }
    }
    Ok(under_way)
}

/// Repeats `ask` while nodes read their replicas, and returns its last answer.
async fn retry_while_pending<F>(ask: impl Fn() -> F) -> Result<Vec<LostGroup>, Failure>
where
    F: Future<Output = Result<Vec<LostGroup>, Failure>>,
{
    let (begun, mut reported) = (Instant::now(), 0);
    loop {
        let found = ask().await?;
        let pending = found.iter().filter(|group| group.is_pending).count();
        if pending == 0 || begun.elapsed() >= READ_TIMEOUT {
            return Ok(found);
        }
        if pending != std::mem::replace(&mut reported, pending) {
            eprintln!("groups whose replicas are being read: {pending}");
        }
        sleep(PAUSE).await;
    }
}

/// Waits while groups are being recovered. Returns those that have no majority in the end.
async fn follow(cluster: &RecoveryClient, mut groups: Vec<LostGroup>) -> Result<Vec<LostGroup>, Failure> {
    let (mut left, mut since) = (usize::MAX, Instant::now());
    loop {
        groups.retain(|group| group.state != LostState::HasMajority);
        let Some(waiting) =
            groups.iter().find(|group| group.state == LostState::UnderWay || group.is_pending)
        else {
            return Ok(groups);
        };
        if groups.len() < left {
            (left, since) = (groups.len(), Instant::now());
            eprintln!("groups left: {left}");
        } else if since.elapsed() >= STALLED_AFTER {
            let waiting = describe(waiting);
            return Err(Failure::OutcomeUnknown(format!(
                "the recovery continues in the background; {}",
                waiting.trim_end()
            )));
        }
        sleep(PAUSE).await;
        let asked = query_groups(cluster, &numbers(&groups, |_| true)).await;
        groups = asked.map_err(|failure| {
            Failure::OutcomeUnknown(format!(
                "the recovery has started, but its progress is unknown: {failure}"
            ))
        })?;
    }
}

/// Without `groups`, this asks for all that have no majority.
async fn query_groups(cluster: &RecoveryClient, groups: &[u64]) -> Result<Vec<LostGroup>, Failure> {
    let queries = groups.chunks(MAX_GROUPS_PER_REQUEST).map(|some| format!("?groups={}", list(some)));
    let mut found = Vec::new();
    for query in queries.chain(groups.is_empty().then(String::new)) {
        found.extend(parse_groups(ask(cluster, Method::GET, &query).await)?);
    }
    Ok(found)
}

/// Requests the recovery of groups, unless less is left of one than was `shown`.
async fn request_recovery(
    cluster: &RecoveryClient,
    shown: &[LostGroup],
    empty: bool,
) -> Result<Vec<LostGroup>, Failure> {
    let query = format!("?groups={}&accept_loss=true&empty={empty}", list(&numbers(shown, |_| true)));
    let at_least = |lost: &LostGroup| {
        let LogId { leader_id, index } = lost.survivors.values().max()?;
        Some(format!("%5B{}%5D", list(&[lost.group, leader_id.term, leader_id.node_id, *index])))
    };
    let at_least: Vec<String> = shown.iter().filter_map(at_least).collect();
    parse_groups(
        match ask(cluster, Method::POST, &format!("{query}&at_least=%5B{}%5D", at_least.join(","))).await {
            // Release 0.3.0 does not know that parameter.
            Err(CallError::Refused(ErrorBody { code: ErrorCode::BadQuery, .. })) => {
                ask(cluster, Method::POST, &query).await
            }
            answered => answered,
        },
    )
}

async fn ask(cluster: &RecoveryClient, method: Method, query: &str) -> Result<Answered, CallError> {
    let mut path = format!("{RECOVER_GROUPS_PATH}{query}");
    if cluster.lost_nodes_are_off {
        path += if query.is_empty() { "?lost_nodes_are_off=true" } else { "&lost_nodes_are_off=true" };
    }
    cluster.client.call_anyone(&Call::new(method, path)).await
}

fn parse_groups(answered: Result<Answered, CallError>) -> Result<Vec<LostGroup>, Failure> {
    let answered = answered.map_err(|error| error.of_an_earlier_release("recover groups"))?;
    answered.json("the node responded")
}

fn list(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

fn numbers(groups: &[LostGroup], is_wanted: impl Fn(LostState) -> bool) -> Vec<u64> {
    groups.iter().filter(|group| is_wanted(group.state)).map(|group| group.group).collect()
}

fn describe(LostGroup { group, state, detail, slots, .. }: &LostGroup) -> String {
    let refused = if *state == LostState::Refused { " is refused" } else { "" };
    let at_risk = if slots.is_empty() { String::new() } else { format!("; slots {slots} may lose writes") };
    format!("group {group}{refused}: {detail}{at_risk}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_with_rows_of_another_lost_group_is_recovered_first() {
        let lost = |(group, leftover): (u16, u16)| {
            let fields =
                serde_json::json!({ "group": group, "state": "recoverable", "detail": "", "survivors": {} });
            let mut lost: LostGroup = serde_json::from_value(fields).unwrap();
            (lost.slots, lost.leftover_slots) = ((group..=group).into(), (leftover..=leftover).into());
            lost
        };
        let (donors, others) = donors_first([(1, 9), (2, 1), (3, 9)].map(lost).into());
        assert_eq!([donors, others].map(|groups| numbers(&groups, |_| true)), [vec![2], vec![1, 3]]);
    }
}
