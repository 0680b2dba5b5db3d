//! A common limit for the feeds of a group.
//!
//! A command may use only the rows of its own slot, so it cannot make space in other feeds. Instead, the leader
//! [surveys](View::survey_feeds) all feeds, and writes [`FeedTrim`]s that remove the oldest events. A trim names positions, so
//! one that is late, duplicated or from an earlier leader removes nothing else. It is a stored format.

use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use openraft_adapters::system::scaled;
use serde::{Deserialize, Serialize};

use super::feed::{event_bytes, events_after};
use super::feed_head::Head;
use super::{Feed, Slotted};
use crate::error::Error;
use crate::span::{Direction, End, Span};
use crate::stream::invalid;
use crate::table::{Kind, Name, Table, split_key};
use crate::view::View;
use crate::writer::Writer;

/// A trim ends with the position at which it reaches one of these.
const TRIM_EVENTS: u64 = 2_048;
const TRIM_BYTES: u64 = 1 << 20;
/// A survey selects at most this many positions, or as many as there are feeds. That bounds both its memory, and the number
/// of feeds that it reads for each position.
const SURVEY_POSITIONS: usize = 1 << 16;

/// A [`Feed`] or all [`Slotted`] feeds of one name, without the type of their events. Both convert into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AnyFeed(Name<'static>);

impl<E> From<Feed<'static, E>> for AnyFeed {
    /// The feed of one routing key stands for all feeds of its name.
    fn from(feed: Feed<'static, E>) -> Self {
        Self(feed.table.name)
    }
}

impl<E> From<Slotted<Feed<'_, E>>> for AnyFeed {
    fn from(feeds: Slotted<Feed<'_, E>>) -> Self {
        Self(Name(Kind::Slotted, feeds.0))
    }
}

/// The leader's request to remove the oldest events of some feeds.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedTrim(Vec<(FeedAddress, u64)>);

/// The name and the routing key of a feed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FeedAddress {
    name: String,
    routing_key: Option<Vec<u8>>,
}

impl FeedAddress {
    pub(super) fn of(feed: Table<'_>) -> Self {
        Self { name: feed.name.1.to_owned(), routing_key: feed.routing_key().map(<[u8]>::to_vec) }
    }

    pub(super) fn table(&self) -> Table<'_> {
        Table::named(&self.name, self.routing_key.as_deref())
    }

    fn bytes(&self) -> u64 {
        (self.name.len() + self.routing_key.as_ref().map_or(0, Vec::len)) as u64
    }
}

#[doc(hidden)]
#[derive(Debug)]
pub struct FeedSurvey {
    /// The size of all events, once the trims have been applied.
    pub remaining_bytes: u64,
    pub trims: Vec<FeedTrim>,
}

/// The events that one command has emitted to one feed. Older ones sort first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Emitted {
    position: u64,
    feed: Arc<FeedAddress>,
    events: u64,
    bytes: u64,
}

/// The oldest of the events that were offered to it, as far as they are needed to free `goal_bytes`.
struct Oldest {
    goal_bytes: u64,
    max_positions: usize,
    selected: BinaryHeap<Emitted>,
    bytes: u64,
}

impl Oldest {
    fn wants(&self, position: u64) -> bool {
        let is_full = self.bytes >= self.goal_bytes || self.selected.len() >= self.max_positions;
        !is_full || self.selected.peek().is_some_and(|newest| position < newest.position)
    }

    fn add(&mut self, emitted: Emitted) {
        self.bytes += emitted.bytes;
        self.selected.push(emitted);
        while let Some(newest) = self.selected.peek()
            && (self.bytes - newest.bytes >= self.goal_bytes || self.selected.len() > self.max_positions)
        {
            self.bytes -= newest.bytes;
            self.selected.pop();
        }
    }

    /// Reads the events of `feed` until they are too new.
    fn offer(&mut self, tables: &View, feed: Table<'_>, head: &Head) -> Result<(), Error> {
        let address = Arc::new(FeedAddress::of(feed));
        let mut current: Option<Emitted> = None;
        for event in events_after(tables, feed, head.trimmed) {
            let (position, event) = event?;
            if let Some(complete) = current.take_if(|emitted| emitted.position != position) {
                self.add(complete);
            }
            if current.is_none() && !self.wants(position) {
                break;
            }
            let emitted = current.get_or_insert_with(|| Emitted {
                position,
                feed: address.clone(),
                events: 0,
                bytes: 0,
            });
            emitted.events += 1;
            emitted.bytes += event_bytes(&event);
        }
        if let Some(complete) = current {
            self.add(complete);
        }
        Ok(())
    }

    fn into_trims(self) -> Vec<FeedTrim> {
        let mut trims = Vec::new();
        let mut through = BTreeMap::<FeedAddress, u64>::new();
        let mut events = 0;
        let mut bytes = 0;
        for emitted in self.selected.into_sorted_vec() {
            through.insert(FeedAddress::clone(&emitted.feed), emitted.position);
            events += emitted.events;
            bytes += emitted.bytes + emitted.feed.bytes();
            if events >= scaled(TRIM_EVENTS) || bytes >= scaled(TRIM_BYTES) {
                trims.push(FeedTrim(std::mem::take(&mut through).into_iter().collect()));
                events = 0;
                bytes = 0;
            }
        }
        if !through.is_empty() {
            trims.push(FeedTrim(through.into_iter().collect()));
        }
        trims
    }
}

/// Calls `visit` for each of the `feeds` that has a head, in the slots that `tables` serves.
fn for_each_feed(
    tables: &View,
    feeds: &[AnyFeed],
    mut visit: impl FnMut(Table<'_>, &Head) -> Result<(), Error>,
) -> Result<(), Error> {
    for AnyFeed(name) in feeds {
        let mut unvisited = Span::ALL;
        while let Some(row) = tables.0.scan(*name, unvisited, Direction::Up).next().transpose()? {
            let mut routing_key = None;
            if name.0 == Kind::Slotted {
                let (key, _) = split_key(row.key()).ok_or_else(|| invalid("a feed has no routing key"))?;
                routing_key = Some(key);
            }
            let feed = Table::named(name.1, routing_key);
            if tables.serves(feed.slot())
                && let Some(head) = Head::stored(tables, feed)?
            {
                visit(feed, &head)?;
            }
            let End::Before(next_feed) = Span::of(feed, (Vec::new(), None)).end else { break };
            unvisited = Span { from: next_feed, end: End::Never };
        }
    }
    Ok(())
}

#[doc(hidden)]
impl View {
    /// How many bytes of events were emitted since the store was opened. This differs between replicas.
    pub fn emitted_event_bytes(&self) -> u64 {
        self.0.emitted_event_bytes
    }

    /// Reads the head of every feed. If their events exceed `limit_bytes`, it plans to trim them to seven eighths of that.
    ///
    /// # Errors
    /// If a read fails.
    pub fn survey_feeds(&self, feeds: &[AnyFeed], limit_bytes: u64) -> Result<FeedSurvey, Error> {
        let mut feed_count = 0;
        let mut total_bytes = 0;
        for_each_feed(self, feeds, |_, head| {
            feed_count += 1;
            total_bytes += head.bytes;
            Ok(())
        })?;
        if total_bytes <= limit_bytes {
            return Ok(FeedSurvey { remaining_bytes: total_bytes, trims: Vec::new() });
        }

        let mut oldest = Oldest {
            goal_bytes: total_bytes - limit_bytes / 8 * 7,
            max_positions: SURVEY_POSITIONS.max(feed_count),
            selected: BinaryHeap::new(),
            bytes: 0,
        };
        for_each_feed(self, feeds, |feed, head| match head.bytes {
            0 => Ok(()),
            _ => oldest.offer(self, feed, head),
        })?;
        Ok(FeedSurvey {
            remaining_bytes: total_bytes.saturating_sub(oldest.bytes),
            trims: oldest.into_trims(),
        })
    }
}

#[doc(hidden)]
impl Writer {
    /// Applies `trim` to the feeds in the slots of the running [command](Self::command).
    ///
    /// # Errors
    /// If a read fails.
    pub fn trim_feeds(&mut self, trim: &FeedTrim) -> Result<(), Error> {
        for (address, through) in &trim.0 {
            let feed = address.table();
            if !self.serves(feed.slot()) {
                continue;
            }
            let Some(mut head) = Head::stored(self, feed)? else { continue };
            head.delete_events_through(self, feed, *through)?;
            head.store(self, feed)?;
        }
        Ok(())
    }
}

#[test]
fn a_survey_that_may_not_select_enough_positions_selects_the_oldest() {
    let mut oldest = Oldest { goal_bytes: 1_000, max_positions: 2, selected: BinaryHeap::new(), bytes: 0 };
    let feed = Arc::new(FeedAddress::of(Table::new("feed")));
    for position in [5, 9, 7, 2] {
        assert!(oldest.wants(position));
        oldest.add(Emitted { position, feed: feed.clone(), events: 1, bytes: 20 });
    }
    assert!(!oldest.wants(6));
    assert_eq!(oldest.bytes, 40);
    assert_eq!(oldest.into_trims(), [FeedTrim(vec![(FeedAddress::clone(&feed), 5)])]);
}
