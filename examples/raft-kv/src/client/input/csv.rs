//! Reads CSV (RFC 4180). Semicolons or tabs may separate the fields too, as in the spreadsheets of some
//! countries.

use bytes::Bytes;
use openraft_ctl::input::records::{StringRecord, records};

use super::text::utf_8;
use super::{Input, LineError, insert};

const SEPARATORS: [char; 3] = [',', ';', '\t'];

/// Where a record has its key and its value.
#[derive(Clone, Copy)]
struct Columns {
    key: usize,
    value: usize,
    /// The number of columns.
    all: usize,
    /// Whether a header names the columns.
    named: bool,
}

const UNNAMED: Columns = Columns { key: 0, value: 1, all: 2, named: false };

const NO_HEADER: &str = "there is no header `key,value`; the first line is imported as a pair";
const LATE_HEADER: &str = "the header must be the first line; remove the lines above it";
const TITLE: &str = "there is no header `key,value`, and this line has no value; remove it if it is a title, \
                     or add the header above it";

/// Reads the columns that the header calls `key` and `value`; without such a header, the first column and the
/// second.
pub(super) fn parse(text: &[u8]) -> Result<Input, LineError> {
    let text = utf_8(text)?;
    let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    if let Some(separator) = separator_of_header(first) {
        return read(text, separator);
    }
    // Without a header, the separator is the one with which every record has two fields.
    let mut fitting = None;
    let mut refused = None;
    for separator in SEPARATORS.into_iter().filter(|separator| first.contains(*separator)) {
        match read(text, separator) {
            Ok(_) if fitting.is_some() => {
                let reason = "the separator could be a comma, a semicolon or a tab; add a header `key,value` \
                              that uses the right one";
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
    SEPARATORS.into_iter().find(|separator| {
        let names = first.split(*separator).map(|name| name.trim().trim_matches('"'));
        columns(names).is_some()
    })
}

fn columns<'a>(names: impl Iterator<Item = &'a str> + Clone) -> Option<Columns> {
    let key = names.clone().position(|name| name.trim().eq_ignore_ascii_case("key"))?;
    let value = names.clone().position(|name| name.trim().eq_ignore_ascii_case("value"))?;
    Some(Columns { key, value, all: names.count(), named: true })
}

fn read(text: &str, separator: char) -> Result<Input, LineError> {
    let mut input = Input::default();
    let mut known: Option<Columns> = None;
    let mut has_warned_of_spaces = false;
    for record in records(text, separator) {
        let (line, record) = record?;
        let fail = |reason: String| LineError::new(line, reason);
        let columns = match (known, columns(record.iter())) {
            (None, Some(columns)) => {
                known = Some(columns);
                input.warnings.extend(check_header(&record, columns).map_err(fail)?);
                continue;
            }
            (None, None) if record.get(1) == Some("") => return Err(fail(TITLE.to_owned())),
            (None, None) => {
                input.warnings.push(NO_HEADER.to_owned());
                *known.insert(UNNAMED)
            }
            (Some(Columns { named: false, .. }), Some(_)) => return Err(fail(LATE_HEADER.to_owned())),
            (Some(columns), _) => columns,
        };
        let (key, value) = pair(&record, columns).map_err(fail)?;
        if key.trim() != key && !has_warned_of_spaces {
            has_warned_of_spaces = true;
            input.warnings.push(format!("the spaces around the key {key:?} are imported with it"));
        }
        insert(&mut input.pairs, key.to_owned(), Bytes::copy_from_slice(value.as_bytes())).map_err(fail)?;
    }
    Ok(input)
}

/// Validates the header, and returns a warning if some columns are not imported.
fn check_header(names: &StringRecord, columns: Columns) -> Result<Option<String>, String> {
    if names.iter().any(|name| name.starts_with(' ')) {
        return Err(
            "there is a space after the separator, which CSV treats as part of the field; remove such spaces"
                .to_owned(),
        );
    }
    let others = names.iter().enumerate().filter(|(i, _)| *i != columns.key && *i != columns.value);
    let ignored: Vec<&str> = others.map(|(_, name)| name.trim()).filter(|name| !name.is_empty()).collect();
    if ignored.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!("only the columns `key` and `value` are imported, not `{}`", ignored.join("`, `"))))
}

fn pair(record: &StringRecord, columns: Columns) -> Result<(&str, &str), String> {
    let (Some(key), Some(value)) = (record.get(columns.key), record.get(columns.value)) else {
        return Err("a column is missing".to_owned());
    };
    if record.iter().skip(columns.all).any(|field| !field.is_empty()) {
        return Err(format!(
            "found {} columns instead of {}; a field that contains the separator must be quoted",
            record.len(),
            columns.all
        ));
    }
    Ok((key, value))
}
