//! `Book`: what the simulation knows to be true, and what the operator intends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_adapters::simulation::Image;
use openraft_node::ClusterVersion;
use openraft_simulation::history::Operation;

use crate::absence::Absence;
use crate::ledger::{Ledger, Position};
use crate::meetings::{During, Meetings};

#[derive(Default)]
pub(crate) struct Book {
    /// The nodes that should run.
    pub(crate) members: BTreeSet<u64>,
    /// Those that the operator has stopped.
    pub(crate) held: BTreeSet<u64>,
    /// Those that run, and that the supervisor is not about to restart.
    pub(crate) settled: BTreeSet<u64>,
    /// The node that misses the operator's task.
    pub(crate) away: Option<(u64, Absence)>,
    /// The nodes whose disks may have lost data. Before the ending of a run, there is never more than one, and
    /// then every group has at least three voters, so the cluster can bear it.
    pub(crate) damaged: BTreeSet<u64>,
    /// The node that has an older copy of its whole directory, and cannot know it.
    pub(crate) older: Option<u64>,
    /// Planned groups may have members whose disks are lost, and remove them before they have a successor.
    pub(crate) has_void_replicas: bool,
    /// No fault begins.
    pub(crate) is_calm: bool,
    /// No client begins an operation.
    pub(crate) is_quiet: bool,
    /// Whether a replica was given another state than the others.
    pub(crate) has_spoilt_state: bool,
    /// The highest version that `raise_version` has reported.
    pub(crate) version: Option<ClusterVersion>,
    /// An earlier copy of each node's directory.
    pub(crate) copies: BTreeMap<u64, Image>,
    /// The group 0, and the groups that clients may use.
    pub(crate) groups: BTreeMap<u64, Group>,
    /// The groups whose destruction was ordered.
    pub(crate) destroyed: BTreeSet<u64>,
    pub(crate) last_group: u64,
    /// A group and a node that may have a second group with this number.
    pub(crate) twin: Option<(u64, u64)>,
    pub(crate) last_name: u64,
    pub(crate) tokens: crate::fencing::Highest,
    pub(crate) history: Vec<Operation>,
    /// The time of the last call or return of a client, in nanoseconds.
    pub(crate) instant: u64,
    /// The conditions that faults have caused, each with its end.
    pub(crate) lasting: BTreeMap<During, Duration>,
    pub(crate) meetings: Meetings,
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
    /// The hash of all writes up to each index at which a state was seen.
    chains: BTreeMap<u64, u64>,
    pub(crate) last_used: Duration,
}

impl Book {
    /// The node that is away and runs.
    pub(crate) fn cut_off(&self) -> Option<u64> {
        self.away.as_ref().filter(|(_, how)| matches!(how, Absence::CutOff(_))).map(|(id, _)| *id)
    }
}

impl Group {
    /// Checks that every state at this index is the same.
    pub(crate) fn compare(&mut self, Position { index, chain }: Position) -> Result<(), String> {
        match *self.chains.entry(index).or_insert(chain) == chain {
            true => Ok(()),
            false => Err(format!("another state than was seen before at entry {index}")),
        }
    }

    /// Checks that `state` has the writes in `due`, no write twice, and none that was refused.
    pub(crate) fn check(&mut self, state: &Ledger, due: &BTreeSet<u64>) -> Result<(), String> {
        let lacking: Vec<_> = due.difference(&state.names).collect();
        if let Some(first) = lacking.first() {
            return Err(format!("lost {} acknowledged writes, the first of them {first}", lacking.len()));
        }
        if let Some(name) = state.twice {
            return Err(format!("applied the write {name} twice"));
        }
        if let Some(name) = self.refused.intersection(&state.names).next() {
            return Err(format!("applied the write {name}, which was refused"));
        }
        self.compare(state.position)
    }
}
