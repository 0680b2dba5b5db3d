//! `Role`: what the holder of a token or certificate may do in a cluster.

use std::fmt;

/// What the holder of a token or certificate may do in a cluster. Each role includes the rights of those
/// after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// A member of the cluster. It has every right, and is the only role accepted between nodes.
    Node,
    /// Someone who operates the cluster.
    Operator,
    /// A user of the application.
    Client,
    /// Someone who reads status and metrics.
    Monitor,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Node, Self::Operator, Self::Client, Self::Monitor];

    /// Its name in files and messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Operator => "operator",
            Self::Client => "client",
            Self::Monitor => "monitor",
        }
    }

    /// The role with this [`name`](Self::name).
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    /// Whether it may do everything that `other` may.
    pub fn includes(self, other: Self) -> bool {
        self.rank() >= other.rank()
    }

    /// The lower of the two roles.
    #[must_use]
    pub fn at_most(self, highest: Self) -> Self {
        if highest.includes(self) { self } else { highest }
    }

    fn rank(self) -> u8 {
        match self {
            Self::Node => 3,
            Self::Operator => 2,
            Self::Client => 1,
            Self::Monitor => 0,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
