//! `Memory`: divides a member's memory limit among its own queues and buffers.
//!
//! The library takes about a third of the limit, and these shares about as much again. The rest is for
//! connections and the allocator. From 4 GiB on, the shares are the same as without a limit.

use super::Settings;

/// The most bytes of clients' writes that a member passes to the library at a time.
pub(super) const WRITING_BYTES_MAX: usize = 16 << 20;
/// What a command adds to the largest message, with some slack.
const COMMAND_OVERHEAD_BYTES: usize = 64 << 10;

/// The most that each part may hold. Every share fits the largest request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Memory {
    /// The limit that the node is given.
    pub(super) limit_bytes: Option<u64>,
    /// Clients' writes in progress. Further writes are refused.
    pub(super) waiting_bytes: usize,
    /// The part of them that the library has. Further writes wait. The library gives pending writes a
    /// sixteenth of the limit, and seven members together must leave some of that for lease renewals.
    pub(super) writing_bytes: usize,
    /// The default limit for one response that is built in memory.
    pub(super) answer_bytes: usize,
    /// Recent events for watchers.
    pub(super) ring_bytes: usize,
    pub(super) watchers: usize,
    /// The runs in the backlogs of all watchers.
    pub(super) runs: usize,
    /// The watched keys of one stream.
    pub(super) watch_key_bytes: usize,
}

impl Memory {
    pub(super) fn divide(limit_bytes: Option<u64>, settings: &Settings) -> Self {
        let limit = limit_bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
        let share = |divisor: usize, min: usize, max: usize| (limit / divisor).max(min).min(max);
        let request = settings.max_message_bytes() + COMMAND_OVERHEAD_BYTES;
        Self {
            limit_bytes,
            waiting_bytes: share(8, 2 * request, 256 << 20),
            writing_bytes: share(128, request, WRITING_BYTES_MAX),
            answer_bytes: share(8, 2 * request, 128 << 20),
            ring_bytes: share(64, 0, settings.ring_bytes),
            watchers: share(4_096, 1_024, 1 << 20),
            runs: share(2_048, 4_096, 1 << 20),
            watch_key_bytes: share(64, request, 16 << 20),
        }
    }
}

#[test]
fn the_shares_follow_the_limit_and_always_fit_the_largest_request() {
    let table = [
        (None, 1, [256, 16, 128, 16, 16]),
        (Some(4_096), 1, [256, 16, 128, 16, 16]),
        (Some(256), 1, [32, 2, 32, 4, 4]),
        (Some(256), 15, [32, 15, 32, 4, 15]),
        (Some(0), 15, [31, 15, 31, 0, 15]),
    ];
    for (limit_mib, request_mib, expected) in table {
        let settings = Settings { max_request_bytes: request_mib << 20, ..Settings::default() };
        let it = Memory::divide(limit_mib.map(|mib: u64| mib << 20), &settings);
        let shares = [it.waiting_bytes, it.writing_bytes, it.answer_bytes, it.ring_bytes, it.watch_key_bytes];
        assert_eq!(shares.map(|bytes| bytes >> 20), expected, "{limit_mib:?}, {request_mib}");
        assert!(it.writing_bytes > settings.max_message_bytes() + super::BYTES_PER_WRITE);
    }
}
