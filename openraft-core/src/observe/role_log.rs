//! Logs the changes of a node's role. Nothing here is generic, so it is compiled once and not for each
//! application.

use std::fmt::Display;

use openraft_engine::{Misfit, ServerState, StepDown};

/// The node `id` has ceased to take part in its cluster for this reason, or takes part again.
pub(crate) fn misfit_changed(id: &dyn Display, misfit: Option<Misfit>) {
    match misfit {
        Some(why @ Misfit::Contradicted) => tracing::error!(
            %id, ?why, "takes no part in its cluster: the leader contradicts entries that are committed here. Keep this \
             directory: it may have the only copy of acknowledged writes"
        ),
        Some(why) => tracing::error!(
            %id, ?why, "takes no part in its cluster: replace this member (`raftctl member replace`). Its files are then \
             moved aside, and it joins with a new store"
        ),
        None => tracing::info!(%id, "takes part in its cluster again"),
    }
}

/// The node `id` has ceased to lead. `why` is set if it has decided so itself.
pub(crate) fn leadership_ended(id: &dyn Display, vote: &dyn Display, why: Option<StepDown>) {
    match why {
        Some(why) => tracing::warn!(%id, %vote, ?why, "gives up leadership"),
        None => tracing::info!(%id, %vote, "no longer leads"),
    }
}

/// The node `id` has begun to hand over because of its disk.
pub(crate) fn gives_way(id: &dyn Display) {
    tracing::warn!(%id, "hands over its leadership: its disk is slow or full, and a quorum has stored entries without it");
}

/// The node `id` has another role or another leader.
pub(crate) fn role_changed(
    id: &dyn Display,
    vote: &dyn Display,
    role: ServerState,
    leader: Option<&dyn Display>,
) {
    match (role, leader) {
        (ServerState::Leader, _) => tracing::info!(%id, %vote, "leads"),
        (ServerState::Candidate, _) => tracing::info!(%id, %vote, "campaigns"),
        (ServerState::PreCandidate, _) => tracing::info!(%id, %vote, "knows no leader, starts a pre-vote"),
        (_, Some(leader)) => tracing::info!(%id, %leader, %vote, "follows"),
        (_, None) => tracing::info!(%id, %vote, "has no leader"),
    }
}
