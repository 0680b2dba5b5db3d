//! The request and the response of `POST /node/v1/cluster/usage`. These are wire formats.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::query::UsageQuery;
use super::tally::UsageTally;

/// Asks any member to read the cluster's states for a few seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageRequest {
    /// What to count.
    pub query: UsageQuery,
    /// The `next` of the previous page.
    pub cursor: UsageCursor,
}

/// Where to continue. Nodes remember nothing between two pages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageCursor {
    /// The groups with lower numbers are done.
    pub group: u64,
    /// The position in that group. It is empty at the beginning.
    pub position: Vec<u8>,
    /// The nodes on which a read has failed. Other replicas are tried first.
    pub failed_nodes: BTreeSet<u64>,
}

/// What was read for one request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UsagePage {
    /// The rows of this page. Add those of all pages.
    pub tally: UsageTally,
    /// The groups that have ended in this page.
    pub groups: Vec<GroupUsage>,
    /// The members that did not list their groups. A group that only they know is missing.
    pub silent_nodes: BTreeSet<u64>,
    /// The size of all states, to estimate the progress.
    pub expected_bytes: u64,
    /// `None` on the last page.
    pub next: Option<UsageCursor>,
}

/// How the reading of one group has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupUsage {
    /// The number of the group.
    pub group: u64,
    /// The node that read its last rows.
    pub node: Option<u64>,
    /// The size of its state, if the application reports it.
    pub bytes: Option<u64>,
    /// What one replica's state takes on disk, if that is known.
    pub disk_bytes: Option<u64>,
    /// Whether the application has listed its rows.
    pub has_breakdown: bool,
    /// Why some or all of its rows were not counted.
    pub error: Option<String>,
}
