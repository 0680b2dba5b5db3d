//! `Subscribers`: the queues of the consumers that share a reader. It has no I/O and no clock.
//!
//! A subscriber gets every matching event after the position at which it was added, until it is *dismissed*. It then learns up
//! to which position it has them all, and continues on its own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use openraft_client::ReadError;
use tokio::sync::Notify;

use crate::base::prefixes::PrefixIndex;

/// What a queued event takes besides its encoding.
const EVENT_OVERHEAD_BYTES: usize = 64;

pub(super) type SubscriberId = u64;

pub(super) struct Event {
    /// Empty if the consumers do not select by key.
    pub(super) key: Vec<u8>,
    pub(super) encoded: Bytes,
}

/// Those events of one command that concern a consumer.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) position: u64,
    pub(super) events: Vec<Bytes>,
}

impl Delivery {
    fn weight(&self) -> usize {
        self.events.iter().map(|event| event.len() + EVENT_OVERHEAD_BYTES).sum()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Taken {
    Events(Delivery),
    /// The subscriber has taken all of its events up to this position, and should tell its client.
    Progress(u64),
    Nothing,
    /// It has taken all of its events up to `position`, and gets no more.
    Dismissed {
        position: u64,
        error: Option<ReadError>,
    },
}

enum Standing {
    /// The consumer already has this position, which the reader has not reached. Only if the reader meets exactly that
    /// position is it certain that both follow the same history.
    Ahead(u64),
    Current,
    Dismissed {
        position: u64,
        error: Option<ReadError>,
    },
}

struct Subscriber {
    prefix: Bytes,
    standing: Standing,
    queue: VecDeque<Delivery>,
    queued_bytes: usize,
    is_progress_due: bool,
    wake: Arc<Notify>,
}

pub(super) struct Subscribers {
    /// All events up to this position have been published.
    position: u64,
    /// Whether `position` is that of an event. The first one comes from a consumer, and may be any version.
    is_at_event: bool,
    /// A subscriber whose queue has reached this size is dismissed at its next event.
    max_queued_bytes: usize,
    by_id: BTreeMap<SubscriberId, Subscriber>,
    current: PrefixIndex<SubscriberId>,
    ahead: BTreeSet<(u64, SubscriberId)>,
    last_id: SubscriberId,
    has_ended: bool,
}

impl Subscribers {
    pub(super) fn new(position: u64, max_queued_bytes: usize) -> Self {
        Self {
            position,
            is_at_event: false,
            max_queued_bytes,
            by_id: BTreeMap::new(),
            current: PrefixIndex::default(),
            ahead: BTreeSet::new(),
            last_id: 0,
            has_ended: false,
        }
    }

    /// `None` after the end.
    pub(super) fn position(&self) -> Option<u64> {
        if self.has_ended { None } else { Some(self.position) }
    }

    pub(super) fn is_at_event(&self) -> bool {
        self.is_at_event
    }

    /// Adds a consumer that has the events up to `position`. If that is before the reader's, it must read the difference itself.
    pub(super) fn add(&mut self, position: u64, prefix: Bytes, wake: Arc<Notify>) -> SubscriberId {
        assert!(!self.has_ended, "nobody would dismiss the subscriber");
        self.last_id += 1;
        let id = self.last_id;
        let standing = if position > self.position {
            self.ahead.insert((position, id));
            Standing::Ahead(position)
        } else {
            self.current.add(id, prefix.clone());
            Standing::Current
        };
        let queue = VecDeque::new();
        self.by_id.insert(
            id,
            Subscriber { prefix, standing, queue, queued_bytes: 0, is_progress_due: false, wake },
        );
        id
    }

    pub(super) fn remove(&mut self, id: SubscriberId) {
        self.dismiss(id, None);
        self.by_id.remove(&id);
    }

    /// Publishes all events of the feed's next position.
    pub(super) fn publish(&mut self, position: u64, events: &[Event]) {
        assert!(position > self.position, "position {position} does not follow {}", self.position);
        let mut selected = BTreeMap::<SubscriberId, Vec<Bytes>>::new();
        for event in events {
            for id in self.current.matching(&event.key) {
                selected.entry(id).or_default().push(event.encoded.clone());
            }
        }
        for (id, events) in selected {
            self.enqueue(id, Delivery { position, events });
        }
        self.position = position;
        self.is_at_event = true;

        while let Some(&(own_position, id)) = self.ahead.first()
            && own_position <= position
        {
            if own_position == position {
                self.ahead.pop_first();
                let subscriber = self.by_id.get_mut(&id).expect("it is indexed");
                subscriber.standing = Standing::Current;
                self.current.add(id, subscriber.prefix.clone());
            } else {
                self.dismiss(id, None);
            }
        }
    }

    fn enqueue(&mut self, id: SubscriberId, delivery: Delivery) {
        let subscriber = self.by_id.get_mut(&id).expect("it is indexed");
        if subscriber.queued_bytes >= self.max_queued_bytes {
            return self.dismiss(id, None);
        }
        subscriber.queued_bytes += delivery.weight();
        subscriber.queue.push_back(delivery);
        subscriber.wake.notify_one();
    }

    fn dismiss(&mut self, id: SubscriberId, error: Option<ReadError>) {
        let subscriber = self.by_id.get_mut(&id).expect("it has not been removed");
        let position = match subscriber.standing {
            Standing::Ahead(own_position) => {
                self.ahead.remove(&(own_position, id));
                own_position
            }
            Standing::Current => {
                self.current.remove(id, &subscriber.prefix);
                self.position
            }
            Standing::Dismissed { .. } => return,
        };
        subscriber.standing = Standing::Dismissed { position, error };
        subscriber.wake.notify_one();
    }

    /// Makes those that are ahead check their positions, which a history cut may have lost.
    pub(super) fn dismiss_those_ahead(&mut self) {
        while let Some(&(_, id)) = self.ahead.first() {
            self.dismiss(id, None);
        }
    }

    /// Dismisses everyone. Without an `error`, each finds out for itself whether it can continue.
    pub(super) fn end(&mut self, error: Option<&ReadError>) {
        self.has_ended = true;
        let ids: Vec<SubscriberId> = self.by_id.keys().copied().collect();
        for id in ids {
            self.dismiss(id, error.cloned());
        }
    }

    pub(super) fn report_progress(&mut self) {
        for subscriber in self.by_id.values_mut() {
            if matches!(subscriber.standing, Standing::Current) {
                subscriber.is_progress_due = true;
                subscriber.wake.notify_one();
            }
        }
    }

    pub(super) fn take(&mut self, id: SubscriberId) -> Taken {
        let subscriber = self.by_id.get_mut(&id).expect("it has not been removed");
        if let Some(delivery) = subscriber.queue.pop_front() {
            subscriber.queued_bytes -= delivery.weight();
            return Taken::Events(delivery);
        }
        subscriber.queue.shrink_to(4);
        match &subscriber.standing {
            Standing::Dismissed { position, error } => {
                Taken::Dismissed { position: *position, error: error.clone() }
            }
            Standing::Current if subscriber.is_progress_due => {
                subscriber.is_progress_due = false;
                Taken::Progress(self.position)
            }
            Standing::Current | Standing::Ahead(_) => Taken::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn publish(subscribers: &mut Subscribers, position: u64, keys: &[&'static str]) {
        let event = |key: &&'static str| Event { key: key.as_bytes().to_vec(), encoded: Bytes::from(*key) };
        subscribers.publish(position, &keys.iter().map(event).collect::<Vec<_>>());
    }

    fn events(position: u64, keys: &[&'static str]) -> Taken {
        Taken::Events(Delivery { position, events: keys.iter().map(|key| Bytes::from(*key)).collect() })
    }

    fn dismissed(position: u64) -> Taken {
        Taken::Dismissed { position, error: None }
    }

    #[test]
    fn an_event_wakes_only_the_subscribers_of_its_prefixes() {
        let mut subscribers = Subscribers::new(0, 1_000);
        let quiet_wake = Arc::new(Notify::new());
        let quiet = subscribers.add(0, "b/".into(), quiet_wake.clone());
        let concerned = subscribers.add(0, "a/".into(), Arc::default());
        publish(&mut subscribers, 3, &["a/1", "c", "a/2"]);
        assert_eq!(subscribers.take(concerned), events(3, &["a/1", "a/2"]));
        assert!(quiet_wake.notified().now_or_never().is_none());
        assert_eq!(subscribers.take(quiet), Taken::Nothing);
        subscribers.report_progress();
        assert_eq!(subscribers.take(quiet), Taken::Progress(3));
    }

    #[test]
    fn a_slow_subscriber_is_dismissed_just_before_the_first_event_that_it_misses() {
        let mut subscribers = Subscribers::new(0, 1);
        let slow = subscribers.add(0, "a".into(), Arc::default());
        for (position, key) in [(1, "a"), (2, "b"), (3, "a"), (4, "b")] {
            publish(&mut subscribers, position, &[key]);
        }
        assert_eq!(subscribers.take(slow), events(1, &["a"]));
        assert_eq!(subscribers.take(slow), dismissed(2));
    }

    #[test]
    fn a_subscriber_that_is_ahead_stays_only_if_the_reader_meets_its_position() {
        let mut subscribers = Subscribers::new(0, 1_000);
        let met = subscribers.add(2, Bytes::new(), Arc::default());
        let skipped = subscribers.add(3, Bytes::new(), Arc::default());
        for position in [1, 2, 4] {
            publish(&mut subscribers, position, &["a"]);
        }
        assert_eq!(subscribers.take(met), events(4, &["a"]));
        assert_eq!(subscribers.take(skipped), dismissed(3));
    }
}
