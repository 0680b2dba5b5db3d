//! `Backlog`: the writes and syncs that a load hands to a second thread, so that it can build the next pages
//! in the meantime.
//!
//! They reach the device in their original order, so a crash leaves the file in a state that an earlier crash
//! could also have produced.

use std::collections::VecDeque;
use std::sync::Arc;

use openraft_adapters::system::scaled;
use openraft_adapters::system::thread::Condvar;
use parking_lot::Mutex;

/// A little more than the pages of one full layer.
const MAX_BYTES: u64 = 8 << 20;

pub(super) enum Call {
    /// A file offset, and either whole pages or the header.
    Write(u64, Vec<u8>),
    Sync,
}

#[derive(Default)]
pub(super) struct Backlog {
    state: Mutex<State>,
    shrunk: Condvar,
}

#[derive(Default)]
struct State {
    /// The first call may be in progress.
    calls: VecDeque<Arc<Call>>,
    bytes: u64,
    is_served: bool,
}

impl Call {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Write(_, bytes) => bytes,
            Self::Sync => &[],
        }
    }
}

impl Backlog {
    /// Waits while the backlog is full. Returns `true` if the caller must arrange for [`serve`](Self::serve)
    /// to run.
    #[must_use]
    pub(super) fn push(&self, call: Call) -> bool {
        let mut state = self.state.lock();
        while state.bytes >= scaled(MAX_BYTES) {
            self.shrunk.wait(&mut state);
        }
        state.bytes += call.bytes().len() as u64;
        state.calls.push_back(call.into());
        !std::mem::replace(&mut state.is_served, true)
    }

    /// Executes the queued calls until none is left.
    pub(super) fn serve(&self, execute: impl Fn(&Call)) {
        let mut state = self.state.lock();
        while let Some(call) = state.calls.front().cloned() {
            drop(state);
            execute(&call);
            state = self.state.lock();
            state.calls.pop_front();
            state.bytes -= call.bytes().len() as u64;
            self.shrunk.notify_all();
        }
        state.is_served = false;
    }

    pub(super) fn wait_until_empty(&self) {
        let mut state = self.state.lock();
        while !state.calls.is_empty() {
            self.shrunk.wait(&mut state);
        }
    }

    /// Fills `page` from the last write that covers it, if there is one.
    pub(super) fn read(&self, offset: u64, page: &mut [u8]) -> bool {
        let state = self.state.lock();
        let found = state.calls.iter().rev().find_map(|call| match &**call {
            Call::Write(start, bytes) => bytes.get(offset.checked_sub(*start)? as usize..)?.get(..page.len()),
            Call::Sync => None,
        });
        let Some(bytes) = found else { return false };
        page.copy_from_slice(bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn calls_keep_their_order_and_reads_see_the_last_write_until_it_is_made() {
        let (backlog, made) = (Backlog::default(), RefCell::new(Vec::new()));
        let calls = [Call::Write(4, "abcd".into()), Call::Sync, Call::Write(6, "XY".into())];
        assert_eq!(calls.map(|call| backlog.push(call)), [true, false, false]);
        let read = |offset| {
            let mut page = [b'-'; 2];
            backlog.read(offset, &mut page);
            page
        };
        assert_eq!([2, 4, 6, 8].map(read), [*b"--", *b"ab", *b"XY", *b"--"]);
        backlog.serve(|call| made.borrow_mut().push((call.bytes().len(), read(4), read(6))));
        assert_eq!(made.take(), [(4, *b"ab", *b"XY"), (0, *b"--", *b"XY"), (2, *b"--", *b"XY")]);
        assert_eq!((read(6), backlog.push(Call::Sync)), (*b"--", true));
    }
}
