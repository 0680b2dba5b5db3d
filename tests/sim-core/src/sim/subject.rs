//! What is simulated: an application's state machine, and the clients that use it.

use std::fmt;

use openraft_adapters::{AppData, AppReply, RaftStateMachine, RaftTypeConfig};
use openraft_engine::BasicNode;
use rand::rngs::SmallRng;

/// An application under simulation. The simulator provides the nodes, the network, the disks of the logs, the
/// clocks and the faults. The application provides its state machine, the requests of its clients, and a
/// check of the answers that they received.
///
/// Use no other source of randomness than the one that is passed in, and no real time: the same seed must
/// give the same run.
pub trait Subject: Clone + fmt::Debug + Send + Sync + 'static {
    /// The types of the application.
    type Types: RaftTypeConfig<NodeId = u64, Node = BasicNode, D = Self::Proposal, R = Self::Reply>;
    /// What clients write. [`next`](Subject::next) must never return two equal proposals in one run: put the
    /// client's id and a counter into each. By this the simulator notices a proposal that was applied twice,
    /// or that should not have been applied.
    type Proposal: AppData + Clone;
    /// The state machine's reply to a proposal.
    type Reply: AppReply + Clone + Sync;
    /// What clients read.
    type Query: Clone + fmt::Debug + Send + Sync + 'static;
    /// The answer to a query.
    type Answer: Clone + fmt::Debug + Send + Sync + 'static;
    /// The part of the state machine that survives a crash of its node: its snapshots, and all else that it
    /// has made durable. `default()` returns an empty directory. A clone is the same directory.
    type Disk: Clone + Default + Send + Sync + 'static;
    /// Reads the state of a node until the node stops. A clone reads the same state.
    type View: Clone + Send + Sync + 'static;
    /// What one client remembers between its requests.
    type Client: Send + Sync + 'static;

    /// Opens the state machine when a node starts.
    fn open(&self, disk: &Self::Disk) -> (Box<dyn RaftStateMachine<Self::Types>>, Self::View);

    /// Damages the current snapshot on the disk: a read of its content must fail from now on. Returns whether
    /// there was one. The node then takes over the snapshot of another member when it starts next. By
    /// default, snapshots are never damaged.
    fn damage_snapshot(&self, disk: &Self::Disk) -> bool {
        let _ = disk;
        false
    }

    /// Creates a client. The ids count from 0.
    fn client(&self, id: u64) -> Self::Client;

    /// Returns the next request of a client.
    fn next(&self, client: &mut Self::Client, rng: &mut SmallRng) -> Request<Self>;

    /// Reads the state. Called when the node that has this state may serve a linearizable read.
    fn read(&self, view: &Self::View, query: &Self::Query) -> Self::Answer;

    /// Tells a client the outcome of its request. Does nothing by default.
    fn learn(&self, client: &mut Self::Client, request: &Request<Self>, outcome: &Outcome<Self>) {
        let _ = (client, request, outcome);
    }

    /// Checks the answers that all clients of a run received: whether a single copy of the state could have
    /// given them.
    ///
    /// # Errors
    /// What is wrong, as a text.
    fn judge(&self, history: &[Operation<Self>]) -> Result<(), String>;
}

/// A request of a client.
#[derive(Clone, Debug)]
pub enum Request<S: Subject> {
    /// Changes the state.
    Write(S::Proposal),
    /// Reads the state, linearizably.
    Read(S::Query),
}

/// The outcome of a request, as the client knows it.
#[derive(Clone, Debug)]
pub enum Outcome<S: Subject> {
    /// The write took effect once, between call and return.
    Written(S::Reply),
    /// The answer to a read.
    Read(S::Answer),
    /// The request had no effect, and never will.
    Failed,
    /// The write may take effect once, at any time after the call, or never.
    Unknown,
}

/// One operation of a client.
#[derive(Clone, Debug)]
pub struct Operation<S: Subject> {
    /// The client's id.
    pub client: u64,
    /// The request.
    pub request: Request<S>,
    /// When it began, in nanoseconds of virtual time. No two calls or returns of a run have the same time.
    pub called: u64,
    /// When the client received the answer, or gave up.
    pub returned: u64,
    /// The outcome.
    pub outcome: Outcome<S>,
}
