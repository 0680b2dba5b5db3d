//! The closed loop.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::usage;

/// How many clients record latencies. All clients are alike, and thousands of histograms would distort the
/// measurement.
const TIMED_CLIENTS: usize = 16;

/// They time one call in this many, because reading the clock costs a noticeable part of a write.
const TIMED_EVERY: u64 = 8;

const WARMING_UP: u8 = 0;
const MEASURING: u8 = 1;
const OVER: u8 = 2;

/// The number of clients, and the duration of their load.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Clients, each with one operation under way.
    pub clients: usize,
    /// Time before anything is counted.
    pub warm_up: Duration,
    /// Time that is counted.
    pub measured: Duration,
}

/// The result of a load.
#[derive(Debug)]
pub struct Outcome {
    /// Operations that ended during the measured time.
    pub operations: u64,
    /// The measured time.
    pub elapsed: Duration,
    /// Processor time of the whole process meanwhile, clients included.
    pub cpu: Duration,
    /// A sample of the latencies, in nanoseconds.
    pub nanos: Histogram<u64>,
}

impl Outcome {
    /// Operations in a second.
    pub fn per_second(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64()
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("three digits are a valid precision")
}

/// Runs the clients on the caller's runtime. Each calls its own function in a loop. That function returns how
/// many operations it has done.
///
/// # Panics
/// If an operation does.
pub async fn closed_loop<Client, Op>(load: Load, client: impl Fn(usize) -> Client) -> Outcome
where
    Client: FnMut() -> Op + Send + 'static,
    Op: Future<Output = u64> + Send,
{
    let phase = Arc::new(AtomicU8::new(WARMING_UP));
    let clients: Vec<_> = (0..load.clients)
        .map(|number| {
            let (phase, mut call) = (phase.clone(), client(number));
            tokio::spawn(async move {
                let mut nanos = (number < TIMED_CLIENTS).then(histogram);
                let (mut operations, mut calls) = (0, 0u64);
                loop {
                    calls += 1;
                    let timed = nanos.is_some() && calls.is_multiple_of(TIMED_EVERY);
                    let began = timed.then(Instant::now);
                    let done = call().await;
                    match phase.load(Ordering::Relaxed) {
                        WARMING_UP => continue,
                        MEASURING => operations += done,
                        _ => return (operations, nanos),
                    }
                    if let Some((began, nanos)) = began.zip(nanos.as_mut()) {
                        let took = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
                        nanos.record(took).expect("it grows as it must");
                    }
                }
            })
        })
        .collect();
    tokio::time::sleep(load.warm_up).await;
    let (began, cpu) = (Instant::now(), usage::cpu_time());
    phase.store(MEASURING, Ordering::Relaxed);
    tokio::time::sleep(load.measured).await;
    phase.store(OVER, Ordering::Relaxed);
    let (elapsed, cpu) = (began.elapsed(), usage::cpu_time() - cpu);
    let (mut operations, mut nanos) = (0, histogram());
    for client in clients {
        let (of_client, times) = client.await.expect("a client does not panic");
        operations += of_client;
        if let Some(times) = times {
            nanos.add(times).expect("both have the same precision");
        }
    }
    Outcome { operations, elapsed, cpu, nanos }
}
