//! What a build without routes for clients serves.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use openraft_client::api;
use tower_service::Service;

use crate::base::answers::json;
use crate::host::replica::Replica;
use crate::observe::status;

/// Serves only the status, in a build without routes for clients. Other nodes read it to identify the node at
/// an address.
#[derive(Clone)]
pub(crate) struct StatusOnly(Weak<Replica>);

impl StatusOnly {
    pub(crate) fn new(node: &Arc<Replica>) -> Self {
        Self(Arc::downgrade(node))
    }
}

impl Service<Request<Incoming>> for StatusOnly {
    type Response = Response<Full<Bytes>>;
    type Error = Infallible;
    type Future = future::Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        let mut answer = Response::new(Full::default());
        let is_status_request = request.method() == Method::GET && request.uri().path() == api::STATUS_PATH;
        match self.0.upgrade() {
            Some(node) if is_status_request => answer = json(&status::of(&node)),
            _ => *answer.status_mut() = StatusCode::NOT_FOUND,
        }
        future::ready(Ok(answer))
    }
}
