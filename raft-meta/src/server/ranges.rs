//! Schedules reads of key ranges, so that neither a long scan nor a large response holds up other clients.
//!
//! A read that covers few keys runs immediately. Any other one waits for three things, in this order:
//!
//! 1. A permit of its connection, so that one client's backlog takes only a few places in the following queues.
//! 2. Memory for its response. The size is unknown beforehand, so the read is repeated with more until it fits.
//! 3. One of the member's permits for scans.

use std::sync::Arc;

use openraft_node::Consistency;
use openraft_node::network_http::ResponseReservation;

use super::Server;
use crate::api::{Error, Op, RequestOp};
use crate::store::{AnswerBudget, Fault, Rights, View};

/// The size of an answer that needs no reservation.
const SMALL_ANSWER_BYTES: u64 = 128 << 10;
/// The first allowance of a scan. It fits a piece of a list.
const FIRST_ALLOWANCE_BYTES: u64 = 256 << 10;
/// A read stops as soon as its answer exceeds the allowance, so the failed attempts cost a fraction of the last one.
const ALLOWANCE_GROWTH: u64 = 8;
/// An answer is in memory twice while it is encoded.
const COPIES: u64 = 2;

/// The budget for responses, if each may have `answer_bytes`. The largest can be built while smaller ones are sent.
pub(super) fn response_budget_bytes(answer_bytes: u64) -> u64 {
    answer_bytes.saturating_mul(COPIES).saturating_add(answer_bytes / 2).max(8 << 20)
}

/// The result of a read, with the memory that was reserved for it.
pub(super) struct Reserved<T> {
    pub(super) value: T,
    pub(super) reservation: Option<ResponseReservation>,
}

impl<T> Reserved<T> {
    pub(super) fn unreserved(value: T) -> Self {
        Self { value, reservation: None }
    }
}

impl Server {
    /// Answers `request` by calling `query`, perhaps several times.
    pub(super) async fn read_ranges<T, Q>(
        &self,
        request: Arc<RequestOp>,
        consistency: Consistency,
        query: Q,
    ) -> Result<Reserved<T>, Error>
    where
        T: Send + 'static,
        Q: Fn(&View, &Rights, AnswerBudget) -> Result<T, Fault> + Clone + Send + 'static,
    {
        let max_bytes = self.shared.answer_bytes;
        let returns_keys = request.has(|op| !matches!(op, Op::Range(range) if range.count_only));

        let budget = AnswerBudget::of(SMALL_ANSWER_BYTES.min(max_bytes));
        let small_query = query.clone();
        let if_small = move |view: &View, rights: &Rights| match view.covers_few_keys(&request)? {
            true => small_query(view, rights, budget).map(Some),
            false => Ok(None),
        };
        match self.read_as_caller(consistency, if_small).await {
            Ok(Some(value)) => return Ok(Reserved::unreserved(value)),
            Err(error) if error != budget.refusal() => return Err(error),
            Ok(None) | Err(_) => {}
        }

        let _turn = self.connection_permit().await;
        let mut allowance = FIRST_ALLOWANCE_BYTES.min(max_bytes);
        loop {
            let reservation = match returns_keys {
                true => Some(self.shared.responses.reserve(allowance.saturating_mul(COPIES)).await),
                false => None,
            };
            let budget = AnswerBudget::of(allowance);
            let query = query.clone();
            // The scan keeps the reservation, because it runs on if this call is cancelled.
            let scan = move |view: &View, rights: &Rights| {
                query(view, rights, budget).map(|value| Reserved { value, reservation })
            };
            // The first attempt has waited for the state to be recent enough.
            match self.scan_as_caller(Consistency::Stale, scan).await {
                Err(error) if error == budget.refusal() && allowance < max_bytes => {
                    allowance = allowance.saturating_mul(ALLOWANCE_GROWTH).min(max_bytes);
                }
                result => return result,
            }
        }
    }
}
