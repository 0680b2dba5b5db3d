//! What a node tells the others of its dials.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_engine::ClusterId;
use serde::{Deserialize, Serialize};

use super::knowledge::Dial;

/// Where a node tells its [`Report`]. A dial asks for it too, and so learns who listens.
pub(crate) const DIALS_PATH: &str = "/node/v1/dials";

/// What a node says of its last dials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(super) id: u64,
    pub(super) cluster_id: Option<ClusterId>,
    /// By the node that was dialled.
    pub(super) dials: BTreeMap<u64, Dial>,
    /// How long its last round of dials took.
    #[serde(default)]
    pub(super) round: Duration,
}
