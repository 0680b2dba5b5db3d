//! Snapshots that clients save, the import of etcd's, a raised revision, and what may lie in a directory.

use std::path::Path;
use std::process::Command;

use openraft_test_support::http::request;
use openraft_test_support::wait::{eventually, soon};
use raft_meta::api::Error;
use raft_meta::store::Import;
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
    // This renames a key so that its bucket stays sorted. The header of its element has its distance and its length.
    let (mut of_later_etcd, key) = (database.to_vec(), b"scheduledCompactRev");
    for at in (0..database.len()).filter(|at| database[*at..].starts_with(key)) {
        of_later_etcd[at..at + key.len()].copy_from_slice(b"storageVersion3.8.0");
        let element = (16..=at).rev().find(|back| {
            let field = |number: usize| {
                u32::from_le_bytes(database[back - 16 + 4 * number..][..4].try_into().unwrap()) as usize
            };
            back - 16 + field(1) == at && field(2) == key.len()
        });
        of_later_etcd[element.unwrap() - 8] = b"storageVersion".len() as u8;
    }
    for (command, bytes, words) in [
        ("import", whole[..whole.len() - 512].to_vec(), "does not end with a valid checksum"),
        ("import", database.to_vec(), "a member's `db` file"),
        ("import", flipped, "does not end with a valid checksum"),
        ("import", sealed(&database[..16_384]), "fewer pages than its header states"),
        (
            "import",
            sealed(&[&database[..8_192], &vec![0; database.len() - 8_192]].concat()),
            "its database is corrupt",
        ),
        ("import", sealed(&of_later_etcd), "the storage version"),
        ("import", sealed(&[7; 512]), "not an etcd-format snapshot"),
        ("import", Vec::new(), "not an etcd-format snapshot"),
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
        assert!(processes.ok(&format!("restore {file}")).contains("The backup is intact"));
    }
    let checked = processes.run("restore saved --bump-revision 1000");
    let said = String::from_utf8_lossy(&checked.stderr);
    assert!(checked.status.success() && said.contains("revision to 1003"), "{said}");
    assert!(!processes.run(&format!("restore saved --bump-revision {}", i64::MAX)).status.success());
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

#[tokio::test]
async fn after_a_recovery_a_lease_waits_for_a_client_although_the_old_writes_are_replayed() {
    let mut processes = Processes::start(RAFT_META, 2, &[]);
    let client = processes.client(0, Form::Grpc);
    client.ok("lease/grant", json!({"ID": 1, "TTL": 600})).await;
    client.put("a", "old").await;
    processes.nodes.kill(&[0, 1]);
    processes.ok("recover m0.etcd --new-cluster");
    processes.launch(0, &[]);
    processes.wait_for(0);
    let left = async || number(&client.ok("lease/timetolive", json!({"ID": 1})).await["TTL"]);
    assert_eq!(left().await, 600);
    client.put("a", "new").await;
    soon(async { while left().await == 600 {} }).await;
}

/// Saves a snapshot as `file` in the members' directory, and returns whether it is a database of etcd.
async fn saves_a_database(processes: &Processes, client: &Client, file: &str) -> bool {
    let file = processes.nodes.dir().join(file);
    save(client, &file).await;
    Import::recognizes(&std::fs::read(file).unwrap())
}

/// Writes a history with deletions, a compaction, leases and users, which takes several steps of an export. Returns root.
async fn fill(client: &Client) -> Client {
    client.put("a", "compacted").await;
    let compacted = client.put("a", "oldest").await;
    for id in [-5, 7, i64::MAX] {
        client.ok("lease/grant", json!({"ID": id, "TTL": 100_000})).await;
        client.ok("kv/put", json!({"key": format!("leased/{id}"), "lease": id})).await;
    }
    for round in 0..4 {
        let put = |number| json!({"request_put": {"key": format!("many/{number}"), "value": "x".repeat(6_000 + round)}});
        client.ok("kv/txn", json!({"success": (0..100).map(put).collect::<Vec<_>>()})).await;
    }
    client.ok("kv/deleterange", json!({"key": "many/1", "range_end": "many/9"})).await;
    client.put("a", "newest").await;
    client.ok("kv/compaction", json!({"revision": compacted})).await;
    let [root, _] = root_and_ada(client).await;
    root
}

/// What a server says of the things that [`fill`] writes.
async fn content(client: &Client) -> Vec<Value> {
    let (root, ada) = (client.logged_in("root").await, client.logged_in("ada").await);
    assert_eq!(ada.ask("kv/put", json!({"key": "c"})).await, Err(Error::PERMISSION_DENIED));
    let all = |at| json!({"key": "\0", "range_end": "\0", "revision": at, "keys_only": at != 0});
    let mut asked: Vec<_> = (0..14).map(|at| ("kv/range", all(at))).collect();
    asked.extend([-5, 7, i64::MAX].map(|id| ("lease/timetolive", json!({"ID": id, "keys": true}))));
    asked.extend([("auth/user/get", json!({"name": "ada"})), ("auth/role/get", json!({"role": "ada"}))]);
    let mut found = vec![json!(revision(&root.ok("kv/range", json!({"key": "a"})).await))];
    for (path, request) in asked {
        let mut answer =
            root.ask(path, request).await.unwrap_or_else(|error| json!({"error": error.message}));
        answer.as_object_mut().unwrap().retain(|name, _| name != "header" && name != "TTL");
        found.push(answer);
    }
    found
}

#[tokio::test]
async fn a_saved_database_is_restored_and_imported_with_history_leases_and_users() {
    let mut processes = Processes::start(RAFT_META, 1, &["--bcrypt-cost=4"]);
    let root = fill(&processes.client(0, Form::Grpc)).await;
    assert!(saves_a_database(&processes, &root, "saved").await);
    let metrics = request(&processes.addresses[0][0], "GET", "/metrics", b"").unwrap().text();
    let noted = metrics.lines().find(|line| line.starts_with("raft_backup_timestamp_seconds")).unwrap();
    assert!(!noted.ends_with(" 0"), "{noted}");
    let term = async |client: &Client| {
        number(&client.ok("kv/range", json!({"key": "a"})).await["header"]["raft_term"])
    };
    let (wanted, old_term) = (content(&root).await, term(&root).await);
    processes.nodes.stop(0, "TERM");
    for (command, advice) in [("restore", "It replaces cluster"), ("import", "Import on one machine only")] {
        let said = processes
            .ok(&format!("{command} saved --data {command} --id 1 --address {}", processes.addresses[0][1]));
        assert!(said.contains(advice), "{said}");
        assert_eq!(said.contains("replaces"), command == "restore", "{said}");
        processes.launch(0, &["--data-dir", command]);
        processes.wait_for(0);
        assert!(content(&processes.client(0, Form::Grpc)).await == wanted, "{command}");
        let root = processes.client(0, Form::Grpc).logged_in("root").await;
        assert!(term(&root).await > old_term);
        assert!(saves_a_database(&processes, &root, "again").await);
        processes.nodes.stop(0, "TERM");
    }
}

#[tokio::test]
async fn an_empty_store_and_a_revision_without_an_event_are_saved() {
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    assert!(saves_a_database(&processes, &processes.client(2, Form::Grpc), "saved").await);
    processes.nodes.kill(&[0, 1, 2]);
    for (flags, wanted) in [("", 1), (" --bump-revision 1000", 1_001), ("", 1_001)] {
        let client = start_from(&mut processes, &format!("restore saved{flags}"));
        let found = client.ok("kv/range", json!({"key": "\0", "range_end": "\0"})).await;
        assert_eq!((revision(&found), number(&found["count"])), (wanted, 0));
        assert!(saves_a_database(&processes, &client, "saved").await);
        processes.nodes.stop(0, "TERM");
        std::fs::remove_dir_all(processes.nodes.dir().join("new")).unwrap();
    }
}

/// `tests/golden/make-users.sh` says what the directory has.
#[tokio::test]
async fn a_cluster_of_release_0_3_0_saves_the_old_form_until_it_is_raised() {
    let mut processes = Processes::new(RAFT_META, 1);
    processes.unpack("c51daad2-users.tar.gz");
    processes.launch(0, &["--data-dir=member"]);
    processes.wait_for(0);
    let members =
        async |root: &Client| list(&root.ok("cluster/member/list", json!({})).await["members"]).len();
    let root = processes.client(0, Form::Grpc).logged_in("root").await;
    assert_eq!(members(&root).await, 2);
    assert!(!saves_a_database(&processes, &root, "old").await);
    processes.nodes.stop(0, "TERM");
    let root = start_from(&mut processes, "restore old --bump-revision 1000").logged_in("root").await;
    assert_eq!(root.put("a", "later").await, 1_003);
    processes.nodes.stop(0, "TERM");
    std::fs::remove_dir_all(processes.nodes.dir().join("new")).unwrap();

    let root = start_from(&mut processes, "restore old").logged_in("root").await;
    assert_eq!((members(&root).await, root.get("a").await), (1, json!("of ada")));
    assert!(!saves_a_database(&processes, &root, "old").await);
    processes.ok("raise-version --app");
    assert!(saves_a_database(&processes, &root, "raised").await);
}

/// Writes each file below `dir`, with its name as its content.
fn place(dir: &Path, files: &[&str]) {
    for file in files {
        std::fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
        std::fs::write(dir.join(file), file).unwrap();
    }
}

fn are_untouched(dir: &Path, files: &[&str]) -> bool {
    files.iter().all(|file| std::fs::read_to_string(dir.join(file)).unwrap() == *file)
}

#[tokio::test]
async fn a_member_begins_and_an_import_writes_among_the_files_of_others() {
    let mut processes = with_snapshot_of_etcd(1);
    let (dir, files) = (processes.nodes.dir().to_owned(), ["config", "tls/ca.crt", "member/snap/db"]);
    place(&dir.join("m0.etcd"), &files[..2]);
    processes.launch(0, &[]);
    processes.wait_for(0);
    processes.nodes.stop(0, "TERM");
    assert!(are_untouched(&dir.join("m0.etcd"), &files[..2]));

    place(&dir.join("new"), &files);
    let root = start_from(&mut processes, "import etcd.db").logged_in("root").await;
    assert_eq!(root.get("a").await, "new");
    assert!(are_untouched(&dir.join("new"), &files));
    assert!(processes.nodes.log(0).contains("still contains etcd's data"));
    // The file is not even looked for.
    for command in ["import", "restore"] {
        let output = processes.run(&format!("{command} missing --data new --id 1 --address 127.0.0.1:1"));
        assert!(String::from_utf8_lossy(&output.stderr).contains("it has a store"), "{output:?}");
    }
}

#[test]
fn no_member_serves_an_import_after_etcd_has_run_again() {
    let mut processes = with_snapshot_of_etcd(1);
    let dir = processes.nodes.dir().join("new");
    place(&dir, &["member/snap/db"]);
    processes.ok(&format!("import etcd.db --data new --id 1 --address {}", processes.addresses[0][1]));
    // First etcd's old data change. Then they are moved away, and a restore of etcd brings others.
    for _ in 0..2 {
        place(&dir, &["member/snap/db"]);
        std::fs::write(dir.join("member/snap/db"), "a later commit").unwrap();
        processes.launch(0, &["--data-dir=new"]);
        assert_eq!(processes.nodes.wait_for_end(0).code(), Some(1));
        assert!(processes.nodes.log(0).contains("etcd has since written to member/"));
        std::fs::remove_dir_all(dir.join("member")).unwrap();
        processes.launch(0, &["--data-dir=new"]);
        processes.wait_for(0);
        processes.nodes.stop(0, "TERM");
    }
}

#[test]
fn the_members_of_an_earlier_move_do_not_serve_beside_a_new_import() {
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    processes.unpack("etcd-3.5.30.tar.gz");
    processes.nodes.kill(&[0, 1, 2]);
    start_from(&mut processes, "import etcd.db");
    for member in [1, 2] {
        processes.launch(member, &[]);
        assert_eq!(processes.nodes.wait_for_end(member).code(), Some(1));
        assert!(processes.nodes.log(member).contains("one that was imported later"));
    }
    processes.nodes.stop(0, "TERM");
    for member in [1, 2] {
        processes.launch(member, &[]);
        assert_eq!(processes.nodes.wait_for_end(member).code(), Some(1));
        std::fs::remove_file(processes.nodes.dir().join(format!("m{member}.etcd/twin"))).unwrap();
    }
    (1..3).for_each(|member| processes.launch(member, &[]));
    processes.wait_for(1);
}

#[test]
fn the_members_of_an_earlier_move_stop_when_a_new_import_serves_beside_them() {
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    processes.unpack("etcd-3.5.30.tar.gz");
    processes.nodes.kill(&[0]);
    let peer = processes.addresses[0][1].clone();
    processes.ok(&format!("import etcd.db --data new --id 1 --address {peer}"));
    // It does not know the others.
    processes.launch(0, &["--data-dir=new", &format!("--initial-cluster=m0=http://{peer}")]);
    for member in [1, 2] {
        assert_eq!(processes.nodes.wait_for_end(member).code(), Some(1));
        assert!(processes.nodes.dir().join(format!("m{member}.etcd/twin")).exists());
    }
    processes.wait_for(0);
}

#[tokio::test]
async fn a_cluster_whose_members_were_restarted_while_it_formed_saves_a_database_that_a_pipe_restores() {
    let mut processes = Processes::new(RAFT_META, 2);
    processes.launch(0, &[]);
    eventually("the first start", || request(&processes.addresses[0][1], "GET", "/node/v1/status", b"").ok());
    processes.nodes.stop(0, "TERM");
    (0..2).for_each(|member| processes.launch(member, &[]));
    (0..2).for_each(|member| processes.wait_for(member));
    assert!(saves_a_database(&processes, &processes.client(0, Form::Grpc), "saved").await);
    for flags in ["--bump-revision 1000", "--data new --id 1 --address 127.0.0.1:1"] {
        let mut piped = Command::new("sh");
        piped.args(["-c", &format!("cat saved | \"$0\" restore - {flags}"), RAFT_META]);
        let output = piped.current_dir(processes.nodes.dir()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn no_member_begins_beside_data_that_it_would_ignore() {
    for (file, words) in [
        ("member/snap/db", "is an etcd data directory"),
        ("log/1", "remains of a store"),
        ("fenced-states", "remains of a store"),
        ("twin", "remains of a store"),
        ("unfinished-restore/db", "an unfinished restore"),
        ("inner/openraft-store", "its subdirectory \"inner\" has one"),
    ] {
        let mut processes = Processes::new(RAFT_META, 1);
        let dir = processes.nodes.dir().join("m0.etcd");
        place(&dir, &["config", file]);
        processes.launch(0, &[]);
        assert_eq!(processes.nodes.wait_for_end(0).code(), Some(1));
        let log = processes.nodes.log(0);
        assert!(log.contains(words) && log.contains("`raft-meta import`"), "{log}");
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), 2);
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn beside_etcd_a_saved_database_is_checked_restored_and_served() {
    let etcd = std::env::var("ETCD").expect("ETCD must name the program of etcd 3.5");
    let ours = Processes::start(RAFT_META, 1, &["--bcrypt-cost=4"]);
    let mut theirs = Processes::new(&etcd, 1);
    let (root, dir) = (fill(&ours.client(0, Form::Grpc)).await, theirs.nodes.dir().to_owned());
    save(&root, &dir.join("saved")).await;
    let peer = format!("http://{}", theirs.addresses[0][1]);
    let restore = format!(
        "restore saved --data-dir m0.etcd --name m0 --initial-cluster m0={peer} --initial-advertise-peer-urls {peer}"
    );
    for line in ["status saved", &restore] {
        let mut etcdutl = Command::new(Path::new(&etcd).with_file_name("etcdutl"));
        let output = etcdutl.current_dir(&dir).arg("snapshot").args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    theirs.launch(0, &[]);
    theirs.wait_for(0);
    let client = theirs.client(0, Form::Grpc);
    assert!(content(&client).await == content(&root).await);

    let root = client.logged_in("root").await;
    root.ok("lease/revoke", json!({"ID": -5})).await;
    root.ok("kv/deleterange", json!({"key": "many/", "range_end": "many0"})).await;
    let last = root.put("a", "of etcd").await;
    root.ok("kv/compaction", json!({"revision": last, "physical": true})).await;
    root.ok("maintenance/defragment", json!({})).await;
    assert_eq!(root.ok("kv/range", json!({"key": "\0", "range_end": "\0"})).await["count"], 3);
    // It still has our bucket, but what that says is not true of it.
    save(&root, &ours.nodes.dir().join("back")).await;
    assert!(String::from_utf8_lossy(&ours.run("restore back").stderr).contains("use `raft-meta import`"));
    ours.ok("import back");
}
