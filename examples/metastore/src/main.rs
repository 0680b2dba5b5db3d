//! A metadata service on gRPC: JSON values, compare-and-set, TTLs, watches and an import.

mod grpc;
mod state;

#[allow(unreachable_pub, reason = "generated code")]
mod proto {
    tonic::include_proto!("metastore");
}

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use clap::builder::NonEmptyStringValueParser;

use openraft_ctl::exit::Failure;
use openraft_ctl::serve::{
    self, AccessOptions, ClusterList, LimitOptions, RecordOptions, Running, Stop, start_failure,
};
use openraft_node::tables::Writer;
use openraft_node::{Backup, Json, JsonText, Node, StateError};

use crate::proto::meta_server::MetaServer;
use crate::state::{COUNTERS, Command, Metadata, ROWS};

#[derive(Parser)]
#[command(version)]
enum Cli {
    /// Run node ID on the directory DATA. CLUSTER lists ID=HOST:PORT for the initial nodes, or with --join, for this node.
    Serve(Box<ServeOptions>),
    /// Convert EXPORT, a JSON file with the maps "keys" and "counters", into a BACKUP for `raftctl restore`.
    Import { export: PathBuf, backup: PathBuf },
}

#[derive(clap::Args)]
struct ServeOptions {
    id: u64,
    data: PathBuf,
    cluster: ClusterList,
    /// Join an existing cluster through the member at this address.
    #[arg(long)]
    join: Option<String>,
    /// Refuse to start unless DATA already belongs to a cluster.
    #[arg(long)]
    existing: bool,
    /// The cluster's name. Nodes that use a different name are refused.
    #[arg(long, default_value = serve::DEFAULT_NAME, value_parser = NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    access: AccessOptions,
    #[command(flatten)]
    limits: LimitOptions,
    #[command(flatten)]
    records: RecordOptions,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Export {
    keys: BTreeMap<String, JsonText>,
    counters: BTreeMap<String, u64>,
}

fn import(tables: &mut Writer, export: &str) -> Result<(), StateError> {
    let Json(Export { keys, counters }) = export.parse()?;
    for (name, last) in &counters {
        COUNTERS.put(tables, name, last)?;
    }
    for (key, value) in keys {
        ROWS.put(tables, key, &(value, 1))?;
    }
    Ok(())
}

async fn run(cli: Cli) -> Result<(), Failure> {
    match cli {
        Cli::Serve(options) => serve(*options).await,
        Cli::Import { export, backup } => {
            let fill = |tables: &mut Writer| import(tables, &std::fs::read_to_string(&export)?);
            let imported = Backup::import::<Metadata>(backup, "openraft", fill);
            imported.map_err(|cause| Failure::error(format!("cannot import {}: {cause}", export.display())))
        }
    }
}

async fn serve(options: ServeOptions) -> Result<(), Failure> {
    let ServeOptions { id, data, cluster, join, existing, name, access, limits, records } = options;
    let access = access.open()?;
    let mut stop = Stop::listen()?;
    access.reload_on_hangup(&mut stop);
    let start = async || {
        let builder = Node::builder_on_tables(id, &data, |_| Metadata)
            .name(&name)
            .fence_differing_states()
            .adds_data(|command| matches!(command, Command::Put { .. } | Command::NextId { .. }))
            .expiry(Command::Tick)
            .max_streams(10_000)
            .routes(|node| openraft_grpc::router(MetaServer::new(grpc::Service(node))));
        let builder = match (&join, cluster.address(id)) {
            (Some(member), Some(address)) => builder.listen(address).join([member]),
            _ => builder.cluster(cluster.iter()),
        };
        let builder = if existing { builder.existing() } else { builder };
        let builder = access.guard(limits.apply(records.apply(builder)));
        builder.start().await.map(Running::new).map_err(start_failure)
    };
    serve::run(stop, start).await
}

#[tokio::main]
async fn main() -> ExitCode {
    openraft_logs::start("info");
    match run(Cli::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.end("metastore"),
    }
}
