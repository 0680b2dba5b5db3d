//! Routes requests in a graph from release 0.2.0 until the library has adopted its partitions. Nodes of that
//! release neither forward requests nor support `Client`, so the nodes use a custom route instead.

use std::time::{Duration, Instant};

use openraft_node::Consistency;
use openraft_node::api::Effect;

use crate::database::{Database, REQUEST_TIMEOUT};
use crate::http::Failed;
use crate::plan::Stage;
use crate::state::{Answer, Command, Request};

const PAUSE: Duration = Duration::from_millis(100);

impl Database {
    /// Sends a request to the local replica of the partition, or if there is none, to the planned nodes in
    /// turn. Retries until the timeout, as long as that is safe.
    pub(crate) async fn request_as_planned(
        &self,
        partition: u64,
        request: &Request,
    ) -> Result<Answer, Failed> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        for attempt in 0.. {
            let place =
                self.node.peek(|state| state.plan.partitions.get(&partition).cloned()).unwrap_or_default();
            let members = self.node.status().members;
            let replicas: Vec<_> = members.iter().filter(|member| place.nodes.contains(&member.id)).collect();
            let result = if place.stage != Stage::Complete || replicas.is_empty() {
                Err(Failed::new("it is not on all planned nodes yet", Effect::NotTaken))
            } else if self.node.group(partition).is_some() {
                self.answer(partition, request.clone()).await
            } else {
                let address = &replicas[attempt % replicas.len()].address;
                self.peers.post(address, &format!("/graph/v1/partitions/{partition}"), request).await
            };
            match result {
                Err(failed) if failed.may_take_effect && !request.is_idempotent() => return Err(failed),
                Err(failed) if Instant::now() > deadline => return Err(failed),
                Err(_) => tokio::time::sleep(PAUSE).await,
                Ok(answer) => return Ok(answer),
            }
        }
        unreachable!("the time is over before the attempts are")
    }

    /// Executes a request on this node's replica of the partition.
    pub(crate) async fn answer(&self, partition: u64, request: Request) -> Result<Answer, Failed> {
        let group = self.node.groups().get(partition).ok_or_else(|| {
            Failed::new(format!("this node has no replica of partition {partition}"), Effect::NotTaken)
        })?;
        match request {
            Request::Change(changes) => {
                Ok(group.write(Command::Graph(changes)).await.map(|()| Answer::Changed)?)
            }
            Request::Ask { query, stale } => {
                let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
                group.read(query, consistency).await.map_err(|error| Failed::new(error, Effect::NotTaken))
            }
        }
    }
}
