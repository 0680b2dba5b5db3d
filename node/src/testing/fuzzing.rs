//! This crate's decoders as plain functions, for property tests and fuzzing: see
//! `openraft_adapters::fuzzing`.

use std::collections::BTreeMap;
use std::io::Write;

use openraft_adapters::fuzzing::{Cut, Decoder, SERDE_BASE_BYTES, Types};
use openraft_adapters::{RaftTypeConfig, codec};
use openraft_client::App;
use openraft_engine::{BasicNode, ClusterId, ClusterVersion, LogId, MembershipChange, NewNode, StoreId};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::base::message::{Address, LeaderRequest, Outcome, removal};
use crate::base::pipe::CHUNK_BYTES;
#[cfg(feature = "routes")]
use crate::http::admin::queries;
use crate::offline::backup::bundle::{self, Manifest, read};
use crate::offline::backup::format::{Head, first_lines, framed, last_line};
use crate::offline::backup::missing::{Completeness, MissingGroup};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    FORWARDED_REQUESTS,
    #[cfg(feature = "routes")]
    ADMIN_QUERIES,
    STATE,
    BACKUP,
];

const BACKUP: Decoder = Decoder {
    // Reads backup files.
    // Limits: 16 KiB for the header; the stated lengths; a checksum over everything.
    name: "backup",
    decode: backup,
    seeds: backup_seeds,
    guarded: true,
    cut: Cut::Refused,
    // It reads in pieces of this size.
    memory_base: 2 * CHUNK_BYTES as u64 + SERDE_BASE_BYTES,
    memory_per_byte: 10,
};

/// Decodes a whole backup, and encodes it again.
fn backup(input: &[u8]) -> Result<Vec<u8>, String> {
    let mut contents = BTreeMap::<u64, Vec<u8>>::new();
    let manifest = read(input, Completeness::Optional, &mut |head, piece| {
        contents.entry(head.group).or_default().write_all(piece)
    });
    let Manifest { heads, missing } =
        manifest.map_err(|error| error.to_string())?.map_err(|reason| reason.to_string())?;
    Ok(if input.starts_with(b"openraft backup 3") || !missing.is_empty() {
        let parts: Vec<_> = heads.iter().map(|head| file_of(head, content_of(&contents, head))).collect();
        bundle_of(&parts, &missing)
    } else if input.starts_with(b"openraft backup 2") {
        in_pieces(heads[0].clone(), content_of(&contents, &heads[0]))
    } else {
        file_of(&heads[0], content_of(&contents, &heads[0]))
    })
}

fn content_of<'a>(contents: &'a BTreeMap<u64, Vec<u8>>, head: &Head) -> &'a [u8] {
    contents.get(&head.group).map_or(&[], Vec::as_slice)
}

fn bundle_of(parts: &[Vec<u8>], missing: &[MissingGroup]) -> Vec<u8> {
    let bytes = [bundle::first_lines(parts.len(), missing).into_bytes(), parts.concat()].concat();
    [&bytes, last_line(Sha256::digest(&bytes).into()).as_bytes()].concat()
}

/// A backup file. One without content also sets the optional fields of the header.
fn sample(cluster: &str, content: &[u8]) -> Vec<u8> {
    let head = Head {
        cluster_ids: Vec::new(),
        cluster: cluster.to_owned(),
        group: 0,
        cluster_version: ClusterVersion::NEWEST.0,
        requires_token: content.is_empty(),
        app_version: u16::from(content.is_empty()),
        taken_at: content.is_empty().then_some(1_800_000_000),
        is_stale: content.is_empty(),
        last_log_id: LogId::new(4, 3, u64::MAX),
        bytes: content.len() as u64,
    };
    file_of(&head, content)
}

/// Backups that this release writes.
fn backup_seeds() -> Vec<Vec<u8>> {
    let whole = sample("shop", b"some state");
    let manifest = read(&whole[..], Completeness::Required, &mut |_, _| Ok(())).expect("it is in memory");
    let head = manifest.expect("it is whole").heads.remove(0);
    let groups =
        bundle_of(&[whole.clone(), file_of(&Head { group: 7, bytes: 5, ..head.clone() }, b"seven")], &[]);
    let partial =
        bundle_of(std::slice::from_ref(&whole), &[MissingGroup { group: 7, slots: Some((5..=9).into()) }]);
    vec![whole, groups, partial, sample("a\n\"b\"", b""), in_pieces(head, b"a state of unknown length")]
}

fn in_pieces(head: Head, content: &[u8]) -> Vec<u8> {
    let pieces: Vec<u8> = content.chunks(16).chain([&[][..]]).flat_map(framed).collect();
    file_of(&Head { bytes: openraft_adapters::UNKNOWN_LENGTH, ..head }, &pieces)
}

fn file_of(head: &Head, content: &[u8]) -> Vec<u8> {
    let first = first_lines(head);
    let hasher = Sha256::new().chain_update(&first).chain_update(content);
    [first.as_bytes(), content, last_line(hasher.finalize().into()).as_bytes()].concat()
}

const FORWARDED_REQUESTS: Decoder = Decoder {
    // Reads forwarded requests and their results.
    // Limits: `max_proposal_bytes`; 64 MiB for a reply.
    name: "orders",
    decode: request,
    seeds: request_seeds,
    guarded: false,
    cut: Cut::Refused,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 150,
};

type ForwardedRequest = LeaderRequest<<Types as RaftTypeConfig>::D>;

/// The body of a forwarded request, or of its response. The first byte selects which.
fn request(input: &[u8]) -> Result<Vec<u8>, String> {
    let (&kind, body) = input.split_first().ok_or("no body")?;
    let encoded = match kind {
        0 => {
            let (address, request) = Address::split(body)?;
            let request = codec::decode_value::<ForwardedRequest>(request)?;
            [codec::encode_value(&address), codec::encode_value(&request)].concat()
        }
        1 => codec::encode_value(&codec::decode_value::<Outcome>(body)?),
        _ => return Err("no such body".to_owned()),
    };
    Ok([&[kind], &encoded[..]].concat())
}

fn request_seed(request: &ForwardedRequest) -> Vec<u8> {
    let address = Address { to: 3, cluster_id: ClusterId(u128::MAX), within_ms: u64::MAX };
    [&[0], &codec::encode_value(&address)[..], &codec::encode_value(request)].concat()
}

fn outcome_seed(outcome: &Outcome) -> Vec<u8> {
    [&[1], &codec::encode_value(outcome)[..]].concat()
}

fn request_seeds() -> Vec<Vec<u8>> {
    let new = NewNode { store_id: StoreId(1 << 70), node: BasicNode::new("10.0.0.4:7000"), promote: true };
    vec![
        request_seed(&LeaderRequest::Write(("key".to_owned(), vec![1; 50], Some(1)))),
        request_seed(&LeaderRequest::Change(removal(300))),
        request_seed(&LeaderRequest::ForceChange(removal(3))),
        request_seed(&LeaderRequest::ChangeIf {
            change: removal(3),
            force: false,
            membership: Default::default(),
        }),
        request_seed(&LeaderRequest::Change(MembershipChange::AddLearners(BTreeMap::from([(4, new)])))),
        request_seed(&LeaderRequest::Transfer(Some(2))),
        outcome_seed(&Outcome::Done(vec![3; 20])),
        outcome_seed(&Outcome::Unknown("no answer came".to_owned())),
    ]
}

#[cfg(feature = "routes")]
const ADMIN_QUERIES: Decoder = Decoder {
    // Reads the query strings of the admin routes.
    // Limits: known names; ids of at least 1; usable addresses.
    name: "admin_queries",
    decode: admin_query,
    seeds: || {
        let seeds = [
            addition(&NewNode { store_id: StoreId(0), node: BasicNode::new("[::1]:7000"), promote: true }),
            addition(&NewNode {
                store_id: StoreId(u128::MAX),
                node: BasicNode::new("ä.b:1"),
                promote: false,
            }),
            transfer(None),
            transfer(Some(u64::MAX)),
        ];
        seeds.map(String::into_bytes).to_vec()
    },
    guarded: false,
    cut: Cut::Anything,
    memory_base: 16 * 1024,
    memory_per_byte: 40,
};

/// The query string of an admin route. The first letter selects the route.
#[cfg(feature = "routes")]
fn admin_query(input: &[u8]) -> Result<Vec<u8>, String> {
    let text = std::str::from_utf8(input).map_err(|error| error.to_string())?;
    let (kind, query) = text.split_at_checked(1).ok_or("no query")?;
    let uri: axum::http::Uri = format!("/{query}").parse().map_err(|error| format!("{error}"))?;
    let encoded = match kind {
        "a" => queries::new_node(&uri).map(|new| addition(&new)),
        "t" => queries::transfer_target(&uri).map(transfer),
        _ => return Err("no such query".to_owned()),
    };
    encoded.map(String::into_bytes).map_err(|error| error.message)
}

#[cfg(feature = "routes")]
fn addition(new: &NewNode<BasicNode>) -> String {
    let address: String = new.node.addr.bytes().map(|byte| format!("%{byte:02X}")).collect();
    format!("a?address={address}&store_id={:x}&learner={}", new.store_id.0, !new.promote)
}

#[cfg(feature = "routes")]
fn transfer(to: Option<u64>) -> String {
    to.map_or("t".to_owned(), |to| format!("t?to={to}"))
}

const STATE: Decoder = Decoder {
    // Reads snapshots of an `App` in the default format.
    // Limits: none beyond the memory bound below.
    name: "state",
    decode: |input| {
        let state = Notes::restore(&mut &*input).map_err(|error| error.to_string())?;
        let mut encoded = Vec::new();
        state.snapshot(&mut encoded).map_err(|error| error.to_string())?;
        Ok(encoded)
    },
    seeds: || vec![state_seed(0), state_seed(1), state_seed(130)],
    guarded: false,
    cut: Cut::Refused,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 150,
};

fn state_seed(notes: u64) -> Vec<u8> {
    let mut state = Notes::default();
    for note in 0..notes {
        state.apply(LogId::new(1, 1, note), &(note, format!("note {note}")));
    }
    codec::encode_value(&state)
}

/// An application that leaves its snapshots to serde.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Notes(BTreeMap<u64, String>);

impl App for Notes {
    type Command = (u64, String);
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: LogId<u64>, (number, note): &(u64, String)) {
        self.0.insert(*number, note.clone());
    }

    fn query(&self, (): ()) {}
}
