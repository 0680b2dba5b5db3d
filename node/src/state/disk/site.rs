//! `Site`: the directory in which one replica keeps its states, and the life cycle of the databases in it.
//!
//! A state starts as a [`StagedState`] in a temporary directory. Completing it makes it durable and renames it to
//! the next number. A restart uses the state with the highest number, which then becomes an [`OpenDatabase`].
//! The files of a state are moved or removed only after its database has been closed.
//!
//! Calls that touch files block.

use std::any::Any;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use openraft_adapters::system::fs;
use openraft_adapters::system::thread::in_background;
use openraft_adapters::{EntryRange, Env, StorageError, panic_text};
use openraft_storage_sled::{StateOwner, StatePlace};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::app::DiskApp;
use super::batch::Ledger;
use super::database::{Database, StateOpener};
use super::error::StateError;
use super::records::{Meta, Stored};
use super::reporter::StateReporter;
use crate::base::types::NodeTypes;
use crate::budget::Budget;
use crate::state::guard::Treatment;

/// Everything that uses the replica's files holds a reference to this, so shutdown can wait for all of them.
pub(super) struct Site {
    pub(super) place: StatePlace,
    pub(super) owner: StateOwner,
    pub(super) opener: StateOpener,
    pub(super) env: Env,
    pub(super) budget: Arc<Budget>,
    /// The highest number that a state has been given.
    pub(super) last_number: AtomicU64,
    /// Keeps the node's directory locked.
    pub(super) _store: Arc<dyn Any + Send + Sync>,
    /// Dropping this tells the sender that all files are closed.
    pub(super) _in_use: watch::Receiver<()>,
}

/// The database of a complete state. Dropping this closes it in the background.
pub(super) struct OpenDatabase {
    /// `None` only while this is being dropped.
    database: Option<Box<dyn Database>>,
    pub(super) reporter: StateReporter,
    /// The number of its directory.
    pub(super) number: u64,
    pub(super) disposal: Mutex<Disposal>,
    pub(super) site: Arc<Site>,
    /// Becomes `true` when streams and held views must end. The channel closes once the database is closed.
    close_requested: watch::Sender<bool>,
}

/// What happens to the files of a state after it is closed.
#[derive(Clone, Copy)]
pub(super) enum Disposal {
    Keep,
    Remove,
    /// Remove them although no other state has replaced this one.
    Discard,
    /// Move them to where an operator can inspect them.
    SetAside,
}

/// A new state that is not in service yet. Dropping this removes its files, unless they have been renamed.
pub(super) struct StagedState {
    dir: PathBuf,
    progress: Progress,
    site: Arc<Site>,
}

/// Whether a restart would use a [`StagedState`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Progress {
    /// No: it is still in its temporary directory.
    Staged,
    /// Perhaps: it has been renamed, but a crash may undo that.
    InDoubt,
    /// Yes: it durably has this number.
    Complete(u64),
}

impl Site {
    /// An error message that names the replica's directory. `action` is followed by "the state".
    pub(super) fn error(&self, action: &str, cause: impl ToString) -> StorageError {
        StorageError::message(format!("{action} the state in {}", self.place.dir().display()), cause)
    }

    /// Opens a complete state, and reads the library's records in it, such as the applied position and the sessions.
    fn open(self: &Arc<Self>, number: u64) -> Result<(OpenDatabase, Stored), StateError> {
        let (database, reporter) =
            self.opener.open_with_reporter(self.owner.group, &self.place.state(number))?;
        let records = database.view()?.records()?;
        // Every state has records before it gets its number.
        let stored = records.ok_or_else(|| StateError::damaged("its database is empty or missing"))?;
        let opened = OpenDatabase {
            database: Some(database),
            reporter,
            number,
            disposal: Mutex::new(Disposal::Keep),
            site: self.clone(),
            close_requested: watch::Sender::new(false),
        };
        Ok((opened, stored))
    }

    /// Opens a state that an earlier process or a failed call has left behind, and reads its records.
    ///
    /// This first drops its files from the page cache, which may have data that never reached the device. A panic
    /// counts as corruption, because many databases trust their files.
    pub(super) fn open_from_device(
        self: &Arc<Self>,
        number: u64,
    ) -> Result<(OpenDatabase, Stored), StateError> {
        self.place.forget_cached(number)?;
        match catch_unwind(AssertUnwindSafe(|| self.open(number))) {
            Ok(result) => result,
            Err(panic) => Err(StateError::damaged(format!("it panicked: {}", panic_text(&*panic)))),
        }
    }

    /// Creates a new state next to the existing ones. Without a `snapshot`, it is empty.
    pub(super) fn stage(
        self: &Arc<Self>,
        snapshot: Option<(&Meta, &mut dyn Read)>,
    ) -> Result<StagedState, StateError> {
        // Constructed first, so that the directory is removed if filling it fails.
        let staged = StagedState { dir: self.place.begin()?, progress: Progress::Staged, site: self.clone() };
        self.opener.fill(&staged.dir, self.owner, snapshot)?;
        Ok(staged)
    }

    /// Moves all states aside except the one with this number. None of the others may be open.
    pub(super) fn set_others_aside(&self, kept_number: u64) {
        for number in self.place.numbers().unwrap_or_default() {
            if number != kept_number {
                self.dispose_of(number, Disposal::SetAside);
            }
        }
    }

    /// A failure is only logged: it merely wastes disk space, and the next start tries again.
    fn dispose_of(&self, number: u64, disposal: Disposal) {
        let result = match disposal {
            Disposal::Keep => Ok(()),
            Disposal::Remove => fs::remove_dir_all(&self.place.state(number)),
            Disposal::Discard => self.place.discard(number),
            Disposal::SetAside => self.set_aside(number),
        };
        if let Err(error) = result {
            tracing::warn!(
                group = self.owner.group, dir = %self.place.state(number).display(), %error,
                "could not remove or move aside an old state"
            );
        }
    }

    fn set_aside(&self, number: u64) -> io::Result<()> {
        let new_dir = self.place.set_aside(number)?;
        tracing::warn!(
            group = self.owner.group, to = %new_dir.display(),
            "an old state was moved aside; keep it until the cluster serves all data without it"
        );
        Ok(())
    }
}

impl OpenDatabase {
    pub(super) fn database(&self) -> &(dyn Database + 'static) {
        self.database.as_deref().expect("only the drop takes it")
    }

    /// Completes when the streams and held views of this database must end.
    pub(super) fn until_close_requested(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut close_requested = self.close_requested.subscribe();
        // An error means that the database is already closed.
        async move { drop(close_requested.wait_for(|is_requested| *is_requested).await) }
    }

    /// Ends all streams and held views, and waits until the last reference is gone and the files are closed and disposed of.
    pub(super) async fn close(self: Arc<Self>) {
        let mut until_closed = self.close_requested.subscribe();
        self.close_requested.send_replace(true);
        drop(self);
        while until_closed.changed().await.is_ok() {}
    }

    /// See [`DiskApp::begin_sync`]. An error also goes to the reporter, so it takes effect even if the caller
    /// ignores the result.
    pub(super) fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        let syncing = self.database().begin_sync()?;
        let reporter = self.reporter.clone();
        Some(Box::pin(async move {
            if let Err(error) = syncing.await {
                reporter.failed(error.duplicate());
                return Err(error);
            }
            // A sync that follows a failed one may succeed without the pages that were lost.
            reporter.check()
        }))
    }

    /// The size of the state in bytes: as reported by the application, or else that of its files.
    pub(super) fn size(&self) -> Result<u64, StateError> {
        let reported = self.database().view()?.size()?;
        match reported {
            Some(bytes) => Ok(bytes),
            None => Ok(self.site.place.bytes(self.number)?),
        }
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let database = self.database.take();
        let site = self.site.clone();
        let number = self.number;
        let disposal = *self.disposal.lock();
        // `close` waits for the last sender, so one must outlive the database.
        let last_sender = self.close_requested.clone();
        in_background(move || {
            drop(database);
            site.dispose_of(number, disposal);
            drop(last_sender);
        });
    }
}

impl StagedState {
    fn open(&self) -> Result<(Box<dyn Database>, Stored), StateError> {
        debug_assert!(
            matches!(self.progress, Progress::Staged),
            "{} has already been renamed: {:?}",
            self.dir.display(),
            self.progress
        );
        let database = self.site.opener.open(self.site.owner.group, &self.dir)?;
        let stored = database.view()?.records()?.ok_or_else(|| StateError::new("its records are missing"))?;
        Ok((database, stored))
    }

    pub(super) fn records(&self) -> Result<Stored, StateError> {
        let (_database, stored) = self.open()?;
        Ok(stored)
    }

    /// Applies entries that directly follow this state, syncs it, and returns its new snapshot metadata.
    pub(super) fn apply<A: DiskApp>(
        &self,
        entries: &EntryRange<NodeTypes<A>>,
        treatment: Treatment,
    ) -> Result<Meta, StateError> {
        let (database, stored) = self.open()?;
        let mut ledger = Ledger::<A>::of(&stored)?;
        ledger.treatment = treatment;
        ledger.apply(database.typed(), entries)?;
        database.sync()?;
        Ok(ledger.position.meta())
    }

    /// Durably makes this the replica's newest state, and opens it.
    ///
    /// After an error, see [`progress`](Self::progress). If only the opening has failed, call this again.
    pub(super) fn complete(&mut self) -> Result<(OpenDatabase, Stored), StateError> {
        debug_assert!(
            !matches!(self.progress, Progress::InDoubt),
            "the rename of {} is in doubt, and must not be retried",
            self.dir.display()
        );
        if let Progress::Complete(number) = self.progress {
            return self.site.open_from_device(number);
        }
        let number = self.site.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        self.rename_to(number)?;
        self.site.opener.record_activity();
        self.site.open(number)
    }

    /// Syncs the directory, renames it, and records in `progress` how far that got.
    fn rename_to(&mut self, number: u64) -> io::Result<()> {
        let place = &self.site.place;
        let had_checkpoint = !place.lacks_checkpoint();
        let Err(error) = place.complete(&self.dir, number) else {
            self.progress = Progress::Complete(number);
            return Ok(());
        };
        if !fs::exists(&self.dir) {
            self.progress = Progress::InDoubt;
        } else if had_checkpoint {
            // The old state stays, so remove the marker that the attempt may have written. If that fails too,
            // the next start is merely less strict about a log that has been rolled back.
            let _ = place.note_checkpoint();
        }
        Err(error)
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress
    }
}

impl Drop for StagedState {
    fn drop(&mut self) {
        let Progress::Staged = self.progress else { return };
        let dir = std::mem::take(&mut self.dir);
        let site = self.site.clone();
        in_background(move || {
            // If this fails, the next start removes the directory.
            let _ = fs::remove_dir_all(&dir);
            // Shutdown waits for the site, and so for the removal.
            drop(site);
        });
    }
}
