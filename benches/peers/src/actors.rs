//! The floor for many groups on a disk: the bare algorithm of the `raft` crate, with a task for each replica
//! and a raw file for each node.
//!
//! It does only what a durable write needs. There are no heartbeats, timers, notices of commits, limits,
//! metrics, checksums or state machines, no tasks for followers, and entries cannot be read from the files.
//! Nodes do not encode their messages.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::time::Duration;

use openraft_bench::cell::Flavour;
use openraft_bench::groups::{Group, Groups, Order, WRITE_BYTES};
use openraft_bench::raw_file::{Appends, RawFile};
use raft::eraftpb::Message;
use raft::storage::MemStorage;
use raft::{RawNode, StateRole};
use tokio::sync::{mpsc, oneshot};

use crate::floor;

/// How long the writer of a file pauses after a sync, so that more writes share the next one. Each pause is
/// measured, and the best result is reported.
const PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_micros(150), Duration::from_micros(400)];

type Mailbox = mpsc::UnboundedSender<Event>;

enum Event {
    /// A client writes, and waits for the answer.
    Write(oneshot::Sender<()>),
    Message(Message),
    /// The entries of the `Ready` with this number are durable.
    Synced(u64),
}

/// Who is told when the entries of a `Ready` are durable.
struct Waiter {
    ready: u64,
    replica: Mailbox,
}

struct Replica {
    raft: RawNode<MemStorage>,
    /// The mailboxes of all replicas of the group, in the order of their nodes.
    group: Vec<Mailbox>,
    file: Appends<Waiter>,
    /// The clients whose writes are not applied yet, in the order of the log.
    clients: VecDeque<oneshot::Sender<()>>,
    /// Messages that claim that entries are durable, each with the number of the `Ready` for which it waits.
    held: VecDeque<(u64, Message)>,
    /// The numbers of the last `Ready` that had entries, and of the last one whose entries are durable.
    appended: u64,
    synced: u64,
}

impl Replica {
    async fn run(mut self, mut mailbox: mpsc::UnboundedReceiver<Event>) {
        while let Some(first) = mailbox.recv().await {
            self.handle(first);
            while let Ok(next) = mailbox.try_recv() {
                self.handle(next);
            }
            if self.raft.has_ready() {
                self.work();
            }
            while let Some((_, message)) = self.held.pop_front_if(|(ready, _)| *ready <= self.synced) {
                self.send(message);
            }
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Write(client) => {
                self.raft.propose(Vec::new(), vec![0; WRITE_BYTES]).expect("it leads");
                self.clients.push_back(client);
            }
            Event::Message(message) => self.raft.step(message).expect("a message of this group"),
            Event::Synced(ready) => {
                self.raft.on_persist_ready(ready);
                self.synced = ready;
            }
        }
    }

    /// Sends, appends and applies what is ready. The crate applies only entries that are durable on this
    /// node.
    fn work(&mut self) {
        let mut ready = self.raft.ready();
        ready.take_messages().into_iter().for_each(|message| self.send(message));
        if !ready.entries().is_empty() {
            self.raft.store().wl().append(ready.entries()).expect("entries follow one another");
            self.appended = ready.number();
            let waiter = Waiter { ready: self.appended, replica: self.mailbox(self.raft.raft.id).clone() };
            self.file.send((ready.entries().len() * WRITE_BYTES, waiter)).expect("the disk works");
        }
        self.held.extend(ready.take_persisted_messages().into_iter().map(|message| (self.appended, message)));
        if self.raft.raft.state == StateRole::Leader {
            for client in self.clients.drain(..ready.committed_entries().len()) {
                // The load may be over.
                let _ = client.send(());
            }
        }
        self.raft.advance_append_async(ready);
        self.raft.advance_apply();
    }

    fn mailbox(&self, node: u64) -> &Mailbox {
        &self.group[node as usize - 1]
    }

    fn send(&self, message: Message) {
        // The runtime may be shutting down.
        let _ = self.mailbox(message.to).send(Event::Message(message));
    }
}

/// Starts the thread that appends to the file at `path`. It ends with the last replica.
fn start_file(path: &Path, pause: Duration) -> io::Result<Appends<Waiter>> {
    let (queue, _) = RawFile::create(path)?.start(pause, |Waiter { ready, replica }| {
        // The runtime may be shutting down.
        let _ = replica.send(Event::Synced(ready));
    });
    Ok(queue)
}

/// The mailbox of a group's leader.
#[derive(Clone)]
struct Leader(Mailbox);

impl Group for Leader {
    type Leader = Self;

    async fn leader(&self) -> Self {
        self.clone()
    }

    async fn write(leader: &Self) {
        let (client, applied) = oneshot::channel();
        assert!(leader.0.send(Event::Write(client)).is_ok(), "the leader runs");
        applied.await.expect("the leader runs");
    }
}

/// Starts a replica for each of the `files`. The nodes take turns to lead.
fn start_group(number: u64, files: &[Appends<Waiter>]) -> Leader {
    let (nodes, leader) = (files.len() as u64, number as usize % files.len());
    let (group, mailboxes): (Vec<_>, Vec<_>) = files.iter().map(|_| mpsc::unbounded_channel()).unzip();
    for ((mut raft, mailbox), file) in floor::elected(nodes, leader).zip(mailboxes).zip(files) {
        raft.skip_bcast_commit(true);
        let (clients, held) = Default::default();
        let (group, file) = (group.clone(), file.clone());
        tokio::spawn(Replica { raft, group, file, clients, held, appended: 0, synced: 0 }.run(mailbox));
    }
    Leader(group[leader].clone())
}

/// The writes in a second if the clients write to all groups.
///
/// # Errors
/// If the disk fails or is full.
pub(crate) fn measure(groups: &Groups, disk: &Path, order: Order) -> io::Result<f64> {
    PAUSES.into_iter().try_fold(0.0, |best: f64, pause| {
        let files = (1..=groups.nodes).map(|node| start_file(&disk.join(format!("actors-{node}")), pause));
        let files = files.collect::<io::Result<Vec<_>>>()?;
        let rate = Flavour::Multi.runtime().block_on(async {
            let leaders: Vec<_> = (0..groups.groups).map(|number| start_group(number, &files)).collect();
            groups.load::<Leader>(&leaders, order).await
        });
        Ok(best.max(rate))
    })
}
