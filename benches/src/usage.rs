//! Processor time, memory and connections of a process, read from `/proc` (Linux).

use std::net::SocketAddr;
use std::time::Duration;

/// The processor time that this process has used, in user and kernel mode, all threads together. Counted in
/// hundredths of a second.
///
/// # Panics
/// Where there is no `/proc`.
pub fn cpu_time() -> Duration {
    cpu_time_of(std::process::id())
}

/// The same of another process.
///
/// # Panics
/// If there is no such process.
pub fn cpu_time_of(process: u32) -> Duration {
    let stat =
        std::fs::read_to_string(format!("/proc/{process}/stat")).expect("a process that runs, on Linux");
    // The name of the program comes second, in parentheses, and may hold anything.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks: u64 = fields[11..13].iter().map(|ticks| ticks.parse::<u64>().unwrap_or(0)).sum();
    Duration::from_millis(ticks * 10)
}

/// The most memory that this process has had resident, in MB.
///
/// # Panics
/// Where there is no `/proc/self/status`.
pub fn peak_rss_mb() -> u64 {
    memory("VmHWM:") / 1_000_000
}

/// The memory that this process has resident now, in bytes.
///
/// # Panics
/// Where there is no `/proc/self/status`.
pub fn resident_bytes() -> u64 {
    memory("VmRSS:")
}

fn memory(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("the benchmarks run on Linux");
    let line = status.lines().find(|line| line.starts_with(field)).unwrap_or_default();
    let kib: u64 = line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).unwrap_or(0);
    kib * 1024
}

/// How many TCP connections this machine has open to `address`, an IPv4 address.
///
/// # Panics
/// Where there is no `/proc/net/tcp`.
pub fn connections_to(address: SocketAddr) -> usize {
    let SocketAddr::V4(address) = address else { return 0 };
    let table = std::fs::read_to_string("/proc/net/tcp").expect("the benchmarks run on Linux");
    // The kernel writes the four bytes of an address as one number in the machine's own order.
    let remote = format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port());
    const ESTABLISHED: &str = "01";
    let open = |line: &&str| line.split_whitespace().skip(2).take(2).eq([remote.as_str(), ESTABLISHED]);
    table.lines().filter(open).count()
}
