use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::system::fs::{self, File, LockKind, Open};
use crate::system::net::SimulatedSocket;
use crate::system::simulated;
use crate::system::thread::{self, Condvar, Thread};

const SECOND: Duration = Duration::from_secs(1);

/// What `look` finds after `work` and a power failure, over many seeds.
fn after_power_failures<T: Ord>(work: impl Fn(), look: impl Fn() -> T) -> BTreeSet<T> {
    let found = (0..200).map(|seed| {
        let machine = World::new(seed, Conditions::default()).machine();
        machine.start().call(&work);
        machine.cut_power();
        machine.start().call(&look)
    });
    found.collect()
}

fn durable_file(path: &str, bytes: &[u8]) -> File {
    let mut file = File::create(path).unwrap();
    file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| fs::sync_dir(Path::new("/"))).unwrap();
    file
}

fn content(path: &str) -> Option<Vec<u8>> {
    fs::read(Path::new(path)).ok()
}

#[tokio::test(start_paused = true)]
async fn a_power_failure_keeps_any_subset_of_the_unsynced_sectors_and_each_whole() {
    let work = || durable_file("/file", &[1; 1024]).write_at(&[2; 1024], 0).unwrap();
    let sectors = |first, second| Some([[first; 512], [second; 512]].concat());
    let expected = [sectors(1, 1), sectors(1, 2), sectors(2, 1), sectors(2, 2)];
    assert_eq!(after_power_failures(work, || content("/file")), expected.into());
}

#[tokio::test(start_paused = true)]
async fn a_rename_is_atomic_and_durable_only_with_its_directory() {
    let replace = || {
        durable_file("/file", b"old");
        let mut new = File::create("/new").unwrap();
        new.write_all(b"new").and_then(|()| new.sync_all()).unwrap();
        fs::rename(Path::new("/new"), Path::new("/file")).unwrap();
    };
    let (old, new) = (Some(b"old".to_vec()), Some(b"new".to_vec()));
    assert_eq!(after_power_failures(replace, || content("/file")), [old, new.clone()].into());
    let with_sync = || {
        replace();
        fs::sync_dir(Path::new("/")).unwrap();
    };
    assert_eq!(after_power_failures(with_sync, || (content("/file"), content("/new"))), [(new, None)].into());
}

#[tokio::test(start_paused = true)]
async fn after_a_failed_sync_the_cache_shows_what_the_device_may_lack() {
    let on_device = (0..50).map(|seed| {
        let machine = World::new(seed, Conditions::default()).machine();
        machine.start().call(|| {
            let file = durable_file("/file", b"old");
            file.write_at(b"new", 0).unwrap();
            machine.disk().fail_after(0);
            assert!(file.sync_all().is_err() && file.sync_all().is_ok());
            assert_eq!(content("/file").unwrap(), b"new");
            file.simulated().unwrap().drop_cached();
            content("/file").unwrap()
        })
    });
    assert_eq!(on_device.collect::<BTreeSet<_>>(), [b"new".to_vec(), b"old".to_vec()].into());
}

#[tokio::test(start_paused = true)]
async fn a_killed_program_loses_its_lock_and_its_disk_but_not_what_it_wrote() {
    let machine = World::new(1, Conditions::default()).machine();
    let open = || File::private(Path::new("/file"), Open::Any).unwrap();
    let first = machine.start();
    let file = first.call(open);
    file.try_lock(LockKind::Exclusive).unwrap();
    file.write_at(b"kept", 0).unwrap();
    assert!(first.call(open).try_lock(LockKind::Shared).is_err());
    let second = machine.start();
    assert!(file.write_at(b"late", 0).is_err());
    second.call(open).try_lock(LockKind::Exclusive).unwrap();
    assert_eq!(second.call(|| content("/file")).unwrap(), b"kept");
}

/// The order in which three threads get through their syncs.
async fn order_of_threads(seed: u64) -> Vec<u8> {
    let (program, order) =
        (World::new(seed, Conditions::default()).machine().start(), Arc::new(Mutex::new(vec![])));
    let threads = (0..3).map(|number| {
        let order = order.clone();
        let work = move || {
            for _ in 0..3 {
                fs::sync_dir(Path::new("/")).unwrap();
                order.lock().push(number);
            }
        };
        program.run(async { thread::spawn_blocking(work).await.unwrap() })
    });
    futures::future::join_all(threads).await;
    order.lock().clone()
}

#[tokio::test(start_paused = true)]
async fn the_seed_alone_decides_the_order_of_threads() {
    let mut orders = BTreeSet::new();
    for seed in 0..10 {
        let order = order_of_threads(seed).await;
        assert_eq!(order, order_of_threads(seed).await);
        orders.insert(order);
    }
    assert!(orders.len() > 5, "{orders:?}");
}

#[tokio::test(start_paused = true)]
async fn a_task_can_join_a_thread_that_waits_for_a_condition_and_for_the_disk() {
    let program = World::new(1, Conditions::default()).machine().start();
    let shared = Arc::new((Mutex::new(false), Condvar::default()));
    let of_thread = shared.clone();
    let work = Box::new(move || {
        let mut may_end = of_thread.0.lock();
        while !*may_end {
            of_thread.1.wait(&mut may_end);
        }
        durable_file("/file", b"done");
    });
    let thread = program.call(|| Thread::start("test", work)).unwrap();
    sleep(SECOND).await;
    *shared.0.lock() = true;
    shared.1.notify_all();
    assert!(thread.join());
    assert_eq!(program.call(|| content("/file")).unwrap(), b"done");
}

#[tokio::test(start_paused = true)]
async fn a_paused_program_runs_no_thread() {
    let program = World::new(1, Conditions::default()).machine().start();
    program.pause();
    let done = program.call(|| thread::spawn_blocking(|| drop(durable_file("/file", b""))));
    sleep(SECOND).await;
    assert_eq!(program.call(|| content("/file")), None);
    program.resume();
    done.await.unwrap();
    assert!(program.call(|| content("/file")).is_some());
}

/// Two machines, and the ends of a connection from the first to the second.
async fn connected(world: &World) -> ([Machine; 2], [Box<dyn SimulatedSocket>; 2]) {
    let machines = [world.machine(), world.machine()];
    let [one, other] = machines.clone().map(|machine| machine.start().call(simulated).unwrap());
    let address = SocketAddr::new(machines[1].address(), 7000);
    assert_eq!(one.connect(address).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    let listener = other.listen(address).unwrap();
    let dialler = one.connect(address).await.unwrap();
    (machines, [dialler, std::future::poll_fn(|context| listener.poll_accept(context)).await])
}

#[tokio::test(start_paused = true)]
async fn what_a_cut_holds_up_arrives_whole_and_in_order_when_it_ends() {
    let world = World::new(1, Conditions { lose_one_in: 4, ..Conditions::default() });
    let (machines, [mut writer, mut reader]) = connected(&world).await;
    world.lines().cut(machines[0].address(), machines[1].address());
    let sent: Vec<u8> = (0..1_000_000).map(|at| (at % 251) as u8).collect();
    let writing = async {
        writer.write_all(&sent).await.unwrap();
        writer.shutdown().await.unwrap();
    };
    let reading = async {
        let mut arrived = Vec::new();
        assert!(crate::Env::tokio().timeout(10 * SECOND, reader.read_u8()).await.is_err());
        world.lines().heal();
        reader.read_to_end(&mut arrived).await.unwrap();
        arrived
    };
    assert!(futures::join!(writing, reading).1 == sent);
}

#[tokio::test(start_paused = true)]
async fn a_machine_without_power_is_silent_and_resets_its_connections_when_it_is_back() {
    for is_back in [false, true] {
        let (machines, [mut near, far]) = connected(&World::new(1, Conditions::default())).await;
        near.break_after(5 * SECOND);
        machines[1].cut_power();
        drop(far);
        near.write_u8(7).await.unwrap();
        assert!(crate::Env::tokio().timeout(4 * SECOND, near.read_u8()).await.is_err());
        is_back.then(|| machines[1].start());
        let expected = if is_back { ErrorKind::ConnectionReset } else { ErrorKind::TimedOut };
        assert_eq!(near.read_u8().await.unwrap_err().kind(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn written_blocks_and_descriptors_count_until_their_file_is_closed() {
    let machine = World::new(1, Conditions::default()).machine();
    machine.disk().set_capacity(Some(2 * BLOCK_BYTES));
    machine.disk().limit_open_files(Some(1));
    machine.start().call(|| {
        let file = File::create("/file").unwrap();
        file.set_len(100 * BLOCK_BYTES).unwrap();
        file.write_at(&[0; 2], BLOCK_BYTES - 1).unwrap();
        file.write_at(&[1], 0).unwrap();
        assert_eq!(file.write_at(&[1], 2 * BLOCK_BYTES).unwrap_err().kind(), ErrorKind::StorageFull);
        fs::remove_file(Path::new("/file")).unwrap();
        assert_eq!((machine.disk().free_space(), File::create("/other").is_ok()), (0, false));
        drop(file);
        assert_eq!((machine.disk().free_space(), File::create("/other").is_ok()), (2 * BLOCK_BYTES, true));
    });
}
