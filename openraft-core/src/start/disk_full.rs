//! Starting a node whose disk has no free space for what its state must write first.

use std::time::Duration;

use openraft_adapters::{RaftTypeConfig, StorageError};
use openraft_engine::Backoff;

use super::restore::Ask;
use crate::{FOR_ROOM, StartError};

/// The backoff between attempts.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

/// Reports that an attempt has failed with `cause`, and that the start is waiting for free space.
///
/// # Errors
/// [`StartError::NoRoomYet`] with [`Ask::Once`], where the caller does the retrying.
pub(super) fn report<C: RaftTypeConfig>(
    group: Option<u64>,
    ask: &Ask,
    cause: &StorageError,
) -> Result<(), StartError<C>> {
    let Ask::UntilOneSends(waiting) = ask else {
        return Err(StartError::NoRoomYet { cause: cause.to_string() });
    };
    tracing::error!(error = %cause, group, "the disk is full; startup is waiting for free space");
    if let Some(waiting) = waiting {
        waiting.send_replace(format!("{FOR_ROOM} ({cause})"));
    }
    Ok(())
}
