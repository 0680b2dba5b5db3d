//! The retry loop that admin requests use to edit the plan.
//!
//! An edit is a compare-and-set, and submitting it does not reveal whether it took effect. So each attempt reads a confirmed
//! plan, returns if that already has the desired state, and otherwise submits an edit for the next attempt to verify.
//!
//! Once an edit may have been submitted, a failed read makes the outcome unknown.

use openraft_adapters::PlanEdit;
use openraft_client::WriteError;

use crate::host::replica::Replica;
use crate::plan::local::{Planning, submit};
use crate::plan::stored::view::PlanView;

#[derive(Clone, Copy)]
pub(super) struct Attempt {
    /// How many earlier attempts have submitted edits.
    earlier_writes: u32,
    writes_max: u32,
}

/// The attempts of one request: `writes_max` that may write, and a last one that only verifies.
pub(super) fn attempts(writes_max: u32) -> impl Iterator<Item = Attempt> {
    (0..=writes_max).map(move |earlier_writes| Attempt { earlier_writes, writes_max })
}

impl Attempt {
    pub(super) fn is_first(self) -> bool {
        self.earlier_writes == 0
    }

    /// Reads a plan that includes the edits of all earlier attempts. Returns `None` if the cluster has no plan.
    pub(super) async fn read_plan(
        self,
        node: &Replica,
        planning: &Planning,
    ) -> Result<Option<PlanView>, WriteError> {
        match planning.confirmed_view(node).await {
            Ok(view) => Ok(view),
            Err(reason) if self.is_first() => Err(WriteError::NotWritten { reason }),
            Err(reason) => Err(WriteError::OutcomeUnknown { reason }),
        }
    }

    /// Submits `edits`, except in the last attempt, after which nothing would verify them.
    pub(super) async fn submit(self, node: &Replica, edits: Vec<PlanEdit>) -> Result<(), WriteError> {
        if self.earlier_writes < self.writes_max {
            submit(node, edits).await?;
        }
        Ok(())
    }
}
