//! Writes of one proposal, which the caller may have encoded already.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_adapters::{ClientSession, ENTRY_OVERHEAD_BYTES, RaftTypeConfig, proposal_weight};
use tokio::sync::oneshot;

use super::Raft;
use crate::inbox::message::{Attachments, Proposals};
use crate::inbox::write_caller::WriteCaller;
use crate::observe::write_times::WriteObserver;
use crate::{WriteError, WriteReply};

/// The application's data for one entry.
pub struct Proposal<D> {
    data: D,
    attachments: Attachments,
}

impl<D: fmt::Debug> fmt::Debug for Proposal<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Proposal").field(&self.data).finish()
    }
}

impl<D> Proposal<D> {
    /// `data` must have been decoded from exactly `encoded`. The leader applies the former, and all other replicas get the latter.
    pub fn decoded_from(encoded: Bytes, data: D) -> Self {
        Self { data, attachments: Attachments { encoded: Some(encoded), observer: None } }
    }

    /// Has the core tell `observer` how the write progresses.
    #[must_use]
    pub fn observed_by(mut self, observer: Option<Arc<dyn WriteObserver>>) -> Self {
        self.attachments.observer = observer;
        self
    }

    pub(super) fn unencoded(data: D) -> Self {
        Self { data, attachments: Attachments::default() }
    }

    pub(super) fn into_parts(self) -> (D, Attachments) {
        (self.data, self.attachments)
    }
}

fn weight_of<C: RaftTypeConfig>(proposal: &Proposal<C::D>) -> u64 {
    match &proposal.attachments.encoded {
        Some(encoded) => ENTRY_OVERHEAD_BYTES + encoded.len() as u64,
        None => proposal_weight::<C>(&proposal.data),
    }
}

#[doc(hidden)]
impl<C: RaftTypeConfig> Raft<C> {
    /// See [`client_write_within`](Self::client_write_within).
    pub async fn write_within(
        &self,
        proposal: Proposal<C::D>,
        within: Duration,
    ) -> Result<WriteReply<C>, WriteError<C>> {
        let weight = weight_of::<C>(&proposal);
        let (tx, rx) = oneshot::channel();
        self.propose(
            Proposals::One(proposal.data),
            proposal.attachments,
            weight,
            within,
            WriteCaller::One(tx),
        )?;
        self.outcome(rx).await
    }

    /// See [`client_write_in_term`](Self::client_write_in_term).
    pub async fn write_in_term(
        &self,
        term: u64,
        proposal: Proposal<C::D>,
    ) -> Result<WriteReply<C>, WriteError<C>> {
        let weight = weight_of::<C>(&proposal);
        let (tx, rx) = oneshot::channel();
        let within = Duration::from_millis(self.shared.config.write_timeout_ms);
        let in_term = Proposals::InTerm(Box::new((term, proposal.data)));
        self.propose(in_term, proposal.attachments, weight, within, WriteCaller::One(tx))?;
        self.outcome(rx).await
    }

    /// See [`client_write_in_session`](Self::client_write_in_session).
    pub async fn write_in_session(
        &self,
        session: ClientSession,
        proposal: Proposal<C::D>,
        mut within: Duration,
    ) -> Result<WriteReply<C>, WriteError<C>> {
        if session.sequence == 0 {
            return Err(WriteError::NoSessions { reason: "sequence numbers in a session start at 1" });
        }
        if let Some(deciding) = self.screen_in_session(session, &proposal.data, within) {
            within = deciding.await?;
        }
        let weight = weight_of::<C>(&proposal);
        let (tx, rx) = oneshot::channel();
        self.propose_in_session(session, Some(proposal), weight, within, WriteCaller::One(tx))?;
        self.outcome(rx).await
    }
}
