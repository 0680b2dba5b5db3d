//! Programs that are no nodes, and use the application of a cluster.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft_node::{
    Client, ClientSession, ClusterVersion, Consistency, Node, RaftMetrics, ReadError, WriteError, axum,
};
use openraft_test_support::http::request;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::soon;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::nodes::{Words, end, node, steady};

/// Three nodes that serve clients.
async fn served(dir: &Path) -> (Vec<(u64, String)>, Vec<Node<Words>>) {
    let (list, mut nodes) = (addresses(3), Vec::new());
    for id in 1..=3 {
        nodes.push(node(dir, id).cluster(list.clone()).config(steady).serve_clients().start().await.unwrap());
    }
    for node in &nodes {
        soon(node.ready()).await.unwrap();
    }
    (list, nodes)
}

/// The status and the body of the answer.
fn post(address: &str, path: &str, json: &str) -> (u16, String) {
    let answer = request(address, "POST", &format!("/node/v1/app/{path}"), json.as_bytes()).unwrap();
    (answer.status, answer.text())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_writes_and_reads_and_goes_on_when_the_leader_has_gone() {
    let dir = tempfile::tempdir().unwrap();
    let (list, mut nodes) = served(dir.path()).await;
    let client = Client::<Words>::connect(list.iter().map(|(_, address)| address));
    for (word, count) in [("one", 1), ("two", 2)] {
        assert_eq!(soon(client.write(word.to_owned())).await, Ok(count));
    }
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        assert_eq!(soon(client.read(0, consistency)).await, Ok(Some("one".to_owned())));
    }
    let leader = nodes[0].raft().metrics().borrow().current_leader.unwrap();
    end([nodes.remove(leader as usize - 1)]).await;
    assert_eq!(soon(client.write("three".to_owned())).await, Ok(3));
    assert_eq!(soon(client.read(2, Consistency::Linearizable)).await, Ok(Some("three".to_owned())));
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_says_why_it_has_no_answer() {
    let dir = tempfile::tempdir().unwrap();
    let (list, nodes) = served(dir.path()).await;
    let client = |addresses: &[&str]| {
        Client::<Words>::connect(addresses.iter().copied()).within(Duration::from_millis(500))
    };
    let [nobody, other] = [&addresses(2)[0].1, &addresses(2)[1].1].map(String::clone);
    let error = client(&[&nobody]).write("word".to_owned()).await.unwrap_err();
    assert!(
        matches!(&error, WriteError::NotWritten { reason } if reason.contains("cannot be reached")),
        "{error}"
    );
    let error = client(&[]).write("word".to_owned()).await.unwrap_err().to_string();
    assert!(error.contains("no address"), "{error}");
    // It goes on to one that answers.
    assert_eq!(
        soon(client(&[&nobody, &other, &list[0].1]).within(Duration::MAX).write("word".to_owned())).await,
        Ok(1)
    );

    let deaf = node::<Words>(dir.path(), 4).join([&list[0].1]).listen(&other).start().await.unwrap();
    soon(deaf.ready()).await.unwrap();
    let error = soon(client(&[&other]).within(Duration::MAX).read(0, Consistency::Stale)).await.unwrap_err();
    assert!(matches!(&error, ReadError::Refused { reason } if reason.contains("serve_clients()")), "{error}");
    end(nodes.into_iter().chain([deaf])).await;
}

#[tokio::test]
async fn a_write_is_not_repeated_when_too_little_time_is_left_for_the_answer() {
    let refuses_late = |uri: axum::http::Uri| async move {
        let refusal = if uri.path().ends_with("/session") {
            r#"{"code": "no_sessions", "message": "an old cluster"}"#
        } else {
            tokio::time::sleep(Duration::from_secs(3)).await;
            r#"{"code": "not_proposed", "message": "no leader"}"#
        };
        (axum::http::StatusCode::SERVICE_UNAVAILABLE, refusal)
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::<Words>::connect([listener.local_addr().unwrap().to_string()]);
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(refuses_late)).into_future());
    let error = client.within(Duration::from_secs(4)).write("word".to_owned()).await.unwrap_err();
    assert!(matches!(error, WriteError::NotWritten { .. }), "{error}");
}

#[tokio::test]
async fn the_explanation_of_a_node_is_not_hidden_by_nodes_that_are_down() {
    let refusal =
        (axum::http::StatusCode::SERVICE_UNAVAILABLE, r#"{"code": "not_ready", "message": "no quorum"}"#);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // So many that the time is over before the first node is asked again.
    let mut nodes = vec![addresses(1).remove(0).1; 100];
    nodes[0] = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(refusal)).into_future());
    let [writer, reader] = [(); 2].map(|()| Client::<Words>::connect(&nodes).within(Duration::from_secs(3)));
    let (write, read) =
        tokio::join!(writer.write("word".to_owned()), reader.read(0, Consistency::Linearizable));
    for error in [write.unwrap_err().to_string(), read.unwrap_err().to_string()] {
        assert!(error.contains("no quorum"), "{error}");
    }
}

#[tokio::test]
async fn without_a_session_a_write_that_a_proxy_could_not_finish_is_not_sent_again() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let asked = Arc::<AtomicUsize>::default();
    let counted = asked.clone();
    let proxy = axum::Router::new().fallback(move |uri: axum::http::Uri| {
        // A cluster without sessions.
        let answer = if uri.path().ends_with("/session") {
            (axum::http::StatusCode::CONFLICT, r#"{"code":"no_sessions","message":""}"#)
        } else {
            counted.fetch_add(1, Ordering::Relaxed);
            (axum::http::StatusCode::BAD_GATEWAY, "bad gateway")
        };
        async move { answer }
    });
    let server = tokio::spawn(axum::serve(listener, proxy).into_future());
    let client = Client::<Words>::connect([address]).within(Duration::MAX);
    let error = soon(client.write("word".to_owned())).await.unwrap_err();
    assert!(matches!(&error, WriteError::OutcomeUnknown { reason } if reason.contains("502")), "{error}");
    assert_eq!(asked.load(Ordering::Relaxed), 1);
    server.abort();
}

/// Passes connections on to `target`. While the flag is set, no answer comes back. When it is unset, the
/// connections that lacked one break.
async fn line(target: String) -> (String, watch::Sender<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (cut, is_cut) = watch::channel(false);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let node = tokio::net::TcpStream::connect(&target).await.unwrap();
            let mut is_cut = is_cut.clone();
            tokio::spawn(async move {
                let (mut from_client, mut to_client) = client.into_split();
                let (mut from_node, mut to_node) = node.into_split();
                let answers = async {
                    let mut piece = [0; 4096];
                    while let Ok(length @ 1..) = from_node.read(&mut piece).await {
                        if *is_cut.borrow_and_update() {
                            let _ = is_cut.changed().await;
                            return;
                        }
                        to_client.write_all(&piece[..length]).await.unwrap();
                    }
                };
                tokio::select! {
                    () = answers => {}
                    _ = tokio::io::copy(&mut from_client, &mut to_node) => {}
                }
            });
        }
    });
    (address, cut)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_whose_answer_was_lost_is_sent_again_and_takes_effect_once() {
    let dir = tempfile::tempdir().unwrap();
    let list = addresses(1);
    let node = node::<Words>(dir.path(), 1).cluster(list.clone()).serve_clients().start().await.unwrap();
    let mut metrics = node.raft().metrics();
    let sessions = |m: &RaftMetrics<_>| m.membership.membership.version() >= ClusterVersion::SESSIONS;
    soon(metrics.wait_for(sessions)).await.unwrap();

    let (address, cut) = line(list[0].1.clone()).await;
    let client = Client::<Words>::connect([address]);
    assert_eq!(soon(client.write("one".to_owned())).await, Ok(1));
    cut.send_replace(true);
    let writing = tokio::spawn({
        let client = client.clone();
        async move { client.write("two".to_owned()).await }
    });
    soon(async {
        while node.peek(|words| words.0.len()) < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    cut.send_replace(false);
    assert_eq!(soon(writing).await.unwrap(), Ok(2));
    assert_eq!(soon(client.write("three".to_owned())).await, Ok(3));
    assert_eq!(node.peek(|words| words.0.clone()), ["one", "two", "three"]);
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_is_kept_over_a_restart_of_all_nodes_from_their_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let (list, nodes) = served(dir.path()).await;
    let mut session = soon(nodes[0].open_session()).await.unwrap();
    session.sequence = 1;
    let write = |node: &Node<Words>, session, word: &str| {
        let (node, word) = (node.clone(), word.to_owned());
        async move { soon(node.write_in_session(session, word)).await }
    };
    assert_eq!(write(&nodes[1], session, "one").await, Ok(1));
    for node in &nodes {
        node.raft_node().confirm_read(Consistency::Linearizable).await.unwrap();
        node.raft().trigger().snapshot().await.unwrap();
        soon(node.raft().metrics().wait_for(|m| m.snapshot.is_some())).await.unwrap();
    }
    end(nodes).await;

    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(node::<Words>(dir.path(), id).cluster(list.clone()).config(steady).start().await.unwrap());
    }
    assert_eq!(write(&nodes[2], session, "one").await, Ok(1));
    session.sequence = 2;
    assert_eq!(write(&nodes[0], session, "two").await, Ok(2));
    let late = ClientSession { sequence: 1, ..session };
    let error = write(&nodes[1], late, "one").await.unwrap_err();
    assert!(
        matches!(&error, WriteError::SessionOver { reason } if reason.contains("a later write")),
        "{error}"
    );
    let unknown = ClientSession { client_id: 5, sequence: 1 };
    let error = write(&nodes[1], unknown, "three").await.unwrap_err();
    assert!(
        matches!(&error, WriteError::SessionOver { reason } if reason.contains("unknown session")),
        "{error}"
    );
    assert_eq!(nodes[0].read(1, Consistency::Linearizable).await, Ok(Some("two".to_owned())));
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_languages_write_and_read_in_json() {
    let dir = tempfile::tempdir().unwrap();
    let (list, nodes) = served(dir.path()).await;
    let asked = tokio::task::spawn_blocking(move || {
        let address = &list[1].1;
        assert_eq!(post(address, "write", "\"a \\\"word\\\"\""), (200, "1".to_owned()));
        assert_eq!(post(address, "read", "0"), (200, "\"a \\\"word\\\"\"".to_owned()));
        assert_eq!(post(address, "read?consistency=stale", "0").0, 200);
        let answer = post(address, "session", "");
        assert_eq!(answer.0, 200);
        let session = answer.1.split('"').nth(3).unwrap().to_owned();
        for _ in 0..2 {
            let path = format!("write?session={session}&number=1");
            assert_eq!(post(address, &path, "\"once\""), (200, "2".to_owned()));
        }
        let (status, said) = post(address, "write?session=5&number=1", "\"never\"");
        assert!(status == 409 && said.contains("session_over"), "{status} {said}");
        for (path, body, words) in [
            ("write", "5", "the body is no"),
            ("write", "", "the body is no"),
            ("write?session=5", "\"word\"", "from POST session"),
            ("write?session=0&number=1", "\"word\"", "from POST session"),
            ("read?consistency=new", "0", "linearizable, lease or stale"),
            ("read?consistency=lease", "0", "lease reads are off"),
        ] {
            let (status, said) = post(address, path, body);
            assert!(status == 400 && said.contains(words), "{path} {body}: {status} {said}");
        }
    });
    soon(asked).await.unwrap();
    end(nodes).await;
}
