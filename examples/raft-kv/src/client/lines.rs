//! Keys and values as text: one pair a line, escaped so that any value survives.

use std::fmt::Write as _;

use bytes::Bytes;

use super::input::{LineError, Pairs, insert};

/// Writes one pair: key, tab, value, newline. In both, backslash, tab, newline and carriage return are
/// written as `\\`, `\t`, `\n`, `\r`, and a byte that is not UTF-8 as `\xHH`; a space in a key needs no
/// escape, because the tab comes first. A byte-order mark that begins a key is written as bytes too: at the
/// beginning of a file, it would say how the file is encoded.
pub(crate) fn write_line(out: &mut String, key: &str, value: &[u8]) {
    write_key(out, key);
    out.push('\t');
    escape(out, value);
    out.push('\n');
}

/// Writes a key with the same escapes.
pub(crate) fn write_key(out: &mut String, key: &str) {
    let rest = key.strip_prefix('\u{feff}');
    if rest.is_some() {
        out.push_str("\\xef\\xbb\\xbf");
    }
    escape(out, rest.unwrap_or(key).as_bytes());
}

fn escape(out: &mut String, bytes: &[u8]) {
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => out.push_str("\\\\"),
                '\t' => out.push_str("\\t"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                c => out.push(c),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(out, "\\x{byte:02x}"); // Writing to a String cannot fail.
        }
    }
}

/// Undoes [`write_line`]'s escapes.
fn unescape(text: &[u8]) -> Result<Vec<u8>, String> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.iter().copied();
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        out.push(match rest.next() {
            Some(b'\\') => b'\\',
            Some(b't') => b'\t',
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b'x') => {
                let high = rest.next().and_then(hex_digit);
                let low = rest.next().and_then(hex_digit);
                match (high, low) {
                    (Some(high), Some(low)) => (high * 16 + low) as u8,
                    _ => return Err("`\\x` needs two hexadecimal digits".to_owned()),
                }
            }
            _ => {
                return Err("a backslash must begin \\\\, \\t, \\n, \\r or \\xHH; write \\\\ for a literal \
                            backslash"
                    .to_owned());
            }
        });
    }
    Ok(out)
}

fn hex_digit(byte: u8) -> Option<u32> {
    char::from(byte).to_digit(16)
}

/// The lines that are not blank, without their line endings, numbered from 1.
pub(super) fn numbered(text: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let lines = text.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    (1..).zip(lines).filter(|(_, line)| !is_blank(line))
}

/// Whether there is neither key nor value. A key may consist of spaces, if a tab ends it.
fn is_blank(line: &[u8]) -> bool {
    line.trim_ascii().is_empty() && (line.starts_with(b"\t") || !line.contains(&b'\t'))
}

/// Splits a line into its escaped key and value: at the first tab, or if there is none, at the first space.
pub(super) fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = b"\t ".iter().find_map(|wanted| line.iter().position(|byte| byte == wanted))?;
    Some((&line[..end], &line[end + 1..]))
}

/// Reads lines `key<TAB>value`, or `key value` where a line has no tab. Blank lines are skipped.
pub(super) fn parse(text: &[u8]) -> Result<Pairs, LineError> {
    let mut pairs = Pairs::new();
    for (number, line) in numbered(text) {
        parse_line(&mut pairs, line).map_err(|reason| LineError::new(number, reason))?;
    }
    Ok(pairs)
}

fn parse_line(pairs: &mut Pairs, line: &[u8]) -> Result<(), String> {
    let (key, value) = split(line).ok_or("no tab or space ends the key; write `key<TAB>value`")?;
    let key = String::from_utf8(unescape(key)?).map_err(|_| "the key is not UTF-8")?;
    insert(pairs, key, Bytes::from(unescape(value)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(expected: &[(&str, &[u8])]) -> Pairs {
        expected.iter().map(|(k, v)| ((*k).to_owned(), Bytes::copy_from_slice(v))).collect()
    }

    #[test]
    fn any_pair_survives_being_written_and_read() {
        let all = pairs(&[
            ("plain", b"value"),
            ("with space\tand tab", b"back\\slash"),
            ("empty", b""),
            ("lines", b"one\ntwo\r\n"),
            ("bytes", &[0xff, 0x00, b'a', 0xc3]),
            ("ä", "€".as_bytes()),
        ]);
        let mut text = String::new();
        for (key, value) in &all {
            write_line(&mut text, key, value);
        }
        assert_eq!(parse(text.as_bytes()).unwrap(), all);
    }

    #[test]
    fn the_first_space_ends_the_key_where_there_is_no_tab_and_the_last_value_stays() {
        let read = parse(b"a b c\r\n\nk 1\nk 2\nx y\tz\n").unwrap();
        assert_eq!(read, pairs(&[("a", b"b c"), ("k", b"2"), ("x y", b"z")]));
    }

    #[test]
    fn a_line_that_is_not_a_pair_is_named_with_its_reason() {
        for (text, line, reason) in [
            ("a 1\nnothing\n", 2, "ends the key"),
            ("a \\q\n", 1, "a backslash must begin"),
            ("a \\x4\n", 1, "two hexadecimal digits"),
            ("\tv\n", 1, "the key is empty"),
            ("\\xff v\n", 1, "not UTF-8"),
        ] {
            let error = parse(text.as_bytes()).unwrap_err();
            assert!(error.line == line && error.reason.contains(reason), "{text:?}: {error}");
        }
    }
}
