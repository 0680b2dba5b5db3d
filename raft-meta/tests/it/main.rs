//! The server on simulated machines and in real processes.
//!
//! # Layout
//!
//! - `plain`: the JSON in which these tests write messages. `client`: sends it, in gRPC or through the gateway.
//! - `members`: a simulated cluster. `processes`: a real one.
//! - `certificates`: their kinds, their renewal and their end.
//! - `differ`: the same requests to etcd and to us. `concurrent`: many clients under faults.
//! - `failover`: a real cluster loses its leader. `restored`: it starts on what etcd's tool has restored.
//! - `takeover`: the same on simulated machines. `etcd_marker`: etcd stays out. `newer_etcd`: 3.6 and 3.7.
//! - `keys`, `lists`, `watches`, `leases`, `locks`, `users`, `program`, `operating`, `moving`, `stored`: what
//!   a recording of etcd cannot show. So do `alerts`, `answers`, `grpc`, `installers`, `memory`, `records`,
//!   `sharing`, `space` and `usage`.
#![allow(clippy::disallowed_methods)]
// Real processes keep real time. In a simulation, tokio's clock is virtual.

mod alerts;
mod answers;
mod certificates;
mod client;
mod concurrent;
mod differ;
mod etcd_marker;
mod failover;
mod grpc;
mod installers;
mod keys;
mod leases;
mod lists;
mod locks;
mod members;
mod memory;
mod moving;
mod names;
mod newer_etcd;
mod operating;
mod plain;
mod processes;
mod program;
mod records;
mod restored;
mod sharing;
mod space;
mod stored;
mod takeover;
mod usage;
mod users;
mod watches;

/// The seeds that `SEEDS=FIRST..END` names, or else `usual`.
fn seeds(usual: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(seeds) = std::env::var("SEEDS") else { return usual };
    let (first, end) = seeds.split_once("..").expect("SEEDS must be FIRST..END");
    let range = first.parse().unwrap()..end.parse().unwrap();
    assert!(range.start < range.end, "SEEDS={seeds} has no seed: END is left out, so it must be above FIRST");
    range
}
