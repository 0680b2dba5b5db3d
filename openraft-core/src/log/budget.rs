//! `Budget`: counts the bytes of entries in memory until they are flushed and applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// How much memory the tail of a group may always take, even if there is none left for all groups.
const MIN_SHARE: u64 = 8 * 1024;

/// The memory for the entries of several groups of one node. Each group also has its own limit. A group that
/// holds nothing may always hold one entry, so a busy group cannot starve the others. Clones share the same
/// budget.
#[derive(Clone, Debug)]
pub struct SharedBudget(Arc<SharedCounts>);

#[derive(Debug)]
struct SharedCounts {
    limit: u64,
    held: AtomicU64,
    /// The weight of the entries in all tails.
    kept: AtomicU64,
    groups: AtomicU64,
}

impl SharedBudget {
    /// A budget of this many bytes. As for
    /// [`Config::memory_budget_bytes`](crate::Config::memory_budget_bytes), half of it is for entries on
    /// their way to followers.
    pub fn new(bytes: u64) -> Self {
        Self(Arc::new(SharedCounts {
            limit: bytes / 2,
            held: AtomicU64::new(0),
            kept: AtomicU64::new(0),
            groups: AtomicU64::new(0),
        }))
    }

    /// How many bytes are in use.
    pub fn held(&self) -> u64 {
        self.0.held.load(Ordering::Relaxed)
    }
}

/// The count of the bytes in use, and its limit. Callers, messages from peers and the core share it.
///
/// It counts writes that wait for the core, entries from peers that wait for the core, and entries in the
/// tail that are not yet both flushed and applied. The limit is half of the configured budget; the other half
/// is for entries on their way to followers. The tail may keep more entries for followers, but drops them
/// when it needs the memory.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: u64,
    held: AtomicU64,
    /// Set if other groups use the same memory.
    shared: Option<SharedBudget>,
}

/// A reservation would exceed the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OverBudget {
    pub(crate) held: u64,
    pub(crate) limit: u64,
}

impl Budget {
    pub(crate) fn new(memory_budget_bytes: u64, shared: Option<SharedBudget>) -> Self {
        if let Some(SharedBudget(common)) = &shared {
            common.groups.fetch_add(1, Ordering::Relaxed);
        }
        Self { limit: memory_budget_bytes / 2, held: AtomicU64::new(0), shared }
    }

    /// How many bytes may be in use.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// How many bytes are in use.
    pub(crate) fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether this group holds anything, and all groups that share its memory together hold more than
    /// `bytes`.
    pub(crate) fn holds_more_than(&self, bytes: u64) -> bool {
        self.held() > 0 && self.shared.as_ref().map_or(self.held(), SharedBudget::held) > bytes
    }

    /// Reserves `bytes` if the limits allow it. If nothing else is in use, any number is allowed. Zero bytes
    /// are always allowed.
    pub(crate) fn try_hold(&self, bytes: u64) -> Result<(), OverBudget> {
        let before = self.held.try_update(Ordering::Relaxed, Ordering::Relaxed, |held| {
            (bytes == 0 || held == 0 || held.saturating_add(bytes) <= self.limit)
                .then(|| held.saturating_add(bytes))
        });
        let before = before.map_err(|held| OverBudget { held, limit: self.limit })?;
        if let Some(SharedBudget(common)) = &self.shared {
            let all = common.held.fetch_add(bytes, Ordering::Relaxed);
            if bytes > 0 && before > 0 && all.saturating_add(bytes) > common.limit {
                self.release(bytes);
                return Err(OverBudget { held: all, limit: common.limit });
            }
        }
        Ok(())
    }

    /// Reserves `bytes` even beyond the limit. Used for the few small entries that the engine makes itself.
    pub(crate) fn hold(&self, bytes: u64) {
        self.held.fetch_add(bytes, Ordering::Relaxed);
        if let Some(SharedBudget(common)) = &self.shared {
            common.held.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Releases `bytes` that were reserved.
    pub(crate) fn release(&self, bytes: u64) {
        let before = self.held.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(before >= bytes, "{bytes} bytes given back of {before} held");
        if let Some(SharedBudget(common)) = &self.shared {
            common.held.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// The weight of the tail has changed from `before` to `after`.
    pub(crate) fn tail_changed(&self, before: u64, after: u64) {
        if before != after
            && let Some(SharedBudget(common)) = &self.shared
        {
            // If the weight has decreased, the addition wraps around, which subtracts the difference.
            common.kept.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// How much the tail may keep for followers. If the tails of all groups together are too large, each gets
    /// only its share.
    pub(crate) fn tail_limit(&self) -> u64 {
        match &self.shared {
            Some(SharedBudget(common)) if common.kept.load(Ordering::Relaxed) > common.limit => {
                let groups = common.groups.load(Ordering::Relaxed).max(1);
                (common.limit / groups).clamp(MIN_SHARE.min(self.limit), self.limit)
            }
            _ => self.limit,
        }
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        if let Some(SharedBudget(common)) = &self.shared {
            common.groups.fetch_sub(1, Ordering::Relaxed);
            // Release whatever was still reserved when the core stopped.
            common.held.fetch_sub(self.held(), Ordering::Relaxed);
        }
    }
}

/// Bytes reserved in the memory budget; see [`Raft::reserve`](crate::Raft::reserve). Dropping the reservation
/// gives them back.
#[derive(Debug)]
#[must_use = "dropping it gives the bytes back"]
pub struct Reservation {
    pub(crate) budget: Arc<Budget>,
    pub(crate) bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_entry_of_any_size_is_admitted_when_nothing_is_held_and_then_the_limit_counts() {
        let budget = Budget::new(200, None);
        assert_eq!(budget.try_hold(1_000), Ok(()));
        assert_eq!(budget.try_hold(1), Err(OverBudget { held: 1_000, limit: 100 }));
        assert_eq!(budget.try_hold(0), Ok(()), "a message without entries needs no room");
        budget.release(1_000);
        assert_eq!(budget.try_hold(60), Ok(()));
        assert_eq!(budget.try_hold(40), Ok(()));
        assert_eq!(budget.try_hold(1), Err(OverBudget { held: 100, limit: 100 }));
    }

    #[test]
    fn groups_share_a_budget_and_each_may_always_hold_one_entry() {
        let shared = SharedBudget::new(200);
        let group = || Budget::new(200, Some(shared.clone()));
        let (one, two) = (group(), group());
        assert_eq!(one.try_hold(90), Ok(()));
        assert_eq!(two.try_hold(40), Ok(()));
        assert_eq!(two.try_hold(1), Err(OverBudget { held: 130, limit: 100 }));
        assert_eq!((one.held(), two.held(), shared.held()), (90, 40, 130));
        one.release(80);
        assert_eq!(two.try_hold(40), Ok(()));
        drop(two);
        assert_eq!(shared.held(), 10, "what a group held when it ended is free again");
    }

    #[test]
    fn tails_get_their_share_only_if_all_together_are_too_large() {
        let shared = SharedBudget::new(2 * 1_000_000);
        let groups: Vec<Budget> = (0..10).map(|_| Budget::new(2 * 1_000_000, Some(shared.clone()))).collect();
        groups[0].tail_changed(0, 900_000);
        assert_eq!(groups[1].tail_limit(), 1_000_000);
        groups[1].tail_changed(0, 900_000);
        assert_eq!(groups[1].tail_limit(), 100_000);
        groups[0].tail_changed(900_000, 0);
        assert_eq!(groups[1].tail_limit(), 1_000_000);
    }
}
