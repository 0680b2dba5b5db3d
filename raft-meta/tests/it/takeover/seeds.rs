//! Random mixes of restored, stale and live members, with kills, power cuts, pauses and partitions during the takeover.
//!
//! | what must hold | unless |
//! |---|---|
//! | Members that were restored with a list form at most one cluster, and only if all were restored alike | |
//! | A cluster that serves has its snapshot's data and every write that it has acknowledged | |
//! | A majority of the old cluster still serves | A sole restore has served, so that the old one may have given way |
//! | Clusters that serve side by side report that | |
//! | There is only one | A fault, another snapshot or a late old member has hidden it from a sole restore |
//! | Restores that are alike lead to a cluster, and `member add` lets every waiting member join the only one | |
//! | etcd cannot start on the directory of a member that serves | |

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use super::asking::{Content, seconds, until};
use super::scenarios::{RESTORES, stops_etcd};
use super::site::{Flags, List, MEMBERS, Site, on_site};

const FAULTS_PER_SEED: usize = 8;
/// Longer than a member waits for a lost peer, and than old members take to give way.
const SETTLING_S: u64 = 45;

/// What the operator does with one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Restored(&'static str, List),
    /// It stops before the restores, and returns later with its old data.
    Stale,
    /// It keeps running in the old cluster.
    Live,
}

#[derive(Debug)]
struct Plan {
    /// Without an old cluster, all members are restored.
    has_old_cluster: bool,
    fates: [Fate; 3],
    flags: Flags,
    /// When each member starts, in milliseconds after the restores.
    delays_ms: [u64; 3],
    has_faults: bool,
}

impl Plan {
    /// The main cases take turns, so that a few seeds have all of them.
    fn draw(seed: u64, rng: &mut SmallRng) -> Self {
        let fates = match seed % 3 {
            0 => [Fate::Restored("tuesday", List::Everyone); 3],
            1 => [Fate::Restored("tuesday", List::Alone); 3],
            _ => MEMBERS.map(|_| Self::draw_fate(rng)),
        };
        let keeps_old_members = fates.iter().any(|fate| !matches!(fate, Fate::Restored(..)));
        let flags = if seed % 3 == 1 || rng.random() { Flags::Kubeadm } else { Flags::Everyone };
        let longest_delay_ms = *[1_000, 8_000, 25_000].choose(rng).unwrap();
        let mut delays_ms = MEMBERS.map(|_| rng.random_range(0..longest_delay_ms));
        if seed % 6 == 4 {
            // With kubeadm's flags, a member that starts later then knows none of the earlier ones.
            delays_ms = MEMBERS.map(|member| (2 - member as u64) * rng.random_range(4_000..14_000));
        }
        Self {
            has_old_cluster: keeps_old_members || rng.random_ratio(1, 3),
            fates,
            flags,
            delays_ms,
            has_faults: seed % 5 != 1,
        }
    }

    fn draw_fate(rng: &mut SmallRng) -> Fate {
        let snapshot = if rng.random_ratio(1, 4) { "monday" } else { "tuesday" };
        let fates = [
            Fate::Restored(snapshot, List::Everyone),
            Fate::Restored(snapshot, List::Alone),
            Fate::Stale,
            Fate::Live,
        ];
        *fates.choose(rng).unwrap()
    }

    fn are_all_alike(&self) -> bool {
        matches!(self.fates[0], Fate::Restored(..)) && self.fates == [self.fates[0]; 3]
    }

    fn old_members(&self) -> Vec<usize> {
        MEMBERS.into_iter().filter(|member| !matches!(self.fates[*member], Fate::Restored(..))).collect()
    }
}

/// What one cluster has acknowledged.
#[derive(Debug, Default)]
struct Acknowledged {
    keys: Vec<String>,
    through: BTreeSet<usize>,
}

struct Run<'a> {
    site: &'a Site,
    plan: Plan,
    old_cluster: Option<String>,
    has_started: [Cell<bool>; 3],
    /// By cluster id.
    acknowledged: RefCell<BTreeMap<String, Acknowledged>>,
}

impl Run<'_> {
    async fn start_old_cluster(&mut self) {
        let site = self.site;
        for member in MEMBERS {
            site.restore(member, "monday", List::Everyone);
            site.start(member, self.plan.flags);
        }
        for member in MEMBERS {
            site.until_served(member).await;
        }
        // The last member becomes a voter.
        seconds(3).await;
        let cluster = until("a write", async || site.put(0, "old", "").await).await;
        self.record(cluster.clone(), 0, "old".to_owned());
        self.old_cluster = Some(cluster);
    }

    fn record(&self, cluster: String, member: usize, key: String) {
        let mut acknowledged = self.acknowledged.borrow_mut();
        let of_cluster = acknowledged.entry(cluster).or_default();
        of_cluster.keys.push(key);
        of_cluster.through.insert(member);
    }

    async fn restore_and_start(&self, member: usize) {
        match self.plan.fates[member] {
            Fate::Restored(snapshot, list) => self.site.restore(member, snapshot, list),
            Fate::Stale => self.site.machine(member).cut_power(),
            Fate::Live => return self.has_started[member].set(true),
        }
        sleep(Duration::from_millis(self.plan.delays_ms[member])).await;
        self.site.start(member, self.plan.flags);
        self.has_started[member].set(true);
    }

    /// Like a supervisor. A member that has exited for a reason stays down.
    fn restart_dead_members(&self) {
        for member in MEMBERS {
            if self.has_started[member].get()
                && !self.site.is_running(member)
                && self.site.failure(member).is_none()
            {
                self.site.start(member, self.plan.flags);
            }
        }
    }

    async fn keep_writing(&self, member: usize) {
        for number in 0..u64::MAX {
            let key = format!("{member}/{number}");
            if let Some(cluster) = self.site.put(member, &key, "").await {
                self.record(cluster, member, key);
            }
            sleep(Duration::from_millis(700)).await;
        }
    }

    async fn inject_faults(&self, rng: &mut SmallRng) {
        let site = self.site;
        for _ in 0..if self.plan.has_faults { FAULTS_PER_SEED } else { 0 } {
            sleep(Duration::from_millis(rng.random_range(0..7_000))).await;
            let member = *MEMBERS.choose(rng).unwrap();
            let machine = site.machine(member);
            let mut lasts_ms = 0..3_000;
            match rng.random_range(0..6) {
                0 => site.kill(member),
                1 => machine.cut_power(),
                // This strikes at some later step of the takeover.
                2 => machine.disk().cut_power_after(rng.random_range(0..150)),
                3 => machine.program().iter().for_each(|program| program.pause()),
                4 => site.world.lines().block_dials(site.ip(member), site.ip((member + 1) % 3)),
                _ => {
                    site.isolate(member);
                    lasts_ms = 0..15_000;
                }
            }
            sleep(Duration::from_millis(rng.random_range(lasts_ms))).await;
            machine.program().iter().for_each(|program| program.resume());
            site.world.lines().heal();
            self.restart_dead_members();
        }
    }

    async fn disturb_and_settle(&self, rng: &mut SmallRng) {
        let starting = join_all(MEMBERS.map(|member| self.restore_and_start(member)));
        futures::join!(starting, self.inject_faults(rng));
        for member in MEMBERS {
            self.site.machine(member).disk().heal();
        }
        self.restart_dead_members();
        seconds(SETTLING_S).await;
    }

    /// The ids of the clusters that restored members have begun, by the list of those restores.
    fn new_clusters(&self, list: List) -> Vec<String> {
        let is_such_a_restore =
            |member: &usize| matches!(self.plan.fates[*member], Fate::Restored(_, own) if own == list);
        let mut clusters = Vec::new();
        for (cluster, acknowledged) in self.acknowledged.borrow().iter() {
            if Some(cluster) != self.old_cluster.as_ref()
                && acknowledged.through.iter().any(is_such_a_restore)
            {
                clusters.push(cluster.clone());
            }
        }
        clusters
    }

    fn check_clusters(&self) {
        let plan = &self.plan;
        let of_lists = self.new_clusters(List::Everyone);
        let of_sole_members = self.new_clusters(List::Alone);
        assert!(
            of_lists.len() <= 1 && (of_lists.is_empty() || plan.are_all_alike()),
            "listed members: {of_lists:?}"
        );
        if plan.are_all_alike() {
            assert!(!of_lists.is_empty() || !of_sole_members.is_empty(), "no restore has served");
            assert!(
                plan.has_faults || of_sole_members.len() <= 1,
                "a fork without faults: {of_sole_members:?}"
            );
        }
    }

    fn check_data(&self, member: usize, content: &Content) {
        let expected = match self.plan.fates[member] {
            Fate::Restored(snapshot, _) => snapshot,
            Fate::Stale | Fate::Live => "monday",
        };
        assert_eq!(content.get("city"), Some(expected), "member {member}");
        let acknowledged = self.acknowledged.borrow();
        for key in &acknowledged[&content.cluster].keys {
            assert!(content.get(key).is_some(), "member {member} has lost {key}");
        }
        assert!(stops_etcd(self.site, member), "member {member}: {:?}", self.site.files(member));
    }

    /// Returns a serving member of each cluster.
    async fn check_members(&self) -> Vec<usize> {
        let mut serving = BTreeMap::new();
        let old_members = self.plan.old_members();
        let must_old_cluster_serve = old_members.len() >= 2 && self.new_clusters(List::Alone).is_empty();
        let must_all_serve = !self.new_clusters(List::Everyone).is_empty();
        for member in MEMBERS {
            let must_serve = must_all_serve || (must_old_cluster_serve && old_members.contains(&member));
            let content = if must_serve {
                Some(self.site.until_served(member).await)
            } else {
                self.site.content(member).await
            };
            if let Some(content) = content {
                self.check_data(member, &content);
                serving.insert(content.cluster, member);
            }
        }
        serving.into_values().collect()
    }

    async fn check_operator_is_told_or_can_finish(&self, serving: &[usize]) {
        let site = self.site;
        if let [through] = *serving {
            for member in MEMBERS {
                let is_restored = matches!(self.plan.fates[member], Fate::Restored(..));
                let has_served = self.acknowledged.borrow().values().any(|it| it.through.contains(&member));
                // A member whose flags do not name that cluster only joins if it is known to have the same snapshot.
                let knows_cluster = self.plan.are_all_alike() || self.plan.flags == Flags::Everyone;
                if is_restored && !has_served && knows_cluster && site.is_running(member) {
                    site.remove(through, member).await;
                    site.add(through, member).await;
                    assert_eq!(
                        site.until_served(member).await.cluster,
                        site.until_served(through).await.cluster
                    );
                }
            }
            return;
        }
        for member in serving {
            assert!(
                site.reports_second_cluster(*member).await,
                "member {member} is silent, among {serving:?}"
            );
        }
    }
}

fn run(seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let plan = Plan::draw(seed, &mut rng);
    eprintln!("seed {seed}: {plan:?}");
    on_site(seed, RESTORES, async |site| {
        let mut run = Run {
            site,
            plan,
            old_cluster: None,
            has_started: Default::default(),
            acknowledged: RefCell::default(),
        };
        if run.plan.has_old_cluster {
            run.start_old_cluster().await;
        }
        tokio::select! {
            biased;
            () = run.disturb_and_settle(&mut rng) => {}
            _ = join_all(MEMBERS.map(|member| run.keep_writing(member))) => unreachable!("the writers never stop"),
        }
        run.check_clusters();
        let serving = run.check_members().await;
        run.check_operator_is_told_or_can_finish(&serving).await;
        let failures = MEMBERS.map(|member| site.failure(member));
        eprintln!("seed {seed}: served by {serving:?}, exits: {failures:?}");
    });
}

/// `SEEDS=6..200` chooses others.
#[test]
#[ignore = "a long simulation: `.ci/run long-tests` runs it"]
fn simulated_takeovers_neither_fork_silently_nor_lose_writes() {
    crate::seeds(0..6).for_each(run);
}
