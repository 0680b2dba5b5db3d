//! This crate's decoders as plain functions, for property tests and fuzzing: see
//! `openraft_adapters::fuzzing`.

use std::collections::BTreeMap;

use bytes::Bytes;
use openraft_adapters::fuzzing::{Cut, Decoder, SERDE_BASE_BYTES, Types};
use openraft_adapters::{
    AppendEntriesRequest, Entry, EntryPayload, EntryRange, FormReply, FormRequest, GroupQuestion, GroupReply,
    GroupRequest, Identity, JoinReply, JoinRequest, LogPart, ReadLogRequest, ServerError, SnapshotHeaderOf,
    SnapshotMetaOf, SnapshotPart, SnapshotReplyOf, codec,
};
use openraft_engine::{
    AppendHeader, AppendReply, AppendResult, BasicNode, ClusterId, HeartbeatReply, HeartbeatRequest, LogId,
    Membership, ReadIndexReply, ReadIndexRequest, ReadRefused, Replica, SnapshotMeta, StateHash, StoreId,
    StoredMembership, TimeoutNowReply, TimeoutNowRequest, Vote, VoteReply, VoteRequest,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::tls::Validity;
use crate::wire::frame::{self, Frame, FrameDecoder, FrameError, Kind};
use crate::wire::repair::{self, RepairRequest, Wanted};
use crate::wire::snapshot_content::{Part, SnapshotContent};
use crate::wire::{
    self, FIRST_GROUP, Hello, HelloReply, SnapshotEnd, SnapshotReady, WIRE_VERSION, WireError, handshake,
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[FRAMES, PAYLOADS, ADMISSION, SNAPSHOT_CONTENT, CERTIFICATE_DATES];

/// The largest payload that the decoder of frames accepts in these tests.
const FRAME_LIMIT: u32 = 4 * 1024;

const FRAMES: Decoder = Decoder {
    // Reads the frames of a stream between nodes, in pieces of any size.
    // Limits: 64 KiB (control), `max_append_bytes` (entries) or 4 MiB (snapshot), checked as soon as the
    // header arrives; CRC-32.
    name: "frames",
    decode: frames,
    seeds: || {
        let frame = |kind, request_id, bytes: usize| {
            frame::encode_small(FIRST_GROUP, kind, request_id, &vec![9; bytes])
        };
        let three = [frame(Kind::Vote, 1, 30), frame(Kind::Append, u64::MAX, 0), frame(Kind::Error, 3, 5)];
        vec![
            frame(Kind::Hello, 0, 0).to_vec(),
            frame(Kind::SnapshotChunk, 1 << 40, FRAME_LIMIT as usize).to_vec(),
            three.concat(),
        ]
    },
    guarded: true,
    cut: Cut::Whole,
    memory_base: 64 * 1024,
    // A frame without a payload is 25 bytes, and some 64 in memory.
    memory_per_byte: 12,
};

/// Decodes the frames of a stream that arrives in small pieces.
fn frames(input: &[u8]) -> Result<Vec<u8>, String> {
    let mut decoder = FrameDecoder::new(FRAME_LIMIT);
    let mut out = Vec::new();
    for piece in input.chunks(1 + input.len() % 97) {
        let mut piece = Bytes::copy_from_slice(piece);
        while !piece.is_empty() {
            if let Some(Frame { group, kind, request_id, payload }) =
                decoder.decode(&mut piece).map_err(|error| error.to_string())?
            {
                assert!(payload.len() <= FRAME_LIMIT as usize);
                out.extend_from_slice(&frame::encode_small(group, kind, request_id, &payload));
            }
        }
    }
    if decoder.is_between_frames() { Ok(out) } else { Err(FrameError::Truncated.to_string()) }
}

const CERTIFICATE_DATES: Decoder = Decoder {
    // Reads the validity dates of the application's own certificates.
    // Limits: `x509-parser` must accept the whole certificate.
    name: "certificate_dates",
    // There is no encoder, so the input itself is the result.
    decode: |input| Validity::of(input).map(|_| input.to_vec()).ok_or_else(|| "no certificate".to_owned()),
    seeds: || {
        let value = |tag: u8, content: &[u8]| match content.len() as u8 {
            length @ ..0x80 => [&[tag, length], content].concat(),
            length => [&[tag, 0x81, length], content].concat(),
        };
        let dates = [value(0x17, b"260101000000Z"), value(0x18, b"20500228235959Z")].concat();
        let (algorithm, bits) = (value(0x30, &value(6, &[43, 101, 112])), value(3, &[0; 33]));
        let name =
            value(0x30, &value(0x31, &value(0x30, &[value(6, &[85, 4, 3]), value(12, b"a")].concat())));
        let key = value(0x30, &[&algorithm[..], &bits].concat());
        let version_1 =
            [value(2, &[7]), algorithm.clone(), name.clone(), value(0x30, &dates), name, key].concat();
        let extension = value(0x30, &[value(6, &[85, 29, 19]), value(4, &value(0x30, &[]))].concat());
        let version_3 =
            [value(0xa0, &value(2, &[2])), version_1.clone(), value(0xa3, &value(0x30, &extension))].concat();
        let signed = |fields: Vec<u8>| value(0x30, &[&value(0x30, &fields)[..], &algorithm, &bits].concat());
        [version_1, version_3].map(signed).to_vec()
    },
    guarded: false,
    cut: Cut::Refused,
    // The parser keeps a list of the parts of each name, and one of the extensions.
    memory_base: 4 << 10,
    memory_per_byte: 100,
};

const PAYLOADS: Decoder = Decoder {
    // Reads the payload of each kind of frame, and handshake replies.
    // Limits: 64 KiB for the header of an append; no gaps between entries.
    name: "payloads",
    decode: payload,
    seeds: payload_seeds,
    guarded: false,
    cut: Cut::Whole,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 100,
};

/// Decodes the payload of a frame. The first byte of the input is the frame's kind.
fn payload(input: &[u8]) -> Result<Vec<u8>, String> {
    let (&byte, payload) = input.split_first().ok_or("no kind")?;
    let kind = Kind::from_byte(byte).ok_or("an unknown kind")?;
    let frame = Frame { group: FIRST_GROUP, kind, request_id: 0, payload: Bytes::copy_from_slice(payload) };
    let again = match kind {
        Kind::Hello => {
            let _ = handshake::check_hello(&identity(), true, &frame);
            versioned::<Hello<u64>>(&frame)
        }
        Kind::HelloReply => {
            let _ = handshake::check_reply(2u64, &frame);
            versioned::<HelloReply<u64>>(&frame)
        }
        Kind::Vote => plain::<VoteRequest<u64>>(&frame),
        Kind::VoteReply => plain::<VoteReply<u64>>(&frame),
        Kind::Heartbeat => plain::<HeartbeatRequest<u64>>(&frame),
        Kind::HeartbeatReply => plain::<HeartbeatReply<u64>>(&frame),
        Kind::Append => append(&frame),
        Kind::AppendReply => plain::<AppendReply<u64>>(&frame),
        Kind::SnapshotBegin => plain::<(SnapshotHeaderOf<Types>, u64)>(&frame),
        Kind::SnapshotChunk => Ok(payload.to_vec()),
        Kind::SnapshotEnd => plain::<SnapshotEnd>(&frame),
        Kind::SnapshotReply => plain::<SnapshotReplyOf<Types>>(&frame),
        Kind::Error => plain::<WireError>(&frame),
        Kind::TimeoutNow => plain::<TimeoutNowRequest<u64>>(&frame),
        Kind::TimeoutNowReply => plain::<TimeoutNowReply<u64>>(&frame),
        Kind::ReadIndex => plain::<ReadIndexRequest<u64>>(&frame),
        Kind::ReadIndexReply => plain::<ReadIndexReply<u64>>(&frame),
        #[cfg(feature = "next-release")]
        Kind::MadeUp => Ok(payload.to_vec()),
        Kind::SnapshotReady => plain::<SnapshotReady>(&frame),
    };
    again.map(|again| [&[byte], &again[..]].concat())
}

fn plain<T: Serialize + DeserializeOwned>(frame: &Frame) -> Result<Vec<u8>, String> {
    let value: T = wire::from_frame(frame).map_err(|error| error.to_string())?;
    Ok(wire::to_payload(&value))
}

fn versioned<T: Serialize + DeserializeOwned>(frame: &Frame) -> Result<Vec<u8>, String> {
    let (version, rest) = wire::split_version(frame).map_err(|error| error.to_string())?;
    let value: T = wire::from_versioned(frame.kind, rest).map_err(|error| error.to_string())?;
    Ok(payload_of(&wire::to_versioned_frame(frame.kind, version, &value)))
}

fn append(frame: &Frame) -> Result<Vec<u8>, String> {
    let request = wire::append_from_frame::<Types>(frame).map_err(|error| error.to_string())?;
    Ok(append_payload(&request))
}

fn append_payload(request: &AppendEntriesRequest<Types>) -> Vec<u8> {
    let pieces =
        wire::append_to_frame(FIRST_GROUP, 0, request, u32::MAX).expect("no larger than what was read");
    payload_of(&pieces.concat())
}

fn payload_of(frame: &[u8]) -> Vec<u8> {
    frame[frame::HEAD_BYTES..].to_vec()
}

fn identity() -> Identity<u64> {
    Identity { replica: replica(2), cluster_name: "shop".to_owned(), cluster_id: Some(ClusterId(5)) }
}

fn replica(node_id: u64) -> Replica<u64> {
    Replica { node_id, store_id: StoreId(u128::from(node_id) << 90) }
}

fn payload_seeds() -> Vec<Vec<u8>> {
    fn of(kind: Kind, value: &impl Serialize) -> Vec<u8> {
        [&[kind as u8], &wire::to_payload(value)[..]].concat()
    }
    fn versioned(kind: Kind, value: &impl Serialize) -> Vec<u8> {
        [&[kind as u8], &payload_of(&wire::to_versioned_frame(kind, WIRE_VERSION, value))[..]].concat()
    }
    let (from, vote, id) = (replica(1), Vote::new_committed(7, 1), LogId::new(6, 3, 300));
    let hello =
        Hello { cluster_name: "shop".to_owned(), cluster_id: Some(ClusterId(u128::MAX)), from, to: 2u64 };
    let refused = HelloReply::<u64>::Refused { reason: "two nodes with one id".to_owned(), lasting: true };
    let state_hash = Some(StateHash { index: 9, hash: u64::MAX });
    let result = AppendResult::Conflict { hint: Some(id) };
    let append = |entries| {
        let header =
            AppendHeader { from, vote, prev_log_id: Some(id), position: 3, ..AppendHeader::default() };
        [&[Kind::Append as u8], &append_payload(&AppendEntriesRequest { header, entries })[..]].concat()
    };
    let proposal = EntryPayload::Normal(("key".to_owned(), vec![1; 40], Some(5)));
    let run = [EntryPayload::Blank, proposal].into_iter().zip(301..);
    let run = EntryRange::from_entries(
        run.map(|(payload, index)| Entry::new(LogId::new(7, 1, index), payload)).collect(),
    );
    let nodes =
        (1..4u64).map(|id| (id, StoreId(u128::from(id)), BasicNode::new(format!("10.0.0.{id}:7000"))));
    let membership = StoredMembership::new(LogId::new(0, 0, 0), Membership::new_initial(nodes));
    let meta = SnapshotMeta { last_log_id: Some(id), membership, snapshot_id: "T6-N3-300".to_owned() };
    let header = SnapshotHeaderOf::<Types> { from, admitted: None, to: StoreId(8), vote, position: 1, meta };
    let denied = ReadIndexReply::<u64> { from, result: Err(ReadRefused::NotLeader { leader: Some(3) }) };
    vec![
        versioned(Kind::Hello, &hello),
        versioned(Kind::HelloReply, &HelloReply::Accepted { from }),
        versioned(Kind::HelloReply, &refused),
        of(
            Kind::Vote,
            &VoteRequest { from, vote: Vote::new(8, 1), last_log_id: Some(id), ..Default::default() },
        ),
        of(Kind::VoteReply, &VoteReply { from, vote, granted: true, ..Default::default() }),
        of(
            Kind::Heartbeat,
            &HeartbeatRequest { from, vote, state_hash, committed: Some(id), ..Default::default() },
        ),
        of(Kind::HeartbeatReply, &HeartbeatReply { from, vote, accepted: true, ..Default::default() }),
        append(EntryRange::empty()),
        append(run),
        of(Kind::AppendReply, &AppendReply { from, vote, position: 1, result, promised: Default::default() }),
        of(Kind::SnapshotBegin, &(header, u64::MAX)),
        [&[Kind::SnapshotChunk as u8], &b"content"[..]].concat(),
        of(Kind::SnapshotEnd, &SnapshotEnd { length: 1 << 33, crc32: u32::MAX }),
        of(Kind::SnapshotReady, &SnapshotReady { bytes: 1 << 33, crc32: u32::MAX }),
        of(Kind::SnapshotReply, &SnapshotReplyOf::<Types> { from, vote, position: 4, result }),
        of(Kind::Error, &WireError::Stopped("the disk is full".to_owned())),
        of(Kind::TimeoutNow, &TimeoutNowRequest { from, vote, admitted: Some(id), last_log_id: Some(id) }),
        of(Kind::TimeoutNowReply, &TimeoutNowReply { from, vote, accepted: true }),
        of(Kind::ReadIndex, &ReadIndexRequest { from }),
        of(Kind::ReadIndexReply, &denied),
    ]
}

const ADMISSION: Decoder = Decoder {
    // Reads bootstrap, join, group and entry requests, and their replies.
    // Limits: 64 KiB.
    name: "admission",
    decode: admission,
    seeds: admission_seeds,
    guarded: false,
    cut: Cut::Refused,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 100,
};

/// Decodes the body of a plain request between nodes, or of its answer: to form or to join a cluster, about a
/// group, or for entries of the log. The first byte of the input says which.
fn admission(input: &[u8]) -> Result<Vec<u8>, String> {
    fn body<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<Vec<u8>, String> {
        codec::decode_value::<T>(body).map(|value| codec::encode_value(&value))
    }
    let (&which, rest) = input.split_first().ok_or("no body")?;
    let again = match which {
        0 => body::<FormRequest<u64>>(rest),
        1 => body::<FormReply<u64>>(rest),
        2 => body::<JoinRequest<u64, BasicNode>>(rest),
        3 => body::<JoinReply<BasicNode>>(rest),
        4 => body::<GroupRequest<u64, BasicNode>>(rest),
        5 => body::<GroupReply<BasicNode>>(rest),
        6 => body::<RepairRequest<u64>>(rest),
        7 => repair_answer(rest),
        _ => Err("no such body".to_owned()),
    };
    again.map(|again| [&[which], &again[..]].concat())
}

fn repair_answer(body: &[u8]) -> Result<Vec<u8>, String> {
    let body = Bytes::copy_from_slice(body);
    let error = |error| match error {
        WireError::Overloaded => ServerError::Overloaded,
        WireError::Stopped(reason) => ServerError::Stopped(reason),
        WireError::Refused(reason) => ServerError::Refused(reason),
    };
    let answer = match repair::decode_entries::<Types>(&body) {
        Ok(answer) => repair::RepairAnswer::Entries(answer.map_err(error)),
        Err(_) => repair::RepairAnswer::Snapshot(repair::decode_snapshot::<Types>(&body)?.map_err(error)),
    };
    Ok(repair::encode_answer(answer).to_vec())
}

fn admission_seeds() -> Vec<Vec<u8>> {
    let (cluster_name, cluster_id) = ("shop".to_owned(), ClusterId(1 << 100));
    let form = FormRequest { from: replica(1), to: 2u64, cluster_name: cluster_name.clone(), cluster_id };
    let known = BTreeMap::from_iter((1..4u64).map(|id| (id, StoreId(u128::from(id)))));
    let refused = FormReply::<u64>::Refused { reason: "another store is recorded".to_owned() };
    let join = JoinRequest {
        from: replica(4),
        node: BasicNode::new("10.0.0.4:7000"),
        cluster_name,
        cluster_id: Some(cluster_id),
        promote: true,
    };
    let question = GroupQuestion::Join { node: BasicNode::new("10.0.0.4:7000"), promote: true };
    let about_group = GroupRequest {
        group: 7,
        group_id: Some(cluster_id),
        from: replica(4),
        cluster_name: "shop".to_owned(),
        question,
    };
    let joined = JoinReply::<BasicNode>::Refused { reason: "not announced".to_owned() };
    let body = |which: u8, body: Vec<u8>| [&[which], &body[..]].concat();
    let hello =
        Hello { cluster_name: "shop".to_owned(), cluster_id: Some(cluster_id), from: replica(4), to: 2u64 };
    let request =
        ReadLogRequest { from: replica(4), indexes: 300..310, max_bytes: 1 << 20, must_apply: true };
    let blanks = (300..302).map(|index| Entry::new(LogId::new(7, 1, index), EntryPayload::Blank));
    let part = LogPart::Entries(EntryRange::from_entries(blanks.collect()));
    let answer = |answer| body(7, repair::encode_answer::<Types>(answer).to_vec());
    let meta = SnapshotMetaOf::<Types> { snapshot_id: "T6-N3-300".to_owned(), ..Default::default() };
    let snapshot = SnapshotPart { meta, length: 1 << 33, content: Bytes::from_static(b"content") };
    vec![
        body(0, codec::encode_value(&form)),
        body(1, codec::encode_value(&FormReply::Recorded { from: replica(2), known })),
        body(1, codec::encode_value(&refused)),
        body(2, codec::encode_value(&join)),
        body(3, codec::encode_value(&joined)),
        body(4, codec::encode_value(&about_group)),
        body(5, codec::encode_value(&GroupReply::AskLeader { node: BasicNode::new("10.0.0.5:7000") })),
        body(6, codec::encode_value(&RepairRequest { hello, group: 7, wanted: Wanted::Entries(request) })),
        answer(repair::RepairAnswer::Entries(Ok(part))),
        answer(repair::RepairAnswer::Entries(Ok(LogPart::Purged))),
        answer(repair::RepairAnswer::Snapshot(Ok(Some(snapshot)))),
        answer(repair::RepairAnswer::Entries(Err(ServerError::Stopped("the disk is full".to_owned())))),
    ]
}

const SNAPSHOT_CONTENT: Decoder = Decoder {
    // Reads the frames that make up a snapshot.
    // Limits: chunks in order, none empty, no more than announced; CRC-32 over all of them.
    name: "snapshot_content",
    decode: snapshot_content,
    seeds: || {
        let chunk = |offset: u64, content: &[u8]| (Kind::SnapshotChunk as u8, offset, content.to_vec());
        let end = |content: &[u8]| {
            let end = SnapshotEnd { length: content.len() as u64, crc32: crc32fast::hash(content) };
            (Kind::SnapshotEnd as u8, 0u64, wire::to_payload(&end))
        };
        vec![
            codec::encode_value(&(0u64, vec![end(b"")])),
            codec::encode_value(&(
                7u64,
                vec![chunk(0, b"all"), chunk(3, b" of"), chunk(6, b"."), end(b"all of.")],
            )),
        ]
    },
    guarded: false,
    cut: Cut::Refused,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 100,
};

/// Decodes the content of a snapshot. The input has its length and its frames, each with kind, request id and
/// payload.
fn snapshot_content(input: &[u8]) -> Result<Vec<u8>, String> {
    let (length, frames): (u64, Vec<(u8, u64, Vec<u8>)>) = codec::decode_value(input)?;
    let mut content = SnapshotContent::new(length);
    let (mut written, mut ended) = (0, false);
    for (kind, request_id, payload) in &frames {
        let kind = Kind::from_byte(*kind).ok_or("an unknown kind")?;
        let payload = Bytes::copy_from_slice(payload);
        assert!(!ended, "nothing is read after the end");
        match content.take(&Frame {
            group: FIRST_GROUP,
            kind,
            request_id: *request_id,
            payload: payload.clone(),
        })? {
            Part::Chunk(offset) => {
                assert_eq!(offset, written, "every byte is written once");
                written += payload.len() as u64;
                assert!(written <= length);
            }
            Part::End => {
                assert_eq!(written, length, "nothing is missing");
                ended = true;
            }
        }
        if ended {
            break;
        }
    }
    if ended { Ok(codec::encode_value(&(length, frames))) } else { Err("it has no end".to_owned()) }
}
