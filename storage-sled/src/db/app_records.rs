//! Small named values that the application stores in the database. Error messages call them notes.

use openraft_adapters::StorageError;

use super::format;
use super::queue::Pending;
use super::shared::SharedStore;

pub(crate) fn read(shared: &SharedStore, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
    let key = format::app(name);
    let failed = |cause: String| shared.read_failed(format_args!("the note {name:?}"), cause);
    let Some(sealed) = shared.db().get(&key).map_err(|e| failed(e.to_string()))? else { return Ok(None) };
    let value = format::unseal(&key, &sealed).map_err(|e| failed(e.to_string()))?;
    Ok(Some(value.to_vec()))
}

/// Queues the record for writing, unless it is too large.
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
