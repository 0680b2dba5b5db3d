//! The application's routes, behind a trait object, so that the server is compiled once and not in every
//! application.

use std::future::poll_fn;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Either};
use hyper::body::{Body, Incoming};
use tower_service::Service;

use super::answer::{Answered, AnyBody, BoxError, HandlerError};
use super::unsent::{CHUNK_BYTES, OnDrop, ResponseBudget};

/// Answers the requests that are not for peers.
pub(super) trait Application: Send {
    /// The same routes, for another connection.
    fn duplicate(&self) -> Box<dyn Application>;

    /// The response counts against `budget`, if there is one.
    fn call(
        &self,
        request: Request<Incoming>,
        budget: Option<ResponseBudget>,
    ) -> BoxFuture<'static, Answered>;
}

/// A service of `tower` as an [`Application`].
pub(super) struct Routes<S>(pub(super) S);

impl<S, B> Application for Routes<S>
where
    S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    fn duplicate(&self) -> Box<dyn Application> {
        Box::new(Self(self.0.clone()))
    }

    fn call(
        &self,
        request: Request<Incoming>,
        budget: Option<ResponseBudget>,
    ) -> BoxFuture<'static, Answered> {
        call(self.0.clone(), request, budget).boxed()
    }
}

async fn call<S, B>(mut app: S, request: Request<Incoming>, budget: Option<ResponseBudget>) -> Answered
where
    S: Service<Request<Incoming>, Response = Response<B>>,
    S::Error: Into<BoxError>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    poll_fn(|cx| app.poll_ready(cx)).await.map_err(HandlerError::of)?;
    let response = app.call(request).await.map_err(HandlerError::of)?;
    Ok(response.map(|body| tracked(body.map_err(HandlerError::of).boxed_unsync(), budget)))
}

fn tracked(body: UnsyncBoxBody<Bytes, HandlerError>, budget: Option<ResponseBudget>) -> AnyBody {
    let is_small = body.size_hint().upper().is_some_and(|bytes| bytes <= CHUNK_BYTES as u64);
    match budget {
        Some(budget) if !is_small => {
            Either::Right(budget.track(body, OnDrop::Refuse).map_err(HandlerError::of).boxed_unsync())
        }
        _ => Either::Right(body),
    }
}
