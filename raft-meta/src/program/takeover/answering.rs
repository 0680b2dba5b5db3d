//! The routes of a waiting member's peer port, and what it learns from those who call them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft_node::axum::body::Bytes;
use openraft_node::axum::routing::{get, post};
use openraft_node::axum::{Json, Router};
use openraft_node::engine::Timestamp;
use openraft_node::recovery::vacancy_routes;
use openraft_node::{ClusterId, Env};
use parking_lot::Mutex;

use super::PATH;
use super::decide::Stage;
use super::files::TakeoverRecord;
use crate::program::split_brain::{NOTICE_PATH, Notice};
use crate::program::{Options, member_id};

/// Running members call every second or two. One that has been silent for this long has stopped.
const CALLS_COUNT_FOR: Duration = Duration::from_secs(6);
/// How many siblings, and how many callers, are remembered.
const MAX_REMEMBERED: usize = 16;

/// The state that the peer port reports to peers, and what it has learned from them.
#[derive(Default)]
pub(super) struct PortState {
    pub(super) is_ready: bool,
    pub(super) old_peers: BTreeSet<String>,
    pub(super) old_clusters: BTreeSet<ClusterId>,
    /// The running members that were restored from the same snapshot and have this member in their flags, by address.
    pub(super) siblings: Calls<String>,
    /// The clusters in which `member add` has created a place at this address, by the addresses of their members.
    pub(super) expecting: Calls<Vec<String>>,
}

impl PortState {
    pub(super) fn add_old_peers(&mut self, peers: Vec<String>) {
        let known = self.old_peers.len();
        self.old_peers.extend(peers);
        if self.old_peers.len() != known {
            self.is_ready = false;
        }
    }
}

/// When each caller was last heard.
#[derive(Default)]
pub(super) struct Calls<C>(BTreeMap<C, Timestamp>);

impl<C: Ord + Clone> Calls<C> {
    fn record(&mut self, caller: C, now: Timestamp) {
        self.0.insert(caller, now);
        if self.0.len() > MAX_REMEMBERED {
            let oldest =
                self.0.iter().min_by_key(|(_, called_at)| **called_at).map(|(caller, _)| caller.clone());
            self.0.retain(|caller, _| Some(caller) != oldest.as_ref());
        }
    }

    pub(super) fn all(&self) -> Vec<C> {
        self.0.keys().cloned().collect()
    }

    /// Those that are still calling.
    pub(super) fn recent(&self, now: Timestamp) -> Vec<C> {
        let recent = self.0.iter().filter(|(_, called_at)| now.since(**called_at) < CALLS_COUNT_FOR);
        recent.map(|(caller, _)| caller.clone()).collect()
    }
}

/// The routes of the member that has the id `member` in etcd's list.
pub(super) fn routes(
    options: &Options,
    record: &TakeoverRecord,
    member: u64,
    state: &Arc<Mutex<PortState>>,
    env: &Env,
) -> Router {
    let answerer = Answerer { state: state.clone(), env: env.clone(), record: record.clone(), member };
    let for_claims = answerer.clone();
    let for_stage = answerer.clone();
    let for_places = answerer.clone();
    let name = &*options.settings.name;
    let token = &*options.token;
    let claimed = move |cluster_id, others| for_claims.claimed(cluster_id, others);
    let stage = async move || Json(for_stage.stage());
    let expected = async move |body: Bytes| for_places.expected(&body);
    let noticed = async move |body: Bytes| answerer.noticed(&body);
    vacancy_routes((token, member_id(name, token), name), &record.address, claimed)
        .route(PATH, get(stage).post(expected))
        .route(NOTICE_PATH, post(noticed))
}

#[derive(Clone)]
struct Answerer {
    state: Arc<Mutex<PortState>>,
    env: Env,
    record: TakeoverRecord,
    member: u64,
}

impl Answerer {
    fn stage(&self) -> Stage {
        let is_ready = self.state.lock().is_ready;
        Stage::Waiting { member: self.member, digest: self.record.digest.clone(), is_ready }
    }

    /// A leader has a member at this address.
    fn claimed(&self, cluster_id: ClusterId, others: Vec<String>) {
        let mut state = self.state.lock();
        state.old_clusters.insert(cluster_id);
        state.add_old_peers(others);
    }

    /// A leader expects a new member at this address. A member with listed peers asks those instead.
    fn expected(&self, body: &[u8]) {
        if self.record.others.is_empty()
            && let Ok(members) = serde_json::from_slice(body)
        {
            self.state.lock().expecting.record(members, self.env.now());
        }
    }

    /// A running member has this address in its flags.
    fn noticed(&self, body: &[u8]) {
        if let Ok(Notice { address, snapshot, .. }) = serde_json::from_slice(body)
            && snapshot == self.record.snapshot
        {
            self.state.lock().siblings.record(address, self.env.now());
        }
    }
}
