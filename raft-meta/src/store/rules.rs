//! `Rules`: the application that the library runs on its tables.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use openraft_node::tables::{Migration, TableApp, View as Tables, Writer as TableWriter};
use openraft_node::{HistoryCut, LogId, Protocol, StateError};
use parking_lot::Mutex;

use super::writer::Writer;
use super::{
    Amendment, Bump, Changes, Command, Head, Observer, Rights, View, legacy, rows, snapshot, split_fault,
};
use crate::api::{Error, RequestOp, ResponseOp};

#[derive(Default)]
pub(super) struct Rules {
    pub(super) observer: Option<Arc<dyn Observer>>,
    /// Set once the observer has been notified of these tables. The node also applies commands to tables that
    /// it is still preparing.
    is_observed: AtomicBool,
    /// The effects of the current batch, once it has applied a command.
    changes: Mutex<Option<Changes>>,
    pub(super) bump: Mutex<Option<Bump>>,
    /// Set only in the tools that restore a new cluster.
    pub(super) amendment: OnceLock<Arc<Amendment>>,
    /// Whether the request in `bump` was applied since the last sync.
    pub(super) is_bumped: AtomicBool,
    /// Whether the last batch contained an [`Action::Defragment`](super::Action::Defragment) of this process.
    pub(super) wants_defragmentation: AtomicBool,
}

impl Rules {
    pub(super) fn new(observer: Option<Arc<dyn Observer>>) -> Self {
        Self { observer, ..Self::default() }
    }

    fn no_changes(&self) -> Changes {
        let observer = match &self.observer {
            Some(observer) if self.is_observed.load(Ordering::Relaxed) => observer,
            _ => return Changes::default(),
        };
        Changes {
            events: Some(Vec::new()),
            process: Some(observer.process()),
            room_for_events: observer.room_for_events(),
            room_for_answer: observer.room_for_answer(),
            reads_previous_versions_from: observer.reads_previous_versions_from(),
            ..Changes::default()
        }
    }

    fn change(
        &self,
        tables: &mut TableWriter,
        work: impl FnOnce(&mut Writer<'_>) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        // Take the changes out, so that the lock is not held during disk reads.
        let taken = self.changes.lock().take();
        let mut changes = taken.unwrap_or_else(|| self.no_changes());
        Writer::run(tables, &mut changes, work)?;
        *self.changes.lock() = changes.process.is_some().then_some(changes);
        Ok(())
    }

    fn amend(&self, row: snapshot::Row) -> Result<Option<snapshot::Row>, StateError> {
        match self.amendment.get() {
            Some(amendment) => amendment.apply(row),
            None => Ok(Some(row)),
        }
    }
}

impl Protocol for Rules {
    type Command = Command;
    type Reply = ();
    type Query = RequestOp;
    type Answer = Result<ResponseOp, Error>;
}

impl TableApp for Rules {
    fn apply(
        &self,
        tables: &mut TableWriter,
        log_id: LogId<u64>,
        command: &Command,
    ) -> Result<(), StateError> {
        self.change(tables, |writer| writer.execute(log_id.index, command))
    }

    fn query(tables: &Tables, query: RequestOp) -> Result<Self::Answer, StateError> {
        split_fault(View::of(tables.clone(), Arc::default())?.answer(&query, &Rights::ALL))
    }

    fn pass_cut(&self, tables: &mut TableWriter, _: HistoryCut) -> Result<(), StateError> {
        let bump = self.bump.lock().clone();
        if let Some(by) = bump.as_ref().map_or(Ok(None), Bump::requested)? {
            self.change(tables, |writer| writer.raise_revision(by))?;
            self.is_bumped.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn published(&self, tables: &Tables) -> Result<(), StateError> {
        let Some(observer) = &self.observer else { return Ok(()) };
        let head = Head::read(tables)?;
        if self.is_observed.load(Ordering::Relaxed) {
            let taken = self.changes.lock().take();
            let changes = taken.unwrap_or_else(|| self.no_changes());
            self.wants_defragmentation.store(changes.wants_defragmentation, Ordering::Relaxed);
            if changes.has_members {
                observer.members(rows::all(tables, rows::MEMBERS)?);
            }
            observer.applied(head, changes);
        } else {
            observer.members(rows::all(tables, rows::MEMBERS)?);
            observer.replaced(head, rows::all(tables, rows::LEASES)?);
            self.is_observed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn snapshot(tables: &Tables, out: &mut dyn Write) -> Result<(), StateError> {
        snapshot::write(&View::of(tables.clone(), Arc::default())?, out)
    }

    fn restore(&self, tables: &mut TableWriter, input: &mut dyn Read) -> Result<(), StateError> {
        let mut rows =
            snapshot::read_rows(input)?.filter_map(|row| row.and_then(|row| self.amend(row)).transpose());
        snapshot::restore(tables, &mut rows).map(drop)
    }

    fn hash(tables: &Tables) -> Result<Option<u64>, StateError> {
        Ok(Some(Head::read(tables)?.hash))
    }

    fn size(tables: &Tables) -> Result<u64, StateError> {
        Ok(Head::read(tables)?.used_bytes)
    }

    fn migration(&self) -> Option<Migration> {
        Some(Migration::new(legacy::FILE, legacy::copy_database))
    }
}
