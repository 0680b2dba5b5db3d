//! `DiskApp`: the trait for an application whose state is in a database.

use std::io::{Read, Write};
use std::path::PathBuf;

use futures::future::BoxFuture;
use openraft_client::{Protocol, UsageScan, UsageStep};

use super::batch::Batch;
use super::error::StateError;
use super::reporter::StateReporter;

/// A replicated application whose state lives in a database with transactions and read views.
///
/// A value of this type is one replica's open database. Run it with
/// [`Node::builder_on_disk`](crate::Node::builder_on_disk). `docs/state-on-disk.md` shows how to build a
/// service on it, and `DiskSuite` (feature `testing`) checks an implementation. Unless you already have a
/// database, implement [`TableApp`](crate::tables::TableApp) instead.
///
/// The database also stores a few *records* for the library: key-value pairs of bytes that track what has
/// been applied and which client sessions exist. Keep them in a separate table.
///
/// All methods except `enter_service` run on threads that may block. Calls to `apply`, `sync` and `restore`
/// never overlap. Views are opened and used concurrently with them, and each view stays on one thread unless
/// it is [held](crate::Group::hold_view). The database is dropped after its last view.
pub trait DiskApp: Protocol + Sized {
    /// A read transaction.
    type View;

    /// Applies a batch in a single transaction: [run](Batch::run) it, store the records that it returns, and
    /// commit.
    ///
    /// After a crash, the database must contain each batch either entirely or not at all, and never a batch
    /// without those before it. The commit need not be durable, because the log keeps the commands until the
    /// next [`sync`](Self::sync).
    ///
    /// Commands must be deterministic, as in [`App::apply`](crate::App::apply). If the application rejects a
    /// command, return the rejection as the reply.
    ///
    /// After an [out-of-space](StateError::no_room) error, the node reopens the database and passes the batch
    /// again, unless the database already has it. Until then, do not expose a batch that failed and is not
    /// durable.
    ///
    /// # Errors
    /// Return an error if the database fails. See [`StateError`].
    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError>;

    /// Makes all committed batches durable. The node calls this before it purges its log, and often enough
    /// that a restart has little to replay.
    ///
    /// # Errors
    /// Return an error if the database fails.
    fn sync(&self) -> Result<(), StateError>;

    /// Starts a sync that lets commands continue while it runs. The future must complete once all batches
    /// before this call are durable; later batches may become durable too. Once one such future has failed,
    /// no later one may succeed.
    ///
    /// The node calls this between batches, possibly again before the previous future has completed. It must
    /// not block. The default returns `None`, in which case the node calls [`sync`](Self::sync) and commands
    /// wait for it.
    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        None
    }

    /// Returns a future that the node awaits before each batch, so that a database that buffers batches in
    /// memory can apply backpressure. The future must also complete if the database fails. The default
    /// returns `None`, which means always ready.
    fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Opens a view. It must include every batch whose `apply` has returned, and must never change.
    ///
    /// # Errors
    /// Return an error if the database fails.
    fn view(&self) -> Result<Self::View, StateError>;

    /// Returns all of the library's records in the view, in any order.
    ///
    /// # Errors
    /// Return an error if the database fails.
    #[allow(clippy::type_complexity)]
    fn records(view: &Self::View) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError>;

    /// Answers a query. For large answers, see [`Group::stream`](crate::Group::stream).
    ///
    /// # Errors
    /// Return an error if the database fails.
    fn query(view: &Self::View, query: Self::Query) -> Result<Self::Answer, StateError>;

    /// Writes the state in the view, without the records, for a peer or a backup. `out` blocks if the
    /// receiver is slow.
    ///
    /// The same view must always produce the same bytes, because an interrupted transfer starts over and
    /// skips what has already arrived. Backups are long-lived, so start with a format version number.
    ///
    /// # Errors
    /// Return an error if the database or `out` fails.
    fn snapshot(view: &Self::View, out: &mut dyn Write) -> Result<(), StateError>;

    /// Reads the output of [`snapshot`](Self::snapshot) to its end. It may have been written by an earlier
    /// version of your application.
    ///
    /// The node calls this only on a new database in an empty directory, and uses that database only if the
    /// call succeeds. The restore therefore need not be atomic or durable, and may use many transactions.
    ///
    /// # Errors
    /// Return an error if the database or `input` fails, or if the content is invalid.
    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError>;

    /// Returns the size of the state in bytes, for metrics and the [state
    /// limit](crate::NodeBuilder::state_limit). If a limit is set, this is called after every batch.
    ///
    /// The default returns `None`, which makes the node use the size of the files. Most databases do not
    /// shrink their files when data is deleted.
    ///
    /// # Errors
    /// Return an error if the database fails.
    fn size(view: &Self::View) -> Result<Option<u64>, StateError> {
        let _ = view;
        Ok(None)
    }

    /// Returns a hash of the state, which nodes [compare](crate::NodeBuilder::compare_states_every) to detect
    /// a corrupt state or nondeterministic commands. It may read the whole view: commands wait for it only at
    /// the indexes that `Config::state_hash_every` selects. The default returns `None`.
    ///
    /// # Errors
    /// Return an error if the database fails.
    fn hash(view: &Self::View) -> Result<Option<u64>, StateError> {
        let _ = view;
        Ok(None)
    }

    /// Lists some of the view's rows, so that `raftctl usage` can show what takes the space. See
    /// [`App::scan_usage`](crate::App::scan_usage). Each call gets a new view. With the default, that command shows only the
    /// size of the state.
    ///
    /// # Errors
    /// Return an error if the database fails.
    fn scan_usage(view: &Self::View, scan: &mut UsageScan) -> Result<UsageStep, StateError> {
        let _ = (view, scan);
        Ok(UsageStep::Unsupported)
    }

    /// Called when this database becomes its replica's live state: at startup, and after installing a
    /// snapshot. It has received no commands since it was opened, and receives all of them from now on.
    ///
    /// The node also opens databases that it is only preparing, and may apply commands to them. So if `apply`
    /// notifies the rest of your application of changes, start those notifications here. This method must not
    /// block.
    fn enter_service(&self) {}

    /// Checks all of the database's files. Tools such as `doctor` call this on a copy, followed by
    /// [`snapshot`](Self::snapshot).
    ///
    /// # Errors
    /// Return an error if the database is corrupt or fails.
    fn verify(&self) -> Result<(), StateError> {
        Ok(())
    }

    /// Starts returning unused space in the database's files to the file system, for
    /// [`Group::shrink_state`](crate::Group::shrink_state). Commands and reads continue meanwhile. This
    /// method must not block. The default returns `None`, which means that the database cannot shrink.
    fn shrink(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        None
    }

    /// Called after [`enter_service`](Self::enter_service) and before the next batch, on a thread that may block.
    #[doc(hidden)]
    #[allow(clippy::type_complexity)]
    const AFTER_ENTERING_SERVICE: Option<fn(&Self) -> Result<(), StateError>> = None;

    /// Returns the library's tables in a view. Set only if the state consists of nothing else. The tables must be
    /// limited to the slots that the group serves.
    #[doc(hidden)]
    #[allow(clippy::type_complexity)]
    const TABLES: Option<fn(&Self::View) -> &openraft_tables::View> = None;

    /// Returns the store of those tables. Set if [`TABLES`](Self::TABLES) is.
    #[doc(hidden)]
    const TABLE_STORE: Option<fn(&Self) -> &openraft_tables::Store> = None;

    /// Whether the state has no hash, but would have one if the library's tables hashed their rows.
    #[doc(hidden)]
    fn needs_rehash(view: &Self::View) -> bool {
        let _ = view;
        false
    }

    /// Whether the files are opened through `adapters::system::fs`, which a simulation replaces.
    #[doc(hidden)]
    const USES_SIMULATED_FILES: bool = false;
}

/// Identifies the database to open. One group may have two databases open at once, in different directories.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Opening {
    /// The group that the database belongs to.
    pub group: u64,
    /// An existing directory for all of the database's files. If it is empty, create an empty state in it. Do
    /// not store its path: the node moves the directory while the database is closed, and deletes it along
    /// with the replica.
    pub directory: PathBuf,
    pub(crate) reporter: StateReporter,
}

impl Opening {
    /// Returns a handle with which the database can report events that happen outside the node's calls.
    pub fn reporter(&self) -> StateReporter {
        self.reporter.clone()
    }
}
