//! Runs in which the library's plan places the groups. The operator only adds, drains, loses and replaces nodes
//! (`tasks`), and `checks` says what the plan must do meanwhile. In the end, groups may lose their majority (`loss`).
//! `placement` follows the balancer for the checks that remember where the groups are.

pub(crate) mod checks;
pub(crate) mod loss;
pub(crate) mod placement;
mod returning;
mod survivors;
pub(crate) mod tasks;

use std::time::Duration;

use openraft_node::{ClusterVersion, GroupPlan, Node, PlanStatus};
use rand::Rng;
use rand::rngs::SmallRng;

use crate::application::Application;
use crate::ask::ask;
use crate::meetings::Event;
use crate::moves::Moves;
use crate::scene::{Builder, Scene};

/// A task that takes so long, and needs so many nodes, that chance alone would seldom see its end.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FirstTask {
    Partition,
    Death,
    /// A disk is lost while replicas move to a new node.
    LossInAMove,
}

/// The plan that a seed has drawn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Planned {
    pub(crate) groups: u16,
    pub(crate) replicas: usize,
    pub(crate) repair_after: Duration,
    /// How many zones there are; 0 if the nodes name none.
    pub(crate) zones: u64,
    pub(crate) first_task: Option<FirstTask>,
    /// The groups are created by hand, in an older version, and the operator lets the plan adopt them.
    pub(crate) adopts: bool,
    /// Whether the balancer reacts to the small loads of a simulation.
    pub(crate) balances: bool,
    /// If slots move between the groups.
    pub(crate) moves: Option<Moves>,
}

impl Planned {
    /// That of release 0.2.0.
    pub(crate) const VERSION_WITHOUT_PLANS: ClusterVersion = ClusterVersion(6);

    pub(crate) fn draw(seed: u64, rng: &mut SmallRng) -> Self {
        Self {
            groups: rng.random_range(2..=8),
            replicas: 3,
            repair_after: Duration::from_secs(rng.random_range(4..15)),
            zones: [0, 0, 2, 3][rng.random_range(0..4)],
            first_task: match seed % 10 {
                0 | 5 => Some(FirstTask::Partition),
                2 | 7 => Some(FirstTask::Death),
                9 => Some(FirstTask::LossInAMove),
                _ => None,
            },
            adopts: seed % 5 == 3,
            balances: seed % 2 == 1,
            moves: None,
        }
    }

    /// A node without a zone is one of its own.
    pub(crate) fn zone_of(&self, id: u64) -> u64 {
        id.checked_rem(self.zones).unwrap_or(id)
    }

    pub(crate) fn give_to_node<A: Application>(&self, id: u64, builder: Builder<A>) -> Builder<A> {
        let plan = if self.adopts {
            GroupPlan::deferred()
        } else {
            GroupPlan::new(self.groups, self.replicas as u8)
        };
        let plan = self.moves.map_or(plan, |moves| moves.give_to_plan(plan));
        let plan =
            if self.balances { plan.balance_small_loads(Duration::from_secs(2), 200, 1) } else { plan };
        let builder = builder.plan(plan.repair_after(self.repair_after));
        if self.zones > 0 { builder.zone(self.zone_of(id).to_string()) } else { builder }
    }
}

/// Raises the version, and lets the plan adopt the groups, if they still wait for that.
pub(crate) async fn adopt<A: Application>(scene: &Scene<A>) {
    let Some(Planned { groups, replicas, .. }) =
        scene.settings.planned.filter(|_| scene.book().awaits_adoption)
    else {
        return;
    };
    scene.tell("the plan adopts the groups");
    checks::forget_holders(scene);
    let order = async move |node: Node<A>| {
        node.raft_node().raise_version(None).await?;
        node.raft_node().adopt_groups(groups, replicas as u8).await
    };
    scene.until("adopting the groups", || ask(&scene.cluster, scene.any_present(0), order)).await;
    scene.count(Event::Adoption, 0);
    scene.book().awaits_adoption = false;
}

/// How many replicas each group should have.
pub(crate) fn replicas<A: Application>(scene: &Scene<A>) -> usize {
    scene.settings.planned.expect("the run has a plan").replicas
}

/// The plan, with all that was committed before the call.
pub(crate) async fn confirmed_plan<A: Application>(scene: &Scene<A>) -> Result<PlanStatus, String> {
    let read = async |node: Node<A>| {
        node.raft_node().confirm_read(Default::default()).await.map_err(|error| error.to_string())?;
        node.raft_node().plan().ok_or_else(|| format!("there is no plan: {:?}", node.status().waiting_for))
    };
    ask(&scene.cluster, scene.any_present(0), read).await
}

/// Waits for a plan that `is_right`.
pub(crate) async fn until_plan<A: Application>(
    scene: &Scene<A>,
    what: &str,
    is_right: impl Fn(&PlanStatus) -> bool,
) -> PlanStatus {
    let attempt = async || {
        let plan = confirmed_plan(scene).await?;
        if is_right(&plan) { Ok(plan) } else { Err(format!("{plan:?}")) }
    };
    scene.until(format!("waiting until {what}"), attempt).await
}
