//! Builds a [`Value`] from input that `Value`'s own parser would alter, or that could overflow the stack.

use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// `Value` parses a string under this name as nested JSON, without counting its depth. That alters the data
/// and can overflow the stack.
pub(super) const RESERVED_NAME: &str = "$serde_json::private::RawValue";

/// How deeply arrays and objects may be nested. serde_json accepts 127 levels from a client, which leaves an
/// application as many again to wrap around them.
const MAX_DEPTH: usize = 255;

/// Reads a value in which no object has a duplicate name.
#[derive(Clone, Copy)]
pub(super) struct Checker {
    allows_reserved_name: bool,
    levels_left: usize,
}

impl Checker {
    /// For input from a client.
    pub(super) const STRICT: Self = Self { allows_reserved_name: false, levels_left: MAX_DEPTH };
    /// For text that the application has encoded itself.
    pub(super) const LENIENT: Self = Self { allows_reserved_name: true, levels_left: MAX_DEPTH };

    /// The checker for the items of an array or object.
    fn descend<E: Error>(self) -> Result<Self, E> {
        match self.levels_left.checked_sub(1) {
            Some(levels_left) => Ok(Self { levels_left, ..self }),
            None => Err(E::custom(format_args!("the value is nested more than {MAX_DEPTH} levels deep"))),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Checker {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        input.deserialize_any(self)
    }
}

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
        let item_checker = self.descend()?;
        let mut items = Vec::new();
        while let Some(item) = input.next_element_seed(item_checker)? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let item_checker = self.descend()?;
        let mut object = Map::new();
        while let Some(name) = input.next_key::<String>()? {
            if name == RESERVED_NAME && !self.allows_reserved_name {
                return Err(A::Error::custom(format_args!("the name {name:?} is reserved")));
            }
            if object.contains_key(&name) {
                return Err(A::Error::custom(format_args!("the name {name:?} appears twice in one object")));
            }
            object.insert(name, input.next_value_seed(item_checker)?);
        }
        Ok(object.into())
    }
}
