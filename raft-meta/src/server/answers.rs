//! Encodes responses for gRPC and the JSON gateway. A long range is encoded piece by piece as the client
//! reads it.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use prost::Message;

use super::ranges::Reserved;
use crate::api::{Error, Json, KeyValue, RangeResponse};

/// What follows the first piece of an answer. After an error, the answer is incomplete.
pub type Pieces = BoxStream<'static, Result<Bytes, Error>>;

/// A message for a client. Only the answer to `Range` has more than one piece.
pub trait Answer: Send {
    /// Appends the first piece of the gRPC encoding.
    fn put_protobuf(&self, out: &mut Vec<u8>);
    /// The total length of the gRPC encoding.
    fn protobuf_bytes(&self) -> u64;
    /// Appends the first piece of the JSON encoding.
    fn put_json(&self, out: &mut String);

    /// The other pieces for gRPC.
    fn more_protobuf(self: Box<Self>) -> Option<Pieces> {
        None
    }

    /// The other pieces for the gateway.
    fn more_json(self: Box<Self>) -> Option<Pieces> {
        None
    }
}

impl<M: Message + Json> Answer for M {
    fn put_protobuf(&self, out: &mut Vec<u8>) {
        out.reserve(self.encoded_len());
        self.encode_raw(out);
    }

    fn protobuf_bytes(&self) -> u64 {
        self.encoded_len() as u64
    }

    fn put_json(&self, out: &mut String) {
        self.write_json(out);
    }
}

impl Reserved<Box<dyn Answer>> {
    /// An answer that keeps its reservation until it has been encoded.
    pub(super) fn into_answer(self) -> Box<dyn Answer> {
        if self.reservation.is_some() { Box::new(self) } else { self.value }
    }
}

impl Answer for Reserved<Box<dyn Answer>> {
    fn put_protobuf(&self, out: &mut Vec<u8>) {
        self.value.put_protobuf(out);
    }

    fn protobuf_bytes(&self) -> u64 {
        self.value.protobuf_bytes()
    }

    fn put_json(&self, out: &mut String) {
        self.value.put_json(out);
    }

    fn more_protobuf(self: Box<Self>) -> Option<Pieces> {
        self.value.more_protobuf()
    }

    fn more_json(self: Box<Self>) -> Option<Pieces> {
        self.value.more_json()
    }
}

/// A range whose later keys have not been read yet. This works because Protocol Buffers merges the repeated
/// fields of concatenated messages.
pub(super) struct LongRange {
    /// The header and some keys.
    first: RangeResponse,
    middle: BoxStream<'static, Result<Vec<KeyValue>, Error>>,
    middle_bytes: u64,
    /// `more` and `count`.
    last: RangeResponse,
}

impl LongRange {
    /// `answer` must have at least one key. The remaining keys take `middle_bytes` in gRPC.
    pub(super) fn new(
        answer: RangeResponse,
        middle: BoxStream<'static, Result<Vec<KeyValue>, Error>>,
        middle_bytes: u64,
    ) -> Self {
        let last = RangeResponse { more: answer.more, count: answer.count, ..RangeResponse::default() };
        Self { first: RangeResponse { more: false, count: 0, ..answer }, middle, middle_bytes, last }
    }
}

impl Answer for LongRange {
    fn put_protobuf(&self, out: &mut Vec<u8>) {
        self.first.put_protobuf(out);
    }

    fn protobuf_bytes(&self) -> u64 {
        self.first.protobuf_bytes() + self.middle_bytes + self.last.protobuf_bytes()
    }

    fn put_json(&self, out: &mut String) {
        self.first.write_json(out);
        // The list of keys stays open.
        out.truncate(out.len() - "]}".len());
    }

    fn more_protobuf(self: Box<Self>) -> Option<Pieces> {
        let middle = self.middle.map_ok(|kvs| RangeResponse { kvs, ..RangeResponse::default() });
        Some(middle.chain(stream::iter([Ok(self.last)])).map_ok(|piece| piece.encode_to_vec().into()).boxed())
    }

    fn more_json(self: Box<Self>) -> Option<Pieces> {
        let middle = self.middle.map_ok(|kvs| {
            let mut piece = String::new();
            for kv in &kvs {
                piece.push(',');
                kv.write_json(&mut piece);
            }
            piece
        });
        let last = self.last.to_json().replacen('{', "],", 1);
        Some(middle.chain(stream::iter([Ok(last)])).map_ok(Bytes::from).boxed())
    }
}
