//! What nodes send to each other, without I/O.
//!
//! - this file: paths, headers, and the payloads of the frames, which are encoded with postcard.
//! - [`frame`]: the format of a message on a stream, and its decoder.
//! - `handshake`: which nodes may exchange messages.
//! - `addressing`: the intended recipient of a request about a group.
//! - `repair`: how a node asks for a copy of data that is corrupt on its own disk.
//! - `snapshot_content`: which frames make a snapshot.

pub(crate) mod addressing;
pub mod frame;
pub(crate) mod handshake;
pub(crate) mod repair;
pub(crate) mod snapshot_content;

use bytes::Bytes;
use http::HeaderMap;
use openraft_adapters::{
    AppendEntriesRequest, EntryBatch, EntryRange, Identity, RaftTypeConfig, ServerError, codec,
};
use openraft_engine::{AppendHeader, ClusterId, ClusterVersion, Replica};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::options::MAX_SMALL_FRAME_BYTES;
use frame::{Frame, Kind};

/// The version of the frames between peers. Every node states it first. Release 0.1.0 refuses any other
/// version, so this number does not change for later additions. Instead, a node says in a header
/// (`x-raft-cluster-version-known`) which additions it understands, and uses them only if the version of the
/// cluster allows it.
pub const WIRE_VERSION: u16 = 4;

/// The header with the wire version, in every plain request between nodes and in its answer.
pub(crate) const VERSION_HEADER: &str = "x-raft-wire-version";

/// The header with the newest cluster version that the sender supports, in every request and response between
/// nodes. Release 0.1.0 ignores it and does not send it.
///
/// If an application's own request from one node to another has this header, its connection does not count
/// against the limit for clients.
pub const KNOWN_VERSION_HEADER: &str = "x-raft-cluster-version-known";

/// The header of a request to send a snapshot, and of its answer, with which a node says that it can resume a
/// transfer that broke. Release 0.1.0 ignores it and does not send it. If both nodes say so, the receiver
/// sends [`Kind::SnapshotReady`] twice: after the handshake, and after the description of the snapshot.
pub(crate) const RESUME_HEADER: &str = "x-raft-snapshot-resume";
/// With this header, the sender of a snapshot accepts further `SnapshotReady` frames as reports of progress.
pub(crate) const PROGRESS_HEADER: &str = "x-raft-snapshot-progress";

/// The reason for refusing a snapshot while another is being installed. Senders match on this text, so it
/// must not change.
pub(crate) const INSTALLING: &str = "a snapshot is being installed";

/// The newest cluster version that the sender of these headers supports.
pub(crate) fn known_version(headers: &HeaderMap) -> ClusterVersion {
    let stated = headers.get(KNOWN_VERSION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    stated.map_or(ClusterVersion::FIRST, ClusterVersion).max(ClusterVersion::FIRST)
}

/// The error message for a binary that does not support its cluster's version.
pub(crate) fn outdated(whose: &str, known: ClusterVersion, cluster: ClusterVersion) -> String {
    format!(
        "the cluster is at version {cluster}, but {whose} binary only supports versions up to {known}: run \
         the newer release that the other nodes run"
    )
}

/// The answer to a peer that uses another wire version.
pub(crate) fn other_version(theirs: impl std::fmt::Display) -> String {
    format!(
        "it speaks wire format version {WIRE_VERSION}, but you speak version {theirs}: run the same version \
         of this library on all nodes"
    )
}

/// The first group of a node, and the only one of most nodes. Release 0.1.0 knows no other.
pub(crate) const FIRST_GROUP: u64 = 0;

/// The purpose of a stream. Each has its own path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamKind {
    Control,
    Append,
    Snapshot,
}

impl StreamKind {
    pub(crate) fn path(self) -> &'static str {
        match self {
            StreamKind::Control => "/raft/control",
            StreamKind::Append => "/raft/append",
            StreamKind::Snapshot => "/raft/snapshot",
        }
    }

    pub(crate) fn from_path(path: &str) -> Option<Self> {
        [StreamKind::Control, StreamKind::Append, StreamKind::Snapshot]
            .into_iter()
            .find(|kind| kind.path() == path)
    }
}

/// The path of requests to bootstrap a cluster.
pub(crate) const FORM_PATH: &str = "/raft/form";
/// The path of requests to join a cluster.
pub(crate) const JOIN_PATH: &str = "/raft/join";
/// The path of requests for entries or for a snapshot. Earlier releases answer 404.
pub(crate) const REPAIR_PATH: &str = "/raft/repair";
/// The path at which a node says whether it sends the same token as the one that asks. Earlier releases
/// answer 404.
pub(crate) const TOKEN_PATH: &str = "/raft/token";
/// The path of requests about groups other than the first. Releases that know only one group answer 404.
pub(crate) const GROUP_PATH: &str = "/raft/group";

/// The first message on a stream: which node connects, to which node, and in which cluster. On the wire, the
/// wire version comes before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello<NID> {
    pub(crate) cluster_name: String,
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) from: Replica<NID>,
    pub(crate) to: NID,
}

impl<NID> Hello<NID> {
    /// The hello that the node with this identity sends to the node `to`.
    pub(crate) fn new(me: Identity<NID>, to: NID) -> Self {
        Self { cluster_name: me.cluster_name, cluster_id: me.cluster_id, from: me.replica, to }
    }
}

/// The answer to a [`Hello`]. On the wire, the wire version comes before it. The format of a refusal must
/// stay the same in every version, so that a peer with another version can read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HelloReply<NID> {
    Refused {
        reason: String,
        /// Whether the reason is permanent, so that retrying soon is pointless.
        lasting: bool,
    },
    Accepted {
        from: Replica<NID>,
    },
}

/// Why the core has not answered a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WireError {
    Overloaded,
    Stopped(String),
    Refused(String),
}

impl From<ServerError> for WireError {
    fn from(error: ServerError) -> Self {
        match error {
            ServerError::Overloaded => Self::Overloaded,
            ServerError::Stopped(reason) => Self::Stopped(reason),
            ServerError::Refused(reason) => Self::Refused(reason),
            // The wire format has no variant for this error, so it is sent as text.
            other => Self::Refused(other.to_string()),
        }
    }
}

/// The message after a snapshot's content, with which the receiver checks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotEnd {
    pub(crate) length: u64,
    pub(crate) crc32: u32,
}

/// How much of a snapshot's content the receiver has already, and the checksum of that part. Before the
/// receiver has the description of the snapshot, both are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotReady {
    pub(crate) bytes: u64,
    pub(crate) crc32: u32,
}

/// A payload that cannot be decoded as the message of its kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frame of kind {kind:?} cannot be decoded: {reason}")]
pub(crate) struct PayloadError {
    kind: Kind,
    reason: String,
}

impl PayloadError {
    fn new(kind: Kind, reason: String) -> Self {
        Self { kind, reason }
    }
}

/// Encodes a value as a payload.
pub(crate) fn to_payload<T: Serialize>(value: &T) -> Vec<u8> {
    codec::encode_value(value)
}

/// Encodes a value as a frame.
pub(crate) fn to_frame<T: Serialize>(group: u64, kind: Kind, request_id: u64, value: &T) -> Bytes {
    frame::encode_small(group, kind, request_id, &to_payload(value))
}

/// Decodes the value in a frame's payload. The payload must contain nothing else.
pub(crate) fn from_frame<T: DeserializeOwned>(frame: &Frame) -> Result<T, PayloadError> {
    from_bytes(frame.kind, &frame.payload)
}

fn from_bytes<T: DeserializeOwned>(kind: Kind, bytes: &[u8]) -> Result<T, PayloadError> {
    codec::decode_value(bytes).map_err(|reason| PayloadError { kind, reason })
}

/// Encodes a value as a frame, with the wire version before it.
pub(crate) fn to_versioned_frame<T: Serialize>(kind: Kind, version: u16, value: &T) -> Bytes {
    let mut payload = version.to_le_bytes().to_vec();
    payload.extend(to_payload(value));
    frame::encode_small(FIRST_GROUP, kind, 0, &payload)
}

/// The wire version at the beginning of a payload, and the rest of the payload, whose format depends on the
/// version.
pub(crate) fn split_version(frame: &Frame) -> Result<(u16, &[u8]), PayloadError> {
    let (version, rest) = frame
        .payload
        .split_first_chunk::<2>()
        .ok_or_else(|| PayloadError { kind: frame.kind, reason: "the wire version is missing".to_owned() })?;
    Ok((u16::from_le_bytes(*version), rest))
}

/// Decodes the value after a wire version. The caller has checked that the version is this node's own.
pub(crate) fn from_versioned<T: DeserializeOwned>(kind: Kind, bytes: &[u8]) -> Result<T, PayloadError> {
    from_bytes(kind, bytes)
}

/// Encodes an append as the pieces of its frame: the length of the header, the header in postcard, and the
/// entries as they are stored. The entries are not copied. If the payload would be larger than `max_bytes`,
/// returns its size as `Err`.
pub(crate) fn append_to_frame<C: RaftTypeConfig>(
    group: u64,
    request_id: u64,
    request: &AppendEntriesRequest<C>,
    max_bytes: u32,
) -> Result<Vec<Bytes>, usize> {
    let head = to_payload(&request.header);
    let head_length = u32::try_from(head.len()).expect("the header of an append is small");
    let mut small = head_length.to_le_bytes().to_vec();
    small.extend(head);
    let bulk = request.entries.encoded();
    let size = small.len() + bulk.iter().map(Bytes::len).sum::<usize>();
    if size > max_bytes as usize {
        return Err(size);
    }
    frame::encode(group, Kind::Append, request_id, &small, bulk).ok_or(size)
}

/// Decodes the append in a frame. The entries are not copied: they refer to the frame's bytes, which will
/// also be stored.
pub(crate) fn append_from_frame<C: RaftTypeConfig>(
    frame: &Frame,
) -> Result<AppendEntriesRequest<C>, PayloadError> {
    let (length, rest) = frame
        .payload
        .split_first_chunk::<4>()
        .ok_or_else(|| PayloadError::new(frame.kind, "the header length is missing".to_owned()))?;
    let length = u32::from_le_bytes(*length);
    if length > MAX_SMALL_FRAME_BYTES || length as usize > rest.len() {
        return Err(PayloadError::new(frame.kind, format!("invalid header length of {length} bytes")));
    }
    let header: AppendHeader<C::NodeId> = from_bytes(frame.kind, &rest[..length as usize])?;
    let entries = frame.payload.slice(4 + length as usize..);
    let entries = if entries.is_empty() {
        EntryRange::empty()
    } else {
        let batch =
            EntryBatch::decode(entries).map_err(|error| PayloadError::new(frame.kind, error.to_string()))?;
        EntryRange::from_batch(batch)
    };
    Ok(AppendEntriesRequest { header, entries })
}

#[cfg(test)]
mod tests {
    use openraft_adapters::{Entry, EntryPayload};
    use openraft_engine::{LogId, StoreId, Vote};

    use super::*;
    use crate::T;

    fn request(entries: &[&str]) -> AppendEntriesRequest<T> {
        let entries = entries
            .iter()
            .enumerate()
            .map(|(i, data)| {
                Entry::new(LogId::new(2, 1, 5 + i as u64), EntryPayload::Normal((*data).to_owned()))
            })
            .collect();
        AppendEntriesRequest {
            header: AppendHeader {
                from: Replica { node_id: 1, store_id: StoreId(77) },
                vote: Vote::new_committed(2, 1),
                prev_log_id: Some(LogId::new(1, 1, 4)),
                committed: None,
                position: 3,
                ..Default::default()
            },
            entries: EntryRange::from_entries(entries),
        }
    }

    fn frame_of(request: &AppendEntriesRequest<T>) -> Frame {
        let mut bytes: Bytes = append_to_frame(7, 9, request, u32::MAX).unwrap().concat().into();
        frame::FrameDecoder::new(u32::MAX).decode(&mut bytes).unwrap().unwrap()
    }

    #[test]
    fn an_append_arrives_as_it_was_sent_and_its_entries_are_not_copied_on_the_way_out() {
        let sent = request(&["a", "bc"]);
        let pieces = append_to_frame(7, 9, &sent, u32::MAX).unwrap();
        assert_eq!(pieces[1].as_ptr(), sent.entries.encoded()[0].as_ptr());
        let frame = frame_of(&sent);
        let came: AppendEntriesRequest<T> = append_from_frame(&frame).unwrap();
        assert_eq!((frame.group, frame.request_id), (7, 9));
        assert_eq!(came.header, sent.header);
        assert_eq!(came.entries.encoded().concat(), sent.entries.encoded().concat());
    }

    #[test]
    fn an_append_without_entries_is_a_message_too() {
        let came: AppendEntriesRequest<T> = append_from_frame(&frame_of(&request(&[]))).unwrap();
        assert!(came.entries.is_empty());
    }

    #[test]
    fn an_append_over_the_limit_is_not_sent() {
        assert!(append_to_frame(0, 1, &request(&["abc"]), 10).is_err());
    }
}
