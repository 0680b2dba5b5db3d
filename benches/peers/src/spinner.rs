//! A busy loop of the lowest priority on every core.
//!
//! With one write under way, a processor core sleeps between the steps, and waking it takes longer than the
//! work. These loops keep the cores awake without taking time from the program.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Ends its loops when it is dropped.
pub(crate) struct Spinners(Vec<Child>);

impl Spinners {
    /// Starts a loop for every core, each of which ends by itself after `at_most`.
    pub(crate) fn start(at_most: Duration) -> Result<Self, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut spinners = Self(Vec::new());
        for _ in 0..cores {
            let mut command = Command::new("nice");
            command.args(["-n", "19"]).arg(&program).arg("spin").arg(at_most.as_millis().to_string());
            let child = command.stdin(Stdio::null()).spawn().map_err(|error| format!("nice: {error}"))?;
            spinners.0.push(child);
        }
        Ok(spinners)
    }
}

impl Drop for Spinners {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // This fails if the loop has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// What such a loop does.
pub(crate) fn spin(at_most: Duration) {
    let began = Instant::now();
    while began.elapsed() < at_most {
        std::hint::spin_loop();
    }
}
