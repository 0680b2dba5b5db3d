//! etcd's `--config-file`: the flags as keys in YAML, and those of TLS in two sections.

use openraft_node::network_http::read_small_file;
use yaml_rust2::parser::Parser;
use yaml_rust2::{Event, Yaml, YamlLoader};

use super::flags::Setting;

const MOST_BYTES: u64 = 1 << 20;
/// Each alias may double what the file takes in memory.
const MOST_ALIASES: usize = 4;
const MOST_DEPTH: usize = 8;

pub(super) fn read(file: &str) -> Result<Vec<Setting>, String> {
    let bytes = read_small_file(file.as_ref(), MOST_BYTES)?;
    let text = String::from_utf8(bytes).map_err(|_| format!("{file} is not valid UTF-8"))?;
    parse(&text, file).map_err(|wrong| format!("{file}: {wrong}"))
}

pub(super) fn parse(text: &str, file: &str) -> Result<Vec<Setting>, String> {
    let text = text.trim_start_matches('\u{feff}');
    check_size(text)?;
    let mut settings = Vec::new();
    match YamlLoader::load_from_str(text).map_err(|error| error.to_string())?.first() {
        None | Some(Yaml::Null | Yaml::BadValue) => {}
        Some(keys) => add_section(keys, "", file, &mut settings)?,
    }
    Ok(settings)
}

fn check_size(text: &str) -> Result<(), String> {
    let (mut parser, mut aliases, mut depth) = (Parser::new_from_str(text), 0, 0);
    while aliases <= MOST_ALIASES && depth <= MOST_DEPTH {
        match parser.next_token().map_err(|error| error.to_string())?.0 {
            Event::StreamEnd => return Ok(()),
            Event::Alias(_) => aliases += 1,
            Event::MappingStart(..) | Event::SequenceStart(..) => depth += 1,
            Event::MappingEnd | Event::SequenceEnd => depth -= 1,
            _ => {}
        }
    }
    Err(format!("it has more than {MOST_ALIASES} aliases or {MOST_DEPTH} levels of nesting"))
}

/// The flags of these keys begin with `prefix`.
fn add_section(keys: &Yaml, prefix: &str, file: &str, settings: &mut Vec<Setting>) -> Result<(), String> {
    for (key, value) in keys.as_hash().ok_or("expected lines such as `name: first`")? {
        let key = text_of(key).unwrap_or_default();
        match (&*key, value) {
            (_, Yaml::Null) => {}
            // A merge: the section's own keys come later, and so count.
            ("<<", _) => add_section(value, prefix, file, settings)?,
            ("client-transport-security", _) => add_section(value, "", file, settings)?,
            ("peer-transport-security", _) => add_section(value, "peer-", file, settings)?,
            _ => {
                let source = format!("{prefix}{key} in {file}");
                let name = match (prefix, &*key) {
                    ("", "allowed-hostname") => "client-cert-allowed-hostname".to_owned(),
                    ("peer-", "allowed-cn" | "allowed-hostname") => format!("peer-cert-{key}"),
                    _ => format!("{prefix}{key}"),
                };
                let value = match value {
                    // Go writes a time as a number of nanoseconds.
                    Yaml::Integer(nanos) if name.ends_with("watch-progress-notify-interval") => {
                        format!("{nanos}ns")
                    }
                    // In the file, 0 stands for the default.
                    Yaml::Integer(0) if name != "auto-compaction-retention" => continue,
                    // Only the sections of TLS have a meaning here.
                    Yaml::Hash(_) => "{…}".to_owned(),
                    _ => text_of(value).ok_or_else(|| format!("{key} has an unsupported value"))?,
                };
                settings.push(Setting { name, source, value });
            }
        }
    }
    Ok(())
}

/// As on a command line.
fn text_of(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) | Yaml::Real(text) => Some(text.trim().to_owned()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(truth) => Some(truth.to_string()),
        Yaml::Array(items) => Some(items.iter().map(text_of).collect::<Option<Vec<_>>>()?.join(",")),
        _ => None,
    }
}
