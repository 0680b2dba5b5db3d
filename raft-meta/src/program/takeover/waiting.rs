//! What a restored member does before it may start its node: it listens for other clusters, polls its peers,
//! and converts the data if it is the first member in the list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::http::Call;
use openraft_ctl::status::node_status;
use openraft_node::adapters::system::thread::spawn_blocking;
use openraft_node::axum::http::Method;
use openraft_node::engine::Timestamp;
use openraft_node::storage_sled::set_aside;
use openraft_node::{ClusterId, Env, NodeStatus, Tls};
use parking_lot::Mutex;

use super::answering::{self, PortState};
use super::conversion::{self, Identity};
use super::decide::{self, Listening, Next, Peer, Stage};
use super::files::{Restored, TakeoverRecord};
use super::kinship::{self, Caller, Kinship};
use super::{PATH, has_converted, port};
use crate::program::etcd_files::EtcdFiles;
use crate::program::origin::{self, Origin};
use crate::program::place::{self, Vacancy};
use crate::program::split_brain::replaced_by;
use crate::program::{Options, directory, listen};

const ASKS_EVERY: Duration = Duration::from_millis(500);
const LOGS_EVERY: Duration = Duration::from_secs(30);
/// The old cluster may need two elections, and its leader then probes a silent member once a second.
const LISTENS_FOR: Duration = Duration::from_secs(4);
const LISTENS_FOR_ELECTION_TIMEOUTS: u32 = 4;
/// A peer that has blocked this member and no longer answers may only be restarting, or starting its node.
const AWAITS_RETURN_FOR: Duration = Duration::from_secs(20);
/// The limit of `Restore::replacing`.
const MAX_REPLACED: usize = 16;

/// Completes when the process has run for this long. A paused process receives nothing, so a pause counts as
/// only one tick.
async fn run_for(env: Env, time: Duration) {
    const TICK: Duration = Duration::from_millis(100);
    for _ in 0..time.as_millis().div_ceil(TICK.as_millis()) {
        env.sleep(TICK).await;
    }
}

fn refused(options: &Options, error: impl std::fmt::Display) -> Failure {
    Failure::error(format!(
        "the data that etcd restored into {} cannot be converted: {error}",
        options.data.display()
    ))
}

fn parse_cluster_id(hex: &str) -> Option<ClusterId> {
    u128::from_str_radix(hex, 16).ok().map(ClusterId)
}

fn cluster_of(status: &NodeStatus) -> Option<ClusterId> {
    parse_cluster_id(status.cluster_id.as_ref()?)
}

pub(super) struct Waiting<'a> {
    options: &'a Options,
    peers: &'a Client,
    files: &'a EtcdFiles,
    env: Env,
    restored: Restored,
    identity: Identity,
    /// The other listed members, by address.
    listed: BTreeMap<String, u64>,
    record: TakeoverRecord,
    port_state: Arc<Mutex<PortState>>,
    /// When a peer outside the list last blocked this member.
    blocked_at: Option<Timestamp>,
    /// The last reason for waiting, and when it was logged.
    logged: Option<(String, Timestamp)>,
    has_warned_of_foreign_cluster: bool,
}

impl<'a> Waiting<'a> {
    /// Reads the restored data. `options` and `record` already have this member's address and the list.
    pub(super) async fn prepare(
        options: &'a Options,
        peers: &'a Client,
        files: &'a EtcdFiles,
        restored: Restored,
        mut record: TakeoverRecord,
    ) -> Result<Self, Failure> {
        tracing::info!("reading the restored data, to compare it with that of other members");
        let read_files = files.clone();
        let members = restored.members.clone();
        let reading = spawn_blocking(move || Identity::read(&read_files, &members)).await;
        let identity =
            reading.map_err(|error| refused(options, error))?.map_err(|error| refused(options, error))?;
        if identity.digest != record.digest && has_converted(&options.data, &record) {
            let problem =
                "the directory has a store from an earlier restore. Restore into an empty directory";
            return Err(refused(options, problem));
        }
        if identity.is_marked_corrupt {
            tracing::warn!(
                "etcd had raised the CORRUPT alarm, so its members may have diverged. The snapshot holds the data of only \
                 one of them, and the alarm is not kept"
            );
        }
        record.digest.clone_from(&identity.digest);
        record.snapshot = Some(identity.snapshot.clone());

        let ids = restored.members.iter().map(|member| member.id).filter(|id| *id != restored.own.id);
        let listed = record.others.iter().map(|(_, address)| address.clone()).zip(ids).collect();
        let port_state = PortState { old_peers: record.old_peers.clone(), ..PortState::default() };
        Ok(Self {
            options,
            peers,
            files,
            env: Env::tokio(),
            restored,
            identity,
            listed,
            record,
            port_state: Arc::new(Mutex::new(port_state)),
            blocked_at: None,
            logged: None,
            has_warned_of_foreign_cluster: false,
        })
    }

    /// Returns when etcd's files are retired.
    pub(super) async fn run(mut self, tls: Option<&Tls>) -> Result<TakeoverRecord, Failure> {
        let mut listeners = Vec::new();
        for address in &self.options.listen_peers {
            listeners.push(listen::socket(address, &self.options.listen_peers).await?);
        }
        let routes =
            answering::routes(self.options, &self.record, self.restored.own.id, &self.port_state, &self.env);
        let serving = port::serve(self.env.clone(), listeners, tls.map(Tls::for_own_server), routes);
        tokio::select! {
            biased;
            never = serving => match never {},
            decided = self.until_decided() => decided?,
        }
        self.files.save(&self.record)?;
        self.files.retire(&mut self.record, self.options.omits_etcd_marker)?;
        Ok(self.record)
    }

    async fn until_decided(&mut self) -> Result<(), Failure> {
        let election = Duration::from_millis(self.options.election_timeout_ms());
        let listens_for = LISTENS_FOR + LISTENS_FOR_ELECTION_TIMEOUTS * election;
        let listening = self.env.spawn("listening", run_for(self.env.clone(), listens_for));
        loop {
            let has_listened = listening.is_finished();
            let stranger = self.judge_callers().await;
            let peers = self.ask_peers().await;
            if self.remember_old_peers()? || self.has_new_sibling(&peers) {
                continue;
            }
            let next = self.decide(has_listened, stranger, &peers);
            self.port_state.lock().is_ready =
                matches!(next, Next::Agreed | Next::Wait { is_ready: true, .. });
            match next {
                Next::Agreed if self.restored.own != self.restored.members[0] => {
                    self.wait(format!("{} converts the data", self.restored.members[0].name)).await;
                }
                Next::Agreed if has_converted(&self.options.data, &self.record) => {
                    return self.prepare_to_lead();
                }
                // That may take long, so the peers are asked again afterwards.
                Next::Agreed => self.convert().await?,
                Next::Join { address, restored } => return self.prepare_to_join(address, restored),
                Next::Wait { reason, .. } => self.wait(reason).await,
            }
        }
    }

    /// `stranger` is the address of a cluster that expects this member, but may have other data.
    fn decide(&mut self, has_listened: bool, stranger: Option<String>, peers: &[Peer]) -> Next {
        let now = self.env.now();
        if stranger.is_some() || decide::has_unlisted_blocker(&self.identity, peers) {
            self.blocked_at = Some(now);
        }
        let listening = match stranger {
            Some(address) => Listening::HeardStranger { address },
            None if !has_listened => Listening::ForOldLeader,
            None if self.blocked_at.is_some_and(|then| now.since(then) < AWAITS_RETURN_FOR) => {
                Listening::ForLostPeer
            }
            None => Listening::Done,
        };
        decide::next(&self.identity, &listening, peers)
    }

    async fn wait(&mut self, reason: String) {
        let now = self.env.now();
        let is_logged = self
            .logged
            .as_ref()
            .is_some_and(|(last, logged_at)| *last == reason && now.since(*logged_at) < LOGS_EVERY);
        if !is_logged {
            tracing::warn!(
                peer_address = self.record.address,
                "this restored member does not serve yet: {reason}"
            );
            self.logged = Some((reason, now));
        }
        self.env.sleep(ASKS_EVERY).await;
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

    /// Whether a sibling has begun to call while the `peers` were being asked.
    fn has_new_sibling(&self, peers: &[Peer]) -> bool {
        let calling = self.port_state.lock().siblings.recent(self.env.now());
        let is_known = |address: &String| {
            *address == self.record.address
                || peers.iter().any(|peer| peer.address == *address && peer.is_calling)
        };
        !calling.iter().all(is_known)
    }

    fn is_in_flags(&self, address: &str) -> bool {
        self.options.others.iter().any(|(_, flagged)| flagged == address)
    }
}

// Asking others.
impl Waiting<'_> {
    /// Adds the related clusters that expect this member to its peers. Returns the address of one whose kinship is unknown.
    async fn judge_callers(&mut self) -> Option<String> {
        let expecting = self.port_state.lock().expecting.recent(self.env.now());
        let mut stranger = None;
        for addresses in expecting {
            let members = join_all(addresses.iter().map(|address| self.ask_caller(address))).await;
            match kinship::of(&members, &self.identity) {
                Kinship::Related => self.port_state.lock().add_old_peers(addresses),
                Kinship::Unknown => stranger = addresses.into_iter().next(),
                Kinship::Foreign if self.has_warned_of_foreign_cluster => {}
                Kinship::Foreign => {
                    self.has_warned_of_foreign_cluster = true;
                    tracing::warn!(
                        ?addresses,
                        "a cluster with other data expects a member at this address, and is ignored: run `etcdctl member \
                         remove` there"
                    );
                }
            }
        }
        stranger
    }

    async fn ask_caller(&self, address: &str) -> Caller {
        let mut caller = Caller { is_in_flags: self.is_in_flags(address), ..Caller::default() };
        let Ok(status) = node_status(self.peers, address).await.1 else { return caller };
        let Some(cluster_id) = status.cluster_id.as_deref() else { return caller };
        caller.lineage = replaced_by(&status).chain([cluster_id]).filter_map(parse_cluster_id).collect();
        caller.origin = origin::ask(self.peers, address, cluster_id).await;
        if let Some(Some(Stage::Converted { snapshot, .. })) = self.ask_stage(address).await {
            caller.snapshot = snapshot;
        }
        caller
    }

    async fn ask_peers(&self) -> Vec<Peer> {
        let mut addresses: BTreeSet<String> =
            self.listed.keys().chain(&self.record.old_peers).cloned().collect();
        addresses.extend(self.options.others.iter().map(|(_, address)| address.clone()));
        addresses.extend(self.port_state.lock().siblings.all());
        addresses.remove(&self.record.address);
        join_all(addresses.iter().map(|address| self.ask(address))).await
    }

    async fn ask(&self, address: &str) -> Peer {
        let status = node_status(self.peers, address).await.1.ok();
        let cluster = status.as_ref().and_then(cluster_of);
        let mut vacancy = Vacancy::Unknown;
        if let Some(status) = &status
            && cluster.is_some()
        {
            if status.members.iter().any(|member| member.address == self.record.address) {
                vacancy = Vacancy::Taken;
                self.port_state.lock().old_clusters.extend(cluster);
            } else if status.leader.is_some() {
                vacancy = place::vacancy(self.peers, address, &self.record.address).await;
            }
        }
        // Ask this after asking for a place, so that the digest of a new cluster is never missed.
        let answer = self.ask_stage(address).await;
        let peer = Peer {
            address: address.to_owned(),
            listed: self.listed.get(address).copied(),
            is_old: self.record.old_peers.contains(address),
            is_calling: self
                .port_state
                .lock()
                .siblings
                .recent(self.env.now())
                .iter()
                .any(|sibling| sibling == address),
            vacancy: if answer.is_some() { vacancy } else { Vacancy::Unknown },
            stage: answer.flatten(),
            cluster,
        };

        // A sibling that this member was not told about blocks it only for as long as that one runs.
        let is_configured = peer.listed.is_some() || peer.is_old || self.is_in_flags(address);
        if let Some(status) = status
            && is_configured
            && status.leader == Some(status.id)
            && !matches!(vacancy, Vacancy::Free(_))
            && !peer.is_about_to_admit(&self.identity)
        {
            self.port_state.lock().old_peers.extend(status.members.into_iter().map(|member| member.address));
        }
        peer
    }

    /// The outer `None` means that nothing answers at `address`.
    async fn ask_stage(&self, address: &str) -> Option<Option<Stage>> {
        let answer = self.peers.ask(address, &Call::new(Method::GET, PATH)).await.ok()?;
        Some(serde_json::from_slice(&answer.body).ok())
    }
}

// Acting on the decision.
impl Waiting<'_> {
    async fn convert(&mut self) -> Result<(), Failure> {
        tracing::info!("converting the data that etcd restored");
        let options = self.options;
        self.record.ids = conversion::draw_ids(self.restored.members.len())
            .map_err(|error| Failure::error(format!("cannot generate random numbers: {error}")))?;
        self.files.save(&self.record)?;
        directory::share(&options.data)?;
        let replaced: Vec<_> =
            self.port_state.lock().old_clusters.iter().copied().take(MAX_REPLACED).collect();
        conversion::convert(options, self.files, &self.record, &replaced)
            .await
            .map_err(|error| refused(options, error))
    }

    fn prepare_to_lead(&mut self) -> Result<(), Failure> {
        let cluster =
            directory::cluster_of(&self.options.data).map_err(|error| refused(self.options, error))?;
        self.record.lacks_voters =
            if self.listed.is_empty() { None } else { cluster.map(|id| id.to_string()) };
        self.record.reserved.clone_from(&self.record.ids);
        origin::record(&self.options.data, Origin::TakenOver);
        Ok(())
    }

    /// Sets aside any store that this member has converted, which has never served. The member at `address` has offered a place.
    fn prepare_to_join(
        &mut self,
        address: String,
        restored: Option<(ClusterId, Vec<u64>)>,
    ) -> Result<(), Failure> {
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
        if !self.listed.contains_key(&address) {
            self.record.old_peers.insert(address);
        }
        let (cluster, reserved) = restored.unzip();
        self.record.ids = Vec::new();
        self.record.reserved = reserved.unwrap_or_default();
        self.record.lacks_voters = cluster.map(|id| id.to_string());
        Ok(())
    }
}
