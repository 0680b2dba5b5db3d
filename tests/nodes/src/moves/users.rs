//! The clients, which write, read and list.

use std::collections::BTreeMap;

use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use openraft_adapters::simulation::sleep;
use openraft_node::{Client, Consistency, Listing, SlotMap, WriteError, slot_of};

use super::registers::{Done, LISTED, Register, Set, WithoutKeys, numbers};
use super::site::{Site, State};
use super::{Checked, SECOND};
use crate::meetings::Event;

pub(super) const KEYS: u64 = 200;
/// Half of the calls are for so many keys, so that clients meet.
pub(super) const HOT_KEYS: u64 = 16;
const BALLAST_BYTES: u64 = 400;

pub(super) fn key_of(number: u64) -> String {
    format!("key {number}")
}

/// Does `work` with every key, several at a time.
pub(super) async fn with_each_key(work: impl AsyncFn(String) -> Checked) -> Checked {
    stream::iter(0..KEYS).map(Ok).try_for_each_concurrent(20, |number| work(key_of(number))).await
}

/// How a call reaches the cluster.
#[derive(Clone, Copy)]
pub(super) enum Way<'a> {
    Client(&'a Client<State>),
    /// The caller names the key.
    Named(&'a Client<WithoutKeys>),
    /// The caller names a group that has had the key.
    Group(&'a Client<State>, &'a SlotMap),
    Node,
}

/// Writes, and notes the outcome.
pub(super) async fn write(
    site: &Site,
    user: u64,
    way: Way<'_>,
    key: &str,
    has_condition: bool,
) -> Result<Done, WriteError> {
    let set = site.record.borrow_mut().begin_write(user, key, has_condition);
    let sent = Set { ballast: site.below(BALLAST_BYTES) as usize, ..set.clone() };
    let result = match way {
        Way::Client(client) => Box::pin(client.write(sent)).await,
        Way::Named(client) => Box::pin(client.key(key).write(sent)).await,
        Way::Group(client, slots) => {
            Box::pin(client.group(slots.group_of(slot_of(key.as_bytes()))).write(sent)).await
        }
        Way::Node => {
            let written = site.ask(async move |node| Ok::<_, String>(node.write(sent).await)).await;
            written.unwrap_or_else(|reason| Err(WriteError::OutcomeUnknown { reason }))
        }
    };
    site.record.borrow_mut().end_write(&set, &result);
    match result {
        Ok(_) => site.count(Event::Acknowledgement),
        Err(WriteError::OutcomeUnknown { .. }) => site.count(Event::UnknownOutcome),
        Err(WriteError::Moved { .. }) => site.count(Event::FormerOwner),
        Err(_) => {}
    }
    result
}

pub(super) async fn read(site: &Site, way: Way<'_>, key: &str) -> Result<Register, String> {
    let (query, fresh) = (Some(key.to_owned()), Consistency::Linearizable);
    let result = match way {
        Way::Client(client) => Box::pin(client.read(query, fresh)).await,
        Way::Named(client) => Box::pin(client.key(key).read(query, fresh)).await,
        Way::Group(client, slots) => {
            Box::pin(client.group(slots.group_of(slot_of(key.as_bytes()))).read(query, fresh)).await
        }
        Way::Node => return site.ask(async move |node| node.read(query, fresh).await).await,
    };
    result.map_err(|error| error.to_string())
}

/// Writes to `key` until that is acknowledged.
pub(super) async fn set(site: &Site, client: &Client<State>, key: &str) -> Checked {
    let attempt = async || {
        write(site, 0, Way::Client(client), key, false).await.map(drop).map_err(|error| error.to_string())
    };
    site.until(&format!("writing to {key}"), attempt).await
}

/// Writes to many keys at once. The record has the outcomes.
pub(super) async fn write_many(site: &Site, client: &Client<State>) {
    let one = async |user| write(site, user, Way::Client(client), &key_of(site.below(KEYS)), false).await;
    join_all((100..124).map(one)).await;
}

/// Runs one client. Returns only after a violation.
pub(super) async fn work(site: &Site, user: u64) -> Checked {
    // An impatient one gives up while a fault lasts.
    let within = if user.is_multiple_of(2) { site.millis(2_000, 4_000) } else { 15 * SECOND };
    let (keyed, keyless) = (site.connect::<State>(within), site.connect::<WithoutKeys>(within));
    let mut slots = site.slots().await?;
    loop {
        if let Some(Ok(plan)) = site.chance.one_in(12).then(|| site.plan()) {
            slots = plan.slots;
        }
        sleep(site.millis(1, 500)).await;
        let key = key_of(site.below(if site.chance.one_in(2) { HOT_KEYS } else { KEYS }));
        let way = match site.below(7) {
            0 | 1 => Way::Client(keyed.get()),
            2 | 3 => Way::Named(keyless.get()),
            4 | 5 => Way::Node,
            _ => Way::Group(keyed.get(), &slots),
        };
        if site.chance.one_in(3) {
            let at = site.record.borrow_mut().begin_read(user, &key);
            let register = read(site, way, &key).await.ok();
            site.record.borrow_mut().end_read(at, register.as_ref())?;
        } else {
            // The record has the outcome.
            let _ = write(site, user, way, &key, site.chance.one_in(3)).await;
        }
    }
}

/// Lists all registers, with pauses in which slots move. Each key must be there once, and each row counts as a read.
pub(super) async fn list(site: &Site, client: &Client<State>) -> Checked {
    let mut counts: BTreeMap<String, u32> = (0..KEYS).map(|number| (key_of(number), 0)).collect();
    let mut next = Some(Listing::of(LISTED).at_most(10 + site.below(60) as u32));
    while let Some(listing) = next {
        let fetch = async || {
            if site.chance.one_in(2) {
                return client.list(&listing).await.map_err(|error| error.to_string());
            }
            let listing = listing.clone();
            site.ask(async move |node| node.list(&listing).await).await
        };
        let begun = site.instant();
        let page = site.until("a page of a listing", fetch).await?;
        for row in &page.rows {
            let key = String::from_utf8_lossy(&row.routing_key).into_owned();
            *counts.get_mut(&key).ok_or_else(|| format!("a listing has {key}, which nobody wrote"))? += 1;
            site.record.borrow_mut().note_listed(begun, &key, numbers(&row.value).first().copied());
        }
        next = page.next;
        sleep(site.millis(0, 400)).await;
    }
    match counts.iter().find(|(_, count)| **count != 1) {
        Some((key, count)) => Err(format!("a listing has {key} {count} times")),
        None => Ok(()),
    }
}

/// Returns only after a violation.
pub(super) async fn keep_listing(site: &Site) -> Checked {
    let client = site.connect::<State>(5 * SECOND);
    loop {
        list(site, client.get()).await?;
    }
}
