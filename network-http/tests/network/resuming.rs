//! Snapshots whose connection breaks, and what a node does if it gets too many of them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::{
    NetworkError, RaftNetwork, RaftNetworkFactory, SnapshotHeaderOf, SnapshotSource, StorageError,
};
use openraft_engine::{AppendResult, BasicNode, Vote};
use openraft_network_http::{HttpNetwork, HttpOptions, SnapshotLimits, SnapshotTransfers};
use openraft_test_support::wait::{soon, until_checked_every};
use tokio::sync::watch;

use crate::fake::{self, FakeRaft, LONG, T, TestNode, heartbeat, identity, network_from, replica};
use crate::line::Line;
use crate::snapshots::{header, source};

const MIB: u64 = 1024 * 1024;

/// The network from node 1 to `node` over `line`.
fn over(line: &Line, node: &TestNode) -> Arc<dyn RaftNetwork<T>> {
    network_from(identity(1), node.raft.node_id, line.addr, HttpOptions::default())
}

fn limits(change: impl FnOnce(&mut SnapshotLimits)) -> SnapshotLimits {
    let mut limits = SnapshotLimits::default();
    change(&mut limits);
    limits
}

fn received(node: &TestNode) -> Vec<u8> {
    node.raft.snapshot.lock().unwrap().take().expect("a snapshot was received")
}

/// How many parts of snapshots `node` keeps because their connection broke.
fn parts(node: &TestNode) -> usize {
    node.transfers.list().iter().filter(|transfer| transfer.broken).count()
}

/// Waits until so many bytes of snapshots have arrived at `node`.
async fn arrive(node: &TestNode, bytes: u64) {
    until(|| node.transfers.totals().bytes_received >= bytes).await;
}

/// Looks often, because the tests act while a transfer is under way.
async fn until(condition: impl Fn() -> bool) {
    until_checked_every(Duration::from_millis(1), condition).await;
}

/// Waits until `node` keeps so many parts of snapshots.
async fn keeps_parts(node: &TestNode, count: usize) {
    until(|| parts(node) >= count).await;
}

#[tokio::test]
async fn a_snapshot_over_a_line_that_breaks_ten_times_is_sent_little_more_than_once() {
    let node = fake::node(2).await;
    let line = Line::to(node.addr, (0..10).map(|i| 3 * MIB + 70_001 * i)).await;
    let source = source(40 * MIB as usize + 13);
    let content = source.content.clone();
    let reply = soon(over(&line, &node).snapshot(header(), Box::new(source), LONG)).await.unwrap();
    assert_eq!(reply.result, AppendResult::Matched(header().meta.last_log_id));
    assert!(received(&node) == content);
    assert_eq!((node.raft.sinks.load(Ordering::SeqCst), line.breaks_left()), (1, 0));
    // With each break, at most the chunk that was under way is lost.
    assert!(line.carried() < 51 * MIB, "{} bytes were carried", line.carried());
    let totals = node.transfers.totals();
    assert_eq!((totals.received, totals.breaks, totals.bytes_received), (1, 10, content.len() as u64));
}

#[tokio::test]
async fn a_snapshot_arrives_over_a_line_that_always_breaks_before_a_whole_chunk_has_passed() {
    let node = fake::node(2).await;
    let line = Line::to(node.addr, [600_000; 4]).await;
    let source = source(2 * MIB as usize);
    let content = source.content.clone();
    soon(over(&line, &node).snapshot(header(), Box::new(source), LONG)).await.unwrap();
    assert!(received(&node) == content);
    assert_eq!(node.transfers.totals().received, 1);
    assert!(node.transfers.totals().breaks > 0, "no part was kept");
}

/// A content that cannot be read from some offset on, until it is opened.
struct Gate {
    content: Bytes,
    closed_from: u64,
    open: watch::Receiver<bool>,
}

#[async_trait]
impl SnapshotSource for Gate {
    fn len(&self) -> u64 {
        self.content.len() as u64
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        if offset >= self.closed_from {
            let _ = self.open.clone().wait_for(|open| *open).await;
        }
        let offset = offset as usize;
        Ok(self.content.slice(offset..self.content.len().min(offset + max_bytes)))
    }
}

/// Leaves the first part of a snapshot at `node`: its sender ends in the midst of it.
async fn leave_a_part(node: &TestNode, header: SnapshotHeaderOf<T>, content: Bytes) {
    leave_a_part_of(&node.network(), node, header, content).await;
}

async fn leave_a_part_of(
    network: &Arc<dyn RaftNetwork<T>>,
    node: &TestNode,
    header: SnapshotHeaderOf<T>,
    content: Bytes,
) {
    let (_open, open) = watch::channel(false);
    let source = Gate { content, closed_from: 2 * MIB, open };
    let (parts, before) = (parts(node), node.transfers.totals().bytes_received);
    tokio::select! {
        reply = network.snapshot(header, Box::new(source), LONG) => panic!("{reply:?}"),
        () = arrive(node, before + 2 * MIB) => {}
    }
    keeps_parts(node, parts + 1).await;
}

#[tokio::test]
async fn a_leader_that_is_elected_again_continues_with_the_same_snapshot() {
    let node = fake::node(2).await;
    let content = source(5 * MIB as usize).content;
    leave_a_part(&node, header(), content.clone()).await;
    let again = SnapshotHeaderOf::<T> { vote: Vote::new_committed(7, 1), ..header() };
    let whole = source(5 * MIB as usize);
    soon(node.network().snapshot(again, Box::new(whole), LONG)).await.unwrap();
    assert!(received(&node) == content);
    assert_eq!(node.raft.sinks.load(Ordering::SeqCst), 1);
    assert_eq!(node.transfers.totals().bytes_received, 5 * MIB);
}

#[tokio::test]
async fn nothing_of_another_snapshot_is_used() {
    let node = fake::node(2).await;
    leave_a_part(&node, header(), vec![9; 5 * MIB as usize].into()).await;
    let mut newer = header();
    newer.meta.snapshot_id = "newer".to_owned();
    let source = source(5 * MIB as usize);
    let content = source.content.clone();
    soon(node.network().snapshot(newer, Box::new(source), LONG)).await.unwrap();
    assert!(received(&node) == content);
    assert_eq!(node.raft.sinks.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn each_group_has_a_part_of_its_own_until_it_is_removed() {
    let node = fake::node(2).await;
    let other = Arc::new(FakeRaft { node_id: 2, ..FakeRaft::default() });
    assert!(node.cores.add(5, other.clone()));
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default());
    let target = BasicNode::new(node.addr.to_string());
    let of = |group| network.for_group(group).unwrap().network(2, &target);
    let content = source(5 * MIB as usize).content;
    leave_a_part_of(&of(0), &node, header(), content.clone()).await;
    leave_a_part_of(&of(5), &node, header(), vec![9; 5 * MIB as usize].into()).await;
    let groups = || -> Vec<u64> { node.transfers.list().iter().map(|transfer| transfer.group).collect() };
    assert_eq!(groups(), [0, 5]);
    assert!(node.cores.remove(5));
    assert_eq!(groups(), [0]);
    let whole = source(5 * MIB as usize);
    soon(of(0).snapshot(header(), Box::new(whole), LONG)).await.unwrap();
    assert!(received(&node) == content);
    assert_eq!((node.raft.sinks.load(Ordering::SeqCst), other.sinks.load(Ordering::SeqCst)), (1, 1));
}

#[tokio::test]
async fn a_part_that_differs_from_the_senders_snapshot_is_deleted() {
    let node = fake::node(2).await;
    leave_a_part(&node, header(), vec![9; 5 * MIB as usize].into()).await;
    let whole = || Box::new(source(5 * MIB as usize));
    let error = soon(node.network().snapshot(header(), whole(), LONG)).await.unwrap_err();
    assert!(error.to_string().contains("differs from this node's copy"), "{error}");
    soon(node.raft.aborted.notified()).await;
    soon(node.network().snapshot(header(), whole(), LONG)).await.unwrap();
    assert!(received(&node) == source(5 * MIB as usize).content);
}

#[tokio::test]
async fn a_part_is_deleted_if_the_rest_does_not_come_in_time_or_if_it_is_too_large() {
    let soon_over = limits(|limits| limits.resume_within = Duration::from_millis(50));
    let too_large = limits(|limits| limits.max_kept_bytes = MIB);
    for limits in [soon_over, too_large] {
        let node = fake::node_with(2, limits).await;
        let (_open, open) = watch::channel(false);
        let source = Gate { content: vec![9; 5 * MIB as usize].into(), closed_from: 2 * MIB, open };
        let network = node.network();
        tokio::select! {
            reply = network.snapshot(header(), Box::new(source), LONG) => panic!("{reply:?}"),
            () = arrive(&node, 2 * MIB) => {}
        }
        soon(node.raft.aborted.notified()).await;
        assert_eq!((node.transfers.list(), node.transfers.totals().given_up), (vec![], 1));
    }
}

#[tokio::test]
async fn a_snapshot_of_a_deposed_leader_ends_and_its_first_part_stays() {
    let node = fake::node(2).await;
    let (open, opened) = watch::channel(false);
    let source = Gate { content: vec![9; 5 * MIB as usize].into(), closed_from: 2 * MIB, open: opened };
    let network = node.network();
    let transfer = network.snapshot(header(), Box::new(source), LONG);
    let votes = async {
        arrive(&node, 2 * MIB).await;
        node.raft.outvoted.send_replace(2);
        keeps_parts(&node, 1).await;
        open.send_replace(true);
    };
    let (reply, ()) = soon(futures::future::join(transfer, votes)).await;
    let Err(NetworkError::Refused { reason, .. }) = reply else { panic!("{reply:?}") };
    assert!(reason.contains("newer leader"), "{reason}");
}

#[tokio::test]
async fn a_node_that_receives_enough_snapshots_is_offered_another_one_only_when_it_has_a_place() {
    let node = fake::node_with(2, limits(|limits| limits.max_receiving = 1)).await;
    let (open, opened) = watch::channel(false);
    let content = source(5 * MIB as usize).content;
    let first = Gate { content: content.clone(), closed_from: 2 * MIB, open: opened };
    let network = node.network();
    let first = soon(network.offer_snapshot(LONG)).await.unwrap()(header(), Box::new(first));
    let first = tokio::spawn(first);
    // Another node asks.
    let network = network_from(identity(3), 2, node.addr, HttpOptions::default());
    let mut second = network.offer_snapshot(LONG);
    let waits = tokio::time::timeout(Duration::from_millis(300), &mut second);
    assert!(waits.await.is_err(), "a second snapshot was accepted");
    open.send_replace(true);
    soon(first).await.unwrap().unwrap();
    drop(soon(second).await.unwrap());
    assert!(received(&node) == content);
}

#[tokio::test]
async fn a_node_sends_no_more_snapshots_at_once_than_it_may() {
    let (one, two) = (fake::node(2).await, fake::node(3).await);
    let transfers = SnapshotTransfers::new(limits(|limits| limits.max_sending = 1));
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default()).with_transfers(transfers);
    let to = |node: &TestNode| network.network(node.raft.node_id, &BasicNode::new(node.addr.to_string()));
    let first = soon(to(&one).offer_snapshot(LONG)).await.unwrap();
    let mut second = to(&two).offer_snapshot(LONG);
    assert!((&mut second).now_or_never().is_none());
    drop(first);
    drop(soon(second).await.unwrap());
}

#[tokio::test]
async fn a_snapshot_that_was_installed_is_not_sent_again_if_only_its_answer_was_lost() {
    let node = fake::node(2).await;
    let line = Line::to(node.addr, []).await;
    node.raft.hold_installs.send_replace(true);
    let network = over(&line, &node);
    let transfer = network.snapshot(header(), Box::new(source(20 * MIB as usize)), LONG);
    let loses_the_answer = async {
        until(|| node.transfers.totals().received == 1).await;
        line.cut();
        node.raft.hold_installs.send_replace(false);
    };
    // The leader will learn from the follower's log what it has.
    let (reply, ()) = soon(futures::future::join(transfer, loses_the_answer)).await;
    assert!(reply.is_err(), "{reply:?}");
    assert_eq!(node.transfers.totals().bytes_received, 20 * MIB);
}

#[tokio::test]
async fn a_transfer_lasts_as_long_as_the_peer_says_that_it_installs() {
    let node = fake::node(2).await;
    // These connections are only counted.
    let line = Line::to(node.addr, [u64::MAX; 4]).await;
    node.raft.hold_installs.send_replace(true);
    let network = over(&line, &node);
    let mut transfer = network.snapshot(header(), Box::new(source(MIB as usize)), LONG);
    let is_asked_again_and_again = async {
        until(|| node.transfers.totals().received == 1).await;
        line.cut();
        until(|| line.breaks_left() == 0).await;
    };
    tokio::select! {
        reply = &mut transfer => panic!("the leader would purge the entries after the snapshot: {reply:?}"),
        () = is_asked_again_and_again => {}
    }
    node.raft.hold_installs.send_replace(false);
    let error = soon(transfer).await.unwrap_err();
    assert!(error.to_string().contains("has either installed the snapshot"), "{error}");
    assert_eq!(node.transfers.totals().bytes_received, MIB);
}

#[tokio::test]
async fn a_transfer_that_waits_for_its_peer_leaves_its_place_to_others() {
    let (one, two) = (fake::node(2).await, fake::node(3).await);
    // After the first break, node 2 is out of reach.
    let line = Line::to(one.addr, std::iter::once(3 * MIB).chain([0; 1000])).await;
    let transfers = SnapshotTransfers::new(limits(|limits| limits.max_sending = 1));
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default()).with_transfers(transfers);
    let to = |id, addr: std::net::SocketAddr| network.network(id, &BasicNode::new(addr.to_string()));
    let broken = to(2, line.addr);
    let first = broken.snapshot(header(), Box::new(source(5 * MIB as usize)), LONG);
    let second = async {
        keeps_parts(&one, 1).await;
        soon(to(3, two.addr).snapshot(header(), Box::new(source(1)), LONG)).await.unwrap();
    };
    tokio::select! {
        reply = first => panic!("{reply:?}"),
        () = second => {}
    }
}

#[tokio::test]
async fn a_part_stays_if_the_connection_breaks_again_before_the_transfer_continues() {
    let node = fake::node(2).await;
    let content = source(5 * MIB as usize).content;
    let (open, opened) = watch::channel(false);
    let first = Gate { content: content.clone(), closed_from: 2 * MIB, open: opened };
    let network = node.network();
    let first = tokio::spawn(async move { network.snapshot(header(), Box::new(first), LONG).await });
    arrive(&node, 2 * MIB).await;
    node.raft.hold_writes.send_replace(true);
    open.send_replace(true);
    until(|| node.raft.hold_writes.receiver_count() == 1).await;
    first.abort();
    // The second transfer waits for the first one, which is still writing, and breaks meanwhile.
    let network = node.network();
    tokio::select! {
        reply = network.snapshot(header(), Box::new(source(5 * MIB as usize)), LONG) => panic!("{reply:?}"),
        () = until(|| node.raft.outvoted.receiver_count() == 2) => {}
    }
    soon(node.network().heartbeat(heartbeat(1), LONG)).await.unwrap();
    node.raft.hold_writes.send_replace(false);
    until(|| node.raft.outvoted.receiver_count() == 0).await;
    soon(node.network().snapshot(header(), Box::new(source(5 * MIB as usize)), LONG)).await.unwrap();
    assert!(received(&node) == content);
    assert_eq!(node.raft.sinks.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_deposed_leader_does_not_delete_what_the_present_one_has_sent() {
    let node = fake::node(2).await;
    let present = SnapshotHeaderOf::<T> { vote: Vote::new_committed(5, 1), ..header() };
    leave_a_part(&node, present, source(5 * MIB as usize).content).await;
    node.raft.outvoted.send_replace(5);
    let deposed = network_from(identity(3), 2, node.addr, HttpOptions::default());
    let header = SnapshotHeaderOf::<T> { from: replica(3), ..header() };
    let reply = soon(deposed.snapshot(header, Box::new(source(1)), LONG)).await;
    assert!(matches!(reply, Err(NetworkError::Refused { .. })), "{reply:?}");
    assert_eq!((parts(&node), node.raft.sinks.load(Ordering::SeqCst)), (1, 1));
}

#[tokio::test]
async fn a_transfer_to_a_group_ends_when_the_group_is_removed_and_leaves_nothing() {
    let node = fake::node(2).await;
    let core = Arc::new(FakeRaft { node_id: 2, ..FakeRaft::default() });
    assert!(node.cores.add(5, core.clone()));
    let network = HttpNetwork::<T>::new(identity(1), HttpOptions::default()).for_group(5).unwrap();
    let network = network.network(2, &BasicNode::new(node.addr.to_string()));
    let (open, opened) = watch::channel(false);
    let source = Gate { content: vec![9; 5 * MIB as usize].into(), closed_from: 2 * MIB, open: opened };
    let transfer = network.snapshot(header(), Box::new(source), LONG);
    let removes = async {
        arrive(&node, 2 * MIB).await;
        assert!(node.cores.remove(5));
        soon(core.aborted.notified()).await;
        open.send_replace(true);
    };
    let (reply, ()) = soon(futures::future::join(transfer, removes)).await;
    assert!(matches!(reply, Err(NetworkError::Refused { .. })), "{reply:?}");
    assert_eq!(node.transfers.list(), []);
}
