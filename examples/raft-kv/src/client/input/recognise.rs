//! Recognises the format of an input, if the user has not stated it.
//!
//! Input with a tab in every line is always read as an export, so that a backup is restored whatever its keys
//! look like. Any other input is read only if exactly one format fits it.

use crate::cli::InputFormat;
use crate::client::lines::{self, numbered, split};

use super::{Input, LineError, csv, parse_as};

pub(super) fn parse(text: &[u8]) -> Result<Input, LineError> {
    let Some((first_number, first)) = numbered(text).next() else { return Ok(Input::default()) };
    let tabs_everywhere = numbered(text).all(|(_, line)| has_tab(line));
    // The first line that can only belong to one format.
    let decisive = numbered(text)
        .filter(|(_, line)| !has_tab(line))
        .find_map(|(number, line)| Some((number, format_of(line)?)));
    if let Some((number, format)) = decisive {
        if number == first_number {
            return parse_as(format, text);
        }
        let name = if format == InputFormat::Json { "JSON" } else { "a CSV header" };
        let reason = format!("this looks like {name}, but the lines above it do not; remove them");
        return Err(LineError::new(number, reason));
    }
    if first.starts_with(b"Package:") && !has_tab(first) {
        return parse_as(InputFormat::Dpkg, text);
    }
    match lines::parse(text) {
        Ok(pairs) => Ok(Input { pairs, warnings: warnings(text)? }),
        Err(error) if tabs_everywhere => Err(error),
        // If both formats fail, report the error of the one that read more of the input.
        Err(error) => csv::parse(text).map_err(|csv_error| {
            if csv_error.line >= error.line && has_separator(first) {
                LineError::new(csv_error.line, format!("read as CSV, {}", csv_error.reason))
            } else {
                error
            }
        }),
    }
}

/// The format of a line that no other format can have.
fn format_of(line: &[u8]) -> Option<InputFormat> {
    if looks_like_json(line) {
        Some(InputFormat::Json)
    } else if std::str::from_utf8(line).is_ok_and(csv::is_header) {
        Some(InputFormat::Csv)
    } else {
        None
    }
}

fn has_tab(line: &[u8]) -> bool {
    line.contains(&b'\t')
}

fn has_separator(text: &[u8]) -> bool {
    text.contains(&b',') || text.contains(&b';')
}

/// Whether a line begins a JSON object or list. If its brackets close before the first space, it is JSON only
/// if it has quotes: {user1}:name is a key.
fn looks_like_json(line: &[u8]) -> bool {
    let line = line.trim_ascii_start();
    let word = line.split(|byte| *byte == b' ').next().unwrap_or_default();
    matches!(line.first(), Some(b'{' | b'['))
        && (word.len() == line.len()
            || count_any(word, b"\"'") > 0
            || count_any(word, b"{[") != count_any(word, b"}]"))
}

fn count_any(text: &[u8], wanted: &[u8]) -> usize {
    text.iter().filter(|byte| wanted.contains(byte)).count()
}

/// A line that is read as a pair.
struct Pair<'a> {
    number: usize,
    key: &'a [u8],
    value: &'a [u8],
    /// A tab ends the key, not a space.
    tab: bool,
}

/// A test for lines that the user may have meant differently, and the warning about them.
type Heuristic = (fn(&Pair<'_>) -> bool, &'static str);

/// These are only warnings: the user may mean such a line, and an export may contain it.
const HEURISTICS: [Heuristic; 8] = [
    (
        |pair| {
            pair.number == 1
                && pair.key.eq_ignore_ascii_case(b"key")
                && pair.value.eq_ignore_ascii_case(b"value")
        },
        "`key` and `value` are imported as a pair; if this is a header, use --format csv",
    ),
    (
        |pair| pair.number == 1 && pair.tab && pair.value.is_empty(),
        "the value is empty; if this is a title, remove it",
    ),
    (
        |pair| pair.key.starts_with(b"\"") || is_quoted(pair.value),
        "the quotes are imported too; if they only enclose a field, use --format csv",
    ),
    (
        |pair| matches!(pair.key, b"#" | b"//" | b"--" | b";"),
        "this is imported as a key, although it looks like a comment",
    ),
    (
        |pair| pair.tab && pair.value.contains(&b'\t'),
        "everything after the first tab is imported as the value, including further tabs",
    ),
    (
        |pair| {
            let text = if pair.tab { pair.key } else { pair.value };
            text.starts_with(b" ") || text.ends_with(b" ")
        },
        "a space at the beginning or end of a key or value is imported with it",
    ),
    (
        |pair| pair.key.starts_with("\u{feff}".as_bytes()),
        "the key begins with a byte-order mark, which is imported with it",
    ),
    (
        |pair| std::str::from_utf8(pair.value).is_err(),
        "the value is not UTF-8 and is imported byte for byte; if the file has another encoding, save it as UTF-8",
    ),
];

/// Whether this looks like a quoted CSV field that contains escaped quotes.
fn is_quoted(field: &[u8]) -> bool {
    field.len() > 3
        && field.starts_with(b"\"")
        && field.ends_with(b"\"")
        && field.windows(2).any(|two| two == b"\"\"")
}

/// Whether there are several lines, and all have the same number of commas or of semicolons. Text with
/// brackets does not count, because a separator in brackets belongs to a value.
fn has_columns(text: &[u8]) -> bool {
    !text.iter().any(|byte| b"{[".contains(byte))
        && (has_columns_at(text, b',') || has_columns_at(text, b';'))
}

fn has_columns_at(text: &[u8], separator: u8) -> bool {
    // A separator that is followed by a space is prose.
    let mut counts = numbered(text)
        .map(|(_, line)| line.windows(2).filter(|two| two[0] == separator && two[1] != b' ').count());
    let Some(first) = counts.next() else { return false };
    first > 0 && counts.next() == Some(first) && counts.all(|count| count == first)
}

/// Returns a warning for the first line that each heuristic applies to. Fails if a line is probably not a pair
/// at all.
fn warnings(text: &[u8]) -> Result<Vec<String>, LineError> {
    let mut found: Vec<(usize, &str)> = Vec::new();
    let mut has_tabs = false;
    // The first line whose key ends at a space, and the first such line with a separator in its key.
    let mut spaced = None;
    let mut comma = None;
    for (number, line) in numbered(text) {
        let Some((key, value)) = split(line) else { continue };
        let pair = Pair { number, key, value, tab: line[key.len()] == b'\t' };
        if line.contains(&b'\r') {
            return Err(LineError::new(
                number,
                "the line contains a carriage return; write \\r if it is part of the value, and use \
                 consistent line endings",
            ));
        }
        has_tabs |= pair.tab;
        if !pair.tab {
            spaced.get_or_insert(number);
        }
        if !pair.tab && comma.is_none() && has_separator(key) {
            comma = Some(number);
        }
        for (applies, message) in HEURISTICS {
            if applies(&pair) && !found.iter().any(|(_, known)| *known == message) {
                found.push((number, message));
            }
        }
    }
    if has_tabs && let Some(number) = spaced {
        found.push((
            number,
            "the key ends at a space, though other lines have a tab; if this is a title, remove it",
        ));
    }
    if let Some(number) = comma {
        if csv::parse(text).is_ok() {
            return Err(LineError::new(
                number,
                "the key may end at the comma, as in CSV, or at the space; use --format csv or --format lines",
            ));
        }
        found.push((number, "the comma is imported as part of the key, which ends at the space"));
    } else if let Some(number) = spaced
        && !has_tabs
        && has_columns(text)
    {
        found.push((
            number,
            "the key ends at the space, though all lines have columns; if this is CSV, use --format csv",
        ));
    }
    Ok(found.iter().map(|(number, message)| format!("line {number}: {message}")).collect())
}
