//! `Book`: what the simulation knows to be true, and what the operator intends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use openraft_adapters::simulation::Image;
use openraft_node::ClusterVersion;
use openraft_simulation::history::Operation;

use crate::absence::Absence;
use crate::excuses::Excuses;
use crate::ledger::{Ledger, Position, Written};
use crate::meetings::{During, Meetings};
use crate::planned::placement::Placement;

#[derive(Default)]
pub(crate) struct Book {
    /// The nodes that should run.
    pub(crate) members: BTreeSet<u64>,
    /// Those that the operator has stopped.
    pub(crate) held: BTreeSet<u64>,
    /// Those that run, and that the supervisor is not about to restart.
    pub(crate) settled: BTreeSet<u64>,
    /// By node, the groups whose states it has dropped to make space, until they have been replaced.
    pub(crate) dropped_states: BTreeMap<u64, BTreeSet<u64>>,
    /// The node that misses the operator's task.
    pub(crate) away: Option<(u64, Absence)>,
    /// The nodes whose disks may have lost data. Before the ending of a run, there is never more than one, and
    /// then every group has at least three voters, so the cluster can bear it.
    pub(crate) damaged: BTreeSet<u64>,
    /// The machines, of any cluster, in whose directories the simulation has changed or removed something.
    pub(crate) harmed: BTreeSet<IpAddr>,
    /// The damaged nodes whose directory the operator has emptied, or whose replacement it has ordered.
    pub(crate) given_up: BTreeSet<u64>,
    /// The dead nodes whose replicas the plan has made again. Their silence is no fault any more.
    pub(crate) made_up_for: BTreeSet<u64>,
    /// For each node, when it has last suffered from a fault, and until when its disk is full.
    pub(crate) last_faults: BTreeMap<u64, Duration>,
    pub(crate) full_until: BTreeMap<u64, Duration>,
    /// The groups whose recovery the operator has ordered.
    pub(crate) recovered: BTreeSet<u64>,
    /// The groups that a merge has removed. A later split may use their numbers again.
    pub(crate) merged: BTreeSet<u64>,
    /// The node that has an older copy of its whole directory, and cannot know it.
    pub(crate) older: Option<u64>,
    /// Planned groups may have members whose disks are lost, and remove them before they have a successor.
    pub(crate) has_void_replicas: bool,
    /// No fault begins.
    pub(crate) is_calm: bool,
    /// When a kill or a power failure has last interrupted `recover`.
    pub(crate) recovery_struck_at: Duration,
    /// No client begins an operation.
    pub(crate) is_quiet: bool,
    /// Whether a replica was given another state than the others.
    pub(crate) has_spoilt_state: bool,
    /// The highest version that `raise_version` has reported.
    pub(crate) version: Option<ClusterVersion>,
    /// The highest version of the application that was ordered, and that was reported.
    pub(crate) app_version_ordered: u16,
    pub(crate) app_version: u16,
    /// The founders that have not got the new program yet, and those that were started once.
    pub(crate) old_programs: BTreeSet<u64>,
    pub(crate) started: BTreeSet<u64>,
    /// The groups were created by hand, and the plan has not adopted them yet.
    pub(crate) awaits_adoption: bool,
    /// Where the planned groups have come to rest, if the balancer may still swap their replicas.
    pub(crate) placement: Option<Placement>,
    /// An earlier copy of each node's directory.
    pub(crate) copies: BTreeMap<u64, Image>,
    /// The group 0, and the groups that clients may use.
    pub(crate) groups: BTreeMap<u64, Group>,
    /// The groups whose destruction was ordered, each with the time at which that has ended.
    pub(crate) destroyed: BTreeMap<u64, Option<Duration>>,
    pub(crate) last_group: u64,
    /// A group and a node that may have a second group with this number.
    pub(crate) twin: Option<(u64, u64)>,
    /// The address of a first node that has lost its directory, and now runs under another id with only itself in its list.
    pub(crate) renamed: Option<String>,
    pub(crate) last_name: u64,
    pub(crate) tokens: crate::fencing::Highest,
    pub(crate) history: Vec<Operation>,
    /// The time of the last call or return of a client, in nanoseconds.
    pub(crate) instant: u64,
    /// The conditions that faults have caused, each with its end.
    pub(crate) lasting: BTreeMap<During, Duration>,
    pub(crate) meetings: Meetings,
    pub(crate) excuses: Excuses,
    pub(crate) elections: u64,
    pub(crate) story: Vec<String>,
    /// The first violation, with the step in which it was noticed.
    pub(crate) violation: Option<(u64, String)>,
}

#[derive(Default)]
pub(crate) struct Group {
    /// The nodes that should have a replica.
    pub(crate) holders: BTreeSet<u64>,
    /// Nodes that may have destroyed a twin.
    pub(crate) had_twin: BTreeSet<u64>,
    /// The names of the writes that have certainly taken effect, and of those that certainly never will.
    pub(crate) acknowledged: BTreeSet<u64>,
    pub(crate) refused: BTreeSet<u64>,
    /// The refused writes of the history before a recovery. They may appear, and are removed from here when they do.
    pub(crate) refused_before_recovery: BTreeSet<u64>,
    /// The index of each acknowledged write whose reply is known.
    pub(crate) indexes: BTreeMap<u64, u64>,
    /// For each key of the clients, the index of the last of these that has set it.
    pub(crate) last_sets: BTreeMap<u8, u64>,
    /// The index of the last write that some replica is known to have applied.
    pub(crate) last_applied: u64,
    /// The hash of all writes up to each index at which a state was seen.
    chains: BTreeMap<u64, u64>,
    pub(crate) last_used: Duration,
}

impl Book {
    /// Notes a start of node `id`. Returns whether it gets the old program.
    pub(crate) fn starts_old_program(&mut self, id: u64) -> bool {
        if !self.started.insert(id) {
            self.old_programs.remove(&id);
        }
        self.old_programs.contains(&id)
    }

    /// Notes that node `id` has a sound store again.
    pub(crate) fn note_sound(&mut self, id: u64) {
        self.damaged.remove(&id);
        self.given_up.remove(&id);
    }

    /// The node that is away and runs.
    pub(crate) fn cut_off(&self) -> Option<u64> {
        self.away.as_ref().filter(|(_, how)| matches!(how, Absence::CutOff(_))).map(|(id, _)| *id)
    }
}

impl Group {
    /// Notes that the write `name` has taken effect, and checks its reply if that is known.
    pub(crate) fn acknowledge(&mut self, name: u64, reply: Option<Written>) -> Result<(), String> {
        self.acknowledged.insert(name);
        let Some(Written { position, .. }) = reply else { return Ok(()) };
        self.indexes.insert(name, position.index);
        self.last_applied = self.last_applied.max(position.index);
        self.compare(position)
    }

    /// Checks that every state at this index is the same.
    pub(crate) fn compare(&mut self, Position { index, chain }: Position) -> Result<(), String> {
        match *self.chains.entry(index).or_insert(chain) == chain {
            true => Ok(()),
            false => Err(format!("another state than was seen before at entry {index}")),
        }
    }

    /// Counts the refused writes that a recovery has revived in `state`, each of them once.
    pub(crate) fn take_revived(&mut self, state: &Ledger) -> usize {
        self.refused_before_recovery.extract_if(.., |name| state.names.contains(name)).count()
    }

    /// Checks that `state` has the writes in `due`, no write twice, and none that was refused.
    pub(crate) fn check(&mut self, state: &Ledger, due: &BTreeSet<u64>) -> Result<(), String> {
        let lacking: Vec<_> = due.difference(&state.names).collect();
        if let Some(first) = lacking.first() {
            return Err(format!("lost {} acknowledged writes, the first of them {first}", lacking.len()));
        }
        if let Some(wrong) = &state.wrong {
            return Err(wrong.clone());
        }
        if let Some(name) = self.refused.intersection(&state.names).next() {
            return Err(format!("applied the write {name}, which was refused"));
        }
        self.compare(state.position)
    }
}
