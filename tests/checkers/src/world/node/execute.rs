//! Carries out the commands of the engine, and notes how the state of the node changes.

use std::sync::Arc;
use std::time::Duration;

use openraft_engine::{
    Command, LeaderNews, OwnPayload, ReplicationTarget, Reply, SavedVote, SenderConfig, ServerState,
};

use super::{Caller, MachineWork, Node, NotedState, Replicate, Snapshot, seen};
use crate::world::disk::Write;
use crate::world::entry::{Address, Entry, Payload};
use crate::world::invariants::{Goal, History};
use crate::world::message::{Envelope, Message, place};
use crate::world::task::Task;

impl Node {
    /// Carries out all commands of the engine, and sends the messages of the replication tasks.
    pub(in crate::world) fn turn(&mut self, history: &mut History) {
        for command in self.running().engine.take_commands() {
            self.carry_out(command, history);
        }
        self.hand.clear();
        self.content.clear();
        let replicate = self.running().replicate.take();
        let news = replicate.map(|replicate| self.news(replicate));
        let running = self.running.as_mut().expect("a node that runs");
        for (to, task) in &mut running.tasks {
            if let Some(news) = news {
                task.update(news);
            }
            for message in task.send(self.now, &self.disk.submitted, self.snapshot.as_ref()) {
                self.out.push(Envelope::new(self.id, *to, message));
            }
        }
        self.note_changes(history);
    }

    /// What the replication tasks need to know.
    fn news(&self, replicate: Replicate) -> LeaderNews<u64> {
        LeaderNews {
            last: self.disk.submitted.last(),
            committed: self.engine().and_then(|engine| engine.committed()),
            position: replicate.heartbeat.unwrap_or(0),
            heartbeat: replicate.heartbeat.is_some(),
            state_hash: None,
            promise: self
                .engine()
                .filter(|engine| {
                    self.settings.promises || engine.heartbeat_promise() > engine.promise_asked()
                })
                .map_or(Duration::ZERO, |engine| engine.heartbeat_promise()),
        }
    }

    fn start_task(&self, target: &ReplicationTarget<u64, Address>) -> Task {
        let mut leadership = self.engine().expect("a node that runs").leadership();
        if !self.settings.promises {
            leadership.promise = Duration::ZERO;
        }
        let config = SenderConfig {
            leadership,
            target: target.replica,
            session: target.session,
            last: target.last,
            windows: self.settings.windows,
            pace: self.settings.pace(),
            seed: self.settings.seed ^ target.session,
        };
        let mut task = Task::new(config, self.life);
        task.update(LeaderNews { last: target.last, ..self.news(Replicate::default()) });
        task
    }

    fn carry_out(&mut self, command: Command<u64, Address>, history: &mut History) {
        let id = self.id;
        match command {
            Command::SaveVote { io, vote, promise_cap } => {
                // If no leader asks for promises, there are none, and a restart need not wait for their end.
                history.saves_vote(id, self.disk.submitted.vote, vote);
                let promise_cap = if self.settings.promises { promise_cap } else { Duration::ZERO };
                self.disk.submit(Some(io), Write::Vote(SavedVote { vote, promise_cap }));
            }
            Command::AppendInputEntries { io, first, last } => {
                let range = first..=last.index;
                let taken: Vec<Arc<Entry>> =
                    self.hand.iter().filter(|entry| range.contains(&entry.log_id.index)).cloned().collect();
                assert_eq!(taken.last().map(|entry| entry.log_id), Some(last));
                self.disk.submit(Some(io), Write::Append(taken));
            }
            Command::AppendOwnEntry { io, log_id, payload } => {
                let payload = match payload {
                    OwnPayload::Blank => Payload::Blank,
                    OwnPayload::Membership(members) => {
                        history.note(|| format!("{id} appends {log_id}: membership {members}"));
                        Payload::Membership(members)
                    }
                };
                self.disk.submit(Some(io), Write::Append(vec![Arc::new(Entry { log_id, payload })]));
            }
            Command::TruncateLog { io, since } => {
                history.note(|| format!("{id} truncates its log from index {since}"));
                self.disk.submit(Some(io), Write::Truncate(since));
            }
            Command::PurgeLog { io, upto } => {
                history.note(|| format!("{id} purges its log up to {upto}"));
                self.disk.submit(Some(io), Write::Purge(upto));
            }
            Command::SaveCommitted { committed } => self.disk.submit(None, Write::Committed(committed)),
            Command::LeaderCommit { since, upto } | Command::FollowerCommit { since, upto } => {
                let held = &self.disk.durable.entries;
                let entries: Vec<Arc<Entry>> =
                    (since..=upto.index).filter_map(|index| held.get(&index).cloned()).collect();
                history.apply_ordered(id, since, upto, &entries);
                self.running().work.push_back(MachineWork::Apply(entries));
            }
            Command::BuildSnapshot => self.running().work.push_back(MachineWork::Build),
            Command::InstallSnapshot { meta } => {
                let snapshot = Snapshot { meta, content: std::mem::take(&mut self.content) };
                self.running().work.push_back(MachineWork::Install(snapshot));
            }
            Command::RebuildReplications { start, stop } => {
                self.running().tasks.retain(|_, task| !stop.contains(&task.session));
                for target in start {
                    let task = self.start_task(&target);
                    self.running().tasks.insert(target.replica.node_id, task);
                }
            }
            Command::SendHeartbeat { position } => {
                self.running().replicate = Some(Replicate { heartbeat: Some(position) });
            }
            Command::SendVote { to, request, .. } => {
                history.asked_for_vote(id, &self.disk.durable, &request);
                self.out.push(Envelope::new(id, to, Message::VoteRequest(request)));
            }
            Command::SendTimeoutNow { to, request, .. } => {
                self.out.push(Envelope::new(id, to, Message::TimeoutNow(request)));
            }
            Command::ReplicateCommitted { .. } | Command::ReplicateInputEntries { .. } => {
                self.running().replicate.get_or_insert_default();
            }
            Command::AbandonWrites { since } => {
                for (_, entry) in self.running().writes.split_off(&since) {
                    let Payload::Write(text) = &entry.payload else { continue };
                    history.note(|| format!("{id} answers {text}: outcome unknown"));
                }
            }
            Command::Respond { token, reply } => self.answer(token, reply, history),
        }
    }

    fn answer(&mut self, token: u64, reply: Reply<u64>, history: &mut History) {
        let id = self.id;
        let caller = self.running().callers.remove(&token).expect("a token is answered once");
        let (to, message) = match (caller, reply) {
            (Caller::Initialize, Reply::Initialize(result)) => {
                return result.expect("formed once");
            }
            (Caller::Read(name, floor), Reply::Read(result)) => {
                return match result {
                    Ok(read) => {
                        history.read(id, read, floor, self.machine.len() as u64);
                        history.note(|| format!("{id} serves {name} at {read}"));
                    }
                    Err(refused) => history.note(|| format!("{id} refuses {name}: {refused:?}")),
                };
            }
            (Caller::Transfer, Reply::Transfer(result)) => {
                if result.is_ok() {
                    history.reach(Goal::Transferred);
                }
                return history.note(|| match result {
                    Ok(()) => format!("{id} has handed leadership over"),
                    Err(refused) => format!("{id} did not hand over: {refused}"),
                });
            }
            (Caller::Change, Reply::Membership(result)) => {
                if result.is_ok() {
                    history.reach(Goal::Changed);
                }
                return history.note(|| match result {
                    Ok(log_id) => format!("{id} answers the change: in force by {log_id}"),
                    Err(refused) => format!("{id} answers the change: {refused}"),
                });
            }
            (Caller::Reader(to, number), Reply::ReadIndex(reply)) => {
                (to, Message::ReadIndexReply(number, reply))
            }
            (Caller::Leader(to), Reply::TimeoutNow(reply)) => (to, Message::TimeoutNowReply(reply)),
            (Caller::Candidate(to, asked), Reply::Vote(reply)) => {
                history.voted(id, &self.disk.durable, asked, &reply);
                (to, Message::VoteReply(asked, reply))
            }
            (Caller::Peer(to, stamp), Reply::Heartbeat(reply)) => {
                history.heartbeat_answered(id, &self.disk.durable, &reply);
                (to, Message::HeartbeatReply(stamp, reply))
            }
            (Caller::Peer(to, stamp), Reply::Append(reply)) => {
                history.acknowledged(self, &reply);
                (to, Message::AppendReply(stamp, reply))
            }
            (Caller::Peer(to, stamp), Reply::Snapshot(reply)) => (to, Message::SnapshotReply(stamp, reply)),
            (caller, reply) => panic!("{reply:?} to {caller:?}"),
        };
        self.out.push(Envelope::new(id, to, message));
    }

    /// Notes how the state of the node has changed.
    fn note_changes(&mut self, history: &mut History) {
        let id = self.id;
        let running = self.running();
        let in_force = &running.engine.membership().membership;
        running.was_in_force = (*running.in_force != *in_force).then(|| {
            let now = Arc::new(in_force.clone());
            std::mem::replace(&mut running.in_force, now)
        });
        let (before, now) = (running.seen, seen(&running.engine));
        if before == now {
            return;
        }
        running.seen = now;
        // Appends of other leaders are refused, so the order of their streams does not matter.
        running.streams.retain(|leader, _| *leader == now.vote.node_id);
        history.went_on(id, [before.vote, now.vote], [before.committed, now.committed]);
        let is_follower =
            |seen: NotedState| matches!(seen.role, Some(ServerState::Follower | ServerState::Learner));
        let same_side = is_follower(before) && is_follower(now);
        if same_side && (before.leader, before.vote) == (now.leader, now.vote) {
            if before.role != now.role {
                let what = if now.role == Some(ServerState::Follower) { "a voter" } else { "no voter" };
                history.note(|| format!("{id} is {what} now"));
            }
        } else if (before.role, before.leader, before.vote) != (now.role, now.leader, now.vote) {
            let vote = now.vote;
            let what = match (now.role.expect("it runs"), now.leader) {
                (ServerState::Leader, _) => format!("{id} leads, {vote}"),
                (ServerState::PreCandidate, _) => format!("{id} asks whether it would be elected"),
                (ServerState::Candidate, _) => format!("{id} campaigns, {vote}"),
                (_, Some(leader)) => format!("{id} follows {leader}, {vote}"),
                (_, None) if vote == before.vote && before.role == Some(ServerState::Leader) => {
                    format!("{id} leads no more")
                }
                (_, None) if vote == before.vote => format!("{id} knows of no leader now"),
                (_, None) => format!("{id} votes for {vote}"),
            };
            history.note(|| what);
        }
        if before.committed != now.committed {
            history.note(|| format!("{id} knows {} to be committed", place(now.committed)));
        }
    }
}
