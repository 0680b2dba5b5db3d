//! `Site`: simulated machines on which members start, stop and lose power.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use openraft_ctl::client::Client;
use openraft_node::adapters::simulation::{Conditions, Machine, Program, World};
use openraft_node::adapters::system::fs::{self, File};
use openraft_test_support::files::unpack_into;
use tempfile::TempDir;
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::{Sleep, sleep};

use crate::members::simulate;

pub(super) const DATA: &str = "/data";
/// The members that the restores of `make-simulated.sh` list.
pub(super) const MEMBERS: [usize; 3] = [0, 1, 2];
/// A further machine, which is in no list.
pub(super) const OUTSIDER: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// What `--initial-cluster` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flags {
    /// All three members.
    Everyone,
    /// This member and those before it, as kubeadm writes it.
    Kubeadm,
    OnlyItself,
}

/// The member list that the restore has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum List {
    Everyone,
    /// It had no cluster flags.
    Alone,
}

pub(super) struct Site {
    pub(super) world: World,
    machines: Vec<Machine>,
    /// The program of the clients, which no fault affects.
    pub(super) clients: Program,
    pub(super) client: Arc<Client>,
    restores: TempDir,
    processes: RefCell<BTreeMap<usize, JoinHandle<()>>>,
    /// Why the last process of a member has exited.
    failures: Rc<RefCell<BTreeMap<usize, String>>>,
}

/// Runs `scenario` on virtual time, with the restores in the archive.
pub(super) fn on_site(seed: u64, archive: &str, scenario: impl AsyncFnOnce(&Site)) {
    let restores = tempfile::tempdir().unwrap();
    unpack_into(restores.path(), env!("CARGO_MANIFEST_DIR"), archive);
    simulate(LocalSet::new().run_until(async {
        let site = Site::new(seed, restores);
        scenario(&site).await;
        for member in 0..site.machines.len() {
            site.kill(member);
        }
        site.clients.kill();
        assert_eq!(site.world.take_panics(), Vec::<String>::new());
    }));
}

impl Site {
    fn new(seed: u64, restores: TempDir) -> Self {
        let world = World::new(seed, Conditions::default());
        let machines = (0..=OUTSIDER).map(|_| world.machine()).collect();
        let clients = world.machine().start();
        let client = clients.call(|| Client::new(vec!["unused:1".to_owned()], REQUEST_TIMEOUT));
        Self {
            world,
            machines,
            clients,
            client: Arc::new(client),
            restores,
            processes: RefCell::default(),
            failures: Rc::default(),
        }
    }

    pub(super) fn machine(&self, member: usize) -> &Machine {
        &self.machines[member]
    }

    pub(super) fn ip(&self, member: usize) -> IpAddr {
        self.machines[member].address()
    }

    pub(super) fn peer_url(&self, member: usize) -> String {
        format!("http://{}:2380", self.ip(member))
    }

    /// Kills the member, and replaces its directory with a restore of `snapshot`.
    pub(super) fn restore(&self, member: usize, snapshot: &str, list: List) {
        match list {
            List::Everyone => self.restore_from(member, &format!("{snapshot}/m{member}")),
            List::Alone => self.restore_from(member, &format!("{snapshot}/alone")),
        }
    }

    /// Like [`restore`](Self::restore), for any directory in the archive.
    pub(super) fn restore_from(&self, member: usize, directory: &str) {
        self.kill(member);
        let machine = self.machine(member);
        machine.disk().remove(DATA.as_ref());
        machine.start().call(|| copy_in(&self.restores.path().join(directory), DATA.as_ref()));
        machine.kill();
    }

    /// The paths in the member's directory, relative to it.
    pub(super) fn files(&self, member: usize) -> Vec<PathBuf> {
        let files = self.machine(member).disk().files(DATA.as_ref());
        files.into_iter().map(|(path, _)| path.strip_prefix(DATA).unwrap().to_owned()).collect()
    }

    /// Kills the member if it runs, and starts it.
    pub(super) fn start(&self, member: usize, flags: Flags) {
        let listed = match flags {
            Flags::Everyone => MEMBERS.to_vec(),
            Flags::Kubeadm => (0..=member).collect(),
            Flags::OnlyItself => vec![member],
        };
        let list: Vec<_> = listed.iter().map(|other| format!("m{other}={}", self.peer_url(*other))).collect();
        let state = if flags == Flags::Kubeadm && member > 0 { "existing" } else { "new" };
        self.start_with(
            member,
            &format!("--initial-cluster={} --initial-cluster-state={state}", list.join(",")),
        );
    }

    /// Like [`start`](Self::start), with these flags after the usual ones.
    pub(super) fn start_with(&self, member: usize, flags: &str) {
        self.kill(member);
        let machine = self.machine(member).clone();
        let line = format!(
            "--name=m{member} --data-dir={DATA} --listen-client-urls=http://{}:2379 --listen-peer-urls={} {flags}",
            self.ip(member),
            self.peer_url(member)
        );
        let main = async move { raft_meta::fuzzing::run_member(&line).await };
        let process = Process { program: machine.start(), main: Some(main.boxed_local()), pause: None };
        let failures = self.failures.clone();
        failures.borrow_mut().remove(&member);
        let task = spawn_local(async move {
            if let Some(Err(failure)) = process.await {
                tracing::info!(member, failure, "a member has exited");
                failures.borrow_mut().insert(member, failure);
                machine.kill();
            }
        });
        self.processes.borrow_mut().insert(member, task);
    }

    pub(super) fn kill(&self, member: usize) {
        self.machine(member).kill();
        if let Some(task) = self.processes.borrow_mut().remove(&member) {
            task.abort();
        }
    }

    pub(super) fn is_running(&self, member: usize) -> bool {
        self.machine(member).program().is_some_and(|program| !program.has_ended())
    }

    /// Why the member has exited since its last start, if it has.
    pub(super) fn failure(&self, member: usize) -> Option<String> {
        self.failures.borrow().get(&member).cloned()
    }

    /// Cuts the links between `member` and all other members.
    pub(super) fn isolate(&self, member: usize) {
        for other in (0..=OUTSIDER).filter(|other| *other != member) {
            self.world.lines().cut(self.ip(member), self.ip(other));
        }
    }
}

/// Copies a real directory to the disk of the calling program, durably.
fn copy_in(real: &Path, simulated: &Path) {
    fs::create_dir(simulated, 0o700).unwrap();
    let mut entries: Vec<_> = std::fs::read_dir(real).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    for entry in entries {
        let copy = simulated.join(entry.file_name().unwrap());
        if entry.is_dir() {
            copy_in(&entry, &copy);
        } else {
            let mut file = File::create(copy).unwrap();
            file.write_all(&std::fs::read(entry).unwrap()).unwrap();
            file.sync_all().unwrap();
        }
    }
    fs::sync_dir(simulated).unwrap();
    fs::sync_dir(simulated.parent().unwrap()).unwrap();
}

/// The main function of a member. It is not `Send`, so it cannot be a task of its program, but it pauses and ends with that.
struct Process {
    program: Program,
    main: Option<LocalBoxFuture<'static, Result<(), String>>>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Future for Process {
    /// `None` if the program was killed.
    type Output = Option<Result<(), String>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { program, main, pause } = self.get_mut();
        while program.is_paused() && !program.has_ended() {
            ready!(
                pause.get_or_insert_with(|| Box::pin(sleep(Duration::from_millis(50)))).poll_unpin(context)
            );
            *pause = None;
        }
        if program.has_ended() {
            return Poll::Ready(None);
        }
        let result = ready!(program.call(|| main.as_mut().unwrap().poll_unpin(context)));
        // After a power cut, the last calls to the disk have failed.
        Poll::Ready(if program.has_ended() { None } else { Some(result) })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.program.call(|| self.main = None);
    }
}
