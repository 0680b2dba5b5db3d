//! All tables as one stream of bytes.
//!
//! It begins with the byte [`FORMAT`], a byte that is 1 if there is a hash, and the hash in 8 bytes. Each item after that
//! begins with a byte for its kind. A name, a key and a value each follow their length in 4 bytes. Numbers are
//! little-endian. Tables and rows are in order, and no table is empty: so equal tables give equal bytes.

use std::io::{self, Read, Write};

use crate::error::Error;
use crate::span::{Direction, Span};
use crate::table::{Name, OwnedName};
use crate::view::View;
use crate::writer::Writer;

const FORMAT: u8 = 1;
pub(crate) const END: u8 = 0;
/// Its name. The rows after it are its own.
pub(crate) const TABLE: u8 = 1;
/// Its key, and its value.
pub(crate) const ROW: u8 = 2;

impl View {
    /// Writes all tables and the [hash](Self::hash_of_writes), for [`Writer::import`].
    ///
    /// # Errors
    /// If the file or `out` fails.
    pub fn export(&self, out: &mut dyn Write) -> Result<(), Error> {
        let mut write = |kind: &[u8], parts: &[&[u8]]| {
            write_item(out, kind, parts).map_err(|error| Error::from_io("writing a table snapshot", &error))
        };
        write(&header(self.0.hash), &[])?;
        for name in self.0.names().into_iter().filter(|name| name.is_data()) {
            for (number, row) in self.0.scan(name, Span::ALL, Direction::Up).enumerate() {
                let row = row?;
                if number == 0 {
                    write(&[TABLE], &[name.to_string().as_bytes()])?;
                }
                write(&[ROW], &[row.key(), row.value()])?;
            }
        }
        self.check()?;
        write(&[END], &[])
    }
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
/// If a part has 4 GiB, which no table holds.
pub(crate) fn push_item(out: &mut Vec<u8>, kind: u8, parts: &[&[u8]]) {
    write_item(out, &[kind], parts).expect("keys and values have at most 1 GiB");
}

impl Writer {
    /// Reads what [`View::export`] has written, and nothing behind it. The tables must be empty.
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
    let (mut table, mut last_key) = (None::<OwnedName>, None);
    loop {
        let may_end = table.is_none() || last_key.is_some();
        match (read_array(input)?, &table) {
            ([END], _) if may_end => return Ok(()),
            ([TABLE], _) if may_end => (table, last_key) = (Some(next_table(input, table.as_ref())?), None),
            ([ROW], Some(table)) => {
                let (key, value) = (length_prefixed(input)?, length_prefixed(input)?);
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

/// Takes memory only for bytes that arrive.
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
