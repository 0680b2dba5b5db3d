//! Adds a call of the library to the current request's record, and a forwarded request to that of its sender.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::Either;
use openraft_client::exchange::{Answer, Request};
use openraft_client::{Operation, ReadError, WriteError};

use super::origin::Origin;
use super::outcome::RequestOutcome;
use super::record::{OpenRequest, RequestRecord, StageGuard};
use super::recorder::{Kind, Purpose, Recorder};
use super::stages::{STAGES_HEADER, Stage, StageTimes};

/// A write or read in progress.
struct Call {
    record: RequestRecord,
    /// `None` if the call is part of a larger request.
    own_request: Option<OpenRequest>,
    /// A write that the audit log wants. It has its own outcome, whatever becomes of the request.
    audited: Option<Operation>,
}

impl Call {
    fn begin(recorder: &Arc<Recorder>) -> Self {
        let request = match RequestRecord::current() {
            None => recorder.open(Origin::Application, Purpose::Client, None),
            Some(record) => match record.follow_up() {
                Some(request) => request,
                None => return Self { record, own_request: None, audited: None },
            },
        };
        Self { record: request.record().clone(), own_request: Some(request), audited: None }
    }

    fn end(mut self, kind: Kind, failure: Option<RequestOutcome>) {
        let outcome = failure.unwrap_or(RequestOutcome::Ok);
        if let Some(audited) = self.audited.take() {
            self.record.end_audited_write(audited, outcome);
        }
        match (self.own_request.take(), kind) {
            (Some(request), _) => request.finish(outcome),
            (None, Kind::Write) => self.record.note_write_result(failure),
            (None, Kind::Read) => self.record.note_read_result(failure),
        }
    }

    /// This is not an `async fn`, whose future would have space for `work` twice.
    fn run<T, E, F>(self, kind: Kind, work: F) -> impl Future<Output = Result<T, E>> + use<T, E, F>
    where
        F: Future<Output = Result<T, E>>,
        RequestOutcome: for<'e> From<&'e E>,
    {
        // Otherwise the task is already in the record's scope.
        let needs_scope = self.own_request.is_some();
        let work = if needs_scope { Either::Left(self.record.enclose(work)) } else { Either::Right(work) };
        work.map(move |result| {
            self.end(kind, result.as_ref().err().map(RequestOutcome::from));
            result
        })
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(audited) = self.audited.take() {
            self.record.end_audited_write(audited, RequestOutcome::Cancelled);
        }
    }
}

pub(crate) fn record_write<T, F: Future<Output = Result<T, WriteError>>>(
    recorder: &Arc<Recorder>,
    operation: Operation,
    write: F,
) -> impl Future<Output = F::Output> + use<T, F> {
    let mut call = Call::begin(recorder);
    call.audited = call.record.begin_write(operation);
    call.run::<T, WriteError, F>(Kind::Write, write)
}

pub(crate) fn record_read<T, F: Future<Output = Result<T, ReadError>>>(
    recorder: &Arc<Recorder>,
    operation: Operation,
    read: F,
) -> impl Future<Output = F::Output> + use<T, F> {
    let call = Call::begin(recorder);
    call.record.add_read(operation);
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
