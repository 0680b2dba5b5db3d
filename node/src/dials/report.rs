//! What a node tells the others of itself and of its dials.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_engine::ClusterId;
use serde::{Deserialize, Serialize};

use super::knowledge::Dial;
use crate::arrival::twins::Place;

/// Where a node tells its [`Report`]. A dial asks for it too, and so learns who listens.
pub(crate) const DIALS_PATH: &str = "/node/v1/dials";

/// What a node says of itself and of its last dials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) id: u64,
    pub(crate) cluster_id: Option<ClusterId>,
    /// Release 0.3.0 does not tell this and the next two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_name: Option<String>,
    /// The clusters from which that one was restored or recovered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaces: Vec<ClusterId>,
    /// The node, if it would give way to a leader that knows it under another store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) alone: Option<Place>,
    /// How many bytes its disk has left for new data. Release 0.3.0 does not tell it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spare_bytes: Option<u64>,
    /// Whether those are only in the files that it has, so that no new replica fits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_disk_full: bool,
    /// Whether its disk hangs, or was slow a moment ago. Release 0.3.0 does not tell it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_disk_slow: bool,
    /// By the node that was dialled.
    pub(super) dials: BTreeMap<u64, Dial>,
    /// How long its last round of dials took.
    #[serde(default)]
    pub(super) round: Duration,
}
