//! Turns the steps of a round into edits of the plan and actions on local replicas.
//!
//! Nothing takes effect here. The reconciler submits the edits first, and runs the actions only if they were committed.
//! A committed edit may still have failed its compare-and-set.

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::PlanEdit;

use super::creation::NewReplica;
use super::errors::{RoundError, StepError};
use super::recovery;
use super::replicas::{LocalReplica, LocalReplicas};
use super::selection::DueStep;
use super::tending::RunningReplica;
use crate::erased::groups::AnyGroups;
use crate::host::replica::Replica;
use crate::plan::decide::recovery::steps::{RecoveryStep, inherited};
use crate::plan::decide::steps::{Me, Step};
use crate::plan::stored::rows::draw;
use crate::plan::stored::view::PlanView;

/// A step on a local replica. It starts when it is first polled, and returns its group with its outcome.
pub(super) type Action<'a> = BoxFuture<'a, (u64, Result<(), StepError>)>;

pub(super) fn action<'a>(
    group: u64,
    step: impl Future<Output = Result<(), StepError>> + Send + 'a,
) -> Action<'a> {
    step.map(move |outcome| (group, outcome)).boxed()
}

/// What the steps of a round were decided on.
#[derive(Clone, Copy)]
pub(super) struct RoundContext<'a> {
    pub(super) node: &'a Replica,
    pub(super) groups: &'a dyn AnyGroups,
    /// Confirmed after `replicas` were read.
    pub(super) view: &'a PlanView,
    pub(super) me: Me,
    pub(super) replicas: &'a LocalReplicas,
}

/// Everything that a round will do.
pub(super) struct Work<'a> {
    pub(super) context: RoundContext<'a>,
    pub(super) edits: Vec<PlanEdit>,
    /// The replicas that `edits` claim. Each is created only if its claim takes effect.
    pub(super) new_replicas: Vec<NewReplica>,
    pub(super) actions: Vec<Action<'a>>,
}

impl<'a> Work<'a> {
    pub(super) fn new(context: RoundContext<'a>) -> Self {
        Self { context, edits: Vec::new(), new_replicas: Vec::new(), actions: Vec::new() }
    }

    pub(super) fn add_step(&mut self, due: DueStep) -> Result<(), RoundError> {
        let RoundContext { node, groups, view, me, replicas } = self.context;
        let DueStep { group, row, step } = due;
        match step {
            Step::Record(new_row) => self.edits.push(view.set_group(group, &new_row)),
            Step::Recover(RecoveryStep::Inherit) => {
                let random_for_store = draw().map_err(RoundError::Random)?;
                let random_for_group = draw().map_err(RoundError::Random)?;
                let new_row = inherited(row, me, random_for_store, random_for_group);
                self.edits.push(view.set_group(group, &new_row));
            }
            Step::Recover(step) => {
                self.actions.push(action(group, recovery::execute(node, groups, group, step)))
            }
            step => {
                if let Some(LocalReplica::Running(held, raft)) = replicas.get(group) {
                    let replica = RunningReplica { node, groups, view, group, held, raft: &**raft };
                    self.actions.push(action(group, replica.execute(step)));
                } else {
                    let (claim, new_replica) = NewReplica::claim(view, group, row, me, &step)?;
                    self.edits.push(claim);
                    self.new_replicas.push(new_replica);
                }
            }
        }
        Ok(())
    }
}
