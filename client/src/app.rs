//! `App`, the trait that an author of an application implements; `Protocol`, its messages without its state;
//! and `Consistency`, which says how new the state must be for a query.

use std::fmt::Debug;
use std::io::{self, Read, Write};

use openraft_adapters::HistoryCut;
use openraft_engine::LogId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Keys, values};

/// A replicated application. The value that implements this trait is its state.
///
/// Every node has one. `default()` is the state before the first command. For a snapshot, the node clones the
/// state, and writes the clone while it applies new commands to the original. Commands wait until the clone
/// is made, so a large state must be cheap to clone: keep it in a map whose clones share their content, such
/// as `imbl::OrdMap`.
///
/// [`apply`](App::apply) and [`query`](App::query) run on threads that may block, so a slow call delays only
/// the writes and reads of its own group. It must still end: a leader that applies nothing for
/// `stall_timeout_ms` (ten seconds) steps down, and a query keeps commands waiting. If the calls take
/// microseconds, say so with [`APPLY_IS_QUICK`](App::APPLY_IS_QUICK) and
/// [`QUERY_IS_QUICK`](App::QUERY_IS_QUICK): that saves a change of threads.
///
/// Snapshots are written and read with serde. To change this, implement [`snapshot`](App::snapshot) and
/// [`restore`](App::restore).
///
/// If the state does not fit into memory, keep it in a database, and implement `openraft_node::DiskApp` instead:
/// see `docs/state-on-disk.md`.
#[diagnostic::on_unimplemented(
    note = "for a state in a database, implement `DiskApp` and use `Node::builder_on_disk`"
)]
pub trait App: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Changes the state. Commands are sent to every node and kept in its log, encoded with postcard. When
    /// you change this type, old commands must still decode: add new variants at the end of an enum.
    type Command: Serialize + DeserializeOwned + Debug + Send + Sync + 'static;
    /// The result of a command. The caller gets it, also if it asked another node.
    type Reply: Serialize + DeserializeOwned + Debug + Send + 'static;
    /// A question about the state.
    type Query: Send + 'static;
    /// The answer to a query.
    type Answer: Send + 'static;

    /// Promises that [`apply`](App::apply) never blocks, and takes well below a millisecond. The node then
    /// calls it on the threads of its runtime. These also send the heartbeats of all groups: if the promise
    /// is broken, groups may lose their leaders.
    ///
    /// Without the promise, the node calls it on a thread of its own, with a stack of 8 MiB, or of
    /// `RUST_MIN_STACK` bytes if that is more. The settings and hooks of your runtime's threads do not hold
    /// for it.
    const APPLY_IS_QUICK: bool = false;
    /// The same promise for [`query`](App::query). With both, it is also given for `clone`.
    const QUERY_IS_QUICK: bool = false;

    /// Executes a command. This must be deterministic: the same commands in the same order must give the same
    /// state and the same replies on every node, and again when a node replays its log. So do not use a
    /// clock, random numbers, or the order of a hash map. If the application refuses a command, return this
    /// as the reply. A panic stops the node, or in another group than the group 0 only the replica. It does
    /// so again at every start, until you start a program that does not panic.
    fn apply(&mut self, log_id: LogId<u64>, command: &Self::Command) -> Self::Reply;

    /// Tells the state that a restore or a recovery has cut its history here. If the state counts something that
    /// clients keep, such as the numbers of events, let that go on from [`HistoryCut::resumed_at`]. Default: nothing.
    ///
    /// This is called on the only member, before it serves. The others get the result in a snapshot.
    fn history_was_cut(&mut self, cut: HistoryCut) {
        let _ = cut;
    }

    /// Tells the library the key of each command and query; see [`Protocol::keys`].
    fn keys() -> Option<Keys<Self>> {
        None
    }

    /// Answers a query. Commands wait until this returns.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Writes the state. The node calls this on a clone, on a thread of its own. It
    /// [checks](App::check_snapshot) the first snapshot of a process, and keeps it only if it can be
    /// restored, because it then deletes the old entries of the log.
    ///
    /// # Errors
    /// If the state cannot be written. The node then keeps the snapshot before it.
    fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        postcard::to_io(self, out).map(|_| ()).map_err(io::Error::other)
    }

    /// Checks that [`restore`](App::restore) understands what [`snapshot`](App::snapshot) wrote. The node
    /// calls this while it writes the first snapshot of a process. By default, it restores the state and
    /// drops it. For a large state, read the content without keeping it: then there is no second copy in
    /// memory.
    ///
    /// # Errors
    /// If `restore` would fail.
    fn check_snapshot(input: &mut dyn Read) -> io::Result<()> {
        Self::restore(input).map(drop)
    }

    /// Reads what [`snapshot`](App::snapshot) wrote, perhaps in an earlier version of your program. The node
    /// calls this on a thread of its own.
    ///
    /// postcard does not store types: bytes of another form may decode as other values, without an error. So
    /// let `snapshot` write a version number first.
    ///
    /// # Errors
    /// If the content is not valid. The node then does not start, or continues with the state that it has.
    fn restore(input: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        values::decode(&bytes).map_err(|cause| io::Error::other(values::foreign_state::<Self>(&cause)))
    }
}

/// The messages of an application, without its state. Every [`App`] implements this trait.
///
/// A [`Client`](crate::Client) needs no more. So a program that only asks a cluster can name the messages,
/// and need not depend on the code that executes them:
///
/// ```no_run
/// use openraft_client::{Client, Protocol};
///
/// struct Counting;
///
/// impl Protocol for Counting {
///     type Command = u64;
///     type Reply = u64;
///     type Query = ();
///     type Answer = u64;
/// }
///
/// # async fn run() -> Result<(), openraft_client::WriteError> {
/// let sum = Client::<Counting>::connect(["10.0.0.1:7000"]).write(5).await?;
/// # Ok(())
/// # }
/// ```
///
/// The types must be encoded like those of the nodes' `App`.
// This is no supertrait of `App`: `A::Command` would be ambiguous in code that is generic over `A: App`.
pub trait Protocol: Send + Sync + 'static {
    /// See [`App::Command`].
    type Command: Serialize + DeserializeOwned + Debug + Send + Sync + 'static;
    /// See [`App::Reply`].
    type Reply: Serialize + DeserializeOwned + Debug + Send + 'static;
    /// See [`App::Query`].
    type Query: Send + 'static;
    /// See [`App::Answer`].
    type Answer: Send + 'static;

    /// Tells the library the key of each command and query. In a cluster with a plan of groups, clients and nodes then find
    /// the group by themselves, and a group refuses the keys of others. If the state is in slotted tables, slots can also move
    /// between groups. Once a cluster has run with keys, every later program needs them. Default: none.
    fn keys() -> Option<Keys<Self>>
    where
        Self: Sized,
    {
        None
    }
}

impl<A: App> Protocol for A {
    type Command = A::Command;
    type Reply = A::Reply;
    type Query = A::Query;
    type Answer = A::Answer;

    fn keys() -> Option<Keys<Self>> {
        <A as App>::keys()
    }
}

/// How new the state must be for a query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the call. This is correct whatever the clocks
    /// do. A node asks the leader for this, and the leader asks a quorum (ReadIndex, thesis 6.4).
    #[default]
    Linearizable,
    /// Like [`Linearizable`](Consistency::Linearizable), but the leader sends no messages, as long as its
    /// followers' promises not to vote for another node are valid (thesis 6.4.1). This is correct only if the
    /// clocks of all nodes run at about the same rate, and none of them stops. So it is an error unless
    /// `Config::lease_reads` is set. Set it on all nodes or on none.
    ///
    /// A leader without a lease, for example one that was just elected, and every other node confirm the read
    /// like `Linearizable`. That is slower, but the result is as new.
    Lease,
    /// The read sees what this node has applied so far. This may be old, in particular if the node is cut off
    /// from the others. It needs no leader.
    Stale,
}
