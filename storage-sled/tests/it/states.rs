//! The directories of on-disk states. These tests use a simulated disk, because they cut its power.

use std::io::{self, Write};
use std::path::Path;

use openraft_adapters::simulation::{Conditions, World};
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::system::thread::spawn_blocking;
use openraft_storage_sled::StatePlace;

const STORE: &str = "/node";
const CONTENT: &[u8] = b"rows that the application has not synced";

fn place() -> StatePlace {
    StatePlace::new(Path::new(STORE), 3)
}

fn complete_a_state() -> io::Result<()> {
    fs::create_dir(Path::new(STORE), 0o700)?;
    fs::sync_dir(Path::new("/"))?;
    let part = place().begin()?;
    File::private(&part.join("rows"), Open::Any)?.write_all(CONTENT)?;
    place().complete(&part, 7)
}

fn read_the_state() -> io::Result<Vec<u8>> {
    fs::read(&place().state(7).join("rows"))
}

/// The caller removes the previous state next, so this one may be the only copy.
#[tokio::test(start_paused = true)]
async fn a_completed_state_survives_a_power_cut_with_its_name_and_content() {
    // Each seed loses other unsynced changes.
    for seed in 0..32 {
        let world = World::new(seed, Conditions::default());
        let machine = world.machine();
        let completed = machine.start().run(async { spawn_blocking(complete_a_state).await }).await;
        completed.unwrap().unwrap().unwrap();

        machine.cut_power();

        let read = machine.start().run(async { spawn_blocking(read_the_state).await }).await;
        machine.kill();
        assert_eq!(read.unwrap().unwrap().ok().as_deref(), Some(CONTENT), "seed {seed}");
    }
}
