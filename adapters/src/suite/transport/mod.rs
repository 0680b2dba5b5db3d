//! The conformance suite for transports. It checks the required methods of [`RaftNetwork`],
//! [`FormationNetwork`] and [`JoinNetwork`] and the stream of appends, together with the server that receives
//! them.
//!
//! Write a [`TransportHarness`] for your transport and call [`test_all`] in a test. If the transport breaks a
//! rule, it panics and names the rule. The suite does not break connections, and does not check
//! authentication or the other optional methods.

mod peer;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_engine::{
    AppendHeader, ClusterId, HeartbeatRequest, LogId, Membership, ReadIndexRequest, Replica, SnapshotHeader,
    SnapshotMeta, StoreId, StoredMembership, TimeoutNowRequest, Vote, VoteRequest,
};

use self::peer::Behavior;
pub use self::peer::Peer;
use crate::{
    AppendEntriesRequest, ClientSession, Entry, EntryPayload, EntryRange, Env, FormRequest, FormationNetwork,
    Identity, JoinNetwork, JoinRequest, LogIdOf, NetworkError, RaftNetwork, RaftNetworkFactory,
    RaftTypeConfig, ReplicaOf, SnapshotHeaderOf, SnapshotSource, StorageError, UNKNOWN_LENGTH, VoteOf,
};

/// A step that takes this long counts as stuck.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit of calls that must succeed.
const WITHIN: Duration = Duration::from_secs(600);
const CLUSTER: ClusterId = ClusterId(u128::MAX - 1);
const SNAPSHOT_BYTES: usize = (3 << 20) + 7;
const SUCCEEDS: &str = "a call to a healthy peer must succeed";

/// Connects two ends of a transport, and makes values of the application's types.
#[async_trait]
pub trait TransportHarness<C: RaftTypeConfig>: Send {
    /// The sending side.
    type Network: RaftNetworkFactory<C> + FormationNetwork<C> + JoinNetwork<C>;

    /// Starts a new server for the node `receiver`, which passes all messages to `peer`. Returns a network
    /// for the node `sender`, and the server's address. The suite no longer uses the previous pair.
    async fn connect(
        &mut self,
        sender: Identity<C::NodeId>,
        receiver: Identity<C::NodeId>,
        peer: Arc<Peer<C>>,
    ) -> (Self::Network, C::Node);

    /// Returns a different node id for each `n`.
    fn node_id(&self, n: u64) -> C::NodeId;

    /// Returns a proposal of about `bytes` bytes, which differs for each `n`.
    fn data(&self, n: u64, bytes: usize) -> C::D;
}

/// Runs all checks. They need a tokio runtime.
///
/// # Panics
/// If the transport breaks a rule.
pub async fn test_all<C: RaftTypeConfig, H: TransportHarness<C>>(harness: &mut H) {
    Link::new(harness).await.messages_and_replies_arrive_unchanged().await;
    Link::new(harness).await.a_stream_keeps_its_order_and_its_entries().await;
    Link::new(harness).await.only_whole_snapshots_are_installed().await;
    Link::new(harness).await.small_calls_overtake_large_ones().await;
    Link::new(harness).await.a_call_without_a_reply_fails().await;
}

#[track_caller]
fn broken(rule: &str, seen: &dyn Debug) -> ! {
    panic!("the transport breaks a rule: {rule}; seen: {seen:?}")
}

async fn with_timeout<T>(rule: &str, work: impl Future<Output = T>) -> T {
    Env::tokio()
        .timeout(STEP_TIMEOUT, work)
        .await
        .unwrap_or_else(|_| broken(rule, &format_args!("nothing for {STEP_TIMEOUT:?}")))
}

fn replica<NID>(node_id: NID, n: u64) -> Replica<NID> {
    Replica { node_id, store_id: StoreId(u128::from(n) << 100 | 5) }
}

fn identity<NID>(replica: Replica<NID>) -> Identity<NID> {
    Identity { replica, cluster_name: "suite".to_owned(), cluster_id: Some(CLUSTER) }
}

struct Link<'h, C: RaftTypeConfig, H: TransportHarness<C>> {
    harness: &'h H,
    factory: H::Network,
    network: Arc<dyn RaftNetwork<C>>,
    address: C::Node,
    peer: Arc<Peer<C>>,
    from: ReplicaOf<C>,
    to: ReplicaOf<C>,
}

impl<'h, C: RaftTypeConfig, H: TransportHarness<C>> Link<'h, C, H> {
    async fn new(harness: &'h mut H) -> Self {
        let from = replica(harness.node_id(1), 1);
        let to = replica(harness.node_id(2), 2);
        let peer = Peer::new(to);
        let (factory, address) = harness.connect(identity(from), identity(to), peer.clone()).await;
        Self { harness, network: factory.network(to.node_id, &address), factory, address, peer, from, to }
    }

    fn vote(&self) -> VoteOf<C> {
        Vote { term: 1 << 50, node_id: self.from.node_id, committed: true }
    }

    fn log_id(&self, index: u64) -> Option<LogIdOf<C>> {
        Some(LogId::new(3, self.from.node_id, index))
    }

    fn membership(&self) -> Membership<C::NodeId, C::Node> {
        Membership::new_initial(
            [self.from, self.to].map(|replica| (replica.node_id, replica.store_id, self.address.clone())),
        )
    }

    fn heartbeat(&self) -> HeartbeatRequest<C::NodeId> {
        HeartbeatRequest {
            from: self.from,
            admitted: self.log_id(1),
            to: self.to.store_id,
            vote: self.vote(),
            committed: self.log_id(2),
            position: 9,
            promise: Duration::from_millis(567),
            state_hash: None,
        }
    }

    /// An append with one entry of each kind. The proposal has about `bytes` bytes.
    fn append(&self, position: u64, bytes: usize) -> AppendEntriesRequest<C> {
        let HeartbeatRequest { from, admitted, to, vote, committed, promise, .. } = self.heartbeat();
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(self.harness.data(position, bytes)),
            EntryPayload::Membership(Box::new(self.membership())),
        ];
        let mut entries: Vec<Entry<C>> = payloads
            .into_iter()
            .zip(3 * position + 1..)
            .map(|(payload, index)| Entry::new(LogId::new(3, from.node_id, index), payload))
            .collect();
        entries[1].session = Some(Box::new(ClientSession { client_id: u128::MAX >> 1, sequence: position }));
        let prev_log_id = self.log_id(3 * position);
        let header = AppendHeader { from, admitted, to, vote, prev_log_id, committed, position, promise };
        AppendEntriesRequest { header, entries: EntryRange::from_entries(entries) }
    }

    fn snapshot(&self, position: u64) -> SnapshotHeaderOf<C> {
        let membership = StoredMembership::new(LogId::new(3, self.from.node_id, 4), self.membership());
        let meta = SnapshotMeta {
            last_log_id: self.log_id(position),
            membership,
            snapshot_id: format!("snapshot-{position}"),
        };
        SnapshotHeader {
            from: self.from,
            admitted: self.log_id(1),
            to: self.to.store_id,
            vote: self.vote(),
            position,
            meta,
        }
    }

    /// Checks that the last request the peer saw is `request`, and that `call` returns the peer's reply to it.
    async fn exchange<T: Debug>(
        &self,
        rule: &str,
        request: &dyn Debug,
        call: impl Future<Output = Result<T, NetworkError>>,
    ) {
        let reply = with_timeout(rule, call).await.unwrap_or_else(|error| broken(rule, &(request, error)));
        let sent = (format!("{request:?}"), format!("{reply:?}"));
        let seen = self.peer.seen.borrow().exchanges.last().cloned();
        if seen.as_ref() != Some(&sent) {
            broken("every field of a request and of its reply must arrive unchanged", &(sent, seen));
        }
    }

    /// Makes each kind of small call. If one fails, the transport breaks `rule`.
    async fn small_calls(&self, rule: &str) {
        let network = &self.network;
        let heartbeat = self.heartbeat();
        let HeartbeatRequest { from, admitted, vote, committed: last_log_id, .. } = heartbeat;
        self.exchange(rule, &heartbeat, network.heartbeat(heartbeat, WITHIN)).await;
        let request = VoteRequest {
            from,
            admitted,
            pre_vote: true,
            vote,
            last_log_id,
            deposes: Some(Vote { term: 2, ..vote }),
        };
        self.exchange(rule, &request, network.vote(request, WITHIN)).await;
        let request = TimeoutNowRequest { from, admitted, vote, last_log_id };
        self.exchange(rule, &request, network.timeout_now(request, WITHIN)).await;
        let request = ReadIndexRequest { from };
        self.exchange(rule, &request, network.read_index(request, WITHIN)).await;
    }

    async fn messages_and_replies_arrive_unchanged(self) {
        self.small_calls(SUCCEEDS).await;
        let append =
            AppendEntriesRequest { entries: EntryRange::from_entries(Vec::new()), ..self.append(1, 0) };
        self.exchange(SUCCEEDS, &append.header, self.network.append(append.clone(), WITHIN)).await;
        let from = self.from;
        let to = self.to.node_id;
        let cluster_name = "suite".to_owned();
        let request = FormRequest { from, to, cluster_name: cluster_name.clone(), cluster_id: CLUSTER };
        self.exchange(SUCCEEDS, &request, self.factory.form(to, &self.address, request.clone())).await;
        let request = JoinRequest {
            from,
            node: self.address.clone(),
            cluster_name,
            cluster_id: Some(CLUSTER),
            promote: true,
        };
        self.exchange(SUCCEEDS, &request, self.factory.join(&self.address, request.clone())).await;
    }

    async fn a_stream_keeps_its_order_and_its_entries(self) {
        let mut stream = self.network.clone().append_stream(WITHIN);
        let mut sent = Vec::new();
        let rule = "a stream must deliver its appends and their replies in order";
        for position in 0..50 {
            let append = self.append(position, if position == 7 { 5 << 20 } else { 100 });
            sent.extend(append.entries.encoded().concat());
            stream.send(append).unwrap_or_else(|error| broken(rule, &error));
        }
        for position in 0..50 {
            match with_timeout(rule, stream.recv()).await {
                Ok(reply) if reply.position == position => {}
                other => broken(rule, &other),
            }
        }
        if self.peer.seen.borrow().entries != sent {
            broken(
                "entries of any size must arrive once and in order, with their sessions and payloads",
                &"other entries",
            );
        }
    }

    async fn only_whole_snapshots_are_installed(self) {
        for (position, length) in [(10, SNAPSHOT_BYTES as u64), (11, UNKNOWN_LENGTH)] {
            let header = self.snapshot(position);
            let source = Source::new(length, usize::MAX);
            let content = source.content.clone();
            self.exchange(SUCCEEDS, &header, self.network.snapshot(header.clone(), Box::new(source), WITHIN))
                .await;
            if self.peer.seen.borrow().content != content {
                broken(
                    "a snapshot must arrive whole, even with UNKNOWN_LENGTH",
                    &self.peer.seen.borrow().content.len(),
                );
            }
        }
        let rule = "a snapshot whose source fails must not be finished";
        let failing = Box::new(Source::new(UNKNOWN_LENGTH, 1 << 20));
        let sent = with_timeout(rule, self.network.snapshot(self.snapshot(12), failing, WITHIN)).await;
        if sent.is_ok() || self.peer.seen.borrow().finished != 2 {
            broken(rule, &sent);
        }
    }

    async fn small_calls_overtake_large_ones(self) {
        let rule = "votes, heartbeats and reads must not wait behind appends or snapshots";
        self.peer.behavior.send_replace(Behavior::HasSlowDisk);
        let append = self.network.append(self.append(1, 1 << 20), WITHIN);
        let snapshot = self.network.snapshot(
            self.snapshot(10),
            Box::new(Source::new(UNKNOWN_LENGTH, usize::MAX)),
            WITHIN,
        );
        let small = async {
            drop(
                self.peer
                    .seen
                    .subscribe()
                    .wait_for(|seen| !seen.exchanges.is_empty() && !seen.content.is_empty())
                    .await,
            );
            self.small_calls(rule).await;
            self.peer.behavior.send_replace(Behavior::Answers);
        };
        if let failed @ ((Err(_), ..) | (_, Err(_), _)) =
            with_timeout(rule, async { futures::join!(append, snapshot, small) }).await
        {
            broken("a slow append or snapshot must succeed within its time limit", &failed);
        }
    }

    async fn a_call_without_a_reply_fails(self) {
        self.small_calls(SUCCEEDS).await;
        for (behavior, within, rule) in [
            (Behavior::Overloaded, WITHIN, "an error of the server must fail the call"),
            (Behavior::Silent, Duration::from_millis(200), "a call must fail when its time limit is over"),
        ] {
            self.peer.behavior.send_replace(behavior);
            if let Ok(reply) = with_timeout(rule, self.network.heartbeat(self.heartbeat(), within)).await {
                broken(rule, &reply);
            }
        }
        self.peer.behavior.send_replace(Behavior::Answers);
        let rule = "the link must work again, and a late reply must not answer another call";
        let heartbeat = self.heartbeat();
        let retries = async {
            loop {
                match self.network.heartbeat(HeartbeatRequest { position: 77, ..heartbeat }, WITHIN).await {
                    Ok(reply) if reply.position == 77 => return,
                    Ok(reply) => broken(rule, &reply),
                    Err(_) => Env::tokio().sleep(Duration::from_millis(50)).await,
                }
            }
        };
        with_timeout(rule, retries).await;
    }
}

/// Returns fewer bytes than were asked for, as a state on disk may.
struct Source {
    content: Bytes,
    length: u64,
    fails_from: usize,
}

impl Source {
    fn new(length: u64, fails_from: usize) -> Self {
        Self { content: (0..SNAPSHOT_BYTES).map(|at| (at % 251) as u8).collect(), length, fails_from }
    }
}

#[async_trait]
impl SnapshotSource for Source {
    fn len(&self) -> u64 {
        self.length
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        let start = self.content.len().min(offset as usize);
        if start >= self.fails_from {
            return Err(StorageError::message("reading a snapshot", "the suite lets this read fail"));
        }
        Ok(self.content.slice(start..self.content.len().min(start + max_bytes.min(50_000))))
    }
}
