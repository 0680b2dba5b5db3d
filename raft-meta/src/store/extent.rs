//! Tells reads that are certainly quick from those that may scan many keys.

use std::ops::Bound::{Excluded, Included, Unbounded};

use openraft_node::StateError;
use prost::Message;

use super::View;
use super::rows::KEYS;
use super::versions::Version;
use crate::api::{Op, RequestOp, Span};

/// Deleted keys count too, because a scan visits them until they are compacted.
const FEW_KEYS: usize = 256;
const FEW_BYTES: u64 = 128 << 10;

impl View {
    /// Whether everything that `request` can read or compare is a few hundred small keys. This visits no more than that.
    pub(crate) fn covers_few_keys(&self, request: &RequestOp) -> Result<bool, StateError> {
        let mut spans = Vec::new();
        collect_spans(request, &mut spans);
        let mut keys = spans.len();
        let mut bytes = 0;
        for span in spans {
            let end = span.end();
            if end.as_ref().is_some_and(|end| end <= span.start()) {
                continue;
            }
            for row in
                self.tables.range(KEYS, (Included(span.start().clone()), end.map_or(Unbounded, Excluded)))
            {
                let (_, last) = row?;
                keys += 1;
                bytes += Version::decode(&last[..])?.bytes;
                if keys > FEW_KEYS || bytes > FEW_BYTES {
                    return Ok(false);
                }
            }
            if keys > FEW_KEYS {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Adds the keys that `request` may look at, in both branches of a transaction.
fn collect_spans(request: &RequestOp, spans: &mut Vec<Span>) {
    match request.op() {
        Some(Op::Range(range)) => spans.push(range.span()),
        Some(Op::Delete(delete)) if delete.prev_kv => spans.push(Span::new(&delete.key, &delete.range_end)),
        Some(Op::Put(put)) if put.prev_kv => spans.push(Span::of(put.key.clone())),
        Some(Op::Txn(txn)) => {
            spans.extend(txn.compare.iter().map(|condition| Span::new(&condition.key, &condition.range_end)));
            for inner in txn.success.iter().chain(&txn.failure) {
                collect_spans(inner, spans);
            }
        }
        Some(Op::Delete(_) | Op::Put(_)) | None => {}
    }
}
