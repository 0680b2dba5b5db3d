//! `ClusterVersion`: which messages, entries and files the members of a cluster may use.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The cluster version: a number that says which features of newer releases all members understand. It is
/// part of the [`Membership`](crate::Membership), and therefore of the log and of every snapshot.
///
/// A release that adds a kind of message, a kind of entry, a field or a file format takes the next number,
/// and uses the addition only in clusters that have reached it. Until an operator raises the version, nodes
/// write and send only what the previous release understands, so any node can be downgraded to that release.
/// A number is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterVersion(pub u16);

impl ClusterVersion {
    /// Release 0.1.0, whose memberships carry no version.
    pub const FIRST: Self = Self(4);
    /// Memberships carry the version.
    pub const STATED: Self = Self(5);
    /// Clients have sessions, in which a retried write takes effect once.
    pub const SESSIONS: Self = Self(6);
    /// A membership can require nodes to present the token to each other.
    pub const TOKEN: Self = Self(7);
    /// A snapshot can be sent before its length is known.
    pub const STREAMS: Self = Self(8);
    /// A membership can carry the application's version. Introduced together with [`STREAMS`](Self::STREAMS).
    pub const APP_VERSION: Self = Self::STREAMS;
    /// Entries and snapshots can hold a plan of groups.
    pub const PLAN: Self = Self(9);
    /// Groups can check the keys of commands, slots can move between groups, and the plan can name a group's
    /// leader.
    pub const SLOTS: Self = Self(10);
    /// Tables without a hash acquire one, and a recovery can return slots to the group that still has their rows.
    pub const SAFE_RECOVERY: Self = Self(11);
    /// Slots of any size move, because their rows are copied before they are frozen. Groups are split by bytes.
    pub const LARGE_SLOTS: Self = Self(12);
    /// Commands see the [application version](crate::Membership::effective_app_version), an operator can skip a
    /// command that fails, and an expiry that leaves its group's slots is rolled back alone.
    pub const VERSIONED_APPLY: Self = Self(13);
    /// The rows of slots that have moved are deleted in slices, and no entry waits for their new owner.
    pub const SLICED_DELETION: Self = Self(14);
    /// Nodes follow all feeds of a group with one call, and a leader can trim its group's feeds to a common limit.
    pub const SHARED_FEEDS: Self = Self(15);
    /// A fictitious future release, with an addition of every kind: see `docs/upgrading.md`.
    /// Its number is far ahead, so that real releases never reach it.
    #[cfg(feature = "next-release")]
    pub const MADE_UP: Self = Self(1000);

    /// The newest version that this library understands.
    #[cfg(not(feature = "next-release"))]
    pub const NEWEST: Self = Self::SHARED_FEEDS;
    /// The newest version that this library understands.
    #[cfg(feature = "next-release")]
    pub const NEWEST: Self = Self::MADE_UP;
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
