//! Injects faults into a cluster of processes, each on its own thread, and never more at once than the
//! protocol tolerates.
//!
//! A fault *claims* the nodes that it affects until they serve as voters again. A majority of the members is
//! never claimed, except by faults that run alone. Those leave a copy of all data on some node. A group has
//! fewer members, so it may be without a majority while two nodes are claimed.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::cluster::{Cluster, NO_SPACE};
use super::disk::DataFiles;
use super::fault::{Draw, Kind};
use super::load;
use super::loss::Loss;
use super::net::Place;
use super::operator::Operator;
use super::{clock_ns, repeat};

/// If a node takes longer to serve again after a fault, the report mentions it. It is a defect only if the
/// node does not serve at the end.
const RETURN_PATIENCE: Duration = Duration::from_secs(60);

/// How long a required loss may still begin after the time for faults is over. Nobody can shorten the return
/// of a node, so on a busy machine the faults before it may use up that time.
const OVERTIME: Duration = Duration::from_secs(180);

/// How often a change of the members is ordered again while its outcome is not known.
const CHANGE_ATTEMPTS: u32 = 8;

/// The least number of members.
const MIN_MEMBERS: usize = 3;

/// A fault that was injected.
#[derive(Clone, Debug)]
pub struct Inflicted {
    /// What it was.
    pub kind: Kind,
    /// A description of the affected nodes.
    pub what: String,
    /// When it began, on the clock of the histories.
    pub begin_ns: u64,
    /// When the fault was undone.
    pub healed_ns: u64,
    /// When the affected nodes served again.
    pub end_ns: u64,
}

/// Carries out faults until it is told to stop.
pub struct Inflictor<'a> {
    cluster: &'a Cluster,
    stopping: &'a AtomicBool,
    /// Whether a node has not come back after a loss. Then the cluster is not sound, and no fault follows.
    halted: AtomicBool,
    state: Mutex<FaultsState>,
}

#[derive(Default)]
struct FaultsState {
    /// The nodes that a fault claims now.
    claimed: BTreeSet<u64>,
    /// Whether the members are being changed.
    changing: bool,
    /// How many faults are active.
    running: usize,
    done: Vec<Inflicted>,
    notes: Vec<String>,
}

/// The nodes for a drawn fault, chosen when it begins.
struct Plan {
    kind: Kind,
    /// The affected nodes.
    nodes: Vec<u64>,
    /// Further nodes that it may need, in the order in which it takes them.
    others: Vec<u64>,
    what: String,
}

impl<'a> Inflictor<'a> {
    /// Injects nothing yet. When `stopping` is set, active faults are undone early.
    pub fn new(cluster: &'a Cluster, stopping: &'a AtomicBool) -> Self {
        Self { cluster, stopping, halted: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Draws faults from `seed` until `until`, and heals all of them: at first one of each kind in `first`,
    /// in this order and none beside another, then any of `kinds`.
    pub fn run(&self, seed: u64, first: &[Kind], kinds: &[(Kind, u32)], until: Instant) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut first = first.iter();
        std::thread::scope(|scope| {
            loop {
                let required = first.next();
                let draw = match required {
                    Some(kind) => Draw { beside: false, ..Draw::next(&mut rng, &[(*kind, 1)]) },
                    None => Draw::next(&mut rng, kinds),
                };
                let until = if required.is_some_and(|kind| kind.loses()) { until + OVERTIME } else { until };
                self.sleep_until(Instant::now() + Duration::from_millis(draw.pause_ms), until);
                if !draw.beside || draw.kind.is_alone() {
                    self.wait_for_calm(until);
                }
                if self.is_over(until) {
                    break;
                }
                let Some(plan) = self.plan(&draw) else { continue };
                let alone = plan.kind.is_alone();
                scope.spawn(move || self.carry_out(&draw, &plan, until));
                if alone {
                    // Nothing else begins beside it.
                    self.wait_for_calm(until);
                }
            }
        });
    }

    /// The injected faults in the order in which they began, and the remarks for the report.
    pub fn into_done(self) -> (Vec<Inflicted>, Vec<String>) {
        let state = self.state.into_inner();
        let mut done = state.done;
        done.sort_by_key(|fault| fault.begin_ns);
        (done, state.notes)
    }

    fn is_over(&self, until: Instant) -> bool {
        Instant::now() >= until
            || self.stopping.load(Ordering::Relaxed)
            || self.halted.load(Ordering::Relaxed)
    }

    fn sleep_until(&self, wake: Instant, until: Instant) {
        while Instant::now() < wake && !self.is_over(until) {
            std::thread::sleep(Duration::from_millis(20));
            // Check for unexpected exits now, so that they are reported next to the fault before them.
            if self.state.lock().running == 0 {
                self.cluster.check_running();
            }
        }
    }

    fn wait_for_calm(&self, until: Instant) {
        while self.state.lock().running > 0 && !self.is_over(until) {
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Chooses and claims the nodes for the fault. `None` if it is not possible now.
    fn plan(&self, draw: &Draw) -> Option<Plan> {
        let leader = self.cluster.leader();
        let members: Vec<u64> = self.cluster.members().into_iter().collect();
        let strangers: Vec<u64> = self.cluster.ids().into_iter().filter(|id| !members.contains(id)).collect();
        let order = draw.order(&members, leader);
        // At the limits on the number of members, a join becomes a removal, and the reverse.
        let kind = match draw.kind {
            Kind::Join if strangers.is_empty() => Kind::Remove,
            Kind::Remove if members.len() <= MIN_MEMBERS => Kind::Join,
            kind => kind,
        };
        let mut state = self.state.lock();
        let is_free = |id: &u64| !state.claimed.contains(id) && self.cluster.runs(*id);
        let free: Vec<u64> = order.iter().copied().filter(is_free).collect();
        let first = *free.first()?;
        let nodes = match kind {
            Kind::KillAll | Kind::DamageAll | Kind::RollingRestart => order.clone(),
            Kind::Split if draw.variant => order[..order.len() / 2].to_vec(),
            Kind::Split => order[..(order.len() - 1) / 2].to_vec(),
            // A node that is no member yet is not needed for a majority.
            Kind::Join => vec![strangers[draw.choices[0] % strangers.len()]],
            Kind::Transfer => Vec::new(),
            Kind::DiskFull => vec![*free.iter().find(|id| self.cluster.can_fill(**id))?],
            _ => vec![first],
        };
        let disturbed: BTreeSet<u64> = state.claimed.iter().chain(&nodes).copied().collect();
        let disturbed = disturbed.iter().filter(|id| members.contains(id)).count();
        // A membership change alters the majority, so one node less may be affected meanwhile.
        let changing = usize::from(state.changing || kind.changes_members());
        let survives = disturbed + changing <= (members.len() - 1) / 2 || (disturbed <= 1 && !state.changing);
        if !kind.is_alone() && !survives || kind.changes_members() && state.changing {
            return None;
        }
        state.claimed.extend(&nodes);
        state.changing |= kind.changes_members();
        state.running += 1;
        let others: Vec<u64> = match kind {
            // The target must not be the leader.
            Kind::Transfer => free.into_iter().filter(|id| Some(*id) != leader).collect(),
            _ => order.into_iter().filter(|id| !nodes.contains(id)).collect(),
        };
        let names = nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        let leads = if nodes.iter().any(|id| Some(*id) == leader) { ", the leader among them" } else { "" };
        let what = match kind {
            Kind::Transfer => "leadership".to_owned(),
            Kind::CutLink => format!("nodes {names} and {}{leads}", others.first()?),
            _ if nodes.len() == 1 => {
                format!("node {names}{}", if leads.is_empty() { "" } else { ", the leader" })
            }
            _ => format!("nodes {names}{leads}"),
        };
        Some(Plan { kind, nodes, others, what })
    }

    fn carry_out(&self, draw: &Draw, plan: &Plan, until: Instant) {
        let begin_ns = clock_ns();
        let made = self.inflict(draw, plan, until);
        let healed_ns = clock_ns();
        let mut returned = self.await_return(&plan.nodes);
        if plan.kind.changes_members() {
            returned = returned.and(self.move_groups());
        }
        let end_ns = clock_ns();
        let mut state = self.state.lock();
        state.claimed.retain(|id| !plan.nodes.contains(id));
        state.changing &= !plan.kind.changes_members();
        state.running -= 1;
        let (kind, name) = (plan.kind, format!("{} of {}", plan.kind, plan.what));
        match made {
            Ok(remark) => {
                let what = format!("{}{remark}", plan.what);
                state.done.push(Inflicted { kind, what, begin_ns, healed_ns, end_ns });
            }
            Err(reason) if kind.may_fail() => state.notes.push(format!("no {name}: {reason}")),
            Err(reason) => self.cluster.defect(format!("no {name}: {reason}")),
        }
        if let Err(reason) = returned {
            state.notes.push(format!("after {name}, {reason}"));
        }
    }

    /// Waits until those of `nodes` that are still members serve again.
    fn await_return(&self, nodes: &[u64]) -> Result<(), String> {
        let members = self.cluster.members();
        let given_up = || self.stopping.load(Ordering::Relaxed);
        for id in nodes.iter().filter(|id| members.contains(id)) {
            self.cluster.wait_ready(*id, RETURN_PATIENCE, &given_up)?;
        }
        Ok(())
    }

    /// Waits until the groups, if there are any, are planned on the present members, and all have theirs.
    fn move_groups(&self) -> Result<(), String> {
        let Some(groups) = self.cluster.groups() else { return Ok(()) };
        let given_up = || self.stopping.load(Ordering::Relaxed);
        repeat(RETURN_PATIENCE, &given_up, || groups.rebalance(self.cluster))?;
        // This starts no node, because another fault may have stopped one.
        repeat(RETURN_PATIENCE, &given_up, || self.cluster.check_all_sound())
    }

    /// Injects the fault. Returns an addition to its description, or why it failed.
    fn inflict(&self, draw: &Draw, plan: &Plan, until: Instant) -> Result<String, String> {
        let cluster = self.cluster;
        let dwell = || self.sleep_until(Instant::now() + Duration::from_millis(draw.length_ms), until);
        match plan.kind {
            Kind::Kill | Kind::KillAll => {
                plan.nodes.iter().for_each(|id| cluster.kill(*id));
                dwell();
                plan.nodes.iter().try_for_each(|id| cluster.start(*id))?;
                Ok(String::new())
            }
            Kind::Pause => {
                plan.nodes.iter().try_for_each(|id| cluster.pause(*id))?;
                dwell();
                plan.nodes.iter().try_for_each(|id| cluster.resume(*id))?;
                Ok(String::new())
            }
            Kind::CutNode | Kind::CutOneWay | Kind::CutLink | Kind::Split => {
                self.cut(draw, plan, &dwell).map(|()| String::new())
            }
            Kind::DiskFull => {
                let id = plan.nodes[0];
                let complaints = || cluster.log(id).matches(NO_SPACE).count();
                let complaints_before = complaints();
                cluster.fill_disk(id);
                // The usual load would fit into the store's existing files for a long time.
                let loaded = load::burst(cluster);
                dwell();
                let is_noticed = !cluster.runs(id) || complaints() > complaints_before;
                cluster.free_disk(id);
                loaded?;
                // If no write has failed, the fault had no effect.
                if is_noticed { Ok(String::new()) } else { Err("it did not notice".to_owned()) }
            }
            Kind::Damage | Kind::DamageAll => {
                plan.nodes.iter().for_each(|id| cluster.kill(*id));
                let bytes =
                    if plan.kind == Kind::Damage { 1 + draw.choices[0] % 4 } else { plan.nodes.len() };
                for (i, place) in draw.choices.iter().enumerate().take(bytes) {
                    // If all nodes are damaged, every other one keeps its log, and the rest their snapshots.
                    let files = if i % 2 == 1 { DataFiles::Snapshots } else { DataFiles::Log };
                    cluster.damage_disk(plan.nodes[i % plan.nodes.len()], files, *place)?;
                }
                plan.nodes.iter().try_for_each(|id| cluster.start(*id))?;
                Ok(String::new())
            }
            Kind::LoseBlock | Kind::LoseFile => {
                // The first choices have gone into the order of the nodes.
                let [_, _, _, _, choices @ ..] = draw.choices;
                let loss = if plan.kind == Kind::LoseBlock {
                    Loss::of_block(choices)
                } else {
                    Loss::of_file(choices)
                };
                let given_up = &|| self.stopping.load(Ordering::Relaxed);
                let (what, is_back) = Operator { cluster, id: plan.nodes[0], given_up }.go_through(loss)?;
                self.halted.fetch_or(!is_back, Ordering::Relaxed);
                Ok(what)
            }
            Kind::Join => {
                self.join(draw, plan.nodes[0])?;
                Ok(if draw.variant { ", killed on the way" } else { "" }.to_owned())
            }
            Kind::Remove => self.remove(draw, plan.nodes[0]).map(|()| String::new()),
            Kind::Transfer => self.transfer(draw, plan).map(|()| String::new()),
            Kind::RollingRestart => {
                for id in &plan.nodes {
                    if cluster.runs(*id) {
                        cluster.stop(*id)?;
                    }
                    cluster.start(*id)?;
                    // A node that does not return is reported later, when all nodes are waited for.
                    if self.await_return(&[*id]).is_err() || self.is_over(until) {
                        break;
                    }
                }
                Ok(String::new())
            }
        }
    }

    /// Cuts links, waits and restores them.
    fn cut(&self, draw: &Draw, plan: &Plan, dwell: &dyn Fn()) -> Result<(), String> {
        let network = self.cluster.network();
        // Cut off the other nodes too, because they may be joining.
        let outside = self.cluster.ids().into_iter().filter(|id| !plan.nodes.contains(id));
        let outside: Vec<Place> = outside.map(Place::Node).collect();
        let inside: Vec<Place> = plan.nodes.iter().map(|id| Place::Node(*id)).collect();
        let first = inside[0];
        let mut cuts: Vec<(Vec<Place>, Place)> = Vec::new();
        let both_ways = |cuts: &mut Vec<(Vec<Place>, Place)>, one: &[Place], other: &[Place]| {
            cuts.extend(one.iter().map(|to| (other.to_vec(), *to)));
            cuts.extend(other.iter().map(|to| (one.to_vec(), *to)));
        };
        match plan.kind {
            Kind::CutNode if draw.variant => {
                both_ways(&mut cuts, &inside, &[&outside[..], &[Place::Clients]].concat())
            }
            Kind::CutNode | Kind::Split => both_ways(&mut cuts, &inside, &outside),
            Kind::CutOneWay if draw.variant => cuts.push((outside, first)),
            Kind::CutOneWay => cuts.extend(outside.iter().map(|to| (inside.clone(), *to))),
            _ => {
                let other = Place::Node(*plan.others.first().ok_or("there is no other node")?);
                cuts.push((vec![other], first));
                if draw.variant {
                    cuts.push((vec![first], other));
                }
            }
        }
        let mut made = Vec::new();
        let mut result = Ok(());
        for (from, to) in &cuts {
            result = network.cut(from, *to);
            if result.is_err() {
                break;
            }
            made.push((from, *to));
        }
        if result.is_ok() {
            dwell();
        }
        for (from, to) in made {
            if let Err(error) = network.mend(from, to) {
                self.cluster.defect(format!("a link stays cut: {error}"));
            }
        }
        result
    }

    /// Lets a node join. In one variant, it is killed while it joins.
    fn join(&self, draw: &Draw, id: u64) -> Result<(), String> {
        let cluster = self.cluster;
        cluster.kill(id);
        cluster.wipe(id);
        cluster.start(id)?;
        if draw.variant {
            std::thread::sleep(Duration::from_millis(draw.length_ms.min(2_000)));
            cluster.kill(id);
            cluster.start(id)?;
        }
        // It counts as a member from here on: it may have been admitted even if it is not ready in time.
        cluster.note_added(id);
        Ok(())
    }

    /// Removes a member, and deletes its directory once the removal is certain.
    fn remove(&self, draw: &Draw, id: u64) -> Result<(), String> {
        let mut last = String::new();
        for _ in 0..CHANGE_ATTEMPTS {
            let order = |command: &[&str]| self.cluster.order(command, &[&id.to_string()]);
            let drained = self.cluster.groups().map(|_| order(&["drain"]));
            // An earlier attempt may have removed the node, and then it cannot be drained.
            match order(&["member", "remove"]).map_err(|error| drained.and_then(Result::err).unwrap_or(error))
            {
                Ok(_) => {
                    self.cluster.note_removed(id);
                    // In one variant, the node has no time to learn of its removal.
                    let wait = if draw.variant { 0 } else { draw.length_ms.min(2_000) };
                    std::thread::sleep(Duration::from_millis(wait));
                    self.cluster.kill(id);
                    self.cluster.wipe(id);
                    return Ok(());
                }
                Err(error) => last = error,
            }
            if self.stopping.load(Ordering::Relaxed) {
                break;
            }
        }
        if self.cluster.groups().is_some() {
            self.cluster.order(&["drain", "--cancel"], &[&id.to_string()])?;
        }
        Err(format!("it could not be removed: {last}"))
    }

    fn transfer(&self, draw: &Draw, plan: &Plan) -> Result<(), String> {
        let to = plan.others.first().ok_or("nobody can take it")?.to_string();
        let arguments: &[&str] = if draw.variant { &["--to", &to] } else { &[] };
        let said = self.cluster.order(&["transfer-leader"], arguments)?;
        // It may have become the leader since it was chosen.
        if said.contains("is already the leader") { Err(said.trim().to_owned()) } else { Ok(()) }
    }
}
