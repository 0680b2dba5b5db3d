//! `Batch`: the commands of one transaction, and `Ledger`, which tracks the library's records across batches.
//!
//! The application calls [`Batch::run`] inside its own transaction, and stores the returned records there. So
//! the last applied entry, the sessions and the plan are always committed together with the commands' effects.

use std::collections::BTreeSet;
use std::fmt::{self, Debug};

use openraft_adapters::{
    ClientSessions, Entry, EntryPayload, EntryRange, HistoryCut, SessionError, SessionResult,
};
use openraft_client::Protocol;
use openraft_engine::{BasicNode, ClusterVersion, LogId, Membership, StoredMembership};
use openraft_tables::Rules;
use serde::Serialize;

use super::app::DiskApp;
use super::error::StateError;
use super::records::{Meta, Position, Record, Stored};
use super::rehash;
use crate::base::types::NodeTypes;
use crate::plan::stored::owned_slots::{Gate, NEEDS_TABLES, RowChange, Scope, admit};
use crate::state::guard::{CommandFailure, Interruption, Treatment, apply_entry, catch_panic};
use crate::state::memory::machine::record_cut;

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
    /// The writes that must be left out of a bundle.
    pub(crate) skipped_writes: BTreeSet<u32>,
    /// See [`Treatment::is_trial`].
    pub(crate) is_trial: bool,
}

/// Why a batch cannot continue.
pub(crate) struct BatchError {
    /// What the application's `apply` gets, so that it does not commit.
    error: StateError,
    /// Set unless the library or the storage is certainly at fault.
    pub(crate) interruption: Option<Interruption>,
}

impl From<StateError> for BatchError {
    fn from(error: StateError) -> Self {
        Self { error, interruption: None }
    }
}

impl From<Interruption> for BatchError {
    fn from(interruption: Interruption) -> Self {
        Self { error: StateError::new(interruption.describe("DiskApp")), interruption: Some(interruption) }
    }
}

/// Calls the application's code for `command`, and blames it for a panic, or for an error that is not the disk's.
pub(crate) fn call_application<T>(
    log_id: LogId<u64>,
    command: &(impl Debug + Serialize),
    apply: impl FnOnce() -> Result<T, StateError>,
) -> Result<T, BatchError> {
    match catch_panic(log_id, command, apply).map_err(Interruption::Failed)? {
        Ok(reply) => Ok(reply),
        Err(error) if error.is_damage() || error.is_lack_of_room() => Err(error.into()),
        Err(error) => {
            let failure = CommandFailure::new(log_id, command, error.to_string());
            Err(BatchError { error, interruption: Some(Interruption::Failed(Box::new(failure))) })
        }
    }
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
    /// How to apply the next batch. It is not stored either.
    pub(super) treatment: Treatment,
    /// Why the last batch has ended early. It is kept here, because the application may convert the batch's error.
    pub(super) interruption: Option<Interruption>,
}

impl<A: Protocol> Ledger<A> {
    pub(crate) fn of(stored: &Stored) -> Result<Self, StateError> {
        Ok(Self {
            position: stored.position.clone(),
            sessions: stored.sessions()?,
            expected_cut: None,
            treatment: Treatment::default(),
            interruption: None,
        })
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
    /// Returns the first error from `execute`, or an error if it panics. Do not commit in that case.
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
            |(), Execution { log_id, scope, rules, .. }, command| match scope.slots {
                None => call_application(log_id, command, || execute(log_id, rules.app_version, command))
                    .map(Some),
                Some(_) => Err(StateError::new(NEEDS_TABLES).into()),
            },
            |(), _, _, _| Err(StateError::new(NEEDS_TABLES)),
            |()| Ok(()),
        )
    }

    /// Like [`run`](Self::run), for `tables` whose slots can move.
    ///
    /// - `execute` returns `None` if it has rolled the command back for touching rows outside its scope.
    /// - `change_rows` applies the attachment of the plan edit at an index, and returns whether the edit may take effect.
    ///   It gets the gate from before that edit.
    /// - `hash_rows` restarts the hash of the tables from their rows.
    pub(crate) fn run_on<T>(
        self,
        tables: &mut T,
        mut execute: impl FnMut(&mut T, Execution, &A::Command) -> Result<Option<A::Reply>, BatchError>,
        change_rows: impl Fn(&mut T, u64, Option<&Gate>, RowChange) -> Result<bool, StateError>,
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
                Some(change) => change_rows(tables, entry.log_id.index, gate.as_ref(), change)?,
                None => true,
            };
            if takes_effect {
                let rules = rules_of(&ledger.position.membership.membership);
                // The session is consulted before the slot, so a retry gets its original result even if the
                // slot has moved since.
                let is_trial = ledger.treatment.is_trial;
                let log_id = entry.log_id;
                let applied = apply_entry::<A, BatchError>(
                    &mut ledger.sessions,
                    entry,
                    &ledger.treatment,
                    |command, skipped_writes| {
                        let scope = match admit::<A>(gate.as_ref(), log_id.index, command) {
                            Ok(scope) => scope,
                            Err(refusal) => return Ok(Err(refusal)),
                        };
                        let execution = Execution { log_id, scope, rules, skipped_writes, is_trial };
                        Ok(execute(tables, execution, command)?.ok_or(SessionError::OtherSlot))
                    },
                );
                match applied {
                    Ok(result) => results.extend(result),
                    Err(BatchError { error, interruption }) => {
                        ledger.interruption = interruption;
                        return Err(error);
                    }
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
