//! A node remembers that it was removed from a cluster that requires the token.
//!
//! Once a snapshot covers the removal, the store looks like that of a node which has got a snapshot from before
//! its admission. That one may start without a token, and a removed node must not.

use std::io;
use std::path::Path;

use openraft_adapters::system::thread::spawn_blocking;
use openraft_engine::StoreId;

use crate::directory::notes::{read_note, write_note};
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;

/// It has the id of the store that was removed. The store leaves it alone, and so do earlier releases.
const FILE: &str = "removed";

/// Whether `dir` says that its cluster has removed this store.
pub(crate) fn is_noted(dir: Option<&Path>, store_id: StoreId) -> bool {
    dir.and_then(|dir| read_note(dir, FILE).ok()?) == Some(store_id)
}

/// Writes the note when `node` learns of its removal. The future ends then, or with the node.
pub(super) fn note(node: &Replica) -> impl Future<Output = ()> + Send + use<> {
    let (raft, dir) = (node.raft.clone(), node.host.rejoining.dir.path().map(Path::to_owned));
    async move {
        let (Some(dir), true) = (dir, until_removed(&*raft).await) else { return };
        let store_id = raft.replica().store_id;
        if let Ok(Err(error)) = spawn_blocking(move || write(&dir, store_id)).await {
            tracing::warn!(%error, "cannot write the file `{FILE}` to the data directory");
        }
    }
}

/// Returns `false` if the node ends first.
async fn until_removed(raft: &dyn AnyRaft) -> bool {
    let me = raft.replica();
    let is_left_out =
        |m: &Metrics| m.membership.membership.requires_token() && !m.membership.membership.knows(&me);
    raft.wait_for_event(|m| m.removed && is_left_out(m)).await.is_ok()
}

fn write(dir: &Path, store_id: StoreId) -> io::Result<()> {
    if is_noted(Some(dir), store_id) { Ok(()) } else { write_note(dir, FILE, &store_id) }
}
