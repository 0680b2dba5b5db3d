//! The version of the application. It keeps a new command out of a cluster that has programs which do not know it.
//!
//! The version stands in the membership of the group 0, and holds for all groups. The leader raises it only after
//! every member has said that its program knows it. A program that knows less does not start, is not admitted, and
//! stops if it gets such a membership anyway.
//!
//! Another group may have replicas on nodes that the cluster has removed. So its leader states the version in the
//! group's own membership before the first command that needs it, and no older program applies beyond that entry.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{Env, JoinReply, JoinRequest, JoinServer};
use openraft_client::api::STATUS_PATH;
use openraft_core::Fatal;
use openraft_engine::{BasicNode, ChangePrecondition, ChangeRefused};
use serde_json::{Map, Value};

use super::shutdown;
use crate::base::deadline::PAUSE;
use crate::base::message::Outcome;
use crate::base::requirements::NodeTypeConfig;
use crate::erased::changed::changed;
use crate::erased::error::CallError;
use crate::erased::metrics::{Metrics, MetricsReader};
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;
use crate::host::{Host, Phase};
use crate::peers::whois::{self, Found};

/// The fields of the status. A node that has neither knows the version 0.
const STATED: &str = "app_version";
const KNOWN: &str = "known_app_version";

/// How long a node waits for a version that a command needs. It may have been raised a moment ago.
const ARRIVES_WITHIN: Duration = Duration::from_millis(300);

/// The version that a command needs.
type NeededBy = Box<dyn Fn(&dyn Any) -> u16 + Send + Sync>;

#[derive(Default)]
pub(crate) struct AppVersion {
    /// The newest version that this program knows.
    known: u16,
    needed_by: Option<NeededBy>,
    /// Those of the group 0, once that runs.
    metrics: OnceLock<MetricsReader>,
    /// The greatest version that was seen to be committed.
    committed: AtomicU16,
}

impl AppVersion {
    pub(crate) fn on(host: &Host) -> &Arc<Self> {
        host.features.get()
    }

    pub(crate) fn new<D: 'static>(known: u16, needed_by: fn(&D) -> u16) -> Self {
        let needed_by = move |command: &dyn Any| {
            needed_by(command.downcast_ref().expect("a node has one type of commands"))
        };
        Self { known, needed_by: Some(Box::new(needed_by)), ..Self::default() }
    }

    pub(crate) fn known(&self) -> u16 {
        self.known
    }

    /// Whether any command may need a version.
    pub(crate) fn has_rule(&self) -> bool {
        self.needed_by.is_some()
    }

    /// The version that `command` needs.
    pub(crate) fn needed_by(&self, command: &dyn Any) -> u16 {
        self.needed_by.as_ref().map_or(0, |needed_by| needed_by(command))
    }

    /// Begins to follow `raft`, the replica of the group 0. Fails if this program is too old for its cluster.
    pub(crate) fn follow(&self, raft: &dyn AnyRaft) -> Result<(), Fatal> {
        self.metrics.get_or_init(|| raft.metrics_reader());
        self.excess(&raft.metrics()).map_or(Ok(()), Err)
    }

    fn excess(&self, metrics: &Metrics) -> Option<Fatal> {
        let (cluster, known) = (metrics.membership.membership.app_version(), self.known);
        (cluster > known).then_some(Fatal::NewerApp { cluster, known })
    }

    /// The version in the last membership, which may not be committed.
    fn stated(&self) -> u16 {
        let Some(metrics) = self.metrics.get().map(|metrics| metrics()) else { return 0 };
        let stated = metrics.membership.membership.app_version();
        if metrics.membership.log_id <= metrics.committed {
            self.committed.fetch_max(stated, Ordering::Relaxed);
        }
        stated
    }

    /// Whether this node may pass a command of the version `needed` on to the leader, which may run an older program.
    pub(crate) async fn let_pass(&self, env: &Env, needed: u16) -> Result<(), Outcome> {
        let end = env.now() + ARRIVES_WITHIN;
        while self.allows(needed).is_err() && env.now() < end {
            env.sleep(PAUSE).await;
        }
        self.allows(needed)
    }

    /// Whether the leader `raft` may append a command of the version `needed`. Raises its group first, if need be.
    pub(crate) async fn admit(&self, raft: &dyn AnyRaft, needed: u16) -> Result<(), Outcome> {
        self.allows(needed)?;
        let Metrics { membership, committed, .. } = raft.metrics();
        if membership.membership.app_version() >= needed && membership.log_id <= committed {
            return Ok(());
        }
        let raised = raft.raise_app_version(self.committed.load(Ordering::Relaxed), Vec::new()).await;
        raised.map(drop).map_err(|error| {
            Outcome::NotTaken(format!(
                "the group has not yet been raised to application version {needed}: {error}"
            ))
        })
    }

    /// Like [`admit`](Self::admit), for a write that cannot wait. Its group has the version `stated`.
    pub(crate) fn screen(&self, command: &dyn Any, stated: u16) -> Result<(), String> {
        let needed = self.needed_by(command);
        match self.allows(needed) {
            Err(Outcome::Refused(reason) | Outcome::NotTaken(reason)) => Err(reason),
            _ if stated < needed => Err(format!(
                "the group has not yet been raised to application version {needed}: use Group::write, which \
                 raises it"
            )),
            _ => Ok(()),
        }
    }

    /// Whether the cluster has committed the version `needed`.
    fn allows(&self, needed: u16) -> Result<(), Outcome> {
        let is_allowed = || needed <= self.committed.load(Ordering::Relaxed);
        if is_allowed() {
            return Ok(());
        }
        match self.stated() {
            _ if is_allowed() => Ok(()),
            stated if stated >= needed => Err(Outcome::NotTaken(format!(
                "application version {stated} is not yet known to be committed"
            ))),
            stated => Err(Outcome::Refused(format!(
                "the command needs application version {needed}, but the cluster is at version {stated}: \
                 upgrade the application on all nodes, then run `raise-version --app`"
            ))),
        }
    }

    pub(crate) fn add_to_status(&self, details: &mut Map<String, Value>) {
        if self.known > 0 {
            details
                .extend([(STATED.to_owned(), self.stated().into()), (KNOWN.to_owned(), self.known.into())]);
        }
    }
}

/// Stops `node` when it learns of a version that its program does not know. It may have been restarted with an older
/// program before the entry reached it. The future ends with the node.
pub(crate) fn stop_when_too_old(node: &Arc<Replica>) -> impl Future<Output = ()> + Send + use<> {
    let (raft, version, weak) = (node.raft.clone(), AppVersion::on(&node.host).clone(), Arc::downgrade(node));
    let closing = node.host.reached(Phase::Closing);
    async move {
        let is_too_old = tokio::select! {
            biased;
            () = closing => false,
            found = raft.wait_for_event(|metrics| version.excess(metrics).is_some()) => found.is_ok(),
        };
        if is_too_old && let Some(node) = weak.upgrade() {
            node.host
                .stopped_for
                .get_or_init(|| Fatal::NewerApp { cluster: version.stated(), known: version.known });
            if let Err(cause) = shutdown::run(&node).await {
                tracing::error!(id = raft.replica().node_id, "{cause}");
            }
        }
    }
}

/// The version that the program of node `id` knows, or why that is not known.
fn known_by(id: u64, node: &BasicNode, answer: Found) -> Result<u16, String> {
    match answer {
        Found::Node(status) if status.id == id => {
            let known = status.details.get(KNOWN).and_then(Value::as_u64).unwrap_or(0);
            Ok(u16::try_from(known).unwrap_or(u16::MAX))
        }
        _ => Err(format!("node {id} is not responding at {}", node.addr)),
    }
}

/// Carries out `LeaderRequest::RaiseAppVersion` on the leader `raft`, in about `within`.
pub(crate) async fn raise(raft: &dyn AnyRaft, host: &Host, to: Option<u16>, within: Duration) -> Outcome {
    let (begun, metrics, own) = (host.env.now(), raft.metrics(), AppVersion::on(host).known);
    let (to, stored) = (to.unwrap_or(own), &metrics.membership);
    let mut objections = Vec::new();
    if to > stored.membership.app_version() {
        let asked = host.forwarder.ask_members(
            metrics.other_members(),
            STATUS_PATH,
            Some(whois::WITHIN.min(within / 2)),
        );
        let mut answers: BTreeMap<u64, Found> = asked.await.into_iter().collect();
        for (id, member) in stored.membership.nodes() {
            match answers.remove(id).map_or(Ok(own), |answer| known_by(*id, &member.node, answer)) {
                Ok(known) if known < to => objections.push(format!("node {id} knows versions up to {known}")),
                known => objections.extend(known.err()),
            }
        }
    }
    if !objections.is_empty() {
        return Outcome::Refused(format!(
            "cannot raise the application version to {to}: {}",
            objections.join("; ")
        ));
    }
    // A node that has joined meanwhile was not asked.
    let unchanged = stored.log_id.map(ChangePrecondition::Membership).into_iter().collect();
    match crate::base::deadline::before(&host.env, begun + within, raft.raise_app_version(to, unchanged))
        .await
    {
        Ok(Err(CallError::Refused(changed @ ChangeRefused::Precondition { .. }))) => {
            Outcome::NotTaken(changed.to_string())
        }
        result => match changed(result, within) {
            Ok(_) => Outcome::done(&to.max(stored.membership.app_version())),
            Err(outcome) => outcome,
        },
    }
}

/// Answers nodes that ask to join, and turns away those whose program is too old.
pub(crate) struct Doorman<C: NodeTypeConfig> {
    pub(crate) node: Weak<Replica>,
    pub(crate) admission: Arc<dyn JoinServer<C>>,
}

#[async_trait]
impl<C: NodeTypeConfig> JoinServer<C> for Doorman<C> {
    async fn join(&self, request: JoinRequest<u64, BasicNode>) -> JoinReply<BasicNode> {
        let host = self.node.upgrade().map(|node| node.host.clone());
        if let Some(host) = host.filter(|host| host.cluster_name == request.cluster_name)
            && let cluster @ 1.. = AppVersion::on(&host).stated()
        {
            let answer = host.env.timeout(whois::WITHIN, host.forwarder.whois(&request.node.addr)).await;
            match known_by(request.from.node_id, &request.node, answer.unwrap_or(Found::Silent)) {
                Ok(known) if known < cluster => {
                    return JoinReply::Refused { reason: Fatal::NewerApp { cluster, known }.to_string() };
                }
                Ok(_) => {}
                Err(why) => {
                    let reason = format!(
                        "the leader cannot reach the joining node at its advertised address ({why}): \
                         advertise an address that the other nodes can reach"
                    );
                    return JoinReply::NotNow { reason };
                }
            }
        }
        self.admission.join(request).await
    }
}
