//! Shows the store to `raft-meta usage` as its clients know it: by etcd's keys, with old versions apart from current ones.

use openraft_node::tables::{View as Tables, VisitedRow, scan_tables};
use openraft_node::{StateError, UsageScan, UsageStep};
use prost::Message;

use super::rows::{EVENTS_NAME, PLACE_BYTES, place_key};
use super::versions::Keyspace;

const CURRENT_VERSIONS: &str = "current versions";
/// What a compaction would free. This includes the records of deletions.
const OLD_VERSIONS: &str = "old versions";

/// The first field of a `KeyValue`. Decoding it does not copy the value.
#[derive(Message)]
struct KeyOfEvent {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

pub(super) fn scan_store(tables: &Tables, scan: &mut UsageScan) -> Result<UsageStep, StateError> {
    scan_tables(tables, scan, |scan, row| {
        if row.table == EVENTS_NAME {
            return count_event(tables, scan, row);
        }
        scan.count(&format!("internal: {}", row.table), &[], row.bytes);
        Ok(())
    })
}

fn count_event(tables: &Tables, scan: &mut UsageScan, row: &VisitedRow<'_>) -> Result<(), StateError> {
    let encoded = row.value.get(PLACE_BYTES..).ok_or_else(|| StateError::new("an event has no link"))?;
    let key = KeyOfEvent::decode(encoded)?.key;
    let last = Keyspace(tables).last(&key)?;
    let is_current = last.is_some_and(|last| last.is_live() && place_key(last.place()) == row.key);
    let table = if is_current { CURRENT_VERSIONS } else { OLD_VERSIONS };
    scan.count(table, &key, row.bytes);
    Ok(())
}
