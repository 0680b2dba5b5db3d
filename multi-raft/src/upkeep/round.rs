//! `UpkeepRound`: one pass of an upkeep task.

use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft_adapters::{Env, RaftTypeConfig};

use crate::lifecycle::changes::Change;
use crate::lifecycle::replicas::Replicas;

/// The pause before each round.
const INTERVAL: Duration = Duration::from_secs(1);

/// A round of upkeep. A shutdown waits until it is dropped, so that nothing uses the store afterwards.
pub(super) struct UpkeepRound<C: RaftTypeConfig> {
    pub(super) replicas: Arc<Replicas<C>>,
    _change: Change,
}

impl<C: RaftTypeConfig> UpkeepRound<C> {
    /// Waits for the next round. `None` if the groups were shut down or dropped.
    pub(super) async fn next(groups: &Weak<Replicas<C>>, env: &Env) -> Option<Self> {
        env.sleep(INTERVAL).await;
        let replicas = groups.upgrade()?;
        Some(Self { _change: replicas.changes.begin_round()?, replicas })
    }
}
