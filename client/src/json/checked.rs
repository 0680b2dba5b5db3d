//! Reads a JSON value from untrusted input.

use std::fmt;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// `Value` parses a string under this name as nested JSON, without counting its depth. That alters the data
/// and can overflow the stack.
const RESERVED_NAME: &str = "$serde_json::private::RawValue";

/// A value in which no object has a reserved or duplicate name.
pub(super) struct Checked(pub(super) Value);

impl<'de> Deserialize<'de> for Checked {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(Checker).map(Self)
    }
}

struct Checker;

macro_rules! scalars {
    ($($method:ident($type:ty)),*) => {$(
        fn $method<E>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        }
    )*};
}

impl<'de> Visitor<'de> for Checker {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    scalars!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Checked(item)) = input.next_element()? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(name) = input.next_key::<String>()? {
            if name == RESERVED_NAME {
                return Err(A::Error::custom(format_args!("the name {name:?} is reserved")));
            }
            if object.contains_key(&name) {
                return Err(A::Error::custom(format_args!("the name {name:?} appears twice in one object")));
            }
            object.insert(name, input.next_value::<Checked>()?.0);
        }
        Ok(object.into())
    }
}
