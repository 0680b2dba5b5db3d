//! Backups and disaster recovery.
//!
//! `raftctl` has a command for each of these cases. To find the right one from a symptom, see
//! `docs/recovery.md` in the repository.
//!
//! | What is corrupt or lost | Use |
//! |---|---|
//! | One node's disk | [`Node::replace_member`](crate::Node::replace_member) |
//! | Nothing, but `apply` fails on a command | [`Node::failed_command`](crate::Node::failed_command), or [`failed_command_in`] for a stopped node |
//! | A majority of a planned group | [`Node::recover_groups`](crate::Node::recover_groups) |
//! | A majority of the cluster | [`Survivor`], on the directory of a stopped node |
//! | All nodes | [`Restore`] |
//! | You don't know yet | [`Examination`], which is read-only |

#[cfg(feature = "sled")]
pub use crate::cluster::discard::Discard;
pub use crate::cluster::rejoin::ReplacedNode;
pub use crate::cluster::removal::Removal;
pub use crate::cluster::replacement::Replacement;
pub use crate::cluster::skip::assessment::{FailedCommand, SkipState};
pub use crate::cluster::skip::request::SkipRequest;
#[cfg(feature = "sled")]
pub use crate::offline::backup::Restore;
pub use crate::offline::backup::missing::MissingGroup;
#[cfg(feature = "sled")]
pub use crate::offline::backup::origin::BackupOrigin;
pub use crate::offline::backup::{Backup, BackupError};
#[cfg(feature = "sled")]
pub use crate::offline::downgrade::go_back;
#[cfg(feature = "sled")]
pub use crate::offline::examination::entries::ListedEntry;
#[cfg(feature = "sled")]
pub use crate::offline::examination::group::{GroupExamination, LogFault, StateExamination};
#[cfg(feature = "sled")]
pub use crate::offline::examination::{Examination, ExaminationError};
#[cfg(feature = "sled")]
pub use crate::offline::recovery::combination::Combination;
#[cfg(feature = "sled")]
pub use crate::offline::recovery::comparison::{Choice, Comparison, GroupComparison};
#[cfg(feature = "sled")]
pub use crate::offline::recovery::{Recovery, RecoveryError, Survivor};
#[cfg(feature = "sled")]
pub use crate::offline::skip::{SkipError, failed_command_in, skip_command_in};
pub use crate::plan::admin::recover::GroupRecovery;
pub use crate::plan::decide::recovery::lost::{LostGroup, LostState};
pub use crate::safeguards::succession::resume_old_cluster;
#[cfg(feature = "routes")]
#[doc(hidden)]
pub use crate::safeguards::vacancy::vacancy_routes;
