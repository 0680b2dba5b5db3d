//! Completes a gRPC message that has failed after its length was sent.
//!
//! A client reports a short message as "unexpected EOF" and ignores the status. After a complete one, it
//! discards the message and reports the status, which has the cause. The filler is an unknown field, so the
//! message stays valid.

use bytes::Bytes;
use futures::{StreamExt, stream};

use super::Pieces;

const PIECE_BYTES: u64 = 64 << 10;
/// The tag of field 15, and a length of three bytes.
const HEAD_BYTES: u64 = 4;

/// Forwards `pieces`, which should total `left` bytes. Before an error, it pads the output to that length.
pub(super) fn completed(pieces: Pieces, mut left: u64) -> Pieces {
    let padded = pieces.flat_map(move |piece| {
        let missing = match &piece {
            Ok(bytes) => {
                left = left.saturating_sub(bytes.len() as u64);
                0
            }
            Err(_) => std::mem::take(&mut left),
        };
        stream::iter(filler(missing).map(Ok).chain([piece]))
    });
    padded.boxed()
}

/// Yields `left` bytes. Every key of a range is longer than the head of a field.
fn filler(mut left: u64) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let bytes = if left >= PIECE_BYTES + HEAD_BYTES { PIECE_BYTES } else { left };
        let length = bytes.checked_sub(HEAD_BYTES)?;
        let mut piece =
            vec![15 << 3 | 2, length as u8 | 0x80, (length >> 7) as u8 | 0x80, (length >> 14) as u8];
        piece.resize(bytes as usize, 0);
        left -= bytes;
        Some(piece.into())
    })
}

#[tokio::test]
async fn an_error_follows_a_complete_and_valid_message() {
    use crate::api::{Error, RangeResponse};
    for missing in [0, 4, 200, PIECE_BYTES + 3, PIECE_BYTES + 4, 3 * PIECE_BYTES + 1] {
        let pieces = stream::iter([Ok(Bytes::from_static(b"\x20\x07")), Err(Error::COMPACTED)]);
        let mut sent: Vec<_> = completed(pieces.boxed(), 2 + missing).collect().await;
        assert_eq!(sent.pop(), Some(Err(Error::COMPACTED)));
        let message: Vec<u8> = sent.into_iter().flat_map(Result::unwrap).collect();
        assert_eq!(message.len() as u64, 2 + missing);
        assert_eq!(
            prost::Message::decode(&message[..]),
            Ok(RangeResponse { count: 7, ..Default::default() })
        );
    }
}
