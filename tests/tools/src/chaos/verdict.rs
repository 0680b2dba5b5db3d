//! The checks after a run: the history is linearizable, every node has all acknowledged writes, and no node
//! has logged an unexpected error.

use std::collections::{BTreeMap, BTreeSet};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use super::clock_ns;
use super::cluster::Cluster;
use super::load::VALUE_BYTES;
use crate::history::{self, Op, Operation, Outcome};

/// The distance between the client numbers of two histories. The final reads get numbers above all of them.
const CLIENTS_APART: u64 = 1_000_000;

/// Reads the histories of several loads into one. They share no keys.
///
/// # Errors
/// If one cannot be read.
pub fn read_histories(paths: &[PathBuf]) -> Result<Vec<Operation>, String> {
    let mut all = Vec::new();
    for (index, path) in (0..).zip(paths) {
        let failed = |e: &dyn std::fmt::Display| format!("{} cannot be read: {e}", path.display());
        let file = std::fs::File::open(path).map_err(|e| failed(&e))?;
        let operations = history::read_lines(BufReader::new(file)).map_err(|e| failed(&e))?;
        all.extend(operations.into_iter().map(|mut operation| {
            operation.client += index * CLIENTS_APART;
            operation
        }));
    }
    Ok(all)
}

/// Reads all keys of `operations` on node `id`, as one read each. The node has caught up with all that was
/// acknowledged before. With groups, it reads only the keys of those that the node has.
///
/// # Errors
/// If the node does not return the keys.
pub fn final_reads(
    cluster: &Cluster,
    id: u64,
    operations: &[Operation],
    dir: &Path,
) -> Result<Vec<Operation>, String> {
    let call_ns = clock_ns();
    let export = cluster.export(id, &dir.join(format!("export-{id}.txt")))?;
    let return_ns = Some(clock_ns());
    let held: BTreeMap<&str, &str> = export.lines().filter_map(|line| line.split_once('\t')).collect();
    let keys: BTreeSet<&str> = match cluster.groups() {
        Some(_) => export.lines().filter_map(|line| line.split('\t').next()).collect(),
        None => operations.iter().map(|operation| operation.key.as_str()).collect(),
    };
    Ok(keys
        .into_iter()
        .map(|key| Operation {
            client: 1_000 * CLIENTS_APART + id,
            op: Op::Get,
            key: key.to_owned(),
            value: None,
            expect: None,
            call_ns,
            return_ns,
            outcome: Outcome::Ok,
            read: held.get(key).map(|value| value_name(value)),
        })
        .collect())
}

/// A value of [`VALUE_BYTES`] without its padding. A truncated or damaged value is returned unchanged.
pub(super) fn value_name(value: &str) -> String {
    let name = value.trim_end_matches('.');
    if value.len() == VALUE_BYTES && !name.contains('.') { name.to_owned() } else { value.to_owned() }
}

/// Describes the acknowledged writes that are certainly lost: a final read found no value, or a value that
/// such a write had overwritten. This check is weaker than linearizability, but independent of its checker.
pub fn lost_writes(operations: &[Operation], finals: &[Operation]) -> Vec<String> {
    let is_write = |operation: &&Operation| matches!(operation.op, Op::Put | Op::Cas);
    // For each value, when its write was certainly over; for each key, the acknowledged write that began
    // last.
    let mut over: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let mut latest: BTreeMap<&str, &Operation> = BTreeMap::new();
    for write in operations.iter().filter(is_write) {
        if let (Outcome::Ok, Some(return_ns), Some(value)) = (write.outcome, write.return_ns, &write.value) {
            over.insert((&write.key, value), return_ns);
            let slot = latest.entry(&write.key).or_insert(write);
            if slot.call_ns < write.call_ns {
                *slot = write;
            }
        }
    }
    let mut lost = Vec::new();
    for read in finals {
        let Some(write) = latest.get(read.key.as_str()) else { continue };
        let gone = match &read.read {
            None => true,
            Some(value) => over.get(&(&read.key, value)).is_some_and(|over| *over < write.call_ns),
        };
        if gone {
            lost.push(format!(
                "key {}: {:?} was acknowledged and is not there; node {} has {:?}",
                read.key,
                write.value.as_deref().unwrap_or_default(),
                read.client % CLIENTS_APART,
                read.read
            ));
        }
    }
    lost
}

/// The error of a joining node that was refused, perhaps by a member with an outdated membership. The run
/// mentions this, and starts the node again.
const REFUSED: &str = "the node cannot become a member of its cluster";

/// The unexpected errors in a node's log. Those that contain one of `expected` are allowed.
pub fn log_defects(log: &str, expected: &[&str]) -> Vec<String> {
    let panicked = |line: &&str| line.contains(" panicked at ");
    let expected = |line: &str| line.contains(REFUSED) || expected.iter().any(|words| line.contains(words));
    let error = |line: &&str| line.contains(" ERROR ") && !expected(line);
    log.lines().filter(|line| panicked(line) || error(line)).map(str::to_owned).collect()
}

/// The errors in a node's log that contain one of `words`. A panic is never among them.
pub(super) fn errors_with(log: &str, words: &[&str]) -> Vec<String> {
    let others = log_defects(log, words);
    log_defects(log, &[]).into_iter().filter(|line| !others.contains(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(op: Op, value: Option<&str>, call_ns: u64, return_ns: Option<u64>) -> Operation {
        Operation {
            client: 1,
            op,
            key: "k".to_owned(),
            value: value.map(str::to_owned),
            expect: None,
            call_ns,
            return_ns,
            outcome: if return_ns.is_some() { Outcome::Ok } else { Outcome::Unknown },
            read: None,
        }
    }

    fn found(value: Option<&str>) -> Vec<Operation> {
        let read = operation(Op::Get, None, 100, Some(101));
        vec![Operation { read: value.map(str::to_owned), ..read }]
    }

    #[test]
    fn a_write_is_lost_if_what_is_there_was_certainly_overwritten_by_it() {
        let writes = [
            operation(Op::Put, Some("a"), 1, Some(2)),
            operation(Op::Put, Some("b"), 3, Some(6)),
            operation(Op::Cas, Some("c"), 5, Some(7)),
            operation(Op::Put, Some("d"), 1, None),
        ];
        // These may be the final value: they are concurrent with the last acknowledged write, or their
        // outcome is unknown.
        for there in ["b", "c", "d"] {
            assert_eq!(lost_writes(&writes, &found(Some(there))), [""; 0], "{there}");
        }
        assert_eq!(lost_writes(&writes, &found(Some("a"))).len(), 1);
        assert_eq!(lost_writes(&writes, &found(None)).len(), 1);
        assert_eq!(lost_writes(&writes[3..], &found(None)), [""; 0]);
    }

    #[test]
    fn the_log_of_a_node_that_was_full_may_say_so_and_nothing_else() {
        let log = "t  INFO m: leads\nt ERROR m: No space left on device (os error 28)\nt ERROR m: other\n\
                   thread 'x' panicked at src/a.rs:1:1:\n";
        assert_eq!(log_defects(log, &["No space left on device"]).len(), 2);
        assert_eq!(log_defects(log, &[]).len(), 3);
    }

    #[test]
    fn only_errors_with_the_words_are_excused_and_never_a_panic() {
        let log =
            "t  WARN m: damaged\nt ERROR m: damaged\nt ERROR m: other\nthread 'x' panicked at damaged.rs\n";
        assert_eq!(errors_with(log, &["damaged"]), ["t ERROR m: damaged"]);
    }

    #[test]
    fn a_value_that_was_cut_is_not_taken_for_a_whole_one() {
        let whole = format!("c3-17{}", ".".repeat(VALUE_BYTES - 5));
        assert_eq!(value_name(&whole), "c3-17");
        assert_eq!(value_name(&whole[..50]), whole[..50]);
    }
}
