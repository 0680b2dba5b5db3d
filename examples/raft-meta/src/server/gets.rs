//! Reads of single keys that are ready at the same moment share a thread and a view. Their answers then leave together too.

use std::sync::Arc;

use futures::channel::{mpsc, oneshot};
use futures::{StreamExt, stream};
use openraft_node::Consistency;
use parking_lot::Mutex;

use super::Server;
use crate::api::{Error, RangeRequest, RangeResponse};
use crate::store::{Caller, View, divide};

/// With 1, each read has a thread of its own.
const IN_A_VIEW: usize = 32;
/// As many as the library has threads for them. So reads that wait for the disk do so side by side.
const VIEWS_AT_ONCE: usize = 16;

type Get = (RangeRequest, Option<Arc<Caller>>);
type Waiting = (Get, oneshot::Sender<Result<RangeResponse, Error>>);

/// The reads that wait for a view. Each belongs to a request, and those have their limits.
pub(super) struct Gets {
    /// Each read has a clone until it ends.
    under_way: Arc<()>,
    sender: mpsc::UnboundedSender<Waiting>,
    receiver: Mutex<Option<mpsc::UnboundedReceiver<Waiting>>>,
}

impl Gets {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::unbounded();
        Self { under_way: Arc::default(), sender, receiver: Mutex::new(Some(receiver)) }
    }
}

impl Server {
    /// Answers a checked read of one key.
    pub(super) async fn get(
        &self,
        request: RangeRequest,
        consistency: Consistency,
    ) -> Result<RangeResponse, Error> {
        // A read that is alone would only lose time in the queue.
        let under_way = self.shared.gets.under_way.clone();
        if Arc::strong_count(&under_way) <= 2 {
            return self
                .read_as_caller(consistency, move |view, rights| Ok(view.range(&request, rights)?.0))
                .await;
        }
        self.node.raft_node().confirm_read(consistency).await?;
        let (tell, told) = oneshot::channel();
        self.shared
            .gets
            .sender
            .unbounded_send(((request, self.caller.clone()), tell))
            .map_err(|_| Error::STOPPED)?;
        told.await.map_err(|_| Error::STOPPED)?
    }

    pub(super) async fn answer_gets(&self) {
        let Some(receiver) = self.shared.gets.receiver.lock().take() else { return };
        let gathered = stream::unfold(receiver, async |mut receiver| {
            let first = receiver.next().await?;
            // The leader confirms many reads at once. This lets the others arrive.
            tokio::task::yield_now().await;
            let more = std::iter::from_fn(|| receiver.try_recv().ok()).take(IN_A_VIEW - 1);
            Some(([first].into_iter().chain(more).unzip::<_, _, Vec<_>, Vec<_>>(), receiver))
        });
        let answer = async |(gets, clients): (Vec<Get>, Vec<oneshot::Sender<_>>)| {
            let look = move |view: &View| {
                let answer = |(request, caller): &Get| {
                    view.range(request, &view.rights(caller.as_deref())?).map(|(whole, _)| whole)
                };
                gets.iter().map(|get| divide(answer(get))).collect::<Result<Vec<_>, _>>()
            };
            let answers = self
                .read(Consistency::Stale, look)
                .await
                .unwrap_or_else(|error| vec![Err(error); clients.len()]);
            // A client may have gone.
            clients.into_iter().zip(answers).for_each(|(client, answer)| drop(client.send(answer)));
        };
        gathered.for_each_concurrent(VIEWS_AT_ONCE, answer).await;
    }
}
