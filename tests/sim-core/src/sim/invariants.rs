//! The invariants of the protocol (paper, figure 3). They are checked after every step.
//!
//! They are told of each write to a log, when it is submitted and when it is durable; of each message, when
//! it is sent; of each applied entry; and of the metrics of a node, once a turn. Each check looks only at
//! what has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_engine::{
    AppendReply, AppendResult, BasicNode, HeartbeatReply, LogId, LogIdOptionExt, Replica, ServerState,
    SnapshotMeta, StepDown, StoredMembership, Vote, VoteReply, VoteRequest, quorum,
};
use tokio::sync::Notify;

use super::coverage::{Coverage, Reached};
use super::image::{Held, Image, Write};

/// A membership, with the log id of its entry.
pub(super) type Stated = Arc<StoredMembership<u64, BasicNode>>;

/// A node may hold this many bytes more than its budget, for entries that its engine creates itself.
const BUDGET_SLACK: u64 = 4 << 10;

/// The state of a node at the end of a turn, from its metrics.
#[derive(Clone)]
pub(super) struct Seen {
    pub(super) state: ServerState,
    pub(super) stepped_down: Option<StepDown>,
    pub(super) vote: Vote<u64>,
    pub(super) flushed: Option<LogId<u64>>,
    pub(super) committed: Option<LogId<u64>>,
    pub(super) applied: Option<LogId<u64>>,
    pub(super) membership: Stated,
    pub(super) held_bytes: u64,
    pub(super) held_bytes_limit: u64,
}

/// One store of a node: its log, and the last entry that its snapshot covers.
#[derive(Default)]
struct Store {
    submitted: Image,
    durable: Image,
    /// The durable log as it was before this store, which is set back, dropped it because it ended before the
    /// snapshot. A leader may still count the entries that the store had acknowledged.
    dropped: Option<Image>,
    snapshot: Option<LogId<u64>>,
    /// The last known state of its node, since the node started.
    seen: Option<Seen>,
    /// Whether the node has promised, since its last vote, not to vote for another candidate.
    promised: bool,
    /// The index of the next entry that the state machine must apply.
    applies_next: u64,
    /// The most bytes of entries that it was sent in one message. A node that holds nothing accepts a message
    /// of any size.
    offered: u64,
}

impl Store {
    fn is_durable(&self, log_id: LogId<u64>) -> bool {
        log_id.index < self.snapshot.next_index() || self.durable.holds(log_id)
    }

    fn may_be_counted(&self, log_id: LogId<u64>) -> bool {
        self.is_durable(log_id) || self.dropped.as_ref().is_some_and(|log| log.holds(log_id))
    }

    fn is_accepted(&self, log_id: LogId<u64>) -> bool {
        log_id.index < self.snapshot.next_index() || self.submitted.holds(log_id)
    }
}

/// The entry that was applied at an index, by the first node that did it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Applied {
    log_id: LogId<u64>,
    payload: u64,
}

/// What the invariants remember of a run.
#[derive(Default)]
pub(super) struct Invariants {
    stores: BTreeMap<Replica<u64>, Store>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// Notified when a leader is elected.
    pub(super) elected: Arc<Notify>,
    /// The stores whose vote is lost.
    without_vote: BTreeSet<Replica<u64>>,
    /// The stores that have lost what they had acknowledged. Their images keep it, because leaders have
    /// counted it.
    set_back: BTreeSet<Replica<u64>>,
    /// For each store and term, the candidate that it has voted for.
    grants: BTreeMap<(Replica<u64>, u64), u64>,
    /// Each entry that was ever in a log, with its payload and the entry before it.
    entries: BTreeMap<LogId<u64>, (u64, Option<LogId<u64>>)>,
    /// All entries that are known to be committed, each with the term in which this was first known.
    committed: Vec<(LogId<u64>, u64)>,
    /// The log id of the last committed membership.
    membership: Option<LogId<u64>>,
    /// The same, if that membership is a joint one.
    joint: Option<LogId<u64>>,
    applied: Vec<Applied>,
    /// The log ids of the applied memberships, by index.
    applied_memberships: BTreeMap<u64, LogId<u64>>,
    /// The index at which each proposal was applied.
    places: BTreeMap<u64, u64>,
    /// The proposals of which a client was told that they will never be in a log.
    refused: BTreeSet<u64>,
    pub(super) coverage: Coverage,
    broken: Option<String>,
}

impl Invariants {
    /// The first violation.
    pub(super) fn broken(&self) -> Option<&str> {
        self.broken.as_deref()
    }

    pub(super) fn require(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds && self.broken.is_none() {
            self.broken = Some(what());
        }
    }

    pub(super) fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// The latest term that had a leader, or 0.
    pub(super) fn newest_term(&self) -> u64 {
        self.leaders.last_key_value().map_or(0, |(term, _)| *term)
    }

    pub(super) fn committed_end(&self) -> u64 {
        self.committed.len() as u64
    }

    fn store(&mut self, replica: Replica<u64>) -> &mut Store {
        self.stores.entry(replica).or_default()
    }

    /// The log id of the last membership that is known to be committed.
    pub(super) fn committed_membership(&self) -> Option<LogId<u64>> {
        self.membership
    }

    /// Whether a log has a membership that is not known to be committed.
    pub(super) fn change_is_open(&self) -> bool {
        let end = self.committed_end();
        self.stores.values().any(|s| s.submitted.memberships_from(end) + s.durable.memberships_from(end) > 0)
    }

    /// Notes that the vote of this store is lost.
    pub(super) fn loses_vote(&mut self, replica: Replica<u64>) {
        self.coverage.count(Reached::VoteLost);
        self.without_vote.insert(replica);
    }

    /// Notes that this store has lost what it had acknowledged, and says so.
    pub(super) fn is_set_back(&mut self, replica: Replica<u64>) {
        self.coverage.count(Reached::SetBack);
        self.set_back.insert(replica);
    }

    /// The committed entries that a node with this store applies again when it starts.
    pub(super) fn replayed(&self, replica: Replica<u64>) -> std::ops::Range<u64> {
        self.stores.get(&replica).map_or(0..0, |store| {
            let durable = store.durable.indexes();
            durable.start.max(store.snapshot.next_index())..durable.end.min(self.committed_end())
        })
    }

    /// The indexes of the durable entries of this log.
    pub(super) fn durable_indexes(&self, replica: Replica<u64>) -> std::ops::Range<u64> {
        self.stores.get(&replica).map_or(0..0, |store| store.durable.indexes())
    }

    /// Notes that a node has started with this store, and what it has found there.
    pub(super) fn started(&mut self, replica: Replica<u64>, vote: Vote<u64>, last: Option<LogId<u64>>) {
        let store = self.store(replica);
        store.submitted = store.durable.clone();
        store.seen = None;
        // A promise may not be durable, but the node keeps it anyway.
        let (kept, held) = (store.durable.vote, store.durable.last());
        let knows_vote = kept == vote || self.without_vote.contains(&replica);
        let has_log = held == last || self.set_back.contains(&replica);
        self.require(knows_vote && has_log, || {
            format!("{replica} starts with {vote} and a log to {last:?}; {kept} and {held:?} were durable")
        });
    }

    /// Notes that a write was submitted to the store.
    pub(super) fn submitted(&mut self, replica: Replica<u64>, write: &Write) {
        let takes_part = match write {
            Write::Vote(_) => true,
            // A node with an empty log writes the first membership. It tells nobody of it.
            Write::Append(entries) => entries.iter().any(|entry| entry.log_id.index > 0),
            _ => false,
        };
        self.require(!takes_part || !self.set_back.contains(&replica), || {
            format!("{replica} is set back, and still stores votes or entries")
        });
        let store = self.stores.entry(replica).or_default();
        match write {
            Write::Vote(vote) => {
                let before = store.submitted.vote;
                self.require(*vote >= before, || format!("{replica} saves {vote} after {before}"));
            }
            Write::Append(entries) => {
                let mut before = store.submitted.last();
                for entry in entries {
                    self.appended(replica, before, entry);
                    before = Some(entry.log_id);
                }
            }
            // The log of a store that is set back is shorter than its image, and may end before its snapshot.
            Write::Truncate(_) if self.set_back.contains(&replica) => {}
            Write::Truncate(since) => {
                // Entries that a snapshot covers may be removed. If the log does not have the snapshot's last
                // entry, the whole log is removed.
                let first = (*since).max(store.snapshot.next_index());
                let lost = store.submitted.at(first).map(|entry| entry.log_id);
                if first == *since {
                    self.coverage.count(Reached::ConflictRepaired);
                }
                // A late message from the leader of an earlier term may still truncate entries that were
                // committed since. Then this node was not part of the quorum that committed them.
                let term = store.submitted.vote.term;
                let known =
                    self.committed.get(first as usize).filter(|(_, by)| *by <= term).map(|(id, _)| *id);
                self.require(lost.is_none() || lost != known, || {
                    format!("{replica} drops {lost:?}, which is committed")
                });
            }
            Write::Purge(upto) => {
                let snapshot = store.snapshot;
                self.coverage.count(Reached::Purged);
                self.require(upto.index < snapshot.next_index(), || {
                    format!("{replica} purges up to {upto}, and its snapshot reaches to {snapshot:?}")
                });
            }
            Write::Repair(entries) => {
                let other =
                    entries.iter().find(|entry| store.submitted.at(entry.log_id.index) != Some(entry));
                let other = other.copied();
                self.require(other.is_none(), || {
                    format!("{replica} takes {other:?} for an entry that was damaged: it had another one")
                });
            }
        }
        self.store(replica).submitted.carry_out(write);
    }

    /// Log matching, by induction: the same log id always has the same payload, and the same entry before it.
    fn appended(&mut self, replica: Replica<u64>, before: Option<LogId<u64>>, entry: &Held) {
        let id = entry.log_id;
        self.require(before.next_index() == id.index && before <= Some(id), || {
            format!("{replica} appends {id} after {before:?}")
        });
        let known = *self.entries.entry(id).or_insert((entry.payload, before));
        self.require(known == (entry.payload, before), || {
            format!(
                "{replica} holds {id} after {before:?}; elsewhere it is another entry, or after {:?}",
                known.1
            )
        });
    }

    /// Notes that a write is durable.
    pub(super) fn durable(&mut self, replica: Replica<u64>, write: &Write) {
        let drops_log = matches!(write, Write::Truncate(_)) && self.set_back.contains(&replica);
        let store = self.store(replica);
        if drops_log {
            store.dropped.get_or_insert_with(|| store.durable.clone());
        }
        store.durable.carry_out(write);
    }

    /// Notes that a node was sent this many bytes of entries in one message.
    pub(super) fn offered(&mut self, replica: Replica<u64>, bytes: u64) {
        let store = self.store(replica);
        store.offered = store.offered.max(bytes);
    }

    /// Notes that the state machine of a node has the state after this entry, because the node has started or
    /// has installed a snapshot.
    pub(super) fn stands_at(&mut self, replica: Replica<u64>, applied: Option<LogId<u64>>) {
        self.store(replica).applies_next = applied.next_index();
    }

    /// The index after the last entry of the newest snapshot that this store has had.
    pub(super) fn snapshot_end(&self, replica: Replica<u64>) -> u64 {
        self.stores.get(&replica).map_or(0, |store| store.snapshot.next_index())
    }

    /// Notes that a snapshot is durable. It must state the membership that is in force at its last entry.
    pub(super) fn snapshot(&mut self, replica: Replica<u64>, meta: &SnapshotMeta<u64, BasicNode>) {
        let (upto, stated) = (meta.last_log_id, meta.membership.log_id);
        let in_force = self.applied_memberships.range(..upto.next_index()).next_back().map(|(_, id)| *id);
        self.require(stated == in_force, || {
            format!(
                "{replica} holds a snapshot up to {upto:?} with the membership {stated:?}, not {in_force:?}"
            )
        });
        let store = self.store(replica);
        store.snapshot = store.snapshot.max(upto);
        let known = self.applied.len() as u64;
        self.require(upto.next_index() <= known, || {
            format!("{replica} holds a snapshot up to {upto:?}, which nobody has applied")
        });
    }

    /// Checks the request of a candidate.
    pub(super) fn asks_for_vote(&mut self, request: &VoteRequest<u64>) {
        if request.pre_vote {
            return;
        }
        let (from, vote) = (request.from, request.vote);
        let store = self.store(from);
        let (saved, last) = (store.durable.vote, store.durable.last());
        let holds = saved.term > vote.term || saved.same_candidate(&vote) && last >= request.last_log_id;
        self.require(holds, || {
            format!(
                "{from} asks for {vote} with a log to {:?}; durable are {saved} and {last:?}",
                request.last_log_id
            )
        });
        self.granted(from, vote);
    }

    /// Checks the answer of a voter.
    pub(super) fn votes(&mut self, asked: &VoteRequest<u64>, reply: &VoteReply<u64>) {
        let (from, vote) = (reply.from, asked.vote);
        match (reply.pre_vote, reply.granted) {
            (true, true) => {}
            (true, false) => return self.coverage.count(Reached::PreVoteRefused),
            (false, false) => return self.coverage.count(Reached::VoteRefused),
            (false, true) => {
                let saved = self.store(from).durable.vote;
                self.require(saved.term > vote.term || saved.same_candidate(&vote), || {
                    format!("{from} grants {vote}, and its disk says {saved}")
                });
                self.granted(from, vote);
            }
        }
        if asked.deposes.is_none() && std::mem::take(&mut self.store(from).promised) {
            self.coverage.count(Reached::PromiseExpired);
        }
    }

    fn granted(&mut self, voter: Replica<u64>, vote: Vote<u64>) {
        let first = *self.grants.entry((voter, vote.term)).or_insert(vote.node_id);
        self.require(first == vote.node_id, || {
            format!("{voter} votes for {first} and for {} in term {}", vote.node_id, vote.term)
        });
    }

    /// Checks a follower's answer to a heartbeat.
    pub(super) fn answers_heartbeat(&mut self, asked: openraft_engine::StoreId, reply: &HeartbeatReply<u64>) {
        if !reply.accepted {
            return self.refused_store(asked, reply.from);
        }
        let store = self.store(reply.from);
        store.promised |= !reply.promised.is_zero();
        if reply.promised > Duration::from_secs(3_600) {
            self.coverage.count(Reached::Rest);
        }
        let store = self.store(reply.from);
        let saved = store.durable.vote;
        self.require(saved >= reply.vote || saved.term > reply.vote.term, || {
            format!("{} follows {}, and its disk says {saved}", reply.from, reply.vote)
        });
    }

    /// Checks a follower's answer to an append.
    pub(super) fn answers_append(&mut self, asked: openraft_engine::StoreId, reply: &AppendReply<u64>) {
        if reply.result == AppendResult::Refused {
            return self.refused_store(asked, reply.from);
        }
        if reply.result == AppendResult::Busy {
            self.coverage.count(Reached::FollowerBusy);
        }
        let AppendResult::Matched(Some(matched)) = reply.result else { return };
        let store = self.store(reply.from);
        let (saved, durable) = (store.durable.vote, store.is_durable(matched));
        // If the follower has a later vote by now, the entry may have been truncated since.
        let holds = saved.term > reply.vote.term || saved >= reply.vote && durable;
        self.require(holds, || {
            format!(
                "{} acknowledges {matched} under {}; durable: {durable}, vote {saved}",
                reply.from, reply.vote
            )
        });
    }

    fn refused_store(&mut self, asked: openraft_engine::StoreId, from: Replica<u64>) {
        if asked != from.store_id {
            self.coverage.count(Reached::WipedDiskRefused);
        }
    }

    /// Election safety: checks the term in a leader's message.
    pub(super) fn leads(&mut self, vote: Vote<u64>) {
        let first = match self.leaders.get(&vote.term) {
            Some(first) => *first,
            None => {
                self.coverage.count(Reached::Election);
                self.leaders.insert(vote.term, vote.node_id);
                self.elected.notify_one();
                vote.node_id
            }
        };
        self.require(first == vote.node_id, || {
            format!("{first} and {} lead in term {}", vote.node_id, vote.term)
        });
    }

    /// Checks the state of a node at the end of a turn.
    pub(super) fn check_turn(&mut self, replica: Replica<u64>, now: Seen) {
        let store = self.stores.entry(replica).or_default();
        let before = store.seen.replace(now.clone());
        let flushed = now.flushed.is_none_or(|flushed| store.is_durable(flushed));
        let (saved, open) =
            (store.durable.vote, store.submitted.memberships_from(self.committed.len() as u64));
        self.require(flushed, || format!("{replica} holds {:?} to be durable", now.flushed));
        let knows_vote = now.vote >= saved || self.without_vote.contains(&replica);
        self.require(knows_vote, || format!("{replica} goes from {saved} to {}", now.vote));
        if let Some(before) = &before {
            self.require(now.vote >= before.vote, || {
                format!("{replica} goes from {} to {}", before.vote, now.vote)
            });
            self.require(now.committed >= before.committed, || {
                format!("{replica} held {:?} to be committed, and then {:?}", before.committed, now.committed)
            });
            self.require(now.applied >= before.applied, || {
                format!("{replica} had applied {:?}, and then {:?}", before.applied, now.applied)
            });
            if before.state == ServerState::Leader
                && now.state != ServerState::Leader
                && let Some(why) = now.stepped_down
            {
                self.coverage.count(match why {
                    StepDown::NoQuorum => Reached::CheckQuorum,
                    StepDown::Stalled(_) => Reached::StallStepDown,
                    StepDown::Removed => Reached::RemovedLeader,
                });
            }
            self.look_at_promotion(&before.membership, &now);
        }
        self.require(now.applied <= now.committed, || {
            format!("{replica} has applied {:?}, and committed is {:?}", now.applied, now.committed)
        });
        let allowed = now.held_bytes_limit.max(self.stores[&replica].offered) + BUDGET_SLACK;
        self.require(now.held_bytes <= allowed, || {
            format!("{replica} holds {} bytes, and its limit is {}", now.held_bytes, now.held_bytes_limit)
        });
        self.look_at_committed(replica, before.as_ref(), &now);
        if open > 1 {
            let open = self.stores[&replica].submitted.memberships_from(self.committed_end());
            self.require(open <= 1, || format!("{replica} holds {open} memberships that are not committed"));
        }
        if now.state == ServerState::Leader {
            self.look_at_leader(replica, before.as_ref(), &now);
        }
    }

    /// All nodes commit the same entries. An entry must be durable on a quorum when a node first knows that
    /// it is committed.
    fn look_at_committed(&mut self, replica: Replica<u64>, before: Option<&Seen>, now: &Seen) {
        let Some(last) = now.committed else { return };
        if let Some((first, _)) = self.committed.get(last.index as usize) {
            let first = *first;
            return self.require(first == last, || {
                format!("{replica} holds {last} to be committed, where {first} was")
            });
        }
        for index in self.committed_end()..=last.index {
            let store = &self.stores[&replica];
            let Some(entry) = store.submitted.at(index).copied() else { return };
            // In one turn, a node may commit with one membership and append the next one.
            let memberships = [Some(&now.membership), before.map(|before| &before.membership)];
            let on_quorum = memberships.into_iter().flatten().any(|stated| {
                let membership = &stated.membership;
                let holds = |id: &u64| {
                    let member = membership.nodes().get(id)?;
                    let store = self.stores.get(&Replica { node_id: *id, store_id: member.store_id })?;
                    Some(u64::from(store.may_be_counted(entry.log_id)))
                };
                quorum::committed(membership.voters(), 1, holds) == Some(1)
            });
            let id = entry.log_id;
            self.require(on_quorum, || {
                format!("{replica} holds {id} to be committed, and no quorum has it durably")
            });
            self.commits(entry, now.vote.term);
        }
    }

    fn commits(&mut self, entry: Held, term: u64) {
        self.committed.push((entry.log_id, term));
        if !entry.is_membership {
            return;
        }
        self.membership = Some(entry.log_id);
        if entry.is_joint {
            self.joint = Some(entry.log_id);
            return;
        }
        self.coverage.count(Reached::ChangeFinished);
        if self.joint.take().is_some_and(|joint| joint.leader_id != entry.log_id.leader_id) {
            self.coverage.count(Reached::JointByAnother);
        }
    }

    /// Counts learners that a leader has promoted because they were added to become voters.
    fn look_at_promotion(&mut self, before: &Stated, now: &Seen) {
        if now.state != ServerState::Leader || before.log_id == now.membership.log_id {
            return;
        }
        let (old, new) = (&before.membership, &now.membership.membership);
        let promoted =
            |id: &u64| !old.is_voter(id) && old.nodes().get(id).is_some_and(|member| member.promote);
        if new.voter_ids().iter().any(promoted) {
            self.coverage.count(Reached::LearnerPromoted);
        }
        if new.voter_ids().len() == 7 {
            self.coverage.count(Reached::SevenVoters);
        }
    }

    /// Leader completeness: the log of a new leader has all entries that are known to have been committed in
    /// an earlier term.
    fn look_at_leader(&mut self, replica: Replica<u64>, before: Option<&Seen>, now: &Seen) {
        self.leads(now.vote);
        if before.is_some_and(|before| before.state == ServerState::Leader && before.vote == now.vote) {
            return;
        }
        let (store, term) = (&self.stores[&replica], now.vote.term);
        // A node may win an election of a term that is over already. It may lack what was committed since
        // (paper, 5.4.3).
        let known = self.committed.iter().filter(|(_, by)| *by < term);
        let lacking = known.map(|(id, _)| *id).find(|id| !store.is_accepted(*id));
        self.require(lacking.is_none(), || {
            format!("{replica} leads term {term} without {lacking:?}, which is committed")
        });
    }

    /// State machine safety: checks an entry that a node applies.
    pub(super) fn applies(
        &mut self,
        replica: Replica<u64>,
        log_id: LogId<u64>,
        payload: u64,
        is_write: bool,
    ) {
        let store = self.store(replica);
        let (durable, expected) =
            (store.is_durable(log_id), std::mem::replace(&mut store.applies_next, log_id.index + 1));
        self.require(durable, || format!("{replica} applies {log_id}, which is not durable there"));
        self.require(expected == log_id.index, || {
            format!("{replica} applies {log_id}, and its state machine stands before {expected}")
        });
        let index = log_id.index as usize;
        let applied = Applied { log_id, payload };
        if let Some(first) = self.applied.get(index).copied() {
            return self.require(first == applied, || {
                format!("{replica} applies {log_id} where another entry, or {}, was applied", first.log_id)
            });
        }
        let follows = self.applied.len() == index;
        self.require(follows, || {
            format!("{replica} applies {log_id} before anybody applied what is before it")
        });
        if is_write {
            let refused = self.refused.contains(&payload);
            self.require(!refused, || format!("{log_id} is applied, and its client was told: not proposed"));
            let earlier = self.places.insert(payload, log_id.index);
            self.require(earlier.is_none(), || {
                format!("{log_id} is applied a second time, first at {earlier:?}")
            });
        }
        self.applied.push(applied);
    }

    /// Notes that a node has applied a membership.
    pub(super) fn applies_membership(&mut self, log_id: LogId<u64>) {
        self.applied_memberships.insert(log_id.index, log_id);
    }

    /// Checks the reply that tells a client that its write was applied.
    pub(super) fn acknowledged(&mut self, payload: u64, log_id: LogId<u64>) {
        let place = self.places.get(&payload).copied();
        self.coverage.count(Reached::WriteAcknowledged);
        self.require(place == Some(log_id.index), || {
            format!("a write is acknowledged at {log_id}, and was applied at {place:?}")
        });
    }

    /// Checks a read. `committed` is the number of entries that were known to be committed when the read
    /// began. `upto` is the last entry that the state machine must have applied before it answers.
    pub(super) fn reads(&mut self, committed: u64, upto: LogId<u64>) {
        self.require(upto.index + 1 >= committed, || {
            format!("a read sees the log up to {upto}, and began when {committed} entries were committed")
        });
    }

    /// Notes that the final answer to a client was that its write was certainly not proposed.
    pub(super) fn refused(&mut self, payload: u64) {
        let place = self.places.get(&payload).copied();
        self.coverage.count(Reached::WriteRefused);
        self.require(place.is_none(), || {
            format!("a write was applied at {place:?}, and its client was told: not proposed")
        });
        self.refused.insert(payload);
    }
}
