//! The two scans that find the events of all watchers that lag: through the ring, and through the store.

use std::time::Duration;

use futures::future::join;
use openraft_node::Consistency;
use tokio::task::yield_now;

use super::Server;
use crate::store::{Gap, Glance};

/// The pause after a sweep through the store. Watchers that arrive meanwhile share the next one.
const PAUSE: Duration = Duration::from_millis(50);

impl Server {
    pub(super) async fn scan_for_watchers(&self) {
        join(self.scan_ring(), self.scan_store()).await;
    }

    async fn scan_ring(&self) {
        let has_lagging = self.shared.hub.lock().has_lagging();
        loop {
            let told = has_lagging.notified();
            let has_scanned = self.shared.hub.lock().scan_ring();
            if has_scanned { yield_now().await } else { told.await }
        }
    }

    async fn scan_store(&self) {
        let has_lagging = self.shared.hub.lock().has_lagging();
        loop {
            let told = has_lagging.notified();
            if !self.shared.hub.lock().needs_store() {
                told.await;
                continue;
            }
            while self.take_glance().await {}
            self.shared.env.sleep(PAUSE).await;
        }
    }

    /// Returns whether the sweep goes on. If the state cannot be read, the streams find that out by themselves.
    async fn take_glance(&self) -> bool {
        let hub = &self.shared.hub;
        let Some((mut from, through)) = hub.lock().next_glance() else { return false };
        match self.read(Consistency::Stale, move |view| view.glance(from, through)).await {
            Ok(Ok(Glance { events, next })) => {
                while from < next {
                    from = hub.lock().scan_glance((from, next), &events);
                    yield_now().await;
                }
            }
            Ok(Err(Gap::Compacted(revision))) => hub.lock().give_up_before(revision),
            _ => return false,
        }
        true
    }
}
