//! Lets `openraft-node` end a *hold*: its state machine waits at an entry, until a later entry says whether to skip it.
//!
//! That later entry cannot be applied yet, so it is proposed and read without the state machine.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use openraft_adapters::{Entry, LogIdOf, PlanEdit, RaftLogReader, RaftTypeConfig};
use openraft_engine::{RaftEntry, Replica};
use tokio::sync::oneshot;

use super::Raft;
use crate::WriteError;
use crate::inbox::message::Attachments;
use crate::inbox::message::{Decision, Proposals};
use crate::inbox::write_caller::WriteCaller;

/// How many bytes of entries are read at once.
const READ_BYTES: u64 = 1 << 20;

/// The changes of the plan in some consecutive entries, and who took part in them.
#[doc(hidden)]
#[derive(Debug)]
pub struct PlanChanges<NID> {
    /// In the order of the log.
    pub changes: Vec<Bytes>,
    /// Who has proposed those entries, and the voters of their memberships, in the order of the log.
    pub participants: Vec<Participant<NID>>,
    /// The index after the last entry that was read.
    pub next_index: u64,
}

/// A node that has led a group, or could have.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum Participant<NID> {
    /// It need not be a voter: a node can lead until its removal is committed.
    Leader(NID),
    Voter(Replica<NID>),
}

#[doc(hidden)]
impl<C: RaftTypeConfig> Raft<C> {
    /// Like [`change_plan`](Self::change_plan), but only if this node still leads in `term`, and the entry `membership`
    /// is still its latest membership. A backlog of unapplied entries does not prevent it.
    ///
    /// # Errors
    /// Like [`change_plan`](Self::change_plan). [`WriteError::NotLeader`] if a condition does not hold.
    pub async fn propose_decision(
        &self,
        term: u64,
        membership: Option<LogIdOf<C>>,
        edit: PlanEdit,
        within: Duration,
    ) -> Result<LogIdOf<C>, WriteError<C>> {
        let change = PlanEdit::encode(&[edit]);
        let weight = Entry::<C>::changing_plan(Default::default(), change.clone().into()).size();
        let proposal = Proposals::Decision(Box::new(Decision { term, membership, change }));
        let (tx, rx) = oneshot::channel();
        self.propose(proposal, Attachments::default(), weight, within, WriteCaller::Opens(tx))?;
        self.outcome(rx).await
    }

    /// Reads the first of the entries at `indexes`, which must be durable. `None` if the log cannot be read.
    pub async fn plan_changes(&self, indexes: Range<u64>) -> Option<PlanChanges<C::NodeId>> {
        let entries = self.shared.log.upgrade()?.read(indexes, READ_BYTES).await.ok()?;
        let changes = entries.iter().filter_map(|entry| entry.plan_change().cloned()).collect();
        let mut participants = Vec::new();
        for run in entries.runs() {
            participants.push(Participant::Leader(run.log_id().leader_id.node_id));
            let Some(membership) = run.membership() else { continue };
            for (id, member) in membership.nodes() {
                if membership.is_voter(id) {
                    participants
                        .push(Participant::Voter(Replica { node_id: *id, store_id: member.store_id }));
                }
            }
        }
        Some(PlanChanges { changes, participants, next_index: entries.end_index()? })
    }
}
