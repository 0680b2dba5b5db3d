//! The calls that read and write keys.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use openraft_node::{Consistency, HeldView, ReadError, ReadErrorKind};
use tonic::Code;

use super::answers::LongRange;
use super::permits::max_answered_keys;
use super::ranges::Reserved;
use super::{Answer, Server};
use crate::api::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Error, HeaderOnly, KeyValue, Op, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, ResponseOp, TxnRequest,
    TxnResponse, check,
};
use crate::store::{Action, Rest, Rights, Store, View, split_fault};

/// A transaction that reads at most this many single keys needs no read permit.
const SHORT_READ_KEYS: usize = 16;
/// A long list loses its view when the client has read nothing for this long, or after the maximum duration.
const LIST_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const LIST_MAX_DURATION: Duration = Duration::from_secs(600);

/// The view that a long list reads. If it had one and lost it, the error holds the reason.
type ListView = Result<Arc<HeldView<Store>>, Option<ReadError>>;

/// The later pieces of a long list, each with whether it is the last. None is empty.
type LaterKeys = BoxStream<'static, Result<(Vec<KeyValue>, bool), Error>>;

/// A list whose first piece has been read.
struct BegunList {
    answer: RangeResponse,
    rest: Option<Rest>,
    held: Option<Arc<HeldView<Store>>>,
}

fn compares_ranges(request: &RequestOp) -> bool {
    request.request_txn.as_ref().is_some_and(|txn| {
        txn.compare.iter().any(|condition| !condition.range_end.is_empty())
            || txn.success.iter().chain(&txn.failure).any(compares_ranges)
    })
}

macro_rules! calls {
    ($($(#[$about:meta])* $name:ident($request:ty) -> $response:ty, in $field:ident;)*) => {$(
        $(#[$about])*
        pub async fn $name(&self, request: $request) -> Result<$response, Error> {
            let mut response = *self.operate(request.into()).await?.value.$field.expect("an answer has the kind of its request");
            response.header = self.header(response.header.unwrap_or_default().revision);
            Ok(response)
        }
    )*};
}

impl Server {
    calls! {
        /// Reads keys, and returns them in one piece.
        range(RangeRequest) -> RangeResponse, in response_range;
        /// Writes a key.
        put(PutRequest) -> PutResponse, in response_put;
        /// Deletes keys.
        delete_range(DeleteRangeRequest) -> DeleteRangeResponse, in response_delete_range;
        /// Executes a transaction. A read-only one does not go through the log.
        txn(TxnRequest) -> TxnResponse, in response_txn;
    }

    /// Like [`txn`](Self::txn), but the answer keeps the memory that was reserved for it.
    pub(super) async fn txn_answer(&self, request: TxnRequest) -> Result<Box<dyn Answer>, Error> {
        let Reserved { value, reservation } = self.operate(request.into()).await?;
        let mut response = value.response_txn.expect("an answer has the kind of its request");
        response.header = self.header(response.header.unwrap_or_default().revision);
        let value: Box<dyn Answer> = response;
        Ok(Reserved { value, reservation }.into_answer())
    }

    async fn operate(&self, request: RequestOp) -> Result<Reserved<ResponseOp>, Error> {
        check(&request, self.shared.settings.max_txn_ops)?;
        let is_write = request.has(|op| !matches!(op, Op::Range(_)));
        let of_stranger = (is_write && self.lacks_credentials()).then(|| Box::new(request.clone()));
        if of_stranger.is_none() {
            self.record_operations(&request);
        }
        self.check_state()?;
        if is_write {
            self.check_size(&request)?;
            let _reservation = Box::pin(self.reserve_answer(&request)).await?;
            let response = self.write(Action::Keys(request)).await?.response;
            if let Some(request) = of_stranger {
                self.record_operations(&request);
            }
            self.record_written(&response);
            return Ok(Reserved::unreserved(response));
        }
        let consistency = self.consistency_of(&request).await?;
        let is_short = max_answered_keys(&request).is_some_and(|keys| keys <= SHORT_READ_KEYS)
            && !compares_ranges(&request);
        if is_short {
            let budget = self.answer_budget();
            let query = move |view: &View, rights: &Rights| view.answer_within(&request, rights, budget);
            return self.read_as_caller(consistency, query).await.map(Reserved::unreserved);
        }
        let request = Arc::new(request);
        let answered = request.clone();
        let query = move |view: &View, rights: &Rights, budget| view.answer_within(&answered, rights, budget);
        Box::pin(self.read_ranges(request, consistency, query)).await
    }

    async fn consistency_of(&self, read: &RequestOp) -> Result<Consistency, Error> {
        let has_operations = read.has(|_| true);
        if has_operations && !read.has(|op| matches!(op, Op::Range(range) if !range.serializable)) {
            self.caught_up().await?;
            Ok(Consistency::Stale)
        } else {
            Ok(Consistency::Linearizable)
        }
    }

    /// Reads keys. A long answer is read from the store as fast as the client takes it.
    pub async fn list(&self, request: RangeRequest) -> Result<Box<dyn Answer>, Error> {
        let Reserved { value: (answer, later), reservation } = self.open_list(request).await?;
        let value: Box<dyn Answer> = match later {
            None => Box::new(answer),
            Some((pieces, bytes)) => {
                Box::new(LongRange::new(answer, pieces.map_ok(|(kvs, _)| kvs).boxed(), bytes))
            }
        };
        Ok(Reserved { value, reservation }.into_answer())
    }

    /// Reads keys at one revision, in several messages. Merging them gives the answer of [`list`](Self::list).
    pub async fn range_stream(
        self,
        request: RangeRequest,
    ) -> Result<BoxStream<'static, Result<RangeStreamResponse, Error>>, Error> {
        check(&request.clone().into(), self.shared.settings.max_txn_ops)?;
        let bounds = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        for (is_asked, what) in
            [(!request.is_in_key_order(), "custom sort orders"), (bounds != [0; 4], "revision filters")]
        {
            if is_asked {
                return Err(Error::new(Code::Unimplemented, format!("RangeStream does not support {what}")));
            }
        }
        let server = self.clone();
        let opening = async move {
            let opened = match server.record() {
                Some(record) => record.scope(server.open_list(request)).boxed().await?,
                None => server.open_list(request).await?,
            };
            Ok(opened.value)
        };
        let (mut summary, later) = self.detached(opening).await?;
        let first = stream::iter([Ok((std::mem::take(&mut summary.kvs), later.is_none()))]);
        // kube-apiserver fails on a message without keys, unless it is the only one. So the header goes with
        // the last keys.
        let pieces = first.chain(stream::iter(later).flat_map(|(pieces, _)| pieces));
        let messages = pieces.map_ok(move |(kvs, is_last)| {
            let rest = if is_last { summary.clone() } else { RangeResponse::default() };
            RangeStreamResponse { range_response: Some(RangeResponse { kvs, ..rest }) }
        });
        Ok(messages.boxed())
    }

    /// Returns the answer with its first keys. If more follow, also returns their pieces and encoded length.
    async fn open_list(
        &self,
        request: RangeRequest,
    ) -> Result<Reserved<(RangeResponse, Option<(LaterKeys, u64)>)>, Error> {
        self.record_read(&request.span());
        let request = RequestOp::from(request);
        check(&request, self.shared.settings.max_txn_ops)?;
        self.check_state()?;
        let consistency = self.consistency_of(&request).await?;
        let request = request.request_range.unwrap_or_default();
        let begun = if request.range_end.is_empty() {
            let reading =
                self.read_as_caller(consistency, move |view, rights| Ok(view.range(&request, rights)?.0));
            Reserved::unreserved(BegunList { answer: reading.await?, rest: None, held: None })
        } else {
            Box::pin(self.begin_list(request.into(), consistency)).await?
        };
        let Reserved { value: BegunList { mut answer, rest, held }, reservation } = begun;
        answer.header = self.header(answer.header.unwrap_or_default().revision);
        let Some(rest) = rest else { return Ok(Reserved { value: (answer, None), reservation }) };
        let bytes = rest.bytes;
        let start: (Self, Option<Rest>, ListView) = (self.clone(), Some(rest), held.ok_or(None));
        let pieces = stream::try_unfold(start, async |(server, rest, mut held)| {
            let Some(rest) = rest else { return Ok(None) };
            let (kvs, rest) = server.list_on(rest, &mut held).await?;
            Ok(Some(((kvs, rest.is_none()), (server, rest, held))))
        });
        Ok(Reserved { value: (answer, Some((pieces.boxed(), bytes))), reservation })
    }

    /// Reads the first piece of a list. If more follow, also tries to hold a view in which they are not
    /// compacted.
    async fn begin_list(
        &self,
        request: Arc<RangeRequest>,
        consistency: Consistency,
    ) -> Result<Reserved<BegunList>, Error> {
        let operation = Arc::new(RequestOp::from(RangeRequest::clone(&request)));
        let first_piece =
            move |view: &View, rights: &Rights, budget| view.range_within(&request, rights, budget);
        let Reserved { value: (answer, rest), reservation } =
            self.read_ranges(operation, consistency, first_piece.clone()).await?;
        let mut list = BegunList { answer, rest, held: None };
        if let Some(revision) = list.rest.as_ref().map(Rest::revision)
            && let Ok(held) =
                self.node.hold_view(Consistency::Stale, LIST_IDLE_TIMEOUT, Some(LIST_MAX_DURATION)).await
        {
            let held = Arc::new(held);
            if held.look(|view| Ok(view.head().compacted)).await? > revision {
                // Nothing has been sent yet, so the list can restart in the held view.
                let budget = self.answer_budget();
                let restart = self.as_caller(move |view, rights| first_piece(view, rights, budget));
                (list.answer, list.rest) = self.scan_held(&held, restart).await??;
            }
            list.held = Some(held);
        }
        Ok(Reserved { value: list, reservation })
    }

    /// Reads the next piece. A list that has lost its view continues in the current state, as long as that still
    /// has the versions that it needs.
    async fn list_on(&self, rest: Rest, held: &mut ListView) -> Result<(Vec<KeyValue>, Option<Rest>), Error> {
        if let Ok(view) = held {
            let remaining = rest.clone();
            match self.try_scan_held(view, move |view: &View| split_fault(view.list_on(remaining))).await? {
                Ok(piece) => return piece,
                Err(error) => *held = Err(Some(error)),
            }
        }
        let piece = self
            .read_with_permit(&self.shared.permits.lists, Consistency::Stale, move |view| {
                split_fault(view.list_on(rest))
            })
            .await?;
        piece.map_err(|compacted| match held {
            // A view that merely expired keeps etcd's error.
            Err(Some(error)) if error.kind() == ReadErrorKind::DiskFull => {
                tracing::warn!(reason = error.to_string(), "a list has failed");
                compacted.because(error).spelled_out(&Error::COMPACTED.message)
            }
            _ => compacted,
        })
    }

    /// Compacts the history before a revision.
    pub async fn compact(&self, request: CompactionRequest) -> Result<HeaderOnly, Error> {
        let outcome = self.write(Action::Compact(request.revision)).await?;
        if request.physical {
            self.expect_to_wait();
            tokio::select! {
                biased;
                () = self.shared.until(|state| state.head.is_swept_to(request.revision)) => {}
                error = self.interruption(true) => return Err(Error::TIMED_OUT.because(format!("the old \
                    versions have not been deleted yet: {error}"))),
            }
        }
        Ok(HeaderOnly { header: self.header(outcome.revision) })
    }
}
