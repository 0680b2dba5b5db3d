//! The process's limit on open files, and therefore on connections.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The file descriptors reserved for the store, and for everything else that is not a connection.
const OTHER_FILES: u64 = 64;

/// With more connections, their buffers would take the memory that entries need.
const MAX_CONNECTIONS: u64 = 16_384;

/// macOS reports an unlimited hard limit, but may refuse a soft limit above this.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the soft limit on open files, which is often 1,024, to the hard limit. Returns how many connections
/// the process can then afford.
pub fn make_room_for_connections() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    for wanted in soft_limits_to_try(current, maximum) {
        if setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum }).is_ok() {
            return connections(wanted);
        }
    }
    connections(current)
}

/// The soft limits above `current` that are worth requesting, highest first. `None` means unlimited.
fn soft_limits_to_try(current: Option<u64>, maximum: Option<u64>) -> Vec<Option<u64>> {
    let mut limits = vec![maximum];
    let is_raised_by_fallback = current.is_some_and(|current| current < MACOS_OPEN_MAX);
    if is_raised_by_fallback && maximum.is_none_or(|maximum| maximum > MACOS_OPEN_MAX) {
        limits.push(Some(MACOS_OPEN_MAX));
    }
    limits
}

/// Returns the connection limit for this limit on open `files`. `None` means unlimited.
fn connections(files: Option<u64>) -> usize {
    let connections = files.map_or(MAX_CONNECTIONS, |files| {
        files.saturating_sub(OTHER_FILES).clamp(OTHER_FILES, MAX_CONNECTIONS)
    });
    usize::try_from(connections).expect("it is a small number")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_room_for_other_files_and_have_a_limit_of_their_own() {
        let table = [(Some(1_024), 960), (Some(20_000), 16_384), (None, 16_384), (Some(20), 64)];
        for (files, expected) in table {
            assert_eq!(connections(files), expected, "{files:?}");
        }
    }

    #[test]
    fn a_refused_hard_limit_is_followed_by_the_most_that_macos_accepts() {
        assert_eq!(soft_limits_to_try(Some(256), None), [None, Some(10_240)]);
        assert_eq!(soft_limits_to_try(Some(256), Some(4_096)), [Some(4_096)]);
        assert_eq!(soft_limits_to_try(Some(20_000), None), [None]);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_limit_is_raised_as_far_as_it_may_be() {
        make_room_for_connections();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
    }
}
