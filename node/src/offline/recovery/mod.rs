//! Recovery after a majority is permanently lost: reads the surviving directories, and turns one into a new cluster.
//!
//! [`Survivor::prepare`] and [`Survivor::combine`] decide everything without changing a directory. Only
//! [`Recovery::carry_out`] modifies one: the directory that becomes the node. After an interruption, the next run
//! continues with a new plan, made from what it finds.
//!
//! These modules are pure:
//!
//! - `extent` and `lineage` say how far a replica's data reaches, and whether two replicas share a history.
//! - `plan` decides what becomes of each group of one directory.
//! - `comparison` decides which directory to recover, and `combination` which one to take each group from.
//! - `slots` finds the rows that a choice loses.
//!
//! These do the I/O, in this order:
//!
//! - `probe` checks that no member of the old cluster is running.
//! - `unused_rows` saves the rows that the new cluster cannot use, and `keep` makes a safety copy of the directory.
//! - `token` records whether the new cluster must require the token.
//! - `repair` executes the plan in the store, with `states` for the states on disk.

pub(crate) mod combination;
pub(crate) mod comparison;
mod extent;
mod keep;
mod lineage;
mod plan;
mod probe;
mod repair;
mod slots;
mod states;
#[cfg(test)]
mod tests;
mod token;
mod unused_rows;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use openraft_adapters::{GroupStore, StorageError};
use openraft_engine::{BasicNode, LogId};
use openraft_storage_sled::{OpenError, SledStore};

use self::combination::Combination;
use self::plan::{GroupPlan, RecoveryPlan};
use self::slots::{KeptReplica, SlotInventory, SlotReport, plans_that_keep_rows};
use self::unused_rows::UnusedRows;
use super::examination::{Examination, open};
use crate::base::any_types::Store;
use crate::base::check;
use crate::base::requirements::GROUP;
use crate::base::status::MemberStatus;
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
    /// The directory's store, opened read-only.
    store: Store,
    /// Opens the application's states on disk, if the caller has provided that.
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
        let group_0 = examination.group(GROUP).cloned().unwrap_or_default();
        if group_0.members.is_empty() && !examination.is_damaged() {
            return Err(RecoveryError::NoCluster { dir });
        }
        Ok(Self {
            id: examination.id,
            cluster: examination.cluster.clone(),
            last_log_id: group_0.reach(),
            committed: group_0.committed.max(group_0.snapshot),
            snapshot: group_0.snapshot,
            members: group_0.members,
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
        for replica in &mut self.examination.groups {
            replica.assume_own_snapshot();
        }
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
        probe::running_members(&self.examination, &[]).await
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
        if self.unfinished {
            // The interrupted run has already chosen the replicas, and reported the slots.
            return self.prepare_with(address, sources, BTreeMap::new()).await;
        }
        let overrides = plans_that_keep_rows(&self.examination, &examinations(&sources));
        let mut recovery = self.prepare_with(address, sources, overrides).await?;
        let report = recovery.slot_report();
        if report.needs_safety_copy {
            recovery.require_safety_copy();
        }
        recovery.slot_warnings = [report.losses, report.cautions].concat();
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
        let needs_safety_copy = combination.needs_safety_copy();
        let target = survivors.remove(combination.target);
        let mut recovery = target.prepare_with(address, survivors, combination.taken).await?;
        if needs_safety_copy {
            recovery.require_safety_copy();
        }
        recovery.unused = combination.unused;
        Ok(recovery)
    }

    /// Adds the safety copy left by an interrupted [combination](Self::combine) to `survivors`, if that
    /// preserves more data.
    ///
    /// An interrupted combination may have removed a replica whose entries were needed to repair its
    /// replacement, but it copies the directory first. `combine` calls this automatically. Call it yourself
    /// before [`Combination::of`], so that both report the same result.
    pub async fn add_copy_of_interrupted(survivors: &mut Vec<Self>) {
        let Ok(without_copy) = Combination::of(survivors) else { return };
        let target = &survivors[without_copy.target];
        // A combination marks its target as rolled back before it removes a replica. Once it has begun to create the
        // new cluster, it has copied everything that it needs.
        if target.unfinished || !target.store.is_set_back() {
            return;
        }
        let has_own_snapshots = target.examination.groups.iter().any(|replica| replica.has_own_snapshot);
        let store_id = target.examination.store_id.clone();
        let opener = target.opener.clone();
        for path in keep::existing_copies(&without_copy.dir) {
            let Ok(copy) = Self::open_with(path, opener.as_ref()).await else { continue };
            // A copy with another store id is left over from the recovery of an earlier cluster.
            if copy.examination.store_id != store_id {
                continue;
            }
            survivors.push(if has_own_snapshots { copy.with_own_snapshots() } else { copy });
            if Combination::of(survivors).is_ok_and(|with_copy| with_copy.keeps_more_than(&without_copy)) {
                return;
            }
            survivors.pop();
        }
    }

    /// Plans the recovery, with `overrides` in place of the plans for those groups, and checks that it is safe.
    async fn prepare_with(
        self,
        address: Option<&str>,
        sources: Vec<Self>,
        overrides: BTreeMap<u64, GroupPlan>,
    ) -> Result<Recovery, RecoveryError> {
        if self.needs_no_recovery() && overrides.is_empty() {
            return Err(RecoveryError::OnlyVoter { id: self.id });
        }
        let source_dirs = examinations(&sources);
        self.check_same_cluster(&source_dirs)?;
        // The recovery rewrites the group records, so it could not finish if they are unreadable.
        GroupStore::records(&*self.store)?;
        let plan = self.plan(&source_dirs, overrides)?;
        let address = self.new_address(address, &sources)?;
        let answering = probe::running_members(&self.examination, &source_dirs).await;
        if !answering.is_empty() {
            return Err(RecoveryError::MembersAnswer { answering });
        }
        let needs_safety_copy = self.examination.is_damaged() || plan.loses_data() || plan.reads_safety_copy;
        let mut recovery = Recovery {
            id: self.id,
            dir: self.dir.clone(),
            address,
            last_log_id: plan.last_kept(GROUP),
            changes: plan.describe(),
            slot_warnings: Vec::new(),
            copy: None,
            unused: Vec::new(),
            plan,
            survivor: self,
            sources,
        };
        if needs_safety_copy {
            recovery.require_safety_copy();
        }
        Ok(recovery)
    }

    fn check_same_cluster(&self, sources: &[&Examination]) -> Result<(), RecoveryError> {
        // An unfinished recovery has already copied what it needs, and may have the id of the new cluster.
        if self.unfinished {
            return Ok(());
        }
        match sources.iter().find(|source| !self.examination.is_of_same_cluster(source)) {
            Some(foreign) => Err(RecoveryError::OtherCluster { dir: foreign.dir.clone() }),
            None => Ok(()),
        }
    }

    /// Makes the plan. Fails if no node could start on its result.
    fn plan(
        &self,
        sources: &[&Examination],
        overrides: BTreeMap<u64, GroupPlan>,
    ) -> Result<RecoveryPlan, RecoveryError> {
        let mut plan = if self.unfinished {
            RecoveryPlan::within_own_logs(&self.examination, sources)
        } else {
            RecoveryPlan::of(&self.examination, sources)
        };
        plan.apply_overrides(overrides, &self.dir);
        if let Some(reason) = plan.needs_application() {
            let reason = format!("{reason}. Nothing was changed");
            return Err(RecoveryError::Damaged { dir: self.dir.clone(), reason });
        }
        if let Some(obstacle) = plan.obstacle() {
            let reason = format!(
                "{obstacle}. Nothing was changed. Fill it from another node's directory, recover that \
                 directory instead, or restore a backup"
            );
            return Err(RecoveryError::Damaged { dir: self.dir.clone(), reason });
        }
        Ok(plan)
    }

    /// The node's address in the new cluster: the `given` one, or else its old one.
    fn new_address(&self, given: Option<&str>, sources: &[Self]) -> Result<String, RecoveryError> {
        let Some(address) = given.or_else(|| self.old_address(sources)) else {
            let reason = format!(
                "node {} is no longer in the membership, so its address is unknown: specify the address at \
                 which other nodes will reach it",
                self.id
            );
            return Err(RecoveryError::Address { reason });
        };
        check::reachable(&format!("node {}", self.id), address)
            .map_err(|error| RecoveryError::Address { reason: error.into_reason() })?;
        Ok(address.to_owned())
    }

    /// The node's address according to its own membership, or else to a source that lists its store.
    fn old_address<'a>(&'a self, sources: &'a [Self]) -> Option<&'a str> {
        if let Some(member) = self.members.iter().find(|member| member.id == self.id) {
            return Some(&member.address);
        }
        let mut members = sources.iter().flat_map(|source| &source.members);
        let member = members.find(|member| member.store_id.as_ref() == Some(&self.examination.store_id))?;
        Some(&member.address)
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
    /// corrupt, has data that the new cluster may lack, or belongs to a cluster that routes by key.
    pub copy: Option<PathBuf>,
    /// The rows that the new cluster cannot use. They are written to files first.
    unused: Vec<UnusedRows>,
    plan: RecoveryPlan,
    survivor: Survivor,
    /// The other directories, in the order in which `plan` refers to them.
    sources: Vec<Survivor>,
}

impl Recovery {
    /// Whether the new cluster will require a token, so that its node does not start without one.
    ///
    /// # Errors
    /// Fails if the membership cannot be read.
    pub async fn requires_token(&self) -> Result<bool, RecoveryError> {
        Ok(token::is_required(&self.survivor.store, &self.survivor.dir).await?)
    }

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
        // Opening the store for writing may already reuse corrupt files, so the copy comes first.
        if let Some(copy) = copy {
            keep::copy(&dir, &copy).await?;
            if plan.reads_safety_copy {
                sources.push(Survivor::open_with(copy, opener.as_ref()).await?);
            }
        }
        drop(read_only);
        let store = open(&dir, SledStore::open_existing).await??;

        // Record what the repairs may erase, so that the next run still knows it after a crash.
        let requires_token = token::record_requirement(&store).await?;
        repair::write_safety_marks(&plan, &store).await?;

        states::prepare(&plan, &examination, &store, opener.as_ref()).await?;
        repair::execute(&plan, &store, &sources).await?;
        repair::remove_old_markers(&store).await?;

        store.found_new_cluster_with(BasicNode::new(address), requires_token).await?;
        if requires_token {
            token::forget_requirement(&store).await?;
        }
        Ok(())
    }

    /// Chooses a path for the safety copy, unless there already is one.
    fn require_safety_copy(&mut self) {
        if self.copy.is_none() {
            self.copy = Some(keep::unused_path(&self.dir));
        }
    }

    /// What the plan does to the slots. This function ignores copied replicas, so a combination makes its own report.
    fn slot_report(&self) -> SlotReport {
        let target = &self.survivor.examination;
        let mut dirs = examinations(&self.sources);
        dirs.push(target);
        SlotInventory::of(&dirs).report(target, &KeptReplica::all(target, &dirs, &self.plan))
    }
}
