//! The bytes of a backup: a line that names the format, a line of JSON ([`Head`]), the content of a snapshot,
//! and a line with the SHA-256 of all that. The head states the length, so that a part is known as a part.

use std::io::{self, BufRead, Read};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use openraft_adapters::{SnapshotSource, StorageError};
use openraft_engine::{ClusterVersion, LogId};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::app::pipe::CHUNK_BYTES;

/// The first line of every backup of this format.
const FIRST_LINE: &str = "openraft backup 1\n";
/// The separator between the content and its checksum.
const CHECKSUM: &str = "\nsha256 ";
/// The checksum's line, with the end of the content's last one.
const CHECKSUM_BYTES: usize = CHECKSUM.len() + 64 + 1;
/// A head has some hundred bytes; the name of a cluster at most 1 KiB, in JSON up to six times as much.
const MAX_HEAD_BYTES: u64 = 16 << 10;

/// What a backup says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) cluster: String,
    pub(crate) cluster_version: u16,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) requires_token: bool,
    pub(crate) last_log_id: LogId<u64>,
    pub(crate) bytes: u64,
}

/// A backup's bytes, in pieces.
pub(super) fn encoded(
    head: &Head,
    source: Arc<dyn SnapshotSource>,
) -> BoxStream<'static, Result<Bytes, StorageError>> {
    let first = first_lines(head);
    let hasher = Sha256::new().chain_update(&first);
    let begin = stream::iter([Ok(Bytes::from(first))]);
    let rest = stream::unfold(Some((source, 0, hasher)), |state| async move {
        let (source, offset, mut hasher) = state?;
        if offset == source.len() {
            return Some((Ok(Bytes::from(last_line(hasher))), None));
        }
        match source.read_at(offset, CHUNK_BYTES).await {
            Ok(piece) if piece.is_empty() => {
                let reason = format!("the snapshot ends at byte {offset} of {}", source.len());
                Some((Err(StorageError::message("reading a snapshot for a backup", reason)), None))
            }
            Ok(piece) => {
                hasher.update(&piece);
                let next = (source, offset + piece.len() as u64, hasher);
                Some((Ok(piece), Some(next)))
            }
            Err(error) => Some((Err(error), None)),
        }
    });
    begin.chain(rest).boxed()
}

pub(crate) fn first_lines(head: &Head) -> String {
    let head = serde_json::to_string(head).expect("names and numbers are JSON");
    format!("{FIRST_LINE}{head}\n")
}

pub(crate) fn last_line(hasher: Sha256) -> String {
    let hex: String = hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{CHECKSUM}{hex}\n")
}

/// The head of a backup, or why it is no whole backup. `content` gets the snapshot in pieces, before the
/// checksum is known.
///
/// # Errors
/// If it cannot be read, or `content` fails.
pub(crate) fn read(
    mut input: impl BufRead,
    content: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<Result<Head, String>> {
    let mut first = Vec::new();
    input.by_ref().take(FIRST_LINE.len() as u64).read_to_end(&mut first)?;
    if first != FIRST_LINE.as_bytes() {
        let other = first.starts_with(b"openraft backup ");
        return Ok(Err(if other {
            "a newer release wrote it: restore it with that release".to_owned()
        } else {
            "it is not a backup of this library".to_owned()
        }));
    }
    let mut line = Vec::new();
    input.by_ref().take(MAX_HEAD_BYTES).read_until(b'\n', &mut line)?;
    let head: Head = match serde_json::from_slice(&line) {
        Ok(head) => head,
        Err(error) => return Ok(Err(format!("its second line is damaged: {error}"))),
    };
    if head.cluster_version > ClusterVersion::NEWEST.0 {
        return Ok(Err(format!(
            "its cluster had version {}, and this program knows versions up to {}: restore it with a newer release",
            head.cluster_version,
            ClusterVersion::NEWEST
        )));
    }
    let mut hasher = Sha256::new().chain_update(&first).chain_update(&line);
    let (mut piece, mut left) = (vec![0; CHUNK_BYTES], head.bytes);
    while left > 0 {
        let most = left.min(CHUNK_BYTES as u64) as usize;
        let length = input.read(&mut piece[..most])?;
        if length == 0 {
            let held = head.bytes - left;
            return Ok(Err(format!(
                "it is only a part of a backup: it has {held} of the {} bytes of the state. Copy it again, or take an \
                 earlier one",
                head.bytes
            )));
        }
        hasher.update(&piece[..length]);
        content(&piece[..length])?;
        left -= length as u64;
    }
    let mut last = Vec::new();
    input.take(CHECKSUM_BYTES as u64 + 1).read_to_end(&mut last)?;
    let expected = last_line(hasher);
    Ok(if last == expected.as_bytes() {
        Ok(head)
    } else if last.len() < CHECKSUM_BYTES {
        Err("it is only a part of a backup: its end is missing. Copy it again, or take an earlier one"
            .to_owned())
    } else {
        Err("it is damaged: its checksum does not match. Copy it again, or take an earlier one".to_owned())
    })
}
