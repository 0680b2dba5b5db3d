//! What a node does for its groups by itself, in a round every second. For example, it removes replicas that were removed from
//! their group, and tells other nodes of destroyed groups.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use openraft_adapters::{Env, GroupStage, LogIdOf, RaftTypeConfig};

use crate::GroupError;
use crate::changes::Change;
use crate::idle_logs::IdleLogs;
use crate::leaders::Leading;
use crate::multi::Inner;
use crate::replica::Running;

/// How often the node looks for replicas that were removed.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often it tells others of destroyed groups again, and raises the version of groups, in intervals.
const TELL_EVERY: u64 = 5;
/// How often it looks for groups that another node should lead, in intervals.
const SPREAD_EVERY: u64 = 10;
/// How many groups raise their version at the same time, and the time limit for each.
const RAISED_AT_ONCE: usize = 64;
const RAISED_WITHIN: Duration = Duration::from_secs(2);

/// A round of upkeep. A shutdown waits until it is dropped, so that nothing uses the store afterwards.
pub(crate) struct UpkeepRound<C: RaftTypeConfig> {
    pub(crate) inner: Arc<Inner<C>>,
    _change: Change,
}

impl<C: RaftTypeConfig> UpkeepRound<C> {
    /// Waits for the next round. `None` if the groups were shut down or dropped.
    pub(crate) async fn next(groups: &Weak<Inner<C>>, env: &Env) -> Option<Self> {
        env.sleep(INTERVAL).await;
        let inner = groups.upgrade()?;
        Some(Self { _change: inner.changes.begin_round()?, inner })
    }
}

/// Starts the task. It ends when the groups are dropped.
pub(crate) fn spawn<C: RaftTypeConfig>(inner: &Arc<Inner<C>>) {
    let (weak, env) = (Arc::downgrade(inner), inner.parts.env.clone());
    inner.parts.env.spawn("group-upkeep", async move {
        let (mut leading, mut logs) = (Leading::default(), IdleLogs::new());
        for round in 0_u64.. {
            let Some(UpkeepRound { inner, .. }) = &UpkeepRound::next(&weak, &env).await else { return };
            let work = async {
                // Its records may be old, and its logs the last copies.
                if inner.parts.store.is_set_back() {
                    return;
                }
                inner.clear_leftovers().await;
                inner.end_removed().await;
                if round % TELL_EVERY == 0 {
                    inner.tell_of_destroyed().await;
                    inner.look_after_ends();
                    inner.raise_versions().await;
                }
                if round % SPREAD_EVERY == 0 && inner.parts.spread_leaders {
                    leading.spread(inner).await;
                }
                logs.shorten(inner, round).await;
            };
            if inner.changes.until_stopped(work).await.is_err() {
                return;
            }
        }
    });
}

impl<C: RaftTypeConfig> Inner<C> {
    /// Removes the replicas that know that they were removed from their group, or that it does not take them.
    async fn end_removed(self: &Arc<Self>) {
        let survey = self.survey();
        for running in self.replicas(&survey.arriving) {
            self.forget_if_never_admitted(&running).await;
        }
        for running in self.replicas(&survey.removed) {
            // Since the survey, a new replica may have taken the place of the removed one.
            if !running.was_removed() || running.may_be_last_copy() {
                continue;
            }
            let (inner, group, replica) = (self.clone(), running.group, Arc::downgrade(&running));
            let work = async move {
                inner.stop(&running).await;
                let record = running.identity.record();
                if running.was_removed() && !running.may_be_last_copy() {
                    tracing::info!(group, "this replica was removed from its group, and its data is removed");
                    return inner.remove(&running, GroupStage::Removed).await;
                }
                // Before it stopped, a leader may have admitted it again, and it may have acknowledged entries since.
                drop(running);
                inner.run(group, record).await.map(drop)
            };
            match self.change(group, replica, work).await {
                Ok(())
                | Err(GroupError::Busy { .. } | GroupError::NoReplica { .. } | GroupError::Stopped) => {}
                Err(error) => {
                    tracing::error!(group, %error, "the data of a removed replica could not be deleted")
                }
            }
        }
    }

    /// Raises the groups that this node leads to the version of the cluster.
    async fn raise_versions(&self) {
        let version = (self.parts.version)();
        let behind: Vec<u64> =
            self.survey().led.iter().filter(|(_, own)| *own < version).map(|(group, _)| *group).collect();
        let raising = stream::iter(self.replicas(&behind)).map(|running| {
            async move {
                let raised = running.raft.raise_version(Some(version));
                // Later this is tried again.
                if let Ok(Err(error)) = self.parts.env.timeout(RAISED_WITHIN, raised).await {
                    tracing::debug!(group = running.group, %version, %error, "the version is not raised yet");
                }
            }
            .boxed()
        });
        raising.buffer_unordered(RAISED_AT_ONCE).collect::<()>().await;
    }

    /// Removes a replica that was refused before any member had admitted it. So the caller may try something else.
    pub(crate) async fn forget_if_never_admitted(self: &Arc<Self>, running: &Arc<Running<C>>) {
        let Some(stage) = running.refused() else { return };
        tracing::info!(
            group = running.group, why = ?running.standing(), "a replica that was never admitted is removed"
        );
        self.remove_excluded(running, stage, None).await;
    }

    /// Removes a replica that is no member, unless its group has admitted it after the entry `admitted`.
    pub(crate) async fn remove_excluded(
        self: &Arc<Self>,
        running: &Arc<Running<C>>,
        stage: GroupStage<C::Node>,
        admitted: Option<LogIdOf<C>>,
    ) {
        if running.may_be_last_copy() {
            return;
        }
        let (inner, group, replica) = (self.clone(), running.group, Arc::downgrade(running));
        let running = running.clone();
        let work = async move { inner.remove_unless_admitted(&running, stage, admitted).await.map(drop) };
        match self.change(group, replica, work).await {
            Ok(()) | Err(GroupError::Busy { .. } | GroupError::NoReplica { .. } | GroupError::Stopped) => {}
            Err(error) => {
                tracing::warn!(group, %error, "a replica that is not a member could not be removed")
            }
        }
    }
}
