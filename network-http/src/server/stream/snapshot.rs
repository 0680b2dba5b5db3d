//! The snapshot stream: receives the description of a snapshot, writes its content to a sink, and answers
//! whether it was installed.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::{ServerError, StorageError, transfer_time};
use openraft_engine::HumanTime;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::PeerStream;
use crate::body::Piece;
use crate::server::intake::{Intake, ReceivedPart, Transfer};
use crate::server::service::StreamEnd;
use crate::server::space::FailedTransfer;
use crate::wire::frame::{self, Frame, Kind};
use crate::wire::snapshot_content::Part;
use crate::wire::{self, FIRST_GROUP, SnapshotReady};

/// The minimum interval between progress reports to the sender.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// The features that the sender's release supports.
#[derive(Clone, Copy)]
pub(super) struct Sender {
    /// It can continue a transfer that broke.
    pub(super) resumes: bool,
    pub(super) wants_progress: bool,
}

/// Serves the stream until it ends. Each frame must arrive `within` this time after the one before was
/// handled.
pub(super) async fn run(
    mut stream: PeerStream,
    intake: &Intake,
    sender: Sender,
    within: Duration,
) -> StreamEnd {
    match receive(&mut stream, intake, sender, within).await {
        Ok(()) => StreamEnd::Closed,
        Err(end) => end,
    }
}

async fn next(stream: &mut PeerStream, within: Duration) -> Result<Frame, StreamEnd> {
    timeout(within, stream.next()).await.unwrap_or_else(|_| {
        Err(StreamEnd::Bad(format!("the snapshot made no progress for {}", HumanTime(within))))
    })
}

async fn receive(
    stream: &mut PeerStream,
    intake: &Intake,
    Sender { resumes, wants_progress }: Sender,
    within: Duration,
) -> Result<(), StreamEnd> {
    let Some(_permit) = intake.try_acquire_permit() else {
        return stream.answer_error(FIRST_GROUP, 0, ServerError::Overloaded).await;
    };
    if resumes {
        send_ready(stream, FIRST_GROUP, SnapshotReady::default()).await?;
    }
    let frame = next(stream, within).await?;
    if frame.kind != Kind::SnapshotBegin {
        return Err(StreamEnd::Bad(format!("the snapshot starts with an unexpected {:?} frame", frame.kind)));
    }
    let group = frame.group;
    let offer = stream.service.snapshot(&frame)?;
    let begun = async {
        let offer = offer?;
        let mut outvoted = offer.core.outvoted();
        if (&mut outvoted).now_or_never().is_some() {
            return Err(later_leader());
        }
        let transfer = intake.begin(group, &offer.header).await?;
        let received = intake.received(&transfer, &offer).await?;
        Ok((offer, outvoted, transfer, received))
    };
    let (offer, outvoted, mut transfer, mut received) = match begun.await {
        Ok(begun) => begun,
        Err(error) => return stream.answer_error(group, 0, error).await,
    };
    let activity = received.sink.activity().unwrap_or_default();
    let outbound = wants_progress.then(|| stream.outbound.clone());
    let mut reporter = Reporter { outbound, group, reported: activity.load(Relaxed), activity: &activity };
    let content = async {
        if resumes {
            let ready = received.content.ready();
            send_ready(stream, group, ready).await.map_err(ContentError::Broken)?;
        }
        reporter
            .during(receive_content(stream, &mut transfer, &mut received, &activity, outvoted, within))
            .await
    };
    let outcome = content.await;
    let written = received.content.written();
    let free_before = received.free_before;
    match outcome {
        Ok(()) => {}
        Err(ContentError::Broken(end)) => {
            intake.keep(&transfer, received, resumes).await;
            return Err(end);
        }
        Err(ContentError::Outvoted) => {
            // The same leader may be elected again, and then continue.
            intake.keep(&transfer, received, resumes).await;
            return stream.answer_error(group, 0, later_leader()).await;
        }
        Err(ContentError::Bad(reason)) => {
            received.delete(&reason).await;
            return Err(StreamEnd::Bad(reason));
        }
        Err(ContentError::Sink(error)) => {
            tracing::warn!(peer = %stream.service.peer(), %error, group, "cannot store a snapshot");
            intake.record_failure(group, FailedTransfer { written, free_before, cause: error.to_string() });
            received.delete(&error).await;
            return stream.answer_error(group, 0, ServerError::Stopped(error.to_string())).await;
        }
    }
    received.progress.done();
    transfer.installs();
    let installed = reporter.during(offer.core.finish(received.sink)).await;
    match &installed {
        Ok(_) => intake.forget_failures(group),
        Err(ServerError::Refused(cause)) => {
            intake.record_failure(group, FailedTransfer { written, free_before, cause: cause.clone() });
        }
        Err(_) => {}
    }
    stream.answer(group, written, installed).await
}

/// Reports to the sender that the snapshot is still being stored. Otherwise it could not see the progress
/// behind the network buffers, or during the installation.
struct Reporter<'a> {
    outbound: Option<mpsc::Sender<Piece>>,
    group: u64,
    activity: &'a AtomicU64,
    reported: u64,
}

impl Reporter<'_> {
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let Some(outbound) = &self.outbound else { return work.await };
        let mut work = pin!(work);
        loop {
            if let Ok(done) = timeout(PROGRESS_EVERY, &mut work).await {
                return done;
            }
            let now = self.activity.load(Relaxed);
            if std::mem::replace(&mut self.reported, now) != now {
                let payload = wire::to_payload(&SnapshotReady::default());
                // If the queue is full, it already holds reports.
                let _ = outbound
                    .try_send(frame::encode_small(self.group, Kind::SnapshotReady, 0, &payload).into());
            }
        }
    }
}

/// Reports to the sender how much of the snapshot this node already has.
async fn send_ready(stream: &PeerStream, group: u64, ready: SnapshotReady) -> Result<(), StreamEnd> {
    stream.answer(group, 0, Ok((Kind::SnapshotReady, wire::to_payload(&ready)))).await
}

fn later_leader() -> ServerError {
    ServerError::Refused("this node has a newer leader, or is stopping".to_owned())
}

/// Why the content did not arrive.
enum ContentError {
    /// The connection broke or went silent. The received part is intact.
    Broken(StreamEnd),
    /// This node does not accept snapshots from this leader any more. The received part is intact.
    Outvoted,
    /// The content is invalid.
    Bad(String),
    Sink(StorageError),
}

/// Writes the rest of the content to the sink, and verifies all of it against the checksum that follows.
async fn receive_content(
    stream: &mut PeerStream,
    transfer: &mut Transfer,
    received: &mut ReceivedPart,
    activity: &AtomicU64,
    mut outvoted: BoxFuture<'static, ()>,
    within: Duration,
) -> Result<(), ContentError> {
    // Before it continues, the sender may have to read its own copy of the part that is here.
    let mut time_limit = within + transfer_time(received.content.written());
    loop {
        let frame = tokio::select! {
            biased;
            _ = &mut transfer.stopped => return Err(ContentError::Broken(StreamEnd::Closed)),
            () = &mut outvoted => return Err(ContentError::Outvoted),
            frame = next(stream, time_limit) => frame.map_err(ContentError::Broken)?,
        };
        time_limit = within;
        match received.content.take(&frame).map_err(ContentError::Bad)? {
            Part::Chunk(offset) => {
                let bytes = frame.payload.len() as u64;
                received.sink.write_at(offset, frame.payload).await.map_err(ContentError::Sink)?;
                received.progress.advance(offset + bytes, bytes);
                activity.fetch_add(1, Relaxed);
            }
            Part::End => return Ok(()),
        }
    }
}
