//! The series of clients' requests, and of the writes and reads behind them, in all groups.
//!
//! A request counts on the node at which it arrived. A write counts on the leader that proposed it.

use openraft_core::{GroupTotals, TimeCounts};

use super::exposition::Exposition;
use crate::host::counters::label;
use crate::host::replica::Replica;
use crate::records::outcome::RequestOutcome;
use crate::records::recorder::{Kind, Recorder};
use crate::records::stages::Stage;

pub(super) fn show_requests(recorder: &Recorder, out: &mut Exposition) {
    let totals = &recorder.totals;
    let mut counts = Vec::new();
    let mut durations = Vec::new();
    let mut stage_micros = Vec::new();
    let mut slow_counts = Vec::new();
    for kind in Kind::ALL {
        for outcome in RequestOutcome::ALL {
            counts.push((kind_and(kind, "outcome", outcome.name()), totals.count(kind, outcome)));
        }
        for stage in Stage::ALL {
            let micros = totals.time_in(kind, stage).as_micros() as u64;
            stage_micros.push((kind_and(kind, "stage", stage.name()), micros));
        }
        durations.push((label("kind", kind.name()), totals.durations(kind)));
        slow_counts.push((label("kind", kind.name()), totals.slow_count(kind)));
    }
    out.counters("requests", "Client requests that arrived at this node, by outcome", counts);
    let help = "Time from a request's arrival to its response, except for requests that wait on purpose";
    out.histograms("request_duration", help, durations);
    out.time_counters("request_stage", "Time that those requests spent in each stage", stage_micros);
    out.counters("slow_requests", "Requests that took longer than the slow-request threshold", slow_counts);

    let help = "Requests of any kind that were denied for lack of credentials or permission";
    out.counter("denied_requests", help, recorder.audit.denied_count());
    let help = "Denials that the audit log omitted because of its rate limit";
    out.counter("audit_dropped", help, recorder.audit.dropped_count());
}

fn kind_and(kind: Kind, name: &'static str, value: &str) -> [(&'static str, String); 2] {
    [("kind", kind.name().to_owned()), (name, value.to_owned())]
}

pub(super) fn show_writes(node: &Replica, totals: &GroupTotals, out: &mut Exposition) {
    let counters = &node.host.counters;
    let help = "Proposals that this node handled as leader, by outcome";
    out.metric("writes", help, counters.by_outcome.clone());
    let help = "Time from a proposal to its reply, on the leader";
    out.time_metric("write_duration", help, counters.duration.clone());

    let mut times = node.raft.write_times();
    add_times(&mut times.commit, &totals.write_times.commit);
    add_times(&mut times.apply, &totals.write_times.apply);
    let help = "Time from a proposal until the leader knew that it was committed";
    out.histogram("write_commit", help, times.commit);
    let help = "Time from a proposal's commit until the leader applied it";
    out.histogram("write_apply", help, times.apply);
}

/// `other` has the same buckets as `sum`, or none.
fn add_times(sum: &mut TimeCounts, other: &TimeCounts) {
    for ((_, count), (_, other_count)) in sum.counts.iter_mut().zip(&other.counts) {
        *count += other_count;
    }
    sum.sum += other.sum;
}

pub(super) fn show_reads(node: &Replica, out: &mut Exposition) {
    let counters = &node.host.counters;
    let help = "Time taken to confirm a linearizable or lease read";
    out.time_metric("read_confirm", help, counters.read_duration.clone());
    let help = "Linearizable or lease reads that could not be confirmed";
    out.metric("reads_failed", help, counters.failed_reads.clone());
}
