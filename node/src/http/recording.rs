//! Keeps the record of a request on the node's port, from its head to the end of its response.

#[cfg(feature = "routes")]
use std::pin::{Pin, pin};
#[cfg(feature = "routes")]
use std::task::{Context, Poll, ready};

#[cfg(feature = "routes")]
use bytes::Bytes;
#[cfg(feature = "routes")]
use http_body_util::BodyExt;
use hyper::body::Body;
#[cfg(feature = "routes")]
use hyper::body::{Frame, SizeHint};
#[cfg(feature = "routes")]
use hyper::header::CONTENT_LENGTH;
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
    target: Target,
}

/// What a request asks for.
#[derive(Clone)]
pub(super) struct Target {
    method: Method,
    uri: Uri,
}

impl Target {
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        Self { method: request.method().clone(), uri: request.uri().clone() }
    }

    /// Leaves out the query string, in which an application may expect secrets.
    pub(super) fn summary(&self) -> String {
        format!("{} {}", self.method, self.uri.path())
    }
}

impl Recording {
    pub(super) fn begin<B: Body>(gate: &Gate, request: &Request<B>, purpose: Purpose) -> Self {
        let origin = Caller::origin_of(request);
        let open = gate.recorder.open(origin, purpose, Some(request.headers()));
        open.record().set_request_bytes(request.body().size_hint().lower());
        Self { request: open, purpose, target: Target::of(request) }
    }

    pub(super) fn record(&self) -> &RequestRecord {
        self.request.record()
    }

    /// Ends the record with the head of `response`.
    pub(super) fn end<B: Body>(self, mut response: Response<B>) -> Response<B> {
        let outcome = self.note_head(&mut response);
        self.record().add_response_bytes(response.body().size_hint().lower());
        self.finish(outcome);
        response
    }

    /// Like [`end`](Self::end), but follows a body whose size is unknown.
    #[cfg(feature = "routes")]
    pub(super) fn end_with_body(
        self,
        mut response: Response<axum::body::Body>,
    ) -> Response<axum::body::Body> {
        if response.body().size_hint().exact().is_some() {
            return self.end(response);
        }
        let record = self.record().clone();
        let target = self.target.clone();
        let outcome = self.note_head(&mut response);
        let recording = if outcome == RequestOutcome::Ok && self.request.depends_on_body() {
            self.request.begin_response();
            Some(self)
        } else {
            self.finish(outcome);
            None
        };
        let remaining_bytes =
            response.headers().get(CONTENT_LENGTH).and_then(|text| text.to_str().ok()?.parse().ok());
        response.map(|body| {
            axum::body::Body::new(RecordedBody { body, record, target, recording, remaining_bytes })
        })
    }

    fn note_head<B>(&self, response: &mut Response<B>) -> RequestOutcome {
        let record = self.record();
        if self.purpose == Purpose::Forwarded {
            response.headers_mut().insert(STAGES_HEADER, record.times().to_header());
        }
        if !response.status().is_success()
            && let Some(reason) = response.status().canonical_reason()
        {
            record.set_status(reason);
        }
        RequestOutcome::of_response(response)
    }

    fn finish(self, outcome: RequestOutcome) {
        if outcome == RequestOutcome::Denied {
            self.record().set_summary(self.target.summary());
        }
        self.request.finish(outcome);
    }
}

/// Counts the bytes of a response, and ends its record with the last of them. The calls that produce them keep the caller.
#[cfg(feature = "routes")]
struct RecordedBody {
    body: axum::body::Body,
    record: RequestRecord,
    target: Target,
    /// `None` once the record has ended.
    recording: Option<Recording>,
    /// According to the header `Content-Length`.
    remaining_bytes: Option<u64>,
}

#[cfg(feature = "routes")]
impl RecordedBody {
    /// Returns the outcome if `frame` is the last one. The server does not poll again after that.
    fn note_frame(&mut self, frame: &Frame<Bytes>) -> Option<RequestOutcome> {
        if let Some(trailers) = frame.trailers_ref() {
            return Some(RequestOutcome::of_grpc_status(trailers).unwrap_or(RequestOutcome::Ok));
        }
        let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
        self.record.add_response_bytes(bytes);
        self.remaining_bytes = self.remaining_bytes.map(|remaining| remaining.saturating_sub(bytes));
        let is_last = self.remaining_bytes == Some(0) || self.body.is_end_stream();
        is_last.then_some(RequestOutcome::Ok)
    }

    fn end(&mut self, outcome: RequestOutcome) {
        match self.recording.take() {
            Some(recording) => recording.finish(outcome),
            None if outcome == RequestOutcome::Denied => self.record.audit_late_denial(self.target.summary()),
            None => {}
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
        let next = ready!(pin!(this.record.enclose(this.body.frame())).poll(context));
        let outcome = match &next {
            Some(Ok(frame)) => this.note_frame(frame),
            Some(Err(_)) => Some(RequestOutcome::Unknown),
            None => Some(RequestOutcome::Ok),
        };
        if let Some(outcome) = outcome {
            this.end(outcome);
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
