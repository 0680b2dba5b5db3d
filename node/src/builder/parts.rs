//! The stores and the state machine on which a node starts.

use std::path::PathBuf;
use std::sync::Arc;

use openraft_adapters::{GroupStore, IdentityStore, RaftLogStorage, RaftStateMachine};
use openraft_multi::{OnStart, StateMachines};

use crate::base::requirements::NodeTypeConfig;
use crate::budget::probe::AnyDisk;

/// The `M` parameter of a builder that uses your own state machine, log store and identity store.
pub struct OfParts<C: NodeTypeConfig> {
    pub(super) identity: Arc<dyn IdentityStore<C>>,
    pub(super) log: Arc<dyn RaftLogStorage<C>>,
    pub(super) state_machine: Box<dyn RaftStateMachine<C>>,
    pub(super) groups: Option<GroupParts<C>>,
    /// Called whenever a replica of any group starts.
    pub(super) on_start: Option<OnStart<C>>,
    pub(super) disk: AnyDisk,
    /// The directory, if the node has opened its store itself.
    pub(super) dir: Option<PathBuf>,
}

/// What the other groups of a node need.
pub(super) struct GroupParts<C: NodeTypeConfig> {
    pub(super) store: Arc<dyn GroupStore<C>>,
    pub(super) state_machines: StateMachines<C>,
}
