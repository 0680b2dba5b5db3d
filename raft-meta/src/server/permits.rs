//! Limits the concurrency of reads that may take long. The library has 16 read threads for up to eight cores, and
//! some must stay free for single-key reads and probes. The threads and most limits grow with further cores.

use std::sync::Arc;

use openraft_node::adapters::system::limits::scaled_to_cores;
use openraft_node::axum::extract::Request;
use openraft_node::{Consistency, HeldView, ReadError, RequestRecord, StateError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, oneshot};

use super::records::Source;
use super::{Server, WAIT_TIMEOUT};
use crate::api::{Error, Op, RequestOp};
use crate::store::{AnswerBudget, Fault, Rights, Store, View, split_fault};

const MAX_CONCURRENT_LISTS: usize = 6;
/// This does not grow with the cores, because it alone bounds the memory for pages.
const MAX_CONCURRENT_PAGES: usize = 3;
const MAX_CONCURRENT_PREVIOUS: usize = 4;
/// The answer to a write is not estimated if it has at most this many keys, as is true for Kubernetes and locks.
const UNWEIGHED_KEYS: usize = 2;
/// The unit in which answers to writes are counted. Smaller answers are free.
const ANSWER_UNIT_BYTES: u64 = 1 << 20;

pub(super) struct ReadPermits {
    /// For all reads of many keys.
    pub(super) lists: Arc<Semaphore>,
    /// For the events of watchers.
    pub(super) pages: Arc<Semaphore>,
    /// For the previous versions of recent events, so that current watchers do not wait for lagging ones.
    pub(super) previous_versions: Arc<Semaphore>,
    /// For large answers to writes, because one log batch builds all of them at the same time.
    answers: Semaphore,
}

impl ReadPermits {
    pub(super) fn new(answer_bytes: u64) -> Self {
        Self {
            lists: Semaphore::new(scaled_to_cores(MAX_CONCURRENT_LISTS)).into(),
            pages: Semaphore::new(MAX_CONCURRENT_PAGES).into(),
            previous_versions: Semaphore::new(scaled_to_cores(MAX_CONCURRENT_PREVIOUS)).into(),
            answers: Semaphore::new((answer_bytes / ANSWER_UNIT_BYTES).min(u32::MAX.into()) as usize),
        }
    }
}

/// Limits how many scans one connection has running or queued. It can keep the member busy alone, but another connection then
/// waits only for the first of them to end.
#[derive(Clone)]
pub(super) struct ConnectionPermits(Arc<Semaphore>);

impl ConnectionPermits {
    pub(super) fn new() -> Self {
        Self(Semaphore::new(scaled_to_cores(MAX_CONCURRENT_LISTS)).into())
    }
}

/// The maximum number of keys in the answer to `request`, if that is known without reading the store.
pub(super) fn max_answered_keys(request: &RequestOp) -> Option<usize> {
    match request.op()? {
        Op::Range(range) => range.range_end.is_empty().then_some(1),
        Op::Delete(delete) if delete.prev_kv => delete.range_end.is_empty().then_some(1),
        Op::Delete(_) => Some(0),
        Op::Put(put) => Some(put.prev_kv.into()),
        Op::Txn(txn) => Some(max_keys_of_branch(&txn.success)?.max(max_keys_of_branch(&txn.failure)?)),
    }
}

fn max_keys_of_branch(branch: &[RequestOp]) -> Option<usize> {
    branch.iter().map(max_answered_keys).sum()
}

/// Moves the permit into the query, which keeps running even if its caller gives up.
fn holding_permit<T>(
    permit: OwnedSemaphorePermit,
    query: impl FnOnce(&View) -> T,
) -> impl FnOnce(&View) -> T {
    move |view| {
        let _permit = permit;
        query(view)
    }
}

impl Server {
    /// This handle, for the connection on which `request` has arrived.
    pub(super) fn on_connection_of(self, request: &mut Request) -> Self {
        Self { connection: request.extensions_mut().remove(), source: Source::of(request), ..self }
    }

    pub(super) async fn connection_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.connection.as_ref()?.0.acquire().await.ok()
    }

    /// Runs `work` in a separate task, which ends if the returned future is dropped. A stream whose client stops reading is not
    /// polled, and must not keep what `work` holds.
    pub(super) async fn detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let (mut tx, rx) = oneshot::channel();
        let work = RequestRecord::carry(work);
        self.shared.env.spawn("read", async move {
            tokio::select! {
                biased;
                () = tx.closed() => {}
                result = work => drop(tx.send(result)),
            }
        });
        rx.await.map_err(|_| Error::STOPPED)?
    }

    pub(super) fn answer_budget(&self) -> AnswerBudget {
        AnswerBudget::of(self.shared.answer_bytes)
    }

    /// Like [`read`](Self::read), while holding one of `permits`.
    pub(super) async fn read_with_permit<T: Send + 'static>(
        &self,
        permits: &Arc<Semaphore>,
        consistency: Consistency,
        query: impl FnOnce(&View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, Error> {
        self.node.confirm_read(consistency).await.map_err(|error| self.read_failed(error))?;
        let server = self.clone();
        self.spawn_with_permit(permits, |permit| async move {
            server.read(Consistency::Stale, holding_permit(permit, query)).await
        })
        .await
    }

    /// Acquires the permit and reads in a separate task. A stream whose client stops reading is not polled, so
    /// it would hold the permit forever.
    fn spawn_with_permit<T, F, R>(
        &self,
        permits: &Arc<Semaphore>,
        read: R,
    ) -> impl Future<Output = Result<T, Error>> + use<T, F, R>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
        R: FnOnce(OwnedSemaphorePermit) -> F + Send + 'static,
    {
        let (mut tx, rx) = oneshot::channel();
        let permits = permits.clone();
        let reading = async move {
            let permit = tokio::select! {
                biased;
                () = tx.closed() => return,
                permit = permits.acquire_owned() => permit.expect("it is never closed"),
            };
            // The caller may have given up.
            drop(tx.send(read(permit).await));
        };
        self.shared.env.spawn("read", RequestRecord::carry(reading));
        async { rx.await.map_err(|_| Error::STOPPED)? }
    }

    /// Like [`read_as_caller`](Self::read_as_caller), for many keys.
    pub(super) async fn scan_as_caller<T: Send + 'static>(
        &self,
        consistency: Consistency,
        query: impl FnOnce(&View, &Rights) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        self.read_with_permit(&self.shared.permits.lists, consistency, self.as_caller(query)).await?
    }

    /// Reads many keys from a held view. The read starts immediately, before its result is awaited.
    pub(super) fn scan_held<T, L>(
        &self,
        held: &Arc<HeldView<Store>>,
        query: L,
    ) -> impl Future<Output = Result<T, Error>> + use<T, L>
    where
        T: Send + 'static,
        L: FnOnce(&View) -> Result<T, StateError> + Send + 'static,
    {
        let server = self.clone();
        let scanning = self.try_scan_held(held, query);
        async move { scanning.await?.map_err(|error| server.read_failed(error)) }
    }

    /// Like [`scan_held`](Self::scan_held), but keeps the library's error, which says why a view has ended.
    pub(super) fn try_scan_held<T, L>(
        &self,
        held: &Arc<HeldView<Store>>,
        query: L,
    ) -> impl Future<Output = Result<Result<T, ReadError>, Error>> + use<T, L>
    where
        T: Send + 'static,
        L: FnOnce(&View) -> Result<T, StateError> + Send + 'static,
    {
        let held = held.clone();
        self.spawn_with_permit(&self.shared.permits.lists, |permit| async move {
            Ok(held.look(holding_permit(permit, query)).await)
        })
    }

    /// Estimates the size of the answer to a write. The inner error means that it is too large.
    async fn weigh_answer(&self, request: Arc<RequestOp>) -> Result<Result<u64, Error>, Error> {
        let budget = self.answer_budget();
        let caller = self.caller.clone();
        let weighed_request = request.clone();
        // Any other problem with the request is left for `apply` to report.
        let weigh = move |view: &View| {
            let weighed = view
                .rights(caller.as_deref())
                .and_then(|rights| view.weigh_answer(&weighed_request, &rights, budget));
            Ok(split_fault(weighed)?.unwrap_or(Ok(0)))
        };

        let weigh_small = weigh.clone();
        let if_small = move |view: &View| match view.covers_few_keys(&request)? {
            true => weigh_small(view).map(Some),
            false => Ok(None),
        };
        if let Some(weighed) = self.read(Consistency::Linearizable, if_small).await? {
            return Ok(weighed);
        }
        let _turn = self.connection_permit().await;
        self.read_with_permit(&self.shared.permits.lists, Consistency::Stale, weigh).await
    }

    /// Refuses a write whose answer would be too large before it is proposed. Otherwise, waits until memory for
    /// the answer can be reserved.
    pub(super) async fn reserve_answer(
        &self,
        request: &RequestOp,
    ) -> Result<Option<SemaphorePermit<'_>>, Error> {
        if max_answered_keys(request).is_some_and(|keys| keys <= UNWEIGHED_KEYS) {
            return Ok(None);
        }
        let weighed = self.weigh_answer(Arc::new(request.clone())).await;
        let bytes =
            weighed.map_err(|error| Error::NO_LEADER.because(format!("nothing was written: {error}")))??;
        let units = u32::try_from(bytes / ANSWER_UNIT_BYTES).unwrap_or(u32::MAX);
        let reserved =
            self.shared.env.timeout(WAIT_TIMEOUT, self.shared.permits.answers.acquire_many(units)).await;
        match reserved {
            Ok(Ok(permit)) => Ok(Some(permit)),
            _ => Err(Error::TOO_MANY_REQUESTS
                .because("too many writes with large responses are in progress on this member")),
        }
    }
}
