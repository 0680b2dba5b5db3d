//! The route to one peer: its address, its connections, and whether it can be reached. All groups share it.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Shared as SharedFuture};
use futures::{FutureExt, TryFutureExt};
use openraft_adapters::NetworkError;
use openraft_engine::{ClusterVersion, StoreId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::append_connection::AppendConnection;
use super::bulk;
use super::connect::{self, Destination, Link, OpenError};
use super::control::Control;
use super::outage::Outage;
use super::plain::PlainRequest;
use super::shared::{SharedClient, describe};
use super::target::Target;
use crate::body::FrameBody;
use crate::task;
use crate::traffic::Counters;
use crate::transfers::SnapshotTransfers;
use crate::wire::{self, REPAIR_PATH, StreamKind};

/// An attempt to connect. All callers that need the connection wait for the same attempt.
type Opening = SharedFuture<BoxFuture<'static, Result<Arc<Control>, NetworkError>>>;

/// The control connection.
enum ControlSlot {
    None,
    Opening(Opening),
    Open(Arc<Control>),
}

/// How many connections there are for appends. The number of a group decides which one it uses.
const APPEND_CONNECTIONS: usize = 2;

/// The connections to one peer, which all groups share.
pub(crate) struct Route {
    shared: Arc<SharedClient>,
    target: Box<dyn Target>,
    /// The id of the peer, as text.
    pub(crate) node_id: String,
    address: String,
    /// The name of the peer in errors and logs.
    pub(crate) name: String,
    pub(crate) outage: Arc<Outage>,
    pub(crate) counters: Arc<Counters>,
    /// Which address the next attempt uses: 0 is that of the membership, and the target's others follow.
    next_address: Mutex<usize>,
    control: Mutex<ControlSlot>,
    /// The connections for appends. They close when no stream uses them.
    appends: [Mutex<Weak<AppendConnection>>; APPEND_CONNECTIONS],
    link_is_fast: AtomicBool,
    /// The newest cluster version that the peer supports, or 0 before it has answered.
    known_version: AtomicU16,
}

impl Route {
    /// Creates the route to `target`, whose id is displayed as `node_id`. `own_store` seeds the jitter of the
    /// pauses between attempts.
    pub(crate) fn new(
        shared: Arc<SharedClient>,
        target: Box<dyn Target>,
        node_id: String,
        address: String,
        StoreId(own_store): StoreId,
        counters: Arc<Counters>,
    ) -> Arc<Self> {
        let name = describe(&node_id, &address);
        let seed = own_store as u64 ^ (own_store >> 64) as u64 ^ u64::from(crc32fast::hash(name.as_bytes()));
        let outage = Arc::new(Outage::new(name.clone(), seed, &shared.options));
        Arc::new(Self {
            outage,
            counters,
            shared,
            target,
            node_id,
            address,
            name,
            next_address: Mutex::new(0),
            control: Mutex::new(ControlSlot::None),
            appends: Default::default(),
            link_is_fast: AtomicBool::new(false),
            known_version: AtomicU16::new(0),
        })
    }

    pub(crate) fn options(&self) -> &crate::HttpOptions {
        &self.shared.options
    }

    /// The limits for the snapshots that this node sends, on all routes together.
    pub(crate) fn transfers(&self) -> SnapshotTransfers {
        self.shared.transfers.lock().clone()
    }

    /// Opens a stream on a new connection, and records whether that succeeded.
    pub(crate) async fn open(&self, kind: StreamKind, body: FrameBody) -> Result<Link, NetworkError> {
        self.outage.gate(Instant::now())?;
        let counters = self.counters.of_kind(kind);
        match self.try_open(kind, body.counted(self.counters.clone(), kind)).await {
            Ok(link) => {
                counters.connected();
                self.outage.up();
                Ok(link)
            }
            Err(OpenError::Failed(error)) => {
                counters.failed_to_connect();
                self.outage.failed(Instant::now(), &error);
                Err(error)
            }
            Err(OpenError::Refused(refusal)) => {
                counters.failed_to_connect();
                self.counters.refused(&refusal.reason);
                Err(self.outage.refused(Instant::now(), refusal))
            }
        }
    }

    /// An open connection has broken.
    pub(crate) fn broke(&self, kind: StreamKind, error: &NetworkError) {
        self.counters.of_kind(kind).broke();
        self.outage.broke(Instant::now(), error);
    }

    async fn try_open(&self, kind: StreamKind, body: FrameBody) -> Result<Link, OpenError> {
        let mut addresses = self.target.other_addresses();
        addresses.retain(|address| *address != self.address);
        addresses.dedup();
        addresses.insert(0, self.address.clone());
        let used = *self.next_address.lock() % addresses.len();
        let address = &addresses[used];
        let result = self.open_at(&describe(&self.node_id, address), address, kind, body).await;
        if result.is_ok() {
            self.target.record_working_address(address);
        }
        *self.next_address.lock() = if result.is_ok() { used } else { used + 1 };
        result
    }

    async fn open_at(
        &self,
        name: &str,
        address: &str,
        kind: StreamKind,
        body: FrameBody,
    ) -> Result<Link, OpenError> {
        let options = &self.shared.options;
        let stream = self.shared.dialer().for_http2().dial(address).await;
        let stream = stream.map_err(|reason| NetworkError::unreachable_because(name, reason))?;
        let round_trip = self.outage.round_trip();
        let authorization = self.shared.authorization();
        let destination =
            Destination { name, target: &*self.target, address, kind, round_trip, authorization };
        let begun = Instant::now();
        let link = connect::open_stream(destination, stream, body, options).await?;
        self.outage.answered_after(begun.elapsed());
        self.known_version.store(link.known_version.0, Ordering::Relaxed);
        let cluster = self.shared.version();
        if link.known_version < cluster {
            let reason = wire::outdated("its", link.known_version, cluster);
            return Err(NetworkError::unreachable_because(name, reason).into());
        }
        Ok(link)
    }

    /// Sends an encoded repair request, and returns the response.
    pub(crate) fn ask_for_repair(
        &self,
        body: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'_, Result<Bytes, NetworkError>> {
        let request = PlainRequest {
            path: REPAIR_PATH,
            target: &self.name,
            address: &self.address,
            body,
            max_answer: self.options().max_append_bytes as usize,
            recipient: None,
            authorization: self.shared.authorization(),
        };
        request.send(self.shared.dialer(), self.options(), within, None).err_into().boxed()
    }

    /// The control connection, which is opened if there is none. The attempt continues even if the caller
    /// stops waiting: otherwise a caller with a short deadline would never get a connection that is slow to
    /// open.
    pub(crate) async fn control(self: &Arc<Self>) -> Result<Arc<Control>, NetworkError> {
        let opening = {
            let mut slot = self.control.lock();
            match &*slot {
                ControlSlot::Open(control) if control.is_open() && self.supports_cluster_version() => {
                    return Ok(control.clone());
                }
                ControlSlot::Opening(opening) => opening.clone(),
                _ => {
                    self.outage.gate(Instant::now())?;
                    let opening = self.start_control();
                    *slot = ControlSlot::Opening(opening.clone());
                    opening
                }
            }
        };
        opening.await
    }

    async fn open_control(&self) -> Result<Arc<Control>, NetworkError> {
        let (outbound, body) = FrameBody::bounded(self.options().control_queue);
        let link = self.open(StreamKind::Control, body).await?;
        Ok(Control::new(link, outbound, self.name.clone(), self.counters.clone(), self.outage.clone()))
    }

    fn start_control(self: &Arc<Self>) -> Opening {
        let peer = self.clone();
        let (report, attempt) = oneshot::channel();
        task::spawn(async move {
            let result = peer.open_control().await;
            *peer.control.lock() = match &result {
                Ok(control) => ControlSlot::Open(control.clone()),
                Err(_) => ControlSlot::None,
            };
            // Every caller may have given up.
            let _ = report.send(result);
        });
        let name = self.name.clone();
        async move {
            attempt.await.unwrap_or_else(|_| {
                Err(NetworkError::unreachable_because(name, "the connection attempt was aborted"))
            })
        }
        .boxed()
        .shared()
    }

    /// The connection for the appends of `group`, which is opened if there is none. A group always has the
    /// same one, so its messages stay in order.
    ///
    /// # Errors
    /// If the last attempt to connect has failed and it is too soon for another.
    pub(crate) fn appends(self: &Arc<Self>, group: u64) -> Result<Arc<AppendConnection>, NetworkError> {
        let mut slot = self.appends[group as usize % APPEND_CONNECTIONS].lock();
        if let Some(connection) = slot.upgrade().filter(|c| c.is_usable() && self.supports_cluster_version())
        {
            return Ok(connection);
        }
        self.outage.gate(Instant::now())?;
        let connection = AppendConnection::open(self);
        *slot = Arc::downgrade(&connection);
        Ok(connection)
    }

    /// The cluster version.
    #[cfg(feature = "next-release")]
    pub(crate) fn version(&self) -> ClusterVersion {
        self.shared.version()
    }

    pub(crate) fn known_version(&self) -> Option<ClusterVersion> {
        let known = self.known_version.load(Ordering::Relaxed);
        (known > 0).then_some(ClusterVersion(known))
    }

    /// Whether the peer supported the current cluster version at its last handshake. If not, only a new
    /// handshake can show that it has been upgraded.
    fn supports_cluster_version(&self) -> bool {
        self.known_version().is_none_or(|known| known >= self.shared.version())
    }

    /// Whether a reply has shown that the link to the peer is fast.
    pub(crate) fn link_is_fast(&self) -> bool {
        self.link_is_fast.load(Ordering::Relaxed)
    }

    /// Records that a message of `bytes` was answered `after` this long.
    pub(crate) fn answered(&self, bytes: u64, after: Duration) {
        if bulk::is_fast(bytes, after) {
            self.link_is_fast.store(true, Ordering::Relaxed);
        }
    }
}
