//! Messages go out and answers come back by hand, on a clock that the test sets.

use std::time::Duration;

use super::{
    Disbelieved, LeaderNews, Leadership, Lost, Next, Pace, Promised, ReplicationReport, Sender, SenderConfig,
};
use crate::{
    AppendReply, AppendResult, HeartbeatReply, HeartbeatRequest, LogId, ProgressState, ProgressWindows,
    Replica, SnapshotMeta, SnapshotReply, StoreId, Timestamp, Vote,
};

const FROM: Replica<u64> = Replica { node_id: 1, store_id: StoreId(1) };
const TARGET: Replica<u64> = Replica { node_id: 2, store_id: StoreId(2) };
const PROMISE: Duration = Duration::from_millis(500);
const START: Timestamp = Timestamp::from_nanos(1_000_000_000);

fn vote() -> Vote<u64> {
    Vote::new_committed(3, 1)
}

fn id(index: u64) -> LogId<u64> {
    LogId::new(3, 1, index)
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn config(last: u64) -> SenderConfig<u64> {
    SenderConfig {
        leadership: Leadership { from: FROM, admitted: None, vote: vote(), promise: PROMISE },
        target: TARGET,
        session: 7,
        last: Some(id(last)),
        windows: ProgressWindows {
            max_inflight_bytes: 1_000,
            max_inflight_messages: 3,
            max_append_bytes: 100,
            max_append_entries: 2,
        },
        pace: Pace {
            timeout: ms(300),
            backoff_min: ms(20),
            backoff_max: ms(200),
            heartbeat_gap: ms(1),
            max_heartbeats: 3,
        },
        seed: 1,
    }
}

fn news(last: u64, committed: Option<u64>, position: u64) -> LeaderNews<u64> {
    let committed = committed.map(id);
    LeaderNews {
        last: Some(id(last)),
        committed,
        position,
        heartbeat: false,
        state_hash: None,
        promise: Duration::ZERO,
    }
}

/// Sends the entries that the sender asks for, and nothing else. Returns the indexes of each message.
fn send_appends(sender: &mut Sender<u64>, now: Timestamp) -> Vec<(u64, u64)> {
    let mut sent = Vec::new();
    while let Some(next) = sender.next(now) {
        let Next::Read(plan) = next else { panic!("{next:?}") };
        let (start, end) = (plan.entries.start, plan.entries.end);
        let prev = start.checked_sub(1).map(id);
        let last = end.checked_sub(1).map(id);
        sender.append(now, prev, last, end - start, Duration::ZERO);
        sent.push((start, end));
    }
    sent
}

fn answer(sender: &mut Sender<u64>, now: Timestamp, position: u64, result: AppendResult<u64>) {
    let reply = AppendReply { from: TARGET, vote: vote(), position, result, promised: Duration::ZERO };
    assert_eq!(sender.on_append_reply(now, &reply), Ok(()));
}

fn matched(index: u64) -> AppendResult<u64> {
    AppendResult::Matched(Some(id(index)))
}

/// The follower has the log up to `last`, and has said so.
fn replicating(last: u64) -> Sender<u64> {
    let mut sender = Sender::new(config(last));
    sender.update(news(last, None, 0));
    assert_eq!(send_appends(&mut sender, START), [(last + 1, last + 1)]);
    answer(&mut sender, START, 0, matched(last));
    assert_eq!(sender.next(START), None);
    sender
}

fn heartbeat(sender: &mut Sender<u64>, now: Timestamp) -> Option<HeartbeatRequest<u64>> {
    match sender.next(now) {
        None => None,
        Some(Next::Heartbeat(request)) => Some(request),
        Some(other) => panic!("{other:?}"),
    }
}

fn heartbeat_reply(position: u64) -> HeartbeatReply<u64> {
    HeartbeatReply { from: TARGET, vote: vote(), position, accepted: true, promised: PROMISE }
}

#[test]
fn a_new_position_leaves_while_earlier_heartbeats_are_unanswered_and_each_answer_confirms_its_own() {
    let mut sender = replicating(9);
    for position in 1..=3 {
        let now = START + ms(position);
        sender.update(news(9, None, position));
        assert_eq!(heartbeat(&mut sender, now).map(|request| request.position), Some(position));
    }
    sender.update(news(9, None, 4));
    assert_eq!(heartbeat(&mut sender, START + ms(50)), None, "three are unanswered");
    sender.on_heartbeat_reply(START + ms(50), 0, &heartbeat_reply(1)).expect("believed");
    assert_eq!(sender.report().confirmed, 1);
    assert_eq!(heartbeat(&mut sender, START + ms(50)).map(|request| request.position), Some(4));
    // The answer to a later one makes those before it needless.
    sender.on_heartbeat_reply(START + ms(51), 1, &heartbeat_reply(3)).expect("believed");
    assert_eq!((sender.report().confirmed, sender.heartbeats_under_way()), (3, 1));
    assert_eq!(sender.report().promised, Some(Promised { position: 3, within: PROMISE }));
}

#[test]
fn positions_within_the_gap_share_a_heartbeat_which_leaves_when_the_gap_ends() {
    let mut sender = replicating(9);
    sender.update(news(9, None, 1));
    assert!(heartbeat(&mut sender, START).is_some());
    for position in 2..5 {
        sender.update(news(9, None, position));
        assert_eq!(heartbeat(&mut sender, START), None);
    }
    assert_eq!(sender.next_deadline(), Some(START + ms(1)));
    assert_eq!(heartbeat(&mut sender, START + ms(1)).map(|request| request.position), Some(4));
    assert_eq!(sender.next_deadline(), Some(START + ms(300)), "only the timeout is left");
}

#[test]
fn heartbeats_without_an_answer_are_lost_together_and_the_next_carries_the_newest_position() {
    let mut sender = replicating(9);
    for position in 1..=2 {
        sender.update(news(9, None, position));
        assert!(heartbeat(&mut sender, START + ms(position)).is_some());
    }
    assert_eq!(sender.expire(START + ms(300)), Lost::default());
    let now = START + ms(301);
    assert_eq!(sender.expire(now), Lost { heartbeats: true, appends: false });
    assert!(!sender.report().reachable && sender.heartbeats_under_way() == 0);
    assert_eq!(heartbeat(&mut sender, now), None, "a pause comes first");
    let pause_ends = sender.next_deadline().expect("a pause");
    sender.expire(pause_ends);
    assert_eq!(heartbeat(&mut sender, pause_ends).map(|request| request.position), Some(2));
}

#[test]
fn a_read_is_of_no_use_any_more_when_an_answer_changes_what_comes_next() {
    for result in [matched(10), AppendResult::Busy] {
        let mut sender = replicating(9);
        sender.update(news(11, None, 0));
        assert_eq!(send_appends(&mut sender, START), [(10, 12)]);
        sender.update(news(13, None, 0));
        assert!(matches!(sender.next(START), Some(Next::Read(plan)) if plan.entries == (12..14)));
        answer(&mut sender, START, 0, result);
        assert!(!sender.is_reading(), "{result:?}");
    }
    let mut sender = replicating(9);
    sender.update(news(11, None, 0));
    send_appends(&mut sender, START);
    sender.update(news(13, None, 0));
    sender.next(START);
    answer(&mut sender, START, 0, matched(11));
    assert!(sender.is_reading(), "the follower has taken everything: the read goes on");
}

#[test]
fn after_a_conflict_the_log_is_asked_where_to_probe() {
    let mut sender = Sender::new(config(9));
    sender.update(news(9, None, 0));
    assert_eq!(send_appends(&mut sender, START), [(10, 10)]);
    let hint = LogId::new(2, 1, 5);
    answer(&mut sender, START, 0, AppendResult::Conflict { hint: Some(hint) });
    let asked = Next::FindProbe { low: 0, high: 6, limit: Some(hint.leader_id) };
    assert_eq!(sender.next(START), Some(asked));
    assert_eq!(sender.next(START), None, "one read at a time");
    sender.probe_at(4);
    assert!(matches!(sender.next(START), Some(Next::Read(plan)) if plan.entries == (4..6)));
}

#[test]
fn an_answer_of_another_store_is_not_believed() {
    let other = Replica { store_id: StoreId(9), ..TARGET };
    let disbelieved = Disbelieved::OtherReplica { from: other };
    let mut sender = replicating(9);
    sender.update(news(11, None, 1));
    send_appends(&mut sender, START);
    let reply =
        AppendReply { from: other, vote: vote(), position: 1, result: matched(11), promised: Duration::ZERO };
    assert_eq!(sender.on_append_reply(START, &reply), Err(disbelieved));
    let report = sender.report();
    assert_eq!((report.matched, report.confirmed, report.reachable), (Some(id(9)), 0, false));
    assert!(sender.is_paused() && sender.appends_under_way() == 0);

    let mut sender = replicating(9);
    sender.update(news(9, None, 1));
    assert!(heartbeat(&mut sender, START).is_some());
    let reply = HeartbeatReply { from: other, ..heartbeat_reply(1) };
    assert_eq!(sender.on_heartbeat_reply(START, 0, &reply), Err(disbelieved));
    assert_eq!((sender.report().confirmed, sender.report().promised), (0, None));
}

/// The follower needs entries that the log no longer has, and the snapshot up to `last` is on its way.
fn sending_a_snapshot(last: u64) -> Sender<u64> {
    let mut sender = replicating(9);
    sender.update(news(last + 1, None, 1));
    assert!(matches!(sender.next(START), Some(Next::Read(_))));
    assert!(sender.on_compacted(START, last + 1));
    assert_eq!(sender.next(START), Some(Next::Snapshot));
    let meta = SnapshotMeta::<u64, ()> { last_log_id: Some(id(last)), ..SnapshotMeta::default() };
    assert_eq!(sender.snapshot(START, meta).expect("new enough").position, 1);
    sender
}

#[test]
fn a_snapshot_counts_as_installed_only_if_the_answer_names_its_last_entry_or_a_later_index() {
    let other_leader = AppendResult::Matched(Some(LogId::new(2, 1, 20)));
    for (result, installed) in [
        (matched(20), true),
        (matched(21), true),
        (matched(19), false),
        (other_leader, false),
        (AppendResult::Busy, false),
        (AppendResult::Refused, false),
    ] {
        let mut sender = sending_a_snapshot(20);
        let reply = SnapshotReply { from: TARGET, vote: vote(), position: 1, result };
        assert_eq!(sender.on_snapshot_reply(START, &reply), Ok(installed), "{result:?}");
        let state = sender.progress().state();
        assert_eq!(state == ProgressState::Replicate, installed);
        assert_eq!(sender.report().matched, Some(id(if installed { 20 } else { 9 })));
        assert_eq!(sender.is_paused(), !installed);
    }
}

#[test]
fn a_snapshot_that_ends_too_early_is_not_sent() {
    let mut sender = replicating(9);
    sender.update(news(21, None, 0));
    sender.next(START);
    assert!(sender.on_compacted(START, 21));
    assert_eq!(sender.next(START), Some(Next::Snapshot));
    let meta = SnapshotMeta::<u64, ()> { last_log_id: Some(id(19)), ..SnapshotMeta::default() };
    let error = sender.snapshot(START, meta).expect_err("too old");
    assert_eq!((error.ends, error.needed), (20, 21));
    assert!(sender.is_paused());
}

#[test]
fn a_commit_is_told_again_if_the_message_that_told_it_may_be_lost() {
    let mut sender = replicating(9);
    sender.update(news(11, Some(9), 0));
    send_appends(&mut sender, START);
    sender.on_broken(START);
    let now = START + ms(20);
    sender.expire(now);
    sender.update(news(9, Some(9), 0));
    // The probe finds the follower where it was.
    let Some(Next::Read(plan)) = sender.next(now) else { panic!("no probe") };
    assert!(plan.entries.is_empty());
    sender.append(now, Some(id(9)), Some(id(9)), 0, Duration::ZERO);
    sender.on_broken(now);
    let later = now + ms(200);
    sender.expire(later);
    let Some(Next::Read(_)) = sender.next(later) else { panic!("no probe") };
    sender.append(later, Some(id(9)), Some(id(9)), 0, Duration::ZERO);
    answer(&mut sender, later, 0, matched(9));
    assert_eq!(sender.next(later), None, "the last probe has told it");
}

#[test]
fn what_a_search_compares_leaves_out_times() {
    let (mut one, mut other) = (replicating(9), replicating(9));
    for (sender, now) in [(&mut one, START), (&mut other, START + ms(7))] {
        sender.update(news(9, None, 1));
        assert!(heartbeat(sender, now).is_some());
    }
    assert!(one.protocol_state() == other.protocol_state());
    one.on_broken(START);
    assert!(one.protocol_state() != other.protocol_state());
    assert_eq!(one.report(), ReplicationReport { reachable: false, ..other.report() });
}

#[test]
fn a_sender_that_continues_sends_nothing_by_itself_and_then_the_next_entry_at_once() {
    let mut sender = Sender::resume(config(5));
    sender.update(news(5, Some(5), 0));
    assert_eq!(sender.next(START), None);
    assert_eq!(sender.report().matched, Some(id(5)));
    sender.update(news(6, Some(5), 0));
    let Some(Next::Read(plan)) = sender.next(START) else { panic!("the new entry is to be sent") };
    assert_eq!((plan.entries, plan.prev_log_id), (6..7, Some(Some(id(5)))));
}

#[test]
fn a_follower_whose_entries_are_withheld_gets_heartbeats_and_is_probed_afterwards() {
    let mut sender = replicating(9);
    sender.withhold(true);
    sender.update(news(12, Some(12), 1));
    let request = heartbeat(&mut sender, START).expect("there is a new position");
    assert_eq!(request.committed, Some(id(9)));
    assert_eq!(sender.next(START), None);

    sender.withhold(false);
    assert_eq!(send_appends(&mut sender, START), [(10, 10)]);
    answer(&mut sender, START, 1, matched(9));
    assert_eq!(send_appends(&mut sender, START), [(10, 12), (12, 13)]);
}

#[test]
fn a_snapshot_that_is_wanted_while_entries_are_withheld_is_attempted_once() {
    let mut sender = replicating(9);
    sender.withhold(true);
    sender.update(news(12, None, 0));
    sender.on_snapshot_wanted();
    assert_eq!(sender.next(START), Some(Next::Snapshot));

    sender.on_snapshot_wanted();
    sender.on_snapshot_failed(START);
    let later = START + ms(1_000);
    sender.expire(later);
    assert_eq!(sender.next(later), None, "neither entries nor another snapshot follow");
}
