//! Locks and elections.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::client::{Client, Stream};
use crate::members::{IDS, Members};
use crate::plain::revision;

const A_MOMENT: Duration = Duration::from_millis(500);

/// A call with a new lease, which is not answered yet.
async fn waiting(client: &Client, path: &str, lease: i64, value: &str) -> Stream {
    client.ok("lease/grant", json!({"ID": lease, "TTL": 600})).await;
    let mut call = client.open(path);
    call.send(json!({"name": "door", "lease": lease, "value": value}));
    assert!(call.next_within(A_MOMENT).await.is_none());
    call
}

#[tokio::test(start_paused = true)]
async fn one_client_at_a_time_holds_a_lock_while_leaders_change() {
    let (members, held, last) = (Members::start(1).await, Cell::new(false), Cell::new(0));
    let turns = async |id: u64| {
        let client = members.client(id);
        client.ok("lease/grant", json!({"ID": id, "TTL": 600})).await;
        for _ in 0..5 {
            let request = json!({"name": "door", "lease": id});
            let lock = loop {
                match client.ask("lock/lock", request.clone()).await {
                    Ok(lock) => break lock,
                    Err(_) => sleep(A_MOMENT).await,
                }
            };
            assert!(!held.replace(true) && last.replace(revision(&lock)) < revision(&lock));
            sleep(A_MOMENT).await;
            held.set(false);
            while client.ask("lock/unlock", json!({"key": lock["key"]})).await.is_err() {
                sleep(A_MOMENT).await;
            }
        }
    };
    let faults = async {
        for _ in 0..3 {
            sleep(3 * A_MOMENT).await;
            members.restart(members.cluster.leader().await).await;
        }
    };
    tokio::join!(join_all(IDS.map(turns)), faults);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_has_lost_its_lease_or_has_gone_gets_no_lock_and_blocks_nobody() {
    let client = Members::start(2).await.client(1);
    let first = client.ok("lock/lock", json!({"name": "door"})).await;
    let mut expired = waiting(&client, "lock/lock", 2, "").await;
    let gone = waiting(&client, "lock/lock", 3, "").await;
    let mut last = waiting(&client, "lock/lock", -26, "").await;
    client.ok("lease/revoke", json!({"ID": 2})).await;
    assert_eq!(expired.next().await.unwrap_err().message, "mutex: session is expired");
    drop(gone);
    assert!(last.next_within(A_MOMENT).await.is_none());
    client.ok("lock/unlock", json!({"key": first["key"]})).await;
    assert_eq!(last.next().await.unwrap()["key"], "door/-1a");
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_call_that_was_repeated_does_not_take_the_place_of_the_second() {
    let members = Members::start(3).await;
    let client = members.client(1);
    let first = client.ok("lock/lock", json!({"name": "door"})).await;
    let abandoned = waiting(&client, "lock/lock", 2, "").await;
    let mut again = members.client(2).open("lock/lock");
    again.send(json!({"name": "door", "lease": 2}));
    assert!(again.next_within(A_MOMENT).await.is_none());
    drop(abandoned);
    sleep(A_MOMENT).await;
    client.ok("lock/unlock", json!({"key": first["key"]})).await;
    assert_eq!(again.next().await.unwrap()["key"], "door/2");
}

#[tokio::test(start_paused = true)]
async fn a_repeated_call_that_ends_leaves_the_queue_but_gives_up_no_lock() {
    let client = Members::start(5).await.client(1);
    let first = client.ok("lock/lock", json!({"name": "door"})).await;
    let again = async |lease: i64, limit| {
        let mut call = client.open("lock/lock");
        call.send(json!({"name": "door", "lease": lease}));
        assert!(call.next_within(limit).await.is_none());
    };
    let abandoned = waiting(&client, "lock/lock", 2, "").await;
    again(2, A_MOMENT).await;
    drop(abandoned);
    let mut third = waiting(&client, "lock/lock", 3, "").await;
    client.ok("lock/unlock", json!({"key": first["key"]})).await;
    assert_eq!(third.next().await.unwrap()["key"], "door/3");
    let created =
        async || client.ok("kv/range", json!({"key": "door/3"})).await["kvs"][0]["create_revision"].clone();
    let held = created().await;
    for millis in 0..40 {
        let mut call = client.open("lock/lock");
        call.send(json!({"name": "door", "lease": 3}));
        call.next_within(Duration::from_millis(millis)).await;
    }
    sleep(A_MOMENT).await;
    assert_eq!(created().await, held);
}

#[tokio::test(start_paused = true)]
async fn an_observer_sees_each_leader_and_each_of_its_values() {
    let members = Members::start(4).await;
    let (client, name) = (members.client(1), json!({"name": "door"}));
    assert_eq!(client.ask("election/leader", name.clone()).await.unwrap_err().message, "election: no leader");
    let mut observer = members.client(2).open("election/observe");
    observer.send(name.clone());
    sleep(A_MOMENT).await;
    let first =
        client.ok("election/campaign", json!({"name": "door", "value": "one"})).await["leader"].clone();
    let mut second = waiting(&members.client(3), "election/campaign", 2, "three").await;
    let proclaim = async |leader: &Value, value: &str| {
        client.ask("election/proclaim", json!({"leader": leader, "value": value})).await
    };
    proclaim(&first, "two").await.unwrap();
    client.ok("election/resign", json!({"leader": first})).await;
    let second = second.next().await.unwrap()["leader"].clone();
    for deposed in [first, json!({"key": "door/9"})] {
        assert_eq!(proclaim(&deposed, "late").await.unwrap_err().message, "election: not leader");
    }
    proclaim(&json!({"key": second["key"], "rev": second["rev"]}), "four").await.unwrap();
    for value in ["one", "two", "three", "four"] {
        assert_eq!(observer.next().await.unwrap()["kv"]["value"], value);
    }
    assert_eq!(client.ok("election/leader", name).await["kv"]["lease"], 2);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_leaves_the_queue_at_its_deadline_also_if_that_comes_while_it_enters() {
    let members = Members::start(9).await;
    let client = members.client(members.roles().await[1]);
    let first = client.ok("lock/lock", json!({"name": "door"})).await;
    for (lease, path, micros) in
        [(2, "lock/lock", 5_000_000), (3, "election/campaign", 5_000_000), (4, "lock/lock", 100)]
    {
        client.ok("lease/grant", json!({"ID": lease, "TTL": 600})).await;
        let hasty = Client { timeout: Some(Duration::from_micros(micros)), ..client.clone() };
        let ended = hasty.ask(path, json!({"name": "door", "lease": lease})).await;
        assert_eq!(ended.unwrap_err().code, tonic::Code::DeadlineExceeded);
    }
    let mut last = waiting(&client, "lock/lock", 5, "").await;
    client.ok("lock/unlock", json!({"key": first["key"]})).await;
    assert_eq!(last.next().await.unwrap()["key"], "door/5");
}
