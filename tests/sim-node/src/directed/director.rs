//! `Director`: carries out the steps of a script, and fails the run if it misses a goal.

use openraft_adapters::simulation::sleep;

use super::script::{Ending, Goal, Script, Step};
use crate::application::Application;
use crate::coverage::Requirement;
use crate::fallbacks::Fallbacks;
use crate::run::in_time;
use crate::scene::{SECOND, Scene};
use crate::service;
use crate::settings::Settings;

/// Most acts reach their goals at once. One that succeeds only every fourth time misses with one seed in 100,000.
const MOST_ATTEMPTS: u64 = 40;

pub(crate) struct Director<'a> {
    script: &'static Script,
    requirements: Vec<Requirement>,
    fallbacks: &'a Fallbacks,
}

impl<'a> Director<'a> {
    pub(super) fn new(
        script: &'static Script,
        requirements: Vec<Requirement>,
        fallbacks: &'a Fallbacks,
    ) -> Self {
        Self { script, requirements, fallbacks }
    }

    /// Turns the settings of a random seed into those of the script.
    pub(crate) fn prepare(&self, settings: &mut Settings) {
        settings.is_sparse = false;
        settings.has_old_disks = false;
        // These would take most of the processor time.
        settings.checks_all_promises = false;
        settings.config.heartbeat_interval_ms = 200;
        settings.branches = self.script.branches;
        // A replica that is left behind soon needs a snapshot.
        settings.config.snapshot_keep_entries = settings.config.snapshot_keep_entries.min(5);
        settings.config.purge_pin_absence_ms = settings.config.purge_pin_absence_ms.min(1_000);
        (self.script.prepare)(settings);
    }

    pub(crate) fn ending(&self) -> Ending {
        self.script.ending
    }

    pub(crate) fn has_steps(&self) -> bool {
        !self.script.steps.is_empty()
    }

    /// Returns when all faults have ended, and all members run.
    pub(crate) async fn follow_steps<A: Application>(&self, scene: &Scene<A>) {
        for (number, Step(act, goals)) in (1..).zip(self.script.steps) {
            for attempt in 1..=MOST_ATTEMPTS {
                let Some(goal) = self.missed(scene, goals.iter()).into_iter().next() else { break };
                scene.tell(format_args!("step {number}, attempt {attempt}, for {goal}"));
                let acting = async {
                    act.perform(scene, number).await;
                    // Some faults wait for a later call of the disk.
                    sleep(SECOND).await;
                    scene.calm_down();
                    sleep(SECOND / 5).await;
                    service::until_settled(scene).await;
                };
                in_time(scene, &format!("step {number}"), acting).await;
                service::let_faults_begin(scene);
                scene.book().is_quiet = false;
            }
        }
    }

    /// Call this at the end of the run.
    pub(crate) fn check_goals<A: Application>(&self, scene: &Scene<A>) {
        let missed: Vec<_> =
            self.missed(scene, self.script.goals()).iter().map(Requirement::to_string).collect();
        if !missed.is_empty() {
            scene.fail(format!("the script has not reached {}", missed.join("; ")));
        }
    }

    fn missed<A: Application>(
        &self,
        scene: &Scene<A>,
        goals: impl Iterator<Item = &'static Goal>,
    ) -> Vec<Requirement> {
        let book = scene.book();
        let required = goals.map(|goal| goal.requirement()).filter(|goal| self.requirements.contains(goal));
        required.filter(|goal| !goal.is_met(&book.meetings, self.fallbacks)).collect()
    }
}
