//! What each mode must reach. `meetings.rs` and `fallbacks.txt` list the requirements, and each has a directed seed.

use std::fmt;

use crate::directed::Directed;
use crate::fallbacks::{self, Fallback, Fallbacks};
use crate::meetings::{self, During, Event, Meetings};
use crate::mode::Mode;

/// A situation or a fallback path that the seeds of a mode must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirement(Kind);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Meeting(Event, During),
    Fallback(&'static Fallback),
}

impl Requirement {
    pub(crate) fn meeting(event: Event, during: During) -> Self {
        Self(Kind::Meeting(event, during))
    }

    pub(crate) fn fallback(path: &'static Fallback) -> Self {
        Self(Kind::Fallback(path))
    }

    /// Everything that `mode` requires.
    pub(crate) fn all_of(mode: Mode) -> Vec<Self> {
        let situations =
            meetings::required(mode).iter().map(|(event, during)| Self::meeting(*event, *during));
        situations.chain(fallbacks::required(mode).map(Self::fallback)).collect()
    }

    /// The requirements of `mode` that no directed seed names. There must be none.
    pub fn without_seed(mode: Mode) -> Vec<Self> {
        let mut left = Self::all_of(mode);
        for directed in Directed::all().into_iter().filter(|directed| directed.mode() == mode) {
            let reached = directed.requirements();
            left.retain(|requirement| !reached.contains(requirement));
        }
        left
    }

    /// Whether the runs with these counts have reached it.
    pub(crate) fn is_met(self, meetings: &Meetings, fallbacks: &Fallbacks) -> bool {
        match self.0 {
            Kind::Meeting(event, during) => meetings.has(event, during),
            Kind::Fallback(path) => fallbacks.has(path),
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Kind::Meeting(event, during) => write!(f, "{event:?} during {during:?}"),
            Kind::Fallback(path) => write!(f, "the fallback {:?} in {}", path.words, path.module),
        }
    }
}
