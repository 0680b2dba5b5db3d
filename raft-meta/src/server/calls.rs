//! Counts client calls by outcome and duration. As in etcd, calls through the gateway count too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_node::adapters::Durations;
use openraft_node::engine::Timestamp;
use tonic::Code;

use super::{Encoded, METHODS, Method, Shared};
use crate::api::Error;

/// The names of gRPC's codes, by their numbers.
pub(super) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

pub(super) struct Calls {
    /// Keyed by gRPC path.
    pub(super) by_method: BTreeMap<&'static str, Counts>,
    pub(super) received_bytes: AtomicU64,
    pub(super) sent_bytes: AtomicU64,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) started: AtomicU64,
    pub(super) handled: [AtomicU64; CODES.len()],
    pub(super) received: AtomicU64,
    pub(super) sent: AtomicU64,
    pub(super) times: Durations,
}

impl Calls {
    pub(super) fn new() -> Self {
        let by_method = METHODS.iter().map(|method| (method.grpc, Counts::default())).collect();
        Self { by_method, received_bytes: AtomicU64::new(0), sent_bytes: AtomicU64::new(0) }
    }

    pub(super) fn record_request(&self, method: &Method, request: &Encoded) {
        let (Encoded::Protobuf(bytes) | Encoded::Json(bytes)) = request;
        self.by_method[method.grpc].received.fetch_add(1, Ordering::Relaxed);
        self.received_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }
}

/// A call in progress. Dropping it before it ends counts as a cancellation by the client.
pub(super) struct Call {
    shared: Arc<Shared>,
    method: &'static str,
    began: Timestamp,
    code: Code,
}

impl Call {
    pub(super) fn begin(shared: &Arc<Shared>, method: &Method) -> Self {
        shared.calls.by_method[method.grpc].started.fetch_add(1, Ordering::Relaxed);
        Self { shared: shared.clone(), method: method.grpc, began: shared.env.now(), code: Code::Cancelled }
    }

    pub(super) fn record_answer(&self, bytes: u64) {
        self.shared.calls.by_method[self.method].sent.fetch_add(1, Ordering::Relaxed);
        self.shared.calls.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn end(mut self) {
        self.code = Code::Ok;
    }

    pub(super) fn fail(mut self, error: Error) -> Error {
        self.code = error.code;
        error
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let counts = &self.shared.calls.by_method[self.method];
        counts.handled[self.code as usize].fetch_add(1, Ordering::Relaxed);
        counts.times.add(1, self.shared.env.now().since(self.began));
    }
}
