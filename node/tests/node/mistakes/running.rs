//! Failures of running nodes: lost peers, unacceptable commands, and failing applications.

use std::io::{Read, Write};
use std::net::TcpStream;

use openraft_node::{Consistency, Node, WriteError};
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::soon;

use super::nodes::{Words, cluster, end, node, steady, why_not_written};
use super::table::explained;
use super::upgrading::{Loose, LooseCommand, Vague};

fn word() -> String {
    "word".to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_that_went_are_named_with_their_addresses() {
    let dir = tempfile::tempdir().unwrap();
    // With short timeouts, because it waits for calls to fail.
    let (list, mut nodes) = (addresses(3), Vec::new());
    for id in 1..=3 {
        nodes.push(node::<Words>(dir.path(), id).cluster(list.clone()).start().await.unwrap());
    }
    soon(async { while nodes[0].write(word()).await.is_err() {} }).await;
    end(nodes.drain(1..)).await;
    let row = "no leader is known; … must be running on their original directories and able to reach each other; … nothing is listening at …. Start those nodes";
    let said = async {
        loop {
            let words = why_not_written(&nodes[0], word, row).await;
            if list[1..].iter().all(|(id, address)| words.contains(&format!("node {id} at {address}"))) {
                break;
            }
        }
    };
    soon(said).await;
    let read = nodes[0].read(0, Consistency::Linearizable).await.unwrap_err().to_string();
    assert!(read.contains("nothing is listening at"), "{read}");
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_removal_of_a_live_node_while_another_is_dead_is_refused_and_the_dead_one_can_go() {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut nodes) = cluster::<Words>(dir.path(), 3).await;
    end(nodes.pop()).await;
    soon(nodes[0].write(word())).await.unwrap();
    let refused = soon(nodes[0].remove_member(2)).await.unwrap_err().to_string();
    let row =
        "voters … are not responding, and after this change the cluster would have no quorum without them";
    explained(&refused, row);
    soon(nodes[0].remove_member(3)).await.unwrap();
    soon(nodes[0].write(word())).await.unwrap();
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_beyond_the_limit_is_refused_at_once_on_every_node() {
    let dir = tempfile::tempdir().unwrap();
    let (_, nodes) = cluster::<Words>(dir.path(), 2).await;
    let limit = usize::try_from(openraft_node::Config::default().max_proposal_bytes).unwrap();
    for node in &nodes {
        let Err(error @ WriteError::Refused { .. }) = soon(node.write("x".repeat(limit + 1))).await else {
            panic!("it was not refused")
        };
        explained(
            &error.to_string(),
            "the proposal is … bytes, but the limit is …: split it, or raise max_proposal_bytes",
        );
    }
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_apply_that_panics_stops_the_node_and_names_the_command() {
    let (command, cause) = ("abracadabra", "no state machine survives");
    let dir = tempfile::tempdir().unwrap();
    let list = addresses(1);
    let first = node::<Words>(dir.path(), 1).cluster(list.clone()).config(steady).start().await.unwrap();
    soon(first.write(command.to_owned())).await.unwrap_err();
    let why = soon(first.stopped()).await.to_string();
    explained(
        &why,
        "App::apply panicked at entry …, on the command …: … deploy a build whose apply handles this command",
    );
    assert!(why.contains(command) && why.contains(cause), "{why}");
    assert!(first.shutdown().await.is_err());
    let again = node::<Words>(dir.path(), 1).cluster(list).start().await.unwrap();
    let why = soon(again.stopped()).await.to_string();
    assert!(why.contains(command) && why.contains(cause), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_that_panics_is_felt_by_its_caller_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (_, nodes) = cluster::<Words>(dir.path(), 1).await;
    let node = nodes[0].clone();
    let asked = tokio::spawn(async move { node.read(usize::MAX, Consistency::Stale).await });
    assert!(asked.await.unwrap_err().is_panic());
    assert_eq!(nodes[0].write(word()).await.unwrap(), 1);
    assert_eq!(nodes[0].read(0, Consistency::Linearizable).await.unwrap().as_deref(), Some("word"));
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_type_that_postcard_cannot_read_back_is_told_so() {
    let dir = tempfile::tempdir().unwrap();
    let (_, nodes) = cluster::<Loose>(dir.path(), 2).await;
    for node in &nodes {
        let row = "a value of type … cannot be decoded from its own encoding (…). Values are sent and stored with postcard";
        let words = why_not_written(node, || LooseCommand::Vague(Vague::Add(1)), row).await;
        explained(&words, row);
        assert!(words.contains("LooseCommand") && words.contains("#[serde(untagged)]"), "{words}");
    }
    end(nodes).await;
}

/// Has a node close a connection first, which leaves its end of it in TIME_WAIT.
fn leave_a_closed_connection(address: &str) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /nothing HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n").unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_restarted_at_once_gets_its_address_again() {
    let dir = tempfile::tempdir().unwrap();
    let list = addresses(1);
    for _ in 0..3 {
        let node: Node<Words> = node(dir.path(), 1).cluster(list.clone()).start().await.unwrap();
        let address = node.address().to_owned();
        tokio::task::spawn_blocking(move || leave_a_closed_connection(&address)).await.unwrap();
        end([node]).await;
    }
}
