//! Golden data: the bytes that a release wrote. Every later one writes the same value as the same bytes, and
//! reads them as that value.
//!
//! A file of them has one value a line, `name: bytes in hexadecimal`, with spaces wherever they help to read
//! it. It is written once, by the release whose bytes it holds, and never again: what a later release adds
//! goes into a file of its own.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::path::Path;

/// A value whose bytes are kept: how this program writes it, and how it reads it.
pub struct Golden {
    name: String,
    encoded: Vec<u8>,
    /// Where the file has spaces.
    cuts: Vec<usize>,
    read: Read,
}

/// Decodes bytes. Returns an error if the result is not the expected value.
type Read = Box<dyn Fn(&[u8]) -> Result<(), String>>;

impl Golden {
    /// The value `name`, written by `encode` and read by `decode`.
    pub fn new<T: PartialEq + Debug + 'static>(
        name: impl Into<String>,
        value: T,
        encode: impl Fn(&T) -> Vec<u8>,
        decode: impl Fn(&[u8]) -> Result<T, String> + 'static,
    ) -> Self {
        let encoded = encode(&value);
        let read = move |bytes: &[u8]| match decode(bytes) {
            Ok(read) if read == value => Ok(()),
            Ok(read) => Err(format!("are read as {read:?} instead of {value:?}")),
            Err(reason) => Err(format!("are refused: {reason}")),
        };
        Self { name: name.into(), encoded, cuts: Vec::new(), read: Box::new(read) }
    }

    /// The same, shown with a space before each of these places.
    pub fn cut_at(self, places: &[usize]) -> Self {
        Self { cuts: places.to_vec(), ..self }
    }

    fn line(&self) -> String {
        let mut line = format!("{}:", self.name);
        for (place, byte) in self.encoded.iter().enumerate() {
            let space = if place == 0 || self.cuts.contains(&place) { " " } else { "" };
            let _ = write!(line, "{space}{byte:02x}"); // Writing to memory does not fail.
        }
        line + "\n"
    }
}

/// Checks that this program writes and reads these values as the file at `path` has them. With
/// `GOLDEN_WRITE=1`, a missing file is created, with `about` as its heading. An existing file is never
/// changed.
///
/// # Panics
/// If a value is written or read differently, or is missing from the file or the list. The message names each
/// such value.
pub fn check_golden(path: &Path, about: &str, values: &[Golden]) {
    if !path.exists() && std::env::var_os("GOLDEN_WRITE").is_some_and(|wanted| wanted == "1") {
        let about: String = about.lines().map(|line| format!("# {line}\n")).collect();
        let text = values.iter().map(Golden::line).fold(about, |text, line| text + &line);
        std::fs::create_dir_all(path.parent().unwrap_or(path)).expect("its directory can be made");
        std::fs::write(path, text).expect("the file can be written");
    }
    let text = std::fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("{} cannot be read: {error}", path.display()));
    let wrong = differences(&text, values);
    assert!(
        wrong.is_empty(),
        "{} holds what a release wrote, and nodes of that release are still met:\n{}",
        path.display(),
        wrong.join("\n")
    );
}

/// A message for each difference.
fn differences(text: &str, values: &[Golden]) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty());
    let mut kept: BTreeMap<&str, &str> =
        lines.map(|line| line.rsplit_once(':').unwrap_or((line, "no bytes"))).collect();
    let mut wrong = Vec::new();
    for value in values {
        let name = &value.name;
        let Some(bytes) = kept.remove(name.as_str()) else {
            wrong.push(format!("{name}: the file does not have it"));
            continue;
        };
        let Some(bytes) = from_hex(bytes) else {
            wrong.push(format!("{name}: the file has {bytes:?}, which is not hexadecimal"));
            continue;
        };
        if bytes != value.encoded {
            let place = bytes.iter().zip(&value.encoded).take_while(|(kept, now)| kept == now).count();
            let now = value.line();
            wrong.push(format!(
                "{name}: it is written otherwise, from byte {place} on: now {}",
                now.trim_end()
            ));
        }
        if let Err(reason) = (value.read)(&bytes) {
            wrong.push(format!("{name}: the bytes in the file {reason}"));
        }
    }
    wrong.extend(kept.into_keys().map(|name| format!("{name}: no test writes and reads it any more")));
    wrong
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u32> =
        text.chars().filter(|c| *c != ' ').map(|c| c.to_digit(16)).collect::<Option<_>>()?;
    let (pairs, rest) = digits.as_chunks::<2>();
    rest.is_empty().then(|| pairs.iter().map(|[high, low]| (high << 4 | low) as u8).collect())
}

#[cfg(test)]
mod tests {
    use openraft_adapters::codec::{decode_value, encode_value};

    use super::*;

    fn number(name: &str, value: u64) -> Golden {
        Golden::new(name, value, encode_value, decode_value)
    }

    #[test]
    fn the_line_of_a_value_is_what_the_file_keeps_of_it() {
        let value = number("some number", 300).cut_at(&[1]);
        assert_eq!(value.line(), "some number: ac 02\n");
        assert_eq!(differences(&format!("# about it\n\n{}", value.line()), &[value]), [""; 0]);
    }

    #[test]
    fn whatever_differs_is_told_by_its_name() {
        let text = "same: 05\nother bytes: ac02\ngone: 01\nno number: x\n";
        let values =
            [number("same", 5), number("other bytes", 301), number("new", 1), number("no number", 1)];
        let wrong = differences(text, &values);
        let told = [
            "other bytes: it is written otherwise, from byte 0 on: now other bytes: ad02",
            "other bytes: the bytes in the file are read as 300 instead of 301",
            "new: the file does not have it",
            "no number: the file has \" x\", which is not hexadecimal",
            "gone: no test writes and reads it any more",
        ];
        assert_eq!(wrong, told);
    }
}
