//! Typed tables, pending deadlines and a feed from earlier releases open whole. `make.sh` describes the archives.

use std::path::Path;

use openraft_node::{Backup, Examination};
use openraft_test_support::files::unpack_into;
use openraft_test_support::http::request;
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::{eventually, soon};
use prost::Message;
use tonic::Streaming;

use crate::proto::{Entries, Entry, PutRequest, WatchRequest};
use crate::{Meta, all_with, connect, key, program, put};

const ARCHIVES: [&str; 1] = ["8b7edf21.tar.gz"];
/// A gRPC message follows a flag and its length.
const FRAME_HEADER_BYTES: usize = 5;

/// A key with its new value, or `None` if it was deleted.
type Change<'a> = (&'a str, Option<&'a str>);

const BEFORE_THE_CONSUMER_STOPPED: [Change<'static>; 3] =
    [("kept", Some(r#"{"port":5432}"#)), ("deleted", Some("true")), ("lasting", Some(r#""a year""#))];
const UP_TO_THE_BACKUP: [Change<'static>; 4] =
    [("deleted", None), ("expired", Some("null")), ("expired", None), ("synced", Some("[1,2.5]"))];

fn unpack(archive: &str) -> NodeProcesses {
    let nodes = NodeProcesses::default();
    unpack_into(nodes.dir(), env!("CARGO_MANIFEST_DIR"), archive);
    nodes
}

/// Reads a response to `List` that the release itself gave.
fn recorded_list(dir: &Path, name: &str) -> Entries {
    let frame = std::fs::read(dir.join(name)).unwrap();
    Entries::decode(&frame[FRAME_HEADER_BYTES..]).unwrap()
}

fn serve(nodes: &mut NodeProcesses, data: &str, address: &str) -> Meta {
    let mut command = program(nodes.dir(), &format!("serve 1 {data} 1={address} --existing"));
    nodes.start(1, &mut command);
    eventually("the node to be ready", || {
        request(address, "GET", "/node/v1/ready", b"").ok().filter(|response| response.status == 200)
    });
    connect(address)
}

async fn watch_after(meta: &mut Meta, after: u64) -> Streaming<Entries> {
    soon(meta.watch(WatchRequest { after, ..WatchRequest::default() })).await.unwrap().into_inner()
}

async fn next_entries(watch: &mut Streaming<Entries>, count: usize) -> Vec<Entry> {
    let mut entries = Vec::new();
    while entries.len() < count {
        let write = soon(watch.message()).await.unwrap().expect("the watch has ended");
        entries.extend(write.entries);
    }
    entries
}

fn changes_in(entries: &[Entry]) -> Vec<Change<'_>> {
    entries.iter().map(|entry| (entry.key.as_str(), entry.json.as_deref())).collect()
}

/// Checks that exactly these changes come next, and returns them with their revisions.
async fn expect_changes(watch: &mut Streaming<Entries>, expected: &[Change<'_>]) -> Vec<Entry> {
    let entries = next_entries(watch, expected.len()).await;
    assert_eq!(changes_in(&entries), expected);
    entries
}

/// Checks that the feed has kept the changes that the consumer had already seen, at their positions.
async fn assert_feed_begins_with_the_first_write(meta: &mut Meta, consumer: &Entries) {
    let mut watch = watch_after(meta, 0).await;
    let mut entries = expect_changes(&mut watch, &BEFORE_THE_CONSUMER_STOPPED).await;
    entries.sort_by(|left, right| left.key.cmp(&right.key));
    assert_eq!(entries, consumer.entries);
}

/// Checks that only the `expired` keys are missing from what the release `listed`.
async fn assert_other_keys_remain(meta: &mut Meta, listed: &Entries, expired: &[&str]) {
    let mut expected = listed.entries.clone();
    expected.retain(|entry| !expired.contains(&entry.key.as_str()));
    assert_eq!(expected.len() + expired.len(), listed.entries.len());
    assert_eq!(meta.list(all_with("")).await.unwrap().into_inner().entries, expected);
}

/// Replaces a stored row by its revision, with a new deadline, and checks that the feed reports the write and its expiry.
async fn assert_writes_continue(meta: &mut Meta, watch: &mut Streaming<Entries>) {
    let kept = meta.get(key("kept")).await.unwrap().into_inner();
    let replace = PutRequest { if_revision: Some(kept.revision), ttl_ms: Some(1), ..put("kept", "false") };
    let written = meta.put(replace).await.unwrap().into_inner();
    let entries = expect_changes(watch, &[("kept", Some("false")), ("kept", None)]).await;
    assert_eq!(written.revision, Some(entries[0].revision));
}

#[tokio::test]
async fn a_killed_node_expires_its_pending_deadlines_and_a_consumer_resumes() {
    for archive in ARCHIVES {
        // This gets a copy of its own, so that the node below starts on untouched files.
        let copy = unpack(archive);
        let examination = Examination::read(copy.dir().join("node")).await.unwrap();
        let last_stored_index = examination.groups[0].last_log_id.unwrap().index;

        let mut nodes = unpack(archive);
        let consumer = recorded_list(nodes.dir(), "consumer");
        let last = recorded_list(nodes.dir(), "last");
        let (_, address) = addresses(1).remove(0);
        let mut meta = serve(&mut nodes, "node", &address);
        assert_feed_begins_with_the_first_write(&mut meta, &consumer).await;

        let mut watch = watch_after(&mut meta, consumer.revision).await;
        expect_changes(&mut watch, &UP_TO_THE_BACKUP).await;
        let logged = expect_changes(&mut watch, &[("logged", Some("-7"))]).await;
        assert_eq!(logged[0].revision, last.revision);
        assert!(last.revision <= last_stored_index);

        // Both keys have the same TTL, so they may expire in either order.
        let mut expiries = next_entries(&mut watch, 2).await;
        expiries.sort_by(|left, right| left.key.cmp(&right.key));
        assert_eq!(changes_in(&expiries), [("logged", None), ("synced", None)]);
        // A revision is a log index here, so the release had not expired these keys yet.
        for expiry in expiries {
            assert!(expiry.revision > last_stored_index, "{expiry:?} is within {last_stored_index}");
        }

        assert_other_keys_remain(&mut meta, &last, &["logged", "synced"]).await;
        assert_eq!(meta.next_id(key("jobs")).await.unwrap().into_inner().id, 3);
        assert_writes_continue(&mut meta, &mut watch).await;
    }
}

#[tokio::test]
async fn a_restored_backup_expires_its_pending_deadline_and_a_consumer_resumes() {
    for archive in ARCHIVES {
        let mut nodes = unpack(archive);
        let consumer = recorded_list(nodes.dir(), "consumer");
        let backed_up = recorded_list(nodes.dir(), "backed-up");
        let (_, address) = addresses(1).remove(0);
        let backup = Backup::open(nodes.dir().join("backup")).await.unwrap();
        backup.restore(nodes.dir().join("restored"), 1, &address, None).await.unwrap();
        let mut meta = serve(&mut nodes, "restored", &address);
        assert_feed_begins_with_the_first_write(&mut meta, &consumer).await;

        let mut watch = watch_after(&mut meta, consumer.revision).await;
        expect_changes(&mut watch, &UP_TO_THE_BACKUP).await;
        // After a restore, deadlines wait for a client's write.
        assert_eq!(meta.next_id(key("jobs")).await.unwrap().into_inner().id, 2);
        expect_changes(&mut watch, &[("synced", None)]).await;

        assert_other_keys_remain(&mut meta, &backed_up, &["synced"]).await;
        assert_writes_continue(&mut meta, &mut watch).await;
    }
}
