//! Gives up a replica with the consent of its group: gets the leader to remove the replica, or to destroy the
//! group.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{GroupQuestion, GroupReply, GroupStage, RaftTypeConfig};

use crate::error::GroupError;
use crate::lifecycle::destroying::destroy_led;
use crate::lifecycle::replicas::Replicas;
use crate::peers::{ANSWER_TIMEOUT, Addressee, ENDED_WITHOUT_ID, STILL_CREATING, STILL_JOINING, not_now};
use crate::running::replica::{LeftReplica, Running};

/// The pause before the next member is asked.
const PAUSE: Duration = Duration::from_millis(50);
/// How late a request to join may arrive.
const MAX_JOIN_DELAY: Duration = Duration::from_secs(30);
/// After this time, the node does not try to reach the group any more.
const GIVE_UP_AFTER: Duration = Duration::from_secs(3_600);

/// See [`MultiRaft::leave`](crate::MultiRaft::leave).
pub(crate) async fn leave<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<(), GroupError> {
    let mut running = running_replica(replicas, group)?;
    let (owned, replica) = (replicas.clone(), Arc::downgrade(&running));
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
    let (owned, replica) = (replicas.clone(), Arc::downgrade(&running));
    let work = async move {
        ask_leader(&owned, &running, GroupQuestion::Destroy).await?;
        if owned.lock().destroyed(group).is_some() {
            return Ok(());
        }
        // Another node led.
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

/// Asks the leader of the group, whichever node it is, until it has done this or the time is over. Ends with
/// [`GroupError::NoReplica`] if this replica was never admitted, and no node that it knows has one.
async fn ask_leader<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    question: GroupQuestion<C::Node>,
) -> Result<(), GroupError> {
    let (group, env) = (running.group, &replicas.parts.env);
    let end = env.now() + replicas.parts.call_timeout();
    // A member that hangs uses up the time that it gets. So the leader is asked first, if one is known. It
    // gets only half of the time, because it may have been replaced.
    let (mut named, mut turns) = (running.other_leader(), 0..);
    let mut first_timeout = named.is_some().then(|| replicas.parts.call_timeout() / 2);
    // Those that have no replica of the group.
    let mut without: Vec<C::Node> = Vec::new();
    loop {
        // The members may change meanwhile.
        let (mut members, mut asked_now) = (running.others(), None);
        // Without the id of its group, a replica could take a duplicate group's answer for that of its own
        // group. One that the group has left behind may leave it, but not end it.
        if question == GroupQuestion::Leave
            && !without.is_empty()
            && running.identity.record().group_id.is_some()
        {
            members.extend(replicas.peers().rest_of_cluster(&members));
        }
        let next_member = || members.get(turns.next()? % members.len().max(1)).cloned();
        let reply = if running.leads() {
            execute_as_leader(replicas, running, &question).await?
        } else if let Some(member) = named.take().or_else(next_member) {
            let timeout = first_timeout.take().unwrap_or_else(|| end.since(env.now()));
            let asked = request_from_member(replicas, running, &member, question.clone(), timeout);
            let reply = replicas.changes.until_stopped(asked).await?;
            asked_now = Some(member.1);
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
                named =
                    Some((members.iter().find(|member| member.1 == node).and_then(|member| member.0), node));
                "the leader is changing".to_owned()
            }
            // That member may have another group with this number.
            GroupReply::Refused { reason } if has_duplicate(replicas, running, asked_now.clone()).await => {
                reason
            }
            GroupReply::Refused { reason } => return Err(GroupError::Refused { group, reason }),
            GroupReply::NotNow { reason } => reason,
            GroupReply::Joining => STILL_JOINING.to_owned(),
            GroupReply::Creating => STILL_CREATING.to_owned(),
            GroupReply::NoReplica { reason } => {
                without.extend(asked_now.filter(|node| !without.contains(node)));
                if running.was_never_admitted() && members.iter().all(|(_, node)| without.contains(node)) {
                    return Err(GroupError::NoReplica { group });
                }
                reason
            }
            other => format!("a member sent a reply from a newer release: {other:?}"),
        };
        if env.now() + PAUSE >= end {
            return Err(GroupError::Timeout { group, reason });
        }
        replicas.changes.until_stopped(env.sleep(PAUSE)).await?;
    }
}

/// Leaves or destroys a group that this node leads. Returns what it would answer to another node.
async fn execute_as_leader<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    question: &GroupQuestion<C::Node>,
) -> Result<GroupReply<C::Node>, GroupError> {
    let (me, recorded) = (running.raft.replica(), running.identity.record().group_id);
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
    let (leaves, end) = (question == GroupQuestion::Leave, replicas.parts.env.now() + timeout);
    let request = |question| {
        replicas.peers().question(running.group, running.group_id(), running.raft.replica(), question)
    };
    let reply = replicas.peers().ask(member, request(question), timeout).await?;
    let has_left = running.was_removed() || !running.raft.is_initialized();
    if !leaves || has_left || !matches!(reply, GroupReply::Done { .. }) {
        return Ok(reply);
    }
    // A leader of release 0.2.0 answers `Done` if it does not know the replica, although another node may
    // lead by now and count on it. Before it answers the next question, it asks a quorum.
    let left = end.since(replicas.parts.env.now());
    Ok(match replicas.peers().ask(member, request(GroupQuestion::StillMember), left).await? {
        GroupReply::NoMember => reply,
        GroupReply::Done { .. } => not_now("this replica is still a member"),
        other => other,
    })
}

/// Whether the node at this address has another group with the number of this replica's.
async fn has_duplicate<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    node: Option<C::Node>,
) -> bool {
    let Some((node, mine)) = node.zip(running.group_id()) else { return false };
    let reply = replicas.peers().inquire(&(None, node), running.group, ANSWER_TIMEOUT).await;
    matches!(reply, Some(GroupReply::Done { group_id }) if group_id != mine)
}

/// Asks the group once to remove a replica that has left. Keeps `left` in the table if the request must be
/// repeated.
pub(crate) async fn ask_to_leave<C: RaftTypeConfig>(replicas: &Replicas<C>, left: LeftReplica<C>) {
    let LeftReplica { group, group_id, replica, .. } = left;
    let request = replicas.peers().question(group, group_id, replica, GroupQuestion::Leave);
    let is_answered = replicas.peers().ask_members(left.members.clone(), request).await.is_some();
    let since = replicas.parts.env.now().since(left.asked_at);
    if !(is_answered && since >= MAX_JOIN_DELAY || since >= GIVE_UP_AFTER) {
        replicas.lock().left.push(left);
    }
}
