//! Defines [`App`], the trait that applications implement; [`Protocol`], its message types without the
//! state; and [`Consistency`], which says how fresh the state must be for a query.

use std::fmt::Debug;
use std::io::{self, Read, Write};

use openraft_adapters::{HistoryCut, codec};
use openraft_engine::LogId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{AppRequest, Keys, Operation, UsageScan, UsageStep, values};

/// A replicated application. The value that implements this trait is its state.
///
/// Every node holds a copy of the state, and `default()` is the state before the first command. To take a
/// snapshot, the node clones the state and writes the clone out while it keeps applying commands to the
/// original. Commands wait during the clone, so a large state must be cheap to clone: keep it in a persistent
/// map, such as `imbl::OrdMap`.
///
/// [`apply`](App::apply) and [`query`](App::query) run on threads that may block, so a slow call only delays
/// its own group's writes and reads. Calls must still return: a leader that applies nothing for
/// `stall_timeout_ms` (ten seconds by default) steps down, and commands wait while a query runs. If your
/// calls take microseconds, set [`APPLY_IS_QUICK`](App::APPLY_IS_QUICK) and
/// [`QUERY_IS_QUICK`](App::QUERY_IS_QUICK) to avoid a thread switch.
///
/// Snapshots use serde by default. To use another format, implement [`snapshot`](App::snapshot) and
/// [`restore`](App::restore).
///
/// If the state does not fit in memory, keep it in a database and implement `openraft_node::DiskApp` instead.
/// See `docs/state-on-disk.md`.
#[diagnostic::on_unimplemented(
    note = "for a state in a database, implement `DiskApp` and use `Node::builder_on_disk`"
)]
pub trait App: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A request to change the state. Commands are encoded with postcard, sent to every node and stored in
    /// its log. If you change this type, old commands must still decode, so add new enum variants at the end.
    type Command: Serialize + DeserializeOwned + Debug + Send + Sync + 'static;
    /// The result of a command. It is returned to the caller, even if the request went through another node.
    type Reply: Serialize + DeserializeOwned + Debug + Send + 'static;
    /// A read-only request.
    type Query: Send + 'static;
    /// The result of a query.
    type Answer: Send + 'static;

    /// Set this to promise that [`apply`](App::apply) never blocks and takes well under a millisecond. The
    /// node then calls it directly on its runtime's threads. Those threads also send every group's
    /// heartbeats, so breaking the promise can cost groups their leaders.
    ///
    /// Otherwise the node calls it on a separate thread, whose stack is 8 MiB or `RUST_MIN_STACK` bytes,
    /// whichever is larger. Your runtime's thread settings and hooks do not apply to that thread.
    const APPLY_IS_QUICK: bool = false;
    /// The same promise for [`query`](App::query). Setting both also makes the promise for `clone`.
    const QUERY_IS_QUICK: bool = false;

    /// Executes a command. This must be deterministic: the same commands in the same order must produce the
    /// same state and replies on every node, and again when a node replays its log. Do not depend on a clock,
    /// random numbers or a hash map's iteration order. To reject a command, say so in the reply.
    ///
    /// A panic stops the node or, in any group other than group 0, just the replica. It recurs on every
    /// restart until you deploy a version that does not panic, or skip the command: see `docs/failed-commands.md`.
    fn apply(&mut self, log_id: LogId<u64>, command: &Self::Command) -> Self::Reply;

    /// Tells the state its group's application version, for [`apply`](App::apply) and [`snapshot`](App::snapshot) to
    /// consult. The version is 0 until the first call. The default does nothing.
    ///
    /// This is called at the log entry that raises the version, so every replica switches at the same point. It is also
    /// called for a state that was [restored](App::restore), so a `#[serde(skip)]` field can hold the version. Only store
    /// the number: any other change would be repeated on the replicas that restore a snapshot, and they would diverge. See `docs/changing-a-service.md`.
    fn set_app_version(&mut self, version: u16) {
        let _ = version;
    }

    /// Notifies the state that a restore or recovery cut its history at this point. If the state hands out
    /// counters that clients remember, such as event numbers, continue them from [`HistoryCut::resumed_at`].
    /// The default does nothing.
    ///
    /// This is called on the sole member, before it starts serving. Other members receive the result in a
    /// snapshot.
    fn history_was_cut(&mut self, cut: HistoryCut) {
        let _ = cut;
    }

    /// Tells the library how to find the key of each command and query. See [`Protocol::keys`].
    fn keys() -> Option<Keys<Self>> {
        None
    }

    /// Names a request and its keys for operators. See [`Protocol::describe_request`].
    fn describe_request(request: AppRequest<'_, Self::Command, Self::Query>) -> Operation {
        Operation::undescribed(&request)
    }

    /// Lists some of the state's rows, so that `raftctl usage` can show what takes the space. With the default, that command
    /// shows only the size of the state.
    ///
    /// Start at the scan's [`position`](UsageScan::position), and [`count`](UsageScan::count) rows until it
    /// [`is_full`](UsageScan::is_full). The node calls this like a [`query`](App::query), and pauses between the calls.
    ///
    /// ```
    /// use std::collections::BTreeMap;
    ///
    /// use openraft_client::{UsageScan, UsageStep};
    ///
    /// fn scan_usage(files: &BTreeMap<Vec<u8>, Vec<u8>>, scan: &mut UsageScan) -> UsageStep {
    ///     for (path, content) in files.range(scan.position().to_vec()..) {
    ///         if scan.is_full() {
    ///             return UsageStep::PausedAt(path.clone());
    ///         }
    ///         scan.count("files", path, (path.len() + content.len()) as u64);
    ///     }
    ///     UsageStep::Done
    /// }
    /// ```
    fn scan_usage(&self, scan: &mut UsageScan) -> UsageStep {
        let _ = scan;
        UsageStep::Unsupported
    }

    /// Answers a query. Commands wait until this returns.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Writes the state to `out`. The node calls this on a clone, on a separate thread. Because a snapshot
    /// lets it delete old log entries, the node [checks](App::check_snapshot) the first one that each process
    /// writes, and keeps it only if it can be restored.
    ///
    /// # Errors
    /// Return an error if the state cannot be written. The node then keeps its previous snapshot.
    fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        codec::write_value(self, out)
    }

    /// Checks that [`restore`](App::restore) can read what [`snapshot`](App::snapshot) wrote. The node calls
    /// this while the process writes its first snapshot. The default restores the state and drops it. For a
    /// large state, override this to read the content without keeping it, which avoids a second copy in
    /// memory.
    ///
    /// # Errors
    /// Return an error if `restore` would fail.
    fn check_snapshot(input: &mut dyn Read) -> io::Result<()> {
        Self::restore(input).map(drop)
    }

    /// Reads what [`snapshot`](App::snapshot) wrote, possibly in an earlier version of your application. The
    /// node calls this on a separate thread.
    ///
    /// postcard does not record types, so bytes in a different layout may silently decode to wrong values.
    /// Have `snapshot` write a version number first.
    ///
    /// # Errors
    /// Return an error if the content is invalid. The node then fails to start or, if it is already running,
    /// keeps its current state.
    fn restore(input: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        values::decode(&bytes).map_err(|cause| io::Error::other(values::foreign_state::<Self>(&cause)))
    }
}

/// An application's message types, without its state. Every [`App`] implements this trait.
///
/// This is all that a [`Client`](crate::Client) needs, so a client can declare the messages without depending
/// on the code that executes them:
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
/// The types must have the same encoding as those of the nodes' `App`.
// This is not a supertrait of `App`, because `A::Command` would be ambiguous in code that is generic over
// `A: App`.
pub trait Protocol: Send + Sync + 'static {
    /// See [`App::Command`].
    type Command: Serialize + DeserializeOwned + Debug + Send + Sync + 'static;
    /// See [`App::Reply`].
    type Reply: Serialize + DeserializeOwned + Debug + Send + 'static;
    /// See [`App::Query`].
    type Query: Send + 'static;
    /// See [`App::Answer`].
    type Answer: Send + 'static;

    /// Tells the library how to find the key of each command and query. In a cluster with a plan, clients and
    /// nodes then route requests automatically, and each group refuses keys that belong to another. If the
    /// state is in slotted tables, slots can also move between groups. Once a cluster has run with keys,
    /// every later version of the application must provide them. The default is `None`.
    fn keys() -> Option<Keys<Self>>
    where
        Self: Sized,
    {
        None
    }

    /// Names a request and its keys for the slow-request log, the audit log, traces and `raftctl top`. Leave out values and
    /// secrets.
    ///
    /// The node where a request arrives calls this, so keep it cheap. It does not affect routing or `apply`, and may change
    /// between versions. The default calls the requests `write` and `read`, and says that a write may change any key.
    fn describe_request(request: AppRequest<'_, Self::Command, Self::Query>) -> Operation
    where
        Self: Sized,
    {
        Operation::undescribed(&request)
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

    fn describe_request(request: AppRequest<'_, Self::Command, Self::Query>) -> Operation {
        <A as App>::describe_request(request)
    }
}

/// How fresh the state must be for a query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the call, regardless of how clocks behave. The
    /// node checks with the leader, which confirms its leadership with a quorum (ReadIndex, Raft thesis 6.4).
    #[default]
    Linearizable,
    /// Like [`Linearizable`](Consistency::Linearizable), but the leader skips the round trip while it holds a
    /// lease: its followers' promise not to vote for another node (Raft thesis 6.4.1). This is correct only
    /// if all nodes' clocks run at about the same rate and none of them stops, so the read fails unless
    /// `Config::lease_reads` is set. Set it on all nodes or on none.
    ///
    /// Nodes that are not the leader, and a leader without a lease (such as a newly elected one), fall back
    /// to `Linearizable`. That is slower, but the result is just as fresh.
    Lease,
    /// The read sees whatever this node has applied so far, and needs no leader. The result may be out of
    /// date, especially if the node is partitioned from the others.
    Stale,
}
