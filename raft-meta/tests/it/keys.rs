//! Keys, where etcd cannot be the reference: faults, limits, and requests on which it would stop.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use raft_meta::api::{Error, MAX_NESTING};
use raft_meta::server::{Retention, Settings, Shared};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::members::{IDS, Members};
use crate::plain::{list, number, revision, written};

fn all() -> Value {
    json!({"key": "\0", "range_end": "\0"})
}

#[tokio::test(start_paused = true)]
async fn a_key_that_its_transaction_has_deleted_has_no_value_to_keep() {
    let members = Members::start(1).await;
    members.client(1).put("b", "1").await;
    for kept in ["ignore_value", "ignore_lease"] {
        let deletion = json!({"request_delete_range": {"key": "a", "range_end": "\0"}});
        let txn = json!({"success": [deletion, {"request_put": {"key": "b", kept: true}}]});
        assert_eq!(members.client(1).ask("kv/txn", txn).await, Err(Error::KEY_NOT_FOUND));
    }
    for id in IDS {
        assert_eq!(members.client(id).get("b").await, "1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_written_twice_in_a_revision_survives_a_snapshot_and_a_compaction() {
    let members = Members::start(2).await;
    let ([leader, behind, _], put) =
        (members.roles().await, |key| json!({"request_put": {"key": key, "value": "2"}}));
    let (client, delete) =
        (members.client(leader), json!({"request_delete_range": {"key": "a", "range_end": "\0"}}));
    client.put("a", "1").await;
    members.cluster.partition(&[behind]);
    client.ok("kv/txn", json!({"success": [put("b"), delete, put("a")]})).await;
    let expected = json!([{"key": "a", "value": "2", "create_revision": 3, "mod_revision": 3, "version": 1}]);
    client.put("0", "").await;
    for oldest in [3, 4] {
        client.ok("kv/compaction", json!({"revision": oldest, "physical": true})).await;
        members.outrun(leader).await;
        members.cluster.heal();
        members.settle().await;
        for id in IDS {
            let range = json!({"key": "a", "range_end": "\0"});
            assert_eq!(members.client(id).ok("kv/range", range).await["kvs"], expected);
        }
    }
    members.check_hashes();
}

#[tokio::test(start_paused = true)]
async fn the_deepest_transaction_reaches_every_member_and_a_deeper_one_is_refused() {
    let members = Members::start(3).await;
    let nested = |levels| {
        let innermost = json!({"success": [{"request_put": {"key": "a", "value": "deep"}}]});
        (1..levels).fold(innermost, |inner, _| json!({"success": [{"request_txn": inner}]}))
    };
    let client = members.client(1);
    assert_eq!(client.ask("kv/txn", nested(MAX_NESTING + 1)).await, Err(Error::TOO_MANY_OPERATIONS));
    client.ok("kv/txn", nested(MAX_NESTING)).await;
    for id in IDS {
        assert_eq!(members.client(id).get("a").await, "deep");
    }
}

#[tokio::test(start_paused = true)]
async fn the_revision_survives_the_compaction_of_everything_and_a_power_cut() {
    let members = Members::start(4).await;
    let client = members.client(1);
    client.put("a", "1").await;
    client.ok("kv/deleterange", all()).await;
    client.ok("kv/compaction", json!({"revision": 3, "physical": true})).await;
    members.outrun(1).await;
    IDS.into_iter().for_each(|id| members.cluster.crash(id));
    futures::future::join_all(IDS.map(|id| members.restart(id))).await;
    members.settle().await;
    assert_eq!(client.ask("kv/range", json!({"key": "a", "revision": 2})).await, Err(Error::COMPACTED));
    assert_eq!(client.put("a", "2").await, 4);
}

#[tokio::test(start_paused = true)]
async fn a_write_during_an_election_succeeds_once() {
    for millis in 0..8 {
        let members = Members::start(millis).await;
        let [leader, follower, _] = members.roles().await;
        let client = members.client(follower);
        // In every other run, the member has a session already.
        let before = if millis % 2 == 0 { client.put("a", "").await } else { 1 };
        let crash = async {
            sleep(Duration::from_millis(2 * millis)).await;
            match millis % 3 {
                0 => members.cluster.machine(leader).program().unwrap().pause(),
                _ => members.cluster.crash(leader),
            }
        };
        let (one, other, ()) = tokio::join!(client.put("a", ""), client.put("a", ""), crash);
        client.settle().await;
        assert_eq!((one.min(other), one.max(other)), (before + 1, before + 2));
        assert_eq!(revision(&client.ok("kv/range", all()).await), before + 2);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
async fn a_write_succeeds_after_its_members_sessions_have_expired() {
    let members = Members::start_configured(10, Settings::default(), |config| {
        // An hour of the usual heartbeats takes minutes.
        (config.heartbeat_interval_ms, config.election_timeout_min_ms, config.election_timeout_max_ms) =
            (1_500, 4_500, 8_000);
    })
    .await;
    members.client(1).put("a", "").await;
    sleep(Duration::from_secs(3_700)).await;
    assert_eq!((members.client(2).put("a", "").await, members.client(1).put("a", "").await), (3, 4));
}

#[tokio::test(start_paused = true)]
async fn the_hash_of_a_revision_is_the_same_on_all_members_and_during_a_sweep() {
    let members = Members::start(11).await;
    let (client, puts) =
        (members.client(1), (0..100).map(|key| json!({"request_put": {"key": key.to_string()}})));
    let puts = json!({"success": puts.collect::<Vec<_>>()});
    // The sweep must outlast the first hash.
    for _ in 0..28 {
        client.ok("kv/txn", puts.clone()).await;
    }
    let hash = async |id, revision: i64| {
        members
            .client(id)
            .ask("maintenance/hashkv", json!({"revision": revision}))
            .await
            .map(|it| it["hash"].clone())
    };
    client.ok("kv/compaction", json!({"revision": 28})).await;
    let (at_first, size) = (hash(1, 29).await, members.head(1).await.used_bytes);
    client.put("a", "").await;
    sleep(Duration::from_secs(5)).await;
    assert!(members.head(1).await.used_bytes < size);
    for id in IDS {
        assert!(
            hash(id, 29).await == at_first && hash(id, 28).await != at_first && hash(id, 0).await != at_first
        );
    }
    assert_eq!((hash(1, 27).await, hash(1, 31).await), (Err(Error::COMPACTED), Err(Error::FUTURE_REVISION)));
}

#[tokio::test(start_paused = true)]
async fn a_compaction_goes_in_steps_between_writes_and_gives_the_room_back() {
    let members = Members::start(5).await;
    let leader = members.cluster.leader().await;
    let (client, stored) = (members.client(leader), async || members.head(leader).await.used_bytes);
    let in_use = async || {
        sleep(Duration::from_secs(6)).await;
        number(&client.ok("maintenance/status", json!({})).await["dbSizeInUse"])
    };
    let puts: Vec<_> = (0..100)
        .map(|key| json!({"request_put": {"key": key.to_string(), "value": "x".repeat(100)}}))
        .collect();
    for _ in 0..12 {
        client.ok("kv/txn", json!({"success": puts})).await;
    }
    let (before, in_use_before) = (stored().await, in_use().await);
    let compacting = client.ok("kv/compaction", json!({"revision": 13, "physical": true}));
    let writing = async { (client.put("a", "1").await, client.put("a", "2").await, stored().await) };
    let ((_, (_, _, meanwhile)), after) = (tokio::join!(compacting, writing), stored().await);
    assert!(after < meanwhile && after < before / 4, "{before} {meanwhile} {after}");
    assert!(in_use().await < in_use_before - (before - after).cast_signed());
    assert_eq!(client.ok("kv/range", all()).await["count"], 101);
}

#[tokio::test(start_paused = true)]
async fn a_compaction_gains_on_clients_that_never_pause() {
    let members =
        Members::start_configured(7, Settings::default(), |config| config.snapshot_every_entries = None)
            .await;
    let client = members.client(members.cluster.leader().await);
    let puts: Vec<_> = (0..128).map(|key| json!({"request_put": {"key": key.to_string()}})).collect();
    let write = async |rounds| {
        for _ in 0..rounds {
            client.ok("kv/txn", json!({"success": puts})).await;
        }
    };
    let eight_clients = |rounds| join_all([rounds; 8].map(write));
    eight_clients(3).await;
    tokio::select! {
        biased;
        done = client.ok("kv/compaction", json!({"revision": 25, "physical": true})) => assert_eq!(revision(&done), 25),
        _ = eight_clients(8) => panic!("steps of 256 events would need twelve rounds"),
    }
}

/// A search for an old version begins at marks that only long histories have.
#[tokio::test(start_paused = true)]
async fn every_version_of_a_key_with_a_long_history_is_found_also_after_compactions_and_a_snapshot() {
    let members = Members::start(8).await;
    let [leader, behind, _] = members.roles().await;
    let (client, mut values) = (members.client(leader), BTreeMap::new());
    members.cluster.partition(&[behind]);
    for step in 0..80 {
        match step {
            _ if step % 7 == 3 => _ = client.put("key\0", "another").await,
            40 | 42 | 44 | 79 => {
                values
                    .insert(revision(&client.ok("kv/deleterange", json!({"key": "key"})).await), Value::Null);
            }
            _ => _ = values.insert(client.put("key", &step.to_string()).await, json!(step.to_string())),
        }
    }
    members.cluster.heal();
    members.settle().await;
    let last = *values.last_key_value().unwrap().0;
    let value_at = |revision| values.range(..=revision).next_back().map_or(&Value::Null, |(_, value)| value);
    for (oldest, id) in [(2, leader), (21, behind), (44, leader), (last, behind)] {
        let client = members.client(id);
        client.ok("kv/compaction", json!({"revision": oldest, "physical": true})).await;
        for revision in oldest..=last {
            let range = json!({"key": "k", "range_end": "key\0", "revision": revision});
            assert_eq!(
                &client.ok("kv/range", range).await["kvs"][0]["value"],
                value_at(revision),
                "at {revision}"
            );
        }
        for from in (oldest..=last).step_by(17) {
            let page = client
                .watch(json!({"key": "key", "start_revision": from, "prev_kv": true}))
                .await
                .next()
                .await
                .unwrap();
            let events = list(&page["events"]);
            assert!(
                events.iter().map(written).eq(values.range(from..).map(|(revision, _)| *revision)),
                "from {from}"
            );
            for event in events.iter().filter(|event| written(event) > oldest) {
                assert_eq!(&event["prev_kv"]["value"], value_at(written(event) - 1), "{event}");
            }
        }
    }
    client.ok("kv/deleterange", all()).await;
    client.ok("kv/compaction", json!({"revision": client.put("last", "").await, "physical": true})).await;
    assert!(members.head(leader).await.used_bytes < 20);
}

#[tokio::test(start_paused = true)]
async fn members_whose_disks_fill_refuse_puts_and_still_read_delete_and_compact() {
    let members = Members::start(9).await;
    let client = members.client(1);
    let alarms = async || list(&client.ok("maintenance/alarm", json!({})).await["alarms"]).len();
    client.put("a", "1").await;
    let needed = members.cluster.look(1, |node| node.status().disk).unwrap().unwrap().needed_bytes;
    IDS.into_iter().for_each(|id| members.cluster.machine(id).disk().tell_room(Some(2 * needed)));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(client.ask("kv/put", json!({"key": "b"})).await, Err(Error::NO_SPACE));
    assert_eq!((client.get("a").await, alarms().await), (json!("1"), 1));
    let deleted = revision(&client.ok("kv/deleterange", all()).await);
    client.ok("kv/compaction", json!({"revision": deleted, "physical": true})).await;
    client.ok("maintenance/defragment", json!({})).await;
    IDS.into_iter().for_each(|id| members.cluster.machine(id).disk().tell_room(None));
    sleep(Duration::from_secs(1)).await;
    assert_eq!((client.put("b", "").await, alarms().await), (deleted + 1, 0));
}

#[tokio::test(start_paused = true)]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
async fn the_leader_keeps_as_much_history_as_it_is_told() {
    for (retention, oldest) in [(Retention::Time(Duration::from_secs(100)), 3), (Retention::Revisions(2), 2)]
    {
        let members =
            Members::start_with(6, Settings { retention: Some(retention), ..Settings::default() }).await;
        let client = members.client(1);
        for pause in [0, 270, 40] {
            client.put("a", "").await;
            sleep(Duration::from_secs(pause)).await;
        }
        let read =
            async |revision| client.ask("kv/range", json!({"key": "a", "revision": revision})).await.err();
        assert_eq!((read(oldest - 1).await, read(oldest).await), (Some(Error::COMPACTED), None));
    }
}

#[tokio::test(start_paused = true)]
async fn over_the_quota_deletions_and_renewals_pass_and_a_compaction_makes_room() {
    let members = Members::start_with(7, Settings { quota_bytes: Some(10_000), ..Settings::default() }).await;
    let client = members.client(members.roles().await[1]);
    client.ok("lease/grant", json!({"ID": 1, "TTL": 60})).await;
    assert_eq!(
        client.ask("kv/put", json!({"key": "a", "value": "x".repeat(10_000)})).await,
        Err(Error::NO_SPACE)
    );
    assert!(client.ok("maintenance/alarm", json!({})).await["alarms"].is_null());
    client.put("a", &"x".repeat(9_500)).await;
    assert_eq!(client.ask("kv/put", json!({"key": "b"})).await, Err(Error::NO_SPACE));
    assert_eq!(client.ok("maintenance/alarm", json!({})).await["alarms"][0]["alarm"], "NOSPACE");
    assert_eq!(client.ok("lease/keepalive", json!({"ID": 1})).await["TTL"], 60);
    let deleted = revision(&client.ok("kv/deleterange", all()).await);
    client.ok("kv/compaction", json!({"revision": deleted, "physical": true})).await;
    sleep(Duration::from_secs(2)).await;
    client.put("b", "1").await;
    assert!(client.ok("maintenance/alarm", json!({})).await["alarms"].is_null());
}

#[tokio::test(start_paused = true)]
async fn health_shows_a_write_that_the_quota_has_refused_while_smaller_ones_pass() {
    let members =
        Members::start_with(7, Settings { quota_bytes: Some(1_000_000), ..Settings::default() }).await;
    let client = members.client(2);
    let faults = async || {
        let health = async |node: openraft_node::Node<raft_meta::store::Store>| {
            node.groups_health(Duration::from_secs(1)).await
        };
        members.cluster.on(1, health).await.unwrap().faults()
    };
    let large = json!({"key": "large", "value": "x".repeat(600_000)});
    client.ok("kv/put", large.clone()).await;
    assert_eq!(faults().await, Vec::<String>::new());
    for frees_space in [false, true] {
        assert_eq!(client.ask("kv/put", large.clone()).await, Err(Error::NO_SPACE));
        assert!(
            matches!(&faults().await[..], [fault] if fault.contains("the quota has refused a write of 600029 bytes"))
        );
        client.put("small", "passes").await;
        if frees_space {
            let revision = client.put("large", "").await;
            client.ok("kv/compaction", json!({"revision": revision, "physical": true})).await;
        }
        tokio::time::sleep(Duration::from_secs(if frees_space { 3 } else { 63 })).await;
        assert_eq!(faults().await, Vec::<String>::new());
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_stay_within_the_leaders_quota_and_every_member_shows_its_alarm() {
    let quota_of = |id| Settings { quota_bytes: (id == 1).then_some(100_000), ..Settings::default() };
    let members = Members::start_each(31, quota_of, |_| {}, Shared::USUAL_ANSWER_BYTES).await;
    let lead = async |id: u64| {
        members
            .client(members.cluster.leader().await)
            .ok("maintenance/transfer-leadership", json!({"targetID": id}))
            .await;
        sleep(Duration::from_secs(7)).await;
    };
    lead(1).await;
    let client = members.client(2);
    let puts =
        (0..50).map(|key| client.ask("kv/put", json!({"key": key.to_string(), "value": "x".repeat(4_000)})));
    let answers = futures::future::join_all(puts).await;
    assert_eq!(answers.iter().filter(|answer| answer.is_ok()).count(), 24);
    assert!(answers.iter().flat_map(|answer| answer.as_ref().err()).all(|error| *error == Error::NO_SPACE));
    for id in 1..=3 {
        assert_eq!(
            members.client(id).ok("maintenance/alarm", json!({})).await["alarms"][0]["alarm"],
            "NOSPACE",
            "{id}"
        );
    }
    lead(3).await;
    assert!(client.ok("maintenance/alarm", json!({})).await["alarms"].is_null());
    client.put("a", "").await;
    assert_eq!(members.client(1).ask("kv/put", json!({"key": "a"})).await, Err(Error::NO_SPACE));
}

#[tokio::test(start_paused = true)]
async fn writes_and_the_undo_continue_after_a_member_was_given_a_wrong_peer_url() {
    for (seed, changed) in [(32, 0), (33, 1), (34, 2)] {
        let members = Members::start(seed).await;
        let roles = members.roles().await;
        let (id, client) = (roles[changed], members.client(roles[1]));
        let right = format!("http://{}", members.cluster.address(id));
        for url in [right.replace(":7000", ":7999"), right.replace(":7000", ":7998"), right.clone()] {
            client.ok("cluster/member/update", json!({"ID": id, "peerURLs": [url]})).await;
            for _ in 0..10 {
                client.put("a", &url).await;
                assert_eq!(client.get("a").await, url);
                sleep(Duration::from_millis(200)).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_cut_off_serves_only_what_is_serializable() {
    let members = Members::start(8).await;
    let [leader, ..] = members.roles().await;
    let client = members.client(leader);
    client.put("a", "1").await;
    members.cluster.partition(&[leader]);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(client.ask("kv/range", all()).await, Err(Error::TIMED_OUT));
    assert_eq!(client.ask("kv/put", json!({"key": "a"})).await, Err(Error::NO_LEADER));
    let stale = json!({"key": "a", "serializable": true});
    assert_eq!(client.ok("kv/range", stale.clone()).await["count"], 1);
    assert_eq!(client.ok("maintenance/status", json!({})).await["errors"], json!(["etcdserver: no leader"]));
    assert_eq!(client.needing_a_leader().ask("kv/range", stale).await, Err(Error::NO_LEADER));
}

#[tokio::test(start_paused = true)]
async fn members_report_a_version_of_etcd_and_the_leader_hands_over() {
    let members = Members::start(9).await;
    let ([leader, heir, other], path) = (members.roles().await, "maintenance/transfer-leadership");
    let listed = members.client(other).ok("cluster/member/list", json!({"linearizable": true})).await;
    let names: Vec<_> = list(&listed["members"]).iter().map(|member| &member["name"]).collect();
    assert_eq!(names, ["member-1", "member-2", "member-3"]);
    assert_eq!(members.client(other).ask(path, json!({"targetID": heir})).await, Err(Error::NOT_LEADER));
    assert_eq!(members.client(leader).ask(path, json!({"targetID": 9})).await, Err(Error::BAD_TRANSFEREE));
    members.client(leader).ok(path, json!({"targetID": heir})).await;
    let status = members.client(leader).ok("maintenance/status", json!({})).await;
    assert_eq!((&status["version"], &status["leader"]), (&json!("3.6.14"), &json!(heir)));
    assert_eq!((&status["storageVersion"], &status["downgradeInfo"]), (&json!("3.6.0"), &json!({})));
    let client = members.client(heir);
    let last = client.put("a", "").await;
    for (revision, hashed) in [(0, last), (1, 1)] {
        assert_eq!(
            client.ok("maintenance/hashkv", json!({"revision": revision})).await["hash_revision"],
            hashed
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_history_is_compacted_although_no_leader_lasts_as_long_as_the_retention() {
    let retention = Some(Retention::Time(Duration::from_secs(30)));
    let members = Members::start_with(21, Settings { retention, ..Settings::default() }).await;
    for _ in 0..5 {
        let [leader, next, _] = members.roles().await;
        members.client(leader).put("a", "").await;
        sleep(Duration::from_secs(10)).await;
        members.client(leader).ok("maintenance/transfer-leadership", json!({"targetID": next})).await;
    }
    assert!((2..=4).contains(&members.head(1).await.compacted));
}

#[tokio::test(start_paused = true)]
async fn the_steps_by_which_kubernetes_compacts_pass_a_full_quota_and_disarming_does_not() {
    let members =
        Members::start_with(22, Settings { quota_bytes: Some(10_000), ..Settings::default() }).await;
    let client = members.client(members.roles().await[1]);
    client.put("a", &"x".repeat(4_800)).await;
    let full = client.put("a", &"x".repeat(4_800)).await;
    let disarm = json!({"action": "DEACTIVATE", "memberID": 1, "alarm": "NOSPACE"});
    let refusal = client.ask("maintenance/alarm", disarm.clone()).await.unwrap_err();
    assert!(refusal.message.contains("etcdctl compact"), "{refusal}");
    let note = |value: String| {
        let key = "compact_rev_key";
        json!({"compare": [{"key": key, "target": "VERSION", "version": 0}], "success": [{"request_put": {"key": key, "value": value}}],
            "failure": [{"request_range": {"key": key}}]})
    };
    assert_eq!(client.ask("kv/txn", note("x".repeat(100))).await, Err(Error::NO_SPACE));
    assert_eq!(client.ok("kv/txn", note(full.to_string())).await["succeeded"], true);
    client.ok("kv/compaction", json!({"revision": full})).await;
    client.ok("maintenance/alarm", disarm).await;
    sleep(Duration::from_secs(2)).await;
    client.put("b", "1").await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_or_is_full_gives_way_long_before_the_stall_timeout() {
    for (seed, is_full) in [(23, false), (24, true)] {
        let members = Members::start(seed).await;
        let [leader, follower, _] = members.roles().await;
        let (disk, client) = (members.cluster.machine(leader).disk().clone(), members.client(follower));
        let before = client.put("a", "").await;
        if is_full {
            disk.set_full(true)
        } else {
            disk.stall(Duration::from_secs(60))
        }
        // A write that outlasts five seconds fails.
        for count in 1..=3 {
            assert_eq!(client.put("a", &"x".repeat(100_000)).await, before + count);
        }
        disk.heal();
        members.settle().await;
        members.check_hashes();
    }
}
