//! `TableApp`: the trait for an application whose state is in the library's tables.

use std::io::{Read, Write};

use openraft_adapters::HistoryCut;
use openraft_client::Protocol;
use openraft_engine::LogId;
use openraft_tables::{View, Writer};

use super::Migration;
use crate::state::disk::error::StateError;

/// A replicated application whose state is in tables on disk. Each replica has one value of this type, for handles and
/// settings of the program. All that commands change must be in the tables.
///
/// All calls run on threads that may block. If a read meets damage, the call fails whatever it does with the error, and the
/// replica fetches its state from another member.
pub trait TableApp: Protocol + Sized {
    /// Carries out a command, which has this id in the log. It must be deterministic, like [`App::apply`](crate::App::apply).
    /// If the application refuses the command, return this as the reply.
    ///
    /// # Errors
    /// If a read fails. Any other error stops the replica.
    fn apply(
        &self,
        tables: &mut Writer,
        log_id: LogId<u64>,
        command: &Self::Command,
    ) -> Result<Self::Reply, StateError>;

    /// Answers a query. For large answers, see [`Group::stream`](crate::Group::stream).
    ///
    /// # Errors
    /// If a read fails. Any other error goes only to the caller.
    fn query(tables: &View, query: Self::Query) -> Result<Self::Answer, StateError>;

    /// A restore or a recovery has cut the history here; see [`Batch::history_cut`](crate::Batch::history_cut).
    ///
    /// # Errors
    /// Like [`apply`](Self::apply).
    fn pass_cut(&self, tables: &mut Writer, cut: HistoryCut) -> Result<(), StateError> {
        let _ = (tables, cut);
        Ok(())
    }

    /// Is called when these tables have become the state of their replica, and after each batch from then on. Unlike `apply`, it may tell
    /// the rest of your program what has changed. No read sees a change before this call has returned, so it should be quick.
    ///
    /// # Errors
    /// If a read fails. Any other error stops the replica. Return the error of a read, or call [`View::check`], before you tell
    /// anybody: the replica fetches its state in any case, but cannot take back what you have told.
    fn published(&self, tables: &View) -> Result<(), StateError> {
        let _ = tables;
        Ok(())
    }

    /// Writes the state for a peer or a backup; see [`DiskApp::snapshot`](crate::DiskApp::snapshot). Replace this only to
    /// keep a format that you have already, and then replace [`restore`](Self::restore) and [`hash`](Self::hash) too.
    ///
    /// # Errors
    /// If a read or `out` fails.
    fn snapshot(tables: &View, out: &mut dyn Write) -> Result<(), StateError> {
        Ok(tables.export(out)?)
    }

    /// Reads what [`snapshot`](Self::snapshot) wrote, to its end, into empty tables. They need not fit into memory.
    ///
    /// # Errors
    /// If a read or `input` fails, or the content is not valid.
    fn restore(&self, tables: &mut Writer, input: &mut dyn Read) -> Result<(), StateError> {
        Ok(tables.import(input)?)
    }

    /// See [`DiskApp::hash`](crate::DiskApp::hash). Default: [that of all writes](View::hash_of_writes), which reads nothing.
    ///
    /// # Errors
    /// If a read fails.
    fn hash(tables: &View) -> Result<Option<u64>, StateError> {
        Ok(tables.hash_of_writes())
    }

    /// The size of the state in bytes, for the metrics and the [limit](crate::NodeBuilder::state_limit). Default: that of
    /// all keys and values.
    ///
    /// # Errors
    /// If a read fails.
    fn size(tables: &View) -> Result<u64, StateError> {
        Ok(tables.sizes().data)
    }

    /// For an application that was a [`DiskApp`](crate::DiskApp): how its directories are opened. Default: none.
    fn migration(&self) -> Option<Migration> {
        None
    }
}
