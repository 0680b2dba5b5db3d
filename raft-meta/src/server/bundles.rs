//! Bundles concurrent key writes into one log entry and one session.
//!
//! The library accepts or refuses an entry as a whole. So writes only share an entry if they have the same
//! caller and the quota treats them alike, which makes the entry's outcome valid for each of them. A range
//! deletion may be refused for its cost, so it always gets its own entry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_node::RequestRecord;
use openraft_node::adapters::Tuning;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::Server;
use crate::api::{Error, RequestOp};
use crate::store::{Action, Command, Outcome};

/// Bundling starts once more than this many writes of one kind are in flight. With fewer, it only adds latency.
const ALONE: usize = 4;
/// How long a bundle may keep yielding to collect more writes. There is no timer, so an idle member sends it
/// immediately.
const GATHERS_FOR: Duration = Duration::from_millis(1);
/// The maximum size of a bundle's writes. A write larger than a quarter of this gains nothing from bundling.
const BUNDLE_BYTES: usize = 256 << 10;
/// Idle lanes are dropped once there are this many lanes.
const KEPT_LANES: usize = 256;

/// The caller's name and login, and whether the quota applies.
type Kind = (Option<(String, Option<u64>)>, bool);

#[derive(Default)]
pub(super) struct Bundles(Mutex<BTreeMap<Kind, Arc<Lane>>>);

/// The writes of one kind. Each write holds a reference to its lane until it completes.
#[derive(Default)]
struct Lane {
    /// The most recent bundle.
    last: Mutex<Option<Arc<Mutex<Bundle>>>>,
}

#[derive(Default)]
struct Bundle {
    writes: Vec<(RequestOp, oneshot::Sender<Result<Outcome, Error>>)>,
    bytes: usize,
    is_sent: bool,
    /// Collects the stages of the bundle's entry, for the records of its writes. The first to need it creates it.
    record: Option<RequestRecord>,
}

/// The bundle that a write was added to.
struct Added {
    bundle: Arc<Mutex<Bundle>>,
    is_new: bool,
}

impl Bundles {
    fn lane_of(&self, command: &Command) -> Arc<Lane> {
        let caller = command.caller.as_ref().map(|caller| (caller.name.clone(), caller.login));
        let kind = (caller, command.is_held_to_quota());
        let mut lanes = self.0.lock();
        if lanes.len() >= KEPT_LANES && !lanes.contains_key(&kind) {
            lanes.retain(|_, lane| Arc::strong_count(lane) > 1);
        }
        lanes.entry(kind).or_default().clone()
    }
}

impl Lane {
    fn add(&self, write: RequestOp, bytes: usize, tx: oneshot::Sender<Result<Outcome, Error>>) -> Added {
        let mut last = self.last.lock();
        if let Some(shared) = &*last
            && let mut bundle = shared.lock()
            && !bundle.is_sent
            && bundle.bytes + bytes <= BUNDLE_BYTES
        {
            bundle.bytes += bytes;
            bundle.writes.push((write, tx));
            return Added { bundle: shared.clone(), is_new: false };
        }
        let bundle = Arc::new(Mutex::new(Bundle { writes: vec![(write, tx)], bytes, ..Bundle::default() }));
        *last = Some(bundle.clone());
        Added { bundle, is_new: true }
    }
}

impl Server {
    /// Writes a client's command of about `bytes`, in a bundle if many writes are in flight. Lease commands are
    /// never bundled, because they use the index of their entry.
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
        let Added { bundle, is_new } = lane.add(write, bytes, tx);
        let of_bundle =
            bundle.lock().record.get_or_insert_with(|| self.node.raft_node().unreported_record()).clone();
        if is_new {
            self.shared.env.spawn("bundle", of_bundle.scope(self.clone().send_bundle(bundle)));
        }
        let _waiting = self.record().map(|record| record.wait_for(of_bundle));
        rx.await.map_err(|_| Error::TIMED_OUT.because("the member has stopped"))?
    }

    async fn write_alone(&self, command: Command) -> Result<Outcome, Error> {
        let (command, awaited) = self.shared.command(command);
        awaited.answer(self.write_in_session(command).await)
    }

    /// Whether the cluster has committed an application version at which all members understand bundles.
    fn knows_bundles(&self) -> bool {
        let metrics = self.node.raft().metrics();
        let metrics = metrics.borrow();
        metrics.membership.membership.app_version() >= Command::BUNDLES
            && metrics.membership.log_id <= metrics.committed
    }

    async fn send_bundle(self, bundle: Arc<Mutex<Bundle>>) {
        let env = &self.shared.env;
        let end = env.now() + GATHERS_FOR;
        let mut previous_count = 0;
        loop {
            let count = bundle.lock().writes.len();
            if count <= previous_count || env.now() >= end {
                break;
            }
            previous_count = count;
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
            // Until all clients are gone, the whole bundle is retried with each new leader, including the
            // writes of clients that have given up.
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
        let begun: Vec<_> =
            (0..6).map(|_| add()).filter(|added| added.is_new).map(|added| added.bundle).collect();
        assert_eq!(begun.iter().map(|bundle| bundle.lock().writes.len()).collect::<Vec<_>>(), [4, 2]);
        begun[1].lock().is_sent = true;
        assert!(add().is_new);
    }
}
