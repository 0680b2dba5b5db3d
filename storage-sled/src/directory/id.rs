//! Generates the random ids of stores, clusters and processes.

use std::path::Path;

use openraft_adapters::system::random;

use super::error::OpenError;

/// A random number that names a store or a cluster.
pub(crate) fn generate_id(dir: &Path) -> Result<u128, OpenError> {
    random().map(u128::from_le_bytes).map_err(|e| OpenError::io(dir, "generating a random id", e))
}
