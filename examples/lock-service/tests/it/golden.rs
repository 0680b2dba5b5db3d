//! Directories and backups of release 0.5.0 and earlier open in every later release. `tests/golden/make.sh` says what they
//! have.

use std::path::{Path, PathBuf};

use lock_service::{Answer, Command, Event, Query, Reply, Rules};
use openraft_node::tables::{Store, TableApp, View, Writer};
use openraft_node::{Backup, Consistency, Examination, LogId, Node, Protocol, StateError, StateOpener};
use openraft_test_support::files::unpack_into;
use tempfile::TempDir;

const ADDRESS: &str = "127.0.0.1:17393";

#[tokio::test]
async fn a_state_on_disk_and_its_backup_open_whole() {
    for archive in ["8b7edf21.tar.gz", "436b47de.tar.gz", "c51daad2.tar.gz", "111d759d.tar.gz"] {
        opens_whole(archive).await;
    }
}

fn unpack(archive: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    unpack_into(dir.path(), env!("CARGO_MANIFEST_DIR"), archive);
    dir
}

fn state_in(dir: &Path) -> PathBuf {
    let states = dir.join("node/app-states/0").read_dir().unwrap().map(|entry| entry.unwrap().path());
    states.filter(|path| path.is_dir()).max().unwrap()
}

#[tokio::test]
async fn a_migration_begins_again_after_a_crash_and_is_not_repeated_once_it_is_done() {
    let dir = unpack("c51daad2.tar.gz");
    let state = state_in(dir.path());
    std::fs::create_dir(state.join("migrating")).unwrap();
    std::fs::write(state.join("migrating/openraft-tables"), "half a file").unwrap();
    for expected in ["synced", "new"] {
        let builder = Node::builder_on_disk(1, dir.path().join("node"), crate::open).cluster([(1, ADDRESS)]);
        let node = builder.listen("127.0.0.1:0").start().await.unwrap();
        let name = if expected == "synced" { "a" } else { "c" };
        let answer = node.read(Query::Get { name: name.into() }, Consistency::Linearizable).await;
        assert_eq!(answer, Ok(Answer::Value(Some(expected.to_owned()))));
        node.write(Command::Set { name: "c".into(), value: Some("new".into()), token: None }).await.unwrap();
        node.shutdown().await.unwrap();
        assert!(state.join("locks.redb.migrated").exists() && !state.join("migrating").exists());
        // The earlier release leaves this if it is started here.
        std::fs::write(state.join("locks.redb"), "").unwrap();
    }
    // A crash between the two renames leaves this. The empty file of the earlier release is there too.
    std::fs::create_dir(state.join("migrating")).unwrap();
    std::fs::rename(state.join("openraft-tables"), state.join("migrating/openraft-tables")).unwrap();
    let builder = Node::builder_on_disk(1, dir.path().join("node"), crate::open).cluster([(1, ADDRESS)]);
    builder.listen("127.0.0.1:0").start().await.unwrap().shutdown().await.unwrap();
    assert!(state.join("openraft-tables").exists());
    assert_eq!(state_in(dir.path()), state);
    assert!(state.join("locks.redb.migrated").metadata().unwrap().len() > 0);
}

#[tokio::test]
async fn damage_in_the_former_file_is_not_migrated() {
    let dir = unpack("c51daad2.tar.gz");
    let (state, node) = (state_in(dir.path()), dir.path().join("node"));
    let mut bytes = std::fs::read(state.join("locks.redb")).unwrap();
    // The name of a table has no checksum of the service.
    let found: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"records")).collect();
    found.into_iter().for_each(|at| bytes[at + 6] ^= 1);
    std::fs::write(state.join("locks.redb"), bytes).unwrap();
    let examined = Examination::read_with(&node, Some(&StateOpener::new(crate::open))).await.unwrap();
    assert!(examined.is_damaged(), "{examined:?}");
    let builder = Node::builder_on_disk(1, &node, crate::open).cluster([(1, ADDRESS)]);
    // The log still has all entries, so the node makes its state anew.
    let node = builder.listen("127.0.0.1:0").start().await.unwrap();
    let answer = node.read(Query::Get { name: "a".into() }, Consistency::Linearizable).await;
    assert_eq!(answer, Ok(Answer::Value(Some("synced".to_owned()))));
    node.shutdown().await.unwrap();
    assert!(dir.path().join("node/set-aside-state-0-1/locks.redb").exists() && !state.exists());
}

#[tokio::test]
async fn a_program_without_the_migration_does_not_hide_the_former_file() {
    struct Forgetful;
    impl Protocol for Forgetful {
        type Command = Command;
        type Reply = Reply;
        type Query = Query;
        type Answer = Answer;
    }
    impl TableApp for Forgetful {
        fn apply(
            &self,
            tables: &mut Writer,
            log_id: LogId<u64>,
            command: &Command,
        ) -> Result<Reply, StateError> {
            Rules.apply(tables, log_id, command)
        }

        fn query(tables: &View, query: Query) -> Result<Answer, StateError> {
            Rules::query(tables, query)
        }
    }
    let (dir, opener) =
        (unpack("c51daad2.tar.gz"), StateOpener::new(|opening| Store::of(Forgetful, opening)));
    let said = format!("{:?}", Examination::read_with(dir.path().join("node"), Some(&opener)).await);
    assert!(said.contains("it has no tables") && said.contains("locks.redb"), "{said}");
}

async fn opens_whole(archive: &str) {
    let dir = unpack(archive);
    let token = std::fs::read_to_string(dir.path().join("token")).unwrap().trim().parse().unwrap();
    let backup = Backup::open(dir.path().join("backup")).await.unwrap();
    backup.restore(dir.path().join("restored"), 1, ADDRESS, None).await.unwrap();

    for (name, last) in [("node", Some("logged")), ("restored", None)] {
        let builder = Node::builder_on_disk(1, dir.path().join(name), crate::open).cluster([(1, ADDRESS)]);
        let node = builder.listen("127.0.0.1:0").start().await.unwrap();
        node.ready().await.unwrap();
        for (name, value) in [("a", Some("synced")), ("b", last)] {
            let answer = node.read(Query::Get { name: name.into() }, Consistency::Linearizable).await;
            assert_eq!(answer, Ok(Answer::Value(value.map(str::to_owned))));
        }
        let mut events = vec![(1, Event::Locked("a".into())), (2, Event::Set("a".into()))];
        events.extend(last.map(|_| (3, Event::Set("b".into()))));
        let answer = node.read(Query::Events { after: 0 }, Consistency::Linearizable).await;
        assert_eq!(answer, Ok(Answer::Events(events)), "{archive}: {name}");
        let renewal = Command::Acquire { name: "a".into(), holder: "me".into(), ttl_ms: 1 };
        // A restore raises the tokens of the locks that it keeps.
        let token = node.history_cuts().last().map_or(token, |cut| cut.resumed_at);
        assert_eq!(node.history_cuts().len(), usize::from(name == "restored"));
        assert_eq!(node.write(renewal).await, Ok(Reply::Granted { token }));
        node.shutdown().await.unwrap();
    }
}
