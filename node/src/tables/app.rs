//! `TableApp`: the trait for an application whose state is in the library's tables.

use std::io::{Read, Write};

use openraft_adapters::HistoryCut;
use openraft_client::Protocol;
use openraft_engine::LogId;
use openraft_tables::{View, Writer};

use super::Migration;
use crate::state::disk::error::StateError;

/// A replicated application that keeps its state in tables on disk.
///
/// Each replica has one value of this type, which can hold your application's handles and settings.
/// Everything that commands change must be in the tables.
///
/// All methods run on threads that may block. If a read finds corruption, the call fails even if you ignore
/// the error, and the replica fetches its state from another member.
pub trait TableApp: Protocol + Sized {
    /// Applies the command with the given log id. Like [`App::apply`](crate::App::apply), this must be
    /// deterministic. To reject a command, say so in the reply rather than returning an error.
    ///
    /// # Errors
    /// Return an error if a read fails. Any other error, or a panic, stops the replica until you deploy a build
    /// that handles the command, or skip it: see `docs/failed-commands.md`.
    fn apply(
        &self,
        tables: &mut Writer,
        log_id: LogId<u64>,
        command: &Self::Command,
    ) -> Result<Self::Reply, StateError>;

    /// Answers a query. For large results, see [`Group::stream`](crate::Group::stream).
    ///
    /// # Errors
    /// Return an error if a read fails. Any other error is only passed to the caller.
    fn query(tables: &View, query: Self::Query) -> Result<Self::Answer, StateError>;

    /// Called at the point where a restore or a recovery cut the history. See
    /// [`Batch::history_cut`](crate::Batch::history_cut).
    ///
    /// # Errors
    /// The same as for [`apply`](Self::apply).
    fn pass_cut(&self, tables: &mut Writer, cut: HistoryCut) -> Result<(), StateError> {
        let _ = (tables, cut);
        Ok(())
    }

    /// Called when these tables become the replica's state, and after every batch from then on.
    ///
    /// Unlike `apply`, this may notify the rest of your application of changes. Keep it fast, because reads
    /// do not see a change until it returns.
    ///
    /// # Errors
    /// Return an error if a read fails. Any other error stops the replica. Propagate read errors or call
    /// [`View::check`] before you notify anyone: the replica refetches its state either way, but it cannot
    /// take back your notifications.
    fn published(&self, tables: &View) -> Result<(), StateError> {
        let _ = tables;
        Ok(())
    }

    /// Writes the state for a peer or a backup. See [`DiskApp::snapshot`](crate::DiskApp::snapshot).
    ///
    /// Override this only to keep an existing format, and then override [`restore`](Self::restore) and
    /// [`hash`](Self::hash) too. Backfills and versioned tables need the default format.
    ///
    /// # Errors
    /// Fails if a read fails or `out` returns an error.
    fn snapshot(tables: &View, out: &mut dyn Write) -> Result<(), StateError> {
        Ok(tables.export(out)?)
    }

    /// Loads the output of [`snapshot`](Self::snapshot) into empty tables, reading `input` to the end. The
    /// tables do not have to fit in memory.
    ///
    /// # Errors
    /// Fails if a read fails, `input` returns an error, or the content is invalid.
    fn restore(&self, tables: &mut Writer, input: &mut dyn Read) -> Result<(), StateError> {
        Ok(tables.import(input)?)
    }

    /// Returns a hash of the state. See [`DiskApp::hash`](crate::DiskApp::hash). The default is the
    /// [hash of all writes](View::hash_of_writes), which needs no reads.
    ///
    /// A custom [`snapshot`](Self::snapshot) format does not carry that hash, so override this method too. A
    /// [`migration`](Self::migration) also loses it. With the default format, the replicas hash their rows
    /// once every member has migrated, so they must all have the same rows. Writes and linearizable reads
    /// wait meanwhile.
    ///
    /// With any other hash, [large slots](crate::GroupPlan::move_at_once) cannot move. Copying them relies on
    /// all replicas making the same writes, and not only ending up with the same rows.
    ///
    /// # Errors
    /// Return an error if a read fails.
    fn hash(tables: &View) -> Result<Option<u64>, StateError> {
        Ok(tables.hash_of_writes())
    }

    /// Returns the size of the state in bytes, for metrics and the [limit](crate::NodeBuilder::state_limit).
    /// The default is the total size of all keys and values.
    ///
    /// # Errors
    /// Return an error if a read fails.
    fn size(tables: &View) -> Result<u64, StateError> {
        Ok(tables.sizes().data)
    }

    /// Returns how to migrate existing data, if the application used to be a [`DiskApp`](crate::DiskApp). The
    /// default is `None`.
    fn migration(&self) -> Option<Migration> {
        None
    }
}
