//! Checks each replica at the moment at which it promises something: a vote, an acknowledgement, an entry that it
//! applies, a purge. A power failure at this moment must leave what the promise needs, and a later start must find it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use openraft_adapters::simulation::{Disk, Shown};
use openraft_node::engine::{AppendResult, Engine, LogIdOptionExt, Replica, Reply, Vote};
use openraft_node::{BasicNode, LogId};

use crate::application::Application;
use crate::durable::Found;
use crate::excuses::{Case, Waiver};
use crate::scene::{Scene, directory};

pub(crate) type Command = openraft_node::engine::Command<u64, BasicNode>;

/// Reading a directory costs as much as several writes. So of the promises about entries only the first few after
/// each start, truncation and installation are checked, and then one in this many, unless the run checks all. All others
/// are checked each time.
const ENTRIES_ONE_IN: u32 = 16;
const ENTRIES_AFTER_A_START: u32 = 3;

#[derive(Clone, Copy, Debug)]
enum Promise {
    /// It votes for a candidate. If that is itself, it says how far its log is.
    Vote(Vote<u64>, Option<LogId<u64>>),
    /// It confirms a leader, and perhaps acknowledges that one's entries.
    Follows(Vote<u64>, Option<LogId<u64>>),
    Applies(LogId<u64>),
    Purges(LogId<u64>),
}

impl Promise {
    fn of(command: &Command) -> Option<Self> {
        let acknowledged = |vote, result| match result {
            AppendResult::Matched(upto) => Some(Self::Follows(vote, upto)),
            _ => None,
        };
        match *command {
            Command::SendVote { request, .. } if !request.pre_vote => {
                Some(Self::Vote(request.vote, request.last_log_id))
            }
            Command::Respond { ref reply, .. } => match *reply {
                // A grant that has waited for the disk may know that its candidate leads. It does not confirm that.
                Reply::Vote(reply) if reply.granted && !reply.pre_vote => {
                    Some(Self::Vote(Vote { committed: false, ..reply.vote }, None))
                }
                Reply::Heartbeat(reply) if reply.accepted => Some(Self::Follows(reply.vote, None)),
                Reply::Append(reply) => acknowledged(reply.vote, reply.result),
                Reply::Snapshot(reply) => acknowledged(reply.vote, reply.result),
                _ => None,
            },
            Command::LeaderCommit { upto, .. } | Command::FollowerCommit { upto, .. } => {
                Some(Self::Applies(upto))
            }
            Command::PurgeLog { upto, .. } => Some(Self::Purges(upto)),
            _ => None,
        }
    }

    /// The leader of a later term may have truncated the log.
    fn is_kept_by(self, found: &Found) -> bool {
        let saved = found.vote();
        match self {
            Self::Vote(vote, last) => {
                saved.term > vote.term || saved.same_candidate(&vote) && found.last() >= last
            }
            Self::Follows(vote, upto) => {
                saved.term > vote.term || saved >= vote && upto.is_none_or(|upto| found.has(upto))
            }
            Self::Applies(upto) => found.has(upto),
            Self::Purges(upto) => found.snapshot_covers(upto),
        }
    }
}

/// Whether a replica gives its vote with `command`, to another or to itself.
pub(crate) fn gives_vote(command: &Command) -> bool {
    matches!(Promise::of(command), Some(Promise::Vote(..)))
}

/// What the replica on one store has promised, in all its lives.
#[derive(Default)]
struct Store {
    machine: Option<IpAddr>,
    /// The number of its last start, among those of all stores.
    start: u64,
    /// By term.
    candidates: BTreeMap<u64, u64>,
    vote: Vote<u64>,
    /// The index after the last entry that it must have.
    reach: u64,
    /// For each term, the index after the last entry that it has acknowledged to that one's leader.
    acknowledged: BTreeMap<u64, u64>,
    /// The index after the last entry that it has applied.
    applied: u64,
    /// For each index up to which it has committed as a leader, the term in which it has.
    commits: BTreeMap<u64, u64>,
    /// From the last reading of its directory.
    found: Option<Found>,
    /// Since its start or its last truncation or installation, and only those that the last reading had not shown.
    promises_of_entries: u32,
}

/// All stores of a run, also those of other clusters.
#[derive(Default)]
pub(crate) struct Promises {
    /// With their groups. After a restore or a recovery, all of a node have one id.
    stores: BTreeMap<(u64, Replica<u64>), Store>,
    starts: u64,
}

/// Checks the start or the command of a replica.
pub(crate) fn observe<A: Application>(scene: &Scene<A>, shown: &Shown<'_>) {
    let replica = *shown.replica.downcast_ref().expect("the nodes have the types of `node`");
    let mut promises = scene.promises.lock();
    let mut check = Check {
        scene,
        promises: &mut promises,
        group: shown.group,
        replica,
        machine: shown.machine,
        disk: shown.disk,
    };
    match shown.what.downcast_ref() {
        Some(command) => check.command(command),
        None => check.start(shown.what.downcast_ref().expect("it is a command or an engine")),
    }
}

struct Check<'a, A: Application> {
    scene: &'a Scene<A>,
    promises: &'a mut Promises,
    group: u64,
    replica: Replica<u64>,
    machine: IpAddr,
    disk: &'a Disk,
}

impl<A: Application> Check<'_, A> {
    fn store(&mut self) -> &mut Store {
        self.promises.stores.entry((self.group, self.replica)).or_default()
    }

    fn name(&self) -> String {
        format!("in the group {}, {}", self.group, self.replica)
    }

    /// No store can notice that its whole directory is an older one.
    fn can_remember(&self) -> bool {
        let older = self.scene.book().older;
        older.is_none_or(|id| self.scene.cluster.address(id).ip() != self.machine)
    }

    /// A replica has all that it has promised, or knows that it has lost some of it. This holds on damaged disks too.
    fn start(&mut self, engine: &Engine<u64, BasicNode>) {
        self.promises.starts += 1;
        let (replica, machine, start) = (self.name(), self.machine, self.promises.starts);
        let store = self.store();
        (store.machine, store.start, store.found, store.promises_of_entries) =
            (Some(machine), start, None, 0);
        let (promised, reach) = (store.vote, store.reach);
        if engine.misfit().is_some() {
            return;
        }
        let (vote, last) = (engine.vote(), engine.last_log_id().max(engine.snapshot()));
        let has_vote = vote >= promised;
        if !has_vote || last.next_index() < reach {
            let what = format!(
                "{replica} starts with the vote {vote} and a log up to {last:?}, and had promised {promised} and {reach} entries"
            );
            self.scene.fail_or_waive(!self.can_remember(), Waiver::RolledBackDirectory, what);
        }
        // It will rely on what it has found.
        if self.can_remember()
            && let Some(flushed) = engine.flushed()
        {
            self.require_durable(Promise::Applies(flushed));
        }
    }

    fn command(&mut self, command: &Command) {
        let store = self.store();
        if let Command::TruncateLog { .. } | Command::InstallSnapshot { .. } = command {
            store.promises_of_entries = 0;
        }
        match *command {
            Command::TruncateLog { since, .. } => store.reach = store.reach.min(since.max(store.applied)),
            Command::LeaderCommit { upto, .. } => _ = store.commits.insert(upto.index, upto.leader_id.term),
            _ => {}
        }
        let Some(promise) = Promise::of(command) else { return };
        self.note(promise);
        self.require_durable(promise);
        if let Promise::Purges(upto) = promise
            && self.scene.of_ledger().is_some()
        {
            self.require_synced_state(upto);
        }
    }

    fn note(&mut self, promise: Promise) {
        let store = self.store();
        if let Promise::Vote(vote, _) | Promise::Follows(vote, _) = promise
            && vote > store.vote
        {
            store.vote = vote;
        }
        match promise {
            Promise::Vote(Vote { term, node_id, .. }, _) => {
                let first = *store.candidates.entry(term).or_insert(node_id);
                if first != node_id {
                    let what =
                        format!("{} votes for the nodes {first} and {node_id} in term {term}", self.name());
                    self.scene.fail_or_waive(!self.can_remember(), Waiver::RolledBackDirectory, what);
                }
            }
            Promise::Follows(vote, upto) => {
                let acknowledged = store.acknowledged.entry(vote.term).or_default();
                *acknowledged = upto.next_index().max(*acknowledged);
                store.reach = store.reach.max(upto.next_index());
            }
            Promise::Applies(upto) => {
                (store.applied, store.reach) =
                    (store.applied.max(upto.index + 1), store.reach.max(upto.index + 1));
            }
            Promise::Purges(_) => {}
        }
    }

    fn require_durable(&mut self, promise: Promise) {
        let store = self.store();
        if store.found.as_ref().is_some_and(|found| promise.is_kept_by(found)) {
            return;
        }
        if let Promise::Follows(_, Some(_)) | Promise::Applies(_) = promise {
            store.promises_of_entries += 1;
            let count = store.promises_of_entries;
            let is_drawn = count <= ENTRIES_AFTER_A_START || count.is_multiple_of(ENTRIES_ONE_IN);
            if !is_drawn && !self.scene.settings.checks_all_promises {
                return self.scene.waive(Waiver::PromiseNotSampled);
            }
        }
        let read = self.read_directory();
        let left = match (read, &self.store().found) {
            (Ok(()), Some(found)) if promise.is_kept_by(found) => return self.scene.judge(Case::Promise),
            (Ok(()), Some(found)) => found.to_string(),
            (Ok(()), None) => "no such store".to_owned(),
            (Err(cause), _) => format!("a directory that cannot be opened: {cause}"),
        };
        self.broken(format!("{promise:?}, and a power failure would leave {left}"));
    }

    fn require_synced_state(&mut self, upto: LogId<u64>) {
        if let Some(index) = self.scene.reader.unsynced_write(self.disk, self.group, upto.index) {
            self.broken(format!("Purges({upto}), and its state may lose the entry {index}"));
        }
    }

    fn read_directory(&mut self) -> Result<(), String> {
        self.store().found = None;
        for ((group, store_id), found) in self.scene.reader.replicas(self.disk, directory())? {
            if let Some(entry) = found.stray_membership() {
                let machine = self.machine;
                self.scene.fail(format!(
                    "in the group {group}, the log on {machine} reports a membership at {entry}, and lacks that entry"
                ));
            }
            self.promises.stores.entry((group, Replica { store_id, ..self.replica })).or_default().found =
                Some(found);
        }
        Ok(())
    }

    fn broken(&self, what: String) {
        let is_harmed = self.scene.book().harmed.contains(&self.machine);
        let what = format!("{} on {} promises {what}", self.name(), self.machine);
        self.scene.excuse_if(is_harmed.then_some("its disk was damaged"), Case::Promise, what);
    }
}

/// The acknowledged writes of `group` that the replica on node `id` has promised to keep. The node need not run.
pub(crate) fn writes_on<A: Application>(scene: &Scene<A>, id: u64, group: u64) -> BTreeSet<u64> {
    let (machine, promises) = (Some(scene.cluster.address(id).ip()), scene.promises.lock());
    let identity = |store: &Store| store.found.as_ref().map(|found| found.group_id);
    let of_group = || promises.stores.iter().filter(|((of, _), _)| *of == group).map(|(_, store)| store);
    let Some(own) = of_group().filter(|store| store.machine == machine).max_by_key(|store| store.start)
    else {
        return BTreeSet::new();
    };
    // The leader of a term has all entries that were committed in this one or before it.
    let has = |index: u64| {
        let leaders = of_group().filter(|store| identity(store) == identity(own));
        let term = leaders.filter_map(|store| Some(*store.commits.range(index..).next()?.1)).min();
        index < own.applied
            || term.is_some_and(|term| own.acknowledged.range(term..).any(|(_, end)| index < *end))
    };
    let book = scene.book();
    let indexes = book.groups.get(&group).into_iter().flat_map(|known| &known.indexes);
    indexes.filter(|(_, index)| has(**index)).map(|(name, _)| *name).collect()
}
