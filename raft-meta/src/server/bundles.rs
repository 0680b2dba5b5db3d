//! Writes of keys that wait together share one entry of the log, and one session.
//!
//! The library takes or refuses an entry as a whole. So writes share one only if they have the same caller, and if the quota judges
//! them alike. Then the outcome of the entry is true of each. A range deletion may be refused for its cost, so it
//! always has an entry of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_node::adapters::Tuning;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::Server;
use crate::api::{Error, RequestOp};
use crate::store::{Action, Command, Outcome};

/// So many writes of one kind may be under way before the next ones are bundled. Fewer would only lose time by it.
const ALONE: usize = 4;
/// A bundle lets the runtime bring further writes for this time at most. No timer is involved, so on an idle member it goes at once.
const GATHERS_FOR: Duration = Duration::from_millis(1);
/// A bundle has at most so many bytes of writes. A write with a quarter of them gains nothing by it.
const BUNDLE_BYTES: usize = 256 << 10;
/// With more lanes than these, the idle ones are dropped.
const KEPT_LANES: usize = 256;

/// The caller's name and login, and whether the quota holds.
type Kind = (Option<(String, Option<u64>)>, bool);

#[derive(Default)]
pub(super) struct Bundles(Mutex<BTreeMap<Kind, Arc<Lane>>>);

/// The writes of one kind. Each has a clone until it ends.
#[derive(Default)]
struct Lane {
    /// The bundle that came last.
    last: Mutex<Option<Arc<Mutex<Bundle>>>>,
}

#[derive(Default)]
struct Bundle {
    writes: Vec<(RequestOp, oneshot::Sender<Result<Outcome, Error>>)>,
    bytes: usize,
    is_sent: bool,
}

impl Bundles {
    fn lane_of(&self, command: &Command) -> Arc<Lane> {
        let caller = command.caller.as_ref().map(|caller| (caller.name.clone(), caller.login));
        let (kind, mut lanes) = ((caller, command.is_held_to_quota()), self.0.lock());
        if lanes.len() >= KEPT_LANES && !lanes.contains_key(&kind) {
            lanes.retain(|_, lane| Arc::strong_count(lane) > 1);
        }
        lanes.entry(kind).or_default().clone()
    }
}

impl Lane {
    /// Returns the bundle if this write has begun it.
    fn add(
        &self,
        write: RequestOp,
        bytes: usize,
        tx: oneshot::Sender<Result<Outcome, Error>>,
    ) -> Option<Arc<Mutex<Bundle>>> {
        let mut last = self.last.lock();
        if let Some(mut bundle) = last.as_ref().map(|last| last.lock())
            && !bundle.is_sent
            && bundle.bytes + bytes <= BUNDLE_BYTES
        {
            bundle.bytes += bytes;
            bundle.writes.push((write, tx));
            return None;
        }
        Some(
            last.insert(Arc::new(Mutex::new(Bundle { writes: vec![(write, tx)], bytes, is_sent: false })))
                .clone(),
        )
    }
}

impl Server {
    /// Writes a client's command of about `bytes`, with others if many are under way. Those on leases use the index of their entry.
    pub(super) async fn write_with_others(&self, command: Command, bytes: usize) -> Result<Outcome, Error> {
        let fits = matches!(command.action, Some(Action::Keys(_))) && bytes <= BUNDLE_BYTES / 4;
        if !fits || command.deletes_ranges() || !Tuning::BundleWrites.is_on() {
            return self.write_alone(command).await;
        }
        let lane = self.shared.bundles.lane_of(&command);
        let under_way = Arc::strong_count(&lane) - 1;
        let write = match command.action {
            Some(Action::Keys(write)) if under_way > ALONE && self.knows_bundles() => write,
            _ => return self.write_alone(command).await,
        };
        let (tx, rx) = oneshot::channel();
        if let Some(bundle) = lane.add(write, bytes, tx) {
            self.shared.env.spawn("bundle", self.clone().send_bundle(bundle));
        }
        rx.await.map_err(|_| Error::TIMED_OUT.because("the member has stopped"))?
    }

    async fn write_alone(&self, command: Command) -> Result<Outcome, Error> {
        let (command, awaited) = self.shared.command(command);
        awaited.answer(self.write_in_session(command).await)
    }

    /// Whether the cluster has committed a version in which all members apply a bundle alike.
    fn knows_bundles(&self) -> bool {
        let metrics = self.node.raft().metrics();
        let metrics = metrics.borrow();
        metrics.membership.membership.app_version() >= Command::BUNDLES
            && metrics.membership.log_id <= metrics.committed
    }

    async fn send_bundle(self, bundle: Arc<Mutex<Bundle>>) {
        let (env, mut seen) = (&self.shared.env, 0);
        let end = env.now() + GATHERS_FOR;
        while std::mem::replace(&mut seen, bundle.lock().writes.len()) < seen && env.now() < end {
            yield_now().await;
        }
        let waiting = {
            let mut bundle = bundle.lock();
            bundle.is_sent = true;
            std::mem::take(&mut bundle.writes)
        };
        let (writes, mut clients): (Vec<_>, Vec<_>) =
            waiting.into_iter().filter(|(_, client)| !client.is_closed()).unzip();
        let (command, awaited) = self.shared.bundle(self.caller.as_deref().cloned(), writes);
        let all_have_gone = async {
            for client in &mut clients {
                client.closed().await;
            }
        };
        let written = tokio::select! {
            biased;
            // Until then it is repeated for each new leader, also with the writes of clients that have given up.
            () = all_have_gone => return,
            written = self.write_in_session(command) => written,
        };
        for (client, awaited) in clients.into_iter().zip(awaited) {
            // A client may have gone.
            drop(client.send(awaited.answer(written.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::PutRequest;

    #[test]
    fn a_write_begins_another_bundle_if_the_last_one_is_full_or_sent() {
        let lane = Bundles::default().lane_of(&Command::default());
        let add = || lane.add(PutRequest::default().into(), BUNDLE_BYTES / 4, oneshot::channel().0);
        let begun: Vec<_> = (0..6).filter_map(|_| add()).collect();
        assert_eq!(begun.iter().map(|bundle| bundle.lock().writes.len()).collect::<Vec<_>>(), [4, 2]);
        begun[1].lock().is_sent = true;
        assert!(add().is_some());
    }
}
