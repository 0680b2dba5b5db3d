//! `Store`: the [`DiskApp`] that runs a [`TableApp`].

use std::fmt;
use std::io::{Read, Write};
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use openraft_adapters::HistoryCut;
use openraft_adapters::codec::{decode_value, encode_value};
use openraft_adapters::system::scaled;
use openraft_adapters::system::thread::SlowMutex;
use openraft_client::{AppRequest, Keys, Operation, Protocol, SlotSet, UsageScan, UsageStep};
use openraft_tables::{Error, FeedTrim, Observer, Sizes, View, Writer};

use super::TableApp;
use super::migration::check_nothing_is_left;
use super::usage::{count_as_stored, scan_tables};
use crate::plan::stored::copying::CopyStep;
use crate::plan::stored::messages::ChangedFeeds;
use crate::plan::stored::owned_slots::{Gate, OWNED_SLOTS, RowChange};
use crate::safeguards::failed_commands::decision::Extent;
use crate::state::Pages;
use crate::state::disk::app::{DiskApp, Opening};
use crate::state::disk::batch::{Batch, BatchError, Execution, call_application};
use crate::state::disk::error::StateError;
use crate::state::disk::records::{RECORDS, key_of_row};
use crate::state::disk::rehash;
use crate::state::disk::reporter::StateReporter;
use crate::state::disk::slots::owned_slots_in;
use crate::state::guard::Interruption;

const GROUP_0_CACHE_BYTES: usize = 32 << 20;
/// The cache of each other group. They also share the operating system's page cache.
const GROUP_CACHE_BYTES: usize = 512 << 10;
const FLUSH_RESERVE_BYTES: u64 = 16 << 20;

/// The state of one replica of `A`. Use it as the node's type parameter, as in `Node<Store<A>>` or
/// `Leader<Store<A>>`.
pub struct Store<A> {
    app: A,
    tables: openraft_tables::Store,
    reporter: StateReporter,
    is_in_service: AtomicBool,
    /// Held from a commit until the application has been notified of it.
    published: SlowMutex<Published>,
}

/// What is known about the last commit.
#[derive(Default)]
struct Published {
    /// Whether [`TableApp::published`] has been called for these tables.
    is_published: bool,
    /// The slots that the group serves, if it checks keys. `None` until they are read.
    served: Option<Option<SlotSet>>,
}

impl<A> fmt::Debug for Store<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Store")
    }
}

impl<A: TableApp> Store<A> {
    /// Opens or creates the tables, with a cache of 32 MiB for group 0 and 512 KiB for any other group.
    ///
    /// [`Node::builder_on_tables`](crate::Node::builder_on_tables) calls this for you. Call it yourself to
    /// build a [`StateOpener`](crate::StateOpener).
    ///
    /// # Errors
    /// Fails if the tables are corrupt or the disk returns an error.
    pub fn of(app: A, opening: &Opening) -> Result<Self, StateError> {
        let cache_bytes = if opening.group == 0 { GROUP_0_CACHE_BYTES } else { GROUP_CACHE_BYTES };
        Self::with_cache(app, opening, cache_bytes)
    }

    /// Like [`of`](Self::of), but with a cache of `cache_bytes` bytes. The node's
    /// [memory limit](crate::NodeBuilder::memory_limit) may lower or raise either.
    ///
    /// # Errors
    /// The same as for [`of`](Self::of).
    pub fn with_cache(app: A, opening: &Opening, cache_bytes: usize) -> Result<Self, StateError> {
        if let Some(migration) = app.migration() {
            migration.run_if_due(opening)?;
        }
        check_nothing_is_left(&opening.directory)?;
        let cache_bytes = opening.reporter.take_cache(opening.group, cache_bytes);
        let tables = openraft_tables::Store::open(&opening.directory, opening.reporter.pool(), cache_bytes)?;
        tables.count_activity_in(opening.reporter.activity());
        Ok(Self::on(app, opening, tables))
    }

    pub(super) fn on(app: A, opening: &Opening, tables: openraft_tables::Store) -> Self {
        Self {
            app,
            tables,
            reporter: opening.reporter(),
            is_in_service: AtomicBool::new(false),
            published: SlowMutex::new(Published::default()),
        }
    }

    /// Like [`with_cache`](Self::with_cache), but uses the default value of `A`, for an application without
    /// settings.
    ///
    /// # Errors
    /// The same as for [`of`](Self::of).
    pub fn open(opening: &Opening, cache_bytes: usize) -> Result<Self, StateError>
    where
        A: Default,
    {
        Self::with_cache(A::default(), opening, cache_bytes)
    }

    /// Returns the durations of the flushes of this node's tables, for your own metrics. The node keeps
    /// updating the returned value.
    pub fn fold_times(&self) -> std::sync::Arc<openraft_adapters::Durations> {
        self.reporter.pool().fold_times()
    }

    /// Returns the application.
    pub fn app(&self) -> &A {
        &self.app
    }

    /// The slots that the group serves in `view`, if it checks keys. The simulator recognizes the steps of a
    /// move by them.
    ///
    /// # Errors
    /// Fails if the tables cannot be read.
    #[doc(hidden)]
    pub fn served_slots(view: &View) -> Result<Option<SlotSet>, StateError> {
        Ok(owned_slots_in(view)?.map(|owned_slots| owned_slots.served))
    }

    /// The slots that are being copied to the group ahead of their move.
    ///
    /// # Errors
    /// Fails if the tables cannot be read.
    #[doc(hidden)]
    pub fn staged_slots(view: &View) -> Result<SlotSet, StateError> {
        Ok(owned_slots_in(view)?
            .and_then(|owned_slots| Some(owned_slots.staged()?.slots.clone()))
            .unwrap_or_default())
    }

    /// [`DiskApp::apply`], for a wrapper type that delegates all its calls to this one.
    ///
    /// # Errors
    /// Like [`TableApp::apply`].
    #[doc(hidden)]
    pub fn apply_for<B>(&self, batch: Batch<'_, B>) -> Result<(), StateError>
    where
        B: Protocol<Command = A::Command, Reply = A::Reply>,
    {
        let expected_cut = batch.expected_cut();
        let execute = |tables: &mut Writer, execution: Execution, command: &_| {
            if execution.is_trial {
                return self.try_command(tables, execution, expected_cut, command);
            }
            self.run_command(tables, &execution, expected_cut, command)
        };
        let has_cut = batch.history_cut().is_some();
        // At a cut, this is the only member, so it can rehash without agreeing on that through the log.
        let needs_hash = has_cut && Self::needs_rehash(&self.tables.view());
        let (mut published, has_owned_slots, changed_feeds) = self.tables.write(|tables| {
            if let Some((cut, rules)) = batch.cut_with_rules() {
                tables.set_rules(rules);
                // The target of a slot copy may have received writes that the cut has lost.
                tables.end_journal()?;
                let arriving =
                    owned_slots_in(tables)?.map(|owned_slots| owned_slots.arriving()).unwrap_or_default();
                tables
                    .renumber_events(&arriving, |index| cut.has_lost(index).then(|| cut.renumber(index)))?;
                self.app.pass_cut(tables, cut)?;
            }
            if needs_hash {
                tables.rehash()?;
            }
            let records = batch.run_on(tables, execute, change_rows, |tables| Ok(tables.rehash()?))?;
            let owned_slots = key_of_row(OWNED_SLOTS);
            let has_owned_slots = records.iter().any(|(key, _)| *key == owned_slots);
            for (key, value) in records {
                match value {
                    Some(value) => tables.put(RECORDS, key, value),
                    None => tables.delete(RECORDS, key),
                }
            }
            Ok::<_, StateError>((self.published.lock(), has_owned_slots, tables.take_changed_feeds()))
        })?;
        if has_owned_slots {
            published.served = None;
        }
        self.publish(&mut published.is_published)?;
        // A cut or a change of the slots concerns every consumer.
        let feeds =
            if has_cut || has_owned_slots { ChangedFeeds::All } else { ChangedFeeds::Only(changed_feeds) };
        self.reporter.has_changed(feeds);
        Ok(())
    }

    /// Returns `None` if the command was rolled back for touching rows outside its scope.
    fn run_command(
        &self,
        tables: &mut Writer,
        execution: &Execution,
        expected_cut: Option<HistoryCut>,
        command: &A::Command,
    ) -> Result<Option<A::Reply>, BatchError> {
        let Execution { log_id, ref scope, rules, .. } = *execution;
        tables.set_rules(rules);
        tables.begin_bundle(execution.skipped_writes.clone());
        call_application(log_id, command, || {
            let reply = tables.command(scope.version, scope.slots.clone(), |tables| {
                if expected_cut.is_some_and(|cut| cut.has_lost(log_id.index)) {
                    tables.mark_events(log_id.index);
                }
                self.app.apply(tables, log_id, command)
            });
            reply.transpose()
        })
    }

    /// Like [`run_command`](Self::run_command), but if a bundle fails, this finds out which of its writes to skip. It runs
    /// the bundle again without each write that has failed, until the rest succeeds. The batch fails either way.
    fn try_command(
        &self,
        tables: &mut Writer,
        mut execution: Execution,
        expected_cut: Option<HistoryCut>,
        command: &A::Command,
    ) -> Result<Option<A::Reply>, BatchError> {
        let before = tables.savepoint();
        let mut first_error = match self.run_command(tables, &execution, expected_cut, command) {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let Some(Interruption::Failed(failure)) = &mut first_error.interruption else {
            return Err(first_error);
        };
        while let Some(failed_write) = tables.last_bundled_write() {
            execution.skipped_writes.insert(failed_write);
            tables.roll_back_to(before.clone());
            if self.run_command(tables, &execution, expected_cut, command).is_ok() {
                failure.extent = Extent::Writes(execution.skipped_writes);
                break;
            }
        }
        Err(first_error)
    }

    /// Calls [`TableApp::published`], if the tables are in service.
    fn publish(&self, is_published: &mut bool) -> Result<(), StateError> {
        if self.is_in_service.load(Ordering::Relaxed) {
            // Once the application has seen a change, it must stand, even if a flush has failed meanwhile.
            let view = self.tables.view();
            let published = self.app.published(&view).or_else(|error| checked(&view, |_| Err(error)));
            published.inspect_err(|error| self.reporter.failed(error.duplicate()))?;
            *is_published = true;
        }
        Ok(())
    }
}

/// Applies the change that is attached to the entry at `index`. Returns whether its edit may take effect.
fn change_rows(
    tables: &mut Writer,
    index: u64,
    gate: Option<&Gate>,
    RowChange { needs_all_slotted, deleted, piece, copy_step }: RowChange,
) -> Result<bool, StateError> {
    if needs_all_slotted && tables.plain_table()?.is_some() {
        return Ok(false);
    }
    match copy_step {
        Some(CopyStep::BeginJournal { id, slots, max_bytes }) => tables.begin_journal(id, slots, max_bytes),
        Some(CopyStep::TrimJournal { id, position }) => tables.trim_journal(id, position)?,
        Some(CopyStep::CheckJournal { id, position })
            if tables.journal()?.is_none_or(|journal| journal.id != id || journal.end > position) =>
        {
            return Ok(false);
        }
        Some(CopyStep::EndJournal) => tables.end_journal()?,
        Some(CopyStep::BeginPart) => tables.forget_pieces(),
        Some(CopyStep::DeleteSlice(slice)) => {
            tables.delete_slice(&slice.slots, slice.max_bytes, index, &encode_value(&slice))?;
            if slice.discards_partial_row {
                tables.forget_pieces();
            }
        }
        Some(CopyStep::TrimFeeds(trim)) => trim_feeds(tables, gate, &trim)?,
        Some(CopyStep::CheckJournal { .. }) | None => {}
    }
    if !deleted.is_empty() {
        tables.delete_slots(&deleted)?;
    }
    if let Some((bytes, is_last)) = piece {
        tables.import_piece(&bytes, is_last)?;
    }
    Ok(true)
}

/// Runs like a command without a key, so that it leaves frozen slots alone, and an early copy gets its writes.
fn trim_feeds(tables: &mut Writer, gate: Option<&Gate>, encoded: &[u8]) -> Result<(), StateError> {
    let trim: FeedTrim = decode_value(encoded).map_err(StateError::new)?;
    let mut slots = None;
    if let Some(gate) = gate {
        let Some(served) = gate.slots_for(None) else { return Ok(()) };
        slots = Some(served);
    }
    let trimmed = tables.command(0, slots, |tables| tables.trim_feeds(&trim));
    Ok(trimmed.expect("a trim skips the slots that it may not use")?)
}

/// Calls `read`, and fails on corruption even if `read` has ignored or converted the error.
fn checked<T>(view: &View, read: impl FnOnce(&View) -> Result<T, StateError>) -> Result<T, StateError> {
    let result = read(view);
    view.check()?;
    result
}

impl<A: TableApp> Protocol for Store<A> {
    type Command = A::Command;
    type Reply = A::Reply;
    type Query = A::Query;
    type Answer = A::Answer;

    fn keys() -> Option<Keys<Self>> {
        A::keys().map(Keys::for_type)
    }

    fn describe_request(request: AppRequest<'_, A::Command, A::Query>) -> Operation {
        A::describe_request(request)
    }
}

impl<A: TableApp> DiskApp for Store<A> {
    type View = View;

    const USES_SIMULATED_FILES: bool = true;
    const TABLES: Option<fn(&View) -> &View> = Some(|view| view);
    const TABLE_STORE: Option<fn(&Self) -> &openraft_tables::Store> = Some(|store| &store.tables);

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        self.apply_for(batch)
    }

    fn sync(&self) -> Result<(), StateError> {
        Ok(self.tables.sync()?)
    }

    fn begin_sync(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        let syncing = self.tables.begin_sync();
        Some(Box::pin(async { Ok(syncing.await?) }))
    }

    fn ready(&self) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(self.tables.ready()))
    }

    fn view(&self) -> Result<View, StateError> {
        let mut published = self.published.lock();
        if !published.is_published {
            self.publish(&mut published.is_published)?;
        }
        let view = self.tables.view();
        if published.served.is_none() && A::keys().is_some() {
            published.served = Some(Self::served_slots(&view)?);
        }
        Ok(view.limited_to(published.served.clone().flatten()))
    }

    fn records(view: &View) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        Ok(view.range(RECORDS, ..).collect::<Result<_, _>>()?)
    }

    fn query(view: &View, query: A::Query) -> Result<A::Answer, StateError> {
        let key = view.slots().and(A::keys()).and_then(|keys| keys.of_query(&query));
        let of_key = key.map(|key| view.limited_to(Some((key.slot()..=key.slot()).into())));
        checked(of_key.as_ref().unwrap_or(view), |view| A::query(view, query))
    }

    fn snapshot(view: &View, out: &mut dyn Write) -> Result<(), StateError> {
        checked(&view.limited_to(None), |view| A::snapshot(view, out))
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        self.tables.load(|tables| self.app.restore(tables, input))
    }

    fn size(view: &View) -> Result<Option<u64>, StateError> {
        checked(&view.limited_to(None), A::size).map(Some)
    }

    fn hash(view: &View) -> Result<Option<u64>, StateError> {
        checked(&view.limited_to(None), A::hash)
    }

    fn scan_usage(view: &View, scan: &mut UsageScan) -> Result<UsageStep, StateError> {
        scan_tables(view, scan, count_as_stored)
    }

    fn needs_rehash(view: &View) -> bool {
        rehash::would_help(&view.limited_to(None), A::hash, A::snapshot)
    }

    fn verify(&self) -> Result<(), StateError> {
        Ok(self.tables.verify()?)
    }

    fn shrink(&self) -> Option<BoxFuture<'static, Result<(), StateError>>> {
        let shrinking = self.tables.shrink();
        Some(Box::pin(async { Ok(shrinking.await?) }))
    }

    const AFTER_ENTERING_SERVICE: Option<fn(&Self) -> Result<(), StateError>> =
        Some(|store| store.view().map(drop));

    fn enter_service(&self) {
        self.is_in_service.store(true, Ordering::Relaxed);
        report_pages(&self.reporter, &self.tables.view());
        self.tables.serve(Box::new(Reporting::<A>(self.reporter.clone(), PhantomData)));
    }
}

/// Reports only part of the free pages as reusable: flushes need some for copy-on-write, and not every gap fits
/// a large row.
fn report_pages(reporter: &StateReporter, view: &View) {
    let Sizes { allocated, in_use, free, .. } = view.sizes();
    reporter.has_pages(Pages {
        used_bytes: in_use,
        unused_bytes: allocated.saturating_sub(in_use),
        reusable_bytes: free.saturating_sub(scaled(FLUSH_RESERVE_BYTES).min(in_use)) / 2,
    });
}

struct Reporting<A>(StateReporter, PhantomData<fn() -> A>);

impl<A: TableApp> Observer for Reporting<A> {
    fn failed(&self, error: &Error) {
        self.0.failed(error.clone().into());
    }

    fn waits_for_room(&self, waits: bool) {
        self.0.waits_for_room(waits);
    }

    fn resized(&self, view: &View) {
        report_pages(&self.0, view);
        // A failed read has already been reported.
        let _ = A::size(view).map(|bytes| self.0.resized(bytes));
    }

    fn has_room(&self, bytes: u64) -> bool {
        self.0.has_room(bytes)
    }

    fn is_short_of_room(&self) -> bool {
        self.0.is_low_on_space()
    }
}

#[cfg(test)]
mod tests {
    use openraft_client::SLOTS;
    use openraft_tables::{Pool, Table};

    use super::*;

    fn take_step(tables: &mut Writer, step: CopyStep) -> Result<bool, StateError> {
        change_rows(tables, 1, None, RowChange { copy_step: Some(step), ..RowChange::default() })
    }

    #[test]
    fn a_copy_ends_only_if_its_own_journal_has_no_write_that_the_target_lacks() {
        let dir = tempfile::tempdir().unwrap();
        let store = openraft_tables::Store::open(dir.path(), &Pool::new(1 << 20), 1 << 20).unwrap();
        let checked = store.write(|tables| {
            assert!(!take_step(tables, CopyStep::CheckJournal { id: 7, position: 0 })?);
            take_step(tables, CopyStep::BeginJournal { id: 7, slots: 0..=SLOTS - 1, max_bytes: 1 << 20 })?;
            tables.command(1, Some(SlotSet::all()), |tables| {
                tables.put(Table::slotted("rows").of("key"), "row", "value")
            });
            let end = tables.journal()?.expect("it has begun").end;
            assert!(!take_step(tables, CopyStep::CheckJournal { id: 7, position: end - 1 })?);
            assert!(!take_step(tables, CopyStep::CheckJournal { id: 8, position: end })?);
            take_step(tables, CopyStep::CheckJournal { id: 7, position: end })
        });
        assert!(checked.unwrap());
    }
}
