//! What requests share when they wait together: writes an entry, and reads a view.

use std::time::Duration;

use futures::future::{join, join_all, select_all};
use openraft_node::adapters::system::thread;
use openraft_node::{Consistency, Node};
use raft_meta::api::Error;
use raft_meta::server::Settings;
use raft_meta::store::Store;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::client::Client;
use crate::members::{IDS, Members};
use crate::plain::{Form, number, revision};
use crate::processes::{Processes, RAFT_META};
use crate::users::root_and_ada;

const WRITES: i64 = 40;

async fn raised(seed: u64, settings: Settings) -> Members {
    let members = Members::start_with(seed, settings).await;
    members.raise().await;
    members
}

async fn log_end(members: &Members) -> i64 {
    let last = members.cluster.look(members.cluster.leader().await, |node| node.status().last_log_index);
    last.unwrap().unwrap() as i64
}

async fn put_at_once(client: &Client, prefix: &str) -> Vec<Result<Value, Error>> {
    join_all((0..WRITES).map(|nth| client.ask("kv/put", json!({"key": format!("{prefix}{nth}")})))).await
}

#[tokio::test(start_paused = true)]
async fn writes_share_entries_once_the_version_is_raised_and_each_has_its_own_revision() {
    let members = Members::start(1).await;
    let client = members.client(members.roles().await[1]);
    for (prefix, is_raised) in [("a", false), ("b", true)] {
        if is_raised {
            members.raise().await;
        }
        let before = log_end(&members).await;
        let answers = put_at_once(&client, prefix).await;
        let entries = log_end(&members).await - before;
        assert!(if is_raised { entries < WRITES / 2 } else { entries >= WRITES }, "{entries}");
        for (nth, answer) in answers.into_iter().enumerate() {
            let found = client.ok("kv/range", json!({"key": format!("{prefix}{nth}")})).await;
            assert_eq!(number(&found["kvs"][0]["mod_revision"]), revision(&answer.unwrap()));
        }
    }
    assert_eq!(client.put("last", "").await, 2 * WRITES + 2);
    members.check_hashes();
}

#[tokio::test(start_paused = true)]
async fn a_write_that_fails_or_loses_its_comparison_changes_nothing_for_the_others() {
    let members = raised(2, Settings::default()).await;
    let client = members.client(1);
    let create = json!({"compare": [{"key": "a", "target": "CREATE", "create_revision": 0}], "success": [{"request_put": {"key": "a"}}]});
    let (created, refused) = join(
        join_all((0..WRITES).map(|_| client.ok("kv/txn", create.clone()))),
        join_all((0..WRITES).map(|_| client.ask("kv/put", json!({"key": "b", "lease": 7})))),
    )
    .await;
    assert_eq!(created.iter().filter(|answer| answer["succeeded"] == true).count(), 1);
    assert!(refused.iter().all(|answer| *answer == Err(Error::LEASE_NOT_FOUND)));
    assert_eq!(client.put("last", "").await, 3);
}

#[tokio::test(start_paused = true)]
async fn each_write_is_judged_by_the_rights_of_its_own_user() {
    let members = raised(3, Settings::default()).await;
    let [root, ada] = root_and_ada(&members.client(1)).await;
    let (allowed, denied) = join(put_at_once(&root, "y"), put_at_once(&ada, "z")).await;
    assert!(allowed.iter().all(Result::is_ok));
    assert!(denied.iter().all(|answer| *answer == Err(Error::PERMISSION_DENIED)));
}

#[tokio::test(start_paused = true)]
async fn deletions_pass_beside_puts_for_which_the_disks_have_no_room() {
    let members = raised(4, Settings::default()).await;
    let client = members.client(members.roles().await[1]);
    put_at_once(&client, "a").await;
    for id in IDS {
        // This leaves room for deletions, and none for new data.
        let disk = members.cluster.look(id, |node| node.status().disk).unwrap().unwrap();
        members.cluster.machine(id).disk().tell_room(Some(2 * disk.needed_bytes));
    }
    sleep(Duration::from_secs(10)).await;
    let deletions =
        join_all((0..WRITES).map(|nth| client.ok("kv/deleterange", json!({"key": format!("a{nth}")}))));
    let (puts, deletions) = join(put_at_once(&client, "b"), deletions).await;
    assert!(puts.iter().all(|answer| *answer == Err(Error::NO_SPACE)), "{puts:?}");
    assert!(deletions.iter().all(|answer| answer["deleted"] == 1));
}

#[tokio::test(start_paused = true)]
async fn writes_in_doubt_are_not_called_unwritten_and_those_without_a_leader_are() {
    let members = raised(5, Settings::default()).await;
    let [leader, ..] = members.roles().await;
    let client = members.client(leader);
    // The member then has sessions, which it could not open alone.
    put_at_once(&client, "a").await;
    members.cluster.partition(&[leader]);
    let in_doubt = put_at_once(&client, "b").await;
    assert!(in_doubt.iter().all(|answer| *answer == Err(Error::TIMED_OUT)), "{in_doubt:?}");
    let unwritten = put_at_once(&client, "c").await;
    assert!(unwritten.iter().all(|answer| *answer == Err(Error::NO_LEADER)), "{unwritten:?}");
}

#[tokio::test(start_paused = true)]
async fn writes_that_share_an_entry_take_effect_once_if_the_leader_dies() {
    for millis in [0, 2, 5, 10, 20] {
        let members = raised(6 + millis, Settings::default()).await;
        let [leader, follower, _] = members.roles().await;
        let client = members.client(follower);
        put_at_once(&client, "a").await;
        let crash = async {
            sleep(Duration::from_millis(millis)).await;
            members.cluster.crash(leader);
        };
        let (answers, ()) = join(put_at_once(&client, "b"), crash).await;
        assert!(answers.iter().all(Result::is_ok), "{answers:?}");
        assert_eq!(client.put("last", "").await, 2 * WRITES + 2, "after {millis} ms");
    }
}

/// A read that keeps its thread for `seconds`. Returns the revision that it has seen.
async fn read(node: &Node<Store>, seconds: u64) -> i64 {
    let look = move |view: &raft_meta::store::View| {
        thread::sleep(Duration::from_secs(seconds));
        Ok(view.head().revision)
    };
    node.read_with(Consistency::Stale, look).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn slow_reads_hold_up_none_of_those_that_have_come_with_them() {
    let members = Members::start(7).await;
    let reads = async |node: Node<Store>| {
        let (slow, quick) = (
            select_all((0..4).map(|_| Box::pin(read(&node, 60)))),
            join_all((0..40).map(|_| read(&node, 0))),
        );
        tokio::select! {
            biased;
            _ = slow => false,
            _ = quick => true,
        }
    };
    assert_eq!(members.cluster.on(IDS[0], reads).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_read_that_waits_for_a_thread_gets_no_view_from_before_it_came() {
    let members = Members::start(8).await;
    // They take all threads. The first has one for itself, and ends last.
    let slow = async |node: Node<Store>| join_all((0..16).map(|nth| read(&node, 40 - nth))).await;
    let later = async {
        sleep(Duration::from_secs(5)).await;
        let written = members.client(1).put("a", "").await;
        (members.cluster.on(1, async |node: Node<Store>| read(&node, 0).await).await.unwrap(), written)
    };
    let (slow, (seen, written)) = join(members.cluster.on(1, slow), later).await;
    assert_eq!((slow.unwrap(), seen), (vec![written - 1; 16], written));
}

#[tokio::test]
async fn the_main_thread_of_a_member_sleeps_through_writes() {
    const PUTS: u64 = 400;
    let processes = Processes::start(RAFT_META, 1, &[]);
    let sleeps = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", processes.nodes.pid(0))).unwrap();
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        count.unwrap().trim().parse::<u64>().unwrap()
    };
    let (client, before) = (processes.client(0, Form::Grpc), sleeps());
    for _ in 0..PUTS {
        client.put("a", "").await;
    }
    let woken = sleeps() - before;
    assert!(woken < PUTS / 2, "{woken}");
}
