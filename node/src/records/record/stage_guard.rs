//! `StageGuard`: keeps a request in a stage.

use std::mem;

use super::RequestRecord;
use crate::records::stages::{Stage, StageTimes};

impl RequestRecord {
    /// Until the result is dropped, this request waits for `work`, which serves several requests, and shares its stages.
    #[doc(hidden)]
    pub fn wait_for(&self, work: Self) -> impl Send + use<> {
        let mut guard = self.enter(Stage::Queue);
        guard.shared_work = Some(work);
        guard
    }

    /// The request is in `stage` until the result is dropped.
    pub(crate) fn enter(&self, stage: Stage) -> StageGuard {
        let mut state = self.state();
        if mem::replace(&mut state.is_in_stage, true) {
            return StageGuard::NONE;
        }
        self.0.change_stage(state, stage, self.0.recorder.env.now());
        StageGuard { record: Some(self.clone()), elsewhere: None, shared_work: None }
    }
}

/// Ends a stage when it is dropped, even if the request is cancelled.
#[must_use]
pub(crate) struct StageGuard {
    record: Option<RequestRecord>,
    elsewhere: Option<StageTimes>,
    shared_work: Option<RequestRecord>,
}

impl StageGuard {
    const NONE: Self = Self { record: None, elsewhere: None, shared_work: None };

    /// Puts the current request into `stage`, if there is one.
    pub(crate) fn enter(stage: Stage) -> Self {
        let mut guard = Self::NONE;
        RequestRecord::with_current(|record| guard = record.enter(stage));
        guard
    }

    /// Ends the stage, of which another node has accounted for `times`.
    pub(crate) fn end_with(mut self, times: Option<StageTimes>) {
        self.elsewhere = times;
    }
}

impl Drop for StageGuard {
    fn drop(&mut self) {
        let Some(record) = &self.record else { return };
        let elsewhere = self.shared_work.as_ref().map(RequestRecord::times).or(self.elsewhere);
        let now = record.0.recorder.env.now();
        let mut state = record.state();
        if let Some(elsewhere) = elsewhere {
            state.stopwatch.attribute(&elsewhere, now);
        }
        state.is_in_stage = false;
        record.0.change_stage(state, Stage::Response, now);
    }
}
