//! What the operating system reports about this process.

/// The resident set size of this process. `None` if the system does not report it, and in a simulation.
pub(crate) fn resident_bytes() -> Option<u64> {
    if openraft_adapters::system::is_simulated() {
        return None;
    }
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"))?;
    Some(kibibytes.trim().parse::<u64>().ok()? << 10)
}
