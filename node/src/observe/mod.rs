//! What a node tells operators about itself: status, readiness, metrics and its last minutes.

pub(crate) mod counters;
mod failing_snapshots;
pub(crate) mod group_info;
pub(crate) mod history;
pub(crate) mod metrics;
mod readiness;
mod reasons;
pub(crate) mod role;
pub(crate) mod status;
pub(crate) mod verdicts;

/// The memory of this process that is in RAM. `None` if the system does not say, and in a simulation.
fn resident_bytes() -> Option<u64> {
    if openraft_adapters::system::is_simulated() {
        return None;
    }
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"))?;
    Some(kibibytes.trim().parse::<u64>().ok()? << 10)
}
