//! The token between nodes: when it is required, how it changes, and what a node without it is told.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, poll_fn};
use futures::{FutureExt, TryStreamExt};
use openraft_adapters::{Env, Spawn, TaskHandle};
use openraft_network_http::WIRE_VERSION;
use openraft_node::api::REQUIRES_TOKEN;
use openraft_node::{Backup, Consistency, Fatal, Node, Survivor, Token, WriteError};
use openraft_test_support::http::asynchronous::request_with;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::{soon, until};
use tempfile::TempDir;

use super::nodes::{Builder, Words, end, lead, node, refusal, why_not_written};
use super::table::{explained, says};

const OLD: &str = "the-first-token-of-this-cluster";
const NEW: &str = "the-second-token-of-this-cluster";

const NO_TOKEN: &str = "the cluster requires a token, and this node has none";
const YOU_HAVE_NONE: &str = "it requires a token, and you have none";
const NOT_ACCEPTED: &str = "it does not accept your token: give all nodes the same";
const IT_HAS_NONE: &str = "it has no token: start it with the token of the cluster";
const ANOTHER: &str =
    "it sends a different token: the first line of the token file must be the same on all nodes";

fn word() -> String {
    "word".to_owned()
}

/// The directories of some nodes, and the list of those that form the cluster.
struct Directories {
    dir: TempDir,
    list: Vec<(u64, String)>,
}

impl Directories {
    fn new(founders: u64) -> Self {
        Self { dir: tempfile::tempdir().unwrap(), list: addresses(founders) }
    }

    /// Writes the file of node `id`.
    fn file(&self, id: u64, lines: &[&str]) -> PathBuf {
        let (file, new) = (self.dir.path().join(format!("token-{id}")), self.dir.path().join("new"));
        std::fs::write(&new, lines.join("\n")).unwrap();
        std::fs::rename(new, &file).unwrap();
        file
    }

    /// Node `id`, which forms the cluster if it is listed, and joins otherwise.
    fn builder(&self, id: u64, token: Option<&str>) -> Builder<Words> {
        let builder = node(self.dir.path(), id).config(|config| config.write_timeout_ms = 4_000);
        let builder = match self.list.iter().any(|(listed, _)| *listed == id) {
            true => builder.cluster(self.list.clone()),
            false => builder.join([self.list[0].1.clone()]).listen(addresses(1).remove(0).1),
        };
        match token {
            Some(token) => builder.token(Token::open(self.file(id, &[token])).unwrap()),
            None => builder,
        }
    }

    async fn start(&self, id: u64, token: Option<&str>) -> Node<Words> {
        soon(self.builder(id, token).start()).await.unwrap()
    }

    /// Two nodes with a leader, which is the first.
    async fn two(&self, tokens: [Option<&str>; 2]) -> [Node<Words>; 2] {
        let nodes = [self.start(1, tokens[0]).await, self.start(2, tokens[1]).await];
        lead(&nodes[0], &nodes[1]).await;
        write(&nodes[0]).await;
        // From here on the version is raised.
        until(|| nodes.iter().all(|node| node.status().cluster_version > Some(4))).await;
        nodes
    }
}

/// Tokio's tasks, of which the one with this name makes no progress while `holds`.
struct Holding {
    name: &'static str,
    holds: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl Spawn for Holding {
    fn spawn(&self, name: &'static str, mut task: BoxFuture<'static, ()>) -> TaskHandle {
        let (holds, is_meant) = (self.holds.clone(), name == self.name);
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        let task = poll_fn(move |cx| {
            if is_meant && holds() {
                while ticks.poll_tick(cx).is_ready() {}
                return Poll::Pending;
            }
            task.poll_unpin(cx)
        });
        Env::tokio().spawn(name, task)
    }
}

fn holding(name: &'static str, holds: impl Fn() -> bool + Send + Sync + 'static) -> Env {
    Env { clock: Env::tokio().clock, spawner: Arc::new(Holding { name, holds: Arc::new(holds) }) }
}

/// Repeats an order that a busy machine has kept from being done in time.
async fn decided<T>(order: impl AsyncFn() -> Result<T, WriteError>) -> Result<T, WriteError> {
    soon(async {
        loop {
            match order().await {
                Err(WriteError::NotWritten { .. } | WriteError::OutcomeUnknown { .. }) => {}
                Err(error) if error.to_string().contains("did not respond within") => {}
                answer => return answer,
            }
        }
    })
    .await
}

async fn write(node: &Node<Words>) {
    decided(async || node.write(word()).await).await.unwrap();
}

async fn require(node: &Node<Words>, required: bool) -> Result<(), WriteError> {
    decided(async || node.raft_node().set_token_required(required).await).await
}

async fn purge(node: &Node<Words>) {
    drop(soon(node.raft_node().backup(Consistency::Linearizable)).await.unwrap());
    soon(async { while !node.raft().trigger().purge().await.unwrap() {} }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_forms_with_a_token_admits_only_nodes_that_have_it() {
    let site = Directories::new(1);
    let first = site.start(1, Some(OLD)).await;
    for (token, pattern) in [(None, YOU_HAVE_NONE), (Some(NEW), NOT_ACCEPTED)] {
        write(&first).await;
        let joiner = site.start(2, token).await;
        says(&soon(joiner.ready()).await.unwrap_err().to_string(), pattern);
        assert_eq!((first.status().members.len(), joiner.peek(|words| words.0.len())), (1, 0));
        end([joiner]).await;
    }

    // This one gets the setting with a snapshot, and a group works between the two.
    until(|| first.raft().requires_token()).await;
    purge(&first).await;
    let second = site.start(2, Some(OLD)).await;
    until(|| second.raft_node().requires_token()).await;
    assert!(second.status().snapshot_index.is_some());
    soon(first.groups().lead(7)).await.unwrap();
    let seven = soon(second.groups().join(7, [first.address()])).await.unwrap();
    decided(async || seven.write(word()).await).await.unwrap();
    end([second, first]).await;
    for id in [1, 2] {
        refusal(site.builder(id, None), NO_TOKEN).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cluster_forms_while_a_node_lacks_the_token_and_a_member_with_another_takes_no_part() {
    let site = Directories::new(2);
    let (first, second) = (site.start(1, Some(OLD)).await, site.start(2, None).await);
    tokio::join!(why_not_written(&first, word, IT_HAS_NONE), why_not_written(&second, word, YOU_HAVE_NONE));
    end([first, second]).await;

    let [first, second] = site.two([Some(OLD); 2]).await;
    until(|| second.raft().requires_token()).await;
    end([second]).await;
    let second = site.start(2, Some(NEW)).await;
    assert!(second.raft_node().requires_token(), "from its start on");
    why_not_written(&second, word, NOT_ACCEPTED).await;
    end([second, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_token_is_required_once_all_have_shown_it_and_that_can_be_taken_back() {
    let site = Directories::new(2);
    end(site.two([None; 2]).await).await;
    for (tokens, pattern) in [
        ([None, Some(OLD)], IT_HAS_NONE),
        ([Some(OLD), None], IT_HAS_NONE),
        ([Some(OLD), Some(NEW)], ANOTHER),
    ] {
        let nodes = site.two(tokens).await;
        let refused = require(&nodes[0], true).await.unwrap_err().to_string();
        explained(&refused, "not every member has presented the token: …");
        says(&refused, pattern);
        if pattern == ANOTHER {
            explained(&refused, ANOTHER);
        }
        assert!(nodes.iter().all(|node| !node.raft_node().requires_token()));
        end(nodes).await;
    }

    let nodes = site.two([Some(OLD); 2]).await;
    for required in [true, false] {
        require(&nodes[1], required).await.unwrap();
        until(|| nodes.iter().all(|node| node.raft_node().requires_token() == required)).await;
    }
    end(nodes).await;

    // No write has followed, so the stores do not know that it is taken back. A new node receives the entry
    // that once required the token.
    let [first, second] = site.two([None; 2]).await;
    let third = site.start(3, None).await;
    soon(third.ready()).await.unwrap();
    write(&third).await;
    end([third, second, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_lost_its_token_before_the_entry_reaches_it_stops() {
    let site = Directories::new(2);
    end(site.two([None; 2]).await).await;
    let [first, second] = site.two([Some(OLD), None]).await;
    // As if the second had been restarted just after it had shown the token. It may stop before it answers.
    let ordered = async {
        loop {
            let _ = first.raft().set_token_required(true, Vec::new()).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        biased;
        stopped = soon(second.stopped()) => assert_eq!(stopped, Fatal::NoToken),
        () = ordered => {}
    }
    assert!(std::net::TcpStream::connect(second.address()).is_err());
    end([first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_changes_in_three_steps_without_a_restart() {
    let site = Directories::new(2);
    let tokens = [1, 2].map(|id| Token::open(site.file(id, &[OLD])).unwrap());
    let start =
        async |id: u64| site.builder(id, None).token(tokens[id as usize - 1].clone()).start().await.unwrap();
    let nodes = [start(1).await, start(2).await];
    for lines in [&[OLD, NEW][..], &[NEW, OLD], &[NEW]] {
        for (id, token) in (1..).zip(&tokens) {
            write(&nodes[0]).await;
            site.file(id, lines);
            token.reload();
            write(&nodes[1]).await;
        }
    }
    let joiner = site.start(3, Some(OLD)).await;
    explained(&soon(joiner.ready()).await.unwrap_err().to_string(), NOT_ACCEPTED);
    end([joiner].into_iter().chain(nodes)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_and_a_recovered_cluster_require_a_token_which_may_be_a_new_one() {
    async fn check(site: &Directories) {
        refusal(site.builder(1, None), NO_TOKEN).await;
        let node = site.start(1, Some(NEW)).await;
        assert!(node.raft_node().requires_token());
        write(&node).await;
        assert!(node.raft_node().requires_token());
        end([node]).await;
    }
    let data = |dir: &Path| dir.join("node-1");

    let (site, elsewhere) = (Directories::new(2), Directories::new(1));
    let [node, lost] = site.two([Some(OLD); 2]).await;
    until(|| node.raft().requires_token()).await;
    let (pieces, file) =
        (soon(node.raft_node().backup(Consistency::Linearizable)).await, site.dir.path().join("backup"));
    std::fs::write(&file, pieces.unwrap().try_collect::<Vec<_>>().await.unwrap().concat()).unwrap();
    end([node, lost]).await;

    let backup = Backup::open(file).await.unwrap();
    backup.restore(data(elsewhere.dir.path()), 1, &elsewhere.list[0].1, None).await.unwrap();
    check(&elsewhere).await;

    let survivor = Survivor::open(data(site.dir.path())).await.unwrap();
    survivor.prepare(None, Vec::new()).await.unwrap().carry_out().await.unwrap();
    check(&site).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_that_cuts_off_the_entry_which_requires_the_token_still_requires_it() {
    const MARK: &str = "a-word-that-will-be-damaged";
    let site = Directories::new(2);
    let [node, lost] = site.two([Some(OLD); 2]).await;
    require(&node, false).await.unwrap();
    // The other node may lead, and the task that has formed the cluster may not have seen its first raise yet.
    until(|| !node.status().details.contains_key(REQUIRES_TOKEN)).await;
    // The stamp of a sector may split one of the two.
    decided(async || node.write(MARK.repeat(2)).await).await.unwrap();
    require(&node, true).await.unwrap();
    write(&node).await;
    end([node, lost]).await;
    let data = site.dir.path().join("node-1");
    let segment = data.join("log/00000001.segment");
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(MARK.len()).position(|found| found == MARK.as_bytes()).unwrap();
    bytes[at] ^= 1;
    std::fs::write(&segment, bytes).unwrap();

    let recovery = Survivor::open(data).await.unwrap().prepare(None, Vec::new()).await.unwrap();
    assert!(recovery.changes.concat().contains("truncated"), "{:?}", recovery.changes);
    recovery.carry_out().await.unwrap();
    refusal(site.builder(1, None), NO_TOKEN).await;
    let node = site.start(1, Some(OLD)).await;
    write(&node).await;
    assert_eq!(node.status().details[REQUIRES_TOKEN], true);
    assert_eq!(node.history_cuts().len(), 1, "its indexes go on as after any recovery");
    end([node]).await;
}

#[tokio::test]
async fn a_node_does_not_start_with_the_token_of_a_client() {
    let row = "a node sends the first token in its token file to its peers, but that token has the role …";
    refusal(Directories::new(1).builder(1, Some(&format!("{OLD} client"))), row).await;
}

/// Whether `node` refuses an empty request to `path` for its token. Otherwise it must find fault with the
/// content.
async fn refuses(node: &Node<Words>, path: &str, token: Option<&str>) -> bool {
    let version = format!("x-raft-wire-version: {WIRE_VERSION}");
    let token = token.map(|token| format!("authorization: Bearer {token}"));
    let headers: Vec<&str> = [version.as_str()].into_iter().chain(token.as_deref()).collect();
    let answer = request_with(node.address(), "POST", path, &headers, b"").await;
    assert!([400, 403].contains(&answer.status), "{answer:?}");
    answer.status == 403
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_token_tells_a_page_under_a_strangers_name_why_it_refuses() {
    let dir = tempfile::tempdir().unwrap();
    let (_, nodes) = super::nodes::cluster::<Words>(dir.path(), 1).await;
    let headers = ["origin: http://desk.example", "sec-fetch-site: same-origin"];
    let answer = request_with(nodes[0].address(), "POST", "/node/v1/snapshot", &headers, b"").await;
    explained(&answer.text(), "a browser sent this request in plain text to …");
    end(nodes).await;
}

/// Removes `node` and ends both. Its store then has only a snapshot, whose membership does not name it.
async fn remove(node: Node<Words>, id: u64, leader: Node<Words>) {
    decided(async || leader.remove_member(id).await).await.unwrap();
    let metrics = node.raft().metrics();
    until(|| {
        let m = metrics.borrow();
        m.removed && m.applied >= m.membership.log_id
    })
    .await;
    let removal = metrics.borrow().membership.log_id;
    soon(async {
        while metrics.borrow().purged < removal {
            node.raft().trigger().snapshot().await.unwrap();
            node.raft().trigger().purge().await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    end([node, leader]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_demands_the_token_also_when_its_snapshot_covers_the_removal() {
    let site = Directories::new(2);
    let [first, second] = site.two([Some(OLD); 2]).await;
    remove(second, 2, first).await;
    let second = site.start(2, Some(OLD)).await;
    assert!(refuses(&second, "/raft/repair", None).await && second.raft_node().requires_token());
    end([second]).await;
    refusal(site.builder(2, None), NO_TOKEN).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_may_be_joining_lets_a_leader_in_and_hands_out_nothing_without_the_token() {
    let site = Directories::new(1);
    let first = site.start(1, Some(OLD)).await;
    until(|| first.raft().requires_token()).await;
    let second = site.start(2, Some(OLD)).await;
    until(|| first.status().members.iter().filter(|member| member.voter).count() == 2).await;
    write(&second).await;
    remove(second, 2, first).await;
    refusal(site.builder(2, None), NO_TOKEN).await;
    // This leaves the store as a snapshot from before the admission does.
    std::fs::remove_file(site.dir.path().join("node-2/removed")).unwrap();
    for token in [Some(OLD), None] {
        let second = site.start(2, token).await;
        assert!(!second.raft_node().requires_token(), "the setting may have been taken back since");
        for path in ["/raft/repair", "/raft/group"] {
            assert!(refuses(&second, path, None).await, "{path}");
            assert_eq!(refuses(&second, path, Some(OLD)).await, token.is_none(), "{path}");
        }
        end([second]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joins_lets_no_stranger_in_until_a_member_says_that_the_token_is_not_required() {
    let site = Directories::new(1);
    let second = site.start(2, Some(OLD)).await;
    assert!(
        refuses(&second, "/raft/repair", None).await && !refuses(&second, "/raft/repair", Some(OLD)).await
    );
    let first = site.start(1, None).await;
    until(|| second.status().members.iter().filter(|member| member.voter).count() == 2).await;
    assert!(!refuses(&second, "/raft/repair", None).await);
    end([second, first]).await;
}

#[tokio::test]
async fn an_order_to_raise_the_version_does_not_overtake_the_entry_that_requires_the_token() {
    raise_before_the_first_raise(async |node| node.raft_node().raise_version(None).await.is_ok()).await;
    raise_before_the_first_raise(async |node| node.raft().raise_version(None).await.is_ok()).await;
}

async fn raise_before_the_first_raise(raise: impl AsyncFn(&Node<Words>) -> bool) {
    let site = Directories::new(1);
    let (has_formed, released) =
        (Arc::new(OnceLock::<Box<dyn Fn() -> bool + Send + Sync>>::new()), Arc::new(AtomicBool::new(false)));
    // The task that forms the cluster is also the one that raises its version.
    let env = holding("arrival", {
        let (has_formed, released) = (has_formed.clone(), released.clone());
        move || !released.load(Ordering::SeqCst) && has_formed.get().is_none_or(|has_formed| has_formed())
    });
    let builder = site.builder(1, Some(OLD)).env(env).config(|config| config.write_timeout_ms = 500);
    let node = builder.start().await.unwrap();
    let metrics = node.raft().metrics();
    has_formed.get_or_init(|| Box::new(move || metrics.borrow().current_leader.is_some()));
    until(|| node.raft().metrics().borrow().current_leader.is_some()).await;

    let early = raise(&node).await;
    released.store(true, Ordering::SeqCst);
    decided(async || node.raft_node().raise_version(None).await).await.unwrap();
    assert!(node.raft().metrics().borrow().membership.membership.requires_token(), "after {early:?}");
    end([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_token_is_not_admitted_if_that_is_required_while_its_address_is_checked() {
    let site = Directories::new(1);
    let (has_asked, answers) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let noted = has_asked.clone();
    let first = site.builder(1, Some(OLD)).admit_if(move |_, _, _| {
        noted.store(true, Ordering::SeqCst);
        Ok(())
    });
    let first = first.start().await.unwrap();
    until(|| first.raft().requires_token()).await;
    require(&first, false).await.unwrap();
    until(|| !first.raft_node().requires_token()).await;
    soon(async { while refuses(&first, "/raft/repair", None).await {} }).await;

    let env = holding("server", {
        let answers = answers.clone();
        move || !answers.load(Ordering::SeqCst)
    });
    let joiner = site.builder(2, None).env(env).start().await.unwrap();
    until(|| has_asked.load(Ordering::SeqCst)).await;
    require(&first, true).await.unwrap();
    answers.store(true, Ordering::SeqCst);
    let refused = soon(joiner.ready()).await;
    assert_eq!(first.status().members.len(), 1);
    says(&refused.unwrap_err().to_string(), YOU_HAVE_NONE);
    end([joiner, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_needs_the_snapshot_of_another_says_that_its_token_is_refused() {
    let site = Directories::new(2);
    let [first, second] = site.two([Some(OLD); 2]).await;
    purge(&second).await;
    until(|| second.status().purged_index.is_some() && first.raft().requires_token()).await;
    end([second]).await;
    for snapshot in std::fs::read_dir(site.dir.path().join("node-2/snapshots")).unwrap() {
        std::fs::remove_file(snapshot.unwrap().path()).unwrap();
    }
    refusal(site.builder(2, None), YOU_HAVE_NONE).await;
    refusal(site.builder(2, Some(NEW)), NOT_ACCEPTED).await;
    end([site.start(2, Some(OLD)).await, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_that_joins_again_needs_no_token_that_only_an_old_snapshot_requires() {
    let site = Directories::new(2);
    let [first, second] = site.two([Some(OLD); 2]).await;
    decided(async || first.remove_member(2).await).await.unwrap();
    end([second]).await;
    write(&first).await;
    purge(&first).await;
    require(&first, false).await.unwrap();
    end([first]).await;

    let first = site.start(1, None).await;
    let empty = tempfile::tempdir().unwrap();
    let second: Node<Words> = soon(node(empty.path(), 2).cluster(site.list.clone()).start()).await.unwrap();
    until(|| second.status().members.iter().filter(|member| member.voter).count() == 2).await;
    write(&second).await;
    end([second, first]).await;
}
