//! Executes the sender's decisions: sends heartbeats, appends and snapshots.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use openraft_adapters::engine::{HeartbeatRequest, Next, Timestamp};
use openraft_adapters::{
    AppendEntriesRequest, RaftTypeConfig, SendSnapshot, Snapshot, SnapshotSource, StorageError, transfer_time,
};

use crate::fetch::Load;
use crate::line_rate_loop::{LineRate, SnapshotStep};
use crate::signals::Signals;

impl<C: RaftTypeConfig> LineRate<C> {
    /// Sends everything that the sender allows now.
    pub(crate) fn send_what_is_due(&mut self, now: Timestamp) {
        while !self.ended
            && let Some(next) = self.sender.next(now)
        {
            match next {
                Next::Heartbeat(request) => self.send_heartbeat(request),
                Next::Read(plan) => match self.source.load_now(&plan) {
                    Some(Ok(load)) => self.send_append(load, now),
                    Some(Err(error)) => self.on_fetched(Err(error), now),
                    None => self.fetch = Some(Box::pin(self.source.clone().load(plan))),
                },
                Next::FindProbe { high, limit, .. }
                    if self.source.probe_is_low_enough(high, limit) == Some(true) =>
                {
                    self.sender.probe_at(high);
                }
                Next::FindProbe { low, high, limit } => {
                    self.fetch = Some(Box::pin(self.source.clone().probe_at(low, high, limit)));
                }
                Next::Snapshot => self.offer_snapshot(),
            }
        }
    }

    fn send_heartbeat(&mut self, request: HeartbeatRequest<C::NodeId>) {
        let network = self.ctx.network.clone();
        let timeout = self.rpc_timeout();
        self.heartbeats.push_back(Box::pin(async move { network.heartbeat(request, timeout).await }));
    }

    pub(crate) fn send_append(&mut self, load: Load<C>, now: Timestamp) {
        let last = load.last();
        let bytes = load.entries.weight();
        let header = self.sender.append(now, load.prev, last, bytes, transfer_time(bytes));
        let timeout = self.rpc_timeout();
        let stream = self.stream.get_or_insert_with(|| self.ctx.network.clone().append_stream(timeout));
        if let Err(error) = stream.send(AppendEntriesRequest { header, entries: load.entries }) {
            self.on_broken(&error, now);
        }
    }

    /// Asks whether the follower accepts a snapshot, and only then picks one. That way it gets the newest
    /// snapshot, and none is held open while the follower is busy.
    fn offer_snapshot(&mut self) {
        let network = self.ctx.network.clone();
        let timeout = self.ctx.config.snapshot_timeout;
        let snapshots = self.ctx.snapshots.clone();
        let env = self.ctx.env.clone();
        let pause = self.snapshot_pause;
        self.snapshot = Some(Box::pin(async move {
            if !pause.is_zero() {
                env.sleep(pause).await;
            }
            match network.offer_snapshot(timeout).await {
                Ok(send) => SnapshotStep::Chosen(snapshots.current().await, send),
                Err(error) => SnapshotStep::Answered(Err(error)),
            }
        }));
    }

    /// Sends `snapshot` on a stream of its own. Returns the reason if it is too old.
    pub(crate) fn send_snapshot(
        &mut self,
        snapshot: Snapshot<C>,
        send: SendSnapshot<C>,
        now: Timestamp,
    ) -> Result<(), String> {
        let header = self.sender.snapshot(now, snapshot.meta).map_err(|error| error.to_string())?;
        self.task_log().sends_snapshot(header.meta.name(), &header.meta.last_log_id);
        let source = Box::new(ReportingSource { source: snapshot.source, signals: self.signals.clone() });
        self.snapshot = Some(Box::pin(send(header, source).map(SnapshotStep::Answered)));
        Ok(())
    }
}

/// Wraps a snapshot's content, and reports each read as progress. The network reads the next chunk only after it
/// has sent the previous ones.
struct ReportingSource {
    source: Box<dyn SnapshotSource>,
    signals: Arc<Signals>,
}

#[async_trait]
impl SnapshotSource for ReportingSource {
    fn len(&self) -> u64 {
        self.source.len()
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        self.signals.snapshot_taken.store(true, Ordering::Relaxed);
        self.source.read_at(offset, max_bytes).await
    }

    fn note_progress(&self) {
        self.signals.snapshot_taken.store(true, Ordering::Relaxed);
    }
}
