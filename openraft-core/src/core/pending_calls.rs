//! `PendingCalls`: the calls that wait for the engine's answer. Each is found by the token that the engine got.

/// A table whose places are used again, because every message from a peer is a call. A token contains the number of the
/// place, and how often the place was used before. So an answer that comes after its call was removed finds no other
/// call.
pub(super) struct PendingCalls<T> {
    places: Vec<CallSlot<T>>,
    free: Vec<u32>,
    /// The first generation of new slots, so that old tokens never match.
    earlier: u32,
}

struct CallSlot<T> {
    uses: u32,
    caller: Option<T>,
}

/// A token for requests whose answer is not needed.
pub(super) const NOBODY: u64 = u64::MAX;

impl<T> Default for PendingCalls<T> {
    fn default() -> Self {
        Self::after(0)
    }
}

impl<T> PendingCalls<T> {
    /// An empty table. `earlier` is the [`uses`](Self::uses) of the one before.
    pub(super) fn after(earlier: u32) -> Self {
        Self { places: Vec::new(), free: Vec::new(), earlier }
    }

    /// How often a place was used, at most.
    pub(super) fn uses(&self) -> u32 {
        self.places.iter().map(|place| place.uses).fold(self.earlier, u32::max)
    }

    /// Whether no call waits.
    pub(super) fn is_empty(&self) -> bool {
        self.free.len() == self.places.len()
    }

    /// Adds a call and returns its token.
    pub(super) fn add(&mut self, caller: T) -> u64 {
        let at = self.free.pop().unwrap_or_else(|| {
            self.places.push(CallSlot { uses: self.earlier, caller: None });
            u32::try_from(self.places.len() - 1).expect("fewer than 2^32 calls wait at a time")
        });
        let place = &mut self.places[at as usize];
        place.caller = Some(caller);
        u64::from(place.uses) << 32 | u64::from(at)
    }

    /// Removes and returns the call with this token, if it still waits.
    pub(super) fn take(&mut self, token: u64) -> Option<T> {
        let (uses, at) = ((token >> 32) as u32, token as u32);
        let place = self.places.get_mut(at as usize).filter(|place| place.uses == uses)?;
        let caller = place.caller.take()?;
        place.uses = uses.wrapping_add(1);
        self.free.push(at);
        Some(caller)
    }

    /// All calls that wait, with their tokens.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.places.iter().zip(0u64..).filter_map(|(place, at)| {
            let token = u64::from(place.uses) << 32 | at;
            place.caller.as_ref().map(|caller| (token, caller))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_is_found_once_and_never_by_the_token_of_another() {
        let mut callers = PendingCalls::default();
        let (a, b) = (callers.add("a"), callers.add("b"));
        assert_eq!(callers.take(a), Some("a"));
        assert_eq!(callers.take(a), None);
        let c = callers.add("c");
        assert_eq!(
            (callers.take(a), callers.take(NOBODY)),
            (None, None),
            "the place now belongs to another call"
        );
        assert_eq!(callers.iter().collect::<Vec<_>>(), [(c, &"c"), (b, &"b")]);
        assert!(!callers.is_empty());
        assert_eq!((callers.take(b), callers.take(c)), (Some("b"), Some("c")));
        assert_eq!(callers.iter().count(), 0);
        assert!(callers.is_empty());
        let mut next = PendingCalls::after(callers.uses());
        next.add("d");
        assert_eq!([a, b, c].map(|earlier| next.take(earlier)), [None; 3], "those belong to earlier calls");
    }
}
