//! `Misfit`: why this node's directory cannot take part in its cluster, though the node is a member.

use super::Engine;
use super::append::Envelope;
use crate::{Node, NodeId, vote};

/// Why a member cannot take part in its cluster: its directory is not the one that the cluster counts on. Remove the
/// node from the cluster, and let it join again with an empty directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Misfit {
    /// This store has lost committed entries that it had acknowledged, or has others in their place. A leader's message
    /// has shown it. The directory was restored from an older copy, or is damaged. Until it is restarted, the node
    /// grants no vote and acknowledges nothing, because others may have counted on the lost entries.
    SetBack,
    /// This store has lost its last vote, because its log is damaged. The node may have elected a leader that it does not know
    /// any more.
    LostVote,
    /// The leader's messages name another store for this node: the directory is of an earlier cluster, or was replaced.
    OtherStore,
    /// A leader has other entries in the place of those that this node knows to be committed. This node may be the one
    /// with the true log: keep its directory.
    Contradicted,
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Why this node cannot take part in its cluster; `None` if it can.
    pub fn misfit(&self) -> Option<Misfit> {
        match self.state.set_back {
            true if self.state.promise_cap == vote::LOST => Some(Misfit::LostVote),
            true => Some(Misfit::SetBack),
            false => self.timing.other_store.then_some(Misfit::OtherStore),
        }
    }

    /// Called when a leader's message shows that this log is not what this store acknowledged. From now on, this node
    /// takes no part.
    pub(super) fn stand_aside(&mut self) {
        self.state.set_back = true;
        self.timing.election = None;
    }

    /// Notes whether a leader's message is meant for another store of this node.
    pub(super) fn note_addressee(&mut self, sender: &Envelope<NID>) {
        self.timing.other_store = self.is_initialized() && sender.to != self.config.replica.store_id;
    }
}
