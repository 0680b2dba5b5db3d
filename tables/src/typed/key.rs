//! The encoding of typed keys, whose bytes sort like their values. It is a stored format.
//!
//! | type | bytes |
//! |---|---|
//! | Unsigned integer | Big-endian |
//! | Signed integer | Big-endian, with the sign bit flipped |
//! | `[u8; N]` | As they are |
//! | `String` and `Vec<u8>`, at the end of the key | As they are |
//! | The same, before another part | Each `00` becomes `00 FF`, and `00 00` follows |
//! | Tuple | Its parts in order |

use std::ops::{Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use crate::span::{KeyRange, Prefix};

/// The key type of a [`TypedTable`](super::TypedTable): an integer, `String`, `Vec<u8>`, `[u8; N]`, `()`, or
/// a tuple of two to four of these. Rows are in the order of [`Ord`].
pub trait TableKey: AsKey<Self> + Sized {
    /// Takes one value from the front of `bytes`.
    #[doc(hidden)]
    fn decode(bytes: &mut &[u8], is_last: bool) -> Option<Self>;
}

/// A key of type `K`, or a borrowed form of it. For example, `("eu", 7)` stands for a `(String, u64)`.
pub trait AsKey<K> {
    /// `is_last`: no other part of the key follows.
    #[doc(hidden)]
    fn encode(&self, out: &mut Vec<u8>, is_last: bool);
}

pub(super) fn encode<K>(key: &impl AsKey<K>) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes, true);
    bytes
}

pub(super) fn decode<K: TableKey>(mut bytes: &[u8]) -> Option<K> {
    let key = K::decode(&mut bytes, true)?;
    bytes.is_empty().then_some(key)
}

impl<K, Q: AsKey<K> + ?Sized> AsKey<K> for &Q {
    fn encode(&self, out: &mut Vec<u8>, is_last: bool) {
        Q::encode(self, out, is_last);
    }
}

impl AsKey<()> for () {
    fn encode(&self, _: &mut Vec<u8>, _: bool) {}
}

impl TableKey for () {
    fn decode(_: &mut &[u8], _: bool) -> Option<()> {
        Some(())
    }
}

impl<const N: usize> AsKey<Self> for [u8; N] {
    fn encode(&self, out: &mut Vec<u8>, _: bool) {
        out.extend_from_slice(self);
    }
}

impl<const N: usize> TableKey for [u8; N] {
    fn decode(bytes: &mut &[u8], _: bool) -> Option<Self> {
        bytes.split_off(..N)?.try_into().ok()
    }
}

macro_rules! integer_keys {
    ($($type:ty),*) => {$(
        impl AsKey<Self> for $type {
            fn encode(&self, out: &mut Vec<u8>, _: bool) {
                out.extend((self ^ Self::MIN).to_be_bytes());
            }
        }

        impl TableKey for $type {
            fn decode(bytes: &mut &[u8], is_last: bool) -> Option<Self> {
                Some(Self::from_be_bytes(TableKey::decode(bytes, is_last)?) ^ Self::MIN)
            }
        }
    )*};
}

integer_keys!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

fn encode_bytes(bytes: &[u8], out: &mut Vec<u8>, is_last: bool) {
    if is_last {
        return out.extend_from_slice(bytes);
    }
    for byte in bytes {
        out.push(*byte);
        if *byte == 0 {
            out.push(u8::MAX);
        }
    }
    out.extend([0, 0]);
}

macro_rules! byte_keys {
    ($($type:ty => $key:ty),*) => {$(
        impl AsKey<$key> for $type {
            fn encode(&self, out: &mut Vec<u8>, is_last: bool) {
                encode_bytes(self.as_ref(), out, is_last);
            }
        }
    )*};
}

byte_keys!(str => String, String => String, [u8] => Vec<u8>, Vec<u8> => Vec<u8>);

impl<const N: usize> AsKey<Vec<u8>> for [u8; N] {
    fn encode(&self, out: &mut Vec<u8>, is_last: bool) {
        encode_bytes(self, out, is_last);
    }
}

impl TableKey for Vec<u8> {
    fn decode(bytes: &mut &[u8], is_last: bool) -> Option<Self> {
        if is_last {
            return Some(std::mem::take(bytes).to_vec());
        }
        let mut decoded = Self::new();
        loop {
            match *bytes.split_off_first()? {
                0 => match *bytes.split_off_first()? {
                    0 => return Some(decoded),
                    u8::MAX => decoded.push(0),
                    _ => return None,
                },
                byte => decoded.push(byte),
            }
        }
    }
}

impl TableKey for String {
    fn decode(bytes: &mut &[u8], is_last: bool) -> Option<Self> {
        Self::from_utf8(Vec::decode(bytes, is_last)?).ok()
    }
}

macro_rules! tuple_keys {
    ($($key:ident $given:ident $at:tt),*; $last_key:ident $last_given:ident $last_at:tt) => {
        impl<$($key, $given: AsKey<$key>,)* $last_key, $last_given: AsKey<$last_key>> AsKey<($($key,)* $last_key)>
            for ($($given,)* $last_given)
        {
            fn encode(&self, out: &mut Vec<u8>, is_last: bool) {
                $(self.$at.encode(out, false);)*
                self.$last_at.encode(out, is_last);
            }
        }

        impl<$($key: TableKey,)* $last_key: TableKey> TableKey for ($($key,)* $last_key) {
            fn decode(bytes: &mut &[u8], is_last: bool) -> Option<Self> {
                Some(($($key::decode(bytes, false)?,)* $last_key::decode(bytes, is_last)?))
            }
        }
    };
}

tuple_keys!(A P 0; B Q 1);
tuple_keys!(A P 0, B Q 1; C R 2);
tuple_keys!(A P 0, B Q 1, C R 2; D S 3);

/// A range of keys of type `K`: `..`, `from..`, `from..to` and the like, a pair of [`Bound`]s, or a
/// [`Prefix`].
///
/// `Prefix(("eu",))` selects the tuples whose first part is exactly `"eu"`. If a prefix has all parts of the
/// key, and the last is a string or bytes, it selects the keys in which that part *starts with* it, as
/// `Prefix("db/")` and `Prefix(("eu", "db/"))` do.
pub trait TypedRange<K> {
    #[doc(hidden)]
    fn encoded(&self) -> (Vec<u8>, Option<Vec<u8>>);
}

impl<K> TypedRange<K> for RangeFull {
    fn encoded(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        self.ends()
    }
}

impl<K, Q: AsKey<K>> TypedRange<K> for Prefix<Q> {
    fn encoded(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        Prefix(encode(&self.0)).ends()
    }
}

macro_rules! ranges {
    ($($range:ty),*) => {$(
        impl<K, Q: AsKey<K>> TypedRange<K> for $range {
            fn encoded(&self) -> (Vec<u8>, Option<Vec<u8>>) {
                (self.start_bound().map(|key: &Q| encode(key)), self.end_bound().map(|key: &Q| encode(key))).ends()
            }
        }
    )*};
}

ranges!(Range<Q>, RangeFrom<Q>, RangeInclusive<Q>, RangeTo<Q>, RangeToInclusive<Q>, (Bound<Q>, Bound<Q>));

macro_rules! leading_parts {
    ($($key:ident $given:ident $at:tt),*; $($rest:ident),*) => {
        impl<$($key, $given: AsKey<$key>,)* $($rest),*> TypedRange<($($key,)* $($rest),*)> for Prefix<($($given,)*)> {
            fn encoded(&self) -> (Vec<u8>, Option<Vec<u8>>) {
                let Prefix(parts) = self;
                let mut bytes = Vec::new();
                $(parts.$at.encode(&mut bytes, false);)*
                Prefix(bytes).ends()
            }
        }
    };
}

leading_parts!(A P 0; B);
leading_parts!(A P 0; B, C);
leading_parts!(A P 0; B, C, D);
leading_parts!(A P 0, B Q 1; C);
leading_parts!(A P 0, B Q 1; C, D);
leading_parts!(A P 0, B Q 1, C R 2; D);

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn the_encoding_of_keys_never_changes() {
        assert_eq!(encode::<u16>(&258), [1, 2]);
        assert_eq!([encode::<i16>(&-2), encode::<i16>(&1)], [[0x7f, 0xfe], [0x80, 1]]);
        assert_eq!(encode::<String>(&"a\0"), b"a\0");
        assert_eq!(encode::<(String, u8, Vec<u8>)>(&("a\0", 7, b"b\0")), b"a\0\xff\0\0\x07b\0");
        assert_eq!(encode::<((u8, String), [u8; 2], ())>(&((1, "a"), [0, 9], ())), b"\x01a\0\0\0\x09");
    }

    fn bytes(rng: &mut SmallRng) -> Vec<u8> {
        (0..rng.random_range(0..4)).map(|_| [0, 1, 0x7f, 0xff][rng.random_range(0..4)]).collect()
    }

    #[test]
    fn encoded_keys_sort_like_their_values_and_decode_to_them() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut key =
            || (bytes(&mut rng), [i16::MIN, -1, 0, 255, i16::MAX][rng.random_range(0..5)], bytes(&mut rng));
        for _ in 0..20_000 {
            let (one, other) = (key(), key());
            let [first, second] = [&one, &other].map(encode::<(Vec<u8>, i16, Vec<u8>)>);
            assert_eq!(first.cmp(&second), one.cmp(&other), "{one:?} and {other:?}");
            assert_eq!(decode(&first), Some(one));
        }
    }

    #[test]
    fn random_bytes_are_refused_unless_they_are_the_encoding_of_a_key() {
        let (mut rng, mut accepted) = (SmallRng::seed_from_u64(2), 0);
        for _ in 0..20_000 {
            let stored = [bytes(&mut rng), bytes(&mut rng)].concat();
            if let Some(key) = decode::<(String, u8)>(&stored) {
                assert_eq!(encode::<(String, u8)>(&key), stored);
                accepted += 1;
            }
        }
        assert!((100..10_000).contains(&accepted), "{accepted}");
    }
}
