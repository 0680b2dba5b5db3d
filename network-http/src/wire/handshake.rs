//! Decides which nodes may exchange messages: the server checks a hello, and the client checks the reply. It
//! does no I/O.

use bytes::Bytes;
use openraft_adapters::Identity;
use openraft_engine::{ClusterId, ClusterVersion, NodeId, Replica};

use super::frame::{Frame, Kind};
use super::{FIRST_GROUP, Hello, HelloReply, PayloadError, WIRE_VERSION};
use crate::wire;

/// Why a peer is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The reason, as text for the operator of the refused node.
    pub(crate) reason: String,
    /// Whether the reason is permanent, so that retrying soon is pointless.
    pub(crate) lasting: bool,
}

impl Refusal {
    /// Encodes the refusal as the reply to a hello. It contains no node id, so the id type does not matter.
    pub(crate) fn to_frame(&self) -> Bytes {
        let reply = HelloReply::<u64>::Refused { reason: self.reason.clone(), lasting: self.lasting };
        wire::to_versioned_frame(Kind::HelloReply, WIRE_VERSION, &reply)
    }
}

/// Fails with a permanent refusal.
fn permanent<T>(reason: String) -> Result<T, Refusal> {
    Err(Refusal { reason, lasting: true })
}

/// Fails with a refusal that may soon stop applying.
fn temporary<T>(reason: &str) -> Result<T, Refusal> {
    Err(Refusal { reason: reason.to_owned(), lasting: false })
}

/// Whether a message may name `stated` as its sender on a connection whose handshake named `peer`. In group 0,
/// a node uses the store id of its directory. In every other group it has a separate store id, which that
/// group's members check.
pub(crate) fn may_speak<NID: NodeId>(peer: Replica<NID>, group: u64, stated: Replica<NID>) -> bool {
    stated.node_id == peer.node_id && (group != FIRST_GROUP || stated.store_id == peer.store_id)
}

/// On the server, checks that the peer supports the cluster version.
///
/// # Errors
/// The refusal to send, if it does not.
pub(crate) fn check_version(known: ClusterVersion, cluster: ClusterVersion) -> Result<(), Refusal> {
    if known >= cluster {
        return Ok(());
    }
    Err(Refusal { reason: wire::outdated("your", known, cluster), lasting: true })
}

/// On the server, checks that the sender of a hello is acceptable, and returns it. `running` says whether this
/// node serves peers yet.
///
/// # Errors
/// The refusal to send, if it is not.
pub(crate) fn check_hello<NID: NodeId>(
    me: &Identity<NID>,
    running: bool,
    frame: &Frame,
) -> Result<Replica<NID>, Refusal> {
    if frame.kind != Kind::Hello {
        return permanent(format!("the first frame is {:?}, not a hello", frame.kind));
    }
    let (version, rest) = match wire::split_version(frame) {
        Ok(split) => split,
        Err(error) => return permanent(error.to_string()),
    };
    if version != WIRE_VERSION {
        return permanent(wire::other_version(version));
    }
    match wire::from_versioned(frame.kind, rest) {
        Ok(hello) => check_peer(me, running, &hello),
        Err(error) => permanent(error.to_string()),
    }
}

/// Like [`check_hello`], for a hello that is already decoded.
///
/// # Errors
/// The refusal to send, if the sender is not acceptable.
pub(crate) fn check_peer<NID: NodeId>(
    me: &Identity<NID>,
    running: bool,
    hello: &Hello<NID>,
) -> Result<Replica<NID>, Refusal> {
    if hello.cluster_name != me.cluster_name {
        return permanent(other_name(&me.cluster_name, &hello.cluster_name));
    }
    if hello.to != me.replica.node_id {
        return permanent(format!(
            "it is node {}, not node {}: this address belongs to a different node",
            me.replica.node_id, hello.to
        ));
    }
    if hello.from.node_id == me.replica.node_id {
        return permanent(if hello.from.store_id == me.replica.store_id {
            format!(
                "node {} got a connection from itself, or from a copy of its directory",
                hello.from.node_id
            )
        } else {
            format!("two nodes claim to be node {}: give each node its own id", hello.from.node_id)
        });
    }
    match (me.cluster_id, hello.cluster_id) {
        (None, _) => temporary("it is not in a cluster yet"),
        (_, None) => temporary("you are not in a cluster yet"),
        (Some(mine), Some(theirs)) if mine != theirs => permanent(format!(
            "it is in cluster {mine}, but you are in {theirs}: two clusters share a name, because they were \
             bootstrapped with different lists or directories, or one was recovered from the other"
        )),
        _ if !running => temporary("it is starting"),
        _ => Ok(hello.from),
    }
}

/// A hello that shows that a cluster expects one of its members at this node's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberCall<NID> {
    pub(crate) from: NID,
    pub(crate) to: NID,
    pub(crate) cluster_id: ClusterId,
    pub(crate) cluster_name: String,
    /// Whether the call has this node's own id and cluster name.
    pub(crate) is_for_me: bool,
}

/// Recognizes a hello from a cluster while this node is in none. The hello may have any id and cluster name,
/// because a node that has lost its directory may have lost both with it.
pub(crate) fn member_call<NID: NodeId>(me: &Identity<NID>, frame: &Frame) -> Option<MemberCall<NID>> {
    if me.cluster_id.is_some() {
        return None;
    }
    let (_, rest) = wire::split_version(frame).ok()?;
    let Hello::<NID> { to, cluster_id, cluster_name, .. } = wire::from_versioned(frame.kind, rest).ok()?;
    let is_for_me = to == me.replica.node_id && cluster_name == me.cluster_name;
    let member = Identity { replica: Replica { node_id: to, ..me.replica }, cluster_id, cluster_name };
    let from = check_hello(&member, true, frame).ok()?.node_id;
    Some(MemberCall { from, to, cluster_id: cluster_id?, cluster_name: member.cluster_name, is_for_me })
}

/// The reason to refuse a node whose cluster has another name.
pub(crate) fn other_name(mine: &str, theirs: &str) -> String {
    format!(
        "it belongs to cluster {mine:?}, but you belong to {theirs:?}: use the same cluster name on every \
         node"
    )
}

/// The answer to a hello, as the client understands it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HelloOutcome<NID> {
    Accepted(Replica<NID>),
    Refused(Refusal),
}

impl<NID> HelloOutcome<NID> {
    /// The client itself rejects the reply. That counts as a permanent refusal.
    fn rejected(reason: String) -> Self {
        Self::Refused(Refusal { reason, lasting: true })
    }
}

/// On the client, checks that the reply to its hello accepts it, and comes from `target`.
///
/// # Errors
/// If the answer cannot be understood.
pub(crate) fn check_reply<NID: NodeId>(
    target: NID,
    frame: &Frame,
) -> Result<HelloOutcome<NID>, PayloadError> {
    if frame.kind != Kind::HelloReply {
        return Ok(HelloOutcome::rejected(format!(
            "it answered the hello with a frame of kind {:?}",
            frame.kind
        )));
    }
    let (version, rest) = wire::split_version(frame)?;
    match wire::from_versioned(frame.kind, rest)? {
        HelloReply::Refused { reason, lasting } => Ok(HelloOutcome::Refused(Refusal { reason, lasting })),
        HelloReply::Accepted { .. } if version != WIRE_VERSION => Ok(HelloOutcome::rejected(format!(
            "it answered in wire format version {version}, but this node speaks version {WIRE_VERSION}: run \
             the same version of this library on all nodes"
        ))),
        HelloReply::Accepted { from } if from.node_id != target => Ok(HelloOutcome::rejected(format!(
            "node {} answered instead of node {target}: check the addresses in the list of nodes",
            from.node_id
        ))),
        HelloReply::Accepted { from } => Ok(HelloOutcome::Accepted(from)),
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::StoreId;
    use serde::Serialize;

    use super::*;
    use crate::wire::frame::FrameDecoder;

    fn replica(node_id: u64, store: u128) -> Replica<u64> {
        Replica { node_id, store_id: StoreId(store) }
    }

    fn me() -> Identity<u64> {
        Identity { replica: replica(2, 22), cluster_name: "shop".to_owned(), cluster_id: Some(ClusterId(5)) }
    }

    fn hello() -> Hello<u64> {
        Hello { cluster_name: "shop".to_owned(), cluster_id: Some(ClusterId(5)), from: replica(1, 11), to: 2 }
    }

    fn frame<T: Serialize>(kind: Kind, version: u16, value: &T) -> Frame {
        let mut bytes: Bytes = wire::to_versioned_frame(kind, version, value);
        FrameDecoder::new(10_000).decode(&mut bytes).unwrap().unwrap()
    }

    #[test]
    fn a_peer_of_the_same_cluster_is_accepted() {
        let frame = frame(Kind::Hello, WIRE_VERSION, &hello());
        assert_eq!(check_hello(&me(), true, &frame), Ok(replica(1, 11)));
    }

    #[test]
    fn every_mistake_is_refused_with_its_own_reason() {
        let changed = |change: fn(&mut Hello<u64>)| {
            let mut hello = hello();
            change(&mut hello);
            hello
        };
        let table = [
            (changed(|h| h.cluster_name = "bank".to_owned()), "belongs to cluster \"shop\"", true),
            (changed(|h| h.cluster_id = Some(ClusterId(6))), "two clusters share a name", true),
            (changed(|h| h.cluster_id = None), "you are not in a cluster yet", false),
            (changed(|h| h.to = 3), "it is node 2, not node 3", true),
            (changed(|h| h.from = replica(2, 99)), "two nodes claim to be node 2", true),
            (changed(|h| h.from = replica(2, 22)), "from itself", true),
        ];
        for (hello, words, lasting) in table {
            let refusal = check_hello(&me(), true, &frame(Kind::Hello, WIRE_VERSION, &hello)).unwrap_err();
            assert!(refusal.reason.contains(words), "{refusal:?} should say {words:?}");
            assert_eq!(refusal.lasting, lasting, "{refusal:?}");
        }
    }

    #[test]
    fn a_node_that_is_not_formed_or_not_started_asks_for_patience() {
        let frame = frame(Kind::Hello, WIRE_VERSION, &hello());
        let unformed = Identity { cluster_id: None, ..me() };
        assert!(!check_hello(&unformed, true, &frame).unwrap_err().lasting);
        assert!(!check_hello(&me(), false, &frame).unwrap_err().lasting);
    }

    #[test]
    fn a_node_in_no_cluster_notices_calls_for_any_member_of_any_cluster() {
        let call = |me: &Identity<u64>, hello| member_call(me, &frame(Kind::Hello, WIRE_VERSION, &hello));
        let unformed = Identity { cluster_id: None, ..me() };
        assert_eq!(call(&me(), hello()), None);
        for (name, from, to, is_for_me) in
            [("shop", 1, 2, true), ("shop", 1, 3, false), ("shop", 2, 3, false), ("bank", 1, 2, false)]
        {
            let found = call(
                &unformed,
                Hello { cluster_name: name.to_owned(), from: replica(from, 11), to, ..hello() },
            );
            let cluster_name = name.to_owned();
            assert_eq!(
                found,
                Some(MemberCall { from, to, cluster_id: ClusterId(5), cluster_name, is_for_me })
            );
        }
        assert_eq!(call(&unformed, Hello { cluster_id: None, ..hello() }), None);
    }

    #[test]
    fn another_wire_version_is_refused_before_the_hello_is_read() {
        let frame = frame(Kind::Hello, WIRE_VERSION + 1, &"whatever a later version may say");
        let refusal = check_hello(&me(), true, &frame).unwrap_err();
        let (mine, theirs) = (WIRE_VERSION, WIRE_VERSION + 1);
        let words = format!("wire format version {mine}, but you speak version {theirs}");
        assert!(refusal.reason.contains(&words), "{refusal:?}");
    }

    #[test]
    fn the_client_takes_no_answer_from_another_node() {
        let accepted = |from| frame(Kind::HelloReply, WIRE_VERSION, &HelloReply::Accepted { from });
        assert_eq!(check_reply(2, &accepted(replica(2, 22))), Ok(HelloOutcome::Accepted(replica(2, 22))));
        let Ok(HelloOutcome::Refused(refusal)) = check_reply(2u64, &accepted(replica(3, 33))) else {
            panic!()
        };
        assert!(refusal.reason.contains("node 3 answered instead of node 2"), "{refusal:?}");
    }

    #[test]
    fn a_refusal_by_another_version_is_still_understood() {
        let reply = HelloReply::<u64>::Refused { reason: "too old".to_owned(), lasting: true };
        let frame = frame(Kind::HelloReply, WIRE_VERSION + 1, &reply);
        let expected = Refusal { reason: "too old".to_owned(), lasting: true };
        assert_eq!(check_reply(2, &frame), Ok(HelloOutcome::Refused(expected)));
    }
}
