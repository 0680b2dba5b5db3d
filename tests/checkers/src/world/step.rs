//! All that can happen to a world, as data. A search takes steps, and prints them as commands of a script.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft_engine::MembershipChange;

use super::World;
use super::entry::Address;

/// A step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Delivers this message of [`World::messages`].
    Deliver(usize),
    /// Loses this message.
    Lose(usize),
    /// Repeats this message.
    Repeat(usize),
    /// Completes this many writes of a node's disk.
    Flush(u64, usize),
    /// Lets the state machine of a node do its next piece of work.
    Work(u64),
    /// Lets the next deadline of a node expire.
    Fire(u64),
    /// Lets the next deadline of a node's engine expire, and none of its replication tasks.
    Due(u64),
    /// Advances the clock of a node that does nothing meanwhile.
    Sleep(u64, Duration),
    /// Ends the pause after a failure: the first node replicates to the second one again.
    Retry(u64, u64),
    /// Crashes a node. This many of its unflushed writes survive.
    Crash(u64, usize),
    /// Restarts a node.
    Restart(u64),
    /// Makes the first node give up all that is under way to the second one.
    GiveUp(u64, u64),
    /// Writes a text on a node.
    Propose(u64, String),
    /// Reads from a node.
    Read(u64, String),
    /// Asks a node to hand over.
    Transfer(u64, Option<u64>),
    /// Asks a node to build a snapshot.
    Snapshot(u64),
    /// Asks a node to change the membership.
    Change(u64, MembershipChange<u64, Address>),
    /// Asks a node to campaign.
    SeekElection(u64),
    /// Tells a node that its leader may have failed.
    Doubt(u64),
}

impl World {
    /// Takes a step. A step that is not possible changes nothing.
    pub fn take(&mut self, step: &Step) {
        match step {
            Step::Deliver(at) | Step::Lose(at) | Step::Repeat(at) if *at >= self.network.len() => {}
            Step::Deliver(at) => drop(self.deliver(*at)),
            Step::Lose(at) => drop(self.lose(*at)),
            Step::Repeat(at) => drop(self.repeat(*at)),
            Step::Flush(id, count) => _ = self.flush(*id, *count),
            Step::Work(id) => _ = self.work(*id),
            Step::Fire(id) => _ = self.fire(*id),
            Step::Due(id) => _ = self.due(*id),
            Step::Sleep(id, time) => self.sleep(*id, *time),
            Step::Retry(from, to) => _ = self.retry(*from, *to),
            Step::Crash(id, kept) => self.crash(*id, *kept),
            Step::Restart(id) => _ = self.restart(*id),
            Step::GiveUp(from, to) => _ = self.give_up(*from, *to),
            Step::Propose(id, text) => _ = self.propose(*id, std::slice::from_ref(text)),
            Step::Read(id, name) => self.read(*id, name),
            Step::Transfer(id, to) => self.transfer(*id, *to),
            Step::Snapshot(id) => _ = self.snapshot(*id),
            Step::Change(id, change) => self.change(*id, change, &[], false),
            Step::SeekElection(id) => _ = self.trigger_elect(*id),
            Step::Doubt(id) => self.doubt_leader(*id),
        }
    }

    /// The command of a script for this step. Call it before the step is taken.
    pub fn words(&self, step: &Step) -> String {
        let message = |at: usize| {
            let Some(envelope) = self.network.get(at) else { return format!("#{}", at + 1) };
            let same = |other: &&Arc<super::Envelope>| {
                (other.from, other.to, other.message.kind())
                    == (envelope.from, envelope.to, envelope.message.kind())
            };
            let place = self.network[..at].iter().filter(same).count() + 1;
            format!("{}->{} {} #{place}", envelope.from, envelope.to, envelope.message.kind())
        };
        match step {
            Step::Deliver(at) => format!("deliver {}", message(*at)),
            Step::Lose(at) => format!("drop {}", message(*at)),
            Step::Repeat(at) => format!("duplicate {}", message(*at)),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Deliver(at) => write!(f, "deliver #{}", at + 1),
            Step::Lose(at) => write!(f, "drop #{}", at + 1),
            Step::Repeat(at) => write!(f, "duplicate #{}", at + 1),
            Step::Flush(id, usize::MAX) => write!(f, "flush {id}"),
            Step::Flush(id, count) => write!(f, "flush {id} {count}"),
            Step::Work(id) => write!(f, "apply {id}"),
            Step::Fire(id) => write!(f, "fire {id}"),
            Step::Due(id) => write!(f, "due {id}"),
            Step::Sleep(id, time) => write!(f, "sleep {id} {}ms", time.as_millis()),
            Step::Retry(from, to) => write!(f, "retry {from}->{to}"),
            Step::Crash(id, kept) => write!(f, "crash {id} keep {kept}"),
            Step::Restart(id) => write!(f, "restart {id}"),
            Step::GiveUp(from, to) => write!(f, "give-up {from}->{to}"),
            Step::Propose(id, text) => write!(f, "propose {id} {text}"),
            Step::Read(id, name) => write!(f, "read {id} {name}"),
            Step::Transfer(id, None) => write!(f, "transfer {id}"),
            Step::Transfer(id, Some(to)) => write!(f, "transfer {id} to {to}"),
            Step::Snapshot(id) => write!(f, "snapshot {id}"),
            Step::Change(id, change) => write!(f, "member {id} {}", in_words(change)),
            Step::SeekElection(id) => write!(f, "seek-election {id}"),
            Step::Doubt(id) => write!(f, "doubt-leader {id}"),
        }
    }
}

/// A membership change as in a script.
fn in_words(change: &MembershipChange<u64, Address>) -> String {
    fn list<'a>(name: &str, ids: impl Iterator<Item = &'a u64>) -> String {
        ids.fold(name.to_owned(), |line, id| format!("{line} {id}"))
    }
    match change {
        MembershipChange::AddLearners(nodes) => {
            let promote = if nodes.values().any(|node| node.promote) { " promote" } else { "" };
            list("add", nodes.keys()) + promote
        }
        MembershipChange::AddVoters(ids) => list("promote", ids.iter()),
        MembershipChange::RemoveVoters(ids) => list("demote", ids.iter()),
        MembershipChange::ReplaceVoters(ids) => list("voters", ids.iter()),
        MembershipChange::RemoveNodes(ids) => list("remove", ids.iter()),
        MembershipChange::ReplaceNodes(nodes) => list("nodes", nodes.keys()),
        MembershipChange::SetNodes(nodes) => {
            let moves: Vec<String> = nodes.iter().map(|(id, node)| format!("move {id} {node}")).collect();
            moves.join(" and ")
        }
        MembershipChange::Batch(changes) => {
            let parts: Vec<String> = changes.iter().map(in_words).collect();
            parts.join(" and ")
        }
    }
}
