//! Sends the same query to many members concurrently.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::Env;
use serde::de::DeserializeOwned;

use super::forward::Forwarder;
use super::whois::Found;

/// Calls `ask` concurrently with the id and address of each of `members`. The results are in the same order, with
/// `None` for a member that takes longer than `within`.
pub(crate) async fn ask_each<T: Send, F: Future<Output = T> + Send>(
    env: &Env,
    members: Vec<(u64, String)>,
    within: Option<Duration>,
    ask: impl Fn(u64, String) -> F,
) -> Vec<(u64, Option<T>)> {
    let mut queries = Vec::with_capacity(members.len());
    for (id, address) in members {
        let asking = ask(id, address);
        let query = async move {
            match within {
                Some(within) => (id, env.timeout(within, asking).await.ok()),
                None => (id, Some(asking.await)),
            }
        };
        queries.push(query.boxed());
    }
    join_all(queries).await
}

impl Forwarder {
    /// Asks each of `members` for the JSON at `path`; see [`ask_each`]. One that takes longer than `within` counts as
    /// silent. A different node may be listening at an address, so the caller must check who has responded.
    pub(crate) async fn ask_members<T: DeserializeOwned + Send>(
        &self,
        members: Vec<(u64, String)>,
        path: &str,
        within: Option<Duration>,
    ) -> Vec<(u64, Found<T>)> {
        let answers =
            ask_each(self.env(), members, within, |_, address| async move { self.ask(&address, path).await })
                .await;
        answers.into_iter().map(|(id, found)| (id, found.unwrap_or(Found::Silent))).collect()
    }
}
