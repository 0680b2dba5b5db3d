//! Follows the balancer, which may swap two replicas whenever the loads change, even in a cluster that has come to rest.
//!
//! A check that remembers where the groups are accepts such swaps, up to a limit, and no other change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use openraft_adapters::simulation::sleep;
use openraft_node::{GroupMove, LogId, Node, PlanStatus};

use super::until_plan;
use crate::application::Application;
use crate::ask::ask;
use crate::scene::{SECOND, Scene};

/// The loads change only a few times while a placement is remembered. A balancer that needs more swaps is oscillating.
const MOST_SWAPS: usize = 8;

/// One half of a swap.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    group: u64,
    from: u64,
    to: u64,
}

/// Where the plan wants each group.
type Wanted = BTreeMap<u64, BTreeSet<u64>>;

/// A change of the plan that balancing does not explain.
#[derive(Debug)]
pub(crate) enum Unexplained {
    NotASwap { before: Wanted, after: Wanted },
    TooManySwaps,
}

impl fmt::Display for Unexplained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotASwap { before, after } => {
                write!(f, "the plan has moved replicas from {before:?} to {after:?}")
            }
            Self::TooManySwaps => write!(f, "the balancer has swapped replicas more than {MOST_SWAPS} times"),
        }
    }
}

/// A placement that only the balancer may change.
pub(crate) struct Placement {
    wanted: Wanted,
    may_swap: bool,
    swaps: Vec<[Transfer; 2]>,
    /// Whether the replicas of the last swap are still moving.
    is_swapping: bool,
    /// The last entry of group 0 that this reflects. A node that has restarted may show an older plan.
    applied: Option<LogId<u64>>,
}

impl Placement {
    /// All groups of `plan` must be settled.
    pub(crate) fn of<A: Application>(scene: &Scene<A>, plan: &PlanStatus) -> Self {
        Self {
            wanted: wanted_by(plan),
            may_swap: balances(scene),
            swaps: Vec::new(),
            is_swapping: false,
            applied: None,
        }
    }

    /// Advances to `plan`, which must not be older than the last one.
    fn advance(&mut self, plan: &PlanStatus) -> Result<(), Unexplained> {
        let wanted = wanted_by(plan);
        if wanted != self.wanted {
            match swap_between(&self.wanted, &wanted) {
                Some(swap) if self.may_swap => self.swaps.push(swap),
                _ => return Err(Unexplained::NotASwap { before: self.wanted.clone(), after: wanted }),
            }
            self.wanted = wanted;
            self.is_swapping = true;
        }
        if plan.groups.iter().all(|row| row.is_settled) {
            self.is_swapping = false;
        }
        if self.swaps.len() > MOST_SWAPS { Err(Unexplained::TooManySwaps) } else { Ok(()) }
    }

    /// Advances to the newest plan that a running member has applied.
    pub(crate) fn catch_up<A: Application>(&mut self, scene: &Scene<A>) -> Result<(), Unexplained> {
        let mut newest = None;
        for id in scene.members() {
            let applied = scene.metrics(id, 0).and_then(|metrics| metrics.applied);
            if applied > self.applied {
                self.applied = applied;
                newest = scene.cluster.look(id, |node| node.raft_node().plan()).ok().flatten();
            }
        }
        newest.map_or(Ok(()), |plan| self.advance(&plan))
    }

    /// The nodes that must have a replica of `group` now. A replica that is still arriving does not count yet.
    fn holders(&self, group: u64) -> BTreeSet<u64> {
        let mut holders = self.wanted[&group].clone();
        if self.is_swapping {
            for transfer in self.swaps.last().into_iter().flatten() {
                if transfer.group == group {
                    holders.remove(&transfer.to);
                }
            }
        }
        holders
    }
}

fn balances<A: Application>(scene: &Scene<A>) -> bool {
    scene.settings.planned.is_some_and(|planned| planned.balances)
}

fn wanted_by(plan: &PlanStatus) -> Wanted {
    plan.groups.iter().map(|row| (row.group, row.wanted.iter().copied().collect())).collect()
}

/// `None` unless exactly two replicas have changed places.
fn swap_between(before: &Wanted, after: &Wanted) -> Option<[Transfer; 2]> {
    if !before.keys().eq(after.keys()) {
        return None;
    }
    let mut transfers = Vec::new();
    for (&group, old) in before {
        let left = Vec::from_iter(old - &after[&group]);
        let joined = Vec::from_iter(&after[&group] - old);
        match (&left[..], &joined[..]) {
            ([], []) => {}
            (&[from], &[to]) => transfers.push(Transfer { group, from, to }),
            _ => return None,
        }
    }
    match transfers[..] {
        [first, second] if first.from == second.to && first.to == second.from => Some([first, second]),
        _ => None,
    }
}

/// Keeps the holders in the book up to date, for as long as the book remembers a placement.
pub(crate) async fn follow<A: Application>(scene: Scene<A>) {
    loop {
        sleep(SECOND / 20).await;
        update_holders(&scene);
    }
}

/// Call this before comparing the holders with what the nodes have at this instant.
pub(crate) fn update_holders<A: Application>(scene: &Scene<A>) {
    let Some(mut placement) = scene.book().placement.take() else { return };
    let known_swaps = placement.swaps.len();
    if let Err(change) = placement.catch_up(scene) {
        scene.fail(format!("the cluster had come to rest, and {change}"));
    }
    for swap in &placement.swaps[known_swaps..] {
        scene.tell(format_args!("the balancer swaps two replicas: {swap:?}"));
    }
    let mut book = scene.book();
    for &group in placement.wanted.keys() {
        book.groups.entry(group).or_default().holders = placement.holders(group);
    }
    book.placement = Some(placement);
}

/// Node `id`, or the node to which the balancer has moved its replica of `group`.
pub(crate) fn current_holder<A: Application>(scene: &Scene<A>, id: u64, group: u64) -> u64 {
    let book = scene.book();
    let Some(placement) = &book.placement else { return id };
    if placement.wanted.get(&group).is_none_or(|wanted| wanted.contains(&id)) {
        return id;
    }
    let mut holder = id;
    for transfer in placement.swaps.iter().flatten() {
        if transfer.group == group && transfer.from == holder {
            holder = transfer.to;
        }
    }
    holder
}

pub(crate) fn is_swapping<A: Application>(scene: &Scene<A>) -> bool {
    scene.book().placement.as_ref().is_some_and(|placement| placement.is_swapping)
}

/// Returns at once unless a swap is under way.
pub(crate) async fn until_swapped<A: Application>(scene: &Scene<A>) {
    update_holders(scene);
    while is_swapping(scene) {
        sleep(SECOND / 20).await;
    }
}

/// Runs `work` while no replica moves. If the balancer interrupts it, it is cancelled and starts again after the swap.
pub(crate) async fn between_swaps<A: Application, F: Future>(
    scene: &Scene<A>,
    mut work: impl FnMut() -> F,
) -> F::Output {
    if !balances(scene) {
        return work().await;
    }
    loop {
        until_swapped(scene).await;
        let swaps = swap_count(scene);
        let next_swap = async {
            while swap_count(scene) == swaps {
                sleep(SECOND / 20).await;
            }
        };
        tokio::select! {
            biased;
            () = next_swap => {}
            done = work() => return done,
        }
    }
}

fn swap_count<A: Application>(scene: &Scene<A>) -> usize {
    scene.book().placement.as_ref().map_or(0, |placement| placement.swaps.len())
}

/// Keeps the balancer from moving `group`, and stops following it. Returns the node that has the replica of node `id` then.
pub(crate) async fn pin<A: Application>(scene: &Scene<A>, id: u64, group: u64) -> u64 {
    if group > 0 && balances(scene) {
        let attempt = || {
            let request = GroupMove::Leader(scene.any_present(group));
            ask(&scene.cluster, id, async move |node: Node<A>| node.move_group(group, request).await)
        };
        scene.until(format!("pinning group {group}"), attempt).await;
        until_plan(scene, "all groups are settled", |plan| plan.groups.iter().all(|row| row.is_settled))
            .await;
        until_swapped(scene).await;
    }
    let holder = current_holder(scene, id, group);
    scene.book().placement = None;
    holder
}
