//! Lets a layer above the core validate proposals. Its rules also apply to an application that writes
//! directly through the `Raft` handle.

use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::{ClientSession, RaftTypeConfig};

use super::Raft;
use crate::WriteError;
use crate::inbox::message::Proposals;

/// Receives a proposal, and the application version from the latest membership.
pub(crate) type Screen<C> =
    Box<dyn Fn(&<C as RaftTypeConfig>::D, u16) -> Result<(), Objection> + Send + Sync>;

/// Why a [screen](Raft::screen_writes) refuses a proposal.
#[doc(hidden)]
#[derive(Debug)]
pub enum Objection {
    /// It must not enter any log, even as an entry that is never executed: a member may be unable to decode
    /// it.
    ToAppending(String),
    /// It must not be executed. A retry in a session is allowed, since a duplicate executes nothing.
    ToExecuting(String),
}

/// A proposal that the screen has refused.
struct Rejection<C: RaftTypeConfig> {
    error: WriteError<C>,
    /// Whether a retry in a session may still be appended.
    may_retry: bool,
}

impl<C: RaftTypeConfig> Raft<C> {
    /// From now on, a write fails with [`WriteError::Refused`] if `screen` does. A second call does nothing.
    #[doc(hidden)]
    pub fn screen_writes(&self, screen: Screen<C>) {
        self.shared.screen.get_or_init(|| screen);
    }

    /// A handle for a caller that has already validated its writes.
    #[doc(hidden)]
    pub fn unscreened(&self) -> Self {
        Self { shared: self.shared.clone(), is_screened: false }
    }

    /// `None` if the screen accepts `data`. Only the leader's state and version are authoritative, so any
    /// other node redirects the caller instead of refusing.
    fn rejection(&self, data: &C::D) -> Option<Rejection<C>> {
        let screen = self.shared.screen.get()?;
        if !self.is_screened {
            return None;
        }
        let metrics = self.shared.metrics.borrow();
        let version = metrics.membership.membership.app_version();
        let leader = metrics.current_leader;
        drop(metrics);

        let objection = screen(data, version).err()?;
        let may_retry = matches!(objection, Objection::ToExecuting(_));
        let (Objection::ToAppending(reason) | Objection::ToExecuting(reason)) = objection;
        let error = if leader == Some(self.shared.me.node_id) {
            WriteError::Refused { reason }
        } else {
            self.forward_to(leader).into()
        };
        Some(Rejection { error, may_retry })
    }

    fn screen_one(&self, data: &C::D) -> Result<(), WriteError<C>> {
        match self.rejection(data) {
            Some(rejection) => Err(rejection.error),
            None => Ok(()),
        }
    }

    pub(super) fn screen(&self, proposals: &Proposals<C>) -> Result<(), WriteError<C>> {
        match proposals {
            Proposals::One(data) => self.screen_one(data),
            Proposals::InTerm(write) => self.screen_one(&write.1),
            Proposals::Many(all) => all.iter().try_for_each(|data| self.screen_one(data)),
            Proposals::InSession(_) | Proposals::OfPlan(_) | Proposals::Decision(_) => Ok(()),
        }
    }

    /// `None` if the screen accepts a write in `session`. Otherwise, returns a future that checks whether the
    /// write is a retry. A retry that may be appended is let through, so that it gets its original reply: the
    /// future then returns what is left of `within`.
    pub(super) fn screen_in_session(
        &self,
        session: ClientSession,
        data: &C::D,
        within: Duration,
    ) -> Option<BoxFuture<'_, Result<Duration, WriteError<C>>>> {
        let Rejection { error, may_retry } = self.rejection(data)?;
        let env = &self.shared.env;
        Some(Box::pin(async move {
            let end = env.now() + within;
            // When this blank entry is applied, every earlier attempt is too.
            self.change_plan(&[], within).await?;
            match env.timeout(end.since(env.now()), self.would_execute(session)).await {
                Ok(Some(true)) => Err(error),
                Ok(Some(false)) if may_retry => Ok(end.since(env.now())),
                _ => Err(WriteError::OutcomeUnknown {
                    reason: "the write is refused, but it may be a retry of one that took effect",
                }),
            }
        }))
    }
}
