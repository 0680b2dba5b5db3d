//! Spawns boxed tasks, so that tokio's code is compiled once rather than for every type of task.

use futures::FutureExt;
use openraft_adapters::system::adopt;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::task::AbortOnDropHandle;

pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(adopt(task.boxed()))
}

/// Starts a task that is aborted with `set`.
pub(crate) fn spawn_in(set: &mut JoinSet<()>, task: impl Future<Output = ()> + Send + 'static) {
    set.spawn(adopt(task.boxed()));
}

/// Starts a task that is aborted when its handle is dropped.
pub(crate) fn spawn_owned(task: impl Future<Output = ()> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(spawn(task))
}
