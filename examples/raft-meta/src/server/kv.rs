//! The calls that read and write keys.

use openraft_node::Consistency;

use super::Server;
use crate::api::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, Error, HeaderOnly, Op, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse, check,
};
use crate::store::Action;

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
        /// Reads keys.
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
        let is_serializable =
            request.has(|_| true) && !request.has(|op| matches!(op, Op::Range(range) if !range.serializable));
        if is_serializable {
            self.caught_up().await?;
        }
        self.node
            .read(request, if is_serializable { Consistency::Stale } else { Consistency::Linearizable })
            .await?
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
