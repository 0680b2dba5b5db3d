//! Reads Debian's package index.

use bytes::Bytes;

use super::{LineError, Pairs, insert};

/// Reads the stanzas of `apt-cache dumpavail` or a Packages file. The package's name is the key, and its
/// version is the value.
pub(super) fn parse(input: &[u8]) -> Result<Pairs, LineError> {
    let mut pairs = Pairs::new();
    let mut package = None;
    let mut version = None;
    let end_of_input = [&b""[..]];
    for (i, line) in input.split(|b| *b == b'\n').chain(end_of_input).enumerate() {
        if let Some(name) = line.strip_prefix(b"Package:") {
            package = Some(text(name));
        } else if let Some(number) = line.strip_prefix(b"Version:") {
            version = Some(text(number));
        } else if line.trim_ascii().is_empty() {
            let reason = match (package.take(), version.take()) {
                (None, None) => continue,
                (Some(key), Some(value)) => match insert(&mut pairs, key, Bytes::from(value)) {
                    Ok(()) => continue,
                    Err(reason) => reason,
                },
                (Some(key), None) => format!("the stanza of package {key} has no Version"),
                (None, Some(_)) => "a stanza has a Version but no Package".to_owned(),
            };
            return Err(LineError::new(i + 1, reason));
        }
    }
    Ok(pairs)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_stanzas_give_name_and_version_and_ignore_what_is_indented() {
        let text = "Package: a\nDescription: x\n Package: not me\nVersion: 1.0-1\n\nPackage: b\nVersion: 2";
        let pairs = parse(text.as_bytes()).unwrap();
        assert_eq!(pairs, [("a", "1.0-1"), ("b", "2")].map(|(k, v)| (k.to_owned(), Bytes::from(v))).into());
        let error = parse(b"Package: a\n\n").unwrap_err();
        assert_eq!((error.line, error.reason.as_str()), (2, "the stanza of package a has no Version"));
    }
}
