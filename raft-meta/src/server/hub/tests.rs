//! The hub beside a list of all events.

use futures::FutureExt;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::api::Span;

/// A hub with one stream, and the store behind it.
struct Bench {
    hub: Hub,
    wake: Arc<Notify>,
    head: Head,
    history: Vec<(Place, KeyValue)>,
    /// Each watcher, its start, and what it has got.
    watchers: Vec<(Selection, i64, Vec<KeyValue>)>,
    /// How many events were read from the store.
    reads: usize,
}

fn prefix(number: usize) -> Span {
    Span::new(&format!("{number}/").into(), &format!("{number}0").into())
}

impl Bench {
    fn new(ring_bytes: usize) -> Self {
        let mut hub = Hub::new(ring_bytes);
        let (_, wake) = hub.open_stream();
        Self { hub, wake, head: Head::first(), history: Vec::new(), watchers: Vec::new(), reads: 0 }
    }

    fn watch(&mut self, span: Span, start: i64) {
        let selection = Selection { span, puts: true, deletions: true, prev_kv_after: None };
        self.hub.add((1, self.watchers.len() as i64), selection.clone(), start);
        self.watchers.push((selection, start, Vec::new()));
    }

    /// One revision. The hub gets its events if it `is_told`.
    fn write(&mut self, keys: impl Iterator<Item = String>, is_told: bool) {
        self.head.revision += 1;
        let mod_revision = self.head.revision;
        let kvs: Vec<_> =
            keys.map(|key| KeyValue { key: key.into(), mod_revision, ..KeyValue::default() }).collect();
        self.history.extend((0..).map(|position| (mod_revision, position)).zip(kvs.clone()));
        let events = kvs.into_iter().map(|kv| (Event { kv: Some(kv), ..Event::default() }, None));
        if is_told { self.hub.publish(&self.head, events) } else { self.hub.skip_to(&self.head) }
    }

    fn after(&self, from: Place) -> &[(Place, KeyValue)] {
        &self.history[self.history.partition_point(|(place, _)| *place < from)..]
    }

    /// Looks at so many events of the store, if a watcher lags there.
    fn glance(&mut self, count: usize) {
        let Some((mut from, through)) = self.hub.next_store_scan() else { return };
        let end = self.after(from).get(count).map_or((through + 1, 0), |(place, _)| *place);
        let events: Vec<_> = self.after(from).iter().take(count).cloned().collect();
        self.reads += events.len();
        while from < end {
            from = self.hub.scan_changed_keys((from, end), &events);
        }
    }

    fn read(&mut self, id: i64, through: i64) {
        let Some(next) = self.hub.next((1, id), through) else { return };
        let (kvs, next): (Vec<_>, _) = match next {
            Next::Events(events, next) => {
                (events.iter().map(|event| event.shared.kv().clone()).collect(), next)
            }
            Next::Unread(_) => unreachable!("no watcher asks for previous versions"),
            Next::Stored(runs, known) => {
                let of_run =
                    |run: Run| self.after(run.first).iter().take_while(move |(place, _)| *place <= run.last);
                let found = runs.into_iter().flat_map(of_run).filter(|(place, _)| place.0 <= known);
                let kvs: Vec<_> = found.map(|(_, kv)| kv.clone()).collect();
                self.reads += kvs.len();
                (kvs, known + 1)
            }
        };
        let (selection, _, got) = &mut self.watchers[id as usize];
        got.extend(kvs.into_iter().filter(|kv| selection.wants(kv)));
        self.hub.pass((1, id), next);
    }

    fn finish(&mut self) {
        loop {
            let due: Vec<_> = self.hub.due(1, i64::MAX).collect();
            if !self.hub.scan_ring() && !self.hub.needs_store() && due.is_empty() {
                return;
            }
            due.into_iter().for_each(|id| self.read(id, self.head.revision));
            self.glance(1_000);
        }
    }

    /// It has got whole revisions in their order, and all that the hub says.
    fn check(&self, id: i64) {
        let (selection, start, got) = &self.watchers[id as usize];
        let wanted: Vec<_> =
            self.after((*start, 0)).iter().map(|(_, kv)| kv).filter(|kv| selection.wants(kv)).collect();
        assert!(got.iter().eq(wanted.iter().copied().take(got.len())));
        if let Some(next) = wanted.get(got.len()) {
            assert!(got.last().is_none_or(|last| last.mod_revision < next.mod_revision));
            assert!(!self.hub.has_all((1, id), next.mod_revision));
        }
    }
}

#[test]
fn only_a_watcher_that_asks_for_a_previous_version_waits_for_it() {
    let mut bench = Bench::new(1 << 20);
    bench.watch(prefix(1), 2);
    let selection = Selection { prev_kv_after: Some(0), ..bench.watchers[0].0.clone() };
    bench.hub.add((1, 1), selection, 2);
    for revision in [2, 3] {
        bench.head.revision = revision;
        let kv = KeyValue { key: "1/a".into(), mod_revision: revision, ..KeyValue::default() };
        let unread = UnreadVersion { place: (revision - 1, 0), bytes: 10 };
        bench
            .hub
            .publish(&bench.head, [(Event { kv: Some(kv), ..Event::default() }, Some(unread))].into_iter());
    }
    assert!(matches!(bench.hub.next((1, 0), 3), Some(Next::Events(events, 4)) if events.len() == 2));

    bench.hub.keep_swept(vec![((2, 0), KeyValue::default())]);
    let Some(Next::Unread(unread)) = bench.hub.next((1, 1), 3) else { panic!("one version is unread") };
    assert_eq!(unread.len(), 1);
    unread[0].complete(None);
    assert!(matches!(bench.hub.next((1, 1), 2), Some(Next::Events(events, 3)) if events.len() == 1));
    assert!(matches!(bench.hub.next((1, 1), 3), Some(Next::Stored(..))));

    bench.hub.keep_swept(vec![((3, 0), KeyValue::default())]);
    assert!(matches!(bench.hub.next((1, 1), 3), Some(Next::Events(events, 4)) if events.len() == 2));
}

#[test]
fn each_watcher_gets_its_events_once_and_in_whole_revisions_whatever_the_order_of_writes_scans_and_reads() {
    for seed in 0..40 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut bench = Bench::new([0, 5_000, 1 << 20][seed as usize % 3]);
        bench.hub.watching.runs = 0;
        for _ in 0..600 {
            let (revision, watchers) = (bench.head.revision, bench.watchers.len() as i64);
            match random.random_range(0..20) {
                0 => {
                    let number = random.random_range(0..16);
                    let spans = [
                        prefix(number),
                        Span::of(format!("{number}/a").into()),
                        Span::new(&"1".into(), &"3".into()),
                    ];
                    bench.watch(
                        spans[random.random_range(0..3)].clone(),
                        random.random_range(1..revision + 4),
                    );
                }
                1..10 => {
                    let (count, is_told) =
                        (if random.random_ratio(1, 30) { 150 } else { 2 }, random.random_ratio(29, 30));
                    bench.write((0..count).map(|_| format!("{}/a", random.random_range(0..16))), is_told);
                }
                10 => _ = bench.hub.scan_ring(),
                11..14 => bench.glance(random.random_range(1..100)),
                _ if watchers > 0 => {
                    let id = random.random_range(0..watchers);
                    bench.read(id, revision - random.random_range(0..3));
                    bench.check(id);
                }
                _ => {}
            }
        }
        bench.finish();
        for id in 0..bench.watchers.len() as i64 {
            bench.check(id);
            assert!(bench.hub.has_all((1, id), bench.head.revision), "seed {seed}");
        }
    }
}

#[test]
fn the_scan_of_the_ring_is_woken_for_a_watcher_that_comes_from_the_store() {
    let mut bench = Bench::new(1 << 20);
    bench.watch(prefix(1), 2);
    for is_told in [false, true] {
        bench.write(["1/a".to_owned()].into_iter(), is_told);
    }
    let has_lagging = bench.hub.has_lagging();
    let told = has_lagging.notified();
    assert!(!bench.hub.scan_ring());
    bench.glance(1);
    assert!(!bench.hub.needs_store() && told.now_or_never().is_some());
    assert!(bench.hub.scan_ring());
}

#[test]
fn a_wide_change_is_read_once_and_wakes_no_watcher_of_other_keys() {
    let mut bench = Bench::new(0);
    (0..200).for_each(|number| bench.watch(prefix(number), 2));
    bench.write((0..3_000).map(|number| format!("other/{number}")), false);
    bench.finish();
    assert_eq!((bench.reads, bench.wake.notified().now_or_never()), (3_000, None));
    assert!(bench.hub.has_all((1, 7), 2));
}

#[test]
fn watchers_that_resume_share_one_scan_and_then_read_only_their_own_events() {
    let mut bench = Bench::new(0);
    (0..4_000).for_each(|number| bench.write([format!("{}/a", number % 200)].into_iter(), false));
    (0..200).for_each(|number| bench.watch(prefix(number), 2));
    bench.finish();
    assert!(bench.watchers.iter().all(|(.., got)| got.len() == 20));
    assert_eq!(bench.reads, 2 * 4_000);
}
