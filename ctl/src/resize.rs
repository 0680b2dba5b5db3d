//! `groups resize`: changes the number of groups, and shows the progress until that is done.

use std::time::Duration;

use clap::Args;
use http::Method;
use openraft_client::api::{PLAN_PATH, RESIZE_PATH};
use openraft_node::{PlanStatus, Resize, SLOTS, SlotMap};
use tokio::time::sleep;

use crate::client::{CallError, Client};
use crate::exit::Failure;
use crate::http::Call;
use crate::options::ClusterOptions;
use crate::output::OutputOptions;
use crate::program::advice::complete_commands;
use crate::progress::pace_at;
use crate::spoken::fit_to_terminal;

/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(500);

/// Change the number of groups by splitting or merging them.
///
/// Requires a cluster with a group plan, and an application that uses keys. Slots move until they are spread
/// evenly, while the groups keep serving. If you interrupt the command, the slots keep moving; rerun it to
/// see the progress.
///
/// Without a number, this shows the current state and changes nothing.
#[derive(Args, Debug)]
pub(crate) struct ResizeOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    #[command(flatten)]
    output: OutputOptions,
    /// The number of groups to spread the slots over.
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(SLOTS)))]
    groups: Option<u16>,
    /// Stop the resize. A copy in progress is discarded. Slots that have already moved stay where they are.
    #[arg(long, conflicts_with = "groups")]
    stop: bool,
}

pub(crate) async fn resize(options: ResizeOptions) -> Result<(), Failure> {
    let ResizeOptions { cluster, output, groups, stop } = options;
    let client = cluster.client()?;
    let call = match groups {
        Some(groups) => Call::new(Method::POST, format!("{RESIZE_PATH}?groups={groups}")),
        None => Call::new(if stop { Method::DELETE } else { Method::GET }, RESIZE_PATH),
    };
    let answered = client.call_anyone(&call).await;
    let answered = answered.map_err(|error| error.of_an_earlier_release("change the number of groups"))?;
    let mut state: Resize = answered.json("the node responded")?;
    if let Some(goal_groups) = groups {
        state = follow(&client, goal_groups, state).await?;
    }
    let ok = if groups.is_some() || stop { "ok, " } else { "" };
    output.show(&state, fit_to_terminal(format!("{ok}{}", describe(&state))))
}

/// Shows the progress on standard error until the resize ends. Fails unless it reached its goal.
async fn follow(client: &Client, goal_groups: u16, mut state: Resize) -> Result<Resize, Failure> {
    // Poll with GET. Repeating the POST would restart a resize that another operator has stopped.
    let get_progress = Call::new(Method::GET, RESIZE_PATH);
    let mut last_message = String::new();
    while state.goal == Some(goal_groups) && !state.is_split {
        let waiting = state.obstacle.as_ref().map(|reason| format!("; waiting: {reason}"));
        let message = format!("{}{}", work_left(&state), waiting.unwrap_or_default());
        if message != last_message {
            eprintln!("{}", complete_commands(&message));
            last_message = message;
        }
        sleep(PAUSE).await;
        state = client
            .call_anyone(&get_progress)
            .await
            .map_err(progress_unknown)?
            .json("the resize was requested")?;
    }
    let plan = client.call_anyone(&Call::new(Method::GET, PLAN_PATH)).await.map_err(progress_unknown)?;
    let plan: PlanStatus = plan.json("the resize has ended")?;
    match failure_reason(goal_groups, &state, &plan.slots) {
        Some(reason) => Err(Failure::error(format!("{reason}; groups with slots: {}", state.groups))),
        None => Ok(state),
    }
}

pub(crate) fn work_left(state: &Resize) -> String {
    let Resize { slots_left, bytes_moved, bytes_left, bytes_per_s, .. } = *state;
    let moved = (bytes_moved > 0).then(|| {
        format!("; moved {}", pace_at(bytes_per_s as f64, bytes_moved, Some(bytes_moved + bytes_left)))
    });
    format!("slots left to move: {slots_left}{}", moved.unwrap_or_default())
}

fn progress_unknown(error: CallError) -> Failure {
    Failure::OutcomeUnknown(format!(
        "the resize was requested, but its progress is unknown: {error}; rerun the command"
    ))
}

/// Explains why a resize that has ended did not reach `goal_groups`. Returns `None` if it did.
fn failure_reason(goal_groups: u16, state: &Resize, slots: &SlotMap) -> Option<String> {
    // A group counts as soon as it has one slot, so only the shares show whether the last one was filled.
    let owners = slots.owners();
    let mut lacking = 0;
    for group in 1..=u64::from(goal_groups) {
        let owned = owners.get(&group).map_or(0, |slots| slots.len());
        lacking += (SLOTS / goal_groups).saturating_sub(owned);
    }
    let current_goal = if state.is_split { None } else { state.goal };
    // While slots are moving, an obstacle belongs to that move. It may be a deletion that is still waiting
    // after the goal was reached.
    let obstacle = if state.moving.is_none() { state.obstacle.as_ref() } else { None };
    match (current_goal, obstacle) {
        (Some(goal), _) => Some(format!("the resize was superseded by one with a goal of {goal}")),
        // The goal was reached, so any obstacle belongs to a later split or removal.
        (None, _) if lacking == 0 && state.groups == goal_groups => None,
        (None, Some(reason)) => Some(format!("the resize was abandoned: {reason}")),
        (None, None) if !state.too_large.is_empty() => Some(format!(
            "slots {} are too large to move, which needs cluster version 12 (`raftctl raise-version`) and an application \
             with the default `TableApp::hash`. If you have both, they were written faster than they could be copied",
            state.too_large
        )),
        (None, None) => Some("the resize was stopped or superseded before it finished".to_owned()),
    }
}

fn describe(state: &Resize) -> String {
    let Resize { groups, goal, moving, empty_groups, too_large, emptied, obstacle, .. } = state;
    let mut text = format!("groups with slots: {groups}\n");
    if let Some(goal) = goal {
        text += &format!("goal: {goal}; {}\n", work_left(state));
    }
    if let Some(moving) = moving {
        text += &format!(
            "slots {}-{} are moving from group {} to group {}\n",
            moving.first, moving.last, moving.from, moving.to
        );
    }
    if !empty_groups.is_empty() {
        text += &format!("groups without slots: {empty_groups:?}\n");
    }
    if !too_large.is_empty() {
        text += &format!("slots {too_large} were too large to move, or too busy\n");
    }
    if !emptied.is_empty() {
        text += &format!("the last restore or recovery found no rows for slots {emptied}\n");
    }
    if let Some(reason) = obstacle {
        text += &format!("obstacle: {reason}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(json: &str) -> Resize {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn an_order_is_carried_out_only_if_every_group_has_its_share() {
        let even = SlotMap::even(2);
        let mut uneven = even.clone();
        uneven.moved.push((8_192, 8_193, 1));
        for (json, slots, words) in [
            (r#"{"groups":2}"#, &even, None),
            (r#"{"groups":2,"too_large":[[8192,8193]]}"#, &uneven, Some("slots 8192-8193 are too large")),
            (r#"{"groups":2,"too_large":[[7,7]]}"#, &even, None),
            (r#"{"groups":2}"#, &uneven, Some("stopped")),
            (r#"{"groups":3}"#, &SlotMap::even(3), Some("stopped")),
            (r#"{"groups":2,"goal":5}"#, &even, Some("superseded by one with a goal of 5")),
            (r#"{"groups":2,"obstacle":"a plain table"}"#, &uneven, Some("abandoned: a plain table")),
            (r#"{"groups":2,"obstacle":"a large group is not split"}"#, &even, None),
        ] {
            let found = failure_reason(2, &state(json), slots);
            assert_eq!(found.is_some(), words.is_some(), "{json}: {found:?}");
            assert!(found.unwrap_or_default().contains(words.unwrap_or_default()), "{json}");
        }
    }

    #[test]
    fn the_state_has_the_bytes_the_rate_and_the_time_left() {
        let json =
            r#"{"goal":2,"slots_left":9,"bytes_moved":4194304,"bytes_left":6291456,"bytes_per_s":2097152}"#;
        assert_eq!(work_left(&state(json)), "slots left to move: 9; moved 4 of 10 MiB, 2.0 MiB/s, 3 s left");
        assert_eq!(work_left(&state(r#"{"goal":2,"slots_left":9}"#)), "slots left to move: 9");
    }

    #[test]
    fn the_state_names_the_slots_that_have_stayed_or_lost_their_rows() {
        let text = describe(&state(r#"{"groups":2,"too_large":[[7,7]],"emptied":[[10,19]]}"#));
        assert!(
            text.contains("slots 7 were too large") && text.contains("no rows for slots 10-19"),
            "{text}"
        );
    }
}
