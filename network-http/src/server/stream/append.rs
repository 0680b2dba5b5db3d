//! The append stream: passes appends to the cores of their groups in the order in which they arrive. The answers of one
//! group come in the same order.

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::{RaftTypeConfig, ServerError};
use openraft_engine::AppendReply;

use super::in_order::InOrder;
use super::{PeerStream, StreamEnd};
use crate::wire;
use crate::wire::frame::{Frame, Kind};

type Answering<NID> = BoxFuture<'static, Result<AppendReply<NID>, ServerError>>;

/// Serves the stream until it ends. At most `limit` appends of one group wait for their answer. With more, the server
/// stops reading, and the sender must wait.
///
/// If a core does not accept an append, the peer gets an error. It then begins a new stream for this group, because the
/// appends after this one cannot be used without it.
pub(super) async fn run<C: RaftTypeConfig>(mut stream: PeerStream<C>, limit: usize) -> StreamEnd {
    let mut under_way = InOrder::new();
    // The group that has as many appends as are allowed.
    let mut at_limit: Option<u64> = None;
    loop {
        let may_read = at_limit.is_none_or(|group| under_way.unanswered(group) < limit);
        let step = tokio::select! {
            biased;
            Some((group, (id, answer))) = under_way.next() => match answer {
                Ok(reply) => stream.answer(group, Kind::AppendReply, id, &reply).await,
                Err(error) => stream.answer_error(group, id, error).await,
            },
            frame = stream.next(), if may_read => {
                frame.and_then(|frame| Ok((begin(&stream, &frame)?, frame))).map(|(answer, frame)| {
                    let id = frame.request_id;
                    let unanswered = under_way.push(frame.group, answer.map(move |answer| (id, answer)));
                    at_limit = (unanswered >= limit).then_some(frame.group);
                })
            }
        };
        if let Err(end) = step {
            return end;
        }
    }
}

/// Passes an append to the core of its group.
fn begin<C: RaftTypeConfig>(
    stream: &PeerStream<C>,
    frame: &Frame,
) -> Result<Answering<C::NodeId>, StreamEnd> {
    if frame.kind != Kind::Append {
        return Err(StreamEnd::Bad(format!("a {:?} on the append stream", frame.kind)));
    }
    let refused = |error: ServerError| Ok(async { Err(error) }.boxed());
    let core = match stream.core(frame.group) {
        Ok(core) => core,
        Err(error) => return refused(error),
    };
    let request = match wire::append_from_frame::<C>(frame) {
        Ok(request) => request,
        Err(error) => {
            // The leader gets this reason too, so that its operator sees it: perhaps its program is the newer one.
            let reason = error.to_string();
            stream.note(&reason);
            return refused(ServerError::Refused(reason));
        }
    };
    stream.check_sender(frame.group, request.header.from)?;
    Ok(core.append_entries(request))
}
