//! The control stream, for votes, heartbeats, leader transfers and read indexes of all groups. Each request is answered
//! as soon as its answer is ready. It does not wait for earlier requests.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use openraft_adapters::{RaftTypeConfig, ServerError};
use openraft_engine::{
    HeartbeatReply, HeartbeatRequest, NodeId, ReadIndexReply, ReadIndexRequest, TimeoutNowReply,
    TimeoutNowRequest, VoteReply, VoteRequest,
};

use super::{PeerStream, StreamEnd};
use crate::wire;
use crate::wire::frame::{Frame, Kind};

/// An answer of any kind.
enum ControlReply<NID: NodeId> {
    Vote(VoteReply<NID>),
    Heartbeat(HeartbeatReply<NID>),
    TimeoutNow(TimeoutNowReply<NID>),
    ReadIndex(ReadIndexReply<NID>),
}

type Answering<NID> = BoxFuture<'static, Result<ControlReply<NID>, ServerError>>;

/// Serves the stream until it ends. At most `limit` requests of one group wait for their answer at the same time. More are
/// answered "overloaded", so that the other groups are still served.
pub(super) async fn run<C: RaftTypeConfig>(mut stream: PeerStream<C>, limit: usize) -> StreamEnd {
    let mut under_way = FuturesUnordered::new();
    // How many requests of each group are under way.
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    loop {
        let step = tokio::select! {
            biased;
            Some((group, id, answer)) = under_way.next(), if !under_way.is_empty() => {
                if let Some(count) = counts.get_mut(&group) {
                    *count -= 1;
                    if *count == 0 {
                        counts.remove(&group);
                    }
                }
                match answer {
                    Ok(ControlReply::Vote(reply)) => stream.answer(group, Kind::VoteReply, id, &reply).await,
                    Ok(ControlReply::Heartbeat(reply)) => {
                        stream.answer(group, Kind::HeartbeatReply, id, &reply).await
                    }
                    Ok(ControlReply::TimeoutNow(reply)) => {
                        stream.answer(group, Kind::TimeoutNowReply, id, &reply).await
                    }
                    Ok(ControlReply::ReadIndex(reply)) => {
                        stream.answer(group, Kind::ReadIndexReply, id, &reply).await
                    }
                    Err(error) => stream.answer_error(group, id, error).await,
                }
            },
            frame = stream.next() => match frame {
                #[cfg(feature = "next-release")]
                Ok(frame) if frame.kind == Kind::MadeUp => continue,
                Ok(Frame { group, request_id: id, .. }) if counts.get(&group).is_some_and(|n| *n >= limit) => {
                    stream.answer_error(group, id, ServerError::Overloaded).await
                }
                Ok(frame) => begin(&stream, &frame).map(|answering| {
                    let (group, id) = (frame.group, frame.request_id);
                    *counts.entry(group).or_default() += 1;
                    under_way.push(answering.map(move |answer| (group, id, answer)));
                }),
                Err(end) => Err(end),
            }
        };
        if let Err(end) = step {
            return end;
        }
    }
}

/// Passes a request to the core of its group.
fn begin<C: RaftTypeConfig>(
    stream: &PeerStream<C>,
    frame: &Frame,
) -> Result<Answering<C::NodeId>, StreamEnd> {
    let group = frame.group;
    let core = match stream.core(group) {
        Ok(core) => core,
        Err(error) => return Ok(async { Err(error) }.boxed()),
    };
    Ok(match frame.kind {
        Kind::Vote => {
            let request: VoteRequest<C::NodeId> = wire::from_frame(frame)?;
            stream.check_sender(group, request.from)?;
            core.vote(request).map(|answer| answer.map(ControlReply::Vote)).boxed()
        }
        Kind::Heartbeat => {
            let request: HeartbeatRequest<C::NodeId> = wire::from_frame(frame)?;
            stream.check_sender(group, request.from)?;
            core.heartbeat(request).map(|answer| answer.map(ControlReply::Heartbeat)).boxed()
        }
        Kind::TimeoutNow => {
            let request: TimeoutNowRequest<C::NodeId> = wire::from_frame(frame)?;
            stream.check_sender(group, request.from)?;
            core.timeout_now(request).map(|answer| answer.map(ControlReply::TimeoutNow)).boxed()
        }
        Kind::ReadIndex => {
            let request: ReadIndexRequest<C::NodeId> = wire::from_frame(frame)?;
            stream.check_sender(group, request.from)?;
            core.read_index(request).map(|answer| answer.map(ControlReply::ReadIndex)).boxed()
        }
        other => return Err(StreamEnd::Bad(format!("a {other:?} on the control stream"))),
    })
}
