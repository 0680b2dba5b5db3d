//! The control stream, for votes, heartbeats, leader transfers and read indexes of all groups. Each request
//! is answered as soon as its answer is ready. It does not wait for earlier requests.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use openraft_adapters::ServerError;

use super::PeerStream;
use crate::server::service::StreamEnd;
use crate::wire::frame::Frame;
#[cfg(feature = "next-release")]
use crate::wire::frame::Kind;

/// Serves the stream until it ends. At most `limit` requests of one group wait for their answer at the same
/// time. More are answered "overloaded", so that the other groups are still served.
pub(super) async fn run(mut stream: PeerStream, limit: usize) -> StreamEnd {
    let mut under_way = FuturesUnordered::new();
    // How many requests of each group are in flight.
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
                stream.answer(group, id, answer).await
            },
            frame = stream.next() => match frame {
                #[cfg(feature = "next-release")]
                Ok(frame) if frame.kind == Kind::MadeUp => continue,
                Ok(Frame { group, request_id: id, .. }) if counts.get(&group).is_some_and(|n| *n >= limit) => {
                    stream.answer_error(group, id, ServerError::Overloaded).await
                }
                Ok(frame) => stream.service.control(&frame).map(|answering| {
                    let group = frame.group;
                    let id = frame.request_id;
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
