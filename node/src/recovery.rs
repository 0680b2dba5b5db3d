//! Recovery after a majority is permanently lost: inspects a surviving directory, and makes a new cluster from it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::join_all;
use openraft_adapters::{Identity, IdentityStore, StorageError};
use openraft_engine::{BasicNode, LogId};
use openraft_network_http::Dialer;
use openraft_storage_sled::{OpenError, SledStore};

use crate::any_types::AnyTypes;
use crate::examination::members;
use crate::whois::{self, Found, whois};
use crate::{GROUP, MemberStatus, check};

/// The directory of a node whose cluster has permanently lost its majority.
///
/// No node may run on it meanwhile. [`open`](Survivor::open) shows what the directory holds and changes nothing;
/// [`found_new_cluster`](Survivor::found_new_cluster) makes a cluster of this node alone from it, to which others can
/// [`join`](crate::NodeBuilder::join).
///
/// ```no_run
/// # async fn run() -> Result<(), openraft_node::RecoveryError> {
/// let survivor = openraft_node::Survivor::open("/var/lib/counter").await?;
/// println!("it holds entries up to {:?}", survivor.last_log_id);
/// survivor.found_new_cluster(None).await?;
/// # Ok(())
/// # }
/// ```
#[non_exhaustive]
pub struct Survivor {
    /// The directory.
    pub dir: PathBuf,
    /// The node that ran on it.
    pub id: u64,
    /// The name of its cluster.
    pub cluster: String,
    /// The last entry of its log, or of its snapshot if that reaches further. If several directories have survived,
    /// recover the one with the greatest.
    pub last_log_id: Option<LogId<u64>>,
    /// The last entry that it knew to be committed. It may be behind.
    pub committed: Option<LogId<u64>>,
    /// The last entry that its snapshot covers.
    pub snapshot: Option<LogId<u64>>,
    /// The members of the old cluster, by the last membership in the log.
    pub members: Vec<MemberStatus>,
    /// Whether a recovery of this directory was begun and not finished.
    pub unfinished: bool,
    store: Arc<SledStore<AnyTypes>>,
}

/// Why a directory was not made into a cluster of its own. It is as it was, unless the error is `Storage`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The directory cannot be opened.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// It was never part of a cluster.
    #[error("{} belongs to no cluster yet: there is nothing to recover", dir.display())]
    NoCluster {
        /// The directory.
        dir: PathBuf,
    },
    /// The node needs nobody else.
    #[error("node {id} is the only voter of its cluster: start it as it is, without a recovery")]
    OnlyVoter {
        /// The node.
        id: u64,
    },
    /// The old cluster still runs, or a part of it.
    #[error(
        "{}. While a member runs, the old cluster can go on, and there would be two. If enough of its nodes can be \
         started, start them instead. Otherwise stop these nodes permanently first", answering.join("; ")
    )]
    MembersAnswer {
        /// Who answers, and where.
        answering: Vec<String>,
    },
    /// The new address of the node is not valid.
    #[error("{reason}")]
    Address {
        /// Why, and what to give.
        reason: String,
    },
    /// Something could not be read or written. If the recovery had begun, the same call continues it.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Survivor {
    /// Opens the directory of a node that does not run, and reads what it holds.
    ///
    /// # Errors
    /// If there is no store, it is in use or damaged, or it was never part of a cluster.
    pub async fn open(dir: impl AsRef<Path>) -> Result<Self, RecoveryError> {
        let dir = dir.as_ref().to_owned();
        let path = dir.clone();
        let opened = tokio::task::spawn_blocking(move || SledStore::<AnyTypes>::open_existing(&path)).await;
        let store =
            opened.map_err(|error| StorageError::message(format!("opening {}", dir.display()), error))??;
        let state = store.log(GROUP).log_state().await?;
        let membership = store.membership(GROUP).await?.membership;
        if membership.is_empty() {
            return Err(RecoveryError::NoCluster { dir });
        }
        let snapshot = store.snapshots(GROUP).current().and_then(|snapshot| snapshot.meta.last_log_id);
        let Identity { replica, cluster_name, .. } = store.identity();
        Ok(Self {
            id: replica.node_id,
            cluster: cluster_name,
            last_log_id: state.last_log_id.max(snapshot),
            committed: state.committed.max(snapshot),
            snapshot,
            members: members(&membership),
            unfinished: store.is_recovering(),
            dir,
            store,
        })
    }

    /// Contacts the other members, and returns the id and address of each that answers. An address that accepts the
    /// connection and then sends nothing counts too, because it may be a member that hangs.
    pub async fn answering(&self) -> Vec<String> {
        let others = self.members.iter().filter(|member| member.id != self.id);
        let asked = others.map(async |member| {
            let MemberStatus { id, address, store_id, .. } = member;
            match whois(address, &Dialer::new(None, whois::WITHIN), None).await {
                Found::Node(status) if status.id == *id && Some(&status.store_id) == store_id.as_ref() => {
                    Some(format!("node {id} runs at {address}"))
                }
                Found::Silent => Some(format!(
                    "something accepts connections at {address}, the address of node {id}, and says nothing"
                )),
                Found::Closed => Some(format!(
                    "a node that requires TLS or a token runs at {address}, the address of node {id}"
                )),
                // A new node that waits there for its cluster holds nothing of the old one.
                Found::Node(_) | Found::Other | Found::Nobody => None,
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Makes this node the only member of a new cluster that has the log and the snapshot of the old one.
    ///
    /// Writes that the old cluster acknowledged are lost if this node had not received them. Writes that were under way
    /// may take effect, because the whole log counts as committed from now on.
    ///
    /// The new cluster has ids of its own, so that its nodes and those of the old one refuse each other. The old ones could
    /// still serve clients among themselves. Switch them off and delete their directories first; here they are only asked
    /// whether they answer.
    ///
    /// `address` is where the others will find the node, `host:port`, if it is not the address that it had.
    ///
    /// # Errors
    /// See [`RecoveryError`].
    ///
    /// # Cancellation
    /// The recovery may have begun then: repeat the call.
    pub async fn found_new_cluster(self, address: Option<&str>) -> Result<(), RecoveryError> {
        let own = self.members.iter().find(|member| member.id == self.id);
        let voters = self.members.iter().filter(|member| member.voter);
        if !self.unfinished && voters.map(|member| member.id).eq([self.id]) {
            return Err(RecoveryError::OnlyVoter { id: self.id });
        }
        let address = address.or(own.map(|member| member.address.as_str())).ok_or_else(|| {
            let reason = format!(
                "node {} is no longer in the membership, so its address is not known: give the one at which others will \
                 find it", self.id
            );
            RecoveryError::Address { reason }
        })?;
        check::reachable(&format!("node {}", self.id), address)
            .map_err(|error| RecoveryError::Address { reason: error.into_reason() })?;
        let answering = self.answering().await;
        if !answering.is_empty() {
            return Err(RecoveryError::MembersAnswer { answering });
        }
        self.store.found_new_cluster(BasicNode::new(address)).await?;
        Ok(())
    }
}
