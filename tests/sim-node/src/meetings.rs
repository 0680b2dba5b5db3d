//! Counts what has happened, and during what, to notice a simulation in which features no longer meet.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use crate::aims::Moment;
use crate::mode::Mode;

/// Something that happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Acknowledgement,
    UnknownOutcome,
    RepeatedWrite,
    /// A copy of a write has come after the next write of its session.
    LateCopy,
    /// All sessions of a group have ended while the clients were cut off.
    EndOfSessions,
    /// A write was in doubt, and its session has ended.
    SessionEndsInDoubt,
    /// A write has stayed in doubt, and the node that its client has asked has no replica of the group.
    DoubtAtGateway,
    WriteAndApply,
    Watch,
    Stream,
    ReadOnDeposedLeader,
    /// A leader's job has written and read.
    Job,
    /// A state at its limit has refused a write.
    FullState,
    RaisedAppVersion,
    /// An aimed fault has met its moment.
    Struck(Moment),
    /// A thread was held in the middle of this work.
    Held(Moment),
    /// A move was held between two of its steps.
    HeldMove,
    /// The same for a copy whose source still serves.
    HeldCopy,
    /// A write has failed for lack of space, although the disk reported enough.
    ExceededQuota,
    /// A node with a corrupt state has reached only a replica that was behind.
    LaggingRepairSource,
    PowerFailure,
    TornWrite,
    LostName,
    FailedDiskCall,
    Election,
    Repair,
    Purge,
    /// A replica has built or installed one.
    Snapshot,
    /// A deposed leader has a longer log than its successor.
    LongerStaleLog,
    /// It has lost power between the installation of a snapshot and the purge of that log.
    LogBesideSnapshot,
    /// The device has dropped the last round of a log, after its sync.
    LostRound,
    Misfit,
    /// A replica has got the state of another member in the place of its own.
    StateFetched,
    /// Tables have copied their rows into a new file, on an order.
    Shrunk,
    /// A replica whose state differs is fenced.
    Fence,
    Replacement,
    /// `member replace` has answered, after a call that had not.
    RepeatedReplacement,
    /// A cut line has held an order up until its caller had given up.
    HeldUpOrder,
    /// The cluster has refused to remove a node that a group needs.
    RefusedRemoval,
    /// `create` was called on a node that reaches none of the group's replicas.
    BlindCreation,
    /// A replica is taken away while a replaced leader, which has never heard of it, takes itself for the leader.
    BypassedLeader,
    Join,
    Leave,
    Destruction,
    Twin,
    /// The first node of a cluster has lost its directory, and has formed no second cluster.
    WaitingFirstNode,
    /// It has formed one, and was stopped.
    StoppedTwin,
    /// Its replacement has found another cluster at the address of a member.
    StrangerAtRejoin,
    /// All clients have gone on in a cluster that was restored from a backup of theirs.
    FollowedRestore,
    /// The same after a recovery.
    FollowedRecovery,
    /// The old cluster had applied a write, and its client had no reply.
    WriteInDoubtAtCut,
    /// A node of the old cluster has come back, and has stopped for good.
    StoppedOldNode,
    /// A majority has come back, and serves beside the new cluster.
    LivingOldCluster,
    Backup,
    RefusedBackup,
    /// A backup has succeeded although one source was behind, and the others were cut off.
    BackupBesideCut,
    /// One has succeeded while a node was down.
    BackupBesideFailure,
    BackupOfRecovered,
    /// A node has joined a restored cluster, and its groups.
    GrownRestore,
    Examination,
    Recovery,
    RecoveryOfOnlyVoter,
    /// The only node has a damaged entry, whose effect only its state has.
    DamageBehindState,
    /// A recovery has taken each group from its best directory.
    Combination,
    GroupRecovery,
    /// The survivors of a group are two, and have slow disks.
    SlowSurvivors,
    /// A survivor has an entry only in its state, because its log is damaged.
    DamagedSurvivor,
    /// A recovery of a group has stopped, because less was left than its order had named.
    StoppedRecovery,
    /// A removed node has stopped a replica whose id a recovery has replaced.
    ReplacedReplica,
    /// A client of a recovered group has reached only the lost nodes.
    ClientOfRecoveredGroup,
    InterruptedTool,
    GatewayTimeout,
    RaisedVersion,
    Failover,
    Blackout,
    /// One in which the simulation knows the damaged entries.
    AimedBlackout,
    /// A group serves although its running replicas without damage are no majority.
    DamagedMajority,
    Adoption,
    Drain,
    /// The plan has made the replicas of a dead node again, and then those of another one.
    Healing,
    SecondHealing,
    LongPartition,
    RemovalWithoutDrain,
    /// A disk is lost while the plan creates or moves groups.
    DiskLostInAMove,
    /// The plan has given slots to another group.
    MovedSlots,
    /// A group has refused a caller whose map of the slots was old.
    FormerOwner,
    /// A watcher has learned of a cut after its slot had moved on.
    CutAfterMove,
    /// A consumer has read on in a change feed.
    FollowedFeed,
    Expiry,
    /// A consumer has started over after a cut.
    CutFeed,
    /// A replica has deleted moved rows, and their other copies were counted.
    CountedCopies,
    /// A backup was restored and compared with the model.
    CheckedBackup,
    /// A restore or a recovery has lost an acknowledged write, within what the checks allow.
    AllowedLoss,
    /// The preview of a recovery says that a survivor lacks slots that moved to its group.
    LostMove,
    /// A recovery could not use rows that only a survivor had.
    OnlyCopySetAside,
    JsonAnswer,
    Listing,
    /// A first node whose cluster began with an import has lost its directory, and has come back under another id.
    LostImportedNode,
    /// The same after a restore.
    LostRestoredNode,
    /// New rows were refused for lack of disk space.
    RefusedData,
    /// A range deletion was refused for its cost.
    RefusedDeletion,
    ResizeLacksFiles,
    ResizeLacksSpace,
    /// A slow backup was cancelled before it filled a disk.
    CancelledBackup,
    /// The operator has enlarged the smallest disk, as the health status advised.
    EnlargedDisk,
    /// All groups accept writes after the advised deletions.
    WritesAfterAdvice,
}

/// Something that lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum During {
    Anything,
    Groups,
    /// A node sends a snapshot to another.
    Transfer,
    /// The group of the event has had no client for so long that it rests.
    Rest,
    /// The operator changes the members of the cluster or of a group.
    Change,
    Damage,
    Partition,
    FullDisk,
    StalledDisk,
    /// Disks are slow for a whole task of the operator.
    SlowDisks,
    Pause,
    Outage,
    Stranger,
    /// A node misses the operator's task.
    Absence,
    Token,
    Tls,
    /// A node repairs an entry.
    Repair,
    /// Slots are on their way.
    Move,
    /// The cluster has begun with the version of release 0.3.0.
    Upgraded,
    /// The cluster has begun with a restore or a recovery.
    Successor,
    /// The plan is adding, filling, emptying or removing groups.
    Resize,
    /// The operator recovers groups.
    Recovery,
    /// There is a hand-made group beside the planned ones.
    HandMade,
    /// The plan asks for this many replicas.
    Replicas(usize),
}

/// What the seeds with states in memory must reach.
const REQUIRED: &[(Event, During)] = &[
    (Event::Acknowledgement, During::Damage),
    (Event::Acknowledgement, During::FullDisk),
    (Event::Acknowledgement, During::Stranger),
    (Event::RepeatedWrite, During::Groups),
    (Event::UnknownOutcome, During::Partition),
    (Event::PowerFailure, During::Change),
    (Event::PowerFailure, During::Damage),
    (Event::PowerFailure, During::Transfer),
    (Event::TornWrite, During::Groups),
    (Event::LostName, During::Anything),
    (Event::FailedDiskCall, During::Anything),
    (Event::Election, During::Pause),
    (Event::Election, During::StalledDisk),
    (Event::Repair, During::Anything),
    (Event::Purge, During::Damage),
    (Event::Misfit, During::Groups),
    (Event::RepeatedReplacement, During::Anything),
    (Event::HeldUpOrder, During::Anything),
    (Event::Replacement, During::Groups),
    (Event::Join, During::Outage),
    (Event::Leave, During::Rest),
    (Event::Destruction, During::Anything),
    (Event::Backup, During::Change),
    (Event::Backup, During::Groups),
    (Event::RefusedBackup, During::Groups),
    (Event::Examination, During::Damage),
    (Event::Recovery, During::Groups),
    (Event::Recovery, During::Damage),
    (Event::InterruptedTool, During::Anything),
    (Event::GatewayTimeout, During::Anything),
    (Event::Snapshot, During::Repair),
    (Event::Twin, During::Anything),
    (Event::Fence, During::Groups),
    (Event::WaitingFirstNode, During::Anything),
    (Event::StoppedTwin, During::Anything),
    (Event::LostImportedNode, During::Anything),
    (Event::LostRestoredNode, During::Anything),
    (Event::StrangerAtRejoin, During::Anything),
    (Event::FollowedRestore, During::Groups),
    (Event::FollowedRecovery, During::Groups),
    (Event::WriteInDoubtAtCut, During::Anything),
    (Event::StoppedOldNode, During::Groups),
    (Event::LivingOldCluster, During::Anything),
    (Event::Join, During::Absence),
    (Event::Destruction, During::Absence),
    (Event::Failover, During::Rest),
    (Event::DamagedMajority, During::Anything),
    (Event::RecoveryOfOnlyVoter, During::Anything),
    (Event::RaisedVersion, During::Anything),
    (Event::Replacement, During::Token),
    (Event::Join, During::Tls),
    (Event::Join, During::SlowDisks),
    (Event::Struck(Moment::Vote), During::Anything),
    (Event::Struck(Moment::AfterVote), During::Damage),
    (Event::Struck(Moment::StartAfterKill), During::Anything),
    (Event::Struck(Moment::Purge), During::Anything),
    (Event::Struck(Moment::Checkpoint), During::Anything),
    (Event::Struck(Moment::Installation), During::Anything),
    (Event::Struck(Moment::Restore), During::Anything),
    (Event::EndOfSessions, During::Anything),
    (Event::SessionEndsInDoubt, During::Anything),
    (Event::WriteAndApply, During::Partition),
    (Event::Watch, During::Partition),
    (Event::ReadOnDeposedLeader, During::Anything),
    (Event::Job, During::Groups),
    (Event::FullState, During::Groups),
    (Event::RaisedAppVersion, During::Groups),
    (Event::BackupBesideCut, During::Anything),
    (Event::GrownRestore, During::Groups),
    (Event::AimedBlackout, During::Groups),
    (Event::BackupBesideFailure, During::Anything),
    (Event::LongerStaleLog, During::Groups),
    (Event::LogBesideSnapshot, During::Anything),
    (Event::LostRound, During::Anything),
    (Event::DamageBehindState, During::Anything),
    (Event::LateCopy, During::Groups),
    (Event::RefusedRemoval, During::Anything),
    (Event::BlindCreation, During::Anything),
    (Event::BypassedLeader, During::Anything),
    (Event::BackupOfRecovered, During::Groups),
];

/// The same for those with states on disk.
const REQUIRED_ON_DISK: &[(Event, During)] = &[
    (Event::StateFetched, During::Anything),
    (Event::Struck(Moment::StateSync), During::Anything),
    (Event::Struck(Moment::Installation), During::Anything),
    (Event::Struck(Moment::Migration), During::Anything),
    (Event::Stream, During::Anything),
    (Event::FullState, During::Anything),
    (Event::GrownRestore, During::Groups),
    (Event::Fence, During::Anything),
    (Event::StoppedOldNode, During::Anything),
    (Event::RepeatedWrite, During::Groups),
    (Event::PowerFailure, During::Transfer),
    (Event::Purge, During::Damage),
    (Event::Join, During::Groups),
    (Event::Leave, During::Groups),
    (Event::Backup, During::Anything),
    (Event::Examination, During::Damage),
    (Event::Recovery, During::Groups),
];

/// The same for those with tables, with or without a plan.
const REQUIRED_ON_TABLES: &[(Event, During)] = &[
    (Event::StateFetched, During::Anything),
    (Event::Shrunk, During::Anything),
    (Event::Held(Moment::Fold), During::Anything),
    (Event::Held(Moment::Checkpoint), During::Anything),
    (Event::Held(Moment::Rewrite), During::Anything),
    (Event::ExceededQuota, During::Anything),
    (Event::LaggingRepairSource, During::Anything),
    (Event::Struck(Moment::Fold), During::Anything),
    (Event::Struck(Moment::Commit), During::Anything),
    (Event::Acknowledgement, During::FullDisk),
    (Event::Purge, During::Groups),
    (Event::TornWrite, During::Groups),
    (Event::Backup, During::Anything),
    (Event::Recovery, During::Anything),
];

/// The same for those with a plan.
const REQUIRED_WITH_PLAN: &[(Event, During)] = &[
    (Event::Adoption, During::Anything),
    (Event::DoubtAtGateway, During::Anything),
    (Event::BackupBesideCut, During::Anything),
    (Event::Examination, During::Damage),
    (Event::Blackout, During::Anything),
    (Event::Struck(Moment::Halt), During::Anything),
    (Event::Struck(Moment::AfterRecord), During::Anything),
    (Event::ClientOfRecoveredGroup, During::Anything),
    (Event::GrownRestore, During::Groups),
    (Event::Drain, During::Anything),
    (Event::Healing, During::Anything),
    (Event::SecondHealing, During::Anything),
    (Event::LongPartition, During::Anything),
    (Event::RemovalWithoutDrain, During::Anything),
    (Event::DiskLostInAMove, During::Anything),
    (Event::Replacement, During::Groups),
    (Event::Join, During::Outage),
    (Event::Leave, During::Outage),
    (Event::PowerFailure, During::Change),
    (Event::Backup, During::Change),
    (Event::Recovery, During::Groups),
    (Event::Combination, During::Anything),
    (Event::BackupOfRecovered, During::Anything),
    (Event::GroupRecovery, During::Anything),
    (Event::SlowSurvivors, During::Anything),
    (Event::LongerStaleLog, During::Anything),
    (Event::DamagedSurvivor, During::Anything),
    (Event::StoppedRecovery, During::Anything),
    (Event::ReplacedReplica, During::Anything),
    (Event::StoppedOldNode, During::Anything),
];

/// The same for those with moves.
const REQUIRED_WITH_MOVES: &[(Event, During)] = &[
    (Event::MovedSlots, During::Partition),
    (Event::MovedSlots, During::Pause),
    (Event::MovedSlots, During::FullDisk),
    (Event::MovedSlots, During::Damage),
    (Event::MovedSlots, During::Token),
    (Event::MovedSlots, During::Tls),
    (Event::MovedSlots, During::Upgraded),
    (Event::Acknowledgement, During::Move),
    (Event::UnknownOutcome, During::Move),
    (Event::PowerFailure, During::Move),
    (Event::FormerOwner, During::Anything),
    (Event::Backup, During::Anything),
    (Event::FollowedRestore, During::Anything),
    (Event::GroupRecovery, During::Anything),
    (Event::Recovery, During::Anything),
    (Event::CutAfterMove, During::Anything),
    (Event::FollowedFeed, During::Move),
    (Event::Expiry, During::Move),
    (Event::CutFeed, During::Anything),
    (Event::MovedSlots, During::HandMade),
    (Event::MovedSlots, During::Successor),
    (Event::MovedSlots, During::Change),
    (Event::MovedSlots, During::Replicas(1)),
    (Event::MovedSlots, During::Replicas(2)),
    (Event::MovedSlots, During::Replicas(3)),
    (Event::MovedSlots, During::Replicas(4)),
    (Event::MovedSlots, During::Replicas(5)),
    (Event::Acknowledgement, During::Recovery),
    (Event::CountedCopies, During::Anything),
    (Event::CheckedBackup, During::Resize),
    (Event::CheckedBackup, During::Outage),
    (Event::CheckedBackup, During::HandMade),
    (Event::Recovery, During::HandMade),
    (Event::LostMove, During::Anything),
    (Event::AllowedLoss, During::Anything),
    (Event::ClientOfRecoveredGroup, During::Anything),
    (Event::JsonAnswer, During::Anything),
    (Event::Listing, During::Resize),
    (Event::HeldMove, During::Anything),
    (Event::HeldCopy, During::Anything),
    (Event::Held(Moment::Fold), During::Anything),
    (Event::Held(Moment::Halt), During::Anything),
    (Event::ExceededQuota, During::Anything),
    (Event::Drain, During::Anything),
    (Event::Healing, During::Anything),
    (Event::Replacement, During::Anything),
];

/// The same for those with scarce resources.
const REQUIRED_WITH_SCARCITY: &[(Event, During)] = &[
    (Event::RefusedData, During::Outage),
    (Event::RefusedData, During::Resize),
    (Event::RefusedData, During::Token),
    (Event::RefusedData, During::Tls),
    (Event::RefusedDeletion, During::Anything),
    (Event::ResizeLacksFiles, During::Anything),
    (Event::ResizeLacksSpace, During::Anything),
    (Event::CancelledBackup, During::Anything),
    (Event::EnlargedDisk, During::Anything),
    (Event::MovedSlots, During::Anything),
    (Event::WritesAfterAdvice, During::Replicas(1)),
    (Event::WritesAfterAdvice, During::Replicas(3)),
    (Event::WritesAfterAdvice, During::HandMade),
];

pub(crate) fn required(mode: Mode) -> &'static [(Event, During)] {
    match mode {
        Mode::Memory => REQUIRED,
        Mode::OnDisk => REQUIRED_ON_DISK,
        Mode::Plan => REQUIRED_WITH_PLAN,
        Mode::Tables | Mode::TablesWithPlan => REQUIRED_ON_TABLES,
        Mode::Moves => REQUIRED_WITH_MOVES,
        Mode::Scarce => REQUIRED_WITH_SCARCITY,
    }
}

/// How often each event has happened during each condition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Meetings(BTreeMap<(Event, During), u64>);

impl Meetings {
    pub(crate) fn count(&mut self, event: Event, during: impl IntoIterator<Item = During>) {
        during.into_iter().for_each(|during| *self.0.entry((event, during)).or_default() += 1);
    }

    pub(crate) fn has(&self, event: Event, during: During) -> bool {
        self.0.contains_key(&(event, during))
    }
}

impl AddAssign<&Self> for Meetings {
    fn add_assign(&mut self, other: &Self) {
        other.0.iter().for_each(|(pair, count)| *self.0.entry(*pair).or_default() += count);
    }
}

/// One line for each event.
impl fmt::Display for Meetings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<_> = self.0.iter().collect();
        for of_event in pairs.chunk_by(|(one, _), (other, _)| one.0 == other.0) {
            let counts: Vec<_> =
                of_event.iter().map(|((_, during), count)| format!("{during:?} {count}")).collect();
            writeln!(f, "{:?} during: {}", of_event[0].0.0, counts.join(", "))?;
        }
        Ok(())
    }
}
