//! Snapshots that clients save, the import of etcd's, and a raised revision.

use std::path::Path;

use raft_meta::api::Error;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::client::Client;
use crate::plain::{Form, list, number, revision, written};
use crate::processes::{Processes, RAFT_META};
use crate::users::root_and_ada;

/// What `etcdctl snapshot save` does.
pub(crate) async fn save(client: &Client, file: &Path) {
    let (mut stream, mut bytes) = (client.open("maintenance/snapshot"), Vec::new());
    stream.send(json!({}));
    stream.close();
    while let Ok(piece) = stream.next().await {
        bytes.extend(piece["blob"].as_str().unwrap_or_default().chars().map(|letter| letter as u8));
    }
    std::fs::write(file, bytes).unwrap();
}

/// Runs `command` for the directory `new`, and starts the member 0 on it.
pub(crate) fn start_from(processes: &mut Processes, command: &str) -> Client {
    processes.ok(&format!("{command} --data new --id 1 --address {}", processes.addresses[0][1]));
    processes.launch(0, &["--data-dir=new"]);
    processes.wait_for(0);
    processes.client(0, Form::Grpc)
}

/// `tests/golden/make-etcd.sh` says what the file has.
fn with_snapshot_of_etcd(members: u64) -> Processes {
    let processes = Processes::new(RAFT_META, members);
    processes.unpack("etcd-3.5.30.tar.gz");
    processes
}

#[tokio::test]
async fn an_import_keeps_revisions_history_leases_and_users() {
    let mut processes = with_snapshot_of_etcd(2);
    let nobody = start_from(&mut processes, "import etcd.db");
    assert_eq!(nobody.ask("kv/range", json!({"key": "a"})).await, Err(Error::USER_EMPTY));
    let (root, ada) = (nobody.logged_in("root").await, nobody.logged_in("ada").await);
    root.ok("cluster/member/add", json!({"peerURLs": [format!("http://{}", processes.addresses[1][1])]}))
        .await;
    processes.launch(1, &["--initial-cluster-state=existing"]);
    processes.wait_for(1);
    assert_eq!(ada.ask("kv/put", json!({"key": "a"})).await, Err(Error::PERMISSION_DENIED));
    assert_eq!(ada.get("a").await, "new");
    for client in [root.clone(), Client { token: root.token.clone(), ..processes.client(1, Form::Json) }] {
        assert_eq!(client.ask("kv/range", json!({"key": "a", "revision": 2})).await, Err(Error::COMPACTED));
        let history = json!({"key": "a", "range_end": "c", "start_revision": 3, "prev_kv": true});
        let events = client.watch(history).await.next().await.unwrap()["events"].clone();
        let seen =
            |event: &Value| (written(event), event["kv"]["value"].clone(), event["prev_kv"]["value"].clone());
        let [old, new, gone] = [json!("kept"), json!("new"), Value::Null];
        let expected = [
            (3, old.clone(), gone.clone()),
            (4, new, old),
            (4, json!("1"), gone.clone()),
            (5, gone, json!("1")),
        ];
        assert_eq!(list(&events).iter().map(seen).collect::<Vec<_>>(), expected);
        let many =
            client.ok("kv/range", json!({"key": "many/", "range_end": "many0", "count_only": true})).await;
        assert_eq!((number(&many["count"]), revision(&many)), (300, 10));
        assert!(number(&many["header"]["raft_term"]) >= 2);
        assert_eq!(client.get("large").await.as_str().unwrap().len(), 20_000);
        let lease = client.ok("lease/timetolive", json!({"ID": 7, "keys": true})).await;
        assert_eq!((&lease["grantedTTL"], &lease["keys"]), (&json!(1_000_000), &json!(["leased"])));
    }
    assert_eq!(revision(&root.ok("lease/revoke", json!({"ID": 7})).await), 11);
    assert!(root.get("leased").await.is_null());
}

#[tokio::test]
async fn an_etcd_whose_revision_was_bumped_is_imported() {
    let mut processes = with_snapshot_of_etcd(1);
    processes.unpack("etcd-3.5.30-bumped.tar.gz");
    let root = start_from(&mut processes, "import bumped.db").logged_in("root").await;
    assert_eq!((root.get("a").await, root.put("a", "later").await), (json!("new"), 1_011));
}

#[test]
fn a_cut_damaged_or_foreign_file_is_refused_and_nothing_is_written() {
    let processes = with_snapshot_of_etcd(1);
    let dir = processes.nodes.dir();
    let whole = std::fs::read(dir.join("etcd.db")).unwrap();
    let database = &whole[..whole.len() - 32];
    let sealed = |content: &[u8]| [content, &Sha256::digest(content)].concat();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for (command, bytes, words) in [
        ("import", whole[..whole.len() - 512].to_vec(), "does not end with its checksum"),
        ("import", database.to_vec(), "the file `db` of a member"),
        ("import", flipped, "does not end with its checksum"),
        ("import", sealed(&database[..16_384]), "fewer pages than it says"),
        (
            "import",
            sealed(&[&database[..8_192], &vec![0; database.len() - 8_192]].concat()),
            "its database is damaged",
        ),
        ("import", sealed(&[7; 512]), "no file of `etcdctl snapshot save`"),
        ("import", Vec::new(), "no file of `etcdctl snapshot save`"),
        ("restore", whole.clone(), "use `raft-meta import`"),
    ] {
        std::fs::write(dir.join("etcd.db"), bytes).unwrap();
        let output = processes.run(&format!("{command} etcd.db --data new --id 1 --address 127.0.0.1:1"));
        assert!(
            output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(words),
            "{words}: {output:?}"
        );
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), 1);
    }
}

#[tokio::test]
async fn a_saved_snapshot_is_restored_above_every_revision_that_clients_know() {
    let mut processes = Processes::start(RAFT_META, 1, &["--bcrypt-cost=4"]);
    let [root, _] = root_and_ada(&processes.client(0, Form::Grpc)).await;
    root.put("a", "old").await;
    root.put("a", "saved").await;
    for (form, file) in [(Form::Grpc, "saved"), (Form::Json, "other")] {
        save(&Client { form, ..root.clone() }, &processes.nodes.dir().join(file)).await;
        assert!(processes.ok(&format!("restore {file}")).contains("The file is intact"));
    }
    let lost = root.put("a", "lost").await;
    processes.nodes.stop(0, "TERM");
    start_from(&mut processes, "restore saved --bump-revision 1000");
    assert_eq!(root.ask("kv/range", json!({"key": "a"})).await, Err(Error::INVALID_TOKEN));
    let root = root.logged_in("root").await;
    let found = root.ok("kv/range", json!({"key": "a"})).await;
    assert_eq!((revision(&found), &found["kvs"][0]["value"]), (1_003, &json!("saved")));
    let ended = root.watch(json!({"key": "a", "start_revision": lost + 1})).await.next().await.unwrap();
    assert_eq!(ended["compact_revision"], 1_003);
    assert_eq!(root.put("a", "new").await, 1_004);
}

#[tokio::test]
async fn a_recovery_raises_the_revision_once_if_it_is_told_to_and_warns_otherwise() {
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    let client = processes.client(0, Form::Grpc);
    let kept = client.put("a", "kept").await;
    processes.ok("backup saved");
    processes.nodes.kill(&[0]);
    processes.wait_for(1);
    let lost = processes.client(1, Form::Grpc).put("a", "lost").await;
    processes.nodes.kill(&[1, 2]);
    assert_eq!(processes.run("recover m0.etcd --bump-revision 1000").status.code(), Some(2));
    let said = processes.ok("recover m0.etcd --new-cluster --bump-revision 1000");
    assert!(said.contains("raises the revision by 1000") && !said.contains("gone back"), "{said}");
    for _ in 0..2 {
        processes.launch(0, &[]);
        processes.wait_for(0);
        let client = processes.client(0, Form::Grpc);
        let found = client.ok("kv/range", json!({"key": "a"})).await;
        assert_eq!((revision(&found), &found["kvs"][0]["value"]), (kept + 1_000, &json!("kept")));
        let ended = client.watch(json!({"key": "a", "start_revision": lost + 1})).await.next().await.unwrap();
        assert_eq!(ended["compact_revision"], kept + 1_000);
        assert!(!processes.nodes.dir().join("m0.etcd/bump-revision").exists());
        processes.nodes.kill(&[0]);
    }
    assert!(processes.ok("recover m1.etcd m2.etcd --new-cluster --combine").contains("may have gone back"));
    let restored = processes.run("restore saved --data new --id 1 --address 127.0.0.1:1 --json");
    assert!(String::from_utf8_lossy(&restored.stderr).contains("Revisions have gone back"), "{restored:?}");
}
