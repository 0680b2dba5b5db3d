//! A whole run: a cluster, load on it, faults, healing, judgement and report.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::clock_ns;
use super::cluster::Cluster;
use super::disk::Disk;
use super::fault::Kind;
use super::groups::{self, Groups};
use super::inflict::{Inflicted, Inflictor};
use super::load::{self, Amount, Load};
use super::net::Network;
use super::verdict;
use super::windows::{self, Window};
use crate::history::{self, Operation, Outcome};
use crate::may_leave_out;

/// Nodes that may join besides those that form the cluster.
pub const JOINERS: u64 = 2;

/// How long the members may take to serve after everything is healed, and the cluster to form. Much longer
/// than it takes, because the machine may be busy: only a defect reaches it.
const HEALED_PATIENCE: Duration = Duration::from_secs(180);

/// The last part of a run has no faults. Its length is that of the run divided by this.
const CALM_SHARE: u32 = 8;

/// How large a disk is, in MiB, where disks are limited.
const DISK_MB: u64 = 256;

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The program of the nodes: `raft-kv`, or with groups `graph`.
    pub program: PathBuf,
    /// The groups besides the group 0, if there are to be any.
    pub groups: Option<Groups>,
    /// Where histories, logs and data go.
    pub dir: PathBuf,
    /// How long there is load, in seconds.
    pub seconds: u64,
    /// The seed of the faults.
    pub seed: u64,
    /// How many nodes form the cluster.
    pub nodes: u64,
    /// Whether to run on loopback even where namespaces can be made.
    pub loopback: bool,
    /// The faults that come first. The run fails if one was not injected, unless this machine does not
    /// support it.
    pub required: Vec<Kind>,
    /// The load of each process.
    pub amount: Amount,
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The text of the report.
    pub text: String,
    /// The last line.
    pub last_line: String,
    /// Whether no defect was found.
    pub good: bool,
}

/// What was seen of a cluster under load, on the clock of the histories.
struct Observations {
    begin_ns: u64,
    operations: Vec<Operation>,
    windows: Vec<Window>,
    /// The windows of each group, if there are groups.
    group_windows: BTreeMap<u64, Vec<Window>>,
    faults: Vec<Inflicted>,
    notes: Vec<String>,
}

/// Carries out a run. `interrupted` ends it early, without a verdict.
///
/// # Errors
/// If it cannot be run, or was interrupted.
pub fn run(settings: &Settings, interrupted: &AtomicBool) -> Result<Report, String> {
    let mut text = String::new();
    let begun = Instant::now();
    if settings.groups.is_some() {
        describe_groups(settings, &mut text)?;
    }
    let cluster = prepare(settings, &mut text)?;
    let kinds = kinds_here(&cluster);
    let can_be_made = |kind: &Kind| kinds.iter().any(|(here, _)| here == kind);
    let (required, left_out): (Vec<Kind>, Vec<Kind>) = settings.required.iter().partition(|k| can_be_made(k));
    for kind in left_out {
        may_leave_out(&kind.to_string())?;
        let _ = writeln!(text, "chaos: {kind} is not required: it cannot be made here");
    }
    print!("{text}");
    let founders = cluster.members();
    founders.iter().try_for_each(|id| cluster.start(*id))?;
    let given_up = || interrupted.load(Ordering::Relaxed);
    founders.iter().try_for_each(|id| cluster.wait_ready(*id, HEALED_PATIENCE, &given_up))?;
    println!("chaos: {} nodes serve after {:.1} s", founders.len(), begun.elapsed().as_secs_f64());

    let begin_ns = clock_ns();
    let end = Instant::now() + Duration::from_secs(settings.seconds);
    let loads: Result<Vec<Load>, String> = (0..load::processes(&cluster))
        .map(|index| {
            let seed = settings.seed.wrapping_add(1 << 32).wrapping_mul(index as u64 + 1);
            Load::start(&cluster, &settings.dir, index, settings.amount, settings.seconds, seed)
        })
        .collect();
    let loads = loads?;
    let inflictor = Inflictor::new(&cluster, interrupted);
    inflictor.run(settings.seed, &required, &kinds, end - Duration::from_secs(settings.seconds) / CALM_SHARE);
    let (faults, notes) = inflictor.into_done();
    if interrupted.load(Ordering::Relaxed) {
        return Err("interrupted".to_owned());
    }
    let healed_by = Instant::now() + HEALED_PATIENCE;
    let mut serving = cluster.members();
    serving.retain(|id| {
        let ready = cluster.wait_ready(*id, healed_by.saturating_duration_since(Instant::now()), &given_up);
        ready.map_err(|reason| cluster.defect(format!("after everything was healed, {reason}"))).is_ok()
    });
    let patience =
        end.max(Instant::now()) + Duration::from_millis(settings.amount.timeout_ms) + HEALED_PATIENCE;
    let histories: Result<Vec<PathBuf>, String> =
        loads.into_iter().map(|load| load.finish(&cluster, patience)).collect();
    let operations = verdict::read_histories(&histories?)?;
    let until_ns = begin_ns + settings.seconds * 1_000_000_000;
    let windows = windows::windows(windows::written(&operations), begin_ns, until_ns);
    let of_group = |group| {
        let operations =
            operations.iter().filter(|operation| groups::group_of(&operation.key) == Some(group));
        (group, windows::windows(windows::written(operations), begin_ns, until_ns))
    };
    let group_windows = (1..=cluster.groups().map_or(0, |groups| groups.keys.groups)).map(of_group).collect();
    let mut seen = Observations { begin_ns, operations, windows, group_windows, faults, notes };
    seen.missing(&required).into_iter().for_each(|what| cluster.defect(what));
    let judged = judge(&cluster, &serving, &mut seen.operations, &settings.dir);
    seen.notes.extend(cluster.take_remarks());
    Ok(report(text, settings, &cluster, &seen, &judged, begun.elapsed().as_secs()))
}

impl Observations {
    /// Describes outages that no fault explains, and required faults that were not injected.
    fn missing(&self, required: &[Kind]) -> Vec<String> {
        let outage = |window: &Window| {
            let unexplained_ns = window.unexplained_ns(&self.faults);
            (unexplained_ns > windows::TOLERATED_NS).then(|| {
                format!(
                    "no write was acknowledged for {} ms from {:.1} s on, {} ms of it without a fault",
                    window.ms(),
                    self.seconds_at(window.begin_ns),
                    unexplained_ns / 1_000_000
                )
            })
        };
        let is_made = |kind: &Kind| self.faults.iter().any(|fault| fault.kind == *kind);
        let not_made = required.iter().filter(|kind| !is_made(kind));
        let not_made = not_made.map(|kind| format!("{kind} was required, and none was made"));
        let mut missing: Vec<String> = self.windows.iter().filter_map(outage).chain(not_made).collect();
        for (group, windows) in &self.group_windows {
            // Each acknowledged write begins another window.
            let unwritten = (windows.len() <= 1).then(|| "no write was acknowledged at all".to_owned());
            let found = windows.iter().filter_map(outage).chain(unwritten);
            missing.extend(found.map(|what| format!("in group {group}, {what}")));
        }
        missing
    }

    fn seconds_at(&self, ns: u64) -> f64 {
        ns.saturating_sub(self.begin_ns) as f64 / 1e9
    }
}

/// Adds to `text` what is different with groups.
///
/// # Errors
/// If the settings make no sense with groups.
fn describe_groups(settings: &Settings, text: &mut String) -> Result<(), String> {
    if settings.nodes <= groups::REPLICAS {
        return Err(format!(
            "groups need more than {} nodes, so that their members differ",
            groups::REPLICAS
        ));
    }
    for (kind, reason) in Kind::ALL.iter().filter_map(|(kind, _)| Some((kind, groups::why_left_out(*kind)?)))
    {
        if settings.required.contains(kind) {
            return Err(format!("{kind} cannot be required with groups: {reason}"));
        }
        let _ = writeln!(text, "chaos: left out with groups: {kind}, because {reason}");
    }
    let _ = writeln!(
        text,
        "chaos: left out with groups: compare-and-set and lease reads, which graph does not have\n\
         chaos: \"the leader\" and transfer mean the group 0; graph moves the leaders of the other groups itself"
    );
    Ok(())
}

/// Creates network, disks and nodes, but starts none. Adds to `text` which faults this machine does not
/// support.
fn prepare(settings: &Settings, text: &mut String) -> Result<Cluster, String> {
    let total = settings.nodes + JOINERS;
    let made = if settings.loopback { Err("as was asked".to_owned()) } else { Network::namespaces(total) };
    let network = match made {
        Ok(network) => {
            let _ = writeln!(text, "chaos: every node and the clients in a network namespace of their own");
            network
        }
        Err(reason) => {
            may_leave_out(&format!("all cuts of links ({reason})"))?;
            let _ = writeln!(text, "chaos: on loopback ({reason}); left out: all cuts of links");
            Network::loopback(total)?
        }
    };
    let mut disks = Vec::new();
    let mut unlimited = None;
    for id in 1..=total {
        let root = settings.dir.join(format!("disk-{id}"));
        disks.push(match Disk::limited(&root, DISK_MB) {
            Ok(disk) => disk,
            Err(reason) => {
                unlimited = Some(reason);
                Disk::plain(&root)?
            }
        });
    }
    if let Some(reason) = unlimited {
        may_leave_out(&format!("full disks ({reason})"))?;
        let _ = writeln!(text, "chaos: no disks of limited size ({reason}); left out: full disks");
    }
    // A leader that was cut off steps down only after the longest election timeout, while another node
    // campaigns much earlier. In between, a wrong lease would cause stale reads.
    let elections = ["--lease-reads", "--election-max-ms", "3000"];
    let storage = ["--snapshot-every", "3000", "--snapshot-keep", "300", "--cache-mb", "16"];
    let options = match &settings.groups {
        Some(groups) => groups.node_options(),
        None => elections.into_iter().chain(storage).map(str::to_owned).collect(),
    };
    let _ = writeln!(
        text,
        "chaos: seed {}, {} s, {} nodes and {JOINERS} that may join, {} clients, data in {}",
        settings.seed,
        settings.seconds,
        settings.nodes,
        settings.amount.clients * load::KINDS.len() as u64,
        settings.dir.display()
    );
    let (program, dir) = (settings.program.clone(), settings.dir.clone());
    let mut cluster = Cluster::new(program, network, dir, disks, settings.nodes, options);
    if let Some(groups) = &settings.groups {
        cluster.set_groups(groups.clone());
    }
    Ok(cluster)
}

/// The faults that this machine and this cluster support.
fn kinds_here(cluster: &Cluster) -> Vec<(Kind, u32)> {
    let can_fill = cluster.ids().into_iter().any(|id| cluster.can_fill(id));
    let here =
        |kind: Kind| (cluster.network().can_cut() || !kind.cuts()) && (can_fill || kind != Kind::DiskFull);
    let fits = |kind: Kind| cluster.groups().is_none() || groups::why_left_out(kind).is_none();
    Kind::ALL.into_iter().filter(|(kind, _)| here(*kind) && fits(*kind)).collect()
}

/// The defects that were found, and the verdict on the history.
pub(crate) struct Judgement {
    pub(crate) defects: Vec<String>,
    pub(crate) history: String,
    pub(crate) verdict: &'static str,
}

/// Adds the final reads, on the nodes that are `serving`, to the history while it is judged.
pub(crate) fn judge(
    cluster: &Cluster,
    serving: &BTreeSet<u64>,
    operations: &mut Vec<Operation>,
    dir: &Path,
) -> Judgement {
    let mut finals = Vec::new();
    for id in serving {
        match verdict::final_reads(cluster, *id, operations, dir) {
            Ok(reads) => finals.extend(reads),
            Err(reason) => cluster.defect(format!("node {id} cannot be read in the end: {reason}")),
        }
    }
    // This finds nodes that have exited unexpectedly.
    cluster.check_running();
    let mut defects = cluster.take_defects();
    for id in cluster.ids() {
        let lines = cluster.unexpected_errors(id);
        defects.extend(lines.into_iter().map(|line| format!("the log of node {id}: {line}")));
    }
    defects.extend(verdict::lost_writes(operations, &finals));
    defects.extend(cluster.groups().into_iter().flat_map(|groups| groups.missing_replicas(&finals)));
    let recorded = operations.len();
    operations.extend(finals);
    let checked = history::check(operations);
    operations.truncate(recorded);
    let (history, verdict) = match checked {
        Ok(summary) if summary.is_decided() => (summary.to_string(), "linearizable"),
        Ok(summary) => (format!("{summary}; undecided: {:?}", summary.undecided), "undecided"),
        Err(violation) => (violation.to_string(), "violation"),
    };
    let verdict = if verdict == "linearizable" && !defects.is_empty() { "defects" } else { verdict };
    Judgement { defects, history, verdict }
}

fn report(
    mut text: String,
    settings: &Settings,
    cluster: &Cluster,
    seen: &Observations,
    judged: &Judgement,
    took_s: u64,
) -> Report {
    let Observations { operations, windows, faults, notes, .. } = seen;
    let count = |outcome| operations.iter().filter(|operation| operation.outcome == outcome).count();
    let (ok, fail, unknown) = (count(Outcome::Ok), count(Outcome::Fail), count(Outcome::Unknown));
    let longest = windows.iter().map(Window::ms).max().unwrap_or_default();

    let _ = writeln!(text, "\noperations: {} ({ok} ok, {fail} failed, {unknown} unknown)", operations.len());
    let _ = writeln!(text, "history: {}", judged.history);
    let mut by_kind: BTreeMap<Kind, u64> = BTreeMap::new();
    faults.iter().for_each(|fault| *by_kind.entry(fault.kind).or_default() += 1);
    let by_kind: Vec<String> = by_kind.into_iter().map(|(kind, number)| format!("{kind} {number}")).collect();
    let _ = writeln!(text, "faults: {} ({})", faults.len(), by_kind.join(", "));
    let members: Vec<String> = cluster.members().into_iter().map(|id| id.to_string()).collect();
    let _ = writeln!(text, "members in the end: {}", members.join(", "));
    if let Some(fewest) = seen.group_windows.values().map(|windows| windows.len() - 1).min() {
        let longest = seen.group_windows.values().flatten().map(Window::ms).max().unwrap_or_default();
        let _ = writeln!(
            text,
            "groups: {}, each with at least {fewest} acknowledged writes, and at most {longest} ms without one",
            seen.group_windows.len()
        );
    }
    let long: Vec<&Window> =
        windows.iter().filter(|window| window.end_ns - window.begin_ns > windows::LISTED_NS).collect();
    let _ = writeln!(text, "windows of more than a second without an acknowledged write: {}", long.len());
    for window in long {
        let causes = windows::causes(window, faults);
        let causes: Vec<String> =
            causes.iter().map(|fault| format!("{} of {}", fault.kind, fault.what)).collect();
        let causes = if causes.is_empty() { "no fault".to_owned() } else { causes.join("; ") };
        let _ =
            writeln!(text, "  at {:7.1} s, {:6} ms: {causes}", seen.seconds_at(window.begin_ns), window.ms());
    }
    let _ = writeln!(text, "every fault, from its beginning until those whom it met served again:");
    for fault in faults {
        let (begin, end) = (seen.seconds_at(fault.begin_ns), seen.seconds_at(fault.end_ns));
        let _ =
            writeln!(text, "  {begin:7.1} s to {end:7.1} s  {:<15} {}", fault.kind.to_string(), fault.what);
    }
    for note in notes {
        let _ = writeln!(text, "note: {note}");
    }
    for defect in &judged.defects {
        let _ = writeln!(text, "DEFECT: {defect}");
    }
    let last_line = format!(
        "seconds={} operations={} ok={ok} fail={fail} unknown={unknown} faults={} longest_unavailable_ms={longest} \
         verdict={}",
        settings.seconds,
        operations.len(),
        faults.len(),
        judged.verdict
    );
    let _ = writeln!(text, "the run took {took_s} s\n{last_line}");
    Report { text, last_line, good: judged.verdict == "linearizable" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_without_a_fault_and_a_required_fault_that_was_not_made_are_told() {
        let second = 1_000_000_000;
        let kill = Inflicted {
            kind: Kind::Kill,
            what: "node 1".to_owned(),
            begin_ns: 10 * second,
            healed_ns: 12 * second,
            end_ns: 13 * second,
        };
        let mut seen = Observations {
            begin_ns: 0,
            operations: Vec::new(),
            windows: windows::windows(vec![9 * second, 40 * second], 0, 60 * second),
            group_windows: BTreeMap::new(),
            faults: vec![kill],
            notes: Vec::new(),
        };
        assert_eq!(seen.missing(&[Kind::Kill]), [""; 0]);
        assert_eq!(seen.missing(&[Kind::Kill, Kind::Split]), ["split was required, and none was made"]);
        seen.windows = windows::windows(vec![9 * second, 42 * second], 0, 60 * second);
        let missing = seen.missing(&[]);
        assert!(missing.len() == 1 && missing[0].contains("33000 ms from 9.0 s on, 31000 ms"), "{missing:?}");
    }

    #[test]
    fn a_group_without_writes_is_told_although_the_others_have_some() {
        let windows = |seconds: &[u64], until: u64| {
            windows::windows(seconds.iter().map(|s| s * 1_000_000_000).collect(), 0, until * 1_000_000_000)
        };
        let seen = Observations {
            begin_ns: 0,
            operations: Vec::new(),
            windows: windows(&[5, 20], 40),
            group_windows: [(1, windows(&[20], 40)), (2, windows(&[5], 40)), (3, windows(&[], 20))].into(),
            faults: Vec::new(),
            notes: Vec::new(),
        };
        let missing = seen.missing(&[]);
        assert!(missing[0].starts_with("in group 2, no write was acknowledged for 35000 ms"), "{missing:?}");
        assert_eq!(missing[1..], ["in group 3, no write was acknowledged at all"]);
    }
}
