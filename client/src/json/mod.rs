//! `Json`: a self-describing value inside a message or row that is encoded with postcard.

mod checked;
pub(crate) mod lenient;
mod scanner;
mod text;

use std::io::{self, Write};
use std::ops::{Deref, DerefMut};
use std::str::FromStr;

use serde::de::{DeserializeOwned, DeserializeSeed};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::Value;
use serde_json::ser::Formatter;

use self::checked::Checker;
use self::lenient::Context;
pub use self::text::JsonText;

/// Wraps a value that needs a self-describing format, so that you can use it in commands, replies, queries
/// and rows.
///
/// Those are encoded with postcard, which stores neither names nor types. It cannot decode a
/// `serde_json::Value`, or a type with `#[serde(untagged)]`, `#[serde(tag)]`, `#[serde(flatten)]` or
/// `skip_serializing_if`. `Json` stores such a value as JSON text. It also suits a struct that will gain
/// fields later. Existing commands must keep writing the same bytes, or replicas diverge. So give a new field
/// `#[serde(default, skip_serializing_if = "Option::is_none")]`, and let only a new command set it, which
/// needs a new application version.
///
/// On the JSON routes, the wrapper is invisible. For a value that you only store and return, [`JsonText`] is faster.
///
/// Maps are written in the order of their keys, so every replica stores the same bytes, even for a `HashMap`.
/// Sequences keep their order, so use a `BTreeSet` rather than a `HashSet`.
///
/// Parse a client's text with `text.parse::<Json>()`. Unlike `serde_json::from_str`, that refuses repeated
/// names, and a reserved name with which a small input can overflow the stack. Integers beyond 64 bits become
/// floats.
///
/// A command is refused if it has that reserved name, `$serde_json::private::RawValue`, or more than 127 levels
/// of nesting. A row may have 255 levels, and any text as the key of a map. So you can combine what clients send.
/// Only these cases make a row undecodable, which stops the replicas that read it:
///
/// - JSON has no NaN or infinity, so check floats before you put them into a `Json`.
/// - A `Value` cannot hold the reserved name. If a client's text becomes a key, use a `BTreeMap` or a
///   `serde_json::Map` at that level.
/// - Under that name, a map cannot hold a type that is written as a numeric string, such as a decimal.
/// - If each command wraps the stored value again, a client can exceed 255 levels.
///
/// JSON also cannot tell `Some(None)` from `None`.
///
/// ```
/// use openraft_client::Json;
///
/// #[derive(Debug, serde::Serialize, serde::Deserialize)]
/// enum Command {
///     Put { key: String, value: Json },
/// }
///
/// let put = Command::Put { key: "db".into(), value: Json(serde_json::json!({ "port": 5432 })) };
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Json<T = Value>(pub T);

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Json<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Serialize> Serialize for Json<T> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if out.is_human_readable() {
            return self.0.serialize(out);
        }
        out.serialize_bytes(&serde_json::to_value(&self.0).and_then(canonical).map_err(ser::Error::custom)?)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Json<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        if input.is_human_readable() {
            let decoded = match Context::current() {
                Context::Lenient => lenient::from_value(Checker::LENIENT.deserialize(input)?),
                Context::Request | Context::Other => T::deserialize(Checker::STRICT.deserialize(input)?),
            };
            return decoded.map(Self).map_err(de::Error::custom);
        }
        decode_text(&bytes::Bytes::deserialize(input)?).map_err(de::Error::custom)
    }
}

/// Decodes the text in a message or a row.
fn decode_text<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<Json<T>> {
    // Only these characters can spell the reserved name.
    let is_plain = !text.contains(&b'$') && !text.contains(&b'\\');
    let parsed = if is_plain { serde_json::from_slice(text).map(Json) } else { serde_json::from_slice(text) };
    if parsed.is_err() && Context::current() != Context::Request {
        return lenient::from_text(text).map(Json);
    }
    parsed
}

impl<T: DeserializeOwned> FromStr for Json<T> {
    type Err = serde_json::Error;

    /// Ignores a byte order mark.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(text.strip_prefix('\u{feff}').unwrap_or(text))
    }
}

/// Serializes `value` deterministically. The result is stored, so its format must never change.
fn canonical(mut value: Value) -> serde_json::Result<Vec<u8>> {
    // Another crate in the build may have turned on serde_json's `preserve_order`.
    value.sort_all_objects();
    let mut text = Vec::new();
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut text, StableFloats))?;
    Ok(text)
}

/// Releases of serde_json differ in how they print exponents.
struct StableFloats;

impl Formatter for StableFloats {
    fn write_f64<W: Write + ?Sized>(&mut self, out: &mut W, value: f64) -> io::Result<()> {
        write!(out, "{value:e}")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use serde_json::json;

    use super::*;
    use crate::values::{decode, decode_request};

    #[test]
    fn the_stored_text_never_changes_and_decodes_to_the_same_value() {
        let value = Json(json!({ "b": [1, -2, 1.0, 0.1, 1e300, -0.0, u64::MAX, null], "a": "é\n\"" }));
        let (stored, text) = (
            postcard::to_vec(&value).unwrap(),
            r#"{"a":"é\n\"","b":[1,-2,1e0,1e-1,1e300,-0e0,18446744073709551615,null]}"#,
        );
        assert_eq!(stored, postcard::to_vec(text).unwrap());
        assert_eq!(decode(&stored), Ok(value));
    }

    #[test]
    fn reserved_and_repeated_names_are_refused_however_they_are_spelled() {
        for (text, cause) in [
            (r#"{"$serde_json::private::RawValue":"[1]"}"#, "is reserved"),
            (r#"[{"z":1,"\u0024serde_json::private::RawValue":"1"}]"#, "is reserved"),
            (r#"{"a":{"j":41,"\u006a":3}}"#, "appears twice"),
        ] {
            assert!(text.parse::<Json>().unwrap_err().to_string().contains(cause), "{text}");
            assert!(decode_request::<Json>(&postcard::to_vec(text).unwrap()).is_err(), "{text}");
        }
        let text = r#"{"$ref":["$serde_json::private::RawValue",true,-1,2.5,null]}"#;
        assert_eq!(format!("\u{feff}{text}").parse::<Json>().unwrap().to_string(), text);
    }

    #[test]
    fn equal_hash_maps_have_equal_bytes() {
        let stored =
            || postcard::to_vec(&Json((0..50).map(|key| (key, ())).collect::<HashMap<u8, ()>>())).unwrap();
        assert_eq!(stored(), stored());
    }

    #[test]
    fn an_untagged_enum_needs_the_wrapper_which_is_invisible_in_json() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(untagged)]
        enum Port {
            Number(u16),
            Name(String),
        }
        assert!(decode::<Port>(&postcard::to_vec(&Port::Number(80)).unwrap()).is_err());
        let ports = [Json(Port::Number(80)), Json(Port::Name("http".to_owned()))];
        assert_eq!(decode(&postcard::to_vec(&ports).unwrap()).as_ref(), Ok(&ports));
        assert_eq!(serde_json::to_string(&ports).unwrap(), r#"[80,"http"]"#);
        assert_eq!(serde_json::from_str::<[Json<Port>; 2]>(r#"[80,"http"]"#).unwrap(), ports);
    }
}
