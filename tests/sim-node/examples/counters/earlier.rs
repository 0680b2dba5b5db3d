//! Counters in memory, in the groups of a plan, as an author has written them for release 0.3.0. The stage `upgrade-slots` builds this
//! file alone, with that release.
//!
//! - `serve ID DIRECTORY ADDRESS…` runs a node.
//! - `load FILE ADDRESS…` counts until `FILE` exists. It adds a line to `FILE.rounds` each time that it has used every counter. It fails if a
//!   write is lost, doubled or refused, or if `applied_beyond` does not return after one.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// Real processes keep real time.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::time::Duration;

use openraft_node::{App, Client, Consistency, GroupPlan, LogId, Node, WriteError};
use serde::{Deserialize, Serialize};

/// Each snapshot begins with this.
pub(crate) const MAGIC: &[u8] = b"counters\n";
const WRITERS: usize = 8;
const COUNTERS_OF_A_WRITER: usize = 8;
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Counters(pub(crate) BTreeMap<String, u64>);

impl App for Counters {
    /// Adds one to the counter with this name.
    type Command = String;
    type Reply = u64;
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, _: LogId<u64>, name: &String) -> u64 {
        *self.0.entry(name.clone()).and_modify(|count| *count += 1).or_insert(1)
    }

    fn query(&self, name: String) -> u64 {
        self.0.get(&name).copied().unwrap_or(0)
    }

    fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(MAGIC)?;
        self.0.iter().try_for_each(|(name, count)| writeln!(out, "{name} {count}"))
    }

    fn restore(input: &mut dyn Read) -> io::Result<Self> {
        let parse = |line: &str| {
            line.split_once(' ').and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)))
        };
        let counts: Option<_> = io::read_to_string(input)?.lines().skip(1).map(parse).collect();
        counts.map(Self).ok_or_else(|| io::Error::other("a line is no counter"))
    }
}

pub(crate) fn plan() -> GroupPlan {
    GroupPlan::new(2, 3)
}

/// What the only writer of a counter knows.
#[derive(Default)]
struct Known {
    least: u64,
    /// How many writes may still take effect.
    in_doubt: u64,
    /// The number that its watcher has got last.
    watched: u64,
}

impl Known {
    fn see(&mut self, name: &str, count: u64) {
        let allowed = self.least..=self.least + self.in_doubt;
        assert!(allowed.contains(&count), "{name} is {count}, and not one of {allowed:?}");
        (self.least, self.in_doubt) = (count, allowed.end() - count);
    }

    async fn count(&mut self, client: &Client<Counters>, name: &str) {
        let client = client.key(name);
        match client.write(name.to_owned()).await {
            Ok(count) => {
                self.least += 1;
                self.see(name, count);
                let told = tokio::time::timeout(PATIENCE, client.applied_beyond(self.watched)).await;
                self.watched =
                    told.unwrap_or_else(|_| panic!("the watcher of {name} misses a write")).unwrap();
            }
            Err(WriteError::OutcomeUnknown { reason }) => {
                println!("a write to {name} stays in doubt: {reason}");
                self.in_doubt += 1;
            }
            Err(error) => panic!("a write to {name}: {error}"),
        }
        self.see(name, client.read(name.to_owned(), Consistency::Linearizable).await.unwrap());
    }
}

async fn load(file: &str, nodes: &[String]) {
    let client = Client::<Counters>::connect(nodes).within(PATIENCE);
    let mut writers: Vec<[Known; COUNTERS_OF_A_WRITER]> = (0..WRITERS).map(|_| Default::default()).collect();
    let mut rounds = std::fs::File::create(format!("{file}.rounds")).unwrap();
    while !std::fs::exists(file).unwrap() {
        let round = |(writer, mut own): (usize, [Known; COUNTERS_OF_A_WRITER])| {
            let client = client.clone();
            tokio::spawn(async move {
                for (number, known) in own.iter_mut().enumerate() {
                    known.count(&client, &format!("counter-{writer}-{number}")).await;
                }
                own
            })
        };
        for task in std::mem::take(&mut writers).into_iter().enumerate().map(round).collect::<Vec<_>>() {
            writers.push(task.await.unwrap());
        }
        writeln!(rounds, "{}", writers.iter().flatten().map(|known| known.least).sum::<u64>()).unwrap();
    }
}

#[tokio::main]
async fn main() {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [what, id, dir, all @ ..] if what == "serve" => {
            let builder = Node::<Counters>::builder(id.parse().unwrap(), dir).plan(plan()).serve_clients();
            let builder = builder.config(|config| config.snapshot_every_entries = Some(100));
            panic!("{}", builder.cluster((1u64..).zip(all)).start().await.unwrap().stopped().await);
        }
        [what, file, nodes @ ..] if what == "load" => load(file, nodes).await,
        other => panic!("{other:?}"),
    }
}
