//! The methods of `Node` and `Group` that require a state on disk.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use openraft_adapters::StorageError;
use openraft_client::{Consistency, ReadError};

use super::group::Group;
use super::node::Node;
use crate::budget::disk::Purpose;
use crate::state::disk::app::DiskApp;
use crate::state::disk::error::StateError;
use crate::state::disk::held::HeldView;
use crate::state::disk::outgoing::ViewLimits;
use crate::state::disk::reader::DiskReader;
use crate::state::downcast;

impl<A: DiskApp> Group<A> {
    fn reader(&self) -> Arc<DiskReader<A>> {
        downcast(self.state().clone())
    }

    /// Like [`read`](Self::read), but takes a function instead of a query, for reads that only this process
    /// makes. `inspect` runs on a thread that may block. Other reads may use the same view before and after it.
    ///
    /// # Errors
    /// The same as for [`read`](Self::read).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read_with<T: Send + 'static>(
        &self,
        consistency: Consistency,
        inspect: impl FnOnce(&A::View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ReadError> {
        self.confirm(consistency).await?;
        self.reader().read_with(inspect).await
    }

    /// Waits until this replica's state satisfies `consistency`, then streams whatever `write` produces from
    /// a view of it.
    ///
    /// `write` runs on its own thread, and blocks while the stream is not being read. In a route, pass the
    /// stream to `axum::body::Body::from_stream`.
    ///
    /// The stream ends with an error if `write` fails, if it goes unread for 30 seconds (10 seconds on a full
    /// disk), or after ten minutes in total.
    ///
    /// # Errors
    /// The same as for [`read`](Self::read). Also fails if this group already has 16 open streams, or if old
    /// views are holding too much memory.
    ///
    /// # Cancellation
    /// The future and the stream may be dropped at any time.
    pub async fn stream(
        &self,
        consistency: Consistency,
        write: impl FnOnce(&A::View, &mut dyn Write) -> Result<(), StateError> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<Bytes, ReadError>>, ReadError> {
        self.confirm(consistency).await?;
        self.reader().stream(write).await
    }

    /// Returns the unused space in this replica's files to the file system, while commands and reads
    /// continue. [Tables](crate::tables) do this by copying their rows into a new file.
    ///
    /// # Errors
    /// Fails if the disk lacks the free space for this, if the state is unavailable, or if the database does
    /// not implement [`DiskApp::shrink`].
    ///
    /// # Cancellation
    /// If the future is dropped, the work continues.
    pub async fn shrink_state(&self) -> Result<(), StorageError> {
        self.reader().shrink().await
    }
}

impl<A: DiskApp<View: Send + Sync>> Group<A> {
    /// Waits until this replica's state satisfies `consistency`, then opens a view of it and keeps it open
    /// for [`HeldView::look`]. Unlike a [stream](Self::stream), a held view does not occupy a thread.
    ///
    /// An open view stops the database from reusing memory and pages, so it is closed when:
    ///
    /// - you drop it;
    /// - it goes unused for `idle` (rounded up to a multiple of five seconds if it is longer than five), or
    ///   for 10 seconds on a full disk;
    /// - the state changes while the disk is nearly full and getting fuller;
    /// - `total` has elapsed; or
    /// - the replica closes its database.
    ///
    /// # Errors
    /// The same as for [`read`](Self::read). Also fails if this group already has 1,024 held views, or if old
    /// views are holding too much memory.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn hold_view(
        &self,
        consistency: Consistency,
        idle: Duration,
        total: Option<Duration>,
    ) -> Result<HeldView<A>, ReadError> {
        self.confirm(consistency).await?;
        self.reader().hold(ViewLimits { idle, total, purpose: Purpose::ClientView }).await
    }

    /// See [`Node::hold_backup`].
    pub(super) async fn hold_view_for_backup(&self, idle: Duration) -> Result<HeldView<A>, ReadError> {
        self.confirm(Consistency::Linearizable).await?;
        self.reader().hold_for_backup(ViewLimits { idle, total: None, purpose: Purpose::ClientView }).await
    }
}

impl<A: DiskApp> Node<A> {
    /// Calls `inspect` with a view of group 0's state. See [`Group::read_with`].
    ///
    /// # Errors
    /// The same as for [`read`](Self::read). With [keys](crate::Protocol::keys) and a plan, the call is
    /// refused: send a query to [`read`](Self::read), or name a [`group`](Self::group).
    pub async fn read_with<T: Send + 'static>(
        &self,
        consistency: Consistency,
        inspect: impl FnOnce(&A::View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ReadError> {
        self.group_0_for_read()?.read_with(consistency, inspect).await
    }

    /// Streams a large result from group 0's state. See [`Group::stream`].
    ///
    /// # Errors
    /// The same as for [`Group::stream`]. With [keys](crate::Protocol::keys) and a plan, the call is refused.
    pub async fn stream(
        &self,
        consistency: Consistency,
        write: impl FnOnce(&A::View, &mut dyn Write) -> Result<(), StateError> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<Bytes, ReadError>>, ReadError> {
        self.group_0_for_read()?.stream(consistency, write).await
    }

    /// Shrinks this node's state files for group 0. See [`Group::shrink_state`].
    ///
    /// # Errors
    /// The same as for [`Group::shrink_state`].
    pub async fn shrink_state(&self) -> Result<(), StorageError> {
        self.group_0().shrink_state().await
    }
}

impl<A: DiskApp<View: Send + Sync>> Node<A> {
    /// Opens a view of group 0's state and keeps it open. See [`Group::hold_view`].
    ///
    /// # Errors
    /// The same as for [`Group::hold_view`]. With [keys](crate::Protocol::keys) and a plan, the call is refused.
    pub async fn hold_view(
        &self,
        consistency: Consistency,
        idle: Duration,
        total: Option<Duration>,
    ) -> Result<HeldView<A>, ReadError> {
        self.group_0_for_read()?.hold_view(consistency, idle, total).await
    }
}
