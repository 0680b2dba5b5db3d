//! A turn: drain the inbox, read the clock, pass everything to the engine, and execute its commands.

use openraft_adapters::RaftTypeConfig;
use openraft_engine::{LogIdOptionExt, Timestamp};

use super::wake::Timer;
use super::{End, RaftCore};
use crate::Fatal;
use crate::host::heartbeat_limit::Load;

impl<C: RaftTypeConfig> RaftCore<C> {
    /// One turn. Messages are handled before writes, because they may change who leads.
    pub(super) async fn run_turn(&mut self) -> Result<(), End> {
        self.take_work().await?;
        self.gather_writes().await;
        // Read after the last message was taken, so that none of them arrived later than `now`.
        let now = self.env.now();
        self.adapt_timeouts(now);
        let load = self.load(now);
        if self.log.is_set_back() {
            self.engine.handle_set_back(now);
            self.execute(None)?;
        }
        self.handle_notifications(now)?;
        for _ in 0..self.config.turn_messages {
            if self.turn.is_over {
                break;
            }
            let Some(message) = self.awake.taken.messages.pop_front() else { break };
            self.handle_message(now, message)?;
        }
        self.handle_writes(now)?;
        self.handle_reads(now)?;
        self.pace_campaign(now);
        self.handle_deadline(now, load)?;
        self.expire(now);
        self.finish_turn(now, load)?;
        self.end_campaign();
        self.awake.batching.end_turn(self.engine.flushed().next_index());
        self.awake.waiter.turned_at = now;
        debug_assert!(self.turn.is_empty(), "a turn submits or answers all that it has gathered");
        Ok(self.stop_if_drained(now)?)
    }

    /// The load of this node. A core without a host, which shares the node with no other group, is never
    /// busy.
    pub(super) fn load(&self, now: Timestamp) -> Load {
        match &self.host {
            Some(_) if self.is_starved() => Load::Busy,
            Some(host) => host.heartbeat_limit.load(now),
            None => Load::Normal,
        }
    }

    /// Lets the engine do what is due. Its regular heartbeats count in the node's load; those for reads do
    /// not.
    fn handle_deadline(&mut self, now: Timestamp, load: Load) -> Result<(), Fatal> {
        let had_heartbeat = self.awake.notices.has_heartbeat();
        if self.host.is_some() && self.engine.is_leader() {
            self.engine.rest_early(load == Load::Busy);
        }
        let may_transfer = self.engine.is_behind_its_quorum() && !self.engine.holds_proposals();
        if may_transfer && self.engine.next_deadline().is_some_and(|due| due <= now) {
            self.update_avoided();
        }
        self.engine.handle_deadline(now);
        if may_transfer && self.engine.holds_proposals() {
            self.role_log().transferring_for_slow_disk();
        }
        self.execute(None)?;
        if !had_heartbeat && self.awake.notices.has_heartbeat() {
            self.count_heartbeat(now);
        }
        Ok(())
    }

    /// Whether the node is shutting down. It then takes no new writes.
    pub(super) fn is_stopping(&self) -> bool {
        self.awake.timers.get(Timer::Stop).is_some()
    }

    /// Ends a node that is shutting down, as soon as no write and no transfer is under way, or at its
    /// deadline.
    fn stop_if_drained(&mut self, now: Timestamp) -> Result<(), Fatal> {
        if !self.is_stopping() {
            return Ok(());
        }
        let handed_over = !self.engine.holds_proposals();
        let is_applied = self.engine.applied() == self.engine.committed() || self.engine.has_lost_state();
        let drained = self.kept.pending.is_empty() && is_applied && handed_over;
        if drained || self.awake.timers.is_due(Timer::Stop, now) { Err(Fatal::Stopped) } else { Ok(()) }
    }
}
