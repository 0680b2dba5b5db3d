//! Writes and reads formats 3 and 4, which hold the backups of a cluster's groups in one file.
//!
//! ```text
//! openraft backup 3     the format
//! {"parts":2}           the number of parts
//! ...                   the parts
//! sha256 ...            the checksum of everything above
//! ```
//!
//! Each part is one group's backup in format 1 or 2, with its own checksum. The parts are ordered by group, starting
//! with group 0. Empty lines may precede a part: the node sends them as keep-alives while it prepares that part.
//!
//! Format 4 is for a partial backup. It differs only in the second line, which also lists the groups that were left out:
//! `{"parts":2,"missing":[{"group":2,"slots":[[8192,16383]]}]}`. It has its own number because releases up to 0.5.0 would
//! ignore that list.

use std::io::{self, BufRead, Read};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use openraft_adapters::StorageError;
use serde::{Deserialize, Serialize};

use super::format::{self, DecodeError, GroupContent, Head, InvalidBackup};
use super::missing::{Completeness, MissingGroup};
use crate::base::checksum::Checksum;

const FIRST_LINE: &str = "openraft backup 3\n";
const FIRST_LINE_PARTIAL: &str = "openraft backup 4\n";
/// The limit for the second line of format 4. It is enough for a plan with one group per slot.
const PARTIAL_CONTENTS_BYTES_MAX: u64 = 4 << 20;
/// The keep-alive that may precede a part.
pub(crate) const EMPTY_LINE: Bytes = Bytes::from_static(b"\n");

/// The bytes of a backup, as a stream.
pub(crate) type Pieces = BoxStream<'static, Result<Bytes, StorageError>>;

/// The second line of a bundle. This is a stored format.
#[derive(Serialize, Deserialize)]
struct Contents {
    parts: usize,
    /// Empty in format 3, and never in format 4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<MissingGroup>,
}

/// What a verified backup file contains.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The heads of its groups in ascending order, starting with group 0.
    pub(crate) heads: Vec<Head>,
    pub(crate) missing: Vec<MissingGroup>,
}

impl Manifest {
    /// The manifest of a backup that has only one group, and leaves out none.
    pub(super) fn single(head: Head) -> Self {
        Self { heads: vec![head], missing: Vec::new() }
    }
}

/// The two lines before the first part.
pub(crate) fn first_lines(parts: usize, missing: &[MissingGroup]) -> String {
    let first_line = if missing.is_empty() { FIRST_LINE } else { FIRST_LINE_PARTIAL };
    let contents = Contents { parts, missing: missing.to_vec() };
    let json = serde_json::to_string(&contents).expect("numbers are JSON");
    format!("{first_line}{json}\n")
}

/// Streams a bundle. `pieces` are the bytes of all its parts, and `parts` is their number. The stream ends at the first
/// error in `pieces`, without a checksum.
pub(crate) fn encoded(parts: usize, missing: &[MissingGroup], pieces: Pieces) -> Pieces {
    let header = stream::iter([Ok(Bytes::from(first_lines(parts, missing)))]);
    let encoder = Encoder { pieces: header.chain(pieces).boxed(), hasher: Checksum::default() };
    stream::try_unfold(Some(encoder), next_piece).boxed()
}

/// Passes `pieces` through, and appends their checksum.
struct Encoder {
    pieces: Pieces,
    hasher: Checksum,
}

/// Returns the next piece and the encoder for the rest. There is no encoder after the checksum, which ends the stream.
async fn next_piece(encoder: Option<Encoder>) -> Result<Option<(Bytes, Option<Encoder>)>, StorageError> {
    let Some(Encoder { mut pieces, mut hasher }) = encoder else { return Ok(None) };
    let Some(piece) = pieces.try_next().await? else {
        let last_line = format::last_line(hasher.finish().await);
        return Ok(Some((Bytes::from(last_line), None)));
    };
    hasher.add(piece.clone()).await;
    Ok(Some((piece, Some(Encoder { pieces, hasher }))))
}

/// Reads and verifies a backup file of any format. `content` receives the snapshots before their checksums are verified.
///
/// # Errors
/// The outer error means that `input` or `content` has failed. The inner one says why the file is not a valid backup.
pub(crate) fn read(
    mut input: impl BufRead,
    completeness: Completeness,
    content: GroupContent<'_>,
) -> io::Result<Result<Manifest, InvalidBackup>> {
    match read_file(&mut input, completeness, content) {
        Ok(manifest) => Ok(Ok(manifest)),
        Err(DecodeError::Invalid(reason)) => Ok(Err(reason)),
        Err(DecodeError::Io(error)) => Err(error),
    }
}

fn read_file(
    input: &mut dyn BufRead,
    completeness: Completeness,
    content: GroupContent<'_>,
) -> Result<Manifest, DecodeError> {
    let first_line = format::read_first_line(input)?;
    let is_partial = first_line == FIRST_LINE_PARTIAL.as_bytes();
    let manifest = if is_partial || first_line == FIRST_LINE.as_bytes() {
        let mut reader = HashingReader { input: &mut *input, hasher: Checksum::of(&first_line) };
        let contents = read_contents(&mut reader, is_partial)?;
        if is_partial && completeness == Completeness::Required {
            let groups = contents.missing.iter().map(|missing| missing.group).collect();
            return Err(InvalidBackup::Partial { groups }.into());
        }
        read_bundle(reader, contents, content)?
    } else {
        Manifest::single(format::read(&first_line, input, content)?)
    };

    // No checksum covers trailing bytes.
    if !input.fill_buf()?.is_empty() {
        return Err(InvalidBackup::ChecksumMismatch.into());
    }
    let first_group = manifest.heads[0].group;
    if first_group != 0 {
        return Err(InvalidBackup::GroupZeroMissing { first_group }.into());
    }
    Ok(manifest)
}

/// Reads the second line of a bundle.
fn read_contents(reader: &mut HashingReader<'_>, is_partial: bool) -> Result<Contents, DecodeError> {
    let bytes_max = if is_partial { PARTIAL_CONTENTS_BYTES_MAX } else { format::HEAD_BYTES_MAX };
    let second_line = format::read_second_line(reader, bytes_max)?;
    let contents: Contents =
        serde_json::from_slice(&second_line).map_err(|_| InvalidBackup::CorruptPartCount)?;
    let lists_missing_groups = !contents.missing.is_empty();
    if contents.parts == 0 || lists_missing_groups != is_partial {
        return Err(InvalidBackup::CorruptPartCount.into());
    }
    Ok(contents)
}

/// Reads everything after the second line of a bundle. Returns at least one head.
fn read_bundle(
    mut reader: HashingReader<'_>,
    contents: Contents,
    content: GroupContent<'_>,
) -> Result<Manifest, DecodeError> {
    let Contents { parts, missing } = contents;
    let mut heads: Vec<Head> = Vec::new();
    for part in 1..=parts {
        let head = read_part(&mut reader, part, parts, content)?;
        if heads.last().is_some_and(|previous| head.group <= previous.group) {
            return Err(InvalidBackup::GroupOutOfOrder { group: head.group }.into());
        }
        heads.push(head);
    }
    // The last line is not part of the hash, so it is read from the underlying input.
    format::check_last_line(reader.input, reader.hasher)?;
    for &MissingGroup { group, .. } in &missing {
        if heads.binary_search_by_key(&group, |head| head.group).is_ok() {
            return Err(InvalidBackup::MissingGroupPresent { group }.into());
        }
    }
    Ok(Manifest { heads, missing })
}

/// Reads the next part, and any keep-alives before it. `part` and `parts` are for the error message.
fn read_part(
    reader: &mut HashingReader<'_>,
    part: usize,
    parts: usize,
    content: GroupContent<'_>,
) -> Result<Head, DecodeError> {
    while reader.fill_buf()?.starts_with(&EMPTY_LINE) {
        reader.consume(EMPTY_LINE.len());
    }
    let first_line = format::read_first_line(reader)?;
    if first_line.len() < FIRST_LINE.len() {
        return Err(InvalidBackup::EndMissing.into());
    }
    match format::read(&first_line, reader, content) {
        Err(DecodeError::Invalid(reason)) => {
            Err(InvalidBackup::InPart { part, parts, reason: Box::new(reason) }.into())
        }
        result => result,
    }
}

/// Hashes every byte that is read or consumed through it.
struct HashingReader<'a> {
    input: &'a mut dyn BufRead,
    hasher: Checksum,
}

impl Read for HashingReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(bytes)?;
        self.hasher.add_blocking(&bytes[..length]);
        Ok(length)
    }
}

impl BufRead for HashingReader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        // The consumed bytes are still buffered, so `fill_buf` returns them without reading.
        if length > 0
            && let Ok(buffered) = self.input.fill_buf()
        {
            self.hasher.add_blocking(&buffered[..length]);
        }
        self.input.consume(length);
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::UNKNOWN_LENGTH;
    use openraft_engine::{ClusterVersion, LogId};
    use sha2::{Digest, Sha256};

    use super::*;

    const STATE: &[u8] = b"state";
    const ADVICE: &str = "Copy it again, or use an earlier backup";

    fn head(group: u64) -> Head {
        Head {
            cluster: "shop".to_owned(),
            cluster_ids: Vec::new(),
            group,
            cluster_version: ClusterVersion::NEWEST.0,
            requires_token: false,
            app_version: 0,
            taken_at: None,
            is_stale: false,
            last_log_id: LogId::new(1, 1, 1),
            bytes: STATE.len() as u64,
        }
    }

    fn with_checksum(header: &str, content: &[u8]) -> Vec<u8> {
        let mut file = [header.as_bytes(), content].concat();
        let last_line = format::last_line(Sha256::digest(&file).into());
        file.extend(last_line.as_bytes());
        file
    }

    fn part(head: &Head) -> Vec<u8> {
        with_checksum(&format::first_lines(head), STATE)
    }

    fn framed_part(group: u64) -> Vec<u8> {
        let header = format::first_lines(&Head { bytes: UNKNOWN_LENGTH, ..head(group) });
        with_checksum(&header, &[format::framed(STATE), format::framed(&[])].concat())
    }

    fn truncated(file: &[u8], lost_bytes: usize) -> Vec<u8> {
        file[..file.len() - lost_bytes].to_vec()
    }

    fn verify(file: &[u8]) -> Result<Vec<Head>, String> {
        Ok(read(file, Completeness::Optional, &mut |_, _| Ok(()))
            .unwrap()
            .map_err(|reason| reason.to_string())?
            .heads)
    }

    fn first_lines(parts: usize) -> String {
        super::first_lines(parts, &[])
    }

    #[test]
    fn only_a_partial_backup_has_format_4_and_it_is_read_only_with_consent() {
        assert_eq!(first_lines(2), "openraft backup 3\n{\"parts\":2}\n");
        let missing = vec![
            MissingGroup { group: 2, slots: Some((5..=9).into()) },
            MissingGroup { group: 7, slots: None },
        ];
        let header = super::first_lines(1, &missing);
        let contents = r#"{"parts":1,"missing":[{"group":2,"slots":[[5,9]]},{"group":7}]}"#;
        assert_eq!(header, format!("openraft backup 4\n{contents}\n"));

        let file = with_checksum(&header, &part(&head(0)));
        let accepted = read(&file[..], Completeness::Optional, &mut |_, _| Ok(())).unwrap();
        assert_eq!(accepted.unwrap(), Manifest { heads: vec![head(0)], missing });
        let refused = read(&file[..], Completeness::Required, &mut |_, _| panic!("it was read")).unwrap();
        assert!(refused.unwrap_err().to_string().contains("leaves out groups 2, 7"));
    }

    #[test]
    fn a_list_of_missing_groups_must_match_the_format_and_the_parts() {
        let parts = [part(&head(0)), part(&head(7))].concat();
        let without = |group| super::first_lines(2, &[MissingGroup { group, slots: None }]);
        let table = [
            (without(8).replace("backup 4", "backup 3"), "its second line is corrupt"),
            (first_lines(2).replace("backup 3", "backup 4"), "its second line is corrupt"),
            (without(7), "it is corrupt: it contains group 7, but lists it as missing"),
        ];
        for (header, reason) in table {
            assert_eq!(verify(&with_checksum(&header, &parts)), Err(reason.to_owned()), "{header}");
        }
    }

    #[test]
    fn a_bundle_may_mix_formats_and_contain_keep_alives() {
        let parts = [part(&head(0)), b"\n\n".to_vec(), framed_part(7)].concat();
        assert_eq!(verify(&with_checksum(&first_lines(2), &parts)), Ok(vec![head(0), head(7)]));
    }

    #[test]
    fn an_invalid_file_is_refused_with_the_reason() {
        let sized = part(&head(0));
        let framed = framed_part(0);
        let last_line_bytes = format::last_line([0; 32]).len();
        let head_with_length = format::first_lines(&head(0)).replace("backup 1", "backup 2");
        let end_missing = format!("it is only part of a backup: its end is missing. {ADVICE}");
        let mismatch = format!("it is corrupt: its checksum does not match. {ADVICE}");
        let table = [
            (b"something else".to_vec(), "it is not an openraft backup".to_owned()),
            (
                b"openraft backup 9\n".to_vec(),
                "it was written by a newer release: restore it with that release".to_owned(),
            ),
            (
                part(&Head { cluster_version: 999, ..head(0) }),
                format!(
                    "it has cluster version 999, but this binary supports only versions up to {}: restore it \
                     with a newer release",
                    ClusterVersion::NEWEST
                ),
            ),
            (
                with_checksum(&head_with_length, STATE),
                "its second line is corrupt: it does not match the first".to_owned(),
            ),
            (
                truncated(&sized, last_line_bytes + 2),
                format!("it is only part of a backup: it has 3 of the state's 5 bytes. {ADVICE}"),
            ),
            (truncated(&sized, 1), end_missing.clone()),
            (truncated(&framed, last_line_bytes + 2), end_missing.clone()),
            (truncated(&framed, last_line_bytes + 6), end_missing.clone()),
            ([&truncated(&sized, 2)[..], b"x\n"].concat(), mismatch.clone()),
            ([&sized[..], b"\n"].concat(), mismatch),
            (part(&head(7)), "it is only part of a backup: it starts with group 7".to_owned()),
            (with_checksum(&first_lines(0), &[]), "its second line is corrupt".to_owned()),
            ([first_lines(2).as_bytes(), &sized].concat(), end_missing.clone()),
            (
                [first_lines(2).as_bytes(), &truncated(&sized, 1)].concat(),
                format!("in part 1 of 2, {end_missing}"),
            ),
            (
                with_checksum(&first_lines(2), &sized.repeat(2)),
                "it is corrupt: group 0 is out of order".to_owned(),
            ),
        ];
        for (file, reason) in table {
            assert_eq!(verify(&file), Err(reason), "{}", file.escape_ascii());
        }
    }
}
