//! Turns keys into text. Control characters stay, because each output format has its own way to escape them.

use std::fmt::Write;

use openraft_client::shared::KeyRange;

/// Longer keys are cut off, except in the audit log.
const MAX_SHOWN_BYTES: usize = 256;
/// How many levels of a key are counted as its prefixes.
const PREFIX_LEVELS: usize = 3;

/// The beginning of `key` as text.
pub(super) fn text_of(key: &[u8]) -> String {
    text_within(key, MAX_SHOWN_BYTES)
}

/// The first `max_bytes` of `key`. A byte that is not UTF-8 is written as `\xNN`.
pub(super) fn text_within(key: &[u8], max_bytes: usize) -> String {
    let mut text = String::new();
    for chunk in key[..key.len().min(max_bytes)].utf8_chunks() {
        text += chunk.valid();
        for byte in chunk.invalid() {
            write!(text, "\\x{byte:02x}").expect("a string takes any text");
        }
    }
    if key.len() > max_bytes {
        text.push('…');
    }
    text
}

/// A key, `PREFIX*` or `START..END`.
pub(super) fn text_of_range(keys: &KeyRange) -> Option<String> {
    match keys {
        KeyRange::Key(key) => Some(text_of(key)),
        KeyRange::Prefix(prefix) => Some(text_of(prefix) + "*"),
        KeyRange::Between(start, end) => {
            Some(format!("{}..{}", text_of(start), text_of(end.as_deref().unwrap_or_default())))
        }
        KeyRange::Unknown => None,
    }
}

/// The first few prefixes of `keys` that end with a slash, shortest first.
pub(super) fn prefixes_of(keys: &KeyRange) -> Vec<String> {
    let (KeyRange::Key(first) | KeyRange::Prefix(first) | KeyRange::Between(first, _)) = keys else {
        return Vec::new();
    };
    let mut prefixes = Vec::new();
    // A leading slash is common to all keys.
    for (position, byte) in first.iter().enumerate().take(MAX_SHOWN_BYTES).skip(1) {
        if *byte == b'/' && prefixes.len() < PREFIX_LEVELS {
            prefixes.push(text_of(&first[..=position]));
        }
    }
    prefixes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_become_text_of_a_bounded_length() {
        assert_eq!(text_of(b"caf\xc3\xa9/\xff\n"), "café/\\xff\n");
        assert_eq!(text_within("aé".as_bytes(), 2), "a\\xc3…");
        assert_eq!(text_of(&[b'k'; 100_000]).len(), MAX_SHOWN_BYTES + '…'.len_utf8());
    }

    #[test]
    fn a_key_has_up_to_three_prefixes() {
        let prefixes = |key: &str| prefixes_of(&KeyRange::Key(key.into()));
        assert_eq!(
            prefixes("/registry/pods/shop/web/1"),
            ["/registry/", "/registry/pods/", "/registry/pods/shop/"]
        );
        assert_eq!(prefixes("bucket/name"), ["bucket/"]);
        assert!(prefixes("/plain").is_empty());
    }
}
