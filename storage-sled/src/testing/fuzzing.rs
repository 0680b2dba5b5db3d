//! The decoders of this crate as plain functions, for property tests and fuzzing. See
//! `openraft_adapters::fuzzing`.

use std::convert::Infallible;
use std::io;

use openraft_adapters::engine::{
    BasicNode, ClusterId, LogId, Membership, Replica, SnapshotMeta, StoreId, StoredMembership, Vote,
};
use openraft_adapters::fuzzing::{Cut, Decoder, SERDE_BASE_BYTES, Types};
use openraft_adapters::{
    Entry, EntryPayload, EntryRange, GroupRecord, GroupStage, Identity, LogIdOf, MembershipOf, ReplicaOf,
    SnapshotMetaOf, codec,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::db::format;
use crate::db::tally::Tally;
use crate::directory::marker::{self, Marker, NextIdentity, Stage};
use crate::legacy::logs::Head;
use crate::legacy::record::{self, RecordError};
use crate::snapshot;
use crate::snapshot::file::{Encoder, Manifest};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[SEALED, VALUES, RECORDS, PARTS, SNAPSHOT, MARKER, MARKER_LINES];

/// The group, and the index or number, in all keys of these tests.
const GROUP: u64 = 3;
const PLACE: u64 = 10;
/// The size of a part in these tests.
const PART_BYTES: usize = 64;

const SEALED: Decoder = Decoder {
    // Reads every value in sled.
    // Limits: CRC-32; a known version.
    name: "sealed",
    decode: |input| {
        let key = format::head(GROUP);
        let body = format::unseal(&key, input).map_err(|damage| damage.to_string())?;
        Ok(format::seal(&key, &[body]))
    },
    seeds: || {
        let key = format::head(GROUP);
        vec![format::seal(&key, &[]), format::seal(&key, &[b"a", b"body"]), format::seal(&key, &[&[0; 300]])]
    },
    guarded: true,
    cut: Cut::Refused,
    memory_base: 1024,
    memory_per_byte: 2,
};

const VALUES: Decoder = Decoder {
    // Reads log heads, log ids, identities, and recorded peers and groups.
    // Limits: none beyond the memory bound below.
    name: "values",
    decode: value,
    seeds: value_seeds,
    guarded: false,
    cut: Cut::Refused,
    memory_base: 64 * 1024,
    memory_per_byte: 20,
};

/// Decodes a small value, without version and checksum. The first byte of the input says which kind of value
/// it is.
fn value(input: &[u8]) -> Result<Vec<u8>, String> {
    fn sealed<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<Vec<u8>, String> {
        let key = format::snapshot_current(GROUP);
        let value = format::seal(&key, &[body]);
        format::unseal_value::<T>(&key, &value)
            .map(|value| format::encode(&value))
            .map_err(|damage| damage.to_string())
    }
    let (&which, body) = input.split_first().ok_or("no value")?;
    let again = match which {
        0 => sealed::<Head<Types>>(body),
        1 => sealed::<LogIdOf<Types>>(body),
        2 => sealed::<Identity<u64>>(body),
        3 => sealed::<ReplicaOf<Types>>(body),
        4 => sealed::<u64>(body),
        5 => sealed::<GroupRecord<BasicNode>>(body),
        6 => sealed::<Tally>(body),
        _ => Err("no such value".to_owned()),
    };
    again.map(|again| [&[which], &again[..]].concat())
}

fn value_seeds() -> Vec<Vec<u8>> {
    let id = LogId::new(9, 2, 1 << 40);
    let replica = Replica { node_id: 2u64, store_id: StoreId(u128::MAX) };
    let head = Head::<Types> {
        vote: Vote::new(9, 2).into(),
        purged: Some(LogId::new(1, 1, 5)),
        last: Some(id),
        committed: None,
        log_bytes: u64::MAX,
    };
    let identity =
        Identity { replica, cluster_name: "shop".to_owned(), cluster_id: Some(ClusterId(1 << 99)) };
    let members = vec![BasicNode::new("10.0.0.1:7000")];
    let stage = GroupStage::Joined { members, promote: true };
    let group = GroupRecord { store_id: StoreId(5), group_id: Some(ClusterId(1 << 99)), stage };
    let values = [
        format::encode(&Head::<Types>::default()),
        format::encode(&head),
        format::encode(&id),
        format::encode(&identity),
        format::encode(&replica),
        format::encode(&u64::MAX),
        format::encode(&group),
        format::encode(&Tally::default()),
    ];
    [0u8, 0, 1, 2, 3, 4, 5, 6]
        .iter()
        .zip(values)
        .map(|(which, value)| [&[*which], &value[..]].concat())
        .collect()
}

const RECORDS: Decoder = Decoder {
    // Reads entry records in sled.
    // Limits: part numbers and counts; the stated entries.
    name: "records",
    decode: |input| {
        let parts: Vec<Vec<u8>> = codec::decode_value(input)?;
        let record = record::assemble(GROUP, PLACE, |key| {
            let part = format::number(key, 2).and_then(|part| parts.get(usize::try_from(part).ok()?));
            Ok(part.map(|part| format::seal(key, &[part])))
        });
        let again = record.and_then(again).map_err(|error| error.to_string())?;
        // The first part states how many there are. Further parts of the input are never read.
        Ok(codec::encode_value(&again))
    },
    seeds: || {
        let run = |bytes: &[usize]| {
            let entries = (PLACE..).zip(bytes).map(|(index, bytes)| {
                let data = ("record".to_owned(), vec![index as u8; *bytes], None);
                Entry::<Types>::new(LogId::new(4, 1, index), EntryPayload::Normal(data))
            });
            EntryRange::from_entries(entries.collect()).encoded().concat()
        };
        let record = |bytes: &[usize]| codec::encode_value(&bodies(bytes.len() as u32, &run(bytes)));
        vec![record(&[0]), record(&[3, 0, 5]), record(&[1000])]
    },
    guarded: false,
    cut: Cut::Refused,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 150,
};

/// Encodes a record again, after decoding its entries.
fn again(record: record::Record) -> Result<Vec<Vec<u8>>, RecordError> {
    let bytes = record.bytes.clone();
    let first = record.first;
    let end = record.end();
    let count = record.count;
    let entries = record.decode::<Types>()?;
    assert_eq!((entries.first_index(), entries.end_index()), (Some(first), Some(end)));
    Ok(bodies(u32::try_from(count).expect("it was read as one"), &bytes))
}

fn bodies(count: u32, bytes: &[u8]) -> Vec<Vec<u8>> {
    let parts = record::encode(GROUP, PLACE, count, bytes, PART_BYTES);
    parts.map(|(_, value)| value[format::SEAL_BYTES..].to_vec()).collect()
}

const PARTS: Decoder = Decoder {
    // Reads memberships and snapshot manifests in sled.
    // Limits: no missing part; chunks have a size.
    name: "parts",
    decode: |input| {
        let (manifest, parts): (bool, Vec<(u64, Vec<u8>)>) = codec::decode_value(input)?;
        let items = parts.iter().map(|(part, body)| {
            let key = part_key(manifest, *part);
            let value = format::seal(&key, &[body]);
            Ok::<_, Infallible>((key, value))
        });
        let bytes = match format::unseal_parts(items) {
            Ok(joined) => joined.map_err(|damage| damage.to_string())?,
        };
        let again = if manifest {
            Manifest::<Types>::decode(&bytes).map(|manifest| format::encode(&manifest))
        } else {
            type Stated = (LogIdOf<Types>, MembershipOf<Types>);
            format::decode::<Stated>(&bytes).map(|stated| format::encode(&stated))
        };
        Ok(parts_of(manifest, &again.map_err(|damage| damage.to_string())?))
    },
    seeds: || {
        let node = |id: u64| (id, StoreId(u128::from(id)), BasicNode::new(format!("10.0.0.{id}:7000")));
        let membership = Membership::new_initial((1..4).map(node));
        let stated = (LogId::new(0, 0, 0), membership.clone());
        let meta = SnapshotMeta {
            last_log_id: Some(LogId::new(2, 1, 77)),
            membership: StoredMembership::new(LogId::new(0, 0, 0), membership),
            snapshot_id: "T2-N1-77".to_owned(),
        };
        let manifest = Manifest::<Types> { meta, len: 1 << 30, chunk_bytes: 1 << 16 };
        vec![parts_of(false, &format::encode(&stated)), parts_of(true, &format::encode(&manifest))]
    },
    guarded: false,
    cut: Cut::Refused,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 150,
};

fn part_key(manifest: bool, part: u64) -> Vec<u8> {
    if manifest {
        format::snapshot_manifest(GROUP, PLACE, part)
    } else {
        format::membership(GROUP, PLACE, part)
    }
}

/// Encodes the input for [`PARTS`]: whether it is the manifest of a snapshot or a membership, and its parts
/// with their numbers.
fn parts_of(manifest: bool, bytes: &[u8]) -> Vec<u8> {
    let parts = format::seal_parts(bytes, PART_BYTES, |part| part_key(manifest, part));
    let parts: Vec<(u64, Vec<u8>)> =
        (0..).zip(parts.map(|(_, value)| value[format::SEAL_BYTES..].to_vec())).collect();
    codec::encode_value(&(manifest, parts))
}

const SNAPSHOT: Decoder = Decoder {
    // Reads a snapshot file.
    // Limits: CRC-32 over each chunk and the manifest; the stated length.
    name: "snapshot",
    decode: |input| {
        let read = |bytes: &mut [u8], at: u64| {
            let found = usize::try_from(at).ok().and_then(|at| input.get(at..at.checked_add(bytes.len())?));
            bytes.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        };
        let manifest = snapshot::file::manifest::<Types>(input.len() as u64, &read)
            .map_err(|error| error.to_string())?;
        let content = snapshot::file::content(manifest.len, 0, manifest.len, &read);
        let content = content.map_err(|(chunk, error)| format!("chunk {chunk}: {error}"))?;
        Ok(snapshot(&content, manifest.meta))
    },
    seeds: || {
        let meta = |index| SnapshotMeta {
            last_log_id: Some(LogId::new(2, 1, index)),
            membership: StoredMembership::default(),
            snapshot_id: format!("T2-N1-{index}"),
        };
        vec![
            snapshot(&[], meta(0)),
            snapshot(&[7; 100], meta(77)),
            snapshot(&[9; (64 << 10) + 5], meta(1 << 40)),
        ]
    },
    guarded: true,
    cut: Cut::Refused,
    memory_base: SERDE_BASE_BYTES + (64 << 10),
    memory_per_byte: 20,
};

/// The file of a snapshot.
fn snapshot(content: &[u8], meta: SnapshotMetaOf<Types>) -> Vec<u8> {
    let mut encoder = Encoder::default();
    encoder.add(content);
    encoder.finish::<Types>(meta);
    encoder.into_bytes()
}

const MARKER: Decoder = Decoder {
    // Reads the file `openraft-store`.
    // Limits: the format; the checksum; no missing line.
    name: "marker",
    decode: |input| {
        let text = std::str::from_utf8(input).map_err(|error| error.to_string())?;
        let marker = Marker::parse(text).map_err(|error| format!("{error:?}"))?;
        Ok(marker.text().into_bytes())
    },
    seeds: || {
        let marker = |stage, cluster: &str| Marker {
            format: marker::FIRST_FORMAT,
            stage,
            node: "7".to_owned(),
            cluster: format!("{cluster:?}"),
            store: StoreId(1 << 77).to_string(),
            segment_size: 8 << 20,
        };
        let next = NextIdentity { store_id: StoreId(5), cluster_id: ClusterId(u128::MAX) };
        let markers = [
            marker(Stage::Creating, "shop"),
            marker(Stage::Complete, "a: b\n\"c\""),
            marker(Stage::Recovering(next), "shop"),
        ];
        markers.map(|marker| marker.text().into_bytes()).to_vec()
    },
    guarded: true,
    cut: Cut::Refused,
    memory_base: 4096,
    memory_per_byte: 8,
};

/// Like [`MARKER`], but this adds the right checksum to the input. Otherwise nearly all changed inputs would
/// be refused because of their checksum, and the rest of the decoder would not be tested.
const MARKER_LINES: Decoder = Decoder {
    // Reads the file `openraft-store`, with a correct checksum.
    // Limits: numbers within their range.
    name: "marker_lines",
    decode: |input| {
        let text = std::str::from_utf8(input).map_err(|error| error.to_string())?;
        (MARKER.decode)(marker::sealed(text).as_bytes())
    },
    guarded: false,
    // If the input is cut inside the last number, it is still valid.
    cut: Cut::Anything,
    ..MARKER
};
