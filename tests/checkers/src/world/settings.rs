//! The configuration of the nodes of a world.

use std::time::Duration;

use openraft_engine::{EngineConfig, Pace, ProgressWindows, Replica};

use super::task::{RETRY_AFTER, RPC_TIMEOUT};

/// One configuration for all nodes. The windows are small, so that a few messages fill them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Settings {
    /// Whether nodes ask for pre-votes before they campaign.
    pub pre_vote: bool,
    /// Whether leaders ask for promises.
    pub promises: bool,
    /// Whether idle leaders ask their followers to rest.
    pub rest: bool,
    /// Whether lease reads are allowed.
    pub lease: bool,
    /// A node with the lowest election priority.
    pub unwilling: Option<u64>,
    /// Builds a snapshot after this many entries. `None`: only on request.
    pub snapshot_every: Option<u64>,
    /// Builds a snapshot after this many bytes.
    pub snapshot_bytes: Option<u64>,
    /// Builds a snapshot after this time.
    pub snapshot_interval: Option<Duration>,
    /// A leader that makes no progress for this long steps down.
    pub stall: Option<Duration>,
    /// How many entries before the end of a snapshot stay in the log.
    pub keep: u64,
    /// How many bytes of the log stay for a follower that is behind.
    pub pin: u64,
    /// How long they stay while the follower does not answer.
    pub pin_absence: Duration,
    /// How long a leader waits for a removed node to acknowledge its removal.
    pub removal: Duration,
    /// Whether disks lose their vote in a crash. This defect tests whether the checks notice it.
    pub forgetful: bool,
    /// How many reads may wait.
    pub reads: usize,
    /// The seed of the election timeouts. The id of the node is added to it.
    pub seed: u64,
    /// How much may be under way to one follower.
    pub windows: ProgressWindows,
    /// How many heartbeats to one follower may be without an answer.
    pub heartbeats: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            pre_vote: true,
            promises: true,
            rest: false,
            lease: false,
            unwilling: None,
            snapshot_every: None,
            snapshot_bytes: None,
            snapshot_interval: None,
            stall: Some(Duration::from_secs(10)),
            keep: 0,
            pin: 1_000,
            pin_absence: Duration::from_secs(600),
            removal: Duration::from_secs(10),
            forgetful: false,
            reads: 100,
            seed: 1,
            windows: ProgressWindows {
                max_inflight_bytes: 1_000,
                max_inflight_messages: 4,
                max_append_bytes: 100,
                max_append_entries: 100,
            },
            heartbeats: 1,
        }
    }
}

impl Settings {
    /// Sets `name` to `value`, both as in a script.
    ///
    /// # Errors
    /// If there is no such setting, or the value does not fit it.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let number = || value.parse::<u64>().map_err(|_| format!("{name} takes a number, not {value}"));
        let switch = || match value {
            "on" => Ok(true),
            "off" => Ok(false),
            _ => Err(format!("{name} is on or off, not {value}")),
        };
        match name {
            "pre-vote" => self.pre_vote = switch()?,
            "rest" => self.rest = switch()?,
            "lease" => self.lease = switch()?,
            "forgetful" => self.forgetful = switch()?,
            "unwilling" => self.unwilling = Some(number()?),
            "snapshot-every" => self.snapshot_every = Some(number()?),
            "keep" => self.keep = number()?,
            "pin" => self.pin = number()?,
            "reads" => self.reads = number()? as usize,
            "seed" => self.seed = number()?,
            "window" => self.windows.max_inflight_messages = number()? as usize,
            "window-bytes" => self.windows.max_inflight_bytes = number()?,
            "append-bytes" => self.windows.max_append_bytes = number()?,
            "heartbeats" => self.heartbeats = number()? as usize,
            "append-entries" => self.windows.max_append_entries = number()?,
            _ => return Err(format!("there is no setting {name}")),
        }
        Ok(())
    }

    /// Heartbeats need no time between them, because a search has no clocks.
    pub(super) fn pace(&self) -> Pace {
        Pace {
            timeout: RPC_TIMEOUT,
            backoff_min: RETRY_AFTER,
            backoff_max: RETRY_AFTER,
            heartbeat_gap: Duration::ZERO,
            max_heartbeats: self.heartbeats,
        }
    }

    pub(super) fn engine(&self, replica: Replica<u64>, life: u64) -> EngineConfig<u64> {
        let config = EngineConfig::new(replica, self.seed * 1_000 + replica.node_id * 10 + life);
        let unwilling = self.unwilling == Some(replica.node_id);
        EngineConfig {
            election_priority: if unwilling { 0 } else { config.election_priority },
            lease_reads: self.lease,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(500),
            election_timeout_max: Duration::from_secs(1),
            pre_vote: self.pre_vote,
            snapshot_every_entries: self.snapshot_every,
            snapshot_every_bytes: self.snapshot_bytes,
            snapshot_interval: self.snapshot_interval,
            stall_timeout: self.stall,
            snapshot_keep_entries: self.keep,
            purge_pin_bytes: self.pin,
            purge_pin_absence: self.pin_absence,
            removed_node_timeout: self.removal,
            max_waiting_reads: self.reads,
            ..config
        }
    }
}
