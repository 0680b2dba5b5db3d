//! The steps of a backfill and its stored progress, independent of the application's types.
//!
//! The table `PROGRESS` maps the name of a backfill to its [`Progress`]. For a plain table, that is one plain row. For a
//! slotted table, every slot has a row with an empty routing key, which is copied, moved and restored together with the
//! rows that it describes. A missing row means that the backfill has not begun there. Empty slots get a row too, or a
//! later write would make them look unfinished again.
//!
//! A step names no position, and continues from whatever progress it finds. So a step that is late, duplicated or from
//! an earlier leader does no harm.
//!
//! The progress, the step, and the rows that a step covers are stored formats.

use openraft_adapters::slots::SlotSet;
use serde::{Deserialize, Serialize};

use super::TypedTable;
use super::table::decode;
use crate::error::Error;
use crate::span::{Direction, End, Span, after};
use crate::stream::invalid;
use crate::table::{Kind, Name, Table, checked, split_key};
use crate::view::View;
use crate::writer::Writer;

const PROGRESS: &str = "openraft: progress of backfills";
/// It describes the plain tables of its own group, so a move leaves nothing behind with it.
pub(crate) const PLAIN_PROGRESS: Table = Table::new(PROGRESS);

const MAX_ROWS: u32 = 512;
const MAX_BYTES: u32 = 1 << 20;

/// The leader's request to continue a backfill. Give your command type a variant that holds one, and pass it to
/// [`Backfill::run`](super::Backfill::run) when that is applied. It has no routing key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillStep {
    backfill: String,
    /// The unfinished slots that the leader knew its group to own. A group cannot always tell that in `apply`.
    slots: SlotSet,
    limit: Allowance,
}

/// How much a step may still do. Entering a slot counts as a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Allowance {
    rows: u32,
    bytes: u32,
}

impl Allowance {
    fn is_used_up(self) -> bool {
        self.rows == 0 || self.bytes == 0
    }

    fn take_row(&mut self, bytes: usize) {
        self.rows = self.rows.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes.try_into().unwrap_or(u32::MAX));
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Progress {
    Finished,
    /// The stored keys in `from..end` are left. `end` follows the last row that existed when the backfill began, so
    /// writers that keep appending cannot hold it up.
    Running {
        from: Vec<u8>,
        end: Vec<u8>,
    },
}

/// A [`Backfill`](super::Backfill) or [`SlottedBackfill`](super::SlottedBackfill) without its types. Both convert
/// into it.
#[derive(Clone, Copy, Debug)]
pub struct AnyBackfill {
    name: &'static str,
    since: u16,
    source: Name<'static>,
}

/// What a leader finds out about some of its slots. For a plain table, all slots stand or fall together.
#[doc(hidden)]
#[derive(Debug)]
pub struct Survey {
    pub finished: SlotSet,
    /// `None` unless the view serves one of the slots that are left.
    pub next: Option<PlannedStep>,
}

/// A step, and the place where it will begin. It equals the previous one only if that had no effect.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedStep {
    pub step: BackfillStep,
    start: Option<Progress>,
}

#[doc(hidden)]
impl AnyBackfill {
    pub fn name(self) -> &'static str {
        self.name
    }

    /// The application version at which it begins.
    pub fn since(self) -> u16 {
        self.since
    }

    pub fn is_slotted(self) -> bool {
        self.source.0 == Kind::Slotted
    }

    /// Reads the progress of `slots`, and plans the next step.
    ///
    /// # Errors
    /// If a read fails.
    pub fn survey(self, tables: &View, slots: &SlotSet) -> Result<Survey, Error> {
        let finished = self.finished_among(tables, slots)?;
        let left = slots - &finished;
        if left.is_empty() {
            return Ok(Survey { finished, next: None });
        }
        let Some(first_part) = self.parts(tables, &left).next() else {
            return Ok(Survey { finished, next: None });
        };
        let start = progress_table(first_part).get(tables, self.name)?;
        let limit = Allowance { rows: MAX_ROWS, bytes: MAX_BYTES };
        let step = BackfillStep { backfill: self.name.to_owned(), slots: left, limit };
        Ok(Survey { finished, next: Some(PlannedStep { step, start }) })
    }
}

impl AnyBackfill {
    pub(super) const fn new(name: &'static str, since: u16, source: Name<'static>) -> Self {
        assert!(since > 0, "a backfill needs application version 1 or higher");
        Self { name: checked(name), since, source }
    }

    /// Calls `visit` with the table, the key and the value of each row that `step` covers.
    pub(super) fn apply<E: From<Error>>(
        self,
        tables: &mut Writer,
        step: &BackfillStep,
        mut visit: impl FnMut(&mut Writer, Table<'_>, &[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        // Below its version, commands do not maintain what the backfill builds.
        if step.backfill != self.name || tables.app_version() < self.since {
            return Ok(());
        }
        let mut allowance = step.limit;
        for slot in self.parts(tables, &step.slots) {
            if allowance.is_used_up() {
                break;
            }
            allowance.take_row(0);
            let mut progress = match progress_table(slot).get(tables, self.name)? {
                Some(Progress::Finished) => continue,
                Some(progress) => progress,
                None => self.begin(tables, slot)?,
            };
            while let Progress::Running { from, end } = &mut progress
                && !allowance.is_used_up()
            {
                // One at a time, because `visit` may change the other rows.
                let Some(row) = self.first_row(tables, from, end)? else {
                    progress = Progress::Finished;
                    break;
                };
                allowance.take_row(row.key.len() + row.value.len());
                *from = after(&row.key);
                let (table, key) = self.locate(&row.key)?;
                visit(tables, table, key, &row.value)?;
            }
            progress_table(slot).put(tables, self.name, &progress)?;
        }
        Ok(())
    }

    pub(super) fn is_finished_in(self, tables: &View, slot: Option<u16>) -> Result<bool, Error> {
        Ok(progress_table(slot).get(tables, self.name)? == Some(Progress::Finished))
    }

    /// Those of `slots` that are finished. It leaves out the slots that the view does not serve.
    pub(super) fn finished_among(self, tables: &View, slots: &SlotSet) -> Result<SlotSet, Error> {
        if !self.is_slotted() {
            let is_finished = self.is_finished_in(tables, None)?;
            return Ok(if is_finished { slots.clone() } else { SlotSet::default() });
        }
        let mut finished = Vec::new();
        for range in served_among(tables, slots).ranges() {
            for row in tables.0.scan(Name(Kind::Slotted, PROGRESS), Span::of_slots(&range), Direction::Up) {
                let row = row?;
                let (_, name) = split_key(row.key()).ok_or_else(malformed_key)?;
                if name == self.name.as_bytes()
                    && decode::<Progress>(PLAIN_PROGRESS, row.value())? == Progress::Finished
                {
                    let slot = u16::from_be_bytes(*row.key().first_chunk().ok_or_else(malformed_key)?);
                    finished.push(slot..=slot);
                }
            }
        }
        Ok(finished.into_iter().collect())
    }

    /// The parts that have their own progress: the served ones of `slots`, or a single `None` for a plain table.
    fn parts(self, tables: &View, slots: &SlotSet) -> Box<dyn Iterator<Item = Option<u16>>> {
        if !self.is_slotted() {
            return Box::new(std::iter::once(None));
        }
        let ranges: Vec<_> = served_among(tables, slots).ranges().collect();
        Box::new(ranges.into_iter().flatten().map(Some))
    }

    fn begin(self, tables: &View, slot: Option<u16>) -> Result<Progress, Error> {
        let span = slot.map_or(Span::ALL, |slot| Span::of_slots(&(slot..=slot)));
        let from = span.from.clone();
        Ok(match tables.0.scan(self.source, span, Direction::Down).next().transpose()? {
            Some(last) => Progress::Running { from, end: after(last.key()) },
            None => Progress::Finished,
        })
    }

    fn first_row(self, tables: &View, from: &[u8], end: &[u8]) -> Result<Option<StoredRow>, Error> {
        let span = Span { from: from.to_vec(), end: End::Before(end.to_vec()) };
        let row = tables.0.scan(self.source, span, Direction::Up).next().transpose()?;
        Ok(row.map(|row| StoredRow { key: row.key().to_vec(), value: row.value().to_vec() }))
    }

    /// Splits a stored key into the table of its routing key, and the application's key.
    fn locate(self, stored_key: &[u8]) -> Result<(Table<'_>, &[u8]), Error> {
        if !self.is_slotted() {
            return Ok((Table::named(self.source.1, None), stored_key));
        }
        let (routing_key, key) = split_key(stored_key).ok_or_else(malformed_key)?;
        Ok((Table::named(self.source.1, Some(routing_key)), key))
    }
}

struct StoredRow {
    key: Vec<u8>,
    value: Vec<u8>,
}

fn progress_table(slot: Option<u16>) -> TypedTable<'static, String, Progress> {
    TypedTable::over(Table::of_slot(PROGRESS, slot))
}

/// A group also holds rows that it does not serve: those of frozen slots, and of slots that are still arriving.
fn served_among(tables: &View, slots: &SlotSet) -> SlotSet {
    match tables.slots() {
        Some(served) => served & slots,
        None => slots.clone(),
    }
}

fn malformed_key() -> Error {
    invalid("a slotted row has no routing key")
}
