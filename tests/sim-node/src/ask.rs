//! Calls of a node and of its replicas. Every failure becomes a sentence.

use std::fmt::Display;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::simulation::sleep;
use openraft_node::{Group, Node, ReadError};

use crate::application::Application;
use crate::database;
use crate::ledger::{Ledger, is_locked};
use crate::scene::{Cluster, SECOND};

/// Runs `work` on a node of `cluster`.
pub(crate) fn ask<'a, A: Application, T: Send + 'static, E: Display, F>(
    cluster: &'a Cluster<A>,
    id: u64,
    work: impl FnOnce(Node<A>) -> F + Send + 'a,
) -> BoxFuture<'a, Result<T, String>>
where
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let work =
        move |node| work(node).map(move |done| done.map_err(|error| format!("node {id}: {error}"))).boxed();
    cluster.on(id, work).map(|done| done.map_err(|down| down.to_string())?).boxed()
}

/// Runs `work` on a node's replica of `group`.
pub(crate) fn ask_group<'a, A: Application, T: Send + 'static, E: Display, F>(
    cluster: &'a Cluster<A>,
    (id, group): (u64, u64),
    work: impl FnOnce(Group<A>) -> F + Send + 'a,
) -> BoxFuture<'a, Result<T, String>>
where
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    ask(cluster, id, move |node| match node.group(group) {
        Some(replica) => work(replica).map(|done| done.map_err(|error| error.to_string())).boxed(),
        None => std::future::ready(Err(format!("no replica of the group {group} runs"))).boxed(),
    })
}

/// Calls `look` with the state of a node's replica of `group`, if that runs and can be read now.
pub(crate) fn peek<T>(
    cluster: &Cluster,
    (id, group): (u64, u64),
    look: impl FnOnce(&Ledger) -> T,
) -> Option<T> {
    cluster.look(id, |node| look_at(&node.group(group)?, look)).ok()?
}

/// The caller runs on the replica's node.
fn look_at<T>(replica: &Group<Ledger>, look: impl FnOnce(&Ledger) -> T) -> Option<T> {
    let mut look = Some(look);
    let mut look = |state: &Ledger| look.take().expect("only one of the two calls it")(state);
    database::peek(replica.id(), &mut look).unwrap_or_else(|| (!is_locked()).then(|| replica.peek(look)))
}

/// The state of a replica after a linearizable read.
pub(crate) fn confirmed_state(
    cluster: &Cluster,
    id: u64,
    group: u64,
) -> BoxFuture<'_, Result<Ledger, String>> {
    ask_group(cluster, (id, group), async |replica| {
        replica.read(0, Default::default()).await?;
        Ok::<_, ReadError>(state_of(&replica).await)
    })
}

/// A copy of the state, as soon as it can be read. The caller runs on the replica's node.
pub(crate) async fn state_of(replica: &Group<Ledger>) -> Ledger {
    loop {
        match look_at(replica, Ledger::clone) {
            Some(state) => return state,
            None => sleep(SECOND / 1_000).await,
        }
    }
}
