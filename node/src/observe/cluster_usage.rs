//! Produces one page of `raftctl usage`: reads the cluster's groups in order, each on one replica, for a few seconds.
//!
//! The cursor holds all the progress. So any member can produce the next page, and the work ends if nobody asks for it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use openraft_client::shared::usage::{GroupUsage, UsageCursor, UsagePage, UsageQuery, UsageRequest};
use openraft_engine::Timestamp;

use super::usage::{MAX_SCAN_TIME, ScanRequest, ScanResult, USAGE_SCAN_PATH, scan_replica};
use crate::base::deadline::cap_timeout;
use crate::base::requirements::GROUP;
use crate::base::usage::ScanError;
use crate::cluster::inventory::{self, FoundGroup, INVENTORY_TIMEOUT, Inventory};
use crate::host::replica::Replica;
use crate::host::role::ReplicaRole;
use crate::peers::whois::Found;
use crate::safeguards::space::Capacity;

/// How long after the end of the page a replica may answer. After that, the next one is tried.
const ANSWER_MARGIN: Duration = Duration::from_millis(1_500);
const NO_VOTER: &str = "none of its voters is running";

/// The nodes on which a group can be read, best first, or why there are none.
type Sources = Result<Vec<u64>, &'static str>;

pub(crate) async fn usage_page(node: &Replica, request: UsageRequest) -> UsagePage {
    let env = &node.host.env;
    let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
    // Half of the caller's remaining time is left for slow replicas.
    let end = env.now() + cap_timeout(2 * MAX_SCAN_TIME) / 2;
    let mut reader = PageReader {
        node,
        inventory: &inventory,
        query: request.query,
        cursor: request.cursor,
        end,
        page: UsagePage::default(),
    };
    reader.page.expected_bytes = expected_bytes(node, &inventory);
    reader.page.silent_nodes =
        inventory.members.keys().copied().filter(|id| !inventory.answers.contains_key(id)).collect();

    let mut groups = sources_by_group(node, &inventory);
    // A group that was removed halfway is not skipped silently, because some of its rows have been counted.
    if !reader.cursor.position.is_empty() {
        groups.entry(reader.cursor.group).or_insert(Err("it has disappeared"));
    }
    let mut remaining = groups.split_off(&reader.cursor.group).into_iter().peekable();
    while let Some((group, sources)) = remaining.next() {
        reader.cursor.group = group;
        let is_done = reader.read_group(sources).await;
        if is_done {
            let Some((next_group, _)) = remaining.peek() else { break };
            reader.cursor.group = *next_group;
        }
        if !is_done || env.now() >= end {
            reader.page.next = Some(reader.cursor.clone());
            break;
        }
    }
    reader.page.tally.keep_largest();
    reader.page
}

fn expected_bytes(node: &Replica, inventory: &Inventory) -> u64 {
    let states = Capacity::on(&node.host).states.as_ref();
    let mut bytes = states.and_then(|states| states.footprint_of(GROUP)).map_or(0, |state| state.data_bytes);
    for group in inventory.live_groups() {
        bytes += group.load().and_then(|load| load.bytes).unwrap_or(0);
    }
    bytes
}

fn sources_by_group(node: &Replica, inventory: &Inventory) -> BTreeMap<u64, Sources> {
    let mut groups = BTreeMap::new();
    let live = inventory.live_groups();
    for group in &live {
        if groups.insert(group.number, sources_of(group)).is_some() {
            groups.insert(group.number, Err("two different groups have this number"));
        }
    }
    for (group, _) in inventory.unseen(&live) {
        groups.entry(group).or_insert(Err("no member that responded has a replica of it"));
    }
    groups.insert(GROUP, sources_of_group_0(node, inventory));
    groups
}

/// Prefers the replicas that have applied the most. Among those, a follower has more time than the leader. A learner may still be
/// empty, and its total would look complete.
fn sources_of(group: &FoundGroup<'_>) -> Sources {
    let mut replicas: Vec<_> = group.replicas.iter().filter(|(_, held)| held.is_active_member()).collect();
    replicas.retain(|(_, held)| held.role() != ReplicaRole::Learner);
    if replicas.is_empty() {
        return Err(NO_VOTER);
    }
    replicas.sort_by_key(|(_, held)| (Reverse(held.info.applied_index), held.role() == ReplicaRole::Leader));
    Ok(replicas.into_iter().map(|(id, _)| *id).collect())
}

/// Prefers the leader, because only it is known to be up to date.
fn sources_of_group_0(node: &Replica, inventory: &Inventory) -> Sources {
    let leader = node.raft.metrics().current_leader;
    let mut voters = Vec::from_iter(inventory.working_in_group_0());
    if voters.is_empty() {
        return Err(NO_VOTER);
    }
    voters.sort_by_key(|id| Some(*id) != leader);
    Ok(voters)
}

struct PageReader<'a> {
    node: &'a Replica,
    inventory: &'a Inventory,
    query: UsageQuery,
    cursor: UsageCursor,
    end: Timestamp,
    page: UsagePage,
}

impl PageReader<'_> {
    /// Reads the cursor's group until the page ends. Returns whether the group is done, which it also is if it cannot be read.
    async fn read_group(&mut self, sources: Sources) -> bool {
        let mut usage = GroupUsage { group: self.cursor.group, ..GroupUsage::default() };
        match self.scan_any(sources).await {
            Ok((id, result)) => {
                self.page.tally.merge(&result.tally);
                if let Some(position) = result.next_position {
                    self.cursor.position = position;
                    return false;
                }
                usage.node = Some(id);
                usage.bytes = result.bytes;
                usage.disk_bytes = result.disk_bytes;
                usage.has_breakdown = result.has_breakdown;
            }
            Err(reason) if self.cursor.position.is_empty() => usage.error = Some(reason),
            Err(reason) => usage.error = Some(format!("only its first rows were counted; {reason}")),
        }
        self.cursor.position.clear();
        self.page.groups.push(usage);
        true
    }

    /// Returns the first node that can read the group, and its result. Otherwise it tells the operator why each has failed.
    async fn scan_any(&mut self, sources: Sources) -> Result<(u64, ScanResult), String> {
        let mut sources = sources?;
        sources.sort_by_key(|id| self.cursor.failed_nodes.contains(id));
        let mut reasons = Vec::new();
        for id in sources {
            match self.scan_on(id).await {
                Ok(result) => return Ok((id, result)),
                Err(reason) => reasons.push(format!("on node {id}, {reason}")),
            }
            self.cursor.failed_nodes.insert(id);
        }
        Err(reasons.join("; "))
    }

    async fn scan_on(&self, id: u64) -> Result<ScanResult, ScanError> {
        let env = &self.node.host.env;
        let request = ScanRequest {
            node: id,
            group: self.cursor.group,
            query: self.query.clone(),
            position: self.cursor.position.clone(),
            time: self.end.since(env.now()),
        };
        let within = request.time + ANSWER_MARGIN;
        let result = if id == self.node.raft.replica().node_id {
            env.timeout(within, scan_replica(self.node, request)).await
        } else {
            env.timeout(within, self.ask_peer(request, within)).await
        };
        result.unwrap_or(Err(ScanError::TooSlow))
    }

    async fn ask_peer(&self, request: ScanRequest, within: Duration) -> Result<ScanResult, ScanError> {
        let Some((_, address)) = self.inventory.members.get(&request.node) else {
            return Err(ScanError::NotMember);
        };
        let forwarder = &self.node.host.forwarder;
        match forwarder
            .post_json::<Result<ScanResult, String>>(address, USAGE_SCAN_PATH, &request, within)
            .await
        {
            Found::Node(result) => result.map_err(ScanError::Remote),
            Found::Unavailable(reason) => Err(ScanError::Remote(reason)),
            Found::Silent => Err(ScanError::TooSlow),
            Found::Nobody | Found::Closed => Err(ScanError::Refused),
            Found::Other => Err(ScanError::Unsupported),
        }
    }
}
