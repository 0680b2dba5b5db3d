//! What a tuning gains: the rate of one running cluster with it, divided by the rate without it.
//!
//! The speed of a shared machine changes within seconds, by more than most tunings gain. So the tuning is
//! switched in short slices, and only neighbouring slices are compared.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use openraft_core::Raft;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::cell::{Cell, Flavour, Operation};
use crate::cluster::{Types, start_cell};
use crate::groups::{Groups, WRITE_BYTES};
use crate::load::{Load, closed_loop};

/// Every process has read the file of the switches after this time.
const SWITCHED_AFTER: Duration = Duration::from_millis(10);

/// The tunings that are measured, and their load.
#[derive(clap::Args)]
pub struct Tunings {
    /// The names of the tunings. `nothing` compares equal slices, and so shows the noise.
    #[arg(required = true)]
    names: Vec<String>,
    /// The file that lists the tunings that are off. All processes of the cluster must follow it.
    #[arg(long)]
    switches: PathBuf,
    /// How many pairs of slices each tuning gets.
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..))]
    pairs: u32,
    /// For how many milliseconds the load runs in each slice before it is counted.
    #[arg(long, default_value_t = 20)]
    warm_up_ms: u64,
    /// For how many milliseconds it is counted.
    #[arg(long, default_value_t = 50)]
    slice_ms: u64,
    /// How many clients there are, each with one write under way.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// The clients write at random to this many groups. Without it, there is one group with logs in memory.
    #[arg(long, requires = "disk")]
    groups: Option<u64>,
    /// An empty directory for the logs of the groups.
    #[arg(long)]
    disk: Option<PathBuf>,
    /// Instead of a cluster in this process: a shell command that is the load of one slice, and prints its
    /// rate.
    #[arg(long, conflicts_with = "groups")]
    command: Option<String>,
}

impl Tunings {
    /// Prints a line for each tuning: its name, its gain, and the gain's 95 % confidence interval.
    ///
    /// # Errors
    /// If the cluster cannot be started, the file of the switches cannot be written, or the command fails.
    pub async fn run(&self) -> Result<(), String> {
        let (_nodes, leaders) = match (&self.command, self.groups) {
            (Some(command), _) => return self.print_gains(async || rate_of(command)).await,
            (None, Some(groups)) => {
                let (clients, disk) = (self.clients, self.disk.clone());
                Groups { groups, nodes: 3, clients, measured_ms: 0, idle_ms: 0, disk }.start().await?
            }
            (None, None) => (Vec::new(), vec![start_cell(&self.cell()).await]),
        };
        let mut seeds = SmallRng::seed_from_u64(0);
        self.print_gains(async || Ok(self.write_to(&leaders, seeds.random()).await)).await
    }

    fn cell(&self) -> Cell {
        Cell {
            nodes: 3,
            clients: self.clients,
            payload: WRITE_BYTES,
            batch: 1,
            flavour: Flavour::Multi,
            operation: Operation::Write,
            snapshots: true,
            warm_up_ms: self.warm_up_ms,
            measured_ms: self.slice_ms,
            disk: None,
        }
    }

    /// The writes in a second of one slice. Each goes to a random one of `leaders`.
    async fn write_to(&self, leaders: &[Raft<Types>], seed: u64) -> f64 {
        let (leaders, load): (std::sync::Arc<[_]>, Load) = (leaders.into(), self.cell().load());
        let outcome = closed_loop(load, |client| {
            let (leaders, mut rng) = (leaders.clone(), SmallRng::seed_from_u64(seed ^ client as u64));
            move || {
                let leader = leaders[rng.random_range(0..leaders.len())].clone();
                async move { u64::from(leader.client_write(vec![0; WRITE_BYTES]).await.is_ok()) }
            }
        });
        outcome.await.per_second()
    }

    async fn print_gains(&self, mut rate: impl AsyncFnMut() -> Result<f64, String>) -> Result<(), String> {
        for name in &self.names {
            let without = if name == "nothing" { "" } else { name };
            let mut ratios = Vec::new();
            for pair in 0..self.pairs as usize {
                let mut rates = [0.0; 2];
                // The order changes, so that a rate that drifts favours neither side.
                for side in [pair % 2, 1 - pair % 2] {
                    switch_off(&self.switches, ["", without][side]).await?;
                    rates[side] = rate().await?;
                }
                ratios.push(rates[0] / rates[1]);
            }
            let [low, gain, high] = median_with_interval(ratios);
            println!("{name:<26} {gain:5.2}   {low:.2} to {high:.2}");
        }
        switch_off(&self.switches, "").await
    }
}

/// Replaces the file in one step, so that no process reads half a name.
async fn switch_off(file: &Path, names: &str) -> Result<(), String> {
    let next = file.with_extension("next");
    let replaced = std::fs::write(&next, names).and_then(|()| std::fs::rename(&next, file));
    replaced.map_err(|error| format!("{}: {error}", file.display()))?;
    tokio::time::sleep(SWITCHED_AFTER).await;
    Ok(())
}

/// Runs `command`, whose own tunings all stay on. Returns the number that it prints first.
fn rate_of(command: &str) -> Result<f64, String> {
    let mut shell = Command::new("bash");
    shell.args(["-c", command]).env_remove("OPENRAFT_WITHOUT").stderr(Stdio::inherit());
    let output = shell.output().map_err(|error| format!("bash: {error}"))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let rate = printed.split_whitespace().next().and_then(|word| word.parse().ok());
    rate.filter(|_| output.status.success()).ok_or_else(|| format!("`{command}` printed no rate: {printed}"))
}

/// The lower end of the median's 95 % confidence interval, the median, and the upper end. The number of
/// ratios below the true median is binomial, and so within `sqrt(n)` of `n / 2`.
fn median_with_interval(mut ratios: Vec<f64>) -> [f64; 3] {
    ratios.sort_by(f64::total_cmp);
    let n = ratios.len();
    let outside = ((n as f64 / 2.0 - (n as f64).sqrt()) as usize).saturating_sub(1);
    [ratios[outside], (ratios[(n - 1) / 2] + ratios[n / 2]) / 2.0, ratios[n - 1 - outside]]
}
