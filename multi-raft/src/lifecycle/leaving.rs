//! Gives up a replica with the consent of its group: gets the leader to remove the replica, or to destroy the
//! group.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{GroupQuestion, GroupReply, GroupRequest, GroupStage, RaftTypeConfig};

use crate::error::GroupError;
use crate::lifecycle::destroying::destroy_led;
use crate::lifecycle::replicas::Replicas;
use crate::peers::{ANSWER_TIMEOUT, Addressee, ENDED_WITHOUT_ID, STILL_CREATING, STILL_JOINING, not_now};
use crate::running::replica::{LeftReplica, Running};

/// The pause before the next member is asked.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a join request may be delayed in transit.
const MAX_JOIN_DELAY: Duration = Duration::from_secs(30);
/// After this time, the node stops trying to reach the group.
const GIVE_UP_AFTER: Duration = Duration::from_secs(3_600);

/// See [`MultiRaft::leave`](crate::MultiRaft::leave).
pub(crate) async fn leave<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<(), GroupError> {
    let mut running = running_replica(replicas, group)?;
    let owned = replicas.clone();
    let replica = Arc::downgrade(&running);
    let work = async move {
        loop {
            let admitted = running.admitted();
            match ask_leader(&owned, &running, GroupQuestion::Leave).await {
                // None of the nodes that it has asked can have admitted it.
                Err(GroupError::NoReplica { .. }) if admitted.is_none() => {}
                asked => asked?,
            }
            match owned.remove_unless_admitted(&running, GroupStage::Removed, admitted).await? {
                None => return Ok(()),
                Some(again) => running = again,
            }
        }
    };
    replicas.change_replica(group, replica, Box::pin(work)).await
}

/// See [`MultiRaft::destroy`](crate::MultiRaft::destroy).
pub(crate) async fn destroy<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<(), GroupError> {
    let running = running_replica(replicas, group)?;
    let owned = replicas.clone();
    let replica = Arc::downgrade(&running);
    let work = async move {
        ask_leader(&owned, &running, GroupQuestion::Destroy).await?;
        if owned.lock().destroyed(group).is_some() {
            return Ok(());
        }
        // Another node was the leader, so the local replica still has to be removed.
        owned.remove(&running, GroupStage::Destroyed { untold: Vec::new() }).await
    };
    replicas.change_replica(group, replica, Box::pin(work)).await
}

fn running_replica<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
) -> Result<Arc<Running<C>>, GroupError> {
    replicas.check_available(group)?;
    replicas.running(group).ok_or(GroupError::NoReplica { group })
}

/// Sends `question` to the group's leader, whichever node that is, until it succeeds or times out. Fails with
/// [`GroupError::NoReplica`] if this replica was never admitted, and no node that it knows has a replica.
async fn ask_leader<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    question: GroupQuestion<C::Node>,
) -> Result<(), GroupError> {
    let group = running.group;
    let env = &replicas.parts.env;
    let deadline = env.now() + replicas.parts.call_timeout();
    // A member that hangs uses up all the time that it is given, so the leader is asked first, if one is
    // known. It gets only half of the time, because it may have been replaced.
    let mut leader_hint = running.other_leader();
    let mut first_timeout = leader_hint.is_some().then(|| replicas.parts.call_timeout() / 2);
    let mut turn = 0;
    let mut without_replica: Vec<C::Node> = Vec::new();
    loop {
        // The members may change between attempts.
        let mut members = running.others();
        // The group may have moved on to other nodes. A replica that it has left behind may leave it, but not
        // destroy it. Without its group's id, it could mistake a duplicate group's reply for its own group's.
        if question == GroupQuestion::Leave
            && !without_replica.is_empty()
            && running.identity.record().group_id.is_some()
        {
            members.extend(replicas.peers().rest_of_cluster(&members));
        }
        let mut asked_node = None;
        let reply = if running.leads() {
            execute_as_leader(replicas, running, &question).await?
        } else if let Some(member) = leader_hint.take().or_else(|| next_in_turn(&members, &mut turn)) {
            let timeout = first_timeout.take().unwrap_or_else(|| deadline.since(env.now()));
            let asked = request_from_member(replicas, running, &member, question.clone(), timeout);
            let reply = replicas.changes.until_stopped(asked).await?;
            asked_node = Some(member.1);
            reply.unwrap_or_else(not_now)
        } else {
            not_now("this node is not the leader and knows no other member")
        };
        let reason = match reply {
            GroupReply::Done { .. } => return Ok(()),
            GroupReply::Ended { group_id } if running.group_id() == Some(group_id) => return Ok(()),
            // A replica that was never admitted has no data that a group needs.
            GroupReply::Ended { .. } if question == GroupQuestion::Leave && running.was_never_admitted() => {
                return Ok(());
            }
            GroupReply::Ended { .. } => "this replica does not know the id of its group yet".to_owned(),
            GroupReply::Destroyed => format!("a member replied: {ENDED_WITHOUT_ID}"),
            GroupReply::AskLeader { node } => {
                let id = members.iter().find(|(_, address)| *address == node).and_then(|(id, _)| *id);
                leader_hint = Some((id, node));
                "the leader is changing".to_owned()
            }
            // That member may have another group with this number.
            GroupReply::Refused { reason } if has_duplicate(replicas, running, asked_node.clone()).await => {
                reason
            }
            GroupReply::Refused { reason } => return Err(GroupError::Refused { group, reason }),
            GroupReply::NotNow { reason } => reason,
            GroupReply::Joining => STILL_JOINING.to_owned(),
            GroupReply::Creating => STILL_CREATING.to_owned(),
            GroupReply::NoReplica { reason } => {
                if let Some(node) = asked_node
                    && !without_replica.contains(&node)
                {
                    without_replica.push(node);
                }
                if running.was_never_admitted()
                    && members.iter().all(|(_, node)| without_replica.contains(node))
                {
                    return Err(GroupError::NoReplica { group });
                }
                reason
            }
            other => format!("a member sent a reply from a newer release: {other:?}"),
        };
        if env.now() + PAUSE >= deadline {
            return Err(GroupError::Timeout { group, reason });
        }
        replicas.changes.until_stopped(env.sleep(PAUSE)).await?;
    }
}

/// Picks `members` round-robin, and advances `turn`.
fn next_in_turn<T: Clone>(members: &[T], turn: &mut usize) -> Option<T> {
    let position = *turn % members.len().max(1);
    *turn += 1;
    members.get(position).cloned()
}

/// Leaves or destroys a group that this node leads. Returns the reply that another node would get.
async fn execute_as_leader<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    question: &GroupQuestion<C::Node>,
) -> Result<GroupReply<C::Node>, GroupError> {
    let me = running.raft.replica();
    let recorded = running.identity.record().group_id;
    let done = GroupReply::Done { group_id: recorded.unwrap_or_default() };
    Ok(match question {
        GroupQuestion::Leave => running.remove_members(|member| member == me).await.err().unwrap_or(done),
        // The others would not know which group is meant.
        _ if recorded.is_none() => not_now("this replica is still joining the group"),
        _ => match destroy_led(replicas, running).await {
            Err(GroupError::Timeout { reason, .. }) => not_now(reason),
            destroyed => destroyed.map(|()| done)?,
        },
    })
}

/// Asks another member to remove this replica, or to destroy the group.
async fn request_from_member<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    member: &Addressee<C>,
    question: GroupQuestion<C::Node>,
    timeout: Duration,
) -> Result<GroupReply<C::Node>, String> {
    let leaves = question == GroupQuestion::Leave;
    let deadline = replicas.parts.env.now() + timeout;
    let reply = replicas.peers().ask(member, request_of(replicas, running, question), timeout).await?;
    let has_left = running.was_removed() || !running.raft.is_initialized();
    if !leaves || has_left || !matches!(reply, GroupReply::Done { .. }) {
        return Ok(reply);
    }
    // A leader of release 0.2.0 replies `Done` if it does not know the replica, although a newer leader may
    // depend on that replica. It does consult a quorum before it answers `StillMember`.
    let remaining = deadline.since(replicas.parts.env.now());
    let request = request_of(replicas, running, GroupQuestion::StillMember);
    Ok(match replicas.peers().ask(member, request, remaining).await? {
        GroupReply::NoMember => reply,
        GroupReply::Done { .. } => not_now("this replica is still a member"),
        other => other,
    })
}

/// A request from the replica `running`, with its group's id as it currently knows it.
fn request_of<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    question: GroupQuestion<C::Node>,
) -> GroupRequest<C::NodeId, C::Node> {
    replicas.peers().question(running.group, running.group_id(), running.raft.replica(), question)
}

/// Whether the node at this address has a different group with the same number as this replica's.
async fn has_duplicate<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    node: Option<C::Node>,
) -> bool {
    let Some((node, local_id)) = node.zip(running.group_id()) else { return false };
    let reply = replicas.peers().inquire(&(None, node), running.group, ANSWER_TIMEOUT).await;
    matches!(reply, Some(GroupReply::Done { group_id }) if group_id != local_id)
}

/// Asks the group once to remove a replica that has left. Puts `left` back in the table if the request must
/// be sent again.
pub(crate) async fn ask_to_leave<C: RaftTypeConfig>(replicas: &Replicas<C>, left: LeftReplica<C>) {
    let LeftReplica { group, group_id, replica, .. } = left;
    let request = replicas.peers().question(group, group_id, replica, GroupQuestion::Leave);
    let is_answered = replicas.peers().ask_members(left.members.clone(), request).await.is_some();
    let elapsed = replicas.parts.env.now().since(left.asked_at);
    let is_settled = is_answered && elapsed >= MAX_JOIN_DELAY;
    if !is_settled && elapsed < GIVE_UP_AFTER {
        replicas.lock().left.push(left);
    }
}
