//! The application's routes, behind a trait object, so that the server is compiled once and not in every
//! application.

use std::future::poll_fn;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Either};
use hyper::body::{Body, Incoming};
use tower_service::Service;

use super::answer::{Answered, BoxError, HandlerError};

/// Answers the requests that are not for peers.
pub(super) trait Application: Send {
    /// The same routes, for another connection.
    fn duplicate(&self) -> Box<dyn Application>;

    fn call(&self, request: Request<Incoming>) -> BoxFuture<'static, Answered>;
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

    fn call(&self, request: Request<Incoming>) -> BoxFuture<'static, Answered> {
        call(self.0.clone(), request).boxed()
    }
}

async fn call<S, B>(mut app: S, request: Request<Incoming>) -> Answered
where
    S: Service<Request<Incoming>, Response = Response<B>>,
    S::Error: Into<BoxError>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    poll_fn(|cx| app.poll_ready(cx)).await.map_err(HandlerError::of)?;
    let response = app.call(request).await.map_err(HandlerError::of)?;
    Ok(response.map(|body| Either::Right(body.map_err(HandlerError::of).boxed_unsync())))
}
