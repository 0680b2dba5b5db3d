//! `Slot`: passes one value at a time from a writer to a reader. A second value is merged into one that was
//! not taken yet.

use std::fmt;
use std::future::poll_fn;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// A value into which a newer one can be merged, so that neither is lost.
pub trait Join {
    /// Merges a value that was written later.
    fn join(&mut self, newer: Self);
}

/// Holds at most one value. Writers never wait, and a slow reader costs no memory: a new value is merged into
/// the one that was not taken yet.
///
/// Any number of tasks may write. One task may wait in [`recv`](Slot::recv).
pub struct Slot<T>(Mutex<SlotState<T>>);

struct SlotState<T> {
    value: Option<T>,
    /// The task that waits for a value.
    reader: Option<Waker>,
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(Mutex::new(SlotState { value: None, reader: None }))
    }
}

impl<T: Join> Slot<T> {
    /// An empty slot.
    pub fn new() -> Self {
        Self::default()
    }

    /// Writes `value`, or merges it into the value that was not taken yet. Returns whether the slot was empty. If
    /// it was, the caller must wake any reader that is not waiting in [`recv`](Slot::recv).
    pub fn put(&self, value: T) -> bool {
        let mut state = self.0.lock();
        if let Some(older) = state.value.as_mut() {
            older.join(value);
            return false;
        }
        state.value = Some(value);
        let reader = state.reader.take();
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
        true
    }

    /// Takes the value, if there is one. Does not wait.
    pub fn take(&self) -> Option<T> {
        self.0.lock().value.take()
    }

    /// Takes the value. If there is none, the task of `context` is woken when one is written.
    pub fn poll_recv(&self, context: &Context<'_>) -> Poll<T> {
        let mut state = self.0.lock();
        match state.value.take() {
            Some(value) => Poll::Ready(value),
            None => {
                if state.reader.as_ref().is_none_or(|reader| !reader.will_wake(context.waker())) {
                    state.reader = Some(context.waker().clone());
                }
                Poll::Pending
            }
        }
    }

    /// Waits for a value, and takes it.
    ///
    /// # Cancellation
    /// If the future is dropped, the value stays in the slot.
    pub async fn recv(&self) -> T {
        poll_fn(|context| self.poll_recv(context)).await
    }
}

// Only assignments happen under the lock. So after a panic the slot is still valid.
impl<T> UnwindSafe for Slot<T> {}
impl<T> RefUnwindSafe for Slot<T> {}

impl<T> fmt::Debug for Slot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Slot")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    impl Join for Vec<u32> {
        fn join(&mut self, newer: Self) {
            self.extend(newer);
        }
    }

    #[test]
    fn a_value_that_was_not_taken_is_joined_and_only_the_first_finds_the_slot_empty() {
        let slot = Slot::new();
        assert!(slot.put(vec![1]));
        assert!(!slot.put(vec![2]));
        assert_eq!(slot.take(), Some(vec![1, 2]));
        assert_eq!(slot.take(), None);
        assert!(slot.put(vec![3]));
    }

    #[test]
    fn a_reader_that_gives_up_waiting_loses_nothing() {
        let slot = Slot::new();
        assert_eq!(slot.recv().now_or_never(), None);
        slot.put(vec![1]);
        slot.put(vec![2]);
        assert_eq!(slot.recv().now_or_never(), Some(vec![1, 2]));
        assert_eq!(slot.recv().now_or_never(), None);
    }
}
