//! Routes a request to a replica of its group, on this node or another. Every entry point goes through here.
//!
//! - `replicas` tries the replicas of one group in turn, and remembers which have failed.
//! - `calls` sends an encoded call that way, and follows a slot when it moves.
//!
//! There are two formats on the wire, and nodes of release 0.4.0 send both: a client's HTTP request as it
//! arrived (`http/clients/forwarding.rs`), and a call in a
//! [`LeaderRequest`](crate::base::message::LeaderRequest).

pub(crate) mod calls;
pub(crate) mod replicas;
#[cfg(test)]
mod tests;

use openraft_engine::ClusterId;

use self::replicas::Failures;
use crate::host::replica::Replica;
use crate::request::execute::Calls;

/// Where the replicas of a planned group are, according to this node's plan.
#[derive(Clone, Debug, Default)]
pub(crate) struct Route {
    pub(crate) group: u64,
    /// `None` until the group is complete.
    pub(crate) id: Option<ClusterId>,
    /// Voters come first, and among them the preferred leader.
    pub(crate) targets: Vec<Target>,
    /// Whether a member may run a release that refuses every call.
    pub(crate) may_predate_calls: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) node: u64,
    pub(crate) address: String,
}

/// What routing needs from the plan, which is built on top of it.
pub(crate) trait Directory: Calls {
    /// `None` if this node has no plan yet.
    fn route_to_slot(&self, node: &Replica, slot: u16) -> Option<Route>;

    /// Whether `known` may be an id that a recovery gave to `group` after `serving`.
    fn may_replace(&self, known: ClusterId, group: u64, serving: ClusterId) -> bool;

    fn failures(&self) -> &Failures;
}

/// What a client has learned from earlier answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Known {
    /// Group ids in this cluster. They may come from any groups.
    pub(crate) ids: Vec<ClusterId>,
    /// The only group that may answer, if the client has looked it up.
    pub(crate) group: Option<u64>,
}

impl Known {
    /// Fails if the client has seen a later id of `group` than `serving`, which may lack acknowledged writes.
    pub(crate) fn check(&self, plan: &dyn Directory, group: u64, serving: ClusterId) -> Result<(), String> {
        let is_replaced = || self.ids.iter().find(|known| plan.may_replace(**known, group, serving));
        match is_replaced() {
            Some(ClusterId { .. }) => {
                Err(format!("a recovery has replaced group {group} as this node knows it"))
            }
            None => Ok(()),
        }
    }
}
