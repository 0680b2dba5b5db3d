//! Saves rows to files before a group deletes them, in case they are the only copy.
//!
//! Rows count as saved once a majority of the group's voters has the file, so the deletion does not wait for a node that is
//! down.

use futures::FutureExt;
use futures::future::join_all;
use openraft_client::SlotSet;

use super::deletion::{self, Progress};
use super::error::{StepError, Wait};
use crate::base::deadline;
use crate::host::replica::Replica;
use crate::plan::local::calls::ask_node;
use crate::plan::stored::messages::{Call, Survey};
use crate::plan::stored::view::PlanView;

/// Takes the next step of a [`deletion`] of `slots` whose rows must be set aside first.
pub(super) async fn save_and_delete(
    node: &Replica,
    view: &PlanView,
    group: u64,
    survey: &Survey,
    slots: &SlotSet,
) -> Result<Progress, StepError> {
    if deletion::resume(node, view, group, survey).await? == Progress::Worked {
        return Ok(Progress::Worked);
    }
    if slots.is_empty() {
        return Ok(Progress::NothingToDo);
    }
    set_aside(node, view, group, slots).await?;
    deletion::begin(node, view, group, survey, slots).await
}

/// Asks every voter of `group` to write its rows of `slots` to a file, and waits for all of them. Succeeds if a majority has
/// done so.
pub(super) async fn set_aside(
    node: &Replica,
    view: &PlanView,
    group: u64,
    slots: &SlotSet,
) -> Result<(), StepError> {
    let timeout = deadline::cap_timeout_ms(node.host.config.read_timeout_ms);
    let mut writes = Vec::new();
    for voter in view.voters(group) {
        writes
            .push(ask_node::<()>(node, view, (group, voter), Call::SetAside(slots.clone()), timeout).boxed());
    }
    let outcomes = join_all(writes).await;

    let saved = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    if 2 * saved > outcomes.len() {
        return Ok(());
    }
    let first_failure = outcomes.into_iter().find_map(Result::err);
    let cause = first_failure.unwrap_or_else(|| "it has no voter".to_owned());
    Err(Wait::RowsNotSetAside { slots: slots.clone(), cause }.into())
}
