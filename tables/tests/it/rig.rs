//! A store on a simulated machine.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_adapters::simulation::{Conditions, Disk, Machine, Program, World};
use openraft_adapters::system::thread::spawn_blocking;
use openraft_adapters::system::{fs, is_simulated};
use openraft_tables::{Error, Observer, Pool, Store, View};
use parking_lot::Mutex;

pub(crate) const DIR: &str = "/state";
/// With the scale of the simulation, a fold has 8 KiB.
pub(crate) const BUDGET: u64 = 1 << 20;
/// Most pages are read from the file.
pub(crate) const CACHE: usize = 16 << 10;

pub(crate) struct Rig {
    pub(crate) world: World,
    pub(crate) machine: Machine,
    pub(crate) program: Program,
    pub(crate) pool: Pool,
}

/// A store that is dropped in its program. The drop waits for a fold, which runs only there.
pub(crate) struct Handle(Option<Arc<Store>>, Program);

impl Deref for Handle {
    type Target = Arc<Store>;

    fn deref(&self) -> &Arc<Store> {
        self.0.as_ref().unwrap()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let store = self.0.take();
        if is_simulated() { drop(store) } else { self.1.call(|| drop(store)) }
    }
}

pub(crate) fn file() -> &'static Path {
    Path::new("/state/openraft-tables")
}

impl Rig {
    pub(crate) fn new(seed: u64) -> Self {
        let mut conditions = Conditions::default();
        conditions.thread_end = Duration::from_millis(2);
        let world = World::new(seed, conditions);
        let machine = world.machine();
        let rig = Self { program: machine.start(), world, machine, pool: Pool::new(BUDGET) };
        rig.make_dir(DIR);
        rig
    }

    pub(crate) fn make_dir(&self, dir: &str) {
        self.program
            .call(|| fs::create_dir(Path::new(dir), 0o700).and_then(|()| fs::sync_dir(Path::new("/"))))
            .unwrap();
    }

    pub(crate) fn disk(&self) -> &Disk {
        self.machine.disk()
    }

    /// Kills the program if it runs, and starts another.
    pub(crate) fn restart(&mut self) {
        (self.program, self.pool) = (self.machine.start(), Pool::new(BUDGET));
    }

    /// Runs `work` on a thread of the program. `None` if that ends first.
    pub(crate) fn begin<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
        &self,
        work: W,
    ) -> impl Future<Output = Option<T>> + use<T, W> {
        let (tell, told) = tokio::sync::oneshot::channel();
        drop(self.program.run(async { drop(tell.send(spawn_blocking(work).await.unwrap())) }));
        async { told.await.ok() }
    }

    pub(crate) async fn with<T: Send + 'static>(
        &self,
        store: &Arc<Store>,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> T {
        let store = store.clone();
        let (env, working) = (self.program.env(), self.begin(move || work(&store)));
        env.timeout(Duration::from_secs(900), working).await.expect("it waits for ever").unwrap()
    }

    pub(crate) async fn open(&self, dir: &str) -> Result<Handle, Error> {
        let (pool, dir) = (self.pool.clone(), Path::new(dir).to_owned());
        let store = self.begin(move || Store::open(&dir, &pool, CACHE)).await.unwrap()?;
        Ok(Handle(Some(store.into()), self.program.clone()))
    }

    /// Lets so many seconds pass.
    pub(crate) async fn tick(&self, seconds: u64) {
        for _ in 0..seconds {
            self.program.call(|| self.pool.tick());
            self.program.env().sleep(Duration::from_secs(1)).await;
        }
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.machine.kill();
        let panics = self.world.take_panics();
        assert!(panics.is_empty() || std::thread::panicking(), "{panics:?}");
    }
}

/// What a store has told its observer.
#[derive(Clone, Default)]
pub(crate) struct Told(Arc<(Mutex<Option<Error>>, AtomicBool, AtomicBool, AtomicBool)>);

impl Told {
    pub(crate) fn by(store: &Store) -> Self {
        let told = Self::default();
        store.serve(Box::new(told.clone()));
        told
    }

    pub(crate) fn failure(&self) -> Option<Error> {
        self.0.0.lock().clone()
    }

    pub(crate) fn waits(&self) -> bool {
        self.0.1.load(Ordering::Relaxed)
    }

    pub(crate) fn be_short_of_room(&self, is_short: bool) {
        self.0.3.store(is_short, Ordering::Relaxed);
    }

    /// Sets whether it denies the store room for a copy.
    pub(crate) fn deny_room(&self, denies: bool) {
        self.0.2.store(denies, Ordering::Relaxed);
    }
}

impl Observer for Told {
    fn failed(&self, error: &Error) {
        self.0.0.lock().get_or_insert(error.clone());
    }

    fn waits_for_room(&self, waits: bool) {
        self.0.1.store(waits, Ordering::Relaxed);
    }

    fn resized(&self, _: &View) {}

    fn has_room(&self, bytes: u64) -> bool {
        bytes == 0 || !self.0.2.load(Ordering::Relaxed)
    }

    fn is_short_of_room(&self) -> bool {
        self.0.3.load(Ordering::Relaxed)
    }
}
