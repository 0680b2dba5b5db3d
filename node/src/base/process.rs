//! What the system says of this process.

/// The memory of this process that is in RAM. `None` if the system does not say, and in a simulation.
pub(crate) fn resident_bytes() -> Option<u64> {
    if openraft_adapters::system::is_simulated() {
        return None;
    }
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"))?;
    Some(kibibytes.trim().parse::<u64>().ok()? << 10)
}
