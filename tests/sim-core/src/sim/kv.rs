//! The built-in workload: clients write, compare-and-set and read a few keys.

use std::collections::BTreeMap;
use std::fmt;

use openraft_adapters::memory::{MemApp, MemSnapshots, MemStateMachine, MemStateReader};
use openraft_adapters::{LogIdOf, RaftStateMachine};
use rand::Rng;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};

use crate::history;

use super::disk::hash_of;
use super::run::{Failure, Options, Report};
use super::subject::{Operation, Outcome, Request, Subject};

openraft_adapters::declare_raft_types!(
    /// The types of the built-in workload.
    pub Types: D = Change, R = Reply
);

/// A change of one key. Values are unique in a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The key.
    pub key: String,
    /// What is done to the key.
    pub action: Action,
    /// The client's id and a counter, so that no two changes are equal.
    pub name: (u64, u64),
    /// Bytes that have no effect but to use memory, so that nodes run short of it.
    pub ballast: Ballast,
}

/// Bytes without a meaning.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballast(Vec<u8>);

impl fmt::Debug for Ballast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// What is done to a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Stores this value.
    Put(String),
    /// Stores `value` if the key holds `expect`. `None` stands for an absent key.
    CompareAndSet {
        /// The expected value.
        expect: Option<String>,
        /// The new value.
        value: String,
    },
}

/// The reply to a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The key was changed.
    Done,
    /// The key was not changed: it held this value, which was not the expected one.
    Mismatch(Option<String>),
}

/// The state: all keys with their values.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Keys(BTreeMap<String, String>);

impl MemApp<Types> for Keys {
    fn apply(&mut self, _: LogIdOf<Types>, change: &Change) -> Reply {
        match &change.action {
            Action::Put(value) => drop(self.0.insert(change.key.clone(), value.clone())),
            Action::CompareAndSet { expect, value } => {
                let found = self.0.get(&change.key);
                if found != expect.as_ref() {
                    return Reply::Mismatch(found.cloned());
                }
                self.0.insert(change.key.clone(), value.clone());
            }
        }
        Reply::Done
    }

    fn state_hash(&self) -> Option<u64> {
        Some(hash_of(&self.0))
    }
}

/// The built-in workload. Its check: the history of each key must be linearizable.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kv;

/// Simulates one cluster of [`Kv`], as [`run`](super::run) does. This function is not generic, so that the
/// simulator is compiled here once, and not again in every program that calls it.
///
/// # Errors
/// The first violation.
pub fn run(options: &Options) -> Result<Report, Box<Failure>> {
    super::run(options, Kv)
}

/// [`shrink`](super::shrink()) for this subject, with the optimized code of [`run`].
pub fn shrink(options: &Options, failure: Box<Failure>) -> (Options, Box<Failure>) {
    super::shrink::shrink_by(options, failure, &|options| run(options).err())
}

/// What a client remembers.
#[derive(Debug)]
pub struct Client {
    id: u64,
    next: u64,
    /// The last known value of each key. A compare-and-set expects it.
    seen: BTreeMap<String, Option<String>>,
}

/// The number of keys. It is small, so that clients often use the same key.
const KEYS: u32 = 4;

/// Proposals with more bytes than this would not fit into the small memory budgets of some clusters.
const BALLAST_MAX: usize = 1_500;
/// Proposals of these sizes need more time on a slow line than the shortest timeout.
const HEAVY: std::ops::Range<usize> = 20_000..80_000;

impl Subject for Kv {
    type Types = Types;
    type Proposal = Change;
    type Reply = Reply;
    type Query = String;
    type Answer = Option<String>;
    type Disk = MemSnapshots<Types>;
    type View = MemStateReader<Types, Keys>;
    type Client = Client;

    fn open(&self, disk: &Self::Disk) -> (Box<dyn RaftStateMachine<Types>>, Self::View) {
        let machine = MemStateMachine::<Types, Keys>::open(disk.clone()).keeping_sessions();
        let view = machine.reader();
        (Box::new(machine), view)
    }

    fn damage_snapshot(&self, disk: &Self::Disk) -> bool {
        disk.rot()
    }

    fn client(&self, id: u64) -> Client {
        Client { id, next: 0, seen: BTreeMap::new() }
    }

    fn next(&self, client: &mut Client, rng: &mut SmallRng) -> Request<Self> {
        let key = format!("k{}", rng.random_range(0..KEYS));
        client.next += 1;
        let value = format!("c{}-{}", client.id, client.next);
        let action = match rng.random_range(0..20) {
            0..7 => return Request::Read(key),
            7..14 => Action::Put(value),
            _ => {
                let expect = client.seen.get(&key).cloned().flatten();
                Action::CompareAndSet { expect, value }
            }
        };
        let ballast = match rng.random_range(0..100) {
            0 => rng.random_range(HEAVY),
            1..25 => rng.random_range(0..BALLAST_MAX),
            _ => 0,
        };
        Request::Write(Change {
            key,
            action,
            name: (client.id, client.next),
            ballast: Ballast(vec![0; ballast]),
        })
    }

    fn read(&self, view: &Self::View, key: &String) -> Option<String> {
        view.with(|keys| keys.0.get(key).cloned())
    }

    fn learn(&self, client: &mut Client, request: &Request<Self>, outcome: &Outcome<Self>) {
        let (key, seen) = match (request, outcome) {
            (Request::Read(key), Outcome::Read(answer)) => (key, answer.clone()),
            (Request::Write(change), Outcome::Written(reply)) => {
                let holds = match (reply, &change.action) {
                    (Reply::Mismatch(found), _) => found.clone(),
                    (Reply::Done, Action::Put(value) | Action::CompareAndSet { value, .. }) => {
                        Some(value.clone())
                    }
                };
                (&change.key, holds)
            }
            _ => return,
        };
        client.seen.insert(key.clone(), seen);
    }

    fn judge(&self, history: &[Operation<Self>]) -> Result<(), String> {
        let operations: Vec<history::Operation> = history.iter().map(recorded).collect();
        match history::check(&operations) {
            Ok(summary) if summary.is_decided() => Ok(()),
            Ok(summary) => Err(format!("whether the history is linearizable is not decided: {summary}")),
            Err(violation) => Err(format!("the history is not linearizable: {violation}")),
        }
    }
}

/// The operation as the checker of histories needs it.
fn recorded(operation: &Operation<Kv>) -> history::Operation {
    let (op, key, value, expect) = match &operation.request {
        Request::Read(key) => (history::Op::Get, key, None, None),
        Request::Write(Change { key, action: Action::Put(value), .. }) => {
            (history::Op::Put, key, Some(value.clone()), None)
        }
        // It changed nothing and returned the value, so it counts as a read.
        Request::Write(Change { key, .. })
            if matches!(operation.outcome, Outcome::Written(Reply::Mismatch(_))) =>
        {
            (history::Op::Get, key, None, None)
        }
        Request::Write(Change { key, action: Action::CompareAndSet { expect, value }, .. }) => {
            (history::Op::Cas, key, Some(value.clone()), expect.clone())
        }
    };
    let (outcome, read) = match &operation.outcome {
        Outcome::Written(Reply::Done) => (history::Outcome::Ok, None),
        Outcome::Written(Reply::Mismatch(found)) => (history::Outcome::Ok, found.clone()),
        Outcome::Read(found) => (history::Outcome::Ok, found.clone()),
        Outcome::Failed => (history::Outcome::Fail, None),
        Outcome::Unknown => (history::Outcome::Unknown, None),
    };
    history::Operation {
        client: operation.client,
        op,
        key: key.clone(),
        value,
        expect,
        call_ns: operation.called,
        return_ns: (outcome != history::Outcome::Unknown).then_some(operation.returned),
        outcome,
        read,
    }
}
