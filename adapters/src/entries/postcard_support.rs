//! What postcard leaves to its users: writing to a stream, and error messages for people.

use std::convert::Infallible;
use std::io::{self, Write};

use postcard::ser_flavors::Flavor;
use postcard::{DecodeError, DeserializerError, SerializerError, UnexpectedEnd};
use serde::Serialize;

/// Why postcard could not decode a slice.
pub(super) type DecodeFailure = DeserializerError<UnexpectedEnd, Infallible>;

/// Explains a decoding error. Postcard itself displays only the name of the variant.
#[doc(hidden)]
pub fn decode_error_text(error: DecodeFailure) -> String {
    let text = match error {
        DeserializerError::Decode(DecodeError::Pop(_)) => "the bytes end in the middle of a value",
        DeserializerError::Decode(DecodeError::BadVarint) => "an integer is too large for its type",
        DeserializerError::Decode(DecodeError::BadBool) => "a bool is neither 0 nor 1",
        DeserializerError::Decode(DecodeError::BadOption) => "the tag of an Option is neither 0 nor 1",
        DeserializerError::Decode(DecodeError::BadUtf8) => "a string is not valid UTF-8",
        DeserializerError::Decode(DecodeError::BadChar) => "a char is not one character in UTF-8",
        DeserializerError::UnsupportedDeserAny
        | DeserializerError::UnsupportedDeserIdent
        | DeserializerError::UnsupportedDeserIgnoredAny => "the type needs a self-describing format",
        // The type's own message is left out because it can quote the value, which clients and peers must not see.
        DeserializerError::Custom(_) => "the type does not accept the value",
        other => return other.to_string(),
    };
    text.to_owned()
}

/// Encodes a value of the application, whose type may not be serializable.
///
/// # Errors
/// An explanation of why it is not.
#[doc(hidden)]
pub fn try_encode_value<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, String> {
    postcard::to_vec(value).map_err(encode_error_text)
}

fn encode_error_text<E>(error: SerializerError<E, Infallible>) -> String {
    let text = match error {
        SerializerError::SeqLengthUnknown => "the length of a sequence or map is not known in advance",
        SerializerError::Custom(_) => "the type refuses to serialize the value",
        other => return other.to_string(),
    };
    text.to_owned()
}

/// Encodes `value` into `out`, without holding the whole encoding in memory.
///
/// # Errors
/// Fails if `out` does, or if the value cannot be serialized.
#[doc(hidden)]
pub fn write_value<T: Serialize + ?Sized>(value: &T, out: &mut dyn Write) -> io::Result<()> {
    match postcard::serialize_with_flavor(value, Stream(out)) {
        Ok(()) => out.flush(),
        Err(SerializerError::PushError(error)) => Err(error),
        Err(error) => Err(io::Error::other(encode_error_text(error))),
    }
}

struct Stream<'a>(&'a mut dyn Write);

impl Flavor for Stream<'_> {
    type Output = ();
    type PushError = io::Error;
    type FinalizeError = Infallible;

    fn try_extend(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    fn try_push(&mut self, byte: u8) -> io::Result<()> {
        self.0.write_all(&[byte])
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode_value, encode_value};

    #[test]
    fn a_stream_gets_the_same_bytes_as_a_vector() {
        let value = (300_u64, "name", vec![Some(true), None], 'é');
        let mut streamed = Vec::new();
        write_value(&value, &mut streamed).unwrap();
        assert_eq!(streamed, encode_value(&value));
    }

    #[test]
    fn the_error_of_a_stream_is_passed_on() {
        let mut too_short = [0; 2];
        let error = write_value("name", &mut too_short.as_mut_slice()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero);
    }

    #[test]
    fn decoding_errors_say_what_is_wrong() {
        assert_eq!(decode_value::<u64>(&[0x80]).unwrap_err(), "the bytes end in the middle of a value");
        assert_eq!(decode_value::<bool>(&[2]).unwrap_err(), "a bool is neither 0 nor 1");
    }
}
