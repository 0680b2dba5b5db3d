//! The encoded form of entries, the same on the disk and on the network: the length in four bytes
//! (little-endian), then the entry in postcard: flags, log id, session, payload. The records and frames that
//! contain entries have a version and a checksum.

use bytes::Bytes;
use openraft_engine::RaftEntry;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::entry::{ENTRY_OVERHEAD_BYTES, KNOWN_FLAGS};
use super::postcard_support::DecodeFailure;
#[doc(hidden)]
pub use super::postcard_support::{decode_error_text, try_encode_value, write_value};
use crate::{ClientSession, Entry, EntryPayload, LogIdOf, MembershipOf, RaftTypeConfig};

/// Why bytes are not valid entries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The bytes end inside an entry.
    #[error("an entry is truncated: expected {wanted} more bytes, but only {left} are left")]
    Truncated {
        /// How many bytes should follow.
        wanted: usize,
        /// How many bytes follow.
        left: usize,
    },
    /// The bytes are not an entry.
    #[error("an entry cannot be decoded: {0}")]
    Malformed(String),
    /// The proposal in the entry cannot be decoded as the application's type, for example because that type
    /// has changed.
    #[error(
        "the proposal in entry {log_id} cannot be decoded as {proposal} ({cause}): it was written by a \
         program with a different proposal type. Nothing is lost: run the program that wrote it, or change \
         this one to decode it as well (add variants only at the end of an enum; never remove or reorder \
         them or change their fields)"
    )]
    Proposal {
        /// The log id of the entry.
        log_id: String,
        /// The application's type for proposals.
        proposal: &'static str,
        /// The error of the decoder.
        cause: String,
    },
    /// A newer release wrote the entry.
    #[error("an entry has unknown flags {0:#x}: it was written by a newer release")]
    UnknownFlags(u32),
    /// The indexes are not consecutive.
    #[error("the indexes are not consecutive: entry {found} follows entry {after}")]
    Gap {
        /// The index before the gap.
        after: u64,
        /// The index after the gap.
        found: u64,
    },
    /// An entry has the greatest possible index, so that no other could follow it.
    #[error("an entry has the greatest possible index, so none can follow it")]
    NoEnd,
    /// There is no entry, although there must be one.
    #[error("expected at least one entry")]
    Empty,
}

/// The size of a value in postcard, in bytes.
pub(crate) fn encoded_size<T: Serialize>(value: &T) -> u64 {
    postcard::serialized_size(value).map_or(0, |n| n as u64)
}

/// Encodes a value in postcard. Frames, stored values and requests between nodes use this form.
///
/// # Panics
/// If the type cannot be serialised.
pub fn encode_value<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("writing to memory does not fail for a type that serialises")
}

/// For error messages: the types that postcard cannot decode, although serde can derive their implementations.
#[doc(hidden)]
pub const NOT_SELF_DESCRIBING: &str = "the format is not self-describing, so a type that uses serde_json::Value, #[serde(untagged)], \
                                       #[serde(flatten)], #[serde(tag)] or skip_serializing_if must be wrapped in openraft_node::Json";

/// Decodes the value in `bytes`, which must contain nothing else.
///
/// # Errors
/// The decoder's error message.
pub fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok((_, left)) => Err(left_over(left)),
        Err(error) => Err(decode_error_text(error)),
    }
}

// Not generic, so it is compiled once and not for each type that is decoded.
fn left_over(bytes: &[u8]) -> String {
    format!("{} bytes are left over", bytes.len())
}

/// The encoded entries, the offset at which each begins, and the offset at which the last one ends. This is
/// fastest if they take at most `expected` bytes.
pub(crate) fn encode_entries<C: RaftTypeConfig>(
    entries: &[Entry<C>],
    expected: usize,
) -> (Vec<u8>, Vec<usize>) {
    // postcard writes a `Vec<u8>` byte by byte. That is faster into a slice than into a buffer that may grow.
    let mut out = vec![0; expected];
    let mut end = 0;
    let mut offsets = Vec::with_capacity(entries.len() + 1);
    offsets.push(0);
    for entry in entries {
        let body = end + 4;
        let length = match postcard::to_slice(entry, out.get_mut(body..).unwrap_or_default()) {
            Ok(written) => written.len(),
            // The buffer is full. If the error was a different one, `encode_value` hits it too, and panics.
            Err(_) => {
                out.resize(body, 0);
                out.append(&mut encode_value(entry));
                out.len() - body
            }
        };
        let stated = u32::try_from(length).expect("an entry is smaller than 4 GiB");
        out[end..body].copy_from_slice(&stated.to_le_bytes());
        end = body + length;
        offsets.push(end);
    }
    out.truncate(end);
    (out, offsets)
}

/// Like [`encode_entries`], but copies the `proposals` that are already encoded. Each has the position of its entry.
pub(crate) fn join_entries<C: RaftTypeConfig>(
    entries: &[Entry<C>],
    proposals: &[(usize, Bytes)],
    expected: usize,
) -> (Vec<u8>, Vec<usize>) {
    let mut out = Vec::with_capacity(expected);
    let mut offsets = Vec::with_capacity(entries.len() + 1);
    offsets.push(0);
    let mut proposals = proposals.iter().peekable();
    for (position, entry) in entries.iter().enumerate() {
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        match proposals.next_if(|(encoded_position, _)| *encoded_position == position) {
            Some((_, proposal)) => {
                assert!(matches!(entry.payload, EntryPayload::Normal(_)), "{entry:?} has no proposal");
                let head: Head<C> =
                    (entry.flags, entry.log_id, entry.session.as_deref().copied(), PROPOSAL_VARIANT);
                write_value(&head, &mut out).expect("writing to memory does not fail");
                out.extend_from_slice(proposal);
            }
            None => out.append(&mut encode_value(entry)),
        }
        let length = u32::try_from(out.len() - start - 4).expect("an entry is smaller than 4 GiB");
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
        offsets.push(out.len());
    }
    assert!(proposals.next().is_none(), "the proposals must be in the order of their entries");
    (out, offsets)
}

/// The weight of `entry`, whose encoded form with its length is `encoded`. This does not encode a proposal again.
pub(crate) fn weight_of_encoded<C: RaftTypeConfig>(entry: &Entry<C>, encoded: &[u8]) -> u64 {
    if !matches!(entry.payload, EntryPayload::Normal(_)) {
        return entry.size();
    }
    let (_, proposal) = postcard::take_from_bytes::<Head<C>>(&encoded[4..]).expect("it is a valid entry");
    ENTRY_OVERHEAD_BYTES + proposal.len() as u64
}

/// All entries in `bytes`, the offset at which each begins, and the offset at which the last one ends.
pub(crate) fn decode_entries<C: RaftTypeConfig>(
    bytes: &[u8],
) -> Result<(Vec<Entry<C>>, Vec<usize>), CodecError> {
    let mut entries = Vec::new();
    let mut offsets = vec![0];
    let mut rest = bytes;
    while !rest.is_empty() {
        let (body, next) = split_entry(rest)?;
        entries.push(decode_value(body).map_err(|cause| not_decoded::<C>(body, cause))?);
        offsets.push(bytes.len() - next.len());
        rest = next;
    }
    Ok((entries, offsets))
}

/// The first entry in `bytes`, without its length, and what follows it.
fn split_entry(bytes: &[u8]) -> Result<(&[u8], &[u8]), CodecError> {
    let Some((head, tail)) = bytes.split_first_chunk::<4>() else {
        return Err(CodecError::Truncated { wanted: 4, left: bytes.len() });
    };
    let length = u32::from_le_bytes(*head) as usize;
    if tail.len() < length {
        return Err(CodecError::Truncated { wanted: length, left: tail.len() });
    }
    let (body, next) = tail.split_at(length);
    // The flags come first. They alone decide whether this release can read the rest.
    let (flags, _) = postcard::take_from_bytes::<u32>(body).map_err(malformed)?;
    if flags & !KNOWN_FLAGS != 0 {
        return Err(CodecError::UnknownFlags(flags));
    }
    Ok((body, next))
}

fn malformed(error: DecodeFailure) -> CodecError {
    CodecError::Malformed(decode_error_text(error))
}

/// An encoded entry without its proposal: what a log store must know of it.
#[derive(Clone, Debug)]
pub struct EntryHead<C: RaftTypeConfig> {
    log_id: LogIdOf<C>,
    size: u64,
    membership: Option<MembershipOf<C>>,
}

impl<C: RaftTypeConfig> RaftEntry<C::NodeId, C::Node> for EntryHead<C> {
    fn log_id(&self) -> LogIdOf<C> {
        self.log_id
    }

    fn size(&self) -> u64 {
        self.size
    }

    fn membership(&self) -> Option<&MembershipOf<C>> {
        self.membership.as_ref()
    }
}

/// The heads of the entries in `bytes`. Proposals are not decoded, so they may be of any type. The iterator ends
/// after the first error.
pub fn entry_heads<C: RaftTypeConfig>(
    bytes: &[u8],
) -> impl Iterator<Item = Result<EntryHead<C>, CodecError>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let head = split_entry(rest).and_then(|(body, next)| {
            rest = next;
            entry_head(body)
        });
        if head.is_err() {
            rest = &[];
        }
        Some(head)
    })
}

/// The fields of an entry before its content: flags, log id, session, and the number of the variant of
/// `EntryPayload`.
type Head<C> = (u32, LogIdOf<C>, Option<ClientSession>, u32);

fn entry_head<C: RaftTypeConfig>(body: &[u8]) -> Result<EntryHead<C>, CodecError> {
    let ((_, log_id, _, variant), content) = postcard::take_from_bytes::<Head<C>>(body).map_err(malformed)?;
    let membership = match variant {
        MEMBERSHIP_VARIANT => Some(postcard::from_bytes(content).map_err(malformed)?),
        _ => None,
    };
    Ok(EntryHead { log_id, size: ENTRY_OVERHEAD_BYTES + content.len() as u64, membership })
}

/// The numbers of the variants `Normal` and `Membership` of `EntryPayload`.
const PROPOSAL_VARIANT: u32 = 1;
const MEMBERSHIP_VARIANT: u32 = 2;

/// Finds out why an entry cannot be decoded. If only the application's proposal is wrong, the error says so
/// and names the entry.
fn not_decoded<C: RaftTypeConfig>(body: &[u8], cause: String) -> CodecError {
    match postcard::take_from_bytes::<Head<C>>(body) {
        Ok(((_, log_id, _, PROPOSAL_VARIANT), _)) => CodecError::Proposal {
            log_id: log_id.to_string(),
            proposal: std::any::type_name::<C::D>(),
            cause,
        },
        Ok(((_, log_id, ..), _)) => CodecError::Malformed(format!("entry {log_id}: {cause}")),
        Err(_) => CodecError::Malformed(cause),
    }
}
