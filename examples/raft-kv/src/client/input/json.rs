//! Reads JSON: a sequence of objects, as in JSON Lines, or a list of objects.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::text::{last_line, utf_8};
use super::{Input, LineError, Pairs, insert};

/// The members of an object, with their values unparsed.
type Object<'a> = BTreeMap<Cow<'a, str>, &'a RawValue>;

/// Reads `{"key": "city", "value": "Oslo"}` as one pair, and an object without these two names as a pair for
/// each of its names. The line ends between objects do not matter.
pub(super) fn parse(text: &[u8]) -> Result<Input, LineError> {
    let text = utf_8(text)?;
    let mut input = Input::default();
    for value in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
        let value = value.map_err(|error| LineError::new(error.line().max(1), not_json(&error)))?;
        let objects = if value.get().starts_with('[') {
            serde_json::from_str(value.get()).expect("it was read as a list")
        } else {
            vec![value]
        };
        for object in objects {
            add(&mut input, object).map_err(|reason| LineError::new(first_line(text, object), reason))?;
        }
    }
    Ok(input)
}

/// The line in which `part`, a piece of `text`, begins.
fn first_line(text: &str, part: &RawValue) -> usize {
    let start = part.get().as_ptr() as usize - text.as_ptr() as usize;
    last_line(&text.as_bytes()[..start])
}

/// The parser's error without its position, which is not relative to the beginning of the file.
fn not_json(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let cause = message.rsplit_once(" at line ").map_or(message.as_str(), |(cause, _)| cause);
    format!("this is not JSON: {cause}")
}

fn add(input: &mut Input, object: &RawValue) -> Result<(), String> {
    if !object.get().starts_with('{') {
        return Err(format!("found {} instead of an object, such as {{\"city\": \"Oslo\"}}", kind(object)));
    }
    let object: Object<'_> = serde_json::from_str(object.get()).map_err(|error| not_json(&error))?;
    match (member(&object, "key"), member(&object, "value")) {
        (None, None) => {
            check_repeated(input, &object)?;
            object
                .iter()
                .try_for_each(|(name, value)| add_pair(&mut input.pairs, name.to_string(), name, value))
        }
        (Some((name, key)), Some((_, value))) if object.len() == 2 => {
            let key = plain(name, key)?;
            add_pair(&mut input.pairs, key, "value", value)
        }
        _ => Err(format!(
            "an object that has `key` or `value` must have both and nothing else; this one has {}",
            names(&object)
        )),
    }
}

/// Finds a member by its name, ignoring case.
fn member<'a>(object: &'a Object<'_>, wanted: &str) -> Option<(&'a str, &'a RawValue)> {
    let (name, value) = object.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
    Some((name, value))
}

/// Refuses what looks like a table: its columns would become keys, with the values of the last row.
fn check_repeated(input: &mut Input, object: &Object<'_>) -> Result<(), String> {
    let repeated = object.keys().filter(|name| input.pairs.contains_key(name.as_ref())).count();
    if repeated > 1 && repeated == object.len() {
        return Err(format!(
            "{} already appeared above, so these look like table rows rather than pairs; write each pair as \
             {{\"key\": \"city\", \"value\": \"Oslo\"}}",
            names(object)
        ));
    }
    let warning = "a name that appears in several objects is imported once, with its last value";
    if repeated > 0 && input.warnings.is_empty() {
        input.warnings.push(warning.to_owned());
    }
    Ok(())
}

fn names(object: &Object<'_>) -> String {
    let names: Vec<String> = object.keys().map(|name| format!("`{name}`")).collect();
    names.join(", ")
}

fn add_pair(pairs: &mut Pairs, key: String, name: &str, value: &RawValue) -> Result<(), String> {
    insert(pairs, key, Bytes::from(plain(name, value)?))
}

/// A string without its quotes and escapes; a number, true or false as it is written.
fn plain(name: &str, value: &RawValue) -> Result<String, String> {
    match value.get().as_bytes() {
        [b'"', ..] => serde_json::from_str(value.get()).map_err(|error| not_json(&error)),
        [b'{' | b'[' | b'n', ..] => {
            Err(format!("`{name}` is {}; a value must be a string, a number, true or false", kind(value)))
        }
        _ => Ok(value.get().to_owned()),
    }
}

fn kind(value: &RawValue) -> &'static str {
    match value.get().as_bytes() {
        [b'{', ..] => "an object",
        [b'[', ..] => "a list",
        [b'"', ..] => "a string",
        [b'n', ..] => "null",
        [b't' | b'f', ..] => "true or false",
        _ => "a number",
    }
}
