//! Runs work on a thread that may block.

use std::any::Any;

use tokio::task::{JoinError, JoinHandle};

type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Like tokio's `spawn_blocking`, whose code is compiled again for every closure, and so for every
/// application.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    let task = spawn_boxed(Box::new(move || Box::new(work())));
    async move { task.await.map(|done| *done.downcast().expect("the work returns this type")) }
}

fn spawn_boxed(work: Work) -> JoinHandle<Box<dyn Any + Send>> {
    tokio::task::spawn_blocking(work)
}
