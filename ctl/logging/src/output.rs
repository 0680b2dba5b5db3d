//! How log lines reach standard error, including the last ones before the process ends.

use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::Format;
use crate::queue::{Drops, Importance, Queue};

/// The target of the audit log in `openraft-node`.
pub(crate) const AUDIT_TARGET: &str = "openraft_node::audit";
/// The name of the events that report dropped lines.
const REPORT_NAME: &str = "dropped lines";
/// How long an exit waits for the reader.
const EXIT_PATIENCE: Duration = Duration::from_secs(5);
/// The same for a panic, which the process may survive.
const PANIC_PATIENCE: Duration = Duration::from_millis(500);

static QUEUE: Queue = Queue::new();
/// Whether a thread writes the lines in [`QUEUE`]. Otherwise they bypass it.
static HAS_WRITER: AtomicBool = AtomicBool::new(false);

/// Flushes the queue when its thread ends. The main thread ends with the process, so programs need no call of their own.
struct FlushAtExit;

impl Drop for FlushAtExit {
    fn drop(&mut self) {
        flush();
    }
}

thread_local! {
    static FLUSH_AT_EXIT: FlushAtExit = const { FlushAtExit };
}

/// Starts the thread that writes the log. If the system refuses one, each thread keeps writing its own lines.
pub(crate) fn start_writer() {
    let spawned = thread::Builder::new().name("log-writer".to_owned()).spawn(|| {
        loop {
            QUEUE.write_next(&mut io::stderr(), &report_drops);
        }
    });
    if spawned.is_err() {
        return;
    }
    HAS_WRITER.store(true, Ordering::Release);
    // The first access registers the destructor.
    FLUSH_AT_EXIT.with(|_| ());

    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| report_panic(panic, &previous_hook)));
}

fn report_drops(Drops { lines, audit_records }: Drops) {
    tracing::warn!(name: REPORT_NAME, lines, "dropped log lines because standard error is read too slowly");
    if audit_records > 0 {
        tracing::error!(
            name: REPORT_NAME,
            target: AUDIT_TARGET,
            records = audit_records,
            "dropped audit records, because standard error is read too slowly or cannot be written"
        );
    }
}

/// The usual hook writes to standard error itself. So it must come after the queued lines, and would block on a stalled
/// reader.
fn report_panic(panic: &PanicHookInfo<'_>, usual_hook: &dyn Fn(&PanicHookInfo<'_>)) {
    if QUEUE.flush(PANIC_PATIENCE) {
        usual_hook(panic);
    } else {
        QUEUE.push(format!("{panic}\n").into_bytes(), Importance::Error);
    }
}

/// Waits until everything that was logged has been written, but gives up on a slow reader after five to ten seconds.
///
/// This happens automatically when the thread that started logging ends or calls [`std::process::exit`]. Call it before
/// you end the process in any other way.
pub fn flush() {
    QUEUE.flush(EXIT_PATIENCE);
}

/// Writes `text` to standard error after everything that was logged, whatever the filter says, and then [flushes](flush).
pub fn write_last_words(text: &str) {
    write_line(text.as_bytes().to_vec(), Importance::Error);
    flush();
}

/// How many lines have been dropped so far because standard error was read too slowly.
pub fn dropped_lines() -> u64 {
    QUEUE.dropped_count()
}

fn write_line(line: Vec<u8>, importance: Importance) {
    if HAS_WRITER.load(Ordering::Acquire) {
        QUEUE.push(line, importance);
    } else {
        // If the reader is gone, there is nowhere to say so.
        let _ = io::stderr().write_all(&line);
    }
}

/// Gives the formatter a writer for each event.
pub(crate) struct Output(pub(crate) Format);

impl MakeWriter<'_> for Output {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        EventWriter { format: self.0, importance: Importance::Ordinary }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> EventWriter {
        let importance = match (*event.level(), event.target()) {
            _ if event.name() == REPORT_NAME => Importance::Report,
            (Level::ERROR, _) => Importance::Error,
            (_, AUDIT_TARGET) => Importance::Audit,
            _ => Importance::Ordinary,
        };
        EventWriter { format: self.0, importance }
    }
}

/// This relies on the formatter writing each event in one piece.
pub(crate) struct EventWriter {
    format: Format,
    importance: Importance,
}

impl Write for EventWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = match self.format {
            // A key in an audit record must stay as it is, even if it looks like a member's id.
            Format::Text if self.importance != Importance::Audit => crate::with_names(event),
            Format::Text | Format::Json => event.to_vec(),
        };
        write_line(line, self.importance);
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
