//! What a process holds, and what counts as growth.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fmt, fs, io};

/// How much the memory may rise without a leak, in KiB: the allocator does not give back all that is freed.
const MEMORY_SLACK_KIB: u64 = 256;

/// How much memory a write may keep. A node knows where each entry is in its log, until a snapshot lets it
/// purge them.
const BYTES_PER_WRITE: u64 = 128;

/// How far the counts may rise without a leak: threads and connections come and go.
const COUNT_SLACK: u64 = 4;

/// What a process holds at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// Its own memory, without files that are mapped.
    pub(super) memory_kib: u64,
    pub(super) threads: u64,
    /// The tasks of its runtime, if it reports them.
    pub(super) tasks: Option<u64>,
    /// Its open descriptors, less one for each file in its directory, because a growing log has more
    /// segments.
    pub(super) descriptors: u64,
}

impl Usage {
    /// What Linux knows of the process `pid`, whose directory is `data`.
    pub(super) fn of(pid: u32, data: &Path) -> io::Result<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let number = |name: &str| {
            let found = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
            found.and_then(|text| text.parse::<u64>().ok()).ok_or_else(|| io::Error::other("it has ended"))
        };
        // A descriptor may be closed while they are read.
        let open =
            fs::read_dir(format!("/proc/{pid}/fd"))?.filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
        let open: Vec<_> = open.collect();
        let files: BTreeSet<_> = open.iter().filter(|path| path.starts_with(data) && path.exists()).collect();
        Ok(Self {
            memory_kib: number("RssAnon:")? + number("VmSwap:")?,
            threads: number("Threads:")?,
            tasks: None,
            descriptors: (open.len() - files.len()) as u64,
        })
    }
}

/// What a process held at regular times, each with the number of writes until then.
#[derive(Debug, Default)]
pub(super) struct Trend(Vec<(Usage, u64)>);

/// How one quantity has changed.
#[derive(Debug)]
pub(super) struct Change {
    what: &'static str,
    before: u64,
    after: u64,
    allowed: u64,
}

impl Trend {
    pub(super) fn add(&mut self, usage: Usage, writes: u64) {
        self.0.push((usage, writes));
    }

    /// Compares the middle third of the time with the last. The first third is for caches and pools to fill.
    /// Each third is judged by its median, so that a peak does not count.
    pub(super) fn changes(&self) -> Result<Vec<Change>, String> {
        let third = self.0.len() / 3;
        if third < 3 {
            return Err(format!("{} looks at a node are too few to judge it", self.0.len()));
        }
        let medians = |value: fn(&(Usage, u64)) -> Option<u64>| {
            let median = |samples: &[(Usage, u64)]| {
                let mut values: Vec<u64> = samples.iter().filter_map(value).collect();
                values.sort_unstable();
                values.get(values.len() / 2).copied()
            };
            median(&self.0[third..2 * third]).zip(median(&self.0[2 * third..]))
        };
        let writes = medians(|(_, writes)| Some(*writes)).map_or(0, |(before, after)| after - before);
        let memory_slack = MEMORY_SLACK_KIB + writes * BYTES_PER_WRITE / 1024;
        let quantities = [
            ("KiB of memory", medians(|(usage, _)| Some(usage.memory_kib)), memory_slack),
            ("threads", medians(|(usage, _)| Some(usage.threads)), COUNT_SLACK),
            ("tasks", medians(|(usage, _)| usage.tasks), COUNT_SLACK),
            ("descriptors", medians(|(usage, _)| Some(usage.descriptors)), COUNT_SLACK),
        ];
        let changes = quantities.into_iter().filter_map(|(what, medians, allowed)| {
            medians.map(|(before, after)| Change { what, before, after, allowed })
        });
        Ok(changes.collect())
    }
}

impl Change {
    pub(super) fn is_growth(&self) -> bool {
        self.after > self.before + self.allowed
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, before, after, allowed } = self;
        write!(f, "from {before} to {after} {what}")?;
        if self.is_growth() { write!(f, ": IT GROWS by more than {allowed}") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The quantities that grow over 900 seconds, with this many writes per second.
    fn grown(writes: u64, at: impl Fn(u64) -> Usage) -> Vec<&'static str> {
        let trend = Trend((0..900).map(|second| (at(second), second * writes)).collect());
        trend.changes().unwrap().into_iter().filter(Change::is_growth).map(|change| change.what).collect()
    }

    fn memory(memory_kib: u64) -> Usage {
        Usage { memory_kib, ..Usage::default() }
    }

    #[test]
    fn a_slow_leak_of_each_kind_is_growth() {
        assert_eq!(grown(0, memory), ["KiB of memory"]);
        let counts = |second| {
            let count = second / 30;
            Usage { memory_kib: 0, threads: count, tasks: Some(count), descriptors: count }
        };
        assert_eq!(grown(0, counts), ["threads", "tasks", "descriptors"]);
    }

    #[test]
    fn a_cache_that_fills_at_first_and_a_peak_are_no_growth() {
        assert_eq!(grown(0, |second| memory(second.min(300) * 100)), [""; 0]);
        assert_eq!(grown(0, |second| memory(if second > 850 { 90_000 } else { 10_000 })), [""; 0]);
    }

    #[test]
    fn a_write_may_keep_its_place_in_the_log_but_not_more() {
        assert_eq!(grown(64, |second| memory(second * 4)), [""; 0]);
        assert_eq!(grown(64, |second| memory(second * 16)), ["KiB of memory"]);
    }
}
