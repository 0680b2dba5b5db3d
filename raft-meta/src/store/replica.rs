//! Wraps the library's table store and the [`Rules`] in the public types [`Store`] and [`View`].

use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use openraft_node::adapters::system::thread::block_on;
use openraft_node::{
    AppRequest, Batch, DiskApp, Opening, Operation, Protocol, StateError, UsageScan, UsageStep, tables,
};

use super::list::Counts;
use super::rules::Rules;
use super::usage::scan_store;
use super::{Amendment, Bump, Command, Observer, View};
use crate::api::{Error, RequestOp, ResponseOp};

type Tables = tables::Store<Rules>;

/// The state of one replica.
pub struct Store {
    tables: Tables,
    counts: Arc<Counts>,
}

impl Store {
    /// Opens or creates the tables, with a cache of `cache_bytes`. A database of release 0.3.0 is migrated
    /// first.
    ///
    /// # Errors
    /// If the disk fails, or the files are corrupt.
    pub fn open(
        opening: &Opening,
        cache_bytes: usize,
        observer: Option<Arc<dyn Observer>>,
    ) -> Result<Self, StateError> {
        Ok(Self {
            tables: Tables::with_cache(Rules::new(observer), opening, cache_bytes)?,
            counts: Arc::default(),
        })
    }

    /// Makes the store apply the request in `bump` when a recovery has cut its history.
    #[must_use]
    pub fn with_bump(self, bump: Bump) -> Self {
        *self.tables.app().bump.lock() = Some(bump);
        self
    }

    /// Makes the store amend the snapshot that it restores.
    pub(crate) fn with_amendment(self, amendment: Arc<Amendment>) -> Self {
        self.tables.app().amendment.get_or_init(|| amendment);
        self
    }

    pub(crate) fn flush_times(&self) -> Arc<openraft_node::adapters::Durations> {
        self.tables.fold_times()
    }
}

impl Protocol for Store {
    type Command = Command;
    /// The node that received the request builds the answer when it applies the command itself.
    type Reply = ();
    /// A read-only operation.
    type Query = RequestOp;
    type Answer = Result<ResponseOp, Error>;

    fn describe_request(request: AppRequest<'_, Command, RequestOp>) -> Operation {
        match request {
            AppRequest::Command(command) => command.describe(),
            AppRequest::Query(_) => Operation::new("Range"),
        }
    }
}

impl DiskApp for Store {
    type View = View;

    const USES_SIMULATED_FILES: bool = true;
    const AFTER_ENTERING_SERVICE: Option<fn(&Self) -> Result<(), StateError>> =
        Some(|store| store.view().map(drop));

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        self.tables.apply_for(batch)?;
        let Rules { observer, wants_defragmentation, .. } = self.tables.app();
        if let Some(observer) = observer
            && wants_defragmentation.swap(false, Ordering::Relaxed)
        {
            observer.defragmented(self.shrink().is_some_and(|shrinking| block_on(shrinking).is_ok()));
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StateError> {
        self.tables.sync()?;
        let Rules { bump, is_bumped, .. } = self.tables.app();
        let bump = bump.lock().clone();
        if let Some(bump) = bump
            && is_bumped.swap(false, Ordering::Relaxed)
        {
            bump.order(None)?;
        }
        Ok(())
    }

    /// Declines after a revision bump, because only `sync` withdraws that request.
    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        if self.tables.app().is_bumped.load(Ordering::Relaxed) {
            return None;
        }
        self.tables.begin_sync()
    }

    fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        self.tables.ready()
    }

    fn view(&self) -> Result<View, StateError> {
        View::of(self.tables.view()?, self.counts.clone())
    }

    fn records(view: &View) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        Tables::records(&view.tables)
    }

    fn query(view: &View, query: RequestOp) -> Result<Self::Answer, StateError> {
        Tables::query(&view.tables, query)
    }

    fn snapshot(view: &View, out: &mut dyn Write) -> Result<(), StateError> {
        Tables::snapshot(&view.tables, out)
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        self.tables.restore(input)
    }

    fn size(view: &View) -> Result<Option<u64>, StateError> {
        Tables::size(&view.tables)
    }

    fn hash(view: &View) -> Result<Option<u64>, StateError> {
        Tables::hash(&view.tables)
    }

    fn scan_usage(view: &View, scan: &mut UsageScan) -> Result<UsageStep, StateError> {
        scan_store(&view.tables, scan)
    }

    fn enter_service(&self) {
        self.tables.enter_service();
    }

    fn verify(&self) -> Result<(), StateError> {
        self.tables.verify()
    }

    fn shrink(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        self.tables.shrink()
    }
}
