//! Does the same work for many groups, for a limited number of them at a time.

use futures::{FutureExt, StreamExt, stream};

/// How many replicas are started, stopped or handed over at the same time.
pub(crate) const AT_ONCE: usize = 64;

/// Does `work` for each item, for a limited number of them at the same time.
pub(crate) async fn for_each<T, F: Future<Output = ()> + Send>(
    items: impl IntoIterator<Item = T>,
    mut work: impl FnMut(T) -> F,
) {
    stream::iter(items).map(|item| work(item).boxed()).buffer_unordered(AT_ONCE).collect::<()>().await;
}
