//! Counts the parts of an encoded request before it is decoded, without allocating.
//!
//! An empty list element takes two bytes on the wire and over a hundred in memory, so a limit on bytes is not
//! enough.

#[cfg(test)]
mod tests;

use std::any::TypeId;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::{Error, MemberAddRequest, MemberChangeRequest, RequestOp, TxnRequest, WatchRequest};

/// This many parts are always allowed. Nested transactions may have far more than `--max-txn-ops` in total.
const PARTS_MIN: usize = 16_384;
const PARTS_PER_OPERATION: usize = 8;
/// prost refuses deeper messages too.
const DEPTH_MAX: usize = 100;
/// In memory, a JSON object weighs about as much as this many other values.
const OBJECT_WEIGHT: usize = 8;
/// An operation is two objects and a few fields.
const PART_WEIGHT: usize = 2 * OBJECT_WEIGHT + 8;

/// The messages that can contain a list, in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    Txn,
    Operation,
    Watch,
    WatchCreate,
    MemberAdd,
    MemberChange,
}

enum Field {
    /// One element of a list.
    Element(Option<Shape>),
    /// One number of a list, or several that are packed.
    Numbers,
    Message(Shape),
}

impl Shape {
    fn of<M: 'static>() -> Option<Self> {
        let shapes = [
            (TypeId::of::<TxnRequest>(), Self::Txn),
            (TypeId::of::<RequestOp>(), Self::Operation),
            (TypeId::of::<WatchRequest>(), Self::Watch),
            (TypeId::of::<MemberAddRequest>(), Self::MemberAdd),
            (TypeId::of::<MemberChangeRequest>(), Self::MemberChange),
        ];
        shapes.into_iter().find(|(id, _)| *id == TypeId::of::<M>()).map(|(_, shape)| shape)
    }

    fn field(self, tag: u32) -> Option<Field> {
        Some(match (self, tag) {
            (Self::Txn, 1) | (Self::MemberAdd, 1) | (Self::MemberChange, 2) => Field::Element(None),
            (Self::Txn, 2 | 3) => Field::Element(Some(Self::Operation)),
            (Self::Operation, 4) => Field::Message(Self::Txn),
            (Self::Watch, 1) => Field::Message(Self::WatchCreate),
            (Self::WatchCreate, 5) => Field::Numbers,
            _ => return None,
        })
    }

    /// The number of list elements in `message`. A malformed one is an error, because prost would build what
    /// follows the defect before it notices.
    fn count(self, mut message: &[u8], depth_left: usize) -> Result<usize, Error> {
        let depth_left =
            depth_left.checked_sub(1).ok_or_else(|| Error::malformed("it is nested too deeply"))?;
        let mut parts = 0;
        while !message.is_empty() {
            let (tag, wire_type) = decode_key(&mut message).map_err(Error::malformed)?;
            let content = take_field(tag, wire_type, &mut message)?;
            parts += match (self.field(tag), content) {
                (None, _) => 0,
                (Some(Field::Element(Some(inner))), Some(content)) => 1 + inner.count(content, depth_left)?,
                (Some(Field::Message(inner)), Some(content)) => inner.count(content, depth_left)?,
                (Some(Field::Numbers), Some(packed)) => packed.iter().filter(|byte| **byte < 0x80).count(),
                (Some(_), _) => 1,
            };
        }
        Ok(parts)
    }
}

/// Advances past one field, and returns its content if it is length-delimited.
fn take_field<'a>(tag: u32, wire_type: WireType, rest: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Error> {
    if wire_type != WireType::LengthDelimited {
        return skip_field(wire_type, tag, rest, DecodeContext::default())
            .map(|()| None)
            .map_err(Error::malformed);
    }
    let length = decode_varint(rest).map_err(Error::malformed)?;
    let content = usize::try_from(length).ok().and_then(|length| rest.split_off(..length));
    content.map(Some).ok_or_else(|| Error::malformed("a field is longer than its message"))
}

/// Estimates the memory for all values in `text`. Unknown fields count, because the parser builds them too.
fn json_weight(text: &[u8]) -> usize {
    let mut weight = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for byte in text {
        match (byte, is_in_string) {
            _ if is_escaped => is_escaped = false,
            (b'\\', true) => is_escaped = true,
            (b'"', _) => is_in_string ^= true,
            (b'{', false) => weight += OBJECT_WEIGHT,
            (b'[' | b',', false) => weight += 1,
            _ => {}
        }
    }
    weight
}

/// How many list elements a request may have, at all levels together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartLimit(usize);

impl PartLimit {
    pub(crate) fn for_operations(max_txn_ops: usize) -> Self {
        Self(max_txn_ops.saturating_mul(PARTS_PER_OPERATION).max(PARTS_MIN))
    }

    pub(crate) fn check_protobuf<M: 'static>(self, message: &[u8]) -> Result<(), Error> {
        // Each part takes at least a byte, so most requests need no count.
        if message.len() <= self.0 {
            return Ok(());
        }
        match Shape::of::<M>() {
            Some(shape) if shape.count(message, DEPTH_MAX + 1)? > self.0 => Err(self.refusal::<M>()),
            _ => Ok(()),
        }
    }

    pub(crate) fn check_json<M: 'static>(self, text: &[u8]) -> Result<(), Error> {
        let max_weight = self.0.saturating_mul(PART_WEIGHT);
        if text.len() > max_weight / OBJECT_WEIGHT && json_weight(text) > max_weight {
            Err(self.refusal::<M>())
        } else {
            Ok(())
        }
    }

    fn refusal<M: 'static>(self) -> Error {
        let error =
            if Shape::of::<M>() == Some(Shape::Txn) { Error::TOO_MANY_OPERATIONS } else { Error::TOO_LARGE };
        error.because(format!("the request has more than {} parts: split it, or raise --max-txn-ops", self.0))
    }
}
