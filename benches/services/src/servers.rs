//! Server processes, and their processor time.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::wire::Failure;

/// The unit of `/proc/PID/stat`.
const MICROS_PER_TICK: u64 = 10_000;
const CLIENTS: usize = 64;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Servers count as idle once they use at most a tenth of a core for this long.
const IDLE_WINDOW: Duration = Duration::from_millis(200);
const MAX_IDLE_WINDOWS: usize = 50;

/// Processes that are killed when this is dropped.
pub(crate) struct Servers {
    children: Vec<Child>,
    dir: TempDir,
}

impl Servers {
    pub(crate) fn new() -> Result<Self, Failure> {
        Ok(Self { children: Vec::new(), dir: tempfile::tempdir()? })
    }

    /// Runs `program` in a temporary directory.
    pub(crate) fn start(&mut self, program: &Path, arguments: &[String]) -> Result<(), Failure> {
        let program = program.canonicalize().map_err(|error| format!("{}: {error}", program.display()))?;
        let mut command = Command::new(program);
        command.args(arguments).current_dir(&self.dir).stdout(Stdio::null()).stderr(Stdio::null());
        self.children.push(command.spawn()?);
        Ok(())
    }

    pub(crate) fn meter(&self) -> Meter {
        Meter(self.children.iter().map(Child::id).collect())
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            drop(child.kill());
            drop(child.wait());
        }
    }
}

/// Measures the processor time of some processes together.
pub(crate) struct Meter(Vec<u32>);

impl Meter {
    pub(crate) fn of_this_process() -> Self {
        Self(vec![std::process::id()])
    }

    /// The microseconds for each of the `count` operations of `work`, including what the servers do in the background.
    pub(crate) async fn cost_of(
        &self,
        count: usize,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<f64, Failure> {
        let before = self.micros_once_idle().await?;
        work.await?;
        let after = self.micros_once_idle().await?;
        Ok((after - before) as f64 / count as f64)
    }

    async fn micros_once_idle(&self) -> Result<u64, Failure> {
        let mut micros = self.micros()?;
        for _ in 0..MAX_IDLE_WINDOWS {
            sleep(IDLE_WINDOW).await;
            let before = std::mem::replace(&mut micros, self.micros()?);
            if Duration::from_micros(micros - before) <= IDLE_WINDOW / 10 {
                break;
            }
        }
        Ok(micros)
    }

    fn micros(&self) -> Result<u64, Failure> {
        let mut ticks = 0;
        for pid in &self.0 {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
            // The name of the program may contain spaces. User and system time are the 12th and 13th field after it.
            let (_, fields) = stat.rsplit_once(')').ok_or("a process has no name")?;
            for field in fields.split_whitespace().skip(11).take(2) {
                ticks += field.parse::<u64>()?;
            }
        }
        Ok(ticks * MICROS_PER_TICK)
    }
}

/// Addresses on loopback that were free just now.
pub(crate) fn free_addresses(count: usize) -> Result<Vec<String>, Failure> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

/// Retries `attempt` while servers are starting.
pub(crate) async fn once_started<T>(attempt: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let end = Instant::now() + START_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < end => sleep(Duration::from_millis(100)).await,
            result => return result,
        }
    }
}

/// Runs `operation` with each number below `count`, from many clients at once.
pub(crate) async fn concurrently(
    count: usize,
    operation: impl AsyncFn(usize) -> Result<(), Failure>,
) -> Result<(), Failure> {
    stream::iter(0..count).map(|number| operation(number)).buffer_unordered(CLIENTS).try_collect().await
}

/// Maps consecutive numbers to ones below `count` that are far apart. The stride is prime.
pub(crate) fn scattered(number: usize, count: usize) -> usize {
    number * 7_919 % count
}
