//! `Campaigns`: only some groups of a node campaign at the same time.
//!
//! After a restart, thousands of groups are without a leader. If all campaigned at once, messages would take longer than the
//! election timeout, and leaders would lose their followers as soon as they are elected. So a core needs a [`Ticket`] to campaign.
//! If none is free, it waits until another core gives one back.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// A core that waits for a ticket.
pub(crate) trait Candidate: Send + Sync {
    /// Gives it the ticket.
    ///
    /// # Errors
    /// The ticket, if the core has ended.
    fn invite(&self, ticket: Ticket) -> Result<(), Ticket>;
}

/// The campaigns of one node. Clones are the same.
#[derive(Clone)]
pub(crate) struct Campaigns(Arc<Mutex<Tickets>>);

struct Tickets {
    free: usize,
    /// In the order in which they came.
    waiting: VecDeque<Weak<dyn Candidate>>,
}

/// The right to campaign. Another core gets it when this is dropped.
pub(crate) struct Ticket(Option<Campaigns>);

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(campaigns) = self.0.take() {
            campaigns.pass_on();
        }
    }
}

impl Campaigns {
    pub(crate) fn new(tickets: usize) -> Self {
        Self(Arc::new(Mutex::new(Tickets { free: tickets.max(1), waiting: VecDeque::new() })))
    }

    fn state(&self) -> MutexGuard<'_, Tickets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A ticket, if one is free.
    pub(crate) fn enter(&self) -> Option<Ticket> {
        let mut state = self.state();
        state.free = state.free.checked_sub(1)?;
        Some(Ticket(Some(self.clone())))
    }

    /// Invites `candidate` when a ticket is free and all who came before have had theirs.
    pub(crate) fn wait(&self, candidate: Weak<dyn Candidate>) {
        self.state().waiting.push_back(candidate);
    }

    /// Gives a ticket to the next who waits.
    fn pass_on(self) {
        loop {
            let mut state = self.state();
            let Some(next) = state.waiting.pop_front() else {
                state.free += 1;
                return;
            };
            drop(state);
            let Some(next) = next.upgrade() else { continue };
            match next.invite(Ticket(Some(self.clone()))) {
                Ok(()) => return,
                // The next one gets it here, and not when it is dropped: thousands may have ended.
                Err(mut ticket) => ticket.0 = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps its ticket, or has ended.
    #[derive(Default)]
    struct Group {
        ticket: Mutex<Option<Ticket>>,
        ended: bool,
    }

    impl Candidate for Group {
        fn invite(&self, ticket: Ticket) -> Result<(), Ticket> {
            if self.ended {
                return Err(ticket);
            }
            *self.ticket.lock().unwrap() = Some(ticket);
            Ok(())
        }
    }

    impl Group {
        fn wait(campaigns: &Campaigns, ended: bool) -> Arc<Self> {
            let group = Arc::new(Self { ended, ..Self::default() });
            let waiting: Arc<dyn Candidate> = group.clone();
            campaigns.wait(Arc::downgrade(&waiting));
            group
        }

        fn leave(&self) -> bool {
            let ticket = self.ticket.lock().unwrap().take();
            ticket.is_some()
        }
    }

    #[test]
    fn a_ticket_goes_to_whoever_has_waited_longest_and_is_still_there() {
        let campaigns = Campaigns::new(2);
        let (first, second) = (campaigns.enter().unwrap(), campaigns.enter().unwrap());
        assert!(campaigns.enter().is_none());
        let ended: Vec<_> = (0..100_000).map(|_| Group::wait(&campaigns, true)).collect();
        drop(Group::wait(&campaigns, false));
        let (third, fourth) = (Group::wait(&campaigns, false), Group::wait(&campaigns, false));
        drop(first);
        assert!(third.ticket.lock().unwrap().is_some() && fourth.ticket.lock().unwrap().is_none());
        assert!(campaigns.enter().is_none(), "the ticket is taken again");
        assert!(third.leave() && fourth.leave(), "the ticket went on");
        drop((second, ended));
        let tickets = [campaigns.enter(), campaigns.enter()];
        assert!(tickets.iter().all(Option::is_some) && campaigns.enter().is_none(), "no ticket was lost");
    }
}
