//! Whole clusters of processes, asked over HTTP as clients ask: at least what the tests of the original
//! cover.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// Real processes keep real time.

mod harness;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use harness::Cluster;
use openraft_test_support::http::{request, request_with};
use openraft_test_support::wait::{PATIENCE, eventually, poll_within};

#[test]
fn a_put_is_acknowledged_once_it_is_committed_and_then_every_node_reads_it() {
    let mut cluster = Cluster::start(3, &[]);
    for id in 1..=3 {
        let value = format!("from {id}");
        cluster.put_until_done(id, "/key", &value);
        for reader in 1..=3 {
            assert_eq!(cluster.get(reader, "/key"), Some(value.clone()));
        }
    }
    cluster.kill(2);
    cluster.kill(3);
    let answer = cluster.request(1, "PUT", "/key", "by one of three").expect("an answer");
    assert!(matches!(answer.status, 503 | 504), "{} {}", answer.status, answer.text());
    // A stale read needs no other node, and returns only committed data.
    let stale = cluster.request(1, "GET", "/key?consistency=stale", "").expect("an answer");
    assert_eq!((stale.status, stale.text().as_str()), (200, "from 3"));
    assert_eq!(cluster.status(1, "GET", "/key", ""), 503);
}

#[test]
fn no_put_is_lost_when_the_leader_is_killed() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put_until_done(1, "/first", "before the kill");
    let leader = cluster.leader();
    cluster.kill(leader);

    let survivor = leader % 3 + 1;
    assert_eq!(cluster.get(survivor, "/first").as_deref(), Some("before the kill"));
    cluster.put_until_done(survivor, "/second", "after the kill");
    cluster.start_node(leader);
    for id in 1..=3 {
        assert_eq!(cluster.get(id, "/first").as_deref(), Some("before the kill"));
        assert_eq!(cluster.get(id, "/second").as_deref(), Some("after the kill"));
    }
}

#[test]
fn requests_that_are_not_understood_are_answered_with_what_there_is() {
    let cluster = Cluster::start(1, &[]);
    assert_eq!(cluster.get(1, "/nothing"), None);
    for method in ["PATCH", "OPTIONS"] {
        let answer = cluster.request(1, method, "/key", "").expect("an answer");
        assert_eq!(answer.status, 405);
        assert!(answer.head.contains("allow: put, get, post, delete"), "{}", answer.head);
    }
    let url = cluster.url(2);
    for path in ["/four", "/0", "/", "/-1"] {
        assert_eq!(cluster.status(1, "POST", path, &url), 400, "{path}");
        assert_eq!(cluster.status(1, "DELETE", path, ""), 400, "{path}");
    }
    assert_eq!(cluster.status(1, "POST", "/2", "not a URL"), 400);
    for method in ["PUT", "POST", "DELETE"] {
        let of_a_page = request_with(
            &cluster.client_address(1),
            method,
            "/2",
            &["origin: http://localhost:9"],
            url.as_bytes(),
        );
        assert_eq!(of_a_page.expect("an answer").status, 403, "{method}");
    }
    assert_eq!(cluster.status(1, "GET", "/key?consistency=perhaps", ""), 400);
    for key in ["/key?x=1", "/key?x=2", "/key"] {
        assert_eq!(cluster.status(1, "PUT", key, key), 204);
    }
    assert_eq!(cluster.get(1, "/key?x=1").as_deref(), Some("/key?x=1"));
}

#[test]
fn what_was_acknowledged_is_there_after_stops_before_and_during_replay() {
    let mut cluster = Cluster::start(1, &[]);
    for i in 0..100 {
        assert_eq!(cluster.status(1, "PUT", &format!("/{i}"), &i.to_string()), 204);
    }
    cluster.stop(1);
    // Kill it later each time: before the log is opened, while it is replayed, and after that.
    for pause_ms in [0, 5, 10, 20, 40, 80, 160] {
        cluster.start_node(1);
        std::thread::sleep(Duration::from_millis(pause_ms));
        cluster.kill(1);
    }
    cluster.start_node(1);
    for i in 0..100 {
        assert_eq!(cluster.get(1, &format!("/{i}")), Some(i.to_string()));
    }
}

#[test]
fn a_stop_with_writes_in_flight_loses_none_that_was_acknowledged() {
    let mut cluster = Cluster::start(1, &[]);
    let (ended, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let address = cluster.client_address(1);
    let acknowledged: Vec<String> = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                let (address, ended, count) = (&address, &ended, &count);
                scope.spawn(move || {
                    let keys = (0..).map(|i| format!("/{writer}-{i}"));
                    let going = keys.take_while(|_| !ended.load(Ordering::Relaxed));
                    let put = |key: &str| request(address, "PUT", key, key.as_bytes());
                    let done = going.filter(|key| put(key).is_ok_and(|answer| answer.status == 204));
                    done.inspect(|_| {
                        count.fetch_add(1, Ordering::Relaxed);
                    })
                    .collect::<Vec<_>>()
                })
            })
            .collect();
        // A panic here would leave the writers running.
        poll_within(PATIENCE, || (count.load(Ordering::Relaxed) >= 100).then_some(()));
        cluster.stop(1);
        ended.store(true, Ordering::Relaxed);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    assert!(!acknowledged.is_empty(), "nothing was written before the stop");
    cluster.start_node(1);
    for key in &acknowledged {
        assert_eq!(cluster.get(1, key).as_ref(), Some(key));
    }
}

#[test]
fn a_node_waits_until_it_is_added_then_serves_and_is_a_member_after_a_restart() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.start_node(4);
    eventually("node 4 to say that it waits", || {
        cluster.log(4).contains("node 4 is not announced yet").then_some(())
    });
    let url = cluster.url(4);
    cluster.until_done(2, "POST", "/4", &url);
    assert_eq!(cluster.get(4, "/started").as_deref(), Some("yes"));
    assert_eq!(cluster.status(1, "POST", "/4", &url), 204, "again, as a member");
    assert_eq!(cluster.status(1, "POST", "/4", &cluster.url(3)), 409, "at another address");
    cluster.kill(4);
    cluster.put_until_done(1, "/key", "while it was down");
    cluster.start_node(4);
    assert_eq!(cluster.get(4, "/key").as_deref(), Some("while it was down"));
    cluster.put_until_done(4, "/key", "by the fourth");
    assert_eq!(cluster.get(1, "/key").as_deref(), Some("by the fourth"));
}

#[test]
fn a_node_that_is_removed_ends_by_itself_whoever_is_asked_and_the_others_go_on() {
    let mut cluster = Cluster::start(3, &[]);
    // Once by another node, once by itself; one of the three leads.
    cluster.until_done(1, "DELETE", "/3", "");
    assert_eq!(cluster.wait_for_end(3).code(), Some(0));
    cluster.put_until_done(1, "/key", "two are left");
    // Again, when it is no member.
    cluster.until_done(1, "DELETE", "/3", "");
    cluster.put_until_done(2, "/key", "two are left");
    assert_eq!(cluster.status(2, "DELETE", "/2", ""), 204);
    assert_eq!(cluster.wait_for_end(2).code(), Some(0));
    cluster.put_until_done(1, "/key", "one is left");
    assert_eq!(cluster.get(1, "/key").as_deref(), Some("one is left"));
    assert_eq!(cluster.status(1, "DELETE", "/1", ""), 409, "the last voter");
}

#[test]
fn a_new_node_catches_up_from_a_snapshot_where_the_log_no_longer_reaches_back() {
    let mut cluster = Cluster::start(1, &["--snapshot-entries", "20"]);
    for i in 0..100 {
        assert_eq!(cluster.status(1, "PUT", &format!("/{i}"), &i.to_string()), 204);
    }
    eventually("three snapshots", || (cluster.log(1).matches("snapshot built").count() >= 3).then_some(()));
    // Purged entries may still be in memory and be sent from there. A restart drops them.
    cluster.stop(1);
    cluster.start_node(1);
    cluster.put_until_done(1, "/key", "after the restart");
    assert_eq!(cluster.status(1, "POST", "/2", &cluster.url(2)), 204);
    cluster.start_node(2);
    for i in 0..100 {
        assert_eq!(cluster.get(2, &format!("/{i}")), Some(i.to_string()));
    }
    let awaited = "restored the state from a snapshot";
    eventually(awaited, || cluster.log(2).contains(awaited).then_some(()));
    cluster.put_until_done(2, "/key", "by the second");
    assert_eq!(cluster.get(1, "/key").as_deref(), Some("by the second"));
}
