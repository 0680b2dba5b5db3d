//! Parses the config file, which is TOML with the flags' names as keys.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use toml::{Table, Value};

const MAX_FILE_BYTES: u64 = 1 << 20;

/// The values of each setting, by the name of its flag. Anything but a list has exactly one.
pub(super) type Settings = BTreeMap<String, Vec<String>>;

pub(super) fn read(path: &Path) -> Result<Settings, String> {
    let mut bytes = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    read.map_err(|error| error.to_string())
        .and_then(|_| parse(&bytes))
        .map_err(|reason| format!("{}: {reason}", path.display()))
}

fn parse(bytes: &[u8]) -> Result<Settings, String> {
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err("the file is larger than 1 MiB, which is too large for a config file".to_owned());
    }
    let text = str::from_utf8(bytes).map_err(|_| "the file is not valid UTF-8: save it in that encoding")?;
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        // Build the message by hand: the parser's own quotes the line, which may be a secret in the wrong
        // file.
        let offset = error.span().map_or(0, |span| span.start);
        let line = 1 + bytes[..offset].iter().filter(|byte| **byte == b'\n').count();
        format!(
            "line {line}: {}. Expected lines such as id = 1 and data = \"/var/lib/node\"",
            error.message()
        )
    })?;
    let mut settings = Settings::new();
    for (name, value) in table {
        let values = match value {
            Value::Array(values) => {
                values.into_iter().map(|value| scalar(&name, value)).collect::<Result<_, _>>()?
            }
            value => vec![scalar(&name, value)?],
        };
        if settings.insert(name.replace('_', "-"), values).is_some() {
            return Err(format!("{name} is set twice"));
        }
    }
    Ok(settings)
}

/// Formats one value of the setting `name` as it would appear on a command line.
fn scalar(name: &str, value: Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Boolean(flag) => Ok(flag.to_string()),
        other => Err(format!(
            "{name} is a {}: expected a string, an integer, true or false, or a list of these",
            other.type_str()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\u{feff}# A node\r\nid = 3\r\ntls_roles = true\r\njoin = [\"a:1\", 'b:2']\r\n";

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        let found: Vec<_> = parse(FILE.as_bytes())
            .unwrap()
            .into_iter()
            .map(|(name, values)| format!("{name} {}", values.join(" ")))
            .collect();
        assert_eq!(found, ["id 3", "join a:1 b:2", "tls-roles true"]);
    }

    #[test]
    fn what_is_wrong_is_named_and_not_quoted() {
        for (text, words) in [
            (&b"id = 1\nsecret-token\n"[..], "line 2"),
            (b"[serve]\nid = 1", "serve is a table"),
            (b"a_b = 1\na-b = 2", "twice"),
            (b"\xff\xfei\0d\0", "UTF-8"),
        ] {
            let refusal = parse(text).unwrap_err();
            assert!(refusal.contains(words) && !refusal.contains("secret"), "{refusal}");
        }
    }

    #[test]
    fn no_changed_or_cut_file_makes_it_panic() {
        let mut seed = 1_u64;
        let mut draw = |end: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % end
        };
        let understood = (0..5_000).filter(|_| {
            let mut bytes = FILE.as_bytes()[..=draw(FILE.len())].to_vec();
            let at = draw(bytes.len());
            bytes[at] = b"\"'[]={}#\n.\\ a1\xc3"[draw(15)];
            parse(&bytes).is_ok()
        });
        assert!((1..5_000).contains(&understood.count()));
    }
}
