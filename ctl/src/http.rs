//! A small HTTP client. Its errors say whether the request was certainly not sent, or may have arrived.

use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use openraft_node::network_http::{Dialer, innermost};
use openraft_node::{HumanTime, Token};

use crate::access::Access;

/// How long it may take to open a connection. This is short, so that a node which is down does not delay the request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The largest answer that is read into memory: a value of 1 MiB, of which JSON may write every byte in six.
const MAX_ANSWER_BYTES: usize = 7 << 20;

/// Connections to nodes, kept open between requests. A clone shares them.
#[derive(Clone)]
pub struct Http {
    client: Client<Dialer, Full<Bytes>>,
    token: Option<Token>,
}

/// A request to be sent, perhaps more than once.
#[derive(Clone, Debug)]
pub struct Call {
    /// The method.
    pub method: Method,
    /// Path and query.
    pub path: String,
    /// The headers.
    pub headers: Vec<(&'static str, &'static str)>,
    /// The body.
    pub body: Bytes,
}

impl Call {
    /// A request without headers and body.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }

    /// Adds a header.
    pub fn header(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Adds a body.
    pub fn body(mut self, body: Bytes) -> Self {
        self.body = body;
        self
    }
}

/// A whole answer.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

/// There was no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// No connection could be made: nothing was sent.
    #[error("{target} cannot be reached: {cause}")]
    NotSent {
        /// The node that was asked.
        target: String,
        /// Why.
        cause: String,
    },
    /// The request may have arrived.
    #[error("{target} gave no answer: {cause}")]
    NoAnswer {
        /// The node that was asked.
        target: String,
        /// Why.
        cause: String,
    },
}

impl Http {
    /// A client without connections yet.
    pub fn new(Access { tls, token }: Access) -> Self {
        Self { client: Client::builder(TokioExecutor::new()).build(Dialer::new(tls, CONNECT_TIMEOUT)), token }
    }

    /// Sends `call` to `target` (`host:port`) and reads the whole answer, all within `within`.
    pub async fn call(&self, target: &str, call: &Call, within: Duration) -> Result<Answer, HttpError> {
        let no_answer = |cause: String| HttpError::NoAnswer { target: target.to_owned(), cause };
        let exchange = async {
            let (head, body) = self.open(target, call).await?.into_parts();
            let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await;
            let body = body.map_err(|e| no_answer(e.to_string()))?.to_bytes();
            Ok(Answer { status: head.status, headers: head.headers, body })
        };
        match tokio::time::timeout(within, exchange).await {
            Ok(result) => result,
            Err(_) => Err(no_answer(format!("nothing came within {}", HumanTime(within)))),
        }
    }

    /// Sends `call` to `target`, and returns the answer before its body was read.
    pub async fn open(&self, target: &str, call: &Call) -> Result<Response<Incoming>, HttpError> {
        let mut request = Request::builder()
            .method(call.method.clone())
            .uri(format!("http://{target}{}", call.path))
            .body(Full::new(call.body.clone()))
            .map_err(|e| HttpError::NotSent { target: target.to_owned(), cause: e.to_string() })?;
        for (name, value) in &call.headers {
            request.headers_mut().insert(*name, http::HeaderValue::from_static(value));
        }
        if let Some(token) = &self.token {
            request.headers_mut().insert(AUTHORIZATION, token.authorization());
        }
        self.client.request(request).await.map_err(|e| {
            let (target, cause) = (target.to_owned(), innermost(&e));
            if e.is_connect() {
                HttpError::NotSent { target, cause }
            } else {
                HttpError::NoAnswer { target, cause }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refused_connection_is_not_sent_and_a_closed_one_is_no_answer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap().to_string();
        let call = Call::new(Method::GET, "/");
        let http = Http::new(Access::default());

        let hang_up = async {
            // Read the request first. Otherwise the client could tell that it was not received.
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            tokio::io::AsyncReadExt::read(&mut stream, &mut request).await.unwrap();
        };
        let (result, ()) = tokio::join!(http.call(&target, &call, Duration::from_secs(10)), hang_up);
        assert!(matches!(result, Err(HttpError::NoAnswer { .. })), "{result:?}");

        drop(listener);
        let result = http.call(&target, &call, Duration::from_secs(10)).await;
        assert!(matches!(result, Err(HttpError::NotSent { .. })), "{result:?}");
    }
}
