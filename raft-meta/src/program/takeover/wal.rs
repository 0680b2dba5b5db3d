//! Reads the log that `etcdutl snapshot restore` writes, and recognizes one to which etcd has added anything.
//!
//! A log is a series of frames: a length in eight bytes, a record, and padding. A restore writes a checksum
//! record, the member's id, an empty snapshot, one entry of term 1 for each member, a state that commits
//! them, and a snapshot at the last of them.

use prost::Message;
use serde::{Deserialize, Serialize};

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
/// The type of an entry that changes the members.
const CHANGE: u64 = 1;

/// A member, as etcd writes it in JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EtcdMember {
    pub(super) id: u64,
    #[serde(default)]
    pub(super) name: String,
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: Vec<String>,
}

/// The cluster that a restore has described.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RestoredLog {
    /// The id of the member that the directory is for.
    pub(super) own_id: u64,
    /// All members including this one, sorted by id.
    pub(super) members: Vec<EtcdMember>,
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// Decodes either the metadata (the member's id comes first) or a snapshot (index, term).
#[derive(Clone, PartialEq, Message)]
struct Pair {
    #[prost(uint64, tag = "1")]
    first: u64,
    #[prost(uint64, tag = "2")]
    second: u64,
}

/// Decodes an entry (type, term, index), a membership change (id, type, node) or a state (term, vote, commit
/// index).
#[derive(Clone, PartialEq, Message)]
struct Triple {
    #[prost(uint64, tag = "1")]
    first: u64,
    #[prost(uint64, tag = "2")]
    second: u64,
    #[prost(uint64, tag = "3")]
    third: u64,
    #[prost(bytes = "vec", tag = "4")]
    content: Vec<u8>,
}

/// `None` unless `log` has exactly what a restore writes, followed by zeros.
pub(super) fn read(log: &[u8]) -> Option<RestoredLog> {
    let records = records(log)?;
    let [checksum, metadata, _, entries @ .., state, snapshot] = &records[..] else { return None };
    let kinds = [checksum, metadata, &records[2], state, snapshot].map(|record| record.kind);
    let mut members = entries
        .iter()
        .zip(1..)
        .map(|(record, index)| added_member(record, index))
        .collect::<Option<Vec<_>>>()?;
    let count = entries.len() as u64;
    members.sort_by_key(|member| member.id);
    let own_id = Pair::decode(&metadata.data[..]).ok()?.first;
    let state = Triple::decode(&state.data[..]).ok()?;
    let is_restored = kinds == [CHECKSUM, METADATA, SNAPSHOT, STATE, SNAPSHOT]
        && (state.first, state.third) == (1, count)
        && Pair::decode(&snapshot.data[..]).ok()? == Pair { first: count, second: 1 }
        && members.iter().any(|member| member.id == own_id);
    is_restored.then_some(RestoredLog { own_id, members })
}

/// The member that `record` adds, if it is a membership change of term 1 at `index`.
fn added_member(record: &Record, index: u64) -> Option<EtcdMember> {
    let entry = Triple::decode(&record.data[..]).ok()?;
    if (record.kind, entry.first, entry.second, entry.third) != (ENTRY, CHANGE, 1, index) {
        return None;
    }
    let change = Triple::decode(&entry.content[..]).ok()?;
    serde_json::from_slice(&change.content).ok()
}

fn records(mut log: &[u8]) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    let mut checksum = 0;
    while let header @ 1.. = u64::from_le_bytes(*log.first_chunk()?) {
        // The top byte holds the length of the padding, and the others the length of the record.
        let length = usize::try_from(header << 8 >> 8).ok()?;
        let padding = (header >> 56) as usize & 7;
        let record = Record::decode(log.get(8..8 + length)?).ok()?;
        log = log.get(8 + length + padding..)?;
        checksum = crc32c(checksum, &record.data);
        if record.checksum != checksum {
            return None;
        }
        records.push(record);
    }
    log.iter().all(|byte| *byte == 0).then_some(records)
}

/// Continues a CRC-32C, bit by bit. That is fast enough, because the log has only a few hundred bytes per
/// member.
fn crc32c(before: u32, bytes: &[u8]) -> u32 {
    let mut sum = !before;
    for byte in bytes {
        sum ^= u32::from(*byte);
        for _ in 0..8 {
            sum = (sum >> 1) ^ (0x82f6_3b78 * (sum & 1));
        }
    }
    !sum
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/golden/make-restored.sh` has made these with etcd 3.5.30.
    const RESTORED: &[u8] = include_bytes!("../../../tests/golden/restored.wal");
    const RUN: &[u8] = include_bytes!("../../../tests/golden/restored-and-run.wal");
    const BOOTSTRAPPED: &[u8] = include_bytes!("../../../tests/golden/bootstrapped.wal");

    #[test]
    fn only_the_log_of_a_restore_is_taken() {
        let RestoredLog { own_id, members } = read(RESTORED).unwrap();
        let found: Vec<_> =
            members.iter().map(|it| (&*it.name, &*it.peer_urls[0], it.id == own_id)).collect();
        assert_eq!(found, [("b", "http://127.0.0.1:2382", false), ("a", "http://127.0.0.1:2380", true)]);
        assert_eq!([read(RUN), read(BOOTSTRAPPED), read(&[]), read(&[0; 64])], [None, None, None, None]);
    }

    #[test]
    fn a_cut_or_changed_log_is_refused_or_means_the_same() {
        let (whole, used) = (read(RESTORED), RESTORED.iter().rposition(|byte| *byte != 0).unwrap());
        for bit in 0..8 * RESTORED.len() {
            let mut changed = RESTORED.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!([&None, &whole].contains(&&read(&changed)), "bit {bit}");
            assert!(bit / 8 < used + 8 || read(&changed).is_none(), "bit {bit}");
        }
        assert!((0..=used).all(|length| read(&RESTORED[..length]).is_none()));
    }
}
