//! Backups and disaster recovery. `raftctl` has a command for each case, and `docs/recovery.md` in the repository leads from the
//! symptom to it.
//!
//! | what is corrupt or lost | use |
//! |---|---|
//! | the disk of one node | [`Node::replace_member`](crate::Node::replace_member) |
//! | the majority of a planned group | [`Node::recover_groups`](crate::Node::recover_groups) |
//! | the majority of the cluster | [`Survivor`], on the directory of a stopped node |
//! | all nodes | [`Backup::restore`] |
//! | not known yet | [`Examination`], which changes nothing |

#[cfg(feature = "sled")]
pub use crate::cluster::discard::Discard;
pub use crate::cluster::rejoin::ReplacedNode;
pub use crate::cluster::removal::Removal;
pub use crate::cluster::replacement::Replacement;
#[cfg(feature = "sled")]
pub use crate::offline::backup::origin::BackupOrigin;
pub use crate::offline::backup::{Backup, BackupError};
#[cfg(feature = "sled")]
pub use crate::offline::examination::entries::ListedEntry;
#[cfg(feature = "sled")]
pub use crate::offline::examination::group::{GroupExamination, LogFault, StateExamination};
#[cfg(feature = "sled")]
pub use crate::offline::examination::{Examination, ExaminationError};
#[cfg(feature = "sled")]
pub use crate::offline::going_back::go_back;
#[cfg(feature = "sled")]
pub use crate::offline::recovery::combination::Combination;
#[cfg(feature = "sled")]
pub use crate::offline::recovery::comparison::{Choice, Comparison, GroupComparison};
#[cfg(feature = "sled")]
pub use crate::offline::recovery::{Recovery, RecoveryError, Survivor};
pub use crate::plan::recovery::order::{GroupRecovery, LostGroup, LostState};
pub use crate::safeguards::succession::resume_old_cluster;
