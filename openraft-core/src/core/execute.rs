//! Carries out the engine's commands, in order within each lane. The appends and applies of a turn are submitted together
//! at its end.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{Entry, EntryPayload, EntryRange, IoFlushed, RaftNetwork, RaftTypeConfig};
use openraft_engine::{
    Command, LogIdOptionExt, OwnPayload, ReplicationTarget, SavedVote, TimeoutNowRequest, Timestamp,
    VoteRequest,
};
use openraft_replication::{
    LeaderUpdate, ReplicationConfig, ReplicationContext, ReplicationHandle, Slot, spawn_replication,
};

use super::notices::{Notice, Reason};
use super::{PeerNetwork, RaftCore, Replication};
use crate::Fatal;
use crate::apply::applier::StateMachineCommand;
use crate::host::heartbeat_limit::Load;
use crate::inbox::message::RaftMsg;
use crate::log::tail::LogProgress;
use crate::observe::leadership::LeaderView;

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Carries out what the engine has ordered. `input` are the entries of the call just made.
    #[inline]
    pub(super) fn execute(&mut self, input: Option<&EntryRange<C>>) -> Result<(), Fatal> {
        // Most calls order nothing.
        if self.engine.has_commands() {
            self.execute_with(input)?;
        }
        Ok(())
    }

    /// As [`execute`](Self::execute); returns what the accepted part of `input` weighs.
    pub(super) fn execute_with(&mut self, input: Option<&EntryRange<C>>) -> Result<u64, Fatal> {
        let mut accepted = 0;
        self.tell_hooks();
        let mut commands = std::mem::take(&mut self.work.commands);
        self.engine.take_commands_into(&mut commands);
        for command in commands.drain(..) {
            match command {
                Command::SaveVote { io, vote, promise_cap } => {
                    self.submit_append();
                    self.work.turn_over = true;
                    self.log.save_vote(SavedVote { vote, promise_cap }, self.flushed(io));
                }
                Command::AppendInputEntries { io, first, last } => {
                    let input = input.expect("the engine appends only what it was just given");
                    let entries = input.slice(first..last.index + 1);
                    accepted += entries.weight();
                    self.work.spans.begin(self.me.node_id, &entries);
                    self.append(io, entries);
                }
                Command::AppendOwnEntry { io, log_id, payload } => {
                    let payload = match payload {
                        OwnPayload::Blank => EntryPayload::Blank,
                        OwnPayload::Membership(membership) => EntryPayload::Membership(Box::new(membership)),
                    };
                    let entry = Entry::new(log_id, payload);
                    #[cfg(feature = "next-release")]
                    let entry = self.in_the_next_release(entry);
                    let entries = EntryRange::from_entries(vec![entry]);
                    self.budget.hold(entries.weight());
                    self.append(io, entries);
                }
                Command::TruncateLog { io, since } => {
                    self.submit_append();
                    self.work.turn_over = true;
                    self.tail.truncate(since);
                    self.log.truncate(since, self.flushed(io));
                }
                Command::PurgeLog { io, upto } => {
                    self.submit_append();
                    let log_end = self.engine.last_log_id().map_or(0, |last| last.index + 1);
                    self.tail.purge(upto, log_end);
                    self.log.purge(upto, self.flushed(io));
                }
                Command::SaveCommitted { committed } => self.log.save_committed(committed),
                Command::LeaderCommit { since, upto } | Command::FollowerCommit { since, upto } => {
                    self.work.spans.committed(upto.index + 1);
                    let since = self.work.apply.map_or(since, |(earlier, _)| earlier);
                    self.work.apply = Some((since, upto));
                }
                Command::BuildSnapshot => {
                    self.submit_apply()?;
                    self.state_machine.order(StateMachineCommand::BuildSnapshot);
                }
                Command::InstallSnapshot { meta } => {
                    self.submit_apply()?;
                    self.work.turn_over = true;
                    self.work.repair.installs_snapshot(true);
                    self.state_machine.order(StateMachineCommand::InstallSnapshot { meta });
                }
                Command::RebuildReplications { start, stop } => self.rebuild_replications(start, &stop),
                Command::ReplicateInputEntries { .. } => self.work.notices.entries(),
                Command::ReplicateCommitted { .. } => self.work.notices.committed(),
                Command::SendHeartbeat { position } => self.work.notices.heartbeat(position),
                Command::SendVote { to, node, request } => self.send_vote(to, &node, request),
                Command::SendTimeoutNow { to, node, request } => self.send_timeout_now(to, &node, request),
                Command::Respond { token, reply } => self.respond(token, reply),
                Command::AbandonWrites { since } => self.abandon_writes(since, self.env.now()),
            }
        }
        self.work.commands = commands;
        Ok(accepted)
    }

    /// Reports a change of leadership to the hooks. Called after each call of the engine that ordered or applied something,
    /// and at the end of a turn, so that hooks see even a leadership shorter than a turn.
    pub(super) fn tell_hooks(&mut self) {
        let leader_view = LeaderView::of(&self.engine);
        if leader_view != self.work.leader_view {
            self.work.leader_view = leader_view;
            self.hooks.tell(leader_view);
        }
    }

    /// Adds entries to the tail, and to the batch that this turn submits to the log store.
    fn append(&mut self, io: u64, entries: EntryRange<C>) {
        self.tail.push(entries.clone());
        match &mut self.work.append {
            Some((last_io, batch)) => {
                *last_io = io;
                batch.push(entries);
            }
            None => self.work.append = Some((io, entries)),
        }
    }

    /// Submits this turn's appends as one, under the number of the last. Returns whether there were any.
    fn submit_append(&mut self) -> bool {
        let Some((io, entries)) = self.work.append.take() else { return false };
        self.log.append(entries, self.flushed(io));
        true
    }

    /// Submits this turn's applies as one. Returns whether the state machine is done with them already.
    fn submit_apply(&mut self) -> Result<bool, Fatal> {
        let Some((since, upto)) = self.work.apply.take() else { return Ok(false) };
        if self.work.repair.stops_applying() {
            // The core orders this again after the damaged entry is repaired.
            return Ok(false);
        }
        let tail = self.tail.suffix(since..upto.index + 1);
        // The tail ends before `upto` only if it has none of these entries.
        let tail = if tail.end_index() == Some(upto.index + 1) { tail } else { EntryRange::empty() };
        Ok(self.state_machine.apply(since, upto, tail)?)
    }

    /// Submits what the turn gathered, tells the followers and publishes the metrics.
    pub(super) fn finish_turn(&mut self, now: Timestamp, load: Load) -> Result<(), Fatal> {
        self.execute(None)?;
        self.repair(now)?;
        self.stay_awake_after_write(now);
        while self.work.has_submissions() && self.submit_append() | self.submit_apply()? {
            // A store or a state machine in memory has already finished. Its result is handled in this turn.
            self.inbox.take(&mut self.work.taken);
            self.handle_notifications(now)?;
            self.repair(now)?;
        }
        self.tell_hooks();
        self.use_version();
        self.time_writes(now);
        self.time_retries(now);
        self.work.turn_over = false;
        if let Some(notice) = self.work.notices.take(now, load) {
            self.tell_followers(now, notice);
        }
        self.work.undecided = self.tail.advance(LogProgress {
            flushed: self.engine.flushed().next_index(),
            committed: self.engine.committed().next_index(),
            applied: self.engine.applied().next_index(),
            replicated: self.engine.followers().map(|(_, matched, _)| matched.next_index()).min(),
        });
        self.publish_metrics(now);
        Ok(())
    }

    /// Tells the network when the version of the cluster has changed.
    fn use_version(&mut self) {
        let version = self.engine.membership().membership.version();
        if self.work.version != Some(version) {
            self.work.version = Some(version);
            self.factory.use_version(version);
        }
    }

    /// A leader's first entry is of the made-up kind where the cluster's version allows it.
    #[cfg(feature = "next-release")]
    fn in_the_next_release(&self, entry: Entry<C>) -> Entry<C> {
        let allowed =
            self.engine.membership().membership.version() >= openraft_engine::ClusterVersion::MADE_UP;
        if allowed && matches!(entry.payload, EntryPayload::Blank) { entry.made_up() } else { entry }
    }

    /// Passes the leader's state to the task of each follower, unless the engine lets a spare one wait.
    fn tell_followers(&mut self, now: Timestamp, Notice { reason, position, spare_lag }: Notice) {
        if reason == Reason::Commit {
            // On the wire, it is a heartbeat.
            self.count_heartbeat(now);
        }
        let (to_all, heartbeat) =
            (self.engine.replicates_to_all(now, spare_lag), reason == Reason::Heartbeat);
        for (_, replication) in
            self.work.replications.iter().filter(|(id, _)| to_all || !self.engine.is_spare(id))
        {
            let update = self.leader_update(replication.handle.session());
            replication.handle.ask_promise(self.engine.heartbeat_promise());
            replication.handle.update(LeaderUpdate { position, heartbeat, ..update });
        }
    }

    /// Counts a heartbeat to this group's followers in the node's [limit](crate::host::heartbeat_limit).
    pub(super) fn count_heartbeat(&self, now: Timestamp) {
        if let Some(host) = &self.host {
            host.heartbeat_limit.count(now);
        }
    }

    /// The leader's state, without a position to confirm.
    fn leader_update(&self, session: u64) -> LeaderUpdate<C> {
        LeaderUpdate {
            session,
            last: self.engine.last_log_id(),
            committed: self.engine.committed(),
            position: 0,
            heartbeat: false,
            state_hash: self.work.state_hashes.latest(),
            stop: false,
        }
    }

    /// The completion of write `io`.
    fn flushed(&self, io: u64) -> IoFlushed {
        let inbox = self.inbox.clone();
        IoFlushed::new(move |result| inbox.flushed(io, result))
    }

    fn rebuild_replications(&mut self, start: Vec<ReplicationTarget<C::NodeId, C::Node>>, stop: &[u64]) {
        self.work.replications.retain(|_, replication| !stop.contains(&replication.handle.session()));
        // The new tasks read the log on other threads. The store must know the last entry by then.
        self.submit_append();
        for target in start {
            let replication = self.start_replication(&target, spawn_replication);
            self.work.replications.insert(target.replica.node_id, replication);
        }
    }

    /// Starts the task of a follower with `spawn`.
    pub(super) fn start_replication(
        &mut self,
        target: &ReplicationTarget<C::NodeId, C::Node>,
        spawn: impl FnOnce(ReplicationContext<C>) -> ReplicationHandle<C>,
    ) -> Replication<C> {
        let (id, session) = (target.replica.node_id, target.session);
        let network = self.network(id, &target.node);
        let inbox = Arc::new(Slot::new());
        inbox.put(LeaderUpdate { last: target.last, ..self.leader_update(session) });
        let outbox = Arc::new(Slot::new());
        let inbox_of_core = self.inbox.clone();
        let handle = spawn(ReplicationContext {
            target: target.replica,
            session,
            last: target.last,
            me: self.me,
            admitted: self.engine.admitted(),
            promise: self.engine.promise_asked(),
            vote: self.engine.vote(),
            env: self.env.clone(),
            network,
            log: self.reader.clone(),
            tail: self.tail.clone(),
            snapshots: Arc::new(self.state_machine.snapshots()),
            config: self.replication_config(),
            seed: self.config.seed ^ session,
            inbox,
            outbox: outbox.clone(),
            wake: Arc::new(move || inbox_of_core.report(id, session)),
        });
        Replication { handle, outbox }
    }

    /// All windows together have at most half of the budget.
    fn replication_config(&self) -> ReplicationConfig {
        let followers = (self.engine.membership().membership.nodes().len() as u64).saturating_sub(1).max(1);
        let share = self.config.memory_budget_bytes / 2 / followers;
        let configured = self.config.replication;
        ReplicationConfig {
            max_inflight_bytes: configured.max_inflight_bytes.min(share).max(1),
            max_append_bytes: configured.max_append_bytes.min(share).max(1),
            ..configured
        }
    }

    /// The network to a node. It is cached until the node's description changes.
    pub(super) fn network(&mut self, id: C::NodeId, node: &C::Node) -> Arc<dyn RaftNetwork<C>> {
        if let Some(peer) = self.work.networks.get(&id).filter(|peer| peer.node == *node) {
            return peer.network.clone();
        }
        let network = self.factory.network(id, node);
        let peer = PeerNetwork { node: node.clone(), network: network.clone(), known_version: None };
        self.work.networks.insert(id, peer);
        network
    }

    /// Tells the target of a transfer to campaign. Its answer is only logged: the engine waits for the target's vote
    /// request, or for the deadline of the transfer.
    fn send_timeout_now(&mut self, to: C::NodeId, node: &C::Node, request: TimeoutNowRequest<C::NodeId>) {
        let network = self.network(to, node);
        let within = Duration::from_millis(self.config.election_timeout_min_ms);
        self.env.spawn("timeout-now", async move {
            match network.timeout_now(request, within).await {
                Ok(reply) if reply.accepted => {
                    tracing::info!(target = %to, "the target of the transfer campaigns")
                }
                Ok(reply) => {
                    tracing::warn!(target = %to, vote = %reply.vote, "the target of the transfer refuses")
                }
                Err(error) => {
                    tracing::warn!(target = %to, %error, "no answer from the target of the transfer")
                }
            }
        });
    }

    /// Sends a vote request on a task of its own, so that a slow voter does not delay the others.
    fn send_vote(&mut self, to: C::NodeId, node: &C::Node, request: VoteRequest<C::NodeId>) {
        let network = self.network(to, node);
        let inbox = self.inbox.clone();
        let within = Duration::from_millis(self.config.election_timeout_min_ms);
        self.env.spawn("vote", async move {
            match network.vote(request, within).await {
                // Only an answer from the node that was asked counts.
                Ok(reply) if reply.from.node_id == to => {
                    // Sending fails only if the core has ended.
                    let _ = inbox.send(RaftMsg::VoteReplied { asked: request.vote, reply });
                }
                Ok(reply) => {
                    tracing::warn!(target = %to, from = %reply.from, "another node answered a vote request")
                }
                Err(error) => tracing::debug!(target = %to, %error, "no answer to a vote request"),
            }
        });
    }
}
