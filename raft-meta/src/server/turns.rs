//! Reads that may take long wait for a turn. The library has 16 threads for reads, and some must stay free for gets and probes.

use std::sync::Arc;

use openraft_node::{Consistency, HeldView, StateError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, oneshot};

use super::{PATIENCE, Server};
use crate::api::{Error, Op, RequestOp};
use crate::store::{Fault, Rights, Room, Store, View, divide};

const LISTS_AT_ONCE: usize = 6;
const PAGES_AT_ONCE: usize = 3;
/// A write is not weighed if its answer has at most so many keys, as those of Kubernetes and of locks have.
const UNWEIGHED_KEYS: usize = 2;
/// The answers to writes are counted in these. A smaller one is not counted.
const ANSWER_UNIT_BYTES: u64 = 1 << 20;

pub(super) struct Turns {
    /// For all reads of many keys.
    pub(super) lists: Arc<Semaphore>,
    /// For the events of watchers.
    pub(super) pages: Arc<Semaphore>,
    /// For the large answers to writes. One batch of the log builds them all at once.
    answers: Semaphore,
}

impl Turns {
    pub(super) fn new(answer_bytes: u64) -> Self {
        Self {
            lists: Semaphore::new(LISTS_AT_ONCE).into(),
            pages: Semaphore::new(PAGES_AT_ONCE).into(),
            answers: Semaphore::new((answer_bytes / ANSWER_UNIT_BYTES).min(u32::MAX.into()) as usize),
        }
    }
}

/// How many keys the answer to `request` has at most, if that can be said without a look at the store.
pub(super) fn most_answered(request: &RequestOp) -> Option<usize> {
    let of_all = |branch: &[RequestOp]| branch.iter().map(most_answered).sum::<Option<usize>>();
    match request.op()? {
        Op::Range(range) => range.range_end.is_empty().then_some(1),
        Op::Delete(delete) if delete.prev_kv => delete.range_end.is_empty().then_some(1),
        Op::Delete(_) => Some(0),
        Op::Put(put) => Some(put.prev_kv.into()),
        Op::Txn(txn) => Some(of_all(&txn.success)?.max(of_all(&txn.failure)?)),
    }
}

/// The work keeps its turn, because it goes on if its caller gives up.
fn with_turn<T>(turn: OwnedSemaphorePermit, look: impl FnOnce(&View) -> T) -> impl FnOnce(&View) -> T {
    move |view| {
        let _turn = turn;
        look(view)
    }
}

impl Server {
    pub(super) fn room(&self) -> Room {
        Room::of(self.shared.answer_bytes)
    }

    /// Like [`read`](Self::read), in one of `turns`.
    pub(super) async fn read_in_turn<T: Send + 'static>(
        &self,
        turns: &Arc<Semaphore>,
        consistency: Consistency,
        look: impl FnOnce(&View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, Error> {
        self.node.confirm_read(consistency).await.map_err(|error| self.read_failed(error))?;
        let server = self.clone();
        self.in_turn(
            turns,
            |turn| async move { server.read(Consistency::Stale, with_turn(turn, look)).await },
        )
        .await
    }

    /// A task waits for the turn and uses it. Nobody polls a stream whose client does not read, so that would keep a turn for ever.
    fn in_turn<T, F, R>(
        &self,
        turns: &Arc<Semaphore>,
        read: R,
    ) -> impl Future<Output = Result<T, Error>> + use<T, F, R>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
        R: FnOnce(OwnedSemaphorePermit) -> F + Send + 'static,
    {
        let ((mut tell, told), turns) = (oneshot::channel(), turns.clone());
        self.shared.env.spawn("read", async move {
            let turn = tokio::select! {
                biased;
                () = tell.closed() => return,
                turn = turns.acquire_owned() => turn.expect("it is never closed"),
            };
            // The caller may have given up.
            drop(tell.send(read(turn).await));
        });
        async { told.await.map_err(|_| Error::STOPPED)? }
    }

    /// Like [`read_as_caller`](Self::read_as_caller), for many keys.
    pub(super) async fn scan_as_caller<T: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&View, &Rights) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        self.read_in_turn(&self.shared.turns.lists, consistency, self.as_caller(look)).await?
    }

    /// Reads many keys of a view that is held. The read starts at once, before its result is awaited.
    pub(super) fn scan_held<T, L>(
        &self,
        held: &Arc<HeldView<Store>>,
        look: L,
    ) -> impl Future<Output = Result<T, Error>> + use<T, L>
    where
        T: Send + 'static,
        L: FnOnce(&View) -> Result<T, StateError> + Send + 'static,
    {
        let (server, held) = (self.clone(), held.clone());
        let read = |turn| async move {
            held.look(with_turn(turn, look)).await.map_err(|error| server.read_failed(error))
        };
        self.in_turn(&self.shared.turns.lists, read)
    }

    /// Refuses a write whose answer would be too large, before it is proposed. Otherwise, waits until there is room for that.
    pub(super) async fn reserve_answer(
        &self,
        request: &RequestOp,
    ) -> Result<Option<SemaphorePermit<'_>>, Error> {
        if most_answered(request).is_some_and(|keys| keys <= UNWEIGHED_KEYS) {
            return Ok(None);
        }
        let (request, room, caller) = (request.clone(), self.room(), self.caller.clone());
        // Whatever else is wrong with it, the log decides.
        let look = move |view: &View| {
            let weighed =
                view.rights(caller.as_deref()).and_then(|rights| view.weigh_answer(&request, &rights, room));
            Ok(divide(weighed)?.unwrap_or(Ok(0)))
        };
        let weighed = self.read_in_turn(&self.shared.turns.lists, Consistency::Linearizable, look).await;
        let not_written = |error: Error| Error::NO_LEADER.because(format!("nothing was written: {error}"));
        let units = u32::try_from(weighed.map_err(not_written)?? / ANSWER_UNIT_BYTES).unwrap_or(u32::MAX);
        let reserved = self.shared.env.timeout(PATIENCE, self.shared.turns.answers.acquire_many(units)).await;
        let busy = || {
            Error::TOO_MANY_REQUESTS
                .because("too many writes with large responses are in progress on this member")
        };
        reserved.ok().and_then(Result::ok).map(Some).ok_or_else(busy)
    }
}
