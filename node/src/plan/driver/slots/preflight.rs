//! The checks that a move must pass before its source freezes. They change nothing.
//!
//! A freeze is never undone, so everything that could refuse the move has to be found here.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_engine::Timestamp;

use super::error::{GiveUp, Retry, StepError, Wait};
use super::fit::{disk_bytes, space_to_continue};
use super::redundancy::{self, Before};
use super::requests;
use super::sides::Side;
use crate::budget::disk::{Purpose, Space};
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
/// How often, and at which interval, a check asks again while a node flushes its tables.
const FLUSH_POLLS: u32 = 10;
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(50);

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

    /// Fails if a replica of the target reports that it has no disk space for `bytes` of rows. Otherwise it returns how many
    /// bytes the fullest of their disks has for the move, once its unflushed changes are written.
    pub(super) async fn check_space(&self, bytes: u64) -> Result<u64, StepError> {
        // Asking starts the flush. By the driver's next round, clients may have made as many changes again.
        for _ in 0..FLUSH_POLLS {
            match self.check_space_once(bytes).await {
                Err(StepError::Retry(Retry::TargetIsFlushing { .. })) => {}
                outcome => return outcome,
            }
            self.node.host.env.sleep(FLUSH_POLL_INTERVAL).await;
        }
        self.check_space_once(bytes).await
    }

    async fn check_space_once(&self, bytes: u64) -> Result<u64, StepError> {
        let group = self.moving.to;
        let holders = self.view.holders(&self.view.group(group).unwrap_or_default());
        let queries: Vec<_> = holders.iter().map(|holder| self.space_on(*holder).boxed()).collect();
        let spaces = join_all(queries).await;

        let mut least_spare_bytes = u64::MAX;
        for (holder, space) in holders.into_iter().zip(spaces) {
            let Some(space) = space else { continue };
            let spare_bytes = check_holder(holder, &space, group, bytes, self.settings)?;
            least_spare_bytes = least_spare_bytes.min(spare_bytes);
        }
        Ok(least_spare_bytes)
    }

    /// `None` if node `holder` does not say.
    async fn space_on(&self, holder: u64) -> Option<Space> {
        report_from(self.node, self.view, holder, REPORT_TIMEOUT).await?.space()
    }

    /// Fails unless the target has enough voters for the freeze.
    pub(super) async fn check_voters(&self) -> Result<(), StepError> {
        let SlotMove { from, to, .. } = self.moving;
        redundancy::check(self.node, self.view, from, to, Before::Freeze).await.map_err(Wait::Voters)?;
        Ok(())
    }
}

/// Checks one node for [`Preflight::check_space`].
fn check_holder(
    node: u64,
    space: &Space,
    group: u64,
    row_bytes: u64,
    settings: &GroupPlan,
) -> Result<u64, StepError> {
    let needed_bytes = disk_bytes(row_bytes, settings);
    let spare_bytes = space_to_continue(space, Some(group), row_bytes);
    if spare_bytes < needed_bytes {
        return Err(Wait::NoSpace { node, group, needed_bytes, spare_bytes }.into());
    }
    // Unflushed changes usually take far less than their bound. So the move waits for their flush, and keeps its copy.
    let may_enter_reserve = needed_bytes + space.unflushed() > space.allowance(Purpose::NewData, Some(group));
    if may_enter_reserve && space.needs_flush() {
        return Err(Retry::TargetIsFlushing { node }.into());
    }
    Ok(spare_bytes.saturating_sub(space.unflushed()))
}

/// A check of the target's disks that an early copy has passed.
#[derive(Clone, Copy)]
pub(super) struct SpaceCheck {
    pub(super) expires_at: Timestamp,
    /// The result of [`Preflight::check_space`].
    pub(super) spare_bytes: u64,
    /// The rows and changes that were sent since.
    pub(super) sent_bytes: u64,
}

impl SpaceCheck {
    /// Whether the next part may be sent without another check.
    pub(super) fn covers_next_part(&self, now: Timestamp, settings: &GroupPlan) -> bool {
        // The reserve grows by up to the size of the rows.
        let needed_bytes = disk_bytes(self.sent_bytes + settings.move_bytes, settings) + self.sent_bytes;
        now < self.expires_at && (self.sent_bytes == 0 || needed_bytes <= self.spare_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::disk::Disk;

    const MIB: u64 = 1 << 20;

    /// Checks a part of 2 MiB, which needs 6 MiB. The reserve no longer grows.
    fn check(new_data_mib: u64, unflushed_mib: u64) -> Result<u64, StepError> {
        let full =
            Disk { unit: 20 * MIB, reserve: 500 * MIB, unflushed: unflushed_mib * MIB, ..Disk::default() };
        let disk = Disk { free: full.floor(Purpose::NewData) + new_data_mib * MIB, ..full };
        let space = Space::Measured { disk, reusable: Vec::new() };
        check_holder(3, &space, 2, 2 * MIB, &GroupPlan::new(1, 3))
    }

    #[test]
    fn a_move_waits_for_a_flush_if_it_could_enter_the_reserve_otherwise() {
        assert_eq!(check(30, 0).ok(), Some(20 * MIB));
        assert_eq!(check(30, 16).ok(), Some(4 * MIB));
        assert_eq!(check(30, 24).ok(), Some(0));
        assert!(matches!(check(30, 25), Err(StepError::Retry(Retry::TargetIsFlushing { node: 3 }))));
        assert!(matches!(check(15, 25), Err(StepError::Wait(Wait::NoSpace { node: 3, .. }))));
    }

    #[test]
    fn a_check_of_the_disks_holds_until_it_expires_or_its_space_is_used() {
        let settings = GroupPlan::new(1, 3);
        let expires_at = Timestamp::ZERO + Duration::from_secs(2);
        let table = [
            // now, spare_bytes, sent_bytes, covers_next_part
            (Timestamp::ZERO, 0, 0, true),
            (Timestamp::ZERO, 14 * MIB, 2 * MIB, true),
            (Timestamp::ZERO, 13 * MIB, 2 * MIB, false),
            (expires_at, u64::MAX, 0, false),
        ];
        for (now, spare_bytes, sent_bytes, expected) in table {
            let check = SpaceCheck { expires_at, spare_bytes, sent_bytes };
            assert_eq!(check.covers_next_part(now, &settings), expected, "{sent_bytes} of {spare_bytes}");
        }
    }
}
