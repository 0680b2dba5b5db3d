//! Starts a node according to its `options`. `recover` reads and checks its stores, `restore` fetches the
//! state from another member if the node's own snapshot is corrupt, and `cut` completes a restore or a
//! recovery. While the disk is full, these steps are retried (`disk_full`). Then the core and its handle are
//! assembled.

mod cut;
mod disk_full;
pub(crate) mod options;
mod recover;
mod restore;
#[cfg(test)]
mod tests;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft_adapters::{DurableState, RaftLogStorage, RaftStateMachine, RaftTypeConfig, ReplicaOf};
use openraft_engine::{ClusterVersion, Engine, LogIdOptionExt, RestartState};
use tokio::sync::{Mutex, oneshot, watch};

use crate::apply::StateMachineLane;
use crate::apply::applier::Applier;
use crate::apply::chunks::Chunks;
use crate::apply::pending_writes::PendingWrites;
use crate::core::lost_state::possible_donors;
use crate::core::state::{Awake, Kept, Turn};
use crate::core::withholding::Withheld;
use crate::core::{RaftCore, run_core};
use crate::handle::HandleState;
use crate::host::Sleepers;
use crate::inbox::gate::Gate;
use crate::inbox::message::Notification;
use crate::inbox::{Inbox, OwnedInbox};
use crate::log::budget::{Budget, SharedBudget};
use crate::log::reader::LogReader;
use crate::log::tail::Tail;
use crate::observe::leadership::Hooks;
use crate::observe::snapshots::LastSnapshot;
use crate::observe::write_times::WriteCounters;
use crate::{InvalidConfig, Raft, RaftMetrics, RaftParts, StartError};
use options::{SPARE_FOLLOWER_LAG_MS, StartOptions};
use recover::{membership_at, recover};
use restore::{Restoring, lacks_its_state};

impl<C: RaftTypeConfig> Raft<C> {
    /// Starts a node with what its log store and state machine contain. If they are empty, the node belongs
    /// to no cluster yet: it waits until it is [initialised](Raft::initialize) or until a leader sends it a
    /// message. If its snapshot is corrupt or missing, this returns only when another member has sent one.
    ///
    /// # Errors
    /// If the configuration is invalid, if the log store or the state machine cannot be read, or if the two
    /// do not match. Nothing has been written in that case.
    pub async fn start(parts: RaftParts<C>) -> Result<Raft<C>, StartError<C>> {
        Self::start_with(parts, StartOptions::default()).await
    }

    /// Like [`start`](Raft::start). If the node must wait for another member's snapshot, this first sends to
    /// `waiting` why the node's own state cannot be restored. If it must wait for free disk space, it sends a
    /// text that begins with [`FOR_ROOM`](crate::FOR_ROOM). Otherwise nothing is sent.
    ///
    /// # Errors
    /// Like [`start`](Raft::start). If all members refuse to send a snapshot, `waiting` holds the text of the
    /// error, followed by the reason for a refusal.
    pub async fn start_reporting(
        parts: RaftParts<C>,
        waiting: watch::Sender<String>,
    ) -> Result<Raft<C>, StartError<C>> {
        Self::start_with(parts, StartOptions::default().report_waiting(waiting)).await
    }

    /// Like [`start`](Raft::start), for one of several groups on this node, which share the memory of
    /// `budget`.
    ///
    /// # Errors
    /// Like [`start`](Raft::start).
    pub async fn start_sharing(parts: RaftParts<C>, budget: &SharedBudget) -> Result<Raft<C>, StartError<C>> {
        Self::start_with(parts, StartOptions::default().budget(budget)).await
    }

    /// Like [`start_sharing`](Raft::start_sharing), and the group sleeps while it has nothing to do: it has
    /// no task then, and takes little memory. For this, [`Config::rest_ms`](crate::Config::rest_ms) must be
    /// set.
    ///
    /// # Errors
    /// Like [`start`](Raft::start).
    pub async fn start_group(
        parts: RaftParts<C>,
        budget: &SharedBudget,
        sleepers: &Sleepers,
    ) -> Result<Raft<C>, StartError<C>> {
        Self::start_with(parts, StartOptions::default().budget(budget).sleepers(sleepers)).await
    }

    /// Like [`start_group`](Raft::start_group), but if the replica has lost its snapshot, it asks each other
    /// member only once. Use this if the node serves its peers only after all its groups have started.
    /// Otherwise nodes could wait for each other.
    ///
    /// # Errors
    /// Like [`start`](Raft::start), [`StartError::NoSnapshotYet`] and [`StartError::NoRoomYet`].
    pub async fn try_start_group(
        parts: RaftParts<C>,
        budget: &SharedBudget,
        sleepers: &Sleepers,
    ) -> Result<Raft<C>, StartError<C>> {
        let options = StartOptions::default().budget(budget).sleepers(sleepers).ask_for_snapshot_once();
        Self::start_with(parts, options).await
    }

    /// Like [`start`](Raft::start), with `options`. The other start functions are shorthands for this one.
    ///
    /// # Errors
    /// Like [`start`](Raft::start), and [`StartError::NoSnapshotYet`] or [`StartError::NoRoomYet`] with
    /// [`StartOptions::ask_for_snapshot_once`].
    pub async fn start_with(parts: RaftParts<C>, options: StartOptions) -> Result<Raft<C>, StartError<C>> {
        let durable = parts.state_machine.durable_state();
        let started = Self::start_on(parts, options, durable.clone()).await;
        if let Some(state) = durable
            && started.is_err()
        {
            state.close().await;
        }
        started
    }

    async fn start_on(
        parts: RaftParts<C>,
        options: StartOptions,
        durable: Option<Arc<dyn DurableState>>,
    ) -> Result<Raft<C>, StartError<C>> {
        let StartOptions { budget: shared, sleepers, ask, spare_follower_lag_ms, group } = options;
        let RaftParts { config, replica: me, env, network, log, mut state_machine } = parts;
        config.validate()?;
        let fence = state_machine.fence(me);
        let mut backoff = disk_full::BACKOFF;
        let found = loop {
            let restoring = Restoring {
                me,
                group,
                env: &env,
                network: &*network,
                config: &config.replication,
                ask: &ask,
                donors: fence.as_ref().and_then(|fence| fence.fenced()).map(|fenced| fenced.donors),
            };
            match Box::pin(prepare(restoring, &*log, &mut *state_machine, config.max_apply_bytes)).await {
                Err(StartError::Storage(cause))
                    if durable.as_ref().is_some_and(|state| state.has_lacked_room()) =>
                {
                    disk_full::report(group, &ask, &cause)?;
                    env.sleep(backoff.next_pause()).await;
                }
                found => break found?,
            }
        };
        let applied_membership = membership_at::<C>(&found, &*log).await?;
        let applied = found.applied;
        let pending = PendingWrites::new();
        // Only a member votes for itself. So if the stored vote is for this node, it was a member.
        let was_a_member = found.vote.term > 0 && found.vote.node_id == me.node_id;
        let has_voted = found.vote.term > 0;
        let mut engine =
            Engine::new(config.engine_config(me), env.now(), found).map_err(InvalidConfig::from)?;
        if has_voted && let Some(nonce) = log.start_nonce() {
            engine.avoid_forgotten_terms(nonce);
        }
        if log.is_set_back() {
            engine.handle_set_back(env.now());
        }
        openraft_adapters::system::show(group.unwrap_or(0), &me, &engine);
        engine.allow_rest(config.rest_ms.map(Duration::from_millis));
        check_membership::<C>(&engine, me, group, durable.as_deref(), was_a_member)?;

        let host = sleepers.map(|sleepers| sleepers.0);
        let config = match &host {
            Some(host) => host.share(config),
            None => Arc::new(config),
        };
        let budget = Arc::new(Budget::new(config.memory_budget_bytes, shared));
        let tail = Arc::new(Tail::new(budget.clone(), engine.last_log_id().next_index(), engine.purged()));
        let inbox = Inbox::new();
        let (metrics_tx, metrics) = watch::channel(RaftMetrics::of(me.node_id, &engine, &budget));
        let requires_token = Arc::new(AtomicBool::new(engine.requires_token()));
        let (task_guard, state_machine_done) = oneshot::channel();
        let task_guard = Arc::new(task_guard);
        let hooks = Hooks::new(task_guard.clone());
        let reader = Arc::new(LogReader::new(log.clone(), inbox.clone()));

        if let Some(state) = &durable {
            let inbox = inbox.clone();
            state.on_fault(Box::new(move || inbox.notify(Notification::StateFault { stopped_at: None })));
            state.allow_waiting(true);
        }
        if let Some(fence) = &fence {
            let inbox = inbox.clone();
            fence.on_raise(Box::new(move || inbox.notify(Notification::StateFault { stopped_at: None })));
        }
        state_machine.expect_replay(engine.last_log_id());
        let keeps_sessions = state_machine.keeps_sessions();
        let keeps_plan = keeps_sessions && state_machine.keeps_plan();
        let state_machine = StateMachineLane::new(Applier {
            known_app_version: state_machine.known_app_version(),
            group,
            machine: state_machine,
            durable: durable.clone(),
            fence: fence.clone(),
            hashes: None,
            in_use: false,
            missing: None,
            applied,
            membership: applied_membership,
            log: reader.clone(),
            env: env.clone(),
            inbox: inbox.clone(),
            pending: pending.clone(),
            chunks: Chunks { max_bytes: config.max_apply_bytes, state_hash_every: config.state_hash_every },
            builder: None,
            queued_builds: durable.is_some().then(Arc::default),
            early_builds: 0,
            task_guard,
        });

        let fatal = Arc::new(OnceLock::new());
        let avoided = Arc::new(OnceLock::new());
        let withheld = Arc::new(Withheld::default());
        let weak_reader = Arc::downgrade(&reader);
        let snapshots = state_machine.snapshots().downgrade();
        let write_times = WriteCounters::default();
        let last_snapshot = LastSnapshot::default();
        let spare_follower_lag_ms =
            spare_follower_lag_ms.unwrap_or(if log.is_on_disk() { 0 } else { SPARE_FOLLOWER_LAG_MS });
        // Boxed, because the task's future would otherwise hold several copies of the whole value.
        let core = Box::new(RaftCore {
            config: config.clone(),
            me,
            group,
            env: env.clone(),
            engine,
            budget: budget.clone(),
            tail,
            log,
            reader,
            factory: network,
            state_machine,
            metrics: metrics_tx,
            requires_token: requires_token.clone(),
            avoided: avoided.clone(),
            withheld: withheld.clone(),
            hooks: hooks.clone(),
            inbox: OwnedInbox(inbox.clone()),
            state_machine_done,
            host,
            fatal: fatal.clone(),
            last_snapshot: last_snapshot.clone(),
            turn: Turn::default(),
            awake: Awake::new(&config, spare_follower_lag_ms),
            kept: Kept::new(pending, write_times.clone(), spare_follower_lag_ms),
        });
        let shared = HandleState {
            me,
            group,
            env: env.clone(),
            budget,
            inbox,
            log: weak_reader,
            snapshots,
            fence,
            metrics,
            requires_token,
            token_version: OnceLock::new(),
            avoided,
            withheld,
            refuses_clients: AtomicBool::new(false),
            durable: durable.as_ref().map(Arc::downgrade),
            keeps_sessions,
            keeps_plan,
            peer_messages: Gate::new(config.max_peer_messages),
            hooks,
            fatal,
            refusal: OnceLock::new(),
            screen: OnceLock::new(),
            write_times,
            last_snapshot,
            waiting: Mutex::default(),
            config,
        };
        env.spawn("raft-core", run_core(core));
        Ok(Raft::of(Arc::new(shared)))
    }
}

/// Checks that this node can run with the membership that `engine` has taken from the log or the snapshot.
/// The log alone would not do: once purged, it may contain no membership.
fn check_membership<C: RaftTypeConfig>(
    engine: &Engine<C::NodeId, C::Node>,
    me: ReplicaOf<C>,
    group: Option<u64>,
    durable: Option<&dyn DurableState>,
    was_a_member: bool,
) -> Result<(), StartError<C>> {
    let membership = &engine.membership().membership;
    if membership.version() > ClusterVersion::NEWEST {
        return Err(StartError::NewerVersion { cluster: membership.version() });
    }
    if let Some(cause) = durable.and_then(|state| state.loss())
        && possible_donors::<C>(engine.memberships(), me.node_id).is_empty()
    {
        return Err(cause.into());
    }
    if membership.nodes().contains_key(&me.node_id) && !membership.knows(&me) {
        if was_a_member {
            return Err(StartError::OtherStore { me });
        }
        // This node was removed and added again with a new store, but its log does not yet reach the entry
        // that adds it.
        tracing::info!(
            id = %me.node_id, group,
            "the log refers to an earlier store of this node; waiting for newer entries"
        );
    }
    Ok(())
}

/// Reads the stores, and prepares the state so that the core can run. It may be retried after an error.
async fn prepare<C: RaftTypeConfig>(
    restoring: Restoring<'_, C>,
    log: &dyn RaftLogStorage<C>,
    machine: &mut dyn RaftStateMachine<C>,
    max_apply_bytes: u64,
) -> Result<RestartState<C::NodeId, C::Node>, StartError<C>> {
    let durable = machine.durable_state();
    let mut found = match recover(log, machine).await {
        Err(error) if lacks_its_state(&error) && needs_other_member(durable.as_deref()) => {
            restoring.install_from_any_member(log, machine, error).await?;
            recover(log, machine).await?
        }
        found => found?,
    };
    if durable.as_ref().is_none_or(|state| state.loss().is_none()) {
        cut::pass(restoring.me, restoring.group, &mut found, log, machine, max_apply_bytes).await?;
    }
    Ok(found)
}

/// Whether a state that could not be restored must come from another member. An on-disk state that could not
/// be rebuilt from the log because the disk was full counts as lost too, but needs only free space.
fn needs_other_member(durable: Option<&dyn DurableState>) -> bool {
    durable.is_none_or(|state| state.loss().is_some() && !state.has_lacked_room())
}
