//! Checks that every frame and every plain request is still the same as in release 0.1.0 (wire version 4),
//! byte for byte.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use maplit::btreeset;
use openraft_adapters::{
    AppendEntriesRequest, ClientSession, Entry, EntryPayload, EntryRange, FormReply, FormRequest, JoinReply,
    JoinRequest, SnapshotHeaderOf, codec,
};
use openraft_engine::{
    AppendHeader, AppendReply, AppendResult, BasicNode, ClusterId, HeartbeatReply, HeartbeatRequest, LogId,
    Member, Membership, ReadIndexReply, ReadIndexRequest, ReadRefused, Replica, SnapshotMeta, SnapshotReply,
    StateHash, StoreId, StoredMembership, TimeoutNowReply, TimeoutNowRequest, Vote, VoteReply, VoteRequest,
};
use openraft_hostile::{Golden, check_golden};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::T;
use crate::wire::frame::{self, Frame, FrameDecoder, Kind};
use crate::wire::{self, FIRST_GROUP, Hello, HelloReply, SnapshotEnd, WireError};

const ABOUT: &str = "What release 0.1.0 sent between nodes: version 4 of the wire format.
Never changed: hostile/src/golden.rs says why.
Of a frame: group, kind, request id, length, checksum, payload. Of a plain request or answer: its body.
Proposals are strings, node ids are u64, nodes are addresses.";

/// The wire version of these examples. It stays the same if the present version changes.
const VERSION: u16 = 4;
const REQUEST_ID: u64 = 300;

/// A frame with `value`.
fn framed<V: PartialEq + Debug + 'static>(
    name: &str,
    kind: Kind,
    value: V,
    encode: impl Fn(&V) -> Bytes,
    decode: impl Fn(&Frame) -> Result<V, String> + 'static,
) -> Golden {
    let decode = move |bytes: &[u8]| {
        let mut bytes = Bytes::copy_from_slice(bytes);
        let frame = FrameDecoder::new(u32::MAX).decode(&mut bytes).map_err(|error| error.to_string())?;
        let frame = frame.ok_or("the frame is not whole")?;
        assert_eq!((frame.group, frame.kind, bytes.len()), (FIRST_GROUP, kind, 0));
        decode(&frame)
    };
    let places = [8, 9, 17, 21, frame::HEAD_BYTES];
    Golden::new(name, value, |value| encode(value).to_vec(), decode).cut_at(&places)
}

fn message<V>(name: &str, kind: Kind, value: V) -> Golden
where
    V: Serialize + DeserializeOwned + PartialEq + Debug + 'static,
{
    let decode = |frame: &Frame| {
        assert_eq!(frame.request_id, REQUEST_ID);
        wire::from_frame(frame).map_err(|error| error.to_string())
    };
    framed(name, kind, value, |value| wire::to_frame(FIRST_GROUP, kind, REQUEST_ID, value), decode)
}

fn versioned<V>(name: &str, kind: Kind, value: V) -> Golden
where
    V: Serialize + DeserializeOwned + PartialEq + Debug + 'static,
{
    let decode = |frame: &Frame| {
        let (version, rest) = wire::split_version(frame).map_err(|error| error.to_string())?;
        assert_eq!(version, VERSION);
        wire::from_versioned(frame.kind, rest).map_err(|error| error.to_string())
    };
    framed(name, kind, value, |value| wire::to_versioned_frame(kind, VERSION, value), decode)
}

fn body<V>(name: &str, value: V) -> Golden
where
    V: Serialize + DeserializeOwned + PartialEq + Debug + 'static,
{
    Golden::new(name, value, |value| wire::to_payload(value), |bytes| codec::decode_value(bytes))
}

/// An append whose entries are compared too.
#[derive(Debug)]
struct Append(AppendEntriesRequest<T>);

impl PartialEq for Append {
    fn eq(&self, other: &Self) -> bool {
        let same = |(a, b): (&Entry<T>, &Entry<T>)| {
            let payloads = match (&a.payload, &b.payload) {
                (EntryPayload::Blank, EntryPayload::Blank) => true,
                (EntryPayload::Normal(a), EntryPayload::Normal(b)) => a == b,
                (EntryPayload::Membership(a), EntryPayload::Membership(b)) => a == b,
                _ => false,
            };
            a.log_id == b.log_id && a.session == b.session && payloads
        };
        self.0.header == other.0.header
            && self.0.entries.len() == other.0.entries.len()
            && self.0.entries.iter().zip(other.0.entries.iter()).all(same)
    }
}

fn append(name: &str, header: AppendHeader<u64>, entries: Vec<Entry<T>>) -> Golden {
    let entries = if entries.is_empty() { EntryRange::empty() } else { EntryRange::from_entries(entries) };
    let encode = |append: &Append| {
        let pieces =
            wire::append_to_frame(FIRST_GROUP, REQUEST_ID, &append.0, u32::MAX).expect("it is small");
        Bytes::from(pieces.concat())
    };
    let decode = |frame: &Frame| {
        assert_eq!(frame.request_id, REQUEST_ID);
        wire::append_from_frame(frame).map(Append).map_err(|error| error.to_string())
    };
    framed(name, Kind::Append, Append(AppendEntriesRequest { header, entries }), encode, decode)
}

fn replica(node_id: u64) -> Replica<u64> {
    Replica { node_id, store_id: StoreId(0x1111_2222_3333_4444_5555_6666_7777_8880 + u128::from(node_id)) }
}

/// A membership during a change, with a learner that will be promoted.
fn joint_membership() -> Membership<u64, BasicNode> {
    let member = |id: u64| {
        let node = BasicNode::new(format!("10.0.0.{id}:7000"));
        let admitted = if id < 4 { LogId::new(0, 0, 0) } else { LogId::new(2, 1, 40 + id) };
        (id, Member { store_id: replica(id).store_id, admitted, node, promote: id == 5 })
    };
    let voters = vec![btreeset! {1, 2, 3}, btreeset! {1, 2, 4}];
    Membership::try_new(voters, (1..6).map(member).collect(), btreeset! {1, 2, 4, 5})
        .expect("a membership that may be")
}

fn entries() -> Vec<Entry<T>> {
    let entry = |index, payload| Entry::new(LogId::new(7, 1, index), payload);
    let mut in_a_session = entry(304, EntryPayload::Normal("again".to_owned()));
    in_a_session.session = Some(Box::new(ClientSession { client_id: 1 << 100, sequence: 9 }));
    vec![
        entry(301, EntryPayload::Blank),
        entry(302, EntryPayload::Normal("a proposal".to_owned())),
        entry(303, EntryPayload::Membership(Box::new(joint_membership()))),
        in_a_session,
    ]
}

fn frames() -> Vec<Golden> {
    let (leader, follower) = (replica(1), replica(2));
    let vote = Vote::new_committed(7, 1);
    let (last, committed) = (Some(LogId::new(6, 3, 300)), Some(LogId::new(6, 3, 299)));
    let admitted = Some(LogId::new(2, 1, 44));
    let (promise, position) = (Duration::from_micros(750_500), 1 << 40);
    let cluster_id = Some(ClusterId(0xfeed << 100));

    let hello = Hello { cluster_name: "shop".to_owned(), cluster_id, from: leader, to: 2u64 };
    let refused = HelloReply::<u64>::Refused { reason: "another cluster".to_owned(), lasting: true };
    let campaign = VoteRequest {
        from: leader,
        admitted,
        pre_vote: true,
        vote: Vote::new(8, 1),
        last_log_id: last,
        deposes: Some(Vote::new_committed(7, 3)),
    };
    let granted = VoteReply {
        from: follower,
        pre_vote: false,
        vote: Vote::new(8, 1),
        granted: true,
        last_log_id: last,
        removed: true,
    };
    let heartbeat = HeartbeatRequest {
        from: leader,
        admitted,
        to: follower.store_id,
        vote,
        committed,
        position,
        promise,
        state_hash: Some(StateHash { index: 256, hash: u64::MAX }),
    };
    let heard = HeartbeatReply { from: follower, vote, position, accepted: true, promised: promise };
    let header = AppendHeader {
        from: leader,
        admitted,
        to: follower.store_id,
        vote,
        prev_log_id: last,
        committed,
        position,
        promise,
    };
    let appended = |result| AppendReply { from: follower, vote, position, result, promised: promise };
    let snapshot = |result| SnapshotReply { from: follower, vote, position, result };
    let membership = StoredMembership::new(LogId::new(2, 1, 50), joint_membership());
    let meta = SnapshotMeta { last_log_id: last, membership, snapshot_id: "T6-N3-300".to_owned() };
    let begin = SnapshotHeaderOf::<T> { from: leader, admitted, to: follower.store_id, vote, position, meta };
    let campaign_now = TimeoutNowRequest { from: leader, admitted, vote, last_log_id: last };
    let read_index = |result| ReadIndexReply::<u64> { from: leader, result };
    let chunk = framed(
        "snapshot chunk",
        Kind::SnapshotChunk,
        (1 << 33, b"some content".to_vec()),
        |(offset, content)| frame::encode_small(FIRST_GROUP, Kind::SnapshotChunk, *offset, content),
        |frame| Ok((frame.request_id, frame.payload.to_vec())),
    );

    vec![
        versioned("hello", Kind::Hello, hello),
        versioned("hello reply: accepted", Kind::HelloReply, HelloReply::Accepted { from: follower }),
        versioned("hello reply: refused", Kind::HelloReply, refused),
        message("vote", Kind::Vote, campaign),
        message("vote reply", Kind::VoteReply, granted),
        message("heartbeat", Kind::Heartbeat, heartbeat),
        message("heartbeat reply", Kind::HeartbeatReply, heard),
        append("append without entries", header, Vec::new()),
        append("append of every kind of entry", header, entries()),
        message("append reply: matched", Kind::AppendReply, appended(AppendResult::Matched(last))),
        message("append reply: conflict", Kind::AppendReply, appended(AppendResult::Conflict { hint: None })),
        message("append reply: higher vote", Kind::AppendReply, appended(AppendResult::HigherVote)),
        message("append reply: busy", Kind::AppendReply, appended(AppendResult::Busy)),
        message("append reply: refused", Kind::AppendReply, appended(AppendResult::Refused)),
        message("snapshot begin", Kind::SnapshotBegin, (begin, 5_000_000_000u64)),
        chunk,
        message("snapshot end", Kind::SnapshotEnd, SnapshotEnd { length: 5_000_000_000, crc32: 0xdead_beef }),
        message("snapshot reply", Kind::SnapshotReply, snapshot(AppendResult::Matched(last))),
        message("error: overloaded", Kind::Error, WireError::Overloaded),
        message("error: stopped", Kind::Error, WireError::Stopped("the disk is full".to_owned())),
        message("error: refused", Kind::Error, WireError::Refused("no snapshot".to_owned())),
        message("timeout now", Kind::TimeoutNow, campaign_now),
        message(
            "timeout now reply",
            Kind::TimeoutNowReply,
            TimeoutNowReply { from: follower, vote, accepted: true },
        ),
        message("read index", Kind::ReadIndex, ReadIndexRequest { from: follower }),
        message("read index reply", Kind::ReadIndexReply, read_index(Ok(LogId::new(7, 1, 305)))),
        message(
            "read index reply: not leader",
            Kind::ReadIndexReply,
            read_index(Err(ReadRefused::NotLeader { leader: Some(3) })),
        ),
        message(
            "read index reply: overloaded",
            Kind::ReadIndexReply,
            read_index(Err(ReadRefused::Overloaded)),
        ),
    ]
}

fn bodies() -> Vec<Golden> {
    type Reply = JoinReply<BasicNode>;
    let (cluster_name, cluster_id) = ("shop".to_owned(), ClusterId(0xfeed << 100));
    let known: BTreeMap<u64, StoreId> = (1..3).map(|id| (id, replica(id).store_id)).collect();
    let form = FormRequest { from: replica(1), to: 2u64, cluster_name: cluster_name.clone(), cluster_id };
    let not_formed = FormReply::<u64>::Refused { reason: "another list".to_owned() };
    let join = JoinRequest {
        from: replica(4),
        node: BasicNode::new("10.0.0.4:7000"),
        cluster_name,
        cluster_id: Some(cluster_id),
        promote: true,
    };
    vec![
        body("form request", form),
        body("form reply: recorded", FormReply::Recorded { from: replica(2), known }),
        body("form reply: refused", not_formed),
        body("join request", join),
        body("join reply: admitted", Reply::Admitted { cluster_id }),
        body("join reply: ask leader", Reply::AskLeader { node: BasicNode::new("10.0.0.1:7000") }),
        body("join reply: not now", Reply::NotNow { reason: "an election".to_owned() }),
        body("join reply: refused", Reply::Refused { reason: "another store".to_owned() }),
    ]
}

#[test]
fn nodes_of_release_0_1_0_are_spoken_to_and_understood() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/wire-4.txt");
    let values: Vec<Golden> = frames().into_iter().chain(bodies()).collect();
    check_golden(&path, ABOUT, &values);
}
