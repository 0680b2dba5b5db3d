//! Reads CSV (RFC 4180). Semicolons or tabs may separate the fields too, as in the spreadsheets of some
//! countries.

use bytes::Bytes;
use csv::{ReaderBuilder, StringRecord};

use super::text::{last_line, utf_8};
use super::{Input, LineError, insert};

const SEPARATORS: [char; 3] = [',', ';', '\t'];

/// Where a record has its key and its value.
#[derive(Clone, Copy)]
struct Columns {
    key: usize,
    value: usize,
    /// How many there are.
    all: usize,
    /// Whether a first line names them.
    named: bool,
}

const UNNAMED: Columns = Columns { key: 0, value: 1, all: 2, named: false };

const NO_HEADER: &str = "there is no header `key,value`; the first line is imported as a pair";
const LATE_HEADER: &str = "the header must be the first line; remove the lines above it";
const TITLE: &str = "there is no header `key,value`, and this line has no value; take it out if it is a title, or write the \
                     header above it";

/// Reads the columns that the header calls `key` and `value`; without such a header, the first column and the
/// second.
pub(super) fn parse(text: &[u8]) -> Result<Input, LineError> {
    let text = utf_8(text)?;
    let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    if let Some(separator) = separator_of_header(first) {
        return read(text, separator);
    }
    // Without a header, the separator is the one with which every record has two fields.
    let (mut fitting, mut refused) = (None, None);
    for separator in SEPARATORS.into_iter().filter(|separator| first.contains(*separator)) {
        match read(text, separator) {
            Ok(_) if fitting.is_some() => {
                let reason = "the comma, the semicolon or the tab may divide the fields; write a first line \
                              `key,value` with the one that does";
                return Err(LineError::new(1, reason));
            }
            Ok(input) => fitting = Some(input),
            Err(error) => refused = refused.or(Some(error)),
        }
    }
    match (fitting, refused) {
        (Some(input), _) => Ok(input),
        (None, Some(error)) => Err(error),
        (None, None) => read(text, ','),
    }
}

/// Whether a first line names the columns `key` and `value`.
pub(super) fn is_header(first: &str) -> bool {
    separator_of_header(first).is_some()
}

fn separator_of_header(first: &str) -> Option<char> {
    let names = |separator| first.split(separator).map(|name| name.trim().trim_matches('"'));
    SEPARATORS.into_iter().find(|separator| columns(names(*separator)).is_some())
}

fn columns<'a>(names: impl Iterator<Item = &'a str> + Clone) -> Option<Columns> {
    let place = |wanted: &str| names.clone().position(|name| name.trim().eq_ignore_ascii_case(wanted));
    Some(Columns { key: place("key")?, value: place("value")?, all: names.clone().count(), named: true })
}

fn read(text: &str, separator: char) -> Result<Input, LineError> {
    let mut reader = ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separator as u8)
        .from_reader(text.as_bytes());
    let (mut input, mut record) = (Input::default(), StringRecord::new());
    let (mut known, mut spaces_noted): (Option<Columns>, _) = (None, false);
    loop {
        let start = reader.position().byte() as usize;
        let more = reader.read_record(&mut record);
        // The text of this record may begin with the line ending of the one before.
        let written = text[start..reader.position().byte() as usize].trim_start_matches(['\r', '\n']);
        let fail = |reason: String| {
            let start = written.as_ptr() as usize - text.as_ptr() as usize;
            LineError::new(last_line(&text.as_bytes()[..start]), reason)
        };
        if !more.map_err(|error| fail(error.to_string()))? {
            return Ok(input);
        }
        check_quotes(written, &record, separator).map_err(fail)?;
        // Spreadsheets write empty rows as bare separators.
        if record.iter().all(str::is_empty) || (record.len() == 1 && record[0].trim().is_empty()) {
            continue;
        }
        let columns = match (known, columns(record.iter())) {
            (None, Some(columns)) => {
                known = Some(columns);
                input.notes.extend(check_header(&record, columns).map_err(fail)?);
                continue;
            }
            (None, None) if record.get(1) == Some("") => return Err(fail(TITLE.to_owned())),
            (None, None) => {
                input.notes.push(NO_HEADER.to_owned());
                *known.insert(UNNAMED)
            }
            (Some(Columns { named: false, .. }), Some(_)) => return Err(fail(LATE_HEADER.to_owned())),
            (Some(columns), _) => columns,
        };
        let (key, value) = pair(&record, columns).map_err(fail)?;
        if key.trim() != key && !spaces_noted {
            spaces_noted = true;
            input.notes.push(format!("the spaces around the key {key:?} are imported with it"));
        }
        insert(&mut input.pairs, key.to_owned(), Bytes::copy_from_slice(value.as_bytes())).map_err(fail)?;
    }
}

/// Says which columns are not imported.
fn check_header(names: &StringRecord, columns: Columns) -> Result<Option<String>, String> {
    if names.iter().any(|name| name.starts_with(' ')) {
        return Err(
            "there is a space after the separator, and in CSV it belongs to the field; take such spaces out"
                .to_owned(),
        );
    }
    let left = names.iter().enumerate().filter(|(i, _)| *i != columns.key && *i != columns.value);
    let left: Vec<&str> = left.map(|(_, name)| name.trim()).filter(|name| !name.is_empty()).collect();
    let note = || format!("only the columns `key` and `value` are imported, not `{}`", left.join("`, `"));
    Ok((!left.is_empty()).then(note))
}

fn pair(record: &StringRecord, columns: Columns) -> Result<(&str, &str), String> {
    let (Some(key), Some(value)) = (record.get(columns.key), record.get(columns.value)) else {
        return Err("a column is missing".to_owned());
    };
    if record.iter().skip(columns.all).any(|field| !field.is_empty()) {
        return Err(format!(
            "there are {} columns and not {}; a field with a separator in it must be quoted",
            record.len(),
            columns.all
        ));
    }
    Ok((key, value))
}

/// Refuses quotes that do not enclose a whole field: the parser would guess where the field ends.
fn check_quotes(written: &str, record: &StringRecord, separator: char) -> Result<(), String> {
    let mut rest = written;
    for (i, field) in record.iter().enumerate() {
        let after = if i == 0 { Some(rest) } else { rest.strip_prefix(separator) };
        rest = after.and_then(|rest| after_field(rest, field)).ok_or(
            "quotes must enclose a whole field, and a quote within them is written twice; one is missing or too many",
        )?;
    }
    Ok(())
}

/// The text after `field`, if `written` begins with this field in the form of RFC 4180.
fn after_field<'a>(written: &'a str, field: &str) -> Option<&'a str> {
    let Some(mut rest) = written.strip_prefix('"') else {
        // A quote within it, as in 5" pipe, is harmless.
        return (!field.trim_start().starts_with('"')).then(|| written.strip_prefix(field))?;
    };
    for (i, part) in field.split('"').enumerate() {
        rest = if i == 0 { rest } else { rest.strip_prefix("\"\"")? }.strip_prefix(part)?;
    }
    rest.strip_prefix('"')
}
