//! The two scans that find the events of lagging watchers: one of the ring, and one of the store.

use std::time::Duration;

use futures::future::join;
use openraft_node::Consistency;
use tokio::task::yield_now;

use super::Server;
use crate::store::{ChangedKeys, Gap};

/// The pause after a pass over the store. Watchers that arrive in the meantime share the next pass.
const PAUSE: Duration = Duration::from_millis(50);

impl Server {
    pub(super) async fn scan_for_watchers(&self) {
        join(self.scan_ring(), self.scan_store()).await;
    }

    async fn scan_ring(&self) {
        let has_lagging = self.shared.hub.lock().has_lagging();
        loop {
            let notified = has_lagging.notified();
            let has_scanned = self.shared.hub.lock().scan_ring();
            if has_scanned { yield_now().await } else { notified.await }
        }
    }

    async fn scan_store(&self) {
        let has_lagging = self.shared.hub.lock().has_lagging();
        loop {
            let notified = has_lagging.notified();
            if !self.shared.hub.lock().needs_store() {
                notified.await;
                continue;
            }
            while self.scan_store_once().await {}
            self.shared.env.sleep(PAUSE).await;
        }
    }

    /// Returns whether the pass continues. If the state cannot be read, the streams notice that on their own.
    async fn scan_store_once(&self) -> bool {
        let hub = &self.shared.hub;
        let Some((mut from, through)) = hub.lock().next_store_scan() else { return false };
        match self.read(Consistency::Stale, move |view| view.changed_keys(from, through)).await {
            Ok(Ok(ChangedKeys { events, next })) => {
                while from < next {
                    from = hub.lock().scan_changed_keys((from, next), &events);
                    yield_now().await;
                }
            }
            Ok(Err(Gap::Compacted(revision))) => hub.lock().give_up_before(revision),
            _ => return false,
        }
        true
    }
}
