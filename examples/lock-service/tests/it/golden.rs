//! A directory and a backup of release 0.3.0 open for ever. `tests/golden/make.sh` says what they have.

use lock_service::{Answer, Command, Query, Reply};
use openraft_node::{Backup, Consistency, Node};

const ADDRESS: &str = "127.0.0.1:17393";

#[tokio::test]
async fn a_state_on_disk_and_its_backup_open_whole() {
    let (dir, archive) =
        (tempfile::tempdir().unwrap(), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/0.3.0.tar.gz"));
    let mut tar = std::process::Command::new("tar");
    assert!(tar.args(["-xozf", archive]).current_dir(dir.path()).status().unwrap().success());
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
        assert_eq!(node.write(renewal).await, Ok(Reply::Granted { token }));
        node.shutdown().await.unwrap();
    }
}
