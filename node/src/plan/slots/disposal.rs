//! Decides whether a group may delete rows that another group owns now, and saves them to files if they may be the only copy.

use futures::FutureExt;
use futures::future::join_all;
use openraft_client::SlotSet;

use super::calls::ask_node;
use super::holdings::Holdings;
use super::messages::Call;
use crate::base::deadline;
use crate::host::replica::Replica;
use crate::plan::view::View;

impl Holdings {
    /// The slots of this group that may lack rows which their `former` group has. The record of what recoveries have lost
    /// moves with the slots, so a loss that only the owner knows happened after they left.
    pub(crate) fn lost_since(&self, former: &Self) -> SlotSet {
        &self.losses.unknown_to(&former.losses) & &self.whole()
    }
}

/// Whether the `owner` of `slots` may lack rows that their `former` group has.
pub(super) fn may_be_the_only_copy(slots: &SlotSet, former: &Holdings, owner: &Holdings) -> bool {
    !(&owner.lost_since(former) & slots).is_empty()
}

/// Has the voters of `group` write their rows of `slots` to a file. Succeeds once a majority has done so.
pub(super) async fn set_aside(
    node: &Replica,
    view: &View,
    group: u64,
    slots: &SlotSet,
) -> Result<(), String> {
    let within = deadline::time_for(node.host.config.read_timeout_ms);
    let write = |id| ask_node::<()>(node, view, (group, id), Call::SetAside(slots.clone()), within).boxed();
    let written = join_all(view.voters(group).into_iter().map(write).collect::<Vec<_>>()).await;
    if 2 * written.iter().flatten().count() > written.len() {
        return Ok(());
    }
    let cause = written.into_iter().find_map(Result::err).unwrap_or_else(|| "it has no voter".to_owned());
    Err(format!("the rows of slots {slots} must be set aside before they are deleted: {cause}"))
}
