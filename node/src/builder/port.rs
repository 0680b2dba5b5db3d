//! `Port`: what answers the requests that are no messages of Raft, during the start and after it.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::Request;
use hyper::body::Incoming;
use tower_service::Service;

use super::early::StartupAnswers;
use crate::http::service::{NodeService, ServedFuture, ServedResponse, here};

/// One type for both times, so that the server is compiled once.
#[derive(Clone)]
pub(super) enum Port {
    Starting(Arc<StartupAnswers>),
    Running(NodeService),
}

impl Service<Request<Incoming>> for Port {
    type Response = ServedResponse;
    type Error = Infallible;
    type Future = ServedFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        match self {
            Self::Starting(_) => Poll::Ready(Ok(())),
            Self::Running(served) => served.poll_ready(cx),
        }
    }

    fn call(&mut self, request: Request<Incoming>) -> ServedFuture {
        match self {
            Self::Starting(early) => here(early.call(request)),
            Self::Running(served) => served.call(request),
        }
    }
}
