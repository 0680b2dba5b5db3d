//! Starts a member on a directory that `etcdutl snapshot restore` has made. `docs/internals/raft-meta.md` has the rules.
//!
//! - `files`: recognizes such a directory, and retires it. `wal` reads its member list.
//! - `waiting`: the member until its node starts. It serves the peer `port`, and `decide` tells it what to do.
//! - `calls`: how a running cluster makes itself known to such a member.
//! - `quorum`: keeps clients out until enough members have the data.

mod calls;
mod decide;
mod files;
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
pub(super) use self::files::EtcdFiles;
use self::files::{Restored, TakeoverRecord};
use self::waiting::Waiting;
use self::wal::EtcdMember;
use super::options::StartMode;
use super::{Options, directory, listen};
use crate::server::Url;
use crate::store::Store;

/// On the peer port. GET tells the member's [`Stage`], and POST brings a waiting one the addresses of a cluster that expects it.
const PATH: &str = "/raft-meta/v1/takeover";

/// A directory that etcd's tool has restored, now or before an earlier start.
pub(super) struct Takeover {
    files: EtcdFiles,
    record: TakeoverRecord,
    /// Until etcd's files are retired.
    restored: Option<Restored>,
}

/// Whether the store in `data` is the one that the takeover with this note has made.
fn has_converted(data: &Path, record: &TakeoverRecord) -> bool {
    let owner = owner_of(data).ok().flatten().and_then(|(id, _)| id.parse::<u64>().ok());
    owner.is_some() && owner.as_ref() == record.ids.first()
}

fn urls_of(member: &EtcdMember) -> impl Iterator<Item = Url> {
    member.peer_urls.iter().filter_map(|url| url.parse().ok())
}

impl Takeover {
    /// Looks at the directory, and completes `options` from it. It writes nothing.
    pub(super) fn find(options: &mut Options) -> Result<Option<Self>, Failure> {
        let files = EtcdFiles::of(&options.data);
        let takeover = match files.record()? {
            Some(record) if files.is_retired() => Self { files, record, restored: None },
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
                let Some(restored) = may_begin.then(|| files.restored()).transpose()?.flatten() else {
                    return Ok(None);
                };
                let (address, others) = addresses(&restored, options)?;
                Self {
                    files,
                    record: TakeoverRecord { address, others, ..record.unwrap_or_default() },
                    restored: Some(restored),
                }
            }
        };
        if !options.has_peer_address || listen::is_same_place(&options.peer_address, &takeover.record.address)
        {
            options.peer_address.clone_from(&takeover.record.address);
        }
        Ok(Some(takeover))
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

    /// Waits until the member may start its node, and tells `options` how it gets into its cluster.
    pub(super) async fn complete(
        &mut self,
        options: &mut Options,
        peers: &Client,
        tls: Option<&Tls>,
    ) -> Result<(), Failure> {
        match self.restored.take() {
            Some(restored) => {
                self.record =
                    Waiting::new(options, peers, &self.files, restored, self.record.clone()).run(tls).await?;
                tracing::info!(
                    "etcd's files are now in member/taken-over, which you can delete once the cluster is healthy"
                );
            }
            None => self.files.retire(&mut self.record)?,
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

    /// Tells the other restored members which data their places are for.
    pub(super) fn route(&self) -> Router {
        Router::new().route(
            PATH,
            get(Json(Stage::Converted {
                digest: self.record.digest.clone(),
                ids: self.record.reserved.clone(),
            })),
        )
    }

    /// Completes when clients may come: until a majority of the restored members vote, a write would have too few copies.
    pub(super) fn until_replicated(&self, node: Node<Store>) -> impl Future<Output = ()> + Send + use<> {
        quorum::until_reached(self.files.clone(), node)
    }
}

/// This member's peer address, and the names and addresses of the others.
fn addresses(restored: &Restored, options: &Options) -> Result<(String, Vec<(String, String)>), Failure> {
    let refused = |member: &EtcdMember, what: String| {
        Failure::error(format!(
            "{} was restored with the member {} at {}, but {what}. Repeat the restore with the peer URLs that the members use. \
             Nothing was changed",
            options.data.display(),
            member.name,
            member.peer_urls.join(",")
        ))
    };
    let first_of = |member: &EtcdMember| {
        let usable = urls_of(member).find(|url| url.is_tls == options.settings.peers_use_tls);
        usable
            .map(|url| url.address)
            .ok_or_else(|| refused(member, "that does not match the scheme of --listen-peer-urls".to_owned()))
    };
    let others = restored.members.iter().filter(|member| **member != restored.own);
    let others: Vec<_> =
        others.map(|member| Ok((member.name.clone(), first_of(member)?))).collect::<Result<_, Failure>>()?;
    // Nobody else relies on the address of a sole member.
    if others.is_empty() && options.has_peer_address {
        return Ok((options.peer_address.clone(), others));
    }
    let own = first_of(&restored.own)?;
    if options.has_peer_address
        && own != options.peer_address
        && !listen::is_same_place(&own, &options.peer_address)
    {
        return Err(refused(
            &restored.own,
            format!("this member's peer address is {}", options.peer_address),
        ));
    }
    Ok((own, others))
}
