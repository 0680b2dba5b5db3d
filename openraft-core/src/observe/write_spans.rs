//! `WriteSpans`: a span for each write on its way through this node, with which one can follow the write over
//! all nodes by its log id. `docs/monitoring.md` shows how.
//!
//! The spans have a target of their own. While nobody wants them, they cost one comparison for each batch of
//! entries.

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
    /// Before these indexes, it was already reported that the writes are durable, and that they are
    /// committed.
    durable: u64,
    committed: u64,
}

impl WriteSpans {
    /// Node `id` has these entries in its log of `group`.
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
            std::mem::replace(&mut spans.open, later).values().for_each(|span| report(span, "applied"));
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
