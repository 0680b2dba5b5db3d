//! The JSON gateway, which serves the same calls over any HTTP version. A stream has one line per message.

use std::convert::Infallible;

use bytes::{Bytes, BytesMut};
use futures::stream;
use futures::{StreamExt, TryStreamExt};
use openraft_node::axum::body::{Body, BodyDataStream};
use openraft_node::axum::extract::Request;
use openraft_node::axum::http::StatusCode;
use openraft_node::axum::http::header::{CONTENT_TYPE, ORIGIN};
use openraft_node::axum::response::{IntoResponse, Response};
use openraft_node::network_http::OnDrop;
use serde_json::json;
use tonic::Code;

use super::methods::{Context, Encoded, Method, reason_of, timeout_of, too_large};
use super::records::finish_with_error;
use super::{Answer, Server};
use crate::api::Error;

pub(super) async fn call(server: Server, method: &'static Method, mut request: Request) -> Response {
    let server = server.on_connection_of(&mut request);
    let responses = server.shared.responses.clone();
    match answer(server, method, request).await {
        Ok(body) => {
            let body = Body::new(responses.track(body, OnDrop::Refuse));
            ([(CONTENT_TYPE, "application/json")], body).into_response()
        }
        Err(error) if method.is_stream() => refusal_of_stream(&error),
        Err(error) => refusal(error),
    }
}

async fn answer(mut server: Server, method: &'static Method, request: Request) -> Result<Body, Error> {
    // Any web page can make a browser submit a form to 127.0.0.1.
    if request.headers().contains_key(ORIGIN) {
        let message = "requests from web pages are refused, and this one has an Origin header";
        let error = Error { code: Code::PermissionDenied, message: message.into(), reason: None };
        finish_with_error(server.open_record(method), &error);
        return Err(error);
    }
    // JSON is larger, because of base64 and the field names.
    let max_bytes = 2 * server.shared.settings.max_message_bytes();
    let context = Context::of(&request);
    let timeout = timeout_of(request.headers())?;
    if !method.is_stream() {
        let deadline = timeout.map(|timeout| server.shared.env.now() + timeout);
        let request = Encoded::Json(server.read_body(request.into_body(), max_bytes).await?);
        let answer = method.ask_until(server, context, deadline, request).await?;
        let mut text = String::new();
        answer.put_json(&mut text);
        let Some(more) = answer.more_json() else { return Ok(text.into()) };
        // An error breaks the connection, so that a client cannot mistake a partial response for a complete one.
        return Ok(Body::from_stream(
            stream::iter([Ok(text.into())]).chain(more.map_err(|error| error.to_string())),
        ));
    }
    let requests =
        stream::try_unfold((request.into_body().into_data_stream(), Objects::new(max_bytes)), next_request);
    let mut answers = method.call_within(server, context, timeout, requests.boxed())?;
    // Hold the headers back until the first answer, so that an error can still set the HTTP status. A client
    // that has not sent a request yet has to wait for them.
    let first = answers.try_next().await?.map(Ok);
    Ok(Body::from_stream(stream::iter(first).chain(answers).map(|answer| Ok::<_, Infallible>(line(answer)))))
}

type Reading = (BodyDataStream, Objects);

async fn next_request((mut body, mut objects): Reading) -> Result<Option<(Encoded, Reading)>, Error> {
    loop {
        if let Some(object) = objects.take()? {
            return Ok(Some((Encoded::Json(object), (body, objects))));
        }
        match body.try_next().await.map_err(Error::malformed)? {
            Some(bytes) => objects.push(&bytes),
            None => return objects.end().map(|()| None),
        }
    }
}

/// Splits text that arrives in pieces into JSON objects.
pub(crate) struct Objects {
    text: BytesMut,
    max_bytes: usize,
    /// How much of `text` has been scanned. The following fields are the scanner's state at that point.
    seen: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Objects {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { text: BytesMut::new(), max_bytes, seen: 0, depth: 0, is_in_string: false, is_escaped: false }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.text.extend_from_slice(bytes);
    }

    /// The next object, if all of it has arrived.
    pub(crate) fn take(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(&byte) = self.text.get(self.seen) {
            self.seen += 1;
            match (byte, self.is_in_string) {
                _ if self.seen > self.max_bytes => return Err(too_large(None, self.max_bytes)),
                _ if self.is_escaped => self.is_escaped = false,
                (b'{', false) => self.depth += 1,
                _ if self.depth == 0 && !byte.is_ascii_whitespace() => {
                    return Err(Error::malformed("expected an object"));
                }
                (b'\\', true) => self.is_escaped = true,
                (b'"', _) => self.is_in_string ^= true,
                (b'}', false) if self.depth == 1 => {
                    self.depth = 0;
                    return Ok(Some(self.text.split_to(std::mem::take(&mut self.seen)).freeze()));
                }
                (b'}', false) => self.depth -= 1,
                _ => {}
            }
        }
        Ok(None)
    }

    pub(crate) fn end(&self) -> Result<(), Error> {
        if self.depth == 0 { Ok(()) } else { Err(Error::malformed("it ends inside an object")) }
    }
}

fn line(answer: Result<Box<dyn Answer>, Error>) -> String {
    match answer {
        Ok(answer) => {
            let mut line = r#"{"result":"#.to_owned();
            answer.put_json(&mut line);
            line + "}\n"
        }
        Err(error) => json!({"error": stream_error(&error)}).to_string() + "\n",
    }
}

fn stream_error(Error { code, message, .. }: &Error) -> serde_json::Value {
    let status = status_of(*code);
    let code = *code as i32;
    let http_code = status.as_u16();
    let http_status = status.canonical_reason();
    json!({"grpc_code": code, "code": code, "message": message, "http_code": http_code, "http_status": http_status})
}

/// As in etcd, `error` is an object, as if the stream had failed later. The other fields are those of any refusal.
fn refusal_of_stream(error: &Error) -> Response {
    let body = json!({"error": stream_error(error), "code": error.code as i32, "message": error.message});
    error_response(error, body.to_string() + "\n")
}

pub(super) fn refusal(error: Error) -> Response {
    let body = json!({"error": error.message, "code": error.code as i32, "message": error.message});
    error_response(&error, body.to_string())
}

fn error_response(error: &Error, body: String) -> Response {
    (status_of(error.code), reason_of(error), [(CONTENT_TYPE, "application/json")], body).into_response()
}

fn status_of(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Aborted => StatusCode::CONFLICT,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
