//! Turns a stored key into text that an operator can read, and type again as a prefix.
//!
//! Text stays as it is. In a typed key, a string that other parts follow ends with two zero bytes, which become a slash. Once
//! a part is not text, the rest is written in hexadecimal, so that a number which happens to contain a slash begins no level.

use std::fmt::Write;

/// Only this much of a key is used, and as much of its routing key.
pub(super) const MAX_KEY_BYTES: usize = 256;
const MAX_HEXADECIMAL_BYTES: usize = 32;
const END_OF_STRING: [u8; 2] = [0, 0];

pub(super) fn write_key(text: &mut String, routing_key: &[u8], key: &[u8]) {
    if !routing_key.is_empty() {
        write_parts(text, routing_key);
        if !text.ends_with('/') {
            text.push('/');
        }
    }
    write_parts(text, key);
}

fn write_parts(text: &mut String, key: &[u8]) {
    let mut rest = beginning_of(key);
    loop {
        let readable = leading_text(rest);
        let after = &rest[readable.len()..];
        if after.is_empty() {
            text.push_str(readable);
            return;
        }
        if readable.is_empty() || !after.starts_with(&END_OF_STRING) {
            let whole_levels = readable.rfind('/').map_or(0, |slash| slash + 1);
            text.push_str(&readable[..whole_levels]);
            write_hexadecimal(text, &rest[whole_levels..]);
            return;
        }
        text.push_str(readable);
        text.push('/');
        rest = &after[END_OF_STRING.len()..];
    }
}

/// Cuts off a long key. If the key is text, this does not split a character.
fn beginning_of(key: &[u8]) -> &[u8] {
    if key.len() <= MAX_KEY_BYTES {
        return key;
    }
    let beginning = &key[..MAX_KEY_BYTES];
    match std::str::from_utf8(beginning) {
        Err(error) if error.error_len().is_none() => &beginning[..error.valid_up_to()],
        _ => beginning,
    }
}

/// The longest beginning of `bytes` that is UTF-8 without control characters.
fn leading_text(bytes: &[u8]) -> &str {
    let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let end = valid.find(char::is_control).unwrap_or(valid.len());
    &valid[..end]
}

fn write_hexadecimal(text: &mut String, bytes: &[u8]) {
    text.push_str("0x");
    for byte in bytes.iter().take(MAX_HEXADECIMAL_BYTES) {
        write!(text, "{byte:02x}").expect("a string takes any text");
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    fn text_of(routing_key: &[u8], key: &[u8]) -> String {
        let mut text = String::new();
        write_key(&mut text, routing_key, key);
        text
    }

    #[test]
    fn strings_stay_readable_and_numbers_begin_no_level() {
        assert_eq!(text_of(b"", "/registry/pods/café".as_bytes()), "/registry/pods/café");
        assert_eq!(text_of(b"photos", b"2027/a.jpg"), "photos/2027/a.jpg");
        assert_eq!(text_of(b"", b"eu\0\0db\0\0\0\x07"), "eu/db/0x0007");
        assert_eq!(text_of(b"\0\0\0/", b"name"), "0x0000002f/name");
        assert_eq!(text_of(b"", b"a/b\n/c"), "a/0x620a2f63");
        assert_eq!(text_of(b"", "€".repeat(100).as_bytes()), "€".repeat(85));
    }

    #[test]
    fn any_key_becomes_short_text_without_control_characters() {
        let mut rng = SmallRng::seed_from_u64(1);
        let alphabet = b"aaaaaaaa//\0\0\x1b\xc3\xa9\xff";
        for _ in 0..2_000 {
            let letters = rng.random_range(1..=alphabet.len());
            let length = rng.random_range(0..2 * MAX_KEY_BYTES);
            let key: Vec<u8> = (0..length).map(|_| alphabet[rng.random_range(0..letters)]).collect();
            let text = text_of(b"", &key);
            assert!(!text.contains(char::is_control), "{key:?}");
            assert!(text.len() <= MAX_KEY_BYTES + 2 * MAX_HEXADECIMAL_BYTES + 2, "{key:?}");
        }
    }
}
