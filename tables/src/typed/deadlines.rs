//! `Deadlines`: keys that expire.
//!
//! Each table of deadlines has a replicated [`Clock`], or one per slot if it is slotted. Only a leader's
//! [`Tick`] advances it, and by no more time than that leader has measured. A command does not know the time,
//! so its deadline first *waits*. The next tick *arms* it, at the time on the clock plus its TTL. So a key
//! can expire late, but never early.
//!
//! | table | key | value |
//! |---|---|---|
//! | The application's | `BY_KEY`, routing key, key | The first two parts of its row below |
//! | | `WAITING`, its command's version, routing key, key | The TTL in microseconds |
//! | | `ARMED`, the time when it is due, routing key, key | 0 |
//! | | `POSTPONED`, the time of the next attempt, routing key, key | 0 |
//! | `CLOCKS` | The name of the application's table | A [`Reading`] |
//!
//! From cluster version 13, an expiry that uses a slot outside its group is rolled back alone. Its deadline is
//! *postponed*: it stays set, and is tried again later, after any others that are due.
//!
//! These, and the tick, are stored formats. Slotted rows have their slot and an empty routing key, so that a
//! slot has one queue.

use std::marker::PhantomData;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::key::{self, AsKey, TableKey};
use super::table::{decode, decode_key, quoted};
use super::{Slotted, TypedTable};
use crate::error::Error;
use crate::span::{Direction, Prefix, Span};
use crate::table::{Kind, Name, Table, split_key};
use crate::view::View;
use crate::writer::Writer;

const CLOCKS: &str = "openraft: clocks of deadlines";
const BY_KEY: u8 = 0;
const WAITING: u8 = 1;
const ARMED: u8 = 2;
const POSTPONED: u8 = 3;
/// How long a deadline is postponed.
const POSTPONEMENT_US: u64 = 60_000_000;

/// Deadlines for keys of type `K`. `apply` [sets](Self::set) them, and is notified when they
/// [expire](Self::expire).
///
/// Time is counted by the leader, which writes it to the log in [`Tick`]s once you have called
/// `NodeBuilder::expiry`. No node's wall clock matters, and a key never expires early. It expires late if
/// leaders change, and no time passes without a leader. After a restore, import or recovery, none passes until
/// a client writes to the group, or that has had the same leader for five minutes.
#[doc(alias("TTL", "lease", "timer"))]
pub struct Deadlines<'a, K> {
    pub(super) table: Table<'a>,
    keys: PhantomData<fn() -> K>,
}

/// The leader's report that time has passed. Give your command type a variant that holds one, and pass it to
/// [`Deadlines::expire`] when that is applied. It has no routing key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    /// Mostly random, and never 0.
    pub(super) mark: u64,
    /// How many deadlines each step may arm, and how many it may expire.
    pub(super) most_rows: u32,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) table: String,
    pub(super) slot: Option<u16>,
    /// The step has no effect unless the clock has this mark, so no time is counted twice.
    pub(super) after: u64,
    pub(super) passed_us: u64,
    /// The deadlines up to this version were set before the leader measured the time.
    pub(super) arms: Option<u64>,
}

/// The clock of one table in one slot, as a leader has read it. It exists only while it has deadlines.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Clock {
    pub(super) table: String,
    pub(super) slot: Option<u16>,
    pub(super) reading: Reading,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Reading {
    pub(super) now_us: u64,
    /// The mark of the last tick, or 0.
    pub(super) mark: u64,
    /// The version of the newest waiting deadline.
    pub(super) waiting: Option<u64>,
    /// No armed or postponed deadline is due before this.
    pub(super) due_us: Option<u64>,
    /// Whether the last tick has left work undone.
    pub(super) is_behind: bool,
}

impl<K> Deadlines<'static, K> {
    /// Declares the deadlines, whose rows are in the table `name`.
    ///
    /// # Panics
    /// Unless `name` has 1 to 64 bytes.
    pub const fn new(name: &'static str) -> Self {
        Self { table: Table::new(name), keys: PhantomData }
    }
}

impl<K: TableKey> Deadlines<'_, K> {
    /// Lets `key` expire once `ttl` has passed. This replaces its earlier deadline.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub fn set(self, tables: &mut Writer, key: impl AsKey<K>, ttl: Duration) -> Result<(), Error> {
        let ttl_us = ttl.as_nanos().div_ceil(1_000).try_into().unwrap_or(u64::MAX);
        Queue::of(self.table).set(
            tables,
            (self.table.routing_key().unwrap_or_default(), &key::encode(&key)),
            ttl_us,
        )
    }

    /// Removes the deadline of `key`, if it has one. Call this when you delete the key's row.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub fn cancel(self, tables: &mut Writer, key: impl AsKey<K>) -> Result<(), Error> {
        Queue::of(self.table)
            .cancel(tables, (self.table.routing_key().unwrap_or_default(), &key::encode(&key)))
    }

    /// Applies a tick. It removes a bounded number of the deadlines that are due, and calls `expired` with
    /// each key. A deadline that was renewed or cancelled before this point in the log does not expire.
    ///
    /// Pass every tick to all of your tables of deadlines.
    ///
    /// # Errors
    /// Fails if a read or `expired` fails.
    ///
    /// # Panics
    /// If these are the deadlines of one routing key. Call `expire` on the [`Slotted`] value instead.
    pub fn expire<E: From<Error>>(
        self,
        tables: &mut Writer,
        tick: &Tick,
        mut expired: impl FnMut(&mut Writer, K) -> Result<(), E>,
    ) -> Result<(), E> {
        assert!(self.table.slot().is_none(), "a tick is for all routing keys: call `expire` without `of`");
        apply(tables, self.table, tick, |tables, _, key| expired(tables, key))
    }
}

impl<K: TableKey> Slotted<Deadlines<'_, K>> {
    /// The deadlines of one routing key.
    pub fn of(self, routing_key: &(impl AsRef<[u8]> + ?Sized)) -> Deadlines<'_, K> {
        Deadlines { table: Table::slotted(self.0).of(routing_key), keys: PhantomData }
    }

    /// Like [`Deadlines::expire`], for all routing keys. `expired` gets the routing key and the key, and may
    /// use only rows of that routing key.
    ///
    /// If it uses a slot that the group does not serve, that expiry is rolled back and retried every minute,
    /// and `health` reports the table. Below cluster version 13, the whole tick is rolled back instead.
    ///
    /// # Errors
    /// Fails if a read or `expired` fails.
    pub fn expire<E: From<Error>>(
        self,
        tables: &mut Writer,
        tick: &Tick,
        expired: impl FnMut(&mut Writer, &[u8], K) -> Result<(), E>,
    ) -> Result<(), E> {
        apply(tables, self.of("").table, tick, expired)
    }
}

/// Only the name and the kind of `table` matter.
fn apply<K: TableKey, E: From<Error>>(
    tables: &mut Writer,
    table: Table<'_>,
    tick: &Tick,
    mut expired: impl FnMut(&mut Writer, &[u8], K) -> Result<(), E>,
) -> Result<(), E> {
    for step in &tick.steps {
        if step.table != table.name.1 || step.slot.is_some() != table.slot().is_some() {
            continue;
        }
        let queue = Queue { name: table.name.1, slot: step.slot };
        let Some(now_us) = queue.advance(tables, tick, step)? else { continue };
        let mut due = DueDeadlines::new(queue, now_us);
        for _ in 0..tick.most_rows {
            // One at a time, because `expired` may change the other deadlines.
            let Some((routing_key, key)) = due.take_next(tables)? else { break };
            let typed_key = decode_key(table, &key)?;
            if !tables.rules().isolates_expiries {
                expired(tables, &routing_key, typed_key)?;
                continue;
            }
            match tables.isolated(|tables| expired(tables, &routing_key, typed_key)) {
                Some(result) => result?,
                None => {
                    tracing::warn!(
                        table = queue.name, routing_key = %quoted(&routing_key), key = %quoted(&key),
                        "an expiry used a slot that its group does not serve; it was rolled back, and will be retried"
                    );
                    queue.postpone(tables, (&routing_key, &key), now_us)?;
                }
            }
        }
        queue.settle(tables, step)?;
    }
    Ok(())
}

/// A routing key and a key.
type Id<'k> = (&'k [u8], &'k [u8]);
type OwnedId = (Vec<u8>, Vec<u8>);

/// The deadlines that share a clock.
#[derive(Clone, Copy)]
struct Queue<'a> {
    name: &'a str,
    slot: Option<u16>,
}

impl<'a> Queue<'a> {
    fn of(table: Table<'a>) -> Self {
        Self { name: table.name.1, slot: table.slot() }
    }

    fn by_key(self) -> TypedTable<'a, (u8, OwnedId), (u8, u64)> {
        TypedTable::over(Table::of_slot(self.name, self.slot))
    }

    fn in_order(self) -> TypedTable<'a, (u8, u64, OwnedId), u64> {
        TypedTable::over(Table::of_slot(self.name, self.slot))
    }

    fn clocks(self) -> TypedTable<'a, String, Reading> {
        TypedTable::over(Table::of_slot(CLOCKS, self.slot))
    }

    fn insert(
        self,
        tables: &mut Writer,
        id: Id<'_>,
        (kind, at): (u8, u64),
        ttl_us: u64,
    ) -> Result<(), Error> {
        self.by_key().put(tables, (BY_KEY, id), &(kind, at))?;
        self.in_order().put(tables, (kind, at, id), &ttl_us)
    }

    fn cancel(self, tables: &mut Writer, id: Id<'_>) -> Result<(), Error> {
        if let Some((kind, at)) = self.by_key().get(tables, (BY_KEY, id))? {
            self.by_key().delete(tables, (BY_KEY, id));
            self.in_order().delete(tables, (kind, at, id));
        }
        Ok(())
    }

    fn set(self, tables: &mut Writer, id: Id<'_>, ttl_us: u64) -> Result<(), Error> {
        let version = tables.version();
        let reading = self.clocks().get(tables, self.name)?.unwrap_or_default();
        self.cancel(tables, id)?;
        self.insert(tables, id, (WAITING, version), ttl_us)?;
        self.clocks().put(
            tables,
            self.name,
            &Reading { waiting: reading.waiting.max(Some(version)), ..reading },
        )
    }

    /// The version or the time of the first deadline of this kind, with its id and its TTL.
    fn first(self, tables: &View, kind: u8) -> Result<Option<(u64, OwnedId, u64)>, Error> {
        let first = self.in_order().range(tables, Prefix((kind,))).next().transpose()?;
        Ok(first.map(|((_, at, id), ttl_us)| (at, id, ttl_us)))
    }

    /// Advances the clock and arms deadlines. Returns the new time, or `None` if the step is outdated.
    fn advance(self, tables: &mut Writer, tick: &Tick, step: &Step) -> Result<Option<u64>, Error> {
        if !tables.serves(self.slot) {
            return Ok(None);
        }
        let Some(reading) =
            self.clocks().get(tables, self.name)?.filter(|reading| reading.mark == step.after)
        else {
            return Ok(None);
        };
        let now_us = reading.now_us.saturating_add(step.passed_us);
        let before = View::clone(tables);
        for row in self.in_order().range(&before, Prefix((WAITING,))).take(tick.most_rows as usize) {
            let ((_, version, (routing_key, key)), ttl_us) = row?;
            if Some(version) > step.arms {
                break;
            }
            self.in_order().delete(tables, (WAITING, version, (&routing_key, &key)));
            self.insert(tables, (&routing_key, &key), (ARMED, now_us.saturating_add(ttl_us)), 0)?;
        }
        self.clocks().put(tables, self.name, &Reading { now_us, mark: tick.mark, ..reading })?;
        Ok(Some(now_us))
    }

    /// Puts back a deadline whose expiry was rolled back.
    fn postpone(self, tables: &mut Writer, id: Id<'_>, now_us: u64) -> Result<(), Error> {
        self.insert(tables, id, (POSTPONED, now_us.saturating_add(POSTPONEMENT_US)), 0)
    }

    /// When the first armed or postponed deadline is due.
    fn next_due_us(self, tables: &View) -> Result<Option<u64>, Error> {
        let armed = self.first(tables, ARMED)?;
        let postponed = self.first(tables, POSTPONED)?;
        Ok(armed.into_iter().chain(postponed).map(|(due_us, ..)| due_us).min())
    }

    /// Records what is left for the next tick.
    fn settle(self, tables: &mut Writer, step: &Step) -> Result<(), Error> {
        let mut reading = self.clocks().get(tables, self.name)?.unwrap_or_default();
        let oldest_waiting = self.first(tables, WAITING)?.map(|(version, ..)| version);
        reading.waiting = oldest_waiting.and(reading.waiting);
        reading.due_us = self.next_due_us(tables)?;
        reading.is_behind = oldest_waiting.is_some_and(|version| Some(version) <= step.arms)
            || reading.due_us.is_some_and(|due_us| due_us <= reading.now_us);
        if reading.waiting.or(reading.due_us).is_none() {
            self.clocks().delete(tables, self.name);
            return Ok(());
        }
        self.clocks().put(tables, self.name, &reading)
    }
}

/// Takes the deadlines that are due out of a queue: first the armed ones, then the postponed ones.
///
/// Each search continues where the last one ended. Deleted rows stay in memory as tombstones, so starting over would make a
/// tick quadratic. That misses nothing, because an expiry can only add deadlines that are waiting or not yet due.
struct DueDeadlines<'a> {
    queue: Queue<'a>,
    now_us: u64,
    /// `ARMED` or `POSTPONED`.
    kind: u8,
    /// The time and id at which the next search begins. That row has been deleted, so the bound may include it.
    resume_at: (u64, OwnedId),
}

impl<'a> DueDeadlines<'a> {
    fn new(queue: Queue<'a>, now_us: u64) -> Self {
        Self { queue, now_us, kind: ARMED, resume_at: Default::default() }
    }

    fn take_next(&mut self, tables: &mut Writer) -> Result<Option<OwnedId>, Error> {
        let mut next = self.find_next(tables)?;
        if next.is_none() && self.kind == ARMED {
            self.kind = POSTPONED;
            self.resume_at = Default::default();
            next = self.find_next(tables)?;
        }
        let Some((due_us, id)) = next else { return Ok(None) };
        self.queue.cancel(tables, (&id.0, &id.1))?;
        self.resume_at = (due_us, id.clone());
        Ok(Some(id))
    }

    /// The next deadline of the current kind that is due. The search ends at the present, so that it does not wade through
    /// the tombstones of later deadlines that were renewed.
    fn find_next(&self, tables: &View) -> Result<Option<(u64, OwnedId)>, Error> {
        let (resume_us, resume_id) = self.resume_at.clone();
        let start = (self.kind, resume_us, resume_id);
        let end = match self.now_us.checked_add(1) {
            Some(next_us) => (self.kind, next_us, OwnedId::default()),
            None => (self.kind + 1, 0, OwnedId::default()),
        };
        let next = self.queue.in_order().range(tables, start..end).next().transpose()?;
        Ok(next.map(|((_, due_us, id), _)| (due_us, id)))
    }
}

impl Clock {
    /// The version of the command that set the oldest deadline which no tick has armed yet.
    pub(super) fn oldest_waiting(&self, tables: &View) -> Result<Option<u64>, Error> {
        let queue = Queue { name: &self.table, slot: self.slot };
        Ok(queue.first(tables, WAITING)?.map(|(version, ..)| version))
    }

    /// Whether one of its deadlines is due, but its expiry was rolled back.
    pub(super) fn has_postponed(&self, tables: &View) -> Result<bool, Error> {
        let queue = Queue { name: &self.table, slot: self.slot };
        Ok(queue.first(tables, POSTPONED)?.is_some())
    }
}

#[doc(hidden)]
impl View {
    /// The clocks of all tables of deadlines, in the slots that this view serves.
    ///
    /// # Errors
    /// If a read fails.
    pub fn clocks(&self) -> Result<Vec<Clock>, Error> {
        let plain = Table::of_slot(CLOCKS, None);
        let mut clocks = Vec::new();
        for row in TypedTable::over(plain).range(self, ..) {
            let (table, reading) = row?;
            clocks.push(Clock { table, slot: None, reading });
        }
        for row in self.0.scan(Name(Kind::Slotted, CLOCKS), Span::ALL, Direction::Up) {
            let row = row?;
            let slot = row.key().first_chunk().copied().map(u16::from_be_bytes);
            if let Some((_, name)) = split_key(row.key())
                && self.serves(slot)
            {
                clocks.push(Clock {
                    table: decode_key(plain, name)?,
                    slot,
                    reading: decode(plain, row.value())?,
                });
            }
        }
        Ok(clocks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Pool, Store};

    const QUEUE: Queue = Queue { name: "leases", slot: None };

    fn add(tables: &mut Writer, key: u8, kind: u8, due_us: u64) -> Result<(), Error> {
        QUEUE.insert(tables, (&[], &[key]), (kind, due_us), 0)
    }

    #[test]
    fn due_deadlines_are_taken_in_order_without_searching_again_what_has_been_passed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), &Pool::default(), 1 << 20).unwrap();
        let take_all = |tables: &mut Writer| {
            let deadlines = [
                (1, ARMED, 20),
                (2, ARMED, 20),
                (3, ARMED, 30),
                (4, ARMED, 50),
                (5, ARMED, 51),
                (6, POSTPONED, 0),
            ];
            for (key, kind, due_us) in deadlines {
                add(tables, key, kind, due_us)?;
            }
            let mut due = DueDeadlines::new(QUEUE, 50);
            let mut taken = Vec::new();
            while let Some((_, key)) = due.take_next(tables)? {
                if key == [1] {
                    QUEUE.cancel(tables, (&[], &[3]))?;
                    // Only a search from the beginning would find this.
                    add(tables, 7, ARMED, 10)?;
                }
                taken.extend(key);
            }
            assert_eq!(taken, [1, 2, 4, 6]);
            Ok::<_, Error>(())
        };
        store.write(take_all).unwrap();
    }
}
