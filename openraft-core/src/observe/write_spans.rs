//! `WriteSpans`: a tracing span for each write on this node, so that a write can be followed across all nodes
//! by its log id. `docs/monitoring.md` shows how.
//!
//! The spans have their own target. While it is disabled, they cost one comparison per batch of entries.

use std::collections::BTreeMap;
use std::fmt::Display;

use openraft_adapters::{EntryRange, RaftTypeConfig};
use tracing::{Level, Span};

/// The spans of the writes that are in this node's log and not applied yet. Empty while no subscriber wants
/// them.
#[derive(Default)]
pub(crate) struct WriteSpans(Option<Box<Spans>>);

#[derive(Default)]
struct Spans {
    /// By index.
    open: BTreeMap<u64, Span>,
    /// The writes before these indexes have already been reported as durable and as committed, respectively.
    durable: u64,
    committed: u64,
}

impl WriteSpans {
    /// Opens a span for each of the entries that node `id` has appended to the log of `group`.
    pub(crate) fn begin<C: RaftTypeConfig>(
        &mut self,
        id: impl Display,
        group: Option<u64>,
        entries: &EntryRange<C>,
    ) {
        if !tracing::enabled!(target: "openraft_core::writes", Level::TRACE) {
            return;
        }
        let spans = self.0.get_or_insert_default();
        for entry in entries.iter() {
            let span = tracing::trace_span!(
                target: "openraft_core::writes", "write", %id, log_id = %entry.log_id, group
            );
            report(&span, "in the log");
            // It may replace an entry of an earlier leader.
            spans.durable = spans.durable.min(entry.log_id.index);
            spans.open.insert(entry.log_id.index, span);
        }
    }

    /// All entries before `end` are durable on this node.
    pub(crate) fn durable(&mut self, end: u64) {
        if let Some(spans) = &mut self.0 {
            report_until(&spans.open, &mut spans.durable, end, "durable");
        }
    }

    /// This node knows that all entries before `end` are committed.
    pub(crate) fn committed(&mut self, end: u64) {
        if let Some(spans) = &mut self.0 {
            report_until(&spans.open, &mut spans.committed, end, "committed");
        }
    }

    /// This node has applied all entries before `end`. This closes their spans.
    pub(crate) fn applied(&mut self, end: u64) {
        if let Some(spans) = &mut self.0 {
            let later = spans.open.split_off(&end);
            let applied = std::mem::replace(&mut spans.open, later);
            for span in applied.values() {
                report(span, "applied");
            }
            if spans.open.is_empty() {
                self.0 = None;
            }
        }
    }
}

fn report_until(open: &BTreeMap<u64, Span>, reported: &mut u64, end: u64, what: &str) {
    if end > *reported {
        open.range(*reported..end).for_each(|(_, span)| report(span, what));
        *reported = end;
    }
}

fn report(span: &Span, what: &str) {
    tracing::trace!(target: "openraft_core::writes", parent: span, "{what}");
}
