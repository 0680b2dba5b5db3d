//! Terms and log indexes are fencing tokens. After a restore or a recovery, both must be above all earlier ones.

use std::collections::BTreeMap;

use openraft_adapters::system::unix_micros;
use openraft_node::ReadError;

use crate::application::Application;
use crate::ask::ask_group;
use crate::scene::{Cluster, Metrics, Scene};

/// The greatest term and the greatest index of a group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tokens {
    term: u64,
    index: u64,
}

/// By group, over all clusters of a run.
pub(crate) type Highest = BTreeMap<u64, Tokens>;

pub(crate) fn note<A: Application>(scene: &Scene<A>, group: u64, metrics: &Metrics<A>) {
    let mut book = scene.book();
    let Tokens { term, index } = book.tokens.entry(group).or_default();
    (*term, *index) =
        (metrics.vote.term.max(*term), metrics.last_log.map_or(0, |last| last.index).max(*index));
}

/// All that was seen so far, and that the running nodes of `cluster` have now. At least the time of the wall clock: a
/// command cannot know that nothing is lost.
pub(crate) fn highest(scene: &Scene, cluster: &Cluster) -> Highest {
    for (id, group) in
        cluster.ids().into_iter().flat_map(|id| scene.groups().into_iter().map(move |group| (id, group)))
    {
        let metrics = cluster.look(id, |node| Some(node.group(group)?.raft().metrics().borrow().clone()));
        metrics.ok().flatten().inspect(|metrics| note(scene, group, metrics));
    }
    let (now, seen) = (cluster.as_client(unix_micros), scene.book().tokens.clone());
    let at_least_now = |Tokens { term, index }| Tokens { term: term.max(now), index: index.max(now) };
    seen.into_iter().map(|(group, tokens)| (group, at_least_now(tokens))).collect()
}

/// Checks the tokens that a replica gives out from now on. Fails if it confirms no read.
pub(crate) async fn check(
    scene: &Scene,
    cluster: &Cluster,
    (id, group): (u64, u64),
    earlier: &Highest,
) -> Result<(), String> {
    let reading = ask_group(cluster, (id, group), async |replica| {
        replica.read(0, Default::default()).await?;
        Ok::<_, ReadError>(replica.raft().metrics().borrow().clone())
    });
    let (metrics, earlier) = (reading.await?, earlier.get(&group).copied().unwrap_or_default());
    let now = Tokens { term: metrics.vote.term, index: metrics.committed.map_or(0, |last| last.index) };
    if now.term <= earlier.term || now.index <= earlier.index || now.term.max(now.index) >= 1 << 53 {
        scene.fail(format!("in the group {group}, node {id} goes on from {now:?}, after {earlier:?}"));
    }
    note(scene, group, &metrics);
    Ok(())
}
