//! Passes answers, failures and finished log reads to the sender, and logs what an operator should know.

use std::time::Duration;

use openraft_adapters::engine::{AppendReply, Disbelieved, HeartbeatReply, Timestamp};
use openraft_adapters::{NetworkError, RaftTypeConfig};

use crate::fetch::{FetchError, Fetched};
use crate::line_rate_loop::{LineRate, SnapshotStep};
use crate::outage::Traffic;

/// The longest pause before a snapshot is offered again to a follower that refuses it, for example for lack of space.
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(2);

impl<C: RaftTypeConfig> LineRate<C> {
    pub(crate) fn on_heartbeat_reply(
        &mut self,
        nth: usize,
        reply: Result<HeartbeatReply<C::NodeId>, NetworkError>,
        now: Timestamp,
    ) {
        let result = match reply {
            Ok(reply) => {
                self.sender.on_heartbeat_reply(now, nth, &reply).map_err(|error| self.reject_reply(error))
            }
            Err(error) => {
                self.sender.on_heartbeat_lost(now);
                Err(error)
            }
        };
        match result {
            Ok(()) => {
                self.heartbeats.drain(..=nth);
                self.on_reached(Traffic::Heartbeats);
            }
            Err(error) => {
                self.heartbeats.clear();
                self.on_unreachable(Traffic::Heartbeats, &error);
            }
        }
    }

    pub(crate) fn on_append_reply(
        &mut self,
        reply: Result<AppendReply<C::NodeId>, NetworkError>,
        now: Timestamp,
    ) {
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => return self.on_broken(&error, now),
        };
        match self.sender.on_append_reply(now, &reply) {
            Ok(()) => self.on_reached(Traffic::Data),
            Err(error) => {
                self.stream = None;
                let error = self.reject_reply(error);
                self.on_unreachable(Traffic::Data, &error);
            }
        }
    }

    /// The append stream is broken.
    pub(crate) fn on_broken(&mut self, error: &NetworkError, now: Timestamp) {
        self.stream = None;
        self.sender.on_broken(now);
        self.on_unreachable(Traffic::Data, error);
    }

    pub(crate) fn on_fetched(&mut self, fetched: Result<Fetched<C>, FetchError>, now: Timestamp) {
        // A log read may take a long time. Handle messages from the core first, because they may end the session
        // or ask for a snapshot.
        if let Some(update) = self.ctx.inbox.take() {
            self.on_update(update);
            if self.ended || !self.sender.is_reading() {
                return;
            }
        }
        let failed_before = std::mem::replace(&mut self.read_failed, fetched.is_err());
        match fetched {
            Ok(Fetched::Load(load)) => self.send_append(load, now),
            Ok(Fetched::ProbeAt { next }) => self.sender.probe_at(next),
            Ok(Fetched::Compacted { first }) => {
                if !self.sender.on_compacted(now, first) {
                    self.task_log().purged_id_unknown(first, self.sender.progress().next());
                }
            }
            Err(FetchError::Storage(error)) => {
                self.task_log().read_failed(&error);
                // A single failure may be transient, so only report the second one in a row.
                self.unreadable = failed_before;
                self.sender.on_read_failed(now);
            }
            Err(error @ FetchError::NotOurs(_)) => {
                self.task_log().foreign_entries(&self.ctx.vote, &error);
                self.gave_up = true;
                self.ended = true;
            }
        }
    }

    pub(crate) fn on_snapshot_step(&mut self, step: SnapshotStep<C>, now: Timestamp) {
        if let SnapshotStep::Answered(answer) = &step {
            self.snapshot_pause = match answer {
                // The follower still answers heartbeats, which resets the sender's own backoff.
                Err(NetworkError::Refused { .. }) => (2 * self.snapshot_pause)
                    .clamp(self.ctx.config.backoff_min.min(REFUSED_PAUSE_MAX), REFUSED_PAUSE_MAX),
                _ => Duration::ZERO,
            };
        }
        let result = match step {
            SnapshotStep::Chosen(Ok(Some(snapshot)), send) => self.send_snapshot(snapshot, send, now),
            SnapshotStep::Chosen(chosen, _) => {
                self.sender.on_snapshot_failed(now);
                Err(chosen.map_or_else(|error| error.to_string(), |_| "no snapshot is available".to_owned()))
            }
            SnapshotStep::Answered(Ok(reply)) => match self.sender.on_snapshot_reply(now, &reply) {
                Ok(installed) => {
                    self.on_reached(Traffic::Data);
                    if installed { Ok(()) } else { Err(format!("the follower answered {:?}", reply.result)) }
                }
                Err(error) => {
                    let error = self.reject_reply(error);
                    self.on_unreachable(Traffic::Data, &error);
                    Err(error.to_string())
                }
            },
            SnapshotStep::Answered(Err(error)) => {
                self.sender.on_snapshot_lost(now);
                self.on_unreachable(Traffic::Data, &error);
                Err(error.to_string())
            }
        };
        if let Err(reason) = result {
            self.task_log().snapshot_not_sent(&reason);
        }
    }

    /// Turns a reply that the sender has rejected into a network error, and logs it if it is impossible.
    fn reject_reply(&self, error: Disbelieved<C::NodeId>) -> NetworkError {
        match error {
            Disbelieved::OtherReplica { .. } => {
                NetworkError::Refused { target: self.ctx.target.to_string(), reason: error.to_string() }
            }
            Disbelieved::Untruthful(error) => {
                self.task_log().impossible_answer(&error);
                NetworkError::unreachable_because(self.ctx.target, error)
            }
        }
    }

    fn on_reached(&mut self, traffic: Traffic) {
        if self.outage.answered(traffic) {
            self.task_log().reachable_again();
        }
    }

    pub(crate) fn on_unreachable(&mut self, traffic: Traffic, error: &NetworkError) {
        if self.outage.failed(traffic) {
            self.task_log().unreachable(error);
        }
    }
}
