//! `Site`: opens, creates and retires the databases of one replica. All calls block.

use std::any::Any;
use std::io::Read;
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

/// Whoever uses files of the replica has a reference to this.
pub(super) struct Site {
    pub(super) place: StatePlace,
    pub(super) owner: StateOwner,
    pub(super) opener: StateOpener,
    pub(super) env: Env,
    pub(super) budget: Arc<Budget>,
    /// The greatest number that a state has had.
    pub(super) last_number: AtomicU64,
    /// Keeps the node's directory locked.
    pub(super) _store: Arc<dyn Any + Send + Sync>,
    /// Its sender learns when all files are closed.
    pub(super) _in_use: watch::Receiver<()>,
}

/// An open database. It is closed when this is dropped, on a thread that may block.
pub(super) struct OpenDatabase {
    database: Option<Box<dyn Database>>,
    pub(super) reporter: StateReporter,
    pub(super) number: u64,
    pub(super) disposal: Mutex<Disposal>,
    pub(super) site: Arc<Site>,
    /// True when its streams must end. The last sender is dropped when the database is closed.
    close_requested: watch::Sender<bool>,
}

/// What becomes of the files of a state once it is closed.
#[derive(Clone, Copy)]
pub(super) enum Disposal {
    Keep,
    Remove,
    SetAside,
}

/// A new state that is not in use yet. Its files are removed when this is dropped, unless it is complete.
pub(super) struct StagedState {
    dir: PathBuf,
    progress: Progress,
    site: Arc<Site>,
}

/// Whether a [`StagedState`] counts at the next start.
#[derive(Clone, Copy)]
pub(super) enum Progress {
    Staged,
    /// It has its number, and a crash may take that back.
    InDoubt,
    Complete(u64),
}

impl Site {
    /// An error of this replica's state, for an operator.
    pub(super) fn failed(&self, action: &str, cause: impl ToString) -> StorageError {
        StorageError::message(format!("{action} the state in {}", self.place.dir().display()), cause)
    }

    /// Opens a complete state, and reads its records.
    pub(super) fn open(self: &Arc<Self>, number: u64) -> Result<(OpenDatabase, Stored), StateError> {
        let (database, reporter) =
            self.opener.open_with_reporter(self.owner.group, &self.place.state(number))?;
        // The library has stored records in every state before it gave it its number.
        let stored = database
            .view()?
            .records()?
            .ok_or_else(|| StateError::damaged("its database is empty or missing"))?;
        let (disposal, close_requested) = (Mutex::new(Disposal::Keep), watch::Sender::new(false));
        Ok((
            OpenDatabase {
                database: Some(database),
                reporter,
                number,
                disposal,
                site: self.clone(),
                close_requested,
            },
            stored,
        ))
    }

    /// Like [`open`](Self::open), for a state that an earlier process or a failed call has left. The page cache may
    /// have more of it than the device. Many databases trust their files, and panic on damage.
    pub(super) fn open_from_device(
        self: &Arc<Self>,
        number: u64,
    ) -> Result<(OpenDatabase, Stored), StateError> {
        self.place.forget_cached(number)?;
        catch_unwind(AssertUnwindSafe(|| self.open(number)))
            .unwrap_or_else(|panic| Err(StateError::damaged(format!("it panicked: {}", panic_text(&*panic)))))
    }

    /// Makes a new state beside the others, from a snapshot or else an empty one.
    pub(super) fn make(
        self: &Arc<Self>,
        snapshot: Option<(&Meta, &mut dyn Read)>,
    ) -> Result<StagedState, StateError> {
        let dir = self.place.begin()?;
        let part = StagedState { dir: dir.clone(), progress: Progress::Staged, site: self.clone() };
        self.opener.fill(&dir, self.owner, snapshot).map(|()| part)
    }

    /// Moves all states aside but the one with this number. None of them may be open.
    pub(super) fn set_others_aside(&self, number: u64) {
        let others = self.place.numbers().unwrap_or_default().into_iter().filter(|other| *other != number);
        others.for_each(|other| self.retire(other, Disposal::SetAside));
    }

    /// A failure costs only room, and the next start tries again.
    fn retire(&self, number: u64, disposal: Disposal) {
        let retired = match disposal {
            Disposal::Keep => Ok(()),
            Disposal::Remove => fs::remove_dir_all(&self.place.state(number)),
            Disposal::SetAside => self.place.set_aside(number).map(|to| {
                tracing::warn!(
                    group = self.owner.group, to = %to.display(),
                    "an old state was moved aside; keep it until the cluster serves all data without it"
                );
            }),
        };
        if let Err(error) = retired {
            tracing::warn!(
                group = self.owner.group, dir = %self.place.state(number).display(), %error,
                "could not remove or move aside an old state"
            );
        }
    }
}

impl OpenDatabase {
    pub(super) fn database(&self) -> &(dyn Database + 'static) {
        self.database.as_deref().expect("only the drop takes it")
    }

    /// Completes when the streams of this database must end.
    pub(super) fn until_close_requested(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut close_requested = self.close_requested.subscribe();
        // An error means that it is closed.
        async move { drop(close_requested.wait_for(|is_wanted| *is_wanted).await) }
    }

    /// Ends its streams, and waits until all its users have let go of it and its files are closed.
    pub(super) async fn close(self: Arc<Self>) {
        let mut is_open = self.close_requested.subscribe();
        self.close_requested.send_replace(true);
        drop(self);
        while is_open.changed().await.is_ok() {}
    }

    /// See [`DiskApp::begin_sync`]. The reporter gets its error too.
    pub(super) fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        let (syncing, reporter) = (self.database().begin_sync()?, self.reporter.clone());
        Some(Box::pin(async move {
            syncing.await.inspect_err(|error| reporter.failed(error.duplicate()))?;
            // A sync that follows a failed one may succeed without the pages that were lost.
            reporter.check()
        }))
    }

    /// The size of the state, in bytes.
    pub(super) fn size(&self) -> Result<u64, StateError> {
        let stated = self.database().view()?.size()?;
        Ok(stated.map_or_else(|| self.site.place.bytes(self.number), Ok)?)
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let (database, site, number, disposal) =
            (self.database.take(), self.site.clone(), self.number, *self.disposal.lock());
        let is_open = self.close_requested.clone();
        in_background(move || {
            drop((database, is_open));
            site.retire(number, disposal);
        });
    }
}

impl StagedState {
    fn open(&self) -> Result<(Box<dyn Database>, Stored), StateError> {
        let database = self.site.opener.open(self.site.owner.group, &self.dir)?;
        let stored = database.view()?.records()?.ok_or_else(|| StateError::new("its records are missing"))?;
        Ok((database, stored))
    }

    pub(super) fn records(&self) -> Result<Stored, StateError> {
        self.open().map(|(_, stored)| stored)
    }

    /// Applies entries that directly follow this state, syncs it, and returns its new description.
    pub(super) fn apply<A: DiskApp>(&self, entries: &EntryRange<NodeTypes<A>>) -> Result<Meta, StateError> {
        let (database, stored) = self.open()?;
        let mut ledger = Ledger::<A>::of(&stored)?;
        ledger.apply(database.typed(), entries)?;
        database.sync().map(|()| ledger.position.meta())
    }

    /// Makes this the state that counts, also after a crash, and opens it. If only the opening fails, call this again.
    pub(super) fn complete(&mut self) -> Result<(OpenDatabase, Stored), StateError> {
        if let Progress::Complete(number) = self.progress {
            return self.site.open_from_device(number);
        }
        let number = self.site.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let was_described = !self.site.place.lacks_checkpoint();
        let completed = self.site.place.complete(&self.dir, number);
        self.progress = match completed {
            Ok(()) => Progress::Complete(number),
            Err(_) if fs::exists(&self.dir) => Progress::Staged,
            Err(_) => Progress::InDoubt,
        };
        if was_described && matches!(self.progress, Progress::Staged) {
            // If this fails too, a start is less strict with the log.
            let _ = self.site.place.note_checkpoint();
        }
        completed?;
        self.site.opener.record_activity();
        self.site.open(number)
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress
    }
}

impl Drop for StagedState {
    fn drop(&mut self) {
        let Progress::Staged = self.progress else { return };
        let (dir, site) = (std::mem::take(&mut self.dir), self.site.clone());
        in_background(move || {
            // Otherwise the next start removes it.
            let _ = fs::remove_dir_all(&dir);
            drop(site);
        });
    }
}
