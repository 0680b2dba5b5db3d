//! `kv-floor`: the floor for replicated puts, for `benches/etcd.sh`.
//!
//! It does only what every such server must do. The leader takes requests over HTTP/2, sends their bytes to
//! two followers over TCP, and writes them to its own file. It answers when two of the three have synced
//! them. Requests that arrive meanwhile form the next batch. There are no elections, routes, checksums, state
//! machine or snapshots, and nothing can be read back.

// Benchmarks use the real clock and plain tasks.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::error::Error;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use clap::Parser;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use openraft_bench::raw_file::RawFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// How long the leader waits for a follower to start.
const START_WITHIN: Duration = Duration::from_secs(30);

#[derive(Parser)]
#[command(name = "kv-floor", about = "Makes requests durable on two of three nodes, and does nothing else")]
struct Options {
    /// The file to create and write to.
    #[arg(long)]
    file: PathBuf,
    /// Where to listen: the leader for clients, a follower for the leader.
    #[arg(long)]
    listen: SocketAddr,
    /// The addresses of the two followers. With this option, the node is the leader.
    #[arg(long, num_args = 2, action = clap::ArgAction::Set)]
    followers: Vec<SocketAddr>,
}

struct Put {
    uri: Uri,
    value: Bytes,
    durable: oneshot::Sender<()>,
}

fn main() -> Result<()> {
    let options = Options::parse();
    let file = RawFile::create(&options.file)?;
    if options.followers.is_empty() { follow(file, options.listen) } else { lead(file, options) }
}

/// Syncs what the leader sends. After each sync, tells the leader how many bytes it covered.
fn follow(mut file: RawFile, listen: SocketAddr) -> Result<()> {
    let (mut leader, _) = std::net::TcpListener::bind(listen)?.accept()?;
    leader.set_nodelay(true)?;
    let mut bytes = vec![0; 1 << 20];
    while let len @ 1.. = leader.read(&mut bytes)? {
        file.append(&bytes[..len])?;
        leader.write_all(&(len as u64).to_be_bytes())?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn lead(mut file: RawFile, options: Options) -> Result<()> {
    // The bytes that each node has synced. The leader is the first.
    let (report, mut synced) = watch::channel([0_u64; 3]);
    let mut followers = Vec::new();
    for (node, address) in (1..).zip(options.followers) {
        let (answers, follower) = connect(address).await?.into_split();
        let (mut answers, report) = (BufReader::new(answers), report.clone());
        tokio::spawn(async move {
            while let Ok(len) = answers.read_u64().await {
                report.send_modify(|synced| synced[node] += len);
            }
        });
        followers.push(follower);
    }
    let (writer, batches) = std::sync::mpsc::channel::<Bytes>();
    std::thread::spawn(move || {
        while let Ok(first) = batches.recv() {
            let bytes = std::iter::once(first).chain(batches.try_iter()).collect::<Vec<_>>().concat();
            file.append(&bytes).expect("the disk works");
            report.send_modify(|synced| synced[0] += bytes.len() as u64);
        }
    });
    let (queue, mut queued) = mpsc::unbounded_channel();
    let server = tokio::spawn(serve(TcpListener::bind(options.listen).await?, queue));

    let (mut batch, mut end) = (Vec::<Put>::new(), 0);
    while queued.recv_many(&mut batch, usize::MAX).await > 0 {
        let mut bytes = BytesMut::new();
        for put in &batch {
            bytes.extend_from_slice(put.uri.path().as_bytes());
            bytes.extend_from_slice(&put.value);
        }
        end += bytes.len() as u64;
        for follower in &mut followers {
            follower.write_all(&bytes).await?;
        }
        writer.send(bytes.freeze())?;
        synced.wait_for(|synced| synced.iter().filter(|&&synced| synced == end).count() >= 2).await?;
        for put in batch.drain(..) {
            // The client may have gone.
            let _ = put.durable.send(());
        }
    }
    server.await?
}

async fn connect(follower: SocketAddr) -> Result<TcpStream> {
    let began = Instant::now();
    loop {
        match TcpStream::connect(follower).await {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(_) if began.elapsed() < START_WITHIN => tokio::time::sleep(Duration::from_millis(50)).await,
            Err(error) => return Err(format!("{follower} cannot be reached: {error}").into()),
        }
    }
}

async fn serve(listener: TcpListener, queue: mpsc::UnboundedSender<Put>) -> Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        client.set_nodelay(true)?;
        let queue = queue.clone();
        let service = service_fn(move |request| put(request, queue.clone()));
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(client), service),
        );
    }
}

/// Treats every request as a put.
async fn put(
    request: Request<Incoming>,
    queue: mpsc::UnboundedSender<Put>,
) -> Result<Response<Empty<Bytes>>> {
    let (head, body) = request.into_parts();
    let (durable, is_durable) = oneshot::channel();
    queue.send(Put { uri: head.uri, value: body.collect().await?.to_bytes(), durable })?;
    is_durable.await?;
    Ok(Response::default())
}
