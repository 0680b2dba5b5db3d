//! What a node reports about itself and its cluster: status, health, metrics and admin responses.
//!
//! Every node serves JSON routes for monitoring and administration under `/node/v1`. By default they are open
//! to anyone who can reach the port. With [`tls`](crate::NodeBuilder::tls) a client needs a certificate, and
//! with a [`token`](crate::NodeBuilder::token) it needs the token; either can carry a [`Role`](crate::Role).
//! Every error response is an `AdminError`. The routes are listed in `docs/routes.md` in the repository.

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
pub use crate::observe::resources::{DiskResources, FileResources, MemoryResources, Resources};
pub use crate::records::activity::{
    Activity, AdminRequest, HotSpot, NodeActivity, PastLatency, RequestSummary, SlowRequest, StageMillis,
};
pub use crate::safeguards::problems::Severity;
pub use crate::safeguards::space::permit::DeletionsAnswer;
