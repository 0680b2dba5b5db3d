//! Directories and backups of release 0.3.0 and before open for ever. `tests/golden/make.sh` says what they
//! have.

use lock_service::{Answer, Command, Query, Reply};
use openraft_node::{Backup, Consistency, Node};
use openraft_test_support::files::unpack_into;

const ADDRESS: &str = "127.0.0.1:17393";

#[tokio::test]
async fn a_state_on_disk_and_its_backup_open_whole() {
    for archive in ["c51daad2.tar.gz", "111d759d.tar.gz"] {
        opens_whole(archive).await;
    }
}

async fn opens_whole(archive: &str) {
    let dir = tempfile::tempdir().unwrap();
    unpack_into(dir.path(), env!("CARGO_MANIFEST_DIR"), archive);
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
        let renewal = Command::Acquire { name: "a".into(), holder: "me".into(), ttl_ms: 1 };
        // A restore raises the tokens of the locks that it keeps.
        let token = node.history_cuts().last().map_or(token, |cut| cut.resumed_at);
        assert_eq!(node.history_cuts().len(), usize::from(name == "restored"));
        assert_eq!(node.write(renewal).await, Ok(Reply::Granted { token }));
        node.shutdown().await.unwrap();
    }
}
