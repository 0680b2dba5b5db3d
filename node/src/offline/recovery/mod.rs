//! Recovery after a majority is permanently lost: reads the surviving directories, and makes a new cluster
//! from one.
//!
//! `plan` decides what becomes of each group of a directory, `comparison` which directory to take, and
//! `combination` which to take each group from. They only compute. `keep` copies a damaged directory, and then `mend` carries out the plan, with `states`
//! for those on disk.

pub(crate) mod combination;
pub(crate) mod comparison;
mod keep;
mod mend;
mod plan;
mod states;
#[cfg(test)]
mod tests;
mod token;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use openraft_adapters::{GroupStore, StorageError};
use openraft_engine::{BasicNode, LogId};
use openraft_network_http::Dialer;
use openraft_storage_sled::{OpenError, SledStore};

use self::combination::{Combination, Taken};
use self::plan::RecoveryPlan;
use super::examination::{Examination, open};
use crate::base::any_types::Store;
use crate::base::check;
use crate::base::requirements::GROUP;
use crate::base::status::{MemberStatus, NodeStatus};
use crate::peers::forward::Forwarder;
use crate::peers::whois::{self, Found};
use crate::state::disk::database::StateOpener;

/// The directory of a node whose cluster has permanently lost its majority.
///
/// No node may run on it meanwhile. [`open`](Survivor::open) reads everything in the directory and changes
/// nothing. If several directories are left, a [`Comparison`](crate::Comparison) says which one to take.
/// [`found_new_cluster`](Survivor::found_new_cluster) makes a cluster of this node alone from it, to which
/// others can [`join`](crate::NodeBuilder::join). [`prepare`](Survivor::prepare) does so also for a directory
/// that is damaged.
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
#[doc(alias = "disaster recovery", alias = "quorum loss", alias = "force-new-cluster")]
pub struct Survivor {
    /// The directory.
    pub dir: PathBuf,
    /// The node that ran on it.
    pub id: u64,
    /// The name of its cluster.
    pub cluster: String,
    /// The last entry of its log, or of its snapshot if that reaches further. This and the next three fields
    /// are of the group 0, and say nothing of damage: use a [`Comparison`](crate::Comparison) to choose
    /// between directories.
    pub last_log_id: Option<LogId<u64>>,
    /// The last entry that it knew to be committed. It may be behind.
    pub committed: Option<LogId<u64>>,
    /// The last entry that its snapshot covers.
    pub snapshot: Option<LogId<u64>>,
    /// The members of the old cluster, by the last membership in the log.
    pub members: Vec<MemberStatus>,
    /// Whether a recovery of this directory was begun and not finished.
    pub unfinished: bool,
    /// All its groups, and what is damaged.
    pub examination: Examination,
    /// It is opened read-only.
    store: Store,
    opener: Option<StateOpener>,
}

/// Why a directory was not made into a cluster of its own. It is as it was, unless the error is `Storage` or
/// comes from [`Recovery::carry_out`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The directory cannot be opened.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// It was never part of a cluster.
    #[error("{} does not belong to a cluster yet: there is nothing to recover", dir.display())]
    NoCluster {
        /// The directory.
        dir: PathBuf,
    },
    /// The node needs nobody else, and its directory is sound.
    #[error("node {id} is the only voter in its cluster and needs no recovery: start it normally")]
    OnlyVoter {
        /// The node.
        id: u64,
    },
    /// The old cluster still runs, or a part of it.
    #[error(
        "{}. While a member is running, the old cluster can continue, and there would be two clusters. If \
         enough of its nodes can be started, start them instead. Otherwise stop these nodes permanently \
         first", answering.join("; ")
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
    /// The directory is damaged in such a way that this call makes no cluster from it.
    #[error("{} is corrupt: {reason}", dir.display())]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// What is missing, and what to do.
        reason: String,
    },
    /// A directory from which damage should be filled belongs to another cluster.
    #[error("{} belongs to another cluster, so its entries do not apply: leave it out", dir.display())]
    OtherCluster {
        /// That directory.
        dir: PathBuf,
    },
    /// The groups of the directories cannot be put together.
    #[error("the directories cannot be combined: {reason}")]
    NotCombined {
        /// Why.
        reason: String,
    },
    /// Something could not be read or written. If the recovery had begun, the same call continues it.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Survivor {
    /// Opens the directory of a node that does not run, and reads every entry and snapshot in it. This
    /// changes no byte, and works on a read-only disk.
    ///
    /// # Errors
    /// If there is no store, it is in use or too damaged to open, or it was never part of a cluster.
    pub async fn open(dir: impl AsRef<Path>) -> Result<Self, RecoveryError> {
        Self::open_with(dir, None).await
    }

    /// Like [`open`](Self::open). With `opener`, it also reads each state on disk, like
    /// [`Examination::read_with`]. A recovery needs that if the directory is damaged.
    ///
    /// # Errors
    /// Like [`open`](Self::open).
    pub async fn open_with(
        dir: impl AsRef<Path>,
        opener: Option<&StateOpener>,
    ) -> Result<Self, RecoveryError> {
        let dir = dir.as_ref().to_owned();
        let store = open(&dir, SledStore::open_read_only).await??;
        let examination = Examination::of(&dir, &store, opener).await?;
        let own = examination.group(GROUP).cloned().unwrap_or_default();
        if own.members.is_empty() && !examination.is_damaged() {
            return Err(RecoveryError::NoCluster { dir });
        }
        Ok(Self {
            id: examination.id,
            cluster: examination.cluster.clone(),
            last_log_id: own.reach(),
            committed: own.committed.max(own.snapshot),
            snapshot: own.snapshot,
            members: own.members,
            unfinished: store.is_recovering(),
            examination,
            dir,
            store,
            opener: opener.cloned(),
        })
    }

    /// For a program whose state machine keeps its snapshots outside the store: purged entries that no
    /// snapshot in the directory covers are no damage then.
    #[must_use]
    pub fn with_own_snapshots(mut self) -> Self {
        self.examination.groups.iter_mut().for_each(|group| group.assume_own_snapshot());
        self
    }

    /// Whether the node can be started as it is: its directory is sound, and it is the only voter of all its
    /// groups.
    pub fn needs_no_recovery(&self) -> bool {
        !self.unfinished && !self.examination.is_damaged() && self.examination.is_only_voter()
    }

    /// Contacts the other members of all groups, and returns the id and address of each that answers. An
    /// address that accepts the connection and then sends nothing counts too, because it may be a member that
    /// hangs.
    pub async fn answering(&self) -> Vec<String> {
        self.answering_with(&[]).await
    }

    /// The same, also for the members that only `sources` know: a log that has lost its end may have lost
    /// memberships with it.
    async fn answering_with(&self, sources: &[Self]) -> Vec<String> {
        let mut others = BTreeMap::new();
        for known in sources.iter().chain([self]) {
            // The group 0 comes last, so that its store ids count: a node's status shows no others.
            let members = known.examination.groups.iter().rev().flat_map(|group| &group.members);
            for member in members.filter(|member| member.id != self.id) {
                others.insert((member.id, &member.address), (known, member));
            }
        }
        let asked: Vec<_> = others.into_values().map(|(known, member)| known.ask(member)).collect();
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Says what answers at the address of `member`, if it may be a node of the old cluster.
    async fn ask(&self, member: &MemberStatus) -> Option<String> {
        let MemberStatus { id, address, store_id, .. } = member;
        let is_of_old_cluster = |status: &NodeStatus| {
            let is_same = if self.examination.has_lost_cluster_id() {
                status.cluster == self.examination.cluster
            } else {
                status.cluster_id == self.examination.cluster_id
            };
            Some(&status.store_id) == store_id.as_ref() || (status.cluster_id.is_some() && is_same)
        };
        let dialer = Dialer::new(None, whois::WITHIN);
        dialer.look_up(address).await;
        match Forwarder::new(openraft_adapters::Env::tokio(), dialer, None, Default::default())
            .whois(address)
            .await
        {
            Found::Node(status) if is_of_old_cluster(&status) => {
                Some(format!("node {} is running at {address}", status.id))
            }
            Found::Silent => Some(format!(
                "something accepts connections at {address}, the address of node {id}, but does not respond"
            )),
            Found::Closed => Some(format!(
                "a node that requires TLS or a token is running at {address}, the address of node {id}"
            )),
            Found::Unavailable(reason) => Some(format!(
                "a node is running at {address}, the address of node {id}, and answers: {reason}"
            )),
            // A new node that waits there for its cluster holds nothing of the old one.
            Found::Node(_) | Found::Other | Found::Nobody => None,
        }
    }

    /// Makes this node the only member of a new cluster that has the logs and the snapshots of the old one.
    ///
    /// Writes that the old cluster acknowledged are lost if this node had not received them, and so are
    /// groups of which it has no replica. Writes that were under way may take effect, because the whole log
    /// counts as committed from now on.
    ///
    /// The new cluster has ids of its own, so that its nodes and those of the old one refuse each other. The
    /// old ones could still serve clients among themselves. Switch them off and move their directories aside
    /// first; here they are only asked whether they answer. Delete these directories only when the new
    /// cluster serves.
    ///
    /// `address` is where the others will find the node, `host:port`, if it is not the address that it had.
    ///
    /// This call cuts nothing off. If a group has no snapshot file at all, it assumes that the state machine
    /// keeps [its own](Self::with_own_snapshots); [`prepare`](Self::prepare) does not.
    ///
    /// # Errors
    /// See [`RecoveryError`]. It is `Damaged` if entries or groups would have to be given up.
    ///
    /// # Cancellation
    /// The recovery may have begun then: repeat the call.
    pub async fn found_new_cluster(self, address: Option<&str>) -> Result<(), RecoveryError> {
        let recovery = self.with_own_snapshots().prepare(address, Vec::new()).await?;
        if recovery.plan.gives_up() {
            let reason =
                format!("{}. Use Survivor::prepare to recover what remains", recovery.changes.join("; "));
            return Err(RecoveryError::Damaged { dir: recovery.survivor.dir, reason });
        }
        recovery.carry_out().await
    }

    /// Like [`found_new_cluster`](Self::found_new_cluster) in two steps, and for a damaged directory too.
    /// This step changes nothing. It checks that the recovery is possible, and says what it will do.
    ///
    /// Damaged entries and snapshots are taken from `sources`, other directories of the same cluster, which
    /// are only read. If none has an entry, the log is cut off before it. A group of which nothing can be
    /// used is given up.
    ///
    /// # Errors
    /// See [`RecoveryError`]. It is `Damaged` if nothing of the group 0 can be used.
    pub async fn prepare(self, address: Option<&str>, sources: Vec<Self>) -> Result<Recovery, RecoveryError> {
        self.prepare_with(address, sources, BTreeMap::new()).await
    }

    /// Like [`prepare`](Self::prepare), with each group from the directory that has most of it. The one with most of the
    /// group 0 becomes the node, and the others are only read. [`Combination`] says beforehand what is lost. If the
    /// recovery is interrupted, repeat it with the same directories in the same order.
    ///
    /// # Errors
    /// See [`RecoveryError`].
    pub async fn combine(mut survivors: Vec<Self>, address: Option<&str>) -> Result<Recovery, RecoveryError> {
        Self::add_copy_of_interrupted(&mut survivors).await;
        let combination = Combination::of(&survivors)?;
        let (needs_a_copy, Combination { target, taken, .. }) = (combination.needs_a_copy(), combination);
        let recovery = survivors.remove(target).prepare_with(address, survivors, taken).await?;
        let copy = recovery.copy.clone().or_else(|| needs_a_copy.then(|| keep::free_place(&recovery.dir)));
        Ok(Recovery { copy, ..recovery })
    }

    /// A [combination](Self::combine) that was interrupted may have removed a replica whose entries were to fill the damage of
    /// its successor. It has kept a copy of the directory first. This adds that copy to `survivors`, if more is kept with it.
    /// `combine` does so itself: call this before [`Combination::of`], so that both say the same.
    pub async fn add_copy_of_interrupted(survivors: &mut Vec<Self>) {
        let Ok(without) = Combination::of(survivors) else { return };
        let target = &survivors[without.target];
        if target.unfinished || !target.store.is_set_back() {
            return;
        }
        let has_own_snapshots = target.examination.groups.iter().any(|group| group.has_own_snapshot);
        let (store_id, opener) = (target.examination.store_id.clone(), target.opener.clone());
        for place in keep::copies(&without.dir) {
            // Other copies are from the recovery of an earlier cluster.
            let copy = Self::open_with(place, opener.as_ref()).await;
            let Some(copy) = copy.ok().filter(|copy| copy.examination.store_id == store_id) else { continue };
            survivors.push(if has_own_snapshots { copy.with_own_snapshots() } else { copy });
            if Combination::of(survivors).is_ok_and(|with| with.keeps_more_than(&without)) {
                return;
            }
            survivors.pop();
        }
    }

    async fn prepare_with(
        self,
        address: Option<&str>,
        sources: Vec<Self>,
        taken: BTreeMap<u64, Taken>,
    ) -> Result<Recovery, RecoveryError> {
        if self.needs_no_recovery() && taken.is_empty() {
            return Err(RecoveryError::OnlyVoter { id: self.id });
        }
        let examined: Vec<_> = sources.iter().map(|source| &source.examination).collect();
        // An unfinished recovery has taken what it needs, and may have the id of the new cluster already.
        if let Some(other) = examined.iter().find(|other| !self.examination.is_of_same_cluster(other))
            && !self.unfinished
        {
            return Err(RecoveryError::OtherCluster { dir: other.dir.clone() });
        }
        // The recovery rewrites the records, and could not be finished without them.
        GroupStore::records(&*self.store)?;
        let make_plan = if self.unfinished { RecoveryPlan::to_finish } else { RecoveryPlan::of };
        let mut plan = make_plan(&self.examination, &examined);
        plan.take(taken, &self.dir);
        if let Some(reason) = plan.needs_application() {
            return Err(RecoveryError::Damaged {
                dir: self.dir,
                reason: format!("{reason}. Nothing was changed"),
            });
        }
        if let Some(obstacle) = plan.obstacle() {
            let reason = format!(
                "{obstacle}. Nothing was changed. Fill it from another node's directory, recover that \
                 directory instead, or restore a backup"
            );
            return Err(RecoveryError::Damaged { dir: self.dir, reason });
        }
        let address = self.new_address(address, &sources)?;
        let answering = self.answering_with(&sources).await;
        if !answering.is_empty() {
            return Err(RecoveryError::MembersAnswer { answering });
        }
        let copy = (self.examination.is_damaged() || plan.gives_up() || plan.fills_from_itself)
            .then(|| keep::free_place(&self.dir));
        let (last_log_id, changes) = (plan.last_kept(GROUP), plan.describe());
        Ok(Recovery {
            id: self.id,
            dir: self.dir.clone(),
            address,
            last_log_id,
            changes,
            copy,
            plan,
            survivor: self,
            sources,
        })
    }

    fn new_address(&self, given: Option<&str>, sources: &[Self]) -> Result<String, RecoveryError> {
        let mut elsewhere = sources.iter().flat_map(|source| &source.members);
        let own = self.members.iter().find(|member| member.id == self.id).or_else(|| {
            elsewhere.find(|member| member.store_id.as_ref() == Some(&self.examination.store_id))
        });
        let address = given.or(own.map(|member| member.address.as_str())).ok_or_else(|| {
            let reason = format!(
                "node {} is no longer in the membership, so its address is unknown: specify the address at \
                 which other nodes will reach it",
                self.id
            );
            RecoveryError::Address { reason }
        })?;
        check::reachable(&format!("node {}", self.id), address)
            .map_err(|error| RecoveryError::Address { reason: error.into_reason() })?;
        Ok(address.to_owned())
    }
}

/// A recovery that is possible, and has changed nothing yet. [`Survivor::prepare`] returns it. Its fields are
/// for showing.
#[non_exhaustive]
#[must_use = "nothing is recovered until you call `carry_out`"]
pub struct Recovery {
    /// The node that becomes the only member.
    pub id: u64,
    /// Its directory. No other one is changed.
    pub dir: PathBuf,
    /// Where others will find the node.
    pub address: String,
    /// The last entry of the group 0 that the new cluster will have.
    pub last_log_id: Option<LogId<u64>>,
    /// What will be mended, cut off or given up, in sentences. Empty if the directory is taken as it is.
    pub changes: Vec<String>,
    /// Where a copy of the whole directory is kept before anything is changed, if it is damaged or a group is
    /// given up.
    pub copy: Option<PathBuf>,
    plan: RecoveryPlan,
    survivor: Survivor,
    sources: Vec<Survivor>,
}

impl Recovery {
    /// Keeps the copy, makes the changes, and makes the node the only member of a new cluster. All of it is
    /// durable when this returns.
    ///
    /// # Errors
    /// If something cannot be read or written. Open the directory again to continue.
    ///
    /// # Cancellation
    /// As after an error. Once something is cut off, the node takes no part in the old cluster any more.
    pub async fn carry_out(self) -> Result<(), RecoveryError> {
        let Self { address, copy, plan, survivor, mut sources, .. } = self;
        let Survivor { dir, store: read_only, examination, opener, .. } = survivor;
        // Opening for writing may already reuse damaged files, so the copy comes first.
        if let Some(copy) = copy {
            keep::copy(&dir, &copy).await?;
            if plan.fills_from_itself {
                sources.push(Survivor::open_with(copy, opener.as_ref()).await?);
            }
        }
        drop(read_only);
        let store = open(&dir, SledStore::open_existing).await??;
        let requires_token = token::note_if_required(&store).await?;
        mend::mark(&plan, &store).await?;
        states::prepare(&plan, &examination, &store, opener.as_ref()).await?;
        mend::carry_out(&plan, &store, &sources).await?;
        mend::forget_notes(&store).await?;
        store.found_new_cluster_with(BasicNode::new(address), requires_token).await?;
        if requires_token {
            token::remove_note(&store).await?;
        }
        Ok(())
    }
}
