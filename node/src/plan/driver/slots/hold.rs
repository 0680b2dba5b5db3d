//! Keeps slots where they are during a backup, which reads one group after another.
//!
//! The backup takes a [`Hold`], which keeps rewriting a row in the plan. The leader of group 0 follows that row with a
//! [`HoldWatch`], and begins no move while it keeps changing.
//!
//! The hold only spares the backup a failure. Safety comes from [`Hold::check`], which verifies at the end that no slot has
//! moved.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft_adapters::PlanTable;
use openraft_client::Consistency;
use openraft_engine::{ClusterId, ClusterVersion, Timestamp};

use super::{group_id, requests};
use crate::host::replica::Replica;
use crate::plan::local::keyed::routes_by_key;
use crate::plan::local::{Planning, submit};
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::rows::{self, HOLD};

const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// How long one write of the row holds the slots.
const HOLD_DURATION: Duration = Duration::from_secs(10);
/// How long a backup waits for a write of the row. A full disk must not prevent the backup.
const RENEW_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a backup waits for the active move to end.
const MOVE_TIMEOUT: Duration = Duration::from_secs(8);
/// The same if only the deletion in the source is left. The backup then proceeds anyway.
const DELETION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HoldState {
    Absent,
    /// A backup is running, so no move may begin.
    Held,
    /// The row is still in the plan, but nobody renews it.
    Expired,
}

/// Follows the row on the leader of group 0. The row has no time in it, so each leader measures on its own clock how long the
/// row has been unchanged.
#[derive(Default)]
pub(super) struct HoldWatch {
    last_renewal: Option<Renewal>,
}

#[derive(Clone, Copy)]
struct Renewal {
    generation: u64,
    first_seen_at: Timestamp,
}

impl HoldWatch {
    pub(super) fn observe(&mut self, table: &PlanTable, now: Timestamp) -> HoldState {
        let Some(generation) = table.generation(HOLD) else {
            self.last_renewal = None;
            return HoldState::Absent;
        };
        let renewal = match self.last_renewal {
            Some(renewal) if renewal.generation == generation => renewal,
            _ => Renewal { generation, first_seen_at: now },
        };
        self.last_renewal = Some(renewal);
        if now < renewal.first_seen_at + HOLD_DURATION { HoldState::Held } else { HoldState::Expired }
    }
}

/// A backup's claim on the slots. No move begins until some seconds after it is dropped.
pub(crate) struct Hold {
    consistency: Consistency,
    at_start: MoveStatus,
    /// Set if the backup began while a move had only its deletion left.
    serving_target: Option<ServingTarget>,
    /// The task that renews the row ends once this is dropped.
    _alive: Arc<()>,
}

/// What the plan says about moves. If it is the same at two moments, no slot has changed its owner between them.
#[derive(Default, PartialEq, Eq)]
struct MoveStatus {
    /// `None` until the cluster has the version for moves.
    epoch: Option<u64>,
    active: Option<ActiveMove>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct ActiveMove {
    moving: SlotMove,
    /// The group to which the plan gives the slots: first the source, later the target.
    owner: u64,
}

/// The target of a move, which has confirmed under this id that it has all rows.
struct ServingTarget {
    group: u64,
    id: Option<ClusterId>,
}

impl Hold {
    /// Holds the slots, and waits for the active move. Returns `None` if no slot can move in this cluster. `left_out`
    /// has the groups that the backup will not contain.
    pub(crate) async fn take(
        node: &Replica,
        consistency: Consistency,
        left_out: &BTreeSet<u64>,
    ) -> Result<Option<Self>, String> {
        if node.group().is_some() || !routes_by_key(node) {
            return Ok(None);
        }
        let env = &node.host.env;
        let started_at = env.now();
        let alive = Arc::new(());
        renew(node).await;
        node.run_until_closing("hold", |node| renew_while_alive(node, Arc::downgrade(&alive)));

        let is_stale = consistency == Consistency::Stale;
        let mut serving_target = None;
        let at_start = loop {
            let status = MoveStatus::read(node, consistency).await?;
            let waited = env.now().since(started_at);
            let Some(ActiveMove { moving, owner }) = status.active else { break status };

            // The deletion may wait for as long as a node is down, and the backup needs only the target's rows.
            if owner == moving.to && waited >= DELETION_TIMEOUT && !is_stale {
                serving_target = Box::pin(ServingTarget::confirm(node, moving)).await;
                if serving_target.is_some() {
                    break status;
                }
            }
            if waited < MOVE_TIMEOUT {
                env.sleep(POLL_INTERVAL).await;
            } else if is_stale {
                // A stale backup is meant for a cluster that cannot finish the move. A restore gives the slots to one side.
                break status;
            } else if left_out.contains(&owner) || left_out.contains(&moving.to) {
                // The move may be stuck on a stopped group. The backup lists its slots among those of that group.
                break status;
            } else {
                return Err(format!(
                    "slots {} are still moving from group {} to group {}. `raftctl groups resize` shows why. \
                     If one of these groups has stopped, name it with --leave-out to save the others",
                    moving.slots(),
                    moving.from,
                    moving.to
                ));
            }
        };
        Ok(Some(Self { consistency, at_start, serving_target, _alive: alive }))
    }

    /// Call this once the backup has all groups. Fails if a slot may be in none of them.
    pub(crate) async fn check(self, node: &Replica) -> Result<(), String> {
        let at_end = MoveStatus::read(node, self.consistency).await?;
        let is_unchanged = match &self.serving_target {
            // That move may have ended meanwhile. But no other may have begun, and a recovery must not have replaced the target.
            Some(target) => {
                at_end.epoch == self.at_start.epoch && current_id(node, target.group) == target.id
            }
            None => at_end == self.at_start,
        };
        if !is_unchanged {
            return Err(
                "slots moved or the cluster version was raised during the backup: take it again".to_owned()
            );
        }
        Ok(())
    }
}

impl MoveStatus {
    async fn read(node: &Replica, consistency: Consistency) -> Result<Self, String> {
        if consistency != Consistency::Stale {
            node.confirm(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
        }
        let supports_moves = node.raft.metrics().membership.membership.version() >= ClusterVersion::SLOTS;
        let Some(layout) = Planning::on(&node.host).and_then(|planning| planning.layout()) else {
            return Ok(Self::default());
        };
        let current = layout.moves.as_ref().and_then(|moves| moves.current);
        Ok(Self {
            epoch: if supports_moves { Some(layout.epoch()) } else { None },
            active: current.map(|moving| ActiveMove { moving, owner: layout.slots.group_of(moving.first) }),
        })
    }
}

impl ServingTarget {
    /// Asks the target of `moving` whether it serves the slots. The plan cannot say, because a recovery may have lost them.
    async fn confirm(node: &Replica, moving: SlotMove) -> Option<Self> {
        let view = Planning::on(&node.host)?.applied_view(node)?;
        let owned_slots = requests::survey(node, &view, moving.to).await.ok()?.reconciled()?;
        if !owned_slots.served.contains(moving.first) {
            return None;
        }
        Some(Self { group: moving.to, id: view.group(moving.to)?.id() })
    }
}

fn current_id(node: &Replica, group: u64) -> Option<ClusterId> {
    let view = Planning::on(&node.host)?.applied_view(node)?;
    group_id(&view, group)
}

async fn renew_while_alive(node: Replica, hold: Weak<()>) {
    loop {
        node.host.env.sleep(RENEW_INTERVAL).await;
        if hold.strong_count() == 0 {
            return;
        }
        renew(&node).await;
    }
}

/// Rewrites the row. A failure is ignored: either another backup has just written it, or the next renewal will.
async fn renew(node: &Replica) {
    let Some(planning) = Planning::on(&node.host) else { return };
    if planning.layout().is_some_and(|layout| layout.moves.is_some()) {
        let edit = rows::write(&planning.tables.table(0), HOLD, &());
        let _ = node.host.env.timeout(RENEW_TIMEOUT, Box::pin(submit(node, vec![edit]))).await;
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::PlanEdit;

    use super::HoldState::{Absent, Expired, Held};
    use super::*;

    #[test]
    fn a_hold_expires_ten_seconds_after_the_leader_has_seen_its_last_renewal() {
        let mut table = PlanTable::default();
        let mut watch = HoldWatch::default();
        // The second, whether a backup writes the row just before it, and the expected state.
        let timeline = [
            (1, false, Absent),
            (20, true, Held),
            (29, false, Held),
            (30, false, Expired),
            (31, true, Held),
            (40, true, Held),
            (49, false, Held),
            (50, false, Expired),
        ];
        for (second, is_renewed, expected) in timeline {
            if is_renewed {
                table.apply(second, &PlanEdit::encode(&[rows::write(&table, HOLD, &())]));
            }
            let now = Timestamp::ZERO + Duration::from_secs(second);
            assert_eq!(watch.observe(&table, now), expected, "at second {second}");
        }
    }
}
