//! Starts a member on a directory that `etcdutl snapshot restore` created. See `docs/internals/raft-meta.md`.
//!
//! - `files`: recognizes such a directory, and retires it. `wal` reads its member list.
//! - `waiting`: what the member does until its node starts. `decide` picks each step, and `conversion` reads the data.
//! - `port`, `answering`: its peer port meanwhile. `kinship`: whether a cluster that calls it has the same data.
//! - `calls`: how a running cluster makes itself known to such a member.
//! - `quorum`: keeps clients out until enough members have the data.

mod answering;
mod calls;
mod conversion;
mod decide;
mod files;
mod kinship;
mod port;
mod quorum;
mod waiting;
mod wal;

use std::path::Path;

use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_node::axum::routing::get;
use openraft_node::axum::{Json, Router};
use openraft_node::storage_sled::owner_of;
use openraft_node::{Node, Tls};

pub(super) use self::calls::call_expected_members;
use self::decide::Stage;
use self::files::{Restored, TakeoverRecord};
use self::waiting::Waiting;
use self::wal::EtcdMember;
use super::etcd_files::EtcdFiles;
use super::options::StartMode;
use super::{Options, directory, listen};
use crate::server::Url;
use crate::store::Store;

/// On the peer port. GET returns the member's [`Stage`]. POST gives a waiting member the addresses of a cluster
/// that expects it.
const PATH: &str = "/raft-meta/v1/takeover";

/// A directory that `etcdutl` restored, before this start or an earlier one.
pub(super) struct Takeover {
    files: EtcdFiles,
    record: TakeoverRecord,
    /// Present until etcd's files are retired.
    restored: Option<Restored>,
    /// Whether this process has found it before the member could serve.
    is_unfinished: bool,
}

/// Whether the takeover in `record` created the store in `data`.
fn has_converted(data: &Path, record: &TakeoverRecord) -> bool {
    let owner = owner_of(data).ok().flatten().and_then(|(id, _)| id.parse::<u64>().ok());
    owner.is_some() && owner.as_ref() == record.ids.first()
}

fn urls_of(member: &EtcdMember) -> impl Iterator<Item = Url> {
    member.peer_urls.iter().filter_map(|url| url.parse().ok())
}

impl Takeover {
    /// Inspects the directory, and completes `options` from it. It writes nothing.
    pub(super) fn find(options: &mut Options) -> Result<Option<Self>, Failure> {
        let files = EtcdFiles::of(&options.data);
        let takeover = match files.record()? {
            Some(record) if !files.has_database() => {
                let is_unfinished = record.lacks_voters.is_some() || directory::is_new(&options.data);
                Self { files, record, restored: None, is_unfinished }
            }
            Some(record) if files.is_restored_again(&record) => {
                return Err(Failure::error(format!(
                    "{} was taken over earlier, and another restore has since been copied into it. To start from that restore, use \
                     an empty directory for it. To keep this member's data, delete member/snap and the files in member/wal. Nothing \
                     was changed",
                    options.data.display()
                )));
            }
            record => {
                let may_begin = match &record {
                    Some(record) => {
                        !directory::has_store(&options.data) || has_converted(&options.data, record)
                    }
                    None => !directory::has_had_store(&options.data),
                };
                if !may_begin {
                    return Ok(None);
                }
                let Some(restored) = files.restored()? else { return Ok(None) };
                let (address, others) = addresses(&restored, options)?;
                Self {
                    files,
                    record: TakeoverRecord { address, others, ..record.unwrap_or_default() },
                    restored: Some(restored),
                    is_unfinished: true,
                }
            }
        };
        if !options.has_peer_address || listen::is_same_place(&options.peer_address, &takeover.record.address)
        {
            options.peer_address.clone_from(&takeover.record.address);
        }
        Ok(Some(takeover))
    }

    /// Whether the member may have to wait for others before it serves.
    pub(super) fn is_unfinished(&self) -> bool {
        self.is_unfinished
    }

    /// The fingerprint of the restored snapshot, once the takeover is [complete](Self::complete).
    pub(super) fn snapshot(&self) -> Option<String> {
        self.record.snapshot.clone()
    }

    /// Whether a conversion has begun, and so may have left an unfinished restore.
    pub(super) fn is_converting(&self) -> bool {
        self.restored.is_some() && !self.record.ids.is_empty()
    }

    /// Whether `--force-new-cluster` would change nothing. RKE2 passes it after its restore.
    pub(super) async fn is_alone(&self, data: &Path) -> bool {
        self.record.others.is_empty()
            && (self.restored.is_some() || directory::member_count(data).await == Some(1))
    }

    /// Waits until the member may start its node, and records in `options` how it enters its cluster.
    pub(super) async fn complete(
        &mut self,
        options: &mut Options,
        peers: &Client,
        tls: Option<&Tls>,
    ) -> Result<(), Failure> {
        match self.restored.take() {
            Some(restored) => {
                let waiting =
                    Waiting::prepare(options, peers, &self.files, restored, self.record.clone()).await?;
                self.record = waiting.run(tls).await?;
                tracing::info!(
                    "etcd's files are now in member/taken-over, or have the suffix .moved if they are on another disk. You \
                     can delete them once the cluster is healthy"
                );
            }
            None => self.files.retire(&mut self.record, options.omits_etcd_marker)?,
        }
        if has_converted(&options.data, &self.record) {
            return Ok(());
        }
        // From here on, this directory can only join. It never bootstraps, whatever the flags say.
        if !directory::is_new(&options.data) && !options.others.is_empty() {
            return Ok(());
        }
        let old_peers = self.record.old_peers.iter().map(|address| (String::new(), address.clone()));
        for (name, address) in self.record.others.iter().cloned().chain(old_peers) {
            if options.others.iter().all(|(_, known)| *known != address) {
                options.others.push((name, address));
            }
        }
        options.start_mode = match options.others.is_empty() {
            false => Ok(StartMode::Join),
            true => Err(format!(
                "the data that etcd restored into {} was taken over earlier, and the store is now missing. Put it back, restore a \
                 newer snapshot, or join a running cluster",
                options.data.display()
            )),
        };
        Ok(())
    }

    /// The route from which the other restored members learn which data their reserved ids belong to.
    pub(super) fn route(&self) -> Router {
        Router::new().route(
            PATH,
            get(Json(Stage::Converted {
                digest: self.record.digest.clone(),
                ids: self.record.reserved.clone(),
                snapshot: self.snapshot(),
            })),
        )
    }

    /// Completes when clients may be served. Until a majority of the restored members are voters, a write would
    /// have too few copies.
    pub(super) fn until_replicated(&self, node: Node<Store>) -> impl Future<Output = ()> + Send + use<> {
        quorum::until_reached(self.files.clone(), node)
    }
}

fn wrong_peer_url(member: &EtcdMember, options: &Options, problem: &str) -> Failure {
    Failure::error(format!(
        "{} was restored with the member {} at {}, but {problem}. Repeat the restore with the peer URLs that the members use. \
         Nothing was changed",
        options.data.display(),
        member.name,
        member.peer_urls.join(",")
    ))
}

/// The address in the first peer URL of `member` that has this cluster's scheme.
fn peer_address_of(member: &EtcdMember, options: &Options) -> Result<String, Failure> {
    match urls_of(member).find(|url| url.is_tls == options.settings.peers_use_tls) {
        Some(url) => Ok(url.address),
        None => Err(wrong_peer_url(member, options, "that does not match the scheme of --listen-peer-urls")),
    }
}

/// This member's peer address, and the names and addresses of the others.
fn addresses(restored: &Restored, options: &Options) -> Result<(String, Vec<(String, String)>), Failure> {
    let mut others = Vec::new();
    for member in restored.members.iter().filter(|member| **member != restored.own) {
        others.push((member.name.clone(), peer_address_of(member, options)?));
    }
    // Nobody else relies on the address of a sole member.
    if others.is_empty() && options.has_peer_address {
        return Ok((options.peer_address.clone(), others));
    }
    let address = peer_address_of(&restored.own, options)?;
    if options.has_peer_address
        && address != options.peer_address
        && !listen::is_same_place(&address, &options.peer_address)
    {
        let problem = format!("this member's peer address is {}", options.peer_address);
        return Err(wrong_peer_url(&restored.own, options, &problem));
    }
    Ok((address, others))
}
