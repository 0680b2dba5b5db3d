//! The kinds of faults, and how they are drawn. A draw depends only on the seed. The affected nodes are
//! chosen when the fault begins.

use std::fmt;

use clap::ValueEnum;
use rand::Rng;
use rand::rngs::SmallRng;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// SIGKILL to one node; started again with its data.
    Kill,
    /// SIGKILL to all nodes at once; started again with their data.
    KillAll,
    /// SIGSTOP to one node, SIGCONT later.
    Pause,
    /// One node is cut off from all others, both ways; perhaps from the clients too.
    CutNode,
    /// One node hears nothing of the others, or they hear nothing of it.
    CutOneWay,
    /// The link of two nodes is cut, one way or both.
    CutLink,
    /// The nodes are split into two halves that cannot reach each other. Clients reach both. With an even
    /// number of nodes, one variant leaves neither half a majority.
    Split,
    /// The disk of one node is filled, freed later, and the node started again if it has ended.
    DiskFull,
    /// SIGKILL to one node, some bytes of whose log and snapshots are changed; started again with its data.
    Damage,
    /// SIGKILL to all nodes at once, and one byte of the log or of a snapshot of each is changed; started
    /// again.
    DamageAll,
    /// SIGKILL to one node while all are sound, and a block of its log, of a snapshot or of its database reads
    /// as zeros. It is started again, and replaced if it needs that.
    LoseBlock,
    /// The same, but one of its files is cut, emptied or gone.
    LoseFile,
    /// A node joins: a new one, or one that was removed and comes back wiped.
    Join,
    /// A member is removed and loses its directory.
    Remove,
    /// Leadership is handed over.
    Transfer,
    /// The nodes are stopped in order and started again, one after the other.
    RollingRestart,
}

impl Kind {
    /// All kinds, each with how often it is drawn relative to the others.
    pub const ALL: [(Self, u32); 16] = [
        (Self::Kill, 6),
        (Self::KillAll, 1),
        (Self::Pause, 5),
        (Self::CutNode, 3),
        (Self::CutOneWay, 3),
        (Self::CutLink, 2),
        (Self::Split, 2),
        (Self::DiskFull, 4),
        (Self::Damage, 4),
        (Self::DamageAll, 1),
        (Self::LoseBlock, 4),
        (Self::LoseFile, 4),
        (Self::Join, 5),
        (Self::Remove, 3),
        (Self::Transfer, 2),
        (Self::RollingRestart, 1),
    ];

    /// Whether it needs links that can be cut.
    pub fn cuts(self) -> bool {
        matches!(self, Self::CutNode | Self::CutOneWay | Self::CutLink | Self::Split)
    }

    /// Whether a node may lose writes that it has acknowledged.
    pub fn loses(self) -> bool {
        matches!(self, Self::LoseBlock | Self::LoseFile)
    }

    /// Whether no other fault runs at the same time: it may affect any number of nodes, or needs all others.
    pub fn is_alone(self) -> bool {
        self.loses() || matches!(self, Self::KillAll | Self::DamageAll | Self::Split | Self::RollingRestart)
    }

    /// Whether the cluster may refuse it, or not be affected. If any other fault cannot be injected, the run
    /// fails.
    pub fn may_fail(self) -> bool {
        matches!(self, Self::DiskFull | Self::Remove | Self::Transfer)
    }

    /// Whether it changes the membership. Only one such fault runs at a time.
    pub fn changes_members(self) -> bool {
        matches!(self, Self::Join | Self::Remove)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no value is skipped").get_name())
    }
}

/// A fault as it is drawn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draw {
    /// What happens.
    pub kind: Kind,
    /// The pause before it begins, in milliseconds.
    pub pause_ms: u64,
    /// How long it lasts, in milliseconds.
    pub length_ms: u64,
    /// Whether it affects the leader, if that is possible.
    pub leader: bool,
    /// Chooses the other affected nodes, in order. Each number is taken modulo the number of remaining nodes.
    pub choices: [usize; 8],
    /// Chooses between the two variants that some kinds have.
    pub variant: bool,
    /// Whether it may begin while other faults are active.
    pub beside: bool,
}

impl Draw {
    /// Draws a fault of one of `kinds`, which must not be empty. Every draw uses the same amount of random
    /// numbers.
    pub fn next(rng: &mut SmallRng, kinds: &[(Kind, u32)]) -> Self {
        let total: u32 = kinds.iter().map(|(_, weight)| weight).sum();
        let mut left = rng.random_range(0..total);
        let mut kind = kinds[0].0;
        for (drawn, weight) in kinds {
            if left < *weight {
                kind = *drawn;
                break;
            }
            left -= weight;
        }
        // Most faults are short. Some last for many election timeouts.
        let length_ms = match rng.random_range(0..4) {
            0 => rng.random_range(100..800),
            1 | 2 => rng.random_range(800..4_000),
            _ => rng.random_range(4_000..10_000),
        };
        Self {
            kind,
            pause_ms: rng.random_range(500..3_000),
            length_ms,
            leader: rng.random_range(0..5) < 2,
            choices: std::array::from_fn(|_| rng.random_range(0..1_000)),
            variant: rng.random_range(0..2) == 0,
            beside: rng.random_range(0..5) < 2,
        }
    }

    /// `ids` in the order in which this fault chooses them. If it aims at the leader, that one is first.
    pub fn order(&self, ids: &[u64], leader: Option<u64>) -> Vec<u64> {
        let mut left = ids.to_vec();
        let mut order = Vec::new();
        if let Some(leader) = leader.filter(|leader| self.leader && left.contains(leader)) {
            left.retain(|id| *id != leader);
            order.push(leader);
        }
        for choice in self.choices {
            if !left.is_empty() {
                order.push(left.remove(choice % left.len()));
            }
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    fn draws(seed: u64) -> Vec<Draw> {
        let mut rng = SmallRng::seed_from_u64(seed);
        (0..500).map(|_| Draw::next(&mut rng, &Kind::ALL)).collect()
    }

    #[test]
    fn the_same_seed_draws_the_same_faults_and_every_kind_is_drawn() {
        assert_eq!(draws(7), draws(7));
        assert_ne!(draws(7), draws(8));
        let drawn: BTreeSet<Kind> = draws(7).into_iter().map(|draw| draw.kind).collect();
        assert_eq!(drawn.len(), Kind::ALL.len());
    }

    #[test]
    fn the_leader_comes_first_where_it_is_meant_and_every_node_comes_once() {
        for draw in draws(3) {
            let order = draw.order(&[1, 2, 3, 5, 6], Some(5));
            assert_eq!(order.iter().collect::<BTreeSet<_>>().len(), 5, "{order:?}");
            assert!(!draw.leader || order[0] == 5, "{order:?}");
            assert_eq!(draw.order(&[1, 2], Some(5)).len(), 2);
        }
        assert!(draws(3).iter().any(|draw| !draw.leader && draw.order(&[1, 2, 3, 5, 6], Some(5))[0] != 5));
    }

    #[test]
    fn what_is_left_out_is_not_drawn() {
        let kinds: Vec<_> = Kind::ALL.into_iter().filter(|(kind, _)| !kind.cuts()).collect();
        let mut rng = SmallRng::seed_from_u64(1);
        assert!((0..500).all(|_| !Draw::next(&mut rng, &kinds).kind.cuts()));
    }
}
