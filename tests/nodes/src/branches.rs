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
}

impl<A: Application> Scene<A> {
    /// Whether the run takes `branch`. A random seed takes it once in `one_in` times.
    pub(crate) fn takes(&self, branch: Branch, one_in: u32) -> bool {
        match self.settings.branches.iter().find(|(decided, _)| *decided == branch) {
            Some((_, is_taken)) => *is_taken,
            None => self.chance.one_in(one_in),
        }
    }
}
