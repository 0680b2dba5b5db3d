//! The two protocols: gRPC over HTTP/2 as etcd speaks it, and raft-kv's own over HTTP/1.1 or HTTP/2.
//!
//! The two gRPC requests are encoded by hand. So both systems are used through the same HTTP library, and the
//! cost of their clients is equal.

use bytes::{BufMut, Bytes, BytesMut};
use clap::ValueEnum;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Method, Response, StatusCode, Version, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

/// The kind of server, and so the protocol.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum System {
    Etcd,
    /// Over HTTP/2.
    RaftKv,
    /// Over HTTP/1.1, which carries one request at a time on a connection.
    RaftKvHttp1,
}

/// A client's request. Reads are linearizable, which is the default of both systems.
pub(crate) enum Request<'a> {
    Put { key: &'a str, value: &'a Bytes },
    Get { key: &'a str },
}

type HttpRequest = hyper::Request<Full<Bytes>>;

enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

/// One connection, kept open from request to request.
pub(crate) struct Connection {
    system: System,
    sender: Sender,
    target: String,
}

/// Adds a field of bytes to a protobuf message.
fn put_field(message: &mut BytesMut, number: u8, bytes: &[u8]) {
    const LENGTH_DELIMITED: u8 = 2;
    message.put_u8(number << 3 | LENGTH_DELIMITED);
    let mut length = bytes.len();
    while length >= 0x80 {
        message.put_u8(length as u8 | 0x80);
        length >>= 7;
    }
    message.put_u8(length as u8);
    message.put_slice(bytes);
}

impl Request<'_> {
    fn to_etcd(&self, target: &str) -> Result<HttpRequest, hyper::http::Error> {
        let mut message = BytesMut::new();
        let method = match self {
            Request::Put { key, value } => {
                put_field(&mut message, 1, key.as_bytes());
                put_field(&mut message, 2, value);
                "Put"
            }
            Request::Get { key } => {
                put_field(&mut message, 1, key.as_bytes());
                "Range"
            }
        };
        // The gRPC prefix: a flag for compression, and the length.
        let mut body = BytesMut::with_capacity(5 + message.len());
        body.put_u8(0);
        body.put_u32(message.len() as u32);
        body.put(message);
        hyper::Request::post(format!("http://{target}/etcdserverpb.KV/{method}"))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(Full::new(body.freeze()))
    }

    fn to_raft_kv(&self, target: &str, version: Version) -> Result<HttpRequest, hyper::http::Error> {
        let (method, key, body) = match self {
            Request::Put { key, value } => (Method::PUT, key, (*value).clone()),
            Request::Get { key } => (Method::GET, key, Bytes::new()),
        };
        let request = hyper::Request::builder().method(method);
        let request = match version {
            // HTTP/2 has a field of its own for the server's name, which the library takes from the address.
            Version::HTTP_2 => request.uri(format!("http://{target}/v1/kv/{key}")),
            _ => request.uri(format!("/v1/kv/{key}")).header(header::HOST, target),
        };
        request.body(Full::new(body))
    }
}

impl Connection {
    /// Connects to the server at `target`.
    pub(crate) async fn open(system: System, target: &str) -> Result<Self, String> {
        let unreachable = |error: &dyn std::error::Error| format!("{target} cannot be reached: {error}");
        let stream = TcpStream::connect(target).await.map_err(|error| unreachable(&error))?;
        stream.set_nodelay(true).map_err(|error| unreachable(&error))?;
        let stream = TokioIo::new(stream);
        let sender = match system {
            System::Etcd | System::RaftKv => {
                let shaken = http2::handshake(TokioExecutor::new(), stream).await;
                let (sender, connection) = shaken.map_err(|error| unreachable(&error))?;
                tokio::spawn(connection);
                Sender::Http2(sender)
            }
            System::RaftKvHttp1 => {
                let (sender, connection) =
                    http1::handshake(stream).await.map_err(|error| unreachable(&error))?;
                tokio::spawn(connection);
                Sender::Http1(sender)
            }
        };
        Ok(Self { system, sender, target: target.to_owned() })
    }

    /// The same connection for another client, where the protocol carries many requests at once.
    pub(crate) fn share(&self) -> Option<Self> {
        match &self.sender {
            Sender::Http1(_) => None,
            Sender::Http2(sender) => Some(Self {
                system: self.system,
                sender: Sender::Http2(sender.clone()),
                target: self.target.clone(),
            }),
        }
    }

    /// Sends a request and returns the body of the answer.
    pub(crate) async fn call(&mut self, request: &Request<'_>) -> Result<Bytes, String> {
        let no_answer = |error: hyper::Error| format!("no answer: {error}");
        let version = match &self.sender {
            Sender::Http1(_) => Version::HTTP_11,
            Sender::Http2(_) => Version::HTTP_2,
        };
        let request = match self.system {
            System::Etcd => request.to_etcd(&self.target),
            System::RaftKv | System::RaftKvHttp1 => request.to_raft_kv(&self.target, version),
        };
        let request = request.map_err(|error| error.to_string())?;
        let answer = match &mut self.sender {
            Sender::Http1(sender) => {
                sender.ready().await.map_err(no_answer)?;
                sender.send_request(request).await
            }
            Sender::Http2(sender) => sender.send_request(request).await,
        };
        let answer = answer.map_err(no_answer)?;
        if matches!(self.system, System::Etcd) {
            return grpc_answer(answer).await;
        }
        let status = answer.status();
        let body = answer.into_body().collect().await.map_err(no_answer)?.to_bytes();
        match status {
            StatusCode::OK => Ok(body),
            refused => Err(format!("{refused}: {}", String::from_utf8_lossy(&body))),
        }
    }
}

/// gRPC sends its status in the trailers, or in the headers if there is no body.
async fn grpc_answer(answer: Response<Incoming>) -> Result<Bytes, String> {
    let (head, body) = answer.into_parts();
    let body = body.collect().await.map_err(|error| format!("no answer: {error}"))?;
    let trailers = body.trailers().unwrap_or(&head.headers);
    let text = |name| trailers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match text("grpc-status") {
        "0" => Ok(body.to_bytes()),
        status => Err(format!("{} with grpc-status {status:?}: {}", head.status, text("grpc-message"))),
    }
}
