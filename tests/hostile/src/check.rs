//! The checks that a decoder must pass with any input.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use allocation_counter::measure;

use crate::Decoder;

/// Gives `input` to the decoder.
///
/// # Panics
/// If the decoder panics, or uses more memory than is allowed for this input, or if its result changes when
/// it is encoded and decoded again.
pub fn check(decoder: &Decoder, input: &[u8]) {
    let Ok(canonical) = decode(decoder, input) else { return };
    match decode(decoder, &canonical) {
        Ok(again) => assert_eq!(
            again, canonical,
            "{}: what is read of {input:?} is encoded as the second, and that is read as the first",
            decoder.name
        ),
        Err(error) => {
            panic!(
                "{}: what is read of {input:?} is encoded as {canonical:?}, which is refused: {error}",
                decoder.name
            )
        }
    }
}

/// Decodes the input, and checks how much memory this took.
pub(crate) fn decode(decoder: &Decoder, input: &[u8]) -> Result<Vec<u8>, String> {
    let mut decoded = Ok(Err(String::new()));
    // A panic must not pass through `measure`, which would take the next call for a nested one, and abort
    // after 64.
    let held = measure(|| decoded = catch_unwind(AssertUnwindSafe(|| (decoder.decode)(input)))).bytes_max;
    let decoded = decoded.unwrap_or_else(|panic| resume_unwind(panic));
    let most = decoder.memory_base + decoder.memory_per_byte * input.len() as u64;
    assert!(
        held <= most,
        "{}: {} bytes of input make it hold {held} bytes, where {most} are allowed: {input:?}",
        decoder.name,
        input.len()
    );
    decoded
}
