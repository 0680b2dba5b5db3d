//! What is on disk: the library's conformance suite, and the files of release 0.3.0 and before.

use openraft_node::DiskSuite;
use raft_meta::api::{Error, Json, LeaseGrantRequest, RequestOp};
use raft_meta::store::{AccountChange, AccountCommand, Action, Renewal, Store};
use serde_json::{Value, json};

use crate::plain::{Form, list, written};
use crate::processes::{Processes, RAFT_META};

fn operation(plain: Value) -> RequestOp {
    RequestOp::from_json(serde_json::from_slice(&Form::Json.encode("", plain)).unwrap()).unwrap()
}

#[test]
fn the_store_passes_the_conformance_suite() {
    let command = |number: u64| {
        let (key, lease) = (format!("key-{}", number % 4), 1 + number.cast_signed() / 16);
        let put = |lease| {
            Action::Keys(operation(
                json!({"request_put": {"key": key, "value": number.to_string(), "lease": lease}}),
            ))
        };
        let action = match number % 16 {
            0 => Action::Grant(LeaseGrantRequest { id: lease, ttl: 5 }),
            2 | 11 => put(lease),
            4 => Action::Renew(Renewal { ids: vec![lease], callers: Vec::new() }),
            5 => {
                Action::Accounts(AccountCommand { change: Some(AccountChange::AddRole(number.to_string())) })
            }
            6 => Action::Keys(operation(json!({"request_delete_range": {"key": key, "range_end": "z"}}))),
            9 => Action::Compact(number.cast_signed() / 3),
            10 | 13 => Action::Sweep(2),
            15 => Action::Revoke(lease),
            _ => put(0),
        };
        action.into()
    };
    let at = |revision| {
        operation(json!({"request_range": {"key": "\0", "range_end": "\0", "revision": revision}}))
    };
    DiskSuite::new(|opening| Store::open(opening, 1 << 20, None), command, move || (0..20).map(at).collect())
        .run()
        .unwrap();
}

/// `tests/golden/make.sh` says what they have.
#[tokio::test]
async fn a_directory_and_a_backup_of_release_0_3_0_open_whole() {
    for archive in ["c51daad2.tar.gz", "b08577b8.tar.gz"] {
        keys_and_leases_are_whole(archive).await;
    }
}

async fn keys_and_leases_are_whole(archive: &str) {
    let mut processes = Processes::new(RAFT_META, 1);
    processes.unpack(archive);
    processes.ok(&format!("restore backup --data restored --id 1 --address {}", processes.addresses[0][1]));
    for (directory, revisions) in [("member", &[3, 4, 5, 6, 6, 7][..]), ("restored", &[3, 4, 5])] {
        processes.launch(0, &["--data-dir", directory]);
        processes.wait_for(0);
        let client = processes.client(0, Form::Grpc);
        assert_eq!(client.ask("kv/range", json!({"key": "a", "revision": 2})).await, Err(Error::COMPACTED));
        let history = json!({"key": "\0", "range_end": "\0", "start_revision": 3});
        let message = client.watch(history).await.next().await.unwrap();
        assert_eq!(list(&message["events"]).iter().map(written).collect::<Vec<_>>(), revisions);
        assert_eq!(client.get("a").await, "synced");
        let lease = client.ok("lease/timetolive", json!({"ID": 7, "keys": true})).await;
        assert_eq!((&lease["grantedTTL"], &lease["keys"]), (&json!(1_000_000), &json!(["leased"])));
        processes.nodes.stop(0, "TERM");
    }
}

/// `tests/golden/make-users.sh` says what they have.
#[tokio::test]
async fn a_directory_and_a_snapshot_of_release_0_3_0_with_users_open_whole() {
    for archive in ["c51daad2-users.tar.gz", "158459a6-users.tar.gz"] {
        users_are_whole(archive).await;
    }
}

async fn users_are_whole(archive: &str) {
    let mut processes = Processes::new(RAFT_META, 1);
    processes.unpack(archive);
    processes.ok(&format!("restore saved --data restored --id 1 --address {}", processes.addresses[0][1]));
    for (directory, users, members) in
        [("member", json!(["ada", "bob", "root"]), 2), ("restored", json!(["ada", "root"]), 1)]
    {
        processes.launch(0, &["--data-dir", directory]);
        processes.wait_for(0);
        let client = processes.client(0, Form::Grpc);
        let (root, ada) = (client.logged_in("root").await, client.logged_in("ada").await);
        assert_eq!(root.ok("auth/user/list", json!({})).await["users"], users);
        assert_eq!(list(&ada.ok("cluster/member/list", json!({})).await["members"]).len(), members);
        assert_eq!(ada.get("a").await, "of ada");
        assert_eq!(ada.ask("kv/range", json!({"key": "b"})).await, Err(Error::PERMISSION_DENIED));
        assert!(root.get("b").await.is_null());
        processes.nodes.stop(0, "TERM");
    }
}
