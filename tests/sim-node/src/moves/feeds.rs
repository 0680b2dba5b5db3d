//! Deadlines and change feeds. Each write emits events and renews or cancels its key's deadline, and consumers follow the busiest keys.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::tables::{Deadlines, Feed, Slotted, Tick, Writer};
use openraft_node::{Changes, KeyedEvent, ReadError, StateError};
use serde::{Deserialize, Serialize};

use super::users::{self, HOT_KEYS, Way};
use super::{Checked, Scene};
use crate::ask::ask;
use crate::excuses::Waiver;
use crate::meetings::Event;
use crate::scene::{Running, SECOND};

/// What has happened to each register.
pub const CHANGES: Slotted<Feed<Change>> = Slotted::new("changes");
/// The key is the name of the write.
const DEADLINES: Slotted<Deadlines<u64>> = Slotted::new("deadlines");
/// How long a leader holds deadlines after a history cut.
const DEADLINE_HOLD: Duration = Duration::from_mins(5);

/// An event in [`CHANGES`], with the name of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// The write was applied.
    Written(u64),
    /// Its deadline has passed before the next write.
    Expired(u64),
    /// One of the further events of a write, which are numbered from 0.
    Detail(u16),
}

impl KeyedEvent for Change {
    fn key(&self) -> &[u8] {
        match self {
            Self::Written(_) => b"write/first",
            Self::Detail(_) => b"write/detail",
            Self::Expired(_) => b"expiry",
        }
    }
}

/// What a write does besides setting its register.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Timing {
    /// Without one, the key has no deadline afterwards.
    pub ttl: Option<Duration>,
    /// The new limit of the key's feed, in bytes.
    pub feed_limit: Option<u64>,
    /// How many [`Change::Detail`]s follow its first event.
    pub details: u16,
    /// Whether it deletes the key's feed, and so its own events too.
    pub deletes_feed: bool,
}

impl Timing {
    /// `previous` is the name of the key's last write.
    pub(super) fn apply(
        self,
        tables: &mut Writer,
        key: &str,
        name: u64,
        previous: Option<u64>,
    ) -> Result<(), StateError> {
        previous.map_or(Ok(()), |previous| DEADLINES.of(key).cancel(tables, previous))?;
        self.ttl.map_or(Ok(()), |ttl| DEADLINES.of(key).set(tables, name, ttl))?;
        self.feed_limit.map_or(Ok(()), |bytes| CHANGES.of(key).set_limit(tables, bytes))?;
        for event in events_of(name, self.details) {
            CHANGES.of(key).emit(tables, &event)?;
        }
        if self.deletes_feed {
            CHANGES.of(key).delete(tables)?;
        }
        Ok(())
    }
}

fn events_of(name: u64, details: u16) -> impl Iterator<Item = Change> {
    std::iter::once(Change::Written(name)).chain((0..details).map(Change::Detail))
}

pub(super) fn expire(tables: &mut Writer, tick: &Tick) -> Result<(), StateError> {
    Ok(DEADLINES
        .expire(tables, tick, |tables, key, name| CHANGES.of(key).emit(tables, &Change::Expired(name)))?)
}

#[derive(Default)]
pub(super) struct Consumers {
    /// It is drawn with the first write.
    shape: Option<Shape>,
    /// For each write: when it was sent, and what it does.
    writes: BTreeMap<u64, (Duration, Timing)>,
    /// How far the consumer of each key has read.
    cursors: BTreeMap<String, Cursor>,
}

/// How the writes of one run use their feeds.
#[derive(Clone, Copy, Debug)]
struct Shape {
    /// For the followed keys. A few dozen writes with the highest value fill a page.
    max_details: u64,
    /// The highest limit that writes set, if they set any. The lowest leaves only one write's events.
    max_limit_bytes: Option<u64>,
}

impl Shape {
    fn draw(scene: &Scene) -> Self {
        let max_details = [0, 3, 150][scene.below(3) as usize];
        let max_limit_bytes = [None, Some(100), Some(3_000)][scene.below(3) as usize];
        Self { max_details, max_limit_bytes }
    }
}

/// Where a consumer resumes.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    position: u64,
    /// The event that begins that position. It is unknown where the consumer has started over.
    event: Option<Change>,
    /// The name and the version of the last write that it has seen since it last started over.
    write: Option<(u64, u64)>,
}

/// What the write `name` does with the deadline and the feed of `key`, in a run with feeds.
pub(super) fn draw_timing(scene: &Scene, key: &str, name: u64) -> Option<Timing> {
    if !scene.moves().has_feeds {
        return None;
    }
    let shape = *scene.consumers().shape.get_or_insert_with(|| Shape::draw(scene));
    let mut timing = Timing::default();
    if scene.chance.one_in(2) {
        timing.ttl = Some(scene.millis(0, 6_000));
    }
    if let Some(max_bytes) = shape.max_limit_bytes
        && scene.chance.one_in(4)
    {
        timing.feed_limit = Some(scene.below(max_bytes));
    }
    timing.deletes_feed = scene.moves().limits_feeds && scene.chance.one_in(16);
    if followed_keys(scene).iter().any(|followed| followed == key) {
        timing.details = scene.below(shape.max_details + 1) as u16;
    }
    scene.consumers().writes.insert(name, (scene.now(), timing));
    Some(timing)
}

/// When the write `name` was sent, and what it does.
fn timing_of(scene: &Scene, name: u64) -> Result<(Duration, Timing), String> {
    let sent = scene.consumers().writes.get(&name).copied();
    sent.ok_or_else(|| format!("has an event of the write {name}, which nobody has sent"))
}

fn followed_keys(scene: &Scene) -> Vec<String> {
    users::planned_keys().into_iter().take(if scene.moves().has_feeds { HOT_KEYS / 2 } else { 0 }).collect()
}

pub(super) fn start(scene: &Scene) -> Vec<Running> {
    let consume = async |scene: Scene, key: String| {
        loop {
            match read_on(&scene, &key).await {
                // The consumer sometimes pauses, so that it falls behind or gets full pages.
                Ok(Ok(())) if scene.chance.one_in(8) => sleep(scene.millis(2_000, 20_000)).await,
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    scene.fail(format!("the feed of {key} ends although nothing was lost: {error}"))
                }
                Err(_) => sleep(SECOND / 2).await,
            }
        }
    };
    followed_keys(scene).into_iter().map(|key| scene.begin(consume(scene.clone(), key))).collect()
}

/// Follows the feed of `key` on some node for a few events, and checks them. The inner error is a history cut.
async fn read_on(scene: &Scene, key: &str) -> Result<Result<(), ReadError>, String> {
    let mut cursor = cursor_of(scene, key);
    let mut seen = Vec::new();
    let mut end = Ok(());
    for item in next_items(scene, key, cursor.position).await? {
        match item {
            Ok(changes) => seen.push(changes),
            Err(error) => end = Err(error),
        }
    }
    if !seen.is_empty() {
        let writes = users::read(scene, Way::Node(scene.any_member()), key).await?.writes;
        for changes in &seen {
            let checked = advance(scene, &mut cursor, changes, &writes);
            scene.require(
                checked.map_err(|what| format!("the feed of {key} {what}; its writes are {writes:?}")),
            );
        }
        scene.consumers().cursors.insert(key.to_owned(), cursor);
        scene.count(Event::FollowedFeed, 0);
    }
    match end {
        Ok(()) | Err(ReadError::HistoryCut(_)) => Ok(end),
        Err(ReadError::FellBehind { trimmed }) => {
            skip_trimmed(scene, key, cursor, trimmed);
            Ok(Ok(()))
        }
        Err(error) => Err(error.to_string()),
    }
}

/// The consumer continues with the oldest event that is left. That must be necessary.
fn skip_trimmed(scene: &Scene, key: &str, cursor: Cursor, trimmed: u64) {
    let has_limits = scene.moves().limits_feeds
        || scene.consumers().shape.is_some_and(|shape| shape.max_limit_bytes.is_some());
    if !has_limits || trimmed <= cursor.position {
        scene.fail(format!(
            "the feed of {key} is trimmed up to {trimmed} without cause, or before {cursor:?}"
        ));
    }
    scene.tell(format_args!("the consumer of {key} falls behind, and skips to {trimmed}"));
    scene.consumers().cursors.insert(key.to_owned(), Cursor { position: trimmed, ..Cursor::default() });
}

fn cursor_of(scene: &Scene, key: &str) -> Cursor {
    scene.consumers().cursors.get(key).copied().unwrap_or_default()
}

/// The items that some node delivers at once, after it has waited a while for the first.
async fn next_items(
    scene: &Scene,
    key: &str,
    after: u64,
) -> Result<Vec<Result<Changes<Change>, ReadError>>, String> {
    let key = key.to_owned();
    let patience = scene.millis(500, 8_000);
    let follow = async move |node: openraft_node::Node<super::State>| {
        let env = Env::tokio();
        let chunks = node.follow(CHANGES.of(&key), after).ready_chunks(1_000).take_until(env.sleep(patience));
        Ok::<_, String>(Box::pin(chunks).next().await.unwrap_or_default())
    };
    ask(&scene.cluster, scene.any_member(), follow).await
}

/// Checks that `changes` directly follow `cursor`, and moves it there. `writes` are the names and versions in the key's register.
fn advance(scene: &Scene, cursor: &mut Cursor, changes: &Changes<Change>, writes: &[(u64, u64)]) -> Checked {
    let position = changes.position;
    if position <= cursor.position {
        return Err(format!("has {changes:?} after {cursor:?}"));
    }
    let next_write = next_write(scene, cursor, changes, writes)?;
    match changes.events[..] {
        [Change::Written(name), ..] => {
            let (_, timing) = timing_of(scene, name)?;
            if !changes.events.iter().copied().eq(events_of(name, timing.details)) {
                return Err(format!("has {changes:?} for a write with {timing:?}"));
            }
            let Some((_, version)) = next_write.filter(|(next, _)| *next == name) else {
                return Err(format!("has the write {name} after {cursor:?}, instead of {next_write:?}"));
            };
            let is_renumbered = position > version && scene.record().precedes_a_recovery(name);
            if position != version && !is_renumbered {
                return Err(format!(
                    "has the write {name} at {position}, instead of at its version {version}"
                ));
            }
            cursor.write = Some((name, version));
        }
        [Change::Expired(name)] => check_expiry(scene, cursor, name, position, next_write)?,
        _ => return Err(format!("has {changes:?}, which no command emits")),
    }
    cursor.position = position;
    cursor.event = Some(changes.events[0]);
    Ok(())
}

/// The write that a consumer at `cursor` must see next, if the register has one.
fn next_write(
    scene: &Scene,
    cursor: &Cursor,
    changes: &Changes<Change>,
    writes: &[(u64, u64)],
) -> Result<Option<(u64, u64)>, String> {
    let Some(last) = cursor.write else {
        // The consumer has only a position. The version of a renumbered write does not show on which side of that it is.
        let is_renumbered =
            |name| changes.events[0] == Change::Written(name) && scene.record().precedes_a_recovery(name);
        return Ok(writes
            .iter()
            .copied()
            .find(|(name, version)| *version > cursor.position || is_renumbered(*name)));
    };
    match writes.iter().position(|write| *write == last) {
        Some(place) => Ok(writes.get(place + 1).copied()),
        None => Err(format!("continues after {cursor:?}, although that write is lost")),
    }
}

/// An expiry directly follows its write, and is not early. Clocks run up to a tenth too fast.
fn check_expiry(
    scene: &Scene,
    cursor: &Cursor,
    name: u64,
    position: u64,
    next_write: Option<(u64, u64)>,
) -> Checked {
    let has_skipped_the_write = cursor.event.is_none() && cursor.position > 0;
    if cursor.event != Some(Change::Written(name)) && !has_skipped_the_write {
        return Err(format!("has the expiry of the write {name} after {cursor:?}"));
    }
    let skipped = next_write
        .filter(|(next, version)| *version <= position && !scene.record().precedes_a_recovery(*next));
    if let Some(skipped) = skipped {
        return Err(format!("has an expiry at {position}, and not the write {skipped:?} before it"));
    }
    let (sent, timing) = timing_of(scene, name)?;
    let is_due = timing.ttl.is_some_and(|ttl| (scene.now() - sent).mul_f64(1.11) >= ttl);
    if !is_due {
        return Err(format!(
            "has the expiry of the write {name} at {:?}, sent at {sent:?} with {timing:?}",
            scene.now()
        ));
    }
    if timing.ttl.is_some_and(|ttl| scene.now() - sent < ttl) {
        scene.waive(Waiver::ExpiryWithinDrift);
    }
    scene.count(Event::Expiry, 0);
    Ok(())
}

/// Each consumer resumes where it was, also after a cut, and sees the last write of its key and that write's expiry.
pub(super) async fn check(scene: &Scene) {
    for key in followed_keys(scene) {
        let read = || users::read(scene, Way::Node(scene.any_member()), &key);
        let writes = scene.until("reading a register", read).await.writes;
        let cursor = cursor_of(scene, &key);
        let has_seen_a_lost_write = cursor.write.is_some_and(|write| !writes.contains(&write));
        if has_seen_a_lost_write {
            let told = scene.until("resuming a feed", || read_on(scene, &key)).await;
            if !matches!(told, Err(ReadError::HistoryCut(_))) {
                scene.fail(format!(
                    "the consumer of {key} has seen a lost write, {cursor:?}, and gets {told:?}"
                ));
            }
        }
        let last_write = writes.last().copied();
        let is_at_the_end = || read_towards(scene, &key, cursor.position, has_seen_a_lost_write, last_write);
        let mut patience = 90 * SECOND;
        if scene.census().has_ended && matches!(last_event(scene, last_write), Some(Change::Expired(_))) {
            // After a restore or recovery, the deadlines of a group stand still if no client happens to write to it.
            patience += DEADLINE_HOLD;
        }
        scene.require(scene.within(patience, "following a feed to its end", is_at_the_end).await);
    }
}

/// The event with which a feed ends, once the deadline of its `last_write` has passed.
fn last_event(scene: &Scene, last_write: Option<(u64, u64)>) -> Option<Change> {
    let (name, _) = last_write?;
    match timing_of(scene, name) {
        Ok((_, Timing { ttl: Some(_), .. })) => Some(Change::Expired(name)),
        _ => Some(Change::Written(name)),
    }
}

/// Reads on, and succeeds once the consumer of `key` has seen the last event of `last_write`. Only its `old_position` may be in a
/// history cut.
async fn read_towards(
    scene: &Scene,
    key: &str,
    old_position: u64,
    has_seen_a_lost_write: bool,
    last_write: Option<(u64, u64)>,
) -> Checked {
    if let Err(error) = read_on(scene, key).await? {
        let may_be_cut = scene.census().has_ended && cursor_of(scene, key).position == old_position;
        if !may_be_cut || !matches!(error, ReadError::HistoryCut(_)) {
            scene.fail(format!("the feed of {key} ends: {error}"));
        }
        if !has_seen_a_lost_write {
            scene.waive(Waiver::CutWithoutLoss);
        }
        scene.consumers().cursors.remove(key);
        scene.count(Event::CutFeed, 0);
    }
    let end = last_event(scene, last_write);
    let Cursor { position, event: last, .. } = cursor_of(scene, key);
    // Unlike a feed's own limit, a deletion or the common limit can remove the newest events.
    let has_fallen_behind_it = last.is_none() && last_write.is_some_and(|(_, version)| position >= version);
    if last != end && !(scene.moves().limits_feeds && has_fallen_behind_it) {
        return Err(format!("the feed of {key} ends with {last:?}, and not with {end:?}"));
    }
    Ok(())
}
