//! What a restored member does before it may start its node: it listens for the old cluster, polls its peers,
//! and converts the data if it is the first member in the list.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Seek, Write};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::http::Call;
use openraft_ctl::status::node_status;
use openraft_node::axum::body::Bytes;
use openraft_node::axum::http::Method;
use openraft_node::axum::routing::get;
use openraft_node::axum::{Json, Router};
use openraft_node::recovery::vacancy_routes;
use openraft_node::storage_sled::set_aside;
use openraft_node::{BackupOrigin, ClusterId, Opening, Restore, StateError, StateOpener, Tls};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::decide::{self, Next, Peer, Stage};
use super::files::{EtcdFiles, Restored, TakeoverRecord};
use super::{PATH, has_converted, port};
use crate::api::Member;
use crate::program::origin::{Origin, record};
use crate::program::{Options, directory, listen, member_id, place};
use crate::server::{APP_VERSION, Settings, Url};
use crate::store::{Import, Store};

const ASKS_EVERY: Duration = Duration::from_millis(500);
const LOGS_EVERY: Duration = Duration::from_secs(30);
/// The old cluster may need two elections, and its leader then probes a silent member once a second.
const LISTENS_FOR: Duration = Duration::from_secs(4);
const LISTENS_FOR_ELECTION_TIMEOUTS: u32 = 4;
/// The limit of `Restore::replacing`.
const MAX_REPLACED: usize = 16;

/// The state that the peer port reports to peers, and what it has learned from them.
#[derive(Default)]
struct PortState {
    is_ready: bool,
    old_peers: BTreeSet<String>,
    old_clusters: BTreeSet<ClusterId>,
}

impl PortState {
    fn add_old_peers(&mut self, peers: Vec<String>) {
        let known = self.old_peers.len();
        self.old_peers.extend(peers);
        if self.old_peers.len() != known {
            self.is_ready = false;
        }
    }
}

/// Completes when the process has run for this long. A paused process receives nothing, so a pause counts as
/// only one tick.
async fn run_for(time: Duration) {
    const TICK: Duration = Duration::from_millis(100);
    for _ in 0..time.as_millis().div_ceil(TICK.as_millis()) {
        tokio::time::sleep(TICK).await;
    }
}

pub(super) struct Waiting<'a> {
    options: &'a Options,
    peers: &'a Client,
    files: &'a EtcdFiles,
    restored: Restored,
    /// The other listed members, by address.
    listed: BTreeMap<String, u64>,
    record: TakeoverRecord,
    port_state: Arc<Mutex<PortState>>,
}

impl<'a> Waiting<'a> {
    /// `options` and `record` already have this member's address and the list.
    pub(super) fn new(
        options: &'a Options,
        peers: &'a Client,
        files: &'a EtcdFiles,
        restored: Restored,
        record: TakeoverRecord,
    ) -> Self {
        let ids = restored.members.iter().map(|member| member.id).filter(|id| *id != restored.own.id);
        let listed = record.others.iter().map(|(_, address)| address.clone()).zip(ids).collect();
        let port_state = PortState { old_peers: record.old_peers.clone(), ..PortState::default() };
        Self { options, peers, files, restored, listed, record, port_state: Arc::new(Mutex::new(port_state)) }
    }

    /// Returns when etcd's files are retired.
    pub(super) async fn run(mut self, tls: Option<&Tls>) -> Result<TakeoverRecord, Failure> {
        let digest = block_in_place(|| self.digest()).map_err(|error| self.refused(error))?;
        if digest != self.record.digest && has_converted(&self.options.data, &self.record) {
            return Err(self.refused(
                "the directory has a store from an earlier restore. Restore into an empty directory",
            ));
        }
        self.record.digest = digest;
        let mut listeners = Vec::new();
        for address in &self.options.listen_peers {
            listeners.push(listen::tcp(address, &self.options.listen_peers).await?);
        }
        let mut serving = tokio::task::JoinSet::new();
        serving.spawn(port::serve(listeners, tls.map(Tls::for_own_server), self.routes()));
        self.until_decided().await?;
        self.files.save(&self.record)?;
        self.files.retire(&mut self.record)?;
        serving.shutdown().await;
        Ok(self.record)
    }

    fn refused(&self, error: impl std::fmt::Display) -> Failure {
        Failure::error(format!(
            "the data that etcd restored into {} cannot be converted: {error}",
            self.options.data.display()
        ))
    }

    /// Two restores of one snapshot produce different files, so this hashes their logical content. A sole member
    /// only compares with its own earlier start, so it hashes the file, which is faster.
    fn digest(&self) -> Result<String, StateError> {
        let mut hash = HashWriter(Sha256::new());
        let mut database = &self.restored.database;
        hash.write_all(&serde_json::to_vec(&self.restored.members)?)?;
        if self.listed.is_empty() {
            database.rewind()?;
            std::io::copy(&mut database, &mut hash)?;
        } else {
            tracing::info!("reading the restored data, to compare it with that of the other members");
            Import::open(database, database.metadata()?.len())?.write(Vec::new().into(), &mut hash)?;
        }
        let digest = hash.0.finalize();
        Ok(digest.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    fn routes(&self) -> Router {
        let name = &*self.options.settings.name;
        let token = &*self.options.token;
        let port_state = self.port_state.clone();
        let member = self.restored.own.id;
        let digest = self.record.digest.clone();
        let stage =
            async move || Json(Stage::Waiting { member, digest, is_ready: port_state.lock().is_ready });
        let port_state = self.port_state.clone();
        let claimed = move |cluster_id, others| {
            let mut port_state = port_state.lock();
            port_state.old_clusters.insert(cluster_id);
            port_state.add_old_peers(others);
        };
        // A member with listed peers asks those instead, so that a forgotten `member add` in an unrelated
        // cluster cannot capture it.
        let port_state = self.port_state.clone();
        let is_alone = self.listed.is_empty();
        let called = async move |body: Bytes| {
            if is_alone && let Ok(peers) = serde_json::from_slice(&body) {
                port_state.lock().add_old_peers(peers);
            }
        };
        vacancy_routes((token, member_id(name, token), name), &self.record.address, claimed)
            .route(PATH, get(stage).post(called))
    }

    async fn until_decided(&mut self) -> Result<(), Failure> {
        let election = Duration::from_millis(self.options.election_timeout_ms());
        let listening = tokio::spawn(run_for(LISTENS_FOR + LISTENS_FOR_ELECTION_TIMEOUTS * election));
        let data = &self.options.data;
        let mut logged: Option<(String, Instant)> = None;
        loop {
            let has_listened = listening.is_finished();
            let peers = self.ask_peers().await;
            if self.remember_old_peers()? {
                continue;
            }
            let next = decide::next(&self.record.digest, has_listened, &peers);
            self.port_state.lock().is_ready =
                matches!(next, Next::Agreed | Next::Wait { is_ready: true, .. });
            let reason = match next {
                Next::Agreed if self.restored.own != self.restored.members[0] => {
                    format!("{} converts the data", self.restored.members[0].name)
                }
                Next::Agreed if has_converted(data, &self.record) => {
                    return block_in_place(|| self.prepare_to_lead());
                }
                // That may take long, so the peers are asked again afterwards.
                Next::Agreed => {
                    self.convert().await?;
                    continue;
                }
                Next::Join { restored } => return self.prepare_to_join(restored),
                Next::Wait { reason, .. } => reason,
            };
            if logged
                .as_ref()
                .is_none_or(|(last, logged_at)| *last != reason || logged_at.elapsed() >= LOGS_EVERY)
            {
                tracing::warn!(
                    peer_address = self.record.address,
                    "this restored member does not serve yet: {reason}"
                );
                logged = Some((reason, Instant::now()));
            }
            tokio::time::sleep(ASKS_EVERY).await;
        }
    }

    /// Saves the members of the old cluster, because its leader stops calling once it has removed this member.
    /// Returns whether there are new ones.
    fn remember_old_peers(&mut self) -> Result<bool, Failure> {
        let mut reported = self.port_state.lock().old_peers.clone();
        reported.remove(&self.record.address);
        let has_new = reported != self.record.old_peers;
        if has_new {
            self.record.old_peers = reported;
            self.files.save(&self.record)?;
        }
        Ok(has_new)
    }

    async fn ask_peers(&self) -> Vec<Peer> {
        let flagged = self.options.others.iter().map(|(_, address)| address);
        let mut addresses: BTreeSet<_> =
            self.listed.keys().chain(flagged).chain(&self.record.old_peers).collect();
        addresses.remove(&self.record.address);
        join_all(addresses.into_iter().map(|address| self.ask(address))).await
    }

    async fn ask(&self, address: &str) -> Peer {
        let status = node_status(self.peers, address).await.1.ok();
        let cluster_id =
            status.as_ref().and_then(|status| u128::from_str_radix(status.cluster_id.as_ref()?, 16).ok());
        let mut place = None;
        if let Some((status, cluster_id)) = status.zip(cluster_id) {
            if status.leader.is_some() {
                place = place::free_place(self.peers, address, &self.record.address).await;
            }
            let mut port_state = self.port_state.lock();
            if status.members.iter().any(|member| member.address == self.record.address) {
                port_state.old_clusters.insert(ClusterId(cluster_id));
            }
            if status.leader == Some(status.id) && place.is_none() {
                port_state.old_peers.extend(status.members.into_iter().map(|member| member.address));
            }
        }
        // Ask this after asking for a place, so that the digest of a new cluster is never missed.
        let answer = self.peers.ask(address, &Call::new(Method::GET, PATH)).await;
        Peer {
            address: address.to_owned(),
            listed: self.listed.get(address).copied(),
            is_old: self.record.old_peers.contains(address),
            place: if answer.is_ok() { place } else { None },
            stage: answer.ok().and_then(|answer| serde_json::from_slice(&answer.body).ok()),
            cluster: cluster_id.map(ClusterId),
        }
    }

    fn prepare_to_lead(&mut self) -> Result<(), Failure> {
        let cluster = directory::cluster_of(&self.options.data).map_err(|error| self.refused(error))?;
        self.record.lacks_voters =
            if self.listed.is_empty() { None } else { cluster.map(|id| id.to_string()) };
        self.record.reserved.clone_from(&self.record.ids);
        record(&self.options.data, Origin::TakenOver);
        Ok(())
    }

    /// Sets aside any store that this member has converted, which has never served.
    fn prepare_to_join(&mut self, restored: Option<(ClusterId, Vec<u64>)>) -> Result<(), Failure> {
        if has_converted(&self.options.data, &self.record) {
            set_aside(&self.options.data).map_err(|error| Failure::error(error.to_string()))?;
        }
        directory::remove_unfinished_restore(&self.options.data)?;
        match restored {
            Some(_) => tracing::info!("joining the member that has converted the data"),
            None => tracing::warn!(
                "another cluster expects this member: joining it. The restored data is not used"
            ),
        }
        let (cluster, reserved) = restored.unzip();
        self.record.ids = Vec::new();
        self.record.reserved = reserved.unwrap_or_default();
        self.record.lacks_voters = cluster.map(|id| id.to_string());
        Ok(())
    }

    /// Opens the restored database, and determines the origin of the cluster that is created from it.
    fn open_import(&self) -> Result<(BackupOrigin, Import<std::fs::File>), StateError> {
        let database = self.restored.database.try_clone()?;
        let bytes = database.metadata()?.len();
        let mut import = Import::open(database, bytes)?;
        let elsewhere = BackupOrigin::elsewhere(&self.options.token, import.term()?, APP_VERSION);
        Ok((import.saved_origin()?.unwrap_or(elsewhere), import))
    }

    /// Creates the store of a new cluster, which expects the other members.
    async fn convert(&mut self) -> Result<(), Failure> {
        tracing::info!("converting the data that etcd restored");
        // etcd derives the same ids at every restore, so pick new ones. With 53 bits, they are exact in
        // JavaScript.
        let ids = self.restored.members.iter().map(|_| getrandom::u64().map(|id| id >> 11 | 1));
        self.record.ids = ids.collect::<Result<_, _>>().map_err(random_failed)?;
        self.files.save(&self.record)?;

        let is_tls = self.options.settings.peers_use_tls;
        let expected =
            self.record.others.iter().zip(&self.record.ids[1..]).map(|((_, address), id)| Member {
                id: *id,
                peer_urls: vec![Url { is_tls, address: address.clone() }.to_string()],
                ..Member::default()
            });
        let expected: Vec<_> = expected.collect();
        let mut key = vec![0; 32];
        getrandom::fill(&mut key).map_err(random_failed)?;
        let (origin, import) = self.open_import().map_err(|error| self.refused(error))?;

        let data = &self.options.data;
        let replaced: Vec<_> =
            self.port_state.lock().old_clusters.iter().copied().take(MAX_REPLACED).collect();
        let opener =
            StateOpener::new(|opening: &Opening| Store::open(opening, Settings::default().cache_bytes, None));
        let restore = Restore::new(data, self.record.ids[0], &self.record.address).name(&self.options.token);
        directory::share(data)?;
        let writing = restore.replacing(&replaced).into_states(&opener).write_state(&origin, move |out| {
            let found = import.write_expecting(expected, key.into(), out)?;
            tracing::info!(
                found.revision,
                found.versions,
                found.leases,
                found.users,
                "read the restored data"
            );
            Ok(())
        });
        writing.await.map(drop).map_err(|error| self.refused(error))
    }
}

fn random_failed(error: getrandom::Error) -> Failure {
    Failure::error(format!("cannot generate random numbers: {error}"))
}

/// Hashes what is written to it.
struct HashWriter(Sha256);

impl Write for HashWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
