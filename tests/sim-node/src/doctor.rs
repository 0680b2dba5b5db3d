//! Examines the directory of a stopped node as `doctor` does, and checks what the examination says.

use std::collections::BTreeMap;

use futures::FutureExt;
use openraft_node::{Examination, GroupExamination, Node};

use crate::application::Application;
use crate::excuses::Waiver;
use crate::faults::victim;

use crate::meetings::Event;
use crate::scene::{Scene, directory};

/// How a node is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Shutdown,
    Kill,
    /// The power fails after the device has written the page cache.
    IdlePowerFailure,
    PowerFailure,
}

/// A node that the operator has stopped. It is started again when this value is dropped.
pub(crate) struct Stopped<'a, A: Application> {
    scene: &'a Scene<A>,
    pub(crate) id: u64,
    /// Whether the evidence of the last round may be lost. Then a store notices only one changed bit or
    /// unreadable block for certain.
    pub(crate) is_torn: bool,
    /// The last entry that each replica had applied, of those that took part in their groups.
    pub(crate) applied: BTreeMap<u64, u64>,
    /// The groups that it has listed, if it was shut down. Otherwise it may not have stored a removal.
    listed: Option<Vec<u64>>,
}

impl<A: Application> Drop for Stopped<'_, A> {
    fn drop(&mut self) {
        self.scene.book().held.remove(&self.id);
    }
}

impl<'a, A: Application> Stopped<'a, A> {
    /// Stops node `id` in some way.
    pub(crate) async fn somehow(scene: &'a Scene<A>, id: u64) -> Self {
        let ways = [Stop::Shutdown, Stop::Kill, Stop::IdlePowerFailure, Stop::PowerFailure];
        Self::by(scene, id, scene.pick(ways).expect("there are ways")).await
    }

    pub(crate) async fn by(scene: &'a Scene<A>, id: u64, how: Stop) -> Self {
        let applied = |group| {
            let metrics = scene.metrics(id, group).filter(|metrics| metrics.misfit.is_none())?;
            Some((group, metrics.applied?.index))
        };
        let applied = scene.groups_of(id).into_iter().filter_map(applied).collect();
        scene.tell(format_args!("node {id} is stopped: {how:?}"));
        // It may have lost its power since the supervisor has looked.
        let runs = scene.program(id).is_some() && scene.book().settled.contains(&id);
        let is_torn = how == Stop::PowerFailure || !runs;
        let list = |node: &Node<A>| {
            let listed = node.groups().list().into_iter().map(|info| info.group);
            node.closing().now_or_never().is_none().then(|| listed.collect())
        };
        let mut listed = scene.cluster.look(id, list).ok().flatten();
        let counts = scene.cluster.machine(id).disk().counts();
        scene.book().held.insert(id);
        let machine = scene.cluster.machine(id);
        match how {
            Stop::Shutdown => scene.cluster.shutdown(id).await,
            Stop::Kill | Stop::IdlePowerFailure => machine.kill(),
            Stop::PowerFailure => machine.cut_power(),
        }
        machine.disk().write_back();
        if how == Stop::IdlePowerFailure {
            machine.cut_power();
        }
        // A plan may give it a replica at any time.
        listed.take_if(|_| scene.settings.planned.is_some());
        listed.take_if(|_| how != Stop::Shutdown || is_torn || machine.disk().counts() != counts);
        Self { scene, id, is_torn, applied, listed }
    }

    /// Reads the directory. If that is called intact, it must have all that the node had applied.
    pub(crate) async fn examine(&self) -> Result<Examination, String> {
        let Self { scene, id, .. } = *self;
        let machine = scene.cluster.machine(id);
        let fingerprint = || machine.disk().copy(directory()).map(|copy| copy.fingerprint());
        let found = loop {
            let (before, counts) = (fingerprint(), machine.disk().counts());
            let program = machine.start();
            let found =
                program.run(async { Examination::read_with(directory(), Some(&A::opener())).await }).await;
            program.kill();
            // Otherwise a fault has hit the tool.
            if let Some(found) = found.filter(|_| machine.disk().counts().failures == counts.failures) {
                // After a failed write, the page cache may have shown what the device lacks.
                if fingerprint() != before {
                    let what = format!("an examination has changed the directory of node {id}");
                    scene.fail_or_waive(counts.failures > 0, Waiver::ExaminationChangedFiles, what);
                }
                break found.map_err(|error| error.to_string());
            }
            scene.count(Event::InterruptedTool, 0);
        };
        scene.count(Event::Examination, 0);
        scene.tell(format_args!("the examination of node {id} finds {:?}", damage_in(&found)));
        if let Ok(found) = &found
            && !found.is_damaged()
            && let Err(lack) = self.is_whole(found)
        {
            scene.fail(format!("an examination calls the directory of node {id} intact, and it {lack}"));
        }
        found
    }

    fn is_whole(&self, found: &Examination) -> Result<(), String> {
        for (&group, &applied) in &self.applied {
            let replica = found.group(group).filter(|replica| !replica.has_ended);
            let replica = replica.ok_or_else(|| format!("lacks the group {group}"))?;
            if replica.last_log_id.max(replica.snapshot).is_none_or(|last| last.index < applied) {
                return Err(format!(
                    "lacks the entry {applied} of the group {group}, which the node had applied"
                ));
            }
            if (if group == 0 { &found.cluster_id } else { &replica.group_id }).is_none() {
                return Err(format!("lacks the id of the group {group}"));
            }
        }
        let (Some(listed), own) = (&self.listed, self.scene.groups_of(self.id)) else { return Ok(()) };
        let is_stray = |GroupExamination { group, has_ended, .. }: &&GroupExamination| {
            !has_ended && !own.contains(group) && !listed.contains(group)
        };
        found.groups.iter().find(is_stray).map_or(Ok(()), |replica| {
            Err(format!("has a replica of the group {}, which the node had given up", replica.group))
        })
    }
}

/// What an examination has found to be damaged.
pub(crate) fn damage_in(found: &Result<Examination, String>) -> Vec<&String> {
    match found {
        Ok(found) => {
            let of_groups = found.groups.iter().flat_map(|group| &group.damage);
            found.damage.iter().chain(of_groups).chain(&found.obstacles).collect()
        }
        Err(error) => vec![error],
    }
}

pub(crate) async fn examine_sound_node<A: Application>(scene: &Scene<A>) {
    let id = victim(scene);
    let found = Stopped::somehow(scene, id).await.examine().await;
    if let [first, ..] = damage_in(&found)[..] {
        scene.fail(format!("an examination finds damage on the sound disk of node {id}: {first}"));
    }
}
