//! Lets a node remember that it was removed from a cluster that requires the token.
//!
//! Once a snapshot covers the removal, the store looks like that of a joining node that has received a snapshot from before
//! its admission. The joining node may start without a token, but the removed one must not. A marker file tells them apart.

use std::io;
use std::path::Path;

use openraft_adapters::system::thread::spawn_blocking;
use openraft_engine::StoreId;

use crate::directory::markers::{read_marker, write_marker};
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;

/// Holds the id of the store that was removed. Neither the store nor earlier releases touch it.
const MARKER_FILE: &str = "removed";

/// Whether `dir` has a marker for the store `store_id`. An unreadable marker counts as none.
pub(crate) fn has_marker(dir: Option<&Path>, store_id: StoreId) -> bool {
    let Some(dir) = dir else { return false };
    read_marker::<StoreId>(dir, MARKER_FILE).is_ok_and(|removed| removed == Some(store_id))
}

/// Writes the marker when `node` learns of its removal. The future ends then, or with the node.
pub(super) fn record_when_removed(node: &Replica) -> impl Future<Output = ()> + Send + use<> {
    let raft = node.raft.clone();
    let dir = node.host.rejoining.dir.path().map(Path::to_owned);
    async move {
        if !wait_for_removal(&*raft).await {
            return;
        }
        let Some(dir) = dir else { return };
        let store_id = raft.replica().store_id;
        if let Ok(Err(error)) = spawn_blocking(move || write_store_id(&dir, store_id)).await {
            tracing::warn!(%error, "cannot write the file `{MARKER_FILE}` to the data directory");
        }
    }
}

/// Waits until `raft` is removed and its membership requires the token. Returns `false` if the node ends first.
async fn wait_for_removal(raft: &dyn AnyRaft) -> bool {
    let me = raft.replica();
    let removed = raft.wait_for_event(|metrics| {
        let membership = &metrics.membership.membership;
        metrics.removed && membership.requires_token() && !membership.knows(&me)
    });
    removed.await.is_ok()
}

fn write_store_id(dir: &Path, store_id: StoreId) -> io::Result<()> {
    if has_marker(Some(dir), store_id) {
        return Ok(());
    }
    write_marker(dir, MARKER_FILE, &store_id)
}
