//! Counts client calls by outcome and duration. As in etcd, calls through the gateway count too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_node::adapters::Durations;
use openraft_node::engine::Timestamp;
use openraft_node::{OpenRequest, RequestOutcome, RequestRecord};
use tonic::Code;

use super::records::finish_with_error;
use super::{Encoded, METHODS, Method, Server, Shared};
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
        self.by_method[method.grpc].received.fetch_add(1, Ordering::Relaxed);
        self.received_bytes.fetch_add(request.bytes(), Ordering::Relaxed);
    }
}

/// A call in progress. Dropping it before it ends counts as a cancellation by the client.
pub(super) struct Call {
    shared: Arc<Shared>,
    method: &'static str,
    began: Timestamp,
    code: Code,
    /// It is taken when the call ends.
    request: Option<OpenRequest>,
}

impl Call {
    /// `server` acts for this call from now on.
    pub(super) fn begin(server: &mut Server, method: &Method) -> Self {
        let request = Some(server.open_record(method));
        let shared = &server.shared;
        shared.calls.by_method[method.grpc].started.fetch_add(1, Ordering::Relaxed);
        Self {
            shared: shared.clone(),
            method: method.grpc,
            began: shared.env.now(),
            code: Code::Cancelled,
            request,
        }
    }

    pub(super) fn record(&self) -> &RequestRecord {
        self.request.as_ref().expect("the call has not ended").record()
    }

    pub(super) fn record_answer(&self, bytes: u64) {
        self.shared.calls.by_method[self.method].sent.fetch_add(1, Ordering::Relaxed);
        self.shared.calls.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.record().add_response_bytes(bytes);
    }

    /// From now on, the client of a stream decides how long it takes.
    pub(super) fn begin_response(&self) {
        self.request.as_ref().expect("the call has not ended").begin_response();
    }

    pub(super) fn end(mut self) {
        self.code = Code::Ok;
        if let Some(request) = self.request.take() {
            request.finish(RequestOutcome::Ok);
        }
    }

    pub(super) fn fail(mut self, error: Error) -> Error {
        self.code = error.code;
        if let Some(request) = self.request.take() {
            finish_with_error(request, &error);
        }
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
