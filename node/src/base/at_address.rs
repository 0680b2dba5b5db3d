//! Whether the present request came at the address that the other nodes use.

use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    static REACHES_PEERS: bool;
}

/// The future of a request, which knows at which address it came.
pub(crate) type AtAddress<F> = TaskLocalFuture<bool, F>;

/// Lets [`may_name_peers`] say `for_peers` while `request` runs.
pub(crate) fn at_address<F: Future>(for_peers: bool, request: F) -> AtAddress<F> {
    REACHES_PEERS.scope(for_peers, request)
}

/// Whether the client of the present request may be sent to the address of another node. True outside of
/// requests.
pub(crate) fn may_name_peers() -> bool {
    REACHES_PEERS.try_with(|reaches| *reaches).unwrap_or(true)
}
