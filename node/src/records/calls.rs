//! Adds a call of the library to the current request's record, and a forwarded request to that of its sender.

use std::sync::Arc;

use futures::FutureExt;
use openraft_client::exchange::{Answer, Request};
use openraft_client::{Operation, ReadError, WriteError};

use super::origin::Origin;
use super::outcome::RequestOutcome;
use super::record::{OpenRequest, RequestRecord, StageGuard};
use super::recorder::{Kind, Purpose, Recorder};
use super::stages::{STAGES_HEADER, Stage, StageTimes};

/// A write or read in progress.
enum Call {
    /// It is part of a larger request.
    Within(RequestRecord),
    /// It is a request of its own.
    Alone(OpenRequest),
}

impl Call {
    fn begin(recorder: &Arc<Recorder>) -> Self {
        match RequestRecord::current() {
            Some(record) => Self::Within(record),
            None => Self::Alone(recorder.open(Origin::Application, Purpose::Client, None)),
        }
    }

    fn record(&self) -> &RequestRecord {
        match self {
            Self::Within(record) => record,
            Self::Alone(request) => request.record(),
        }
    }

    fn end(self, kind: Kind, failure: Option<RequestOutcome>) {
        match self {
            Self::Within(record) if kind == Kind::Write => record.note_write_result(failure),
            Self::Within(record) => record.note_read_result(failure),
            Self::Alone(request) => request.finish(failure.unwrap_or(RequestOutcome::Ok)),
        }
    }

    /// This is not an `async fn`, whose future would have space for `work` twice.
    fn run<T, E, F>(self, kind: Kind, work: F) -> impl Future<Output = Result<T, E>> + use<T, E, F>
    where
        F: Future<Output = Result<T, E>>,
        RequestOutcome: for<'e> From<&'e E>,
    {
        self.record().enclose(work).map(move |result| {
            self.end(kind, result.as_ref().err().map(RequestOutcome::from));
            result
        })
    }
}

pub(crate) fn record_write<T, F: Future<Output = Result<T, WriteError>>>(
    recorder: &Arc<Recorder>,
    operation: Operation,
    write: F,
) -> impl Future<Output = F::Output> + use<T, F> {
    let call = Call::begin(recorder);
    call.record().add_write(operation);
    call.run::<T, WriteError, F>(Kind::Write, write)
}

pub(crate) fn record_read<T, F: Future<Output = Result<T, ReadError>>>(
    recorder: &Arc<Recorder>,
    operation: Operation,
    read: F,
) -> impl Future<Output = F::Output> + use<T, F> {
    let call = Call::begin(recorder);
    call.record().add_read(operation);
    call.run::<T, ReadError, F>(Kind::Read, read)
}

/// The stage in which the current request, if there is one, waits for another node.
pub(crate) struct Forwarding(StageGuard);

impl Forwarding {
    /// Returns `request` with the headers that continue the trace on node `target`.
    pub(crate) fn begin(target: u64, request: Request) -> (Self, Request) {
        let stage = StageGuard::enter(Stage::Forward);
        let Some(record) = RequestRecord::current() else { return (Self(stage), request) };
        (Self(stage), request.headers(record.forward_to(target)))
    }

    pub(crate) fn end(self, answer: Option<&Answer>) {
        let header = answer.and_then(|answer| answer.headers.get(STAGES_HEADER));
        self.0.end_with(header.and_then(StageTimes::from_header));
    }
}
