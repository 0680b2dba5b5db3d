//! etcd's `--config-file`: the flags as keys in YAML, with sections for TLS and discovery.

use openraft_ctl::recover::for_a_shell;
use openraft_node::network_http::read_small_file;

use super::flags::{SECTION, Setting};
use super::yaml::{self, Yaml};

const MAX_BYTES: u64 = 1 << 20;
/// The settings that identify a member or its data, and for which `0` is a value like any other.
const TEXTS: [&str; 3] = ["name", "data-dir", "initial-cluster-token"];

pub(super) fn read(file: &str) -> Result<Vec<Setting>, String> {
    let text = decode(read_small_file(file.as_ref(), MAX_BYTES)?).ok_or_else(|| {
        format!("{file} is not valid UTF-8 or UTF-16. If it is Latin-1, convert it with `iconv -f latin1 -t utf-8 {}`", for_a_shell(file))
    })?;
    parse(&text, file).map_err(|error| format!("{file}: {error}"))
}

fn decode(bytes: Vec<u8>) -> Option<String> {
    let (units, unit): (_, fn([u8; 2]) -> u16) = match bytes.as_chunks() {
        (units @ [[0xff, 0xfe], ..], []) => (units, u16::from_le_bytes),
        (units @ [[0xfe, 0xff], ..], []) => (units, u16::from_be_bytes),
        _ => return String::from_utf8(bytes).ok(),
    };
    char::decode_utf16(units.iter().copied().map(unit)).collect::<Result<_, _>>().ok()
}

pub(super) fn parse(text: &str, file: &str) -> Result<Vec<Setting>, String> {
    let mut settings = Vec::new();
    if let Some(keys) = yaml::parse(text.trim_start_matches('\u{feff}'))?.filter(|keys| !keys.is_null()) {
        add_section(&keys, Section { file, prefix: "", has_capitals: false }, &mut settings)?;
    }
    // The last setting of a name wins. As in etcd, a lower-case key takes precedence over other spellings.
    settings.sort_by_key(|setting| !setting.was_ignored);
    Ok(settings)
}

/// Where a key is in the file.
#[derive(Clone, Copy)]
struct Section<'a> {
    file: &'a str,
    /// The prefix of the flags that its keys stand for.
    prefix: &'a str,
    /// Whether its key, or that of an enclosing section, is not in lower case.
    has_capitals: bool,
}

fn add_section(keys: &Yaml, section: Section<'_>, settings: &mut Vec<Setting>) -> Result<(), String> {
    let Section { file, prefix, .. } = section;
    let Yaml::Map(entries) = keys else { return Err("expected lines such as `name: first`".to_owned()) };
    for (key, value) in entries {
        let written = key.scalar().unwrap_or_default().trim();
        // etcd decodes the file as JSON, where Go matches keys under Unicode case folding.
        let key = written.to_uppercase().to_lowercase();
        let has_capitals = section.has_capitals || key != written;
        let inner = |prefix| Section { file, prefix, has_capitals };
        match (prefix, &*key, value) {
            // Release 0.4.0 treated these as names, not as null.
            ("", _, Yaml::Plain(text)) if TEXTS.contains(&&*key) && ["Null", "NULL"].contains(&&**text) => {
                settings.extend(setting_of(written, &key, value, inner(prefix))?);
            }
            _ if value.is_null() => {}
            // A file that was written from etcd's Go struct has these defaults, which restrict nothing.
            ("", "clienttlsinfo" | "peertlsinfo", _) if is_zero_value(value) => {}
            ("", "cors" | "hostwhitelist" | "host-whitelist", Yaml::Map(allowed))
                if allowed.is_empty() || allowed.iter().any(|(name, _)| name.scalar() == Some("*")) => {}
            // A YAML merge. The section's own keys come later, so they win. Among merged sections, the first
            // wins.
            (_, "<<", Yaml::List(merged)) => {
                merged.iter().rev().try_for_each(|keys| add_section(keys, section, settings))?
            }
            (_, "<<", _) => add_section(value, section, settings)?,
            (_, "client-transport-security", _) => add_section(value, inner(""), settings)?,
            (_, "peer-transport-security", _) => add_section(value, inner("peer-"), settings)?,
            (_, "discovery-config", Yaml::Map(_)) | ("discovery-", "client", Yaml::Map(_)) => {
                add_section(value, inner("discovery-"), settings)?;
            }
            _ => settings.extend(setting_of(written, &key, value, inner(prefix))?),
        }
    }
    Ok(())
}

/// Converts one key to a setting. Returns `None` if the value stands for the default.
fn setting_of(
    written: &str,
    key: &str,
    value: &Yaml,
    section: Section<'_>,
) -> Result<Option<Setting>, String> {
    let Section { file, prefix, has_capitals } = section;
    let name = match (prefix, key) {
        ("", "allowed-cn" | "allowed-hostname") => format!("client-cert-{key}"),
        ("peer-", "allowed-cn" | "allowed-hostname") => format!("peer-cert-{key}"),
        _ => format!("{prefix}{key}"),
    };
    let is_text = TEXTS.contains(&&*name) || name.ends_with("-file") || key == "allowed-cn";
    let number = if is_text { integer_of_0_4_0(value) } else { value.integer() };
    let is_zero = number == Some(0) && name != "auto-compaction-retention";
    let value = match (value, number) {
        // Go writes a duration as a number of nanoseconds.
        (_, Some(nanos)) if name.ends_with("watch-progress-notify-interval") => format!("{nanos}ns"),
        _ if is_zero && !TEXTS.contains(&&*name) => return Ok(None),
        (_, Some(number)) => number.to_string(),
        (Yaml::Map(_), _) => SECTION.to_owned(),
        // On a command line, this would be two names.
        (Yaml::List(names), _) if key == "allowed-cn" && names.iter().any(has_comma) => {
            return Err(format!("{written} has a name with a comma, which is not supported"));
        }
        _ => text_of(value).ok_or_else(|| format!("{written} has an unsupported value"))?,
    };
    let source = format!("{prefix}{written} in {file}");
    Ok(Some(Setting { name, source, value, was_ignored: has_capitals || is_zero }))
}

/// A name or a path that looks like a number must keep its meaning, or a member would lose its directory in
/// an upgrade.
fn integer_of_0_4_0(value: &Yaml) -> Option<i64> {
    let Yaml::Plain(text) = value else { return None };
    let mut radixes = [("0x", 16), ("0o", 8), ("", 10)].into_iter();
    radixes.find_map(|(prefix, radix)| i64::from_str_radix(text.strip_prefix(prefix)?, radix).ok())
}

/// Whether Go would read this as the zero value of its type.
fn is_zero_value(value: &Yaml) -> bool {
    match value {
        Yaml::Map(fields) => fields.iter().all(|(_, value)| is_zero_value(value)),
        Yaml::List(items) => items.is_empty(),
        Yaml::Text(text) => text.is_empty(),
        Yaml::Plain(_) => value.is_null() || value.is_false() || value.integer() == Some(0),
    }
}

fn has_comma(value: &Yaml) -> bool {
    value.scalar().is_some_and(|text| text.contains(','))
}

/// The value as it would be written on a command line.
fn text_of(value: &Yaml) -> Option<String> {
    match value {
        Yaml::Plain(text) if ["True", "TRUE", "False", "FALSE"].contains(&&**text) => {
            Some(text.to_lowercase())
        }
        Yaml::Plain(text) | Yaml::Text(text) => Some(text.trim().to_owned()),
        Yaml::List(items) => Some(items.iter().map(text_of).collect::<Option<Vec<_>>>()?.join(",")),
        Yaml::Map(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Vec<String> {
        parse(text, "file").unwrap().into_iter().map(|it| format!("{}={}", it.name, it.value)).collect()
    }

    #[test]
    fn the_forms_that_etcd_takes_mean_the_same_here() {
        for (text, last) in [
            ("name:\ta", "name=a"),
            ("name: a\nname: b", "name=b"),
            ("quota-backend-bytes: 8.589934592e+09", "quota-backend-bytes=8589934592"),
            ("quota-backend-bytes: 0\nquota-backend-bytes: 8_589_934_592", "quota-backend-bytes=8589934592"),
            ("election-timeout: 01000", "election-timeout=512"),
            ("name: a\nwal-dir: w\nwal-dir: Null", "name=a"),
            ("log-outputs: [\nstderr,\nstdout\n]", "log-outputs=stderr,stdout"),
            ("a: &a {name: a}\nb: &b {name: b}\n<<: [*a, *b]", "name=a"),
            ("a: &a x\nname: [*a, *a, *a, *a, *a]", "name=x,x,x,x,x"),
        ] {
            assert_eq!(values(text).pop().unwrap(), last, "{text}");
        }
    }

    #[test]
    fn names_and_directories_keep_the_meaning_that_they_had_in_release_0_4_0() {
        assert_eq!(
            values("name: 010\ndata-dir: 1e3\ninitial-cluster-token: Null"),
            ["name=10", "data-dir=1e3", "initial-cluster-token=Null"]
        );
    }

    #[test]
    fn tabs_and_anchors_that_only_release_0_4_0_took_are_still_read() {
        assert_eq!(
            values("a: [x]\n\t\n\t# note\nname: &my.name b\ndata-dir: *my.name"),
            ["a=x", "name=b", "data-dir=b"]
        );
    }

    #[test]
    fn utf_16_is_read_in_both_orders() {
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let text = decode("\u{feff}name: é\r\n".encode_utf16().flat_map(order).collect()).unwrap();
            assert_eq!(values(&text), ["name=é"]);
        }
        assert_eq!(decode(b"name: \xe9".to_vec()), None);
    }
}
