//! `PendingCalls`: the calls that wait for the engine's answer. Each is found by the token that the engine
//! got.

/// A table that reuses its slots, because every message from a peer is a call. A token consists of the slot
/// number and the low half of the call's serial number, so a late answer to a removed call cannot match
/// another call.
pub(super) struct PendingCalls<T> {
    /// Each call with its token.
    slots: Vec<Option<(u64, T)>>,
    free: Vec<u32>,
}

/// A token for requests whose answer is not needed.
pub(super) const NO_CALLER: u64 = u64::MAX;

impl<T> Default for PendingCalls<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> PendingCalls<T> {
    /// Whether no call waits.
    pub(super) fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    /// Adds a call and returns its token. No earlier call of this core had the same `serial`.
    pub(super) fn add(&mut self, serial: u64, caller: T) -> u64 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("fewer than 2^32 calls wait at a time")
        });
        let token = serial << 32 | u64::from(slot);
        self.slots[slot as usize] = Some((token, caller));
        token
    }

    /// Removes and returns the call with this token, if it still waits.
    pub(super) fn take(&mut self, token: u64) -> Option<T> {
        let slot = token as u32;
        let (_, caller) = self.slots.get_mut(slot as usize)?.take_if(|(stored, _)| *stored == token)?;
        self.free.push(slot);
        Some(caller)
    }

    /// All calls that wait, with their tokens.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.slots.iter().flatten().map(|(token, caller)| (*token, caller))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_is_found_once_and_never_by_the_token_of_another() {
        let mut callers = PendingCalls::default();
        let (a, b) = (callers.add(1, "a"), callers.add(2, "b"));
        assert_eq!(callers.take(a), Some("a"));
        assert_eq!(callers.take(a), None);
        let c = callers.add(3, "c");
        assert_eq!(
            (callers.take(a), callers.take(NO_CALLER)),
            (None, None),
            "the slot now belongs to another call"
        );
        assert_eq!(callers.iter().collect::<Vec<_>>(), [(c, &"c"), (b, &"b")]);
        assert!(!callers.is_empty());
        assert_eq!((callers.take(b), callers.take(c)), (Some("b"), Some("c")));
        assert_eq!(callers.iter().count(), 0);
        assert!(callers.is_empty());
        let mut next = PendingCalls::default();
        next.add(4, "d");
        assert_eq!([a, b, c].map(|earlier| next.take(earlier)), [None; 3], "those belong to earlier calls");
    }
}
