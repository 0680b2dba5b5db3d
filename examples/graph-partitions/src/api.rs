//! The HTTP interface, and a node that serves it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use openraft_ctl::access::Access;
use openraft_ctl::serve::NodeAccess;
use openraft_node::axum::body::{Body, Bytes};
use openraft_node::axum::extract::{
    DefaultBodyLimit, Path as UrlPath, Query as UrlQuery, State as AxumState,
};
use openraft_node::axum::http::{self, StatusCode};
use openraft_node::axum::middleware::map_request_with_state;
use openraft_node::axum::routing::{get, post};
use openraft_node::axum::{Json, Router};
use openraft_node::{GroupPlan, Node, NodeBuilder, NodeTypes, OfApp, Role, StartError};
use serde::{Deserialize, Serialize};

use crate::database::{self, Database, REQUEST_TIMEOUT};
use crate::edges;
use crate::graph::{Change, DegreeCounts, Direction, Link};
use crate::http::{Client, Failed};
use crate::state::{Answer, Command, Request, State};

/// The default name of a cluster.
pub(crate) const DEFAULT_NAME: &str = "graph";
/// The largest edge list in one request.
pub(crate) const MAX_LOAD_BYTES: usize = 16 << 20;

/// An edge, as seen from one of its vertices.
pub type Neighbour = Link;

/// The reachable vertices, each with its distance in hops.
pub type Reached = BTreeMap<Arc<str>, u32>;

/// The degree distribution of the graph.
pub type Degrees = DegreeCounts;

type ApiError = (StatusCode, String);
type JsonReply<T> = Result<Json<T>, ApiError>;

/// The query string of a request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Options {
    #[serde(default)]
    vertex: String,
    /// `out` or `in`.
    #[serde(default)]
    direction: Direction,
    /// The maximum number of hops.
    #[serde(default = "one")]
    hops: u32,
    /// How many of the vertices with the highest degree to return.
    #[serde(default)]
    top: usize,
    /// Whether any replica may answer, even if it is out of date.
    #[serde(default)]
    stale: bool,
}

fn one() -> u32 {
    1
}

/// A partition, as a node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionInfo {
    pub(crate) partition: u64,
    /// The nodes that the plan assigns it to.
    pub(crate) planned: Vec<u64>,
    /// The node that leads it, as far as the answering node knows.
    pub(crate) leader: Option<u64>,
    /// Its voters. Empty if the answering node has no replica of it.
    pub(crate) voters: Vec<u64>,
}

/// The response to a request that loads an edge list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Loaded {
    pub(crate) edges: usize,
    /// Warnings about lines that may not have been read as their author meant them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
}

#[derive(Deserialize)]
struct LoadOptions {
    /// Whether `graph load` has already parsed and validated the list, so that it contains only edges.
    #[serde(default)]
    plain: bool,
}

fn unavailable(reason: String) -> ApiError {
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

fn found<T>(vertex: &str, found: Result<Option<T>, String>) -> JsonReply<T> {
    match found {
        Ok(Some(found)) => Ok(Json(found)),
        Ok(None) => Err((StatusCode::NOT_FOUND, format!("there is no vertex {vertex:?}"))),
        Err(reason) => Err(unavailable(reason)),
    }
}

async fn load(
    AxumState(database): AxumState<Database>,
    UrlQuery(options): UrlQuery<LoadOptions>,
    text: Bytes,
) -> JsonReply<Loaded> {
    let list =
        if options.plain { edges::read_plain(&text) } else { edges::read(text.into(), Default::default()) };
    let list = list.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    database.change(list.changes()).await.map_err(Failed::for_client)?;
    Ok(Json(Loaded { edges: list.edges.len(), notes: list.warnings }))
}

async fn neighbours(
    AxumState(database): AxumState<Database>,
    UrlQuery(options): UrlQuery<Options>,
) -> JsonReply<BTreeSet<Neighbour>> {
    found(&options.vertex, database.neighbours(&options.vertex, options.direction, options.stale).await)
}

async fn reach(
    AxumState(database): AxumState<Database>,
    UrlQuery(options): UrlQuery<Options>,
) -> JsonReply<Reached> {
    found(
        &options.vertex,
        database.reach(&options.vertex, options.hops, options.direction, options.stale).await,
    )
}

async fn degrees(
    AxumState(database): AxumState<Database>,
    UrlQuery(options): UrlQuery<Options>,
) -> JsonReply<Degrees> {
    database.degrees(options.direction, options.top, options.stale).await.map(Json).map_err(unavailable)
}

async fn properties(
    AxumState(database): AxumState<Database>,
    UrlQuery(options): UrlQuery<Options>,
) -> JsonReply<BTreeMap<String, String>> {
    found(&options.vertex, database.properties(&options.vertex, options.stale).await)
}

async fn describe(
    AxumState(database): AxumState<Database>,
    UrlQuery(options): UrlQuery<Options>,
    Json(properties): Json<BTreeMap<String, String>>,
) -> JsonReply<()> {
    let change = Change::Properties { vertex: options.vertex.into(), properties };
    database.change(vec![change]).await.map(Json).map_err(Failed::for_client)
}

async fn partitions(AxumState(database): AxumState<Database>) -> Json<Vec<PartitionInfo>> {
    let mut local: BTreeMap<u64, _> =
        database.node.groups().list().into_iter().map(|info| (info.group, info)).collect();
    let mut partitions = Vec::new();
    for (partition, planned) in database.placement() {
        let info = local.remove(&partition).unwrap_or_default();
        partitions.push(PartitionInfo { partition, planned, leader: info.leader, voters: info.voters });
    }
    Json(partitions)
}

async fn rebalance(AxumState(database): AxumState<Database>) -> JsonReply<BTreeMap<u64, Vec<u64>>> {
    database.rebalance().await.map(Json).map_err(unavailable)
}

/// Called by the node that was asked to rebalance. Returns how many leaderships this node transferred.
async fn hand_over(AxumState(database): AxumState<Database>) -> Json<usize> {
    let Some(groups) = database.node.raft_node().groups() else { return Json(0) };
    Json(groups.spread_leaders().await)
}

/// Called by the other nodes of a legacy graph. The local replica answers.
async fn of_partition(
    AxumState(database): AxumState<Database>,
    UrlPath(partition): UrlPath<u64>,
    Json(request): Json<Request>,
) -> JsonReply<Answer> {
    database.answer(partition, request).await.map(Json).map_err(Failed::for_node)
}

/// Reads the body through the node, because an extractor would wait forever for a client that stalls.
async fn with_whole_body(
    AxumState(node): AxumState<Node<State>>,
    request: http::Request<Body>,
) -> Result<http::Request<Body>, ApiError> {
    let (head, body) = request.into_parts();
    match node.read_body(body, MAX_LOAD_BYTES as u64).await {
        Ok(body) => Ok(http::Request::from_parts(head, body.into())),
        Err(error) => Err((error.status(), error.to_string())),
    }
}

/// The routes, grouped by the role that they require.
fn routes() -> [(Role, Router<Database>); 4] {
    let data = Router::new()
        .route("/load", post(load))
        .route("/neighbours", get(neighbours))
        .route("/reach", get(reach))
        .route("/degrees", get(degrees))
        .route("/properties", get(properties).put(describe));
    [
        (Role::Monitor, Router::new().route("/partitions", get(partitions))),
        (Role::Client, data),
        (Role::Operator, Router::new().route("/rebalance", post(rebalance))),
        (
            Role::Node,
            Router::new()
                .route("/partitions/{partition}", post(of_partition))
                .route("/hand-over", post(hand_over)),
        ),
    ]
}

fn router(routes: Router<Database>, database: Database) -> Router {
    let routes = routes
        .layer(DefaultBodyLimit::disable())
        .layer(map_request_with_state(database.node.clone(), with_whole_body))
        .with_state(database);
    Router::new().nest("/graph/v1", routes)
}

/// A running node.
#[derive(Debug)]
pub struct Served(pub(crate) Node<State>);

/// Starts node `id` in `dir`. `cluster` lists the initial nodes of a new database, including this one. If it
/// is empty, the node listens on `listen` and joins an existing database through `members`.
///
/// # Errors
/// If the node cannot start.
pub async fn serve(
    id: u64,
    dir: &Path,
    cluster: Vec<(u64, String)>,
    members: Vec<String>,
    listen: Option<String>,
    size: (u64, usize),
) -> Result<Served, StartError> {
    serve_guarded(builder(id, dir, cluster, members, listen), size, &NodeAccess::default()).await
}

type Builder = NodeBuilder<NodeTypes<State>, OfApp<State>>;

/// Configures a node. [`serve`] explains the arguments.
pub(crate) fn builder(
    id: u64,
    dir: &Path,
    cluster: Vec<(u64, String)>,
    members: Vec<String>,
    listen: Option<String>,
) -> Builder {
    let node = Node::<State>::builder(id, dir).name(DEFAULT_NAME).plan(GroupPlan::deferred()).serve_clients();
    let node = node.adds_data(|command| matches!(command, Command::Graph(_)));
    let node = node.state_hash(openraft_node::hash_of).fence_differing_states();
    let node = if cluster.is_empty() { node.join(members) } else { node.cluster(cluster) };
    match listen {
        Some(listen) => node.listen(listen),
        None => node,
    }
}

/// Like [`serve`], but with certificates or a token. The node also presents them when it sends requests to
/// other nodes.
pub(crate) async fn serve_guarded(
    node: Builder,
    size: (u64, usize),
    access: &NodeAccess,
) -> Result<Served, StartError> {
    let mut node = access.guard(node);
    let shared = Arc::new(OnceLock::new());
    for (role, routes) in routes() {
        let access = access.as_client();
        let shared = shared.clone();
        node = node.routes_for(role, move |node| {
            router(routes, shared.get_or_init(|| database(node, access)).clone())
        });
    }
    let node = node.start().await?;
    tokio::spawn(database::begin_plan(node.clone(), size));
    Ok(Served(node))
}

fn database(node: Node<State>, access: Access) -> Database {
    let mut client = openraft_node::Client::connect([node.address()]).within(REQUEST_TIMEOUT);
    if let Some(tls) = &access.tls {
        client = client.tls(tls.clone());
    }
    if let Some(token) = &access.token {
        client = client.token(token.clone());
    }
    Database { node, client, peers: Client::new(access), planned: Arc::default() }
}

impl Served {
    /// The address at which the node is reached.
    pub fn address(&self) -> &str {
        self.0.address()
    }

    /// Waits until the node is a member of the database and knows its other nodes.
    ///
    /// # Errors
    /// If this can no longer happen.
    pub async fn ready(&self) -> Result<(), String> {
        self.0.ready().await.map_err(|error| error.to_string())
    }

    /// Waits until the node has stopped, and returns the reason.
    pub async fn stopped(&self) -> String {
        self.0.stopped().await.to_string()
    }

    /// Transfers the leadership of its partitions to other nodes, and stops the node.
    ///
    /// # Errors
    /// If it had stopped already for another reason.
    pub async fn shutdown(&self) -> Result<(), String> {
        self.0.shutdown().await.map_err(|fatal| fatal.to_string())
    }
}
