//! `Reader`: the task that reads the new events of one feed, for all of its consumers on this node.

use std::any::TypeId;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_adapters::Env;
use openraft_adapters::system::scaled;
use openraft_client::ReadError;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Followers;
use super::source::{Origin, Source};
use super::subscribers::{Event, SubscriberId, Subscribers, Taken};
use super::watch::{Progress, Registration};
use crate::base::task::AbortOnDrop;
use crate::host::reads::shutting_down;
use crate::plan::stored::messages::{FeedAnswer, FeedRequest, LogCursor};
use crate::state::disk::slots::FEED_PAGE_BYTES;

const MAX_QUEUED_BYTES: u64 = 512 << 10;
/// Quiet consumers hear of progress this long after the feed has advanced, or once it has advanced by this much. That is an eighth
/// of a feed's default limit.
const PROGRESS_DELAY: Duration = Duration::from_secs(5);
const PROGRESS_BYTES: u64 = 2 << 20;

/// Returns the key of an encoded event of the named feed.
pub(super) type KeyOf = fn(&str, &[u8]) -> Result<Vec<u8>, ReadError>;

/// Positions, each with its encoded events.
pub(super) type Page = Vec<(u64, Vec<Vec<u8>>)>;

/// Consumers share a reader if they agree on all of this.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReaderId {
    origin: Origin,
    table: String,
    routing_key: Option<Vec<u8>>,
    /// The type of the events, if the reader must find their keys.
    keyed_type: Option<TypeId>,
}

pub(super) struct Reader {
    subscribers: Arc<Mutex<Subscribers>>,
    _task: AbortOnDrop,
}

/// Whether more events may have followed `page` when it was read.
pub(super) fn is_full(page: &Page) -> bool {
    page_bytes(page) >= scaled(FEED_PAGE_BYTES)
}

fn page_bytes(page: &Page) -> u64 {
    page.iter().flat_map(|(_, events)| events).map(|event| openraft_tables::event_bytes(event)).sum()
}

/// The task of a reader.
struct Reading {
    source: Arc<dyn Source>,
    key_of: Option<KeyOf>,
    subscribers: Arc<Mutex<Subscribers>>,
    /// The size of the events since the last progress report.
    unreported_bytes: Mutex<u64>,
    has_advanced: Notify,
}

/// The consumers must also learn if the task is dropped with its runtime, or panics in the application's code.
impl Drop for Reading {
    fn drop(&mut self) {
        self.subscribers.lock().end(Some(&shutting_down()));
    }
}

impl Reading {
    async fn run(self, request: FeedRequest) {
        let env = self.source.host().env.clone();
        let ended = tokio::select! {
            biased;
            ended = self.read(request) => ended,
            never = self.report_progress(&env) => match never {},
        };
        self.subscribers.lock().end(ended.err().as_ref());
    }

    /// Returns `Ok` if the reader cannot continue from its position. A consumer that is ahead of it still may.
    async fn read(&self, mut request: FeedRequest) -> Result<(), ReadError> {
        let mut registration = None;
        loop {
            let seen = self.await_watch(&request, &mut registration).await?;
            let answer = match seen {
                Some(_) => self.source.read(&request, seen).await?,
                None => self.source.read_latest(&request).await?,
            };
            let FeedAnswer::Events(page) = answer else { return Ok(()) };
            let has_more = is_full(&page);
            request.after = page.last().map_or(request.after, |(position, _)| *position);
            if self.publish(&request.table, page).is_err() {
                return Ok(());
            }
            if let Some(registration) = &registration
                && !has_more
                && self.source.place_of(&request) == Some(registration.place)
            {
                registration.woken().await;
            }
        }
    }

    /// Registers with the watch of the feed's group, and returns the cursor after which that reports all changes. `None` if the
    /// feed cannot be watched.
    async fn await_watch(
        &self,
        request: &FeedRequest,
        registration: &mut Option<Registration>,
    ) -> Result<Option<LogCursor>, ReadError> {
        loop {
            let place = self.source.place_of(request);
            registration.take_if(|registration| Some(registration.place) != place);
            let Some(place) = place else { return Ok(None) };
            let current = registration.get_or_insert_with(|| Registration::new(&self.source, place, request));
            match current.progress() {
                Progress::Starting => current.woken().await,
                Progress::At(cursor) => return Ok(Some(cursor)),
                Progress::Ended(ReadError::Moved { .. }) => *registration = None,
                Progress::Ended(error) => return Err(error),
            }
        }
    }

    /// Fails if an event cannot be decoded.
    fn publish(&self, table: &str, page: Page) -> Result<(), ReadError> {
        if page.is_empty() {
            self.subscribers.lock().dismiss_those_ahead();
            return Ok(());
        }
        let bytes = page_bytes(&page);
        for (position, encoded_events) in page {
            let mut events = Vec::with_capacity(encoded_events.len());
            for encoded in encoded_events {
                let key = self.key_of.map_or(Ok(Vec::new()), |key_of| key_of(table, &encoded))?;
                events.push(Event { key, encoded: encoded.into() });
            }
            self.subscribers.lock().publish(position, &events);
        }
        if self.key_of.is_some() {
            self.note_progress(bytes);
        }
        Ok(())
    }

    fn note_progress(&self, bytes: u64) {
        let mut unreported_bytes = self.unreported_bytes.lock();
        if *unreported_bytes == 0 {
            self.has_advanced.notify_one();
        }
        *unreported_bytes += bytes;
        if *unreported_bytes >= scaled(PROGRESS_BYTES) {
            *unreported_bytes = 0;
            self.subscribers.lock().report_progress();
        }
    }

    async fn report_progress(&self, env: &Env) -> Infallible {
        loop {
            self.has_advanced.notified().await;
            env.sleep(PROGRESS_DELAY).await;
            if std::mem::take(&mut *self.unreported_bytes.lock()) > 0 {
                self.subscribers.lock().report_progress();
            }
        }
    }
}

impl Reader {
    fn start(source: &Arc<dyn Source>, request: &FeedRequest, key_of: Option<KeyOf>) -> Arc<Self> {
        let subscribers =
            Arc::new(Mutex::new(Subscribers::new(request.after, scaled(MAX_QUEUED_BYTES) as usize)));
        let reading = Reading {
            source: source.clone(),
            key_of,
            subscribers: subscribers.clone(),
            unreported_bytes: Mutex::new(0),
            has_advanced: Notify::new(),
        };
        let task = source.host().env.spawn("feed-reader", reading.run(request.clone()));
        Arc::new(Self { subscribers, _task: AbortOnDrop(task) })
    }
}

/// What a consumer's last step has shown about its position.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum LastRead {
    /// It may be far behind, or invalid. The consumer may only join a reader that has reached it.
    #[default]
    NotToTheEnd,
    /// It was the end of the feed, but the client may have taken long over the events. A new reader may start there.
    ToTheEnd,
    /// It was the end of the feed just now. The consumer may even join a reader that is behind it.
    Empty,
}

/// A consumer's place among the subscribers. The reader runs for as long as it has any.
pub(super) struct Subscription {
    reader: Arc<Reader>,
    id: SubscriberId,
    wake: Arc<Notify>,
    /// The queue has the events after this position.
    pub(super) start: u64,
    /// Whether the feed had an event at `start`.
    pub(super) starts_at_event: bool,
}

impl Subscription {
    /// Subscribes a consumer that is at `request.after`. `None` if it must read on its own first.
    pub(super) fn new(
        source: &Arc<dyn Source>,
        request: &FeedRequest,
        prefix: &Bytes,
        key_of: Option<(TypeId, KeyOf)>,
        last_read: LastRead,
    ) -> Option<Self> {
        let id = ReaderId {
            origin: source.origin(),
            table: request.table.clone(),
            routing_key: request.routing_key.clone(),
            keyed_type: key_of.map(|(keyed_type, _)| keyed_type),
        };
        let mut readers = Followers::on(source.host()).readers.lock();
        let reader = match readers.get(&id) {
            Some(reader) if reader.subscribers.lock().position().is_some() => reader,
            _ if last_read != LastRead::NotToTheEnd => {
                let reader = Reader::start(source, request, key_of.map(|(_, key_of)| key_of));
                readers.insert(id, &reader);
                reader
            }
            _ => return None,
        };
        drop(readers);

        let mut subscribers = reader.subscribers.lock();
        let start = subscribers.position()?;
        if request.after > start && last_read != LastRead::Empty {
            return None;
        }
        let wake = Arc::new(Notify::new());
        let id = subscribers.add(request.after, prefix.clone(), wake.clone());
        let starts_at_event = subscribers.is_at_event();
        drop(subscribers);
        Some(Self { reader, id, wake, start, starts_at_event })
    }

    /// Never returns [`Taken::Nothing`].
    pub(super) async fn take(&self) -> Taken {
        loop {
            let taken = self.reader.subscribers.lock().take(self.id);
            if !matches!(taken, Taken::Nothing) {
                return taken;
            }
            self.wake.notified().await;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.reader.subscribers.lock().remove(self.id);
    }
}
