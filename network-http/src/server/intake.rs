//! The snapshots that a node is receiving, at most one per group, and the partial snapshots that it keeps
//! after a connection broke.
//!
//! A partial snapshot is a sink holding the start of the content, in memory or in the state machine's store.
//! It does not survive a restart: a store deletes partial snapshots when it is opened.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use litemap::{Entry, LiteMap};
use openraft_adapters::{ServerError, SnapshotSink};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::snapshot_offer::{Header, SnapshotOffer};
use super::space::{FailedTransfer, FailedTransfers};
use crate::task;
use crate::transfers::{Direction, KeptBytes, Progress, SnapshotTransfers};
use crate::wire::INSTALLING;
use crate::wire::snapshot_content::SnapshotContent;

/// How long a preempted transfer may take to end. It may be writing to a slow disk.
const END_WITHIN: Duration = Duration::from_secs(5);

/// The snapshots that this node is receiving.
pub(super) struct Intake {
    transfers: SnapshotTransfers,
    state: Arc<Mutex<IntakeState>>,
    pub(super) free_space: OnceLock<FreeSpace>,
    failed: Mutex<FailedTransfers>,
}

/// Measures how many bytes a snapshot may take, if that is known.
pub(super) type FreeSpace = Box<dyn Fn() -> Option<u64> + Send + Sync>;

struct IntakeState {
    /// How many transfers have begun.
    begun: u64,
    /// The transfer in progress, by group.
    current: LiteMap<u64, Current>,
    /// The partial snapshot that is kept, by group.
    kept: LiteMap<u64, KeptPart>,
}

/// A transfer in progress.
struct Current {
    header: Arc<dyn Header>,
    /// Whether everything has arrived, and the snapshot is being installed.
    installs: bool,
    /// Whether the received part may be kept. `false` once the group is removed or the server stops.
    keeps: bool,
    /// Dropped to end the transfer.
    stop: Option<oneshot::Sender<()>>,
    /// Closed once the transfer has ended and has handed over the part that it received.
    ended: watch::Receiver<()>,
}

struct KeptPart {
    /// The number of the transfer that received this part.
    number: u64,
    received: ReceivedPart,
    _bytes: KeptBytes,
}

/// The part of a snapshot that has arrived.
pub(super) struct ReceivedPart {
    header: Arc<dyn Header>,
    pub(super) content: SnapshotContent,
    pub(super) progress: Progress,
    pub(super) sink: Box<dyn SnapshotSink>,
    /// The free space before the first byte was written.
    pub(super) free_before: Option<u64>,
}

impl ReceivedPart {
    /// Abandons the transfer for this reason, and deletes the part.
    pub(super) async fn delete(self, reason: &(dyn fmt::Display + Sync)) {
        self.progress.given_up(reason);
        self.sink.abort().await;
    }
}

/// The right to receive a snapshot for a group, until this is dropped.
pub(super) struct Transfer {
    group: u64,
    number: u64,
    state: Arc<Mutex<IntakeState>>,
    /// Completes when this transfer must end, because another one waits or the group was removed.
    pub(super) stopped: oneshot::Receiver<()>,
    _ends: watch::Sender<()>,
}

impl Transfer {
    /// Records that everything has arrived, after which this transfer cannot be preempted.
    pub(super) fn installs(&self) {
        if let Some(current) = self.state.lock().current.get_mut(&self.group) {
            current.installs = true;
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.state.lock().current.remove(&self.group);
    }
}

impl Intake {
    pub(super) fn new(transfers: SnapshotTransfers) -> Self {
        let state = IntakeState { begun: 0, current: LiteMap::new(), kept: LiteMap::new() };
        Self {
            transfers,
            state: Arc::new(Mutex::new(state)),
            free_space: OnceLock::new(),
            failed: Mutex::default(),
        }
    }

    /// Returns a permit for one more transfer, or `None` if this node is at its limit.
    pub(super) fn try_acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.transfers.try_acquire_receive_permit()
    }

    /// Begins a transfer to `group`. It first ends any transfer in progress, whose connection may have broken
    /// unnoticed.
    ///
    /// # Errors
    /// If the transfer in progress comes from a newer leader, is being installed, or does not end in time.
    pub(super) async fn begin(&self, group: u64, header: &Arc<dyn Header>) -> Result<Transfer, ServerError> {
        let deadline = Instant::now() + END_WITHIN;
        loop {
            let mut before = {
                let state = &mut *self.state.lock();
                match state.current.entry(group) {
                    Entry::Occupied(entry) => entry.into_mut().preempt(&**header).map_err(refused)?,
                    Entry::Vacant(entry) => {
                        let (stop, stopped) = oneshot::channel();
                        let (ends, ended) = watch::channel(());
                        entry.insert(Current {
                            header: header.clone(),
                            installs: false,
                            keeps: true,
                            stop: Some(stop),
                            ended,
                        });
                        state.begun += 1;
                        return Ok(Transfer {
                            group,
                            number: state.begun,
                            state: self.state.clone(),
                            stopped,
                            _ends: ends,
                        });
                    }
                }
            };
            if timeout_at(deadline, before.changed()).await.is_err() {
                return Err(refused("the previous snapshot is still being written"));
            }
        }
    }

    /// Returns the part of the offered snapshot that has already arrived. That is the part kept for the
    /// group, if it is of the same snapshot from the same sender, and otherwise an empty part with a new
    /// sink.
    ///
    /// # Errors
    /// If the snapshot is unlikely to fit, or the core cannot open a sink.
    pub(super) async fn received(
        &self,
        transfer: &Transfer,
        offer: &SnapshotOffer,
    ) -> Result<ReceivedPart, ServerError> {
        let header = &offer.header;
        let length = offer.length;
        let kept = self.state.lock().kept.remove(&transfer.group);
        if let Some(KeptPart { received, .. }) = kept {
            if received.header.is_same_snapshot(&**header) && received.content.length() == length {
                return Ok(received);
            }
            received.delete(&"a different snapshot is being received").await;
        }
        let free_before = self.free_space.get().and_then(|measure| measure());
        let fits = self.failed.lock().check(Instant::now(), transfer.group, length, free_before);
        fits.map_err(|no_space| ServerError::Refused(no_space.to_string()))?;

        let sink = offer.core.begin().await?;
        let id = header.snapshot_id();
        let progress =
            self.transfers.begin(header.sender(), transfer.group, Direction::Receiving, id, length);
        let content = SnapshotContent::new(length);
        Ok(ReceivedPart { header: header.clone(), content, progress, sink, free_before })
    }

    /// Records that a transfer to `group` could not be stored, which delays the next one.
    pub(super) fn record_failure(&self, group: u64, transfer: FailedTransfer) {
        self.failed.lock().record(Instant::now(), group, transfer);
    }

    pub(super) fn forget_failures(&self, group: u64) {
        self.failed.lock().forget(group);
    }

    /// Keeps the received part for as long as the limits allow, so that the transfer can resume. Deletes it if
    /// the sender cannot resume, or if the group was removed.
    pub(super) async fn keep(&self, transfer: &Transfer, received: ReceivedPart, resumes: bool) {
        let limits = self.transfers.limits();
        let written = received.content.written();
        let wanted = resumes && written > 0 && !limits.resume_within.is_zero();
        let bytes = if wanted { self.transfers.keep(written) } else { None };
        let rest = match bytes {
            Some(bytes) => self.state.lock().keep(transfer, received, bytes),
            None => Some(received),
        };
        match rest {
            Some(received) => received.delete(&"its connection broke").await,
            None => {
                let state = Arc::downgrade(&self.state);
                task::spawn(delete_later(state, (transfer.group, transfer.number), limits.resume_within));
            }
        }
    }

    /// Ends the transfer to `group`, which this node no longer has, and deletes what was kept for it.
    pub(super) fn remove(&self, group: u64) {
        self.forget_failures(group);
        let kept = {
            let mut state = self.state.lock();
            if let Some(current) = state.current.get_mut(&group) {
                current.keeps = false;
                current.stop = None;
            }
            state.kept.remove(&group)
        };
        if let Some(KeptPart { received, .. }) = kept {
            received.progress.given_up(&"this node no longer has the group");
        }
    }

    /// Deletes all partial snapshots. The server calls this when it stops, so that the state machines' stores
    /// can close.
    pub(super) async fn clear(&self) {
        let kept = {
            let mut state = self.state.lock();
            for (_, current) in state.current.iter_mut() {
                current.keeps = false;
            }
            std::mem::take(&mut state.kept)
        };
        for (_, KeptPart { received, .. }) in kept {
            received.delete(&"this node is stopping").await;
        }
    }
}

impl Current {
    /// Ends this transfer, so that the one that `header` describes can begin. Returns a channel that closes
    /// when it has ended.
    ///
    /// # Errors
    /// Why the other one cannot begin.
    fn preempt(&mut self, header: &dyn Header) -> Result<watch::Receiver<()>, &'static str> {
        if self.header.has_later_leader_than(header) {
            return Err("a newer leader is sending a snapshot");
        }
        if self.installs {
            return Err(INSTALLING);
        }
        self.stop = None;
        Ok(self.ended.clone())
    }
}

impl IntakeState {
    /// Keeps the part that this transfer received, or returns it if it may not be kept.
    fn keep(
        &mut self,
        transfer: &Transfer,
        received: ReceivedPart,
        bytes: KeptBytes,
    ) -> Option<ReceivedPart> {
        if !self.current.get(&transfer.group).is_some_and(|current| current.keeps) {
            return Some(received);
        }
        received.progress.broke();
        self.kept.insert(transfer.group, KeptPart { number: transfer.number, received, _bytes: bytes });
        None
    }
}

fn refused(reason: &str) -> ServerError {
    ServerError::Refused(reason.to_owned())
}

/// Deletes the part that transfer `number` left for `group`, unless the transfer resumes `within` this time.
async fn delete_later(state: Weak<Mutex<IntakeState>>, (group, number): (u64, u64), within: Duration) {
    sleep(within).await;
    let Some(state) = state.upgrade() else { return };
    let kept = match state.lock().kept.entry(group) {
        Entry::Occupied(kept) if kept.get().number == number => kept.remove(),
        _ => return,
    };
    kept.received.delete(&"its connection broke, and the rest did not arrive in time").await;
}

#[cfg(test)]
mod tests {
    use openraft_adapters::SnapshotHeaderOf;
    use openraft_engine::Vote;

    use super::*;
    use crate::T;
    use crate::server::snapshot_offer::TypedHeader;

    fn under(vote: Vote<u64>) -> Arc<dyn Header> {
        let (from, to, meta) = Default::default();
        Arc::new(TypedHeader::<T>(SnapshotHeaderOf::<T> {
            from,
            admitted: None,
            to,
            vote,
            position: 0,
            meta,
        }))
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_begins_only_when_the_one_before_it_has_ended() {
        let intake = Intake::new(SnapshotTransfers::default());
        let header = under(Vote::new_committed(2, 1));
        let mut first = intake.begin(0, &header).await.unwrap();
        for _ in 0..2 {
            assert!(intake.begin(0, &header).await.is_err());
            assert!(
                first.stopped.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Closed)
            );
        }
        let _other_group = intake.begin(1, &header).await.unwrap();
        let (second, ()) = tokio::join!(intake.begin(0, &header), async { drop(first) });
        let second = second.unwrap();
        assert!(
            intake.begin(0, &under(Vote::new_committed(1, 3))).await.is_err(),
            "it comes from an earlier leader"
        );
        second.installs();
        assert!(intake.begin(0, &header).await.is_err(), "the snapshot is being installed");
    }
}
