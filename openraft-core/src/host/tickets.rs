//! `Tickets`: only some groups of a node campaign at the same time.
//!
//! After a restart, thousands of groups are without a leader. If all campaigned at once, messages would take
//! longer than the election timeout, and leaders would lose their followers as soon as they are elected. So a
//! core needs a [`Ticket`] to campaign. If none is free, it waits until another core gives one back.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// A core that waits for a ticket.
pub(crate) trait Candidate: Send + Sync {
    /// Gives it the ticket.
    ///
    /// # Errors
    /// The ticket, if the core has ended.
    fn invite(&self, ticket: Ticket) -> Result<(), Ticket>;
}

/// The tickets of one node. Clones share the same pool.
#[derive(Clone)]
pub(crate) struct Tickets(Arc<Mutex<TicketQueue>>);

struct TicketQueue {
    free: usize,
    /// In order of arrival.
    waiting: VecDeque<Weak<dyn Candidate>>,
}

/// The right to campaign. Another core gets it when this is dropped.
pub(crate) struct Ticket(Option<Tickets>);

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(tickets) = self.0.take() {
            tickets.pass_on();
        }
    }
}

impl Tickets {
    pub(crate) fn new(count: usize) -> Self {
        Self(Arc::new(Mutex::new(TicketQueue { free: count.max(1), waiting: VecDeque::new() })))
    }

    /// A ticket, if one is free.
    pub(crate) fn take(&self) -> Option<Ticket> {
        let mut state = self.0.lock();
        state.free = state.free.checked_sub(1)?;
        Some(Ticket(Some(self.clone())))
    }

    /// Queues `candidate`. It is invited when a ticket is free and all earlier candidates have had theirs.
    pub(crate) fn wait(&self, candidate: Weak<dyn Candidate>) {
        self.0.lock().waiting.push_back(candidate);
    }

    /// Passes a ticket to the next waiting candidate.
    fn pass_on(self) {
        loop {
            let mut state = self.0.lock();
            let Some(next) = state.waiting.pop_front() else {
                state.free += 1;
                return;
            };
            drop(state);
            let Some(next) = next.upgrade() else { continue };
            match next.invite(Ticket(Some(self.clone()))) {
                Ok(()) => return,
                // Pass it on in this loop, not recursively in its `Drop`: thousands of cores may have
                // stopped.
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
            *self.ticket.lock() = Some(ticket);
            Ok(())
        }
    }

    impl Group {
        fn wait(tickets: &Tickets, ended: bool) -> Arc<Self> {
            let group = Arc::new(Self { ended, ..Self::default() });
            let waiting: Arc<dyn Candidate> = group.clone();
            tickets.wait(Arc::downgrade(&waiting));
            group
        }

        fn leave(&self) -> bool {
            let ticket = self.ticket.lock().take();
            ticket.is_some()
        }
    }

    #[test]
    fn a_ticket_goes_to_whoever_has_waited_longest_and_is_still_there() {
        let tickets = Tickets::new(2);
        let (first, second) = (tickets.take().unwrap(), tickets.take().unwrap());
        assert!(tickets.take().is_none());
        let ended: Vec<_> = (0..100_000).map(|_| Group::wait(&tickets, true)).collect();
        drop(Group::wait(&tickets, false));
        let (third, fourth) = (Group::wait(&tickets, false), Group::wait(&tickets, false));
        drop(first);
        assert!(third.ticket.lock().is_some() && fourth.ticket.lock().is_none());
        assert!(tickets.take().is_none(), "the ticket is taken again");
        assert!(third.leave() && fourth.leave(), "the ticket went on");
        drop((second, ended));
        let both = [tickets.take(), tickets.take()];
        assert!(both.iter().all(Option::is_some) && tickets.take().is_none(), "no ticket was lost");
    }
}
