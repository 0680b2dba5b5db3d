//! Starts a node: checks and recovers what the log store and the state machine contain, then starts the tasks. Also
//! ends them.

mod restore;

use std::panic::AssertUnwindSafe;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::{
    LogIdOf, LogState, RaftLogStorage, RaftStateMachine, RaftTypeConfig, StorageError, StoredMembershipOf,
    panic_text,
};
use openraft_engine::RaftEntry as _;
use openraft_engine::{ClusterVersion, Engine, LogId, LogIdOptionExt, RestartState};
use tokio::sync::{Mutex, oneshot, watch};

use crate::apply::chunks::Batches;
use crate::apply::pending_writes::PendingWrites;
use crate::apply::{Applier, StateMachineLane};
use crate::core::{End, RaftCore, Work};
use crate::handle::HandleState;
use crate::host::sleepers::Sleepers;
use crate::inbox::gate::Gate;
use crate::inbox::{Inbox, Owned};
use crate::log::budget::{Budget, SharedBudget};
use crate::log::reader::LogReader;
use crate::log::tail::Tail;
use crate::observe::leadership::Hooks;
use crate::observe::snapshot_failure::LastSnapshot;
use crate::observe::write_times::Counted;
use crate::start::restore::{Ask, Restoring, lacks_its_state};
use crate::{Fatal, InvalidConfig, Raft, RaftMetrics, RaftParts, StartError};

impl<C: RaftTypeConfig> Raft<C> {
    /// Starts a node with what its log store and state machine contain. If they are empty, the node belongs to no
    /// cluster yet: it waits until it is [initialised](Raft::initialize) or until a leader sends it a message.
    /// If its snapshot is damaged or missing, this returns only when another member has sent one.
    ///
    /// # Errors
    /// If the configuration is not valid, if the log store or the state machine cannot be read, or if the two do not
    /// fit together. Then nothing was written.
    pub async fn start(parts: RaftParts<C>) -> Result<Raft<C>, StartError<C>> {
        Self::start_in(parts, None, None, Ask::UntilOneSends(None)).await
    }

    /// Like [`start`](Raft::start). If the node must wait for the snapshot of another member, this first sends to `waiting` why
    /// the node's own state cannot be restored. Nothing is sent in other starts.
    ///
    /// # Errors
    /// Like [`start`](Raft::start). If all members refuse to send a snapshot, `waiting` has the text of the error, followed by why.
    pub async fn start_reporting(
        parts: RaftParts<C>,
        waiting: watch::Sender<String>,
    ) -> Result<Raft<C>, StartError<C>> {
        Self::start_in(parts, None, None, Ask::UntilOneSends(Some(waiting))).await
    }

    /// Like [`start`](Raft::start), for one of several groups on this node, which share the memory of `budget`.
    ///
    /// # Errors
    /// Like [`start`](Raft::start).
    pub async fn start_sharing(parts: RaftParts<C>, budget: &SharedBudget) -> Result<Raft<C>, StartError<C>> {
        Self::start_in(parts, Some(budget.clone()), None, Ask::UntilOneSends(None)).await
    }

    /// Like [`start_sharing`](Raft::start_sharing), and the group sleeps while it has nothing to do: it has no task then, and takes
    /// little memory. For this, [`Config::rest_ms`](crate::Config::rest_ms) must be set.
    ///
    /// # Errors
    /// Like [`start`](Raft::start).
    pub async fn start_group(
        parts: RaftParts<C>,
        budget: &SharedBudget,
        sleepers: &Sleepers,
    ) -> Result<Raft<C>, StartError<C>> {
        Self::start_in(parts, Some(budget.clone()), Some(sleepers.clone()), Ask::UntilOneSends(None)).await
    }

    /// Like [`start_group`](Raft::start_group), but if the replica has lost its snapshot, it asks each other member only once. Use
    /// this if the node serves its peers only after all its groups have started. Otherwise nodes could wait for each other.
    ///
    /// # Errors
    /// Like [`start`](Raft::start), and [`StartError::NoSnapshotYet`].
    pub async fn try_start_group(
        parts: RaftParts<C>,
        budget: &SharedBudget,
        sleepers: &Sleepers,
    ) -> Result<Raft<C>, StartError<C>> {
        Self::start_in(parts, Some(budget.clone()), Some(sleepers.clone()), Ask::Once).await
    }

    async fn start_in(
        parts: RaftParts<C>,
        shared: Option<SharedBudget>,
        sleepers: Option<Sleepers>,
        ask: Ask,
    ) -> Result<Raft<C>, StartError<C>> {
        let RaftParts { config, replica: me, env, network, log, mut state_machine } = parts;
        config.validate()?;
        let found = match recover(&*log, &mut *state_machine).await {
            Err(error) if lacks_its_state(&error) => {
                let config = &config.replication;
                Restoring { me, env: &env, network: &*network, config, ask }
                    .take_over(&*log, &mut *state_machine, error)
                    .await?;
                recover(&*log, &mut *state_machine).await?
            }
            found => found?,
        };
        let applied_membership = membership_at::<C>(&found, &*log).await?;
        let applied = found.applied;
        let pending = PendingWrites::new();
        // Only a member votes for itself. So if the stored vote is for this node, it was a member.
        let was_a_member = found.vote.term > 0 && found.vote.node_id == me.node_id;
        let mut engine =
            Engine::new(config.engine_config(me), env.now(), found).map_err(InvalidConfig::from)?;
        if log.is_set_back() {
            engine.handle_set_back(env.now());
        }
        engine.allow_rest(config.rest_ms.map(Duration::from_millis));
        // The engine takes the membership from the log or the snapshot: a purged log may contain none.
        let membership = &engine.membership().membership;
        if membership.version() > ClusterVersion::NEWEST {
            return Err(StartError::NewerVersion { cluster: membership.version() });
        }
        if membership.nodes().contains_key(&me.node_id) && !membership.knows(&me) {
            if was_a_member {
                return Err(StartError::OtherStore { me });
            }
            // This node was removed and added again with a new store, but its log does not yet reach the entry that
            // adds it.
            tracing::info!(id = %me.node_id, "the log names an earlier store of this node; waiting for newer entries");
        }

        let config = match &sleepers {
            Some(sleepers) => sleepers.share(config),
            None => Arc::new(config),
        };
        let budget = Arc::new(Budget::new(config.memory_budget_bytes, shared));
        let tail = Arc::new(Tail::new(budget.clone(), engine.last_log_id().next_index(), engine.purged()));
        let inbox = Inbox::new();
        let (metrics_tx, metrics) = watch::channel(RaftMetrics::of(me.node_id, &engine, &budget));
        let requires_token = Arc::new(AtomicBool::new(engine.requires_token()));
        let (using, state_machine_done) = oneshot::channel();
        let using = Arc::new(using);
        let hooks = Hooks::new(using.clone());
        let reader = Arc::new(LogReader::new(log.clone(), inbox.clone()));

        let keeps_sessions = state_machine.keeps_sessions();
        let state_machine = StateMachineLane::new(Applier {
            machine: state_machine,
            in_use: false,
            missing: None,
            applied,
            membership: applied_membership,
            log: reader.clone(),
            env: env.clone(),
            inbox: inbox.clone(),
            pending: pending.clone(),
            batches: Batches { max_bytes: config.max_apply_bytes, state_hash_every: config.state_hash_every },
            builder: None,
            using,
        });

        let fatal = Arc::new(OnceLock::new());
        let avoided = Arc::new(OnceLock::new());
        let reads = Arc::downgrade(&reader);
        let snapshots = state_machine.snapshots().downgrade();
        let (write_times, last_snapshot) = (Counted::default(), LastSnapshot::default());
        let work = Work::new(pending, write_times.clone());
        // In a box, because the task's future would hold the whole value several times.
        let core = Box::new(RaftCore {
            config: config.clone(),
            me,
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
            hooks: hooks.clone(),
            inbox: Owned(inbox.clone()),
            state_machine_done,
            sleepers,
            fatal: fatal.clone(),
            last_snapshot: last_snapshot.clone(),
            work,
        });
        let shared = HandleState {
            me,
            env: env.clone(),
            budget,
            inbox,
            log: reads,
            snapshots,
            metrics,
            requires_token,
            avoided,
            keeps_sessions,
            peer_messages: Gate::new(config.max_peer_messages),
            hooks,
            fatal,
            write_times,
            last_snapshot,
            waiting: Mutex::default(),
            config,
        };
        env.spawn("raft-core", run_core(core));
        Ok(Raft { shared: Arc::new(shared) })
    }
}

/// Reads what the log store and the state machine contain, and checks that they fit together.
async fn recover<C: RaftTypeConfig>(
    log: &dyn RaftLogStorage<C>,
    state_machine: &mut dyn RaftStateMachine<C>,
) -> Result<RestartState<C::NodeId, C::Node>, StartError<C>> {
    let applied = state_machine.last_applied().await?;
    let snapshot = state_machine.current_snapshot().await?.map(|snapshot| snapshot.meta);
    let found = log.log_state().await?;
    let covered = snapshot.as_ref().and_then(|meta| meta.last_log_id);
    if applied.next_index() < covered.next_index() {
        return Err(StartError::BehindSnapshot { applied: applied.index(), snapshot: covered.index() });
    }
    let reaches = found.last_log_id.next_index().max(covered.next_index());
    let begins = found.purged.next_index();
    if applied.next_index() > reaches || begins > applied.next_index() {
        return Err(StartError::Gap {
            applied: applied.index(),
            purged: found.purged.index(),
            last: found.last_log_id.index(),
        });
    }
    if let Some(applied) = applied
        && let Some(logged) = logged_at(&found, applied.index).filter(|logged| *logged != applied)
    {
        // After a crash between the installation of a snapshot and the purge, the log may still have the entries that the
        // snapshot has replaced. Those were never committed.
        let committed = found.committed.filter(|hint| logged_at(&found, hint.index) == Some(*hint));
        if covered != Some(applied) || applied.index < committed.max(found.purged).next_index() {
            return Err(StartError::ForeignState { applied, logged });
        }
    }
    Ok(RestartState {
        vote: found.vote.vote,
        promise_cap: found.vote.promise_cap,
        purged: found.purged,
        last_log_id: found.last_log_id,
        leader_starts: found.leader_starts,
        memberships: found.memberships,
        committed_hint: found.committed,
        log_bytes: found.log_bytes,
        applied,
        snapshot,
    })
}

/// The log id at `index`, if the log has this entry or it is the last purged one.
pub(crate) fn logged_at<C: RaftTypeConfig>(log: &LogState<C>, index: u64) -> Option<LogIdOf<C>> {
    let start = log.purged.iter().chain(&log.leader_starts).rfind(|start| start.index <= index)?;
    (index < log.last_log_id.next_index()).then_some(LogId { leader_id: start.leader_id, index })
}

/// How many bytes of entries [`membership_at`] reads at once.
const SCAN_BYTES: u64 = 1 << 20;

/// The membership in force at the last applied entry.
///
/// The log store knows its last two memberships without a search. If both came after the last applied entry, an earlier
/// one may be in force there. To find it, this reads the entries between the snapshot and the last applied one.
/// `None`: one of those is damaged. The earlier of the last two memberships is committed, so it will be applied soon.
async fn membership_at<C: RaftTypeConfig>(
    found: &RestartState<C::NodeId, C::Node>,
    log: &dyn RaftLogStorage<C>,
) -> Result<Option<StoredMembershipOf<C>>, StorageError> {
    let snapshot = found.snapshot.as_ref();
    let covered = snapshot.and_then(|meta| meta.last_log_id).next_index();
    let end = found.applied.next_index();
    let is_applied = |stored: &StoredMembershipOf<C>| stored.log_id.next_index() <= end;
    // The log counts only behind the snapshot. An installed snapshot may have replaced it, and the engine has not dropped
    // it yet: then it may state a membership that was never committed.
    let logged = found.memberships.iter().rfind(|stored| is_applied(stored));
    let logged = logged.filter(|stored| stored.log_id.next_index() > covered);
    let mut membership = logged.or(snapshot.map(|meta| &meta.membership)).cloned().unwrap_or_default();
    if found.memberships.len() < 2 || is_applied(&found.memberships[0]) {
        return Ok(Some(membership));
    }
    let mut next = covered.max(found.purged.next_index());
    while next < end {
        let read = log.reader().read(next..end, SCAN_BYTES).await;
        if read.is_err() && log.damaged().iter().any(|damaged| damaged.start < end && next < damaged.end) {
            return Ok(None);
        }
        let entries = read.map_err(|error| {
            StorageError::new(
                format!("reading entries {next}..{end} for the membership stated in them"),
                &error,
            )
        })?;
        let stated = entries.iter().filter_map(|entry| Some((entry.log_id, entry.membership()?))).last();
        if let Some((log_id, stated)) = stated {
            membership = StoredMembershipOf::<C>::new(log_id, stated.clone());
        }
        next = entries.end_index().filter(|read| *read > next).ok_or_else(|| {
            StorageError::message(format!("reading entries {next}..{end}"), "the log store returned none")
        })?;
    }
    Ok(Some(membership))
}

/// Runs the core until it sleeps or ends. At its end, publishes the cause and answers the callers that still wait.
pub(crate) async fn run_core<C: RaftTypeConfig>(mut core: Box<RaftCore<C>>) {
    let end = loop {
        match AssertUnwindSafe(core.run()).catch_unwind().await {
            Ok(End::Fatal(end)) => break end,
            Ok(End::Idle(pause)) => match core.sleep(pause) {
                Ok(()) => return,
                Err(awake) => core = awake,
            },
            Err(panic) => break Fatal::Panicked(panic_text(&*panic)),
        }
    };
    let id = core.me.node_id;
    match &end {
        Fatal::Stopped => tracing::info!(%id, "stopped"),
        other => tracing::error!(%id, error = %other, "the node has stopped"),
    }
    let end = core.fatal.get_or_init(|| end).clone();
    core.publish_end(&end);
    core.close().await;
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Ends replication and the state machine's task. Waits for that task and for the last calls of the leadership
    /// hooks.
    async fn close(self: Box<Self>) {
        let RaftCore { state_machine_done, state_machine, work, log, reader, tail, metrics, .. } = *self;
        // This drops the channels of all calls that still wait, so their callers get an error at once, even if the
        // state machine is slow.
        drop((work, state_machine, log, reader, tail));
        let _ = state_machine_done.await;
        // `shutdown` returns when this sender is dropped.
        drop(metrics);
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::flushed;
    use openraft_adapters::memory::{MemApp, MemDisk, MemRouter, MemStateMachine};
    use openraft_adapters::{Entry, EntryPayload, EntryRange, Env};
    use openraft_engine::{Membership, Replica, SnapshotMeta, StoreId, Vote};

    use super::*;
    use crate::T;

    const MINUTE: std::time::Duration = std::time::Duration::from_secs(60);

    fn members(size: u64) -> Membership<u64, <T as RaftTypeConfig>::Node> {
        Membership::new_initial((1..=size).map(|id| (id, StoreId(id.into()), Default::default())))
    }

    fn id(index: u64) -> LogId<u64> {
        LogId::new(1, 1, index)
    }

    /// A log of `end` entries. The entry at each index `i` of `memberships` contains a membership of `i` nodes.
    async fn log(memberships: &[u64], end: u64) -> Arc<dyn RaftLogStorage<T>> {
        log_on(&MemDisk::new(), memberships, end).await
    }

    async fn log_on(disk: &MemDisk<T>, memberships: &[u64], end: u64) -> Arc<dyn RaftLogStorage<T>> {
        let store = disk.open();
        let entries = (0..end).map(|i| {
            let payload = match memberships.contains(&i) {
                true => EntryPayload::Membership(Box::new(members(i))),
                false => EntryPayload::Normal("x".repeat(100_000)),
            };
            Entry::new(id(i), payload)
        });
        flushed(|io| store.append(EntryRange::from_entries(entries.collect()), io)).await.unwrap();
        store
    }

    async fn found_at(
        log: &dyn RaftLogStorage<T>,
        applied: u64,
    ) -> RestartState<u64, <T as RaftTypeConfig>::Node> {
        let state = log.log_state().await.unwrap();
        RestartState {
            last_log_id: state.last_log_id,
            memberships: state.memberships,
            applied: Some(id(applied)),
            ..RestartState::default()
        }
    }

    #[tokio::test]
    async fn the_membership_at_the_last_applied_entry_is_found_behind_those_that_the_log_remembers() {
        let log = log(&[1, 3, 20, 25, 27], 30).await;
        for (applied, stated) in
            [(0, None), (2, Some(1)), (19, Some(3)), (22, Some(20)), (25, Some(25)), (29, Some(27))]
        {
            let found = found_at(&*log, applied).await;
            let membership = membership_at::<T>(&found, &*log).await.unwrap().unwrap();
            assert_eq!(membership.log_id, stated.map(id), "applied up to {applied}");
            assert_eq!(membership.membership.nodes().len() as u64, stated.unwrap_or(0));
        }
    }

    #[tokio::test]
    async fn where_the_log_states_none_the_snapshots_membership_holds() {
        let log = log(&[3, 25, 27], 30).await;
        flushed(|io| log.purge(id(10), io)).await.unwrap();
        let meta = SnapshotMeta {
            last_log_id: Some(id(10)),
            membership: StoredMembershipOf::<T>::new(id(3), members(3)),
            snapshot_id: "s".to_owned(),
        };
        let found = RestartState { purged: Some(id(10)), snapshot: Some(meta), ..found_at(&*log, 20).await };
        let membership = membership_at::<T>(&found, &*log).await.unwrap().unwrap();
        assert_eq!(membership.log_id, Some(id(3)));
    }

    #[tokio::test]
    async fn a_log_that_a_snapshot_has_replaced_states_no_membership() {
        // The snapshot of a later leader ends before, at and behind the membership that was never committed.
        let log = log(&[3, 7], 9).await;
        for last in [5, 7, 8, 20] {
            let applied = Some(LogId::new(2, 2, last));
            let membership = StoredMembershipOf::<T>::new(id(3), members(3));
            let meta = SnapshotMeta { last_log_id: applied, membership, snapshot_id: "s".to_owned() };
            let found = RestartState { applied, snapshot: Some(meta), ..found_at(&*log, 0).await };
            let membership = membership_at::<T>(&found, &*log).await.unwrap().unwrap();
            assert_eq!(membership.log_id, Some(id(3)), "the snapshot ends at {last}");
        }
    }

    #[tokio::test]
    async fn a_damaged_entry_that_may_state_the_membership_does_not_stop_the_start() {
        let disk = MemDisk::new();
        let log = log_on(&disk, &[1, 3, 20, 25, 27], 30).await;
        assert!(disk.rot(3));
        assert_eq!(membership_at::<T>(&found_at(&*log, 19).await, &*log).await, Ok(None));
    }

    /// A state machine that has applied the entries up to `last`. It has a snapshot of them if `snapshot` is set.
    async fn state_at(last: LogId<u64>, snapshot: bool) -> MemStateMachine<T, Nothing> {
        let mut machine = MemStateMachine::<T, Nothing>::new();
        let entries = (0..=last.index).map(|index| Entry::new(LogId { index, ..last }, EntryPayload::Blank));
        machine.apply(EntryRange::from_entries(entries.collect())).await.unwrap();
        if snapshot {
            machine.snapshot_builder(Default::default()).await.unwrap().build().await.unwrap();
        }
        machine
    }

    #[tokio::test]
    async fn a_state_that_has_applied_other_entries_than_the_log_has_does_not_start() {
        let log = log(&[3], 9).await;
        assert!(recover(&*log, &mut state_at(id(5), false).await).await.is_ok());
        for applied in [LogId::new(0, 1, 5), LogId::new(1, 2, 5), LogId::new(4, 1, 8)] {
            let refused = recover(&*log, &mut state_at(applied, false).await).await.unwrap_err();
            assert_eq!(refused, StartError::ForeignState { applied, logged: id(applied.index) });
        }
    }

    #[tokio::test]
    async fn an_installed_snapshot_may_differ_from_the_log_only_where_that_is_not_committed() {
        let (log, applied) = (log(&[3], 9).await, LogId::new(2, 2, 5));
        for (committed, starts) in [(4, true), (5, false)] {
            log.save_committed(id(committed));
            flushed(|io| log.save_vote(Vote::new(2, 2).into(), io)).await.unwrap();
            assert_eq!(recover(&*log, &mut state_at(applied, true).await).await.is_ok(), starts);
        }
    }

    /// Starts node 1 on store 9, with this vote and a log that names store 1 for node 1.
    async fn start_with_the_log_of_an_earlier_store(vote: Vote<u64>) -> Result<Raft<T>, StartError<T>> {
        let log = log(&[3], 5).await;
        flushed(|io| log.save_vote(vote.into(), io)).await.unwrap();
        start_on(log, StoreId(9)).await
    }

    /// Starts node 1.
    async fn start_on(log: Arc<dyn RaftLogStorage<T>>, store_id: StoreId) -> Result<Raft<T>, StartError<T>> {
        let env = Env::tokio();
        Raft::start(RaftParts {
            config: crate::Config::default(),
            replica: Replica { node_id: 1, store_id },
            env: env.clone(),
            network: Arc::new(MemRouter::<T>::new().factory(1, env)),
            log,
            state_machine: Box::new(MemStateMachine::<T, Nothing>::new()),
        })
        .await
    }

    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Nothing;

    impl MemApp<T> for Nothing {
        fn apply(&mut self, _: LogId<u64>, _: &String) {}
    }

    #[tokio::test]
    async fn a_node_whose_log_does_not_reach_yet_to_the_entry_that_admits_its_store_starts_again() {
        let raft = start_with_the_log_of_an_earlier_store(Vote::new_committed(1, 2)).await.unwrap();
        assert!(!raft.metrics().borrow().removed);
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_for_an_event_is_told_of_the_leader_and_of_the_nodes_end() {
        let raft = start_on(MemDisk::<T>::new().open(), StoreId(1)).await.unwrap();
        let (env, nodes) = (Env::tokio(), [(1, (StoreId(1), Default::default()))].into());
        let led = raft.wait_for_event(|metrics| metrics.current_leader == Some(1));
        let (formed, led) = futures::join!(raft.initialize(nodes), env.timeout(MINUTE, led));
        assert!(formed.is_ok() && matches!(led, Ok(Ok(()))), "{formed:?} {led:?}");
        let ended = raft.wait_for_event(|_| false);
        let (stopped, ended) = futures::join!(raft.shutdown(), env.timeout(MINUTE, ended));
        assert!(stopped.is_ok() && matches!(ended, Ok(Err(Fatal::Stopped))), "{stopped:?} {ended:?}");
    }

    #[tokio::test]
    async fn a_node_on_the_log_of_another_store_that_was_a_member_does_not_start() {
        let start = start_with_the_log_of_an_earlier_store(Vote::new(1, 1)).await;
        assert!(matches!(start, Err(StartError::OtherStore { .. })));
    }
}
