//! The vertices and edges of one partition.
//!
//! An edge is stored twice: with the vertex where it begins, and with the one where it ends. So both
//! directions can be followed without asking all partitions. To add an edge again changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// One end of an edge, as the vertex at the other end keeps it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link {
    /// The vertex at this end.
    pub vertex: Arc<str>,
    /// What the edge means.
    pub label: Arc<str>,
}

/// In which direction an edge is followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From its beginning to its end.
    #[default]
    Out,
    /// From its end to its beginning.
    In,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Vertex {
    properties: BTreeMap<String, String>,
    begins: BTreeSet<Link>,
    ends: BTreeSet<Link>,
}

impl Vertex {
    fn links(&self, direction: Direction) -> &BTreeSet<Link> {
        match direction {
            Direction::Out => &self.begins,
            Direction::In => &self.ends,
        }
    }
}

/// A part of the graph. A clone shares the vertices, so that a snapshot costs little.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Graph {
    vertices: BTreeMap<Arc<str>, Arc<Vertex>>,
}

/// A change of one vertex.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// The vertex has these properties, besides those that it has already.
    Properties {
        /// The vertex.
        vertex: Arc<str>,
        /// Names and values.
        properties: BTreeMap<String, String>,
    },
    /// The vertex has this edge.
    Edge {
        /// The vertex.
        vertex: Arc<str>,
        /// Whether the edge begins or ends here.
        direction: Direction,
        /// The other end.
        link: Link,
    },
}

impl Change {
    /// The vertex that is changed.
    pub fn vertex(&self) -> &str {
        match self {
            Self::Properties { vertex, .. } | Self::Edge { vertex, .. } => vertex,
        }
    }
}

/// How many edges vertices have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DegreeCounts {
    /// For each number of edges, how many vertices have it.
    pub counts: BTreeMap<u64, u64>,
    /// The vertices with most edges: number and name.
    pub top: Vec<(u64, Arc<str>)>,
}

impl DegreeCounts {
    /// Adds those of another partition.
    pub fn add(&mut self, other: Self, top: usize) {
        for (degree, count) in other.counts {
            *self.counts.entry(degree).or_default() += count;
        }
        self.top.extend(other.top);
        self.truncate_top(top);
    }

    fn truncate_top(&mut self, top: usize) {
        self.top.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
        self.top.truncate(top);
    }
}

impl Graph {
    /// Carries out a change.
    pub fn apply(&mut self, change: &Change) {
        let vertex = match change {
            Change::Properties { vertex, .. } | Change::Edge { vertex, .. } => vertex,
        };
        let found = Arc::make_mut(self.vertices.entry(vertex.clone()).or_default());
        match change {
            Change::Properties { properties, .. } => found.properties.extend(properties.clone()),
            Change::Edge { direction: Direction::Out, link, .. } => drop(found.begins.insert(link.clone())),
            Change::Edge { direction: Direction::In, link, .. } => drop(found.ends.insert(link.clone())),
        }
    }

    /// How many vertices there are.
    pub fn len(&self) -> usize {
        self.vertices.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.vertices.is_empty()
    }

    /// The properties of a vertex; `None` if it does not exist.
    pub fn properties(&self, vertex: &str) -> Option<&BTreeMap<String, String>> {
        self.vertices.get(vertex).map(|found| &found.properties)
    }

    /// The edges of a vertex in this direction; `None` if it does not exist.
    pub fn links(&self, vertex: &str, direction: Direction) -> Option<&BTreeSet<Link>> {
        self.vertices.get(vertex).map(|found| found.links(direction))
    }

    /// The vertices that can be reached in at most `hops` steps, with the number of steps.
    pub fn reach(&self, vertex: &str, hops: u32, direction: Direction) -> BTreeMap<Arc<str>, u32> {
        let start: Arc<str> = vertex.into();
        let (mut reached, mut frontier) = (BTreeMap::from([(start.clone(), 0)]), vec![start]);
        for hop in 1..=hops {
            for vertex in std::mem::take(&mut frontier) {
                for link in self.links(&vertex, direction).into_iter().flatten() {
                    if !reached.contains_key(&link.vertex) {
                        reached.insert(link.vertex.clone(), hop);
                        frontier.push(link.vertex.clone());
                    }
                }
            }
        }
        reached
    }

    /// How many edges the vertices have in this direction.
    pub fn degrees(&self, direction: Direction, top: usize) -> DegreeCounts {
        let mut found = DegreeCounts::default();
        for (name, vertex) in &self.vertices {
            let degree = vertex.links(direction).len() as u64;
            *found.counts.entry(degree).or_default() += 1;
            found.top.push((degree, name.clone()));
            if found.top.len() > 2 * top + 1_000 {
                found.truncate_top(top);
            }
        }
        found.truncate_top(top);
        found
    }
}
