//! An operator who follows the manual, and slips. It does one task at a time, and repeats each step until that
//! has succeeded. After every task, each group has at least three voters with sound disks.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;

use crate::application::Application;
use crate::faults::victim;
use crate::meetings::During;
use crate::scene::{Scene, UNTIL_FURTHER_NOTICE};
use crate::{absence, damage, diverging, doctor, doubt, groups, machines, service, twin};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    /// A part of a disk is ruined, and the operator mends the node later.
    Damage,
    /// The same for the states. It is not drawn like the others, but is the [last task](last_task) of many runs on tables.
    DamageStates,
    /// A node stops, and `doctor` reads its directory.
    Examine,
    /// All other faults pause, and a node fails.
    LoseNode,
    ReplaceMachine,
    /// `member replace` ends without an answer, and is repeated when the node is back.
    ReplaceTwice,
    /// All other faults pause, and a cut line holds an order up until the operator has given up.
    GiveUpOrder,
    /// A leader is cut off, and gets entries that are never committed.
    DeposeLeader,
    CreateGroup,
    MoveReplica,
    MoveGroup,
    DestroyGroup,
    /// A replica comes and goes behind the back of a leader that was replaced while it rested.
    BypassLeader,
    /// `lead` is called on a node that has no replica of the group.
    LeadElsewhere,
}

impl Task {
    pub(crate) const ALL: [Self; 13] = [
        Self::Damage,
        Self::Examine,
        Self::LoseNode,
        Self::ReplaceMachine,
        Self::CreateGroup,
        Self::MoveReplica,
        Self::MoveGroup,
        Self::DestroyGroup,
        Self::LeadElsewhere,
        Self::ReplaceTwice,
        Self::GiveUpOrder,
        Self::DeposeLeader,
        Self::BypassLeader,
    ];

    pub(crate) fn needs_groups(self) -> bool {
        matches!(
            self,
            Self::CreateGroup
                | Self::MoveReplica
                | Self::MoveGroup
                | Self::DestroyGroup
                | Self::LeadElsewhere
                | Self::BypassLeader
        )
    }

    /// Whether a node may miss all of it.
    pub(crate) fn has_absence(self) -> bool {
        matches!(self, Self::ReplaceMachine | Self::MoveReplica | Self::MoveGroup | Self::DestroyGroup)
    }

    /// How often it is drawn, beside the others.
    pub(crate) fn weight(self) -> usize {
        match self {
            Self::Damage => 6,
            Self::MoveReplica | Self::MoveGroup | Self::DestroyGroup | Self::BypassLeader => 3,
            Self::ReplaceTwice | Self::DeposeLeader | Self::LoseNode => 2,
            _ => 1,
        }
    }
}

pub(crate) async fn carry_out(scene: &Scene, number: u64, task: Task) {
    damage::copy_directories(scene);
    scene.tell(format_args!("{number}: {task:?}"));
    let work = match (task, scene.pick(scene.groups().into_iter().skip(1))) {
        (Task::Damage, _) => damage::and_mend(scene, None).boxed(),
        (Task::DamageStates, _) => damage::and_mend(scene, Some(damage::Kind::States)).boxed(),
        (Task::Examine, _) => doctor::examine_sound_node(scene).boxed(),
        (Task::LoseNode, _) => service::lose_a_node(scene).boxed(),
        (Task::ReplaceMachine, _) => changing(scene, machines::replace_machine(scene)).boxed(),
        (Task::ReplaceTwice, _) => changing(scene, doubt::replace_twice(scene)).boxed(),
        (Task::GiveUpOrder, _) => doubt::give_up_order(scene).boxed(),
        (Task::DeposeLeader, _) => diverging::depose_leader(scene).boxed(),
        (Task::CreateGroup, _) | (_, None) => changing(scene, groups::create(scene, 1, 3).map(drop)).boxed(),
        (Task::MoveReplica, Some(group)) => {
            let moving = groups::move_replica(scene, group, None);
            changing(scene, absence::perhaps_during(scene, group, 2, moving)).boxed()
        }
        (Task::MoveGroup, Some(group)) => changing(scene, groups::move_all(scene, group)).boxed(),
        (Task::BypassLeader, Some(group)) => changing(scene, groups::bypass_leader(scene, group)).boxed(),
        (Task::DestroyGroup, Some(group)) => groups::destroy(scene, group).boxed(),
        (Task::LeadElsewhere, Some(group)) => match groups::any_vacant(scene, group) {
            Some(id) => twin::create(scene, group, id).boxed(),
            None => return,
        },
    };
    work.await;
    twin::destroy(scene).await;
}

/// A run has time for only a few tasks. So one of those that need no other fault follows when the faults have ended.
pub(crate) async fn last_task(scene: &Scene) {
    let has_vacancy = scene.groups().len() > 1 && scene.members().len() > 3;
    let tasks = [Task::LoseNode, Task::Damage].into_iter().chain(has_vacancy.then_some(Task::BypassLeader));
    let task = match scene.settings.table_memory.is_some() && scene.chance.one_in(2) {
        true => Some(Task::DamageStates),
        false => scene.pick(tasks).filter(|_| !scene.chance.one_in(3)),
    };
    if let Some(task) = task {
        carry_out(scene, 0, task).await;
        scene.book().is_quiet = true;
    }
}

/// Now and then, one or two disks are slow for the whole `task`.
pub(crate) async fn perhaps_on_slow_disks<A: Application>(scene: &Scene<A>, task: impl Future<Output = ()>) {
    if scene.chance.one_in(5) { on_slow_disks(scene, task).await } else { task.await }
}

pub(crate) async fn on_slow_disks<A: Application>(scene: &Scene<A>, task: impl Future<Output = ()>) {
    let slow: BTreeSet<u64> = [victim(scene), victim(scene)].into();
    let set = |syncs| slow.iter().for_each(|id| scene.cluster.machine(*id).disk().slow_down_syncs(syncs));
    let syncs = scene.millis(30, 200);
    scene.tell(format_args!("during the next task, each sync of the nodes {slow:?} takes {syncs:?} longer"));
    set(syncs);
    scene.lasts(During::SlowDisks, UNTIL_FURTHER_NOTICE);
    task.await;
    scene.lasts(During::SlowDisks, Duration::ZERO);
    set(Duration::ZERO);
}

/// Notes that members change while `change` runs.
pub(crate) async fn changing<A: Application>(scene: &Scene<A>, change: impl Future<Output = ()>) {
    scene.lasts(During::Change, UNTIL_FURTHER_NOTICE);
    change.await;
    scene.lasts(During::Change, Default::default());
}
