//! `Port`: serves all requests other than Raft messages, during and after startup.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::Request;
use hyper::body::Incoming;
use tower_service::Service;

use super::early::StartupAnswers;
use crate::http::service::{NodeFuture, NodeResponse, NodeService, own_answer};

/// One type for both phases, so that the server is compiled only once.
#[derive(Clone)]
pub(super) enum Port {
    Starting(Arc<StartupAnswers>),
    Running(NodeService),
}

impl Service<Request<Incoming>> for Port {
    type Response = NodeResponse;
    type Error = Infallible;
    type Future = NodeFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        match self {
            Self::Starting(_) => Poll::Ready(Ok(())),
            Self::Running(service) => service.poll_ready(cx),
        }
    }

    fn call(&mut self, request: Request<Incoming>) -> NodeFuture {
        match self {
            Self::Starting(early) => own_answer(early.call(request)),
            Self::Running(service) => service.call(request),
        }
    }
}
