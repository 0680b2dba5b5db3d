//! `Schedule`: starts faults, commands and the operator's tasks until a run has used up its steps.
//!
//! Faults and commands have the odd numbers, and tasks the even ones. `--only` selects them by these numbers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::Env;
use openraft_simulation::sim::Options;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::application::Application;
use crate::operator::{Task, perhaps_on_slow_disks};
use crate::scene::Scene;
use crate::settings::Step;
use crate::{faults, tools};

type Work<'a> = Option<BoxFuture<'a, ()>>;

pub(crate) struct Schedule<'s, 'a> {
    pub(crate) last_step: u64,
    /// The run gets at least to this number, however many steps that takes.
    pub(crate) least_number: u64,
    /// The longest pause between two faults.
    pub(crate) calm_ms: u64,
    /// What every seed does at this number, instead of the step that was drawn.
    pub(crate) fixed_step: &'s dyn Fn(u64) -> Work<'static>,
    /// The operator's task, given its number and the kind that was drawn.
    pub(crate) task: &'s dyn Fn(u64, Option<Task>) -> Work<'a>,
}

impl<'a> Schedule<'_, 'a> {
    /// Adds the numbers of what it starts to `made`. In the end it heals all faults, and returns the operator's unfinished task.
    pub(crate) async fn follow<A: Application>(
        self,
        scene: &'a Scene<A>,
        options: &Options,
        plan: &mut SmallRng,
        made: &mut BTreeSet<u64>,
    ) -> Work<'a> {
        // The task is polled here, so that it can be left alone while the cluster shows that it serves.
        let mut task: Work<'a> = None;
        for number in (1..).step_by(2) {
            let pause = plan.random_range(0..self.calm_ms);
            let step = *scene.settings.steps.choose(plan).expect("there are steps");
            let is_due = !scene.settings.is_sparse || plan.random_ratio(1, 8);
            let next = scene.settings.tasks.choose(plan).copied();
            let operating = async {
                if let Some(running) = &mut task {
                    running.await;
                    task = None;
                }
                std::future::pending::<()>().await;
            };
            let _ = Env::tokio().timeout(Duration::from_millis(pause), operating).await;
            if scene.cluster.world().steps() >= self.last_step && number > self.least_number {
                break;
            }
            if is_due && options.faults.has(number) && !scene.book().is_calm {
                let running = scene.begin((self.fixed_step)(number).unwrap_or_else(|| match step {
                    Step::Fault(fault) => faults::cause(scene.clone(), number, fault).boxed(),
                    Step::Tool(tool) => tools::call(scene.clone(), number, tool).boxed(),
                }));
                scene.lasting.lock().push(running);
                made.insert(number);
            }
            if task.is_none() && options.faults.has(number + 1) {
                task = (self.task)(number + 1, next).map(|task| perhaps_on_slow_disks(scene, task).boxed());
                made.extend(task.is_some().then_some(number + 1));
            }
        }
        scene.calm_down();
        task
    }
}
