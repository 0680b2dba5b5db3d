//! Applies entries to an [`App`] and its client sessions. These calls block while the application runs.

use openraft_adapters::{ClientSessions, EntryPayload, EntryRange, SessionResult};
use openraft_client::App;
use openraft_engine::{BasicNode, LogId, Membership};

use crate::base::types::NodeTypes;
use crate::plan::stored::owned_slots::{Gate, NEEDS_TABLES, admit};
use crate::state::guard::{Interruption, Reply, Treatment, apply_entry, catch_panic};

/// One result for each command in a batch.
pub(super) type Results<A> = Vec<SessionResult<NodeTypes<A>>>;

/// Applies `entries` in order. A command is not executed if its session or its key check rejects it.
pub(super) fn apply_all<A: App>(
    sessions: &mut ClientSessions<NodeTypes<A>>,
    state: &mut A,
    entries: &EntryRange<NodeTypes<A>>,
    treatment: &Treatment,
) -> Result<Results<A>, Interruption> {
    let mut results = Vec::with_capacity(entries.len());
    let mut gate = Gate::of(sessions.plan(), || sessions.cuts());
    for entry in entries.iter() {
        let moves_rows =
            entry.plan_change().is_some_and(|change| sessions.plan().attachment(change).is_some());
        assert!(!moves_rows, "{NEEDS_TABLES}");
        let result = apply_entry::<A, Interruption>(sessions, entry, treatment, |command, _| {
            execute_if_admitted(state, gate.as_ref(), entry.log_id, command)
        })?;
        results.extend(result);
        if entry.plan_change().is_some() {
            gate = Gate::of(sessions.plan(), || sessions.cuts());
        }
        if let EntryPayload::Membership(membership) = &entry.payload {
            announce_version(membership, state);
        }
    }
    Ok(results)
}

fn execute_if_admitted<A: App>(
    state: &mut A,
    gate: Option<&Gate>,
    log_id: LogId<u64>,
    command: &A::Command,
) -> Result<Reply<A>, Interruption> {
    let scope = match admit::<A>(gate, log_id.index, command) {
        Ok(scope) => scope,
        Err(refusal) => return Ok(Err(refusal)),
    };
    assert!(scope.slots.is_none(), "{NEEDS_TABLES}");
    let reply =
        catch_panic(log_id, command, || state.apply(log_id, command)).map_err(Interruption::Failed)?;
    Ok(Ok(reply))
}

/// Tells `state` the application version that its commands see under `membership`.
pub(super) fn announce_version<A: App>(membership: &Membership<u64, BasicNode>, state: &mut A) {
    let version = membership.effective_app_version();
    if version > 0 {
        state.set_app_version(version);
    }
}
