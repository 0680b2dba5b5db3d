//! `Leader`: one term in which this node leads a group, and the job that runs during it.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
#[cfg(feature = "sled")]
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use openraft_adapters::codec::try_encode_value;
use openraft_adapters::{Env, panic_text};
#[cfg(feature = "sled")]
use openraft_adapters::{HistoryCut, PlanEdit};
use openraft_client::shared::values;
use openraft_client::{Consistency, Key, Protocol, ReadError, SlotSet, WriteError};
use openraft_core::{Fatal, LeadershipChange, Proposal, Raft, ReadIndexError, ReadPolicy};
use openraft_engine::ClusterId;
#[cfg(feature = "sled")]
use openraft_engine::ClusterVersion;
use tokio::sync::watch;

use crate::base::message::Outcome;
use crate::base::task::AbortOnDrop;
use crate::base::types::NodeTypes;
use crate::erased::raft::not_written;
use crate::host::replica::Replica;
use crate::plan::local::Planning;
#[cfg(feature = "sled")]
use crate::plan::local::guards::serving_replica;
use crate::records::origin::Origin;
use crate::records::outcome::RequestOutcome;
use crate::records::record::OpenRequest;
use crate::records::recorder::Purpose;
use crate::routing::Known;
use crate::safeguards::app_version::AppVersion;
use crate::state::SharedState;
#[cfg(feature = "sled")]
use crate::state::disk::{app::DiskApp, reader::DiskReader};
#[cfg(feature = "sled")]
use crate::state::downcast;
use crate::state::groups::GroupStates;
#[cfg(feature = "sled")]
use crate::state::keyed::write_in;
use crate::state::keyed::{describe_command, read_by_key, write_once_by_key};

const NEEDS_KEYS: &str =
    "the request cannot be routed to a group, because the application does not define keys";

/// The node's replica of group 0. It is `None` until the node has started, which a job may precede.
type NodeOnceStarted = watch::Receiver<Option<Weak<Replica>>>;

/// The handle passed to a [leader job](crate::NodeBuilder::while_leader). It gives access to the group for
/// one term in which this node leads it.
///
/// The handle is cheap to clone. Do not keep it after the job ends, or the replica keeps running when the
/// node's handles are dropped.
pub struct Leader<A: Protocol> {
    raft: Raft<NodeTypes<A>>,
    pub(super) state: SharedState<A>,
    pub(super) env: Env,
    app_version: Arc<AppVersion>,
    planning: Option<Arc<Planning>>,
    node: NodeOnceStarted,
    audits_writes: bool,
    group: u64,
    term: u64,
}

impl<A: Protocol> Clone for Leader<A> {
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            state: self.state.clone(),
            env: self.env.clone(),
            app_version: self.app_version.clone(),
            planning: self.planning.clone(),
            node: self.node.clone(),
            ..*self
        }
    }
}

impl<A: Protocol> fmt::Debug for Leader<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Leader(group {} in term {})", self.group, self.term)
    }
}

impl<A: Protocol> Leader<A> {
    /// Returns the group's id.
    pub fn group(&self) -> u64 {
        self.group
    }

    /// Returns the fencing token, which is the term. Each leadership of this group has a unique token,
    /// greater than all earlier ones.
    ///
    /// A partitioned or paused leader may not know yet that it has been replaced. So send the token with
    /// every request to an external system, and have that system reject tokens lower than the highest it has
    /// seen.
    ///
    /// After a restore or a recovery, the term continues from the wall clock in microseconds, or from the
    /// term in the data if that is higher. Tokens therefore keep increasing, unless the clock is behind the
    /// one used in an earlier restore or recovery. Storing a token takes 53 bits.
    ///
    /// Tokens from different groups are not comparable, so the token for a key may decrease when its slot
    /// moves to another group.
    pub fn token(&self) -> u64 {
        self.term
    }

    /// Writes a command in this term or not at all. The command is never forwarded to a later leader, and the
    /// state's [size limit](crate::NodeBuilder::state_limit) does not apply to it.
    ///
    /// # Errors
    /// See [`WriteError`]. Returns `NotWritten` if the term has ended. A command whose [key](Protocol::keys)
    /// belongs to another group is refused: use [`write_by_key`](Self::write_by_key) for that.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect, but not after any write from a later term.
    pub async fn write(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        // The leader must apply the command as its followers decode it.
        let unreadable =
            |cause: String| WriteError::Refused { reason: values::unreadable::<A::Command>(&cause) };
        let encoded = try_encode_value(&command).map_err(unreadable)?;
        let command = values::decode_request::<A::Command>(&encoded).map_err(unreadable)?;
        if let Some((planning, key)) =
            self.planning.as_ref().zip(A::keys().and_then(|keys| keys.of_command(&command)))
        {
            planning.check_key(self.group, key).map_err(|reason| WriteError::Refused { reason })?;
        }
        let needed_version = self.app_version.needed_by(&command);
        if self.app_version.must_admit(&self.raft, needed_version) {
            self.app_version.admit(&self.raft, needed_version).await.map_err(into_write_error)?;
        }
        let audited = self.begin_audit(&command).await.map_err(WriteError::Stopped)?;
        let _in_flight = self.state.gauges().traffic.begin_job_write();
        let written =
            self.raft.write_in_term(self.term, Proposal::decoded_from(encoded.into(), command)).await;
        let reply =
            written.map(|written| written.reply).map_err(|error| into_write_error(not_written(error)));
        if let Some(request) = audited {
            request.finish(reply.as_ref().err().map_or(RequestOutcome::Ok, Into::into));
        }
        reply
    }

    /// Opens a record for `command` if writes are audited. A job is not a client, so no other view needs one.
    async fn begin_audit(&self, command: &A::Command) -> Result<Option<OpenRequest>, Fatal> {
        if !self.audits_writes {
            return Ok(None);
        }
        let request = self.node().await?.host.recorder.open(Origin::LeaderJob, Purpose::Background, None);
        request.record().add_write(describe_command::<A>(command));
        Ok(Some(request))
    }

    /// Answers a query after a quorum has confirmed that this node is still the leader. This wakes a
    /// quiescent group.
    ///
    /// # Errors
    /// Fails if the term has ended or the state cannot be read.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read(&self, query: A::Query) -> Result<A::Answer, ReadError> {
        match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(applied) if applied.leader_id.term == self.term => self.state.clone().query(query).await,
            Ok(_) => Err(ReadError::Unavailable { reason: format!("term {} has ended", self.term) }),
            Err(ReadIndexError::Fatal(fatal)) => Err(fatal.redacted().into()),
            Err(error) => Err(ReadError::Unavailable { reason: error.to_string() }),
        }
    }

    /// Waits until an entry after `index` has been applied, and returns the last applied index. This sends no
    /// messages, so an idle group can quiesce while its job waits here.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn applied_beyond(&self, index: u64) -> u64 {
        self.state.gauges().wait_until_applied(index.saturating_add(1)).await
    }

    /// Returns the slots that this group serves, as far as this replica has applied its log. Without a plan,
    /// that is all of them. With a plan, group 0 has none.
    ///
    /// The answer changes when slots move, so ask again for each round of work. A frozen slot belongs to no
    /// group until its move ends.
    pub fn slots(&self) -> SlotSet {
        if let Some(gate) = self.state.gauges().gate() {
            return gate.slots_for(None).unwrap_or_default();
        }
        match &self.planning {
            Some(planning) => planning.slots_before_key_checks(self.group),
            None => SlotSet::all(),
        }
    }

    /// Whether `key` is in one of this group's [`slots`](Self::slots).
    ///
    /// Use this to run a job for one key only on the leader of that key's group. It is not a lock: the slot may
    /// have moved by the time the job acts. If it has, [`write`](Self::write) is refused.
    pub fn owns(&self, key: Key) -> bool {
        self.slots().contains(key.slot())
    }

    /// Writes a command in whichever group owns its [key](Protocol::keys), like
    /// [`Node::write_once`](crate::Node::write_once). Without a plan, it is the same as [`write`](Self::write).
    ///
    /// **The write is not tied to this term**, so it may take effect after another node has taken over the job.
    /// If that matters, put a version from this group's state into the command, and have `apply` reject an old one.
    ///
    /// # Errors
    /// The same as for [`Node::write_once`](crate::Node::write_once).
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write_by_key(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        if !self.has_plan() {
            return self.write(command).await;
        }
        if A::keys().is_none() {
            return Err(WriteError::Refused { reason: NEEDS_KEYS.to_owned() });
        }
        let node = self.node().await.map_err(WriteError::Stopped)?;
        Box::pin(write_once_by_key::<A>(&node, command)).await
    }

    /// Answers a query linearizably, in whichever group owns its [key](Protocol::keys). Without a plan, it is the
    /// same as [`read`](Self::read).
    ///
    /// # Errors
    /// The same as for [`Node::read`](crate::Node::read).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read_by_key(&self, query: A::Query) -> Result<A::Answer, ReadError> {
        if !self.has_plan() {
            return self.read(query).await;
        }
        if A::keys().is_none() {
            return Err(ReadError::Refused { reason: NEEDS_KEYS.to_owned() });
        }
        let node = self.node().await?;
        let known = Known::default();
        let reading = read_by_key::<A>(&node, None, &known, query, Consistency::Linearizable);
        Ok(Box::pin(reading).await?.value)
    }

    fn has_plan(&self) -> bool {
        self.planning.as_ref().is_some_and(|planning| planning.has_plan())
    }

    /// A handle to group 0 that does not keep the node running.
    async fn node(&self) -> Result<Replica, Fatal> {
        let mut started = self.node.clone();
        let node = started.wait_for(Option::is_some).await.map_err(|_| Fatal::Stopped)?;
        let node = node.as_ref().and_then(Weak::upgrade).ok_or(Fatal::Stopped)?;
        Ok(node.borrowed())
    }
}

#[cfg(feature = "sled")]
impl<A: Protocol> Leader<A> {
    /// The application version that the group's next command will see.
    pub(super) fn effective_app_version(&self) -> u16 {
        self.raft.metrics().borrow().membership.membership.effective_app_version()
    }

    pub(super) fn cluster_version(&self) -> ClusterVersion {
        self.raft.metrics().borrow().membership.membership.version()
    }

    /// Writes an entry of the library itself, which is never refused for lack of space. It may take effect in a later term.
    pub(super) async fn write_own_entry(&self, edit: PlanEdit, within: Duration) -> Result<(), WriteError> {
        let written = self.raft.change_plan(&[edit], within).await;
        written.map(drop).map_err(|error| into_write_error(not_written(error)))
    }

    /// The last cut in the history of this group's data. Rows move between the groups of a plan, so all that were cut together
    /// with group 0, or added since, give that group's cut.
    pub(super) fn last_cut(&self) -> Option<HistoryCut> {
        /// Cuts get their index from the clock, in microseconds, and one restore makes them in quick succession. A group that is
        /// recovered this soon after a restore counts as part of it.
        const SAME_RESTORE_US: u64 = 600_000_000;
        let mut own = self.state.gauges().cuts().pop();
        if self.group != 0 {
            // A group that a resize adds begins with a cut too, which has kept nothing.
            own.take_if(|cut| cut.last_kept == 0);
        }
        let Some(of_group_0) = self.planning.as_ref().and_then(|planning| planning.last_cut()) else {
            return own;
        };
        let of_own_recovery = own.filter(|own| own.resumed_at > of_group_0.resumed_at + SAME_RESTORE_US);
        of_own_recovery.or(Some(of_group_0))
    }

    /// Writes a command in this group. Unlike with [`write`](Self::write), it is throttled or refused when space is short,
    /// and may take effect in a later term.
    pub(super) async fn write_like_a_client(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        let node = self.node().await.map_err(WriteError::Stopped)?;
        let replica = match self.group {
            0 => node,
            group => serving_replica(&node.host, group).ok_or(WriteError::Stopped(Fatal::Stopped))?,
        };
        let _in_flight = self.state.gauges().traffic.begin_job_write();
        Ok(Box::pin(write_in::<A>(&replica, None, command)).await?.reply)
    }
}

#[cfg(feature = "sled")]
impl<A: DiskApp> Leader<A> {
    /// Reads this replica's state, without asking the group.
    pub(super) fn reader(&self) -> Arc<DiskReader<A>> {
        downcast(self.state.clone())
    }
}

fn into_write_error(failure: Outcome) -> WriteError {
    failure.into_result().expect_err("a failure has no reply")
}

pub(crate) type Job<A> = Arc<dyn Fn(Leader<A>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The leader jobs of a node.
pub(crate) struct Jobs<A: Protocol> {
    pub(crate) jobs: Vec<Job<A>>,
    pub(crate) states: GroupStates<A>,
    pub(crate) app_version: Arc<AppVersion>,
    pub(crate) env: Env,
    pub(crate) planning: Option<Arc<Planning>>,
    pub(crate) node: NodeOnceStarted,
    pub(crate) audits_writes: bool,
}

impl<A: Protocol> Jobs<A> {
    /// Runs the jobs whenever `raft` leads, until the returned guard is dropped.
    pub(crate) fn watch(
        &self,
        group: u64,
        group_id: Option<ClusterId>,
        raft: &Raft<NodeTypes<A>>,
    ) -> Box<dyn Send + Sync> {
        let Some(state) = self.states.get(group) else { return Box::new(()) };
        if self.jobs.is_empty() {
            return Box::new(());
        }
        let (terms_tx, terms) = watch::channel(None);
        let hook = raft.on_leadership_change(move |change| match change {
            LeadershipChange::Gained { vote } => drop(terms_tx.send(Some(vote.term))),
            LeadershipChange::Lost { .. } => drop(terms_tx.send(None)),
            LeadershipChange::Changed { .. } => {}
        });
        let mut tasks = Vec::new();
        for job in &self.jobs {
            let leader = Leader {
                raft: raft.unscreened(),
                state: state.clone(),
                env: self.env.clone(),
                app_version: self.app_version.clone(),
                planning: self.planning.clone(),
                node: self.node.clone(),
                audits_writes: self.audits_writes,
                group,
                term: 0,
            };
            let planning = self.planning.clone();
            let supervising = supervise(job.clone(), leader, terms.clone());
            let task = self.env.spawn("leader-job", async move {
                if let Some(planning) = planning {
                    planning.until_serving(group, group_id).await;
                }
                supervising.await;
            });
            tasks.push(AbortOnDrop(task));
        }
        Box::new((hook, tasks))
    }
}

/// Runs `job` once for each term that `terms` announces, and drops it when that term ends.
async fn supervise<A: Protocol>(job: Job<A>, leader: Leader<A>, mut terms: watch::Receiver<Option<u64>>) {
    loop {
        let term = *terms.borrow_and_update();
        let running = async {
            if let Some(term) = term {
                let work = AssertUnwindSafe(async { job(Leader { term, ..leader.clone() }).await });
                if let Err(panic) = work.catch_unwind().await {
                    let group = leader.group;
                    let panic = panic_text(&*panic);
                    tracing::error!(group, term, panic, "a leader job panicked; transferring leadership");
                    // If no other node can lead, the job restarts in the next term.
                    let _ = leader.raft.transfer_leader(None).await;
                }
            }
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            changed = terms.changed() => if changed.is_err() {
                return;
            },
            () = running => {}
        }
    }
}
