//! Backs up a whole cluster: finds its groups, and streams each in turn from a node that has a replica of it.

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

use super::leaving_out;
use super::take::backup_up_to;
use crate::base::sets::{is_quorum, named};
use crate::cluster::inventory::{self, FoundGroup, INVENTORY_TIMEOUT, Inventory, duplicate_number};
use crate::host::counters::Counters;
use crate::host::replica::Replica;
use crate::offline::backup::BackupError;
use crate::offline::backup::bundle::{self, EMPTY_LINE, Pieces};
use crate::offline::backup::missing::MissingGroup;
use crate::plan::driver::slots::hold::Hold;
use crate::plan::local::guards::serving_replica;
use crate::plan::local::own_groups::may_have_own_groups;

/// How long to keep searching for a node that can back up a group. An election or a move takes less.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the members are queried again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often an empty line is sent to a client that is waiting for the next group.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The largest error body that is read from another node.
const MAX_ERROR_BYTES: usize = 16 << 10;

/// The nodes that have failed to serve a group of this backup. They are tried last, because they may hang.
type FailedNodes = Arc<Mutex<BTreeSet<u64>>>;

/// The nodes that can back up a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub(super) group_id: ClusterId,
    /// Ids and addresses, starting with the replica that has applied the most.
    pub(super) nodes: Vec<(u64, String)>,
}

impl Inventory {
    /// Whether a responding node has a group outside the plan.
    pub(crate) fn has_own_groups(&self) -> bool {
        self.live_groups().iter().any(|group| !self.planned.contains_key(&group.number))
    }

    /// Returns the source of each group, or why a backup would be incomplete. If the cluster `has_own_groups`, an
    /// unreachable node may have a group that no other node knows about. The groups in `left_out` need no source.
    pub(crate) fn sources(
        &self,
        consistency: Consistency,
        has_own_groups: bool,
        left_out: &BTreeSet<u64>,
    ) -> Result<BTreeMap<u64, Source>, String> {
        let mut groups = self.live_groups();
        groups.retain(|group| !left_out.contains(&group.number));
        let is_stale = consistency == Consistency::Stale;
        if let Some(duplicate) = duplicate_number(&groups) {
            return Err(format!("two groups have the number {duplicate}: destroy one of them first"));
        }
        let mut sources = BTreeMap::new();
        for group in &groups {
            if let Some(source) = self.source(group, is_stale) {
                sources.insert(group.number, source);
            }
        }
        let required = groups.iter().map(|group| group.number).chain(self.needed_groups());
        let missing: BTreeSet<u64> =
            required.filter(|number| !sources.contains_key(number) && !left_out.contains(number)).collect();
        if !missing.is_empty() {
            let lacking = if is_stale { "a replica" } else { "a leader and a replica" };
            return Err(format!(
                "the backup would be missing {}: every group needs {lacking} on a reachable node that runs \
                 release 0.3.0 or later. Run `raftctl health --cluster` for details. {}",
                named("group", &missing),
                leaving_out::advice(missing.union(left_out))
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

    /// Fails unless a majority has responded. A partitioned node would conclude that the cluster has no groups.
    pub(crate) fn check_majority(&self) -> Result<(), String> {
        let unavailable = self.unavailable();
        if is_quorum(&self.voter_sets, |id| !unavailable.contains(&id)) {
            return Ok(());
        }
        Err(format!(
            "without a response from {}, this node cannot tell which groups the cluster has. Try another \
             node, or take a stale backup",
            named("node", &unavailable)
        ))
    }

    fn source(&self, group: &FoundGroup<'_>, is_stale: bool) -> Option<Source> {
        let group_id = group.id?;
        let mut ids: Vec<u64> = group.replicas.keys().copied().collect();
        ids.retain(|id| group.replicas[id].is_active_member() && !self.answers[id].of_an_earlier_release);
        if ids.is_empty() || (!is_stale && group.leader().is_none()) {
            return None;
        }
        ids.sort_by_key(|id| std::cmp::Reverse(group.replicas[id].info.applied_index));
        let mut nodes = Vec::new();
        for id in ids {
            let address = self.members.get(&id).map(|(_, address)| address.clone()).unwrap_or_default();
            nodes.push((id, address));
        }
        Some(Source { group_id, nodes })
    }
}

/// Decides which groups a backup must contain, from one inventory after another. It has no I/O and no clock.
pub(super) struct SourceSearch {
    consistency: Consistency,
    needs_majority: bool,
    /// A group from an earlier inventory counts too, because its nodes may have become unreachable since.
    has_seen_own_groups: bool,
    left_out: BTreeSet<u64>,
}

impl SourceSearch {
    /// `supports_groups` is false for a node that can have only group 0.
    pub(super) fn new(consistency: Consistency, supports_groups: bool) -> Self {
        let needs_majority = consistency != Consistency::Stale && supports_groups;
        Self { consistency, needs_majority, has_seen_own_groups: false, left_out: BTreeSet::new() }
    }

    fn leaving_out(self, left_out: BTreeSet<u64>) -> Self {
        Self { left_out, ..self }
    }

    /// Returns the source of each group, or why a backup cannot start now. `may_have_own_groups` says whether group 0
    /// records that a member has groups outside the plan.
    pub(super) fn decide(
        &mut self,
        inventory: &Inventory,
        may_have_own_groups: bool,
    ) -> Result<BTreeMap<u64, Source>, BackupError> {
        self.has_seen_own_groups |= inventory.has_own_groups();
        leaving_out::check_groups_exist(&self.left_out, inventory)?;
        let sources = inventory
            .sources(self.consistency, self.has_seen_own_groups || may_have_own_groups, &self.left_out)
            .map_err(|reason| BackupError::HasGroups { reason })?;
        if self.needs_majority {
            inventory.check_majority().map_err(|reason| ReadError::Unavailable { reason })?;
        }
        Ok(sources)
    }
}

/// Records that a backup that started at `taken_at` was sent completely.
pub(crate) fn record_sent(counters: &Counters, env: &Env, taken_at: u64) {
    counters.last_backup_s.fetch_max(taken_at, Ordering::Relaxed);
    counters.history.record_event(env.now(), "this node sent a backup");
}

/// See [`RaftNode::backup_leaving_out`](crate::RaftNode::backup_leaving_out).
pub(crate) fn backup(
    replica: &Replica,
    consistency: Consistency,
    left_out: BTreeSet<u64>,
) -> BoxFuture<'_, Result<Pieces, BackupError>> {
    Box::pin(async move {
        leaving_out::check_keeps_group_0(&left_out)?;
        let taken_at = unix_seconds();
        // Confirm first, so that the inventory sees the current members and plan.
        let mut confirmed = replica.confirmed(consistency).await?;
        let hold = Hold::take(replica, consistency, &left_out)
            .await
            .map_err(|reason| BackupError::HasGroups { reason })?;
        if hold.is_some() {
            confirmed = replica.confirmed(consistency).await?;
        }
        let sources = find_sources(replica, consistency, &left_out).await?;
        let missing_groups = leaving_out::describe(replica, &left_out);
        let local = backup_up_to(replica, confirmed, taken_at).await?;
        let counts_from = if confirmed.is_some() && left_out.is_empty() { Some(taken_at) } else { None };
        if sources.is_empty() {
            return Ok(record_on_completion(replica, only_group_0(local, &missing_groups), counts_from));
        }
        let node = replica.borrowed();
        let parts = 1 + sources.len();
        let failed = FailedNodes::default();
        let others = stream::iter(sources)
            .flat_map(move |(group, source)| {
                group_part(node.borrowed(), group, source, consistency, failed.clone())
            })
            .chain(check_hold(replica.borrowed(), hold))
            .inspect_err(|error| tracing::warn!(%error, "a backup is incomplete"));
        let file = bundle::encoded(parts, &missing_groups, local.chain(others).boxed());
        Ok(record_on_completion(replica, file, counts_from))
    })
}

/// The file for a backup without other groups. It needs a bundle only to list the missing ones.
fn only_group_0(pieces: Pieces, missing_groups: &[MissingGroup]) -> Pieces {
    if missing_groups.is_empty() { pieces } else { bundle::encoded(1, missing_groups, pieces) }
}

/// A stream that is empty, or yields an error if slots have moved despite the `hold`.
fn check_hold(node: Replica, hold: Option<Hold>) -> Pieces {
    let failure = async move {
        let reason = hold?.check(&node).await.err()?;
        Some(Err(StorageError::message("finishing the backup", reason)))
    };
    stream::once(failure).filter_map(futures::future::ready).boxed()
}

/// Records `pieces` as this node's last backup once they have all been read without an error. A stale or partial
/// backup has no `taken_at`, and is not recorded.
fn record_on_completion(node: &Replica, pieces: Pieces, taken_at: Option<u64>) -> Pieces {
    let Some(taken_at) = taken_at else { return pieces };
    let initial = (pieces, node.host.counters.clone(), node.host.env.clone());
    stream::try_unfold(initial, move |(mut pieces, counters, env)| async move {
        let Some(piece) = pieces.try_next().await? else {
            record_sent(&counters, &env, taken_at);
            return Ok(None);
        };
        Ok(Some((piece, (pieces, counters, env))))
    })
    .boxed()
}

/// Queries the members until each group has a source, for up to [`SOURCE_TIMEOUT`].
async fn find_sources(
    node: &Replica,
    consistency: Consistency,
    left_out: &BTreeSet<u64>,
) -> Result<BTreeMap<u64, Source>, BackupError> {
    let mut search =
        SourceSearch::new(consistency, node.host.groups().is_some()).leaving_out(left_out.clone());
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

/// The part of a bundle that holds `group`. Until that is open, it yields empty lines as a keepalive.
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
            let (piece, still_opening) = match env.timeout(KEEPALIVE_INTERVAL, &mut opening).await {
                Ok(Ok(pieces)) => return Some((pieces, None)),
                Ok(Err(reason)) => (Err(failed(group, reason)), None),
                Err(_) => (Ok(EMPTY_LINE), Some(opening)),
            };
            Some((stream::iter([piece]).boxed(), still_opening))
        }
    });
    waiting.flatten().boxed()
}

/// Opens the backup of `group` on the first node that can serve it. If none can, it takes a new inventory and
/// retries, because the group may have moved since `source` was found.
async fn open_anywhere(
    node: &Replica,
    group: u64,
    source: Source,
    consistency: Consistency,
    failed: &FailedNodes,
) -> Result<Pieces, String> {
    let env = &node.host.env;
    let Source { group_id, mut nodes } = source;
    nodes.sort_by_key(|(id, _)| failed.lock().contains(id));
    let mut nodes = VecDeque::from(nodes);
    let mut end = None;
    let mut reason = String::new();
    loop {
        while let Some((id, address)) = nodes.pop_front() {
            let opened = if id == node.raft.replica().node_id {
                backup_of_group(node, group, group_id, consistency).await.map_err(|error| error.to_string())
            } else {
                open_at(node, &address, group, group_id, consistency).await
            };
            match opened {
                Ok(pieces) => return Ok(pieces),
                Err(cause) => reason = format!("node {id}: {cause}"),
            }
            failed.lock().insert(id);
        }
        if env.now() >= *end.get_or_insert(env.now() + SOURCE_TIMEOUT) {
            return Err(format!(
                "{reason}. To save the other groups, add {group} to --leave-out (?leave_out=)"
            ));
        }
        env.sleep(RETRY_PAUSE).await;
        let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
        let found =
            inventory.groups().into_iter().find(|found| found.number == group && found.id == Some(group_id));
        if let Some(source) = found.and_then(|found| inventory.source(&found, true)) {
            nodes.extend(source.nodes);
        }
    }
}

/// Backs up this node's replica of the group with this number and id.
pub(crate) async fn backup_of_group(
    node: &Replica,
    group: u64,
    group_id: ClusterId,
    consistency: Consistency,
) -> Result<Pieces, BackupError> {
    let replica = serving_replica(&node.host, group).filter(|replica| replica.cluster_id() == Some(group_id));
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
    let response = node.host.forwarder.download(address, path).await.map_err(|error| error.to_string())?;
    let (head, body) = response.into_parts();
    if head.status.is_success() && head.headers.get(GROUP_HEADER) == Some(&group.into()) {
        let address = address.to_owned();
        let pieces = body
            .into_data_stream()
            .map_err(move |error| failed(group, format!("{address} stopped sending: {error}")));
        return Ok(pieces.boxed());
    }
    let body = http_body_util::Limited::new(body, MAX_ERROR_BYTES).collect().await;
    match body.ok().and_then(|body| ErrorBody::of(&body.to_bytes())) {
        Some(error) => Err(error.message),
        None => Err(format!("it responded with {} instead of a backup", head.status)),
    }
}

fn failed(group: u64, reason: String) -> StorageError {
    StorageError::message(format!("backing up group {group}"), reason)
}
