//! Tracks whether the current request arrived at the address that the other nodes use.

use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    static REACHES_PEERS: bool;
}

/// A request's future that remembers at which address the request arrived.
pub(crate) type AtAddress<F> = TaskLocalFuture<bool, F>;

/// Makes [`may_name_peers`] return `for_peers` while `request` runs.
pub(crate) fn at_address<F: Future>(for_peers: bool, request: F) -> AtAddress<F> {
    REACHES_PEERS.scope(for_peers, request)
}

/// Whether the client of the current request may be redirected to another node's address. Returns true outside a
/// request.
pub(crate) fn may_name_peers() -> bool {
    REACHES_PEERS.try_with(|reaches| *reaches).unwrap_or(true)
}
