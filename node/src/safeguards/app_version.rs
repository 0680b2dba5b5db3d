//! The application version, which keeps a new command out of a cluster until every node's application knows it.
//!
//! The version is part of group 0's membership, and applies to all groups.
//!
//! - The leader raises it only after every member has reported that its application knows it.
//! - An application that is too old does not start and cannot join. If it receives such a membership anyway, it stops.
//! - Other groups may have replicas on nodes that the cluster has removed. So a group's leader writes the version into the
//!   group's own membership before the first command that needs it, and no older application applies beyond that entry.
//! - From cluster version 13, commands see the version in their group's membership. A leader then raises its group before
//!   any write, and [`start_raising_groups`] raises the idle ones.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures::{FutureExt, StreamExt, stream};
use openraft_adapters::{Env, JoinReply, JoinRequest, JoinServer};
use openraft_client::api::{APP_VERSION, KNOWN_APP_VERSION, STATUS_PATH};
use openraft_core::Fatal;
use openraft_engine::{BasicNode, ChangePrecondition, ChangeRefused};
use serde_json::{Map, Value};

use super::shutdown;
use crate::base::deadline::{self, RETRY_PAUSE};
use crate::base::message::Outcome;
use crate::base::requirements::NodeTypeConfig;
use crate::erased::changed::changed;
use crate::erased::error::CallError;
use crate::erased::metrics::{Metrics, MetricsReader};
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::host::{Host, Phase};
use crate::peers::whois::{self, Found};

/// How long a node waits for the version that a command needs, in case it was raised a moment ago.
const VERSION_WAIT: Duration = Duration::from_millis(300);

/// How often a node checks for groups that are behind the cluster's version.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the node waits for one group to be raised.
const RAISE_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_RAISES: usize = 64;

/// Returns the version that a command needs.
type VersionRule = Box<dyn Fn(&dyn Any) -> u16 + Send + Sync>;

/// What a node knows about the versions of its application and of its cluster.
#[derive(Default)]
pub(crate) struct AppVersion {
    /// The newest version that this node's application knows.
    known: u16,
    rule: Option<VersionRule>,
    /// The metrics of group 0, once it is running.
    metrics: OnceLock<MetricsReader>,
    /// The highest version that was seen committed. It is a cache, which [`read_latest`](Self::read_latest) updates.
    committed: AtomicU16,
    /// The same for the version that commands see.
    effective: AtomicU16,
}

/// Why the cluster does not allow a command yet.
#[derive(Debug, thiserror::Error)]
enum VersionUnavailable {
    #[error("application version {latest} is not yet known to be committed")]
    Uncommitted { latest: u16 },
    #[error(
        "the command needs application version {needed}, but the cluster is at version {latest}: \
         upgrade the application on all nodes, then run `raftctl raise-version --app`"
    )]
    NotRaised { needed: u16, latest: u16 },
}

impl VersionUnavailable {
    /// Retrying helps if the version is about to be committed, but not if an operator has yet to raise it.
    fn into_outcome(self) -> Outcome {
        match self {
            Self::Uncommitted { .. } => Outcome::NotTaken(self.to_string()),
            Self::NotRaised { .. } => Outcome::Refused(self.to_string()),
        }
    }
}

impl AppVersion {
    pub(crate) fn on(host: &Host) -> &Arc<Self> {
        host.features.get()
    }

    pub(crate) fn new<D: 'static>(known: u16, needed_by: fn(&D) -> u16) -> Self {
        let rule: VersionRule = Box::new(move |command: &dyn Any| {
            needed_by(command.downcast_ref().expect("a node has one type of commands"))
        });
        Self { known, rule: Some(rule), ..Self::default() }
    }

    pub(crate) fn known(&self) -> u16 {
        self.known
    }

    /// Whether any command may need a version above 0.
    pub(crate) fn has_rule(&self) -> bool {
        self.rule.is_some()
    }

    /// The version that `command` needs.
    pub(crate) fn needed_by(&self, command: &dyn Any) -> u16 {
        self.rule.as_ref().map_or(0, |rule| rule(command))
    }

    /// Starts reading the cluster's version from `raft`, the replica of group 0. Fails if this application is too old for it.
    pub(crate) fn follow(&self, raft: &dyn AnyRaft) -> Result<(), Fatal> {
        self.metrics.get_or_init(|| raft.metrics_reader());
        self.check_not_too_old(&raft.metrics())
    }

    fn check_not_too_old(&self, metrics: &Metrics) -> Result<(), Fatal> {
        let cluster = metrics.membership.membership.app_version();
        if cluster > self.known {
            return Err(Fatal::NewerApp { cluster, known: self.known });
        }
        Ok(())
    }

    /// Returns the version in group 0's latest membership, which may be uncommitted. If it is committed, also caches that.
    fn read_latest(&self) -> u16 {
        let Some(read_metrics) = self.metrics.get() else { return 0 };
        let metrics = read_metrics();
        let latest = metrics.membership.membership.app_version();
        if metrics.membership.log_id <= metrics.committed {
            self.committed.fetch_max(latest, Ordering::Relaxed);
            self.effective
                .fetch_max(metrics.membership.membership.effective_app_version(), Ordering::Relaxed);
        }
        latest
    }

    fn cached_committed(&self) -> u16 {
        self.committed.load(Ordering::Relaxed)
    }

    /// The version that commands should see in every group, as far as this node knows.
    fn effective_in_cluster(&self) -> u16 {
        if self.effective.load(Ordering::Relaxed) < self.known {
            self.read_latest();
        }
        self.effective.load(Ordering::Relaxed)
    }

    /// Whether the leader `raft` must call [`admit`](Self::admit) before it appends a command of version `needed`.
    pub(crate) fn must_admit(&self, raft: &dyn AnyRaft, needed: u16) -> bool {
        needed > 0 || self.is_ahead_of(raft)
    }

    /// Whether the group of `raft` has yet to be raised to the version that commands should see.
    fn is_ahead_of(&self, raft: &dyn AnyRaft) -> bool {
        let cluster = self.effective_in_cluster();
        cluster > 0 && raft.app_version() < cluster
    }

    /// Checks that the cluster has committed version `needed`.
    fn check_committed(&self, needed: u16) -> Result<(), VersionUnavailable> {
        if needed <= self.cached_committed() {
            return Ok(());
        }
        // This refreshes the cache, so check it again.
        let latest = self.read_latest();
        if needed <= self.cached_committed() {
            Ok(())
        } else if needed <= latest {
            Err(VersionUnavailable::Uncommitted { latest })
        } else {
            Err(VersionUnavailable::NotRaised { needed, latest })
        }
    }

    /// Checks that this node may forward a command of version `needed`, since the leader may run an older application. Waits
    /// briefly for that version to be committed.
    pub(crate) async fn check_before_forwarding(&self, env: &Env, needed: u16) -> Result<(), Outcome> {
        let deadline = env.now() + VERSION_WAIT;
        while self.check_committed(needed).is_err() && env.now() < deadline {
            env.sleep(RETRY_PAUSE).await;
        }
        self.check_committed(needed).map_err(VersionUnavailable::into_outcome)
    }

    /// Checks that the leader `raft` may append a command of version `needed`. If its group is behind, first raises it to
    /// the cluster's version.
    pub(crate) async fn admit(&self, raft: &dyn AnyRaft, needed: u16) -> Result<(), Outcome> {
        self.check_committed(needed).map_err(VersionUnavailable::into_outcome)?;
        let Metrics { membership, committed, .. } = raft.metrics();
        let is_committed = membership.log_id <= committed;
        let has_needed = needed == 0 || (is_committed && membership.membership.app_version() >= needed);
        if has_needed && !self.is_ahead_of(raft) {
            return Ok(());
        }
        match raft.raise_app_version(self.cached_committed(), Vec::new()).await {
            Ok(_) => Ok(()),
            // A change of members may be under way, which must not hold up writes. The command sees the old version.
            Err(_) if has_needed => Ok(()),
            Err(error) => Err(Outcome::NotTaken(format!(
                "the group has not yet been raised to application version {needed}: {error}"
            ))),
        }
    }

    /// Like [`admit`](Self::admit), but refuses instead of raising the group from `group_version`. The core calls this
    /// for each write that it is about to append, and cannot wait.
    pub(crate) fn screen(&self, command: &dyn Any, group_version: u16) -> Result<(), String> {
        let needed = self.needed_by(command);
        self.check_committed(needed).map_err(|error| error.to_string())?;
        if group_version < needed {
            return Err(format!(
                "the group has not yet been raised to application version {needed}: use Group::write, which \
                 raises it"
            ));
        }
        Ok(())
    }

    pub(crate) fn add_to_status(&self, details: &mut Map<String, Value>) {
        if self.known > 0 {
            details.insert(APP_VERSION.to_owned(), self.read_latest().into());
            details.insert(KNOWN_APP_VERSION.to_owned(), self.known.into());
        }
    }
}

/// Starts the task that raises the groups which this node leads, so that idle ones follow the cluster too.
pub(crate) fn start_raising_groups(node: &Replica) {
    if AppVersion::on(&node.host).known > 0 {
        node.run_until_closing("app-versions", raise_groups);
    }
}

async fn raise_groups(node: Replica) {
    let host = &node.host;
    // The cluster's version and the revision of the groups, when all of them were last found raised.
    let mut settled_at = None;
    loop {
        host.env.sleep(GROUP_CHECK_INTERVAL).await;
        let version = AppVersion::on(host).effective_in_cluster();
        let situation = Some((version, host.groups().map(|groups| groups.revision())));
        if version == 0 || settled_at == situation {
            continue;
        }
        let mut raises = Vec::new();
        for (group, raft) in host.running_groups() {
            if raft.app_version() < version && raft.metrics().leads() {
                raises.push(raise_group(&host.env, group, raft, version).boxed());
            }
        }
        settled_at = if raises.is_empty() { situation } else { None };
        stream::iter(raises).buffer_unordered(CONCURRENT_RAISES).collect::<()>().await;
    }
}

async fn raise_group(env: &Env, group: u64, raft: Arc<dyn AnyRaft>, version: u16) {
    // The next check tries again.
    if let Ok(Err(error)) = env.timeout(RAISE_TIMEOUT, raft.raise_app_version(version, Vec::new())).await {
        tracing::debug!(group, version, %error, "the group's application version is not raised yet");
    }
}

/// Stops `node` when it learns of a version that its application does not know. This happens if it was restarted with an
/// older application before that entry reached it. The future ends with the node.
pub(crate) fn stop_when_too_old(node: &Arc<Replica>) -> impl Future<Output = ()> + Send + use<> {
    let raft = node.raft.clone();
    let version = AppVersion::on(&node.host).clone();
    let weak_node = Arc::downgrade(node);
    let closing = node.host.reached(Phase::Closing);
    async move {
        let is_too_old = tokio::select! {
            biased;
            () = closing => false,
            found = raft.wait_for_event(|metrics| version.check_not_too_old(metrics).is_err()) => found.is_ok(),
        };
        if is_too_old && let Some(node) = weak_node.upgrade() {
            node.host
                .stopped_for
                .get_or_init(|| Fatal::NewerApp { cluster: version.read_latest(), known: version.known });
            if let Err(cause) = shutdown::run(&node).await {
                tracing::error!(id = raft.replica().node_id, "{cause}");
            }
        }
    }
}

/// The expected node did not answer a status request, so its version is unknown.
#[derive(Debug, thiserror::Error)]
#[error("node {id} is not responding at {address}")]
struct NotResponding {
    id: u64,
    address: String,
}

/// The newest version that node `id` knows, according to the `answer` from its address.
fn version_known_by(id: u64, node: &BasicNode, answer: Found) -> Result<u16, NotResponding> {
    match answer {
        Found::Node(status) if status.id == id => {
            let known = status.details.get(KNOWN_APP_VERSION).and_then(Value::as_u64).unwrap_or(0);
            Ok(u16::try_from(known).unwrap_or(u16::MAX))
        }
        _ => Err(NotResponding { id, address: node.addr.clone() }),
    }
}

/// Executes `LeaderRequest::RaiseAppVersion` on the leader `raft`, in about `within`. `to` defaults to the newest version that
/// the leader knows or, if the cluster already has that one, that any member knows.
pub(crate) async fn raise(raft: &dyn AnyRaft, host: &Host, to: Option<u16>, within: Duration) -> Outcome {
    let started_at = host.env.now();
    let metrics = raft.metrics();
    let current = metrics.membership.membership.app_version();
    let wants_newest = to.is_none();
    let mut to = to.unwrap_or(AppVersion::on(host).known);
    if to > current || wants_newest {
        let known = versions_known_by_members(host, &metrics, whois::TIMEOUT.min(within / 2)).await;
        if to <= current {
            // Midway through an upgrade, the leader may be a node that still runs the older application.
            to = known.values().flatten().copied().fold(to, u16::max);
        }
        let objections = objections_to(to, &known);
        if to > current && !objections.is_empty() {
            return Outcome::Refused(format!(
                "cannot raise the application version to {to}: {}",
                objections.join("; ")
            ));
        }
    }

    // The membership must be unchanged, because a node that has joined in the meantime was not asked.
    let preconditions = metrics.membership.log_id.map(ChangePrecondition::Membership).into_iter().collect();
    let result =
        deadline::before(&host.env, started_at + within, raft.raise_app_version(to, preconditions)).await;
    if let Ok(Err(CallError::Refused(refusal @ ChangeRefused::Precondition { .. }))) = &result {
        return Outcome::NotTaken(refusal.to_string());
    }
    match changed(result, within) {
        Ok(_) => Outcome::done(&to.max(current)),
        Err(outcome) => outcome,
    }
}

/// The newest version that each member knows.
type KnownVersions = BTreeMap<u64, Result<u16, NotResponding>>;

async fn versions_known_by_members(host: &Host, metrics: &Metrics, timeout: Duration) -> KnownVersions {
    let answers = host.forwarder.ask_members(metrics.other_members(), STATUS_PATH, Some(timeout)).await;
    let mut answers: BTreeMap<u64, Found> = answers.into_iter().collect();
    let mut versions = KnownVersions::new();
    for (id, member) in metrics.membership.membership.nodes() {
        let known = match answers.remove(id) {
            Some(answer) => version_known_by(*id, &member.node, answer),
            // Every member that was asked has an entry, even if it was silent. So this is the leader itself.
            None => {
                debug_assert_eq!(*id, metrics.id, "a member was not asked for its version");
                Ok(AppVersion::on(host).known)
            }
        };
        versions.insert(*id, known);
    }
    versions
}

/// A message for each member that does not know version `to`, or did not answer.
fn objections_to(to: u16, versions: &KnownVersions) -> Vec<String> {
    let mut objections = Vec::new();
    for (id, known) in versions {
        match known {
            Ok(known) if *known < to => objections.push(format!("node {id} knows versions up to {known}")),
            Ok(_) => {}
            Err(error) => objections.push(error.to_string()),
        }
    }
    objections
}

/// Wraps the server for join requests, and turns away nodes whose application is too old.
pub(crate) struct VersionCheckingJoinServer<C: NodeTypeConfig> {
    pub(crate) node: Weak<Replica>,
    pub(crate) admission: Arc<dyn JoinServer<C>>,
}

#[async_trait]
impl<C: NodeTypeConfig> JoinServer<C> for VersionCheckingJoinServer<C> {
    async fn join(&self, request: JoinRequest<u64, BasicNode>) -> JoinReply<BasicNode> {
        if let Some(refusal) = refusal_for(&self.node, &request).await {
            return refusal;
        }
        self.admission.join(request).await
    }
}

/// Asks a joining node for its version. Returns `None` if that is no reason to turn it away.
async fn refusal_for(
    node: &Weak<Replica>,
    request: &JoinRequest<u64, BasicNode>,
) -> Option<JoinReply<BasicNode>> {
    let host = node.upgrade()?.host.clone();
    // The wrapped server answers requests that are meant for another cluster.
    if host.cluster_name != request.cluster_name {
        return None;
    }
    let cluster = AppVersion::on(&host).read_latest();
    if cluster == 0 {
        return None;
    }

    let answer = host.env.timeout(whois::TIMEOUT, host.forwarder.whois(&request.node.addr)).await;
    match version_known_by(request.from.node_id, &request.node, answer.unwrap_or(Found::Silent)) {
        Ok(known) if known >= cluster => None,
        Ok(known) => Some(JoinReply::Refused { reason: Fatal::NewerApp { cluster, known }.to_string() }),
        Err(error) => Some(JoinReply::NotNow {
            reason: format!(
                "the leader cannot reach the joining node at its advertised address ({error}): \
                 advertise an address that the other nodes can reach"
            ),
        }),
    }
}
