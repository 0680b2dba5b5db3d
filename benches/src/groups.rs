//! What many groups in one process cost: nodes with a replica of every group, all of them idle, and then with
//! a load on one group and on all.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use futures::stream::{self, StreamExt};
use openraft_adapters::memory::{MemGroups, MemRouter, MemStateMachine};
use openraft_adapters::{Env, GroupStore};
use openraft_core::Raft;
use openraft_multi::{MultiParts, MultiRaft};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::cluster::{self, Count, Types, address};
use crate::load::{Load, closed_loop};
use crate::raw_file::RawLogs;
use crate::usage;

/// The length of a write.
pub const WRITE_BYTES: usize = 16;
/// After each write, a client adds this to the number of its group. So it does not write to groups that are
/// next to each other in memory.
pub const STRIDE: usize = 61;
/// In how many groups the first write is timed.
const TIMED_GROUPS: usize = 200;
/// As many as `openraft-multi` starts at the same time.
const STARTED_AT_ONCE: usize = 64;
/// How long the groups have nothing to do before they count as idle. Their leaders then have asked for rest.
const REST: Duration = Duration::from_secs(6);

/// How a client chooses the group for its next write.
#[derive(Clone, Copy, Debug)]
pub enum Order {
    /// All clients visit the groups in the same order, by [`STRIDE`]. They begin one behind the other, so at
    /// first a group gets the writes of all clients in a short time, and stays in the processor's caches.
    InTurn,
    /// Each client draws its groups from a seed of its own.
    AtRandom,
}

/// What is measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Groups {
    /// How many groups there are.
    pub groups: u64,
    /// How many nodes there are, each with a replica of every group.
    pub nodes: u64,
    /// How many clients write.
    pub clients: usize,
    /// For how long each thing is measured, in milliseconds.
    pub measured_ms: u64,
    /// The same for idle groups. Their heartbeats are counted only if this is as long as the time between two
    /// of them.
    pub idle_ms: u64,
    /// A directory for the logs. Without it, they are in memory.
    pub disk: Option<PathBuf>,
}

/// What it cost.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cost {
    /// What was measured.
    #[serde(flatten)]
    pub groups: Groups,
    /// Seconds from the start of the first node until every group had its members and a leader.
    pub led_s: f64,
    /// Memory of an idle replica, in KiB: what the process has grown, divided by the number of replicas.
    pub replica_kib: f64,
    /// Processor time while all groups are idle, in percent of one core.
    pub idle_cpu_percent: f64,
    /// The median time of the first write to an idle group, in microseconds.
    pub first_write_us: f64,
    /// The same for the next write.
    pub next_write_us: f64,
    /// The same for a write to other groups while all clients write to one group.
    pub beside_busy_us: f64,
    /// Writes in a second if all clients write to one group.
    pub one_group_per_s: f64,
    /// The same if they write to all groups [in turn](Order::InTurn).
    pub all_groups_per_s: f64,
    /// The same [at random](Order::AtRandom).
    pub random_groups_per_s: f64,
    /// The same for [`RawLogs`] on the same disk; `None` in memory.
    pub raw_files_per_s: Option<f64>,
}

/// A group of this library, or of another one.
pub trait Group {
    /// The replica that leads.
    type Leader: Clone + Send + Sync + 'static;

    /// Waits until a replica leads.
    fn leader(&self) -> impl Future<Output = Self::Leader>;

    /// Writes 16 bytes.
    fn write(leader: &Self::Leader) -> impl Future<Output = ()> + Send;
}

impl Group for BTreeMap<u64, Raft<Types>> {
    type Leader = Raft<Types>;

    async fn leader(&self) -> Raft<Types> {
        cluster::leader(self).await
    }

    async fn write(leader: &Raft<Types>) {
        leader.client_write(vec![0; WRITE_BYTES]).await.expect("the leader leads on");
    }
}

impl Cost {
    /// Prints the names of the columns.
    pub fn print_heading() {
        println!(
            "{:>7} {:>7} {:>12} {:>10} {:>10} {:>10} {:>12} {:>12} {:>12} {:>12} {:>12}",
            "groups",
            "led s",
            "KiB/replica",
            "idle cpu %",
            "first us",
            "next us",
            "beside busy",
            "one group/s",
            "in turn/s",
            "at random/s",
            "raw files/s"
        );
    }

    /// Prints a line of the table that has only the writes to all groups: in turn, and perhaps at random.
    pub fn print_floor(groups: u64, floor: &str, per_s: &[f64]) {
        let rates: String = per_s.iter().map(|rate| format!(" {rate:>12.0}")).collect();
        println!("{groups:>7} {:<79}{rates}", format!("({floor})"));
    }

    /// Prints this as a line of the table.
    pub fn print(&self) {
        println!(
            "{:>7} {:>7.2} {:>12.1} {:>10.2} {:>10.1} {:>10.1} {:>12.1} {:>12.0} {:>12.0} {:>12.0} {:>12}",
            self.groups.groups,
            self.led_s,
            self.replica_kib,
            self.idle_cpu_percent,
            self.first_write_us,
            self.next_write_us,
            self.beside_busy_us,
            self.one_group_per_s,
            self.all_groups_per_s,
            self.random_groups_per_s,
            self.raw_files_per_s.map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}"))
        );
    }
}

impl Groups {
    /// Measures this library in this process.
    ///
    /// # Errors
    /// If a store on disk cannot be opened.
    pub async fn measure(self) -> Result<Cost, String> {
        let raw_files_per_s = self.raw_files().await?;
        let nodes = self.start_nodes().await?;
        Ok(Cost { raw_files_per_s, ..self.measure_started_by(|number| create(number, &nodes)).await })
    }

    /// Starts the nodes and creates the groups. Returns the nodes, and the leader of each group.
    pub(crate) async fn start(&self) -> Result<(Vec<MultiRaft<Types>>, Vec<Raft<Types>>), String> {
        let nodes = self.start_nodes().await?;
        let groups = self.start_groups(|number| create(number, &nodes)).await;
        tokio::time::sleep(REST).await;
        Ok((nodes, join_all(groups.iter().map(Group::leader)).await))
    }

    async fn start_groups<G, F: Future<Output = G>>(&self, start: impl Fn(u64) -> F) -> Vec<G> {
        stream::iter(1..=self.groups).map(start).buffer_unordered(STARTED_AT_ONCE).collect().await
    }

    async fn start_nodes(&self) -> Result<Vec<MultiRaft<Types>>, String> {
        let stores = match &self.disk {
            Some(disk) => cluster::open_stores(self.nodes, disk).await?,
            None => Vec::new(),
        };
        let (router, mut nodes) = (MemRouter::new(), Vec::new());
        for id in 1..=self.nodes {
            let store: Arc<dyn GroupStore<Types>> = match stores.get(id as usize - 1) {
                Some(store) => store.clone(),
                None => Arc::new(MemGroups::new(id)),
            };
            let parts = MultiParts::new(
                id,
                address(id),
                store,
                Arc::new(router.factory(id, Env::tokio())),
                router.mailboxes(id, address(id)),
                Box::new(|_, _| Box::new(MemStateMachine::<Types, Count>::new())),
            );
            nodes.push(MultiRaft::start(parts).await.map_err(|error| error.to_string())?);
        }
        Ok(nodes)
    }

    /// The writes in a second that raw files take, if there is a disk.
    async fn raw_files(&self) -> Result<Option<f64>, String> {
        let Some(disk) = &self.disk else { return Ok(None) };
        let logs = RawLogs::create(disk, self.nodes, WRITE_BYTES).map_err(|error| error.to_string())?;
        Ok(Some(logs.measure(self.clients()).await.per_second()))
    }

    fn clients(&self) -> Load {
        let measured = Duration::from_millis(self.measured_ms);
        Load { clients: self.clients, warm_up: measured / 5, measured }
    }

    /// Measures groups that `start` starts, each with a number of its own.
    pub async fn measure_started_by<G: Group, F: Future<Output = G>>(self, start: impl Fn(u64) -> F) -> Cost {
        let (before, begun) = (usage::resident_bytes(), Instant::now());
        let groups = self.start_groups(start).await;
        join_all(groups.iter().map(Group::leader)).await;
        let led_s = begun.elapsed().as_secs_f64();
        tokio::time::sleep(REST).await;
        let replicas = (self.groups * self.nodes) as f64;
        let replica_kib = usage::resident_bytes().saturating_sub(before) as f64 / 1024.0 / replicas;
        let (cpu, begun) = (usage::cpu_time(), Instant::now());
        tokio::time::sleep(Duration::from_millis(self.idle_ms)).await;
        let idle_cpu_percent =
            100.0 * (usage::cpu_time() - cpu).as_secs_f64() / begun.elapsed().as_secs_f64();

        // Some may have changed while all groups started at once.
        let leaders = join_all(groups.iter().map(Group::leader)).await;
        let (mut first, mut next) = (Vec::new(), Vec::new());
        for leader in leaders.iter().step_by(leaders.len().div_ceil(TIMED_GROUPS)) {
            for times in [&mut first, &mut next] {
                let begun = Instant::now();
                G::write(leader).await;
                times.push(begun.elapsed());
            }
        }
        // With one group, there is no other.
        let others = &leaders[1.min(leaders.len() - 1)..];
        let (one_group_per_s, beside) =
            join(self.load::<G>(&leaders[..1], Order::InTurn), self.times::<G>(others)).await;
        Cost {
            led_s,
            replica_kib,
            idle_cpu_percent,
            first_write_us: median_us(first),
            next_write_us: median_us(next),
            beside_busy_us: median_us(beside),
            one_group_per_s,
            all_groups_per_s: self.load::<G>(&leaders, Order::InTurn).await,
            random_groups_per_s: self.load::<G>(&leaders, Order::AtRandom).await,
            raw_files_per_s: None,
            groups: self,
        }
    }

    /// How long writes take that go to these groups alternately, with a pause after each.
    async fn times<G: Group>(&self, leaders: &[G::Leader]) -> Vec<Duration> {
        let (end, mut times) = (Instant::now() + Duration::from_millis(self.measured_ms), Vec::new());
        for leader in leaders.iter().cycle() {
            let begun = Instant::now();
            if begun > end && !times.is_empty() {
                break;
            }
            G::write(leader).await;
            times.push(begun.elapsed());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        times
    }

    /// The writes in a second if the clients write to these groups.
    pub async fn load<G: Group>(&self, leaders: &[G::Leader], order: Order) -> f64 {
        let outcome = closed_loop(self.clients(), |client| {
            let (leaders, mut at, mut rng) =
                (leaders.to_vec(), client, SmallRng::seed_from_u64(client as u64));
            move || {
                at += 1;
                let nth = match order {
                    Order::InTurn => at * STRIDE % leaders.len(),
                    Order::AtRandom => rng.random_range(0..leaders.len()),
                };
                let leader = leaders[nth].clone();
                async move {
                    G::write(&leader).await;
                    1
                }
            }
        });
        outcome.await.per_second()
    }
}

/// Creates a group as an application does: one node leads it, and the others join. The nodes take turns to
/// lead.
async fn create(number: u64, nodes: &[MultiRaft<Types>]) -> BTreeMap<u64, Raft<Types>> {
    let first = number % nodes.len() as u64 + 1;
    let leader = nodes[first as usize - 1].lead(number).await.expect("the group is new");
    let mut replicas = BTreeMap::from([(first, leader.clone())]);
    for (id, node) in (1..).zip(nodes).filter(|(id, _)| *id != first) {
        replicas.insert(id, node.join(number, vec![address(first)]).await.expect("the leader admits it"));
        let votes =
            leader.wait_for_event(|m| matches!(m.membership.membership.voters(), [all] if all.contains(&id)));
        votes.await.expect("nothing stops the node");
    }
    replicas
}

fn median_us(mut times: Vec<Duration>) -> f64 {
    times.sort();
    times[times.len() / 2].as_secs_f64() * 1e6
}
