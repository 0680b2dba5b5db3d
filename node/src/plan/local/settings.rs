//! The plan that the application asks for, and the limits on it.
//!
//! These settings belong to one node. Once the plan has started, its stored layout counts, and not the size given here.

use std::time::Duration;

use openraft_adapters::SESSION_LIFETIME;
use openraft_client::SLOTS;

use crate::plan::decide::balancing::MinShift;

/// The limit on the replicas of one group. More would only make writes slower.
const MAX_REPLICAS: u8 = 9;
const MAX_ZONE_BYTES: usize = 256;

/// How many groups a plan starts with, and how many replicas each has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) groups: u16,
    pub(crate) replicas: u8,
}

impl Size {
    pub(crate) fn check(self) -> Result<(), String> {
        let Self { groups, replicas } = self;
        if (1..=SLOTS).contains(&groups) && (1..=MAX_REPLICAS).contains(&replicas) {
            return Ok(());
        }
        Err(format!(
            "a plan needs 1 to {SLOTS} groups with 1 to {MAX_REPLICAS} replicas each, not {groups} with \
             {replicas}"
        ))
    }
}

/// How many groups a cluster has, and how many replicas each group has. Pass it to
/// [`NodeBuilder::plan`](crate::NodeBuilder::plan).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias = "placement", alias = "rebalance", alias = "sharding")]
pub struct GroupPlan {
    /// `None` if the application starts the plan itself.
    size: Option<Size>,
    pub(crate) repair_after: Duration,
    pub(crate) split_above: Option<u64>,
    pub(crate) move_bytes: u64,
    pub(crate) move_rate: u64,
    pub(crate) keep_empty_for: Duration,
    /// How often the balancer measures the loads.
    pub(crate) balance_every: Duration,
    /// The smallest load that the balancer moves.
    pub(crate) min_shift: MinShift,
}

impl GroupPlan {
    /// Creates a plan for groups 1 to `groups` (at most 16,384). Each group has `replicas` replicas (at most
    /// 9), or one on every node if the cluster has fewer nodes.
    ///
    /// The replica count cannot be changed later, and the group count only with
    /// [`Node::resize`](crate::Node::resize). After a resize, keep passing the original group count here.
    pub fn new(groups: u16, replicas: u8) -> Self {
        Self { size: Some(Size { groups, replicas }), ..Self::deferred() }
    }

    /// Creates a plan whose group and replica counts the application supplies later, with
    /// [`RaftNode::begin_plan`](crate::RaftNode::begin_plan) or
    /// [`adopt_groups`](crate::RaftNode::adopt_groups).
    pub fn deferred() -> Self {
        Self {
            size: None,
            repair_after: Duration::from_secs(600),
            split_above: None,
            move_bytes: 2 << 20,
            move_rate: 16 << 20,
            keep_empty_for: SESSION_LIFETIME,
            balance_every: Duration::from_secs(60),
            min_shift: MinShift::default(),
        }
    }

    /// `None` if the plan is deferred.
    pub(crate) fn size(self) -> Option<Size> {
        self.size
    }

    /// Sets how long a node may be unreachable before its replicas are rebuilt on other nodes. Default: ten
    /// minutes.
    ///
    /// Make this longer than a machine takes to reboot. Otherwise every reboot copies all of the node's data
    /// twice.
    #[must_use]
    pub fn repair_after(self, repair_after: Duration) -> Self {
        Self { repair_after, ..self }
    }

    /// Splits a group whose state exceeds `bytes` by moving about half of its data to a new group. A slot is never divided:
    /// one that holds most of the data stays, and the others leave once. This has the same requirements as
    /// [`Node::resize`](crate::Node::resize). By default, groups are never split automatically.
    #[must_use]
    pub fn split_above(self, bytes: u64) -> Self {
        Self { split_above: Some(bytes), ..self }
    }

    /// Sets the approximate size of each range of slots that is moved in one step (at least 1 KiB). A larger slot moves
    /// alone. Default: 2 MiB.
    ///
    /// Requests for the range wait while the last 256 KiB move, or this much if it is less. The source keeps up to 64 times
    /// this size of writes that the target does not have yet. Below [cluster version 12](crate::ClusterVersion::LARGE_SLOTS),
    /// or with a custom `TableApp::hash`, requests wait for the whole range, and a slot above eight times this size stays in its group.
    #[must_use]
    pub fn move_at_once(self, bytes: u64) -> Self {
        Self { move_bytes: bytes.max(1 << 10), ..self }
    }

    /// Limits the average rate of slot moves, in bytes per second (at least 1 KiB). A copy may exceed this by twice what is
    /// written to its slots meanwhile. Default: 16 MiB.
    #[must_use]
    pub fn move_rate(self, bytes: u64) -> Self {
        Self { move_rate: bytes.max(1 << 10), ..self }
    }

    /// Sets how long a group without slots is kept before it is removed. Only its client sessions know
    /// whether an in-doubt write took effect, so once it is gone, the outcome of a retry is unknown. Default:
    /// one hour, the lifetime of a session.
    #[must_use]
    pub fn keep_empty_for(self, time: Duration) -> Self {
        Self { keep_empty_for: time, ..self }
    }

    /// Lets a simulation with little data and few requests reach the balancer.
    #[doc(hidden)]
    #[must_use]
    pub fn balance_small_loads(self, every: Duration, bytes: u64, requests: u64) -> Self {
        Self { balance_every: every, min_shift: MinShift { bytes, requests }, ..self }
    }
}

/// What the application has configured on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlanSettings {
    /// `None` if the node was built without a plan.
    pub(crate) configured_plan: Option<GroupPlan>,
    pub(crate) zone: Option<String>,
}

impl PlanSettings {
    /// The settings in effect. A node that was built without a plan follows its cluster's plan with the defaults.
    pub(crate) fn plan(&self) -> GroupPlan {
        self.configured_plan.unwrap_or(GroupPlan::deferred())
    }

    /// `None` unless this node should start a plan automatically when it leads.
    pub(crate) fn size(&self) -> Option<Size> {
        self.configured_plan?.size()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(size) = self.size() {
            size.check()?;
        }
        if let Some(zone) = &self.zone
            && !(1..=MAX_ZONE_BYTES).contains(&zone.len())
        {
            return Err(format!("a zone name needs 1 to {MAX_ZONE_BYTES} bytes, not {}", zone.len()));
        }
        Ok(())
    }
}
