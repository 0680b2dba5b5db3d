//! `Branch`: the turns that a scenario normally takes at random, and that a directed seed may decide instead.

use crate::application::Application;
use crate::scene::Scene;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Branch {
    /// Before a recovery, a deposed leader gets entries that are never committed.
    Diverge,
    /// A node's disk survives the loss of the cluster. This is asked for each node.
    Survive,
    CorruptSurvivor,
    /// The recovery takes each group from its best directory.
    Combine,
    /// The only node of a recovered cluster is corrupted, and recovered again.
    RecoverAgain,
    /// It loses one entry, rather than a block.
    LoseEntry,
    /// The only node has a corrupt entry that it has already applied.
    CorruptAppliedEntry,
    /// A node loses power while its diverged state is fenced.
    RestartFencedNode,
    /// The cluster is replaced by a restore, rather than by a recovery.
    Restore,
    /// The disk fails during a restore, so that this cannot remove its files either.
    BreakDiskInRestore,
    /// A majority of the replaced cluster comes back.
    OldClusterLives,
    /// The first node starts without its directory where nobody reaches it.
    CutOffFirstNode,
    /// It comes back before its peers have begun to call it.
    QuickFirstNode,
    /// It keeps its id, although it began with an import or a restore.
    KeepFirstId,
    /// It finds another cluster at the address of a member.
    StrangerAtRejoin,
    /// No fault disturbs the recovery of groups.
    CalmGroupRecovery,
    /// The groups that have other groups' old rows are recovered only after those serve again.
    LeftoversLast,
    /// The deposed leader is the only survivor, and has lost power while a snapshot replaced its log.
    InterruptReplacement,
    /// The directory that is recovered has lost its database. Only directed seeds take this.
    LoseDatabase,
    /// A survivor of a group misses its last write.
    MissLastWrite,
    /// The only survivor of a group loses power after the request to recover it, and then loses its last write.
    CorruptAfterRequest,
    /// It keeps running instead, and cannot save the state that has this write. Only directed seeds take this.
    UnsavedState,
    /// The best survivor of a group has a corrupt state, rather than a corrupt entry.
    CorruptState,
    /// The only survivor of a group has a corrupt snapshot. Only directed seeds take this.
    CorruptSnapshot,
    /// A fault is aimed at a survivor while its group is recovered. This is asked for each survivor.
    DisturbSurvivor,
    /// That fault only holds the survivor for a moment.
    HoldSurvivor,
    /// It is aimed at the halt of the replica, rather than at the work that follows its record.
    AimAtHalt,
    /// The lost nodes come back, and at first reach only each other and a client.
    ComeBackApart,
}

impl<A: Application> Scene<A> {
    /// Whether the run takes `branch`. A random seed takes it once in `one_in` times.
    pub(crate) fn takes(&self, branch: Branch, one_in: u32) -> bool {
        self.decision(branch).unwrap_or_else(|| self.chance.one_in(one_in))
    }

    /// Like [`takes`](Self::takes), but a random seed *skips* the branch once in `one_in` times.
    pub(crate) fn usually_takes(&self, branch: Branch, one_in: u32) -> bool {
        self.decision(branch).unwrap_or_else(|| !self.chance.one_in(one_in))
    }

    /// Whether the run must take `branch`. `None` unless a script has decided that.
    pub(crate) fn decision(&self, branch: Branch) -> Option<bool> {
        let (_, is_taken) = self.settings.branches.iter().find(|(decided, _)| *decided == branch)?;
        Some(*is_taken)
    }

    /// Whether a script demands `branch`.
    pub(crate) fn is_directed_to(&self, branch: Branch) -> bool {
        self.decision(branch) == Some(true)
    }
}
