//! The table: each row is a kind of load, measured on every side alternately, and shows medians.

use std::path::PathBuf;
use std::time::Duration;

use openraft_bench::cell::{Cell, Flavour, Measured, Operation};
use serde::Serialize;

use crate::spinner::Spinners;

const WARM_UP_MS: u64 = 300;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// How often every side is measured; the table shows medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// How many clients there are, each with one call under way.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256,1024,4096")]
    clients: Vec<usize>,
    /// One multi-thread runtime with two workers, or one current-thread runtime; everything runs on it.
    #[arg(long, value_delimiter = ',', default_value = "multi")]
    flavour: Vec<Flavour>,
    /// How many bytes a write has.
    #[arg(long, value_delimiter = ',', default_value = "0")]
    payload: Vec<usize>,
    /// How many writes a call has.
    #[arg(long, default_value_t = 1, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    batch: usize,
    /// Build no snapshots and keep the whole log, on every side.
    #[arg(long)]
    keep_log: bool,
    /// Measure one client a second time, while a busy loop of the lowest priority keeps each core awake.
    #[arg(long)]
    spinner: bool,
    /// For how many seconds each measurement counts.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Keep the logs on disk, below this directory. The floor is then three raw files.
    #[arg(long)]
    disk: Option<PathBuf>,
    /// Our side is three whole nodes with their default settings, which talk HTTP over loopback.
    #[arg(long, requires = "disk", conflicts_with_all = ["batch", "keep_log"])]
    nodes: bool,
    /// One JSON object for each row instead of a table.
    #[arg(long)]
    json: bool,
}

/// Medians of one kind of load. Rates are writes in a second.
#[derive(Serialize)]
struct Row {
    flavour: Flavour,
    clients: usize,
    payload: usize,
    batch: usize,
    keep_log: bool,
    spinner: bool,
    ours: f64,
    peer: f64,
    /// The rate of the bare algorithm, which uses no runtime; on disk, that of raw files.
    floor: f64,
    /// Our rate divided by the peer's: more is better.
    ratio: f64,
    /// Our processor time for a write divided by the peer's: less is better.
    cpu_ratio: f64,
}

fn median(measured: &[Measured], figure: fn(&Measured) -> f64) -> f64 {
    let mut figures: Vec<f64> = measured.iter().map(figure).collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

impl Options {
    fn cells(&self) -> Vec<Cell> {
        let mut cells = Vec::new();
        for &flavour in &self.flavour {
            for &payload in &self.payload {
                cells.extend(self.clients.iter().map(|&clients| Cell {
                    nodes: 3,
                    clients,
                    payload,
                    batch: self.batch,
                    flavour,
                    operation: Operation::Write,
                    snapshots: !self.keep_log,
                    warm_up_ms: WARM_UP_MS,
                    measured_ms: (self.seconds * 1_000.0) as u64,
                    disk: None,
                }));
            }
        }
        cells
    }

    /// Measures one side, with a directory of its own if the logs are on disk.
    fn measure(&self, cell: &Cell, command: &str) -> Result<Measured, String> {
        let Some(disk) = &self.disk else { return cell.measure_apart(command) };
        let dir = tempfile::tempdir_in(disk).map_err(|error| format!("{}: {error}", disk.display()))?;
        Cell { disk: Some(dir.path().to_owned()), ..cell.clone() }.measure_apart(command)
    }

    fn row(&self, cell: &Cell, spinner: bool) -> Result<Row, String> {
        let (mut ours, mut peer, mut floor) = (Vec::new(), Vec::new(), Vec::new());
        let our_side = if self.nodes { "nodes" } else { "ours" };
        for _ in 0..self.rounds {
            for (command, measured) in [(our_side, &mut ours), ("peer", &mut peer), ("floor", &mut floor)] {
                // Long enough for a node to start and a leader to be found, too.
                let at_most = Duration::from_millis(cell.warm_up_ms + cell.measured_ms + 10_000);
                let _awake = spinner.then(|| Spinners::start(at_most)).transpose()?;
                measured.push(self.measure(cell, command)?);
            }
        }
        let rate = |measured: &[Measured]| median(measured, |one| one.writes_per_s);
        let cpu = |measured: &[Measured]| median(measured, |one| one.cpu_s_per_m);
        Ok(Row {
            flavour: cell.flavour,
            clients: cell.clients,
            payload: cell.payload,
            batch: cell.batch,
            keep_log: !cell.snapshots,
            spinner,
            ours: rate(&ours).round(),
            peer: rate(&peer).round(),
            floor: rate(&floor).round(),
            ratio: two_digits(rate(&ours) / rate(&peer)),
            cpu_ratio: two_digits(cpu(&ours) / cpu(&peer)),
        })
    }
}

fn two_digits(figure: f64) -> f64 {
    (figure * 100.0).round() / 100.0
}

/// Measures every row and prints it as soon as it is there.
pub(crate) fn run(options: &Options) -> Result<(), String> {
    if !options.json {
        println!(
            "{:>8} {:>8} {:>8} {:>11} {:>11} {:>11} {:>6} {:>9}",
            "flavour", "clients", "payload", "ours/s", "peer/s", "floor/s", "ratio", "cpu ratio"
        );
    }
    for cell in options.cells() {
        let again = options.spinner && cell.clients == 1;
        for spinner in [false, true].into_iter().take(1 + usize::from(again)) {
            print(&options.row(&cell, spinner)?, options.json);
        }
    }
    Ok(())
}

fn print(row: &Row, json: bool) {
    if json {
        println!("{}", serde_json::to_string(row).expect("it is plain data"));
        return;
    }
    println!(
        "{:>8} {:>8} {:>8} {:>11.0} {:>11.0} {:>11.0} {:>6.2} {:>9.2}{}",
        format!("{:?}", row.flavour).to_lowercase(),
        row.clients,
        row.payload,
        row.ours,
        row.peer,
        row.floor,
        row.ratio,
        row.cpu_ratio,
        if row.spinner { "  cores kept awake" } else { "" },
    );
}
