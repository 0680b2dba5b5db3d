//! Asks many members the same question at once.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::Env;
use serde::de::DeserializeOwned;

use super::forward::Forwarder;
use super::whois::Found;

/// Calls `ask` with the id and the address of each of `members` at once. The answers are in the same order, and `None` for a
/// member that takes longer than `within`.
pub(crate) async fn ask_each<T: Send, F: Future<Output = T> + Send>(
    env: &Env,
    members: Vec<(u64, String)>,
    within: Option<Duration>,
    ask: impl Fn(u64, String) -> F,
) -> Vec<(u64, Option<T>)> {
    let in_time = |(id, address)| {
        let asking = ask(id, address);
        async move {
            match within {
                Some(within) => (id, env.timeout(within, asking).await.ok()),
                None => (id, Some(asking.await)),
            }
        }
        .boxed()
    };
    let asked: Vec<_> = members.into_iter().map(in_time).collect();
    join_all(asked).await
}

impl Forwarder {
    /// Asks each of `members` for the JSON at `path`; see [`ask_each`]. One that takes longer than `within` is silent. Another
    /// node may answer at an address, so the caller must check who has.
    pub(crate) async fn ask_members<T: DeserializeOwned + Send>(
        &self,
        members: Vec<(u64, String)>,
        path: &str,
        within: Option<Duration>,
    ) -> Vec<(u64, Found<T>)> {
        let ask = |_, address: String| async move { self.ask(&address, path).await };
        let answers = ask_each(self.env(), members, within, ask).await;
        answers.into_iter().map(|(id, found)| (id, found.unwrap_or(Found::Silent))).collect()
    }
}
