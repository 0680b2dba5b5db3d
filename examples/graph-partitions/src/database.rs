//! The whole graph: finds the partition of a vertex, on this node or on another one, and walks over several
//! partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use openraft_node::api::Effect;
use openraft_node::multi::place;
use openraft_node::{Consistency, Node};

use crate::graph::{Change, DegreeCounts, Direction, Link};
use crate::http::{Client, Failed};
use crate::plan::{Plan, PlanChange, Stage};
use crate::state::{Answer, Command, Query, Request, State};

/// How long a partition may be without a leader before a request fails.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(100);
/// How many changes are written as one command.
const CHANGES_AT_ONCE: usize = 2_000;

/// The graph, as one of its nodes sees it.
#[derive(Clone)]
pub(crate) struct Database {
    pub(crate) node: Node<State>,
    pub(crate) client: Client,
}

impl Database {
    /// The plan, once there is one.
    async fn plan(&self) -> Result<Plan, String> {
        let end = Instant::now() + PATIENCE;
        loop {
            let plan = self.node.peek(|state| state.plan.clone());
            if !plan.partitions.is_empty() {
                return Ok(plan);
            }
            if Instant::now() > end {
                return Err("the partitions are not planned yet: most nodes must run".to_owned());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Changes vertices, wherever their partitions are. When this returns, all changes are durable. After an
    /// error, some of them may be; it is safe to repeat those of edges.
    pub(crate) async fn change(&self, changes: Vec<Change>) -> Result<(), Failed> {
        let plan = self.plan().await.map_err(|reason| Failed::new(reason, Effect::NotTaken))?;
        let mut by_partition: BTreeMap<u64, Vec<Change>> = BTreeMap::new();
        for change in changes {
            let partition = plan.partition_of(change.vertex()).unwrap_or_default();
            by_partition.entry(partition).or_default().push(change);
        }
        let writes = by_partition.into_iter().map(|(partition, changes)| async move {
            for some in changes.chunks(CHANGES_AT_ONCE) {
                self.request(partition, &Request::Change(some.to_vec())).await?;
            }
            Ok::<_, Failed>(())
        });
        try_join_all(writes).await.map(drop)
    }

    async fn ask(&self, partition: u64, query: Query, stale: bool) -> Result<Answer, String> {
        self.request(partition, &Request::Ask { query, stale }).await.map_err(|failed| failed.reason)
    }

    /// Sends a request to the partition, on this node, if it has a replica, or else on another one that has.
    /// Tries again until this succeeds or takes too long, but only while that is safe.
    async fn request(&self, partition: u64, request: &Request) -> Result<Answer, Failed> {
        let end = Instant::now() + PATIENCE;
        let mut attempt = 0;
        loop {
            let answered = if !self.is_complete(partition) {
                Err(Failed::new(
                    "it is not on all planned nodes yet: they must all run once",
                    Effect::NotTaken,
                ))
            } else if self.node.groups().get(partition).is_some() {
                self.answer(partition, request.clone()).await
            } else {
                match self.member(partition, attempt) {
                    Some(member) => {
                        self.client.post(&member, &format!("/graph/v1/partitions/{partition}"), request).await
                    }
                    None => Err(Failed::new("no node has it yet", Effect::NotTaken)),
                }
            };
            match answered {
                Err(Failed { reason, may_take_effect: true }) if !request.is_repeatable() => {
                    let reason = format!("partition {partition}: it may have been written: {reason}");
                    return Err(Failed { reason, may_take_effect: true });
                }
                Err(Failed { reason, .. }) if Instant::now() > end => {
                    return Err(Failed::new(format!("partition {partition}: {reason}"), Effect::NotTaken));
                }
                Err(_) => tokio::time::sleep(PAUSE).await,
                Ok(answer) => return Ok(answer),
            }
            attempt += 1;
        }
    }

    fn is_complete(&self, partition: u64) -> bool {
        let place = |state: &State| Some(state.plan.partitions.get(&partition)?.stage == Stage::Complete);
        self.node.peek(place).unwrap_or_default()
    }

    /// Carries out a request on this node's replica of the partition.
    pub(crate) async fn answer(&self, partition: u64, request: Request) -> Result<Answer, Failed> {
        let group = self.node.groups().get(partition);
        let group = group.ok_or_else(|| {
            Failed::new(format!("this node has no replica of the partition {partition}"), Effect::NotTaken)
        })?;
        match request {
            Request::Change(changes) => {
                let written = group.write(Command::Graph(changes)).await;
                written.map(|()| Answer::Changed).map_err(|error| Failed::new(&error, error.code().effect()))
            }
            Request::Ask { query, stale } => {
                let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
                group.read(query, consistency).await.map_err(|error| Failed::new(error, Effect::NotTaken))
            }
        }
    }

    /// The address of another node that has the partition, in turn.
    fn member(&self, partition: u64, attempt: usize) -> Option<String> {
        let nodes =
            self.node.peek(|state| state.plan.partitions.get(&partition).map(|place| place.nodes.clone()))?;
        let metrics = self.node.raft().metrics();
        let metrics = metrics.borrow();
        let members = metrics.membership.membership.nodes();
        let found: Vec<&str> =
            nodes.iter().filter_map(|id| Some(members.get(id)?.node.addr.as_str())).collect();
        (!found.is_empty()).then(|| found[attempt % found.len()].to_owned())
    }

    /// The edges of these vertices.
    async fn links(
        &self,
        vertices: impl IntoIterator<Item = Arc<str>>,
        direction: Direction,
        stale: bool,
    ) -> Result<Vec<Option<BTreeSet<Link>>>, String> {
        let plan = self.plan().await?;
        let mut by_partition: BTreeMap<u64, Vec<Arc<str>>> = BTreeMap::new();
        for vertex in vertices {
            by_partition.entry(plan.partition_of(&vertex).unwrap_or_default()).or_default().push(vertex);
        }
        let asked = by_partition.into_iter().map(|(partition, vertices)| async move {
            match self.ask(partition, Query::Links { vertices, direction }, stale).await? {
                Answer::Links(links) => Ok(links),
                other => Err(format!("partition {partition} gave another answer: {other:?}")),
            }
        });
        Ok(try_join_all(asked).await?.into_iter().flatten().collect())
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

    /// All vertices that can be reached in at most `hops` steps, with the number of steps. Each partition is
    /// read as it is when the walk comes to it, so the result is no snapshot of the whole graph.
    pub(crate) async fn reach(
        &self,
        vertex: &str,
        hops: u32,
        direction: Direction,
        stale: bool,
    ) -> Result<Option<BTreeMap<Arc<str>, u32>>, String> {
        let start: Arc<str> = vertex.into();
        let (mut reached, mut border) = (BTreeMap::from([(start.clone(), 0)]), vec![start]);
        for hop in 1..=hops {
            let found = self.links(std::mem::take(&mut border), direction, stale).await?;
            if hop == 1 && found.iter().all(Option::is_none) {
                return Ok(None);
            }
            for link in found.into_iter().flatten().flatten() {
                if !reached.contains_key(&link.vertex) {
                    reached.insert(link.vertex.clone(), hop);
                    border.push(link.vertex);
                }
            }
            if border.is_empty() {
                break;
            }
        }
        Ok(Some(reached))
    }

    /// How many edges the vertices of all partitions have.
    pub(crate) async fn degrees(
        &self,
        direction: Direction,
        top: usize,
        stale: bool,
    ) -> Result<DegreeCounts, String> {
        let partitions = self.plan().await?.partitions;
        let asked = partitions.into_keys().map(|partition| async move {
            match self.ask(partition, Query::Degrees { direction, top }, stale).await? {
                Answer::Degrees(counts) => Ok(counts),
                other => Err(format!("partition {partition} gave another answer: {other:?}")),
            }
        });
        let mut all = DegreeCounts::default();
        for counts in try_join_all(asked).await? {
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
        let partition = self.plan().await?.partition_of(vertex).unwrap_or_default();
        match self.ask(partition, Query::Properties { vertex: vertex.to_owned() }, stale).await? {
            Answer::Properties(properties) => Ok(properties),
            other => Err(format!("partition {partition} gave another answer: {other:?}")),
        }
    }

    /// Distributes the partitions over the present nodes. The nodes then carry it out.
    pub(crate) async fn rebalance(&self) -> Result<Plan, String> {
        let failed = |error: &dyn std::fmt::Display| error.to_string();
        self.node
            .raft_node()
            .confirm_read(Consistency::Linearizable)
            .await
            .map_err(|error| failed(&error))?;
        let plan = self.plan().await?;
        let nodes = {
            let metrics = self.node.raft().metrics();
            let metrics = metrics.borrow();
            metrics.membership.membership.nodes().keys().copied().collect()
        };
        let from = plan.placement();
        let to = place(&from, &nodes, plan.replicas);
        let change = PlanChange::Move { from, to };
        self.node.write(Command::Plan(change)).await.map_err(|error| failed(&error))?;
        self.node
            .raft_node()
            .confirm_read(Consistency::Linearizable)
            .await
            .map_err(|error| failed(&error))?;
        self.plan().await
    }
}
