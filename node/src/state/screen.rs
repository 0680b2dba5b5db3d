//! Enforces the node's rules on writes that an application makes through [`Node::raft`](crate::Node::raft).

use std::sync::Arc;

use openraft_client::Protocol;
use openraft_core::{Objection, Raft};

use crate::base::types::NodeTypes;
use crate::plan::local::Planning;
use crate::safeguards::app_version::AppVersion;
use crate::safeguards::space::{Growth, StateSizes};

/// Makes `raft` refuse a command that needs a later application version, belongs to another group, or adds data
/// to a state that has reached its limit.
pub(crate) fn screen_writes<A: Protocol>(
    raft: &Raft<NodeTypes<A>>,
    group: u64,
    sizes: &Arc<dyn StateSizes>,
    version: &Arc<AppVersion>,
    planning: Option<&Arc<Planning>>,
) {
    if sizes.limit().is_none() && !version.has_rule() && A::keys().is_none() {
        return;
    }
    let sizes = sizes.clone();
    let version = version.clone();
    let planning = planning.cloned();
    raft.screen_writes(Box::new(move |command, stated| {
        version.screen(command, stated).map_err(Objection::ToAppending)?;
        if let Some((planning, key)) =
            planning.as_ref().zip(A::keys().and_then(|keys| keys.of_command(command)))
        {
            planning.check_key(group, key).map_err(Objection::ToExecuting)?;
        }
        if sizes.growth_of(command) == Growth::AddsData {
            sizes.check_limit(group).map_err(Objection::ToExecuting)?;
        }
        Ok(())
    }));
}
