//! `kv-load`: clients of a key-value server, for `benches/etcd.sh`.
//!
//! Every client has one request under way and sends the next when it has the answer. What was measured is one
//! line: requests in a second, median and 99th percentile in microseconds, and processor time for a request
//! in microseconds, of the servers and of this program.

// Benchmarks use the real clock and plain tasks.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod wire;

use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use openraft_bench::usage;

use wire::{Connection, Request, System};

#[derive(Clone, Parser)]
#[command(name = "kv-load", about = "Puts clients on a key-value server and measures what they see")]
struct Options {
    /// Whose protocol it speaks.
    #[arg(long)]
    system: System,
    /// The server that leads, HOST:PORT.
    #[arg(long)]
    target: String,
    /// What clients do.
    #[arg(long)]
    operation: Operation,
    /// How many clients there are.
    #[arg(long, default_value_t = 64, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    clients: usize,
    /// How many connections clients share. By default, and with HTTP/1.1, each client has its own.
    #[arg(long)]
    connections: Option<NonZeroUsize>,
    /// For how many milliseconds the load runs before requests are counted.
    #[arg(long, default_value_t = 500)]
    warm_up_ms: u64,
    /// For how many seconds requests are counted.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// How many bytes a value has.
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    /// How many keys there are.
    #[arg(long, default_value_t = 10_000, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    keys: usize,
    /// The process ids of the servers.
    #[arg(long, value_delimiter = ',')]
    servers: Vec<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// Write every key once; nothing is measured.
    Fill,
    /// Write.
    Put,
    /// Read, linearizably.
    Get,
}

/// One client, until `end`, or until every key is written. Returns how long each request took that began
/// after `from`.
async fn client(
    number: usize,
    options: Options,
    mut connection: Connection,
    from: Instant,
    end: Instant,
) -> Result<Vec<Duration>, String> {
    let value = Bytes::from(vec![b'v'; options.value_size]);
    let mut times = Vec::new();
    for index in (number..).step_by(options.clients) {
        let key = format!("key-{}", index % options.keys);
        let began = Instant::now();
        let over = match options.operation {
            Operation::Fill => index >= options.keys,
            Operation::Put | Operation::Get => began >= end,
        };
        if over {
            break;
        }
        let request = match options.operation {
            Operation::Fill | Operation::Put => Request::Put { key: &key, value: &value },
            Operation::Get => Request::Get { key: &key },
        };
        let answer = connection.call(&request).await?;
        if options.operation == Operation::Get && answer.len() < options.value_size {
            return Err(format!("{key} has no value"));
        }
        if began >= from {
            times.push(began.elapsed());
        }
    }
    Ok(times)
}

/// The processor time of the servers and of this program.
fn cpu_times(servers: &[u32]) -> (Duration, Duration) {
    (servers.iter().map(|&server| usage::cpu_time_of(server)).sum(), usage::cpu_time())
}

async fn run(options: Options) -> Result<(), String> {
    let mut connections: Vec<Connection> = Vec::new();
    let at_most = options.connections.map_or(options.clients, NonZeroUsize::get);
    for number in 0..options.clients {
        let shared = (number >= at_most).then(|| connections[number % at_most].share());
        connections.push(match shared.flatten() {
            Some(connection) => connection,
            None => Connection::open(options.system, &options.target).await?,
        });
    }
    let from = Instant::now() + Duration::from_millis(options.warm_up_ms);
    let end = from + Duration::from_secs_f64(options.seconds);
    let clients: Vec<_> = connections
        .into_iter()
        .enumerate()
        .map(|(number, connection)| tokio::spawn(client(number, options.clone(), connection, from, end)))
        .collect();

    let measures = options.operation != Operation::Fill;
    let mut cpu = Vec::new();
    if measures {
        for moment in [from, end] {
            tokio::time::sleep_until(moment.into()).await;
            cpu.push(cpu_times(&options.servers));
        }
    }
    let mut times = Vec::new();
    for client in clients {
        times.extend(client.await.map_err(|error| error.to_string())??);
    }
    if !measures {
        return Ok(());
    }
    if times.is_empty() {
        return Err("no request was answered in time".to_owned());
    }
    times.sort_unstable();
    let us = |time: Duration| time.as_secs_f64() * 1e6;
    let each = |before, after| us(after - before) / times.len() as f64;
    println!(
        "{:.0} {:.0} {:.0} {:.1} {:.1}",
        times.len() as f64 / options.seconds,
        us(times[times.len() / 2]),
        us(times[times.len() * 99 / 100]),
        each(cpu[0].0, cpu[1].0),
        each(cpu[0].1, cpu[1].1),
    );
    Ok(())
}

// One thread can send more requests than the servers can answer, and leaves the other core to them.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(Options::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kv-load: {error}");
            ExitCode::FAILURE
        }
    }
}
