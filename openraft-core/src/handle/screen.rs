//! A layer above the core may have rules for proposals. They hold also for a program that writes through the bare handle.

use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::{ClientSession, RaftTypeConfig};

use super::Raft;
use crate::WriteError;
use crate::inbox::message::Proposals;

/// Gets a proposal, and the version of the application in the last membership.
pub(crate) type Screen<C> =
    Box<dyn Fn(&<C as RaftTypeConfig>::D, u16) -> Result<(), Objection> + Send + Sync>;

/// Why a [screen](Raft::screen_writes) refuses a proposal.
#[doc(hidden)]
#[derive(Debug)]
pub enum Objection {
    /// No log may have it, not even as an entry that is never executed: a member may be unable to decode it.
    ToAppending(String),
    /// It must not be executed. A session may repeat it, since that executes nothing.
    ToExecuting(String),
}

impl<C: RaftTypeConfig> Raft<C> {
    /// From now on, a write fails with [`WriteError::Refused`] if `screen` does. A second call does nothing.
    #[doc(hidden)]
    pub fn screen_writes(&self, screen: Screen<C>) {
        self.shared.screen.get_or_init(|| screen);
    }

    /// A handle for a caller that has judged its writes already.
    #[doc(hidden)]
    pub fn unscreened(&self) -> Self {
        Self { shared: self.shared.clone(), is_screened: false }
    }

    /// The error for `data` if the screen refuses it, and whether a repetition may pass. Only the leader's state and version count.
    fn objection(&self, data: &C::D) -> Option<(WriteError<C>, bool)> {
        let screen = self.shared.screen.get().filter(|_| self.is_screened)?;
        let (version, leader) = {
            let metrics = self.shared.metrics.borrow();
            (metrics.membership.membership.app_version(), metrics.current_leader)
        };
        let (reason, may_repeat) = match screen(data, version).err()? {
            Objection::ToAppending(reason) => (reason, false),
            Objection::ToExecuting(reason) => (reason, true),
        };
        let leads = leader == Some(self.shared.me.node_id);
        Some((
            if leads { WriteError::Refused { reason } } else { self.forward_to(leader).into() },
            may_repeat,
        ))
    }

    fn screen_one(&self, data: &C::D) -> Result<(), WriteError<C>> {
        self.objection(data).map_or(Ok(()), |(error, _)| Err(error))
    }

    pub(super) fn screen(&self, proposals: &Proposals<C>) -> Result<(), WriteError<C>> {
        match proposals {
            Proposals::One(data) => self.screen_one(data),
            Proposals::InTerm(write) => self.screen_one(&write.1),
            Proposals::Many(all) => all.iter().try_for_each(|data| self.screen_one(data)),
            Proposals::InSession(_) | Proposals::OfPlan(_) => Ok(()),
        }
    }

    /// `None` if a write in `session` passes. Otherwise this decides, and returns what is left of `within`: a repetition
    /// passes too if it may be appended, and gets its first reply.
    pub(super) fn screen_in_session(
        &self,
        session: ClientSession,
        data: &C::D,
        within: Duration,
    ) -> Option<BoxFuture<'_, Result<Duration, WriteError<C>>>> {
        let ((refusal, may_repeat), env) = (self.objection(data)?, &self.shared.env);
        Some(Box::pin(async move {
            let end = env.now() + within;
            // When this blank entry is applied, every earlier attempt is too.
            self.change_plan(&[], within).await?;
            match env.timeout(end.since(env.now()), self.would_execute(session)).await {
                Ok(Some(true)) => Err(refusal),
                Ok(Some(false)) if may_repeat => Ok(end.since(env.now())),
                _ => Err(WriteError::OutcomeUnknown {
                    reason: "the write is refused, but it may be a retry of one that took effect",
                }),
            }
        }))
    }
}
