//! The checks that a move must pass before its source freezes. They change nothing.
//!
//! A freeze is never undone, so everything that could refuse the move has to be found here.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;

use super::error::{GiveUp, Retry, StepError, Wait};
use super::fit::{disk_bytes, space_to_continue};
use super::redundancy::{self, Before};
use super::requests;
use super::sides::Side;
use crate::host::replica::Replica;
use crate::plan::local::reports::report_from;
use crate::plan::local::settings::GroupPlan;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::view::PlanView;
use crate::safeguards::space::Capacity;

/// Without an early copy, the frozen slots may be up to this many times the size of a move.
const OVERSIZE_FACTOR: u64 = 8;
/// How long a node may take to report its free space.
const REPORT_TIMEOUT: Duration = Duration::from_millis(300);

pub(super) struct Preflight<'a> {
    pub(super) node: &'a Replica,
    pub(super) view: &'a PlanView,
    pub(super) moving: SlotMove,
    pub(super) settings: &'a GroupPlan,
}

impl Preflight<'_> {
    /// Fails unless all of the source's data is in tables whose rows can move. This must precede any other query of the
    /// source, because a group without tables answers no other.
    pub(super) async fn check_source_tables(&self) -> Result<(), StepError> {
        match requests::obstacle(self.node, self.view, self.moving.from).await? {
            Some(reason) => Err(GiveUp::RowsCannotMove(reason).into()),
            None => Ok(()),
        }
    }

    /// The remaining checks for a move that copies all of its rows while they are frozen.
    pub(super) async fn check_frozen_copy(&self, target: &Side) -> Result<(), StepError> {
        let Self { node, view, moving, settings } = *self;
        let max_bytes = settings.move_bytes.saturating_mul(OVERSIZE_FACTOR);
        let prefix = requests::weigh(node, view, moving.from, moving.range(), max_bytes).await?;
        if prefix.slot_count < moving.slots().len() {
            if prefix.slot_count == 0 {
                return Err(GiveUp::SlotTooLarge.into());
            }
            return Err(Retry::SlotsGrew.into());
        }
        self.check_target(target, prefix.bytes, 0).await
    }

    /// The remaining checks for an early copy of `bytes`.
    pub(super) async fn check_early_copy(&self, target: &Side, bytes: u64) -> Result<(), StepError> {
        // The copy is cancelled as soon as there is no space for one more part, so that much must be left at its end.
        self.check_target(target, bytes, self.settings.move_bytes).await
    }

    /// Fails unless the target can take `bytes` of rows, and its disks `headroom_bytes` more.
    async fn check_target(&self, target: &Side, bytes: u64, headroom_bytes: u64) -> Result<(), StepError> {
        let Self { node, view, moving, .. } = *self;
        if requests::has_rows(node, view, moving.to, moving.range()).await? {
            return Err(
                GiveUp::TargetHasRows { from: moving.from, to: moving.to, slots: moving.slots() }.into()
            );
        }
        let state_limit = Capacity::on(&node.host).states.as_ref().and_then(|states| states.limit());
        if let Some(size) = target.survey.size
            && let Some(limit) = state_limit
            && size + bytes > limit
        {
            return Err(Wait::StateLimit { group: moving.to }.into());
        }
        self.check_space(bytes + headroom_bytes).await?;
        self.check_voters().await
    }

    /// Fails if a replica of the target reports that it has no disk space for `bytes` of rows.
    pub(super) async fn check_space(&self, bytes: u64) -> Result<(), StepError> {
        let group = self.moving.to;
        let holders = self.view.holders(&self.view.group(group).unwrap_or_default());
        let queries: Vec<_> =
            holders.iter().map(|holder| self.allowance_on(*holder, bytes).boxed()).collect();
        let allowances = join_all(queries).await;
        let needed_bytes = disk_bytes(bytes, self.settings);
        for (holder, allowance) in holders.into_iter().zip(allowances) {
            if let Some(spare_bytes) = allowance
                && spare_bytes < needed_bytes
            {
                return Err(Wait::NoSpace { node: holder, group, needed_bytes, spare_bytes }.into());
            }
        }
        Ok(())
    }

    /// How much space node `holder` has for `row_bytes` more in the target's replica. `None` if that node does not say.
    async fn allowance_on(&self, holder: u64, row_bytes: u64) -> Option<u64> {
        let space = report_from(self.node, self.view, holder, REPORT_TIMEOUT).await?.space()?;
        Some(space_to_continue(&space, Some(self.moving.to), row_bytes))
    }

    /// Fails unless the target has enough voters for the freeze.
    pub(super) async fn check_voters(&self) -> Result<(), StepError> {
        let SlotMove { from, to, .. } = self.moving;
        redundancy::check(self.node, self.view, from, to, Before::Freeze).await.map_err(Wait::Voters)?;
        Ok(())
    }
}
