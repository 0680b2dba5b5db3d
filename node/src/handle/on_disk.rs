//! The calls of `Node` and `Group` that only a state on disk has.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use openraft_adapters::StorageError;
use openraft_client::{Consistency, ReadError};

use super::group::Group;
use super::node::Node;
use crate::state::disk::app::DiskApp;
use crate::state::disk::error::StateError;
use crate::state::disk::held::HeldView;
use crate::state::disk::outgoing::Patience;
use crate::state::disk::reader::DiskReader;
use crate::state::downcast;

impl<A: DiskApp> Group<A> {
    fn reader(&self) -> Arc<DiskReader<A>> {
        downcast(self.state().clone())
    }

    /// Like [`read`](Self::read), with a function in the place of a query: for reads that only this program makes.
    /// `look` runs on a thread that may block. Other reads may use the same view before and after it.
    ///
    /// # Errors
    /// Like [`read`](Self::read).
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read_with<T: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&A::View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ReadError> {
        self.confirm(consistency).await?;
        self.reader().look(look).await
    }

    /// Streams what `write` writes from a view of this replica's state, as soon as that is as new as
    /// `consistency` requires. `write` runs on a thread of its own, and blocks while the stream is not read. In
    /// a route, give the stream to `axum::body::Body::from_stream`.
    ///
    /// The stream ends with an error if `write` fails, if it is not read for 30 seconds, or for 10 on a full disk, and after
    /// ten minutes.
    ///
    /// # Errors
    /// Like [`read`](Self::read). Also if 16 streams of this group are open, or if old views keep too much memory.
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

    /// Gives the unused room of this replica's files back to the file system, while commands and reads go on. [Tables](crate::tables)
    /// copy their rows into a new file for this.
    ///
    /// # Errors
    /// If the disk has no room for that, if the state cannot be used, and if its database has no [`DiskApp::shrink`].
    ///
    /// # Cancellation
    /// If the future is dropped, the work goes on.
    pub async fn shrink_state(&self) -> Result<(), StorageError> {
        self.reader().shrink().await
    }
}

impl<A: DiskApp<View: Send + Sync>> Group<A> {
    /// Opens a view of this replica's state, as soon as that is as new as `consistency` requires, and keeps it for
    /// [`HeldView::look`]. Unlike a [stream](Self::stream), it has no thread.
    ///
    /// A view keeps the database from reusing memory and pages. So it ends when it is dropped, when it is not used for
    /// `idle` (above five seconds, rounded up to a multiple of five) or for 10 seconds on a full disk, after `total`, and when
    /// the replica closes its database.
    ///
    /// # Errors
    /// Like [`read`](Self::read). Also if 1,024 views of this group are held, or if old views keep too much memory.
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
        self.reader().hold(Patience { idle, total }).await
    }
}

impl<A: DiskApp> Node<A> {
    /// Calls `look` with a view of the state of the group 0; see [`Group::read_with`].
    ///
    /// # Errors
    /// Like [`read`](Self::read).
    pub async fn read_with<T: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&A::View) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ReadError> {
        self.own().read_with(consistency, look).await
    }

    /// Streams a large answer from the state of the group 0; see [`Group::stream`].
    ///
    /// # Errors
    /// Like [`Group::stream`].
    pub async fn stream(
        &self,
        consistency: Consistency,
        write: impl FnOnce(&A::View, &mut dyn Write) -> Result<(), StateError> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<Bytes, ReadError>>, ReadError> {
        self.own().stream(consistency, write).await
    }

    /// Shrinks the files of this node's state of the group 0; see [`Group::shrink_state`].
    ///
    /// # Errors
    /// Like [`Group::shrink_state`].
    pub async fn shrink_state(&self) -> Result<(), StorageError> {
        self.own().shrink_state().await
    }
}

impl<A: DiskApp<View: Send + Sync>> Node<A> {
    /// Keeps a view of the state of the group 0; see [`Group::hold_view`].
    ///
    /// # Errors
    /// Like [`Group::hold_view`].
    pub async fn hold_view(
        &self,
        consistency: Consistency,
        idle: Duration,
        total: Option<Duration>,
    ) -> Result<HeldView<A>, ReadError> {
        self.own().hold_view(consistency, idle, total).await
    }
}
