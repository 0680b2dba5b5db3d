//! `Tuning`: the mechanisms that serve only speed, and a switch for each, so that its gain can be measured.
//!
//! In a user's build all are on, and the switches compile to nothing. With the feature `tuning-switches`, the
//! variable `OPENRAFT_WITHOUT` names those that are off, separated by commas. `benches/tunings.sh` uses this.

/// A mechanism without which the library is as correct, and slower. `docs/internals/tuning.md` describes
/// each.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Tuning {
    YieldOnce,
    WaitForShortBatch,
    YieldWhileWritesArrive,
    ApplyNow,
    HeartbeatLimit,
    HeartbeatsLeftOut,
    SpareFollowers,
    NoWakeForFlush,
    SavedIntervals,
    AwakeAfterWrite,
    WatchPause,
    RequestsInConnectionTask,
    GatherFrames,
    JoinMessages,
}

impl Tuning {
    /// Whether the mechanism is used.
    #[inline]
    pub fn is_on(self) -> bool {
        #[cfg(feature = "tuning-switches")]
        return *switches::OFF & (1 << self as u32) == 0;
        #[cfg(not(feature = "tuning-switches"))]
        true
    }
}

#[cfg(any(test, feature = "tuning-switches"))]
mod switches {
    use super::Tuning::{self, *};

    const ALL: &[Tuning] = &[
        YieldOnce,
        WaitForShortBatch,
        YieldWhileWritesArrive,
        ApplyNow,
        HeartbeatLimit,
        HeartbeatsLeftOut,
        SpareFollowers,
        NoWakeForFlush,
        SavedIntervals,
        AwakeAfterWrite,
        WatchPause,
        RequestsInConnectionTask,
        GatherFrames,
        JoinMessages,
    ];

    /// One bit for each tuning that is off. A wrong name panics, because a measurement would otherwise show
    /// no gain.
    #[cfg(feature = "tuning-switches")]
    pub(super) static OFF: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {
        let names = std::env::var("OPENRAFT_WITHOUT").unwrap_or_default();
        bits(&names).unwrap_or_else(|name| panic!("OPENRAFT_WITHOUT: {name:?} is none of {ALL:?}"))
    });

    /// The bits of the tunings in `names`, or the first name that is unknown.
    fn bits(names: &str) -> Result<u32, &str> {
        let named = |name| ALL.iter().find(|tuning| format!("{tuning:?}") == name).ok_or(name);
        let mut names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
        names.try_fold(0, |bits, name| Ok(bits | 1 << *named(name)? as u32))
    }

    #[test]
    fn each_name_switches_off_its_own_tuning_and_an_unknown_one_is_refused() {
        assert_eq!(bits(""), Ok(0));
        assert_eq!(bits("YieldOnce, ApplyNow"), Ok(1 << YieldOnce as u32 | 1 << ApplyNow as u32));
        assert_eq!(bits("YieldOnce,yield_once"), Err("yield_once"));
    }
}
