//! `Config`: the settings of a node. The defaults suit three nodes on one network.

use std::time::Duration;

use openraft_adapters::engine::{ConfigError, EngineConfig, NodeId, Replica};
use openraft_replication::ReplicationConfig;

/// The configuration of one node. All nodes of a cluster should have the same one, but they also work
/// together if some settings differ.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// How often a leader sends heartbeats to its followers, in milliseconds. Default 100. Must be at most
    /// half of `election_timeout_min_ms`. The leader skips most heartbeats while its followers acknowledge
    /// writes more often than this.
    pub heartbeat_interval_ms: u64,
    /// The shortest time without a leader after which a node campaigns, in milliseconds. Default 500. A
    /// shorter time makes failover faster. But if the network or a disk pauses for longer than this,
    /// there is an unnecessary election.
    #[doc(alias = "failover")]
    pub election_timeout_min_ms: u64,
    /// The longest time without a leader after which a node campaigns, in milliseconds. Default 1,000.
    pub election_timeout_max_ms: u64,
    /// Whether a node first asks the others if it would win, before it campaigns (pre-vote). Default true: a
    /// node that was cut off or paused then comes back without causing an election.
    pub pre_vote: bool,
    /// How strongly this node is preferred as leader, from 0 to 3. Default 3. When the leader is lost, a node
    /// delays its first campaign by the difference between the two election timeouts for each step below 3.
    /// A node never takes leadership from another because of its priority. If it cannot be elected because it
    /// lacks the latest entries, the node that is elected instead transfers leadership to it once it has
    /// caught up.
    pub election_priority: u8,
    /// How long the commit index, the node's own disk or its state machine may make no progress while work is
    /// waiting, in milliseconds. After that, a leader steps down. A node also does not campaign while its own
    /// disk or state machine has been stuck for longer than this. Default 10,000; `None`: no limit. Must be
    /// more than `election_timeout_max_ms`. A leader that is re-elected while nothing gets committed waits
    /// twice as long for a commit each time, because a large entry may need more time on a slow link.
    pub stall_timeout_ms: Option<u64>,
    /// Whether the leader serves [`ReadPolicy::Lease`](crate::ReadPolicy::Lease) reads without asking a
    /// quorum, as long as its followers' promises are valid. Default false, because this trusts clocks. When
    /// a machine is suspended, or a virtual machine is moved, its monotonic clock may stop. The leader would
    /// then rely on promises that have long ended, and serve reads that miss another leader's writes.
    pub lease_reads: bool,
    /// By how much the rates of two nodes' clocks may differ, in millionths. Default 50,000, which is 5 %.
    /// The lease is shortened by this fraction.
    pub clock_drift_ppm: u32,
    /// The memory for entries, in bytes: for those that wait to be proposed, written, sent or applied, and
    /// for the tail that is kept for followers. Default 64 MiB. Half of it is for entries that are on their
    /// way to followers. When the other half is used up, the node refuses writes as overloaded, and answers
    /// appends from its leader with "busy".
    pub memory_budget_bytes: u64,
    /// The largest proposal, in bytes of its stored form. Default 8 MiB. A larger one is refused immediately.
    /// Must be at most half of `memory_budget_bytes`.
    pub max_proposal_bytes: u64,
    /// How many bytes of proposals may wait on the leader to be committed. Default 32 MiB. When a write would
    /// exceed this, it is refused as overloaded; if no other proposal waits, a write of any allowed size is
    /// accepted. So a leader that has lost its quorum does not fill its log with entries that the next leader
    /// removes.
    pub max_uncommitted_bytes: u64,
    /// How many bytes of committed entries may wait to be applied. Default 16 MiB. Beyond this, the leader
    /// refuses writes as overloaded, and the state machine gets no further entries until it has applied some.
    /// With a lower limit, reads, snapshots and a shutdown wait less for a slow state machine. A higher limit
    /// compensates for its pauses.
    pub max_unapplied_bytes: u64,
    /// The largest batch of entries that is passed to the state machine in one call, in bytes. A single entry
    /// may be larger. Default 1 MiB. With smaller batches, callers get their replies sooner, and the state
    /// machine holds its locks for less time. Larger batches are cheaper to apply.
    pub max_apply_bytes: u64,
    /// All nodes hash their state at every index that is a multiple of this, and followers compare their hash
    /// with the leader's. This shows that two states differ, but not which one is right: use
    /// [`Raft::hash_state`](crate::Raft::hash_state) for that. It needs a state machine that [provides a
    /// hash](openraft_adapters::RaftStateMachine::state_hash). Default `None`: off. Must be the same on all
    /// nodes, or there is nothing to compare. Each hash takes time, and ends the batch at that index.
    pub state_hash_every: Option<u64>,
    /// The time limit for a write, in milliseconds. Default 5,000. After that, the caller gets an error: the
    /// write was not proposed in time, or its outcome is unknown.
    pub write_timeout_ms: u64,
    /// The time limit for a linearizable read, in milliseconds. Default 5,000.
    pub read_timeout_ms: u64,
    /// Build a snapshot when this many entries were applied since the last one. Default 50,000. Afterwards,
    /// the log is purged up to the snapshot. There are two more policies below; the one that is met first
    /// starts the snapshot. If all three are `None`, only [`Trigger::snapshot`](crate::Trigger::snapshot)
    /// builds snapshots.
    pub snapshot_every_entries: Option<u64>,
    /// Build a snapshot when entries of about this many bytes were applied since the last one. Default 256
    /// MiB.
    pub snapshot_every_bytes: Option<u64>,
    /// Build a snapshot this many milliseconds after the first entry that was applied since the last one. So
    /// an idle node builds none. Default `None`: off.
    pub snapshot_interval_ms: Option<u64>,
    /// How many of the entries that the snapshot covers stay in the log, for followers that are a little
    /// behind. Default 5,000.
    pub snapshot_keep_entries: u64,
    /// The limit for these entries in bytes: fewer of them stay if they are large. Default 16 MiB.
    pub snapshot_keep_bytes: u64,
    /// Roughly how many bytes of the log may be retained because a follower still needs them. A follower that
    /// needs more gets the snapshot. Default 1 GiB. The disk needs free space for this, in addition to the
    /// log that the settings above keep.
    pub purge_pin_bytes: u64,
    /// When a follower has not answered for this many milliseconds, no entries are kept for it any more.
    /// Default 600,000.
    pub purge_pin_absence_ms: u64,
    /// How many messages from peers may wait for the core. Further ones are refused. Default 4,096.
    pub max_peer_messages: usize,
    /// How many linearizable reads may wait. Further ones are refused. Default 65,536.
    pub max_waiting_reads: usize,
    /// The most messages, and the most writes, that the core handles in one turn. Default 1,024. With fewer,
    /// it submits I/O sooner; with more, it makes larger batches.
    pub turn_messages: usize,
    /// How many bytes of proposals make a full batch: the core takes no further ones in the same turn.
    /// Default 1 MiB.
    pub turn_bytes: u64,
    /// How often metrics that change with every write are published, on average and in milliseconds.
    /// Default 1. A change is published within this time. A new leader or membership is published
    /// immediately. With 0, metrics are published after every turn, which can cost a busy in-memory node up
    /// to a third of its write throughput.
    pub metrics_interval_ms: u64,
    /// Whether an idle leader asks its followers to quiesce ("rest"), and for how many milliseconds. During
    /// that time they do not campaign, and the leader sends its next heartbeat only halfway through. This
    /// makes idle groups cheap. But if the leader fails, the others notice only when the time is up, unless
    /// you call [`Trigger::doubt_leader`](crate::Trigger::doubt_leader), as `openraft-multi` does. Default
    /// `None`: heartbeats are always sent at the same interval. Must be more than `election_timeout_max_ms`.
    #[doc(alias("quiesce", "hibernate"))]
    pub rest_ms: Option<u64>,
    /// The limits and backoff for replication to each follower.
    pub replication: ReplicationConfig,
    /// The seed for random numbers. Default 0. Each node combines it with its store id, so all nodes may have
    /// the same seed.
    pub seed: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat_interval_ms: 100,
            election_timeout_min_ms: 500,
            election_timeout_max_ms: 1_000,
            pre_vote: true,
            election_priority: 3,
            stall_timeout_ms: Some(10_000),
            lease_reads: false,
            clock_drift_ppm: 50_000,
            memory_budget_bytes: 64 << 20,
            max_proposal_bytes: 8 << 20,
            max_uncommitted_bytes: 32 << 20,
            max_unapplied_bytes: 16 << 20,
            max_apply_bytes: 1 << 20,
            state_hash_every: None,
            write_timeout_ms: 5_000,
            read_timeout_ms: 5_000,
            snapshot_every_entries: Some(50_000),
            snapshot_every_bytes: Some(256 << 20),
            snapshot_interval_ms: None,
            snapshot_keep_entries: 5_000,
            snapshot_keep_bytes: 16 << 20,
            purge_pin_bytes: 1 << 30,
            purge_pin_absence_ms: 600_000,
            max_peer_messages: 4_096,
            max_waiting_reads: 65_536,
            turn_messages: 1_024,
            turn_bytes: 1 << 20,
            metrics_interval_ms: 1,
            rest_ms: None,
            replication: ReplicationConfig::default(),
            seed: 0,
        }
    }
}

impl Config {
    /// Checks the configuration.
    ///
    /// # Errors
    /// The first rule that is violated, with advice on what to change.
    pub fn validate(&self) -> Result<(), InvalidConfig> {
        self.engine_config(Replica::<u64>::default()).validate()?;
        if self.max_proposal_bytes.saturating_mul(2) > self.memory_budget_bytes {
            return Err(InvalidConfig::ProposalBeyondBudget {
                proposal: self.max_proposal_bytes,
                budget: self.memory_budget_bytes,
            });
        }
        if self.turn_messages == 0 || self.max_peer_messages == 0 || self.max_waiting_reads == 0 {
            return Err(InvalidConfig::Zero);
        }
        if self.state_hash_every == Some(0) {
            return Err(InvalidConfig::ZeroHashInterval);
        }
        if self.rest_ms.is_some_and(|rest| rest <= self.election_timeout_max_ms) {
            return Err(InvalidConfig::ShortRest);
        }
        if self.write_timeout_ms == 0 || self.read_timeout_ms == 0 {
            return Err(InvalidConfig::NoTime);
        }
        Ok(())
    }

    pub(crate) fn engine_config<NID: NodeId>(&self, replica: Replica<NID>) -> EngineConfig<NID> {
        let store = replica.store_id.0;
        EngineConfig {
            heartbeat_interval: self.heartbeat_interval(),
            election_timeout_min: Duration::from_millis(self.election_timeout_min_ms),
            election_timeout_max: Duration::from_millis(self.election_timeout_max_ms),
            pre_vote: self.pre_vote,
            election_priority: self.election_priority,
            stall_timeout: self.stall_timeout_ms.map(Duration::from_millis),
            lease_reads: self.lease_reads,
            clock_drift_ppm: self.clock_drift_ppm,
            snapshot_every_entries: self.snapshot_every_entries,
            snapshot_every_bytes: self.snapshot_every_bytes,
            snapshot_interval: self.snapshot_interval_ms.map(Duration::from_millis),
            snapshot_keep_entries: self.snapshot_keep_entries,
            snapshot_keep_bytes: self.snapshot_keep_bytes,
            purge_pin_bytes: self.purge_pin_bytes,
            purge_pin_absence: Duration::from_millis(self.purge_pin_absence_ms),
            max_unapplied_bytes: self.max_unapplied_bytes,
            max_waiting_reads: self.max_waiting_reads,
            ..EngineConfig::new(replica, self.seed ^ store as u64 ^ (store >> 64) as u64)
        }
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.heartbeat_interval_ms)
    }

    pub(crate) fn election_timeout_max(&self) -> Duration {
        Duration::from_millis(self.election_timeout_max_ms)
    }
}

/// A configuration that cannot work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidConfig {
    /// A setting for the engine is wrong.
    #[error(transparent)]
    Engine(#[from] ConfigError),
    /// One proposal could exceed its half of the memory budget.
    #[error(
        "a proposal can be {proposal} bytes, which is more than half of the memory budget of {budget}: raise \
         memory_budget_bytes or lower max_proposal_bytes"
    )]
    ProposalBeyondBudget {
        /// The largest proposal.
        proposal: u64,
        /// The budget.
        budget: u64,
    },
    /// A limit is zero, so that nothing could be handled.
    #[error("turn_messages, max_peer_messages and max_waiting_reads must be at least 1")]
    Zero,
    /// The interval between state hashes is zero.
    #[error("state_hash_every is zero: choose a number of entries, or None")]
    ZeroHashInterval,
    /// Followers would quiesce for less time than they usually wait for a leader.
    #[error("rest_ms must be more than election_timeout_max_ms")]
    ShortRest,
    /// A time limit is zero.
    #[error("write_timeout_ms and read_timeout_ms must be at least 1")]
    NoTime,
}
