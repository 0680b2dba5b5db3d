//! `Batch`: the commands of one transaction, and `Ledger`, which tracks the library's records across batches.
//!
//! The application calls [`Batch::run`] inside its own transaction, and stores the returned records there. So
//! the last applied entry, the sessions and the plan are always committed together with the commands' effects.

use std::fmt;

use openraft_adapters::{
    ClientSessions, Entry, EntryPayload, EntryRange, HistoryCut, SessionError, SessionResult,
};
use openraft_client::Protocol;
use openraft_engine::{BasicNode, ClusterVersion, LogId, Membership, StoredMembership};
use openraft_tables::Rules;

use super::app::DiskApp;
use super::error::StateError;
use super::records::{Meta, Position, Record, Stored};
use super::rehash;
use crate::base::types::NodeTypes;
use crate::plan::stored::owned_slots::{Gate, NEEDS_TABLES, RowChange, Scope, admit};
use crate::state::memory::machine::{execute_with, record_cut};

/// The commands passed to [`DiskApp::apply`]. A batch may be empty.
pub struct Batch<'a, A: Protocol> {
    content: Content<'a, A>,
    /// Set when the batch has run to its end. This catches an application that skips it or ignores its error.
    has_run: &'a mut bool,
}

enum Content<'a, A: Protocol> {
    Entries(EntriesToApply<'a, A>),
    /// No commands: only the library's records change.
    Records {
        records: Vec<Record>,
        cut: Option<(HistoryCut, Rules)>,
    },
}

/// How one command is to be executed.
pub(crate) struct Execution {
    pub(crate) log_id: LogId<u64>,
    pub(crate) scope: Scope,
    pub(crate) rules: Rules,
}

/// The rules for the commands that follow `membership` in the log.
fn rules_of(membership: &Membership<u64, BasicNode>) -> Rules {
    Rules {
        app_version: membership.effective_app_version(),
        isolates_expiries: membership.version() >= ClusterVersion::VERSIONED_APPLY,
    }
}

struct EntriesToApply<'a, A: Protocol> {
    entries: &'a EntryRange<NodeTypes<A>>,
    ledger: &'a mut Ledger<A>,
    results: &'a mut Results<A>,
    probe: Probe<'a>,
}

/// Called after each entry, so that the conformance suite can inspect the database or make the batch fail.
type Probe<'a> = &'a mut (dyn FnMut() -> Result<(), StateError> + 'a);

/// One result for each command in a batch.
pub(crate) type Results<A> = Vec<SessionResult<NodeTypes<A>>>;

/// The in-memory copy of the library's records in a database.
///
/// A batch updates it before the transaction commits. So after any error it may be ahead of the database, and
/// must not be used again.
pub(crate) struct Ledger<A: Protocol> {
    pub(crate) position: Position,
    pub(crate) sessions: ClientSessions<NodeTypes<A>>,
    /// In the first start after a recovery, the cut that will follow the entries being applied. It is not stored.
    pub(super) expected_cut: Option<HistoryCut>,
}

impl<A: Protocol> Ledger<A> {
    pub(crate) fn of(stored: &Stored) -> Result<Self, StateError> {
        Ok(Self { position: stored.position.clone(), sessions: stored.sessions()?, expected_cut: None })
    }

    /// Decides which keys the group accepts. `None` if it does not check keys.
    fn gate(&self) -> Option<Gate> {
        Gate::of(self.sessions.plan(), || self.sessions.cuts())
    }

    /// The change of rows that is attached to `entry`, if the conditions of its plan edit hold.
    fn row_change(&self, entry: &Entry<NodeTypes<A>>) -> Result<Option<RowChange>, StateError> {
        let Some(edits) = entry.plan_change() else { return Ok(None) };
        let Some(attachment) = self.sessions.plan().attachment(edits) else { return Ok(None) };
        RowChange::decode(&attachment).map(Some).map_err(StateError::new)
    }

    /// Makes `entry` the last applied one.
    fn advance_to(&mut self, entry: &Entry<NodeTypes<A>>) {
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.position.membership = StoredMembership::new(entry.log_id, (**membership).clone());
        }
        self.position.applied = Some(entry.log_id);
    }
}

impl<A: Protocol> fmt::Debug for Batch<'_, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.content {
            Content::Entries(to_apply) => write!(f, "Batch({:?})", to_apply.entries),
            Content::Records { .. } => f.write_str("Batch()"),
        }
    }
}

impl<A: Protocol> Batch<'_, A> {
    /// Returns `Some` if a restore or recovery cut the history at this point. Such a batch has no commands.
    /// If the state has counters that clients remember, such as event numbers, make them continue from
    /// [`HistoryCut::resumed_at`] in this transaction.
    ///
    /// Only the first member receives this batch, before it starts serving. The others receive the result in
    /// a snapshot.
    pub fn history_cut(&self) -> Option<HistoryCut> {
        self.cut_with_rules().map(|(cut, _)| cut)
    }

    /// The [history cut](Self::history_cut), and the rules that are in force at it.
    pub(crate) fn cut_with_rules(&self) -> Option<(HistoryCut, Rules)> {
        match self.content {
            Content::Records { cut, .. } => cut,
            Content::Entries(_) => None,
        }
    }

    /// The cut that will follow these commands, in the first start after a recovery.
    pub(crate) fn expected_cut(&self) -> Option<HistoryCut> {
        match &self.content {
            Content::Entries(to_apply) => to_apply.ledger.expected_cut,
            Content::Records { .. } => None,
        }
    }

    /// Calls `execute` for each command in order, with the log id of its entry. Duplicates from client
    /// retries are skipped.
    ///
    /// Returns the records that you must store in the same transaction. Each is a key with either a value, or
    /// `None` if the key must be deleted.
    ///
    /// # Errors
    /// Returns the first error from `execute`. Do not commit in that case.
    #[allow(clippy::type_complexity)]
    pub fn run(
        self,
        mut execute: impl FnMut(LogId<u64>, &A::Command) -> Result<A::Reply, StateError>,
    ) -> Result<Vec<(Vec<u8>, Option<Vec<u8>>)>, StateError> {
        self.run_versioned(|log_id, _app_version, command| execute(log_id, command))
    }

    /// Like [`run`](Self::run), but `execute` also gets the group's application version at each command. Use it
    /// to change what a command writes: it rises at one log entry, so every replica switches at the same point,
    /// in every replay. See `docs/changing-a-service.md`.
    ///
    /// # Errors
    /// Like [`run`](Self::run).
    #[allow(clippy::type_complexity)]
    pub fn run_versioned(
        self,
        mut execute: impl FnMut(LogId<u64>, u16, &A::Command) -> Result<A::Reply, StateError>,
    ) -> Result<Vec<(Vec<u8>, Option<Vec<u8>>)>, StateError> {
        self.run_on(
            &mut (),
            |(), execution, command| match execution.scope.slots {
                None => execute(execution.log_id, execution.rules.app_version, command).map(Some),
                Some(_) => Err(StateError::new(NEEDS_TABLES)),
            },
            |(), _| Err(StateError::new(NEEDS_TABLES)),
            |()| Ok(()),
        )
    }

    /// Like [`run`](Self::run), for `tables` whose slots can move.
    ///
    /// - `execute` returns `None` if it has rolled the command back for touching rows outside its scope.
    /// - `change_rows` applies the attachment of a plan edit, and returns whether the edit may take effect.
    /// - `hash_rows` restarts the hash of the tables from their rows.
    pub(crate) fn run_on<T>(
        self,
        tables: &mut T,
        mut execute: impl FnMut(&mut T, Execution, &A::Command) -> Result<Option<A::Reply>, StateError>,
        change_rows: impl Fn(&mut T, RowChange) -> Result<bool, StateError>,
        hash_rows: impl Fn(&mut T) -> Result<(), StateError>,
    ) -> Result<Vec<Record>, StateError> {
        let EntriesToApply { entries, ledger, results, probe } = match self.content {
            Content::Entries(to_apply) => to_apply,
            Content::Records { records, .. } => {
                *self.has_run = true;
                return Ok(records);
            }
        };
        let membership_before = ledger.position.membership.log_id;
        let mut gate = ledger.gate();
        for entry in entries.iter() {
            let takes_effect = match ledger.row_change(entry)? {
                Some(change) => change_rows(tables, change)?,
                None => true,
            };
            if takes_effect {
                let rules = rules_of(&ledger.position.membership.membership);
                // The session is consulted before the slot, so a retry gets its original result even if the
                // slot has moved since.
                let result = ledger.sessions.apply_or_refuse(entry, |command| {
                    execute_if_admitted::<A>(gate.as_ref(), entry.log_id, command, |scope| {
                        execute(tables, Execution { log_id: entry.log_id, scope, rules }, command)
                    })
                })?;
                if let Some(result) = result {
                    results.push(result);
                }
            }
            ledger.advance_to(entry);
            if entry.plan_change().is_some() {
                // The next entry must already see a freeze, even within the same batch.
                gate = ledger.gate();
                if rehash::is_due(&ledger.position, ledger.sessions.plan()) {
                    hash_rows(tables)?;
                }
            }
            probe()?;
        }
        let has_new_membership = ledger.position.membership.log_id != membership_before;
        let records = ledger.position.records(&mut ledger.sessions, has_new_membership);
        *self.has_run = true;
        Ok(records)
    }
}

/// Calls `execute` if the group serves the slot of `command`. The inner error is a refusal, which goes to the
/// client. The outer one is a failure of the database.
fn execute_if_admitted<A: Protocol>(
    gate: Option<&Gate>,
    log_id: LogId<u64>,
    command: &A::Command,
    execute: impl FnOnce(Scope) -> Result<Option<A::Reply>, StateError>,
) -> Result<Result<A::Reply, SessionError>, StateError> {
    let scope = match admit::<A>(gate, log_id.index, command) {
        Ok(scope) => scope,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let reply = execute_with("DiskApp", log_id, command, |_, _| execute(scope))?;
    Ok(reply.ok_or(SessionError::OtherSlot))
}

impl<A: DiskApp> Ledger<A> {
    /// Applies `entries` to `app` in one transaction.
    pub(crate) fn apply(
        &mut self,
        app: &A,
        entries: &EntryRange<NodeTypes<A>>,
    ) -> Result<Results<A>, StateError> {
        self.apply_with(app, entries, &mut || Ok(()))
    }

    /// Like [`apply`](Self::apply), but calls `probe` after each entry.
    pub(crate) fn apply_with(
        &mut self,
        app: &A,
        entries: &EntryRange<NodeTypes<A>>,
        probe: Probe<'_>,
    ) -> Result<Results<A>, StateError> {
        let mut results = Vec::with_capacity(entries.len());
        self.apply_into(app, entries, probe, &mut results)?;
        Ok(results)
    }

    /// Like [`apply_with`](Self::apply_with). If only the commit fails, `results` is still complete.
    pub(super) fn apply_into(
        &mut self,
        app: &A,
        entries: &EntryRange<NodeTypes<A>>,
        probe: Probe<'_>,
        results: &mut Results<A>,
    ) -> Result<(), StateError> {
        // Wrapping the probe shortens its lifetime to that of the other borrows.
        let probe = &mut || probe();
        let mut has_run = false;
        let content = Content::Entries(EntriesToApply { entries, ledger: self, results, probe });
        app.apply(Batch { content, has_run: &mut has_run })?;
        check_has_run(has_run)?;
        debug_assert!(
            entries.is_empty() || self.position.applied == entries.last_log_id(),
            "the ledger is at {:?} after applying {entries:?}",
            self.position.applied
        );
        Ok(())
    }

    /// Records `cut` in `app`, and moves its last applied entry to that of `meta`.
    pub(super) fn pass_cut(&mut self, app: &A, cut: HistoryCut, meta: &Meta) -> Result<(), StateError> {
        record_cut(&mut self.sessions, cut, meta);
        self.position.applied = meta.last_log_id;
        let records = self.position.records(&mut self.sessions, false);
        store_with_cut(app, records, Some((cut, rules_of(&meta.membership.membership))))
    }
}

/// Stores records without any command.
pub(crate) fn store<A: DiskApp>(app: &A, records: Vec<Record>) -> Result<(), StateError> {
    store_with_cut(app, records, None)
}

fn store_with_cut<A: DiskApp>(
    app: &A,
    records: Vec<Record>,
    cut: Option<(HistoryCut, Rules)>,
) -> Result<(), StateError> {
    let mut has_run = false;
    app.apply(Batch { content: Content::Records { records, cut }, has_run: &mut has_run })?;
    check_has_run(has_run)
}

fn check_has_run(has_run: bool) -> Result<(), StateError> {
    if !has_run {
        return Err(StateError::new("DiskApp::apply returned Ok without a successful call to Batch::run"));
    }
    Ok(())
}
