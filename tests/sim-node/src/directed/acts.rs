//! `Act`: what a step of a script does. Most acts are the faults and tasks of the random seeds.

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join};
use openraft_adapters::simulation::sleep;

use super::strikes::Strike;
use crate::aims::Moment;
use crate::application::Application;
use crate::faults::{self, Fault, leader, victim};
use crate::operator::{self, Task};
use crate::scene::Scene;
use crate::tools::{self, Tool};
use crate::{damage, moves, planned, windows};

#[derive(Clone, Copy)]
pub(crate) enum Act {
    Fault(Fault),
    /// The same, but the victim always leads a group.
    OnLeader(Fault),
    Strike(Strike),
    /// Holds this work at a random disk call, and then causes a fault.
    Window(Moment),
    Tool(Tool),
    Damage(damage::Kind),
    /// Only in a run without a plan.
    Task(Task),
    /// Only in a run with a plan.
    Planned(planned::tasks::Task),
    OnSlowDisks(&'static Act),
    /// The second act begins while the first is under way.
    Beside(&'static Act, &'static Act),
    /// Only in a run without moves.
    Ledger(fn(&Scene) -> LocalBoxFuture<'_, ()>),
    /// Only in a run with moves.
    Moves(fn(&moves::Scene) -> LocalBoxFuture<'_, ()>),
}

impl Act {
    /// `number` identifies it in the story of the run.
    pub(super) fn perform<A: Application>(self, scene: &Scene<A>, number: u64) -> LocalBoxFuture<'_, ()> {
        match self {
            Self::Fault(fault) => faults::cause(scene.clone(), number, fault).boxed_local(),
            Self::OnLeader(fault) => {
                faults::cause_on(scene.clone(), number, fault, any_leader(scene)).boxed_local()
            }
            Self::Strike(strike) => strike.cause(scene, number).boxed_local(),
            Self::Window(moment) => {
                windows::open_at(scene.clone(), number, victim(scene), moment).boxed_local()
            }
            Self::Tool(tool) => tools::call(scene.clone(), number, tool).boxed_local(),
            Self::Damage(kind) => corrupt(scene, kind).boxed_local(),
            Self::Task(task) => operator::carry_out(scene.of_application(), number, task).boxed_local(),
            Self::Planned(task) => {
                planned::tasks::perform(scene, number, task, scene.any_present(0)).boxed_local()
            }
            Self::OnSlowDisks(act) => {
                operator::on_slow_disks(scene, act.perform(scene, number)).boxed_local()
            }
            Self::Beside(first, second) => {
                let later = async move {
                    sleep(scene.millis(50, 500)).await;
                    second.perform(scene, number).await;
                };
                join(first.perform(scene, number), later).map(drop).boxed_local()
            }
            Self::Ledger(act) => act(scene.of_application()),
            Self::Moves(act) => act(scene.of_application()),
        }
    }
}

pub(super) fn any_leader<A: Application>(scene: &Scene<A>) -> u64 {
    let group = scene.pick(scene.groups()).unwrap_or(0);
    leader(scene, group).unwrap_or_else(|| victim(scene))
}

async fn corrupt<A: Application>(scene: &Scene<A>, kind: damage::Kind) {
    if scene.settings.planned.is_some() {
        return planned::tasks::damage_disk(scene, Some(kind)).await;
    }
    damage::copy_directories(scene.of_application());
    damage::and_mend(scene, Some(kind)).await;
}
