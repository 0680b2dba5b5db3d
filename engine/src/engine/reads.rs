//! Linearizable reads with ReadIndex (thesis 6.4), based on positions. One round of confirmation serves all
//! reads that wait, on this node and on followers.

use super::Engine;
use super::state::{ConfirmedRead, Readers, Role, WaitingRead};
use crate::{
    ChangeRefused, Command, InvalidChange, LogId, LogIdOptionExt, Node, NodeId, ReadIndexReply,
    ReadIndexRequest, ReadRefused, Reply, Timestamp, quorum,
};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Begins a linearizable read for each token. Answers [`Reply::Read`] when a quorum has confirmed that
    /// this node was still the leader when the read arrived, and it has applied everything committed by then.
    ///
    /// The engine draws a new position for the reads. An answer to any message with this position or a later
    /// one confirms it. A read also waits for this leadership's first entry, because before that, a new
    /// leader does not know what is committed.
    pub fn read_index(&mut self, now: Timestamp, tokens: Vec<u64>) {
        self.enter("read_index");
        self.record_use();
        if !matches!(self.state.role, Role::Leader(_)) {
            let leader = self.leader();
            return self.refuse_read(Readers::Here(tokens), ReadRefused::NotLeader { leader });
        }
        let tokens = self.admit_reads(tokens);
        if !tokens.is_empty() {
            self.wait_for_quorum(now, Readers::Here(tokens));
        }
    }

    /// A follower asks for the read index: the entry that it must have applied before it serves a
    /// linearizable read. Answers [`Reply::ReadIndex`] when a quorum has confirmed that this node led when
    /// the request came. The answer does not wait until this node has applied the entry. The entry is
    /// committed, so the follower will get it.
    ///
    /// The request counts as one of the reads that may wait. The sender is not checked, because the answer
    /// has no effect on this node.
    pub fn handle_read_index(&mut self, now: Timestamp, token: u64, _request: ReadIndexRequest<NID>) {
        self.enter("handle_read_index");
        let refused = if !matches!(self.state.role, Role::Leader(_)) {
            Some(ReadRefused::NotLeader { leader: self.leader() })
        } else if self.free_read_slots() == 0 {
            Some(ReadRefused::Overloaded)
        } else {
            None
        };
        match refused {
            Some(refused) => self.refuse_read(Readers::Peer(token), refused),
            None => self.wait_for_quorum(now, Readers::Peer(token)),
        }
    }

    /// Starts reads that wait until this node has applied `log_id`, whatever its role is. `log_id` comes from a
    /// leader's [`ReadIndexReply`]. Answers [`Reply::Read`] for each token.
    ///
    /// The entry is committed, so every later leader has it, and a change of leadership does not matter. If
    /// this node is far behind or was removed, the wait may be long: the callers need a deadline of their
    /// own. If this node has applied another entry at this index, the answer is a refusal.
    pub fn await_applied(&mut self, tokens: Vec<u64>, log_id: LogId<NID>) {
        self.enter("await_applied");
        let tokens = self.admit_reads(tokens);
        if !tokens.is_empty() {
            self.wait_for_apply(ConfirmedRead { log_id, tokens });
            self.release_reads();
        }
    }

    /// How many more reads may wait.
    fn free_read_slots(&self) -> usize {
        let unconfirmed = match &self.state.role {
            Role::Leader(leader) => leader.reads.iter().map(|read| read.readers.count()).sum(),
            _ => 0,
        };
        let confirmed: usize = self.state.confirmed_reads.iter().map(|read| read.tokens.len()).sum();
        self.config.max_waiting_reads.saturating_sub(unconfirmed + confirmed)
    }

    /// Refuses the reads that exceed `max_waiting_reads`, and returns the others.
    fn admit_reads(&mut self, mut tokens: Vec<u64>) -> Vec<u64> {
        let admitted = self.free_read_slots().min(tokens.len());
        self.refuse_read(Readers::Here(tokens.split_off(admitted)), ReadRefused::Overloaded);
        tokens
    }

    /// Draws a position, and lets `readers` wait until a quorum has confirmed it. This node must be the
    /// leader.
    pub(super) fn wait_for_quorum(&mut self, now: Timestamp, readers: Readers<NID>) {
        let position = self.draw_position(now);
        let committed = self.state.committed;
        if let Role::Leader(own) = &mut self.state.role {
            let log_id = committed.map_or(own.first_own, |committed| committed.max(own.first_own));
            own.reads.push_back(WaitingRead { position, log_id, readers });
        }
        self.push(Command::SendHeartbeat { position });
        self.confirm_reads();
    }

    pub(super) fn refuse_read(&mut self, readers: Readers<NID>, refused: ReadRefused<NID>) {
        match readers {
            Readers::Here(tokens) => {
                for token in tokens {
                    self.respond(token, Reply::Read(Err(refused)));
                }
            }
            Readers::Peer(token) => self.answer_peer(token, Err(refused)),
            Readers::Unchanged(token, _) | Readers::UnknownNode(token, _) => {
                let leader = self.leader();
                self.respond(token, Reply::Membership(Err(ChangeRefused::NotLeader { leader })));
            }
        }
    }

    fn answer_peer(&mut self, token: u64, result: Result<LogId<NID>, ReadRefused<NID>>) {
        let from = self.config.replica;
        self.respond(token, Reply::ReadIndex(ReadIndexReply { from, result }));
    }

    /// Takes the next step for the reads whose position a quorum has confirmed and whose entry is committed.
    pub(super) fn confirm_reads(&mut self) {
        let me = self.id();
        let latest = self.state.position;
        let committed = self.state.committed;
        let voters = self.state.memberships.last().map_or(&[][..], |stored| stored.membership.voters());
        let Role::Leader(leader) = &mut self.state.role else { return };
        if leader.reads.is_empty() {
            return;
        }
        let followers = &leader.followers;
        let confirmed = quorum::committed(voters, latest, |id| {
            if *id == me { Some(latest) } else { followers.get(id).map(|follower| follower.confirmed) }
        });
        let ready = leader
            .reads
            .partition_point(|read| Some(read.position) <= confirmed && Some(read.log_id) <= committed);
        let waiting = leader.reads.split_off(ready);
        for WaitingRead { log_id, readers, .. } in std::mem::replace(&mut leader.reads, waiting) {
            match readers {
                Readers::Here(tokens) => self.wait_for_apply(ConfirmedRead { log_id, tokens }),
                Readers::Peer(token) => self.answer_peer(token, Ok(log_id)),
                Readers::Unchanged(token, stated) => self.respond(token, Reply::Membership(Ok(stated))),
                Readers::UnknownNode(token, id) => {
                    let unknown = ChangeRefused::Invalid(InvalidChange::UnknownNode { id });
                    self.respond(token, Reply::Membership(Err(unknown)));
                }
            }
        }
        self.release_reads();
    }

    fn wait_for_apply(&mut self, read: ConfirmedRead<NID>) {
        let reads = &mut self.state.confirmed_reads;
        let at = reads.partition_point(|earlier| earlier.log_id.index <= read.log_id.index);
        reads.insert(at, read);
    }

    /// Answers the confirmed reads whose entries are applied.
    pub(super) fn release_reads(&mut self) {
        let end = self.state.applied.next_index();
        while self.state.confirmed_reads.front().is_some_and(|read| read.log_id.index < end) {
            let ConfirmedRead { log_id, tokens } =
                self.state.confirmed_reads.pop_front().expect("the queue is not empty");
            // A peer that is not a leader, or belongs to another cluster, may have returned an entry that was
            // never committed.
            let holds = self.state.log.get(log_id.index).is_none_or(|held| held == log_id);
            let result = if holds { Ok(log_id) } else { Err(ReadRefused::NotLeader { leader: None }) };
            for token in tokens {
                self.respond(token, Reply::Read(result));
            }
        }
    }
}

impl<NID> Readers<NID> {
    fn count(&self) -> usize {
        match self {
            Readers::Here(tokens) => tokens.len(),
            Readers::Peer(_) | Readers::Unchanged(..) | Readers::UnknownNode(..) => 1,
        }
    }
}
