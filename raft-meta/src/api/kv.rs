//! The messages that read and write keys.

use bytes::Bytes;

use super::Span;

enumerations! {
    /// The order of an answer. Without one, it is ascending.
    SortOrder { None = 0 "NONE", Ascend = 1 "ASCEND", Descend = 2 "DESCEND", }
    /// The field by which an answer is sorted.
    SortTarget { Key = 0 "KEY", Version = 1 "VERSION", Create = 2 "CREATE", Mod = 3 "MOD", Value = 4 "VALUE", }
    /// How the stored field must relate to the given one.
    Relation { Equal = 0 "EQUAL", Greater = 1 "GREATER", Less = 2 "LESS", NotEqual = 3 "NOT_EQUAL", }
    /// Which field is compared.
    CompareTarget { Version = 0 "VERSION", Create = 1 "CREATE", Mod = 2 "MOD", Value = 3 "VALUE", Lease = 4 "LEASE", }
}

messages! {
    /// The header of a response. Inside a transaction, it has only the revision.
    ResponseHeader {
        /// The library's cluster id, folded to 64 bits.
        #[prost(uint64, tag = "1")] cluster_id: u64,
        /// The node that answers.
        #[prost(uint64, tag = "2")] member_id: u64,
        /// The last revision of the store.
        #[prost(int64, tag = "3")] revision: i64,
        /// The term of the last entry that the node has applied.
        #[prost(uint64, tag = "4")] raft_term: u64,
    }

    /// One version of a key. A deletion has only `key` and `mod_revision`.
    KeyValue {
        /// Never empty.
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        /// The revision that created the key.
        #[prost(int64, tag = "2")] create_revision: i64,
        /// The revision that wrote this version.
        #[prost(int64, tag = "3")] mod_revision: i64,
        /// Counts the puts since `create_revision`, from 1.
        #[prost(int64, tag = "4")] version: i64,
        /// Any bytes.
        #[prost(bytes = "bytes", tag = "5")] value: Bytes,
        /// The lease that the key is attached to, or 0.
        #[prost(int64, tag = "6")] lease: i64,
    }

    /// Reads keys.
    RangeRequest {
        /// The first key.
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        /// See [`Span`].
        #[prost(bytes = "bytes", tag = "2")] range_end: Bytes,
        /// If positive, the maximum number of keys to return.
        #[prost(int64, tag = "3")] limit: i64,
        /// If positive, the revision at which to read.
        #[prost(int64, tag = "4")] revision: i64,
        /// The direction.
        #[prost(enumeration = "SortOrder", tag = "5")] sort_order: i32 as SortOrder,
        /// The field to sort by.
        #[prost(enumeration = "SortTarget", tag = "6")] sort_target: i32 as SortTarget,
        /// The node answers from its local state, without consulting the leader.
        #[prost(bool, tag = "7")] serializable: bool,
        /// Omits the values.
        #[prost(bool, tag = "8")] keys_only: bool,
        /// Returns only `count`.
        #[prost(bool, tag = "9")] count_only: bool,
        /// Omits keys that were last written earlier. In all four filters, 0 means no bound.
        #[prost(int64, tag = "10")] min_mod_revision: i64,
        /// Omits keys that were last written later.
        #[prost(int64, tag = "11")] max_mod_revision: i64,
        /// Omits keys that were created earlier.
        #[prost(int64, tag = "12")] min_create_revision: i64,
        /// Omits keys that were created later.
        #[prost(int64, tag = "13")] max_create_revision: i64,
    }

    /// The keys that were read.
    RangeResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// In the order that was asked for.
        #[prost(message, repeated, tag = "2")] kvs: Vec<KeyValue>,
        /// Whether the limit truncated the answer.
        #[prost(bool, tag = "3")] more: bool,
        /// The number of keys in the range, regardless of the limit and the revision filters.
        #[prost(int64, tag = "4")] count: i64,
    }

    /// A part of a streamed range.
    RangeStreamResponse {
        /// Some of the keys. Only the last part has the other fields.
        #[prost(message, optional, tag = "1")] range_response: Option<RangeResponse>,
    }

    /// Writes one key.
    PutRequest {
        /// Must not be empty.
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        /// The new value.
        #[prost(bytes = "bytes", tag = "2")] value: Bytes,
        /// The new lease, or 0.
        #[prost(int64, tag = "3")] lease: i64,
        /// Requests the previous version.
        #[prost(bool, tag = "4")] prev_kv: bool,
        /// Keeps the value. The key must exist.
        #[prost(bool, tag = "5")] ignore_value: bool,
        /// Keeps the lease. The key must exist.
        #[prost(bool, tag = "6")] ignore_lease: bool,
    }

    /// The response to a put.
    PutResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// The previous version, if there was one and it was requested.
        #[prost(message, optional, tag = "2")] prev_kv: Option<KeyValue>,
    }

    /// Deletes keys.
    DeleteRangeRequest {
        /// The first key.
        #[prost(bytes = "bytes", tag = "1")] key: Bytes,
        /// See [`Span`].
        #[prost(bytes = "bytes", tag = "2")] range_end: Bytes,
        /// Requests the deleted versions.
        #[prost(bool, tag = "3")] prev_kv: bool,
    }

    /// The response to a deletion.
    DeleteRangeResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// How many keys were deleted.
        #[prost(int64, tag = "2")] deleted: i64,
        /// Their last versions, if these were asked for.
        #[prost(message, repeated, tag = "3")] prev_kvs: Vec<KeyValue>,
    }

    /// One operation of a transaction. Exactly one field is set.
    RequestOp {
        /// A read.
        #[prost(message, optional, boxed, tag = "1")] request_range: Option<Box<RangeRequest>>,
        /// A put.
        #[prost(message, optional, boxed, tag = "2")] request_put: Option<Box<PutRequest>>,
        /// A deletion.
        #[prost(message, optional, boxed, tag = "3")] request_delete_range: Option<Box<DeleteRangeRequest>>,
        /// A nested transaction.
        #[prost(message, optional, boxed, tag = "4")] request_txn: Option<Box<TxnRequest>>,
    } => one of [request_range, request_put, request_delete_range, request_txn]

    /// The answer to a [`RequestOp`], in the field of its kind.
    ResponseOp {
        /// To a read.
        #[prost(message, optional, boxed, tag = "1")] response_range: Option<Box<RangeResponse>>,
        /// To a put.
        #[prost(message, optional, boxed, tag = "2")] response_put: Option<Box<PutResponse>>,
        /// To a deletion.
        #[prost(message, optional, boxed, tag = "3")] response_delete_range: Option<Box<DeleteRangeResponse>>,
        /// To a nested transaction.
        #[prost(message, optional, boxed, tag = "4")] response_txn: Option<Box<TxnResponse>>,
    }

    /// A condition on all keys of a range. If the field that `target` names is not set, it counts as zero or
    /// empty.
    Compare {
        /// What must hold.
        #[prost(enumeration = "Relation", tag = "1")] result: i32 as Relation,
        /// For which field.
        #[prost(enumeration = "CompareTarget", tag = "2")] target: i32 as CompareTarget,
        /// The first key.
        #[prost(bytes = "bytes", tag = "3")] key: Bytes,
        /// For `VERSION`.
        #[prost(int64, optional, tag = "4")] version: Option<i64>,
        /// For `CREATE`.
        #[prost(int64, optional, tag = "5")] create_revision: Option<i64>,
        /// For `MOD`.
        #[prost(int64, optional, tag = "6")] mod_revision: Option<i64>,
        /// For `VALUE`.
        #[prost(bytes = "bytes", optional, tag = "7")] value: Option<Bytes>,
        /// For `LEASE`.
        #[prost(int64, optional, tag = "8")] lease: Option<i64>,
        /// See [`Span`].
        #[prost(bytes = "bytes", tag = "64")] range_end: Bytes,
    } => one of [version, create_revision, mod_revision, value, lease]

    /// Executes one of two lists of operations, in one revision.
    TxnRequest {
        /// The conditions. All see the store as it was before the outermost transaction.
        #[prost(message, repeated, tag = "1")] compare: Vec<Compare>,
        /// If all of them hold.
        #[prost(message, repeated, tag = "2")] success: Vec<RequestOp>,
        /// Otherwise.
        #[prost(message, repeated, tag = "3")] failure: Vec<RequestOp>,
    }

    /// The response to a transaction.
    TxnResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Whether all conditions held.
        #[prost(bool, tag = "2")] succeeded: bool,
        /// One for each operation that was executed.
        #[prost(message, repeated, tag = "3")] responses: Vec<ResponseOp>,
    }

    /// Compacts the history before a revision.
    CompactionRequest {
        /// The oldest revision that can still be read and watched.
        #[prost(int64, tag = "1")] revision: i64,
        /// The answer waits until the old versions are deleted on the node that was asked.
        #[prost(bool, tag = "2")] physical: bool,
    }

    /// A response that consists only of a header.
    HeaderOnly {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
    }
}

/// What a [`RequestOp`] asks for.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum Op<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Txn(&'a TxnRequest),
}

impl RequestOp {
    /// `None` unless exactly one field is set.
    pub fn op(&self) -> Option<Op<'_>> {
        match (&self.request_range, &self.request_put, &self.request_delete_range, &self.request_txn) {
            (Some(range), None, None, None) => Some(Op::Range(range)),
            (None, Some(put), None, None) => Some(Op::Put(put)),
            (None, None, Some(delete), None) => Some(Op::Delete(delete)),
            (None, None, None, Some(txn)) => Some(Op::Txn(txn)),
            _ => None,
        }
    }

    /// Whether `holds` is true for a read, put or deletion in any branch.
    pub fn has(&self, holds: fn(Op<'_>) -> bool) -> bool {
        match self.op() {
            Some(Op::Txn(txn)) => txn.success.iter().chain(&txn.failure).any(|inner| inner.has(holds)),
            op => op.is_some_and(holds),
        }
    }

    pub(crate) fn has_put(&self) -> bool {
        self.has(|op| matches!(op, Op::Put(_)))
    }
}

macro_rules! operations {
    ($($request:ident in $field:ident, $response:ident in $answered:ident;)*) => {$(
        impl From<$request> for RequestOp {
            fn from(request: $request) -> Self {
                Self { $field: Some(Box::new(request)), ..Self::default() }
            }
        }

        impl From<$response> for ResponseOp {
            fn from(response: $response) -> Self {
                Self { $answered: Some(Box::new(response)), ..Self::default() }
            }
        }
    )*};
}

operations! {
    RangeRequest in request_range, RangeResponse in response_range;
    PutRequest in request_put, PutResponse in response_put;
    DeleteRangeRequest in request_delete_range, DeleteRangeResponse in response_delete_range;
    TxnRequest in request_txn, TxnResponse in response_txn;
}

impl RangeRequest {
    /// The keys that it reads.
    pub fn span(&self) -> Span {
        Span::new(&self.key, &self.range_end)
    }

    /// Its limit on the number of keys, or `usize::MAX` if it has none.
    pub fn most_keys(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// Whether its answer needs no sorting.
    pub fn is_in_key_order(&self) -> bool {
        self.sort_target() == SortTarget::Key && self.sort_order() != SortOrder::Descend
    }
}

impl ResponseHeader {
    /// A header with nothing but a revision.
    pub fn at(revision: i64) -> Option<Self> {
        Some(Self { revision, ..Self::default() })
    }
}
