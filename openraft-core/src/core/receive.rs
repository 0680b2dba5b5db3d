//! Hands each message and notification to the engine, or to the part of the core that waits for it.

use openraft_adapters::RaftTypeConfig;
use openraft_engine::{LogIdOptionExt, Timestamp};

use super::RaftCore;
use super::pending_calls::NO_CALLER;
use super::respond::Responder;
use super::wake::Timer;
use crate::inbox::message::{Notification, RaftMsg, Triggered, VoterCheck};
use crate::{Fatal, ReadPolicy, StateHashMismatch};

impl<C: RaftTypeConfig> RaftCore<C> {
    pub(super) fn handle_notifications(&mut self, now: Timestamp) -> Result<(), Fatal> {
        while let Some(notification) = self.awake.taken.notifications.pop_front() {
            self.handle_notification(now, notification)?;
        }
        Ok(())
    }

    fn handle_notification(&mut self, now: Timestamp, notification: Notification<C>) -> Result<(), Fatal> {
        match notification {
            Notification::LogFlushed { io, result } => {
                result?;
                self.engine.handle_log_flushed(now, io);
                self.awake.spans.durable(self.engine.flushed().next_index());
            }
            Notification::Applied { log_id } => {
                if self.engine.is_leader() {
                    let before = self.engine.applied().next_index();
                    self.awake.batching.answered((log_id.index + 1).saturating_sub(before) as usize);
                }
                self.awake.spans.applied(log_id.index + 1);
                self.engine.handle_applied(now, log_id);
                // The hooks must learn when the leader has applied its first entry, although the engine
                // issues no command then.
                self.notify_hooks();
            }
            Notification::StateHashed { own } => {
                let mismatch = self.kept.state_hashes.get_or_insert_default().record_own(own);
                self.log_hash_mismatch(mismatch);
            }
            Notification::SnapshotBuilt { result: Ok(meta), took } => {
                tracing::info!(
                    id = %self.me.node_id, snapshot = %meta.name(), group = self.group,
                    "snapshot built"
                );
                self.last_snapshot.record_built(took);
                if let Some(host) = &self.host {
                    host.counters.record_snapshot(took);
                }
                self.check_free_space();
                self.engine.note_lineage(&meta);
                self.engine.handle_snapshot_built(now, meta.last_log_id);
                self.checkpoint_if_owed();
            }
            Notification::SnapshotBuilt { result: Err(error), .. } => {
                self.check_free_space();
                tracing::warn!(
                    id = %self.me.node_id, %error, group = self.group,
                    "could not build a snapshot; keeping the previous one"
                );
                self.last_snapshot.record_outcome(Some(&error));
                self.engine.handle_snapshot_built(now, None);
                self.checkpoint_if_owed();
            }
            Notification::SnapshotInstalled { result } => {
                if let Err(error) = &result {
                    tracing::warn!(
                        id = %self.me.node_id, %error, group = self.group,
                        "could not install a snapshot from another node"
                    );
                }
                self.last_snapshot.record_outcome(result.as_ref().err());
                self.awake.repair.set_installing(false);
                self.engine.handle_snapshot_installed(result.is_ok());
                self.checkpoint_if_owed();
                self.check_state()?;
                // The snapshot may cover the held entry.
                self.release_hold();
            }
            Notification::EntriesCorrupt { error } => self.handle_corruption(error),
            Notification::ApplyStopped { next, error } => {
                // The repair may already have finished, but only a repair resubmits the entries.
                self.handle_corruption(error);
                self.handle_apply_stopped(next);
            }
            Notification::ApplyHeld { next } => self.handle_apply_held(next),
            Notification::StateFault { stopped_at } => self.handle_state_fault(stopped_at)?,
            Notification::EntriesRepaired { result } => self.handle_repaired(result)?,
            Notification::MayCampaign { ticket } => self.begin_campaign(now, ticket),
            Notification::StateMachineFailed { fatal } => return Err(fatal),
        }
        self.execute(None)
    }

    pub(super) fn handle_message(&mut self, now: Timestamp, message: RaftMsg<C>) -> Result<(), Fatal> {
        match message {
            // The inbox normally routes writes to this queue itself.
            RaftMsg::ClientWriteRequest(write) => self.awake.taken.writes.push_back(write),
            RaftMsg::AppendEntries { request, tx } => {
                let token = self.token(Responder::Append(tx));
                self.engine.handle_append(now, token, request.header, request.entries.runs());
                let arrived = request.entries.weight();
                let accepted = self.execute_with(Some(&request.entries))?;
                // The accepted entries are in the tail now, which releases their bytes later.
                self.budget.release(arrived - accepted);
                return Ok(());
            }
            RaftMsg::AppendOverBudget { header, tx } => {
                let token = self.token(Responder::Append(tx));
                self.engine.handle_append_refused_busy(now, token, header);
                self.execute(None)?;
                self.free_memory();
            }
            RaftMsg::Heartbeat { request, tx } => {
                let token = self.token(Responder::Heartbeat(tx));
                let vote = request.vote;
                let leader = request.from.node_id;
                let state_hash = request.state_hash;
                self.engine.handle_heartbeat(now, token, request);
                // Compare only with the hash of the leader that this node follows.
                if let Some(leader_hash) = state_hash
                    && self.engine.vote() == vote
                {
                    let hashes = self.kept.state_hashes.get_or_insert_default();
                    let mismatch = hashes.record_leader_hash(leader, leader_hash);
                    self.log_hash_mismatch(mismatch);
                }
            }
            RaftMsg::TimeoutNow { request, tx } => {
                let token = self.token(Responder::TimeoutNow(tx));
                self.engine.handle_timeout_now(now, token, request);
            }
            RaftMsg::ChangeMembership { change, preconditions, check, tx } => {
                let token = self.token(Responder::Membership(tx));
                match check {
                    VoterCheck::Required => {
                        self.engine.change_membership(now, token, &change, &preconditions)
                    }
                    VoterCheck::Skipped => {
                        self.engine.force_membership_change(now, token, &change, &preconditions)
                    }
                }
            }
            RaftMsg::RaiseVersion { to, tx } => {
                let token = self.token(Responder::Membership(tx));
                let known = self.known_versions();
                self.engine.raise_version(now, token, to, &known);
            }
            RaftMsg::RaiseAgreedVersion { to, requires_token, tx } => {
                let token = self.token(Responder::Membership(tx));
                let known = self.known_versions();
                self.engine.raise_agreed_version(now, token, to, requires_token, &known);
            }
            RaftMsg::SetTokenRequired { required, preconditions, tx } => {
                let token = self.token(Responder::Membership(tx));
                self.engine.set_token_required(now, token, required, &preconditions);
            }
            RaftMsg::RaiseAppVersion { to, preconditions, tx } => {
                let token = self.token(Responder::Membership(tx));
                self.engine.raise_app_version(now, token, to, &preconditions);
            }
            RaftMsg::TransferLeader { to, tx } => {
                let token = self.token(Responder::Transfer(tx));
                self.transfer_leader(now, token, to);
            }
            RaftMsg::ReadIndex { request, tx } => self.handle_read_index(now, request, tx),
            RaftMsg::ReadIndexAnswered { number, answer } => self.handle_read_index_answer(number, answer),
            RaftMsg::LogRead { number, answer } => self.handle_log_read(number, answer),
            RaftMsg::SnapshotFetched { meta } => self.handle_snapshot_fetched(now, meta),
            RaftMsg::SnapshotWanted { by } => self.send_snapshot_to(by),
            RaftMsg::SnapshotCorrupt => {
                self.engine.replace_snapshot();
            }
            RaftMsg::BuildSnapshot => {
                self.engine.trigger_snapshot();
            }
            RaftMsg::Vote { request, tx } => {
                let token = self.token(Responder::Vote(tx));
                self.engine.handle_vote_request(now, token, request);
            }
            RaftMsg::InstallSnapshot { header, tx } => {
                let token = self.token(Responder::Snapshot(tx));
                self.engine.handle_install_snapshot(now, token, header);
            }
            RaftMsg::Initialize { nodes, tx } => {
                let token = self.token(Responder::Initialize(tx));
                self.engine.initialize(now, token, nodes);
            }
            RaftMsg::EnsureLinearizable { policy, deadline, tx } => {
                let token = self.token(Responder::Read(tx, deadline));
                self.awake.timers.set_if_earlier(Timer::Calls, deadline);
                match policy {
                    ReadPolicy::ReadIndex => self.turn.reads.push(token),
                    ReadPolicy::Lease => self.turn.lease_reads.push(token),
                    ReadPolicy::Follower => self.take_follower_read(token),
                }
            }
            RaftMsg::Trigger { what, tx } => {
                let done = self.handle_trigger(now, what);
                // The caller may have given up.
                let _ = tx.send(done);
            }
            RaftMsg::LogBytes { first, tx } => {
                // The caller may have given up.
                let _ = tx.send(self.engine.log_bytes_from(first));
            }
            RaftMsg::UpdateReplicationMatched { target, session } => self.handle_report(now, target, session),
            RaftMsg::VoteReplied { asked, reply } => self.engine.handle_vote_reply(now, asked, reply),
            RaftMsg::Shutdown { deadline } => {
                self.role_log().stopping();
                if !self.is_stopping() {
                    self.awake.timers.set(Timer::Stop, Some(deadline));
                    // The node can stop once the transfer has finished, whether or not it succeeds.
                    self.transfer_leader(now, NO_CALLER, None);
                }
            }
        }
        self.execute(None)
    }

    /// Returns whether there was anything to do. For [`Triggered::Lacks`], returns the answer to that query.
    fn handle_trigger(&mut self, now: Timestamp, triggered: Triggered<C>) -> bool {
        match triggered {
            Triggered::Elect => self.engine.trigger_elect(now),
            Triggered::Heartbeat => self.engine.trigger_heartbeat(now),
            Triggered::RetryFollowers => self.retry_followers(now),
            Triggered::Snapshot => self.engine.trigger_snapshot(),
            Triggered::Purge => self.engine.trigger_purge(now),
            Triggered::ForgetLeader => self.engine.forget_leader(),
            Triggered::DoubtLeader => self.engine.doubt_leader(now),
            Triggered::Lacks(log_id) => self.engine.lacks(&log_id),
            Triggered::PurgeForSpace { end, spares_transfers } => {
                self.engine.purge_for_space(now, end, spares_transfers)
            }
            Triggered::ReleaseHold => self.release_hold(),
            Triggered::Contradiction => {
                self.engine.handle_contradiction(now);
                true
            }
        }
    }

    /// Frees memory on a follower whose budget is full of uncommitted entries, such as a deposed leader.
    ///
    /// Only the leader's next entries can commit or replace them, and those do not fit. So the flushed
    /// entries stop counting against the budget; if they are applied later, they are read from the log store.
    /// This is unnecessary while the disk or the state machine has work, because finishing it frees memory. A
    /// state that is lost or held does no work.
    fn free_memory(&self) {
        let is_idle_follower = !self.engine.is_leader() && self.engine.applied() == self.engine.committed();
        if let Some(flushed) = self.engine.flushed()
            && (is_idle_follower || self.engine.has_lost_state() || self.engine.is_apply_held())
        {
            self.tail.settle(flushed.index + 1);
        }
    }

    /// Hands the report of a replication task to the engine.
    fn handle_report(&mut self, now: Timestamp, target: C::NodeId, session: u64) {
        let Some(replication) = self.awake.replications.get(&target) else { return };
        if replication.handle.session() != session {
            return;
        }
        let Some(update) = replication.outbox.take() else { return };
        if self.engine.prefers(target) {
            self.update_avoided();
        }
        self.engine.handle_replication_report(now, update.report);
        if update.snapshot_moves {
            self.engine.handle_snapshot_progress(now, target, session);
        }
        if update.ended {
            self.engine.handle_replication_ended(target, session);
        }
        if update.unreadable {
            tracing::warn!(
                id = %self.me.node_id, %target, group = self.group,
                "transferring leadership: this log lacks entries that a follower needs"
            );
            // If no voter can take over, this node remains the leader.
            self.transfer_leader(now, NO_CALLER, None);
        }
    }

    /// Logs that two state machines differ. The node continues: either may be the right one.
    fn log_hash_mismatch(&self, mismatch: Option<StateHashMismatch<C>>) {
        if let Some(StateHashMismatch { index, own, leaders, leader }) = mismatch {
            tracing::error!(
                id = %self.me.node_id, %leader, index, own, leaders, group = self.group,
                "the state machines have diverged although they applied the same entries: one has bad data, or \
                 `apply` is not deterministic"
            );
        }
    }
}
