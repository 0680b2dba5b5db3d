//! etcd's `--config-file`: the flags as keys in YAML, with sections for TLS and discovery.

use openraft_node::network_http::read_small_file;
use yaml_rust2::parser::Parser;
use yaml_rust2::{Event, Yaml, YamlLoader};

use super::flags::{SECTION, Setting};

const MOST_BYTES: u64 = 1 << 20;
/// Each alias may double what the file takes in memory.
const MOST_ALIASES: usize = 4;
const MOST_DEPTH: usize = 8;
/// The settings that identify a member or its data, and for which `0` is a value like any other.
const TEXTS: [&str; 3] = ["name", "data-dir", "initial-cluster-token"];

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
        Some(keys) => add_section(keys, Section { file, prefix: "", has_capitals: false }, &mut settings)?,
    }
    // The last one counts. As in etcd, that is the key in lower case if it is also written otherwise.
    settings.sort_by_key(|setting| !setting.was_ignored);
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

/// Where a key is in the file.
#[derive(Clone, Copy)]
struct Section<'a> {
    file: &'a str,
    /// The flags of its keys begin with this.
    prefix: &'a str,
    /// Whether its own key, or that of a section around it, is not in lower case.
    has_capitals: bool,
}

fn add_section(keys: &Yaml, section: Section<'_>, settings: &mut Vec<Setting>) -> Result<(), String> {
    let Section { file, prefix, .. } = section;
    for (key, value) in keys.as_hash().ok_or("expected lines such as `name: first`")? {
        let written = text_of(key).unwrap_or_default();
        // etcd decodes the file as JSON, where Go matches keys under Unicode case folding.
        let key = written.to_uppercase().to_lowercase();
        let has_capitals = section.has_capitals || key != written;
        let inner = |prefix| Section { file, prefix, has_capitals };
        match (prefix, &*key, value) {
            (_, _, Yaml::Null) => {}
            // A file that was written from etcd's Go struct has these defaults, which restrict nothing.
            ("", "clienttlsinfo" | "peertlsinfo", _) if is_zero_value(value) => {}
            ("", "cors" | "hostwhitelist" | "host-whitelist", Yaml::Hash(allowed))
                if allowed.is_empty() || allowed.keys().any(|name| name.as_str() == Some("*")) => {}
            // A merge: the section's own keys come later, and so count.
            (_, "<<", _) => add_section(value, section, settings)?,
            (_, "client-transport-security", _) => add_section(value, inner(""), settings)?,
            (_, "peer-transport-security", _) => add_section(value, inner("peer-"), settings)?,
            (_, "discovery-config", Yaml::Hash(_)) | ("discovery-", "client", Yaml::Hash(_)) => {
                add_section(value, inner("discovery-"), settings)?;
            }
            _ => {
                let name = match (prefix, &*key) {
                    ("", "allowed-cn" | "allowed-hostname") => format!("client-cert-{key}"),
                    ("peer-", "allowed-cn" | "allowed-hostname") => format!("peer-cert-{key}"),
                    _ => format!("{prefix}{key}"),
                };
                let is_zero = *value == Yaml::Integer(0) && name != "auto-compaction-retention";
                let value = match value {
                    // Go writes a time as a number of nanoseconds.
                    Yaml::Integer(nanos) if name.ends_with("watch-progress-notify-interval") => {
                        format!("{nanos}ns")
                    }
                    // In the file, a number that is 0 stands for the default.
                    _ if is_zero && !TEXTS.contains(&&*name) => continue,
                    Yaml::Hash(_) => SECTION.to_owned(),
                    // On a command line, this would be two names.
                    Yaml::Array(names) if key == "allowed-cn" && names.iter().any(has_comma) => {
                        return Err(format!("{written} has a name with a comma, which is not supported"));
                    }
                    _ => text_of(value).ok_or_else(|| format!("{written} has an unsupported value"))?,
                };
                let source = format!("{prefix}{written} in {file}");
                settings.push(Setting { name, source, value, was_ignored: has_capitals || is_zero });
            }
        }
    }
    Ok(())
}

/// Whether Go would read this as the zero value of its type.
fn is_zero_value(value: &Yaml) -> bool {
    match value {
        Yaml::Hash(fields) => fields.values().all(is_zero_value),
        Yaml::Array(items) => items.is_empty(),
        Yaml::String(text) => text.is_empty(),
        _ => matches!(value, Yaml::Null | Yaml::Boolean(false) | Yaml::Integer(0)),
    }
}

fn has_comma(value: &Yaml) -> bool {
    value.as_str().is_some_and(|text| text.contains(','))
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
