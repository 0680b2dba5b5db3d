//! When leases end. The clocks of simulated machines differ by up to a hundredth.

use std::time::Duration;

use openraft_node::Consistency;
use raft_meta::store::{Action, Expiry};
use serde_json::json;
use tokio::time::sleep;

use crate::client::Client;
use crate::members::{IDS, Members};
use crate::plain::number;

async fn seconds(count: u64) {
    sleep(Duration::from_secs(count)).await;
}

/// The key `a`, on lease 1.
async fn hold(client: &Client, ttl: i64) {
    client.ok("lease/grant", json!({"ID": 1, "TTL": ttl})).await;
    client.ok("kv/put", json!({"key": "a", "value": "held", "lease": 1})).await;
}

async fn is_held(client: &Client) -> bool {
    client.get("a").await == "held"
}

async fn renew(client: &Client) -> i64 {
    number(&client.ok("lease/keepalive", json!({"ID": 1})).await["TTL"])
}

#[tokio::test(start_paused = true)]
async fn a_lease_lasts_its_time_from_the_last_renewal_on_any_member() {
    let members = Members::start(1).await;
    let client = members.client(1);
    hold(&client, 10).await;
    for id in IDS {
        seconds(9).await;
        assert_eq!(renew(&members.client(id)).await, 10);
    }
    sleep(Duration::from_millis(9_500)).await;
    assert!(is_held(&client).await);
    seconds(1).await;
    assert_eq!((is_held(&client).await, renew(&client).await), (false, 0));
}

#[tokio::test(start_paused = true)]
async fn changes_of_the_leader_do_not_begin_a_lease_anew() {
    let members = Members::start(2).await;
    let client = members.client(1);
    hold(&client, 20).await;
    for _ in 0..3 {
        seconds(5).await;
        members.cluster.on(1, async |node| node.transfer_leader(None).await.unwrap()).await.unwrap();
    }
    assert!((3..=5).contains(&number(&client.ok("lease/timetolive", json!({"ID": 1})).await["TTL"])));
    seconds(6).await;
    assert!(!is_held(&client).await);
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_ends_no_lease_that_was_renewed_elsewhere() {
    let members = Members::start(3).await;
    let [leader, follower, _] = members.roles().await;
    let (client, stalled) = (members.client(follower), members.cluster.machine(leader).program().unwrap());
    seconds(4).await;
    hold(&client, 6).await;
    stalled.pause();
    seconds(3).await;
    for round in 0..8 {
        assert_eq!(renew(&client).await, 6);
        if round == 4 {
            stalled.resume();
        }
        seconds(2).await;
    }
    assert!(is_held(&members.client(leader)).await);
}

#[tokio::test(start_paused = true)]
async fn an_expiry_that_a_renewal_has_overtaken_ends_nothing() {
    let members = Members::start(4).await;
    let client = members.client(1);
    hold(&client, 60).await;
    let seen = members
        .cluster
        .on(1, async |node| node.read_with(Consistency::Linearizable, |view| view.leases()).await);
    let leases = seen.await.unwrap().unwrap();
    renew(&client).await;
    let late = members.cluster.on(1, async |node| node.write(Action::Expire(Expiry { leases }).into()).await);
    assert_eq!(late.await, Ok(Ok(())));
    assert!(is_held(&client).await);
}

#[tokio::test(start_paused = true)]
async fn time_without_a_majority_does_not_count_and_a_restart_adds_one_ttl_at_most() {
    let members = Members::start(5).await;
    let client = members.client(1);
    hold(&client, 15).await;
    members.cluster.partition(&[1]);
    members.cluster.partition(&[2]);
    seconds(60).await;
    members.cluster.heal();
    members.settle().await;
    seconds(6).await;
    assert!(is_held(&client).await);
    futures::future::join_all(IDS.map(|id| members.restart(id))).await;
    members.settle().await;
    seconds(12).await;
    assert!(is_held(&client).await);
    seconds(4).await;
    assert!(!is_held(&client).await);
}

#[tokio::test(start_paused = true)]
async fn the_renewals_of_many_leases_share_a_few_entries_and_are_answered_in_order() {
    let members = Members::start(6).await;
    let client = members.client(members.roles().await[1]);
    let grants =
        futures::future::join_all((0..200).map(|_| client.ok("lease/grant", json!({"TTL": 60})))).await;
    let index = async || number(&client.ok("maintenance/status", json!({})).await["raftAppliedIndex"]);
    seconds(1).await;
    let (before, mut stream) = (index().await, client.open("lease/keepalive"));
    grants.iter().for_each(|grant| stream.send(json!({"ID": grant["ID"]})));
    for grant in &grants {
        let renewal = stream.next().await.unwrap();
        assert_eq!((&renewal["ID"], number(&renewal["TTL"])), (&grant["ID"], 60));
    }
    seconds(1).await;
    assert!(index().await - before <= 3);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_does_not_wait_for_a_leader_that_hangs() {
    let members = Members::start(7).await;
    let [leader, follower, _] = members.roles().await;
    let client = members.client(follower);
    hold(&client, 2).await;
    members.cluster.machine(leader).program().unwrap().pause();
    for _ in 0..10 {
        assert_eq!(renew(&client).await, 2);
        seconds(1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leases_are_listed_in_the_order_in_which_they_end() {
    let client = Members::start(11).await.client(1);
    for (id, ttl) in [(3, 100), (2, 300), (1, 200)] {
        client.ok("lease/grant", json!({"ID": id, "TTL": ttl})).await;
    }
    assert_eq!(
        client.ok("lease/leases", json!({})).await["leases"],
        json!([{"ID": 3}, {"ID": 1}, {"ID": 2}])
    );
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_disk_hangs_has_the_leader_renew_its_clients_leases() {
    let members = Members::start(20).await;
    let [leader, stuck, _] = members.roles().await;
    hold(&members.client(leader), 10).await;
    let mut stream = members.client(stuck).needing_a_leader().open("lease/keepalive");
    members.cluster.machine(stuck).disk().stall(Duration::from_secs(600));
    for _ in 0..10 {
        stream.send(json!({"ID": 1}));
        assert_eq!(number(&stream.next().await.unwrap()["TTL"]), 10);
        seconds(3).await;
    }
    assert!(is_held(&members.client(leader)).await);

    // The stuck member still has the lease, so only the leader can know this.
    members.client(leader).ok("lease/revoke", json!({"ID": 1})).await;
    assert_eq!(renew(&members.client(stuck).needing_a_leader()).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_stuck_member_refuses_renewals_only_while_it_cannot_pass_them_on() {
    let members = Members::start(22).await;
    let [leader, stuck, _] = members.roles().await;
    hold(&members.client(leader), 600).await;
    let client = members.client(stuck).needing_a_leader();
    members.cluster.machine(stuck).disk().stall(Duration::from_secs(600));
    assert_eq!(renew(&client).await, 600);

    // The leader's heartbeats still arrive.
    let lines = members.cluster.world().lines();
    let ip = |id| members.cluster.address(id).ip();
    lines.block_dials(ip(stuck), ip(leader));
    lines.reset(ip(stuck), ip(leader));
    let mut stream = client.open("lease/keepalive");
    stream.send(json!({"ID": 1}));
    assert!(stream.next().await.is_err());

    seconds(20).await;
    lines.heal();
    seconds(5).await;
    assert_eq!(renew(&client).await, 600);
}

#[tokio::test(start_paused = true)]
async fn rounds_of_expiry_grow_if_slow_commits_let_them_fall_behind() {
    let members = Members::start_configured(21, Default::default(), |config| {
        config.snapshot_every_entries = None;
        config.state_hash_every = None;
    })
    .await;
    let [leader, one, other] = members.roles().await;
    let client = members.client(leader);
    let grants = (1..=5_000).map(|id| client.ok("lease/grant", json!({"ID": id, "TTL": 10})));
    futures::future::join_all(grants).await;
    let ip = |id| members.cluster.address(id).ip();
    for follower in [one, other] {
        members.cluster.world().lines().slow_down(ip(leader), ip(follower), Duration::from_millis(150));
    }
    // Twenty rounds of the usual size would take six seconds.
    seconds(10 + 3).await;
    assert_eq!(client.ok("lease/leases", json!({})).await["leases"], json!(null));
}
