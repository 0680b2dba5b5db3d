//! `status --resources`: what uses each node's disk, memory and open files, and how much is left.

use std::fmt::Display;

use futures::future::join_all;
use http::{Method, StatusCode};
use openraft_node::status::{DiskResources, FileResources, MemoryResources, Resources};
use serde_json::json;

use crate::client::Client;
use crate::endpoints::node_status;
use crate::exit::Failure;
use crate::http::Call;
use crate::names::names_of;
use crate::options::StatusOptions;
use crate::wire::{ErrorBody, RESOURCES_PATH};

/// Fails if one of the endpoints does not answer.
pub(crate) async fn resources(options: StatusOptions) -> Result<(), Failure> {
    let client = options.cluster.client()?;
    client.look_up_all().await;
    let asked = client
        .endpoints()
        .iter()
        .map(async |endpoint| tokio::join!(node_status(&client, endpoint), resources_at(&client, endpoint)));
    let (found, answers): (Vec<_>, Vec<_>) = join_all(asked).await.into_iter().unzip();
    let names = names_of(&found);
    let mut failures = Vec::new();
    for (endpoint, answer) in client.endpoints().iter().zip(answers) {
        match answer {
            Ok(resources) => {
                let title = names.annotate(&format!("node {} at {endpoint}\n", resources.id));
                let json = json!({ "endpoint": endpoint, "resources": resources });
                options.output.show(&json, title + &describe(&resources))?;
            }
            Err(error) => {
                options.output.show(&json!({ "endpoint": endpoint, "error": error }), String::new())?;
                failures.push(error);
            }
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(Failure::error(failures.join("; "))) }
}

async fn resources_at(client: &Client, endpoint: &str) -> Result<Resources, String> {
    let call = Call::new(Method::GET, RESOURCES_PATH);
    let answer = client.ask(endpoint, &call).await.map_err(|error| error.to_string())?;
    match answer.status {
        StatusCode::OK => serde_json::from_slice(&answer.body)
            .map_err(|error| format!("cannot parse the response from {endpoint}: {error}")),
        StatusCode::NOT_FOUND => Err(format!(
            "{endpoint} does not report its resources, which needs release 0.5.0 or later: upgrade the node, or \
             see its free disk space with `raftctl status --json`"
        )),
        status => Err(format!("{endpoint} refused: {}", ErrorBody::message_of(status, &answer.body))),
    }
}

type Row = (&'static str, String);

fn describe(Resources { disk, memory, files, .. }: &Resources) -> String {
    let mut rows = match disk {
        Some(disk) => disk_rows(disk),
        None => vec![("disk", "not reported by this store".to_owned())],
    };
    rows.extend(memory_rows(memory));
    rows.extend(file_rows(files));
    rows.iter().map(|(name, value)| format!("  {name:<18}{value}\n")).collect()
}

fn disk_rows(disk: &DiskResources) -> Vec<Row> {
    let mut rows = vec![
        ("disk", format!("{} free", size(disk.free_bytes))),
        ("  states", size(disk.state_bytes)),
        ("  log", size_of_share(disk.log_bytes, disk.log_share_bytes)),
        ("  reserve", size(disk.reserve_bytes)),
        ("  for new data", format!("{} left", size(disk.for_new_data_bytes))),
        ("  for background", format!("{} left", size(disk.for_background_bytes))),
    ];
    if disk.write_delay_ms > 0 {
        rows.push(("  write delay", format!("{} ms, until a snapshot transfer ends", disk.write_delay_ms)));
    }
    rows
}

fn memory_rows(memory: &MemoryResources) -> Vec<Row> {
    let mut rows = vec![
        ("memory", against(memory.resident_bytes.map(size), memory.limit_bytes.map(size))),
        ("  entries", size_of_share(memory.entry_bytes, memory.entry_share_bytes)),
    ];
    if let Some(share) = memory.table_share_bytes {
        rows.push(("  table buffers", size_of_share(memory.table_bytes, share)));
    }
    if let Some(share) = memory.cache_share_bytes {
        rows.push(("  caches", format!("at most {}", size(share))));
    }
    rows
}

fn file_rows(files: &FileResources) -> Vec<Row> {
    vec![
        ("open files", against(files.open, files.limit)),
        ("  replicas", against(Some(files.replicas), files.replica_limit)),
        ("  connections", format!("at most {}", files.connection_limit)),
    ]
}

fn size_of_share(used_bytes: u64, share_bytes: u64) -> String {
    format!("{} of {}", size(used_bytes), size(share_bytes))
}

fn against<T: Display>(used: Option<T>, limit: Option<T>) -> String {
    let used = used.map_or("unknown".to_owned(), |used| used.to_string());
    limit.map_or_else(|| format!("{used}, no limit"), |limit| format!("{used} of {limit}"))
}

fn size(bytes: u64) -> String {
    let (unit, name) = if bytes < 1 << 30 { (1 << 20, "MiB") } else { (1 << 30, "GiB") };
    format!("{:.1} {name}", bytes as f64 / f64::from(unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_use_is_shown_against_its_share() {
        const MIB: u64 = 1 << 20;
        let resources = json!({
            "disk": {
                "free_bytes": 1536 * MIB, "state_bytes": 100 * MIB, "log_bytes": 30 * MIB, "log_share_bytes": 20 * MIB,
                "reserve_bytes": 94 * MIB, "for_new_data_bytes": 900 * MIB, "write_delay_ms": 500,
            },
            "memory": {
                "limit_bytes": 256 * MIB, "resident_bytes": 80 * MIB, "entry_bytes": MIB / 2, "entry_share_bytes": 32 * MIB,
                "table_bytes": 3 * MIB, "table_share_bytes": 32 * MIB, "cache_share_bytes": 24 * MIB,
            },
            "files": { "limit": 1024, "replicas": 7, "connection_limit": 432 },
        });
        let expected = [
            "  disk              1.5 GiB free",
            "    states          100.0 MiB",
            "    log             30.0 MiB of 20.0 MiB",
            "    reserve         94.0 MiB",
            "    for new data    900.0 MiB left",
            "    for background  0.0 MiB left",
            "    write delay     500 ms, until a snapshot transfer ends",
            "  memory            80.0 MiB of 256.0 MiB",
            "    entries         0.5 MiB of 32.0 MiB",
            "    table buffers   3.0 MiB of 32.0 MiB",
            "    caches          at most 24.0 MiB",
            "  open files        unknown of 1024",
            "    replicas        7, no limit",
            "    connections     at most 432",
        ];
        assert_eq!(Vec::from_iter(describe(&serde_json::from_value(resources).unwrap()).lines()), expected);
    }
}
