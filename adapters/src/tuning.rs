//! `Tuning`: the mechanisms that serve only speed, and a switch for each, so that its gain can be measured.
//!
//! In a user's build all are on, and the switches compile to nothing. With the feature `tuning-switches`, the
//! variable `OPENRAFT_WITHOUT` names a file that lists those that are off. A process picks up changes to that
//! file, so `benches/tunings.sh` can switch a tuning in a running cluster.

/// A mechanism that only affects speed, not correctness. `docs/internals/tuning.md` describes each.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Tuning {
    YieldOnce,
    YieldWhileWritesArrive,
    ApplyNow,
    HeartbeatLimit,
    HeartbeatsLeftOut,
    SpareFollowers,
    JoinMessages,
    JoinAnswers,
    ShareViews,
    OneSync,
    /// This and the next one are for applications.
    BundleWrites,
    EncodeEventsOnce,
}

impl Tuning {
    /// Whether the mechanism is used.
    #[inline]
    pub fn is_on(self) -> bool {
        #[cfg(feature = "tuning-switches")]
        return switches::off() & (1 << self as u32) == 0;
        #[cfg(not(feature = "tuning-switches"))]
        true
    }
}

#[cfg(any(test, feature = "tuning-switches"))]
mod switches {
    use super::Tuning::{self, *};

    const ALL: &[Tuning] = &[
        YieldOnce,
        YieldWhileWritesArrive,
        ApplyNow,
        HeartbeatLimit,
        HeartbeatsLeftOut,
        SpareFollowers,
        JoinMessages,
        JoinAnswers,
        ShareViews,
        OneSync,
        BundleWrites,
        EncodeEventsOnce,
    ];

    /// One bit for each tuning that is off. The first call starts a thread that reads the file every 5 ms.
    #[cfg(feature = "tuning-switches")]
    #[expect(clippy::disallowed_methods, reason = "no simulation has this feature")]
    pub(super) fn off() -> u32 {
        use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

        static OFF: AtomicU32 = AtomicU32::new(0);
        static STARTED: std::sync::Once = std::sync::Once::new();
        STARTED.call_once(|| {
            let Some(file) = std::env::var_os("OPENRAFT_WITHOUT") else { return };
            OFF.store(read(file.as_ref()), Relaxed);
            std::thread::spawn(move || {
                loop {
                    std::thread::sleep(std::time::Duration::from_millis(5));
                    OFF.store(read(file.as_ref()), Relaxed);
                }
            });
        });
        OFF.load(Relaxed)
    }

    /// A missing file or a wrong name ends the process, because a measurement would otherwise show no gain.
    #[cfg(feature = "tuning-switches")]
    fn read(file: &std::path::Path) -> u32 {
        let names = std::fs::read_to_string(file).map_err(|error| error.to_string());
        let off =
            names.and_then(|names| bits(&names).map_err(|name| format!("{name:?} is not one of {ALL:?}")));
        off.unwrap_or_else(|reason| {
            eprintln!("OPENRAFT_WITHOUT={}: {reason}", file.display());
            std::process::exit(2)
        })
    }

    /// The bits of the tunings in `names`, separated by commas, or the first name that is unknown.
    fn bits(names: &str) -> Result<u32, &str> {
        let mut bits = 0;
        for name in names.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            let tuning = ALL.iter().find(|tuning| format!("{tuning:?}") == name).ok_or(name)?;
            bits |= 1 << *tuning as u32;
        }
        Ok(bits)
    }

    #[test]
    fn each_name_switches_off_its_own_tuning_and_an_unknown_one_is_refused() {
        assert_eq!(bits(""), Ok(0));
        assert_eq!(bits("YieldOnce, ApplyNow"), Ok(1 << YieldOnce as u32 | 1 << ApplyNow as u32));
        assert_eq!(bits("YieldOnce,yield_once"), Err("yield_once"));
    }
}
