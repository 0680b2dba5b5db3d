//! Nodes that shut down while a handler of a route blocks its thread.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft_node::Node;
use openraft_node::axum::Router;
use openraft_node::axum::routing::get;
use openraft_test_support::ports::addresses;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::block_in_place;

use crate::shared::{Words, end, steady};

const SHORT_DRAIN: Duration = Duration::from_millis(20);

/// A node with one word. Its route `/block` blocks until this is dropped, and `/stop` first shuts the node down.
struct Scene {
    node: Node<Words>,
    blocked: Arc<Semaphore>,
    _release: watch::Sender<()>,
}

impl Scene {
    async fn start(dir: &Path, drain_timeout: Duration) -> Self {
        let (blocked, (_release, released)) = (Arc::new(Semaphore::new(0)), watch::channel(()));
        let entered = blocked.clone();
        let routes = move |node: Node<Words>| {
            let handler = |stops: bool| {
                let (node, entered, mut released) = (node.clone(), entered.clone(), released.clone());
                get(move || async move {
                    block_in_place(|| {
                        if stops {
                            Handle::current().block_on(node.shutdown()).unwrap();
                        }
                        entered.add_permits(1);
                        Handle::current().block_on(released.changed()).unwrap_err();
                    });
                })
            };
            Router::new().route("/block", handler(false)).route("/stop", handler(true))
        };
        let node = Node::<Words>::builder(1, dir).cluster(addresses(1)).config(steady);
        let node = node.http(move |_, limits| limits.drain_timeout = drain_timeout);
        let node = node.routes(routes).start().await.unwrap();
        node.write("before".to_owned()).await.unwrap();
        Self { node, blocked, _release }
    }

    /// Sends a request, and returns its connection when the handler blocks.
    async fn block(&self, request: fn(&str, &str) -> Vec<u8>, path: &str) -> TcpStream {
        let mut connection = TcpStream::connect(self.node.address()).unwrap();
        connection.write_all(&request(self.node.address(), path)).unwrap();
        self.blocked.acquire().await.unwrap().forget();
        connection
    }

    /// Starts another node in `dir`, while the handler still blocks.
    async fn assert_opens_again(&self, dir: &Path) {
        let again = Node::<Words>::builder(1, dir).cluster([(1, self.node.address().to_owned())]);
        let again = again.config(steady).start().await.unwrap();
        assert_eq!(again.write("after".to_owned()).await, Ok(2));
        end([again]).await;
    }
}

fn http1(address: &str, path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nhost: {address}\r\n\r\n").into_bytes()
}

/// The preface, empty settings, and a frame of headers that ends the stream 1.
fn http2(address: &str, path: &str) -> Vec<u8> {
    let length = |bytes: &[u8]| u8::try_from(bytes.len()).unwrap();
    // In HPACK's static table, 2 is GET, 6 is the scheme http, 4 is the path and 1 is the authority.
    let mut headers = vec![0x82, 0x86];
    for (name, value) in [(4, path), (1, address)] {
        headers.extend([name, length(value.as_bytes())]);
        headers.extend(value.bytes());
    }
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend([0, 0, 0, 4, 0, 0, 0, 0, 0]);
    bytes.extend([0, 0, length(&headers), 1, 5, 0, 0, 0, 1]);
    bytes.extend(headers);
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_handler_neither_holds_up_the_shutdown_nor_keeps_the_directory_locked() {
    for request in [http1, http2] {
        let dir = tempfile::tempdir().unwrap();
        let scene = Scene::start(dir.path(), SHORT_DRAIN).await;
        let _connection = scene.block(request, "/block").await;
        scene.node.shutdown().await.unwrap();
        scene.assert_opens_again(dir.path()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_may_block_on_the_shutdown_of_its_own_node() {
    for request in [http1, http2] {
        let dir = tempfile::tempdir().unwrap();
        let scene = Scene::start(dir.path(), SHORT_DRAIN).await;
        let _connection = scene.block(request, "/stop").await;
        scene.assert_opens_again(dir.path()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_that_follows_a_cancelled_one_unlocks_the_directory_too() {
    let dir = tempfile::tempdir().unwrap();
    // The drain outlasts the second for which a start waits for the lock.
    let scene = Scene::start(dir.path(), Duration::from_secs(2)).await;
    let _connection = scene.block(http1, "/block").await;
    let port_is_closed = async {
        while tokio::net::TcpStream::connect(scene.node.address()).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        ended = scene.node.shutdown() => ended.unwrap(),
        () = port_is_closed => {}
    }
    scene.node.shutdown().await.unwrap();
    scene.assert_opens_again(dir.path()).await;
}
