//! `DiskApp`: the trait for an application whose state is in a database.

use std::io::{Read, Write};
use std::path::PathBuf;

use futures::future::BoxFuture;
use openraft_client::Protocol;

use super::batch::Batch;
use super::error::StateError;
use super::reporter::StateReporter;

/// A replicated application whose state is in a database with transactions and read views. The value that
/// implements this trait is the open database of one replica.
/// [`Node::builder_on_disk`](crate::Node::builder_on_disk) runs it. `docs/state-on-disk.md` builds a service on it,
/// and `DiskSuite`, of the feature `testing`, checks an implementation. Unless you have a database already, implement
/// [`TableApp`](crate::tables::TableApp) instead.
///
/// The database also keeps a few *records* for the library: pairs of bytes, which say what is applied and which
/// sessions clients have. Give them a table of their own.
///
/// All calls but `enter_service` run on threads that may block. `apply`, `sync` and `restore` are called one at a
/// time. Views are opened and used beside them, each on one thread unless it is [held](crate::Group::hold_view). The value is dropped after its last view.
pub trait DiskApp: Protocol + Sized {
    /// A read transaction.
    type View;

    /// Applies a batch in one transaction: [runs](Batch::run) it, stores the records that this returns, and
    /// commits. After a crash, the database must have all of a batch or nothing of it, and no batch without those
    /// before it. The commit need not be durable: the log has the commands until the next [`sync`](Self::sync).
    ///
    /// Commands must be deterministic, like those of [`App::apply`](crate::App::apply). If the application
    /// refuses a command, return this as the reply.
    ///
    /// After an error for [lack of room](StateError::no_room), the node opens the database again, and gives it the
    /// batch once more unless it has it. So until then, show nobody a batch that fails and is not durable.
    ///
    /// # Errors
    /// If the database fails. See [`StateError`].
    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError>;

    /// Makes everything durable that was committed. The node calls this before it purges its log, and so often
    /// that a restart has little to apply again.
    ///
    /// # Errors
    /// If the database fails.
    fn sync(&self) -> Result<(), StateError>;

    /// Lets commands go on during a sync. The future must complete when all batches before this call are durable; later
    /// ones may be durable too. The node calls this between two batches, and may call it again before the future has
    /// completed. It must not block. Default: `None`, and then the node calls [`sync`](Self::sync), for which commands wait.
    ///
    /// Once a future has failed, no later one may succeed.
    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        None
    }

    /// The node awaits this before each batch: for a database that keeps batches in memory, and must slow its writers
    /// down. The future must also complete when the database fails. Default: `None`, always ready.
    fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Opens a view. It must show every batch whose `apply` has returned, and must never change.
    ///
    /// # Errors
    /// If the database fails.
    fn view(&self) -> Result<Self::View, StateError>;

    /// Returns all records in the view, in any order.
    ///
    /// # Errors
    /// If the database fails.
    #[allow(clippy::type_complexity)]
    fn records(view: &Self::View) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError>;

    /// Answers a query. For large answers, see [`Group::stream`](crate::Group::stream).
    ///
    /// # Errors
    /// If the database fails.
    fn query(view: &Self::View, query: Self::Query) -> Result<Self::Answer, StateError>;

    /// Writes the state in the view, without the records, for a peer or a backup. `out` blocks while the receiver
    /// is slow. The same view must give the same bytes: a transfer that broke begins again, and skips what has
    /// arrived. Backups last, so write a version number first.
    ///
    /// # Errors
    /// If the database or `out` fails.
    fn snapshot(view: &Self::View, out: &mut dyn Write) -> Result<(), StateError>;

    /// Reads what [`snapshot`](Self::snapshot) wrote, to its end, perhaps in an earlier version of your program.
    /// The node calls this only on a new database in an empty directory, which it uses only if this succeeds.
    /// So this need be neither atomic nor durable, and may use many transactions.
    ///
    /// # Errors
    /// If the database or `input` fails, or the content is not valid.
    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError>;

    /// The size of the state in bytes, for the metrics and the [limit](crate::NodeBuilder::state_limit). With a
    /// limit, this is called after each batch. `None`, the default, stands for the lengths of the files: most
    /// databases do not shorten these when data is deleted.
    ///
    /// # Errors
    /// If the database fails.
    fn size(view: &Self::View) -> Result<Option<u64>, StateError> {
        let _ = view;
        Ok(None)
    }

    /// A hash of the state, by which nodes [find](crate::NodeBuilder::compare_states_every) a state that is damaged, and
    /// commands that are not deterministic. It may read the whole view: commands wait for it only at the indexes that
    /// `Config::state_hash_every` selects. Default: none.
    ///
    /// # Errors
    /// If the database fails.
    fn hash(view: &Self::View) -> Result<Option<u64>, StateError> {
        let _ = view;
        Ok(None)
    }

    /// Called when this database has become the state of its replica: at the start, and after a snapshot. It has had
    /// no command since it was opened, and from now on it gets all of them.
    ///
    /// The node also opens databases that it only prepares, and may apply commands to those. So if `apply` tells the
    /// rest of your program what has changed, let it begin with that here. This call must not block.
    fn enter_service(&self) {}

    /// Checks all files of the database. Tools such as `doctor` call this on a copy, and then [`snapshot`](Self::snapshot).
    ///
    /// # Errors
    /// If the database is damaged, or fails.
    fn verify(&self) -> Result<(), StateError> {
        Ok(())
    }

    /// Begins to give the unused room of the files back to the file system, for [`Group::shrink_state`](crate::Group::shrink_state).
    /// Commands and reads go on meanwhile. This must not block. Default: `None`, the database cannot do that.
    fn shrink(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        None
    }

    /// Is called after [`enter_service`](Self::enter_service) and before the next batch, on a thread that may block.
    #[doc(hidden)]
    #[allow(clippy::type_complexity)]
    const AFTER_ENTERING_SERVICE: Option<fn(&Self) -> Result<(), StateError>> = None;

    /// The library's tables in a view, if the state is nothing else. They must be limited to the slots that the group serves.
    #[doc(hidden)]
    #[allow(clippy::type_complexity)]
    const TABLES: Option<fn(&Self::View) -> &openraft_tables::View> = None;

    /// Whether the files are opened through `adapters::system::fs`, which a simulation replaces.
    #[doc(hidden)]
    const USES_SIMULATED_FILES: bool = false;
}

/// Which database is to be opened. The same group may have two open at a time, in different directories.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Opening {
    /// The group.
    pub group: u64,
    /// An existing directory for all files of the database. If it is empty, create an empty state in it. The
    /// node moves it while it is closed, and removes it with the replica. So do not store its path.
    pub directory: PathBuf,
    pub(crate) reporter: StateReporter,
}

impl Opening {
    /// With this, the database tells the node what happens outside the node's calls.
    pub fn reporter(&self) -> StateReporter {
        self.reporter.clone()
    }
}
