//! The notes that an application leaves in the database.

use openraft_adapters::StorageError;

use super::format;
use super::queue::Pending;
use super::shared::SharedStore;

pub(crate) fn read(shared: &SharedStore, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
    let key = format::app(name);
    let failed = |cause: String| shared.read_failed(format_args!("the note {name:?}"), cause);
    let value = shared.db().get(&key).map_err(|e| failed(e.to_string()))?;
    value.map(|v| format::unseal(&key, &v).map(<[u8]>::to_vec)).transpose().map_err(|e| failed(e.to_string()))
}

/// Submits a note, unless it is too large.
pub(crate) fn submit(shared: &SharedStore, name: &str, value: &[u8]) -> Result<Pending, StorageError> {
    let limit = shared.limits.part_bytes;
    if name.len() > 1024 || value.len() > limit {
        return Err(StorageError::message(
            format!("writing the note {name:?}"),
            format!("it is {} bytes long; the limit is {limit} bytes, and 1024 for its name", value.len()),
        ));
    }
    let key = format::app(name);
    let value = format::seal(&key, &[value]);
    Ok(shared.queue.submit_keys(vec![(key, Some(value))]))
}
