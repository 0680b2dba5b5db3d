//! Executes the engine's commands, in order within each lane. The appends and applies of a turn are
//! submitted together at its end.

use openraft_adapters::system::show;
use openraft_adapters::{Entry, EntryPayload, EntryRange, IoFlushed, RaftTypeConfig};
use openraft_engine::{Command, LogIdOptionExt, OwnPayload, Reply, SavedVote, Timestamp};

use super::RaftCore;
use crate::Fatal;
use crate::apply::applier::StateMachineCommand;
use crate::host::heartbeat_limit::Load;
use crate::inbox::message::Notification;
use crate::log::tail::LogProgress;
use crate::observe::leadership::LeaderView;

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Executes the commands that the engine has issued. `input` holds the entries of the call just made.
    #[inline]
    pub(super) fn execute(&mut self, input: Option<&EntryRange<C>>) -> Result<(), Fatal> {
        // Most calls issue no commands.
        if self.engine.has_commands() {
            self.execute_with(input)?;
        }
        Ok(())
    }

    /// Like [`execute`](Self::execute), and returns the weight of the accepted part of `input`.
    pub(super) fn execute_with(&mut self, input: Option<&EntryRange<C>>) -> Result<u64, Fatal> {
        let mut accepted = 0;
        self.notify_hooks();
        let mut commands = std::mem::take(&mut self.turn.commands);
        self.engine.take_commands_into(&mut commands);
        for command in commands.drain(..) {
            show(self.group.unwrap_or(0), &self.me, &command);
            match command {
                Command::SaveVote { io, vote, promise_cap } => {
                    self.submit_append();
                    self.turn.is_over = true;
                    self.log.save_vote(SavedVote { vote, promise_cap }, self.flushed(io));
                }
                Command::AppendInputEntries { io, first, last } => {
                    let input = input.expect("the engine appends only what it was just given");
                    let entries = input.slice(first..last.index + 1);
                    accepted += entries.weight();
                    self.awake.spans.begin(self.me.node_id, self.group, &entries);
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
                    self.turn.is_over = true;
                    self.tail.truncate(since);
                    // The log is being dropped for a snapshot. If a crash loses the purge, the commit hint
                    // still shows how far the snapshot reached.
                    if let Some(covered) = self.engine.purged().filter(|purged| purged.index >= since) {
                        self.log.save_committed(covered);
                    }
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
                    self.awake.spans.committed(upto.index + 1);
                    self.awake.stopwatch.notify_observers(&self.env, upto.index + 1);
                    let since = self.turn.apply.map_or(since, |(earlier, _)| earlier);
                    self.turn.apply = Some((since, upto));
                }
                Command::BuildSnapshot => {
                    self.submit_apply()?;
                    self.state_machine.submit(StateMachineCommand::BuildSnapshot);
                }
                Command::InstallSnapshot { meta } => {
                    self.submit_apply()?;
                    self.turn.is_over = true;
                    self.awake.repair.set_installing(true);
                    self.state_machine.submit(StateMachineCommand::InstallSnapshot { meta });
                }
                Command::RebuildReplications { start, stop } => self.rebuild_replications(start, &stop),
                Command::ReplicateInputEntries { .. } => self.awake.notices.entries(),
                Command::ReplicateCommitted { .. } => self.awake.notices.committed(),
                Command::SendHeartbeat { position } => self.awake.notices.heartbeat(position),
                Command::SendVote { to, node, request } => self.send_vote(to, &node, request),
                Command::SendTimeoutNow { to, node, request } => self.send_timeout_now(to, &node, request),
                Command::Respond {
                    token,
                    reply:
                        reply @ (Reply::Membership(Ok(_)) | Reply::Transfer(Ok(())) | Reply::Initialize(Ok(()))),
                } => self.turn.changes.push((token, reply)),
                Command::Respond { token, reply } => self.respond(token, reply),
                Command::AbandonWrites { since } => self.abandon_writes(since, self.env.now()),
            }
        }
        self.turn.commands = commands;
        Ok(accepted)
    }

    /// Reports a change of leadership to the hooks. Called after each engine call that issued a command or
    /// applied entries, and at the end of a turn, so that hooks see even a leadership shorter than a turn.
    pub(super) fn notify_hooks(&mut self) {
        let leader_view = LeaderView::of(&self.engine);
        if leader_view != self.awake.leader_view {
            self.awake.leader_view = leader_view;
            self.hooks.notify(leader_view);
            self.count_leader();
        }
    }

    fn count_leader(&mut self) {
        let Some(host) = &self.host else { return };
        if self.engine.leader().is_some() {
            let sighting = self.kept.recent_leaders.observe(self.env.now(), self.engine.vote().term);
            host.counters.record_leader(sighting);
        }
    }

    /// Adds entries to the tail, and to the batch that this turn submits to the log store.
    fn append(&mut self, io: u64, entries: EntryRange<C>) {
        self.tail.push(entries.clone());
        match &mut self.turn.append {
            Some((last_io, batch)) => {
                *last_io = io;
                batch.push(entries);
            }
            None => self.turn.append = Some((io, entries)),
        }
    }

    /// Submits this turn's appends as one write, with the I/O number of the last. Returns whether there were
    /// any.
    pub(super) fn submit_append(&mut self) -> bool {
        let Some((io, entries)) = self.turn.append.take() else { return false };
        self.log.append(entries, self.flushed(io));
        true
    }

    /// Submits this turn's applies as one command. Returns whether the state machine has already finished it.
    fn submit_apply(&mut self) -> Result<bool, Fatal> {
        let Some((since, upto)) = self.turn.apply.take() else { return Ok(false) };
        if self.awake.repair.stops_applying() {
            // The core submits these entries again after the repair.
            return Ok(false);
        }
        let tail = self.tail.suffix(since..upto.index + 1);
        // The tail ends before `upto` only if it has none of these entries.
        let tail = if tail.end_index() == Some(upto.index + 1) { tail } else { EntryRange::empty() };
        Ok(self.state_machine.apply(since, upto, tail)?)
    }

    /// Submits what the turn has gathered, notifies the followers, publishes the metrics, and then answers
    /// the callers whose changes the metrics show.
    pub(super) fn finish_turn(&mut self, now: Timestamp, load: Load) -> Result<(), Fatal> {
        self.execute(None)?;
        self.repair(now)?;
        self.stay_awake(now);
        while self.turn.has_submissions() && self.submit_append() | self.submit_apply()? {
            // A store or a state machine in memory has already finished. Its result is handled in this turn.
            self.inbox.take(&mut self.awake.taken);
            self.handle_notifications(now)?;
            self.repair(now)?;
        }
        self.notify_hooks();
        self.use_version();
        self.time_writes(now);
        self.turn.is_over = false;
        if let Some(notice) = self.awake.notices.take(now, load) {
            self.notify_followers(now, notice);
        }
        self.awake.backlog = self.tail.advance(LogProgress {
            flushed: self.engine.flushed().next_index(),
            committed: self.engine.committed().next_index(),
            applied: self.engine.applied().next_index(),
            replicated: self.engine.followers().map(|(_, matched, _)| matched.next_index()).min(),
        });
        self.publish_metrics(now);
        self.answer_changes();
        Ok(())
    }

    /// A leader's first entry is of the made-up kind where the cluster's version allows it.
    #[cfg(feature = "next-release")]
    fn in_the_next_release(&self, entry: Entry<C>) -> Entry<C> {
        let allowed =
            self.engine.membership().membership.version() >= openraft_engine::ClusterVersion::MADE_UP;
        if allowed && matches!(entry.payload, EntryPayload::Blank) { entry.made_up() } else { entry }
    }

    /// The completion callback for write `io`.
    fn flushed(&self, io: u64) -> IoFlushed {
        let inbox = self.inbox.clone();
        IoFlushed::new(move |result| inbox.notify(Notification::LogFlushed { io, result }))
    }
}
