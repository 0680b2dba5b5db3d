//! Limits a view to some slots, and reads the rows of slots. This is for the library, not for applications.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft_adapters::slots::SlotSet;

use crate::error::Error;
use crate::journal::JOURNAL;
use crate::moving::REMAINDER;
use crate::span::{Direction, End, Span, after};
use crate::stream::invalid;
use crate::table::{Kind, Name, Table, split_key};
use crate::typed::PLAIN_PROGRESS;
use crate::view::View;

/// The weight of a row in addition to its size, because many small rows are also slow to move.
pub(crate) const ROW_WEIGHT: u64 = 64;

/// The slots whose rows a view may use.
pub(crate) struct Limit {
    slots: SlotSet,
    was_crossed: AtomicBool,
}

impl Limit {
    pub(crate) fn new(slots: SlotSet) -> Arc<Self> {
        Arc::new(Self { slots, was_crossed: AtomicBool::new(false) })
    }

    pub(crate) fn was_crossed(&self) -> bool {
        self.was_crossed.load(Ordering::Relaxed)
    }
}

impl Span {
    pub(crate) fn of_slots(slots: &RangeInclusive<u16>) -> Self {
        Self {
            from: slots.start().to_be_bytes().to_vec(),
            end: End::Before((slots.end() + 1).to_be_bytes().to_vec()),
        }
    }
}

#[doc(hidden)]
impl View {
    /// The same rows. With `slots`, a read of any other slot fails.
    #[must_use]
    pub fn limited_to(&self, slots: Option<SlotSet>) -> Self {
        Self(self.0.clone(), self.1, slots.map(Limit::new))
    }

    /// The slots that were passed to [`limited_to`](Self::limited_to).
    pub fn slots(&self) -> Option<&SlotSet> {
        self.2.as_ref().map(|limit| &limit.slots)
    }

    /// Whether rows in `slot` may be used. Plain rows have none. A group also holds rows that it does not serve: those of
    /// frozen slots, and of slots that are still arriving.
    pub(crate) fn serves(&self, slot: Option<u16>) -> bool {
        slot.zip(self.slots()).is_none_or(|(slot, served)| served.contains(slot))
    }

    /// If the slot of `table` is outside the limit, records the violation and returns the slot.
    pub(crate) fn track_slot_access(&self, table: Table<'_>) -> Option<u16> {
        let limit = self.2.as_ref()?;
        let slot = table.slot().filter(|slot| !limit.slots.contains(*slot))?;
        limit.was_crossed.store(true, Ordering::Relaxed);
        Some(slot)
    }

    pub(crate) fn check_slot(&self, table: Table<'_>) -> Result<(), Error> {
        self.track_slot_access(table).map_or(Ok(()), |slot| {
            Err(Error::other(format_args!(
                "a routing key in the table {} has the slot {slot}, which is not that of the request's key, or not served by its group",
                table.name.1
            )))
        })
    }

    pub(crate) fn slotted_names(&self) -> impl Iterator<Item = Name<'_>> {
        self.0.names().into_iter().filter(|name| name.0 == Kind::Slotted)
    }

    pub(crate) fn has_row(&self, name: Name<'_>, span: Span) -> Result<bool, Error> {
        Ok(self.0.scan(name, span, Direction::Up).next().transpose()?.is_some())
    }

    /// The name of a table that has rows without a routing key.
    ///
    /// # Errors
    /// If a read fails.
    pub fn plain_table(&self) -> Result<Option<String>, Error> {
        for name in self.0.names() {
            if name.0 != Kind::Plain || [REMAINDER.name, JOURNAL.name, PLAIN_PROGRESS.name].contains(&name) {
                continue;
            }
            if self.has_row(name, Span::ALL)? {
                return Ok(Some(name.1.to_owned()));
            }
        }
        Ok(None)
    }

    /// Whether any table has a row in `slots`.
    ///
    /// # Errors
    /// If a read fails.
    pub fn has_rows_in(&self, slots: &RangeInclusive<u16>) -> Result<bool, Error> {
        self.slotted_names()
            .try_fold(false, |found, name| Ok(found || self.has_row(name, Span::of_slots(slots))?))
    }

    /// Returns how many of the leading `slots` together weigh at most `max_weight` bytes, and their weight.
    /// It reads about that much of each table.
    ///
    /// # Errors
    /// If a read fails.
    pub fn weigh_slots(&self, slots: &RangeInclusive<u16>, max_weight: u64) -> Result<(u16, u64), Error> {
        let mut weights = BTreeMap::<u16, u64>::new();
        for name in self.slotted_names() {
            let mut of_table = 0;
            for row in self.0.scan(name, Span::of_slots(slots), Direction::Up) {
                let row = row?;
                let slot = row.key().first_chunk().ok_or_else(|| invalid("a slotted row has no slot"))?;
                let weight = ROW_WEIGHT + (row.key().len() + row.value().len()) as u64;
                *weights.entry(u16::from_be_bytes(*slot)).or_default() += weight;
                of_table += weight;
                if of_table > max_weight {
                    break;
                }
            }
        }
        let mut sum = 0;
        for (slot, weight) in weights {
            if sum + weight > max_weight {
                return Ok((slot - slots.start(), sum));
            }
            sum += weight;
        }
        Ok((slots.len() as u16, sum))
    }

    /// Calls `visit` with the table, routing key, key and value of each row in `slots`, until it returns
    /// `false`.
    ///
    /// # Errors
    /// If a read fails.
    pub fn visit_slots(
        &self,
        slots: &SlotSet,
        mut visit: impl FnMut(&str, &[u8], &[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        for Name(_, table) in self.slotted_names() {
            for range in slots.ranges() {
                let from = range.start().to_be_bytes();
                let stopped_at = self.list_slots(table, &from, *range.end(), |routing_key, key, value| {
                    visit(table, routing_key, key, value)
                })?;
                if stopped_at.is_some() {
                    return Ok(());
                }
            }
        }
        self.check()
    }

    /// Calls `take` with the routing key, key and value of each row of a slotted table, from the stored key
    /// `from` to the end of slot `last`. If `take` returns `false`, this stops and returns the stored key at
    /// which to continue.
    ///
    /// # Errors
    /// If a read fails.
    pub fn list_slots(
        &self,
        table: &str,
        from: &[u8],
        last: u16,
        mut take: impl FnMut(&[u8], &[u8], &[u8]) -> bool,
    ) -> Result<Option<Vec<u8>>, Error> {
        let span = Span { from: from.to_vec(), ..Span::of_slots(&(0..=last)) };
        for row in self.0.scan(Name(Kind::Slotted, table), span, Direction::Up) {
            let row = row?;
            let (routing_key, key) =
                split_key(row.key()).ok_or_else(|| invalid("a slotted row has no routing key"))?;
            if !take(routing_key, key, row.value()) {
                return Ok(Some(after(row.key())));
            }
        }
        Ok(None)
    }
}
