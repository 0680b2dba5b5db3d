//! Recovery after a majority is permanently lost: reads the surviving directories, and makes a new cluster
//! from one.
//!
//! `plan` decides what becomes of each group of a directory, `comparison` which directory to take, and
//! `combination` which to take each group from. `slots` finds the rows that a choice loses. They only compute. `keep`
//! copies a damaged directory, `unused_rows` saves those rows, and then `mend` carries out the plan, with
//! `states` for those on disk.

pub(crate) mod combination;
pub(crate) mod comparison;
mod extent;
mod keep;
mod lineage;
mod mend;
mod plan;
mod slots;
mod states;
#[cfg(test)]
mod tests;
mod token;
mod unused_rows;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::future::join_all;
use openraft_adapters::{GroupStore, StorageError};
use openraft_engine::{BasicNode, LogId};
use openraft_network_http::Dialer;
use openraft_storage_sled::{OpenError, SledStore};

use self::combination::Combination;
use self::plan::{GroupPlan, RecoveryPlan};
use self::slots::{Replica, SlotInventory, plans_that_keep_rows};
use self::unused_rows::UnusedRows;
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
/// No node may run on the directory while you work with it. [`open`](Survivor::open) reads everything in it
/// without changing anything. If several directories survive, a [`Comparison`](crate::Comparison) tells you
/// which one to use. [`found_new_cluster`](Survivor::found_new_cluster) turns the directory into a
/// single-node cluster, which other nodes can then [`join`](crate::NodeBuilder::join). For a corrupt
/// directory, use [`prepare`](Survivor::prepare) instead.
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
    /// The path of the directory.
    pub dir: PathBuf,
    /// The id of the node that ran on the directory.
    pub id: u64,
    /// The name of the node's cluster.
    pub cluster: String,
    /// The last entry in the log, or in the snapshot if that is further ahead.
    ///
    /// This field and the next three describe only group 0, and ignore corruption. To choose between
    /// directories, use a [`Comparison`](crate::Comparison).
    pub last_log_id: Option<LogId<u64>>,
    /// The last entry that the node knew to be committed. The cluster may have committed more.
    pub committed: Option<LogId<u64>>,
    /// The last entry that the node's snapshot covers.
    pub snapshot: Option<LogId<u64>>,
    /// The members of the old cluster, according to the latest membership in the log.
    pub members: Vec<MemberStatus>,
    /// Whether a recovery of this directory was started but not finished.
    pub unfinished: bool,
    /// The details of all groups in the directory, including any corruption.
    pub examination: Examination,
    /// It is opened read-only.
    store: Store,
    opener: Option<StateOpener>,
}

/// Why a directory could not be turned into a new cluster. The directory is unchanged, unless the error is
/// `Storage` or comes from [`Recovery::carry_out`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The directory cannot be opened.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// The directory was never part of a cluster.
    #[error("{} does not belong to a cluster yet: there is nothing to recover", dir.display())]
    NoCluster {
        /// The path of the directory.
        dir: PathBuf,
    },
    /// No recovery is needed: the node is the only voter, and its directory is intact.
    #[error("node {id} is the only voter in its cluster and needs no recovery: start it normally")]
    OnlyVoter {
        /// The id of the node.
        id: u64,
    },
    /// All or part of the old cluster is still running.
    #[error(
        "{}. While a member is running, the old cluster can continue, and there would be two clusters. If \
         enough of its nodes can be started, start them instead. Otherwise stop these nodes permanently \
         first", answering.join("; ")
    )]
    MembersAnswer {
        /// A description of each node that responded, with its address.
        answering: Vec<String>,
    },
    /// The node's new address is not valid.
    #[error("{reason}")]
    Address {
        /// What is wrong with the address, and what to pass instead.
        reason: String,
    },
    /// The directory is too corrupt for this call to create a cluster from it.
    #[error("{} is corrupt: {reason}", dir.display())]
    Damaged {
        /// The path of the directory.
        dir: PathBuf,
        /// What is missing, and what to do about it.
        reason: String,
    },
    /// A directory that was given as a source for repairs belongs to another cluster.
    #[error("{} belongs to another cluster, so its entries do not apply: leave it out", dir.display())]
    OtherCluster {
        /// The path of that directory.
        dir: PathBuf,
    },
    /// The groups in the directories cannot be combined.
    #[error("the directories cannot be combined: {reason}")]
    NotCombined {
        /// Why they cannot be combined.
        reason: String,
    },
    /// Something could not be read or written. If the recovery had already started, repeat the call to resume
    /// it.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Survivor {
    /// Opens a stopped node's directory, and reads every entry and snapshot in it. This does not modify the
    /// directory, and works on a read-only disk.
    ///
    /// # Errors
    /// Fails if the directory has no store, or the store is in use, is too corrupt to open, or was never part
    /// of a cluster.
    pub async fn open(dir: impl AsRef<Path>) -> Result<Self, RecoveryError> {
        Self::open_with(dir, None).await
    }

    /// Like [`open`](Self::open), but uses `opener` to also read each state on disk, as
    /// [`Examination::read_with`] does. Recovering a corrupt directory requires this.
    ///
    /// # Errors
    /// The same as for [`open`](Self::open).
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

    /// Declares that the application's state machine keeps its snapshots outside the store. Purged entries
    /// that no snapshot in the directory covers then do not count as corruption.
    #[must_use]
    pub fn with_own_snapshots(mut self) -> Self {
        self.examination.groups.iter_mut().for_each(|group| group.assume_own_snapshot());
        self
    }

    /// Whether the node can be started normally, because its directory is intact and it is the only voter in
    /// all its groups.
    pub fn needs_no_recovery(&self) -> bool {
        !self.unfinished && !self.examination.is_damaged() && self.examination.is_only_voter()
    }

    /// Contacts the other members of all groups, and returns the id and address of each one that responds. An
    /// address that accepts the connection but then sends nothing is included, because it may be a hung
    /// member.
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

    /// Makes this node the only member of a new cluster that keeps the old cluster's logs and snapshots.
    ///
    /// Writes that the old cluster acknowledged are lost if this node had not received them, and so are
    /// groups of which it has no replica. In-flight writes may take effect, because the whole log is treated
    /// as committed.
    ///
    /// The new cluster gets new ids, so its nodes and the old cluster's nodes reject each other. However, the
    /// old nodes could still serve clients among themselves. Switch them off and move their directories aside
    /// first: this call only checks whether they respond. Do not delete those directories until the new
    /// cluster is serving.
    ///
    /// If the node's address changes, pass the new `host:port` as `address`.
    ///
    /// This call never truncates a log. If a group has no snapshot file at all, it assumes that the state
    /// machine keeps [its own snapshots](Self::with_own_snapshots), which [`prepare`](Self::prepare) does not
    /// assume.
    ///
    /// # Errors
    /// See [`RecoveryError`]. Returns `Damaged` if entries or groups would have to be abandoned.
    ///
    /// # Cancellation
    /// The recovery may already have started. Repeat the call.
    pub async fn found_new_cluster(self, address: Option<&str>) -> Result<(), RecoveryError> {
        let recovery = self.with_own_snapshots().prepare(address, Vec::new()).await?;
        if recovery.plan.loses_data() {
            let reason =
                format!("{}. Use Survivor::prepare to recover what remains", recovery.changes.join("; "));
            return Err(RecoveryError::Damaged { dir: recovery.survivor.dir, reason });
        }
        recovery.carry_out().await
    }

    /// The first step of a two-step [`found_new_cluster`](Self::found_new_cluster) that also handles corrupt
    /// directories. This step changes nothing: it checks that recovery is possible, and reports what it will
    /// do.
    ///
    /// Corrupt entries and snapshots are repaired from `sources`, which are other directories of the same
    /// cluster and are only read. If no source has a missing entry, the log is truncated before it. A group
    /// with no usable data is abandoned.
    ///
    /// # Errors
    /// See [`RecoveryError`]. Returns `Damaged` if group 0 has no usable data.
    pub async fn prepare(self, address: Option<&str>, sources: Vec<Self>) -> Result<Recovery, RecoveryError> {
        let older = if self.unfinished {
            BTreeMap::new()
        } else {
            let examined: Vec<_> = sources.iter().map(|source| &source.examination).collect();
            plans_that_keep_rows(&self.examination, &examined)
        };
        let mut recovery = self.prepare_with(address, sources, older).await?;
        if !recovery.survivor.unfinished {
            let all = recovery.sources.iter().chain([&recovery.survivor]);
            let (dirs, own): (Vec<_>, _) =
                (all.map(|it| &it.examination).collect(), &recovery.survivor.examination);
            let report = SlotInventory::of(&dirs).report(own, &Replica::all(own, &dirs, &recovery.plan));
            recovery.slot_warnings = [report.losses, report.cautions].concat();
            recovery.copy = recovery.copy.or_else(|| report.needs_a_copy.then(|| keep::unused_path(&own.dir)));
        }
        Ok(recovery)
    }

    /// Like [`prepare`](Self::prepare), but takes each group from the directory that is most advanced in it.
    /// The directory that is most advanced in group 0 becomes the node, and the others are only read.
    /// [`Combination`] tells you beforehand what will be lost.
    ///
    /// If the recovery is interrupted, repeat it with the same directories in the same order.
    ///
    /// # Errors
    /// See [`RecoveryError`].
    pub async fn combine(mut survivors: Vec<Self>, address: Option<&str>) -> Result<Recovery, RecoveryError> {
        Self::add_copy_of_interrupted(&mut survivors).await;
        let combination = Combination::of(&survivors)?;
        let (needs_a_copy, Combination { target, taken, unused, .. }) =
            (combination.needs_a_copy(), combination);
        let recovery = survivors.remove(target).prepare_with(address, survivors, taken).await?;
        let copy = recovery.copy.clone().or_else(|| needs_a_copy.then(|| keep::unused_path(&recovery.dir)));
        Ok(Recovery { copy, unused, ..recovery })
    }

    /// Adds the safety copy left by an interrupted [combination](Self::combine) to `survivors`, if that
    /// preserves more data.
    ///
    /// An interrupted combination may have removed a replica whose entries were needed to repair its
    /// replacement, but it copies the directory first. `combine` calls this automatically. Call it yourself
    /// before [`Combination::of`], so that both report the same result.
    pub async fn add_copy_of_interrupted(survivors: &mut Vec<Self>) {
        let Ok(without) = Combination::of(survivors) else { return };
        let target = &survivors[without.target];
        if target.unfinished || !target.store.is_set_back() {
            return;
        }
        let has_own_snapshots = target.examination.groups.iter().any(|group| group.has_own_snapshot);
        let (store_id, opener) = (target.examination.store_id.clone(), target.opener.clone());
        for place in keep::existing_copies(&without.dir) {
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
        taken: BTreeMap<u64, GroupPlan>,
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
        let make_plan = if self.unfinished { RecoveryPlan::within_own_logs } else { RecoveryPlan::of };
        let mut plan = make_plan(&self.examination, &examined);
        plan.apply_overrides(taken, &self.dir);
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
        let copy = (self.examination.is_damaged() || plan.loses_data() || plan.reads_safety_copy)
            .then(|| keep::unused_path(&self.dir));
        let (last_log_id, changes) = (plan.last_kept(GROUP), plan.describe());
        Ok(Recovery {
            id: self.id,
            dir: self.dir.clone(),
            address,
            last_log_id,
            changes,
            slot_warnings: Vec::new(),
            copy,
            unused: Vec::new(),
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

fn examinations(survivors: &[Survivor]) -> Vec<&Examination> {
    survivors.iter().map(|survivor| &survivor.examination).collect()
}

/// A recovery that has been checked, but has not changed anything yet. Returned by [`Survivor::prepare`]. Its
/// fields are only for display.
#[non_exhaustive]
#[must_use = "nothing is recovered until you call `carry_out`"]
pub struct Recovery {
    /// The id of the node that becomes the only member.
    pub id: u64,
    /// The node's directory. No other directory is modified.
    pub dir: PathBuf,
    /// The address at which other nodes will reach this one.
    pub address: String,
    /// The last entry of group 0 that the new cluster will have.
    pub last_log_id: Option<LogId<u64>>,
    /// Human-readable descriptions of what will be repaired, truncated or abandoned. Empty if the directory
    /// is used as it is.
    pub changes: Vec<String>,
    /// Human-readable descriptions of the slots that lose rows. Empty after [`Survivor::combine`], because the
    /// [`Combination`] reports them.
    pub slot_warnings: Vec<String>,
    /// Where the whole directory is copied before anything is changed. A copy is made if the directory is
    /// corrupt, or has data that the new cluster may lack.
    pub copy: Option<PathBuf>,
    unused: Vec<UnusedRows>,
    plan: RecoveryPlan,
    survivor: Survivor,
    sources: Vec<Survivor>,
}

impl Recovery {
    /// Saves the copy, applies the changes, and makes the node the only member of a new cluster. Everything
    /// is durable when this returns.
    ///
    /// # Errors
    /// Fails if something cannot be read or written. Open the directory again to resume.
    ///
    /// # Cancellation
    /// Cancelling has the same effect as an error. Once anything has been truncated, the node can no longer
    /// participate in the old cluster.
    pub async fn carry_out(self) -> Result<(), RecoveryError> {
        let Self { address, copy, unused, plan, survivor, mut sources, .. } = self;
        for rows in &unused {
            let source = sources.iter().find(|source| source.dir == rows.dir).unwrap_or(&survivor);
            rows.save(source, &survivor.dir).await?;
        }
        let Survivor { dir, store: read_only, examination, opener, .. } = survivor;
        // Opening for writing may already reuse damaged files, so the copy comes first.
        if let Some(copy) = copy {
            keep::copy(&dir, &copy).await?;
            if plan.reads_safety_copy {
                sources.push(Survivor::open_with(copy, opener.as_ref()).await?);
            }
        }
        drop(read_only);
        let store = open(&dir, SledStore::open_existing).await??;
        let requires_token = token::record_requirement(&store).await?;
        mend::write_safety_marks(&plan, &store).await?;
        states::prepare(&plan, &examination, &store, opener.as_ref()).await?;
        mend::execute(&plan, &store, &sources).await?;
        mend::remove_old_markers(&store).await?;
        store.found_new_cluster_with(BasicNode::new(address), requires_token).await?;
        if requires_token {
            token::remove_marker(&store).await?;
        }
        Ok(())
    }
}
