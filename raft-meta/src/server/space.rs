//! Keeps deletions possible on a disk that is nearly full.
//!
//! A range deletion can be refused, and its client is told how to split it. A lease must end whatever that
//! costs, so each member reserves the space for its leased keys in advance.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use openraft_node::{Consistency, WriteError};
use tonic::Code;

use super::Server;
use crate::api::Error;
use crate::store::View;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Leased keys are counted once the space for new data is less than twice the state's size plus this.
/// Deleting keys takes about as much as they already use, and this covers what is written until the next
/// check.
const COUNT_MARGIN_BYTES: u64 = 256 << 20;
/// After a count, the member pauses this many times as long as it took.
const PAUSE_FACTOR: u32 = 20;

/// The error for a range deletion that the leader has refused for its cost. etcd's `database space exceeded`
/// would hide the advice, because clients show only the message.
pub(super) fn too_wide(error: &WriteError) -> Error {
    let advice = "Delete a narrower key range at a time, and run `etcdctl compact --physical REVISION` after each \
        part to free its space";
    Error::new(Code::FailedPrecondition, format!("{error}. {advice}"))
}

impl Server {
    /// Tracks the free space for the sweep, and keeps the reserve for leases up to date.
    pub(super) async fn watch_space(&self) {
        let track = async {
            loop {
                self.shared
                    .spare_bytes
                    .store(self.node.raft_node().spare_bytes().unwrap_or(u64::MAX), Relaxed);
                self.shared.env.sleep(CHECK_EVERY).await;
            }
        };
        futures::future::join(track, self.reserve_for_leases()).await;
    }

    async fn reserve_for_leases(&self) {
        let env = &self.shared.env;
        let mut counted_revision = None;
        let mut pause = CHECK_EVERY;
        loop {
            env.sleep(std::mem::replace(&mut pause, CHECK_EVERY)).await;
            let Ok((revision, size)) = self.read(Consistency::Stale, revision_and_size).await else {
                continue;
            };
            if self.shared.spare_bytes.load(Relaxed) >= 2 * size + COUNT_MARGIN_BYTES {
                self.node.raft_node().reserve_disk(0);
                counted_revision = None;
            } else if counted_revision != Some(revision) {
                let began = env.now();
                if let Ok(bytes) = self.read(Consistency::Stale, View::cost_of_revoking_all).await {
                    self.node.raft_node().reserve_disk(bytes);
                    counted_revision = Some(revision);
                }
                pause = pause.max(PAUSE_FACTOR * env.now().since(began));
            }
        }
    }
}

fn revision_and_size(view: &View) -> Result<(i64, u64), openraft_node::StateError> {
    Ok((view.head().revision, view.bytes_in_use().max(view.head().used_bytes)))
}
