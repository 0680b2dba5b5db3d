//! Checks that every kind of value, with its key, and the marker are still the same as in release 0.1.0
//! (format 3), byte for byte.

use std::fmt::{self, Debug};
use std::path::Path;
use std::time::Duration;

use openraft_adapters::engine::{
    BasicNode, ClusterId, LogId, Membership, Replica, SavedVote, SnapshotMeta, StoreId, StoredMembership,
    Vote,
};
use openraft_adapters::{Entry, EntryPayload, EntryRange, Identity};
use openraft_hostile::{Golden, check_golden};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::db::format::{self, SEAL_BYTES};
use crate::directory::marker::{self, Marker, Stage};
use crate::legacy::logs::Head;
use crate::legacy::record;
use crate::snapshot::file::Manifest;

openraft_adapters::declare_raft_types!(T: D = String);

const ABOUT: &str = "What release 0.1.0 stored in sled: format 3.
Never changed: hostile/src/golden.rs says why.
The key, then of its value: version, checksum, body. Proposals are strings, node ids are u64, nodes are addresses.";

const GROUP: u64 = 1;

/// An example of `value`, stored under `key`.
fn sealed<V: PartialEq + Debug + 'static>(
    name: &str,
    key: Vec<u8>,
    value: V,
    encode: impl Fn(&V) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> Result<V, String> + 'static,
) -> Golden {
    let places = [key.len(), key.len() + 1, key.len() + SEAL_BYTES];
    let encode = |value: &V| [&key[..], &format::seal(&key, &[&encode(value)])].concat();
    let of_key = key.clone();
    let decode = move |bytes: &[u8]| {
        let value = bytes.strip_prefix(&of_key[..]).ok_or("the key is another")?;
        decode(format::unseal(&of_key, value).map_err(|damage| damage.to_string())?)
    };
    Golden::new(name, value, encode, decode).cut_at(&places)
}

fn value<V>(name: &str, key: Vec<u8>, value: V) -> Golden
where
    V: Serialize + DeserializeOwned + PartialEq + Debug + 'static,
{
    let decode = |body: &[u8]| format::decode(body).map_err(|damage| damage.to_string());
    sealed(name, key, value, |value| format::encode(value), decode)
}

fn bytes(name: &str, key: Vec<u8>, content: &[u8]) -> Golden {
    sealed(name, key, content.to_vec(), Clone::clone, |body| Ok(body.to_vec()))
}

/// A range of entries. Two of them are equal if their debug output is, which contains everything.
struct Run(EntryRange<T>);

impl Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter()).finish()
    }
}

impl PartialEq for Run {
    fn eq(&self, other: &Self) -> bool {
        format!("{self:?}") == format!("{other:?}")
    }
}

/// An example of a record that is divided into two values: both of them, each after its key.
fn record() -> Golden {
    const PART: usize = 32;
    /// The key: a byte for the kind, then group, first index and part.
    const VALUE_AT: usize = 1 + 3 * 8;
    /// The value: version and checksum, then the numbers of entries, of parts and of this part.
    const BODY_AT: usize = VALUE_AT + SEAL_BYTES + 3 * 4;
    let entry = |index, payload| Entry::new(LogId::new(7, 1, index), payload);
    let entries = vec![entry(300, EntryPayload::Blank), entry(301, EntryPayload::Normal("x".repeat(30)))];
    let encode = |Run(run): &Run| {
        let bytes = run.encoded().concat();
        let parts = record::encode(GROUP, 300, 2, &bytes, PART);
        parts.flat_map(|(key, value)| [key, value].concat()).collect()
    };
    let decode = |bytes: &[u8]| {
        let parts: Vec<&[u8]> = bytes.chunks(BODY_AT + PART).collect();
        let get = |key: &[u8]| Ok(parts.iter().find_map(|part| part.strip_prefix(key)));
        let record = record::assemble(GROUP, 300, get).and_then(record::Record::decode);
        record.map(Run).map_err(|error| error.to_string())
    };
    let places =
        [0, BODY_AT + PART].map(|at| [at, at + VALUE_AT, at + VALUE_AT + 1, at + VALUE_AT + SEAL_BYTES]);
    Golden::new("record in two parts", Run(EntryRange::from_entries(entries)), encode, decode)
        .cut_at(places.as_flattened())
}

#[test]
fn what_release_0_1_0_stored_is_read_and_stored_again_as_it_was() {
    let replica = |node_id: u64| Replica { node_id, store_id: StoreId(0xabcd << 100) };
    let (id, purged) = (LogId::new(7, 1u64, 301), Some(LogId::new(6, 3, 299)));
    let cluster_id = Some(ClusterId(0xfeed << 100));
    let identity = Identity { replica: replica(1), cluster_name: "shop".to_owned(), cluster_id };
    let vote = SavedVote { vote: Vote::new_committed(7, 1), promise_cap: Duration::from_millis(1500) };
    let head = Head::<T> { vote, purged, last: Some(id), committed: Some(id), log_bytes: 5_000 };
    let node = |id: u64| (id, replica(id).store_id, BasicNode::new(format!("10.0.0.{id}:7000")));
    let members = Membership::new_initial((1..4).map(node));
    let membership = StoredMembership::new(LogId::new(0, 0, 0), members.clone());
    let meta = SnapshotMeta { last_log_id: purged, membership, snapshot_id: "T6-N3-299".to_owned() };
    let manifest = sealed(
        "snapshot manifest",
        format::snapshot_manifest(GROUP, 5, 0),
        (meta, 1 << 33, 1 << 16),
        |(meta, len, chunk_bytes)| {
            format::encode(&Manifest::<T> { meta: meta.clone(), len: *len, chunk_bytes: *chunk_bytes })
        },
        |body| {
            let manifest = Manifest::<T>::decode(body).map_err(|damage| damage.to_string())?;
            Ok((manifest.meta, manifest.len, manifest.chunk_bytes))
        },
    );
    let values = [
        value("identity", format::IDENTITY.to_vec(), identity),
        value("peer", format::peer(&300u64), replica(300)),
        bytes("note of the application", format::app("a name"), b"a note"),
        value("head", format::head(GROUP), head),
        value("first entry of a leader", format::leader_start(GROUP, 301), id),
        value("membership", format::membership(GROUP, 0, 0), (LogId::new(0, 0u64, 0), members)),
        record(),
        value("current snapshot", format::snapshot_current(GROUP), 5u64),
        manifest,
        bytes("snapshot chunk", format::snapshot_chunk(GROUP, 5, 2), b"some content"),
    ];
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/format-3.txt");
    check_golden(&path, ABOUT, &values);
}

#[test]
fn the_marker_of_release_0_1_0_is_read_and_written_as_it_was() {
    let text = "This directory is the store of one Raft node. Do not edit or copy it while the node runs.\n\
                format: 3\nstate: complete\nnode: 7\ncluster: \"a: b\\n\"\nstore: 0000000000000000000000000000abcd\n\
                segment-size: 8388608\nchecksum: 9d06f055\n";
    let marker = Marker {
        format: marker::FIRST_FORMAT,
        stage: Stage::Complete,
        node: "7".to_owned(),
        cluster: format!("{:?}", "a: b\n"),
        store: StoreId(0xabcd).to_string(),
        segment_size: 8 << 20,
    };
    assert_eq!(marker.text(), text);
    assert_eq!(Marker::parse(text), Ok(marker));
}
