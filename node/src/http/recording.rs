//! Keeps the record of a request on the node's port, from its head to the end of its response.

#[cfg(feature = "routes")]
use std::pin::Pin;
#[cfg(feature = "routes")]
use std::task::{Context, Poll, ready};

#[cfg(feature = "routes")]
use bytes::Bytes;
use hyper::body::Body;
#[cfg(feature = "routes")]
use hyper::body::{Frame, SizeHint};
use hyper::{Method, Request, Response, Uri};

use super::access::{Caller, Gate};
use crate::records::outcome::RequestOutcome;
use crate::records::record::{OpenRequest, RequestRecord};
use crate::records::recorder::Purpose;
use crate::records::stages::STAGES_HEADER;

/// A request whose response has not begun.
pub(crate) struct Recording {
    request: OpenRequest,
    purpose: Purpose,
    method: Method,
    uri: Uri,
}

impl Recording {
    pub(super) fn begin<B: Body>(gate: &Gate, request: &Request<B>, purpose: Purpose) -> Self {
        let origin = Caller::origin_of(request);
        let open = gate.recorder.open(origin, purpose, Some(request.headers()));
        open.record().set_request_bytes(request.body().size_hint().lower());
        Self { request: open, purpose, method: request.method().clone(), uri: request.uri().clone() }
    }

    pub(super) fn record(&self) -> &RequestRecord {
        self.request.record()
    }

    /// Ends the record with the head of `response`.
    pub(super) fn end<B: Body>(self, mut response: Response<B>) -> Response<B> {
        let outcome = self.note_head(&mut response);
        self.record().add_response_bytes(response.body().size_hint().lower());
        self.request.finish(outcome);
        response
    }

    /// Like [`end`](Self::end), but waits for the end of a body whose size is unknown.
    #[cfg(feature = "routes")]
    pub(super) fn end_with_body(
        self,
        mut response: Response<axum::body::Body>,
    ) -> Response<axum::body::Body> {
        if response.body().size_hint().exact().is_some() || !self.request.begin_streaming() {
            return self.end(response);
        }
        let outcome = self.note_head(&mut response);
        let request = Some(self.request);
        response.map(|body| axum::body::Body::new(RecordedBody { body, request, outcome }))
    }

    fn note_head<B>(&self, response: &mut Response<B>) -> RequestOutcome {
        let record = self.record();
        if self.purpose == Purpose::Forwarded {
            response.headers_mut().insert(STAGES_HEADER, record.times().to_header());
        }
        let outcome = RequestOutcome::of_response(response);
        if outcome == RequestOutcome::Denied {
            record.set_summary(format!("{} {}", self.method, self.uri.path()));
        }
        if !response.status().is_success()
            && let Some(reason) = response.status().canonical_reason()
        {
            record.set_status(reason);
        }
        outcome
    }
}

/// Counts the bytes of a response, and ends its record with the last of them.
#[cfg(feature = "routes")]
struct RecordedBody {
    body: axum::body::Body,
    request: Option<OpenRequest>,
    outcome: RequestOutcome,
}

#[cfg(feature = "routes")]
impl RecordedBody {
    fn finish(&mut self, outcome: RequestOutcome) {
        if let Some(request) = self.request.take() {
            request.finish(outcome);
        }
    }
}

#[cfg(feature = "routes")]
impl Body for RecordedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let next = ready!(Pin::new(&mut this.body).poll_frame(context));
        match &next {
            Some(Ok(frame)) => {
                if let (Some(data), Some(request)) = (frame.data_ref(), &this.request) {
                    request.record().add_response_bytes(data.len() as u64);
                }
                // The server does not poll again in these cases.
                if frame.is_trailers() || this.body.is_end_stream() {
                    this.finish(this.outcome);
                }
            }
            Some(Err(_)) => this.finish(RequestOutcome::Unknown),
            None => this.finish(this.outcome),
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
