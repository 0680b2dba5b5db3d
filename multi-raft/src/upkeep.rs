//! What a node does for its groups by itself, in a round every second. For example, it removes replicas that were removed from
//! their group, and tells other nodes of destroyed groups.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{FutureExt, join_all};
use futures::{StreamExt, stream};
use openraft_adapters::{
    Env, GroupQuestion, GroupRecord, GroupReply, GroupRequest, GroupStage, LogIdOf, RaftTypeConfig,
};
use openraft_engine::{ClusterId, Replica, StoreId};

use crate::GroupError;
use crate::changes::Change;
use crate::idle_logs::IdleLogs;
use crate::leaders::Leading;
use crate::multi::Inner;
use crate::replica::Running;
use crate::watch::Watched;

/// How often the node looks for replicas that were removed.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often it tells others of destroyed groups again, and raises the version of groups, in intervals.
const TELL_EVERY: u64 = 5;
/// How often it looks for groups that another node should lead, in intervals.
const SPREAD_EVERY: u64 = 10;
/// How long a node may take to note that a group was destroyed.
const TOLD_WITHIN: Duration = Duration::from_secs(2);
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
        let (mut watched, mut leading, mut logs) = (Watched::default(), Leading::default(), IdleLogs::new());
        // Groups whose leader may have failed lately.
        let mut doubted = BTreeSet::new();
        for round in 0_u64.. {
            let Some(UpkeepRound { inner, .. }) = &UpkeepRound::next(&weak, &env).await else { return };
            let work = async {
                inner.end_removed().await;
                doubted.extend(watched.ask_all(inner).await);
                if round % TELL_EVERY == 0 {
                    inner.tell_of_destroyed().await;
                    inner.look_after_ends(&mut doubted);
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

fn was_removed<C: RaftTypeConfig>(running: &Running<C>) -> bool {
    running.raft.metrics().borrow().removed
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
            if !was_removed(&running) {
                continue;
            }
            let (inner, group, replica) = (self.clone(), running.group, Arc::downgrade(&running));
            let work = async move {
                inner.stop(&running).await;
                let record = running.identity.record();
                if was_removed(&running) {
                    tracing::info!(group, "this replica was removed from its group, and its data is removed");
                    return inner.remove(&running, GroupStage::Removed).await;
                }
                // Before it stopped, a leader may have admitted it again, and it may have acknowledged entries since.
                drop(running);
                inner.start_again(group, record).await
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

    /// Ends a group that this node leads.
    pub(crate) async fn destroy_led(self: &Arc<Self>, running: &Running<C>) -> Result<(), GroupError> {
        let (group, me) = (running.group, self.parts.node_id);
        let record = running.identity.record();
        let members = || {
            let metrics = running.raft.metrics();
            let metrics = metrics.borrow();
            let nodes = metrics.membership.membership.nodes().iter().filter(|(id, _)| **id != me);
            nodes.map(|(id, member)| (*id, member.node.clone())).collect::<Vec<_>>()
        };
        // With this node as the only member, nobody can continue the group.
        let others = members();
        let gone: BTreeSet<_> = others.iter().map(|(id, _)| *id).collect();
        match self.remove_members(running, gone, record.group_id.unwrap_or_default()).await {
            GroupReply::Done { .. } => {}
            GroupReply::Refused { reason } | GroupReply::NotNow { reason } => {
                return Err(GroupError::Timeout { group, reason });
            }
            _ => return Err(GroupError::Timeout { group, reason: "the leader is changing".to_owned() }),
        }
        self.stop(running).await;
        // Somebody may have joined meanwhile.
        let untold: BTreeSet<C::Node> = others.into_iter().chain(members()).map(|(_, node)| node).collect();
        tracing::info!(group, "the group was destroyed");
        let stage = GroupStage::Destroyed { untold: untold.into_iter().collect() };
        self.clear(group, GroupRecord { stage, ..record }).await
    }

    /// Notes that a group has ended, and removes this node's replica of it.
    pub(crate) async fn note_destroyed(
        self: &Arc<Self>,
        group: u64,
        group_id: Option<ClusterId>,
    ) -> GroupReply<C::Node> {
        let done = GroupReply::Done { group_id: group_id.unwrap_or_default() };
        if group_id.is_none() || self.lock().destroyed.contains_key(&group) {
            return done;
        }
        let inner = self.clone();
        let work = async move {
            let running = inner.running(group);
            if let Some(running) = running {
                // Another group has the same number.
                if running.identity.record().group_id.is_some_and(|id| Some(id) != group_id) {
                    return Ok(());
                }
                inner.stop(&running).await;
            }
            let stage = GroupStage::Destroyed { untold: Vec::new() };
            inner.clear(group, GroupRecord { store_id: StoreId(0), group_id, stage }).await
        };
        match self.carry_out(group, work).await {
            Ok(()) => done,
            Err(error) => GroupReply::NotNow { reason: error.to_string() },
        }
    }

    /// Tells the nodes that may still have a replica of a destroyed group.
    async fn tell_of_destroyed(self: &Arc<Self>) {
        let destroyed: Vec<_> =
            self.lock().destroyed.iter().map(|(group, record)| (*group, record.clone())).collect();
        for (group, record) in destroyed {
            let GroupStage::Destroyed { untold } = &record.stage else { continue };
            if untold.is_empty() {
                continue;
            }
            let asked = untold.iter().map(|node| {
                let request = GroupRequest {
                    group,
                    group_id: record.group_id,
                    from: Replica { node_id: self.parts.node_id, store_id: record.store_id },
                    cluster_name: self.parts.cluster_name.clone(),
                    question: GroupQuestion::Destroyed,
                };
                async move {
                    let asked = self.parts.network.ask_about_group(node, request);
                    let told = self.parts.env.timeout(TOLD_WITHIN, asked).await;
                    (!matches!(told, Ok(Ok(GroupReply::Done { .. })))).then(|| node.clone())
                }
                .boxed()
            });
            let left: Vec<C::Node> = join_all(asked).await.into_iter().flatten().collect();
            if left.len() == untold.len() {
                continue;
            }
            let record = GroupRecord { stage: GroupStage::Destroyed { untold: left }, ..record };
            // If this fails, they are told once more after a restart.
            if let Err(error) = self.parts.store.record(group, Some(record.clone())).await {
                tracing::warn!(group, %error, "could not record which nodes know that the group was destroyed");
            }
            self.lock().destroyed.insert(group, record);
        }
    }
}
