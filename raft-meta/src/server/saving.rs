//! Serves `etcdctl snapshot save`, and raises a new cluster to the version at which that saves an etcd database.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use openraft_node::{BackupOrigin, Consistency, HeldView};

use super::seal::Seal;
use super::{Server, Shared};
use crate::api::{Empty, Error, SnapshotResponse};
use crate::store::{Command, Export, Store};

/// From this application version on, a snapshot is an etcd database. Release 0.3.0 only knows version 0, and
/// cannot restore such a file.
const SAVES_DATABASES: u16 = 1;
/// The newest version that this program knows.
pub(crate) const APP_VERSION: u16 = Command::BUNDLES;
/// How long a client may pause.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Most clients refuse messages over 4 MiB, and a single value may be larger than that.
const MESSAGE_BYTES: usize = 1 << 20;
/// How long a new cluster with a leader tries to raise its version. The library's own raise comes first.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
const RAISE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

type Pieces = BoxStream<'static, Result<SnapshotResponse, Error>>;

impl Shared {
    /// Marks this member as one that bootstraps its cluster, at this start or an earlier one. If the cluster is
    /// new, the member raises it to the newest application version. Call this before [`Server::run`].
    pub fn forming(&self) {
        self.is_bootstrapping.store(true, Ordering::Relaxed);
    }
}

impl Server {
    /// Streams a backup with the trailer that etcdctl expects. It contains every write acknowledged before
    /// the call.
    pub async fn snapshot(self, _: Empty) -> Result<Pieces, Error> {
        self.check_state()?;
        self.check_root(Consistency::Linearizable).await?;
        let held = self.node.hold_backup(IDLE_TIMEOUT).await;
        let (held, origin) = held.map_err(|error| Error::TIMED_OUT.because(error))?;
        if origin.app_version() < SAVES_DATABASES {
            drop(held);
            tracing::info!(
                "saving a snapshot in the old format, which etcd cannot read: run `raft-meta raise-version \
                 --app` to switch to etcd's format"
            );
            return Ok(sealed(self.backup_of_library().await?));
        }
        let pieces = sealed(database(self.clone(), held.into(), origin.clone()));
        let tracked = stream::try_unfold((pieces, self, origin), async |(mut pieces, server, origin)| {
            let piece = pieces.try_next().await?;
            if piece.is_none() {
                server.node.note_backup_sent(&origin);
            }
            Ok(piece.map(|piece| (piece, (pieces, server, origin))))
        });
        Ok(tracked.boxed())
    }

    async fn backup_of_library(&self) -> Result<Pieces, Error> {
        let backup = self.node.backup(Consistency::Linearizable).await;
        let pieces = backup.map_err(|error| Error::TIMED_OUT.because(error))?;
        let pieces = pieces.map_err(|error| incomplete(Error::TIMED_OUT.because(error)));
        Ok(pieces.map_ok(|blob| SnapshotResponse { remaining_bytes: 0, blob }).boxed())
    }

    /// Raises a newly bootstrapped cluster to [`APP_VERSION`]. A cluster that has already served keeps its
    /// version, so that it can still be downgraded. The check is needed because a member that lost its
    /// directory also starts as if it were bootstrapping.
    pub(super) async fn raise_new_cluster(&self) {
        let env = &self.shared.env;
        let mut end = None;
        while self.shared.is_bootstrapping.load(Ordering::Relaxed) {
            match self.is_new_cluster().await {
                Ok(false) => return,
                Ok(true) => {
                    let end = *end.get_or_insert(env.now() + RAISE_TIMEOUT);
                    let Err(error) = self.node.raise_app_version(Some(APP_VERSION)).await else { return };
                    if env.now() >= end {
                        return tracing::info!(
                            %error,
                            "snapshots use the old format until you run `raft-meta raise-version --app`"
                        );
                    }
                }
                // There is no leader yet.
                Err(_) => {}
            }
            env.sleep(RAISE_RETRY_INTERVAL).await;
        }
    }

    /// Whether the cluster has only founding members, and none has announced itself yet. A member of an older
    /// release announces itself immediately. Keys are ignored, because a waiting client may write before the
    /// members do.
    async fn is_new_cluster(&self) -> Result<bool, Error> {
        let is_unannounced =
            self.read(Consistency::Linearizable, |view| Ok(view.members()?.is_empty())).await?;
        let stored = self.node.raft().metrics().borrow().membership.clone();
        Ok(is_unannounced && stored.membership.nodes().values().all(|member| member.admitted.index == 0))
    }
}

/// Explains why a snapshot has ended early. `request timed out` would say nothing about a full disk.
fn incomplete(error: Error) -> Error {
    if error.message == Error::TIMED_OUT.message {
        error.spelled_out("the snapshot is incomplete")
    } else {
        error
    }
}

/// An etcd database that is being sent. The next export step runs while the previous one's output is in transit.
struct Sending {
    server: Server,
    held: Arc<HeldView<Store>>,
    /// `None` once the last step has ended.
    next_step: Option<BoxFuture<'static, Result<(Bytes, Export), Error>>>,
    /// Output of the last step that has not been sent yet.
    unsent: Bytes,
    /// How many bytes later steps will write.
    later_bytes: u64,
}

impl Sending {
    fn begin_step(&mut self, mut export: Export) {
        let step = self.server.scan_held(&self.held, move |view| Ok((export.step(view)?.into(), export)));
        self.next_step = Some(step.boxed());
    }

    async fn next(mut self) -> Result<Option<(SnapshotResponse, Self)>, Error> {
        while self.unsent.is_empty() {
            let Some(step) = self.next_step.take() else { return Ok(None) };
            let (bytes, export) = step.await.map_err(incomplete)?;
            self.unsent = bytes;
            self.later_bytes = export.bytes_left().unwrap_or(u64::MAX);
            if self.later_bytes > 0 {
                self.begin_step(export);
            }
        }
        let blob = self.unsent.split_to(self.unsent.len().min(MESSAGE_BYTES));
        let remaining_bytes = self.later_bytes + self.unsent.len() as u64;
        Ok(Some((SnapshotResponse { remaining_bytes, blob }, self)))
    }
}

fn database(server: Server, held: Arc<HeldView<Store>>, origin: BackupOrigin) -> Pieces {
    let mut sending = Sending { server, held, next_step: None, unsent: Bytes::new(), later_bytes: 0 };
    sending.begin_step(Export::new(origin));
    stream::try_unfold(sending, Sending::next).boxed()
}

fn sealed(pieces: Pieces) -> Pieces {
    let sealed = stream::try_unfold(Some((pieces, Seal::default())), async |saving| {
        let Some((mut pieces, mut seal)) = saving else { return Ok(None) };
        let Some(piece) = pieces.try_next().await? else {
            return Ok(Some((SnapshotResponse { remaining_bytes: 0, blob: seal.end().await.into() }, None)));
        };
        seal.add(piece.blob.clone()).await;
        Ok(Some((piece, Some((pieces, seal)))))
    });
    sealed.boxed()
}
