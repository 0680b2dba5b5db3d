//! Format 3, for a cluster with groups: a line that names the format, a line of JSON with the number of parts, the
//! parts, and a line with the SHA-256 of all that.
//!
//! A part is the backup of one group in format 1 or 2. They are in ascending order, from the group 0 on. Empty lines
//! may come before a part: with them, the node shows that it still works on it.

use std::io::{self, BufRead, Read};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use openraft_adapters::StorageError;
use serde::{Deserialize, Serialize};

use super::format::{self, END_IS_MISSING, GroupContent, Head, MAX_HEAD_BYTES, OTHER_CHECKSUM};
use crate::base::checksum::Checksum;

const FIRST_LINE: &str = "openraft backup 3\n";
pub(crate) const EMPTY_LINE: Bytes = Bytes::from_static(b"\n");

pub(crate) type Pieces = BoxStream<'static, Result<Bytes, StorageError>>;

#[derive(Serialize, Deserialize)]
struct Contents {
    parts: usize,
}

pub(crate) fn first_lines(parts: usize) -> String {
    format!("{FIRST_LINE}{}\n", serde_json::to_string(&Contents { parts }).expect("a number is JSON"))
}

/// The bytes of a file with so many `parts`, whose bytes are `pieces`. It ends with their first error.
pub(crate) fn encoded(parts: usize, pieces: Pieces) -> Pieces {
    let pieces = stream::iter([Ok(Bytes::from(first_lines(parts)))]).chain(pieces);
    let next = async |state: Option<(Pieces, Checksum)>| {
        let Some((mut pieces, mut hasher)) = state else { return Ok(None) };
        let Some(piece) = pieces.try_next().await? else {
            return Ok(Some((format::last_line(hasher.finish().await).into(), None)));
        };
        hasher.add(piece.clone()).await;
        Ok(Some((piece, Some((pieces, hasher)))))
    };
    stream::try_unfold(Some((pieces.boxed(), Checksum::default())), next).boxed()
}

/// The heads of all groups in a file of any format, or why it is no whole backup. The first is that of the group 0.
/// `content` gets the snapshots in pieces, before the checksums are known.
///
/// # Errors
/// If it cannot be read, or `content` fails.
pub(crate) fn read(
    mut input: impl BufRead,
    content: GroupContent<'_>,
) -> io::Result<Result<Vec<Head>, String>> {
    let first = format::read_first_line(&mut input)?;
    let heads = match first == FIRST_LINE.as_bytes() {
        true => read_parts(Hashing { input: &mut input, hasher: Checksum::of(&first) }, content)?,
        false => format::read(&first, &mut input, content)?.map(|head| vec![head]),
    };
    Ok(match heads {
        Ok(_) if !input.fill_buf()?.is_empty() => Err(OTHER_CHECKSUM.to_owned()),
        Ok(heads) if heads[0].group != 0 => {
            Err(format!("it is only part of a backup: it starts with group {}", heads[0].group))
        }
        heads => heads,
    })
}

fn read_parts(mut input: Hashing<'_>, content: GroupContent<'_>) -> io::Result<Result<Vec<Head>, String>> {
    let mut line = Vec::new();
    input.by_ref().take(MAX_HEAD_BYTES).read_until(b'\n', &mut line)?;
    let Ok(Contents { parts: parts @ 1.. }) = serde_json::from_slice(&line) else {
        return Ok(Err("its second line is corrupt".to_owned()));
    };
    let mut heads: Vec<Head> = Vec::new();
    while heads.len() < parts {
        while input.fill_buf()?.starts_with(&EMPTY_LINE) {
            input.consume(EMPTY_LINE.len());
        }
        let (first, last) = (format::read_first_line(&mut input)?, heads.last().map(|head| head.group));
        if first.len() < FIRST_LINE.len() {
            return Ok(Err(END_IS_MISSING.to_owned()));
        }
        match format::read(&first, &mut input, content)? {
            Ok(head) if Some(head.group) > last => heads.push(head),
            Ok(head) => return Ok(Err(format!("it is corrupt: group {} is out of order", head.group))),
            Err(reason) => return Ok(Err(format!("in part {} of {parts}, {reason}", heads.len() + 1))),
        }
    }
    Ok(format::check_last_line(input.input, input.hasher)?.map(|()| heads))
}

/// Hashes all that is read through it.
struct Hashing<'a> {
    input: &'a mut dyn BufRead,
    hasher: Checksum,
}

impl Read for Hashing<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.input.read(bytes).inspect(|length| self.hasher.add_blocking(&bytes[..*length]))
    }
}

impl BufRead for Hashing<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        // These bytes are in the buffer already, so this reads nothing.
        if let Some(Ok(buffered)) = (length > 0).then(|| self.input.fill_buf()) {
            self.hasher.add_blocking(&buffered[..length]);
        }
        self.input.consume(length);
    }
}
