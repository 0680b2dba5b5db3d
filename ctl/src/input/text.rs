//! Normalizes the encodings and line endings that editors, Windows and old Macs produce.

use super::line_error::LineError;

const UTF_8_MARK: &[u8] = &[0xef, 0xbb, 0xbf];
const UTF_16_LE_MARK: &[u8] = &[0xff, 0xfe];
const UTF_16_BE_MARK: &[u8] = &[0xfe, 0xff];
const UTF_32_LE_MARK: &[u8] = &[0xff, 0xfe, 0, 0];

/// Removes a byte-order mark, and converts UTF-16. Invalid UTF-8 stays, because values may be any bytes.
///
/// # Errors
/// If the input is in UTF-32, in broken UTF-16, or in UTF-16 without a mark.
pub fn decode(mut input: Vec<u8>) -> Result<Vec<u8>, LineError> {
    let mut text = if input.starts_with(UTF_8_MARK) {
        input.drain(..UTF_8_MARK.len());
        input
    } else if input.starts_with(UTF_32_LE_MARK) {
        return Err(LineError::new(1, "the file is in UTF-32; save it as UTF-8"));
    } else if let Some(units) = input.strip_prefix(UTF_16_LE_MARK) {
        utf_16(units, u16::from_le_bytes)?
    } else if let Some(units) = input.strip_prefix(UTF_16_BE_MARK) {
        utf_16(units, u16::from_be_bytes)?
    } else if is_unmarked_utf_16(&input) {
        let reason = "the file is in UTF-16 without a byte-order mark; save it as UTF-8";
        return Err(LineError::new(1, reason));
    } else {
        input
    };
    if !text.contains(&b'\n') {
        text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    Ok(text)
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Vec<u8>, LineError> {
    let (units, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(bytes.len() / 2);
    for c in char::decode_utf16(units.iter().map(|bytes| unit(*bytes))) {
        text.push(c.map_err(|_| LineError::new(last_line(text.as_bytes()), "this is not valid UTF-16"))?);
    }
    if !rest.is_empty() {
        let reason = "the UTF-16 file ends in the middle of a character; is it complete?";
        return Err(LineError::new(last_line(text.as_bytes()), reason));
    }
    Ok(text.into_bytes())
}

/// Guesses whether the input is UTF-16 without a byte-order mark, from its first characters, tabs and line
/// endings. An export with NULs in the same places would be mistaken for it.
fn is_unmarked_utf_16(input: &[u8]) -> bool {
    let (units, []) = input.as_chunks::<2>() else { return false };
    units.len() > 1 && (looks_like_utf_16(units, 0) || looks_like_utf_16(units, 1))
}

/// Whether the first two units, and all that contain a tab or newline, are ASCII characters whose low byte is
/// at index `low`.
fn looks_like_utf_16(units: &[[u8; 2]], low: usize) -> bool {
    let separators = units.iter().filter(|unit| unit.contains(&b'\t') || unit.contains(&b'\n'));
    let mut samples = units.iter().take(2).chain(separators);
    samples.all(|unit| unit[low].is_ascii() && unit[low] != 0 && unit[1 - low] == 0)
}

/// The whole input as a string, for formats that allow only UTF-8.
///
/// # Errors
/// The first line that is not UTF-8.
pub fn utf_8(text: &[u8]) -> Result<&str, LineError> {
    std::str::from_utf8(text).map_err(|error| {
        let line = last_line(&text[..error.valid_up_to()]);
        LineError::new(line, "the text is not UTF-8; save the file as UTF-8")
    })
}

/// Returns the number of the line on which `text` ends, counting from 1.
pub fn last_line(text: &[u8]) -> usize {
    1 + text.iter().filter(|byte| **byte == b'\n').count()
}
