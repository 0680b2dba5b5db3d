//! Runs the same work for many groups or nodes concurrently.
//!
//! The futures are boxed, so that the code which drives them is compiled once here, and not for each kind of
//! work in each application.

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use crate::error::GroupError;

/// How many replicas are started, stopped or transferred concurrently.
pub(crate) const MAX_CONCURRENCY: usize = 64;

/// Runs `work` for each item, for up to [`MAX_CONCURRENCY`] items at a time.
pub(crate) fn for_each<'a, T, F: Future<Output = ()> + Send + 'a>(
    items: impl IntoIterator<Item = T, IntoIter: Send + 'a>,
    mut work: impl FnMut(T) -> F + Send + 'a,
) -> BoxFuture<'a, ()> {
    run_limited(Box::new(items.into_iter().map(move |item| work(item).boxed())))
}

fn run_limited<'a>(work: Box<dyn Iterator<Item = BoxFuture<'a, ()>> + Send + 'a>) -> BoxFuture<'a, ()> {
    stream::iter(work).buffer_unordered(MAX_CONCURRENCY).collect().boxed()
}

/// Waits for all `attempts`, and returns whether any has succeeded.
pub(crate) fn any_succeeds(attempts: Vec<BoxFuture<'_, bool>>) -> BoxFuture<'_, bool> {
    join_all(attempts).map(|results| results.contains(&true)).boxed()
}

/// Runs all `checks`, until the first one fails.
pub(crate) fn all_pass(
    checks: Vec<BoxFuture<'_, Result<(), GroupError>>>,
) -> BoxFuture<'_, Result<(), GroupError>> {
    FuturesUnordered::from_iter(checks).try_collect().boxed()
}
