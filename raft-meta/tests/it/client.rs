//! `Client`: plain messages to one member. It shares no code with tonic or the gateway.

use std::convert::Infallible;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures::channel::mpsc;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::{HeaderMap, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use openraft_test_support::wait::{PATIENCE, soon};
use raft_meta::api::Error;
use raft_meta::server::{METHODS, Method};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::members::Members;
use crate::plain::{Form, revision};

pub(crate) type Messages = BoxStream<'static, Result<Bytes, Error>>;

#[derive(Clone)]
pub(crate) enum Place {
    Simulated(Members, u64),
    Address(String),
}

#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) place: Place,
    pub(crate) form: Form,
    pub(crate) needs_leader: bool,
    pub(crate) token: Option<String>,
    /// Only for a simulated member.
    pub(crate) timeout: Option<Duration>,
}

/// A call that is under way.
pub(crate) struct Stream {
    path: &'static str,
    form: Form,
    requests: mpsc::UnboundedSender<Bytes>,
    answers: Messages,
}

/// The connection has broken, or there was none.
pub(crate) fn broken(cause: impl ToString) -> Error {
    Error::new(Code::Unknown, cause.to_string())
}

impl Client {
    pub(crate) fn at(address: &str, form: Form) -> Self {
        Self {
            place: Place::Address(address.to_owned()),
            form,
            needs_leader: false,
            token: None,
            timeout: None,
        }
    }

    pub(crate) fn needing_a_leader(self) -> Self {
        Self { needs_leader: true, ..self }
    }

    /// The user's password is its name.
    pub(crate) async fn logged_in(&self, name: &str) -> Self {
        self.logged_in_with(name, name).await
    }

    pub(crate) async fn logged_in_with(&self, name: &str, password: &str) -> Self {
        let answer = self.ok("auth/authenticate", json!({"name": name, "password": password})).await;
        Self { token: answer["token"].as_str().map(str::to_owned), ..self.clone() }
    }

    /// Nothing is sent before the first answer is awaited.
    pub(crate) fn open(&self, path: &str) -> Stream {
        let name = |method: &Method| *method.gateway.first().unwrap_or(&method.grpc);
        let method = METHODS.iter().find(|method| name(method) == path).unwrap();
        let (requests, sent) = mpsc::unbounded();
        let answers = match &self.place {
            Place::Simulated(members, id) => members.call(*id, method, self, sent),
            Place::Address(address) => {
                call(address.clone(), method, self.clone(), sent).try_flatten_stream().boxed()
            }
        };
        Stream { path: name(method), form: self.form, requests, answers }
    }

    pub(crate) async fn ask(&self, path: &str, request: Value) -> Result<Value, Error> {
        let mut stream = self.open(path);
        stream.send(request);
        stream.close();
        stream.next().await
    }

    pub(crate) async fn ok(&self, path: &str, request: Value) -> Value {
        self.ask(path, request).await.unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Returns the revision.
    pub(crate) async fn put(&self, key: &str, value: &str) -> i64 {
        revision(&self.ok("kv/put", json!({"key": key, "value": value})).await)
    }

    pub(crate) async fn get(&self, key: &str) -> Value {
        self.ok("kv/range", json!({"key": key})).await["kvs"][0]["value"].clone()
    }

    /// A stream with one watcher, whose `created` is read.
    pub(crate) async fn watch(&self, request: Value) -> Stream {
        let mut stream = self.open("watch");
        stream.create(request).await;
        stream
    }

    /// Waits until the member takes writes, and has all earlier ones. The renewal of an unknown lease changes nothing.
    pub(crate) async fn settle(&self) {
        soon(async {
            while self
                .ask("lease/keepalive", json!({"ID": -99}))
                .await
                .is_err_and(|it| it != Error::USER_EMPTY)
            {
                sleep(Duration::from_millis(50)).await;
            }
        })
        .await;
    }
}

impl Stream {
    pub(crate) fn send(&mut self, request: Value) {
        // If the call has ended, `next` says why.
        drop(self.requests.unbounded_send(self.form.encode(self.path, request)));
    }

    /// Ends the client's half.
    pub(crate) fn close(&mut self) {
        self.requests.close_channel();
    }

    /// The next message, without the reason of an error.
    pub(crate) async fn next(&mut self) -> Result<Value, Error> {
        self.next_within(PATIENCE).await.unwrap_or_else(|| panic!("{} is not answered", self.path))
    }

    pub(crate) async fn next_within(&mut self, limit: Duration) -> Option<Result<Value, Error>> {
        let next = timeout(limit, self.answers.next()).await.ok()?.unwrap_or_else(|| Err(broken("the end")));
        Some(next.map(|bytes| self.form.decode(self.path, bytes)).map_err(|it| Error { reason: None, ..it }))
    }

    /// Adds a watcher, and returns the next message, which must be its `created`.
    pub(crate) async fn create(&mut self, request: Value) -> Value {
        self.send(json!({"create_request": request}));
        let created = self.next().await.unwrap();
        assert_eq!(created["created"], true, "{created}");
        created
    }
}

async fn call(
    address: String,
    method: &'static Method,
    Client { form, needs_leader, token, .. }: Client,
    requests: mpsc::UnboundedReceiver<Bytes>,
) -> Result<Messages, Error> {
    let socket = TcpStream::connect(&address).await.map_err(broken)?;
    socket.set_nodelay(true).map_err(broken)?;
    let body = StreamBody::new(requests.map(move |message| {
        let prefix = [&[0], &(message.len() as u32).to_be_bytes()[..]].concat();
        let bytes = if form == Form::Grpc { [&prefix, &message[..]].concat().into() } else { message };
        Ok::<_, Infallible>(Frame::data(bytes))
    }));
    let response = if form == Form::Grpc {
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await.map_err(broken)?;
        tokio::spawn(connection);
        let head = Request::post(format!("http://{address}{}", method.grpc))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("hasleader", needs_leader.to_string());
        let head = token.into_iter().fold(head, |head, token| head.header("token", token));
        sender.send_request(head.body(body).unwrap()).await
    } else {
        let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await.map_err(broken)?;
        tokio::spawn(connection);
        let head = Request::post(format!("/v3/{}", method.gateway[0]))
            .header("host", address)
            .header("grpc-metadata-hasleader", needs_leader.to_string());
        let head = token.into_iter().fold(head, |head, token| head.header("authorization", token));
        sender.send_request(head.body(body).unwrap()).await
    };
    let (head, body) = response.map_err(broken)?.into_parts();
    status(&head.headers)?;
    if form == Form::Json && !(method.is_stream() && head.status.is_success()) {
        let whole = body.collect().await.map_err(broken)?.to_bytes();
        let answer =
            if head.status.is_success() { Ok(whole) } else { Err(refusal(head.status.as_u16(), &whole)) };
        return Ok(stream::iter([answer]).boxed());
    }
    Ok(stream::try_unfold((body, BytesMut::new()), move |reading| next_message(form, reading)).boxed())
}

type Reading = (Incoming, BytesMut);

async fn next_message(form: Form, (mut body, mut read): Reading) -> Result<Option<(Bytes, Reading)>, Error> {
    loop {
        if form == Form::Grpc && read.len() >= 5 && read.len() >= 5 + (&read[1..]).get_u32() as usize {
            let length = (&read.split_to(5)[1..]).get_u32() as usize;
            return Ok(Some((read.split_to(length).freeze(), (body, read))));
        }
        if let Some(end) = read.iter().position(|byte| *byte == b'\n').filter(|_| form == Form::Json) {
            let line: Value = serde_json::from_slice(&read.split_to(end + 1)).unwrap();
            return match line.get("result") {
                Some(result) => Ok(Some((result.to_string().into(), (body, read)))),
                None => Err(error_of(&line["error"])),
            };
        }
        match body.frame().await.transpose().map_err(broken)?.map(Frame::into_data) {
            Some(Ok(data)) => read.extend(data),
            Some(Err(frame)) => frame.trailers_ref().map_or(Ok(()), status)?,
            None => return Ok(None),
        }
    }
}

fn status(headers: &HeaderMap) -> Result<(), Error> {
    match tonic::Status::from_header_map(headers).filter(|status| status.code() != Code::Ok) {
        Some(status) => Err(Error::new(status.code(), status.message())),
        None => Ok(()),
    }
}

fn error_of(body: &Value) -> Error {
    Error::new(Code::from(body["code"].as_i64().unwrap() as i32), body["message"].as_str().unwrap())
}

fn refusal(http_status: u16, body: &[u8]) -> Error {
    // etcd refuses a stream with a line of that stream.
    let body: Value = serde_json::from_slice(body).unwrap();
    let error = error_of(if body["error"].is_object() { &body["error"] } else { &body });
    let known = [
        (2, 500),
        (3, 400),
        (5, 404),
        (7, 403),
        (8, 429),
        (9, 400),
        (11, 400),
        (14, 503),
        (15, 500),
        (16, 401),
    ];
    assert!(known.contains(&(error.code as i32, http_status)), "{http_status}: {error:?}");
    error
}
