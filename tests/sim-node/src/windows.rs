//! Holds short windows open. One thread stops at a random disk call of a flush, checkpoint, purge, installation or rewrite.
//! Clients keep writing, and then a fault hits the node, either inside the window or just after it.

use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::simulation::{Strike, sleep};

use crate::aims::{Aim, Moment, leave_behind};
use crate::application::Application;
use crate::faults::{Fault, cause_on, shrink_state, victim};
use crate::scene::Scene;
use crate::settings::{Settings, States};
use crate::tools::take_snapshot;

/// The windows that a run has, depending on where its states are.
fn moments(settings: &Settings) -> &'static [Moment] {
    use Moment::{Checkpoint, Fold, Installation, Purge, Rewrite, StateSync};
    match settings.states {
        _ if settings.table_memory.is_some() => &[Fold, Fold, StateSync, Checkpoint, Installation, Rewrite],
        States::InMemory => &[Checkpoint, Checkpoint, Installation, Purge],
        _ => &[StateSync, Checkpoint, Installation, Purge],
    }
}

const FAULTS: [Fault; 8] = [
    Fault::PowerFailure,
    Fault::PowerFailure,
    Fault::PowerFailureAtDisk,
    Fault::Kill,
    Fault::Shutdown,
    Fault::FailingDisk,
    Fault::Quota,
    Fault::Partition,
];

pub(crate) async fn open<A: Application>(scene: Scene<A>, number: u64) {
    let id = victim(&scene);
    let moment = *scene.pick(moments(&scene.settings)).expect("there are moments");
    open_at(scene, number, id, moment).await;
}

/// Makes node `id` reach `moment`, and holds it there.
pub(crate) async fn open_at<A: Application>(scene: Scene<A>, number: u64, id: u64, moment: Moment) {
    let has_replica =
        |group: &u64| scene.replica(id, *group).is_some() && scene.book().twin != Some((*group, id));
    let group = scene.pick(scene.groups().into_iter().filter(has_replica)).unwrap_or(0);
    if moment == Moment::Installation {
        leave_behind(&scene, id, group).await;
    }
    let of_task = scene.clone();
    let _work = scene.begin(async move {
        match moment {
            Moment::Installation => {}
            Moment::Rewrite => shrink_state(&of_task, id, group).await,
            _ => take_snapshot(of_task, id, group).await,
        }
    });
    hold(&scene, number, (id, group), moment).await;
}

/// Holds node `id` when it next reaches `moment`, while its replica of `group` gets more writes and another checkpoint.
pub(crate) async fn hold<A: Application>(
    scene: &Scene<A>,
    number: u64,
    (id, group): (u64, u64),
    moment: Moment,
) {
    let duration = scene.millis(300, 2_000);
    scene.tell(format_args!("{number}: node {id} will be held for {duration:?} at {moment:?}"));
    if !Aim::with(scene, &[scene.cluster.machine(id)], moment, Strike::Delay(duration)).wait().await {
        return;
    }
    let writing = async {
        while { scene.book().twin } != Some((group, id)) {
            A::touch(scene, id, group).await.ok();
            if scene.chance.one_in(6) {
                take_snapshot(scene.clone(), id, group).await;
            }
            sleep(scene.millis(10, 200)).await;
        }
    };
    close(scene, number, id, duration, writing).await;
}

/// Runs `writing` in a window that stays open for `duration`, and then causes a fault on node `id`.
pub(crate) async fn close<A: Application>(
    scene: &Scene<A>,
    number: u64,
    id: u64,
    duration: Duration,
    writing: impl Future<Output = ()>,
) {
    let until_fault = if scene.chance.one_in(2) { duration * 3 / 4 } else { duration + scene.millis(0, 300) };
    let _ = Env::tokio().timeout(until_fault, writing).await;
    if scene.members().contains(&id) {
        cause_on(scene.clone(), number, scene.pick(FAULTS).expect("there are faults"), id).await;
    }
}
