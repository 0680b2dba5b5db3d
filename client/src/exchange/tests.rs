//! Exchanges over connections in memory, on virtual time.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::time::{Instant, sleep};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const ALL: [Connections; 3] = [Connections::Shared, Connections::Reused, Connections::Fresh];

/// The host in an address says what is there. Counts the connections.
#[derive(Default)]
struct Hosts(AtomicUsize);

#[async_trait]
impl Connect for Hosts {
    async fn connect(&self, address: &str, _: HttpVersion) -> Result<Box<dyn Stream>, String> {
        self.0.fetch_add(1, Ordering::Relaxed);
        let (near, mut far) = duplex(32 << 10);
        match address.trim_end_matches(":1") {
            "node" => serve(far),
            "far" => {
                sleep(5 * SECOND).await;
                serve(far);
            }
            "slow" => serve(line(far, |bytes| SECOND * bytes / (64 << 10), |_| Duration::ZERO)),
            "late" => serve(line(far, |_| Duration::ZERO, |_| SECOND / 10)),
            "stopped" => drop(tokio::spawn(async move {
                sleep(10 * MINUTE).await;
                drop(far);
            })),
            "hangs-up" => drop(tokio::spawn(async move { far.read_exact(&mut [0; 30]).await.map(drop) })),
            _ => return Err("nobody listens".to_owned()),
        }
        Ok(Box::new(near))
    }
}

/// Answers with the length of the body. The path `/late` takes half a minute.
fn serve(stream: DuplexStream) {
    let answer = |request: hyper::Request<Incoming>| async {
        let late = request.uri().path() == "/late";
        let length = request.into_body().collect().await.map_or(0, |body| body.to_bytes().len());
        if late {
            sleep(MINUTE / 2).await;
        }
        Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(length.to_string()))))
    };
    tokio::spawn(async move {
        let mut server = auto::Builder::new(TokioExecutor::new());
        // Like a node's.
        server.http2().max_frame_size(256 << 10).initial_stream_window_size(4 << 20);
        server.http2().initial_connection_window_size(8 << 20);
        let _ = server.serve_connection(TokioIo::new(stream), service_fn(answer)).await;
    });
}

/// How long a line takes for a piece of so many bytes.
type Delay = fn(u32) -> Duration;

/// The node's end of a line.
fn line(client: DuplexStream, to_node: Delay, to_client: Delay) -> DuplexStream {
    let (near, far) = duplex(32 << 10);
    let (client, node) = (split(client), split(near));
    for (mut from, mut to, delay) in [(client.0, node.1, to_node), (node.0, client.1, to_client)] {
        tokio::spawn(async move {
            let mut piece = [0; 16 << 10];
            while let Ok(length @ 1..) = from.read(&mut piece).await {
                sleep(delay(length as u32)).await;
                if to.write_all(&piece[..length]).await.is_err() {
                    return;
                }
            }
        });
    }
    far
}

fn exchange(connections: Connections) -> Exchange {
    Exchange::new(Env::tokio(), Arc::new(Hosts::default()), connections)
}

fn post(bytes: usize) -> Request {
    Request::new(Method::POST, "/").body(vec![0; bytes])
}

#[tokio::test(start_paused = true)]
async fn a_request_counts_as_not_sent_only_if_it_had_no_connection() {
    for connections in ALL {
        let exchange = exchange(connections);
        for (target, effect, words) in [
            ("nobody:1", Effect::NotTaken, "cannot be reached: nobody listens"),
            ("no address", Effect::NotTaken, "cannot be reached: the address is invalid"),
            ("far:1", Effect::NotTaken, "cannot be reached: the connection timed out after 2 s"),
            ("hangs-up:1", Effect::Unknown, "gave no answer: "),
            ("stopped:1", Effect::Unknown, "gave no answer within 2 s"),
        ] {
            let error = exchange.ask(target, post(1), 2 * SECOND).await.unwrap_err();
            assert_eq!(error.effect(), effect, "{connections:?}: {target} {error}");
            assert!(error.to_string().starts_with(words), "{connections:?}: {target} {error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_time_may_begin_when_there_is_a_connection() {
    let exchange = exchange(Connections::Fresh);
    assert_eq!(exchange.ask_once_connected("far:1", post(3), SECOND).await.unwrap().body, "3");
    let silent = exchange.ask_once_connected("stopped:1", post(3), SECOND).await;
    assert_eq!(silent.unwrap_err(), NoAnswer::Silent(SECOND));
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_used_again_until_it_has_been_idle_for_too_long() {
    for (connections, expected) in ALL.into_iter().zip([2, 2, 3]) {
        let hosts = Arc::new(Hosts::default());
        let exchange = Exchange::new(Env::tokio(), hosts.clone(), connections);
        for pause in [IDLE_TIMEOUT / 2, IDLE_TIMEOUT + SECOND, Duration::ZERO] {
            exchange.ask("node:1", post(1), SECOND).await.unwrap();
            sleep(pause).await;
        }
        assert_eq!(hosts.0.load(Ordering::Relaxed), expected, "{connections:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_is_too_large_leaves_the_outcome_unknown() {
    let exchange = exchange(Connections::Reused).with_max_answer_bytes(2);
    assert_eq!(exchange.ask("node:1", post(99), SECOND).await.unwrap().body, "99");
    assert_eq!(exchange.ask("node:1", post(100), SECOND).await.unwrap_err().effect(), Effect::Unknown);
}

#[tokio::test(start_paused = true)]
async fn a_shared_connection_to_a_stopped_process_ends_within_five_seconds() {
    for bytes in [1, 1 << 20] {
        let began = Instant::now();
        let error = exchange(Connections::Shared).ask("stopped:1", post(bytes), MINUTE).await.unwrap_err();
        assert!(matches!(error, NoAnswer::Broken(_)), "{bytes}: {error}");
        assert!(began.elapsed() <= 5 * SECOND, "{bytes}: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_runs_may_take_long_for_its_answer() {
    let late = Request::new(Method::POST, "/late");
    assert_eq!(exchange(Connections::Shared).ask("node:1", late, MINUTE).await.unwrap().body, "0");
}

#[tokio::test(start_paused = true)]
async fn a_large_request_over_a_slow_line_is_answered() {
    let exchange = exchange(Connections::Shared);
    for bytes in [1, 1_000_000] {
        assert_eq!(exchange.ask("slow:1", post(bytes), MINUTE).await.unwrap().body, bytes.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn answers_for_callers_that_have_given_up_cost_no_other_caller_its_answer() {
    let exchange = exchange(Connections::Shared);
    let patient = exchange.ask("late:1", Request::new(Method::POST, "/late"), MINUTE);
    let impatient = async {
        for _ in 0..20 {
            sleep(SECOND).await;
            let asked = (0..150).map(|_| exchange.ask("late:1", post(0), SECOND / 20));
            assert!(futures::future::join_all(asked).await.iter().all(Result::is_err));
        }
    };
    assert_eq!(tokio::join!(patient, impatient).0.unwrap().body, "0");
}

#[tokio::test(start_paused = true)]
async fn an_answer_is_read_only_if_there_is_memory_for_its_size() {
    for connections in ALL {
        let exchange =
            exchange(connections).with_answer_memory(|bytes| (bytes <= 2).then(|| Box::new(()) as _));
        assert_eq!(exchange.ask("node:1", post(100), SECOND).await.unwrap_err(), NoAnswer::NoRoom(3));
        assert_eq!(exchange.ask("node:1", post(99), SECOND).await.unwrap().body, "99");
    }
}
