//! A seeded adversary: crashes, losses, repeated and reordered messages, slow disks and state machines,
//! changes of the membership and lost directories. Then the faults end, and the nodes must agree.

use std::ops::Range;
use std::time::Duration;

use maplit::{btreemap, btreeset};
use openraft_engine::{MembershipChange, NewNode};
use openraft_tests::world::{Members, Node, Payload, Settings, World};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// The most messages under way at once. Further ones are lost.
const UNDER_WAY_MAX: usize = 400;

/// The number of nodes that are not members at the beginning.
const SPARE_NODES: u64 = 2;

/// The steps of one run.
const STEPS: usize = 2_000;

/// What happened in a run, counted.
#[derive(Debug, Default)]
struct Counts {
    leaderships: u64,
    committed: u64,
    changes: u64,
    wipes: u64,
    installs: u64,
    truncations: u64,
}

struct Run {
    rng: SmallRng,
    world: World,
    ids: Vec<u64>,
    writes: u64,
    counts: Counts,
}

fn settings(seed: u64) -> Settings {
    let mut settings = Settings {
        seed,
        lease: !seed.is_multiple_of(4),
        pre_vote: !seed.is_multiple_of(5),
        unwilling: seed.is_multiple_of(3).then_some(1 + seed % 5),
        snapshot_every: (!seed.is_multiple_of(3)).then_some(5),
        snapshot_bytes: seed.is_multiple_of(7).then_some(3),
        snapshot_interval: seed.is_multiple_of(4).then_some(Duration::from_secs(1)),
        stall: seed.is_multiple_of(2).then_some(Duration::from_secs(3)),
        keep: seed % 4,
        pin: 4,
        pin_absence: Duration::from_secs(if seed.is_multiple_of(2) { 600 } else { 1 }),
        // Short, so that nodes are admitted again before the time for their removal is over.
        removal: Duration::from_secs(if seed.is_multiple_of(2) { 2 } else { 10 }),
        heartbeats: 1 + (seed % 3) as usize,
        ..Settings::default()
    };
    settings.windows.max_inflight_bytes = 8;
    settings.windows.max_inflight_messages = 3;
    settings.windows.max_append_bytes = 4;
    settings.windows.max_append_entries = 4;
    settings
}

impl Run {
    fn new(seed: u64) -> Self {
        let size = [3, 3, 5, 1, 2][(seed % 5) as usize];
        let voters: Vec<u64> = (1..=size).collect();
        let mut world = World::formed(&voters, settings(seed));
        for id in size + 1..=size + SPARE_NODES {
            world.add_empty(id);
        }
        world.tell();
        let ids = world.nodes().keys().copied().collect();
        Self { rng: SmallRng::seed_from_u64(seed), world, ids, writes: 0, counts: Counts::default() }
    }

    fn node(&self, id: u64) -> &Node {
        &self.world.nodes()[&id]
    }

    fn leads(&self, id: u64) -> bool {
        self.node(id).engine().is_some_and(|engine| engine.is_leader())
    }

    fn any_id(&mut self) -> u64 {
        self.ids[self.rng.random_range(0..self.ids.len())]
    }

    /// One message arrives, mostly one of the older ones, as networks do. One in `loss` is lost, one in
    /// `loss` arrives twice; 0: none.
    fn deliver(&mut self, loss: u32) {
        let under_way = self.world.messages().len();
        if under_way == 0 {
            return;
        }
        let most = if self.rng.random_ratio(1, 4) { under_way } else { under_way.min(4) };
        let at = self.rng.random_range(0..most);
        match if loss == 0 { 2 } else { self.rng.random_range(0..loss) } {
            0 => {
                self.world.repeat(at);
                self.world.deliver(at);
            }
            1 => drop(self.world.lose(at)),
            _ => drop(self.world.deliver(at)),
        }
    }

    fn propose(&mut self, id: u64) {
        let first = self.writes;
        self.writes += self.rng.random_range(1..4);
        let texts: Vec<String> = (first..self.writes).map(|number| format!("{number}")).collect();
        // Most nodes do not lead, and refuse.
        let _ = self.world.propose(id, &texts);
    }

    /// Most changes are refused.
    fn change(&mut self, id: u64) {
        let leader = self.ids.iter().copied().find(|id| self.leads(*id));
        let asked = leader.filter(|_| self.rng.random_bool(0.5)).unwrap_or(id);
        let other = self.any_id();
        let one = btreeset! {other};
        let change = match self.rng.random_range(0..10) {
            0..4 => {
                let promote = self.rng.random_bool(0.7);
                let node: NewNode<String> = self.world.new_node(other, promote);
                MembershipChange::AddLearners(btreemap! {other => node})
            }
            4 => MembershipChange::AddVoters(one),
            5 => MembershipChange::RemoveVoters(one),
            6 => {
                let rng = &mut self.rng;
                MembershipChange::ReplaceVoters(
                    self.ids.iter().copied().filter(|_| rng.random_bool(0.6)).collect(),
                )
            }
            _ => MembershipChange::RemoveNodes(one),
        };
        self.world.change(asked, &change, &[], false);
    }

    /// Wipes the directory of a node that is in no membership, and is not about to be in one.
    fn wipe(&mut self, id: u64) {
        let replica = self.node(id).replica();
        let names = |payload: &Payload| match payload {
            Payload::Membership(members) => Some(members.knows(&replica)),
            Payload::Blank | Payload::Write(_) => None,
        };
        // The last membership that a node has applied, and each later one in its log, may be in force.
        let stated = |node: &Node| {
            let applied = node.machine().iter().rev().find_map(|entry| names(&entry.payload));
            let mut later = node.disk().submitted.entries.range(node.machine().len() as u64..);
            applied == Some(true) || later.any(|(_, entry)| names(&entry.payload) == Some(true))
        };
        if !self.world.nodes().values().any(|node| stated(node)) {
            self.world.wipe(id);
            self.counts.wipes += 1;
        }
    }

    fn step(&mut self) {
        let id = self.any_id();
        match self.rng.random_range(0..1000) {
            0..560 => self.deliver(30),
            560..760 => {
                let pending = self.node(id).disk().pending().len();
                let count = self.rng.random_range(0..=pending);
                self.world.flush(id, count);
            }
            760..860 => _ = self.world.work(id),
            860..905 => self.propose(id),
            905..910 => self.world.transfer(id, None),
            910..932 => self.change(id),
            932..934 => self.wipe(id),
            934..942 => self.world.read(id, "a read"),
            942..950 => self.world.read_lease(id, "a read by the lease"),
            950..990 => self.pass(60),
            990..996 => {
                let pending = self.node(id).disk().pending().len();
                let kept = self.rng.random_range(0..=pending);
                self.world.crash(id, kept);
                self.world.restart(id);
            }
            _ => _ = self.world.snapshot(id),
        }
        while self.world.messages().len() > UNDER_WAY_MAX {
            self.world.lose(UNDER_WAY_MAX);
        }
        self.count();
    }

    fn pass(&mut self, millis: u64) {
        for id in &self.ids {
            self.world.pass(*id, Duration::from_millis(millis));
        }
    }

    /// Counts the events in the world's notes.
    fn count(&mut self) {
        for note in self.world.take_notes() {
            let counts = &mut self.counts;
            counts.leaderships += u64::from(note.contains(" leads, "));
            counts.changes += u64::from(note.contains("answers the change: in force"));
            counts.installs += u64::from(note.contains("has installed the snapshot"));
            counts.truncations += u64::from(note.contains("truncates its log"));
        }
    }

    /// Nothing fails any more: everything under way arrives and completes.
    fn calm(&mut self) {
        let is_busy = |node: &Node| node.disk().pending().len() > 0 || !node.is_idle();
        while !self.world.messages().is_empty() || self.world.nodes().values().any(|node| is_busy(node)) {
            for id in self.ids.clone() {
                self.world.flush(id, usize::MAX);
                while self.world.work(id) {}
            }
            self.deliver(0);
        }
        self.count();
    }

    /// The leader that none of its members has superseded, and its membership.
    fn settled_leader(&self) -> Option<(u64, &Members)> {
        self.ids.iter().copied().find_map(|id| {
            let engine = self.node(id).engine().filter(|engine| engine.is_leader())?;
            let members = &engine.membership().membership;
            let outdone = self
                .members(members)
                .any(|node| node.engine().is_some_and(|other| other.vote() > engine.vote()));
            (!outdone && !engine.holds_proposals()).then_some((id, members))
        })
    }

    fn members<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = &'a Node> {
        let nodes = self.world.nodes().values().map(|node| &**node);
        nodes.filter(|node| members.knows(&node.replica()))
    }

    /// Runs without faults. Within 30 seconds there must be one leader, and all members must have applied all
    /// that it accepted, including a final write.
    fn converge(&mut self) {
        let mut proposed = false;
        for _ in 0..600 {
            self.calm();
            let settled = self.settled_leader().map(|(id, members)| {
                let last = self.node(id).engine().and_then(|engine| engine.last_log_id());
                let mut engines = self.members(members).filter_map(|node| node.engine());
                (id, !members.is_joint() && engines.all(|engine| engine.applied() == last))
            });
            match settled {
                Some((_, true)) if proposed => return,
                Some((leader, _)) if !proposed => {
                    self.propose(leader);
                    proposed = true;
                }
                _ => {}
            }
            self.pass(50);
        }
        let engines = self.world.nodes().values().filter_map(|node| node.engine());
        let states: Vec<_> = engines
            .map(|engine| {
                (engine.role(), engine.vote(), engine.last_log_id(), engine.applied(), engine.membership())
            })
            .collect();
        panic!("30 seconds without faults, and no agreement: {states:?}");
    }
}

fn run(seed: u64, steps: usize) -> Run {
    let mut run = Run::new(seed);
    for step in 0..steps {
        run.step();
        if let Err(broken) = run.world.check() {
            panic!("seed {seed}, step {step}: {broken}");
        }
    }
    run.converge();
    run.world.check().unwrap_or_else(|broken| panic!("seed {seed}, without faults: {broken}"));
    let (_, members) = run.settled_leader().expect("just found");
    let machines: Vec<_> = run.members(members).map(|node| node.machine()).collect();
    assert!(machines.iter().all(|machine| *machine == machines[0]), "seed {seed}: the state machines differ");
    // A read on a node that was removed waits for entries that never come; the core ends it by a timeout.
    let waiting: usize = run.members(members).map(|node| node.unanswered()).sum();
    assert_eq!(waiting, 0, "seed {seed}: somebody was never answered");
    run.counts.committed = run.world.history().committed_end();
    run
}

/// Prints the seed of a panic: `run(seed, STEPS)` repeats it.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the seed was {}", self.0);
        }
    }
}

fn run_seeds(seeds: Range<u64>) {
    let runs = seeds.end - seeds.start;
    let mut all = Counts::default();
    for seed in seeds {
        let _shown = Seed(seed);
        let counts = run(seed, STEPS).counts;
        all.leaderships += counts.leaderships;
        all.committed += counts.committed;
        all.changes += counts.changes;
        all.wipes += counts.wipes;
        all.installs += counts.installs;
        all.truncations += counts.truncations;
    }
    println!("{runs} runs: {all:?}");
    assert!(all.leaderships > 2 * runs, "{all:?} in {runs} runs: too few leaderships");
    assert!(
        all.changes > runs && all.committed > 20 * runs,
        "{all:?} in {runs} runs: too little was at stake"
    );
    assert!(
        all.wipes > runs / 4 && all.installs > runs / 4 && all.truncations > runs / 4,
        "{all:?} in {runs} runs: something does not happen"
    );
}

#[test]
fn no_adversary_makes_a_cluster_lose_or_fork_and_peace_makes_it_agree() {
    run_seeds(0..400);
}

#[test]
fn no_other_adversary_does_either() {
    run_seeds(400..800);
}

#[test]
fn a_run_repeats_from_its_seed() {
    assert!(run(7, 600).world == run(7, 600).world);
}
