//! The messages to watchers. They share their events with the hub, and an event with many watchers is encoded
//! once.

use std::sync::Arc;

use prost::Message;

use super::Answer;
use crate::api::{Event, Json, KeyValue, WatchResponse};

/// The byte before each event of a `WatchResponse`: field 11, with a length.
const EVENTS_KEY: u8 = 11 << 3 | 2;

/// An event that all its watchers share.
pub(super) struct SharedEvent {
    event: Event,
    /// Its encoded length without and with `prev_kv`, which is the last field.
    lengths: [usize; 2],
    encoded: Option<Vec<u8>>,
}

/// An event as it is sent to one watcher.
pub(super) struct WatcherEvent {
    pub(super) shared: Arc<SharedEvent>,
    pub(super) has_prev_kv: bool,
}

pub(super) struct Notice {
    /// Without events.
    pub(super) response: WatchResponse,
    pub(super) events: Vec<WatcherEvent>,
}

/// The length of a field whose content has `bytes`.
fn framed(bytes: usize) -> usize {
    1 + prost::length_delimiter_len(bytes) + bytes
}

impl SharedEvent {
    pub(super) fn new(event: Event, is_encoded: bool) -> Arc<Self> {
        let whole = event.encoded_len();
        let previous = event.prev_kv.as_ref().map_or(0, |kv| framed(kv.encoded_len()));
        let encoded = is_encoded.then(|| event.encode_to_vec());
        Arc::new(Self { event, lengths: [whole - previous, whole], encoded })
    }

    pub(super) fn kv(&self) -> &KeyValue {
        self.event.kv.as_ref().expect("the store gives each event its version")
    }

    /// The same event with `previous` as its `prev_kv`.
    pub(super) fn with_previous(&self, previous: KeyValue) -> Arc<Self> {
        Self::new(Event { prev_kv: Some(previous), ..self.event.clone() }, self.is_encoded())
    }

    pub(super) fn is_encoded(&self) -> bool {
        self.encoded.is_some()
    }

    pub(super) fn whole_len(&self) -> usize {
        self.lengths[1]
    }

    /// About how much memory it takes.
    pub(super) fn weight(&self) -> usize {
        size_of::<Self>() + self.lengths[1] + self.encoded.as_ref().map_or(0, Vec::len)
    }
}

/// For an event that is read from the store for one watcher.
impl From<Event> for WatcherEvent {
    fn from(event: Event) -> Self {
        Self { shared: SharedEvent::new(event, false), has_prev_kv: true }
    }
}

impl WatcherEvent {
    pub(super) fn encoded_len(&self) -> usize {
        let [without_prev_kv, with_prev_kv] = self.shared.lengths;
        if self.has_prev_kv { with_prev_kv } else { without_prev_kv }
    }

    fn to_event(&self) -> Event {
        let Event { kind, kv, prev_kv } = &self.shared.event;
        let prev_kv = if self.has_prev_kv { prev_kv.clone() } else { None };
        Event { kind: *kind, kv: kv.clone(), prev_kv }
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.push(EVENTS_KEY);
        prost::encode_length_delimiter(self.encoded_len(), out).expect("a vector grows");
        match &self.shared.encoded {
            Some(encoded) => out.extend_from_slice(&encoded[..self.encoded_len()]),
            None if self.has_prev_kv => self.shared.event.encode_raw(out),
            None => self.to_event().encode_raw(out),
        }
    }
}

impl From<WatchResponse> for Notice {
    fn from(response: WatchResponse) -> Self {
        Self { response, events: Vec::new() }
    }
}

impl Notice {
    pub(super) fn to_response(&self) -> WatchResponse {
        WatchResponse {
            events: self.events.iter().map(WatcherEvent::to_event).collect(),
            ..self.response.clone()
        }
    }
}

impl Answer for Notice {
    fn put_protobuf(&self, out: &mut Vec<u8>) {
        out.reserve(self.protobuf_bytes() as usize);
        self.response.encode_raw(out);
        self.events.iter().for_each(|event| event.put(out));
    }

    fn protobuf_bytes(&self) -> u64 {
        (self.response.encoded_len()
            + self.events.iter().map(|event| framed(event.encoded_len())).sum::<usize>()) as u64
    }

    fn put_json(&self, out: &mut String) {
        self.to_response().write_json(out);
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    fn version(random: &mut SmallRng) -> KeyValue {
        let bytes = [0, 100, 20_000][random.random_range(0..3)] + random.random_range(0..40);
        KeyValue {
            key: "key".into(),
            value: vec![7; bytes].into(),
            mod_revision: random.random(),
            ..KeyValue::default()
        }
    }

    #[test]
    fn a_notice_has_the_bytes_of_its_message_whether_its_events_were_encoded_before_or_not() {
        let random = &mut SmallRng::seed_from_u64(1);
        for watch_id in 0..300 {
            let mut wanted =
                WatchResponse { watch_id, fragment: random.random(), ..WatchResponse::default() };
            let mut notice = Notice::from(wanted.clone());
            for _ in 0..random.random_range(0..4) {
                let prev_kv = random.random::<bool>().then(|| version(random));
                let (event, has_prev_kv) = (
                    Event { kind: random.random_range(0..2), kv: Some(version(random)), prev_kv },
                    random.random(),
                );
                notice.events.push(WatcherEvent {
                    shared: SharedEvent::new(event.clone(), random.random()),
                    has_prev_kv,
                });
                wanted.events.push(Event { prev_kv: event.prev_kv.filter(|_| has_prev_kv), ..event });
            }
            let mut bytes = Vec::new();
            notice.put_protobuf(&mut bytes);
            assert!(
                bytes == wanted.encode_to_vec() && notice.protobuf_bytes() == bytes.len() as u64,
                "{watch_id}"
            );
            assert!(notice.to_response() == wanted, "{watch_id}");
        }
    }

    #[test]
    fn the_encoded_bytes_count_in_the_weight() {
        let event = Event { kv: Some(version(&mut SmallRng::seed_from_u64(2))), ..Event::default() };
        let [plain, encoded] =
            [false, true].map(|is_encoded| SharedEvent::new(event.clone(), is_encoded).weight());
        assert_eq!(encoded - plain, event.encoded_len());
    }
}
