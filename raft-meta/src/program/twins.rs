//! Keeps a member from serving beside another cluster that has the same data.
//!
//! A restore or a recovery names the cluster that it replaces, and the library stops that one once it has no leader. An import cannot
//! know an earlier one, and etcd's users restore on every member. So a member asks the others at its start, and
//! again while it runs. An import takes its first term from the clock, so the terms say which of two is newer.

use std::collections::BTreeMap;
use std::fs::File;
use std::future::ready;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::status::node_status;
use openraft_node::adapters::LEAST_TERM_AFTER_CUT;
use openraft_node::api::MEMBER_NAMES;
use openraft_node::{Node, NodeStatus};
use serde_json::Value;

use super::options::USUAL_TOKEN;
use super::{Options, member_id};
use crate::store::Store;

/// In the directory of a member that has met another cluster with its data.
const MARK: &str = "twin";
const ASKS_EVERY: Duration = Duration::from_secs(2);

/// Why a member must not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Twin {
    /// It is alone in its cluster, and one of `--initial-cluster` is in another one.
    OfLoneMember,
    /// One of its cluster's members is in an imported cluster. If that takes this one's place, a member that runs stops too.
    Newer {
        takes_over: bool,
    },
    Older,
}

impl Twin {
    /// `own` has the name `own_name`, and `--initial-cluster` may have `listed` for the address of `other`.
    fn of(own: &NodeStatus, own_name: &str, other: &NodeStatus, listed: Option<&str>) -> Option<Self> {
        if other.cluster_id.is_none() || other.cluster_id == own.cluster_id {
            return None;
        }
        // Such a store stops when it has seen this one. A follower names its last leader also if that is gone.
        let knows_own = other.members.iter().any(|member| member.address == own.address);
        let is_idle = other.members.len() > 1 && other.leader != Some(other.id);
        if knows_own && is_idle && is_imported(own, own_name) && succeeds(own, other) {
            return None;
        }
        let name = name_of(other, other.id).or(listed);
        // An added member has no id of its flags either, and an import by release 0.3.0 has no term from the clock. Only a founder
        // among the members of each cluster shows that neither is an import.
        let are_founded = has_founder(other) && (has_founder(own) || !is_imported(own, own_name));
        let is_unrelated =
            are_founded && other.term < LEAST_TERM_AFTER_CUT && !knows_own && !has_name_of(other, own);
        let is_of_import = name.is_some_and(|name| is_imported(other, name))
            && !is_unrelated
            && !replaces(own, other)
            && !replaces(other, own);
        // A cluster that has shrunk to one member may still list machines that serve others now. So a founder goes on. An added
        // member stops, because it cannot be told from an import by release 0.3.0.
        let is_alone = own.members.len() == 1;
        let may_stop = !is_alone || own.term >= LEAST_TERM_AFTER_CUT || is_imported(own, own_name);
        match (is_of_import, other.term > own.term) {
            (true, true) => {
                Some(Self::Newer { takes_over: may_stop && other.leader.is_some() && succeeds(other, own) })
            }
            // Each member answers before it asks, so of two such members at least one notices the other.
            _ if is_alone => Some(Self::OfLoneMember),
            (true, false) => Some(Self::Older),
            (false, _) => None,
        }
    }

    /// `other` is a name or an address.
    fn reason(self, other: &str) -> String {
        match self {
            Self::OfLoneMember => format!(
                "this member is alone in its cluster, and {other} of --initial-cluster is in another one: both would take \
                 writes. Import, restore or recover on one machine only. Stop the others, move their directories aside, add them with \
                 `etcdctl member add`, and start them with --initial-cluster-state existing"
            ),
            Self::Newer { .. } => format!(
                "the member {other} is in another cluster than this directory, in one that was imported later: both would take writes. To \
                 join that one, move this directory aside, and add this member with `etcdctl member add`. Otherwise stop that member"
            ),
            Self::Older => format!(
                "the member {other} is in another cluster, whose term says that it was imported earlier: both would take writes. Keep one \
                 of the two, and add the members of the other to it"
            ),
        }
    }
}

fn replaces(new: &NodeStatus, old: &NodeStatus) -> bool {
    let replaced = new.details.get("replaces").and_then(Value::as_array);
    replaced.into_iter().flatten().any(|id| id.as_str() == old.cluster_id.as_deref())
}

/// Whether `new` looks like a later import of the data of `old`. An unrelated cluster has another name, or only terms of elections.
fn succeeds(new: &NodeStatus, old: &NodeStatus) -> bool {
    has_name_of(new, old) && new.term > old.term && new.term >= LEAST_TERM_AFTER_CUT && !replaces(new, old)
}

/// An import has the usual name unless it is given one.
fn has_name_of(new: &NodeStatus, old: &NodeStatus) -> bool {
    new.cluster == old.cluster || new.cluster == USUAL_TOKEN
}

/// A member with the id of its flags may only have lost its directory, which must not stop the others.
fn is_imported(member: &NodeStatus, name: &str) -> bool {
    member.id != member_id(name, &member.cluster)
}

fn name_of(status: &NodeStatus, id: u64) -> Option<&str> {
    status.details.get(MEMBER_NAMES)?[id.to_string()].as_str()
}

/// Whether a member of this cluster has the id of its flags.
fn has_founder(status: &NodeStatus) -> bool {
    let is_founder = |id| name_of(status, id).is_some_and(|name| id == member_id(name, &status.cluster));
    status.members.iter().any(|member| is_founder(member.id))
}

/// The first reason for which `counts` is true. Only a member that is alone asks those of `--initial-cluster`: the flag may still name
/// machines that have left long ago.
async fn look(
    own: &NodeStatus,
    peers: &Client,
    options: &Options,
    counts: fn(Twin) -> bool,
) -> Option<String> {
    own.cluster_id.as_ref()?;
    let listed: BTreeMap<&str, &str> = options.others.iter().map(|(name, peer)| (&**peer, &**name)).collect();
    let addresses: Vec<&str> = match own.members.len() {
        1 => listed.keys().copied().collect(),
        _ => own.members.iter().filter(|member| member.id != own.id).map(|member| &*member.address).collect(),
    };
    let asked = addresses.into_iter().map(async |address| {
        let other = node_status(peers, address).await.1.ok()?;
        let twin = Twin::of(own, &options.settings.name, &other, listed.get(address).copied())?;
        counts(twin).then(|| twin.reason(listed.get(address).unwrap_or(&address)))
    });
    asked.collect::<FuturesUnordered<_>>().filter_map(ready).next().await
}

/// Why a member that has just started must not serve.
pub(super) async fn second_cluster(own: &NodeStatus, peers: &Client, options: &Options) -> Option<String> {
    look(own, peers, options, |_| true).await
}

/// Completes when a newer cluster serves at the address of one of the members. That one may not know these addresses, or may have been
/// down when this member started.
pub(super) async fn until_second_cluster(node: &Node<Store>, peers: &Client, options: &Options) -> String {
    let mut was_seen = false;
    loop {
        tokio::time::sleep(ASKS_EVERY).await;
        let own = node.status();
        let serves = |twin| twin == Twin::Newer { takes_over: true };
        let seen = look(&own, peers, options, serves).await;
        match seen {
            Some(reason) if was_seen => return reason,
            // It may be about to refuse its own start.
            _ => was_seen = seen.is_some(),
        }
    }
}

/// The other cluster may have taken writes, and be down for a moment. So a member that has met it once does not start again.
pub(super) fn mark(data: &Path, reason: String) -> Failure {
    let mark = data.join(MARK);
    let marked = std::fs::write(&mark, &reason)
        .and_then(|()| File::open(&mark)?.sync_all())
        .and_then(|()| File::open(data)?.sync_all());
    marked.unwrap_or_else(|error| tracing::error!(%error, "{} cannot be written", mark.display()));
    refuse_marked(data).err().unwrap_or_else(|| Failure::error(reason))
}

pub(super) fn refuse_marked(data: &Path) -> Result<(), Failure> {
    let mark = data.join(MARK);
    std::fs::read_to_string(&mark).map_or(Ok(()), |reason| {
        Err(Failure::error(format!(
            "{reason}. If this is the directory you want to keep, delete the file {}",
            mark.display()
        )))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A member of an imported cluster, whose id is `term`. All have the same address.
    fn member(term: u64, members: usize, has_leader: bool) -> NodeStatus {
        let one = json!({"id": 1, "address": "", "voter": true, "store_id": ""});
        NodeStatus {
            id: 1,
            term: LEAST_TERM_AFTER_CUT + term,
            leader: has_leader.then_some(1),
            members: vec![serde_json::from_value(one).unwrap(); members],
            cluster: USUAL_TOKEN.to_owned(),
            cluster_id: Some(term.to_string()),
            ..NodeStatus::default()
        }
    }

    #[test]
    fn a_member_does_not_start_beside_an_import_and_stops_only_for_one_that_takes_its_place() {
        let of_flags = |status| NodeStatus { id: member_id("name", USUAL_TOKEN), ..status };
        let named = |status| NodeStatus { cluster: "other".to_owned(), ..status };
        let elsewhere = |status| NodeStatus { address: "new".to_owned(), ..status };
        // Release 0.3.0 gives an import the term of etcd.
        let of_etcd = |term| NodeStatus { term, ..member(term, 3, true) };
        let founded = |mut status: NodeStatus| {
            status.members[1].id = member_id("founder", &status.cluster);
            status
                .details
                .insert(MEMBER_NAMES.to_owned(), json!({status.members[1].id.to_string(): "founder"}));
            status
        };
        let replacing = |mut status: NodeStatus, old: &str| {
            status.details.insert("replaces".to_owned(), json!([old]));
            status
        };
        let (three, alone) = (member(5, 3, false), member(5, 1, false));
        let newer = |takes_over| Some(Twin::Newer { takes_over });
        for (row, (own, other, wanted)) in [
            (three.clone(), member(5, 3, true), None),
            (three.clone(), NodeStatus::default(), None),
            (three.clone(), member(9, 1, true), newer(true)),
            (three.clone(), member(9, 2, false), newer(false)),
            (named(three.clone()), member(9, 1, true), newer(true)),
            (three.clone(), member(2, 3, true), Some(Twin::Older)),
            (three.clone(), member(2, 3, false), None),
            (three.clone(), named(member(9, 1, true)), newer(false)),
            (named(alone.clone()), member(2, 3, false), Some(Twin::OfLoneMember)),
            (NodeStatus { term: 1, ..alone.clone() }, member(9, 1, true), newer(true)),
            (of_flags(NodeStatus { term: 1, ..alone.clone() }), member(9, 1, true), newer(false)),
            (elsewhere(three.clone()), member(2, 1, true), Some(Twin::Older)),
            (three.clone(), of_flags(member(9, 1, true)), None),
            (three.clone(), replacing(member(9, 1, true), "5"), None),
            (alone.clone(), member(2, 1, false), Some(Twin::OfLoneMember)),
            (alone.clone(), member(2, 3, true), Some(Twin::OfLoneMember)),
            (alone.clone(), member(9, 1, true), newer(true)),
            (alone.clone(), NodeStatus { leader: Some(2), ..member(2, 3, true) }, None),
            (elsewhere(alone.clone()), member(2, 3, false), Some(Twin::OfLoneMember)),
            (
                NodeStatus { term: 1, ..three.clone() },
                NodeStatus { term: 7, ..member(9, 3, true) },
                newer(false),
            ),
            (of_flags(elsewhere(of_etcd(1))), founded(named(of_etcd(7))), None),
            (founded(elsewhere(of_etcd(1))), founded(named(of_etcd(7))), None),
            (elsewhere(three.clone()), founded(named(of_etcd(7))), Some(Twin::Older)),
            (of_flags(elsewhere(of_etcd(1))), named(of_etcd(7)), newer(false)),
            (elsewhere(of_etcd(1)), named(of_etcd(7)), newer(false)),
            (elsewhere(three.clone()), named(of_etcd(7)), Some(Twin::Older)),
            (alone.clone(), member(2, 3, false), None),
            (of_flags(alone.clone()), member(2, 3, false), Some(Twin::OfLoneMember)),
            (replacing(alone, "2"), member(2, 3, false), Some(Twin::OfLoneMember)),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(Twin::of(&own, "name", &other, Some("name")), wanted, "row {row}");
        }
    }
}
