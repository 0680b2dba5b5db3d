//! The options of `bench`, and their validation.

use std::path::PathBuf;

use clap::Args;

use crate::exit::Failure;
use crate::limits::MAX_VALUE_BYTES;
use crate::output::OutputOptions;
use crate::wire::Consistency;
use openraft_ctl::options::ClusterOptions;

use super::history::MIN_VALUE_BYTES;
use super::mix::Mix;

#[derive(Args, Debug)]
pub(crate) struct BenchOptions {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    /// The number of clients. Each has its own connection and one operation in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=65_536))]
    pub(crate) clients: usize,
    /// How long the clients keep starting new operations, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) seconds: u64,
    /// The length of every value, in bytes.
    #[arg(
        long,
        default_value_t = 256,
        value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=MAX_VALUE_BYTES as u64)
    )]
    pub(crate) value_size: usize,
    /// The number of keys. Each operation picks one at random.
    #[arg(long, default_value_t = 10_000, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=10_000_000))]
    pub(crate) keys: usize,
    /// The percentages of put, get, cas and delete operations. A cas uses the key's last version seen by the
    /// client.
    #[arg(long, default_value = "put=50,get=45,cas=5")]
    pub(crate) mix: Mix,
    /// The read consistency.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) consistency: Consistency,
    /// How long each client waits between two operations, in milliseconds.
    #[arg(long, default_value_t = 0)]
    pub(crate) rest_ms: u64,
    /// The seed for choosing operations and keys. Random by default.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Record every operation in this file for a checker, one JSON object per line. The run then uses new
    /// keys, and sends lease reads to all nodes, not only the leader.
    #[arg(long, value_name = "FILE")]
    pub(crate) history: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) output: OutputOptions,
}

impl BenchOptions {
    /// Checks that the options are compatible, which clap cannot do.
    pub(super) fn validate(&self) -> Result<(), Failure> {
        if self.history.is_some() && self.value_size < MIN_VALUE_BYTES {
            return Err(Failure::Usage(format!(
                "--history needs distinct values: use --value-size {MIN_VALUE_BYTES} or more, not {}",
                self.value_size
            )));
        }
        if self.history.is_some() && self.consistency == Consistency::Stale {
            return Err(Failure::Usage(
                "--consistency stale cannot be combined with --history, because a checker would rightly flag \
                 every stale read; omit one of the two"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}
