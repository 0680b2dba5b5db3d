//! Has the members read their replicas of lost groups, so that a recovery request names what can really be kept.
//!
//! Reading a large replica takes longer than a request may last. So a member reads in a background task, answers
//! [`Checked::NotYet`] meanwhile, and caches the result for the next request. It runs at most one such read per group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use openraft_engine::{LogId, StoreId, Timestamp};
use openraft_multi::{GroupError, ReplicaCheck};

use super::Planning;
use crate::base::sets::comma_separated;
use crate::cluster::inventory::Inventory;
use crate::cluster::node_inventory::{
    self, Checked, HeldReplica, NODE_INVENTORY_PATH, NodeInventory, Readable,
};
use crate::host::Phase;
use crate::host::replica::Replica;
use crate::host::role::ReplicaRole;
use crate::peers::whois::Found;

/// How long a member waits for its reads before it responds, and how often it checks on them meanwhile.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the requester keeps asking a member that is still reading, and the pause between two requests.
const RETRY_TIMEOUT: Duration = Duration::from_millis(2_500);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a result is cached. It may go stale, but a replica is read once more before it halts.
const RESULT_TTL: Duration = Duration::from_secs(600);
/// How long a result is cached after its first use, if a snapshot or a fetched state may soon invalidate it.
const UNSTABLE_RESULT_TTL: Duration = Duration::from_secs(30);
const MAX_GROUPS_PER_REQUEST: usize = 1_000;
const MAX_CONCURRENT_READS: usize = 64;

/// The running and finished reads of this node's replicas, by group.
#[derive(Default)]
pub(crate) struct Checks(BTreeMap<u64, Check>);

enum Check {
    /// Only the task that reads the replica ends this state.
    Reading(ReplicaVersion),
    Done {
        version: ReplicaVersion,
        result: Checked,
        expires_at: Timestamp,
    },
}

/// What a replica looked like when a read began. If that changes, the replica is read again.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ReplicaVersion {
    store_id: Option<StoreId>,
    last_log: Option<LogId<u64>>,
    /// A skip restarts a failed replica.
    has_failed: bool,
}

impl Checks {
    /// Drops expired results, and marks the replicas that need a new read. The caller must read the returned groups.
    fn begin_reads(&mut self, replicas: &[HeldReplica], now: Timestamp) -> Vec<u64> {
        self.0.retain(|_, check| match check {
            Check::Reading(_) => true,
            Check::Done { expires_at, .. } => now < *expires_at,
        });

        let mut groups_to_read = Vec::new();
        for replica in replicas {
            let group = replica.info.group;
            let current = ReplicaVersion {
                store_id: replica.store_id,
                last_log: replica.last_log,
                has_failed: replica.role() == ReplicaRole::Failed,
            };
            let needs_read = match self.0.get(&group) {
                None => true,
                Some(Check::Reading(_)) => false,
                Some(Check::Done { version, .. }) => *version != current,
            };
            if needs_read {
                self.0.insert(group, Check::Reading(current));
                groups_to_read.push(group);
            }
        }
        groups_to_read
    }

    fn finish_read(&mut self, group: u64, result: Checked, now: Timestamp) {
        debug_assert!(self.is_reading(group), "a read of group {group} ended but never began: {result:?}");
        if let Some(&Check::Reading(version)) = self.0.get(&group) {
            self.0.insert(group, Check::Done { version, result, expires_at: now + RESULT_TTL });
        }
    }

    fn is_reading(&self, group: u64) -> bool {
        matches!(self.0.get(&group), Some(Check::Reading(_)))
    }

    fn is_reading_any(&self, groups: &BTreeSet<u64>) -> bool {
        groups.iter().any(|group| self.is_reading(*group))
    }

    /// Returns the result for `group`, and shortens its life if it may not hold for long.
    fn use_result(&mut self, group: u64, now: Timestamp) -> Checked {
        let Some(Check::Done { result, expires_at, .. }) = self.0.get_mut(&group) else {
            return Checked::NotYet;
        };
        match result {
            Checked::Read(Readable { is_unsaved: false, last: Some(_), .. }) => {}
            // The replica was busy or stopping, so the next request tries again.
            Checked::NotYet => *expires_at = now,
            _ => *expires_at = (*expires_at).min(now + UNSTABLE_RESULT_TTL),
        }
        result.clone()
    }
}

/// Parses the query string of an inventory request. `None` unless it asks for a check, as in `check=1,2,3`.
pub(crate) fn groups_to_check(query: Option<&str>) -> Option<BTreeSet<u64>> {
    query?.strip_prefix("check=")?.split(',').map(|group| group.parse().ok()).collect()
}

fn check_query(groups: &BTreeSet<u64>) -> String {
    format!("check={}", comma_separated(groups))
}

/// Reports how much of this node's replicas of `groups` is readable. Groups without a local replica are left out.
pub(crate) async fn check_replicas(node: &Replica, groups: &BTreeSet<u64>) -> BTreeMap<u64, Checked> {
    let Some(planning) = Planning::on(&node.host) else { return BTreeMap::new() };
    let env = &node.host.env;
    let mut replicas = node_inventory::of(node).groups;
    replicas.retain(|replica| groups.contains(&replica.info.group));

    let asked_at = env.now();
    let groups_to_read = planning.checks.lock().begin_reads(&replicas, asked_at);
    if !groups_to_read.is_empty() {
        spawn_reads(node, planning.clone(), groups_to_read);
    }
    while planning.checks.lock().is_reading_any(groups) && env.now().since(asked_at) < RESPONSE_TIMEOUT {
        env.sleep(POLL_INTERVAL).await;
    }

    let mut checks = planning.checks.lock();
    let mut results = BTreeMap::new();
    for replica in &replicas {
        let group = replica.info.group;
        let mut result = checks.use_result(group, asked_at);
        if let Checked::Read(readable) = &mut result {
            readable.copies = planning.copies(group).map(|copies| copies.slots());
            readable.deleted_slots = planning.deleted_slots(group);
        }
        results.insert(group, result);
    }
    results
}

/// Reads the replicas of `groups` in a task that outlives the request, and ends early if the node closes.
fn spawn_reads(node: &Replica, planning: Arc<Planning>, groups: Vec<u64>) {
    let Some(local_groups) = node.host.groups() else { return };
    let env = node.host.env.clone();
    let closing = node.host.reached(Phase::Closing);
    node.host.env.spawn("check-replicas", async move {
        let mut reads = Vec::new();
        for group in groups {
            let read = local_groups.check(group);
            reads.push(async move { (group, to_checked(read.await)) }.boxed());
        }
        let mut results =
            stream::iter(reads).buffer_unordered(MAX_CONCURRENT_READS).take_until(closing.boxed());
        while let Some((group, result)) = results.next().await {
            planning.checks.lock().finish_read(group, result, env.now());
        }
    });
}

fn to_checked(read: Result<ReplicaCheck<LogId<u64>>, GroupError>) -> Checked {
    match read {
        Ok(ReplicaCheck { store_id, last_log_id, damage, is_member, is_unsaved, lineage, .. }) => {
            Checked::Read(Readable {
                store_id,
                last: last_log_id,
                damage,
                is_member,
                is_unsaved,
                lineage,
                copies: None,
                deleted_slots: Default::default(),
            })
        }
        Err(GroupError::Busy { .. } | GroupError::Stopped) => Checked::NotYet,
        Err(GroupError::NoReplica { .. }) => Checked::Unknown,
        Err(GroupError::Failed { reason, .. }) => Checked::Failed(reason),
        Err(error) => Checked::Failed(error.to_string()),
    }
}

/// Has every member that answered for `inventory` check its replicas of `groups`, and records the results there.
pub(crate) async fn add_checks(node: &Replica, inventory: &mut Inventory, groups: &BTreeSet<u64>) {
    let mut requests = Vec::new();
    for (&id, member_inventory) in &mut inventory.answers {
        if let Some((_store, address)) = inventory.members.get(&id) {
            let member = Member { id, address };
            requests.push(add_checks_of_member(node, member, member_inventory, groups).boxed());
        }
    }
    join_all(requests).await;
}

/// The member that is asked to read its replicas. It may be this node.
#[derive(Clone, Copy)]
struct Member<'a> {
    id: u64,
    address: &'a str,
}

async fn add_checks_of_member(
    node: &Replica,
    member: Member<'_>,
    inventory: &mut NodeInventory,
    groups: &BTreeSet<u64>,
) {
    let mut replicas: Vec<&mut HeldReplica> =
        inventory.groups.iter_mut().filter(|replica| groups.contains(&replica.info.group)).collect();
    for batch in replicas.chunks_mut(MAX_GROUPS_PER_REQUEST) {
        let batch_groups = batch.iter().map(|replica| replica.info.group).collect();
        let mut results = ask_until_read(node, member, batch_groups).await;
        for replica in batch {
            replica.record_check(results.remove(&replica.info.group).unwrap_or_default());
        }
    }
}

/// Asks `member` until it has read all `pending` groups or the time is up. Returns a result for each of them.
async fn ask_until_read(
    node: &Replica,
    member: Member<'_>,
    mut pending: BTreeSet<u64>,
) -> BTreeMap<u64, Checked> {
    let env = &node.host.env;
    let deadline = env.now() + RETRY_TIMEOUT;
    let mut results = BTreeMap::new();
    loop {
        let mut response = ask_once(node, member, &pending).await;
        for &group in &pending {
            // A group is missing if its replica has disappeared since the inventory was taken.
            results.insert(group, response.remove(&group).unwrap_or(Checked::NotYet));
        }
        pending.retain(|group| results[group] == Checked::NotYet);
        if pending.is_empty() || env.now() >= deadline {
            return results;
        }
        env.sleep(RETRY_PAUSE).await;
    }
}

async fn ask_once(node: &Replica, member: Member<'_>, groups: &BTreeSet<u64>) -> BTreeMap<u64, Checked> {
    if member.id == node.raft.replica().node_id {
        return check_replicas(node, groups).await;
    }
    let path = format!("{NODE_INVENTORY_PATH}?{}", check_query(groups));
    let result_for_all = match node.host.forwarder.ask(member.address, &path).await {
        Found::Node(results) => return *results,
        // An earlier release ignores the query string, and responds with its inventory.
        Found::Other => Checked::EarlierRelease,
        _ => Checked::NotYet,
    };
    groups.iter().map(|group| (*group, result_for_all.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: u64 = 7;

    /// Returns numbers of all magnitudes.
    fn draw(state: &mut u64) -> u64 {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        *state >> (*state >> 58)
    }

    fn second(seconds: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_secs(seconds)
    }

    fn replica_in_store(store: u128) -> [HeldReplica; 1] {
        let mut replica = HeldReplica { store_id: Some(StoreId(store)), ..HeldReplica::default() };
        replica.info.group = GROUP;
        [replica]
    }

    #[test]
    fn a_query_names_groups_only_if_it_is_a_whole_list_of_numbers() {
        let mut random = 1_u64;
        for _ in 0..500 {
            let groups: BTreeSet<u64> = (0..=draw(&mut random) % 5).map(|_| draw(&mut random)).collect();
            let query = format!("check={}", groups.iter().map(u64::to_string).collect::<Vec<_>>().join(","));
            assert_eq!(check_query(&groups), query);
            assert_eq!(groups_to_check(Some(&query)), Some(groups));

            let position = draw(&mut random) as usize % (query.len() + 1);
            let stray = ['x', '-', '&', 'ü'][draw(&mut random) as usize % 4];
            let mut broken = query.clone();
            broken.insert(position, stray);
            assert_eq!(groups_to_check(Some(&broken)), None, "{broken}");
        }
        assert_eq!([None, Some(""), Some("check=")].map(groups_to_check), [None, None, None]);
    }

    #[test]
    fn a_changed_replica_is_read_again_but_only_after_the_running_read() {
        let mut checks = Checks::default();
        assert_eq!(checks.begin_reads(&replica_in_store(1), second(0)), [GROUP]);
        assert!(checks.begin_reads(&replica_in_store(2), second(1_000)).is_empty());
        assert_eq!(checks.use_result(GROUP, second(1_000)), Checked::NotYet);

        checks.finish_read(GROUP, Checked::Unknown, second(1_000));
        assert!(checks.begin_reads(&replica_in_store(1), second(1_001)).is_empty());
        assert_eq!(checks.begin_reads(&replica_in_store(2), second(1_001)), [GROUP]);
    }

    #[test]
    fn a_result_that_may_soon_change_expires_early_once_it_is_used() {
        let intact = Readable {
            store_id: StoreId(1),
            last: Some(LogId::default()),
            damage: None,
            is_member: true,
            is_unsaved: false,
            lineage: Vec::new(),
            copies: None,
            deleted_slots: Default::default(),
        };
        // Each result is stored at second 0 and used at second 10.
        let table = [
            (Checked::Read(intact.clone()), 600),
            (Checked::Read(Readable { is_unsaved: true, ..intact.clone() }), 40),
            (Checked::Read(Readable { last: None, ..intact }), 40),
            (Checked::Failed("disk error".to_owned()), 40),
            (Checked::NotYet, 10),
        ];
        let replicas = replica_in_store(1);
        for (result, expires_at) in table {
            let mut checks = Checks::default();
            checks.begin_reads(&replicas, second(0));
            checks.finish_read(GROUP, result.clone(), second(0));
            assert_eq!(checks.use_result(GROUP, second(10)), result);
            assert!(checks.begin_reads(&replicas, second(expires_at - 1)).is_empty(), "{result:?}");
            assert_eq!(checks.begin_reads(&replicas, second(expires_at)), [GROUP], "{result:?}");
        }
    }
}
