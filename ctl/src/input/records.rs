//! Parses CSV records (RFC 4180), with any separator.

use csv::ReaderBuilder;
pub use csv::StringRecord;

use super::line_error::LineError;
use super::text::last_line;

/// Returns the non-empty records in `text`, each with the number of its first line. `separator` must be
/// ASCII. A record whose quotes do not enclose whole fields is an error.
pub fn records(
    text: &str,
    separator: char,
) -> impl Iterator<Item = Result<(usize, StringRecord), LineError>> {
    let mut reader = ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separator as u8)
        .from_reader(text.as_bytes());
    let mut line = 1;
    // The byte offset up to which line breaks have been counted.
    let mut counted = 0;
    let all = std::iter::from_fn(move || {
        let start = reader.position().byte() as usize;
        let mut record = StringRecord::new();
        let more = reader.read_record(&mut record);
        let end = reader.position().byte() as usize;
        // This record's text may begin with the previous record's line ending.
        let written = text[start..end].trim_start_matches(['\r', '\n']);
        line += last_line(&text.as_bytes()[counted..end - written.len()]) - 1;
        counted = end - written.len();
        let checked = match more {
            Ok(false) => return None,
            Ok(true) => check_quotes(written, &record, separator),
            Err(error) => Err(error.to_string()),
        };
        Some(checked.map(|()| (line, record)).map_err(|reason| LineError::new(line, reason)))
    });
    all.filter(|record| !record.as_ref().is_ok_and(|(_, record)| is_empty(record)))
}

/// Whether a record is blank, or has only separators, which is how spreadsheets write an empty row.
fn is_empty(record: &StringRecord) -> bool {
    record.iter().all(str::is_empty) || (record.len() == 1 && record[0].trim().is_empty())
}

/// Refuses quotes that do not enclose a whole field: the parser would guess where the field ends.
fn check_quotes(written: &str, record: &StringRecord, separator: char) -> Result<(), String> {
    let mut rest = written;
    for (i, field) in record.iter().enumerate() {
        let after = if i == 0 { Some(rest) } else { rest.strip_prefix(separator) };
        rest = after.and_then(|rest| after_field(rest, field)).ok_or(
            "missing or extra quote; quotes must enclose a whole field, and a quote inside a field must be \
             doubled",
        )?;
    }
    Ok(())
}

/// Returns the text after `field`, if `written` begins with that field as RFC 4180 encodes it.
fn after_field<'a>(written: &'a str, field: &str) -> Option<&'a str> {
    let Some(mut rest) = written.strip_prefix('"') else {
        // A quote inside an unquoted field, as in 5" pipe, is harmless.
        return if field.trim_start().starts_with('"') { None } else { written.strip_prefix(field) };
    };
    for (i, part) in field.split('"').enumerate() {
        if i > 0 {
            rest = rest.strip_prefix("\"\"")?;
        }
        rest = rest.strip_prefix(part)?;
    }
    rest.strip_prefix('"')
}
