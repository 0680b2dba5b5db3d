//! Writes and reads the backup of one group. `bundle` puts several of these into one file.
//!
//! ```text
//! openraft backup 1     the format
//! {"cluster":...}       the head, as one line of JSON
//! ...                   the content of a snapshot
//! sha256 ...            the checksum of everything above
//! ```
//!
//! In format 1, the head states the length of the content, so a truncated file is recognized as such.
//!
//! Format 2 is for a snapshot whose length is not known in advance, so its head states none. The content is a sequence
//! of frames: a length in four bytes, little-endian, followed by that many bytes. An empty frame ends it.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Read};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use openraft_adapters::{SnapshotSource, StorageError, UNKNOWN_LENGTH};
use openraft_engine::{ClusterId, ClusterVersion, LogId};
use serde::{Deserialize, Serialize};

use crate::base::checksum::Checksum;
use crate::base::pipe::CHUNK_BYTES;
use crate::base::sets::named;

/// The first line of format 1.
const FIRST_LINE_SIZED: &str = "openraft backup 1\n";
/// The first line of format 2.
const FIRST_LINE_FRAMED: &str = "openraft backup 2\n";
/// How the first line of every format begins, including future ones.
const FIRST_LINE_PREFIX: &[u8] = b"openraft backup ";
/// The size of the length at the start of a frame.
const FRAME_LENGTH_BYTES: u64 = 4;
/// The separator between the content and its checksum.
const CHECKSUM_PREFIX: &str = "\nsha256 ";
/// The size of everything after the content: the separator, 64 hex digits and a newline.
const LAST_LINE_BYTES: usize = CHECKSUM_PREFIX.len() + 64 + 1;
/// A head is normally a few hundred bytes. The cluster name is at most 1 KiB, which JSON escapes can make six times
/// as long.
pub(super) const HEAD_BYTES_MAX: u64 = 16 << 10;

/// Why a file cannot be restored. The text follows "FILE cannot be restored: ".
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidBackup {
    #[error("it is not an openraft backup")]
    NotABackup,
    #[error("it was written by a newer release: restore it with that release")]
    NewerFormat,
    #[error(
        "it has cluster version {version}, but this binary supports only versions up to {newest}: restore it with \
         a newer release",
        newest = ClusterVersion::NEWEST
    )]
    NewerClusterVersion { version: u16 },
    #[error("its second line is corrupt: {0}")]
    CorruptHead(serde_json::Error),
    /// The head states a length in format 2, or none in format 1.
    #[error("its second line is corrupt: it does not match the first")]
    HeadContradictsFormat,
    #[error(
        "it is only part of a backup: it has {found} of the state's {expected} bytes. Copy it again, or use \
         an earlier backup"
    )]
    ContentTruncated { found: u64, expected: u64 },
    #[error("it is only part of a backup: its end is missing. Copy it again, or use an earlier backup")]
    EndMissing,
    #[error("it is corrupt: its checksum does not match. Copy it again, or use an earlier backup")]
    ChecksumMismatch,
    #[error("it is only part of a backup: it starts with group {first_group}")]
    GroupZeroMissing { first_group: u64 },
    #[error(
        "it is a partial backup, which leaves out {}. To restore the rest, pass --accept-missing-groups \
         (`Restore::accept_missing_groups`)",
        named("group", groups)
    )]
    Partial { groups: BTreeSet<u64> },
    #[error("it is corrupt: it contains group {group}, but lists it as missing")]
    MissingGroupPresent { group: u64 },
    /// A bundle does not state a valid number of parts, or its list of missing groups contradicts its format.
    #[error("its second line is corrupt")]
    CorruptPartCount,
    #[error("it is corrupt: group {group} is out of order")]
    GroupOutOfOrder { group: u64 },
    /// One part of a bundle is invalid. Parts are numbered from 1.
    #[error("in part {part} of {parts}, {reason}")]
    InPart { part: usize, parts: usize, reason: Box<InvalidBackup> },
}

/// Why reading a backup has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    /// The input could not be read, or the [`GroupContent`] callback failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Invalid(#[from] InvalidBackup),
}

/// The metadata of one group's backup. This is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) cluster: String,
    /// For group 0: the ids of the clusters that this one has replaced, followed by its own. Empty in backups from
    /// release 0.3.0 or earlier.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) cluster_ids: Vec<ClusterId>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) group: u64,
    pub(crate) cluster_version: u16,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) requires_token: bool,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) app_version: u16,
    /// When the backup began, in seconds since 1970. Release 0.2.0 did not record this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) taken_at: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_stale: bool,
    pub(crate) last_log_id: LogId<u64>,
    /// The length of the snapshot, or [`UNKNOWN_LENGTH`] in format 2.
    #[serde(default = "unknown_length", skip_serializing_if = "is_unknown")]
    pub(crate) bytes: u64,
}

impl Head {
    pub(super) fn check_version(&self) -> Result<(), InvalidBackup> {
        if self.cluster_version > ClusterVersion::NEWEST.0 {
            return Err(InvalidBackup::NewerClusterVersion { version: self.cluster_version });
        }
        Ok(())
    }
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

fn unknown_length() -> u64 {
    UNKNOWN_LENGTH
}

fn is_unknown(bytes: &u64) -> bool {
    *bytes == UNKNOWN_LENGTH
}

/// Wraps `piece` in a frame of format 2.
pub(crate) fn framed(piece: &[u8]) -> Vec<u8> {
    debug_assert!(u32::try_from(piece.len()).is_ok(), "{} bytes do not fit into a frame", piece.len());
    [&(piece.len() as u32).to_le_bytes(), piece].concat()
}

/// Streams the backup of the snapshot in `source`. The stream ends at its first error, without a checksum.
pub(crate) fn encoded(
    head: &Head,
    source: Arc<dyn SnapshotSource>,
) -> BoxStream<'static, Result<Bytes, StorageError>> {
    let header = first_lines(head);
    let encoder = Encoder { source, offset: 0, hasher: Checksum::of(header.as_bytes()) };
    let rest = stream::unfold(Some(encoder), |encoder| async move { Some(encoder?.next_piece().await) });
    stream::iter([Ok(Bytes::from(header))]).chain(rest).boxed()
}

/// Produces the content of a backup, and then its checksum.
struct Encoder {
    source: Arc<dyn SnapshotSource>,
    /// Where to read next. It equals `source.len()` once the content has ended, even if that is [`UNKNOWN_LENGTH`].
    offset: u64,
    hasher: Checksum,
}

impl Encoder {
    /// Returns the next piece of the backup, and the encoder for the rest if there is any.
    async fn next_piece(self) -> (Result<Bytes, StorageError>, Option<Self>) {
        let Self { source, offset, mut hasher } = self;
        if offset == source.len() {
            let hash = hasher.finish().await;
            return (Ok(Bytes::from(last_line(hash))), None);
        }
        let piece = match source.read_at(offset, CHUNK_BYTES).await {
            Ok(piece) => piece,
            Err(error) => return (Err(error), None),
        };

        let is_framed = is_unknown(&source.len());
        if piece.is_empty() && !is_framed {
            let reason = format!("the snapshot ends at byte {offset} of {}", source.len());
            return (Err(StorageError::message("reading a snapshot for a backup", reason)), None);
        }
        // An empty read is the end of a snapshot of unknown length. It is written as the empty frame.
        let next_offset = if piece.is_empty() { UNKNOWN_LENGTH } else { offset + piece.len() as u64 };
        let output = if is_framed { Bytes::from(framed(&piece)) } else { piece };
        hasher.add(output.clone()).await;
        (Ok(output), Some(Self { source, offset: next_offset, hasher }))
    }
}

/// The two lines before the content: the format and the head.
pub(crate) fn first_lines(head: &Head) -> String {
    let first_line = if is_unknown(&head.bytes) { FIRST_LINE_FRAMED } else { FIRST_LINE_SIZED };
    let json = serde_json::to_string(head).expect("names and numbers are JSON");
    format!("{first_line}{json}\n")
}

/// Everything after the content.
pub(crate) fn last_line(hash: [u8; 32]) -> String {
    let hex: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{CHECKSUM_PREFIX}{hex}\n")
}

/// A callback that receives a group's head with each piece of its snapshot. An empty piece announces a new group, and
/// no other piece is empty.
pub(crate) type GroupContent<'a> = &'a mut dyn FnMut(&Head, &[u8]) -> io::Result<()>;

/// Reads the line that names the format, which has the same length in all formats. Returns fewer bytes if the input
/// ends early.
pub(super) fn read_first_line(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut first_line = Vec::new();
    input.take(FIRST_LINE_SIZED.len() as u64).read_to_end(&mut first_line)?;
    Ok(first_line)
}

/// Reads the line of JSON, up to a limit.
pub(super) fn read_second_line(input: &mut dyn BufRead, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut second_line = Vec::new();
    input.take(bytes_max).read_until(b'\n', &mut second_line)?;
    Ok(second_line)
}

/// How the end of the content is found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    /// Format 1: the head states the length.
    Sized,
    /// Format 2: an empty frame marks the end.
    Framed,
}

impl Format {
    fn parse(first_line: &[u8]) -> Result<Self, InvalidBackup> {
        if first_line == FIRST_LINE_SIZED.as_bytes() {
            Ok(Self::Sized)
        } else if first_line == FIRST_LINE_FRAMED.as_bytes() {
            Ok(Self::Framed)
        } else if first_line.starts_with(FIRST_LINE_PREFIX) {
            Err(InvalidBackup::NewerFormat)
        } else {
            Err(InvalidBackup::NotABackup)
        }
    }
}

/// Reads and verifies the rest of one group's backup, whose `first_line` the caller has read.
///
/// `content` receives the snapshot before the checksum is verified. The returned head has the snapshot's length, even
/// in format 2.
pub(super) fn read(
    first_line: &[u8],
    input: &mut dyn BufRead,
    content: GroupContent<'_>,
) -> Result<Head, DecodeError> {
    let format = Format::parse(first_line)?;
    let second_line = read_second_line(input, HEAD_BYTES_MAX)?;
    let head = parse_head(&second_line, format)?;
    let mut hasher = Checksum::of(&[first_line, &second_line].concat());

    // Announce the group.
    content(&head, &[])?;
    let mut reader = ContentReader { input: &mut *input, hasher: &mut hasher, buffer: vec![0; CHUNK_BYTES] };
    let bytes = match format {
        Format::Sized => reader.copy_exactly(head.bytes, &mut |piece| content(&head, piece))?,
        Format::Framed => reader.copy_frames(&mut |piece| content(&head, piece))?,
    };
    check_last_line(input, hasher)?;
    Ok(Head { bytes, ..head })
}

fn parse_head(second_line: &[u8], format: Format) -> Result<Head, InvalidBackup> {
    let head: Head = serde_json::from_slice(second_line).map_err(InvalidBackup::CorruptHead)?;
    let implied_format = if is_unknown(&head.bytes) { Format::Framed } else { Format::Sized };
    if implied_format != format {
        return Err(InvalidBackup::HeadContradictsFormat);
    }
    head.check_version()?;
    Ok(head)
}

/// Reads the line with the checksum, and compares it with the hash of what `hasher` has seen.
pub(super) fn check_last_line(input: &mut dyn BufRead, hasher: Checksum) -> Result<(), DecodeError> {
    let mut found = Vec::new();
    input.take(LAST_LINE_BYTES as u64).read_to_end(&mut found)?;
    let expected = last_line(hasher.finish_blocking());
    if found.len() < LAST_LINE_BYTES {
        return Err(InvalidBackup::EndMissing.into());
    }
    if found != expected.as_bytes() {
        return Err(InvalidBackup::ChecksumMismatch.into());
    }
    Ok(())
}

/// Receives pieces of content. None of them is empty.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Reads the content of a backup, and hashes every byte that it reads.
struct ContentReader<'a> {
    input: &'a mut dyn BufRead,
    hasher: &'a mut Checksum,
    buffer: Vec<u8>,
}

impl ContentReader<'_> {
    /// Copies the content of format 1 to `sink`, and returns its length.
    fn copy_exactly(&mut self, expected: u64, sink: Sink<'_>) -> Result<u64, DecodeError> {
        let found = self.copy_up_to(expected, sink)?;
        if found < expected {
            return Err(InvalidBackup::ContentTruncated { found, expected }.into());
        }
        Ok(found)
    }

    /// Copies the content of format 2 to `sink`, without the framing, and returns its length.
    fn copy_frames(&mut self, sink: Sink<'_>) -> Result<u64, DecodeError> {
        let mut total = 0;
        loop {
            let length = self.read_frame_length()?;
            if length == 0 {
                return Ok(total);
            }
            if self.copy_up_to(length, sink)? < length {
                return Err(InvalidBackup::EndMissing.into());
            }
            total += length;
        }
    }

    fn read_frame_length(&mut self) -> Result<u64, DecodeError> {
        let mut bytes = Vec::new();
        self.copy_up_to(FRAME_LENGTH_BYTES, &mut |piece| io::Write::write_all(&mut bytes, piece))?;
        let complete = bytes.try_into().map_err(|_| InvalidBackup::EndMissing)?;
        Ok(u64::from(u32::from_le_bytes(complete)))
    }

    /// Copies `limit` bytes to `sink`, or fewer if the input ends first. Returns how many it has copied.
    fn copy_up_to(&mut self, limit: u64, sink: Sink<'_>) -> io::Result<u64> {
        let mut remaining = limit;
        while remaining > 0 {
            let wanted = remaining.min(CHUNK_BYTES as u64) as usize;
            let length = self.input.read(&mut self.buffer[..wanted])?;
            if length == 0 {
                break;
            }
            let piece = &self.buffer[..length];
            self.hasher.add_blocking(piece);
            sink(piece)?;
            remaining -= length as u64;
        }
        Ok(limit - remaining)
    }
}
