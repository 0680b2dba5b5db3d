//! The JSON form of messages, and the macros that declare a message with both of its forms.
//!
//! 64-bit numbers are strings, bytes are base64, enumerations are names, and default values are omitted.
//! Input may also contain plain numbers, camel-case names, `null` and unknown fields.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::{Map, Value};

/// A message, or a field of one.
pub trait Json: Sized {
    /// Appends the JSON form.
    fn write_json(&self, out: &mut String);

    /// Reads the JSON form.
    ///
    /// # Errors
    /// What is wrong, and in which field.
    fn from_json(value: Value) -> Result<Self, String>;

    /// The JSON form.
    fn to_json(&self) -> String {
        let mut out = String::new();
        self.write_json(&mut out);
        out
    }
}

/// Declares messages. In a field, `as` names its enumeration, and `=` gives a different JSON name. JSON input
/// may set only one of the fields after `=> one of`.
macro_rules! messages {
    ($($(#[$about:meta])* $name:ident {
        $($(#[$of_field:meta])* $field:ident: $kind:ty $(as $names:ident)? $(= $json:literal)?,)*
    } $(=> one of [$($choice:ident),*])?)*) => {$(
        $(#[$about])*
        #[derive(Clone, PartialEq, Eq, prost::Message)]
        pub struct $name {
            $($(#[$of_field])* pub $field: $kind,)*
        }

        impl $crate::api::Json for $name {
            fn write_json(&self, out: &mut String) {
                out.push('{');
                $(if self.$field != <$kind>::default() {
                    $crate::api::json::write_name(out, messages!(@name $field $($json)?));
                    messages!(@write &self.$field, out $(, $names)?);
                })*
                out.push('}');
            }

            fn from_json(value: serde_json::Value) -> Result<Self, String> {
                let mut _fields = $crate::api::json::Fields::of(value)?;
                let message = Self { $($field: _fields.take(messages!(@name $field $($json)?), messages!(@read $($names)?))?,)* };
                $(if [$(message.$choice.is_some()),*].into_iter().filter(|is_given| *is_given).count() > 1 {
                    return Err(concat!("only one of ", stringify!($($choice),*), " is allowed").to_owned());
                })?
                Ok(message)
            }
        }
    )*};
    (@name $field:ident) => { stringify!($field) };
    (@name $field:ident $json:literal) => { $json };
    (@write $value:expr, $out:ident) => { $crate::api::Json::write_json($value, $out) };
    (@write $value:expr, $out:ident, $names:ident) => { $crate::api::json::Named::write_named($value, $names::NAMES, $out) };
    (@read) => { $crate::api::Json::from_json };
    (@read $names:ident) => { |value| $crate::api::json::Named::from_named(value, $names::NAMES) };
}

/// Declares enumerations, whose numbers begin at 0 and have no gaps.
macro_rules! enumerations {
    ($($(#[$about:meta])* $name:ident { $($variant:ident = $number:literal $json:literal,)* })*) => {$(
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
        #[repr(i32)]
        pub enum $name {
            $(#[doc = concat!("`", $json, "`")] $variant = $number,)*
        }

        impl $name {
            const NAMES: &[&str] = &[$($json),*];
        }
    )*};
}

pub(super) fn write_name(out: &mut String, name: &str) {
    if !out.ends_with('{') {
        out.push(',');
    }
    out.extend(["\"", name, "\":"]);
}

/// The fields of an object that are not read yet.
pub(super) struct Fields(Map<String, Value>);

impl Fields {
    pub(super) fn of(value: Value) -> Result<Self, String> {
        let Value::Object(fields) = value else { return Err("expected an object".to_owned()) };
        Ok(Self(fields))
    }

    pub(super) fn take<T: Default>(
        &mut self,
        name: &str,
        read: fn(Value) -> Result<T, String>,
    ) -> Result<T, String> {
        let given = self.0.remove(name);
        let in_camel_case = if self.0.is_empty() { None } else { self.0.remove(&camel_case(name)) };
        match (given, in_camel_case) {
            (Some(_), Some(_)) => Err(format!("{name} is given in both snake_case and camelCase")),
            (Some(value), _) | (_, Some(value)) if !value.is_null() => {
                read(value).map_err(|wrong| format!("{name}: {wrong}"))
            }
            _ => Ok(T::default()),
        }
    }
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |joined, word| joined + &word[..1].to_uppercase() + &word[1..])
}

fn write_list<T>(items: &[T], out: &mut String, write: impl Fn(&T, &mut String)) {
    out.push('[');
    for (number, item) in items.iter().enumerate() {
        if number > 0 {
            out.push(',');
        }
        write(item, out);
    }
    out.push(']');
}

fn read_list<T>(value: Value, read: impl Fn(Value) -> Result<T, String>) -> Result<Vec<T>, String> {
    let Value::Array(items) = value else { return Err("expected a list".to_owned()) };
    items.into_iter().map(read).collect()
}

/// A field that has one value of an enumeration, or several.
pub(super) trait Named: Sized {
    fn write_named(&self, names: &[&str], out: &mut String);
    fn from_named(value: Value, names: &[&str]) -> Result<Self, String>;
}

impl Named for i32 {
    fn write_named(&self, names: &[&str], out: &mut String) {
        match usize::try_from(*self).ok().and_then(|number| names.get(number)) {
            Some(name) => out.extend(["\"", name, "\""]),
            None => out.push_str(&self.to_string()),
        }
    }

    fn from_named(value: Value, names: &[&str]) -> Result<Self, String> {
        let named = names.iter().position(|name| value == *name).map(|number| number as i64);
        let number = named.or_else(|| i64::from_json(value).ok()).and_then(|number| number.try_into().ok());
        number.ok_or_else(|| format!("expected one of {}", names.join(", ")))
    }
}

impl Named for Vec<i32> {
    fn write_named(&self, names: &[&str], out: &mut String) {
        write_list(self, out, |item, out| item.write_named(names, out));
    }

    fn from_named(value: Value, names: &[&str]) -> Result<Self, String> {
        read_list(value, |item| i32::from_named(item, names))
    }
}

macro_rules! numbers {
    ($($kind:ty),*) => {$(
        impl Json for $kind {
            fn write_json(&self, out: &mut String) {
                write!(out, "\"{self}\"").expect("a string takes any text");
            }

            fn from_json(value: Value) -> Result<Self, String> {
                let number = match value {
                    Value::String(digits) => {
                        digits.parse().ok().or_else(|| whole(&digits.parse().ok()?)?.try_into().ok())
                    }
                    Value::Number(number) => whole(&number).and_then(|number| number.try_into().ok()),
                    _ => None,
                };
                number.ok_or_else(|| format!("expected a whole number from {} to {}", Self::MIN, Self::MAX))
            }
        }
    )*};
}

numbers!(i64, u64);

/// Some languages write 30 as `30.0`. From 2^53 on, such a number may have been rounded.
fn whole(number: &serde_json::Number) -> Option<i128> {
    if let Some(integer) = number.as_i128() {
        return Some(integer);
    }
    let float = number.as_f64()?;
    (float.fract() == 0.0 && float.abs() < 2_f64.powi(53)).then_some(float as i128)
}

/// JavaScript numbers represent it exactly, so it needs no quotes.
impl Json for u32 {
    fn write_json(&self, out: &mut String) {
        out.push_str(&self.to_string());
    }

    fn from_json(value: Value) -> Result<Self, String> {
        u64::from_json(value)?.try_into().map_err(|_| "expected a 32-bit number".to_owned())
    }
}

impl Json for bool {
    fn write_json(&self, out: &mut String) {
        out.push_str(if *self { "true" } else { "false" });
    }

    fn from_json(value: Value) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| "expected true or false".to_owned())
    }
}

impl Json for String {
    fn write_json(&self, out: &mut String) {
        out.push_str(&Value::from(self.as_str()).to_string());
    }

    fn from_json(value: Value) -> Result<Self, String> {
        let Value::String(text) = value else { return Err("expected a string".to_owned()) };
        Ok(text)
    }
}

impl Json for Bytes {
    fn write_json(&self, out: &mut String) {
        out.push('"');
        STANDARD.encode_string(self, out);
        out.push('"');
    }

    fn from_json(value: Value) -> Result<Self, String> {
        // The command `base64` breaks its lines.
        let text = String::from_json(value)?.replace(['\r', '\n'], "");
        let digits = text.trim_end_matches('=');
        let bytes = STANDARD_NO_PAD.decode(digits).or_else(|_| URL_SAFE_NO_PAD.decode(digits));
        bytes.map(Self::from).map_err(|_| "expected base64".to_owned())
    }
}

impl<T: Json> Json for Vec<T> {
    fn write_json(&self, out: &mut String) {
        write_list(self, out, T::write_json);
    }

    fn from_json(value: Value) -> Result<Self, String> {
        read_list(value, T::from_json)
    }
}

impl<T: Json> Json for Option<T> {
    fn write_json(&self, out: &mut String) {
        match self {
            Some(value) => value.write_json(out),
            None => out.push_str("null"),
        }
    }

    fn from_json(value: Value) -> Result<Self, String> {
        T::from_json(value).map(Some)
    }
}

impl<T: Json> Json for Box<T> {
    fn write_json(&self, out: &mut String) {
        T::write_json(self, out);
    }

    fn from_json(value: Value) -> Result<Self, String> {
        T::from_json(value).map(Self::new)
    }
}
