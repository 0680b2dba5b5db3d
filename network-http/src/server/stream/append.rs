//! The append stream: passes appends to the cores of their groups in the order in which they arrive. The
//! answers of one group come in the same order.

use futures::FutureExt;

use super::PeerStream;
use super::in_order::InOrder;
use crate::server::service::StreamEnd;

/// Serves the stream until it ends. At most `limit` appends of one group wait for their answer. With more,
/// the server stops reading, and the sender must wait.
///
/// If a core does not accept an append, the peer gets an error. It then begins a new stream for this group,
/// because the appends after this one cannot be used without it.
pub(super) async fn run(mut stream: PeerStream, limit: usize) -> StreamEnd {
    let mut under_way = InOrder::new();
    // The group that has as many appends as are allowed.
    let mut at_limit: Option<u64> = None;
    loop {
        let may_read = at_limit.is_none_or(|group| under_way.unanswered(group) < limit);
        let step = tokio::select! {
            biased;
            Some((group, (id, answer))) = under_way.next() => stream.answer(group, id, answer).await,
            frame = stream.next(), if may_read => {
                frame.and_then(|frame| Ok((stream.service.append(&frame)?, frame))).map(|(answer, frame)| {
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
