//! Checks of votes, entries, committed log ids and completions.

use std::sync::Arc;

use super::LogStoreHarness;
use super::fixture::{Fixture, NO_LIMIT};
use crate::{EntryBatch, EntryPayload, EntryRange, RaftTypeConfig};

/// A new store has no vote, no entry and no committed log id, also after it is opened again.
///
/// # Panics
/// If the store breaks this rule.
pub async fn a_new_store_is_empty<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H) {
    let mut fixture = Fixture::begin(harness, "a_new_store_is_empty").await;
    fixture.check_reads().await;
    fixture.reopen().await;
}

/// The last saved vote is there after a restart, whatever was written before and after it.
///
/// # Panics
/// If the store breaks this rule.
pub async fn a_vote_survives<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H) {
    let mut fixture = Fixture::begin(harness, "a_vote_survives").await;
    fixture.save_vote(fixture.vote(1, 1, false));
    fixture.reopen().await;
    fixture.save_vote(fixture.vote(1, 1, true));
    fixture.reopen().await;
    fixture.save_vote(fixture.vote(u64::MAX, 2, false));
    fixture.save_vote(fixture.vote(7, 3, false));
    fixture.append_initial_membership();
    fixture.reopen().await;
    fixture.reopen().await;
}

/// Entries that were appended in several batches can be read from any index to any other, with any limit in
/// bytes.
///
/// # Panics
/// If the store breaks this rule.
pub async fn an_append_reads_back_in_any_range<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H) {
    let mut fixture = Fixture::begin(harness, "an_append_reads_back_in_any_range").await;
    fixture.append_initial_membership();
    for (count, bytes) in [(1, 10), (4, 100), (2, 3000), (3, 0), (1, 50)] {
        fixture.append_proposals(1, count, bytes);
    }
    fixture.settle().await;
    for round in 0..2 {
        let next = fixture.model.next_index();
        for start in 0..next {
            for end in start + 1..=next {
                let weight: u64 =
                    fixture.model.entries[start as usize..end as usize].iter().map(|kept| kept.weight).sum();
                for limit in [0, weight / 2, weight - 1, weight, NO_LIMIT] {
                    fixture.check_read(start..end, limit).await;
                }
            }
        }
        if round == 0 {
            fixture.reopen().await;
        }
    }
}

/// Every kind of payload, with and without a session, is read back unchanged, also from a range that consists
/// of parts of several batches.
///
/// # Panics
/// If the store breaks this rule.
pub async fn payloads_come_back_as_they_were<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H) {
    let mut fixture = Fixture::begin(harness, "payloads_come_back_as_they_were").await;
    fixture.append_initial_membership();
    let mut payloads = Vec::new();
    for bytes in [0, 1, 127, 128, 4095, 4096, 70_000] {
        payloads.push(EntryPayload::Blank);
        payloads.push(fixture.proposal(bytes));
        payloads.push(fixture.proposal(bytes));
        payloads.push(fixture.membership(1..2 + bytes as u64 % 5));
    }
    let entries = fixture.entries(1, payloads);
    fixture.append(entries);
    fixture.reopen().await;

    // Append parts of two batches at once, as a follower does, or a store that merges appends.
    let begin = fixture.model.next_index();
    let run = fixture.proposals(2, 6, 20);
    let mut parts = run.slice(begin..begin + 3);
    parts.push(EntryRange::from_batch(reencoded(&run.slice(begin + 3..begin + 6))));
    fixture.append(parts);
    fixture.check_reads().await;
    fixture.reopen().await;
}

/// The same entries as a follower receives them: already encoded.
fn reencoded<C: RaftTypeConfig>(run: &EntryRange<C>) -> Arc<EntryBatch<C>> {
    EntryBatch::decode(run.encoded().concat().into()).expect("encoded entries can be decoded")
}

/// A read sees every write that was submitted before it, durable or not.
///
/// # Panics
/// If the store breaks this rule.
pub async fn reads_see_every_submission_made_before<C: RaftTypeConfig, H: LogStoreHarness<C>>(
    harness: &mut H,
) {
    let mut fixture = Fixture::begin(harness, "reads_see_every_submission_made_before").await;
    fixture.append_initial_membership();
    fixture.check_reads().await;
    for term in 1..20 {
        fixture.append_proposals(term, 10, 200);
        fixture.check_reads().await;
        fixture.truncate(fixture.model.next_index() - 3);
        fixture.check_reads().await;
        fixture.append_proposals(term + 1, 1, 30);
        fixture.save_vote(fixture.vote(term, 1, true));
        fixture.check_reads().await;
        fixture.purge_to_index(fixture.model.first_index() + 4);
        fixture.check_reads().await;
    }
    fixture.reopen().await;
}

/// Of hundreds of writes of all kinds, submitted without waiting, each is completed once and in order.
///
/// # Panics
/// If the store breaks this rule.
pub async fn completions_come_once_each_in_order<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H) {
    let mut fixture = Fixture::begin(harness, "completions_come_once_each_in_order").await;
    fixture.append_initial_membership();
    for term in 1..60 {
        fixture.save_vote(fixture.vote(term, term % 3, term % 2 == 0));
        fixture.append_proposals(term, 5, 50);
        fixture.append_proposals(term, 1, 5);
        fixture.truncate(fixture.model.next_index() - 2);
        fixture.truncate(fixture.model.next_index());
        fixture.append(EntryRange::empty());
        fixture.save_committed(fixture.model.last_log_id().expect("not empty"));
        fixture.append_proposals(term, 3, 500);
        if term % 7 == 0 {
            fixture.purge_to_index(fixture.model.next_index() - 10);
        }
    }
    fixture.settle().await;
    fixture.reopen().await;
}

/// A read of an index after the last entry is an error. It never returns fewer entries instead.
///
/// # Panics
/// If the store breaks this rule.
pub async fn what_the_log_does_not_hold_is_an_error<C: RaftTypeConfig, H: LogStoreHarness<C>>(
    harness: &mut H,
) {
    let mut fixture = Fixture::begin(harness, "what_the_log_does_not_hold_is_an_error").await;
    fixture.check_read(0..1, NO_LIMIT).await;
    fixture.append_initial_membership();
    fixture.append_proposals(1, 4, 10);
    for indexes in [5..6, 3..6, 0..6, 100..200] {
        fixture.check_read(indexes, NO_LIMIT).await;
    }
    fixture.truncate(3);
    fixture.check_read(2..4, NO_LIMIT).await;
    fixture.reopen().await;
    fixture.check_read(2..4, NO_LIMIT).await;
}

/// After a restart, the store has the committed log id that was saved before the last write, or a later one.
/// One that was not followed by a write may be lost.
///
/// # Panics
/// If the store breaks this rule.
pub async fn a_committed_hint_comes_along_with_a_later_write<C: RaftTypeConfig, H: LogStoreHarness<C>>(
    harness: &mut H,
) {
    let mut fixture = Fixture::begin(harness, "a_committed_hint_comes_along_with_a_later_write").await;
    fixture.append_initial_membership();
    fixture.append_proposals(1, 9, 20);
    fixture.reopen().await;
    fixture.save_committed(fixture.model.entries[2].log_id);
    fixture.save_committed(fixture.model.entries[4].log_id);
    fixture.append_proposals(1, 1, 20);
    fixture.reopen().await;
    fixture.save_committed(fixture.model.entries[6].log_id);
    fixture.reopen().await;
    fixture.save_committed(fixture.model.entries[7].log_id);
    fixture.save_vote(fixture.vote(2, 1, false));
    fixture.reopen().await;
    // The entry with this log id may be truncated or purged. The committed log id does not change.
    fixture.truncate(6);
    fixture.reopen().await;
    fixture.purge_to_index(5);
    fixture.reopen().await;
}

/// A batch of thousands of entries can be stored, read in parts, shortened at both ends and read again.
///
/// # Panics
/// If the store breaks this rule.
pub async fn thousands_in_one_batch_survive<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H) {
    let mut fixture = Fixture::begin(harness, "thousands_in_one_batch_survive").await;
    fixture.append_initial_membership();
    fixture.append_proposals(1, 6000, 16);
    fixture.reopen().await;
    for start in (0..6000).step_by(611) {
        fixture.check_read(start..6001, 40_000).await;
    }
    fixture.truncate(5500);
    fixture.purge_to_index(700);
    fixture.reopen().await;
    fixture.append_proposals(2, 6000, 16);
    fixture.reopen().await;
}

/// Entries of several MiB can be stored and read, one at a time if the limit requires it.
///
/// # Panics
/// If the store breaks this rule.
pub async fn entries_of_megabytes_survive<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H) {
    let mut fixture = Fixture::begin(harness, "entries_of_megabytes_survive").await;
    fixture.append_initial_membership();
    fixture.append_proposals(1, 1, 5 << 20);
    fixture.append_proposals(1, 3, 3 << 20);
    fixture.append_proposals(1, 2, 10);
    fixture.check_reads().await;
    fixture.reopen().await;
    for start in 0..fixture.model.next_index() {
        fixture.check_read(start..fixture.model.next_index(), 1 << 20).await;
        fixture.check_read(start..fixture.model.next_index(), 7 << 20).await;
    }
    fixture.truncate(3);
    fixture.reopen().await;
    fixture.purge_to_index(1);
    fixture.append_proposals(2, 1, 4 << 20);
    fixture.reopen().await;
}
