//! Checks the keys of commands, and moves slots between groups. `docs/internals/slots.md` has the rules and their reasons.
//!
//! - `holdings`: the row in which a group keeps its slots, and what `apply` makes of it. `losses`: its part for watchers.
//!   `moves`: the plan's side.
//! - `keyed`: what a node checks before it proposes a command. `calls` takes the `messages` to any group.
//! - On the leader of group 0, `resizing` adds and removes groups, and `mover` carries slots by `steps`. `redundancy`
//!   counts the target's voters, and `disposal` saves rows that may be the only copy.
//! - Also there, `reconciling` tells each group its slots, at first and after a recovery, as `recovered` decides. `settling`
//!   deals with the `copies` of slots that a recovery has lost or brought back, and `cancelling` with the active move.
//! - On every node, `departures` asks the owner of rows before a replica deletes them, and `removed` does so for a
//!   replica that its group has removed.
//! - `orders`: the calls for operators. `hold`: no slot moves during a backup.

pub(crate) mod calls;
mod cancelling;
pub(crate) mod copies;
#[cfg(feature = "sled")]
pub(crate) mod departures;
mod disposal;
mod fit;
pub(crate) mod hold;
pub(crate) mod holdings;
pub(crate) mod keyed;
mod losses;
pub(crate) mod messages;
mod mover;
pub(crate) mod moves;
pub(crate) mod orders;
mod reconciling;
mod recovered;
mod redundancy;
#[cfg(feature = "sled")]
pub(super) mod removed;
mod resizing;
mod settling;
mod steps;
#[cfg(test)]
mod tests;

use std::time::Duration;

use futures::FutureExt;

use super::Planning;
use super::view::{View, submit};
use crate::host::replica::Replica;

/// The pause after an attempt that has failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// An obstacle is written into the plan when it has lasted so long, and no more often than this.
const TOLD_AFTER: Duration = Duration::from_secs(3);
/// How many groups are asked at the same time.
const AT_ONCE: usize = 16;

/// Runs while this node leads the group 0, and never returns.
pub(super) async fn drive(node: &Replica, planning: &Planning) {
    if planning.keyed.is_some() {
        planning.until_begun().await;
        futures::join!(reconciling::run(node, planning).boxed(), resizing::run(node, planning).boxed());
    }
    std::future::pending().await
}

/// Why `what` is refused in an older cluster.
pub(super) fn needs_version(what: &str) -> String {
    let version = openraft_engine::ClusterVersion::SLOTS;
    format!("{what} needs cluster version {version}: upgrade all nodes, then run `raftctl raise-version`")
}

/// Lets operators see why no slots move, unless the plan has changed since `view`.
async fn tell(node: &Replica, view: &View, reason: String) {
    if view.layout.moves.as_ref().is_some_and(|moves| moves.obstacle.as_ref() != Some(&reason)) {
        tracing::warn!(reason, "slot moves are blocked");
        // If this fails, the next one tells it.
        let _ = submit(
            node,
            vec![view.set_layout(&view.layout.with_moves(|moves| moves.obstacle = Some(reason)))],
        )
        .await;
    }
}
