//! Finds the id under which a member joins an existing cluster.
//!
//! A member only asks for a place that `member add` has created, and looks it up at each start until it has
//! joined. Otherwise a removed member would come back automatically. The cluster checks again when it admits
//! the member.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::http::Call;
use openraft_ctl::status::node_status;
use openraft_node::adapters::system::fs;
use openraft_node::adapters::{Identity, IdentityStore};
use openraft_node::axum::http::{Method, StatusCode};
use openraft_node::storage_sled::{SledStore, set_aside};
use openraft_node::{Consistency, Env, MemberStatus, Node, NodeTypes, ReadError};
use serde_json::Value;

use super::Options;
use crate::server::{EXPECTED_PATH, Expected};
use crate::store::Store;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Members that start together must not wait long for each other.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);
/// `member replace` leaves this file in the directory until the member has rejoined. It contains `waits` if the
/// member wrote it itself, because its cluster knew it under another store id.
const REJOIN_FILE: &str = "rejoin";

/// The cluster's entry for this member's address.
pub(super) struct Place {
    pub(super) id: u64,
    /// The cluster's name.
    pub(super) cluster: String,
    pub(super) is_learner: bool,
    /// The store that has joined under this id, if one has.
    taken_by: Option<String>,
}

/// The place that this member takes. `owner` is the id that an earlier start wrote into the directory. Returns
/// `None` if the directory alone determines how the member continues.
pub(super) async fn place_to_take(
    peers: &Client,
    options: &Options,
    owner: Option<u64>,
) -> Result<Option<Place>, Failure> {
    let rejoin_marker = fs::read(&options.data.join(REJOIN_FILE)).ok();
    let own_store = match owner {
        None => None,
        Some(_) => match read_store(&options.data).await {
            // A duplicate may have been killed while it replaced its store.
            found if rejoin_marker.as_deref().is_some_and(is_waiting) => {
                found.map(|(identity, _)| identity.replica.store_id.to_string())
            }
            // Once it has been admitted, a removal overrides the earlier `member replace`.
            Some((identity, false)) if identity.cluster_id.is_some() || rejoin_marker.is_none() => {
                Some(identity.replica.store_id.to_string())
            }
            _ => return Ok(None),
        },
    };
    let place = expectation(peers, options).await?;
    if place.taken_by.is_some() && place.taken_by != own_store {
        return Err(Failure::error(format!(
            "member {:x} at {} already joined with a different data directory. If that directory is lost, \
             remove the member with `etcdctl member remove {0:x}`, add it with `etcdctl member add`, and \
             start this one again",
            place.id, options.peer_address
        )));
    }
    if owner.is_some_and(|owner| owner != place.id) {
        let aside = set_aside(&options.data).map_err(|error| Failure::error(error.to_string()))?;
        tracing::warn!(
            to = %aside.display(),
            "the data directory belonged to a removed member, so its files were moved aside"
        );
    }
    Ok(Some(place))
}

fn is_waiting(rejoin_marker: &[u8]) -> bool {
    serde_json::from_slice::<Value>(rejoin_marker).is_ok_and(|marker| marker["waits"] == true)
}

/// Asks `peer` for the place of the member at `address`. Returns `None` unless the peer answers, and is in a
/// cluster that has a leader and no member at that address.
async fn ask_running_cluster(peers: &Client, peer: &str, address: &str) -> Option<Result<Place, Failure>> {
    let status = Env::tokio().timeout(STATUS_TIMEOUT, node_status(peers, peer)).await.ok()?.1.ok()?;
    let is_member = status.members.iter().any(|member| member.address == address);
    if status.leader.is_none() || is_member {
        return None;
    }
    ask(peers, peer, address).await.ok()
}

/// For a member whose flags say to bootstrap: whether a cluster already exists in which `member add` has
/// created a place for it. This lets the other members of an imported cluster keep their flags. Returns `Err`
/// if a cluster exists but has no such place.
pub(super) async fn is_awaited(peers: &Client, options: &Options) -> Result<bool, String> {
    let asking =
        options.others.iter().map(|(_, peer)| ask_running_cluster(peers, peer, &options.peer_address));
    let places = join_all(asking).await;
    match places.into_iter().flatten().max_by_key(Result::is_ok) {
        Some(Err(failure)) => Err(failure.to_string()),
        place => Ok(place.and_then(Result::ok).is_some_and(|place| place.taken_by.is_none())),
    }
}

/// Whether a cluster expects a new member at some address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Vacancy {
    /// The cluster has given no usable answer.
    #[default]
    Unknown,
    /// It has no member there.
    None,
    /// Its member there has joined.
    Taken,
    /// It expects a member with this id.
    Free(u64),
}

/// Asks the cluster of `peer` about `address`.
pub(super) async fn vacancy(peers: &Client, peer: &str, address: &str) -> Vacancy {
    match ask(peers, peer, address).await {
        Ok(Ok(Place { id, taken_by: None, .. })) => Vacancy::Free(id),
        Ok(Ok(_)) => Vacancy::Taken,
        Ok(Err(_)) => Vacancy::None,
        Err(_) => Vacancy::Unknown,
    }
}

/// Completes when `node` is still trying to bootstrap, and [is awaited](is_awaited) by an existing cluster.
pub(super) async fn until_awaited(node: &Node<Store>, peers: &Client, options: &Options) {
    let mut has_warned = false;
    while !node.raft().is_initialized() && !options.others.is_empty() {
        Env::tokio().sleep(RETRY_INTERVAL).await;
        match is_awaited(peers, options).await {
            Ok(true) if !node.raft().is_initialized() => return,
            Err(reason) if !has_warned => {
                has_warned = true;
                tracing::warn!(
                    reason,
                    "a member in --initial-cluster already belongs to a cluster: this member will join it \
                     once you add it with `etcdctl member add`"
                );
            }
            _ => {}
        }
    }
    std::future::pending().await
}

/// Whether member `id` has a row. `member add` creates it, and `member remove` only deletes it if the member
/// never ran. So a member that has run can come back through `member replace`.
pub(super) async fn is_expected(node: Node<Store>, id: u64) -> Result<bool, ReadError> {
    let rows = node.read_with(Consistency::Linearizable, |view| view.members()).await?;
    Ok(rows.iter().any(|row| row.id == id))
}

/// The identity of the store in `data`, and whether it has a membership. If the store cannot be read,
/// starting the node reports why.
async fn read_store(data: &Path) -> Option<(Identity<u64>, bool)> {
    let store = SledStore::<NodeTypes<Store>>::open_read_only(data).ok()?;
    let is_empty = store.membership(0).await.ok()?.membership.is_empty();
    Some((store.identity(), !is_empty))
}

/// Asks the peers for this member's place until one answers. A learner that joined without an answer would
/// become a voter.
async fn expectation(peers: &Client, options: &Options) -> Result<Place, Failure> {
    let mut rounds = 0_u64;
    loop {
        for (_, peer) in &options.others {
            let failure = match ask(peers, peer, &options.peer_address).await {
                Ok(place) => return place,
                Err(failure) => failure,
            };
            if rounds.is_multiple_of(30) {
                tracing::warn!(
                    peer,
                    failure,
                    "waiting for a peer to confirm that this member has been added to the cluster"
                );
            }
        }
        rounds += 1;
        Env::tokio().sleep(RETRY_INTERVAL).await;
    }
}

/// Asks `peer` for the place of the member at `address`. The outer error means that it gave no usable answer.
async fn ask(peers: &Client, peer: &str, address: &str) -> Result<Result<Place, Failure>, String> {
    let before = node_status(peers, peer).await.1.map(|status| status.members).unwrap_or_default();
    let answer =
        peers.ask(peer, &Call::new(Method::GET, EXPECTED_PATH)).await.map_err(|error| error.to_string())?;
    let Expected { cluster, members } =
        serde_json::from_slice(&answer.body).map_err(|_| match answer.status {
            StatusCode::NOT_FOUND => {
                "the peer does not serve this route: it may be etcd, or still starting".to_owned()
            }
            status => format!("{status}: {}", String::from_utf8_lossy(&answer.body)),
        })?;
    let Some(&(id, _, is_learner)) = members.iter().find(|(_, known, _)| known == address) else {
        let known: Vec<_> = members.iter().map(|(_, known, _)| known.as_str()).collect();
        return Ok(Err(Failure::error(format!(
            "the cluster has no member at {address}, only at {}: add it with `etcdctl member add`, with exactly this address",
            known.join(", ")
        ))));
    };
    let after = node_status(peers, peer).await.1?.members;
    let taken_by = store_id_of(after, id);
    // Without this check, a member that is being removed right now would look like an expected one.
    if taken_by != store_id_of(before, id) {
        return Err("the membership is changing".to_owned());
    }
    Ok(Ok(Place { id, cluster, is_learner, taken_by }))
}

fn store_id_of(members: Vec<MemberStatus>, id: u64) -> Option<String> {
    members.into_iter().find(|member| member.id == id)?.store_id
}
