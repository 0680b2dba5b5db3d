//! One cell of a table: a kind of load on a kind of cluster, measured in a process of its own.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::load::{Load, Outcome};
use crate::usage;

/// The runtime that everything of a cell runs on, clients included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Flavour {
    /// One multi-thread runtime with two workers.
    Multi,
    /// One current-thread runtime.
    Current,
}

impl Flavour {
    /// A runtime of this kind.
    ///
    /// # Panics
    /// If the system gives no threads.
    pub fn runtime(self) -> tokio::runtime::Runtime {
        let mut builder = match self {
            Flavour::Multi => tokio::runtime::Builder::new_multi_thread(),
            Flavour::Current => tokio::runtime::Builder::new_current_thread(),
        };
        builder.worker_threads(2).enable_all().build().expect("the system gives a runtime its threads")
    }
}

/// What a client does again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Writes, and waits until the write is applied.
    Write,
    /// A linearizable read, confirmed by a round of messages.
    ReadIndex,
    /// A linearizable read, confirmed by the lease.
    ReadLease,
}

/// What is measured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// Nodes of the cluster.
    pub nodes: u64,
    /// Clients, each with one operation under way.
    pub clients: usize,
    /// Bytes of each write.
    pub payload: usize,
    /// Writes of one call.
    pub batch: usize,
    /// The runtime.
    pub flavour: Flavour,
    /// What clients do.
    pub operation: Operation,
    /// Whether snapshots are built and the log is purged behind them; without, the log keeps every entry.
    pub snapshots: bool,
    /// Milliseconds before anything is counted.
    pub warm_up_ms: u64,
    /// Milliseconds that are counted.
    pub measured_ms: u64,
    /// An empty directory for the logs. Without it, they are in memory.
    pub disk: Option<PathBuf>,
}

/// The result of a measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Measured {
    /// The cell that was measured.
    #[serde(flatten)]
    pub cell: Cell,
    /// Writes, or reads, in a second.
    pub writes_per_s: f64,
    /// The median time of a call, in microseconds.
    pub p50_us: f64,
    /// The 99th percentile of the time of a call, in microseconds.
    pub p99_us: f64,
    /// Processor time for a million operations, in seconds, clients included.
    pub cpu_s_per_m: f64,
    /// The most memory resident, in MB.
    pub rss_mb: u64,
}

impl Cell {
    /// The load of this cell.
    pub fn load(&self) -> Load {
        Load {
            clients: self.clients,
            warm_up: Duration::from_millis(self.warm_up_ms),
            measured: Duration::from_millis(self.measured_ms),
        }
    }

    /// The figures of this cell, computed from the outcome of its load.
    pub fn measured(&self, outcome: &Outcome) -> Measured {
        let us = |quantile| outcome.nanos.value_at_quantile(quantile) as f64 / 1_000.0;
        Measured {
            cell: self.clone(),
            writes_per_s: outcome.per_second(),
            p50_us: us(0.5),
            p99_us: us(0.99),
            cpu_s_per_m: outcome.cpu.as_secs_f64() * 1e6 / outcome.operations.max(1) as f64,
            rss_mb: usage::peak_rss_mb(),
        }
    }

    /// Measures in a process of its own: this program, called with `command` and the cell, prints the
    /// measurement.
    ///
    /// # Errors
    /// If the process fails. The error contains its output.
    pub fn measure_apart(&self, command: &str) -> Result<Measured, String> {
        apart(command, self)
    }
}

/// Calls this program with `command` and `what` as JSON, in a process of its own, and reads what it prints.
///
/// # Errors
/// If it does not run to its end, with what it printed.
pub fn apart<T: DeserializeOwned>(command: &str, what: &impl Serialize) -> Result<T, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let what = serde_json::to_string(what).map_err(|error| error.to_string())?;
    let output = Command::new(program)
        .args([command, &what])
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| error.to_string())?;
    let printed = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(&printed).map_err(|error| {
        format!("{command} {what} ended with {} and printed {printed:?}: {error}", output.status)
    })
}
