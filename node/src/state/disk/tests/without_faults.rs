//! The calls that the model never makes, and what it does not check, on a disk without faults.

use openraft_adapters::system::fs;
use openraft_engine::Lineage;

use super::*;
use crate::base::pipe::CHUNK_BYTES;

type Tables = Store<Digests>;

/// Runs `work` as the only program of a new machine.
pub(super) async fn on_new_machine<T: Send + 'static>(
    world: &World,
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let machine = world.machine();
    let result = machine.start().run(work).await;
    machine.kill();
    assert_eq!(world.take_panics(), Vec::<String>::new());
    result.unwrap()
}

async fn start() -> Replica<Tables> {
    let mut replica = Replica::open(Digests::default()).await;
    replica.machine.last_applied().await.unwrap();
    replica.durable.allow_waiting(true);
    replica
}

/// The snapshot of a replica that has applied `entries`.
async fn snapshot_after(world: &World, entries: EntryRange<NodeTypes<Tables>>) -> (Meta, Bytes) {
    on_new_machine(world, async {
        let mut leader = start().await;
        leader.machine.apply_in_sessions(entries).await.unwrap();
        leader.read_snapshot().await
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn the_core_gets_replies_sessions_and_a_fence() {
    on_new_machine(&new_world(0), async {
        let history = History::<Tables>::generate();
        let mut replica = start().await;
        assert_eq!(replica.machine.apply(history.range(0, 3)).await.unwrap(), [history.replies[&2]]);
        assert!(replica.machine.keeps_sessions());
        let me = openraft_engine::Replica { node_id: 1, store_id: StoreId(1) };
        assert!(replica.machine.fence(me).is_some());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_received_snapshot_is_deleted_once_the_state_has_caught_up_with_it_even_if_no_entry_follows() {
    let world = new_world(0);
    let history = History::<Tables>::generate();
    let (meta, content) = snapshot_after(&world, history.range(0, 20)).await;
    on_new_machine(&world, async move {
        let mut replica = start().await;
        let env = replica.env.clone();
        let is_kept = async || {
            env.sleep(Duration::from_secs(10)).await;
            fs::list(&place().dir())
                .unwrap()
                .iter()
                .any(|path| path.extension().is_some_and(|end| end == "part"))
        };
        replica.machine.apply_in_sessions(history.range(0, 10)).await.unwrap();
        replica.receive(&meta, &content).await.unwrap();
        assert!(is_kept().await);

        replica.machine.apply_in_sessions(history.range(10, 20)).await.unwrap();
        assert!(!is_kept().await);
        replica.receive(&meta, &content).await.unwrap();
        assert!(!is_kept().await);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_replaces_a_readable_state_without_setting_it_aside() {
    let world = new_world(0);
    let history = History::<Tables>::generate();
    let (meta, content) = snapshot_after(&world, history.range(0, 20)).await;
    on_new_machine(&world, async move {
        let mut replica = start().await;
        replica.machine.apply_in_sessions(history.range(0, 10)).await.unwrap();
        replica.install(&meta, &content).await.unwrap();
        // The old state is retired on another thread.
        replica.env.sleep(Duration::from_secs(1)).await;
        assert_eq!(place().numbers().unwrap().len(), 1);
        assert!(!fs::exists(&Path::new(DIRECTORY).join("set-aside-state-0-1")));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_received_snapshot_that_is_continued_from_the_log_records_the_new_terms() {
    let world = new_world(0);
    let history = History::<Tables>::generate();
    // The terms change at the entries 40 and 80.
    let (meta, content) = snapshot_after(&world, history.range(0, 20)).await;
    let (expected, _) = snapshot_after(&world, history.range(0, 90)).await;
    on_new_machine(&world, async move {
        let mut replica = start().await;
        replica.receive(&meta, &content).await.unwrap();
        let access = replica.machine.snapshot_access().unwrap();
        let continued = access.apply_to_received(&meta, history.range(20, 90)).await.unwrap();
        assert_eq!(Lineage::of(&continued).log_ids(), Lineage::of(&expected).log_ids());
        replica.machine.install_snapshot(&continued).await.unwrap();
        assert!(replica.state.clone().query(()).await.unwrap() == history.rows[90]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_start_restores_a_stored_snapshot_of_several_chunks() {
    let world = new_world(0);
    let mut entries = History::<Tables>::generate().range(0, 1);
    let command = Command { key: 0, length: 2 * CHUNK_BYTES };
    let write = Entry::new(log_id(1), EntryPayload::Normal((command, Bytes::new())));
    entries.push(EntryRange::from_entries(vec![write]));
    let (meta, content) = snapshot_after(&world, entries).await;
    assert!(content.len() > 2 * CHUNK_BYTES);
    on_new_machine(&world, async move {
        let mut replica = Replica::<Tables>::open(Digests::default()).await;
        let mut writer = replica.store.snapshots(0).writer(meta);
        writer.write(content).await.unwrap();
        writer.finish().await.unwrap();
        assert_eq!(replica.machine.last_applied().await.unwrap(), Some(log_id(1)));
        assert_eq!(replica.state.clone().query(()).await.unwrap()[&0].len(), command.length);
    })
    .await;
}
