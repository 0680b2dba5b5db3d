//! A recovery keeps the requirement of the token, also if it cuts off the entry that states it.

use openraft_adapters::{Entry, EntryPayload, EntryRange, StorageError, flushed};
use openraft_engine::{ClusterVersion, LogId};

use crate::offline::any_types::Store;
use crate::parts::GROUP;

/// Whether the last membership of the group 0 requires the token.
pub(super) async fn is_required(store: &Store) -> Result<bool, StorageError> {
    Ok(store.membership(GROUP).await?.membership.requires_token())
}

/// Makes the cluster that was just founded in `store` require the token, unless it does. The last entry is of a
/// term that only this store has, so another one may follow it.
pub(super) async fn require(store: &Store) -> Result<(), StorageError> {
    let (log, stated) = (store.log(GROUP), store.membership(GROUP).await?.membership);
    let Some(last) = log.log_state().await?.last_log_id.filter(|_| !stated.requires_token()) else {
        return Ok(());
    };
    let version = stated.version().max(ClusterVersion::TOKEN);
    let membership = stated.with_version(version).with_token_required(true);
    let log_id = LogId { index: last.index + 1, ..last };
    let entry = Entry::new(log_id, EntryPayload::Membership(Box::new(membership)));
    flushed(|io| log.append(EntryRange::from_entries(vec![entry]), io)).await
}
