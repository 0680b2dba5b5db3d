//! A new cluster's first clients: when they are let in, and what waits for them.
//!
//! | what waits | until |
//! |---|---|
//! | Serving, after a takeover | The program [admits](Shared::admit_clients) clients |
//! | The countdown of all leases | The member serves |
//! | The countdown of restored leases | A client has written or renewed, but at most for [`RESTORED_LEASES_HELD_FOR`] |
//! | The first write, after an import | The program has moved etcd's files aside |

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft_node::Consistency;

use super::{Server, Shared};
use crate::api::Error;

/// Long enough to add the other members and start the clients.
const RESTORED_LEASES_HELD_FOR: Duration = Duration::from_mins(5);

impl Shared {
    /// Keeps the member from reporting that it serves. Call this before [`Server::run`].
    pub(crate) fn hold_clients(&self) {
        self.change(|state| state.admits_clients = false);
    }

    pub(crate) fn admit_clients(&self) {
        self.change(|state| state.admits_clients = true);
    }

    /// Makes the writes of this member's clients wait for [`admit_writes`](Self::admit_writes).
    pub(crate) fn hold_writes(&self) {
        self.holds_writes.store(true, Ordering::SeqCst);
    }

    pub(crate) fn admit_writes(&self) {
        self.change(|_| self.holds_writes.store(false, Ordering::SeqCst));
    }

    /// Completes when a client wants to write through this member, or may have written through another.
    pub(crate) async fn until_first_write(&self) {
        self.until(|state| state.has_first_write).await;
    }
}

impl Server {
    /// Call this before proposing a client's write.
    pub(super) async fn until_writes_are_admitted(&self) -> Result<(), Error> {
        if self.shared.holds_writes.load(Ordering::SeqCst) {
            Box::pin(self.announce_first_write()).await?;
        }
        Ok(())
    }

    async fn announce_first_write(&self) -> Result<(), Error> {
        // A client that still has etcd's token must not close the way back.
        self.read_as_caller(Consistency::Linearizable, |_, _| Ok(())).await.map_err(not_written)?;
        let shared = &self.shared;
        shared.change(|state| state.has_first_write = true);
        shared.until(|_| !shared.holds_writes.load(Ordering::SeqCst)).await;
        Ok(())
    }

    /// Starts the countdown of the leases, once their holders have had a chance to renew them.
    pub(super) async fn start_countdown(&self) {
        let shared = &self.shared;
        // The first start after a recovery has replayed the commands of the old cluster's clients.
        shared.state().has_active_client = false;
        shared.until(|state| state.has_caught_up).await;
        if self.has_only_restored_leases() {
            tracing::info!(
                at_most = ?RESTORED_LEASES_HELD_FOR,
                "the restored leases do not run down until a client writes or renews"
            );
            let first_client = shared.until(|state| state.has_active_client);
            _ = shared.env.timeout(RESTORED_LEASES_HELD_FOR, first_client).await;
        }
        shared.state().deadlines.release(shared.env.now());
    }

    /// Whether there are leases, and none was granted or renewed since the last import, restore or recovery.
    fn has_only_restored_leases(&self) -> bool {
        let Some(cut) = self.node.history_cuts().pop() else { return false };
        self.shared.state().deadlines.last_renewal().is_some_and(|index| index < cut.resumed_at)
    }
}

/// For a write, `request timed out` would mean that it may have taken effect.
fn not_written(error: Error) -> Error {
    if error.message == Error::TIMED_OUT.message { Error::NO_LEADER.because(error) } else { error }
}
