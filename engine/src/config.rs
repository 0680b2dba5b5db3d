//! The settings of an engine: who it is, its timeouts, its seed and its limits.

use std::time::Duration;

use crate::{HumanTime, Replica};

/// The highest priority. A node with this priority has no extra delay before it campaigns.
const ELECTION_PRIORITY_MAX: u8 = 3;

/// The settings of an [`Engine`](crate::Engine). They are fixed when it starts.
#[derive(Clone, Debug)]
pub struct EngineConfig<NID> {
    /// This node, and the store that it runs on.
    pub replica: Replica<NID>,
    /// How often a leader sends heartbeats. Default 100 ms. A shorter interval costs more messages. If it is
    /// more than a third of `election_timeout_min`, followers may campaign because a single message was lost.
    pub heartbeat_interval: Duration,
    /// The shortest time without a leader after which a node campaigns. Default 500 ms.
    pub election_timeout_min: Duration,
    /// The longest such time. Default 1 s. Before each campaign, a node draws its timeout at random between
    /// the two (paper, 5.2).
    pub election_timeout_max: Duration,
    /// Whether a node asks the others if it would win before it campaigns (pre-vote, thesis 9.6). Default
    /// true, so that a partitioned node can rejoin without causing an election. Nodes with and without
    /// pre-vote can be mixed.
    pub pre_vote: bool,
    /// How willing this node is to lead, from 0 to 3. Default 3. After its leader is lost, a node with a
    /// priority below 3 waits longer before its first campaign: by the difference of the two election
    /// timeouts for each step below 3. So if several nodes have equally complete logs, one with the highest
    /// priority usually becomes leader.
    ///
    /// Priority has no other effect. Later campaigns are not delayed, so a node with a low priority still
    /// leads if no other node can. A leader with a low priority stays leader until its leadership is handed
    /// over.
    pub election_priority: u8,
    /// How long commit, the node's disk or its state machine may make no progress while work is waiting.
    /// After that, a leader steps down. A node whose disk or state machine has made no progress for this long
    /// does not campaign. Default 10 s. `None`: there is no limit. Must be more than `election_timeout_max`.
    /// A disk that sometimes pauses for longer causes elections. Each time a leader is re-elected without any
    /// commit in between, its timeout for commit doubles, up to a factor of 64.
    ///
    /// Independently of this limit, a leader transfers its leadership when its own disk has lagged behind a
    /// quorum of the other nodes for twice `election_timeout_min`.
    pub stall_timeout: Option<Duration>,
    /// Whether [`read_lease`](crate::Engine::read_lease) may serve reads without a round of messages, because
    /// the followers have promised not to elect another leader. Default false, because this relies on clocks.
    /// If a machine is suspended, or a virtual machine is moved, its monotonic clock may stop for that time.
    /// A leader that then resumes would rely on promises that have expired, and its reads could miss another
    /// leader's writes.
    pub lease_reads: bool,
    /// By how much the rates of two nodes' clocks may differ, in millionths. Default 50,000, which is 5 %:
    /// working clocks differ far less. A greater value makes the lease shorter.
    pub clock_drift_ppm: u32,
    /// The seed of the random election timeouts. It must differ between the nodes of a cluster, or they
    /// campaign at the same time.
    pub seed: u64,
    /// Build a snapshot when this many entries were applied since the last one. `None`, the default: their
    /// number does not matter. This policy and the next two are independent. Without any of them, a snapshot
    /// is built only on request.
    pub snapshot_every_entries: Option<u64>,
    /// Build a snapshot when entries of about this many bytes were applied since the last one. `None`, the
    /// default: their size does not matter.
    pub snapshot_every_bytes: Option<u64>,
    /// Build a snapshot this long after the first entry that was applied since the last one. So an idle node
    /// builds none. `None`, the default: the time does not matter.
    pub snapshot_interval: Option<Duration>,
    /// How many of the entries that the snapshot covers stay in the log, for followers that lag slightly.
    /// Default 5,000.
    pub snapshot_keep_entries: u64,
    /// The maximum total size of these entries, in bytes. If they are larger, fewer are kept. Default 16 MiB.
    pub snapshot_keep_bytes: u64,
    /// How long the leader still replicates to a removed node that does not acknowledge its removal. This is
    /// how the node learns of it. Default 10 s.
    pub removed_node_timeout: Duration,
    /// Roughly how many bytes of log are retained for a follower that still needs them, in addition to the
    /// entries that are kept anyway. Nothing is retained for a follower that needs more: it gets the snapshot
    /// instead. Default 1 GiB.
    pub purge_pin_bytes: u64,
    /// The log keeps no entries for a follower that has not answered for this long. Default 10 min. A new
    /// leader counts from the start of its leadership, because it does not know when the follower answered
    /// last.
    pub purge_pin_absence: Duration,
    /// Roughly how many bytes of entries may be handed to the state machine and not yet applied. A single entry
    /// may be larger. Default 16 MiB. A lower value shortens the wait of other state machine commands, such as
    /// a snapshot installation.
    pub max_unapplied_bytes: u64,
    /// How many reads may wait at the same time, for a quorum's confirmation or for the state machine. More
    /// are refused. Default 65,536.
    pub max_waiting_reads: usize,
}

impl<NID> EngineConfig<NID> {
    /// The default settings for the node `replica`. `seed` must differ between the nodes.
    pub fn new(replica: Replica<NID>, seed: u64) -> Self {
        Self {
            replica,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout_min: Duration::from_millis(500),
            election_timeout_max: Duration::from_secs(1),
            pre_vote: true,
            election_priority: ELECTION_PRIORITY_MAX,
            stall_timeout: Some(Duration::from_secs(10)),
            lease_reads: false,
            clock_drift_ppm: 50_000,
            seed,
            snapshot_every_entries: None,
            snapshot_every_bytes: None,
            snapshot_interval: None,
            snapshot_keep_entries: 5_000,
            snapshot_keep_bytes: 16 << 20,
            removed_node_timeout: Duration::from_secs(10),
            purge_pin_bytes: 1 << 30,
            purge_pin_absence: Duration::from_secs(600),
            max_unapplied_bytes: 16 << 20,
            max_waiting_reads: 65_536,
        }
    }

    /// How much longer than its election timeout this node waits before its first campaign after a leader was
    /// lost.
    pub(crate) fn campaign_delay(&self) -> Duration {
        self.windows(ELECTION_PRIORITY_MAX.saturating_sub(self.election_priority))
    }

    /// The delay for a node that must campaign after nodes of every priority.
    pub(crate) fn max_campaign_delay(&self) -> Duration {
        self.windows(ELECTION_PRIORITY_MAX + 1)
    }

    /// `count` times the range of the random election timeout.
    fn windows(&self, count: u8) -> Duration {
        self.election_timeout_max.saturating_sub(self.election_timeout_min).saturating_mul(count.into())
    }

    /// Checks the rules that the engine relies on.
    ///
    /// # Errors
    /// The first rule that is broken. The message says what to change.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.heartbeat_interval.is_zero() {
            return Err(ConfigError::ZeroHeartbeat);
        }
        if self.heartbeat_interval.saturating_mul(2) > self.election_timeout_min {
            return Err(ConfigError::HeartbeatTooSlow {
                heartbeat: self.heartbeat_interval,
                election_min: self.election_timeout_min,
            });
        }
        if self.election_timeout_min >= self.election_timeout_max {
            return Err(ConfigError::NoRange {
                min: self.election_timeout_min,
                max: self.election_timeout_max,
            });
        }
        if self.election_priority > ELECTION_PRIORITY_MAX {
            return Err(ConfigError::NoSuchPriority { priority: self.election_priority });
        }
        if let Some(stall) = self.stall_timeout.filter(|stall| *stall <= self.election_timeout_max) {
            return Err(ConfigError::StallTooShort { stall, election_max: self.election_timeout_max });
        }
        if self.clock_drift_ppm >= 1_000_000 {
            return Err(ConfigError::NoLeaseLeft { ppm: self.clock_drift_ppm });
        }
        Ok(())
    }
}

/// Why a configuration was rejected: a cluster would not work with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The heartbeat interval is zero.
    #[error("the heartbeat interval is zero: use a few tens of milliseconds")]
    ZeroHeartbeat,
    /// The heartbeat interval is so long that followers would campaign although the leader works.
    #[error(
        "the heartbeat interval {} is more than half of the shortest election timeout {}, so followers would \
         start elections against a healthy leader; make it a third or less",
        HumanTime(*heartbeat), HumanTime(*election_min)
    )]
    HeartbeatTooSlow {
        /// The interval given.
        heartbeat: Duration,
        /// The timeout given.
        election_min: Duration,
    },
    /// The election priority is greater than 3.
    #[error("the election priority is {priority}: choose 0, 1, 2 or 3; a node with 3 is preferred as leader")]
    NoSuchPriority {
        /// The priority given.
        priority: u8,
    },
    /// The stall timeout is so short that leaders would step down for pauses shorter than an election.
    #[error(
        "the stall timeout {} is not greater than the longest election timeout {}: make it several times as \
         long, or disable it",
        HumanTime(*stall), HumanTime(*election_max)
    )]
    StallTooShort {
        /// The timeout given.
        stall: Duration,
        /// The longest election timeout.
        election_max: Duration,
    },
    /// The clock drift is so great that promises would never count.
    #[error("a clock drift of {ppm} ppm leaves no time for a lease: choose less than 1,000,000")]
    NoLeaseLeft {
        /// The drift given.
        ppm: u32,
    },
    /// The longest election timeout is not greater than the shortest one, so all nodes would campaign at the
    /// same time.
    #[error(
        "the election timeouts are {} to {}: the longest must be greater than the shortest, usually twice as long",
        HumanTime(*min), HumanTime(*max)
    )]
    NoRange {
        /// The lower bound given.
        min: Duration,
        /// The upper bound given.
        max: Duration,
    },
}
