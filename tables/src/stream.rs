//! All tables as one stream of bytes.
//!
//! The header is the byte [`FORMAT`], a byte that is 1 if there is a hash, and the 8-byte hash. Each item
//! after that starts with a byte for its kind. Names, keys and values are prefixed with a 4-byte length.
//! Numbers are little-endian. Tables and rows are sorted and empty tables are omitted, so the same tables
//! always produce the same bytes.

use std::io::{self, Read, Write};

use crate::error::Error;
use crate::span::{Direction, Span};
use crate::table::{Name, OwnedName};
use crate::view::View;
use crate::writer::Writer;

const FORMAT: u8 = 1;
pub(crate) const END: u8 = 0;
/// Followed by the name of the table to which the next rows belong.
pub(crate) const TABLE: u8 = 1;
/// Followed by a key and a value.
pub(crate) const ROW: u8 = 2;

impl View {
    /// Writes all tables and the [hash](Self::hash_of_writes), for [`Writer::import`].
    ///
    /// # Errors
    /// If the file or `out` fails.
    pub fn export(&self, out: &mut dyn Write) -> Result<(), Error> {
        export_item(out, &header(self.0.hash), &[])?;
        for name in self.0.names().into_iter().filter(|name| name.is_data()) {
            for (number, row) in self.0.scan(name, Span::ALL, Direction::Up).enumerate() {
                let row = row?;
                if number == 0 {
                    export_item(out, &[TABLE], &[name.to_string().as_bytes()])?;
                }
                export_item(out, &[ROW], &[row.key(), row.value()])?;
            }
        }
        self.check()?;
        export_item(out, &[END], &[])
    }
}

fn export_item(out: &mut dyn Write, kind: &[u8], parts: &[&[u8]]) -> Result<(), Error> {
    write_item(out, kind, parts).map_err(|error| Error::from_io("writing a table snapshot", &error))
}

pub(crate) fn header(hash: Option<u64>) -> Vec<u8> {
    [&[FORMAT, hash.is_some().into()], &hash.unwrap_or(0).to_le_bytes()[..]].concat()
}

pub(crate) fn write_item(out: &mut dyn Write, kind: &[u8], parts: &[&[u8]]) -> io::Result<()> {
    out.write_all(kind)?;
    for part in parts {
        out.write_all(&u32::try_from(part.len()).map_err(io::Error::other)?.to_le_bytes())?;
        out.write_all(part)?;
    }
    Ok(())
}

/// # Panics
/// If a part is 4 GiB or larger, which no table allows.
pub(crate) fn push_item(out: &mut Vec<u8>, kind: u8, parts: &[&[u8]]) {
    write_item(out, &[kind], parts).expect("keys and values have at most 1 GiB");
}

impl Writer {
    /// Reads the output of [`View::export`], and nothing after it. The tables must be empty.
    ///
    /// # Errors
    /// If the file or `input` fails, or the stream is not valid.
    pub fn import(&mut self, input: &mut dyn Read) -> Result<(), Error> {
        let hash = read_header(input)?;
        self.set_hash(None);
        read_rows(input, &mut |name, key, value| {
            self.set(name, key, Some(value));
            self.check_all()
        })?;
        self.set_hash(hash);
        Ok(())
    }
}

/// Returns the hash.
pub(crate) fn read_header(input: &mut dyn Read) -> Result<Option<u64>, Error> {
    let [FORMAT] = read_array(input)? else {
        return Err(invalid(
            "its format is unknown. A newer release may have written it. To create tables from your own data, use `Backup::import`",
        ));
    };
    match (read_array(input)?, u64::from_le_bytes(read_array(input)?)) {
        ([0], 0) => Ok(None),
        ([1], hash) => Ok(Some(hash)),
        _ => Err(invalid("its hash is malformed")),
    }
}

type VisitRow<'a> = &'a mut dyn FnMut(Name<'_>, &[u8], &[u8]) -> Result<(), Error>;

/// Reads the items after the header, up to the end.
pub(crate) fn read_rows(input: &mut dyn Read, visit: VisitRow<'_>) -> Result<(), Error> {
    let mut table: Option<OwnedName> = None;
    let mut last_key = None;
    loop {
        let may_end = table.is_none() || last_key.is_some();
        match (read_array(input)?, &table) {
            ([END], _) if may_end => return Ok(()),
            ([TABLE], _) if may_end => {
                table = Some(next_table(input, table.as_ref())?);
                last_key = None;
            }
            ([ROW], Some(table)) => {
                let key = length_prefixed(input)?;
                let value = length_prefixed(input)?;
                if last_key.as_ref() >= Some(&key) {
                    return Err(invalid("its keys are out of order"));
                }
                visit(table.get(), &key, &value)?;
                last_key = Some(key);
            }
            _ => return Err(invalid("it contains an unknown or misplaced item")),
        }
    }
}

fn next_table(input: &mut dyn Read, last: Option<&OwnedName>) -> Result<OwnedName, Error> {
    let text = length_prefixed(input)?;
    let name = str::from_utf8(&text).ok().and_then(Name::parse);
    let name = name.filter(|name| name.is_data() && Some(*name) > last.map(OwnedName::get));
    name.map(Name::owned).ok_or_else(|| invalid("a table name is malformed or out of order"))
}

fn read_array<const BYTES: usize>(input: &mut dyn Read) -> Result<[u8; BYTES], Error> {
    let mut bytes = [0; BYTES];
    input.read_exact(&mut bytes).map_err(unreadable)?;
    Ok(bytes)
}

/// Reads a length-prefixed part. Memory grows with the bytes that actually arrive, not with the stated length.
fn length_prefixed(input: &mut dyn Read) -> Result<Vec<u8>, Error> {
    let length = u32::from_le_bytes(read_array(input)?) as usize;
    let mut bytes = Vec::with_capacity(length.min(1 << 16));
    input.take(length as u64).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() == length { Ok(bytes) } else { Err(unreadable(io::ErrorKind::UnexpectedEof.into())) }
}

fn unreadable(cause: io::Error) -> Error {
    Error::from_io("reading a table snapshot", &cause)
}

pub(crate) fn invalid(reason: &str) -> Error {
    Error::other(format_args!("this is not a valid table snapshot: {reason}"))
}
