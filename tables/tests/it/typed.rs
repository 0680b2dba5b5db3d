//! Typed tables, deadlines and feeds.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_adapters::slots::{SlotSet, slot_of};
use openraft_tables::{
    Deadlines, Error, Feed, FeedPage, Next, OverdueDetector, Pool, Prefix, Rules, Slotted, Store, Table,
    Tick, Ticker, TypedRange, TypedTable, Writer,
};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::seeds;

const PORTS: TypedTable<(String, i32, String), u16> = TypedTable::new("ports");
const EVENTS: Feed<String> = Feed::new("events");
const LEASES: Slotted<Deadlines<u32>> = Slotted::new("leases");

/// A store, with the version of its last command.
pub(crate) struct Replica(
    pub(crate) Store,
    pub(crate) u64,
    #[expect(dead_code, reason = "it keeps the directory")] TempDir,
);

impl Replica {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self(Store::open(dir.path(), &Pool::default(), 1 << 20).unwrap(), 0, dir)
    }

    pub(crate) fn run_in(
        &mut self,
        slots: Option<SlotSet>,
        command: impl FnOnce(&mut Writer) -> Result<(), Error>,
    ) {
        self.1 += 1;
        self.0
            .write(|tables| tables.command(self.1, slots, command).expect("it stays in its slots"))
            .unwrap();
    }

    pub(crate) fn run(&mut self, command: impl FnOnce(&mut Writer) -> Result<(), Error>) {
        self.run_in(None, command);
    }

    fn ports(&self, keys: impl TypedRange<(String, i32, String)>) -> Vec<u16> {
        PORTS.range(&self.0.view(), keys).map(|row| row.unwrap().1).collect()
    }

    fn emit(&mut self, events: &[&str]) {
        self.run(|tables| events.iter().try_for_each(|event| EVENTS.emit(tables, &(*event).to_owned())));
    }

    /// Each position with its number of events, or the trimmed one.
    fn page(&self, after: u64, most_bytes: u64) -> Result<Vec<(u64, usize)>, u64> {
        match self.0.view().feed_page(EVENTS.address(), after, most_bytes).unwrap() {
            FeedPage::Events(page) => {
                Ok(page.into_iter().map(|(position, events)| (position, events.len())).collect())
            }
            FeedPage::Trimmed(position) => Err(position),
        }
    }

    fn next(&self, ticker: &mut Ticker, now_ms: u64, random: u64) -> Option<Tick> {
        match ticker.next(self.0.view().clocks().unwrap(), Duration::from_millis(now_ms), random) {
            Next::Write(tick) => Some(tick),
            Next::Wait { .. } => None,
        }
    }

    fn apply(&mut self, slots: Option<SlotSet>, tick: &Tick) -> Vec<(u8, u32)> {
        let mut expired = Vec::new();
        let note = |_: &mut Writer, routing_key: &[u8], key| {
            expired.push((routing_key[0], key));
            Ok(())
        };
        self.run_in(slots, |tables| LEASES.expire(tables, tick, note));
        expired
    }
}

#[test]
fn ranges_and_prefixes_select_rows_in_their_natural_order() {
    let mut replica = Replica::new();
    let keys =
        [("a", -7, "x"), ("a", 2, "db/1"), ("a", 2, "db/2"), ("a", 2, "dc"), ("a", 300, ""), ("ab", 0, "")];
    replica
        .run(|tables| keys.iter().zip(0..6).rev().try_for_each(|(key, port)| PORTS.put(tables, key, &port)));
    assert_eq!(replica.ports(..), [0, 1, 2, 3, 4, 5]);
    assert_eq!(replica.ports(Prefix(("a",))), [0, 1, 2, 3, 4]);
    assert_eq!(replica.ports(Prefix(("a", 2))), [1, 2, 3]);
    assert_eq!(replica.ports(Prefix(("a", 2, "db/"))), [1, 2]);
    assert_eq!(replica.ports(("a", -7, "x")..("a", 2, "db/2")), [0, 1]);
    assert_eq!(replica.ports(..=("a", 2, "db/2")), [0, 1, 2]);
    let last = PORTS.range(&replica.0.view(), ..).next_back().unwrap().unwrap();
    assert_eq!(last, (("ab".to_owned(), 0, String::new()), 5));
    replica.run(|tables| {
        PORTS.delete_range(tables, Prefix(("a", 2)));
        PORTS.delete(tables, keys[0]);
        Ok(())
    });
    assert_eq!((replica.ports(..), PORTS.get(&replica.0.view(), keys[4]).unwrap()), (vec![4, 5], Some(4)));
}

#[test]
fn a_row_that_does_not_decode_names_its_table_and_its_key() {
    let mut replica = Replica::new();
    replica.run(|tables| TypedTable::<String, String>::new("ports").put(tables, "a", &"text".to_owned()));
    let view = replica.0.view();
    let of_key = PORTS.range(&view, ..).next().unwrap().unwrap_err().to_string();
    assert!(of_key.starts_with("a key in table ports cannot be decoded"), "{of_key}");
    let of_value = TypedTable::<String, u16>::new("ports").get(&view, "a").unwrap_err().to_string();
    assert!(
        of_value.starts_with("a value in table ports cannot be decoded as u16") && of_value.contains("Json"),
        "{of_value}"
    );
    assert!(of_value.ends_with("The row has the key \"a\""), "{of_value}");

    let as_text = Slotted::<TypedTable<String, String>>::new("sizes");
    replica.run(|tables| as_text.of("dir\n").put(tables, "file", &"text".to_owned()));
    let as_number = Slotted::<TypedTable<String, u16>>::new("sizes");
    let slotted = as_number.of("dir\n").range(&replica.0.view(), ..).next().unwrap().unwrap_err().to_string();
    assert!(slotted.ends_with(r#"The row has the routing key "dir\n" and the key "file""#), "{slotted}");
}

#[test]
fn a_feed_is_paged_and_trimmed_by_whole_commands_and_keeps_the_last_one() {
    let mut replica = Replica::new();
    replica.0.write(|tables| EVENTS.emit(tables, &"outside a command".to_owned())).unwrap();
    assert_eq!((replica.page(0, 1), EVENTS.position(&replica.0.view()).unwrap()), (Ok(vec![]), 0));
    [&["a", "b"][..], &[], &["c"], &["d", "e", "f"]].into_iter().for_each(|events| replica.emit(events));
    assert_eq!(replica.page(0, 1_000), Ok(vec![(1, 2), (3, 1), (4, 3)]));
    assert_eq!(
        [0, 1, 2, 4].map(|after| replica.page(after, 1).unwrap()),
        [vec![(1, 2)], vec![(3, 1)], vec![(3, 1)], vec![]]
    );

    // Each event takes 14 bytes.
    replica.run(|tables| EVENTS.set_limit(tables, 83));
    assert_eq!([replica.page(0, 1_000), replica.page(1, 1_000)], [Err(1), Ok(vec![(3, 1), (4, 3)])]);
    replica.emit(&["g"; 10]);
    assert_eq!([replica.page(3, 1_000), replica.page(4, 1_000)], [Err(4), Ok(vec![(6, 10)])]);
    let view = replica.0.view();
    assert_eq!((view.range(Table::new("events"), ..).count(), EVENTS.position(&view).unwrap()), (11, 6));
    assert_eq!(
        [3, 4, 5, 6].map(|position| view.feed_has(EVENTS.address(), position).unwrap()),
        [false, true, false, true]
    );
}

#[test]
fn the_stored_forms_of_feeds_deadlines_and_ticks_never_change() {
    let (mut replica, deadlines) = (Replica::new(), Deadlines::<String>::new("deadlines"));
    replica.emit(&["a"]);
    replica.run(|tables| deadlines.set(tables, "k", Duration::from_nanos(4_001)));
    let tick = replica.next(&mut Ticker::default(), 0, 8).unwrap();
    assert_eq!(postcard::to_vec(&tick).unwrap(), b"\x09\x80\x04\x01\x09deadlines\0\0\0\x01\x02");
    replica.run(|tables| deadlines.expire(tables, &tick, |_, key| panic!("{key} is not due")));
    replica.run(|tables| deadlines.set(tables, "w", Duration::from_micros(7)));
    let view = replica.0.view();
    let rows = |name| {
        view.range(Table::new(name), ..)
            .map(Result::unwrap)
            .map(|(key, value)| [key, value].join(&b'='))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        rows("events"),
        [
            &b"\0\0\0\0\0\0\0\0\0\0\0\0=\x80\x80\x80\x08\x0e\0\x01\x01"[..],
            b"\0\0\0\0\0\0\0\x01\0\0\0\0=\x01a"
        ]
    );
    assert_eq!(
        rows("deadlines"),
        [
            &b"\0\0\0k=\x02\x05"[..],
            b"\0\0\0w=\x01\x04",
            b"\x01\0\0\0\0\0\0\0\x04\0\0w=\x07",
            b"\x02\0\0\0\0\0\0\0\x05\0\0k=\0"
        ]
    );
    assert_eq!(rows("openraft: clocks of deadlines"), [b"deadlines=\0\x09\x01\x04\x01\x05\0"]);
}

/// Leaders change, and their ticks are delayed, lost, repeated, or applied while a slot is frozen.
#[test]
fn no_deadline_expires_early_or_after_it_was_changed_and_all_expire_in_the_end() {
    for seed in seeds(0..12) {
        let (mut rng, mut replica, mut ticker) =
            (SmallRng::seed_from_u64(seed), Replica::new(), Ticker::default());
        let (mut due, mut in_flight, mut now_ms, mut count) = (BTreeMap::new(), Vec::new(), 0, 0);
        for step in 0..1_500 {
            let (is_calm, id) = (step >= 1_000, (rng.random_range(0..4_u8), rng.random_range(0..20)));
            now_ms += rng.random_range(0..60);
            match if is_calm { 3 + step % 2 } else { rng.random_range(0..6) } {
                0 | 1 => {
                    let ttl_ms = rng.random_range(0..3_000);
                    replica.run(|tables| LEASES.of(&[id.0]).set(tables, id.1, Duration::from_millis(ttl_ms)));
                    due.insert(id, now_ms + ttl_ms);
                }
                2 => {
                    replica.run(|tables| LEASES.of(&[id.0]).cancel(tables, id.1));
                    due.remove(&id);
                }
                3 => in_flight.extend(replica.next(&mut ticker, now_ms, rng.random())),
                4 if !in_flight.is_empty() => {
                    let (at, frozen) = (rng.random_range(0..in_flight.len()), slot_of(&[id.0]));
                    let at = if is_calm { in_flight.len() - 1 } else { at };
                    let tick =
                        if rng.random_ratio(1, 4) { in_flight[at].clone() } else { in_flight.remove(at) };
                    let served =
                        (!is_calm && rng.random()).then(|| &SlotSet::all() - &(frozen..=frozen).into());
                    for id in replica.apply(served, &tick) {
                        assert!(
                            due.remove(&id).is_some_and(|due_ms| due_ms <= now_ms),
                            "seed {seed}: {id:?} at {now_ms}"
                        );
                        count += 1;
                    }
                }
                _ if !is_calm && rng.random_ratio(1, 20) => ticker = Ticker::default(),
                _ => {}
            }
        }
        assert!(
            due.is_empty() && count > 30,
            "seed {seed}: {count} have expired, and these are left: {due:?}"
        );
        assert!(!replica.0.view().has_rows_in(&(0..=16_383)).unwrap(), "seed {seed}");
    }
}

#[test]
fn a_tick_does_bounded_work_and_the_next_follows_at_once() {
    let (mut replica, mut ticker, mut batches) = (Replica::new(), Ticker::default(), Vec::new());
    replica.run(|tables| (0..1_200).try_for_each(|key| LEASES.of(&[1]).set(tables, key, Duration::ZERO)));
    while let Some(tick) = replica.next(&mut ticker, 0, 2 * replica.1) {
        batches.push(replica.apply(None, &tick).len());
    }
    assert_eq!(batches, [512, 512, 176]);
}

#[test]
fn ticks_grow_until_they_keep_up_with_the_writers_and_then_shrink_again() {
    const SET_PER_TICK: u64 = 1_500;
    let mut replica = Replica::new();
    let mut ticker = Ticker::default();
    let mut expired = 0;
    for round in 0..12 {
        let mut keys = round * SET_PER_TICK..(round + 1) * SET_PER_TICK;
        replica
            .run(|tables| keys.try_for_each(|key| LEASES.of(&[1]).set(tables, key as u32, Duration::ZERO)));
        let tick = replica.next(&mut ticker, 200 * round, 2 * replica.1).unwrap();
        expired += replica.apply(None, &tick).len() as u64;
    }
    assert!(expired >= 9 * SET_PER_TICK, "only {expired} have expired");

    let mut last_batch = 0;
    for round in 12..24 {
        let mut keys = 0..if round < 23 { 1 } else { 600 };
        replica.run(|tables| keys.try_for_each(|key| LEASES.of(&[1]).set(tables, key, Duration::ZERO)));
        let tick = replica.next(&mut ticker, 200 * round, 2 * replica.1).unwrap();
        last_batch = replica.apply(None, &tick).len();
    }
    assert_eq!(last_batch, 512);
}

#[test]
fn a_long_deadline_takes_few_ticks_and_a_new_leader_continues_from_the_last() {
    let (mut replica, mut ticker, mut ticks) = (Replica::new(), Ticker::default(), 0);
    replica.run(|tables| LEASES.of(&[1]).set(tables, 1, Duration::from_secs(600)));
    let expired_ms = (0..).step_by(100).find(|now_ms| {
        if *now_ms == 290_000 {
            ticker = Ticker::default();
        }
        let tick = replica.next(&mut ticker, *now_ms, 2 * replica.1).inspect(|_| ticks += 1);
        tick.is_some_and(|tick| !replica.apply(None, &tick).is_empty())
    });
    // The 50 seconds since the last tick of the first leader are lost.
    assert!(
        matches!(expired_ms, Some(650_000..=650_200)) && ticks < 30,
        "{expired_ms:?}, after {ticks} ticks"
    );
}

#[test]
fn deadlines_that_apply_ignores_do_not_starve_the_others_or_fill_the_log() {
    const FORGOTTEN: Slotted<Deadlines<()>> = Slotted::new("forgotten");
    let (mut replica, mut ticker, mut ticks, mut expired) =
        (Replica::new(), Ticker::default(), 0, Vec::new());
    replica.run(|tables| (0..=255).try_for_each(|key| FORGOTTEN.of(&[key]).set(tables, (), Duration::ZERO)));
    replica.run(|tables| LEASES.of(&[1]).set(tables, 7, Duration::from_secs(1)));
    for now_ms in (0..3_000).step_by(10) {
        if let Some(tick) = replica.next(&mut ticker, now_ms, 2 * replica.1) {
            expired.extend(replica.apply(None, &tick));
            ticker.note_applied(tick);
            ticks += 1;
        }
    }
    assert!(expired == [(1, 7)] && ticks < 6, "{expired:?}, after {ticks} ticks");
}

/// Emits `events` in a command that is marked with its version as the log index.
fn emit_marked(replica: &mut Replica, events: &[&str]) {
    replica.run(|tables| {
        tables.mark_events(tables.version());
        events.iter().try_for_each(|event| EVENTS.emit(tables, &(*event).to_owned()))
    });
}

fn renumber(replica: &Replica, shift: u64) {
    replica
        .0
        .write(|tables| tables.renumber_events(&SlotSet::default(), |index| Some(index + shift)))
        .unwrap();
}

#[test]
fn marked_events_are_written_like_others_and_move_only_once() {
    let mut marked = Replica::new();
    let mut plain = Replica::new();
    marked.emit(&["a"]);
    plain.emit(&["a"]);
    for events in [&["b", "c"][..], &["d"]] {
        emit_marked(&mut marked, events);
        plain.emit(events);
    }
    assert_eq!(marked.0.view().hash_of_writes(), plain.0.view().hash_of_writes());
    assert_eq!(EVENTS.position(&marked.0.view()).unwrap(), 3);

    // The first command's new position is the second one's old position.
    renumber(&marked, 1);
    renumber(&marked, 100);

    assert_eq!(marked.page(0, u64::MAX), Ok(vec![(1, 1), (3, 2), (4, 1)]));
    assert_eq!(EVENTS.position(&marked.0.view()).unwrap(), 4);
}

#[test]
fn a_trimmed_position_is_renumbered_too() {
    let mut replica = Replica::new();
    replica.run(|tables| EVENTS.set_limit(tables, 1));
    emit_marked(&mut replica, &["a"]);
    emit_marked(&mut replica, &["b"]);

    renumber(&replica, 100);

    assert_eq!(replica.page(2, u64::MAX), Err(102));
    assert_eq!(replica.page(102, u64::MAX), Ok(vec![(103, 1)]));
    assert!(!replica.0.view().feed_has(EVENTS.address(), 2).unwrap());
}

#[test]
fn marked_events_do_not_overtake_later_ones() {
    let mut replica = Replica::new();
    emit_marked(&mut replica, &["a"]);
    replica.emit(&["b", "c"]);
    emit_marked(&mut replica, &["d"]);

    renumber(&replica, 100);

    assert_eq!(replica.page(0, u64::MAX), Ok(vec![(1, 1), (2, 2), (103, 1)]));
}

#[test]
fn the_events_of_a_slot_that_is_still_arriving_keep_their_positions() {
    const FEEDS: Slotted<Feed<()>> = Slotted::new("feeds");
    let mut replica = Replica::new();
    replica.run(|tables| {
        tables.mark_events(tables.version());
        FEEDS.of("arriving").emit(tables, &())?;
        FEEDS.of("served").emit(tables, &())
    });
    let slot = slot_of(b"arriving");

    replica
        .0
        .write(|tables| tables.renumber_events(&(slot..=slot).into(), |index| Some(index + 100)))
        .unwrap();

    let positions = ["arriving", "served"].map(|key| FEEDS.of(key).position(&replica.0.view()).unwrap());
    assert_eq!(positions, [1, 101]);
}

/// If each move scanned the earlier ones, this would take minutes.
#[test]
fn thousands_of_marked_events_all_move() {
    const COMMANDS: u64 = 10_000;
    let replica = Replica::new();
    let emit_all = |tables: &mut Writer| {
        for version in 1..=COMMANDS {
            let emit = |tables: &mut Writer| {
                tables.mark_events(version);
                EVENTS.emit(tables, &String::new())
            };
            tables.command(version, None, emit).expect("it has no slots")?;
        }
        Ok::<_, Error>(())
    };
    replica.0.write(emit_all).unwrap();

    renumber(&replica, COMMANDS);

    let expected = (COMMANDS + 1..=2 * COMMANDS).map(|position| (position, 1)).collect();
    assert_eq!(replica.page(0, u64::MAX), Ok(expected));
}

fn overdue_at(replica: &Replica, detector: &mut OverdueDetector, now_s: u64) -> Vec<String> {
    detector.check(&replica.0.view(), Duration::from_secs(now_s)).unwrap().into_iter().collect()
}

#[test]
fn deadlines_are_overdue_from_ten_seconds_after_a_missing_tick_until_the_next_one() {
    let mut replica = Replica::new();
    let mut detector = OverdueDetector::default();
    let mut ticker = Ticker::default();
    replica.run(|tables| LEASES.of("a").set(tables, 1, Duration::from_secs(3_600)));
    for now_s in [0, 5] {
        assert_eq!(overdue_at(&replica, &mut detector, now_s), [""; 0]);
        // Further deadlines must not hide that the first one is still waiting.
        replica.run(|tables| LEASES.of("a").set(tables, 2, Duration::from_secs(3_600)));
    }
    assert_eq!(overdue_at(&replica, &mut detector, 10), ["leases"]);

    let tick = replica.next(&mut ticker, 10_000, 8).unwrap();
    replica.apply(None, &tick);
    // A distant deadline needs a tick only once a minute.
    for now_s in [15, 70, 75, 80] {
        assert_eq!(overdue_at(&replica, &mut detector, now_s), [""; 0], "after {now_s} s");
    }
    assert_eq!(overdue_at(&replica, &mut detector, 85), ["leases"]);
}

#[test]
fn deadlines_that_get_their_ticks_are_never_overdue() {
    for seed in seeds(0..12) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut replica = Replica::new();
        let mut detector = OverdueDetector::default();
        let mut ticker = Ticker::default();
        let writes_per_100_s = [2, 100][seed as usize % 2];
        let cancellations_per_100 = [0, 50, 100][seed as usize % 3];
        for now_s in 0..300 {
            if let Some(tick) = replica.next(&mut ticker, now_s * 1_000, rng.random()) {
                replica.apply(None, &tick);
            }
            if rng.random_ratio(writes_per_100_s, 100) {
                let ttl = Duration::from_secs([0, 3, 40, 3_600][rng.random_range(0..4)]);
                replica.run(|tables| LEASES.of("a").set(tables, 1, ttl));
                if rng.random_ratio(cancellations_per_100, 100) {
                    replica.run(|tables| LEASES.of("a").cancel(tables, 1));
                }
            }
            if now_s % 5 == 0 {
                assert_eq!(overdue_at(&replica, &mut detector, now_s), [""; 0], "seed {seed}, {now_s} s");
            }
        }
    }
}

#[test]
fn a_listed_row_decodes_with_the_types_of_its_table() {
    const SIZES: Slotted<TypedTable<(u8, String), u64>> = Slotted::new("sizes");
    let mut replica = Replica::new();
    replica.run(|tables| SIZES.of("home").put(tables, (1, "file"), &300));
    let view = replica.0.view();
    let (key, value) = view.range(Table::slotted(SIZES.name()).of("home"), ..).next().unwrap().unwrap();
    assert_eq!(SIZES.decode(&key, &value).unwrap(), ((1, "file".to_owned()), 300));
    assert!(SIZES.decode(&key, &[]).is_err());
    assert!(SIZES.decode(&[], &value).is_err());
}

const NOTES: Slotted<TypedTable<u32, ()>> = Slotted::new("notes");

/// Applies the next tick to a group that serves only the slot of "a". Every expiry writes a note, and then `rest` runs.
fn tick_with(
    replica: &mut Replica,
    ticker: &mut Ticker,
    now_ms: u64,
    rest: impl Fn(&mut Writer, u32) -> Result<(), Error>,
) -> Result<(), Error> {
    let tick = replica.next(ticker, now_ms, now_ms + 2).unwrap();
    let slots = SlotSet::from(slot_of(b"a")..=slot_of(b"a"));
    let expired = |tables: &mut Writer, routing_key: &[u8], key: u32| {
        NOTES.of(routing_key).put(tables, key, &())?;
        rest(tables, key)
    };
    replica.1 += 1;
    replica.0.write(|tables| {
        tables.set_rules(Rules { app_version: 0, isolates_expiries: true });
        let applied = tables.command(replica.1, Some(slots), |tables| LEASES.expire(tables, &tick, expired));
        applied.expect("the tick is not rolled back")
    })
}

fn with_three_due_leases() -> Replica {
    let mut replica = Replica::new();
    replica.run(|tables| (1..=3).try_for_each(|key| LEASES.of("a").set(tables, key, Duration::ZERO)));
    replica
}

fn notes(replica: &Replica) -> Vec<u32> {
    NOTES.of("a").range(&replica.0.view(), ..).map(|row| row.unwrap().0).collect()
}

#[test]
fn an_expiry_that_leaves_the_group_is_rolled_back_alone_and_is_overdue_until_it_succeeds() {
    type Stray = fn(&mut Writer) -> Result<(), Error>;
    let reads: Stray = |tables| NOTES.of("b").get(tables, 0).map(drop);
    let writes: Stray = |tables| NOTES.of("b").put(tables, 0, &());
    for stray in [reads, writes] {
        let mut replica = with_three_due_leases();
        let mut ticker = Ticker::default();
        let mut detector = OverdueDetector::default();
        let second_strays = |tables: &mut Writer, key| if key == 2 { stray(tables) } else { Ok(()) };
        tick_with(&mut replica, &mut ticker, 0, second_strays).unwrap();
        assert_eq!(notes(&replica), [1, 3]);
        assert_eq!(NOTES.of("b").get(&replica.0.view(), 0).unwrap(), None);
        assert_eq!(overdue_at(&replica, &mut detector, 0), ["leases"]);

        tick_with(&mut replica, &mut ticker, 59_000, |_, _| Ok(())).unwrap();
        assert_eq!(notes(&replica), [1, 3]);
        tick_with(&mut replica, &mut ticker, 60_000, |_, _| Ok(())).unwrap();
        assert_eq!(notes(&replica), [1, 2, 3]);
        assert_eq!(overdue_at(&replica, &mut detector, 60), [""; 0]);
    }
}

#[test]
fn a_postponed_deadline_can_be_cancelled() {
    let mut replica = with_three_due_leases();
    tick_with(&mut replica, &mut Ticker::default(), 0, |tables, _| NOTES.of("b").put(tables, 0, &()))
        .unwrap();
    replica.run(|tables| (1..=3).try_for_each(|key| LEASES.of("a").cancel(tables, key)));
    assert_eq!(overdue_at(&replica, &mut OverdueDetector::default(), 0), [""; 0]);
}

#[test]
fn any_other_error_of_an_expiry_fails_the_tick() {
    let mut replica = with_three_due_leases();
    let undecodable = |tables: &mut Writer, key| {
        Slotted::<TypedTable<u32, u64>>::new("notes").of("a").get(tables, key).map(drop)
    };
    let error = tick_with(&mut replica, &mut Ticker::default(), 0, undecodable).unwrap_err();
    assert!(error.to_string().contains("cannot be decoded"), "{error}");
}
