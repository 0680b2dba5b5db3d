//! `Outage`: decides when to log that a follower has stopped responding, and when it is back.
//!
//! Heartbeats and data use separate connections, and one may work without the other. A node that is shutting down
//! still answers heartbeats on its open connection, but accepts no new one for entries. That is a single outage,
//! however often the two kinds of messages alternate.

/// The kind of message that failed or was answered.
#[derive(Clone, Copy)]
pub(crate) enum Traffic {
    Heartbeats,
    /// Appends and snapshots.
    Data,
}

/// For each kind of [`Traffic`], whether its last message failed. The sender retries failed messages, so each
/// kind gets a reply once the follower is back.
pub(crate) struct Outage([bool; 2]);

impl Outage {
    pub(crate) fn new(is_reachable: bool) -> Self {
        Self([!is_reachable; 2])
    }

    /// Returns whether this failure begins an outage.
    pub(crate) fn failed(&mut self, traffic: Traffic) -> bool {
        let begins = !self.0.contains(&true);
        self.0[traffic as usize] = true;
        begins
    }

    /// Returns whether this answer ends an outage.
    pub(crate) fn answered(&mut self, traffic: Traffic) -> bool {
        std::mem::take(&mut self.0[traffic as usize]) && !self.0.contains(&true)
    }
}

#[cfg(test)]
mod tests {
    use super::Traffic::{Data, Heartbeats};
    use super::*;

    #[test]
    fn an_outage_ends_when_every_kind_of_traffic_that_failed_is_answered() {
        let mut outage = Outage::new(true);
        assert!(!outage.answered(Data));
        assert!(outage.failed(Data));
        assert!(!outage.answered(Heartbeats) && !outage.failed(Data) && !outage.failed(Heartbeats));
        assert!(!outage.answered(Data));
        assert!(outage.answered(Heartbeats));
        assert!(outage.failed(Heartbeats));
    }

    #[test]
    fn a_task_continues_the_outage_that_an_earlier_one_has_logged() {
        let mut outage = Outage::new(false);
        assert!(!outage.answered(Heartbeats) && !outage.failed(Data));
        assert!(outage.answered(Data));
    }
}
