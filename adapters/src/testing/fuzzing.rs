//! Decoders as plain functions on bytes, for property tests and fuzzing. Not for applications.
//!
//! Packages that read bytes from disks or other nodes list their decoders in a module with this name, each
//! with a comment on its limits. `openraft-hostile` tests them all and defines what they must guarantee. See
//! also `docs/internals/testing.md`.

use bytes::Bytes;
use openraft_engine::{BasicNode, ClusterVersion, LogId, Membership, RaftEntry, StoreId};

use crate::memory::restore_app;
use crate::{ClientSession, ClientSessions, Entry, EntryBatch, EntryPayload, EntryRange, codec};

/// A decoder, and what it must guarantee in addition to never panicking.
#[derive(Clone, Copy, Debug)]
pub struct Decoder {
    /// Its name, which is also the name of its fuzz target.
    pub name: &'static str,
    /// Decodes the whole input, and encodes the result again like the encoder.
    ///
    /// # Errors
    /// Why the input is refused.
    pub decode: fn(&[u8]) -> Result<Vec<u8>, String>,
    /// Valid inputs, exactly as the encoder writes them.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Whether a checksum detects every changed bit.
    pub guarded: bool,
    /// What the decoder must do with a truncated input.
    pub cut: Cut,
    /// How much memory the decoder may use for any input, even a short one, in bytes.
    pub memory_base: u64,
    /// How much memory the decoder may use in addition for each byte of the input, in bytes.
    pub memory_per_byte: u64,
}

/// How a decoder may treat a prefix of a valid input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// It is always refused.
    Refused,
    /// It refuses the input. Or, if the input was cut between two parts, it returns exactly the parts that
    /// are there.
    Whole,
    /// Any result is allowed, because the input is a text that people write.
    Anything,
}

/// How much memory serde reserves at most for a collection because of the length that the input claims,
/// before any element was read. A collection inside it may take the same again.
pub const SERDE_BASE_BYTES: u64 = 2 * 1024 * 1024 + 64 * 1024;

crate::declare_raft_types!(
    /// The types with which decoders run that are generic over the application: a proposal with fields of
    /// several kinds.
    pub Types: D = (String, Vec<u8>, Option<u64>)
);

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        // Reads runs of entries, on the wire and on disk.
        // Limits: the stated lengths; known flags; consecutive indexes below the maximum.
        name: "entries",
        decode: entries,
        seeds: entries_seeds,
        guarded: false,
        cut: Cut::Whole,
        memory_base: SERDE_BASE_BYTES,
        // The smallest entry has about ten bytes in the input. In memory it has about two hundred, and twice
        // that while a vector grows.
        memory_per_byte: 100,
    },
    Decoder {
        // Reads snapshots of the in-memory state machine.
        // Limits: none beyond the memory bound below.
        name: "memory_snapshot",
        decode: |input| restore_app::<Vec<(String, u64)>>(input).map(|app| codec::encode_value(&app)),
        seeds: || {
            let app = |keys: u64| {
                (0..keys).map(|key| (format!("key {key}"), key << (key % 64))).collect::<Vec<_>>()
            };
            [0, 1, 200].map(|keys| codec::encode_value(&app(keys))).to_vec()
        },
        guarded: false,
        cut: Cut::Refused,
        memory_base: SERDE_BASE_BYTES,
        memory_per_byte: 100,
    },
    Decoder {
        // Reads the client sessions in a snapshot.
        // Limits: 64 MiB; no duplicate session.
        name: "client_sessions",
        decode: client_sessions,
        seeds: client_sessions_seeds,
        guarded: false,
        cut: Cut::Refused,
        memory_base: SERDE_BASE_BYTES,
        memory_per_byte: 100,
    },
];

fn client_sessions(mut input: &[u8]) -> Result<Vec<u8>, String> {
    let mut sessions = ClientSessions::<Types>::new();
    sessions.read(ClusterVersion::SESSIONS, &mut input).map_err(|error| error.to_string())?;
    match input {
        [] => Ok(sessions.encode(ClusterVersion::SESSIONS)),
        _ => Err("bytes are left over".to_owned()),
    }
}

fn client_sessions_seeds() -> Vec<Vec<u8>> {
    [0, 1, 130].map(encoded_sessions).to_vec()
}

/// The encoded sessions of `clients` clients, each of which has written once.
fn encoded_sessions(clients: u64) -> Vec<u8> {
    let mut sessions = ClientSessions::<Types>::new();
    for (client, index) in (1..=clients).zip((0..).step_by(2)) {
        let client_id = u128::from(client) << (client % 90);
        let opened = Entry::new(LogId::new(1, 1, index), EntryPayload::Blank)
            .in_session(ClientSession { client_id, sequence: 0 });
        let write = EntryPayload::Normal((String::new(), Vec::new(), None));
        let written = Entry::new(LogId::new(1, 1, index + 1), write)
            .in_session(ClientSession { client_id, sequence: client });
        for entry in [opened, written] {
            let _ = sessions.apply(&entry, |_| ());
        }
    }
    sessions.encode(ClusterVersion::SESSIONS)
}

/// Consecutive entries, as they are stored and sent.
fn entries(input: &[u8]) -> Result<Vec<u8>, String> {
    let heads = codec::entry_heads::<Types>(input).filter(Result::is_ok).count();
    let batch =
        EntryBatch::<Types>::decode(Bytes::copy_from_slice(input)).map_err(|error| error.to_string())?;
    let run = EntryRange::from_batch(batch.clone());
    // Every receiver calls these functions first.
    let Some((first, end)) = run.first_index().zip(run.end_index()) else {
        return Err("no entry".to_owned());
    };
    assert_eq!(end - first, run.len() as u64, "indexes without a gap");
    assert_eq!(run.slice(first..end).weight(), run.weight());
    assert_eq!(heads, run.len(), "whoever decodes an entry can decode its head");
    let again = codec::encode_entries(batch.entries(), 0).0;
    for (head, entry) in codec::entry_heads::<Types>(&again).zip(batch.entries()) {
        let head = head.expect("it was encoded just now");
        assert_eq!(
            (head.log_id(), head.size(), head.membership()),
            (entry.log_id, entry.size(), entry.membership())
        );
    }
    Ok(again)
}

fn encoded_run(first: u64, payloads: Vec<EntryPayload<Types>>) -> Vec<u8> {
    let entries =
        (first..).zip(payloads).map(|(index, payload)| Entry::new(LogId::new(3, 2, index), payload));
    EntryRange::from_entries(entries.collect()).encoded().concat()
}

fn proposal(text: &str, bytes: usize, number: Option<u64>) -> EntryPayload<Types> {
    EntryPayload::Normal((text.to_owned(), vec![7; bytes], number))
}

fn entries_seeds() -> Vec<Vec<u8>> {
    let nodes =
        (1..=3u64).map(|id| (id, StoreId(u128::from(id) << 100), BasicNode::new(format!("node-{id}:7000"))));
    let membership = EntryPayload::Membership(Box::new(Membership::new_initial(nodes)));
    let mut session = Entry::<Types>::new(LogId::new(1, 1, 9), proposal("in a session", 3, None));
    session.session = Some(Box::new(ClientSession { client_id: u128::MAX, sequence: 300 }));
    vec![
        encoded_run(0, vec![EntryPayload::Blank]),
        encoded_run(0, vec![membership]),
        encoded_run(17, vec![proposal("a", 0, None), EntryPayload::Blank, proposal("", 300, Some(u64::MAX))]),
        encoded_run(u64::MAX - 2, vec![EntryPayload::Blank, proposal("near the last index", 2, Some(0))]),
        codec::encode_entries(&[session], 0).0,
    ]
}
