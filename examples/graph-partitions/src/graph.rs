//! The vertices and edges of one partition.
//!
//! Each edge is stored twice, with its source and with its target, so that both directions can be followed
//! without asking every partition. Adding an edge is idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// One end of an edge, as stored with the vertex at the other end.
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
    /// From source to target.
    #[default]
    Out,
    /// From target to source.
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

/// A part of the graph. Clones share the vertices, which makes snapshots cheap.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Graph {
    vertices: BTreeMap<Arc<str>, Arc<Vertex>>,
}

/// A change to one vertex.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    /// Sets these properties, and keeps the vertex's other ones.
    Properties {
        /// The vertex.
        vertex: Arc<str>,
        /// Names and values.
        properties: BTreeMap<String, String>,
    },
    /// Adds an edge to the vertex.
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

/// A degree distribution.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DegreeCounts {
    /// The number of vertices for each degree.
    pub counts: BTreeMap<u64, u64>,
    /// The degrees and names of the vertices with the most edges.
    pub top: Vec<(u64, Arc<str>)>,
}

impl DegreeCounts {
    /// Merges in the counts of another partition.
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
    /// Applies a change.
    pub fn apply(&mut self, change: &Change) {
        let vertex = match change {
            Change::Properties { vertex, .. } | Change::Edge { vertex, .. } => vertex,
        };
        let found = Arc::make_mut(self.vertices.entry(vertex.clone()).or_default());
        match change {
            Change::Properties { properties, .. } => found.properties.extend(properties.clone()),
            Change::Edge { direction: Direction::Out, link, .. } => {
                found.begins.insert(link.clone());
            }
            Change::Edge { direction: Direction::In, link, .. } => {
                found.ends.insert(link.clone());
            }
        }
    }

    /// How many vertices there are.
    pub fn len(&self) -> usize {
        self.vertices.len()
    }

    /// Whether there are no vertices.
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

    /// The vertices within `hops` hops, each with its distance.
    pub fn reach(&self, vertex: &str, hops: u32, direction: Direction) -> BTreeMap<Arc<str>, u32> {
        let start: Arc<str> = vertex.into();
        let mut reached = BTreeMap::from([(start.clone(), 0)]);
        let mut frontier = vec![start];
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

    /// The degree distribution in this direction, with the `top` vertices that have the most edges.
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
