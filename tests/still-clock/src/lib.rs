//! Stops `std::time::Instant` for simulated programs. It is enough to link this package.
//!
//! `h2` forgets a stream that it has reset after a second of real time, and then answers a late frame with
//! another reset. hyper's server has no setting for this. So a run would depend on how fast the machine is.
//! This package replaces the C library's `clock_gettime`, on Linux only.
//!
//! A simulated program must not wait with a time limit for a lock of the system, because that limit never
//! passes.

#![cfg(target_os = "linux")]

use libc::{c_int, clockid_t, timespec};
use rustix::time::{ClockId, clock_gettime as read};

/// What the stopped clock shows. Durations can be subtracted from it.
const SECONDS: libc::time_t = 1 << 20;

#[allow(unsafe_code)] // It has the signature of the function that it replaces.
#[unsafe(no_mangle)]
extern "C" fn clock_gettime(clock: clockid_t, now: &mut timespec) -> c_int {
    let Ok(clock) = ClockId::try_from(clock) else { return -1 };
    (now.tv_sec, now.tv_nsec) = match clock {
        ClockId::Monotonic if openraft_adapters::system::is_simulated() => (SECONDS, 0),
        clock => {
            let real = read(clock);
            (real.tv_sec as _, real.tv_nsec as _)
        }
    };
    0
}
