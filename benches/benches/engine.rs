//! The engine's calls one by one: what the protocol itself costs, without tasks, storage or network.
//!
//! `cargo bench -p openraft-bench --bench engine`. Each call runs on a copy of a prepared engine. Its time
//! includes taking its commands.

// The macros of criterion generate items without documentation.
#![allow(missing_docs)]

use std::time::Duration;

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use openraft_engine::{
    Command, Engine, EngineConfig, InitialNodes, LogId, Membership, RaftEntry, Replica, ReplicationReport,
    RestartState, StoreId, Timestamp, VoteReply,
};

/// The writes of one turn of a busy leader.
const BATCH: u64 = 64;
const ENTRY_BYTES: u64 = 128;

type Node = Engine<u64, ()>;

/// All that the engine sees of an entry.
struct Entry(LogId<u64>);

impl RaftEntry<u64, ()> for Entry {
    fn log_id(&self) -> LogId<u64> {
        self.0
    }

    fn size(&self) -> u64 {
        ENTRY_BYTES
    }

    fn membership(&self) -> Option<&Membership<u64, ()>> {
        None
    }
}

fn replica(id: u64) -> Replica<u64> {
    Replica { node_id: id, store_id: StoreId(id.into()) }
}

/// Completes all writes and applies at once, until the engine has no more commands. Returns the commands.
fn settle(node: &mut Node, now: Timestamp) -> Vec<Command<u64, ()>> {
    let mut orders = Vec::new();
    loop {
        let commands = node.take_commands();
        if commands.is_empty() {
            return orders;
        }
        for command in &commands {
            if let Some(io) = command.io() {
                node.handle_log_flushed(now, io);
            }
            if let Command::LeaderCommit { upto, .. } | Command::FollowerCommit { upto, .. } = command {
                node.handle_applied(now, *upto);
            }
        }
        orders.extend(commands);
    }
}

/// One of three nodes that have just formed a cluster.
fn member(id: u64) -> Node {
    let config = EngineConfig { pre_vote: false, ..EngineConfig::new(replica(id), id) };
    let mut node =
        Node::new(config, Timestamp::ZERO, RestartState::default()).expect("the defaults are valid");
    let nodes: InitialNodes<u64, ()> = (1..=3).map(|id| (id, (replica(id).store_id, ()))).collect();
    node.initialize(Timestamp::ZERO, 0, nodes);
    settle(&mut node, Timestamp::ZERO);
    node
}

/// A leader that has committed its first entry, and what its follower 2 reports.
struct Leader {
    node: Node,
    now: Timestamp,
    report: ReplicationReport<u64>,
}

impl Leader {
    fn elected() -> Self {
        let mut node = member(1);
        let now = node.next_deadline().expect("nobody leads yet");
        node.handle_deadline(now);
        for order in settle(&mut node, now) {
            if let Command::SendVote { to, request, .. } = order {
                let granted = VoteReply {
                    from: replica(to),
                    vote: request.vote,
                    granted: true,
                    ..VoteReply::default()
                };
                node.handle_vote_reply(now, request.vote, granted);
            }
        }
        let follower = settle(&mut node, now).into_iter().find_map(|order| match order {
            Command::RebuildReplications { start, .. } => {
                start.into_iter().find(|to| to.replica == replica(2))
            }
            _ => None,
        });
        let report = ReplicationReport::empty(follower.expect("it was elected").session, replica(2));
        let mut leader = Self { node, now, report };
        leader.node.handle_replication_report(now, leader.report_of_everything());
        settle(&mut leader.node, now);
        assert_eq!(leader.node.applied(), leader.node.last_log_id());
        leader
    }

    /// Follower 2 holds the whole log.
    fn report_of_everything(&self) -> ReplicationReport<u64> {
        let last = self.node.last_log_id();
        ReplicationReport { matched: last, needed: last.map_or(0, |last| last.index + 1), ..self.report }
    }
}

/// Measures `call`, including the time to take its commands.
fn bench(criterion: &mut Criterion, name: &str, ready: &Node, mut call: impl FnMut(&mut Node)) {
    criterion.bench_function(name, |bencher| {
        bencher.iter_batched_ref(
            || ready.clone(),
            |node| {
                call(node);
                node.take_commands()
            },
            BatchSize::SmallInput,
        );
    });
}

fn leader_calls(criterion: &mut Criterion) {
    let mut leader = Leader::elected();
    let now = leader.now;
    let propose = |node: &mut Node| {
        node.propose(BATCH, BATCH * ENTRY_BYTES).expect("it leads");
    };
    bench(criterion, "propose 64 entries", &leader.node, propose);

    propose(&mut leader.node);
    let written = leader.node.take_commands().iter().find_map(Command::io).expect("proposals are written");
    bench(criterion, "handle_log_flushed", &leader.node, |node| node.handle_log_flushed(now, written));

    leader.node.handle_log_flushed(now, written);
    leader.node.take_commands();
    let report = leader.report_of_everything();
    let commit = |node: &mut Node| node.handle_replication_report(now, report);
    bench(criterion, "handle_replication_report that commits", &leader.node, commit);
    commit(&mut leader.node);
    assert_eq!(leader.node.committed(), leader.node.last_log_id());
}

fn follower_calls(criterion: &mut Criterion) {
    let leader = Leader::elected();
    let (mut follower, now) = (member(2), leader.now);
    // The follower holds the initial membership, and what it is sent follows that.
    let prev = follower.last_log_id();
    let header = leader.node.append_header(replica(2).store_id, prev);
    let leader_id = leader.node.vote().leader_id();
    for count in [1, 100] {
        let entries: Vec<Entry> = (1..=count).map(|index| Entry(LogId { leader_id, index })).collect();
        let name = format!("handle_append of {count}");
        bench(criterion, &name, &follower, |node| node.handle_append(now, 0, header, entries.iter()));
    }

    let heartbeat = leader.node.heartbeat_request(replica(2).store_id, prev);
    follower.handle_heartbeat(now, 0, heartbeat);
    settle(&mut follower, now);
    assert_eq!(follower.leader(), Some(1));
    bench(criterion, "handle_heartbeat", &follower, |node| node.handle_heartbeat(now, 0, heartbeat));
}

criterion_group! {
    name = calls;
    config = Criterion::default().warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1));
    targets = leader_calls, follower_calls
}
criterion_main!(calls);
