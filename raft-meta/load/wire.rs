//! A minimal gRPC client connection.

use std::convert::Infallible;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper::{HeaderMap, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

#[derive(Clone)]
pub(crate) struct Connection {
    sender: http2::SendRequest<Body>,
    /// The protobuf package of the server's services.
    package: &'static str,
}

/// The answers of one call.
pub(crate) struct Answers {
    body: Incoming,
    read: BytesMut,
}

fn check(headers: &HeaderMap) -> Result<(), Failure> {
    match headers.get("grpc-status") {
        Some(status) if status != "0" => {
            Err(format!("status {status:?}: {:?}", headers.get("grpc-message")).into())
        }
        _ => Ok(()),
    }
}

impl Connection {
    pub(crate) async fn open(address: &str, package: &'static str) -> Result<Self, Failure> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await?;
        tokio::spawn(connection);
        Ok(Self { sender, package })
    }

    /// Sends all of `requests`.
    pub(crate) async fn begin(
        &mut self,
        method: &str,
        requests: &[impl Message],
    ) -> Result<Answers, Failure> {
        let mut framed = Vec::new();
        for request in requests {
            framed.put_u8(0);
            framed.put_u32(request.encoded_len().try_into()?);
            request.encode(&mut framed)?;
        }
        let head = Request::post(format!("http://server/{}.{method}", self.package))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let body = StreamBody::new(stream::iter([Ok(Frame::data(framed.into()))]).boxed());
        let (head, body) = self.sender.send_request(head.body(body)?).await?.into_parts();
        check(&head.headers).map(|()| Answers { body, read: BytesMut::new() })
    }

    pub(crate) async fn call<A: Message + Default>(
        &mut self,
        method: &str,
        request: impl Message,
    ) -> Result<A, Failure> {
        let mut answers = self.begin(method, &[request]).await?;
        let answer = answers.next().await?;
        // A stream that is dropped before its end is reset.
        while answers.fill().await? {}
        Ok(answer)
    }
}

impl Answers {
    /// Reads the next frame. Returns whether the call continues.
    async fn fill(&mut self) -> Result<bool, Failure> {
        match self.body.frame().await.transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => self.read.put(data),
            Some(Err(frame)) => frame.trailers_ref().map_or(Ok(()), check)?,
            None => return Ok(false),
        }
        Ok(true)
    }

    pub(crate) async fn next<A: Message + Default>(&mut self) -> Result<A, Failure> {
        while self.read.len() < 5 || self.read.len() < 5 + (&self.read[1..]).get_u32() as usize {
            if !self.fill().await? {
                return Err("the call ended without a response".into());
            }
        }
        let length = (&self.read.split_to(5)[1..]).get_u32() as usize;
        Ok(A::decode(self.read.split_to(length).freeze())?)
    }
}
