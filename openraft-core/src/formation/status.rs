//! The progress of a cluster bootstrap, for an operator.

use std::collections::BTreeMap;
use std::fmt;

/// The progress of a cluster bootstrap. `Display` formats it for an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormationStatus<NID> {
    /// Whether the node belongs to a cluster.
    pub formed: bool,
    /// The progress with every other node of the list. It means nothing when `formed` is true.
    pub peers: BTreeMap<NID, PeerFormation>,
}

/// The progress with one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerFormation {
    /// This node still waits for the peer.
    Waiting {
        /// What is missing and, if known, what to do.
        reason: String,
    },
    /// The peer has answered, and its record is the same as this node's.
    Recorded,
}

impl<NID: fmt::Display> fmt::Display for FormationStatus<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.formed {
            return f.write_str("in a cluster");
        }
        f.write_str("bootstrapping a cluster")?;
        let mut separator = ": ";
        for (id, peer) in &self.peers {
            match peer {
                PeerFormation::Waiting { reason } => write!(f, "{separator}waiting for node {id}: {reason}")?,
                PeerFormation::Recorded => write!(f, "{separator}node {id} is ready")?,
            }
            separator = "; ";
        }
        Ok(())
    }
}
