//! The whole graph: routes each vertex to its partition, and runs traversals across partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use openraft_node::api::Effect;
use openraft_node::{Client, Consistency, Node};

use crate::graph::{Change, DegreeCounts, Direction, Link};
use crate::http::{self, Failed};
use crate::plan::partition_of;
use crate::state::{Answer, Command, Query, Request, State};

/// How long a partition may be without a leader before a request fails.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(100);
/// How long `rebalance` waits for the nodes to transfer leadership.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How many changes are written as one command.
const MAX_CHANGES_PER_COMMAND: usize = 2_000;

/// The graph, as one of its nodes sees it.
#[derive(Clone)]
pub(crate) struct Database {
    pub(crate) node: Node<State>,
    /// Contacts this node first, and finds the leader of each partition from there.
    pub(crate) client: Client<State>,
    /// For `rebalance`, and for a graph that the library has not adopted yet.
    pub(crate) peers: http::Client,
    /// How many partitions the library's plan has, once there is one.
    pub(crate) planned: Arc<OnceLock<u64>>,
}

/// Creates the library's plan once this node leads. A legacy graph's partitions are adopted; a new graph gets
/// the given numbers of partitions and replicas. Returns when a plan exists.
pub(crate) async fn begin_plan(node: Node<State>, (partitions, replicas): (u64, usize)) {
    let planning = async {
        while node.plan().is_none() {
            let leads = node.status().role == "leader";
            if leads && node.confirm_read(Consistency::Linearizable).await.is_ok() {
                let legacy =
                    node.peek(|state| plan_size(state.plan.partitions.len() as u64, state.plan.replicas));
                // If this is refused, the node's status shows the reason.
                let _ = match (legacy, plan_size(partitions, replicas)) {
                    ((0, _), (partitions, replicas)) => node.begin_plan(partitions, replicas).await,
                    ((partitions, replicas), _) => node.adopt_groups(partitions, replicas).await,
                };
            }
            tokio::time::sleep(5 * PAUSE).await;
        }
    };
    tokio::select! {
        () = node.closing() => {}
        () = planning => {}
    }
}

/// Converts to the library's types. Numbers that do not fit saturate, and the library then refuses them.
fn plan_size(partitions: u64, replicas: usize) -> (u16, u8) {
    (partitions.try_into().unwrap_or(u16::MAX), replicas.try_into().unwrap_or(u8::MAX))
}

impl Database {
    fn planned(&self) -> Option<u64> {
        let count = self.planned.get().copied().or_else(|| Some(self.node.plan()?.slots.groups.into()))?;
        Some(*self.planned.get_or_init(|| count))
    }

    /// Waits until the number of partitions is known, and returns it.
    async fn partitions(&self) -> Result<u64, String> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            match self.planned().unwrap_or_else(|| self.node.peek(|state| state.plan.partitions.len() as u64))
            {
                0 if Instant::now() > deadline => {
                    return Err(
                        "the partitions are not planned yet: all nodes must start at least once".to_owned()
                    );
                }
                0 => tokio::time::sleep(PAUSE).await,
                count => return Ok(count),
            }
        }
    }

    /// Writes each change to the partition of its vertex. On success, all changes are durable. After an
    /// error, some of them may be; changes to edges are safe to retry.
    pub(crate) async fn change(&self, changes: Vec<Change>) -> Result<(), Failed> {
        let count = self.partitions().await.map_err(|reason| Failed::new(reason, Effect::NotTaken))?;
        let mut by_partition: BTreeMap<u64, Vec<Change>> = BTreeMap::new();
        for change in changes {
            by_partition.entry(partition_of(change.vertex(), count)).or_default().push(change);
        }
        let writes = by_partition.into_iter().map(|(partition, changes)| async move {
            for batch in changes.chunks(MAX_CHANGES_PER_COMMAND).map(<[Change]>::to_vec) {
                let written = match self.planned() {
                    Some(_) => {
                        self.client.group(partition).write(Command::Graph(batch)).await.map_err(Failed::from)
                    }
                    None => self.request_as_planned(partition, &Request::Change(batch)).await.map(drop),
                };
                written.map_err(|failed| failed.in_partition(partition))?;
            }
            Ok::<_, Failed>(())
        });
        try_join_all(writes).await.map(drop)
    }

    async fn ask(&self, partition: u64, query: Query, stale: bool) -> Result<Answer, String> {
        let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
        let answer = match self.planned() {
            Some(_) => {
                self.client.group(partition).read(query, consistency).await.map_err(|error| error.to_string())
            }
            None => self
                .request_as_planned(partition, &Request::Ask { query, stale })
                .await
                .map_err(|failed| failed.reason),
        };
        answer.map_err(|reason| format!("partition {partition}: {reason}"))
    }

    /// The nodes that should have each partition.
    pub(crate) fn placement(&self) -> BTreeMap<u64, Vec<u64>> {
        match self.node.plan() {
            Some(plan) => plan.groups.into_iter().map(|planned| (planned.group, planned.wanted)).collect(),
            None => self.node.peek(|state| state.plan.placement()),
        }
    }

    /// Asks all nodes to transfer leadership to the preferred leaders, and returns the current placement.
    /// The plan moves replicas automatically.
    pub(crate) async fn rebalance(&self) -> Result<BTreeMap<u64, Vec<u64>>, String> {
        self.partitions().await?;
        self.node.confirm_read(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
        self.planned()
            .ok_or("partitions cannot move until you upgrade all nodes and run `raftctl raise-version`")?;
        let members = self.node.status().members;
        let requests = members
            .iter()
            .map(|member| self.peers.post::<usize>(&member.address, "/graph/v1/hand-over", &()));
        // A node that does not answer transfers leadership later, automatically.
        let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, join_all(requests)).await;
        Ok(self.placement())
    }

    /// The edges of these vertices.
    async fn links(
        &self,
        vertices: impl IntoIterator<Item = Arc<str>>,
        direction: Direction,
        stale: bool,
    ) -> Result<Vec<Option<BTreeSet<Link>>>, String> {
        let count = self.partitions().await?;
        let mut by_partition: BTreeMap<u64, Vec<Arc<str>>> = BTreeMap::new();
        for vertex in vertices {
            by_partition.entry(partition_of(&vertex, count)).or_default().push(vertex);
        }
        let requests = by_partition.into_iter().map(|(partition, vertices)| async move {
            match self.ask(partition, Query::Links { vertices, direction }, stale).await? {
                Answer::Links(links) => Ok(links),
                other => Err(format!("partition {partition} returned an unexpected answer: {other:?}")),
            }
        });
        Ok(try_join_all(requests).await?.into_iter().flatten().collect())
    }

    /// The edges of one vertex; `None` if it does not exist.
    pub(crate) async fn neighbours(
        &self,
        vertex: &str,
        direction: Direction,
        stale: bool,
    ) -> Result<Option<BTreeSet<Link>>, String> {
        Ok(self.links([vertex.into()], direction, stale).await?.pop().flatten())
    }

    /// The vertices within `hops` hops, each with its distance. Each partition is read when the traversal
    /// reaches it, so the result is not a consistent snapshot of the whole graph.
    pub(crate) async fn reach(
        &self,
        vertex: &str,
        hops: u32,
        direction: Direction,
        stale: bool,
    ) -> Result<Option<BTreeMap<Arc<str>, u32>>, String> {
        let start: Arc<str> = vertex.into();
        let mut reached = BTreeMap::from([(start.clone(), 0)]);
        let mut frontier = vec![start];
        for hop in 1..=hops {
            let found = self.links(std::mem::take(&mut frontier), direction, stale).await?;
            if hop == 1 && found.iter().all(Option::is_none) {
                return Ok(None);
            }
            for link in found.into_iter().flatten().flatten() {
                if !reached.contains_key(&link.vertex) {
                    reached.insert(link.vertex.clone(), hop);
                    frontier.push(link.vertex);
                }
            }
            if frontier.is_empty() {
                break;
            }
        }
        Ok(Some(reached))
    }

    /// The degree distribution over all partitions.
    pub(crate) async fn degrees(
        &self,
        direction: Direction,
        top: usize,
        stale: bool,
    ) -> Result<DegreeCounts, String> {
        let requests = (1..=self.partitions().await?).map(|partition| async move {
            match self.ask(partition, Query::Degrees { direction, top }, stale).await? {
                Answer::Degrees(counts) => Ok(counts),
                other => Err(format!("partition {partition} returned an unexpected answer: {other:?}")),
            }
        });
        let mut all = DegreeCounts::default();
        for counts in try_join_all(requests).await? {
            all.add(counts, top);
        }
        Ok(all)
    }

    /// The properties of a vertex; `None` if it does not exist.
    pub(crate) async fn properties(
        &self,
        vertex: &str,
        stale: bool,
    ) -> Result<Option<BTreeMap<String, String>>, String> {
        let partition = partition_of(vertex, self.partitions().await?);
        match self.ask(partition, Query::Properties { vertex: vertex.to_owned() }, stale).await? {
            Answer::Properties(properties) => Ok(properties),
            other => Err(format!("partition {partition} returned an unexpected answer: {other:?}")),
        }
    }
}
