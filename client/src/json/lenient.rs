//! Decodes a `Json` that the application has built from a client's input, and that serde_json would refuse.
//!
//! A client's text may have become the key of a map, and be the [`RESERVED_NAME`]. Or a client's value of the greatest
//! depth may have been wrapped in another. If such a row did not decode, any client could stop a group.
//!
//! Requests are exempt: see [`strictly`]. Release 0.5.0 cannot decode these values, so they must never enter a log.

use std::cell::Cell;

use serde::de::{DeserializeOwned, DeserializeSeed, Error as _, IgnoredAny};
use serde_json::{Error, Value};

use super::checked::{Checker, RESERVED_NAME};

/// What this thread is decoding. serde has no other way to pass that to a nested value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Context {
    /// Anything but the following, such as a row or a reply.
    Other,
    /// A command or a query.
    Request,
    /// The content of a `Json` that needs leniency. It may contain another `Json`.
    Lenient,
}

thread_local! {
    static CONTEXT: Cell<Context> = const { Cell::new(Context::Other) };
}

/// Restores the outer context, even if the application's `Deserialize` panics.
struct ContextGuard {
    outer: Context,
}

impl Drop for ContextGuard {
    fn drop(&mut self) {
        CONTEXT.set(self.outer);
    }
}

impl Context {
    pub(super) fn current() -> Self {
        CONTEXT.get()
    }

    fn enter(self) -> ContextGuard {
        ContextGuard { outer: CONTEXT.replace(self) }
    }
}

/// Calls `decode`, during which a `Json` accepts only what it would accept as a client's text.
pub(crate) fn strictly<T>(decode: impl FnOnce() -> T) -> T {
    let _guard = Context::Request.enter();
    decode()
}

/// Decodes `text` without serde_json's limits on names and depth.
pub(super) fn from_text<T: DeserializeOwned>(text: &[u8]) -> Result<T, Error> {
    from_value(parse(text)?)
}

/// Like [`from_text`], for a value from [`Checker::LENIENT`].
pub(super) fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    let _guard = Context::Lenient.enter();

    // Only a `Value` inside `T` treats the reserved name specially, and it fails on an empty string there. So a trial
    // with empty strings tells whether the real ones would be parsed as JSON.
    let mut trial = value.clone();
    if blank_nested_json(&mut trial) && T::deserialize(trial).is_err() {
        return Err(Error::custom(format_args!("the name {RESERVED_NAME:?} is reserved in this type")));
    }
    T::deserialize(value)
}

pub(super) fn parse(text: &[u8]) -> Result<Value, Error> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    // The checker has a limit of its own.
    parser.disable_recursion_limit();
    let value = Checker::LENIENT.deserialize(&mut parser)?;
    parser.end()?;
    Ok(value)
}

/// Empties each string under the reserved name that could be read as JSON. Returns whether there was one.
fn blank_nested_json(value: &mut Value) -> bool {
    let mut has_found = false;
    match value {
        Value::Array(items) => {
            for item in items {
                has_found |= blank_nested_json(item);
            }
        }
        Value::Object(object) => {
            for (name, item) in object {
                match item {
                    Value::String(text) if name == RESERVED_NAME && may_be_json(text) => {
                        text.clear();
                        has_found = true;
                    }
                    _ => has_found |= blank_nested_json(item),
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    has_found
}

/// Whether a parser would accept `text`, or at least descend into it.
fn may_be_json(text: &str) -> bool {
    text.trim_start().starts_with(['[', '{']) || serde_json::from_str::<IgnoredAny>(text).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};
    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::*;
    use crate::Json;
    use crate::values;

    fn stored<T: Serialize>(value: T) -> Vec<u8> {
        postcard::to_vec(&Json(value)).unwrap()
    }

    fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
        assert_eq!(values::decode::<Json<T>>(&stored(&value)), Ok(Json(value)));
    }

    fn nested(depth: usize) -> Value {
        (0..depth).fold(Value::Null, |inner, _| json!([inner]))
    }

    #[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        File,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Inode {
        File {
            size: u64,
            kinds: BTreeMap<String, Kind>,
            #[serde(flatten)]
            attributes: BTreeMap<String, String>,
        },
    }

    #[test]
    fn a_map_decodes_whatever_a_client_has_put_into_its_keys_and_values() {
        let texts = [RESERVED_NAME, "", "a", "1", "[[", " {\"a\":1}", "\"\\", "$serde_json::private::Number"];
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..500 {
            let mut attributes = BTreeMap::new();
            for _ in 0..rng.random_range(0..4) {
                let name = texts[rng.random_range(0..texts.len())];
                let text = texts[rng.random_range(0..texts.len())];
                attributes.insert(name.to_owned(), text.to_owned());
            }
            let kinds = attributes.keys().map(|name| (name.clone(), Kind::File)).collect();
            assert_round_trip(vec![attributes.clone()]);
            assert_round_trip(vec![Json(attributes.clone())]);
            assert_round_trip(Inode::File { size: 7, kinds, attributes });
        }
    }

    #[test]
    fn a_value_never_parses_the_text_under_the_reserved_name() {
        for text in ["1", "[1]", "word", &"[".repeat(100_000)] {
            let object = BTreeMap::from([(RESERVED_NAME, text)]);
            let decoded = values::decode::<Json<Vec<Value>>>(&stored([object]));
            // serde_json reserves the name only if some package in the build enables its feature `raw_value`.
            if let Ok(Json(items)) = decoded {
                assert_eq!(items[0][RESERVED_NAME], text);
            }
        }
    }

    #[test]
    fn the_deepest_value_that_a_client_can_send_may_be_wrapped() {
        let deepest: Json = nested(127).to_string().parse().unwrap();
        assert!(nested(128).to_string().parse::<Json>().is_err());
        assert_round_trip(BTreeMap::from([("history".to_owned(), vec![deepest])]));
        assert_round_trip(nested(255));
        assert!(values::decode::<Json>(&stored(nested(256))).is_err());
    }

    #[test]
    fn a_request_may_not_contain_what_an_earlier_release_cannot_decode() {
        type Attributes = Json<BTreeMap<String, String>>;
        let with_reserved_name = stored(BTreeMap::from([(RESERVED_NAME, "1")]));
        assert!(values::decode_request::<Attributes>(&with_reserved_name).is_err());
        assert!(values::decode_request::<Json>(&stored(nested(128))).is_err());
        assert!(values::decode_request::<Json>(&stored(nested(127))).is_ok());
        // The restriction ends with the call.
        assert!(values::decode::<Attributes>(&with_reserved_name).is_ok());
    }
}
