//! The state machine on simulated machines, through crashes, partitions and a rolling restart.
//!
//! To test a second release, keep a copy of the first one's `state.rs`, and pass it to `upgrading_from`.

#[path = "../../src/state.rs"]
mod state;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_node::tables::Store;
use openraft_node::{JsonText, Node, TestRelease, UpgradeTest, WorkloadTurn};

use self::state::{Command, Metadata};

type IssuedIds = Arc<Mutex<BTreeSet<u64>>>;

fn next_id() -> Command {
    Command::NextId { counter: "jobs".to_owned() }
}

/// Changes a key, and draws an id. Either write may fail during a fault.
async fn workload(node: Node<Store<Metadata>>, turn: WorkloadTurn, issued: IssuedIds) {
    let prefix = format!("dir {}/", turn.random % 2);
    let key = format!("{prefix}{}", turn.random % 5);
    let value: JsonText = turn.number.to_string().parse().unwrap();
    let command = match turn.number % 8 {
        0 => Command::DeletePrefix { prefix },
        1 => Command::Delete { key },
        2 => Command::Put { key, value, ttl: None, if_revision: Some(0) },
        3 | 4 => Command::Put { key, value, ttl: Some(Duration::from_millis(500)), if_revision: None },
        _ => Command::Put { key, value, ttl: None, if_revision: None },
    };
    let _ = node.write_once(command).await;

    if let Ok(Some(id)) = node.write_once(next_id()).await {
        assert!(issued.lock().unwrap().insert(id), "id {id} was issued twice");
    }
}

#[test]
fn replicas_stay_identical_and_no_id_is_issued_twice_through_faults_and_restarts() {
    let issued = IssuedIds::default();
    let issued_in_workload = issued.clone();
    let release = TestRelease::new(
        |id, dir| Node::builder_on_tables(id, dir, |_| Metadata).expiry(Command::Tick),
        move |node, turn| workload(node, turn, issued_in_workload.clone()),
    );
    let outcome = UpgradeTest::new(release).turns_per_step(4).run_then(1, async |cluster| {
        cluster.on(1, async |node| node.write_once(next_id()).await).await.unwrap().unwrap()
    });
    let next = outcome.unwrap();
    let highest = issued.lock().unwrap().last().copied().expect("the workload has drawn ids");
    assert!(next > Some(highest), "the counter fell from {highest} to {next:?}");
}
