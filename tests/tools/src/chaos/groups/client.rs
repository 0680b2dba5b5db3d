//! The client of `graph`: load, checks and final reads. Each runs as a process in the network of the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use openraft_test_support::http::{self, Response};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Keys;
use crate::chaos::clock_ns;
use crate::chaos::verdict::value_name;
use crate::history::{self, Op, Operation, Outcome};

/// How long a node may be silent in a check. The check is then made again.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// How long it may be silent in other requests that are no load.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What `chaos` does in the network of the clients, on behalf of a run with groups.
#[derive(Debug, clap::Subcommand)]
pub enum Task {
    /// Writes and reads.
    #[command(hide = true)]
    Bench(Bench),
    /// Fails unless a node serves all groups that are planned for it.
    #[command(hide = true)]
    Check {
        /// The id of the node.
        id: u64,
        /// Its address.
        address: String,
    },
    /// Fails if the plan has a node that is no member.
    #[command(hide = true)]
    Rebalance {
        /// The address of a member.
        address: String,
        /// The ids of all members.
        members: Vec<u64>,
    },
    /// Prints the keys of the groups that a node has, as its own replicas have them.
    #[command(hide = true)]
    Export {
        /// The keys of the run.
        #[command(flatten)]
        keys: Keys,
        /// The address of the node.
        address: String,
    },
}

/// The options of the load. They mean what they mean for `raft-kv bench`.
#[derive(Debug, clap::Args)]
pub struct Bench {
    #[command(flatten)]
    keys: Keys,
    #[arg(long, value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    #[arg(long)]
    clients: u64,
    #[arg(long)]
    rest_ms: u64,
    #[arg(long)]
    timeout_ms: u64,
    #[arg(long)]
    seconds: u64,
    #[arg(long, default_value_t = 0)]
    seed: u64,
    #[arg(long)]
    value_size: usize,
    /// Without a history, it only writes, and to another property. So it does not disturb one with a history.
    #[arg(long)]
    history: Option<PathBuf>,
}

/// A partition, as a node sees it.
#[derive(Debug, Deserialize)]
struct Partition {
    partition: u64,
    planned: BTreeSet<u64>,
}

/// A node's replica of a group.
#[derive(Debug, Deserialize)]
struct Replica {
    group: u64,
    role: String,
    voters: BTreeSet<u64>,
    #[serde(default)]
    waiting_for: String,
}

impl Task {
    /// Carries it out, and prints its result.
    ///
    /// # Errors
    /// Why it has failed.
    pub fn run(&self) -> Result<(), String> {
        match self {
            Self::Bench(bench) => bench.run(),
            Self::Check { id, address } => check(*id, address),
            Self::Rebalance { address, members } => {
                let plan: BTreeMap<u64, Vec<u64>> = ask(address, "POST", "/graph/v1/rebalance", "", TIMEOUT)?;
                let fits = plan.values().flatten().all(|id| members.contains(id));
                if fits { Ok(()) } else { Err(format!("the plan has a node that is no member: {plan:?}")) }
            }
            Self::Export { keys, address } => export(*keys, address),
        }
    }
}

fn check(id: u64, address: &str) -> Result<(), String> {
    // A node that is ready has the present plan.
    let ready = send(address, "GET", "/node/v1/ready", "", CHECK_TIMEOUT).map_err(|e| e.to_string())?;
    if ready.status != 200 {
        return Err(ready.text());
    }
    let plan: Vec<Partition> = ask(address, "GET", "/graph/v1/partitions", "", CHECK_TIMEOUT)?;
    let replicas: Vec<Replica> = ask(address, "GET", "/node/v1/groups", "", CHECK_TIMEOUT)?;
    check_replicas(id, &plan, &replicas)?;
    replicas
        .iter()
        .try_for_each(|found| query(address, found.group, &json!("Count"), CHECK_TIMEOUT).map(drop))
}

/// Checks that node `id` has exactly the replicas of the plan, with the voters of the plan.
fn check_replicas(id: u64, plan: &[Partition], replicas: &[Replica]) -> Result<(), String> {
    if let Some(Replica { group, role, waiting_for, .. }) =
        replicas.iter().find(|r| !r.waiting_for.is_empty())
    {
        return Err(format!("in group {group}, it is {role}: {waiting_for}"));
    }
    for Partition { partition, planned } in plan {
        match (replicas.iter().find(|replica| replica.group == *partition), planned.contains(&id)) {
            (None, false) => {}
            (Some(replica), true) if replica.voters == *planned => {}
            (found, _) => {
                return Err(format!("group {partition} is planned on {planned:?}, and it has {found:?}"));
            }
        }
    }
    if plan.is_empty() { Err("the groups are not planned yet".to_owned()) } else { Ok(()) }
}

fn export(keys: Keys, address: &str) -> Result<(), String> {
    let replicas: Vec<Replica> = ask(address, "GET", "/node/v1/groups", "", TIMEOUT)?;
    for (group, key) in keys.names() {
        if replicas.iter().any(|replica| replica.group == group) {
            let answer = query(address, group, &json!({ "Properties": { "vertex": key } }), TIMEOUT)?;
            match answer["Properties"]["value"].as_str() {
                Some(value) => println!("{key}\t{value}"),
                None => println!("{key}"),
            }
        }
    }
    Ok(())
}

/// A linearizable read on the route that the nodes use among themselves. Only there is it certain that the
/// node's own replica answers.
fn query(address: &str, group: u64, query: &Value, timeout: Duration) -> Result<Value, String> {
    let body = json!({ "Ask": { "query": query, "stale": false } }).to_string();
    ask(address, "POST", &format!("/graph/v1/partitions/{group}"), &body, timeout)
}

fn ask<T: DeserializeOwned>(
    address: &str,
    method: &str,
    path: &str,
    body: &str,
    timeout: Duration,
) -> Result<T, String> {
    let answer = send(address, method, path, body, timeout).map_err(|e| format!("{path}: {e}"))?;
    let understood = serde_json::from_slice(&answer.body).ok().filter(|_| answer.status == 200);
    understood.ok_or_else(|| format!("{path}: {} {}", answer.status, answer.text()))
}

fn send(address: &str, method: &str, path: &str, body: &str, timeout: Duration) -> io::Result<Response> {
    let request = http::encode(address, method, path, &["content-type: application/json"], body.as_bytes());
    http::exchange(address, &request, timeout)
}

impl Bench {
    fn run(&self) -> Result<(), String> {
        let (keys, end) = (&self.keys.names(), Instant::now() + Duration::from_secs(self.seconds));
        let writes = &AtomicUsize::new(0);
        let operations: Vec<Operation> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..self.clients)
                .map(|client| scope.spawn(move || self.work(client, keys, writes, end)))
                .collect();
            clients.into_iter().flat_map(|client| client.join().expect("a client does not panic")).collect()
        });
        if let Some(path) = &self.history {
            let written = File::create(path).map(BufWriter::new).and_then(|mut file| {
                history::write_lines(&mut file, &operations)?;
                file.flush()
            });
            written.map_err(|e| format!("{} cannot be written: {e}", path.display()))?;
        }
        let ok = operations.iter().filter(|operation| operation.outcome == Outcome::Ok).count();
        println!("{}", json!({ "operations": operations.len(), "ok": ok }));
        if ok > 0 { Ok(()) } else { Err("no operation was answered".to_owned()) }
    }

    /// One client: an operation after the other, and half of them writes. `writes` counts those of all clients.
    fn work(
        &self,
        client: u64,
        keys: &[(u64, String)],
        writes: &AtomicUsize,
        end: Instant,
    ) -> Vec<Operation> {
        let mut rng = SmallRng::seed_from_u64(self.seed.wrapping_add(client));
        let mut operations = Vec::new();
        while Instant::now() < end {
            let op = if self.history.is_none() || rng.random_range(0..2) == 0 { Op::Put } else { Op::Get };
            // Writes go to the groups in turn, so that none is long without one by chance.
            let groups = self.keys.groups as usize;
            let turn = if op == Op::Put {
                writes.fetch_add(1, Ordering::Relaxed)
            } else {
                rng.random_range(0..groups)
            };
            let of_group: Vec<_> = keys.iter().skip(turn % groups).step_by(groups).collect();
            let key = of_group[rng.random_range(0..of_group.len())].1.clone();
            let value = (op == Op::Put).then(|| format!("c{client}-{}", operations.len()));
            let call_ns = clock_ns();
            let (outcome, read) = judge(op, self.request(client, &key, value.as_deref()));
            let return_ns = (outcome != Outcome::Unknown).then(clock_ns);
            operations.push(Operation {
                client,
                op,
                key,
                value,
                expect: None,
                call_ns,
                return_ns,
                outcome,
                read,
            });
            std::thread::sleep(Duration::from_millis(self.rest_ms));
        }
        operations
    }

    /// Writes `value`, or reads. Each client begins at a node of its own, and goes on to the next one only if
    /// nobody listens. So a node that is cut off is still asked, and no write is sent twice.
    fn request(&self, client: u64, key: &str, value: Option<&str>) -> Option<io::Result<Response>> {
        let property = if self.history.is_some() { "value" } else { "ballast" };
        let (method, body) = match value {
            Some(name) => ("PUT", json!({ property: format!("{name:.<0$}", self.value_size) }).to_string()),
            None => ("GET", String::new()),
        };
        let (path, timeout) =
            (format!("/graph/v1/properties?vertex={key}"), Duration::from_millis(self.timeout_ms));
        let nodes = self.endpoints.iter().cycle().skip(client as usize).take(self.endpoints.len());
        let mut answers = nodes.map(|node| send(node, method, &path, &body, timeout));
        answers.find(|answer| !answer.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused))
    }
}

/// The outcome of an operation, and what it has read. `answer` is `None` if no node has taken the request.
fn judge(op: Op, answer: Option<io::Result<Response>>) -> (Outcome, Option<String>) {
    let Some(answer) = answer else { return (Outcome::Fail, None) };
    let answer = answer.ok();
    outcome(op, answer.as_ref().map(|answer| (answer.status, &answer.body[..])))
}

/// The same for a request that was sent, by the status and the body of its answer, if one came.
fn outcome(op: Op, answer: Option<(u16, &[u8])>) -> (Outcome, Option<String>) {
    match (op, answer) {
        (Op::Get, Some((200, body))) => match serde_json::from_slice::<Value>(body) {
            Ok(properties) => (Outcome::Ok, properties["value"].as_str().map(value_name)),
            // Nobody has written this, so the checker shows it.
            Err(_) => (Outcome::Ok, Some(String::from_utf8_lossy(body).into_owned())),
        },
        (Op::Get, Some((404, _))) | (_, Some((200, _))) => (Outcome::Ok, None),
        (Op::Get, _) => (Outcome::Fail, None),
        // No error of `graph` promises that nothing was written.
        _ => (Outcome::Unknown, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::load::VALUE_BYTES;

    #[test]
    fn a_write_that_was_sent_and_not_acknowledged_is_unknown_and_such_a_read_has_failed() {
        for answer in [None, Some((503, &b"no leader"[..])), Some((500, b""))] {
            assert_eq!(outcome(Op::Put, answer), (Outcome::Unknown, None));
            assert_eq!(outcome(Op::Get, answer), (Outcome::Fail, None));
        }
        assert_eq!(outcome(Op::Put, Some((200, b"null"))), (Outcome::Ok, None));
        assert_eq!(judge(Op::Put, None), (Outcome::Fail, None));
    }

    #[test]
    fn a_read_finds_the_name_of_a_value_or_that_there_is_none() {
        let whole = json!({ "value": format!("{:.<VALUE_BYTES$}", "c3-17") }).to_string();
        for (status, body, read) in [
            (200, whole.as_str(), Some("c3-17")),
            (200, r#"{"ballast":"x"}"#, None),
            (200, "{cut", Some("{cut")),
            (404, "there is no vertex", None),
        ] {
            let expected = (Outcome::Ok, read.map(str::to_owned));
            assert_eq!(outcome(Op::Get, Some((status, body.as_bytes()))), expected);
        }
    }

    #[test]
    fn a_node_has_its_groups_when_replicas_and_voters_are_as_planned() {
        let plan = [(1, [1, 2, 3]), (2, [2, 3, 4])];
        let plan = plan.map(|(partition, planned)| Partition { partition, planned: planned.into() });
        let replica = |group, voters: &[u64], waiting_for: &str| Replica {
            group,
            role: "follower".to_owned(),
            voters: voters.iter().copied().collect(),
            waiting_for: waiting_for.to_owned(),
        };
        assert_eq!(check_replicas(1, &plan, &[replica(1, &[1, 2, 3], "")]), Ok(()));
        assert!(check_replicas(1, &[], &[]).is_err());
        for (replicas, words) in [
            (vec![], "group 1 is planned"),
            (vec![replica(1, &[2, 3], "")], "group 1 is planned"),
            (vec![replica(1, &[1, 2, 3], ""), replica(2, &[1, 2, 3, 4], "")], "group 2 is planned"),
            (vec![replica(1, &[1, 2, 3], "replace it")], "replace it"),
        ] {
            let reason = check_replicas(1, &plan, &replicas).unwrap_err();
            assert!(reason.contains(words), "{reason}");
        }
    }
}
