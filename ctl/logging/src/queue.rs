//! A bounded queue between the threads that log and the one that writes, so that a stalled reader blocks nobody.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How many bytes may wait. That is several thousand lines.
const MAX_BYTES: usize = 1 << 20;
/// Errors may exceed that by this much, so that a flood of other lines cannot hide why a process ends.
const RESERVED_FOR_ERRORS_BYTES: usize = 256 << 10;

/// Audit records have their own space, so that they and the other lines cannot displace each other.
const MAX_AUDIT_BYTES: usize = 4 << 20;
const MAX_UNREPORTED_AUDIT_RECORDS: u64 = 1_000;

/// Decides which lines are dropped first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Importance {
    Ordinary,
    Audit,
    Error,
    /// It says how many lines were dropped, so it always has space.
    Report,
}

/// How many lines were dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Drops {
    pub(crate) lines: u64,
    /// How many of them were audit records.
    pub(crate) audit_records: u64,
}

pub(crate) struct Queue {
    state: Mutex<State>,
    line_queued: Condvar,
    line_written: Condvar,
}

struct State {
    lines: VecDeque<(Vec<u8>, Importance)>,
    /// The size of `lines`, plus that of the line that is being written.
    bytes: usize,
    queued_count: u64,
    written_count: u64,
    dropped_count: u64,
    /// The value of `dropped_count` when drops were last reported.
    reported_count: u64,
    /// The audit records among the lines that were dropped since then.
    unreported_audit_count: u64,
    /// How many lines of a report are queued. The next report waits for them.
    report_line_count: usize,
    /// What the last report says, in case it cannot be written.
    last_report: Option<Drops>,
    /// The part of `bytes` that audit records take.
    audit_bytes: usize,
    /// The longest wait that has timed out since a line was last written.
    waited_in_vain: Option<Duration>,
}

impl State {
    fn count_drop(&mut self, importance: Importance) {
        if importance != Importance::Report {
            self.dropped_count += 1;
            self.unreported_audit_count += u64::from(importance == Importance::Audit);
        } else if let Some(unwritten) = self.last_report.take() {
            self.reported_count -= unwritten.lines;
            self.unreported_audit_count += unwritten.audit_records;
        }
    }
}

impl Queue {
    pub(crate) const fn new() -> Self {
        let state = State {
            lines: VecDeque::new(),
            bytes: 0,
            queued_count: 0,
            written_count: 0,
            dropped_count: 0,
            reported_count: 0,
            unreported_audit_count: 0,
            report_line_count: 0,
            last_report: None,
            audit_bytes: 0,
            waited_in_vain: None,
        };
        Self { state: Mutex::new(state), line_queued: Condvar::new(), line_written: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues `line`, or counts it as dropped if the queue is full. This never waits for the writer.
    pub(crate) fn push(&self, line: Vec<u8>, importance: Importance) {
        let mut state = self.lock();
        let other_bytes = state.bytes - state.audit_bytes;
        let (held_bytes, max_bytes) = match importance {
            Importance::Ordinary => (other_bytes, MAX_BYTES),
            Importance::Error => (other_bytes, MAX_BYTES + RESERVED_FOR_ERRORS_BYTES),
            Importance::Audit => (state.audit_bytes, MAX_AUDIT_BYTES),
            Importance::Report => (other_bytes, usize::MAX),
        };
        // An empty queue takes a line of any length, which could otherwise never be logged.
        if held_bytes > 0 && held_bytes + line.len() > max_bytes {
            return state.count_drop(importance);
        }
        match importance {
            Importance::Audit => state.audit_bytes += line.len(),
            Importance::Report => state.report_line_count += 1,
            Importance::Ordinary | Importance::Error => {}
        }
        state.bytes += line.len();
        state.queued_count += 1;
        state.lines.push_back((line, importance));
        drop(state);
        self.line_queued.notify_one();
    }

    pub(crate) fn dropped_count(&self) -> u64 {
        self.lock().dropped_count
    }

    /// Waits for a line and writes it to `out`. Once there is space for a report of dropped lines, this calls
    /// `report` with their number.
    pub(crate) fn write_next(&self, out: &mut dyn Write, report: &dyn Fn(Drops)) {
        let (line, importance) = self.next_line();
        let is_written = out.write_all(&line).is_ok();

        // The report is queued before this line counts as written, so that a flush waits for it too.
        if let Some(drops) = self.release(line.len(), importance, is_written) {
            report(drops);
        }
        let mut state = self.lock();
        state.written_count += 1;
        state.waited_in_vain = None;
        drop(state);
        self.line_written.notify_all();
    }

    fn next_line(&self) -> (Vec<u8>, Importance) {
        let mut state = self.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                return line;
            }
            state = self.line_queued.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Frees the space of a line. Returns the drops that should be reported now.
    fn release(&self, bytes: usize, importance: Importance, is_written: bool) -> Option<Drops> {
        let mut state = self.lock();
        state.bytes -= bytes;
        match importance {
            Importance::Audit => state.audit_bytes -= bytes,
            Importance::Report => state.report_line_count -= 1,
            Importance::Ordinary | Importance::Error => {}
        }
        if !is_written {
            // The file's disk may be full. A report would fail too, so it waits until a line succeeds.
            state.count_drop(importance);
            return None;
        }
        // Waiting for half of the space keeps a reader that is always too slow from getting mostly reports.
        let is_half_empty =
            state.bytes - state.audit_bytes <= MAX_BYTES / 2 && state.audit_bytes <= MAX_AUDIT_BYTES / 2;
        let lines = state.dropped_count - state.reported_count;
        // A reader that is always too slow must still learn about the audit records that it misses.
        let is_overdue = state.unreported_audit_count >= MAX_UNREPORTED_AUDIT_RECORDS;
        if lines == 0 || state.report_line_count > 0 || !(is_half_empty || is_overdue) {
            return None;
        }
        state.reported_count = state.dropped_count;
        let audit_records = std::mem::take(&mut state.unreported_audit_count);
        state.last_report = Some(Drops { lines, audit_records });
        state.last_report
    }

    /// Waits until the lines that are queued now have been written, and any report of drops among them. Returns
    /// `false` if either takes longer than `patience`. A reader that has already been waited for that long, and has taken
    /// nothing since, is not waited for again.
    pub(crate) fn flush(&self, patience: Duration) -> bool {
        let has_unreported_drops = {
            let state = self.lock();
            state.dropped_count > state.reported_count
        };
        if has_unreported_drops && !self.wait_for_queued_lines(patience) {
            return false;
        }
        self.wait_for_queued_lines(patience)
    }

    fn wait_for_queued_lines(&self, patience: Duration) -> bool {
        let state = self.lock();
        let target_count = state.queued_count;
        if state.waited_in_vain >= Some(patience) {
            return false;
        }
        let waited =
            self.line_written.wait_timeout_while(state, patience, |state| state.written_count < target_count);
        let (mut state, outcome) = waited.unwrap_or_else(PoisonError::into_inner);
        if outcome.timed_out() {
            state.waited_in_vain = state.waited_in_vain.max(Some(patience));
        }
        !outcome.timed_out()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE_BYTES: usize = 1 << 10;
    const FITTING_LINES: usize = MAX_BYTES / LINE_BYTES;
    const FOREVER: Duration = Duration::from_secs(3_600);

    fn overfilled(extra_lines: usize) -> Queue {
        let queue = Queue::new();
        for _ in 0..FITTING_LINES + extra_lines {
            queue.push(vec![b'.'; LINE_BYTES], Importance::Ordinary);
        }
        queue
    }

    /// Writes `count` lines, and returns what was written without the filler.
    /// Fails if fewer lines are queued, where the log's thread would wait for more.
    fn write_lines(queue: &Queue, count: usize) -> String {
        let mut out = Vec::new();
        let report = |drops: Drops| {
            let of_audit = if drops.audit_records > 0 {
                format!(", {} of audit", drops.audit_records)
            } else {
                String::new()
            };
            queue.push(format!("dropped {}{of_audit};", drops.lines).into_bytes(), Importance::Report);
        };
        for _ in 0..count {
            assert!(!queue.lock().lines.is_empty(), "no line follows {:?}", String::from_utf8_lossy(&out));
            queue.write_next(&mut out, &report);
        }
        String::from_utf8(out).unwrap().replace('.', "")
    }

    #[test]
    fn a_full_queue_drops_ordinary_lines_but_keeps_errors_and_reports_the_drops_once() {
        let queue = overfilled(7);
        queue.push(b"fatal;".to_vec(), Importance::Error);
        assert_eq!(queue.dropped_count(), 7);
        assert_eq!(write_lines(&queue, FITTING_LINES + 2), "fatal;dropped 7;");
        assert!(queue.flush(Duration::ZERO), "nothing else is queued");
    }

    #[test]
    fn audit_records_have_their_own_space_and_their_drops_are_counted_separately() {
        let queue = overfilled(2);
        let fitting_records = MAX_AUDIT_BYTES / LINE_BYTES;
        for _ in 0..fitting_records + 3 {
            queue.push(vec![b'.'; LINE_BYTES], Importance::Audit);
        }
        queue.push(b"fatal;".to_vec(), Importance::Error);
        assert_eq!(write_lines(&queue, FITTING_LINES + fitting_records + 2), "fatal;dropped 5, 3 of audit;");
    }

    fn fail_to_write(queue: &Queue) {
        assert!(!queue.lock().lines.is_empty(), "no line is queued");
        queue.write_next(&mut [].as_mut_slice(), &|_| panic!("a report would fail too"));
    }

    #[test]
    fn lines_that_cannot_be_written_are_reported_once_writing_works_again() {
        let queue = Queue::new();
        queue.push(b"lost;".to_vec(), Importance::Audit);
        fail_to_write(&queue);
        queue.push(b"first;".to_vec(), Importance::Ordinary);
        assert_eq!(write_lines(&queue, 1), "first;");
        // That is the report.
        fail_to_write(&queue);
        queue.push(b"second;".to_vec(), Importance::Ordinary);
        assert_eq!(write_lines(&queue, 2), "second;dropped 1, 1 of audit;");
    }

    #[test]
    fn a_line_that_is_larger_than_the_queue_is_written_if_nothing_waits() {
        let queue = Queue::new();
        queue.push(vec![b'x'; 2 * MAX_BYTES], Importance::Ordinary);
        assert_eq!(write_lines(&queue, 1).len(), 2 * MAX_BYTES);
    }

    #[test]
    fn a_flush_waits_for_the_queued_lines_and_the_report() {
        let queue = overfilled(1);
        std::thread::scope(|scope| {
            scope.spawn(|| write_lines(&queue, FITTING_LINES + 1));
            assert!(queue.flush(FOREVER));
        });
    }

    #[test]
    fn a_stalled_reader_is_not_waited_for_twice() {
        let queue = Queue::new();
        queue.push(b"last;".to_vec(), Importance::Error);
        queue.lock().waited_in_vain = Some(FOREVER);
        assert!(!queue.flush(FOREVER));
        assert_eq!(write_lines(&queue, 1), "last;");
        assert!(queue.flush(FOREVER));
    }

    #[test]
    fn a_short_wait_that_failed_does_not_cancel_a_longer_one() {
        let queue = Queue::new();
        queue.push(b"last;".to_vec(), Importance::Error);
        assert!(!queue.flush(Duration::ZERO));
        let longer = Duration::from_millis(1);
        assert!(!queue.flush(longer));
        assert_eq!(queue.lock().waited_in_vain, Some(longer));
    }
}
