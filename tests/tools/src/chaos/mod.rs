//! Chaos on real processes: nodes of `raft-kv` in network namespaces, under load, while they are killed,
//! paused, cut off, filled up, restarted, added and removed; and then a verdict on everything that the
//! clients saw.
//!
//! - [`fault`]: the kinds of faults, drawn from a seed; [`inflict`]: carries them out, never more than the
//!   protocol survives. `loss`: the blocks and files that a disk loses; `operator`: brings such a node back.
//! - [`cluster`]: the processes; [`net`]: where they live and how links are cut; [`disk`]: their disks;
//!   `shell`: commands of the system.
//! - [`load`]: `raft-kv bench`, which records histories; [`verdict`]: checks them; [`windows`]: the times
//!   without an acknowledged write, and their causes.
//! - [`groups`]: what differs if the nodes are those of `graph`, with many groups.
//! - [`program`]: where the programs come from. [`run`]: a whole run, and its report.
//!
//! `bin/chaos` runs it; `docs/internals/testing.md` says how to read what it prints.
//!
//! Each node has a 256 MiB in-memory file system. Three load processes read linearizably at the leader, by
//! lease, and linearizably on any node. In the last two, each client starts its reads at a fixed node, so a
//! deposed leader is still asked while it may trust its lease. A short run may still miss a leader that
//! does not check its lease.
//!
//! `kill-all`, `damage-all`, `split`, `rolling-restart`, `lose-block` and `lose-file` run alone, the last
//! two only when every member has applied all committed entries. A directory is deleted only once its node
//! is certainly removed. With groups there are no compare-and-set or lease reads, which `graph` lacks, and
//! no `damage-all`, which could destroy the last copy in a group of three.

// Real processes need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod cluster;
pub mod disk;
pub mod fault;
pub mod groups;
pub mod inflict;
pub mod load;
mod loss;
pub mod net;
mod operator;
pub mod program;
pub mod run;
pub(crate) mod shell;
pub mod verdict;
pub mod windows;

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The pause before a step is tried again.
const PAUSE: Duration = Duration::from_millis(100);

/// Repeats `step` until it succeeds. Returns its last error once `within` has passed or `given_up` holds.
fn repeat<T>(
    within: Duration,
    given_up: &dyn Fn() -> bool,
    step: impl Fn() -> Result<T, String>,
) -> Result<T, String> {
    let end = Instant::now() + within;
    loop {
        match step() {
            Err(_) if Instant::now() < end && !given_up() => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
}

/// The clock of the histories: monotonic nanoseconds since 1970. It reads the system time once, as
/// `raft-kv bench` does.
pub fn clock_ns() -> u64 {
    static STARTED: OnceLock<(Instant, u64)> = OnceLock::new();
    let (instant, ns) = STARTED.get_or_init(|| {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        (Instant::now(), nanos(since_1970))
    });
    ns + nanos(instant.elapsed())
}

/// A duration in nanoseconds. A `u64` holds centuries of them.
fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
