//! The calls that read and write keys.

use futures::{StreamExt, stream};
use openraft_node::Consistency;

use super::answers::LongRange;
use super::{Answer, Server};
use crate::api::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Error, HeaderOnly, Op, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse, check,
};
use crate::store::{Action, Rest, divide};

macro_rules! calls {
    ($($(#[$about:meta])* $name:ident($request:ty) -> $response:ty, in $field:ident;)*) => {$(
        $(#[$about])*
        pub async fn $name(&self, request: $request) -> Result<$response, Error> {
            let mut response = *self.operate(request.into()).await?.$field.expect("an answer has the kind of its request");
            response.header = self.header(response.header.unwrap_or_default().revision);
            Ok(response)
        }
    )*};
}

impl Server {
    calls! {
        /// Reads keys, as a whole.
        range(RangeRequest) -> RangeResponse, in response_range;
        /// Writes a key.
        put(PutRequest) -> PutResponse, in response_put;
        /// Deletes keys.
        delete_range(DeleteRangeRequest) -> DeleteRangeResponse, in response_delete_range;
        /// Carries out a transaction. One that can only read does not go through the log.
        txn(TxnRequest) -> TxnResponse, in response_txn;
    }

    async fn operate(&self, request: RequestOp) -> Result<ResponseOp, Error> {
        check(&request, self.shared.settings.max_txn_ops)?;
        self.check_state()?;
        if request.has(|op| !matches!(op, Op::Range(_))) {
            self.check_size(&request)?;
            return Ok(self.write(Action::Keys(request)).await?.response);
        }
        let consistency = self.consistency_of(&request).await?;
        self.read_as_caller(consistency, move |view, rights| view.answer(&request, rights)).await
    }

    async fn consistency_of(&self, read: &RequestOp) -> Result<Consistency, Error> {
        match read.has(|_| true) && !read.has(|op| matches!(op, Op::Range(range) if !range.serializable)) {
            true => self.caught_up().await.map(|()| Consistency::Stale),
            false => Ok(Consistency::Linearizable),
        }
    }

    /// Reads keys. A long answer is read from the store as fast as the client takes it.
    pub async fn list(&self, request: RangeRequest) -> Result<Box<dyn Answer>, Error> {
        let request = RequestOp::from(request);
        check(&request, self.shared.settings.max_txn_ops)?;
        self.check_state()?;
        let (consistency, request) =
            (self.consistency_of(&request).await?, request.request_range.unwrap_or_default());
        let (mut answer, rest) = match request.range_end.is_empty() {
            true => (self.get(*request, consistency).await?, None),
            false => {
                self.read_as_caller(consistency, move |view, rights| view.range(&request, rights)).await?
            }
        };
        answer.header = self.header(answer.header.unwrap_or_default().revision);
        let Some(rest) = rest else { return Ok(Box::new(answer)) };
        let bytes = rest.bytes;
        let next = async |(server, rest): (Self, Option<Rest>)| {
            let Some(rest) = rest else { return Ok(None) };
            let (kvs, rest) = server.read(Consistency::Stale, |view| divide(view.list_on(rest))).await??;
            Ok(Some((kvs, (server, rest))))
        };
        Ok(Box::new(LongRange::new(
            answer,
            stream::try_unfold((self.clone(), Some(rest)), next).boxed(),
            bytes,
        )))
    }

    /// Gives up the history before a revision.
    pub async fn compact(&self, request: CompactionRequest) -> Result<HeaderOnly, Error> {
        let outcome = self.write(Action::Compact(request.revision)).await?;
        if request.physical {
            tokio::select! {
                biased;
                () = self.shared.until(|state| state.head.is_swept_to(request.revision)) => {}
                error = self.interruption(true) => return Err(Error::TIMED_OUT.because(format!("the old versions are not deleted yet: {error}"))),
            }
        }
        Ok(HeaderOnly { header: self.header(outcome.revision) })
    }
}
