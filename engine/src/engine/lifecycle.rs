//! Starts an engine from its stored state, and bootstraps a cluster.

use std::time::Duration;

use super::quarantine::stored_quarantine;
use super::state::{Role, State, WaitingKind};
use super::timing::Timing;
use super::{Engine, RestartState};
use crate::log_ids::LogIds;
use crate::log_lane::LogLane;
use crate::log_sizes::LogSizes;
use crate::{
    Command, ConfigError, EngineConfig, InitialNodes, InitializeError, LogId, LogIdOptionExt, Membership,
    Node, NodeId, OwnPayload, Reply, StoredMembership, Timestamp,
};

/// The size in bytes that is assumed for an entry which the engine writes itself.
const OWN_ENTRY_BYTES: u64 = 128;

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Creates an engine from what the store has. With an empty [`RestartState`], the node is not in a
    /// cluster yet.
    ///
    /// Everything in `found` counts as durable. The node starts as a follower whatever its vote is, and never
    /// leads again under a vote from before a restart. It grants no votes until any promise that it may have
    /// given earlier has expired. If the log does not have the snapshot's last entry, the first command drops
    /// the log.
    ///
    /// # Errors
    /// If the configuration breaks a rule of [`EngineConfig::validate`].
    pub fn new(
        config: EngineConfig<NID>,
        now: Timestamp,
        found: RestartState<NID, N>,
    ) -> Result<Self, ConfigError> {
        config.validate()?;
        let log = LogIds::new(found.purged, found.leader_starts, found.last_log_id);
        let end = log.last().next_index();
        let sizes = LogSizes::new(log.purged().next_index()..end, found.log_bytes);
        let lane = LogLane::new(end);
        let mut memberships = found.memberships;
        if memberships.is_empty() {
            // A node that is in no cluster.
            memberships.push(StoredMembership::default());
        }
        let mut engine = Self {
            timing: Timing::new(&config),
            state: State {
                vote: found.vote,
                vote_io: 0,
                promise_cap: found.promise_cap,
                leader_forgotten: false,
                promised: false,
                quiescent: false,
                seen_term: found.vote.term,
                role: Role::Follower,
                removed: false,
                forgotten_by: Box::default(),
                quarantined: false,
                was_member: false,
                log,
                lane,
                first_corrupt: None,
                state_lost: false,
                state_holders: Box::default(),
                keeps_for_transfers: false,
                memberships,
                committed: found.applied,
                apply_ordered: found.applied,
                applied: found.applied,
                snapshot: None,
                lineage: Box::default(),
                building_snapshot: false,
                snapshot_failed_at: 0,
                installing: None,
                waiting_replies: Default::default(),
                confirmed_reads: Default::default(),
                position: 0,
                session: 0,
            },
            sizes,
            config,
            commands: Vec::new(),
            quiescence: Default::default(),
            avoided: Default::default(),
            checker: Default::default(),
        };
        if let Some(snapshot) = found.snapshot {
            engine.restore_snapshot(&snapshot);
        }
        // Do this before restoring the commit index, which drops earlier memberships. This node was a member
        // even if only one of those contains it.
        engine.update_was_member();
        if let Some(hint) = found.committed_hint.filter(|hint| engine.state.log.holds(hint)) {
            engine.advance_commit(Some(hint));
        }
        engine.settle_memberships();
        engine.begin_quiet_period(now);
        engine.arm_election_at_start(now);
        engine.arm_snapshot(now);
        if stored_quarantine(found.promise_cap).is_some() {
            engine.quarantine(now);
        }
        Ok(engine)
    }

    /// Initializes the state from the store's durable snapshot.
    fn restore_snapshot(&mut self, snapshot: &crate::SnapshotMeta<NID, N>) {
        let Some(last) = snapshot.last_log_id else { return };
        self.state.snapshot = Some(last);
        self.keep_lineage(snapshot);
        if last.index >= self.state.log.purged().next_index() && !self.state.log.holds(&last) {
            self.drop_log_for(last);
        }
        self.state.lane.cover(last.index + 1);
        self.state.committed = self.state.committed.max(Some(last));
        self.state.apply_ordered = self.state.apply_ordered.max(Some(last));
        self.state.applied = self.state.applied.max(Some(last));
        self.take_snapshot_membership(&snapshot.membership);
    }

    /// Sets the first election deadline of a voter: now if it is the only voter, else after a random timeout.
    fn arm_election_at_start(&mut self, now: Timestamp) {
        if !self.is_voter() {
            return;
        }
        if self.is_lone_voter() {
            self.timing.election = Some(now);
        } else {
            // The deadline must not come before the quiet period ends, nor at the same time on all nodes.
            let quiet = self.timing.promise_end.map_or(Duration::ZERO, |end| end.since(now));
            let begin = now + quiet.saturating_sub(self.config.election_timeout_min);
            self.timing.arm_first_election(&self.config, begin);
        }
    }

    /// Bootstraps a cluster: writes the initial membership, in which every listed node votes, at index 0
    /// under the leader id `(0, NodeId::default())`. The driver of every listed node must call this with the
    /// same list. Then the nodes elect a leader.
    ///
    /// Answers [`Reply::Initialize`] when the entry is durable. The call is idempotent: if the node already has
    /// exactly this membership, the engine writes nothing and still answers `Ok`.
    pub fn initialize(&mut self, now: Timestamp, token: u64, nodes: InitialNodes<NID, N>) {
        self.enter("initialize");
        let membership =
            Membership::new_initial(nodes.into_iter().map(|(id, (store_id, node))| (id, store_id, node)));
        let origin = LogId { leader_id: Default::default(), index: 0 };
        let stored = StoredMembership::new(origin, membership);
        if let Err(error) = stored.membership.validate() {
            return self.respond(token, Reply::Initialize(Err(InitializeError::Invalid(error.to_string()))));
        }
        if *self.membership() == stored {
            return self.respond_when_durable(self.state.lane.submitted(), token, WaitingKind::Initialize);
        }
        // A log proves that this node is in a cluster, but a vote does not: the other nodes may have
        // bootstrapped already, and their leader may have sent a message.
        if self.state.log.last().is_some() {
            let error =
                InitializeError::NotAllowed { last_log_id: self.state.log.last(), vote: self.state.vote };
            return self.respond(token, Reply::Initialize(Err(error)));
        }
        if !stored.membership.knows(&self.config.replica) {
            let error = InitializeError::NotInList { me: self.config.replica };
            return self.respond(token, Reply::Initialize(Err(error)));
        }
        let membership = stored.membership;
        let io = self.append_own(origin, OwnPayload::Membership(membership));
        self.respond_when_durable(io, token, WaitingKind::Initialize);
        self.arm_election_at_start(now);
    }

    /// Appends an entry that the engine writes itself. Returns the number of the write.
    pub(super) fn append_own(&mut self, log_id: LogId<NID>, payload: OwnPayload<NID, N>) -> u64 {
        self.state.log.append(log_id);
        self.sizes.append(1, OWN_ENTRY_BYTES);
        if let OwnPayload::Membership(membership) = &payload {
            self.state.memberships.push(StoredMembership::new(log_id, membership.clone()));
            self.update_was_member();
        }
        let io = self.state.lane.submit(log_id.index + 1);
        self.push(Command::AppendOwnEntry { io, log_id, payload });
        io
    }
}
