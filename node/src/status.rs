//! What a node tells of itself and of its cluster: status, health, metrics, and the answers of its admin routes.
//!
//! Every node serves routes for monitors and operators under `/node/v1`, in JSON, to whoever reaches its port. With
//! [`tls`](crate::NodeBuilder::tls), the client needs a certificate, and with a [`token`](crate::NodeBuilder::token) the token.
//! Both may have a [`Role`](crate::Role). `docs/routes.md` in the repository lists all routes. Every error is an `AdminError`.

pub use crate::base::status::{DiskStatus, FoundNode, MemberStatus, NodeStatus, TransferStatus, Verdict};
pub use crate::cluster::inventory::health::GroupsHealth;
pub use crate::host::group_info::GroupInfo;
#[cfg(feature = "routes")]
pub use crate::http::admin::answers::{
    HealthAnswer, MembersAnswer, SnapshotAnswer, TokenAnswer, TransferAnswer, VersionAnswer,
};
#[cfg(feature = "routes")]
pub use crate::http::admin::error::{AdminError, AdminErrorCode};
pub use crate::observe::metrics::PROMETHEUS;
