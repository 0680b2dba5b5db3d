//! `Batch`: the commands of one transaction.

use std::fmt;

use openraft_adapters::{ClientSessions, EntryPayload, EntryRange, HistoryCut, SessionError, SessionResult};
use openraft_client::Protocol;
use openraft_engine::{LogId, StoredMembership};

use super::app::DiskApp;
use super::error::StateError;
use super::records::{Meta, Position, Record, Stored};
use super::rehash;
use crate::base::types::NodeTypes;
use crate::plan::stored::holdings::{Gate, NEEDS_TABLES, RowChange, Scope, admit};
use crate::state::memory::machine::{execute_with, note_cut};

/// The commands passed to [`DiskApp::apply`]. A batch may be empty.
pub struct Batch<'a, A: Protocol> {
    content: Content<'a, A>,
    has_run: &'a mut bool,
}

enum Content<'a, A: Protocol> {
    Entries {
        entries: &'a EntryRange<NodeTypes<A>>,
        ledger: &'a mut Ledger<A>,
        results: &'a mut Results<A>,
        probe: Probe<'a>,
    },
    Records(Vec<Record>, Option<HistoryCut>),
}

/// Is called after each entry. The conformance suite looks at the database then, or lets the batch fail.
type Probe<'a> = &'a mut (dyn FnMut() -> Result<(), StateError> + 'a);

pub(crate) type Results<A> = Vec<SessionResult<NodeTypes<A>>>;

/// What the records of a database say, while it is applied to.
pub(crate) struct Ledger<A: Protocol> {
    pub(crate) position: Position,
    pub(crate) sessions: ClientSessions<NodeTypes<A>>,
    /// The cut that follows the entries which are being applied, in the first start after a recovery. It is not stored.
    pub(super) expected_cut: Option<HistoryCut>,
}

impl<A: Protocol> Ledger<A> {
    pub(crate) fn of(stored: &Stored) -> Result<Self, StateError> {
        Ok(Self { position: stored.position.clone(), sessions: stored.sessions()?, expected_cut: None })
    }
}

impl<A: Protocol> fmt::Debug for Batch<'_, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.content {
            Content::Entries { entries, .. } => write!(f, "Batch({entries:?})"),
            Content::Records(..) => f.write_str("Batch()"),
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
        match self.content {
            Content::Records(_, cut) => cut,
            Content::Entries { .. } => None,
        }
    }

    /// The cut that will follow these commands, in the first start after a recovery.
    pub(crate) fn expected_cut(&self) -> Option<HistoryCut> {
        match &self.content {
            Content::Entries { ledger, .. } => ledger.expected_cut,
            Content::Records(..) => None,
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
        self.run_on(
            &mut (),
            |(), log_id, command, scope| match scope.slots {
                None => execute(log_id, command).map(Some),
                Some(_) => Err(StateError::new(NEEDS_TABLES)),
            },
            |(), _| Err(StateError::new(NEEDS_TABLES)),
            |()| Ok(()),
        )
    }

    /// The same for `tables` whose slots can move. `execute` returns `None` for a command that it has taken back, because that
    /// has left its scope. `change_rows` returns whether the edit that has brought the change may take effect.
    /// `hash_rows` restarts the hash of the tables.
    pub(crate) fn run_on<T>(
        self,
        tables: &mut T,
        mut execute: impl FnMut(&mut T, LogId<u64>, &A::Command, Scope) -> Result<Option<A::Reply>, StateError>,
        change_rows: impl Fn(&mut T, RowChange) -> Result<bool, StateError>,
        hash_rows: impl Fn(&mut T) -> Result<(), StateError>,
    ) -> Result<Vec<Record>, StateError> {
        let records = match self.content {
            Content::Records(records, _) => records,
            Content::Entries { entries, ledger: Ledger { position, sessions, .. }, results, probe } => {
                let stated = position.membership.log_id;
                let mut gate = Gate::of(sessions.plan(), || sessions.cuts());
                for entry in entries.iter() {
                    let log_id = entry.log_id;
                    let counts =
                        match entry.plan_change().and_then(|change| sessions.plan().attachment(change)) {
                            Some(change) => {
                                change_rows(tables, RowChange::decode(&change).map_err(StateError::new)?)?
                            }
                            None => true,
                        };
                    let execute = |command: &_| match admit::<A>(gate.as_ref(), log_id.index, command) {
                        Ok(scope) => execute_with("DiskApp", log_id, command, |log_id, command| {
                            execute(tables, log_id, command, scope)
                        })
                        .map(|reply| reply.ok_or(SessionError::OtherSlot)),
                        Err(refusal) => Ok(Err(refusal)),
                    };
                    if counts {
                        results.extend(sessions.apply_or_refuse(entry, execute)?);
                    }
                    if entry.plan_change().is_some() {
                        gate = Gate::of(sessions.plan(), || sessions.cuts());
                    }
                    if let EntryPayload::Membership(membership) = &entry.payload {
                        position.membership = StoredMembership::new(log_id, (**membership).clone());
                    }
                    position.applied = Some(log_id);
                    if entry.plan_change().is_some() && rehash::is_due(position, sessions.plan()) {
                        hash_rows(tables)?;
                    }
                    probe()?;
                }
                position.records(sessions, position.membership.log_id != stated)
            }
        };
        *self.has_run = true;
        Ok(records)
    }
}

impl<A: DiskApp> Ledger<A> {
    /// Applies `entries` to `app`. After an error, this value must not be used again.
    pub(crate) fn apply(
        &mut self,
        app: &A,
        entries: &EntryRange<NodeTypes<A>>,
    ) -> Result<Results<A>, StateError> {
        self.apply_with(app, entries, &mut || Ok(()))
    }

    pub(crate) fn apply_with(
        &mut self,
        app: &A,
        entries: &EntryRange<NodeTypes<A>>,
        probe: Probe<'_>,
    ) -> Result<Results<A>, StateError> {
        let mut results = Vec::with_capacity(entries.len());
        self.apply_into(app, entries, probe, &mut results).map(|()| results)
    }

    /// Like [`apply_with`](Self::apply_with). If the database fails in its commit, `results` are complete anyway.
    pub(super) fn apply_into(
        &mut self,
        app: &A,
        entries: &EntryRange<NodeTypes<A>>,
        probe: Probe<'_>,
        results: &mut Results<A>,
    ) -> Result<(), StateError> {
        let probe = &mut || probe();
        let (content, mut has_run) = (Content::Entries { entries, ledger: self, results, probe }, false);
        app.apply(Batch { content, has_run: &mut has_run })?;
        check_has_run(has_run)
    }

    /// Moves `app` over `cut`, to the position of `meta`. After an error, this value must not be used again.
    pub(super) fn pass_cut(&mut self, app: &A, cut: HistoryCut, meta: &Meta) -> Result<(), StateError> {
        note_cut(&mut self.sessions, cut, meta);
        self.position.applied = meta.last_log_id;
        store_at(app, self.position.records(&mut self.sessions, false), Some(cut))
    }
}

/// Stores records without any command.
pub(crate) fn store<A: DiskApp>(app: &A, records: Vec<Record>) -> Result<(), StateError> {
    store_at(app, records, None)
}

fn store_at<A: DiskApp>(app: &A, records: Vec<Record>, cut: Option<HistoryCut>) -> Result<(), StateError> {
    let mut has_run = false;
    app.apply(Batch { content: Content::Records(records, cut), has_run: &mut has_run })?;
    check_has_run(has_run)
}

fn check_has_run(has_run: bool) -> Result<(), StateError> {
    match has_run {
        true => Ok(()),
        false => Err(StateError::new("DiskApp::apply returned Ok without a successful call to Batch::run")),
    }
}
