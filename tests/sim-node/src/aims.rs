//! Power failures, kills and failed calls that choose their moment by what a node is doing. Among the calls of a
//! disk, those of these moments are so few that chance alone hardly ever meets one.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft_adapters::simulation::{DiskCall, DiskCallKind, Machine, Shown, Strike, sleep};
use parking_lot::Mutex;

use crate::application::Application;
use crate::ask::ask_group;
use crate::database::{FORMER_JOURNAL, MIGRATING, is_state};
use crate::faults::{heal_lines, leader_among};
use crate::meetings::{During, Event};
use crate::promises::{Command, gives_vote};
use crate::scene::{SECOND, Scene, directory};
use crate::settings::States;
use crate::{journal, tools};

/// How long a fault waits for its moment.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a node or a tool is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Moment {
    /// It stores a vote.
    Vote,
    /// It has given its vote, and has stored nothing since.
    AfterVote,
    /// The sync of a round of the log.
    LogSync,
    /// A start after a kill at such a sync. It finds writes that are only in the page cache.
    StartAfterKill,
    Purge,
    /// It stores a snapshot or a checkpoint of its own.
    Checkpoint,
    /// It installs the snapshot of another node.
    Installation,
    /// The sync of a state on disk.
    StateSync,
    /// Tables write their changes to their file.
    Fold,
    /// They have written one of the two headers of a commit, and sync it.
    Commit,
    /// They copy their rows into a new file.
    Rewrite,
    /// It moves its states from memory to disk, or raises the format of its directory.
    Migration,
    /// It copies a journal into tables.
    Conversion,
    /// It puts those in the place of the journal.
    ConversionEnd,
    /// It stops a replica for the recovery of its group, or makes it the first member of the new one.
    Halt,
    /// It syncs the record of a replica, which says what that is and does. The next calls of its log follow.
    AfterRecord,
    /// A restore moves the finished store into its directory.
    Restore,
}

impl Moment {
    /// Those that may come at any time.
    pub(crate) const OF_NODES: [Self; 9] = [
        Self::Vote,
        Self::LogSync,
        Self::StartAfterKill,
        Self::Purge,
        Self::Checkpoint,
        Self::Installation,
        Self::StateSync,
        Self::Migration,
        Self::AfterRecord,
    ];

    fn begins_with_command(self, command: &Command) -> bool {
        matches!(
            (self, command),
            (Self::Vote, Command::SaveVote { .. })
                | (Self::Purge, Command::PurgeLog { .. })
                | (Self::Checkpoint | Self::Halt, Command::BuildSnapshot)
                | (Self::Installation, Command::InstallSnapshot { .. })
        ) || self == Self::AfterVote && gives_vote(command)
    }

    fn begins_with_call(self, DiskCall { kind, path, at, .. }: DiskCall<'_>) -> bool {
        match self {
            Self::Vote | Self::AfterVote | Self::Purge | Self::Checkpoint | Self::Installation => false,
            Self::StartAfterKill => true,
            // Without a checkpoint, it begins with the record of the replica.
            Self::Halt => path.ends_with("db"),
            Self::AfterRecord => kind == DiskCallKind::Sync && path.ends_with("db"),
            Self::LogSync => kind == DiskCallKind::Sync && path.extension().is_some_and(|it| it == "segment"),
            Self::StateSync => kind == DiskCallKind::Sync && is_state(path),
            Self::Fold => kind == DiskCallKind::Write && is_state(path),
            Self::Commit => at == Some(0) && is_state(path),
            Self::Rewrite => kind == DiskCallKind::Create && path.ends_with("openraft-tables.new"),
            Self::Migration => {
                kind == DiskCallKind::Create
                    && (path.ends_with("app-states") || path.ends_with("openraft-store.new"))
            }
            Self::Conversion => kind == DiskCallKind::Create && path.ends_with(MIGRATING),
            Self::ConversionEnd => {
                kind == DiskCallKind::Rename
                    && (path.ends_with(journal::FILE) || path.ends_with(FORMER_JOURNAL))
            }
            Self::Restore => kind == DiskCallKind::Rename && path.parent() == Some(directory()),
        }
    }

    /// Whether `call` belongs to it. The log's writer goes on beside all other work.
    fn includes(self, call: DiskCall<'_>) -> bool {
        let is_of_log = call.path.iter().any(|name| name == "log");
        match self {
            Self::Vote | Self::AfterVote | Self::LogSync | Self::Purge | Self::AfterRecord => is_of_log,
            Self::Checkpoint
            | Self::Installation
            | Self::StateSync
            | Self::Fold
            | Self::Rewrite
            | Self::Conversion
            | Self::ConversionEnd => !is_of_log,
            Self::Commit => call.kind == DiskCallKind::Sync && is_state(call.path),
            Self::Halt => !is_of_log && !call.path.starts_with(directory().join("app-states/0")),
            Self::StartAfterKill | Self::Migration | Self::Restore => true,
        }
    }

    /// About how many calls it has.
    fn calls(self) -> u64 {
        match self {
            Self::Conversion => 50,
            Self::ConversionEnd => 6,
            Self::AfterVote | Self::LogSync | Self::StateSync | Self::Commit => 1,
            Self::AfterRecord => 2,
            Self::Vote | Self::Purge => 5,
            Self::Checkpoint | Self::Restore => 10,
            Self::Installation | Self::Halt => 16,
            Self::Migration | Self::Fold => 30,
            Self::StartAfterKill | Self::Rewrite => 50,
        }
    }
}

/// The faults that wait for their moments.
#[derive(Clone, Default)]
pub(crate) struct Aims(Arc<Mutex<Vec<Weak<Mutex<Waiting>>>>>);

struct Waiting {
    moment: Moment,
    strike: Strike,
    /// The machines that may be struck. Once the moment has begun on one, only that.
    machines: Vec<IpAddr>,
    /// The only group whose commands let the moment begin.
    group: Option<u64>,
    /// How often the moment may pass first.
    passes: u64,
    has_begun: bool,
    /// How many calls are left until it strikes. `None` once it has.
    calls: Option<u64>,
}

impl Waiting {
    fn begin(&mut self, machine: IpAddr) {
        (self.machines, self.has_begun) = (vec![machine], true);
    }

    fn meet(&mut self, machine: IpAddr, call: DiskCall<'_>) -> Option<Strike> {
        if !self.has_begun && self.moment.begins_with_call(call) {
            match self.passes.checked_sub(1) {
                Some(left) => self.passes = left,
                None => self.begin(machine),
            }
        }
        let left = self.calls.filter(|_| self.has_begun && self.moment.includes(call))?;
        self.calls = left.checked_sub(1);
        (left == 0).then_some(self.strike)
    }
}

impl Aims {
    fn find_on<T>(&self, machine: IpAddr, mut look: impl FnMut(&mut Waiting) -> Option<T>) -> Option<T> {
        let mut all = self.0.lock();
        all.retain(|aim| aim.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).find_map(|aim| {
            let mut aim = aim.lock();
            aim.machines.contains(&machine).then(|| look(&mut aim))?
        })
    }

    /// Lets the moments begin that begin with this command.
    pub(crate) fn observe(&self, shown: &Shown<'_>) {
        let Some(command) = shown.what.downcast_ref() else { return };
        self.find_on(shown.machine, |aim| {
            let is_meant = aim.group.is_none_or(|group| group == shown.group);
            (is_meant && aim.moment.begins_with_command(command)).then(|| aim.begin(shown.machine))
        });
    }
}

/// One fault that waits for its moment, until this is dropped or the disks are healed.
pub(crate) struct Aim<'a, A: Application> {
    scene: &'a Scene<A>,
    waiting: Arc<Mutex<Waiting>>,
}

impl<'a, A: Application> Aim<'a, A> {
    /// Strikes the first of `machines` that reaches `moment`, in any way.
    pub(crate) fn at(scene: &'a Scene<A>, machines: &[Machine], moment: Moment) -> Self {
        let strikes = match moment {
            // Its other faults are like those of any moment.
            Moment::StateSync => [Strike::Failure, Strike::Failure, Strike::Kill, Strike::PowerFailure],
            // Only a power failure can keep the header and lose a page.
            Moment::Commit => [Strike::PowerFailure; 4],
            _ => [Strike::PowerFailure, Strike::PowerFailure, Strike::Kill, Strike::Failure],
        };
        Self::with(scene, machines, moment, scene.pick(strikes).expect("there are strikes"))
    }

    pub(crate) fn with(scene: &'a Scene<A>, machines: &[Machine], moment: Moment, strike: Strike) -> Self {
        let (calls, addresses) = (Some(scene.below(moment.calls())), machines.iter().map(Machine::address));
        let passes = match moment {
            // A replica that is recovered gets several records.
            Moment::AfterRecord => scene.below(3),
            Moment::Commit => scene.below(2),
            _ => 0,
        };
        let waiting = Waiting {
            moment,
            strike,
            machines: addresses.collect(),
            group: None,
            passes,
            has_begun: false,
            calls,
        };
        let waiting = Arc::new(Mutex::new(waiting));
        scene.aims.0.lock().push(Arc::downgrade(&waiting));
        for machine in machines {
            let (aims, address) = (scene.aims.clone(), machine.address());
            machine.disk().aim(move |call| aims.find_on(address, |aim| aim.meet(address, call)));
        }
        Self { scene, waiting }
    }

    /// How it has struck, if it has.
    pub(crate) fn strike(&self) -> Option<Strike> {
        let waiting = self.waiting.lock();
        waiting.calls.is_none().then_some(waiting.strike)
    }

    /// Waits until it has struck, but not for long. Returns whether it has.
    pub(crate) async fn wait(self) -> bool {
        let end = self.scene.now() + PATIENCE;
        while self.strike().is_none() && self.scene.now() < end {
            sleep(SECOND / 50).await;
        }
        self.strike().is_some()
    }
}

impl<A: Application> Drop for Aim<'_, A> {
    fn drop(&mut self) {
        let Some(strike) = self.strike() else { return };
        let (moment, machine) = {
            let waiting = self.waiting.lock();
            (waiting.moment, waiting.machines[0])
        };
        self.scene.tell(format_args!("{machine} was struck: {strike:?} at {moment:?}"));
        let event = if let Strike::Delay(_) = strike { Event::Held(moment) } else { Event::Struck(moment) };
        self.scene.count(event, 0);
    }
}

/// Aims a fault at all members, and lets node `id` or another one reach the moment.
pub(crate) async fn cause<A: Application>(scene: &Scene<A>, number: u64, id: u64, moment: Moment) {
    scene.tell(format_args!("{number}: a fault waits for {moment:?}"));
    let own = [scene.cluster.machine(id)];
    if moment == Moment::StartAfterKill {
        if Aim::with(scene, &own, Moment::LogSync, Strike::Kill).wait().await {
            Aim::at(scene, &own, moment).wait().await;
        }
        return;
    }
    let all: Vec<_> = scene.members().into_iter().map(|id| scene.cluster.machine(id)).collect();
    let has_replica =
        |group: &u64| scene.replica(id, *group).is_some() && scene.book().twin != Some((*group, id));
    let group = scene.pick(scene.groups().into_iter().filter(has_replica)).unwrap_or(0);
    if moment == Moment::Installation {
        leave_behind(scene, id, group).await;
    }
    let aim = Aim::at(scene, &all, moment);
    match moment {
        Moment::Vote => cause_election(scene, id, group).await,
        Moment::Purge | Moment::Checkpoint | Moment::StateSync | Moment::Fold | Moment::Commit => {
            tools::take_snapshot(scene.clone(), id, group).await;
        }
        Moment::Migration if matches!(scene.settings.states, States::Moving(_)) => {
            if matches!(&scene.settings.states, States::Moving(moved) if moved.lock().insert(id)) {
                scene.cluster.shutdown(id).await
            }
        }
        Moment::Conversion | Moment::ConversionEnd => {
            if matches!(&scene.settings.states, States::Converting(moved) if moved.lock().insert(id)) {
                scene.cluster.shutdown(id).await
            }
        }
        Moment::Migration => tools::raise_version(scene, id).await,
        _ => {}
    }
    aim.wait().await;
}

async fn cause_election<A: Application>(scene: &Scene<A>, id: u64, group: u64) {
    ask_group(&scene.cluster, (id, group), async |replica| replica.transfer_leader(None).await).await.ok();
}

/// Kills node `id` directly after its next vote, if an election can be had.
pub(crate) async fn kill_after_vote<A: Application>(scene: &Scene<A>, id: u64) {
    let aim = Aim::with(scene, &[scene.cluster.machine(id)], Moment::AfterVote, Strike::Kill);
    cause_election(scene, id, scene.pick(scene.groups_of(id)).unwrap_or(0)).await;
    aim.wait().await;
}

/// Node `id` will lose power before anything of its next purge in `group` is durable.
pub(crate) fn before_purge<A: Application>(scene: &Scene<A>, id: u64, group: u64) -> Aim<'_, A> {
    let aim = Aim::with(scene, &[scene.cluster.machine(id)], Moment::Purge, Strike::PowerFailure);
    let mut waiting = aim.waiting.lock();
    (waiting.group, waiting.calls) = (Some(group), Some(0));
    drop(waiting);
    aim
}

/// Cuts node `id` off until the leader of `group` has purged entries that it lacks, if the configuration allows that.
pub(crate) async fn leave_behind<A: Application>(scene: &Scene<A>, id: u64, group: u64) {
    purge_without(scene, id, group).await;
    heal_lines(scene);
}

/// Like [`leave_behind`], but node `id` stays cut off.
pub(crate) async fn purge_without<A: Application>(scene: &Scene<A>, id: u64, group: u64) {
    let long = Duration::from_millis(scene.settings.config.purge_pin_absence_ms) + 2 * SECOND;
    scene.tell(format_args!("node {id} is cut off for {long:?}"));
    scene.lasts(During::Partition, long);
    scene.cluster.partition(&[id]);
    sleep(long).await;
    let others = scene.members().into_iter().filter(|other| *other != id && !scene.is_away(*other));
    if let Some(leader) = leader_among(scene, group, others) {
        for _ in 0..=scene.settings.config.snapshot_keep_entries {
            if { scene.book().twin } != Some((group, leader)) {
                A::touch(scene, leader, group).await.ok();
            }
        }
        tools::take_snapshot(scene.clone(), leader, group).await;
        sleep(SECOND / 2).await;
    }
}
