//! `Writer`: one batch.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use openraft_adapters::slots::SlotSet;
use twox_hash::XxHash3_64;

use crate::bundle::Bundle;
use crate::error::Error;
use crate::journal::Recording;
use crate::load::Loader;
use crate::moving::{DELETION, RANGE_DELETION};
use crate::shared::Shared;
use crate::slots::Limit;
use crate::span::{Direction, End, KeyRange, Span};
use crate::stream::ROW;
use crate::table::{Name, Table};
use crate::typed::MarkedCommand;
use crate::view::{Layers, View};

/// The tables during a batch. It is also a [`View`], which shows the writes so far.
///
/// To change rows while iterating over them, read from a clone of that view:
/// `let before = View::clone(tables)`.
#[doc(alias("write batch", "transaction"))]
pub struct Writer {
    view: View,
    shared: Arc<Shared>,
    mode: Mode,
    loader: Option<Loader>,
    recording: Option<Recording>,
    has_changes: bool,
    version: u64,
    rules: Rules,
    import: Import,
    pub(crate) bundle: Bundle,
    pub(crate) marked_command: Option<MarkedCommand>,
    /// The ids of the feeds that got events, even if their commands were rolled back.
    pub(crate) changed_feeds: Vec<u64>,
}

/// What a group's membership says about how commands are applied.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// See [`Writer::app_version`].
    pub app_version: u16,
    /// Whether an expiry that uses a slot outside its group is rolled back alone. Otherwise it takes its whole tick along.
    pub isolates_expiries: bool,
}

/// A point in a batch to which the writer can [roll back](Writer::roll_back_to).
#[doc(hidden)]
#[derive(Clone)]
pub struct Savepoint {
    layers: Arc<Layers>,
    recorded_bytes: usize,
    marked_command: Option<MarkedCommand>,
}

impl fmt::Debug for Savepoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Savepoint")
    }
}

/// Whether the writer builds the first state of a new cluster, and so may choose its application version.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Import {
    None,
    WithoutVersion,
    WithVersion,
}

enum Mode {
    Batch,
    /// It commits whenever its layer is full.
    Load,
    /// Its turn to write has ended: it has either committed, or failed with this error.
    Over(Option<Error>),
}

/// What a write does. The number goes into the hash.
#[derive(Clone, Copy)]
enum Action {
    Put = 1,
    Delete = 2,
    DeleteRange = 3,
    DeleteFrom = 4,
}

impl Action {
    /// Returns the hash that follows `hash` after this write.
    fn extend_hash(self, hash: u64, name: Name<'_>, key: &[u8], rest: &[u8]) -> u64 {
        let parts = [&[self as u8, name.0 as u8], name.1.as_bytes(), key, rest];
        parts.into_iter().fold(hash, XxHash3_64::oneshot_with_seed)
    }
}

impl Deref for Writer {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Writer")
    }
}

impl Writer {
    /// Sets the value of `key`. Key and value may have up to 1 GiB each.
    pub fn put(&mut self, table: Table<'_>, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.view.track_slot_access(table);
        let key = table.stored_key(key.as_ref());
        let value = value.as_ref();
        self.record(table, ROW, &[&key, value]);
        self.set(table.name, &key, Some(value));
    }

    /// Deletes `key`, if it is there.
    pub fn delete(&mut self, table: Table<'_>, key: impl AsRef<[u8]>) {
        self.view.track_slot_access(table);
        let key = table.stored_key(key.as_ref());
        self.record(table, DELETION, &[&key]);
        self.set(table.name, &key, None);
    }

    /// Deletes all keys of a range. This reads nothing from the disk, however many there are.
    pub fn delete_range(&mut self, table: Table<'_>, keys: impl KeyRange) {
        self.view.track_slot_access(table);
        let span = Span::of(table, keys.ends());
        // In a slotted table, every range ends before the next routing key.
        if let End::Before(end) = &span.end {
            self.record(table, RANGE_DELETION, &[&span.from, end]);
        }
        self.delete_span(table.name, span);
    }

    fn record(&mut self, table: Table<'_>, kind: u8, parts: &[&[u8]]) {
        if let Some(recording) = &mut self.recording {
            recording.record(table, kind, parts);
        }
    }

    /// A number for the command that is being applied, such as the version of an object that it writes. It is
    /// greater than that of every earlier command for the same key, also if the key's slot has come from
    /// another group. Log indexes are not. It is 0 outside a command.
    #[doc(alias("revision", "etag"))]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The application version of this group at the command that is being applied. Use it to change what a command
    /// writes: it rises at one log entry, so every replica switches at the same point, in every replay.
    ///
    /// It is 0 until an operator raises it, and in a cluster below version 13. It never falls for a key, even if the key's
    /// slot moves. An import [chooses it](Self::set_import_version). See `docs/changing-a-service.md`.
    pub fn app_version(&self) -> u16 {
        self.rules.app_version
    }

    /// Sets the [application version](Self::app_version) of an import. The rows are written in its form, and the cluster
    /// that is restored from the import starts at it. Call this before you write to a
    /// [`VersionedTable`](crate::VersionedTable).
    ///
    /// # Panics
    /// Outside `Backup::import` and `Backup::import_sharded`, or if the import already has another version.
    pub fn set_import_version(&mut self, app_version: u16) {
        assert!(self.import != Import::None, "only an import can choose its application version");
        let current = self.rules.app_version;
        assert!(
            self.import == Import::WithoutVersion || current == app_version,
            "the import already has application version {current}"
        );
        self.rules.app_version = app_version;
        self.import = Import::WithVersion;
    }

    /// Allows [`set_import_version`](Self::set_import_version).
    #[doc(hidden)]
    pub fn begin_import(&mut self) {
        debug_assert!(matches!(self.mode, Mode::Load), "an import is a load");
        self.import = Import::WithoutVersion;
    }

    /// The version whose form a versioned row must have. `None` in a load that has not chosen one.
    pub(crate) fn version_of_rows(&self) -> Option<u16> {
        if matches!(self.mode, Mode::Load) && self.import != Import::WithVersion {
            return None;
        }
        Some(self.rules.app_version)
    }

    /// Whether to check that a value decodes again. Imported data has passed no other check.
    pub(crate) fn verifies_encodings(&self) -> bool {
        cfg!(debug_assertions) || self.version == 0
    }

    /// Sets the rules for the following commands.
    #[doc(hidden)]
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    pub(crate) fn rules(&self) -> Rules {
        self.rules
    }

    /// Returns the [ids](crate::feed_id) of the feeds to which this batch may have added events.
    #[doc(hidden)]
    pub fn take_changed_feeds(&mut self) -> Vec<u64> {
        let mut ids = std::mem::take(&mut self.changed_feeds);
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Marks the writes so far. The next write copies part of the memtable, so this is not free.
    #[doc(hidden)]
    pub fn savepoint(&self) -> Savepoint {
        debug_assert!(self.loader.is_none(), "a load commits in parts, and cannot be rolled back");
        Savepoint {
            layers: self.view.0.clone(),
            recorded_bytes: self.recording.as_ref().map_or(0, Recording::len),
            marked_command: self.marked_command,
        }
    }

    /// Undoes all writes since `savepoint`, including their part in the hash and in the journal.
    #[doc(hidden)]
    pub fn roll_back_to(&mut self, savepoint: Savepoint) {
        self.view.0 = savepoint.layers;
        self.marked_command = savepoint.marked_command;
        if let Some(recording) = &mut self.recording {
            recording.truncate(savepoint.recorded_bytes);
        }
    }

    /// Runs one step of a command. If the step uses slotted rows outside the command's slots, only its own writes are
    /// rolled back, and the result is `None`.
    pub(crate) fn isolated<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let Some(slots) = self.view.slots().cloned() else { return Some(step(self)) };
        let savepoint = self.savepoint();
        let step_limit = Limit::new(slots);
        let command_limit = self.view.2.replace(step_limit.clone());
        let result = step(self);
        self.view.2 = command_limit;
        if step_limit.was_crossed() {
            self.roll_back_to(savepoint);
            return None;
        }
        Some(result)
    }

    /// Runs a command with this `version`. If it uses slotted rows outside `slots`, its writes are rolled
    /// back, and the result is `None`.
    #[doc(hidden)]
    pub fn command<T>(
        &mut self,
        version: u64,
        slots: Option<SlotSet>,
        work: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        let before = slots.is_some().then(|| self.view.0.clone());
        self.recording = slots.as_ref().and_then(|_| Recording::begin(&self.view));
        self.version = version;
        self.view.2 = slots.map(Limit::new);
        let result = work(self);
        self.version = 0;
        self.marked_command = None;
        if let Some(recording) = self.recording.take() {
            recording.store(self);
        }
        match self.view.2.take().zip(before) {
            Some((limit, before)) if limit.was_crossed() => {
                self.view.0 = before;
                None
            }
            _ => Some(result),
        }
    }

    /// Restarts the [hash](View::hash_of_writes) from the current rows, as if they had been written to empty
    /// tables in order. It reads every row, one at a time. Replicas must all call it at the same log entry.
    ///
    /// # Errors
    /// Fails if a read fails.
    #[doc(hidden)]
    pub fn rehash(&mut self) -> Result<(), Error> {
        let mut hash = 0;
        for name in self.view.0.names().into_iter().filter(|name| name.is_data()) {
            for row in self.view.0.scan(name, Span::ALL, Direction::Up) {
                let row = row?;
                hash = Action::Put.extend_hash(hash, name, row.key(), row.value());
            }
        }
        self.set_hash(Some(hash));
        Ok(())
    }

    pub(crate) fn set(&mut self, name: Name<'_>, key: &[u8], value: Option<&[u8]>) {
        let action = if value.is_some() { Action::Put } else { Action::Delete };
        if self.loader.is_some() {
            return self.load(action, name, key, value);
        }
        if let Some(layers) = self.change(action, name, key, value.unwrap_or_default()) {
            layers.active.set(name, key, value);
        }
    }

    fn load(&mut self, action: Action, name: Name<'_>, key: &[u8], value: Option<&[u8]>) {
        if self.change(action, name, key, value.unwrap_or_default()).is_some()
            && let Some(loader) = &mut self.loader
        {
            loader.set(Arc::make_mut(&mut self.view.0), name, key, value);
            if loader.is_full() {
                self.drain_unsorted();
            }
        }
    }

    /// Moves the rows that a load has held back into the active layer, in order.
    pub(crate) fn drain_unsorted(&mut self) {
        let layers = if self.loader.is_some() { self.layers() } else { None };
        let Some(unsorted) = layers.and_then(|layers| layers.unsorted.take()) else { return };
        for (name, changes) in unsorted.tables() {
            for (key, value) in changes.range(Span::ALL, Direction::Up) {
                self.commit_if_full();
                let Some(Layers { active, .. }) = self.layers() else { return };
                if !value.is_some_and(|value| active.append(name, key, value)) {
                    active.set(name, key, value);
                }
            }
        }
        self.loader.iter_mut().for_each(Loader::release);
    }

    pub(crate) fn delete_span(&mut self, name: Name<'_>, span: Span) {
        if self.view.0.unsorted.as_ref().is_some_and(|unsorted| unsorted.table(name).is_some()) {
            self.drain_unsorted();
        }
        let layers = match &span.end {
            _ if span.is_empty() => None,
            End::Before(end) => self.change(Action::DeleteRange, name, &span.from, end),
            End::Never => self.change(Action::DeleteFrom, name, &span.from, &[]),
        };
        if let Some(layers) = layers {
            layers.active.delete_range(name, span);
        }
    }

    /// Adds a write to the hash, and returns the layers to apply it to. Returns `None` after a load has
    /// failed.
    fn change(&mut self, action: Action, name: Name<'_>, key: &[u8], rest: &[u8]) -> Option<&mut Layers> {
        self.commit_if_full();
        let layers = self.layers()?;
        if name.is_data() {
            layers.hash = layers.hash.map(|hash| action.extend_hash(hash, name, key, rest));
        }
        Some(layers)
    }

    fn commit_if_full(&mut self) {
        if matches!(self.mode, Mode::Load) && self.view.0.is_full(self.shared.budget()) {
            match self.end(Shared::end_part).and_then(|()| self.shared.begin()) {
                Ok(mut view) => {
                    Arc::make_mut(&mut view.0).unsorted = self.view.0.unsorted.clone();
                    self.view = view;
                    self.mode = Mode::Load;
                }
                Err(error) => self.mode = Mode::Over(Some(error)),
            }
        }
    }

    fn layers(&mut self) -> Option<&mut Layers> {
        self.has_changes = true;
        (!matches!(self.mode, Mode::Over(_))).then(|| Arc::make_mut(&mut self.view.0))
    }

    pub(crate) fn count_emitted(&mut self, event_bytes: u64) {
        if let Some(layers) = self.layers() {
            layers.emitted_event_bytes += event_bytes;
        }
    }

    pub(crate) fn set_hash(&mut self, hash: Option<u64>) {
        if let Some(layers) = self.layers() {
            layers.hash = hash;
        }
    }

    pub(crate) fn for_batch(shared: &Arc<Shared>) -> Result<Self, Error> {
        Ok(Self::with_turn(shared, shared.begin()?))
    }

    /// `view` must come with the turn to write.
    pub(crate) fn with_turn(shared: &Arc<Shared>, view: View) -> Self {
        Self {
            view,
            shared: shared.clone(),
            mode: Mode::Batch,
            loader: None,
            recording: None,
            has_changes: false,
            version: 0,
            rules: Rules::default(),
            import: Import::None,
            bundle: Bundle::default(),
            marked_command: None,
            changed_feeds: Vec::new(),
        }
    }

    pub(crate) fn for_load(shared: &Arc<Shared>) -> Result<Self, Error> {
        let mut writer = Self::for_batch(shared)?;
        writer.mode = Mode::Load;
        writer.loader = Some(Loader::new(shared.budget()));
        writer.set_hash(None);
        Ok(writer)
    }

    /// Fails if the batch can no longer be committed.
    pub(crate) fn check_all(&self) -> Result<(), Error> {
        match &self.mode {
            Mode::Over(error) => Err(error.clone().unwrap_or_else(Error::closed)),
            Mode::Batch | Mode::Load => self.view.check(),
        }
    }

    /// Makes the batch visible to later views, unless one of its reads has failed.
    pub(crate) fn commit(&mut self) -> Result<(), Error> {
        self.end(Shared::end)
    }

    fn end(
        &mut self,
        end_turn: impl FnOnce(&Shared, Option<&Arc<Layers>>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if let Mode::Over(error) = std::mem::replace(&mut self.mode, Mode::Over(None)) {
            return Err(error.unwrap_or_else(Error::closed));
        }
        let reads = self.view.check();
        end_turn(&self.shared, (self.has_changes && reads.is_ok()).then_some(&self.view.0)).and(reads)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if !matches!(self.mode, Mode::Over(_)) {
            // Ignore the result: the caller is already returning an error, or panicking.
            let _ = self.shared.end(None);
        }
    }
}
