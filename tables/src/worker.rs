//! `Worker`: does all work on one store's file. Only one thread holds it at a time.
//!
//! Only the worker begins and ends database transactions. The database holds ordinary locks during its disk
//! calls, and this rule ensures that no reader ever waits for one of them.

use std::sync::Arc;

use openraft_adapters::system::{scaled, timed};
use tokio::sync::oneshot;

use crate::error::{Error, ErrorKind};
use crate::file::{Base, Database, Scrub, Tables};
use crate::layer::Layer;
use crate::rewrite::Rewrite;
use crate::shared::Shared;
use crate::view::Sizes;
use crate::waste::{Space, Waste};

/// The ticks before the first pass of the scrub, and between two passes.
const FIRST_SCRUB_DELAY_TICKS: u64 = 60;
const SCRUB_INTERVAL_TICKS: u64 = 3_600;

pub(crate) type Reply = oneshot::Sender<Result<(), Error>>;

/// A layer that accepts no more changes, with its last batch and the hash after that batch.
#[derive(Clone)]
pub(crate) struct Frozen {
    pub(crate) layer: Layer,
    pub(crate) hash: Option<u64>,
    pub(crate) batch: u64,
    /// Whether it holds nothing but parts of an unfinished load. Nobody relies on those being durable.
    pub(crate) may_lag: bool,
}

/// The work for one step.
pub(crate) struct Job {
    pub(crate) frozen: Option<Frozen>,
    /// The callers waiting for a rewrite that starts in this step.
    pub(crate) rewrites: Vec<Reply>,
    pub(crate) scrub: bool,
}

/// The actions that would reclaim space in a file. Whether they are due depends on the free disk space, which
/// must be queried without holding a lock.
pub(crate) struct Needs {
    in_use: u64,
    rewrite: bool,
    rewrite_if_short: bool,
    empty_commit: bool,
}

impl Needs {
    pub(crate) fn are_due(&self, shared: &Shared) -> bool {
        self.is_rewrite_due(shared) || self.is_empty_commit_due(shared)
    }

    fn is_rewrite_due(&self, shared: &Shared) -> bool {
        // Don't start without enough space: a failed attempt would delay the next one.
        shared.observer.get().is_some_and(|disk| {
            (self.rewrite || (self.rewrite_if_short && disk.is_short_of_room())) && disk.has_room(self.in_use)
        })
    }

    fn is_empty_commit_due(&self, shared: &Shared) -> bool {
        self.empty_commit
            && shared.observer.get().is_some_and(|disk| disk.is_short_of_room() && disk.has_room(0))
    }
}

pub(crate) struct Worker {
    database: Arc<Database>,
    /// Earlier bases. The worker drops each one once no view uses it.
    retired: Vec<Arc<Base>>,
    rewrite: Option<Rewrite>,
    /// The callers waiting for `rewrite`.
    replies: Vec<Reply>,
    waste: Waste,
    scrub: Scrub,
    ticks_until_scrub: u64,
}

impl Worker {
    pub(crate) fn new(database: Arc<Database>, flush_bytes: u64) -> Self {
        Self {
            database,
            retired: Vec::new(),
            rewrite: None,
            replies: Vec::new(),
            waste: Waste::new(flush_bytes),
            scrub: Scrub::default(),
            ticks_until_scrub: scaled(FIRST_SCRUB_DELAY_TICKS),
        }
    }

    pub(crate) fn database(&self) -> &Arc<Database> {
        &self.database
    }

    pub(crate) fn is_rewriting(&self) -> bool {
        self.rewrite.is_some()
    }

    /// Returns whether the scrub is due.
    pub(crate) fn tick(&mut self) -> bool {
        self.waste.record_tick();
        self.ticks_until_scrub = self.ticks_until_scrub.saturating_sub(1);
        self.ticks_until_scrub == 0
    }

    /// Whether a step would close a file that a rewrite has replaced.
    pub(crate) fn can_release(&self) -> bool {
        self.retired
            .iter()
            .any(|base| Arc::strong_count(base) == 1 && !Arc::ptr_eq(base.database(), &self.database))
    }

    pub(crate) fn needs(&self, sizes: Sizes) -> Needs {
        let has_old_views = self.retired.iter().any(|base| Arc::strong_count(base) > 1);
        Needs {
            in_use: sizes.in_use,
            rewrite: self.waste.calls_for_rewrite(sizes, Space::Plenty),
            rewrite_if_short: self.waste.calls_for_rewrite(sizes, Space::Short),
            empty_commit: self.waste.calls_for_empty_commit(sizes) && !has_old_views && !self.is_rewriting(),
        }
    }

    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        Job { frozen, rewrites, scrub }: Job,
    ) -> Result<(), Error> {
        self.replies.extend(rewrites);
        self.release();
        if let Some(Frozen { layer, hash, batch, may_lag }) = &frozen {
            let apply = |tables: &mut Tables<'_>| tables.apply(layer);
            let (committed, took) = timed(|| {
                if *may_lag {
                    self.database.commit_lagging(*hash, apply)
                } else {
                    self.database.commit(*hash, apply)
                }
            });
            committed?;
            shared.pool.fold_times().add(1, took);
            self.retired.push(shared.publish(self.database.base()?.into(), Some(*batch)));
            self.waste.record_flush();
        } else {
            self.free_pages_if_due(shared)?;
        }
        self.continue_rewrite(shared, frozen.as_ref().map(|frozen| &frozen.layer))?;
        if scrub && self.database.scrub(&mut self.scrub, shared.flush_bytes() / 4)? {
            self.scrub = Scrub::default();
            self.ticks_until_scrub = scaled(SCRUB_INTERVAL_TICKS);
        }
        Ok(())
    }

    fn free_pages_if_due(&mut self, shared: &Shared) -> Result<(), Error> {
        if self.needs(shared.view().0.base.sizes).is_empty_commit_due(shared) {
            self.commit_empty(shared)?;
            self.waste.record_empty_commit();
        }
        Ok(())
    }

    pub(crate) fn commit_empty(&mut self, shared: &Shared) -> Result<(), Error> {
        let hash = shared.view().0.base.hash;
        self.database.commit(hash, |_| Ok(()))?;
        self.retired.push(shared.publish(self.database.base()?.into(), None));
        Ok(())
    }

    fn release(&mut self) {
        self.retired.retain(|base| Arc::strong_count(base) > 1);
    }

    /// Starts a rewrite if one is due, and copies its next slice. `flushed` is the layer that this step
    /// flushed.
    fn continue_rewrite(&mut self, shared: &Shared, flushed: Option<&Layer>) -> Result<(), Error> {
        let base = shared.view().0.base.clone();
        let observer = shared.observer.get();
        let has_space = |bytes| observer.is_none_or(|observer| observer.has_room(bytes));
        // The copy must gain on the writers, whose layers grow with the file.
        let slice_bytes = 2 * shared.budget().layer_bytes(base.sizes.allocated);
        let is_wasteful = self.needs(base.sizes).is_rewrite_due(shared);
        let copied = match self.rewrite.take() {
            Some(rewrite) => rewrite.step(&base, flushed, slice_bytes, &has_space),
            None if is_wasteful || !self.replies.is_empty() => {
                self.waste.record_rewrite(base.sizes);
                Rewrite::begin(&base, &has_space)
                    .and_then(|rewrite| rewrite.step(&base, None, slice_bytes, &has_space))
            }
            None => return Ok(()),
        };
        match copied {
            Ok(rewrite) if rewrite.is_complete() => {
                self.database = rewrite.finish()?;
                self.database.report_to(shared.owner());
                self.retired.push(shared.publish(self.database.base()?.into(), None));
                drop(base);
                self.release();
                self.reply_to_all(&Ok(()));
            }
            Ok(rewrite) => self.rewrite = Some(rewrite),
            Err(error) => {
                base.check()?;
                if error.kind() == ErrorKind::NoRoom {
                    self.waste.record_shortage();
                }
                tracing::warn!(%error, "cannot shrink the tables file, so no disk space was freed");
                self.reply_to_all(&Err(error));
            }
        }
        Ok(())
    }

    fn reply_to_all(&mut self, result: &Result<(), Error>) {
        for reply in self.replies.drain(..) {
            // The caller may have stopped waiting.
            let _ = reply.send(result.clone());
        }
    }

    /// The store has failed with `error`.
    pub(crate) fn give_up(&mut self, error: &Error) {
        self.rewrite = None;
        self.reply_to_all(&Err(error.clone()));
    }

    /// Views may keep the files open, but cannot use them.
    pub(crate) fn close(self) {
        let earlier = self.retired.iter().map(|base| base.database());
        earlier.chain([&self.database]).for_each(|database| database.close());
    }
}
