//! Checks of truncation and purge.

use super::LogStoreHarness;
use super::fixture::Fixture;
use crate::{Entry, EntryPayload, EntryRange, RaftTypeConfig};

/// A log that is truncated inside a batch, between two batches or at its beginning keeps the entries before
/// that place and accepts the entries of another leader. No truncated entry comes back.
///
/// # Panics
/// If the store breaks this rule.
pub async fn a_truncated_log_takes_another_leaders_entries<C: RaftTypeConfig, H: LogStoreHarness<C>>(
    harness: &mut H,
) {
    // Batches begin at 1, 6 and 11; the log ends with 15.
    for since in [0, 1, 3, 6, 10, 11, 15, 16] {
        for reopen_between in [false, true] {
            let mut fixture = Fixture::begin(harness, "a_truncated_log_takes_another_leaders_entries").await;
            fixture.context = format!("{}, cut from {since} on", fixture.context);
            fixture.append_initial_membership();
            for _ in 0..3 {
                fixture.append_proposals(1, 5, 40);
            }
            fixture.settle().await;
            fixture.truncate(since);
            fixture.check_reads().await;
            if reopen_between {
                fixture.reopen().await;
            }
            // Append fewer entries than were truncated: the old ones behind them must not come back.
            fixture.append_proposals(2, 2, 30);
            fixture.reopen().await;
            fixture.truncate(fixture.model.next_index() - 1);
            fixture.append_proposals(3, 20, 30);
            fixture.reopen().await;
        }
    }
}

/// A purge removes exactly the entries that it names: a part of a batch, a whole batch, one entry or all. A
/// read of purged entries reports that they are compacted.
///
/// # Panics
/// If the store breaks this rule.
pub async fn a_purge_drops_exactly_what_it_names<C: RaftTypeConfig, H: LogStoreHarness<C>>(harness: &mut H) {
    // Batches begin at 1, 6 and 11; the log ends with 15.
    for upto in [0, 1, 3, 5, 6, 10, 14, 15] {
        let mut fixture = Fixture::begin(harness, "a_purge_drops_exactly_what_it_names").await;
        fixture.context = format!("{}, purged up to {upto}", fixture.context);
        fixture.append_initial_membership();
        for term in 1..4 {
            fixture.append_proposals(term, 5, 40);
        }
        fixture.settle().await;
        fixture.purge_to_index(upto);
        fixture.check_reads().await;
        fixture.reopen().await;
        fixture.append_proposals(4, 5, 40);
        fixture.reopen().await;
        fixture.purge_to_index(upto + 1);
        fixture.truncate(upto + 2);
        fixture.reopen().await;
        fixture.append_proposals(5, 5, 40);
        fixture.reopen().await;
    }
}

/// A purge up to a log id after the last entry, as after a snapshot was installed, leaves an empty log that
/// begins after that log id.
///
/// # Panics
/// If the store breaks this rule.
pub async fn a_purge_beyond_the_last_entry_empties_the_log<C: RaftTypeConfig, H: LogStoreHarness<C>>(
    harness: &mut H,
) {
    for held in [0, 1, 8] {
        let mut fixture = Fixture::begin(harness, "a_purge_beyond_the_last_entry_empties_the_log").await;
        fixture.context = format!("{}, {held} entries held", fixture.context);
        if held > 0 {
            fixture.append_initial_membership();
            fixture.append_proposals(1, held - 1, 40);
        }
        fixture.save_vote(fixture.vote(3, 1, true));
        fixture.purge(fixture.log_id(3, 0, 1000));
        fixture.check_reads().await;
        fixture.reopen().await;
        fixture.append_proposals(3, 4, 40);
        fixture.check_reads().await;
        fixture.reopen().await;
        fixture.purge(fixture.log_id(3, 0, 5000));
        fixture.append_proposals(4, 1, 40);
        fixture.reopen().await;
    }
}

/// The leader starts and memberships in [`LogState`](crate::LogState) are those of the entries in the log,
/// after any truncation or purge.
///
/// # Panics
/// If the store breaks this rule.
pub async fn leader_starts_and_memberships_follow_the_log<C: RaftTypeConfig, H: LogStoreHarness<C>>(
    harness: &mut H,
) {
    let mut fixture = Fixture::begin(harness, "leader_starts_and_memberships_follow_the_log").await;
    fixture.append_initial_membership();
    for term in 1..9 {
        let mut payloads = vec![EntryPayload::Blank, fixture.proposal(20)];
        payloads.push(fixture.membership(1..1 + term));
        payloads.push(fixture.proposal(20));
        let entries = fixture.entries(term, payloads);
        fixture.append(entries);
    }
    fixture.reopen().await;

    // A single batch in which the leader and the membership change, as a follower may receive it.
    let first = fixture.model.next_index();
    let payloads =
        [fixture.membership(2..4), fixture.membership(2..5), fixture.membership(2..6), EntryPayload::Blank];
    let mixed = payloads.into_iter().zip(first..).map(|(payload, index)| {
        let term = if index < first + 2 { 20 } else { 21 };
        Entry::new(fixture.log_id(term, 1, index), payload)
    });
    let mixed = EntryRange::from_entries(mixed.collect());
    fixture.append(mixed);
    fixture.reopen().await;

    // Truncate the last membership, then the first entry of the leader, then several leaders at once.
    for since in [first + 2, first, first - 2, first - 4, first - 13] {
        fixture.truncate(since);
        fixture.reopen().await;
    }
    // Purge the first entry of the first leader, the first membership, and more than one leader.
    for upto in [0, 1, 3, 5, 12] {
        fixture.purge_to_index(upto);
        fixture.reopen().await;
    }
    // The leader that wrote before the truncation continues. Its first entry stays the same.
    let term = fixture.model.last_log_id().expect("not empty").leader_id.term;
    fixture.append_proposals(term, 3, 20);
    fixture.reopen().await;
    fixture.truncate(fixture.model.first_index());
    fixture.reopen().await;
    fixture.append_proposals(term, 3, 20);
    fixture.reopen().await;
}
