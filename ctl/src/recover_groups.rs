//! `recover-groups`: shows the planned groups that have lost their quorum, and recovers them.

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
use crate::spoken::{comma_separated, fit_to_terminal};
use crate::wire::{ErrorBody, ErrorCode};

/// How many groups one request names.
const MAX_GROUPS_PER_REQUEST: usize = 200;
/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(500);
/// How long the command waits for nodes to read their replicas.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// The command gives up if no further group is recovered for this long.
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

/// A client, and the confirmation that it sends with every request.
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
    let lost = numbers(&found, |state| state != LostState::HasMajority);
    if lost.is_empty() {
        return say_unless_json(output, "No group needs recovery. Nothing was changed.");
    }
    if !accept_loss && lost == numbers(&found, |state| state == LostState::Refused) {
        return say_unless_json(output, "Nothing was changed.");
    }
    if !accept_loss {
        let is_empty = found.iter().any(|group| group.state == LostState::NothingLeft);
        let empty = if is_empty {
            " Add --empty to restart those with no remaining data as empty groups."
        } else {
            ""
        };
        return say_unless_json(
            output,
            &format!(
                "Nothing was changed. Pass --accept-loss to recover the groups that are not refused.{empty}"
            ),
        );
    }
    // Only request what was shown as possible. A group that was shown with a survivor must never restart
    // empty.
    let (requested, mut left): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|group| should_request(group.state, empty));
    left.retain(|group| lost.contains(&group.group));
    let at_risk: Vec<_> = requested.iter().filter(|group| !group.slots.is_empty()).cloned().collect();
    let (donors, others) = donors_first(requested);
    let mut under_way = request_all(&cluster, donors, empty).await?;
    if !others.is_empty() {
        // If the donors stall, continue with the others anyway. The next `follow` reports the stall.
        let _ = follow(&cluster, under_way.clone()).await;
    }
    under_way.extend(request_all(&cluster, others, empty).await?);
    left.extend(follow(&cluster, under_way).await?);
    for LostGroup { group, slots, .. } in &at_risk {
        if left.iter().all(|other| other.group != *group) {
            say_unless_json(
                output,
                &format!("group {group} was recovered: slots {slots} may have lost writes"),
            )?;
        }
    }
    let done = lost.len() - left.len();
    match left.first() {
        None => say_unless_json(
            output,
            &format!("ok, recovered groups: {done}. The plan will now rebuild their other replicas"),
        ),
        Some(first) => Err(Failure::error(format!(
            "recovered {done} of {} groups, with {} left; {}",
            lost.len(),
            left.len(),
            describe(first).trim_end()
        ))),
    }
}

fn say_unless_json(output: OutputOptions, text: &str) -> Result<(), Failure> {
    if output.json { Ok(()) } else { say(fit_to_terminal(format!("{text}\n"))) }
}

fn should_request(state: LostState, may_restart_empty: bool) -> bool {
    match state {
        LostState::Recoverable | LostState::UnderWay => true,
        LostState::NothingLeft => may_restart_empty,
        _ => false,
    }
}

/// Splits off the donors: groups with leftover rows from the slots of a group in `groups`. Slots can only
/// return to a donor that has already been recovered, and even an owner that has the slots may have older
/// rows.
fn donors_first(groups: Vec<LostGroup>) -> (Vec<LostGroup>, Vec<LostGroup>) {
    let wanted: SlotSet =
        groups.iter().flat_map(|group| group.slots.ranges().chain(group.missing_slots.ranges())).collect();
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

/// Repeats `ask` while nodes are still reading their replicas, and returns its last result.
async fn retry_while_pending<F>(ask: impl Fn() -> F) -> Result<Vec<LostGroup>, Failure>
where
    F: Future<Output = Result<Vec<LostGroup>, Failure>>,
{
    let begun = Instant::now();
    let mut reported = 0;
    loop {
        let found = ask().await?;
        let pending = found.iter().filter(|group| group.is_pending).count();
        if pending == 0 || begun.elapsed() >= READ_TIMEOUT {
            return Ok(found);
        }
        if pending != reported {
            reported = pending;
            eprintln!("groups whose replicas are being read: {pending}");
        }
        sleep(PAUSE).await;
    }
}

/// Waits while groups are being recovered. Returns those that still have no quorum afterwards.
async fn follow(cluster: &RecoveryClient, mut groups: Vec<LostGroup>) -> Result<Vec<LostGroup>, Failure> {
    let mut left = usize::MAX;
    let mut last_progress = Instant::now();
    loop {
        groups.retain(|group| group.state != LostState::HasMajority);
        let Some(waiting) =
            groups.iter().find(|group| group.state == LostState::UnderWay || group.is_pending)
        else {
            return Ok(groups);
        };
        if groups.len() < left {
            left = groups.len();
            last_progress = Instant::now();
            eprintln!("groups left: {left}");
        } else if last_progress.elapsed() >= STALLED_AFTER {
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

/// Queries the state of `groups` or, if that is empty, of all groups without a quorum.
async fn query_groups(cluster: &RecoveryClient, groups: &[u64]) -> Result<Vec<LostGroup>, Failure> {
    if groups.is_empty() {
        return parse_groups(ask(cluster, Method::GET, "").await);
    }
    let mut found = Vec::new();
    for chunk in groups.chunks(MAX_GROUPS_PER_REQUEST) {
        let query = format!("?groups={}", comma_separated(chunk));
        found.extend(parse_groups(ask(cluster, Method::GET, &query).await)?);
    }
    Ok(found)
}

/// Encodes a group and its best survivor's log id as a URL-escaped JSON array. `None` if it has no survivor.
fn best_survivor(lost: &LostGroup) -> Option<String> {
    let LogId { leader_id, index } = lost.survivors.values().max()?;
    Some(format!("%5B{}%5D", comma_separated(&[lost.group, leader_id.term, leader_id.node_id, *index])))
}

/// Requests the recovery of the `shown` groups, on condition that at least as much survives as was shown.
async fn request_recovery(
    cluster: &RecoveryClient,
    shown: &[LostGroup],
    empty: bool,
) -> Result<Vec<LostGroup>, Failure> {
    let query =
        format!("?groups={}&accept_loss=true&empty={empty}", comma_separated(&numbers(shown, |_| true)));
    let at_least: Vec<String> = shown.iter().filter_map(best_survivor).collect();
    let conditional = format!("{query}&at_least=%5B{}%5D", at_least.join(","));
    let answered = match ask(cluster, Method::POST, &conditional).await {
        // Release 0.3.0 does not know that parameter.
        Err(CallError::Refused(ErrorBody { code: ErrorCode::BadQuery, .. })) => {
            ask(cluster, Method::POST, &query).await
        }
        answered => answered,
    };
    parse_groups(answered)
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

fn numbers(groups: &[LostGroup], is_wanted: impl Fn(LostState) -> bool) -> Vec<u64> {
    groups.iter().filter(|group| is_wanted(group.state)).map(|group| group.group).collect()
}

fn describe(LostGroup { group, state, detail, slots, .. }: &LostGroup) -> String {
    if *state == LostState::Refused {
        return format!("group {group} is refused: {detail}\n");
    }
    let at_risk = if slots.is_empty() { String::new() } else { format!("; slots {slots} may lose writes") };
    format!("group {group}: {detail}{at_risk}\n")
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
