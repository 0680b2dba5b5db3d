//! The limits that the operating system puts on this process. A simulated program has none.

use std::path::Path;
use std::sync::LazyLock;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use super::is_simulated;

/// cgroup v1 shows "no limit" as a number near 2^63.
const UNLIMITED_FROM: u64 = 1 << 62;

/// Settings that follow the processor cores are tuned for this many, and grow until [`MAX_CORES`].
const USUAL_CORES: usize = 8;
const MAX_CORES: usize = 64;

/// How many processor cores this process may use, considering its cgroup. A simulated program has two.
#[doc(hidden)]
pub fn cores() -> usize {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    if is_simulated() { 2 } else { *CORES }
}

/// Raises a limit on concurrent work in proportion to the cores beyond eight.
#[doc(hidden)]
pub fn scaled_to_cores(count: usize) -> usize {
    scale_to(count, cores())
}

fn scale_to(count: usize, cores: usize) -> usize {
    count * cores.clamp(USUAL_CORES, MAX_CORES) / USUAL_CORES
}

/// The soft limit on open files.
pub fn open_file_limit() -> Option<u64> {
    if is_simulated() { None } else { getrlimit(Resource::Nofile).current }
}

/// How many files and sockets are open, or `None` if the system does not report it.
#[allow(clippy::disallowed_methods)] // These are not files of a node.
pub fn open_files() -> Option<u64> {
    const DIR: &str = "/proc/self/fd";
    if is_simulated() {
        return None;
    }
    // Since Linux 6.2, the directory's size is the count.
    if let count @ 1.. = std::fs::metadata(DIR).ok()?.len() {
        return Some(count);
    }
    match std::fs::read_dir(DIR) {
        Ok(entries) => Some(entries.count() as u64),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => open_file_limit(),
        Err(_) => None,
    }
}

/// The lowest memory limit of this process's cgroup and its ancestors, in bytes. Both v1 and v2 are read.
#[allow(clippy::disallowed_methods)] // These are not files of a node.
pub fn memory_limit() -> Option<u64> {
    if is_simulated() {
        return None;
    }
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    lowest_limit(&cgroups, |path| std::fs::read_to_string(path).ok())
}

/// Each line of `cgroups` is `ID:CONTROLLERS:PATH`. In a container the path may not exist, and the limit is
/// at the root.
fn lowest_limit(cgroups: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    cgroups.lines().filter_map(|line| lowest_limit_in_hierarchy(line, &read)).min()
}

/// The lowest limit of the cgroup in this line and its ancestors.
fn lowest_limit_in_hierarchy(line: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (root, files): (_, &[&str]) = match controllers {
        "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        _ => return None,
    };
    let dirs = Path::new(path.trim_start_matches('/')).ancestors().map(|dir| Path::new(root).join(dir));
    let texts =
        dirs.flat_map(|dir| files.iter().map(move |file| dir.join(file))).filter_map(|file| read(&file));
    texts.filter_map(|text| text.trim().parse().ok()).filter(|bytes| *bytes < UNLIMITED_FROM).min()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn limit_of(cgroups: &str, files: &[(&str, &str)]) -> Option<u64> {
        lowest_limit(cgroups, |path| {
            let found = files.iter().find(|(name, _)| Path::new("/sys/fs/cgroup").join(name) == path);
            found.map(|(_, text)| format!("{text}\n"))
        })
    }

    #[test]
    fn concurrency_grows_with_the_cores_and_never_shrinks() {
        assert_eq!([1, 8, 12, 64, 256].map(|cores| scale_to(16, cores)), [16, 16, 24, 128, 128]);
    }

    #[test]
    fn the_lowest_limit_on_the_way_to_the_root_counts() {
        let nested = [("a/b/memory.max", "max"), ("a/memory.max", "700"), ("a/b/memory.high", "900")];
        assert_eq!(limit_of("0::/a/b\n", &nested), Some(700));
        assert_eq!(limit_of("0::/\n", &[("memory.max", "max")]), None);
        let v1 = "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n0::/\n";
        assert_eq!(limit_of(v1, &[("memory/memory.limit_in_bytes", "800")]), Some(800));
        assert_eq!(limit_of(v1, &[("memory/memory.limit_in_bytes", "9223372036854771712")]), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

        #[test]
        fn no_other_line_hides_a_limit(other in "[0-9:/a-z,. \n]{0,60}", bytes in 0..UNLIMITED_FROM) {
            let limit = limit_of(&format!("{other}\n0::/a\n"), &[("a/memory.max", &bytes.to_string())]);
            prop_assert_eq!(limit, Some(bytes));
        }
    }
}
