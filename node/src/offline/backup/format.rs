//! The bytes of a backup: a line that names the format, a line of JSON ([`Head`]), the content of a snapshot,
//! and a line with the SHA-256 of all that. The head states the length, so that a part is known as a part.
//!
//! Format 2 is for a snapshot whose length is not known in advance. Its head states none. The content comes in
//! pieces, each behind its length in four bytes, little-endian, and ends with an empty one.
//!
//! Each of these has one group. `bundle` puts those of several groups into one file.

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

/// The first line of a backup that states its length, and of one in pieces.
const FIRST_LINE: &str = "openraft backup 1\n";
const FIRST_LINE_OF_PIECES: &str = "openraft backup 2\n";
/// The separator between the content and its checksum.
const CHECKSUM: &str = "\nsha256 ";
/// The checksum's line, with the end of the content's last one.
const CHECKSUM_BYTES: usize = CHECKSUM.len() + 64 + 1;
/// A head has some hundred bytes; the name of a cluster at most 1 KiB, in JSON up to six times as much.
pub(super) const MAX_HEAD_BYTES: u64 = 16 << 10;

/// What a backup says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) cluster: String,
    /// In the group 0: the ids that the cluster has replaced, and then its own. Up to release 0.3.0, there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) cluster_ids: Vec<ClusterId>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) group: u64,
    pub(crate) cluster_version: u16,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) requires_token: bool,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) app_version: u16,
    /// When the backup began, in seconds since 1970. Earlier releases do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) taken_at: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_stale: bool,
    pub(crate) last_log_id: LogId<u64>,
    #[serde(default = "unknown", skip_serializing_if = "is_unknown")]
    pub(crate) bytes: u64,
}

impl Head {
    pub(super) fn check_version(&self) -> Result<(), String> {
        if self.cluster_version > ClusterVersion::NEWEST.0 {
            return Err(format!(
                "it has cluster version {}, but this binary supports only versions up to {}: restore it with \
                 a newer release",
                self.cluster_version,
                ClusterVersion::NEWEST
            ));
        }
        Ok(())
    }
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

fn unknown() -> u64 {
    UNKNOWN_LENGTH
}

fn is_unknown(bytes: &u64) -> bool {
    *bytes == UNKNOWN_LENGTH
}

/// A piece of format 2.
pub(crate) fn framed(piece: &[u8]) -> Vec<u8> {
    [&(piece.len() as u32).to_le_bytes(), piece].concat()
}

/// A backup's bytes, in pieces.
pub(crate) fn encoded(
    head: &Head,
    source: Arc<dyn SnapshotSource>,
) -> BoxStream<'static, Result<Bytes, StorageError>> {
    let first = first_lines(head);
    let hasher = Checksum::of(first.as_bytes());
    let begin = stream::iter([Ok(Bytes::from(first))]);
    let rest = stream::unfold(Some((source, 0, hasher)), |state| async move {
        let (source, offset, mut hasher) = state?;
        if offset == source.len() {
            return Some((Ok(Bytes::from(last_line(hasher.finish().await))), None));
        }
        match source.read_at(offset, CHUNK_BYTES).await {
            Ok(piece) if is_unknown(&source.len()) => {
                let frame = Bytes::from(framed(&piece));
                hasher.add(frame.clone()).await;
                let next = if piece.is_empty() { UNKNOWN_LENGTH } else { offset + piece.len() as u64 };
                Some((Ok(frame), Some((source, next, hasher))))
            }
            Ok(piece) if piece.is_empty() => {
                let reason = format!("the snapshot ends at byte {offset} of {}", source.len());
                Some((Err(StorageError::message("reading a snapshot for a backup", reason)), None))
            }
            Ok(piece) => {
                hasher.add(piece.clone()).await;
                let next = (source, offset + piece.len() as u64, hasher);
                Some((Ok(piece), Some(next)))
            }
            Err(error) => Some((Err(error), None)),
        }
    });
    begin.chain(rest).boxed()
}

pub(crate) fn first_lines(head: &Head) -> String {
    let first = if is_unknown(&head.bytes) { FIRST_LINE_OF_PIECES } else { FIRST_LINE };
    let head = serde_json::to_string(head).expect("names and numbers are JSON");
    format!("{first}{head}\n")
}

pub(crate) fn last_line(hash: [u8; 32]) -> String {
    let hex: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{CHECKSUM}{hex}\n")
}

/// As many bytes as the first line of a backup has.
pub(super) fn read_first_line(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut first = Vec::new();
    input.take(FIRST_LINE.len() as u64).read_to_end(&mut first).map(|_| first)
}

/// Gets the head of a group, and a piece of its snapshot. Each group's first piece is empty, and no other is.
pub(crate) type GroupContent<'a> = &'a mut dyn FnMut(&Head, &[u8]) -> io::Result<()>;

/// The head of the backup that begins with the line `first`, or why it is no whole backup. `content` gets the
/// snapshot in pieces, before the checksum is known. The head that this returns always has the length.
///
/// # Errors
/// If it cannot be read, or `content` fails.
pub(super) fn read(
    first: &[u8],
    input: &mut dyn BufRead,
    content: GroupContent<'_>,
) -> io::Result<Result<Head, String>> {
    let is_in_pieces = first == FIRST_LINE_OF_PIECES.as_bytes();
    if first != FIRST_LINE.as_bytes() && !is_in_pieces {
        let other = first.starts_with(b"openraft backup ");
        return Ok(Err(if other {
            "it was written by a newer release: restore it with that release".to_owned()
        } else {
            "it is not an openraft backup".to_owned()
        }));
    }
    let mut line = Vec::new();
    input.take(MAX_HEAD_BYTES).read_until(b'\n', &mut line)?;
    let mut head: Head = match serde_json::from_slice::<Head>(&line) {
        Ok(head) if is_unknown(&head.bytes) == is_in_pieces => head,
        Ok(_) => return Ok(Err("its second line is corrupt: it does not match the first".to_owned())),
        Err(error) => return Ok(Err(format!("its second line is corrupt: {error}"))),
    };
    if let Err(reason) = head.check_version() {
        return Ok(Err(reason));
    }
    let mut hasher = Checksum::of(&[first, &line].concat());
    let (stated, mut reader) = (head.clone(), &mut *input);
    let content = &mut |piece: &[u8]| content(&stated, piece);
    content(&[])?;
    let mut copying = Copying { input: &mut reader, hasher: &mut hasher, buffer: vec![0; CHUNK_BYTES] };
    if is_in_pieces {
        let Some(bytes) = copying.pieces(content)? else { return Ok(Err(END_IS_MISSING.to_owned())) };
        head.bytes = bytes;
    } else {
        let held = copying.up_to(head.bytes, content)?;
        if held < head.bytes {
            return Ok(Err(format!(
                "it is only part of a backup: it has {held} of the state's {} bytes. Copy it again, or use \
                 an earlier backup",
                head.bytes
            )));
        }
    }
    Ok(check_last_line(input, hasher)?.map(|()| head))
}

/// Reads the line with the checksum of what `hasher` has got.
pub(super) fn check_last_line(input: &mut dyn BufRead, hasher: Checksum) -> io::Result<Result<(), String>> {
    let mut last = Vec::new();
    input.take(CHECKSUM_BYTES as u64).read_to_end(&mut last)?;
    Ok(match last == last_line(hasher.finish_blocking()).as_bytes() {
        true => Ok(()),
        false if last.len() < CHECKSUM_BYTES => Err(END_IS_MISSING.to_owned()),
        false => Err(OTHER_CHECKSUM.to_owned()),
    })
}

pub(super) const OTHER_CHECKSUM: &str =
    "it is corrupt: its checksum does not match. Copy it again, or use an earlier backup";
pub(super) const END_IS_MISSING: &str =
    "it is only part of a backup: its end is missing. Copy it again, or use an earlier backup";

type Content<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Reads the middle of a backup, and hashes it.
struct Copying<'a> {
    input: &'a mut dyn Read,
    hasher: &'a mut Checksum,
    buffer: Vec<u8>,
}

impl Copying<'_> {
    /// Passes on the next `bytes`, or fewer at the end of the input. Returns how many.
    fn up_to(&mut self, bytes: u64, content: Content<'_>) -> io::Result<u64> {
        let mut left = bytes;
        while left > 0 {
            let length = self.input.read(&mut self.buffer[..left.min(CHUNK_BYTES as u64) as usize])?;
            if length == 0 {
                break;
            }
            self.hasher.add_blocking(&self.buffer[..length]);
            content(&self.buffer[..length])?;
            left -= length as u64;
        }
        Ok(bytes - left)
    }

    /// Passes on all pieces, and returns their length. `None` if the input ends before them.
    fn pieces(&mut self, content: Content<'_>) -> io::Result<Option<u64>> {
        let mut total = 0;
        loop {
            let mut stated = Vec::new();
            self.up_to(4, &mut |bytes| io::Write::write_all(&mut stated, bytes))?;
            match stated.try_into().map(|stated| u64::from(u32::from_le_bytes(stated))) {
                Ok(0) => return Ok(Some(total)),
                Ok(length) if self.up_to(length, content)? == length => total += length,
                _ => return Ok(None),
            }
        }
    }
}
