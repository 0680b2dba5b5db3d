//! `JsonText`: a JSON value that stays in its stored form.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::{DeserializeSeed, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::Value;

use super::checked::Checker;
use super::scanner::{self, Form};
use super::{Json, canonical, decode_text, lenient};

/// A JSON value that your service stores and returns, but rarely looks into.
///
/// It is encoded exactly like [`Json`], and accepts the same values, so you can replace one with the other
/// without a migration or a new application version. But it holds validated text instead of a tree. Cloning it
/// is free, encoding it is a copy, and decoding it is one pass over the text.
///
/// `==` compares that text, so `0.0` and `-0.0` differ, unlike in a `Json`. If `apply` compares values,
/// replacing the type therefore changes what it does.
///
/// ```
/// use openraft_client::JsonText;
///
/// let value: JsonText = r#"{ "port": 5432, "host": "db" }"#.parse()?;
/// assert_eq!(value.to_string(), r#"{"host":"db","port":5432}"#);
/// assert_eq!(value.to_value()["port"], 5432);
/// # Ok::<(), serde_json::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct JsonText(Arc<str>);

impl JsonText {
    /// `value` must have passed a [`Checker`].
    fn of_checked(value: Value) -> serde_json::Result<Self> {
        let text = canonical(value)?;
        Ok(Self(str::from_utf8(&text).expect("JSON is UTF-8").into()))
    }

    /// Returns the stored text: valid JSON without spaces, with sorted names, and with floats in exponent form.
    /// `Display` prints floats in the usual way.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Parses the text.
    #[expect(clippy::missing_panics_doc, reason = "the text is valid")]
    pub fn to_value(&self) -> Value {
        lenient::parse(self.0.as_bytes()).expect("the text has been checked")
    }
}

impl TryFrom<Value> for JsonText {
    type Error = serde_json::Error;

    /// Fails if the value has the reserved name, or more than 255 levels. See [`Json`].
    fn try_from(value: Value) -> Result<Self, Self::Error> {
        Self::of_checked(Checker::STRICT.deserialize(value)?)
    }
}

impl FromStr for JsonText {
    type Err = serde_json::Error;

    /// Like parsing a [`Json`], this is safe for untrusted input, and ignores a byte order mark.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        if scanner::scan(text).is_some() {
            return Ok(Self(text.into()));
        }
        let mut parser = serde_json::Deserializer::from_str(text);
        let value = Checker::STRICT.deserialize(&mut parser)?;
        parser.end()?;
        Self::of_checked(value)
    }
}

impl fmt::Display for JsonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match scanner::scan(&self.0) {
            Some(Form::WithoutFloats) => f.write_str(&self.0),
            Some(Form::WithFloats) | None => write!(f, "{}", self.to_value()),
        }
    }
}

impl fmt::Debug for JsonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JsonText({})", self.0)
    }
}

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        if out.is_human_readable() {
            return lenient::parse(self.0.as_bytes()).map_err(ser::Error::custom)?.serialize(out);
        }
        out.serialize_bytes(self.0.as_bytes())
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        if input.is_human_readable() {
            let Json(value) = Json::deserialize(input)?;
            return Self::of_checked(value).map_err(de::Error::custom);
        }
        input.deserialize_bytes(StoredText)
    }
}

struct StoredText;

impl Visitor<'_> for StoredText {
    type Value = JsonText;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON text")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<JsonText, E> {
        if let Ok(text) = str::from_utf8(bytes)
            && scanner::scan(text).is_some()
        {
            return Ok(JsonText(text.into()));
        }
        decode_text(bytes).and_then(|Json(value)| JsonText::of_checked(value)).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::values::{decode, decode_request};

    const SCALARS: [&str; 22] = [
        "null",
        "true",
        "false",
        "0",
        "-0",
        "01",
        "-7",
        "18446744073709551615",
        "18446744073709551616",
        "-9223372036854775809",
        "1e0",
        "1.0",
        "-2.5e-3",
        "1e999",
        "10e0",
        "-0e0",
        r#""""#,
        r#""é/""#,
        r#""\"\\\n""#,
        r#""\/""#,
        r#""\u0041\u0001""#,
        "\"\t\"",
    ];
    const NAMES: [&str; 8] = ["a", "ab", "b", "é", "", r"\n", r"\u0061", "$serde_json::private::RawValue"];

    /// Often canonical, and otherwise almost.
    fn random_text(rng: &mut SmallRng, depth: u32) -> String {
        let count = if depth == 0 { 0 } else { rng.random_range(0..4) };
        let mut items: Vec<String> = (0..count).map(|_| random_text(rng, depth - 1)).collect();
        match rng.random_range(0..3) {
            0 => (*SCALARS.choose(rng).unwrap()).to_owned(),
            1 => format!("[{}]", items.join(",")),
            _ => {
                for item in &mut items {
                    *item = format!("\"{}\":{item}", NAMES.choose(rng).unwrap());
                }
                format!("{{{}}}", items.join(","))
            }
        }
    }

    fn assert_same_as_json(text: &[u8]) {
        let shown = String::from_utf8_lossy(text);
        let encoded = postcard::to_vec(&bytes::Bytes::copy_from_slice(text)).unwrap();
        let mut results = vec![
            (decode::<JsonText>(&encoded).ok(), decode::<Json>(&encoded).ok()),
            (decode_request::<JsonText>(&encoded).ok(), decode_request::<Json>(&encoded).ok()),
        ];
        if let Ok(text) = str::from_utf8(text) {
            results.push((text.parse().ok(), text.parse().ok()));
            results.push((serde_json::from_str(text).ok(), serde_json::from_str(text).ok()));
        }
        for (as_text, as_tree) in results {
            assert_eq!(as_text.is_some(), as_tree.is_some(), "{shown}");
            let Some((as_text, Json(mut tree))) = as_text.zip(as_tree) else { continue };
            tree.sort_all_objects();
            assert_eq!(postcard::to_vec(&as_text), postcard::to_vec(&Json(&tree)), "{shown}");
            assert_eq!(as_text.to_string(), tree.to_string(), "{shown}");
            assert_eq!(serde_json::to_string(&as_text).unwrap(), tree.to_string(), "{shown}");
        }
    }

    #[test]
    fn it_accepts_stores_and_prints_exactly_what_json_does() {
        let mut scanned = 0;
        for seed in 0..4_000 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let text = random_text(rng, 3);
            scanned += usize::from(scanner::scan(&text).is_some());
            assert_same_as_json(text.as_bytes());

            let mut damaged = text.into_bytes();
            let index = rng.random_range(0..damaged.len());
            match rng.random_range(0..3) {
                0 => damaged.truncate(index),
                1 => _ = damaged.remove(index),
                _ => damaged.insert(index, *b" ,:\"\\[]{}0-e.\xff".choose(rng).unwrap()),
            }
            assert_same_as_json(&damaged);
        }
        assert!(scanned > 1_000, "only {scanned} texts took the fast path");
    }

    #[test]
    fn its_limits_on_depth_are_those_of_json() {
        for depth in [127, 128, 255, 256, 100_000] {
            assert_same_as_json(("[".repeat(depth) + &"]".repeat(depth)).as_bytes());
        }
    }
}
