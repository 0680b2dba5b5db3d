//! What a run lets pass, and why. Everything here is counted, so that a check which hardly ever judges shows.
//!
//! A [`Waiver`] is a place where a check is weaker than the product's promise, or where the workload spares the product. A new
//! one needs a variant there.
//!
//! An *excuse* explains a failure by a fault. Only what the simulation itself has done to a node or a group counts: no word of a
//! message, and no finding of `doctor`, although those may take an excuse away. These are the excuses:
//!
//! - A node may stop if, since it started, a disk call failed, or its disk was full and the cause is not a
//!   state on disk. It may also stop if its disk was corrupted or the operator gives it a new store. A
//!   replica may halt for the recovery of its group, or if a merge has ever removed a group with its number.
//! - A backup may fail if a node had a fault during it or in the 3 s before, if there is a duplicate group,
//!   or if a group was destroyed meanwhile. A dead node is no excuse once the plan has rebuilt its
//!   replicas, unless the groups were adopted. After a recovery, the only excuse is a planned group without
//!   a write. A resize is an excuse too, and so is a fault that was aimed at a move.
//! - A group may be down after a blackout if bits flipped at random and most of its replicas are down or
//!   harmed. It must still serve if `doctor` finds each entry on a running majority.
//! - `recover` may report a loss if a survivor is corrupt, if there is a duplicate group, or if several
//!   groups are combined and a machine is lost.
//! - A promise need not be durable if that disk was corrupted.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::ops::AddAssign;
use std::time::Duration;

use crate::application::Application;
use crate::scene::Scene;

/// How long after the end of a fault a group may still be electing its leader, or a node be dialling again.
pub(crate) const AFTERMATH: Duration = Duration::from_secs(3);

/// Something that must hold, unless there is an excuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Case {
    /// A node that was started goes on running.
    Life,
    Backup,
    /// A group serves after a blackout.
    Blackout,
    /// `recover` finds a way without a loss.
    Recovery,
    /// What a replica promises is durable.
    Promise,
}

impl Case {
    const ALL: [(Self, &str); 5] = [
        (Self::Life, "starts that ended in a stop"),
        (Self::Backup, "failed backups"),
        (Self::Blackout, "groups down after a blackout"),
        (Self::Recovery, "recoveries with a loss"),
        (Self::Promise, "promises that a disk would not keep"),
    ];
}

/// A check that is skipped or weakened, or a way in which the workload spares the product. Each is counted when it takes effect,
/// unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Waiver {
    // Limits of the product that the manual states.
    /// A write that its client saw refused appears after a recovery, which keeps entries that were never committed.
    RefusedWriteRevived,
    /// A recovery keeps an earlier attempt of a retried write, instead of the acknowledged one.
    OtherAttemptKept,
    /// A restore or a recovery has lost an acknowledged write that it was allowed to lose.
    AllowedLoss,
    /// A feed consumer gets `HistoryCut`, although the last write that it saw was kept.
    CutWithoutLoss,
    /// Lost slots do not return to a survivor that has their rows, because a fault or a second command has delayed that.
    SlotsNotReturned,
    /// A key is not tried on the replaced nodes, because their plan gives it to a group that the client may not know.
    OldGroupNotAsked,
    /// A node cannot know that its whole directory was rolled back, and so breaks a promise.
    RolledBackDirectory,
    /// The first node of a cluster does not wait at once, because the others' calls may have come late.
    FirstNodeNotCalled,

    // The workload spares the product.
    /// A client pauses before a retry, so that a slow cluster can empty its queue.
    RetryDelayed,
    /// A blackout flips no bits, because the balancer is swapping replicas.
    BlackoutWithoutCorruption,

    // The operator steps in, or the check accepts a lesser result.
    /// A corrupt store is replaced, because it has not repaired itself within a few seconds.
    StoreReplaced,
    /// `recover` finds nothing usable in the corrupt directory of an only node, or of survivors without writes.
    NothingRecovered,
    /// After corruption, `recover` announces a change, and an only node loses writes.
    OnlyNodeLostWrites,
    /// The recovery of a group stops after its survivor has lost power.
    RecoveryStopped,
    /// A lost group that had never served is started empty.
    GroupStartedEmpty,
    /// A group that the plan has removed counts as recovered.
    RemovedGroupNotRecovered,
    /// A failed replica is discarded by force after a recovery. It counts each attempt, also if no replica has failed.
    ForcedDiscard,
    /// A node joins a group again, because it lost its new replica after a disk failure.
    JoinRepeated,
    /// A request that the operator had given up took effect, and may have begun in time.
    AbandonedRequestRan,
    /// A backup fails in a run with moves. Only a backup that begins during a held move is judged.
    BackupFailedAmidMoves,
    /// No backup is demanded beside a failed node, because the cluster has groups outside the plan.
    BackupNotDemanded,
    /// A resize ends with more groups than requested, because the plan also splits by size.
    ExtraGroups,
    /// An expiry looks early by less than the clocks may drift. It is timed when a consumer sees it.
    ExpiryWithinDrift,
    /// A listing has a bulk row whose write or deletion once had an unknown outcome.
    UncertainBulkRow,
    /// A node calls the cluster degraded at the end, because the clients have filled a state to its limit.
    DegradedAtLimit,
    /// A diverged replica is not fenced within 30 s.
    NoFence,
    /// The deadline of a phase starts again, because the simulation has interrupted a recovery.
    DeadlineExtended,
    /// An examination changes a directory whose disk has failed before.
    ExaminationChangedFiles,
    /// A state may be missing after a crash, because the node had dropped it to make space.
    DroppedStateMissing,

    // Checks that judge less for a while.
    /// Rows are deleted with one copy fewer, or slots move to a group with one voter fewer, while some node is lost or corrupt.
    OneCopyFewer,
    /// Copies count although their group has deleted them since, because a key has returned without a write in between.
    StaleCopiesCounted,
    /// A group loses voters while some member's disk is lost.
    VotersLost,
    /// A survivor's replica cannot be read, so the recovery owes less of it.
    SurvivorUnread,
    /// A survivor's writes are not served, and it did not own their key or its log may end with a move.
    SurvivorMayNotOwn,
    /// A lost write's watcher is not checked, because its group is outside the plan.
    WatcherNotChecked,
    /// After a blackout under a plan, one serving replica of a group is enough.
    OneReplicaServes,
    /// An entry's promise is not in the sample that is compared with the disk.
    PromiseNotSampled,
    /// A node stops for a second reason before its restart, and only the first is judged. Nodes that the operator holds or has
    /// taken away are not judged at all.
    SecondStop,
    /// A replica has failed for lack of space. This and the next two count each poll that finds it so.
    WaitsForSpace,
    /// A node with a corrupt disk lacks a replica, a state or entries, or is quarantined, in any of its groups.
    CorruptNodeNotJudged,
    /// A state hash differs while there is a duplicate of any group.
    MismatchBesideDuplicate,

    // Checks that are off. Each counts once for every run in which it is.
    /// Liveness is judged only while the ordinary clients pause. This holds in every run.
    LivenessWithoutLoad,
    /// With moves, nothing checks the synced state before a purge, equal states at one index, a deposed leader's read, readiness,
    /// fencing tokens, or that a partition moves no replica. Stray writes begin only after the first move.
    LedgerChecksOff,
    /// Under a plan, deleted replicas, service beside a corrupt node and `doctor`'s verdict are checked only for group 0 until the
    /// placement has settled, and always with moves.
    HoldersUnknown,
    /// With scarce resources, no resize has to finish, and owners, leftovers and listings of registers are not checked.
    ScarceVerdict,
    /// From a diverged replica on, fences, lost states and corruption are not judged on any node.
    ChecksOffAfterDivergence,
    /// From a recovery or a final restore on, nothing watches leaders, logs or voters, counts copies, checks linearizability, or
    /// compares states with those of the old history.
    ChecksOffAfterCut,
    /// With tables, only a sample of reads compares the names of the writes with the model. Without, no corrupt backup is tried.
    SampledStateChecks,
}

/// How often each check was excused and how often it was due, and how often each waiver took effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Excuses {
    cases: BTreeMap<Case, Counts>,
    waivers: BTreeMap<Waiver, u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    excused: u64,
    due: u64,
}

impl AddAssign<&Self> for Excuses {
    fn add_assign(&mut self, other: &Self) {
        for (case, counts) in &other.cases {
            let sum = self.cases.entry(*case).or_default();
            sum.excused += counts.excused;
            sum.due += counts.due;
        }
        for (waiver, count) in &other.waivers {
            *self.waivers.entry(*waiver).or_default() += count;
        }
    }
}

impl Display for Excuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = Case::ALL.map(|(case, name)| {
            let Counts { excused, due } = self.cases.get(&case).copied().unwrap_or_default();
            format!("{name} {excused} of {due}")
        });
        let waivers: Vec<String> =
            self.waivers.iter().map(|(waiver, count)| format!("{waiver:?} {count}")).collect();
        write!(f, "excused: {}\nwaived: {}", each.join("; "), waivers.join("; "))
    }
}

impl<A: Application> Scene<A> {
    /// Counts a case that needs no excuse.
    pub(crate) fn judge(&self, case: Case) {
        self.book().excuses.cases.entry(case).or_default().due += 1;
    }

    /// Fails the run with `what`, unless there is a `cause` for it.
    pub(crate) fn excuse_if(&self, cause: Option<impl Display>, case: Case, what: impl Display) {
        let Some(cause) = cause else { return self.fail(format!("{what}, and no fault has caused this")) };
        self.tell(format_args!("{what}; excused, because {cause}"));
        // A start was counted when it was made.
        (case != Case::Life).then(|| self.judge(case));
        self.book().excuses.cases.entry(case).or_default().excused += 1;
    }

    pub(crate) fn waive(&self, waiver: Waiver) {
        self.waive_times(waiver, 1);
    }

    pub(crate) fn waive_times(&self, waiver: Waiver, times: usize) {
        if times > 0 {
            *self.book().excuses.waivers.entry(waiver).or_default() += times as u64;
        }
    }

    /// Counts a waiver that switches checks off for the rest of this run.
    pub(crate) fn waive_for_the_run(&self, waiver: Waiver) {
        self.book().excuses.waivers.insert(waiver, 1);
    }

    /// Fails the run with `what`, unless `may_waive`.
    pub(crate) fn fail_or_waive(&self, may_waive: bool, waiver: Waiver, what: String) {
        if may_waive { self.waive(waiver) } else { self.fail(what) }
    }

    /// Counts the waivers that follow from the settings of this run.
    pub(crate) fn waive_by_settings(&self) {
        self.waive_for_the_run(Waiver::LivenessWithoutLoad);
        if self.of_ledger().is_some() {
            self.waive_for_the_run(Waiver::SampledStateChecks);
        } else {
            self.waive_for_the_run(Waiver::LedgerChecksOff);
        }
        if self.settings.planned.is_some() {
            self.waive_for_the_run(Waiver::HoldersUnknown);
        }
        if self.settings.moves().is_some_and(|moves| moves.is_scarce()) {
            self.waive_for_the_run(Waiver::ScarceVerdict);
        }
    }

    /// Harm to node `id` is no excuse any more once its repair is durable.
    pub(crate) fn forget_repaired_harm(&self, id: u64) {
        let machine = self.cluster.machine(id);
        if self.is_harmed(id) && self.reader.is_intact(machine.disk()) {
            self.book().harmed.remove(&machine.address());
        }
    }

    /// Notes that node `id` suffers from a fault now.
    pub(crate) fn note_fault(&self, id: u64) {
        self.note_fault_until(id, self.now());
    }

    pub(crate) fn note_fault_until(&self, id: u64, end: Duration) {
        self.book().last_faults.entry(id).and_modify(|last| *last = end.max(*last)).or_insert(end);
    }

    /// A node that has suffered from a fault since `since`, or shortly before.
    pub(crate) fn node_with_fault(&self, since: Duration) -> Option<u64> {
        self.book().last_faults.iter().find(|(_, at)| **at + AFTERMATH >= since).map(|(id, _)| *id)
    }
}
