//! Clients that request responses from a node, and then stop reading.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::Request;
use hyper::client::conn::http2;
use hyper::header::AUTHORIZATION;
use hyper_util::rt::TokioIo;
use openraft_adapters::Env;
use openraft_adapters::simulation::sleep;
use openraft_node::api::{BACKUP_PATH, CLUSTER_PATH, STALE_BACKUP_PATH, STATUS_PATH};

use crate::application::Application;
use crate::proxy::{Borrowed, Tasks};
use crate::scene::Scene;

/// The states of a run are small. With this flow control window, their responses stall all the same.
const WINDOW_BYTES: u32 = 64;
/// The backups hold views of the states, and keep slots from moving.
const PATHS: [&str; 4] = [STATUS_PATH, CLUSTER_PATH, STALE_BACKUP_PATH, BACKUP_PATH];
const READERS_MAX: u64 = 4;

/// A few readers of node `id` stall for `duration`. Then their machine goes away.
pub(crate) async fn stall<A: Application>(scene: &Scene<A>, number: u64, id: u64, duration: Duration) {
    let readers = 1 + scene.below(READERS_MAX);
    scene.tell(format_args!("{number}: {readers} readers of node {id} stall for {duration:?}"));
    scene.note_fault_until(id, scene.now() + duration);
    let machine = Borrowed(scene.cluster.world().machine());
    let program = machine.0.start();
    for _ in 0..readers {
        let scene = scene.clone();
        program.env().spawn("stalled-reader", async move {
            if let Err(error) = request_and_stall(&scene, scene.cluster.address(id)).await {
                scene.tell(format_args!("{number}: a reader fails: {error}"));
            }
        });
    }
    sleep(duration).await;
}

/// This returns only if the node does not answer.
async fn request_and_stall<A: Application>(
    scene: &Scene<A>,
    address: SocketAddr,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let env = Env::tokio();
    let credentials = &scene.settings.credentials;
    let stream = credentials.dialer().for_http2().connect(&address.to_string()).await?;
    let mut builder = http2::Builder::new(Tasks(env.clone()));
    builder.initial_stream_window_size(WINDOW_BYTES);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    // The requests report its failure.
    env.spawn("stalled-reader", async move { drop(connection.await) });

    let mut unread = Vec::new();
    for path in PATHS {
        let mut request = Request::get(format!("http://{address}{path}"));
        if let Some(authorization) = credentials.authorization() {
            request = request.header(AUTHORIZATION, authorization);
        }
        let response = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;
        scene.tell(format_args!("a reader of {path} stalls after the status {}", response.status()));
        unread.push(response);
    }
    std::future::pending().await
}
