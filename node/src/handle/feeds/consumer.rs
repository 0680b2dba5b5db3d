//! `Consumer`: the state of one stream, which combines its own reads with what the shared reader queues for it.
//!
//! A consumer that is behind the reader subscribes first, and then reads the difference. In the other order, it might never
//! catch up with a busy feed.

use std::any::TypeId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_adapters::HistoryCut;
use openraft_client::ReadError;

use super::reader::{KeyOf, LastRead, Page, Subscription, is_full};
use super::source::Source;
use super::subscribers::{Delivery, Taken};
use crate::plan::stored::messages::{FeedAnswer, FeedRequest};

/// How long to wait for a reader to notice that its position was lost.
const LOST_READER_PAUSE: Duration = Duration::from_millis(100);

/// A [`Changes`](super::Changes) whose events are still encoded.
pub(super) struct Item {
    pub(super) position: u64,
    pub(super) events: Vec<Bytes>,
    pub(super) part_of: Option<u64>,
}

pub(super) struct Consumer {
    source: Arc<dyn Source>,
    /// All events up to `request.after` are in `ready`, or have been returned.
    request: FeedRequest,
    prefix: Bytes,
    key_of: Option<(TypeId, KeyOf)>,
    max_part_bytes: usize,
    subscription: Option<Subscription>,
    last_read: LastRead,
    ready: VecDeque<Item>,
    /// The error that follows `ready`.
    error: Option<ReadError>,
}

impl Consumer {
    pub(super) fn new(
        source: Arc<dyn Source>,
        request: FeedRequest,
        prefix: Bytes,
        key_of: Option<(TypeId, KeyOf)>,
        max_part_bytes: usize,
    ) -> Self {
        Self {
            source,
            request,
            prefix,
            key_of,
            max_part_bytes,
            subscription: None,
            last_read: LastRead::NotToTheEnd,
            ready: VecDeque::new(),
            error: None,
        }
    }

    pub(super) fn feed_name(&self) -> &str {
        &self.request.table
    }

    pub(super) async fn next(&mut self) -> Result<Item, ReadError> {
        loop {
            if let Some(item) = self.ready.pop_front() {
                return Ok(item);
            }
            if let Some(error) = self.error.take() {
                return Err(error);
            }
            self.error = self.step().await.err();
        }
    }

    async fn step(&mut self) -> Result<(), ReadError> {
        let last_read = std::mem::take(&mut self.last_read);
        if self.subscription.is_none() {
            self.subscription =
                Subscription::new(&self.source, &self.request, &self.prefix, self.key_of, last_read);
        }
        let Some(subscription) = &self.subscription else {
            let page = events_of(self.source.read(&self.request, None).await?)?;
            if page.is_empty() {
                self.last_read = LastRead::Empty;
            } else if !is_full(&page) {
                self.last_read = LastRead::ToTheEnd;
            }
            return self.accept_page(page);
        };
        if self.request.after < subscription.start {
            return self.catch_up(subscription.start, subscription.starts_at_event).await;
        }
        match subscription.take().await {
            Taken::Events(delivery) => self.accept(delivery),
            Taken::Progress(position) => self.pass_to(position),
            Taken::Nothing => {}
            Taken::Dismissed { position, error } => {
                self.subscription = None;
                self.pass_to(position);
                return error.map_or(Ok(()), Err);
            }
        }
        Ok(())
    }

    /// Reads one page of the events up to `start`, where the queue begins.
    async fn catch_up(&mut self, start: u64, starts_at_event: bool) -> Result<(), ReadError> {
        let mut page = events_of(self.source.read_latest(&self.request).await?)?;
        let missing = page.partition_point(|(position, _)| *position <= start);
        if missing > 0 {
            page.truncate(missing);
            return self.accept_page(page);
        }
        if !starts_at_event && self.can_resume_at(start).await? {
            self.pass_to(start);
            return Ok(());
        }
        // The feed no longer has the reader's position, so a history cut has lost it.
        self.subscription = None;
        self.source.host().env.sleep(LOST_READER_PAUSE).await;
        self.accept_page(page)
    }

    async fn can_resume_at(&self, position: u64) -> Result<bool, ReadError> {
        let request = FeedRequest { after: position, ..self.request.clone() };
        Ok(matches!(self.source.read(&request, None).await?, FeedAnswer::Events(_)))
    }

    fn accept_page(&mut self, page: Page) -> Result<(), ReadError> {
        let Some(&(last_position, _)) = page.last() else { return Ok(()) };
        for (position, encoded_events) in page {
            let mut events = Vec::new();
            for encoded in encoded_events {
                if self.wants(&encoded)? {
                    events.push(encoded.into());
                }
            }
            if !events.is_empty() {
                self.accept(Delivery { position, events });
            }
        }
        self.pass_to(last_position);
        Ok(())
    }

    fn wants(&self, encoded: &[u8]) -> Result<bool, ReadError> {
        let Some((_, key_of)) = self.key_of else { return Ok(true) };
        Ok(key_of(&self.request.table, encoded)?.starts_with(&self.prefix))
    }

    fn accept(&mut self, Delivery { position, events }: Delivery) {
        let before = self.request.after;
        assert!(position > before, "position {position} does not follow {before}");
        let mut part = Vec::new();
        let mut part_bytes = 0;
        for event in events {
            if !part.is_empty() && part_bytes + event.len() > self.max_part_bytes {
                let events = std::mem::take(&mut part);
                self.ready.push_back(Item { position: before, events, part_of: Some(position) });
                part_bytes = 0;
            }
            part_bytes += event.len();
            part.push(event);
        }
        self.ready.push_back(Item { position, events: part, part_of: None });
        self.request.after = position;
    }

    /// Advances to `position`, up to which there are no more events for this consumer.
    fn pass_to(&mut self, position: u64) {
        if position <= self.request.after {
            return;
        }
        self.request.after = position;
        if self.key_of.is_some() {
            self.ready.push_back(Item { position, events: Vec::new(), part_of: None });
        }
    }
}

fn events_of(answer: FeedAnswer) -> Result<Page, ReadError> {
    match answer {
        FeedAnswer::Events(page) => Ok(page),
        FeedAnswer::Trimmed(trimmed) => Err(ReadError::FellBehind { trimmed }),
        FeedAnswer::Cut { last_kept, resumed_at } => {
            Err(ReadError::HistoryCut(HistoryCut::new(last_kept, resumed_at)))
        }
    }
}
