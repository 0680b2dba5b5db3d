//! Watches over time: progress, slow clients, snapshots, and the loss of the leader.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use raft_meta::api::{Error, WatchCreateRequest, WatchRequest};
use raft_meta::server::Settings;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::client::Stream;
use crate::members::Members;
use crate::plain::{list, number, revision, written};

/// Longer than the time between two reports of progress.
const A_WHILE: Duration = Duration::from_secs(12);

fn revisions(message: &Value) -> Vec<i64> {
    list(&message["events"]).iter().map(written).collect()
}

/// The revisions of all events up to `last`.
async fn until(stream: &mut Stream, last: i64) -> Vec<i64> {
    let mut seen = Vec::new();
    while seen.last() < Some(&last) {
        let message = stream.next().await.unwrap();
        assert!(message["canceled"].is_null(), "{message}");
        seen.extend(revisions(&message));
    }
    seen
}

fn progress() -> Value {
    json!({"progress_request": {}})
}

#[tokio::test(start_paused = true)]
async fn a_watcher_in_the_future_gets_neither_events_nor_progress_before_its_start() {
    let client = Members::start(1).await.client(1);
    let mut stream = client.watch(json!({"key": "a", "start_revision": 5, "progress_notify": true})).await;
    client.put("a", "").await;
    client.put("a", "").await;
    stream.send(progress());
    assert_eq!(stream.next_within(A_WHILE).await, None);
    client.put("b", "").await;
    let told = stream.next().await.unwrap();
    assert_eq!((revision(&told), revisions(&told)), (4, vec![]));
    client.put("a", "").await;
    assert_eq!(until(&mut stream, 5).await, [5]);
}

#[tokio::test(start_paused = true)]
async fn progress_follows_all_events_up_to_its_revision_and_none_beyond() {
    // The watcher of a range waits for a scan, and that of one key does not.
    for range_end in ["", "b"] {
        let settings = Settings { ring_bytes: 0, ..Settings::default() };
        let client = Members::start_with(2, settings).await.client(1);
        for _ in 0..6 {
            client.put("a", &"x".repeat(200_000)).await;
        }
        let mut stream = client.open("watch");
        for (id, start) in [(1, 2), (2, 7)] {
            let create = json!({"key": "a", "range_end": range_end, "watch_id": id, "start_revision": start});
            stream.send(json!({"create_request": create}));
        }
        stream.send(progress());
        let mut last = [0; 3];
        let told = loop {
            let message = stream.next().await.unwrap();
            match number(&message["watch_id"]) {
                -1 => break revision(&message),
                _ if message["created"] == true => continue,
                id => last[id as usize] = revisions(&message).pop().unwrap_or(0),
            }
            client.put("a", "").await;
        };
        assert_eq!(last[1..], [told, told], "up to {range_end:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_watcher_that_asks_is_told_the_progress_by_time() {
    let client = Members::start(3).await.client(1);
    let mut stream = client.open("watch");
    stream.send(progress());
    assert_eq!(stream.next_within(A_WHILE).await, None, "a stream without watchers has no progress");
    stream.create(json!({"key": "a"})).await;
    stream.create(json!({"key": "a", "progress_notify": true})).await;
    client.put("b", "").await;
    for _ in 0..3 {
        let told = stream.next().await.unwrap();
        assert_eq!((number(&told["watch_id"]), revision(&told)), (1, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_outlives_refused_and_canceled_watchers() {
    let client = Members::start(4).await.client(1);
    let mut stream = client.watch(json!({"key": "a", "watch_id": 1})).await;
    let refusal = stream.create(json!({"key": "b", "watch_id": 1})).await;
    assert_eq!(refusal["cancel_reason"], "mvcc: duplicate watch ID provided on the WatchStream");
    let refusal = stream.create(json!({"key": "b", "start_revision": -1})).await;
    assert_eq!(refusal["cancel_reason"], *Error::COMPACTED.message);
    assert_eq!(number(&stream.create(json!({"key": "b"})).await["watch_id"]), 0);
    assert_eq!(stream.create(json!({"key": "c"})).await["watch_id"], 2);
    [77, 1].into_iter().for_each(|id| stream.send(json!({"cancel_request": {"watch_id": id}})));
    let canceled = stream.next().await.unwrap();
    assert_eq!((&canceled["watch_id"], &canceled["canceled"]), (&json!(1), &json!(true)));
    client.put("a", "").await;
    client.put("c", "").await;
    assert_eq!(until(&mut stream, 3).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn a_revision_is_divided_only_for_a_watcher_that_takes_fragments() {
    let client =
        Members::start_with(5, Settings { max_request_bytes: 3_000, ..Settings::default() }).await.client(1);
    for key in ["a", "b", "c"] {
        client.put(key, &"x".repeat(2_000)).await;
    }
    client.ok("kv/deleterange", json!({"key": "a", "range_end": "z"})).await;
    for (fragment, expected) in [(false, &[(3, false)][..]), (true, &[(1, true), (1, true), (1, false)])] {
        let watcher =
            json!({"key": "a", "range_end": "z", "start_revision": 5, "prev_kv": true, "fragment": fragment});
        let mut stream = client.watch(watcher).await;
        for part in expected {
            let message = stream.next().await.unwrap();
            assert_eq!((revisions(&message).len(), message["fragment"] == true), *part);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_of_thousands_of_watchers_on_a_stream_gets_its_own_events() {
    let client = Members::start(6).await.client(1);
    let mut stream = client.open("watch");
    (1..=3_000).for_each(|id| {
        stream.send(json!({"create_request": {"key": format!("k{}", id % 3), "watch_id": id}}))
    });
    for _ in 0..3_000 {
        assert_eq!(stream.next().await.unwrap()["created"], true);
    }
    client.put("k1", "").await;
    stream.send(progress());
    let mut told = BTreeSet::new();
    while let message = stream.next().await.unwrap()
        && message["watch_id"] != -1
    {
        assert!(revisions(&message) == [2] && told.insert(number(&message["watch_id"])), "{message}");
    }
    assert!(told.into_iter().eq((1..=3_000).step_by(3)));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_holds_up_no_write_and_later_gets_everything() {
    let client =
        Members::start_with(7, Settings { ring_bytes: 2_000, ..Settings::default() }).await.client(1);
    let (mut slow, mut slower) =
        (client.watch(json!({"key": "a"})).await, client.watch(json!({"key": "a"})).await);
    for _ in 0..40 {
        client.put("a", "").await;
    }
    assert!(until(&mut slow, 41).await.into_iter().eq(2..=41));
    client.ok("kv/compaction", json!({"revision": 30})).await;
    let mut seen = Vec::new();
    while let message = slower.next().await.unwrap()
        && message["compact_revision"] != 30
    {
        seen.extend(revisions(&message));
    }
    assert!(seen.len() < 28 && seen.iter().copied().eq(2..2 + seen.len() as i64), "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn a_compaction_ends_no_watcher_to_which_nothing_has_happened() {
    let client = Members::start_with(8, Settings { ring_bytes: 500, ..Settings::default() }).await.client(1);
    let mut stream = client.watch(json!({"key": "a"})).await;
    for _ in 0..9 {
        client.put("b", "").await;
    }
    client.ok("kv/compaction", json!({"revision": 10, "physical": true})).await;
    client.put("a", "").await;
    assert_eq!(until(&mut stream, 11).await, [11]);
}

#[tokio::test(start_paused = true)]
async fn recent_events_keep_their_previous_versions_if_a_compaction_comes_before_the_watcher_reads() {
    let members = Members::start(24).await;
    let client = members.client(1);
    client.put("a", "0").await;
    let unpolled = members.ask(1, async move |server| {
        let create = WatchCreateRequest { key: "a".into(), prev_kv: true, ..WatchCreateRequest::default() };
        let request = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
        let mut stream = server.watch(futures::stream::iter([Ok(request)]).boxed());
        assert!(stream.next().await.unwrap().unwrap().created);
        stream
    });
    let mut stream = unpolled.await;
    client.put("a", "1").await;
    client.put("a", "2").await;
    client.ok("kv/deleterange", json!({"key": "a"})).await;
    let last = client.put("a", "3").await;
    client.ok("kv/compaction", json!({"revision": last, "physical": true})).await;

    let message = members.ask(1, async move |_| stream.next().await.unwrap().unwrap()).await;
    let previous: Vec<_> = message.events.into_iter().map(|event| event.prev_kv.map(|kv| kv.value)).collect();
    assert_eq!(previous, [Some("0".into()), Some("1".into()), Some("2".into()), None]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_no_longer_polled_or_has_ended_keeps_no_other_from_a_previous_version() {
    let members = Members::start(25).await;
    let client = members.client(1);
    client.put("a", "").await;
    let opening = members.ask(1, async move |server| {
        let create = WatchCreateRequest { key: "a".into(), prev_kv: true, ..WatchCreateRequest::default() };
        let request = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
        let mut streams = Vec::new();
        for _ in 0..3 {
            let mut stream = server.clone().watch(futures::stream::iter([Ok(request.clone())]).boxed());
            assert!(stream.next().await.unwrap().unwrap().created);
            streams.push(stream);
        }
        streams
    });
    let mut streams = opening.await;
    for is_dropped in [false, true] {
        let written = client.put("a", "").await;
        let reading = members.ask(1, async move |_| {
            let mut first = streams.pop().unwrap();
            drop(first.next().now_or_never());
            let mut unpolled = Some(first);
            if is_dropped {
                drop(unpolled.take());
            }
            let message = streams[0].next().await.unwrap().unwrap();
            assert_eq!(message.events[0].prev_kv.as_ref().unwrap().mod_revision, written - 1);
            streams
        });
        streams = reading.await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_misses_nothing_when_its_member_gets_a_snapshot() {
    let members = Members::start(9).await;
    let [leader, behind, _] = members.roles().await;
    let (writer, mut stream) =
        (members.client(leader), members.client(behind).watch(json!({"key": "a"})).await);
    writer.put("a", "").await;
    assert_eq!(until(&mut stream, 2).await, [2]);
    members.cluster.partition(&[behind]);
    for key in ["a", "b", "a"] {
        writer.put(key, "").await;
    }
    members.outrun(leader).await;
    assert!(members.needs_snapshot(behind).await);
    members.cluster.heal();
    assert_eq!(until(&mut stream, 5).await, [3, 5]);
    writer.put("a", "").await;
    assert_eq!(until(&mut stream, 6).await, [6]);
}

#[tokio::test(start_paused = true)]
async fn a_new_watcher_on_a_slow_follower_is_not_shown_an_earlier_write() {
    let members = Members::start(10).await;
    let [leader, slow, _] = members.roles().await;
    let [one, other] = [leader, slow].map(|id| members.cluster.address(id).ip());
    members.cluster.world().lines().slow_down(one, other, Duration::from_millis(100));
    members.client(leader).put("a", "").await;
    let mut stream = members.client(slow).watch(json!({"key": "a"})).await;
    members.client(leader).put("a", "").await;
    assert_eq!(until(&mut stream, 3).await, [3]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_needs_a_leader_outlives_an_election_and_ends_on_a_member_that_is_cut_off() {
    let members = Members::start(11).await;
    let [leader, follower, other] = members.roles().await;
    let client = members.client(follower).needing_a_leader();
    let (mut needy, mut patient) =
        (client.watch(json!({"key": "a"})).await, members.client(follower).watch(json!({"key": "a"})).await);
    members.cluster.crash(leader);
    assert_eq!(needy.next_within(A_WHILE).await, None);
    members.restart(leader).await;
    members.cluster.partition(&[follower]);
    assert_eq!(needy.next().await, Err(Error::NO_LEADER));
    assert_eq!(client.open("watch").next().await, Err(Error::NO_LEADER));
    members.client(other).settle().await;
    members.client(other).put("a", "").await;
    sleep(A_WHILE).await;
    members.cluster.heal();
    assert_eq!(until(&mut patient, 2).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_disk_hangs_sends_away_the_clients_that_have_asked_for_a_leader() {
    let members = Members::start(21).await;
    let [leader, stuck, _] = members.roles().await;
    let client = members.client(stuck).needing_a_leader();
    let (mut asking, mut patient) =
        (client.watch(json!({"key": "a"})).await, members.client(stuck).watch(json!({"key": "a"})).await);
    members.cluster.machine(stuck).disk().stall(Duration::from_secs(20));
    let written = members.client(leader).put("a", "").await;
    assert_eq!(asking.next().await, Err(Error::NO_LEADER));
    assert_eq!(
        client.ask("kv/range", json!({"key": "a", "serializable": true})).await,
        Err(Error::NO_LEADER)
    );
    assert_eq!(until(&mut patient, written).await, [written]);
    sleep(Duration::from_secs(2)).await;
    client.watch(json!({"key": "a"})).await;
}

#[tokio::test(start_paused = true)]
async fn watchers_that_resume_far_behind_get_their_own_events_before_the_progress() {
    let members = Members::start(22).await;
    let client = members.client(1);
    for round in 0..3 {
        let puts: Vec<_> =
            (0..100).map(|number| json!({"request_put": {"key": format!("{number}/{round}")}})).collect();
        client.ok("kv/txn", json!({"success": puts})).await;
    }
    let mut stream = client.open("watch");
    for number in 0..20 {
        let (key, range_end) = (format!("{number}/"), format!("{number}0"));
        stream.send(json!({"create_request": {"key": key, "range_end": range_end, "start_revision": 3}}));
    }
    stream.send(progress());
    let mut seen = Vec::new();
    loop {
        let message = stream.next().await.unwrap();
        if message["watch_id"] == -1 {
            break assert_eq!(revision(&message), 4);
        }
        seen.extend(revisions(&message));
    }
    seen.sort_unstable();
    assert_eq!(seen, [[3; 20], [4; 20]].concat());
}

#[tokio::test(start_paused = true)]
async fn streams_that_nobody_polls_any_more_keep_no_other_from_the_store() {
    let members = Members::start(23).await;
    let written = members.client(1).put("a", "").await;
    let forgotten = members.ask(1, async move |server| {
        let create =
            WatchCreateRequest { key: "a".into(), start_revision: written, ..WatchCreateRequest::default() };
        let request = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
        let mut streams = Vec::new();
        for _ in 0..40 {
            let mut stream = server.clone().watch(futures::stream::iter([Ok(request.clone())]).boxed());
            assert!(stream.next().await.unwrap().unwrap().created);
            streams.push(stream);
        }
        // Each now asks for its turn.
        streams.iter_mut().for_each(|stream| drop(stream.next().now_or_never()));
        streams
    });
    let _forgotten = forgotten.await;
    let mut stream = members.client(1).watch(json!({"key": "a", "start_revision": written})).await;
    assert_eq!(until(&mut stream, written).await, [written]);
}
