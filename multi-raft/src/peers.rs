//! `Peers`: sends requests about a group to other nodes, and interprets their replies.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::{GroupQuestion, GroupReply, GroupRequest, RaftTypeConfig, ReplicaOf};
use openraft_engine::{ClusterId, Node, NodeId, Replica, StoreId};

use crate::erased::parts::Parts;

/// How long a node may take to reply.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) const STILL_JOINING: &str = "it is still joining the group itself";
pub(crate) const STILL_CREATING: &str = "it is still creating the group";
/// Why a [`GroupReply::Destroyed`] is not trusted.
pub(crate) const ENDED_WITHOUT_ID: &str =
    "it reports that a group with this number was destroyed, but not which one: upgrade that node";

/// A node to ask: its id, if that is known, and its address.
pub(crate) type Addressee<C> = (Option<<C as RaftTypeConfig>::NodeId>, <C as RaftTypeConfig>::Node);

/// A request, and the node for which it is meant.
pub(crate) type AddressedRequest<C> =
    (Addressee<C>, GroupRequest<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>);

/// These addresses, sorted and deduplicated.
pub(crate) fn distinct<N: Node>(nodes: impl Iterator<Item = N>) -> Vec<N> {
    let mut sorted: Vec<N> = Vec::new();
    for node in nodes {
        if let Err(position) = sorted.binary_search(&node) {
            sorted.insert(position, node);
        }
    }
    sorted
}

/// A request that asks whether a node has a group with this number, and which one. Its sender is a node, not
/// a replica, so it has no store id.
pub(crate) fn inquiry<NID: NodeId, N: Node>(
    group: u64,
    from: NID,
    cluster_name: &str,
) -> GroupRequest<NID, N> {
    GroupRequest {
        group,
        group_id: None,
        from: Replica { node_id: from, store_id: StoreId(0) },
        cluster_name: cluster_name.to_owned(),
        question: GroupQuestion::StillMember,
    }
}

pub(crate) fn is_inquiry<NID: NodeId, N: Node>(request: &GroupRequest<NID, N>) -> bool {
    request.question == GroupQuestion::StillMember
        && request.from.store_id == StoreId(0)
        && request.group_id.is_none()
}

/// Whether this answer to an [`inquiry`] shows that the node has a replica. Release 0.2.0 names the leader if
/// it does not lead.
pub(crate) fn has_replica<N: Node>(reply: &GroupReply<N>) -> bool {
    matches!(
        reply,
        GroupReply::Done { .. } | GroupReply::Failed | GroupReply::NoMember | GroupReply::AskLeader { .. }
    )
}

/// The answer to a request that will never be granted.
pub(crate) fn refused<N: Node>(reason: String) -> GroupReply<N> {
    GroupReply::Refused { reason }
}

/// The answer to a request that may be granted later.
pub(crate) fn not_now<N: Node>(reason: impl ToString) -> GroupReply<N> {
    GroupReply::NotNow { reason: reason.to_string() }
}

/// The answer that names the leader, if one is known.
pub(crate) fn redirect<N: Node>(leader: Option<N>) -> GroupReply<N> {
    leader.map_or_else(|| not_now("it has no leader"), |node| GroupReply::AskLeader { node })
}

/// Sends requests about groups to other nodes.
pub(crate) struct Peers<'a, C: RaftTypeConfig> {
    pub(crate) parts: &'a Parts<C>,
}

impl<C: RaftTypeConfig> Clone for Peers<'_, C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C: RaftTypeConfig> Copy for Peers<'_, C> {}

impl<C: RaftTypeConfig> Peers<'_, C> {
    pub(crate) fn question(
        self,
        group: u64,
        group_id: Option<ClusterId>,
        from: ReplicaOf<C>,
        question: GroupQuestion<C::Node>,
    ) -> GroupRequest<C::NodeId, C::Node> {
        GroupRequest { group, group_id, from, cluster_name: self.parts.cluster_name.clone(), question }
    }

    /// The other nodes of the cluster that are not among `known`. A group may have moved to them.
    pub(crate) fn rest_of_cluster(self, known: &[Addressee<C>]) -> Vec<Addressee<C>> {
        let mut rest = Vec::new();
        for (id, node) in (self.parts.members)().unwrap_or_default() {
            if id != self.parts.node_id && known.iter().all(|(_, address)| *address != node) {
                rest.push((Some(id), node));
            }
        }
        rest
    }

    /// Asks one node. The error says why there is no answer.
    pub(crate) async fn ask(
        self,
        (id, node): &Addressee<C>,
        request: GroupRequest<C::NodeId, C::Node>,
        timeout: Duration,
    ) -> Result<GroupReply<C::Node>, String> {
        let asked = match id {
            Some(id) => self.parts.network.ask_node_about_group(*id, node, request),
            None => self.parts.network.ask_about_group(node, request),
        };
        match self.parts.env.timeout(timeout, asked).await {
            Ok(answer) => answer.map_err(|error| error.to_string()),
            Err(_) => Err("a member did not answer".to_owned()),
        }
    }

    /// Sends each request to its node, all at the same time. Returns the answers in the same order: `None`
    /// where there is none.
    pub(crate) async fn ask_all(
        self,
        requests: Vec<AddressedRequest<C>>,
        timeout: Duration,
    ) -> Vec<Option<GroupReply<C::Node>>> {
        let asked: Vec<_> = requests
            .into_iter()
            .map(|(to, request)| async move { self.ask(&to, request, timeout).await.ok() }.boxed())
            .collect();
        join_all(asked).await
    }

    /// Asks all `nodes` at the same time whether they have a group with this number.
    pub(crate) async fn inquire_all(
        self,
        nodes: Vec<Addressee<C>>,
        group: u64,
    ) -> Vec<Option<GroupReply<C::Node>>> {
        let request = inquiry(group, self.parts.node_id, &self.parts.cluster_name);
        let requests = nodes.into_iter().map(|node| (node, request.clone())).collect();
        self.ask_all(requests, ANSWER_TIMEOUT).await
    }

    /// Asks one node whether it has a group with this number. `None` if it does not answer.
    pub(crate) async fn inquire(
        self,
        node: &Addressee<C>,
        group: u64,
        timeout: Duration,
    ) -> Option<GroupReply<C::Node>> {
        self.ask(node, inquiry(group, self.parts.node_id, &self.parts.cluster_name), timeout).await.ok()
    }

    /// Returns the reply of the leader, or of a node that knows that the group was destroyed. A refusal does
    /// not count, because that node may have another group with this number. If none of `members` gives such
    /// a reply, asks the rest of the cluster.
    pub(crate) async fn ask_members(
        self,
        mut members: Vec<Addressee<C>>,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Option<GroupReply<C::Node>> {
        // Without the group's id, a duplicate group's reply could be mistaken for this group's.
        let mut may_have_moved = request.group_id.is_some();
        for position in 0.. {
            if position == members.len() && std::mem::take(&mut may_have_moved) {
                members.extend(self.rest_of_cluster(&members));
            }
            let Some(member) = members.get(position) else { break };
            match self.ask(member, request.clone(), ANSWER_TIMEOUT).await {
                Ok(GroupReply::AskLeader { node }) if members.iter().all(|known| known.1 != node) => {
                    members.push((None, node));
                }
                Ok(
                    reply @ (GroupReply::Done { .. }
                    | GroupReply::Ended { .. }
                    | GroupReply::NoMember
                    | GroupReply::OtherHistory),
                ) => {
                    return Some(reply);
                }
                _ => {}
            }
        }
        None
    }
}
