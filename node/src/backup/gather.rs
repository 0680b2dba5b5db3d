//! The backup of a cluster: finds its groups, and takes each from a node that has it, one after the other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http_body_util::BodyExt;
use openraft_adapters::system::unix_seconds;
use openraft_adapters::{Env, StorageError};
use openraft_client::api::{BACKUP_PATH, ErrorBody, GROUP_HEADER};
use openraft_client::{Consistency, ReadError};
use openraft_engine::ClusterId;
use parking_lot::Mutex;

use super::take::backup_up_to;
use crate::base::sets::{is_quorum, named};
use crate::cluster::inventory::{self, FoundGroup, INVENTORY_TIMEOUT, Inventory, duplicate_number};
use crate::host::counters::Counters;
use crate::host::replica::Replica;
use crate::offline::backup::BackupError;
use crate::offline::backup::bundle::{self, EMPTY_LINE, Pieces};
use crate::plan::driver::slots::hold::Hold;
use crate::plan::local::guards::serving_replica;
use crate::plan::local::own_groups::may_have_own_groups;

/// How long a group may be without a node that gives its backup. An election or a move takes less.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the members are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often a client that waits for the next group gets a sign of life.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The largest error that is read from another node.
const MAX_ERROR_BYTES: usize = 16 << 10;

/// The nodes that have not given a group of this backup. They are asked last, because they may hang.
type FailedNodes = Arc<Mutex<BTreeSet<u64>>>;

/// Where a group can be had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub(super) group_id: ClusterId,
    /// Ids and addresses, the best first.
    pub(super) nodes: Vec<(u64, String)>,
}

impl Inventory {
    /// Whether a node that answers has a group outside a plan.
    pub(crate) fn has_own_groups(&self) -> bool {
        self.live_groups().iter().any(|group| !self.planned.contains_key(&group.number))
    }

    /// The source of each group, or why a backup would not have all. If the cluster `has_own_groups`, a silent node may
    /// have one that no other knows.
    pub(crate) fn sources(
        &self,
        consistency: Consistency,
        has_own_groups: bool,
    ) -> Result<BTreeMap<u64, Source>, String> {
        let (groups, is_stale) = (self.live_groups(), consistency == Consistency::Stale);
        let numbers: BTreeSet<u64> = groups.iter().map(|it| it.number).chain(self.needed_groups()).collect();
        if let Some(duplicate) = duplicate_number(&groups) {
            return Err(format!("two groups have the number {duplicate}: destroy one of them first"));
        }
        let source = |group: &FoundGroup<'_>| Some((group.number, self.source(group, is_stale)?));
        let sources: BTreeMap<u64, Source> = groups.iter().filter_map(source).collect();
        let missing: BTreeSet<u64> = numbers.iter().copied().filter(|it| !sources.contains_key(it)).collect();
        if !missing.is_empty() {
            let lacking = if is_stale { "a replica" } else { "a leader and a replica" };
            return Err(format!(
                "the backup would be missing {}: every group needs {lacking} on a reachable node that runs \
                 release 0.3.0 or later. Run `raftctl health --cluster` for details",
                named("group", &missing)
            ));
        }
        let silent = self.unavailable();
        if !is_stale && !silent.is_empty() && has_own_groups {
            return Err(format!(
                "the application creates its own groups, so the backup would miss any group that exists only \
                 on {}. Start each unreachable node on its original directory, remove it, or take a stale \
                 backup",
                named("node", &silent)
            ));
        }
        Ok(sources)
    }

    /// A node that is cut off would take its cluster for one without groups.
    pub(crate) fn check_majority(&self) -> Result<(), String> {
        let unavailable = self.unavailable();
        match is_quorum(&self.voter_sets, |id| !unavailable.contains(&id)) {
            true => Ok(()),
            false => Err(format!(
                "without a response from {}, this node cannot tell which groups the cluster has. Try another \
                 node, or take a stale backup",
                named("node", &unavailable)
            )),
        }
    }

    fn source(&self, group: &FoundGroup<'_>, is_stale: bool) -> Option<Source> {
        let gives =
            |id: &u64| group.replicas[id].is_active_member() && !self.answers[id].of_an_earlier_release;
        let mut ids: Vec<u64> = group.replicas.keys().copied().filter(gives).collect();
        ids.sort_by_key(|id| std::cmp::Reverse(group.replicas[id].info.applied_index));
        let nodes =
            ids.into_iter().map(|id| (id, self.members.get(&id).map(|it| it.1.clone()).unwrap_or_default()));
        let source = Source { group_id: group.id?, nodes: nodes.collect() };
        (!source.nodes.is_empty() && (is_stale || group.leader().is_some())).then_some(source)
    }
}

/// Decides which groups a backup must contain, from one inventory after another. It has no I/O and no clock.
pub(super) struct SourceSearch {
    consistency: Consistency,
    needs_majority: bool,
    /// A group that an earlier inventory has found counts too: its nodes may have fallen silent.
    has_seen_own_groups: bool,
}

impl SourceSearch {
    /// `supports_groups` is false for a node that can have only group 0.
    pub(super) fn new(consistency: Consistency, supports_groups: bool) -> Self {
        let needs_majority = consistency != Consistency::Stale && supports_groups;
        Self { consistency, needs_majority, has_seen_own_groups: false }
    }

    /// Returns the source of each group, or why a backup cannot start now. `may_have_own_groups` says whether group 0
    /// records that a member has groups outside the plan.
    pub(super) fn decide(
        &mut self,
        inventory: &Inventory,
        may_have_own_groups: bool,
    ) -> Result<BTreeMap<u64, Source>, BackupError> {
        self.has_seen_own_groups |= inventory.has_own_groups();
        let sources = inventory
            .sources(self.consistency, self.has_seen_own_groups || may_have_own_groups)
            .map_err(|reason| BackupError::HasGroups { reason })?;
        if self.needs_majority {
            inventory.check_majority().map_err(|reason| ReadError::Unavailable { reason })?;
        }
        Ok(sources)
    }
}

/// A backup that began at `taken_at` was sent to its end.
pub(crate) fn record_sent(counters: &Counters, env: &Env, taken_at: u64) {
    counters.last_backup_s.fetch_max(taken_at, Ordering::Relaxed);
    counters.history.record_event(env.now(), "this node sent a backup");
}

/// See [`RaftNode::backup`](crate::RaftNode::backup).
pub(crate) fn backup(
    replica: &Replica,
    consistency: Consistency,
) -> BoxFuture<'_, Result<Pieces, BackupError>> {
    Box::pin(async move {
        let taken_at = unix_seconds();
        // This comes first, so that the inventory knows the members and the plan.
        let mut confirmed = replica.confirmed(consistency).await?;
        let hold =
            Hold::take(replica, consistency).await.map_err(|reason| BackupError::HasGroups { reason })?;
        if hold.is_some() {
            confirmed = replica.confirmed(consistency).await?;
        }
        let sources = find_sources(replica, consistency).await?;
        let own = backup_up_to(replica, confirmed, taken_at).await?;
        let counts_from = confirmed.map(|_| taken_at);
        if sources.is_empty() {
            return Ok(record_on_completion(replica, own, counts_from));
        }
        let (node, parts) = (replica.borrowed(), 1 + sources.len());
        let failed = FailedNodes::default();
        let others = stream::iter(sources)
            .flat_map(move |(group, source)| {
                group_part(node.borrowed(), group, source, consistency, failed.clone())
            })
            .chain(check_hold(replica.borrowed(), hold))
            .inspect_err(|error| tracing::warn!(%error, "a backup is incomplete"));
        Ok(record_on_completion(replica, bundle::encoded(parts, own.chain(others).boxed()), counts_from))
    })
}

/// Has no piece, and an error if slots have moved in spite of the `hold`.
fn check_hold(node: Replica, hold: Option<Hold>) -> Pieces {
    let check = async move { hold?.check(&node).await.err() };
    let failure = |reason| {
        futures::future::ready(Option::map(reason, |it| {
            Err(StorageError::message("finishing the backup", it))
        }))
    };
    stream::once(check).filter_map(failure).boxed()
}

/// When all `pieces` are read without an error, they count as this node's last backup. A stale one has no `taken_at`.
fn record_on_completion(node: &Replica, pieces: Pieces, taken_at: Option<u64>) -> Pieces {
    let Some(taken_at) = taken_at else { return pieces };
    let noting = (pieces, node.host.counters.clone(), node.host.env.clone());
    let next = move |(mut pieces, counters, env): (Pieces, Arc<Counters>, Env)| async move {
        let piece = pieces.try_next().await?;
        if piece.is_none() {
            record_sent(&counters, &env, taken_at);
        }
        Ok(piece.map(|piece| (piece, (pieces, counters, env))))
    };
    stream::try_unfold(noting, next).boxed()
}

/// Asks the members until each group has a source, for as long as one may be missing.
async fn find_sources(
    node: &Replica,
    consistency: Consistency,
) -> Result<BTreeMap<u64, Source>, BackupError> {
    let mut search = SourceSearch::new(consistency, node.host.groups().is_some());
    let end = node.host.env.now() + SOURCE_TIMEOUT;
    loop {
        let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
        let error = match search.decide(&inventory, may_have_own_groups(node)) {
            Ok(sources) => return Ok(sources),
            Err(error) => error,
        };
        if node.host.env.now() >= end {
            return Err(error);
        }
        node.host.env.sleep(RETRY_PAUSE).await;
    }
}

/// The part of a bundle for `group`, and the empty lines before it.
fn group_part(
    node: Replica,
    group: u64,
    source: Source,
    consistency: Consistency,
    nodes: FailedNodes,
) -> Pieces {
    let env = node.host.env.clone();
    let opening = async move { open_anywhere(&node, group, source, consistency, &nodes).await }.boxed();
    let waiting = stream::unfold(Some(opening), move |opening| {
        let env = env.clone();
        async move {
            let mut opening = opening?;
            let one = |piece| stream::iter([piece]).boxed();
            Some(match env.timeout(KEEPALIVE_INTERVAL, &mut opening).await {
                Ok(Ok(pieces)) => (pieces, None),
                Ok(Err(reason)) => (one(Err(failed(group, reason))), None),
                Err(_) => (one(Ok(EMPTY_LINE)), Some(opening)),
            })
        }
    });
    waiting.flatten().boxed()
}

/// The group may have moved since `source` was found.
async fn open_anywhere(
    node: &Replica,
    group: u64,
    source: Source,
    consistency: Consistency,
    failed: &FailedNodes,
) -> Result<Pieces, String> {
    let (env, Source { group_id, mut nodes }) = (&node.host.env, source);
    nodes.sort_by_key(|(id, _)| failed.lock().contains(id));
    let (mut nodes, mut end, mut reason) = (VecDeque::from(nodes), None, String::new());
    loop {
        while let Some((id, address)) = nodes.pop_front() {
            let opened = match id == node.raft.replica().node_id {
                true => {
                    backup_of_group(node, group, group_id, consistency).await.map_err(|it| it.to_string())
                }
                false => open_at(node, &address, group, group_id, consistency).await,
            };
            match opened {
                Ok(pieces) => return Ok(pieces),
                Err(cause) => reason = format!("node {id}: {cause}"),
            }
            failed.lock().insert(id);
        }
        if env.now() >= *end.get_or_insert(env.now() + SOURCE_TIMEOUT) {
            return Err(reason);
        }
        env.sleep(RETRY_PAUSE).await;
        let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
        let found = inventory.groups().into_iter().find(|it| (it.number, it.id) == (group, Some(group_id)));
        nodes.extend(
            found.and_then(|found| inventory.source(&found, true)).into_iter().flat_map(|it| it.nodes),
        );
    }
}

/// The backup of this node's replica of the group with this number and id.
pub(crate) async fn backup_of_group(
    node: &Replica,
    group: u64,
    group_id: ClusterId,
    consistency: Consistency,
) -> Result<Pieces, BackupError> {
    let replica = serving_replica(&node.host, group).filter(|it| it.cluster_id() == Some(group_id));
    let reason = format!("this node has no serving replica of group {group}");
    let replica = replica.ok_or(BackupError::NoSnapshot { reason })?;
    let taken_at = unix_seconds();
    backup_up_to(&replica, replica.confirmed(consistency).await?, taken_at).await
}

async fn open_at(
    node: &Replica,
    address: &str,
    group: u64,
    group_id: ClusterId,
    consistency: Consistency,
) -> Result<Pieces, String> {
    let stale = consistency == Consistency::Stale;
    let path = format!("{BACKUP_PATH}?group={group}&group_id={group_id}&stale={stale}");
    let (head, body) =
        node.host.forwarder.download(address, path).await.map_err(|it| it.to_string())?.into_parts();
    if head.status.is_success() && head.headers.get(GROUP_HEADER) == Some(&group.into()) {
        let address = address.to_owned();
        let broken = move |error| failed(group, format!("{address} stopped sending: {error}"));
        return Ok(body.into_data_stream().map_err(broken).boxed());
    }
    let body = http_body_util::Limited::new(body, MAX_ERROR_BYTES).collect().await;
    let error = body.ok().and_then(|body| ErrorBody::of(&body.to_bytes()));
    Err(error.map_or_else(
        || format!("it responded with {} instead of a backup", head.status),
        |error| error.message,
    ))
}

fn failed(group: u64, reason: String) -> StorageError {
    StorageError::message(format!("backing up group {group}"), reason)
}
