//! Draws the ids of stores, clusters and processes.

use std::io;
use std::path::Path;

use super::error::OpenError;

/// A random number that names a store or a cluster.
pub(crate) fn draw_id(dir: &Path) -> Result<u128, OpenError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|e| OpenError::io(dir, "drawing an id", io::Error::other(e)))?;
    Ok(u128::from_le_bytes(bytes))
}
