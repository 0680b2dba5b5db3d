//! Deleted feeds, and the common limit of all feeds.

use std::collections::BTreeMap;

use openraft_adapters::slots::{SlotSet, slot_of};
use openraft_tables::{Error, Feed, FeedPage, FeedTrim, Slotted, Writer, feed_id};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::seeds;
use crate::typed::Replica;

const PLAIN: Feed<String> = Feed::new("plain");
const FEEDS: Slotted<Feed<String>> = Slotted::new("feeds");

type Command<'a> = &'a dyn Fn(&mut Writer) -> Result<(), Error>;

/// The positions after `after`, or the trimmed one.
fn positions(replica: &Replica, feed: Feed<'_, String>, after: u64) -> Result<Vec<u64>, u64> {
    match replica.0.view().feed_page(feed.address(), after, u64::MAX).unwrap() {
        FeedPage::Events(page) => Ok(page.into_iter().map(|(position, _)| position).collect()),
        FeedPage::Trimmed(position) => Err(position),
    }
}

/// Emits an event that counts as `bytes`, which must be from 13 to 140.
fn emit(tables: &mut Writer, feed: Feed<'_, String>, bytes: usize) -> Result<(), Error> {
    feed.emit(tables, &"x".repeat(bytes - 13))
}

fn data_bytes(replica: &Replica) -> u64 {
    replica.0.sync().unwrap();
    replica.0.view().sizes().data
}

fn survey(replica: &Replica, limit_bytes: u64) -> (u64, Vec<FeedTrim>) {
    let survey = replica.0.view().survey_feeds(&[PLAIN.into(), FEEDS.into()], limit_bytes).unwrap();
    (survey.remaining_bytes, survey.trims)
}

/// Routing keys that share a slot.
fn neighbours() -> impl Iterator<Item = String> {
    (0..).map(|number| format!("key {number}")).filter(|key| slot_of(key.as_bytes()) == 7)
}

#[test]
fn consumers_of_a_deleted_feed_fall_behind_even_if_it_is_created_again() {
    for feed in [PLAIN, FEEDS.of("dir")] {
        // The larger feed is deleted as a range.
        for events in [1, 200] {
            let mut replica = Replica::new();
            replica.run(|tables| (0..events).try_for_each(|_| emit(tables, feed, 100)));
            replica.run(|tables| {
                emit(tables, feed, 20)?;
                feed.delete(tables)?;
                emit(tables, feed, 20)
            });
            assert_eq!([0, 1, 2].map(|after| positions(&replica, feed, after)), [Err(2), Err(2), Ok(vec![])]);
            assert_eq!(feed.position(&replica.0.view()).unwrap(), 2);
            assert!(data_bytes(&replica) < 30);

            replica.run(|tables| emit(tables, feed, 20));
            assert_eq!([1, 2].map(|after| positions(&replica, feed, after)), [Err(2), Ok(vec![3])]);
            assert_eq!(survey(&replica, u64::MAX).0, 20);
        }
    }
}

#[test]
fn the_deleted_feeds_of_a_slot_leave_one_row_and_do_not_disturb_a_feed_that_has_rows() {
    let mut replica = Replica::new();
    let keys: Vec<_> = neighbours().take(4).collect();
    let kept = FEEDS.of(&keys[0]);
    replica.run(|tables| emit(tables, kept, 20));
    let mut sizes = Vec::new();
    for key in &keys[1..] {
        replica.run(|tables| emit(tables, FEEDS.of(key), 100));
        replica.run(|tables| FEEDS.of(key).delete(tables));
        sizes.push(data_bytes(&replica));
    }
    assert_eq!(sizes, [sizes[0]; 3]);
    assert_eq!(positions(&replica, kept, 0), Ok(vec![1]));
    assert_eq!(positions(&replica, FEEDS.of("another slot"), 0), Ok(vec![]));
}

#[test]
fn the_consumers_of_an_empty_feed_are_woken_if_a_deletion_in_its_slot_takes_its_first_event() {
    let keys: Vec<_> = neighbours().take(2).collect();
    let mut replica = Replica::new();
    replica.run(|tables| {
        FEEDS.of(&keys[0]).delete(tables)?;
        emit(tables, FEEDS.of(&keys[1]), 20)?;
        assert!(tables.take_changed_feeds().contains(&feed_id("feeds", Some(keys[1].as_bytes()))));
        Ok(())
    });
    assert_eq!(positions(&replica, FEEDS.of(&keys[1]), 0), Err(1));
}

#[test]
fn a_deletion_outside_a_command_does_nothing_because_no_consumer_could_be_told() {
    let mut replica = Replica::new();
    replica.run(|tables| emit(tables, PLAIN, 20));
    replica.0.write(|tables| PLAIN.delete(tables)).unwrap();
    assert_eq!(positions(&replica, PLAIN, 0), Ok(vec![1]));
}

#[test]
fn a_recovery_renumbers_a_deletion_and_the_feeds_that_begin_at_it() {
    let keys: Vec<_> = neighbours().take(4).collect();
    let [deleted, recreated, limited, untouched] = [0, 1, 2, 3].map(|index| FEEDS.of(&keys[index]));
    let mut replica = Replica::new();
    replica.run(|tables| emit(tables, recreated, 20));
    let commands: [Command<'_>; 5] = [
        &|tables| recreated.delete(tables),
        &|tables| emit(tables, recreated, 20),
        &|tables| limited.set_limit(tables, 1_000),
        &|tables| deleted.delete(tables),
        &|tables| PLAIN.delete(tables),
    ];
    for command in commands {
        replica.run(|tables| {
            tables.mark_events(tables.version());
            command(tables)
        });
    }

    replica.0.write(|tables| tables.renumber_events(&SlotSet::default(), |index| Some(index + 100))).unwrap();

    let view = replica.0.view();
    for (feed, old, last) in
        [(deleted, 5, 105), (untouched, 5, 105), (recreated, 2, 103), (limited, 2, 102), (PLAIN, 6, 106)]
    {
        assert!(!view.feed_has(feed.address(), old).unwrap());
        assert_eq!(positions(&replica, feed, old), Err(old + 100));
        assert_eq!(feed.position(&view).unwrap(), last);
    }
}

#[test]
fn trims_remove_exactly_the_oldest_events_and_do_no_harm_if_they_are_repeated() {
    let keys: Vec<_> = (0..12).map(|number| "k".repeat(number * 15)).collect();
    let feeds: Vec<_> = keys.iter().map(|key| FEEDS.of(key)).chain([PLAIN]).collect();
    for seed in seeds(0..6) {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut replica = Replica::new();
        // For each position, the index of its feed and its size.
        let mut model = BTreeMap::<u64, (usize, u64)>::new();
        let mut earlier_trims = Vec::new();
        for _ in 0..8 {
            for _ in 0..rng.random_range(0..40) {
                let index = rng.random_range(0..feeds.len());
                let events = if rng.random_ratio(1, 20) { 1_500 } else { rng.random_range(1..4) };
                let bytes = rng.random_range(13..=140);
                replica.run(|tables| (0..events).try_for_each(|_| emit(tables, feeds[index], bytes)));
                model.insert(replica.1, (index, (events * bytes) as u64));
            }
            let mut total: u64 = model.values().map(|(_, bytes)| bytes).sum();
            let limit = rng.random_range(0..=total * 3 / 2);
            if total > limit {
                while total > limit / 8 * 7 {
                    let (_, (_, bytes)) = model.pop_first().unwrap();
                    total -= bytes;
                }
            }

            let (remaining_bytes, trims) = survey(&replica, limit);
            for trim in trims.iter().chain(&earlier_trims) {
                replica.0.write(|tables| tables.trim_feeds(trim)).unwrap();
            }
            earlier_trims = trims;

            assert_eq!([remaining_bytes, survey(&replica, u64::MAX).0], [total; 2], "seed {seed}");
            for (index, feed) in feeds.iter().enumerate() {
                let kept = model.iter().filter(|(_, (of_feed, _))| *of_feed == index);
                let start = positions(&replica, *feed, 0).err().unwrap_or(0);
                let expected = kept.map(|(position, _)| *position).collect();
                assert_eq!(positions(&replica, *feed, start), Ok(expected), "seed {seed}");
            }
        }
    }
}

#[test]
fn views_count_the_emitted_bytes_across_flushes() {
    let mut replica = Replica::new();
    for expected in [20, 40] {
        replica.run(|tables| emit(tables, PLAIN, 20));
        assert_eq!(replica.0.view().emitted_event_bytes(), expected);
        replica.0.sync().unwrap();
    }
}

#[test]
fn neither_a_survey_nor_a_trim_touches_a_slot_that_is_not_served() {
    let mut replica = Replica::new();
    replica.run(|tables| emit(tables, FEEDS.of("frozen"), 100));
    replica.run(|tables| emit(tables, FEEDS.of("served"), 20));
    let slot = slot_of(b"served");
    let served = Some(SlotSet::from(slot..=slot));
    let limited_view = replica.0.view().limited_to(served.clone());
    assert_eq!(limited_view.survey_feeds(&[FEEDS.into()], 50).unwrap().remaining_bytes, 20);

    let (_, trims) = survey(&replica, 0);
    assert_eq!(
        postcard::to_vec(&trims[0]).unwrap(),
        b"\x02\x05feeds\x01\x06frozen\x01\x05feeds\x01\x06served\x02",
        "this is a stored format"
    );
    replica.run_in(served, |tables| tables.trim_feeds(&trims[0]));
    assert_eq!(["frozen", "served"].map(|key| positions(&replica, FEEDS.of(key), 0)), [Ok(vec![1]), Err(2)]);
    assert_eq!(positions(&replica, FEEDS.of("served"), 2), Ok(vec![]));
}
