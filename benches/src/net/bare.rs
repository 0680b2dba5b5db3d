//! The same exchange without this library: over TCP, and over one HTTP/2 stream of hyper.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::SinkExt;
use futures::channel::mpsc;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::{TcpListener, TcpStream};

use super::Load;

/// About as long as the answer to an append.
const ANSWER_BYTES: usize = 48;

/// The same window sizes as `HttpOptions` and `ServerLimits` have.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;

/// Answers every message of `payload` bytes on each connection.
pub async fn serve_tcp(listener: TcpListener, payload: usize) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(answer_over_tcp(stream, payload));
    }
}

/// Sends the answers together when all that has arrived is read.
async fn answer_over_tcp(stream: TcpStream, payload: usize) -> io::Result<Infallible> {
    stream.set_nodelay(true)?;
    let (read, write) = stream.into_split();
    let (mut read, mut write) = (BufReader::with_capacity(1 << 16, read), BufWriter::new(write));
    let mut message = vec![0; payload];
    loop {
        read.read_exact(&mut message).await?;
        write.write_all(&[0; ANSWER_BYTES]).await?;
        if read.buffer().len() < payload {
            write.flush().await?;
        }
    }
}

/// Exchanges messages over TCP until the connection breaks.
///
/// # Errors
/// If the connection breaks.
pub async fn over_tcp(to: SocketAddr, load: Load, answered: Arc<AtomicU64>) -> Result<(), String> {
    let exchange = async {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        let (read, write) = stream.into_split();
        let (mut read, mut write) =
            (BufReader::with_capacity(1 << 16, read), BufWriter::with_capacity(1 << 16, write));
        let (message, mut answer) = (vec![1; load.payload], [0; ANSWER_BYTES]);
        for _ in 0..load.under_way {
            write.write_all(&message).await?;
        }
        write.flush().await?;
        loop {
            read.read_exact(&mut answer).await?;
            answered.fetch_add(1, Ordering::Relaxed);
            write.write_all(&message).await?;
            if read.buffer().len() < ANSWER_BYTES {
                write.flush().await?;
            }
        }
    };
    let broken: io::Result<Infallible> = exchange.await;
    broken.map(|never| match never {}).map_err(|error| error.to_string())
}

type Messages = mpsc::Receiver<Result<Frame<Bytes>, Infallible>>;

/// Serves HTTP/2 on each connection: the answer to a request has a small message for each one of `payload`
/// bytes in it.
pub async fn serve_http2(listener: TcpListener, payload: usize) {
    while let Ok((stream, _)) = listener.accept().await {
        let _ = stream.set_nodelay(true);
        let serve = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .serve_connection(TokioIo::new(stream), service_fn(move |request| answer(request, payload)));
        tokio::spawn(serve);
    }
}

async fn answer(
    request: Request<Incoming>,
    payload: usize,
) -> Result<Response<StreamBody<Messages>>, Infallible> {
    let (mut answers, body) = mpsc::channel(1024);
    tokio::spawn(async move {
        let (mut body, mut bytes) = (request.into_body(), 0);
        while let Some(Ok(frame)) = body.frame().await {
            bytes += frame.into_data().map_or(0, |data| data.len());
            while bytes >= payload {
                bytes -= payload;
                if answers.send(Ok(Frame::data(Bytes::from_static(&[0; ANSWER_BYTES])))).await.is_err() {
                    return;
                }
            }
        }
    });
    Ok(Response::new(StreamBody::new(body)))
}

/// Exchanges messages on one HTTP/2 stream until it breaks.
///
/// # Errors
/// If it breaks.
pub async fn over_http2(to: SocketAddr, load: Load, answered: Arc<AtomicU64>) -> Result<(), String> {
    let stream = TcpStream::connect(to).await.map_err(|e| e.to_string())?;
    stream.set_nodelay(true).map_err(|e| e.to_string())?;
    let (mut sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|e| e.to_string())?;
    // The connection ends when this future is dropped.
    let mut connection = std::pin::pin!(connection);
    let exchange = async {
        let (mut messages, body) = mpsc::channel::<Result<Frame<Bytes>, Infallible>>(load.under_way);
        let message = Bytes::from(vec![1; load.payload]);
        let request =
            Request::post(format!("http://{to}/")).body(StreamBody::new(body)).map_err(|e| e.to_string())?;
        let mut answer = sender.send_request(request).await.map_err(|e| e.to_string())?.into_body();
        for _ in 0..load.under_way {
            messages.send(Ok(Frame::data(message.clone()))).await.map_err(|e| e.to_string())?;
        }
        let mut bytes = 0;
        while let Some(frame) = answer.frame().await {
            bytes += frame.map_err(|e| e.to_string())?.into_data().map_or(0, |data| data.len());
            while bytes >= ANSWER_BYTES {
                bytes -= ANSWER_BYTES;
                answered.fetch_add(1, Ordering::Relaxed);
                messages.send(Ok(Frame::data(message.clone()))).await.map_err(|e| e.to_string())?;
            }
        }
        Err("the answer ended".to_owned())
    };
    tokio::select! {
        ended = exchange => ended,
        broken = &mut connection => Err(format!("the connection ended: {broken:?}")),
    }
}
