//! The application that every group runs. Each partition stores its vertices, and group 0 stores the plan of
//! a legacy graph.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft_node::{App, LogId};
use serde::{Deserialize, Serialize};

use crate::graph::{Change, DegreeCounts, Direction, Graph, Link};
use crate::plan::{Plan, PlanChange};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) plan: Plan,
    graph: Graph,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Plan(PlanChange),
    Graph(Vec<Change>),
}

/// A request to one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Change(Vec<Change>),
    Ask { query: Query, stale: bool },
}

impl Request {
    /// Whether applying it twice is harmless. That holds for edges, but not for properties: a retry could
    /// overwrite what another client has written in the meantime.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            Self::Change(changes) => changes.iter().all(|change| matches!(change, Change::Edge { .. })),
            Self::Ask { .. } => true,
        }
    }
}

/// A query on one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// The edges of these vertices in this direction.
    Links { vertices: Vec<Arc<str>>, direction: Direction },
    /// The properties of a vertex.
    Properties { vertex: String },
    /// The degree distribution.
    Degrees { direction: Direction, top: usize },
    /// How many vertices there are.
    Count,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The changes are durable.
    Changed,
    /// The edges of each requested vertex; `None` if it does not exist.
    Links(Vec<Option<BTreeSet<Link>>>),
    Properties(Option<BTreeMap<String, String>>),
    Degrees(DegreeCounts),
    Count(usize),
}

impl App for State {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = Answer;

    // Queries are not quick: `Degrees` scans the whole partition.
    const APPLY_IS_QUICK: bool = true;

    fn apply(&mut self, _: LogId<u64>, command: &Command) {
        match command {
            Command::Plan(change) => self.plan.apply(change),
            Command::Graph(changes) => changes.iter().for_each(|change| self.graph.apply(change)),
        }
    }

    fn query(&self, query: Query) -> Answer {
        match query {
            Query::Links { vertices, direction } => {
                let links = vertices.iter().map(|vertex| self.graph.links(vertex, direction).cloned());
                Answer::Links(links.collect())
            }
            Query::Properties { vertex } => Answer::Properties(self.graph.properties(&vertex).cloned()),
            Query::Degrees { direction, top } => Answer::Degrees(self.graph.degrees(direction, top)),
            Query::Count => Answer::Count(self.graph.len()),
        }
    }
}
