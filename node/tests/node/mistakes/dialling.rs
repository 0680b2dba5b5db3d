//! A leader that reaches the others, and that they cannot dial.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use openraft_node::{Group, Node, Tls, TlsFiles, Token, WriteError};
use openraft_test_support::certificates::Ca;
use openraft_test_support::wait::{soon, until};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::nodes::{Builder, Words, end};
use super::table::{explained, fits};

/// What becomes of the connections that one node opens to another.
#[derive(Clone, Copy, PartialEq)]
enum Line {
    Open,
    /// Nothing answers on new ones. Earlier ones go on working.
    SwallowsNew,
    /// All are closed.
    Cut,
}

/// Passes connections on to `to`, as far as the line allows.
async fn relay(listener: TcpListener, to: SocketAddr, line: watch::Receiver<Line>) {
    while let Ok((mut from, _)) = listener.accept().await {
        let (mut line, is_open) = (line.clone(), *line.borrow() == Line::Open);
        tokio::spawn(async move {
            let carried = async {
                if !is_open {
                    return tokio::io::copy(&mut from, &mut tokio::io::sink()).await.map(drop);
                }
                let mut to = TcpStream::connect(to).await?;
                from.set_nodelay(true).and(to.set_nodelay(true))?;
                tokio::io::copy_bidirectional(&mut from, &mut to).await.map(drop)
            };
            tokio::select! {
                biased;
                _ = line.wait_for(|line| *line == Line::Cut) => {}
                _ = carried => {}
            }
        });
    }
}

/// The lines between the nodes, by the node that dials and the one that is dialled.
struct Lines(BTreeMap<(u64, u64), watch::Sender<Line>>);

impl Lines {
    fn set(&self, pairs: &[(u64, u64)], line: Line) {
        for pair in pairs {
            self.0[pair].send_replace(line);
        }
    }
}

/// Repeats `attempt` until a leader has carried it out.
async fn succeeded<T, F: Future<Output = Result<T, WriteError>>>(attempt: impl Fn() -> F) -> T {
    let repeated = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(WriteError::NotWritten { .. } | WriteError::OutcomeUnknown { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    };
    soon(repeated).await
}

const TO_FIRST: &[(u64, u64)] = &[(2, 1), (3, 1)];
const BETWEEN_OTHERS: &[(u64, u64)] = &[(2, 3), (3, 2)];

fn host(id: u64) -> String {
    format!("node-{id}.invalid")
}

/// Three nodes. The first one leads, and has the highest priority.
async fn three(
    dir: &Path,
    with: impl Fn(u64, Builder<Words>) -> Builder<Words>,
) -> (Vec<Node<Words>>, Lines) {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let listeners = [bind().await, bind().await, bind().await];
    let ports = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let list: Vec<(u64, String)> = (1..=3).map(|id| (id, format!("{}:7000", host(id)))).collect();
    let (mut nodes, mut lines) = (Vec::new(), BTreeMap::new());
    for (id, listener) in (1..).zip(listeners) {
        let mut table = BTreeMap::new();
        for ((to, address), port) in list.iter().zip(ports) {
            let (entrance, line) = (bind().await, watch::Sender::new(Line::Open));
            table.insert(address.clone(), entrance.local_addr().unwrap());
            tokio::spawn(relay(entrance, port, line.subscribe()));
            lines.insert((id, *to), line);
        }
        let node = Node::<Words>::builder(id, dir.join(id.to_string())).config(|config| {
            // A busy machine causes no election.
            (config.election_timeout_min_ms, config.election_timeout_max_ms) = (2_000, 2_500);
            (config.election_priority, config.write_timeout_ms) = (if id == 1 { 3 } else { 0 }, 60_000);
        });
        let node = node.cluster(list.clone()).listener(listener).resolver(table);
        nodes.push(with(id, node).start().await.unwrap());
    }
    soon(nodes[0].write("first".to_owned())).await.unwrap();
    soon(nodes[0].transfer_leader(Some(1))).await.unwrap();
    until(|| nodes.iter().all(|node| node.status().leader == Some(1))).await;
    (nodes, Lines(lines))
}

/// Waits until the status of `node` has this `row` of the table, with this `ending`.
async fn says(node: &Node<Words>, row: &str, ending: &str) {
    let said = std::cell::RefCell::new(None);
    let is_it = |words: &String| fits(words, row) && words.ends_with(ending);
    until(|| {
        said.replace(node.status().waiting_for.into_iter().find(is_it));
        said.borrow().is_some()
    })
    .await;
    explained(&said.take().unwrap(), row);
}

fn shows(node: &Node<Words>, line: &str) -> bool {
    node.raft_node().prometheus().lines().any(|found| found == line)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_nobody_can_dial_stays_while_no_node_is_better_and_then_hands_over() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, lines) = three(dir.path(), |_, node| node).await;
    lines.set(&[TO_FIRST, BETWEEN_OTHERS].concat(), Line::Cut);
    let row = "… cannot connect to this node. It is still the leader, because …";
    says(&nodes[0], row, "can connect to another voter either").await;
    for follower in &nodes[1..] {
        says(follower, "cannot connect to the leader, node …: …", "").await;
        assert!(
            follower.raft_node().check_ready().await.unwrap_err().contains("cannot connect to the leader")
        );
        assert!(shows(follower, "raft_leaders_undialled 1") && shows(follower, "raft_serves 0"));
    }
    let faults = nodes[0].raft_node().groups_health(Duration::from_secs(60)).await.faults();
    assert!(
        faults.iter().any(|fault| fault.starts_with("node 3 reports: cannot connect to the leader, node 1")),
        "{faults:?}"
    );
    assert_eq!(nodes[0].write("through the leader".to_owned()).await, Ok(2));

    lines.set(BETWEEN_OTHERS, Line::Open);
    let is_served = |node: &Node<Words>| node.status().leader != Some(1) && shows(node, "raft_serves 1");
    until(|| nodes[1..].iter().all(|node| is_served(node) && shows(node, "raft_leaders_undialled 0"))).await;
    assert_eq!(nodes[1].write("through a follower".to_owned()).await, Ok(3));
    assert_eq!(nodes[2].write("through the other".to_owned()).await, Ok(4));
    until(|| nodes[0].status().role != "leader").await;
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_groups_are_handed_over_too_and_come_back_only_when_the_node_can_be_dialled() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), Ca::new());
    let token = dir.path().join("token");
    std::fs::write(&token, "0123456789abcdef0123456789abcdef").unwrap();
    let (nodes, lines) = three(dir.path(), |id, node| {
        let files = ca.sign(&id.to_string(), &[&host(id)]);
        let tls = Tls::open(TlsFiles { cert: files.cert, key: files.key, ca: files.ca }).unwrap();
        node.tls(tls).token(Token::open(&token).unwrap())
    })
    .await;
    // Node 1 is the preferred leader of both. These are the replicas of node 2.
    let (mut groups, mut of_first) = (Vec::<Group<Words>>::new(), Vec::new());
    for number in [3, 6] {
        let led = nodes[0].groups().lead(number).await.unwrap();
        groups.push(soon(nodes[1].groups().join(number, [nodes[0].address()])).await.unwrap());
        soon(nodes[2].groups().join(number, [nodes[0].address()])).await.unwrap();
        until(|| led.status().members.iter().filter(|member| member.voter).count() == 3).await;
        of_first.push(led);
    }
    // The watch of idle groups notices nothing, because it opens its connections before this.
    tokio::time::sleep(Duration::from_secs(2)).await;
    lines.set(TO_FIRST, Line::SwallowsNew);

    let has_moved = |leader: Option<u64>| leader.is_some_and(|leader| leader != 1);
    until(|| has_moved(nodes[1].status().leader) && groups.iter().all(|it| has_moved(it.status().leader)))
        .await;
    for (group, of_first) in groups.iter().zip(&of_first) {
        // On a busy machine, an election may leave the outcome of a write unknown. In a session, it can be repeated.
        let written = async {
            let mut session = succeeded(|| group.open_session()).await;
            session.sequence += 1;
            succeeded(|| group.write_in_session(session, "word".to_owned())).await
        };
        // Node 1 may win that election, and by itself it hands a group over only once in a minute.
        let handed_over_again = async {
            loop {
                if of_first.status().leader == Some(1) {
                    drop(of_first.raft().transfer_leader(Some(2)).await);
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::select! {
            words = written => assert_eq!(words, 1),
            () = handed_over_again => {}
        }
    }
    let spread = async |node: &Node<Words>| node.raft_node().groups().unwrap().spread_leaders().await;
    for node in &nodes[1..] {
        assert!(node.raft_node().undialled_nodes().contains(&1));
        assert_eq!(spread(node).await, 0);
    }

    lines.set(TO_FIRST, Line::Open);
    let given_back = async {
        while groups.iter().any(|group| group.status().leader != Some(1)) {
            tokio::join!(
                spread(&nodes[1]),
                spread(&nodes[2]),
                tokio::time::sleep(Duration::from_millis(100))
            );
        }
    };
    soon(given_back).await;
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_chooses_its_successor_passes_over_the_node_that_another_cannot_dial() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, lines) = three(dir.path(), |_, node| node).await;
    let group = nodes[0].groups().lead(1).await.unwrap();
    for node in &nodes[1..] {
        soon(node.groups().join(1, [nodes[0].address()])).await.unwrap();
    }
    until(|| group.status().members.iter().filter(|member| member.voter).count() == 3).await;
    // Node 3 leads for a while, because only leaders are dialled.
    soon(nodes[0].transfer_leader(Some(3))).await.unwrap();
    lines.set(&[(2, 3)], Line::Cut);
    until(|| nodes[0].raft_node().undialled_nodes().contains(&3)).await;
    soon(nodes[0].transfer_leader(Some(1))).await.unwrap();

    for raft in [group.raft(), nodes[0].raft()] {
        // Of equal voters, the one with the highest id would be chosen.
        until(|| {
            let metrics = raft.metrics().borrow().clone();
            metrics.followers.values().filter(|it| it.reachable && it.matched == metrics.last_log).count()
                == 2
        })
        .await;
        soon(raft.transfer_leader(None)).await.unwrap();
        let next = || raft.metrics().borrow().current_leader.filter(|id| *id != 1);
        until(|| next().is_some()).await;
        assert_eq!(next(), Some(2));
    }
    end(nodes).await;
}
